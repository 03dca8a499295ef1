package mirror

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
)

const (
	// The pause before a partition's next task grows from firstBackoff to maxBackoff.
	firstBackoff = 20 * time.Millisecond
	maxBackoff   = time.Second
	// staleFor is how long a verdict that may come from a stale broker must last before it is believed. Several brokers are
	// asked in that time; see lookupRotation.
	staleFor = 5 * time.Second
	// reportAfter is how long a partition fails before that is an event. A leader change at the source takes less.
	reportAfter = 10 * time.Second
	// contactTimeout is the time without a response after which the lag is unknown.
	contactTimeout = 3 * time.Second
	// firstCopyPause is the longest interruption that a first copy survives whatever delete.retention.ms is. A very low
	// setting would otherwise restart the copy at every response.
	firstCopyPause = time.Minute
	// maxMissed limits the missed ranges that a leader remembers. The metadata keeps them for longer.
	maxMissed = 16
)

// goal is what the metadata asks of a partition. The zero value means that this broker no longer leads it.
type goal struct {
	topic       *metadata.MirroredTopic
	leaderEpoch int32
	link        *link // nil if the source is not needed, or the link was deleted
}

// sameWork reports whether a task for g is valid for other too.
func (g goal) sameWork(other goal) bool {
	return g.topic != nil && other.topic != nil && g.topic.StateEpoch == other.topic.StateEpoch &&
		g.leaderEpoch == other.leaderEpoch && g.link == other.link
}

// partition is a partition of a mirrored or promoted topic, for as long as this broker leads it.
type partition struct {
	topic string
	id    kafka.TopicIDPartition
	// isFirstLeader is set if this broker has led the partition since its creation.
	isFirstLeader bool
	// writing is held during each step of a task, and while the goal changes. So a task for an earlier goal changes nothing.
	writing sync.Mutex

	mu       sync.Mutex // guards the fields below
	goal     goal
	attempts attempts
	progress progress
}

// attempts is the state of a partition's tasks for one goal.
type attempts struct {
	task *task // nil if there is none
	// inContact is set while task has the source's end offset and, unless it only watches, has compared the logs.
	inContact bool
	rewound   bool
	failure   *failure // no further task is started once it is set

	// The fields below describe the tasks that have ended since the last one that was in contact.
	lastError    string
	pause        time.Duration
	retryAt      time.Time
	failingSince time.Time
	reported     bool      // as an event
	staleSince   time.Time // when the current series of failures with mayBeStale began, or zero
}

// progress is what the leader has learned in all its tasks.
type progress struct {
	sourceEpoch int32
	sourceStart int64
	overtakenAt time.Time // since when the partition waits in checkSkip, or zero
	sourceEnd   int64
	seenAt      time.Time // when sourceEnd was last current, or zero
	backlog     backlog
	missed      []extension.MissedRange

	// completeAt is a time before which the log has every tombstone and marker that concerns its records. It is zero
	// until the first task has seen the log.
	completeAt time.Time
	// firstCopy is set from when the log was empty until it has caught up.
	firstCopy bool
	copiedTo  int64 // see noteCopiedTo
}

func newPartition(topic string, id kafka.TopicIDPartition, isFirstLeader bool) *partition {
	initial := progress{
		sourceEpoch: partitionstate.NoEpoch, sourceStart: partitionstate.NoOffset, sourceEnd: partitionstate.NoOffset,
	}
	return &partition{topic: topic, id: id, isFirstLeader: isFirstLeader, progress: initial}
}

func (p *partition) key() partitionKey {
	return partitionKey{Topic: p.topic, Partition: p.id.Partition}
}

// setGoal ends the current task unless it serves next too. The caller holds Manager.applying.
func (p *partition) setGoal(next goal) (isNewWork bool) {
	p.mu.Lock()
	if p.goal.sameWork(next) {
		p.goal = next
		p.mu.Unlock()
		return false
	}
	p.mu.Unlock()
	p.writing.Lock()
	defer p.writing.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.goal = next
	p.attempts = attempts{}
	return true
}

// claim returns a new task for l if the partition needs one now. Otherwise it returns the end of any backoff.
func (p *partition) claim(l *link, now time.Time) (t *task, retryAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := &p.attempts
	needsTask := p.goal.link == l && a.task == nil && a.failure == nil
	if !needsTask || a.retryAt.After(now) {
		return nil, a.retryAt
	}
	a.task = &task{p: p, goal: p.goal}
	return a.task, time.Time{}
}

func (p *partition) isRunBy(t *task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.attempts.task == t
}

// release records that t has ended because of cause. It reports whether the partition's trouble is now worth an event.
func (p *partition) release(t *task, cause error, now time.Time) (isNews bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := &p.attempts
	if a.task != t {
		return false
	}
	a.task = nil
	a.inContact = false
	a.lastError = cause.Error()
	a.pause = backoff.Next(a.pause, firstBackoff, maxBackoff)
	a.retryAt = now.Add(a.pause)
	if a.failingSince.IsZero() {
		a.failingSince = now
	}
	f, isFailure := errors.AsType[*failure](cause)
	if isFailure && f.endsInRewind && now.Sub(a.failingSince) < reportAfter {
		// After a demotion, the source never knows the epoch of the promotion. The leader only waits for staleFor before it
		// truncates, and an error would tell the operator that the source was restored from an older copy.
		a.lastError = ""
	}
	_, wholeRequestFailed := errors.AsType[connectionError](cause)
	switch {
	case isFailure && !f.endsInRewind && (!f.mayBeStale || a.hasLasted(now)):
		a.failure = f
		return false // the event comes with the topic's new state
	case isFailure && a.staleSince.IsZero():
		a.staleSince = now
	case !isFailure && !wholeRequestFailed:
		// Some broker of the source has another view of the partition.
		a.staleSince = time.Time{}
	}
	isNews = !a.reported && now.Sub(a.failingSince) >= reportAfter
	a.reported = a.reported || isNews
	return isNews
}

func (a *attempts) hasLasted(now time.Time) bool {
	return !a.staleSince.IsZero() && now.Sub(a.staleSince) >= staleFor
}

// hasLasted reports whether failures with mayBeStale have gone on for long enough to be believed.
func (p *partition) hasLasted(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.attempts.hasLasted(now)
}

func (p *partition) sawSourceEpoch(epoch int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress.sourceEpoch = max(p.progress.sourceEpoch, epoch)
}

// noteLog takes from the log what this leader cannot know from its own tasks.
func (p *partition) noteLog(local *replica.MirroredLog, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch g := &p.progress; {
	case local.LogStart == local.End:
		g.firstCopy = true
		g.completeAt = now
	case g.completeAt.IsZero() && local.LastBatch != nil:
		// An earlier leader has copied the log, and at least all that the source had before this batch.
		g.completeAt = time.UnixMilli(min(local.LastBatch.MaxTimestamp(), now.UnixMilli()))
	}
}

// noteContact records that the task's view of the source was current at the given time, unless a later one is known.
func (p *partition) noteContact(at time.Time, caughtUp bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.progress
	if at.After(g.seenAt) {
		g.seenAt = at
	}
	// A first copy reads records of any age. It is not harmed by the tombstones that were removed before it began.
	if caughtUp || g.firstCopy {
		g.completeAt = at
	}
	g.firstCopy = g.firstCopy && !caughtUp
}

// wasCutOffFor reports whether the source may have had a record for longer than d before the mirror came to its offset.
func (p *partition) wasCutOffFor(d time.Duration, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.progress.firstCopy {
		d = max(d, firstCopyPause)
	}
	return now.Sub(p.progress.completeAt) > d
}

// noteSourceEnd records a successful exchange with the source. It reports whether that ends trouble that was an event.
func (p *partition) noteSourceEnd(end, highWatermark int64, now time.Time) (recovered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.progress
	since := now
	if g.sourceEnd == partitionstate.NoOffset && g.completeAt.Unix() > 0 {
		// A new leader does not know when the source got these records, only that it was after those of the log.
		since = g.completeAt
	}
	g.backlog.add(end, highWatermark, since)
	g.sourceEnd = end
	g.seenAt = now
	a := &p.attempts
	recovered = a.reported
	*a = attempts{task: a.task, inContact: true, rewound: a.rewound}
	return recovered
}

// noteSkipped records that the log has jumped from the offset from to the offset to, and returns how many were missed.
func (p *partition) noteSkipped(from, to int64) (missed int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &p.progress
	// What the source had deleted before the mirror first reached it is no loss. A later leader cannot tell that from
	// records that came and went after its predecessor had found the source empty, so it reports them.
	isNewMirror := p.isFirstLeader && from == 0 && g.seenAt.IsZero()
	from = max(from, g.copiedTo)
	if isNewMirror || from >= to {
		return 0
	}
	latest := g.missed[max(0, len(g.missed)+1-maxMissed):]
	g.missed = append(slices.Clip(latest), extension.MissedRange{Partition: p.id.Partition, From: from, To: to})
	return to - from
}

// noteCopiedTo precedes the removal of records below end that the source has too. They do not count as missed later.
func (p *partition) noteCopiedTo(end int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress.copiedTo = end
}

func (p *partition) noteRewound() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.attempts.rewound = true
}
