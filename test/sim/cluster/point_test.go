package cluster

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file checks P17 for every restore point as it is stored. It knows nothing of holds. All processes share one
// virtual clock, so the simulator can compare a point with what the clients and the logs had at the time that it states.

// instant bounds the true time of a restore point. The bounds are a millisecond apart, unless the broker's clock was set
// back and has shown that time twice.
type instant struct{ earliest, latest time.Time }

func (w *world) describe(at instant) string { return at.earliest.Sub(w.lines.began).String() }

// skewPeriod is a time in which the clock of a process was ahead by a duration. until is zero while that lasts.
type skewPeriod struct {
	from, until time.Time
	by          time.Duration
}

// agreedClock has the offsets of the time by which a process has acted: its own, or that of most brokers.
type agreedClock struct {
	mu      sync.Mutex // a leaf lock, because the node's goroutines take it
	periods []skewPeriod
}

func (c *agreedClock) note(by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.periods == nil {
		c.periods = []skewPeriod{{}}
	}
	if last := &c.periods[len(c.periods)-1]; last.by != by {
		last.until = time.Now()
		c.periods = append(c.periods, skewPeriod{from: time.Now(), by: by})
	}
}

func (c *agreedClock) history() []skewPeriod {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.periods == nil {
		return []skewPeriod{{}}
	}
	return slices.Clone(c.periods)
}

// trueTime returns when the clock of a process has shown a time in Unix ms. The caller holds world.mu.
func (w *world) trueTime(l *process, shown int64) (at instant, err error) {
	for _, period := range l.agreed.history() {
		from := time.UnixMilli(shown).Add(-period.by)
		to := from.Add(time.Millisecond)
		if to.After(period.from) && !from.After(cmp.Or(period.until, time.Now())) {
			at = instant{cmp.Or(at.earliest, from), to}
		}
	}
	if at.earliest.IsZero() {
		return at, fmt.Errorf("the clock of node %d has never shown the time %d", l.h.id, shown)
	}
	return at, nil
}

// commitTimes has the high watermarks that leaders were seen to have. Unlike acknowledgements, they cover the
// coordinators' topics and the transaction markers.
type commitTimes struct {
	mu   sync.Mutex // a leaf lock, because the replicas' goroutines take it
	seen map[kafka.TopicIDPartition][]commit
}

type commit struct {
	highWatermark int64
	leaderEpoch   int32
	at            time.Time
}

func (c *commitTimes) note(one *replica.Partition) {
	role := one.Role()
	highWatermark := one.HighWatermarkAsLeader(role.LeaderEpoch)
	if role.Kind != partitionstate.RoleLeader || highWatermark < role.EpochStart {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	id := kafka.TopicIDPartition{TopicID: one.TopicID(), Partition: one.ID()}
	c.seen[id] = append(c.seen[id], commit{highWatermark, role.LeaderEpoch, time.Now()})
}

// checkEnd checks that a partition, which has lost nothing, had the high watermark end at an instant.
func (c *commitTimes) checkEnd(p *partitionState, end int64, at instant) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, seen := range c.seen[kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}] {
		if seen.at.Before(at.earliest) && seen.highWatermark > end {
			return fmt.Errorf("it ends at %d, but the high watermark was %d already %s earlier", end, seen.highWatermark,
				at.earliest.Sub(seen.at))
		}
		// A leader of an earlier epoch may have been deposed without knowing it.
		if seen.at.After(at.latest) && seen.highWatermark < end && seen.leaderEpoch >= p.leaderEpoch {
			return fmt.Errorf("it ends at %d, but the high watermark was still %d %s later", end, seen.highWatermark,
				seen.at.Sub(at.latest))
		}
	}
	return nil
}

// watchPoints runs until the load ends. It follows the high watermarks of all replicas, checks the backup times that
// the nodes report, and checks that the latest complete point stays restorable.
func (r *remoteTier) watchPoints() {
	w := r.w
	watched := map[*replica.Partition]bool{}
	for round := 1; sleep(w.load, time.Second); round++ {
		for _, h := range w.hosts {
			l := h.now()
			if l == nil || !l.ready.Load() {
				continue
			}
			for _, one := range l.replicas() {
				if !watched[one] {
					watched[one] = true
					one.WatchHighWatermark(func(int64) { r.commits.note(one) })
				}
			}
			reported := l.node.Load().RestorePoints().Status().RecoveryPoint
			w.mu.Lock()
			if reported >= 0 && !r.backupTimes[reported] {
				w.failLocked(fmt.Errorf("node %d reports a backup until %d, which no complete point has", h.id, reported))
			}
			w.mu.Unlock()
		}
		if round%5 == 0 {
			if err := r.checkOldPoints(false); err != nil {
				w.fail(err)
			}
		}
	}
}

// produceDuringPoints writes a few batches without a pause whenever a broker is about to take a point. The usual load commits
// too rarely to meet the millisecond between the first and the last broker's part in a point.
func (r *remoteTier) produceDuringPoints(number uint64, kind *topicKind) {
	p := &producer{client: r.w.newClient(fmt.Sprint("burst-", number), number), kind: kind, acks: -1, idempotent: true, id: -1}
	defer p.close()
	p.next = make([]int32, kind.partitions)
	for ctx := r.w.load; ; {
		select {
		case <-ctx.Done():
			return
		case <-r.pointDue:
		}
		for range 3 {
			if p.step(ctx, 300*time.Microsecond) && (p.id >= 0 || p.initialize(ctx)) {
				p.produce(ctx, p.rng.IntN(kind.partitions-kind.added), 1)
			}
		}
	}
}

// announcePoint wakes every produceDuringPoints that waits.
func (r *remoteTier) announcePoint() {
	for {
		select {
		case r.pointDue <- struct{}{}:
		default:
			return
		}
	}
}

// replicas returns the replicas that a process has.
func (l *process) replicas() (all []*replica.Partition) {
	n := l.node.Load()
	for _, topic := range n.Image().Topics().All() {
		for id := range topic.Partitions().All() {
			if one, err := n.Replicas().PartitionByID(topic.ID, id); err == nil {
				all = append(all, one)
			}
		}
	}
	return all
}

// storedPoint is a restore point that has been written to the store.
type storedPoint struct {
	*tier.Point
	at instant
	// digests has, for each partition that was checked, the records that a restore would have yielded at first.
	digests map[*partitionState]uint64
}

func isPointKey(key string) bool { return strings.Contains(key, "/cluster/points/") }

// pointWritten checks a point, or the index of the points, that the process by has just written. The caller holds world.mu.
func (r *remoteTier) pointWritten(key string, data []byte, by *process) (err error) {
	if path.Base(key) == "index" {
		return r.indexWritten(data, by)
	}
	point := &storedPoint{Point: &tier.Point{}, digests: map[*partitionState]uint64{}}
	must(document.Decode(data, point.Point))
	point.at, err = r.w.trueTime(by, point.Time)
	if err != nil {
		return err
	}
	if r.hasExpiredBefore(point) {
		r.w.coverage.excuse(pointExpiredFirst)
		return nil
	}
	r.points[point.ID] = point
	r.w.lines.logf("node %d stores restore point %s of %s, which lacks %v", by.h.id, point.ID, r.w.describe(point.at), point.Lacks)
	if point.Complete {
		r.w.coverage.hit("backup: complete points")
		r.backupTimes[point.Time] = true
	} else if !point.WithoutBackup {
		r.w.coverage.hit("backup: incomplete points")
	}
	return r.checkPoint(point, point.at)
}

// hasExpiredBefore reports whether a point arrives after its own expiry. The write of point 19 times out, and its retry stores
// a newer point 19. That point expires and is deleted, and only then does the first write reach the store. No broker can
// recall a write, and retention has rightly removed the records.
func (r *remoteTier) hasExpiredBefore(point *storedPoint) bool {
	deleted := r.points[point.ID] // a point is written only if its ID is absent
	return r.w.shortHistory && deleted != nil && point.at.latest.Before(deleted.at.earliest)
}

// indexWritten checks the claim that the cluster has not changed since its latest point.
func (r *remoteTier) indexWritten(data []byte, by *process) error {
	var index []tier.PointInfo
	must(document.Decode(data, &index))
	latest := index[len(index)-1]
	point := r.points[latest.ID]
	if latest.UnchangedUntil == point.Time {
		return nil
	}
	at, err := r.w.trueTime(by, latest.UnchangedUntil)
	if err != nil {
		return err
	}
	r.w.coverage.hit("backup: points of an idle cluster extended")
	r.backupTimes[latest.UnchangedUntil] = point.Complete
	return r.checkPoint(point, at)
}

// checkPoint checks that each partition that a point does not list as lacking was, at an instant, as the store has it.
func (r *remoteTier) checkPoint(point *storedPoint, at instant) error {
	w := r.w
	if w.decided.ended {
		return nil // restore_test.go judges the points of a disaster by restoring them
	}
	if err := w.decided.follow(); err != nil {
		return err
	}
	if point.Complete && len(point.Lacks) > 0 {
		return fmt.Errorf("point %s is complete, but lacks %v", point.ID, point.Lacks)
	}
	for _, p := range w.backedUpPartitions() {
		if slices.Contains(point.Lacks, kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}) {
			continue
		}
		if err := r.checkPosition(point, p, at); err != nil {
			return fmt.Errorf("P17: %s in point %s at %s: %w", p, point.ID, w.describe(at), err)
		}
	}
	return nil
}

// backedUpPartitions returns the existing partitions that restore points must have, in order. The caller holds world.mu.
func (w *world) backedUpPartitions() (all []*partitionState) {
	for _, t := range w.decided.topics {
		for _, p := range t.partitions {
			if w.backup > 0 && !t.deleted && t.name != kafka.EventTopic {
				all = append(all, p)
			}
		}
	}
	slices.SortFunc(all, func(a, b *partitionState) int { return strings.Compare(a.String(), b.String()) })
	return all
}

func (r *remoteTier) checkPosition(point *storedPoint, p *partitionState, at instant) error {
	w := r.w
	// A partition without a position did not exist yet, and is checked like an empty partition.
	position, exists := point.Positions[p.topic.id][p.id]
	if !exists && p.topic.undeleted.After(at.earliest) {
		return nil // the topic was deleted at that time
	}
	if w.mustLoseNothing(p) {
		if err := r.commits.checkEnd(p, position.End, at); err != nil {
			return err
		}
	}
	if r.log(p).damaged {
		w.coverage.excuse(manifestDamaged)
		return nil // nothing can be read until the leader has rebuilt the manifest
	}
	entries, err := r.entriesAt(point, p)
	if err != nil {
		return err
	}
	point.digests[p], err = r.digest(p, entries)
	if err != nil || !w.backsUp(p) {
		return err
	}
	w.coverage.hit("backup: positions checked")
	if deletedBelow := w.deletedBelow(p); !w.tiers(p) && position.Start > deletedBelow {
		return fmt.Errorf("it starts at %d, but records were deleted only up to %d", position.Start, deletedBelow)
	}
	if w.compacts(p) {
		if _, err := r.checkValues(p, entries, position.End); err != nil {
			return err
		}
	}
	return r.checkAgainstProducers(p, entries, position, at)
}

// entriesAt returns the entries from which a restore would read a partition of a point, cut to its position.
func (r *remoteTier) entriesAt(point *storedPoint, p *partitionState) ([]tier.Entry, error) {
	ctx, id := context.Background(), kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}
	position := point.Positions[p.topic.id][p.id]
	m, err := r.bucket.ManifestAt(ctx, id, position, point.Time)
	if err != nil {
		return nil, fmt.Errorf("%+v cannot be restored: %w", position, err)
	}
	if m.LogStart != position.Start || m.End() != position.End {
		return nil, fmt.Errorf("a restore would have offsets [%d, %d), want %+v", m.LogStart, m.End(), position)
	}
	for i, e := range m.Entries {
		m.Entries[i].Start = max(e.Start, position.Start)
		if e.Lost() {
			continue // giveUp has judged these offsets
		}
		if _, err := r.disk.Stat("/bucket/" + r.bucket.Key(id, e.Object)); err != nil {
			return nil, fmt.Errorf("a restore needs offsets %d to %d: %w", e.Start, e.End-1, err)
		}
	}
	return m.Entries, nil
}

// checkAgainstProducers checks that the entries have every record that was acknowledged before an instant, and no record
// that a producer has made after it. So if one write has led to another, no point has only the second.
func (r *remoteTier) checkAgainstProducers(p *partitionState, entries []tier.Entry, position tier.Position, at instant) error {
	w, l := r.w, r.log(p)
	stored := map[int64]uint64{}
	err := r.eachRecord(p, entries, func(b *oracle.Batch, one oracle.Record) error {
		stored[one.Offset] = one.ID
		if made := time.UnixMilli(b.MaxTimestamp); !b.Control && made.After(at.latest) {
			return fmt.Errorf("it has offset %d, which was made %s later", one.Offset, made.Sub(at.latest))
		}
		return nil
	})
	if err != nil {
		return err
	}
	losses := w.newJudge(p)
	var excused []acknowledgement
	for _, a := range l.acknowledged {
		if !a.at.Before(at.earliest) {
			break
		}
		// checkValues judges what is missing below the end of a compacted log.
		maybeSuperseded := w.compacts(p) && a.offset < position.End
		if a.offset < position.Start || maybeSuperseded || stored[a.offset] == a.id {
			continue
		}
		if err := losses.judgeLoss(oracle.Sought{Offset: a.offset, ID: a.id}, a.epoch); err != nil {
			return fmt.Errorf("%+v lacks record %x of offset %d, which was acknowledged %s earlier: %w", position, a.id,
				a.offset, at.earliest.Sub(a.at), err)
		}
		excused = append(excused, a)
	}
	l.acknowledged = slices.DeleteFunc(l.acknowledged, func(a acknowledgement) bool { return slices.Contains(excused, a) })
	return nil
}

// digest sums up what a read_committed consumer would end up with after a restore of the entries.
func (r *remoteTier) digest(p *partitionState, entries []tier.Entry) (sum uint64, err error) {
	records, _, err := r.committedRecords(p, entries)
	if r.w.compacts(p) {
		records = latestByKey(records)
	}
	for _, one := range records {
		sum = (sum*31+uint64(one.offset))*31 + one.id
	}
	return sum, err
}

// checkOldPoints checks that the latest complete point still yields the records that it had when it was stored. With all,
// it checks every point that cannot have expired.
func (r *remoteTier) checkOldPoints(all bool) error {
	w := r.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.decided.follow(); err != nil {
		return err
	}
	listed, err := r.bucket.Points(context.Background())
	if err != nil {
		return err
	}
	all = all && !w.shortHistory
	if all && len(listed) != len(r.points) {
		return fmt.Errorf("the store lists %d restore points, want all %d", len(listed), len(r.points))
	}
	for _, info := range slices.Backward(listed) {
		if !all && !info.Complete {
			continue
		}
		if err := r.checkUnchanged(r.points[info.ID]); err != nil || !all {
			return err
		}
	}
	return nil
}

func (r *remoteTier) checkUnchanged(point *storedPoint) error {
	for _, p := range r.w.backedUpPartitions() {
		want, wasChecked := point.digests[p]
		if !wasChecked || r.w.coverage.excuseIf(r.log(p).damaged, manifestDamaged) {
			continue
		}
		entries, err := r.entriesAt(point, p)
		if err != nil {
			return fmt.Errorf("P17: %s in the earlier point %s: %w", p, point.ID, err)
		}
		if got, err := r.digest(p, entries); err != nil || got != want {
			return fmt.Errorf("P17: %s in the earlier point %s has other records than at first (error %v): %+v", p, point.ID,
				err, entries)
		}
	}
	return nil
}
