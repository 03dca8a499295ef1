package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	adminbackup "github.com/stelelog/stele/internal/admin/backup"
	admingroups "github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/vfs"
)

// recovery is the disaster in which a cluster with backup loses all disks under load, and is restored to any of its
// complete restore points.
type recovery struct {
	*disaster
	operator *kgo.Client
	// converged has what read_committed returned before the load began again. The backup had all of it by then.
	converged map[*partitionState][]visible
	// logStarts has the highest log start offset of any replica or the backup when the disks were lost.
	logStarts map[*partitionState]int64
	// positions has the offsets that the groups were seen to have, oldest first. None of them ever moves back.
	positions []groupPosition
	// point is the restore point that the operator has chosen.
	point *storedPoint
}

// groupPosition is a group's offsets, as they were at some time between asked and at.
type groupPosition struct {
	group     admingroups.Membership
	offsets   kadm.OffsetResponses
	asked, at time.Time
}

// followerGroup commits the latest acknowledged offsets of orders, which are usually ahead of the backup.
const followerGroup = "follower"

// restoreBackup empties every disk under load, and restores the cluster under faults.
func (d *disaster) restoreBackup() (err error) {
	r := &recovery{
		disaster: d, converged: map[*partitionState][]visible{}, logStarts: map[*partitionState]int64{},
	}
	for _, p := range r.partitions() {
		r.converged[p], err = readCommitted(d.hosts[p.leader-1], p)
		if err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	if err := r.loseAllDisks(); err != nil {
		return err
	}
	r.operator, err = d.operatorClient()
	must(err)
	defer r.operator.Close()
	if err := r.restoreUnderFaults(); err != nil {
		return err
	}
	if err := r.checkRestored(); err != nil {
		return fmt.Errorf("P17: after the restore to point %s of %s: %w", r.point.ID, r.describe(r.point.at), err)
	}
	d.promised, err = d.read()
	if err != nil {
		return err
	}
	if err := d.checkWritable(); err != nil {
		return err
	}
	return r.checkBackupContinues()
}

// checkRestored checks that the records, the transactions and the groups are as they were at the point.
func (r *recovery) checkRestored() error {
	r.coverage.add("backup: transactions open at a restored point", r.history.rewind(r.point))
	all := map[topicPartition]restoredPartition{}
	records := map[topicPartition][]visible{}
	for _, p := range r.partitionsAtPoint() {
		found, err := r.readRestored(p.topic.name, p)
		if err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
		all[p.key()], records[p.key()] = found, found.records
	}
	offsets, err := r.history.checkTransactions(records)
	if err != nil {
		return err
	}
	if err := r.history.checkOutcomes(all); err != nil {
		return err
	}
	for _, p := range r.partitionsAtPoint() {
		if err := r.checkPartition(p, all[p.key()]); err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	return errors.Join(r.checkOffsets(offsets), r.checkGroups(all))
}

// rewind makes the history forget the ends of transactions after a point. It returns how many were open at the point.
func (h *history) rewind(point *storedPoint) (open int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, t := range h.transactions {
		t.committed = t.committed && t.endedBefore(point.at.earliest)
		t.mayCommit = t.mayCommit && !t.endRequested.After(point.at.latest)
		if t.began.Before(point.at.earliest) && t.endConfirmed.After(point.at.earliest) {
			open++
		}
	}
	return open
}

func (t *transaction) endedBefore(at time.Time) bool {
	return !t.endConfirmed.IsZero() && t.endConfirmed.Before(at)
}

// checkOutcomes extends checkTransactions, which has decided each outcome from payments, to all restored partitions.
func (h *history) checkOutcomes(all map[topicPartition]restoredPartition) error {
	for _, t := range h.transactions {
		t.mayCommit = t.committed
		for _, w := range t.writes {
			found := all[w.topicPartition]
			isCutOff := w.offset >= found.copiedEnd
			isVisible := slices.ContainsFunc(found.records, func(r visible) bool { return r.id == w.id })
			if (t.committed && isCutOff) || (!t.committed && isVisible) {
				return fmt.Errorf("record %x at offset %d of %v is visible: %v, but its transaction is committed: %v", w.id,
					w.offset, w.topicPartition, isVisible, t.committed)
			}
		}
	}
	return nil
}

// partitionsAtPoint returns the partitions of the clients' topics that the point has. A topic may have been deleted since.
func (r *recovery) partitionsAtPoint() (all []*partitionState) {
	for _, topic := range r.point.Metadata.Topics {
		t := r.decided.topics[topic.ID]
		if t == nil || t.kind == nil {
			continue
		}
		for id := range topic.Partitions {
			all = append(all, t.partitions[id])
		}
	}
	return all
}

// choosePoint sets point, and returns the options that select it.
func (r *recovery) choosePoint() (o restore.Options, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	listed, err := r.remote.bucket.Points(context.Background())
	if err != nil {
		return o, err
	}
	var candidates []*storedPoint
	for _, info := range listed {
		// The first points are from before the clients began.
		if point := r.remote.points[info.ID]; point.Complete && point.at.earliest.After(r.loadBegan) {
			candidates = append(candidates, point)
		}
	}
	if len(candidates) == 0 {
		return o, errors.New("the store has no complete restore point")
	}
	isAfterFaults := func(p *storedPoint) bool { return !p.at.latest.Before(r.loadBegan.Add(faultTime)) }
	r.point = candidates[len(candidates)-1]
	if !r.shortHistory && r.rng.IntN(3) > 0 {
		// Few points are complete during the faults, so a choice among all points would hardly ever take one.
		if duringFaults := slices.DeleteFunc(slices.Clone(candidates), isAfterFaults); len(duringFaults) > 0 {
			candidates = duringFaults
		}
		r.point = pick(r.rng, candidates...)
	}
	if !isAfterFaults(r.point) {
		r.coverage.hit("backup: restores to a point during the faults")
	}
	if r.point.ID != listed[len(listed)-1].ID {
		o.Point = r.point.ID
	}
	return o, nil
}

// partitions returns the partitions of the topics, as they were before the disaster.
func (r *recovery) partitions() (all []*partitionState) {
	for _, k := range r.kinds {
		if !r.decided.names[k.name].deleted {
			all = append(all, r.partitionsOf(k.name)...)
		}
	}
	return all
}

// loseAllDisks kills all nodes at a random moment under load, and starts them with empty disks.
func (r *recovery) loseAllDisks() (err error) {
	r.operator, err = r.operatorClient()
	must(err)
	defer r.operator.Close()
	ctx, stop := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	r.startLoad(ctx, &clients)
	time.Sleep(r.backup + r.upTo(r.backup/2))
	if r.rng.IntN(2) == 0 {
		if err := r.restoreCopy(); err != nil {
			return fmt.Errorf("a copy under another name: %w", err)
		}
		// This makes it likely that the latest point has the new topic.
		time.Sleep(r.backup/2 + 2*time.Second)
	}
	if r.rng.IntN(2) == 0 {
		r.failStore()
	}
	time.Sleep(r.upTo(r.backup))
	for _, p := range r.partitions() {
		// The backup has followed a DeleteRecords even if its leader failed before another replica did.
		r.mu.Lock()
		r.logStarts[p] = min(r.deletedBelow(p), r.remote.log(p).manifest.LogStart)
		r.mu.Unlock()
		for _, h := range r.hosts {
			if one := r.replicaAt(h.id, p.topic.id, p.id); one != nil {
				r.logStarts[p] = max(r.logStarts[p], one.Positions().LogStart)
			}
		}
	}
	r.halt(false)
	stop()
	clients.Wait()
	r.cureStore()
	for _, h := range r.hosts {
		h.wipe(allDirs...)
	}
	if err := r.format(); err != nil {
		return err
	}
	r.resume()
	return nil
}

func (r *recovery) upTo(d time.Duration) time.Duration { return time.Duration(r.rng.Int64N(int64(d))) }

// startLoad starts producers, writers and groups, which run until ctx is done.
func (r *recovery) startLoad(ctx context.Context, clients *sync.WaitGroup) {
	number := uint64(100) // above those of the earlier clients, so that records have new ids
	client := func(role string) *client {
		number++
		return r.newClient(fmt.Sprint(role, "-", number), number)
	}
	start := func(run func(context.Context)) { clients.Go(func() { run(ctx) }) }
	for _, k := range r.kinds[:ledger+1] {
		start((&producer{client: client("producer"), kind: k, acks: -1, idempotent: true, pace: 300 * time.Millisecond}).run)
	}
	groups := []admingroups.Membership{{Group: followerGroup}, {Group: "members"}}
	// With this many, the backup often ends while a transaction is open.
	for i := 0; r.transactions && i < 6; i++ {
		p := &writer{client: client("writer"), newer: i > 0 && r.transactionVersion == 2}
		p.transactionalID = p.name
		start(p.run)
		if i < 2 {
			groups = append(groups, admingroups.Membership{Group: p.name})
		}
	}
	if r.compaction {
		start((&writer{client: client("writer")}).run)
	}
	if r.shareGroups {
		start(r.queue.member(client("share")).run)
		groups = append(groups, admingroups.Membership{Group: shareGroup, Protocol: admingroups.ShareProtocol})
	}
	start(func(ctx context.Context) { r.watchGroups(ctx, groups) })
}

// watchGroups advances followerGroup and notes the offsets of the groups, until ctx is done.
func (r *recovery) watchGroups(ctx context.Context, groups []admingroups.Membership) {
	adm := kadm.NewClient(r.operator)
	for running := true; running; running = sleep(ctx, time.Second) {
		if ends, err := adm.ListEndOffsets(ctx, disasterTopic); err == nil && ends.Error() == nil {
			_, _ = adm.CommitOffsets(ctx, followerGroup, ends.Offsets()) // only what is read back counts
		}
		for _, group := range groups {
			asked := time.Now()
			if offsets, _, err := group.Offsets(ctx, adm); err == nil && offsets.Error() == nil {
				r.positions = append(r.positions, groupPosition{group, offsets, asked, time.Now()})
			}
		}
	}
}

// failStore makes some requests of one host or of all fail, until cureStore. That includes the operator's.
func (r *recovery) failStore() {
	f := &storeFault{kind: r.rng.IntN(storeFaultKinds), percent: pick(r.rng, 5, 20, 100)}
	hosts := pick(r.rng, []int{1 + r.rng.IntN(hostCount)}, []int{1, 2, 3, 4}, []int{clientHost, 1, 2, 3, 4})
	r.lines.logf("fault: remote store: kind %d for %d%% of the requests of hosts %v", f.kind, f.percent, hosts)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range hosts {
		r.remote.faults[id] = f
	}
}

func (r *recovery) cureStore() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.remote.faults)
}

// runRestore plans and runs a restore as the command does. The plan is nil if there was none.
func (r *recovery) runRestore(ctx context.Context, o restore.Options) (*restore.Restore, error) {
	if o.Progress == nil {
		o.Progress = func(string, int, int) {}
	}
	plan, err := restore.Plan(ctx, r.operator, r.remote.operatorBucket(), o)
	if err != nil {
		r.lines.logf("the restore cannot be planned: %v", err)
		return nil, err
	}
	err = plan.Run(ctx)
	err = errors.Join(err, errors.Join(plan.Damaged()...), errors.Join(plan.Failed...))
	r.lines.logf("the restore to point %q has ended: %v; warnings %q, doubts %q", plan.Point.ID, err, plan.Warnings, plan.Doubts)
	return plan, err
}

// repairDeletedTopics runs `stele backup repair` where a restore advises it, and reports whether it did. A leader rebuilds a
// manifest that a fault has damaged, so the advice is justified only if the topic was deleted before the leader noticed.
func (r *recovery) repairDeletedTopics(plan *restore.Restore, failure error) bool {
	var advised []*partitionState
	r.mu.Lock()
	for _, restored := range plan.Topics {
		topic := r.decided.topics[restored.ID]
		if topic == nil || !topic.deleted {
			continue
		}
		for _, partition := range restored.Partitions {
			p := topic.partitions[partition.Partition]
			// The plan may have read only a saved manifest, and then the leader finds the damage during its download.
			ofLeader := fmt.Sprintf("stele backup repair %s --partition %d", topic.name, partition.Partition)
			isAdvised := strings.Contains(partition.Damage, "stele backup repair") || strings.Contains(fmt.Sprint(failure), ofLeader)
			if r.remote.log(p).damaged && isAdvised {
				advised = append(advised, p)
			}
		}
	}
	r.mu.Unlock()
	for _, p := range advised {
		r.repairManifest(p)
	}
	return len(advised) > 0
}

// restoreUnderFaults runs the restore until it succeeds. Brokers crash, the store fails and the operator interrupts it.
func (r *recovery) restoreUnderFaults() error {
	o, err := r.choosePoint()
	if err != nil {
		return err
	}
	created := make(chan struct{})
	noteCreated := sync.OnceFunc(func() { close(created) })
	var faults sync.WaitGroup
	defer faults.Wait()
	defer noteCreated()
	limit := pick(r.rng, 2*time.Minute, 2*time.Minute, 500*time.Millisecond+r.upTo(3*time.Second))
	repeat := r.rng.IntN(3) == 0 // as an operator may who has missed the result
	faults.Go(func() {
		<-created
		r.disturbDownloads()
	})
	o.Progress = func(step string, _, _ int) {
		if step == "creating topics" {
			noteCreated()
		}
	}
	return within(5*time.Minute, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		limit = 2 * time.Minute
		plan, err := r.runRestore(ctx, o)
		if errors.Is(err, restore.ErrNotLost) {
			return nil // an earlier run has finished, which checkRestored will confirm
		}
		if plan != nil && r.repairDeletedTopics(plan, err) {
			return errors.New("the restore is to be repeated after the repair that it has advised")
		}
		if plan != nil && (plan.Point.ID != r.point.ID || !plan.Exact) {
			r.fail(fmt.Errorf("the restore uses point %q (exact: %v), want exactly point %s", plan.Point.ID, plan.Exact, r.point.ID))
		}
		if err == nil && repeat {
			repeat, err = false, errors.New("the restore is to be repeated")
			time.Sleep(r.backup)
		}
		if err != nil {
			r.coverage.hit("backup: restores run again")
			time.Sleep(time.Second)
		}
		return err
	})
}

// disturbDownloads crashes a few brokers and lets the store fail, within the time that the downloads take.
func (r *recovery) disturbDownloads() {
	defer r.cureStore()
	// Otherwise the followers would copy these small logs so quickly that no crash finds them with only a part.
	if r.rng.IntN(2) == 0 {
		lag := r.upTo(time.Second)
		r.lines.logf("fault: slow followers: by %s", lag)
		r.setLag(lag)
		defer r.setLag(0)
	}
	for range r.rng.IntN(5) {
		time.Sleep(r.upTo(pick(r.rng, 500*time.Millisecond, 4*time.Second)))
		if r.rng.IntN(3) == 0 {
			r.failStore()
			continue
		}
		h, loss := pick(r.rng, r.hosts...), vfs.LoseNothing
		if h.id == r.fragile {
			loss = vfs.LoseUnsynced
		}
		pause := r.upTo(pick(r.rng, time.Second, 10*time.Second))
		r.lines.logf("fault: crash: node %d for %s, loss %d", h.id, pause, loss)
		h.crashFor(h.now(), loss, false, 0, func() { time.Sleep(pause) })
	}
	time.Sleep(r.upTo(5 * time.Second))
}

func (r *recovery) setLag(by time.Duration) {
	for _, h := range r.hosts {
		running(h, func(l *process) { l.lagging.Store(int64(by)) })()
	}
}

// settled waits until the replicas of a partition are in sync and have no open transaction, and returns its state.
func (r *recovery) settled(name string, id int32, kind *topicKind) (p *partitionState, err error) {
	err = within(2*time.Minute, func() error {
		if err := r.nodesReady(); err != nil {
			return err
		}
		topic, exists := r.hosts[0].node().Image().Topic(name)
		if !exists || int(id) >= topic.NumPartitions() {
			return errors.New("the partition does not exist")
		}
		state, _ := topic.Partition(id)
		if state.Leader < 0 || len(state.ISR) < len(state.Replicas) || len(state.RemovingReplicas) > 0 {
			return fmt.Errorf("the partition is not fully replicated: %+v", state)
		}
		p = &partitionState{
			topic: &topicState{id: topic.ID, name: name, kind: kind}, id: id, replicas: state.Replicas, leader: state.Leader,
		}
		return r.replicasAtRest(p)
	})
	return p, err
}

func (r *recovery) replicasAtRest(p *partitionState) error {
	end := int64(-1)
	for _, id := range p.replicas {
		one := r.replicaAt(int(id), p.topic.id, p.id)
		if one == nil {
			return fmt.Errorf("node %d has no replica", id)
		}
		pos := one.Positions()
		if pos.LastStable != pos.End || (end >= 0 && pos.End != end) {
			return fmt.Errorf("node %d lags or has a hanging transaction: %+v, and another's end is %d", id, pos, end)
		}
		end = pos.End
	}
	return nil
}

// restoredPartition is what all replicas of a restored partition have.
type restoredPartition struct {
	start, end int64
	// copiedEnd is the end without the markers that the restore has added.
	copiedEnd int64
	records   []visible
}

// readRestored returns a restored partition, after checking that its replicas agree and show no aborted record.
func (r *recovery) readRestored(name string, old *partitionState) (found restoredPartition, err error) {
	// The balancer may move a replica during the read.
	for range 3 {
		var p *partitionState
		if p, err = r.settled(name, old.id, old.topic.kind); err != nil {
			return found, err
		}
		leader := r.replicaAt(int(p.leader), p.topic.id, p.id)
		pos := leader.Positions()
		found.start, found.end, found.copiedEnd = pos.LogStart, pos.End, pos.End
		for _, e := range leader.LeaderEpochs() {
			if e.Epoch >= firstRestoredEpoch {
				found.copiedEnd = min(found.copiedEnd, e.StartOffset)
			}
		}
		found.records, err = r.agreedRecords(p)
		if err == nil {
			break
		}
	}
	return found, err
}

// firstRestoredEpoch is below the leader epochs of a restored topic, and above all others.
const firstRestoredEpoch = 100_000

// checkPartition checks the records of a restored partition.
func (r *recovery) checkPartition(p *partitionState, found restoredPartition) error {
	// Retention may have run once more while the nodes were being killed.
	hasRetention := r.tiers(p) && p.topic.kind.flush
	r.mu.Lock()
	deletedBelow := r.deletedBelow(p)
	r.mu.Unlock()
	highestStart, existedLast := r.logStarts[p]
	if !existedLast {
		highestStart = deletedBelow
	}
	if found.start > highestStart && !hasRetention {
		return fmt.Errorf("the log starts at %d, and started at %d before", found.start, highestStart)
	}
	if err := r.checkEnd(p, found, r.point); err != nil {
		return err
	}
	return r.checkRecords(p, found, func(*write) bool { return false })
}

// checkEnd checks that a restored partition ends where it ended at a point.
func (r *recovery) checkEnd(p *partitionState, found restoredPartition, point *storedPoint) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if want := point.Positions[p.topic.id][p.id]; found.start != want.Start || found.copiedEnd != want.End {
		return fmt.Errorf("it has offsets [%d, %d), want %+v", found.start, found.copiedEnd, want)
	}
	for _, a := range r.remote.log(p).acknowledged {
		if a.at.Before(point.at.earliest) && a.offset >= found.copiedEnd {
			return fmt.Errorf("it ends at %d, but offset %d was acknowledged at %s, before the point of %s",
				found.copiedEnd, a.offset, a.at.Sub(r.lines.began), r.describe(point.at))
		}
	}
	if !r.mustLoseNothing(p) {
		return nil
	}
	return r.remote.commits.checkEnd(p, found.copiedEnd, point.at)
}

// checkRecords checks that a restored partition has every committed record below its end, and none that the converged
// cluster did not show. mayBeOpen is as in checkKeysBelow.
func (r *recovery) checkRecords(p *partitionState, found restoredPartition, mayBeOpen func(*write) bool) error {
	if r.compacts(p) {
		return r.history.checkKeysBelow(found.copiedEnd, found.records, mayBeOpen)
	}
	converged := r.converged[p]
	readable := map[int64]uint64{}
	for _, one := range found.records {
		readable[one.offset] = one.id
		wasRead := len(converged) > 0 && converged[0].offset <= one.offset && one.offset <= converged[len(converged)-1].offset
		if wasRead && !slices.Contains(converged, one) {
			return fmt.Errorf("it has %+v, which the converged cluster did not show", one)
		}
	}
	expected := slices.Clone(converged)
	r.mu.Lock()
	for _, a := range r.remote.log(p).acknowledged {
		expected = append(expected, visible{offset: a.offset, id: a.id})
	}
	r.mu.Unlock()
	r.history.mu.Lock()
	defer r.history.mu.Unlock()
	for _, one := range expected {
		w := r.history.writes[one.id]
		committed := w == nil || w.txn == nil || (w.txn.committed && !mayBeOpen(w))
		if committed && found.start <= one.offset && one.offset < found.copiedEnd && readable[one.offset] != one.id {
			return fmt.Errorf("P5: offset %d shows record %x, but %x was committed there", one.offset, readable[one.offset], one.id)
		}
	}
	return nil
}

// checkGroups checks that each restored offset is neither beyond the end of its partition, nor older or newer than the point.
func (r *recovery) checkGroups(all map[topicPartition]restoredPartition) error {
	reached := r.point.at.earliest
	due := map[string]groupPosition{}
	for _, position := range r.positions {
		if position.at.Before(reached) {
			due[position.group.Group] = position
		} else if _, seen := due[position.group.Group]; !seen {
			due[position.group.Group] = groupPosition{group: position.group}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(due)) {
		position := due[name]
		var restored kadm.OffsetResponses
		err := within(30*time.Second, func() (err error) {
			restored, _, err = position.group.Offsets(context.Background(), kadm.NewClient(r.operator))
			return cmp.Or(err, restored.Error())
		})
		if err != nil && len(position.offsets) > 0 {
			return fmt.Errorf("the offsets of group %s: %w", name, err)
		}
		for _, o := range restored.Sorted() {
			if end := all[topicPartition{o.Topic, o.Partition}].end; o.At > end {
				return fmt.Errorf("group %s has offset %d in %s-%d, which ends at %d", name, o.At, o.Topic, o.Partition, end)
			}
			if err := r.checkNotNewer(name, o.Offset); err != nil {
				return err
			}
		}
		for _, o := range position.offsets.Sorted() {
			got, exists := restored.Lookup(o.Topic, o.Partition)
			r.coverage.hit("backup: offsets restored")
			if o.At >= 0 && (!exists || got.At < o.At) {
				return fmt.Errorf("group %s has offset %d in %s-%d (exists: %v), but had %d at %s, before the point of %s",
					name, got.At, o.Topic, o.Partition, exists, o.At, position.at.Sub(r.lines.began), reached.Sub(r.lines.began))
			}
		}
	}
	return nil
}

// checkNotNewer checks that a group was not seen below a restored offset after the point.
func (r *recovery) checkNotNewer(group string, restored kadm.Offset) error {
	if r.point.at.earliest.Before(r.began) {
		return nil // offsets can move back during the faults
	}
	for _, position := range r.positions {
		seen, exists := position.offsets.Lookup(restored.Topic, restored.Partition)
		if exists && position.group.Group == group && position.asked.After(r.point.at.latest) && seen.At < restored.At {
			return fmt.Errorf("group %s has %+v, but was still at %d at %s", group, restored, seen.At, position.asked.Sub(r.lines.began))
		}
	}
	return nil
}

// checkBackupContinues checks that the restored cluster takes a complete restore point, and has had no
// conflict with the store.
func (r *recovery) checkBackupContinues() error {
	written := time.Now().UnixMilli()
	err := within(time.Minute+r.backup, func() error {
		if err := r.nodesReady(); err != nil {
			return err
		}
		reported := 0
		for _, h := range r.hosts {
			if status := h.node().RestorePoints().Status(); status.RecoveryPoint < written {
				return fmt.Errorf("node %d knows no new restore point: %+v", h.id, status)
			}
			for _, report := range h.now().reports() {
				reported++
				if report.RemoteEnd != report.HighWatermark || report.Error != "" {
					return fmt.Errorf("the backup of the restored cluster is behind on node %d: %+v", h.id, report)
				}
			}
		}
		if reported < len(r.partitionsAtPoint()) {
			return fmt.Errorf("the restored cluster backs up only %d partitions", reported)
		}
		return nil
	})
	for _, attrs := range r.lines.warnings(r.began) {
		if slices.Contains([]string{"remote-log-conflict", "remote-log-truncated", "second-writer"}, attrs["reason"]) {
			return fmt.Errorf("the restore has led to a conflict with the store: %v", attrs)
		}
	}
	return err
}

// restoreCopy restores one topic of the running cluster under another name, in half of the cases to a named point.
func (r *recovery) restoreCopy() error {
	kind := pick(r.rng, r.kinds[orders], r.kinds[len(r.kinds)-1], r.kinds[len(r.kinds)-1])
	if kind.volatile {
		kind = r.kinds[events]
	}
	o := restore.Options{Topics: []string{kind.name}, As: "copy"}
	var point *storedPoint
	if r.rng.IntN(2) == 0 && !r.shortHistory {
		o.Point = "before-the-copy"
		var err error
		if point, err = r.createPoint(o.Point); err != nil {
			return err
		}
		time.Sleep(r.upTo(2 * r.backup))
	}
	var plan *restore.Restore
	err := within(time.Minute, func() (err error) {
		plan, err = r.runRestore(context.Background(), o)
		return err
	})
	if err != nil {
		return err
	}
	r.coverage.hit("backup: topics restored under another name")
	for _, p := range r.partitionsOf(kind.name) {
		found, err := r.readRestored(o.As, p)
		if err == nil {
			err = r.checkCopy(p, found, plan.Topics[0].Partitions[p.id].End, point)
		}
		if err != nil {
			return fmt.Errorf("%s up to point %q: %w", p, o.Point, err)
		}
	}
	return nil
}

// createPoint does what `stele backup create` does, and checks that the point is from the time of the command.
func (r *recovery) createPoint(name string) (*storedPoint, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	asked := time.Now()
	id, err := adminbackup.CreateRestorePoint(ctx, r.operator, name, nil)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	point := r.remote.points[id]
	if point == nil || !point.Complete || point.Name != name || point.at.latest.Before(asked) {
		return nil, fmt.Errorf("the store has %+v as point %s, want a new complete point with the name %s", point, id, name)
	}
	return point, nil
}

// checkCopy checks one partition of restoreCopy, for which the restore has reported an end offset. point is nil for a copy
// of all uploaded records.
func (r *recovery) checkCopy(p *partitionState, found restoredPartition, reportedEnd int64, point *storedPoint) error {
	if earlier := r.converged[p]; len(earlier) > 0 && reportedEnd <= earlier[len(earlier)-1].offset {
		return fmt.Errorf("the restore reports the end offset %d, but the backup had %+v", reportedEnd, earlier[len(earlier)-1])
	}
	// The copy must have the transactions that were committed by this time.
	decided := r.began
	if point != nil {
		decided = point.at.earliest
		if err := r.checkEnd(p, found, point); err != nil {
			return err
		}
	}
	return r.checkRecords(p, found, func(w *write) bool { return w.txn.endConfirmed.After(decided) })
}
