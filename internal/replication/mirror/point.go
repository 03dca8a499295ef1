package mirror

import (
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
)

// This file has a leader's part in the restore points of its link: it describes its log, keeps the records of the stored
// point, and truncates to that point in a forced promotion.

// Logs describes the read-only partitions of a link that this broker leads. It does no IO.
func (m *Manager) Logs(link string) (logs []extension.MirrorLog) {
	partitions, _ := m.snapshot()
	now := time.Now()
	for _, p := range partitions {
		hosted, err := m.o.Replicas.PartitionByID(p.id.TopicID, p.id.Partition)
		if err != nil {
			continue
		}
		status, g := p.describe(hosted.Positions().HighWatermark, now)
		if !g.topic.ReadOnly() || g.topic.Link != link {
			continue
		}
		described, err := hosted.AsMirrorLeader(g.leaderEpoch).DescribeForPoint()
		if err != nil {
			continue // the link knows which partitions to expect
		}
		described.SourceEnd, described.LagMs = status.SourceEnd, status.LagMs
		p.mu.Lock()
		described.SourceStart, described.FirstCopy = p.progress.sourceStart, p.progress.firstCopy
		p.mu.Unlock()
		logs = append(logs, described)
	}
	return logs
}

func (p *partition) noteSourceStart(start int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress.sourceStart = start
}

// keptForPoint is PointKeeper.Kept for the task's partition.
func (t *task) keptForPoint() (position extension.PointPosition, isKept bool) {
	points := t.goal.link.o.Points
	position, isKept = points.Kept(t.p.id)
	// The keeper learns of a promotion a moment before the task ends, and then keeps nothing. The task must not use that
	// moment to delete what the groups are about to read.
	if !points.image.Load().MirroredTopic(t.p.id.TopicID).ReadOnly() {
		return extension.PointPosition{}, true
	}
	return position, isKept
}

// maxDeletionDelay bounds the time for which a deletion at the source waits for the group offsets.
const maxDeletionDelay = time.Hour

// deletion is a log start offset of the source, with the time at which the task first saw it.
type deletion struct {
	start  int64
	seenAt time.Time
}

// followLogStart raises the log start offset to the source's, but keeps what groups must read after a forced promotion. Kafka
// Streams deletes the records of a repartition topic as soon as it has committed them, and its offsets here are older.
func (t *task) followLogStart() error {
	t.p.noteSourceStart(t.sourceStart)
	if position, isKept := t.keptForPoint(); isKept {
		return t.leader.FollowLogStart(min(t.sourceStart, position.Start))
	}
	if isFollowed := t.deletion.start <= t.leader.Positions().LogStart; isFollowed {
		t.deletion = deletion{t.sourceStart, time.Now()}
	}
	groupsAsOf := t.goal.link.o.Points.of(t.goal.topic.Link).groupsAsOf
	groupsAreOlder := !groupsAsOf.IsZero() && groupsAsOf.Before(t.deletion.seenAt)
	if groupsAreOlder && time.Since(t.deletion.seenAt) < maxDeletionDelay {
		return nil
	}
	return t.leader.FollowLogStart(min(t.deletion.start, t.sourceStart))
}

// maxSkipDelay bounds the wait of checkSkip, during which the partition copies nothing.
const maxSkipDelay = 5 * time.Minute

var errSkipDelayed = errors.New("the source has deleted records that were not copied yet; to keep the link's restore " +
	"point usable, the partition skips them only when the other partitions have caught up")

// checkSkip returns an error while the partition must not skip to the source's log start offset. A skip empties the log, so
// the link has no usable restore point until it completes a point from after the deletion.
func (t *task) checkSkip(sourceStart int64, now time.Time) error {
	t.p.noteSourceStart(sourceStart)
	_, isKept := t.keptForPoint()
	ruinsPoint := isKept && !t.goal.link.o.Points.of(t.goal.topic.Link).skipsAllowed
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	g := &t.p.progress
	if g.overtakenAt.IsZero() {
		g.overtakenAt = now
	}
	if ruinsPoint && now.Sub(g.overtakenAt) < maxSkipDelay {
		return errSkipDelayed
	}
	g.overtakenAt = time.Time{}
	return nil
}

// truncation takes one partition back to the restore point of a forced promotion, in one leader epoch.
type truncation struct {
	p    *partition
	goal goal
	// isTruncated is set once this leader has truncated its log. isOver is set once its followers and its remote log have
	// done so too, or the goal has changed.
	isTruncated, isOver bool
	retryAt             time.Time
}

// goBack performs truncations until all are over.
func (m *Manager) goBack(pending []*truncation) {
	for len(pending) > 0 {
		inParallel(pending, func(t *truncation) { t.step(m.o.Replicas) })
		pending = slices.DeleteFunc(pending, func(t *truncation) bool { return t.isOver })
		if !chans.Sleep(m.open, briskInterval) {
			return
		}
	}
}

func (t *truncation) step(replicas *replica.Manager) {
	p := t.p
	p.writing.Lock()
	defer p.writing.Unlock()
	p.mu.Lock()
	t.isOver = !p.goal.sameWork(t.goal)
	p.mu.Unlock()
	if t.isOver || time.Now().Before(t.retryAt) {
		return
	}
	isComplete, err := t.truncate(replicas)
	t.isOver = isComplete
	p.mu.Lock()
	defer p.mu.Unlock()
	p.attempts = attempts{rewound: isComplete}
	if err != nil {
		p.attempts.lastError = err.Error()
		t.retryAt = time.Now().Add(maxBackoff)
	}
}

func (t *truncation) truncate(replicas *replica.Manager) (isComplete bool, _ error) {
	hosted, err := replicas.PartitionByID(t.p.id.TopicID, t.p.id.Partition)
	if err != nil {
		return false, err
	}
	leader := hosted.AsMirrorLeader(t.goal.leaderEpoch)
	end := t.goal.topic.Target.Ends[t.p.id.Partition]
	// This is needed even if the log ends there: an earlier leader may have failed before it had cut back the remote log.
	if !t.isTruncated || leader.Positions().End != end {
		if err := leader.RewindToPoint(end); err != nil {
			return false, err
		}
		t.isTruncated = true
	}
	return leader.RewindIsComplete(), nil
}
