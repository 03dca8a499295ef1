package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/test/sim/oracle"
	"github.com/stelelog/stele/test/sim/simnet"
)

// world is one run of the simulator.
type world struct {
	scenario
	controllers int // the hosts 1 to controllers have that role
	site        int // see machine
	net         *simnet.Network
	hosts       []*host
	lines       *lines
	kinds       []*topicKind
	decided     *decisions
	checker     *checker
	history     *history
	readers     *readers // nil without Go consumers
	queue       *queue   // nil without share groups
	inbox       *inbox   // nil without a declared reader
	coverage    *coverage
	remote      *remoteTier     // nil unless the topics are tiered or backed up
	faulty      context.Context // done when faults end, to trigger pending repairs
	endFaults   context.CancelFunc
	running     sync.WaitGroup
	over        atomic.Bool // no process is started any more
	halted      atomic.Bool // no process is started until a disaster resumes
	nodePrefix  string      // of the nodes' names in the trace
	load        context.Context
	loadBegan   time.Time
	endLoad     context.CancelFunc
	// deletedOnFullDisk has the kafka.TopicIDPartition of each replica that noteDeletionOnFullDisk has seen removed.
	deletedOnFullDisk sync.Map

	mu        sync.Mutex // guards what follows, and the decisions with the evidence of partitions
	err       error
	ordered   map[uint64]bool // the idempotent producers
	abandoned map[uint64]bool // records that their producers gave up
	// deletions has the DeleteRecords requests, by name, since the request has no topic ID.
	deletions map[topicPartition][]*deletion
	// uncleanRequests has the time at which the operator last requested an unclean election.
	uncleanRequests map[topicPartition]time.Time
	resolved        time.Time // when the operator last resolved the conflicts with the store
	clockStepped    time.Time
	// mostAhead and mostBehind are the largest errors that any clock has had.
	mostAhead, mostBehind time.Duration
	losses                []loss

	// isOldSite is set while a switchover moves the applications away from this cluster.
	isOldSite atomic.Bool
}

const hostCount = 4

func newWorld(s scenario) *world {
	w := &world{
		scenario: s, controllers: 3, net: simnet.New(s.seed), kinds: s.topics(), coverage: newCoverage(),
		history: &history{writes: map[uint64]*write{}}, nodePrefix: "n", ordered: map[uint64]bool{},
		abandoned: map[uint64]bool{}, deletions: map[topicPartition][]*deletion{},
		uncleanRequests: map[topicPartition]time.Time{},
	}
	w.lines, w.decided, w.checker = newLines(w.coverage), newDecisions(w), newChecker(w)
	w.faulty, w.endFaults = context.WithCancel(context.Background())
	w.load, w.endLoad = context.WithCancel(context.Background())
	for id := 1; id <= hostCount; id++ {
		w.hosts = append(w.hosts, &host{w: w, id: id, disks: vfs.NewMem(), past: map[string][]oracle.PastCopy{}})
	}
	if s.voterChanges {
		w.controllers = hostCount
	}
	if s.shareGroups {
		w.queue = &queue{w: w, records: map[queued]*fate{}}
	}
	if s.declaredReader {
		w.inbox = &inbox{w: w, committed: map[int32]int64{}, unread: map[recordPlace]time.Time{}}
	}
	if s.tiering || s.backup > 0 {
		w.remote = newRemoteTier(w)
	}
	return w
}

// machine returns the number in the network of a host, or of clientHost. It is the host's own number unless the network
// has a second cluster, whose nodes have the same IDs.
func (w *world) machine(host int) int { return w.site + host }

// brokerAddress returns the address at which a host serves clients.
func (w *world) brokerAddress(host int) string { return fmt.Sprintf("n%d:9092", w.machine(host)) }

// tiers reports whether a partition has a remote tier.
func (w *world) tiers(p *partitionState) bool {
	return w.tiering && p.topic.kind != nil && !p.topic.kind.compacted
}

// compacts reports whether the cleaner runs on a partition.
func (w *world) compacts(p *partitionState) bool {
	internal := p.topic.name == offsetsTopic || p.topic.name == transactionsTopic
	return w.compaction && (internal || p.topic.kind == balances)
}

// partitionsOf returns the partitions of a topic in order, or none if it does not exist.
func (w *world) partitionsOf(topic string) (all []*partitionState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t := w.decided.names[topic]; t != nil {
		for id := range int32(len(t.partitions)) {
			all = append(all, t.partitions[id])
		}
	}
	return all
}

// allKinds also returns inbox, which only its own clients use.
func (w *world) allKinds() []*topicKind {
	if w.inbox == nil {
		return w.kinds
	}
	return append(slices.Clip(w.kinds), inboxKind)
}

func (w *world) kindOf(name string) *topicKind {
	for _, k := range w.allKinds() {
		if k.name == name {
			return k
		}
	}
	return nil
}

// fail records the first failure, which ends the run.
func (w *world) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failLocked(err)
}

// failUnlessLossy is fail for a fault that lost records can explain. A seed that allows losses uses the excuse instead.
func (w *world) failUnlessLossy(e oracle.Excuse, err error) {
	if w.lossless {
		w.fail(err)
	} else {
		w.coverage.excuse(e)
	}
}

func (w *world) failLocked(err error) {
	if w.err == nil {
		w.err = err
		w.lines.logf("FAILED: %v", err)
	}
}

func (w *world) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// after runs f after d, or when faults are over.
func (w *world) after(d time.Duration, f func()) {
	w.running.Go(func() {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-w.faulty.Done():
		}
		f()
	})
}

// partition returns a partition's state in the metadata log.
func (w *world) partition(id kafka.UUID, partition int32) *partitionState {
	t := w.decided.topics[id]
	if t == nil {
		return nil
	}
	return t.partitions[partition]
}

// promise registers records that must not be lost.
func (w *world) promise(topic kafka.UUID, partition int32, all ...evidence) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.partition(topic, partition); p != nil {
		p.evidence = append(p.evidence, all...)
		p.advance(all[len(all)-1])
	}
}

// acknowledged registers records acknowledged with acks=all. since is the node's leader epoch at the time of the
// request.
func (w *world) acknowledged(node int, topic kafka.UUID, partition, since int32, base int64, ids []uint64) {
	w.expectInBackup(topic, partition, since, base, ids...)
	found := w.written(node, topic, partition, base, ids)
	if len(found) == len(ids) {
		w.promise(topic, partition, found...)
		return
	}
	// The leader has stopped or resigned since responding, or it acknowledged records that it lacks.
	w.lines.logf("acknowledged by node %d at %d, and not found there: %x", node, base, ids)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.decided.follow(); err != nil {
		w.failLocked(err)
	}
	p := w.partition(topic, partition)
	if p == nil {
		return
	}
	for i, id := range ids {
		p.evidence = append(p.evidence, evidence{
			offset: base + int64(i), id: id, low: since, high: p.leaderEpoch, what: "acknowledged by all in sync",
			judgedIn: -1,
		})
	}
}

// written finds records in the log of the node that acknowledged them just now.
func (w *world) written(node int, topic kafka.UUID, partition int32, base int64, ids []uint64) (found []evidence) {
	one := w.replicaAt(node, topic, partition)
	if one == nil {
		return nil
	}
	raw, err := one.ReadLog(base, make([]byte, 0, 4096))
	if err != nil {
		return nil
	}
	role := one.Role()
	_ = oracle.ReadBatches(raw, true, func(b *oracle.Batch) error {
		for _, r := range b.Records {
			if r.Offset >= base && r.Offset < base+int64(len(ids)) && r.ID == ids[r.Offset-base] {
				found = append(found, evidence{
					offset: r.Offset, id: r.ID, low: b.Epoch, high: role.LeaderEpoch,
					what: "acknowledged by all in sync", judgedIn: -1,
				})
			}
		}
		return errEnough
	})
	return found
}

// replicasOf returns a copy of a partition's replicas, and who leads.
func (w *world) replicasOf(topic string, partition int32) (replicas []int32, leader int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if t := w.decided.names[topic]; t != nil && t.partitions[partition] != nil {
		return slices.Clone(t.partitions[partition].replicas), t.partitions[partition].leader
	}
	return nil, -1
}

// abandon notes records that their producer gives up: they may be written late, or never.
func (w *world) abandon(ids []uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range ids {
		w.abandoned[id] = true
	}
}

// replicaAt returns a node's replica of a partition, nil if it has none now.
func (w *world) replicaAt(node int, topic kafka.UUID, partition int32) *replica.Partition {
	if n := w.hosts[node-1].node(); n != nil && n.Replicas() != nil {
		if one, err := n.Replicas().PartitionByID(topic, partition); err == nil {
			return one
		}
	}
	return nil
}

// roleAt returns a node's view of a partition, with no epoch or ISR if it has no replica.
func (w *world) roleAt(node int, topic kafka.UUID, partition int32) partitionstate.LeaderAndISR {
	if one := w.replicaAt(node, topic, partition); one != nil {
		return one.Role().LeaderAndISR
	}
	return partitionstate.LeaderAndISR{LeaderEpoch: partitionstate.NoEpoch}
}

// offsets returns the partition that holds the groups' offsets.
func (w *world) offsets() *partitionState {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.decided.follow(); err != nil {
		w.failLocked(err)
	}
	return w.decided.names[offsetsTopic].partitions[0]
}

// offsetsEpochAt returns the leader epoch in which a node coordinates the groups. A commit that is sent now is written
// in that epoch or a later one.
func (w *world) offsetsEpochAt(node int) int32 {
	p := w.offsets()
	return w.roleAt(node, p.topic.id, p.id).LeaderEpoch
}

// judgeLostCommit is judgeLoss for an acknowledged offset commit.
func (w *world) judgeLostCommit(c *committed) error {
	p := w.offsets()
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.newJudge(p).judgeLoss(oracle.Sought{Offset: -1, Text: c.last.text}, c.epoch)
}

const (
	faultTime = 4 * time.Minute
	// healTime bounds convergence after faults end.
	healTime = 3 * time.Minute
	// maxWrites is several times the network traffic of a run.
	maxWrites = 300_000
)

// run is the whole simulation.
func (w *world) run() {
	defer w.end()
	w.lines.logf("scenario: %+v", w.scenario)
	w.countFeatures(w.coverage)
	if err := w.prepare(); err != nil {
		w.fail(fmt.Errorf("the cluster did not come up: %w", err))
		return
	}
	w.startClients()
	began, checks := time.Now(), 0
	for _, f := range w.plan() {
		for due := began.Add(f.at); time.Now().Before(due); checks++ {
			time.Sleep(min(time.Until(due), 1500*time.Millisecond))
			w.check(checks%30 == 0 || w.lines.swapped.Swap(false))
		}
		if w.failure() != nil {
			return
		}
		w.lines.logf("fault: %s: %s", f.kind, f.detail)
		w.coverage.hit("faults: " + f.kind)
		f.apply()
	}
	w.heal()
	time.Sleep(15 * time.Second)
	w.endLoad()
	if w.damagedFiles {
		time.Sleep(2 * scrubInterval)
	}
	if !w.converge(w.readers) {
		return
	}
	w.readers.close()
	if w.readers != nil && !w.converge(nil) { // their last commits
		return
	}
	if w.declaredReader {
		if err := w.inbox.checkWaitEnds(); err != nil {
			w.fail(err)
		}
		if !w.converge(nil) {
			return
		}
	}
	if w.balancing && !w.letBalancerFinish() {
		return
	}
	if w.shareGroups {
		if err := w.queue.drain(); err != nil {
			w.fail(err)
		}
		if !w.converge(nil) {
			return
		}
	}
	if w.bitRot {
		if err := w.rot(); err != nil {
			w.fail(err)
		}
		if !w.converge(nil) {
			return
		}
	}
	w.check(true)
	if w.lossless {
		if err := errors.Join(w.checkHistory(), w.checkNoLogWasEmptied()); err != nil {
			w.fail(err)
		}
	}
	w.checkFinal()
	if err := errors.Join(w.checkEpochTables(), w.checkReports(), w.checkTruncations()); err != nil {
		w.fail(err)
	}
	if w.backup > 0 {
		if err := w.remote.checkOldPoints(true); err != nil {
			w.fail(err)
		}
	}
	// doctor's client holds mutexes while it waits for the network, which stops virtual time under the normal runtime.
	if waitsWithLocks && w.failure() == nil {
		if err := w.checkVerdict(); err != nil {
			w.fail(err)
		}
	}
	if w.disaster != "" && w.failure() == nil {
		if err := w.runDisaster(); err != nil {
			w.fail(err)
		}
	}
}

func (w *world) check(whole bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.checker.check(whole); err != nil {
		w.failLocked(err)
	}
	if w.lines.falseAlarm.Load() {
		w.failLocked(errors.New("the scrub found damage in a segment that had none"))
	}
	if writes, _ := w.net.Traffic(); writes > maxWrites {
		w.failLocked(fmt.Errorf("%d network writes: a node or consumer sends requests in a busy loop", writes))
	}
}

// format formats the first voter of a dynamic quorum. All other nodes format themselves.
func (w *world) format() error {
	if !w.voterChanges {
		return nil
	}
	o := datadir.FormatOptions{MetadataVersion: metadata.LevelLatest, Standalone: true, FS: w.hosts[0].disks}
	_, _, err := datadir.Format(w.nodeConfig(1), o)
	return err
}

// prepare starts the cluster, creates the topics and sets the feature levels.
func (w *world) prepare() error {
	if err := w.format(); err != nil {
		return err
	}
	for _, h := range w.hosts {
		h.start()
	}
	a, ctx := &admin{client: w.newClient("prepare", 99)}, context.Background()
	defer a.close()
	var steps []func() error
	if w.voterChanges {
		steps = append(steps, func() error { return a.addVoter(ctx, 2) }, func() error { return a.addVoter(ctx, 3) })
	}
	exists := func(topic string) error {
		if w.check(false); len(w.partitionsOf(topic)) == 0 {
			return fmt.Errorf("topic %s does not exist", topic)
		}
		return nil
	}
	for _, k := range w.allKinds() {
		steps = append(steps, func() error {
			if err := w.createTopic(a.client, k); exists(k.name) != nil {
				return cmp.Or(err, exists(k.name))
			}
			return nil
		})
	}
	if !w.eligible {
		steps = append(steps, func() error { return a.downgrade(ctx, metadata.FeatureELR) })
	}
	if w.transactions && w.transactionVersion == 0 {
		steps = append(steps, func() error { return a.downgrade(ctx, metadata.FeatureTransaction) })
	}
	for keyType, topic := range []string{groupKey: offsetsTopic, transactionKey: transactionsTopic} {
		if topic == offsetsTopic || w.transactions {
			steps = append(steps, func() error {
				a.findCoordinator(ctx, int8(keyType), "any")
				return cmp.Or(exists(topic), a.set(ctx, topic, "internal.segment.bytes", "4000"))
			})
		}
	}
	if w.shareGroups {
		steps = append(steps, func() error { return w.queue.prepare(a.client) })
	}
	if w.declaredReader {
		steps = append(steps, func() error { return w.inbox.prepare(ctx, a) })
	}
	if w.balancing {
		steps = append(steps, func() error { return a.startBalancer(ctx) })
	}
	for _, step := range steps {
		if err := within(time.Minute, step); err != nil {
			return err
		}
	}
	return nil
}

func (w *world) createTopic(c *client, k *topicKind) error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = 3000
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = k.name, int32(k.partitions-k.added), int16(k.replicas)
	set := func(name, value string) {
		one := kmsg.NewCreateTopicsRequestTopicConfig()
		one.Name, one.Value = name, &value
		t.Configs = append(t.Configs, one)
	}
	set("min.insync.replicas", fmt.Sprint(k.minISR))
	set("internal.segment.bytes", fmt.Sprint(w.segmentBytes))
	if k.compacted {
		set("cleanup.policy", "compact")
		set("segment.ms", "5000")
	} else if w.tiering {
		set("remote.storage.enable", "true")
		set("segment.ms", "20000")
		if k.flush {
			set("retention.bytes", fmt.Sprint(retentionBytes))
		}
	}
	if k.unclean {
		set("unclean.leader.election.enable", "true")
	}
	if k.flush {
		set("flush.messages", "1")
	}
	req.Topics = append(req.Topics, t)
	resp, err := c.request(context.Background(), c.anyNode(), 5*time.Second, req)
	if err != nil {
		return err
	}
	if r := resp.(*kmsg.CreateTopicsResponse); len(r.Topics) == 1 && r.Topics[0].ErrorCode != 0 {
		return fmt.Errorf("topic %s: %w", k.name, kerr.ErrorForCode(r.Topics[0].ErrorCode))
	}
	return nil
}

// startClients begins the load.
func (w *world) startClients() {
	w.loadBegan = time.Now()
	number := uint64(0)
	client := func(role string) *client {
		number++
		return w.newClient(fmt.Sprint(role, "-", number), number)
	}
	start := func(run func(context.Context)) { w.running.Go(func() { run(w.load) }) }
	produce := func(kind int, acks int16, pace time.Duration) {
		p := &producer{client: client("producer"), kind: w.kinds[kind], acks: acks, idempotent: acks == -1, pace: pace}
		w.ordered[p.number] = p.idempotent
		start(p.run)
	}
	produce(orders, -1, 400*time.Millisecond)
	produce(orders, -1, 600*time.Millisecond)
	produce(orders, 1, 900*time.Millisecond)
	produce(events, -1, 600*time.Millisecond)
	produce(events, 1, 600*time.Millisecond)
	produce(ledger, -1, 600*time.Millisecond)
	produce(scratch, -1, 900*time.Millisecond)
	for i, k := range w.kinds[:scratch+1] {
		start((&consumer{
			client: client("consumer"), kind: k, group: fmt.Sprint("group-", i), pace: 500 * time.Millisecond,
		}).run)
	}
	commits := &groupCommits{state: map[int32]*committed{}}
	for range 2 {
		start((&member{groupCommits: commits, consumer: &consumer{
			client: client("member"), kind: w.kinds[orders], group: "members", pace: 900 * time.Millisecond,
		}}).run)
	}
	// The admin's reassignments and voter changes would leave open what the cluster must achieve.
	if w.seed%4 == 1 {
		if err := w.checkStalledLeaderIsReplaced(); err != nil {
			w.fail(err)
		}
	}
	if w.seed%8 == 2 && !w.mirroring {
		if err := w.checkProgressDuringCut(); err != nil {
			w.fail(err)
		}
	}
	if w.seed%4 == 3 && w.backup > 0 && !w.tiering {
		if err := w.checkProduceIgnoresStore(); err != nil {
			w.fail(err)
		}
	}
	start((&admin{client: client("admin")}).run)
	if w.transactions {
		for _, newer := range []bool{false, true, true} {
			p := &writer{client: client("writer"), newer: newer && w.transactionVersion == 2}
			p.transactionalID = p.name
			start(p.run)
		}
	}
	if w.compaction {
		start((&writer{client: client("writer")}).run)
	}
	if w.tiering {
		w.running.Go(w.remote.readRandomly)
		if !w.lossless {
			w.running.Go(w.remote.electStaleReplicas)
		}
	}
	if w.backup > 0 {
		w.running.Go(w.remote.watchPoints)
		for i, kind := range []int{orders, events, events} {
			w.running.Go(func() { w.remote.produceDuringPoints(uint64(75+i), w.kinds[kind]) })
		}
	}
	for i := 0; w.shareGroups && i < 3; i++ {
		start(w.queue.member(client("share")).run)
	}
	if w.balancing {
		start((&admin{client: w.newClient("drainer", 52)}).drainBrokers)
	}
	if w.declaredReader {
		writer := &producer{client: w.newClient("inbox-writer", 55), kind: inboxKind, acks: -1, idempotent: true, pace: 900 * time.Millisecond}
		start(writer.run)
		reader := &consumer{client: w.newClient("inbox-reader", 54), kind: inboxKind, group: inboxKind.name}
		start(func(ctx context.Context) { w.inbox.read(ctx, reader) })
	}
	w.readers = w.startReaders()
}

// heal ends all faults.
func (w *world) heal() {
	w.lines.logf("healing")
	w.endFaults()
	w.repairHosts()
}

// repairHosts ends the faults of the running processes.
func (w *world) repairHosts() {
	for _, h := range w.hosts {
		w.net.Delay(w.machine(h.id), 0)
		if l := h.now(); l != nil {
			l.lagging.Store(0)
			l.rotten.Store(0)
			if l.broken.Swap(nil) != nil || l.hasOfflineDirectory() {
				h.crash(l, vfs.LoseNothing, false, time.Second) // a directory stays offline until a restart
			}
		}
	}
}

// converge checks liveness: it waits until every partition has a leader, all replicas have caught up, every transaction
// has ended and the Go consumers have read everything.
func (w *world) converge(group *readers) bool {
	operator := &admin{client: w.newClient("operator", 51)}
	defer operator.close()
	why := ""
	for began := time.Now(); time.Since(began) < healTime; {
		time.Sleep(2 * time.Second)
		if w.check(false); w.failure() != nil {
			return false
		}
		if why = w.notConverged(group != nil); why == "" {
			why = cmp.Or(w.openTransaction(operator.client), group.behind())
			synctest.Wait()
			if why = cmp.Or(why, w.notConverged(group != nil)); why == "" {
				return true
			}
		}
		operator.giveUpWipedLeaders(context.Background())
		operator.giveUpDamagedReplicas(context.Background())
		operator.replaceBlockedLeader(context.Background())
		operator.repeatUndoneDeletion(context.Background())
		if w.balancing {
			// At the low rate, copying all that a run has written takes longer than healTime. A failure is retried next time.
			_ = operator.set(context.Background(), "", "balancer.move.rate", fastBalancerRate)
		}
		w.resolveConflicts()
		w.repairManifests()
	}
	w.fail(fmt.Errorf("the cluster has not converged %s after the last fault: %s", healTime, why))
	return false
}

func (w *world) nodesReady() error {
	for _, h := range w.hosts {
		if l := h.now(); l == nil || !l.ready.Load() {
			return fmt.Errorf("node %d is not ready", h.id)
		}
	}
	return nil
}

// notConverged returns why the cluster has not converged, or "". Running Go consumers commit even when they are idle, so
// with committing set the offsets topic need not be at rest.
func (w *world) notConverged(committing bool) string {
	if err := w.nodesReady(); err != nil {
		return err.Error()
	}
	for _, h := range w.hosts {
		if n := h.node().Replicas().ScrubStats().Damaged; n > 0 {
			return fmt.Sprintf("node %d has not repaired %d damaged segments", h.id, n)
		}
	}
	for _, t := range w.decided.topics {
		if t.deleted {
			continue
		}
		for _, p := range t.partitions {
			if p.leader < 0 || len(p.isr) != len(p.replicas) || len(p.adding) > 0 || len(p.removing) > 0 {
				return fmt.Sprintf(
					"%s: leader %d, in sync %v of %v, adding %v, removing %v, eligible %v, last known %v", p, p.leader,
					p.isr, p.replicas, p.adding, p.removing, p.elr, p.lastKnown)
			}
			if committing && t.name == offsetsTopic {
				continue
			}
			end := int64(-1)
			for _, id := range p.replicas {
				one, err := w.hosts[id-1].node().Replicas().PartitionByID(t.id, p.id)
				if err != nil {
					return fmt.Sprintf("%s on %d: %v", p, id, err)
				}
				pos := one.Positions()
				if end < 0 {
					end = pos.End
				}
				if one.Err() != nil || pos.End != end || pos.HighWatermark != end ||
					(w.lossless && pos.LastStable != end) {
					return fmt.Sprintf("%s on %d: %+v, another's end is %d, error %v", p, id, pos, end, one.Err())
				}
			}
		}
	}
	if w.remote != nil {
		if key := w.remote.garbage(committing); key != "" {
			return "the store still has " + key
		}
		if p, before := w.undoneDeletion(); p != nil {
			return fmt.Sprintf("%s misses the deleted records below %d", p, before)
		}
	}
	if w.backup > 0 {
		return w.backupBehind(committing)
	}
	return ""
}

// checkFinal checks that replicas are identical and hold every committed record once, in producer order.
func (w *world) checkFinal() {
	for _, t := range w.decided.topics {
		if t.deleted || w.failure() != nil {
			continue
		}
		for _, p := range t.partitions {
			if w.compacts(p) {
				continue // see checkHistory
			}
			var first *mirror
			for _, id := range p.replicas {
				m := w.checker.mirrors[mirrorKey{w.hosts[id-1].now(), p}]
				if m == nil {
					w.fail(fmt.Errorf("final check: %s on broker %d was not read", p, id))
					return
				}
				if w.tiers(p) {
					if err := w.remote.complete(p, m); err != nil {
						w.fail(err)
						return
					}
				}
				if first == nil {
					first = m
					continue
				}
				start := max(first.start, m.start, w.remote.lostUpTo(p))
				from := func(m *mirror) []entry {
					i, _ := slices.BinarySearchFunc(m.entries, start, func(e entry, o int64) int {
						return int(e.offset - o)
					})
					return m.entries[i:]
				}
				if !slices.Equal(from(first), from(m)) {
					w.fail(fmt.Errorf("final check: %s differs between brokers %d and %d", p, first.l.h.id, id))
				}
			}
			if err := w.checkEvidence(p, first); err != nil {
				w.fail(err)
			}
			if t.kind != nil {
				w.once(p, first)
			}
		}
	}
}

// checkEpochTables checks that the replicas of each partition have the same leader epochs, from their common log start offset.
// Otherwise the next leader could tell a consumer of a truncation that never happened.
func (w *world) checkEpochTables() error {
	for _, t := range w.decided.topics {
		for _, p := range t.partitions {
			if t.deleted {
				continue
			}
			if err := w.compareEpochTables(p); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *world) compareEpochTables(p *partitionState) error {
	start, end := w.remote.lostUpTo(p), int64(math.MaxInt64)
	tables := make([][]oracle.EpochStart, len(p.replicas))
	for i, id := range p.replicas {
		one := w.replicaAt(int(id), p.topic.id, p.id)
		if one == nil {
			return fmt.Errorf("final check: broker %d has no replica of %s", id, p)
		}
		pos := one.Positions()
		start, end = max(start, pos.LogStart), min(end, pos.End)
		for _, e := range one.LeaderEpochs() {
			tables[i] = append(tables[i], oracle.EpochStart{Epoch: e.Epoch, Offset: e.StartOffset})
		}
	}
	first := oracle.EpochsBetween(tables[0], start, end)
	for i, table := range tables {
		if other := oracle.EpochsBetween(table, start, end); !slices.Equal(first, other) {
			return fmt.Errorf("final check: want equal leader epochs for the offsets [%d, %d) of %s, but broker %d has %v "+
				"and broker %d has %v", start, end, p, p.replicas[0], first, p.replicas[i], other)
		}
	}
	return nil
}

// checkEvidence checks that the final log has every committed record whose loss the oracle does not accept.
func (w *world) checkEvidence(p *partitionState, m *mirror) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	losses := w.newJudge(p)
	for _, v := range p.evidence {
		e, ok := m.at(v.offset)
		if v.offset < m.start || (ok && e.id == v.id) {
			continue
		}
		// An unclean election can move the log start offset back, over remote records that DeleteRecords has removed.
		deleted := slices.ContainsFunc(w.deletions[topicPartition{p.topic.name, p.id}], func(d *deletion) bool {
			return !d.applied.IsZero() && d.covers(v.offset, epochsOf(m.p))
		})
		if !ok && deleted {
			w.coverage.excuse(deletedByRequest)
			continue
		}
		if err := losses.judgeLoss(v.record(), v.low); err != nil {
			return fmt.Errorf("final check: %s: offset %d, %s in epoch %d, is not there: %w", p, v.offset, v.what, v.low,
				err)
		}
	}
	return nil
}

// once checks that no record is there twice, and that those of an idempotent producer are in their order. A batch that
// a producer gave up may come late.
func (w *world) once(p *partitionState, m *mirror) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last, seen := map[uint64]uint64{}, map[uint64]int64{}
	for _, e := range m.entries {
		if e.control {
			continue
		}
		if before, twice := seen[e.id]; twice {
			w.failLocked(fmt.Errorf("P11: %s: record %x is at offset %d and at offset %d", p, e.id, before, e.offset))
			return
		}
		seen[e.id] = e.offset
		producer := e.id >> 40
		if !w.ordered[producer] {
			continue
		}
		if w.abandoned[e.id] {
			w.coverage.excuseIf(e.id <= last[producer], abandonedBatchIsLate)
			continue
		}
		if e.id <= last[producer] {
			w.failLocked(fmt.Errorf("P11: %s: record %x at offset %d comes after %x", p, e.id, e.offset,
				last[producer]))
			return
		}
		last[producer] = e.id
	}
}

// end stops everything and waits for it.
func (w *world) end() {
	w.endLoad()
	w.readers.close()
	w.stopNodes()
	time.Sleep(time.Minute) // timers of closed clients expire
	writes, checksum := w.net.Traffic()
	w.lines.logf("%d network writes, with checksum %08x", writes, checksum)
}

// stopNodes ends all faults and processes, and waits for them.
func (w *world) stopNodes() {
	w.endFaults()
	time.Sleep(time.Second)
	w.over.Store(true)
	for _, h := range w.hosts {
		h.mu.Lock()
		l := h.process
		h.mu.Unlock()
		if l != nil {
			l.cancel()
		}
	}
	w.running.Wait()
}
