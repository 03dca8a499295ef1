//go:build !race

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	adminmirror "github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// failover is one round of TestMirrorSim: the target follows, is promoted and accepts writes. Then the old source follows
// it, so that the two have swapped their roles.
type failover struct {
	*sites
	forced  bool
	planned adminmirror.PromoteOptions
	writing *load     // the producers of the cluster that accepts writes
	moving  *follower // the consumer that moves with them

	// reported has what the target says about each partition's promotion, and epochs the leader epoch of that, by topic.
	reported map[topicPartition]extension.PromotedPartition
	epochs   map[string]int32
	// lost has the source's records from the reported end on.
	lost map[topicPartition][]logged
	forcedPromotion
}

func (f *failover) run() error {
	promote := f.promoteAsPlanned
	if f.forced {
		promote = f.promoteByForce
	}
	steps := []func() error{f.followUnderFaults, promote, f.checkReport, f.failBack}
	if !f.forced && f.rng.IntN(2) == 0 {
		steps = []func() error{f.followUnderFaults, f.switchOver}
	}
	for _, step := range steps {
		if err := cmp.Or(step(), f.failure()); err != nil {
			return err
		}
	}
	return nil
}

func (f *failover) followUnderFaults() error {
	// These consumers fail the run if a record that they have read disappears, or if they see one above the high watermark.
	reading := f.newLoad()
	defer reading.stop()
	for _, k := range f.target.kinds[:events+1] {
		c := f.newClient(f.target, "consumer")
		reading.start((&consumer{client: c, kind: k, group: c.name, pace: 500 * time.Millisecond}).run)
	}
	f.stormy.Store(true)
	if err := f.pass(f.between(10*time.Second, time.Minute), f.chore); err != nil {
		return err
	}
	return f.ensureResumed()
}

// promote makes the target's topics writable, and waits until it knows where their mirrored records end.
func (f *failover) promote() error {
	err := f.awaitState(extension.MirrorPromoted, func(ctx context.Context, c *kgo.Client) (any, error) {
		if f.forced {
			return nil, f.force(ctx, c)
		}
		_, err := adminmirror.Promote(ctx, c, linkName, f.planned)
		return nil, f.followAdvice(err)
	})
	return cmp.Or(err, f.await("the ends of the mirrored records are known", f.readReport))
}

// readReport sets f.reported and f.epochs. It fails while an end is unknown.
func (f *failover) readReport() error {
	mirrors, err := f.status()
	if err != nil {
		return err
	}
	before := f.reported
	f.reported, f.epochs = map[topicPartition]extension.PromotedPartition{}, map[string]int32{}
	for _, t := range mirrors.Topics {
		if t.Promotion == nil {
			return fmt.Errorf("%s has no promotion", t.Topic)
		}
		if before == nil && len(t.Missed) > 0 {
			f.coverage.hit("mirror: missed ranges")
		}
		f.epochs[t.Topic] = t.Promotion.LeaderEpoch
		for _, p := range t.Promotion.Partitions {
			tp := topicPartition{t.Topic, p.Partition}
			if p.End < 0 {
				return fmt.Errorf("the end of %v is unknown", tp)
			}
			if old, known := before[tp]; known && old.End != p.End {
				f.target.fail(fmt.Errorf("the reported end of %v has changed from %d to %d", tp, old.End, p.End))
			}
			f.reported[tp] = p
		}
	}
	return nil
}

func (f *failover) promoteAsPlanned() error {
	f.coverage.hit("mirror: planned promotions")
	f.planned.Source = f.source.connectAsOperator
	if asFromKafka := f.rng.IntN(3) == 0; asFromKafka {
		f.planned.Silence = time.Second
		f.writing.stop()
	}
	if err := f.await("the group has committed its last position", f.group.leave); err != nil {
		return err
	}
	f.moveAheadOfMirror()
	if err := f.promote(); err != nil {
		return err
	}
	forgotten := f.writing
	defer forgotten.stop()
	f.moveClients(true)
	return f.pass(f.between(5*time.Second, 20*time.Second), nil)
}

// promoteByForce promotes while the link is cut and the source's producers go on, so that the logs diverge.
func (f *failover) promoteByForce() error {
	f.coverage.hit("mirror: forced promotions")
	f.runBank()
	heal := cutLink(f.source, f.target)
	defer heal()
	outage := pick(f.rng, 0, f.between(0, 5*time.Second), f.between(0, 20*time.Second), noticeTime)
	if err := f.pass(outage, nil); err != nil {
		return err
	}
	if outage == noticeTime {
		f.checkLagIsUnknown()
	}
	if f.rng.IntN(4) == 0 {
		f.deleteRecords()
	}
	f.moveAheadOfMirror()
	f.group.load.stop()
	if err := f.promoteAndReadBank(); err != nil {
		return err
	}
	atSource := f.writing
	f.moveClients(false)
	err := f.pass(f.between(0, 20*time.Second), nil)
	atSource.stop()
	return err
}

func (f *failover) checkLagIsUnknown() {
	mirrors, _ := f.status() // during faults, what some brokers have said is enough
	for _, t := range mirrors.Topics {
		for _, p := range t.Leaders {
			f.coverage.hit("mirror: lag unknown without the source")
			if p.LagRecords != -1 || p.LagMs != -1 {
				f.target.fail(fmt.Errorf("the link has been cut for %s, but the lag is given as known: %+v", noticeTime, p))
			}
		}
	}
}

// moveAheadOfMirror sometimes moves a consumer before the promotion, when the mirror may not have reached its position.
func (f *failover) moveAheadOfMirror() {
	if f.rng.IntN(2) == 0 {
		f.coverage.hit("mirror: a consumer moved ahead of the mirror")
		f.moving.moveTo(f.target)
	}
}

// moveClients starts the applications at the promoted cluster. exact says whether the group must repeat no record.
func (f *failover) moveClients(exact bool) {
	f.moving.moveTo(f.target)
	f.group.join(f.target, exact)
	f.writing = f.startWriting(f.target)
	for _, p := range f.earlyWriters {
		f.writing.start(func(ctx context.Context) { writeWithEarlyID(ctx, p) })
	}
	f.earlyWriters = nil
}

// writeWithEarlyID writes from sequence 0 with an ID that a mirrored producer may have too. If a batch were taken for a
// duplicate, its acknowledgement would name an offset that has another record, which the checker finds (P5).
func writeWithEarlyID(ctx context.Context, p *producer) {
	defer p.close()
	id := p.id
	for partition := 0; p.step(ctx, p.pace); partition = (partition + 1) % p.kind.partitions {
		p.produce(ctx, partition, 1+p.rng.IntN(3))
		if p.id != id {
			p.w.fail(fmt.Errorf("P11: %s was rejected with the producer ID %d, which its own cluster gave it", p.name, id))
			return
		}
	}
}

// checkReport compares the report of the promotion with the logs, once the source has returned and is at rest.
func (f *failover) checkReport() error {
	if err := f.settle(f.source); err != nil {
		return err
	}
	f.writing.stop()
	if err := f.settle(f.target); err != nil {
		return err
	}
	err := f.await("the target knows the source's ends", func() error {
		if err := f.readReport(); err != nil {
			return err
		}
		for _, p := range f.source.allPartitions() {
			report, found := f.reported[p.key()]
			end := f.source.leaderOf(p).Positions().End
			if (found && report.SourceEnd != end) || (!found && end > 0) {
				return fmt.Errorf("%s ends at %d at the source, and the report (found: %t) is %+v", p, end, found, report)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	// Reading the report took time, in which a preferred leader may have been elected.
	if err := cmp.Or(f.settle(f.source), f.settle(f.target)); err != nil {
		return err
	}
	f.lost = map[topicPartition][]logged{}
	for _, p := range f.source.allPartitions() {
		if err := f.checkPartitionReport(p); err != nil {
			return fmt.Errorf("%s, reported as %+v: %w", p, f.reported[p.key()], err)
		}
	}
	return cmp.Or(f.checkAcrossClusters(), f.checkForcedPromotion())
}

// checkPartitionReport requires that the logs are equal below the reported end, and have nothing in common from it on.
func (f *failover) checkPartitionReport(p *partitionState) error {
	report := f.reported[p.key()]
	atSource, err := f.source.readLeader(p)
	if err != nil {
		return err
	}
	shared, lost := atSource.splitAt(report.End)
	f.lost[p.key()] = lost.records
	for _, r := range lost.records {
		f.excused[r.id] = true
	}
	f.coverage.add("mirror: records lost and reported", len(lost.records))
	f.coverage.add("mirror: transactions aborted by a promotion", len(report.Aborted))
	if !f.forced {
		if err := f.checkNothingPromisedIsLost(p, lost); err != nil {
			return err
		}
	}
	twin := f.target.twinOf(p)
	if twin == nil {
		return nil // it was added too late for the mirror, so all of it is lost
	}
	atTarget, err := f.target.readLeader(twin)
	if err != nil {
		return err
	}
	mirrored, own := atTarget.splitAt(report.End)
	promotedIn := f.epochs[p.topic.name]
	if i := slices.IndexFunc(own.records, func(r logged) bool { return r.epoch < promotedIn }); i >= 0 {
		return fmt.Errorf("%+v was mirrored, although it is reported as lost", own.records[i])
	}
	if p.topic.kind.compacted {
		return nil // each cleaner has seen other records; the clusters are compared after the failback
	}
	if err := sameRecords(shared, mirrored); err != nil {
		return err
	}
	f.countSharedProducerIDs(mirrored, own)
	if p.topic.kind != payments {
		return nil
	}
	return f.checkAborts(p, twin, mirrored)
}

// checkNothingPromisedIsLost judges a planned promotion. The source may still commit two things after it, which no
// consumer could see before: records that were waiting for a stalled follower, and the marker of an empty transaction.
func (f *failover) checkNothingPromisedIsLost(p *partitionState, lost logContent) error {
	if len(f.reported[p.key()].Aborted) > 0 {
		return errors.New("a planned promotion has aborted a transaction")
	}
	f.source.mu.Lock()
	defer f.source.mu.Unlock()
	f.history.mu.Lock()
	defer f.history.mu.Unlock()
	for _, r := range dataOf(lost) {
		ofProducer := slices.ContainsFunc(p.evidence, func(e evidence) bool { return e.id == r.id })
		ofWriter := f.history.writes[r.id] != nil && f.history.writes[r.id].offset >= 0
		if ofProducer || ofWriter {
			return fmt.Errorf("a planned promotion has lost %+v, which was acknowledged with acks=all", r)
		}
	}
	return nil
}

func (f *failover) countSharedProducerIDs(mirrored, own logContent) {
	for _, r := range own.records {
		sameID := func(other logged) bool { return other.producer == r.producer }
		if r.producer >= 0 && !r.control && slices.ContainsFunc(mirrored.records, sameID) {
			f.coverage.hit("mirror: a local producer has the ID of a mirrored one")
			return
		}
	}
}

// checkAborts requires that read_committed returns the same mirrored records in both clusters, except for those of the
// transactions that are reported as aborted (P11).
func (f *failover) checkAborts(p, twin *partitionState, mirrored logContent) error {
	atSource, err := f.source.agreedRecords(p)
	if err != nil {
		return err
	}
	atTarget, err := f.target.agreedRecords(twin)
	if err != nil {
		return err
	}
	for _, r := range mirrored.records {
		if r.control {
			continue
		}
		aborted := slices.ContainsFunc(f.reported[p.key()].Aborted, func(t extension.AbortedTransaction) bool {
			return t.ProducerID == r.producer && t.FirstOffset <= r.offset
		})
		isRecord := func(v visible) bool { return v.offset == r.offset }
		want := slices.ContainsFunc(atSource, isRecord) && !aborted
		if got := slices.ContainsFunc(atTarget, isRecord); got != want {
			return fmt.Errorf("P11: read_committed returns %+v at the target: %t, want %t", r, got, want)
		}
		if aborted {
			f.excused[r.id] = true
		}
	}
	return nil
}

// failBack makes the old source follow the promoted cluster, under load and faults.
func (f *failover) failBack() error {
	f.coverage.hit("mirror: failbacks")
	for _, p := range f.source.allPartitions() {
		end := f.reported[p.key()].End
		f.source.forgetPromisesFrom(p, end)
		deleted := max(f.source.leaderOf(p).Positions().LogStart, f.deletedEarlier[p.key()])
		f.deletedEarlier[p.key()] = min(deleted, end)
	}
	for _, one := range f.followers {
		one.expect(f.reported)
	}
	f.source, f.target = f.target, f.source
	f.writing = f.startWriting(f.source)
	f.stormy.Store(true)
	err := f.awaitState(extension.MirrorRewinding, func(ctx context.Context, c *kgo.Client) (any, error) {
		// A partition that was added too late for the mirror must be added to the promoted topic first.
		if len(f.source.allPartitions()) < len(f.target.allPartitions()) {
			f.source.requestLastPartition()
		}
		return adminmirror.Reverse(ctx, c, f.spec())
	})
	if err != nil {
		return err
	}
	err = f.awaitState(extension.MirrorFollowing, func(context.Context, *kgo.Client) (any, error) { return nil, nil })
	if err != nil {
		return err
	}
	for _, p := range f.target.allPartitions() {
		if err := f.checkTailIsKept(p); err != nil {
			return err
		}
	}
	return f.pass(f.between(0, 10*time.Second), nil)
}

// checkTailIsKept requires that some disk of the old source still has each record that the failback has truncated.
func (f *failover) checkTailIsKept(p *partitionState) error {
	if p.topic.kind.compacted || len(f.lost[p.key()]) == 0 {
		return nil // the cleaner may have removed some since they were read
	}
	kept := f.target.discardedRecords(p)
	for _, r := range f.lost[p.key()] {
		if !r.control && !kept[r.id] {
			return fmt.Errorf("%s: the failback has not kept %+v for inspection", p, r)
		}
	}
	f.coverage.add("mirror: lost records found on a disk", len(f.lost[p.key()]))
	return nil
}
