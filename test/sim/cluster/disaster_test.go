package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	steleadmin "github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/test/sim/oracle"
)

// A disaster rewinds, copies or replaces the metadata log, so the checker cannot follow the cluster through it. It
// therefore comes last, after the cluster has survived the other faults, and is judged by content alone: what a
// consumer can read of the topic orders, and what the disks and the store hold.
type disaster struct {
	*world
	rng     *rand.Rand
	began   time.Time
	topic   kafka.UUID
	written uint64 // the number of records so far
	// promised are the records that must be readable at the end.
	promised records
}

// records maps the places of records in the topic orders to their ids.
type records map[recordPlace]uint64

type recordPlace struct {
	partition int32
	offset    int64
}

func (r records) places() []recordPlace {
	return slices.SortedFunc(maps.Keys(r), func(a, b recordPlace) int {
		return int(int64(a.partition-b.partition)<<32 + a.offset - b.offset)
	})
}

const (
	disasterTopic = "orders"
	// uploadTime is long enough for a healthy cluster to upload its closed segments, and delete the local ones.
	uploadTime = 7 * time.Second
)

// runDisaster runs the scenario's disaster on the converged cluster.
func (w *world) runDisaster() (err error) {
	w.mu.Lock()
	w.decided.ended = true
	d := &disaster{
		world: w, rng: rand.New(rand.NewPCG(w.seed, 0xd15a)), began: time.Now(), topic: w.decided.names[disasterTopic].id,
	}
	w.mu.Unlock()
	w.lines.logf("disaster: %s", w.disaster)
	w.coverage.hit("disasters: " + w.disaster)
	if err := d.set("internal.segment.bytes", "1000"); err != nil {
		return err
	}
	d.promised, err = d.read()
	if err != nil {
		return err
	}
	run := map[string]func() error{
		allRolledBack: d.rollBackAll, cloned: d.runClone, restored: d.restore, quorumLost: d.recoverQuorum,
		objectDamaged: d.damageObject,
	}
	if w.backup > 0 {
		run[restored] = d.restoreBackup
	}
	if err := run[w.disaster](); err != nil {
		return fmt.Errorf("%s: %w", w.disaster, err)
	}
	return nil
}

// rollBackAll puts all nodes back from a snapshot. The cluster then uses offsets and leader epochs a second time.
func (d *disaster) rollBackAll() error {
	clean := d.rng.IntN(2) == 0
	d.halt(clean)
	snapshot := d.snapshot()
	d.resume()
	abandoned := d.write(d.world)
	if d.rng.IntN(2) == 0 {
		d.restart()
	}
	time.Sleep(uploadTime + d.backup)
	d.halt(clean)
	uploaded := d.inStore()
	d.lines.logf("all nodes are put back")
	for i, h := range d.hosts {
		h.putBack(snapshot[i])
	}
	if d.remote != nil && d.rng.IntN(2) == 0 {
		d.withoutStore(25*time.Second, func() { d.resume(); d.promise(d.write(d.world)) })
	} else {
		d.resume()
		d.promise(d.write(d.world))
	}
	for range 2 { // the leader epochs overtake those in the store
		d.restart()
		time.Sleep(uploadTime)
	}
	readable, err := d.checkPromised()
	if err != nil {
		return err
	}
	stored := d.inStore()
	for _, at := range abandoned.places() {
		id := abandoned[at]
		switch {
		case !uploaded[id] || readable[at] == id:
		case !stored[id]:
			return fmt.Errorf("record %x of %+v was deleted from the store, which had the last copy", id, at)
		case !d.reportedConflict(at.partition):
			return fmt.Errorf("record %x of %+v is only in the store, and no node has reported a conflict", id, at)
		}
	}
	return nil
}

// runClone starts a copy of all nodes on a network of their own, with the same store. The copy writes and deletes the
// topic, while production writes too.
func (d *disaster) runClone() error {
	clone := newWorld(d.scenario)
	clone.lines, clone.remote, clone.nodePrefix, clone.decided.ended = d.lines, d.remote, "c", true
	for i, disks := range d.snapshot() {
		clone.hosts[i].putBack(disks)
	}
	clone.resume()
	var copied records
	for _, first := range pick(d.rng, []bool{true, false}, []bool{false, true}) {
		if first {
			copied = d.write(clone)
		} else {
			d.promise(d.write(d.world))
		}
		time.Sleep(uploadTime + d.backup)
	}
	uploaded := d.inStore()
	if d.rng.IntN(2) == 0 {
		c := clone.newClient("clone", 61)
		req := &kmsg.DeleteTopicsRequest{TimeoutMillis: 3000, Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: d.topic}}}
		_, err := c.request(context.Background(), c.anyNode(), 5*time.Second, req)
		d.lines.logf("the clone deletes the topic: %v", err)
		c.close()
		time.Sleep(3 * uploadTime)
	}
	clone.stopNodes()
	d.promise(d.write(d.world))
	d.restart()
	time.Sleep(uploadTime)
	if _, err := d.checkPromised(); err != nil {
		return err
	}
	for _, at := range copied.places() {
		if uploaded[copied[at]] && !d.reportedConflict(at.partition) {
			return fmt.Errorf("the clone has uploaded record %x of %+v, and production has not reported it", copied[at], at)
		}
	}
	return clone.failure()
}

// restore empties every disk, and restores a cluster without backup from the store as `stele backup restore --all` does.
func (d *disaster) restore() error {
	d.promise(d.write(d.world))
	time.Sleep(uploadTime)
	d.halt(false)
	for partition := range int32(d.kinds[orders].partitions) {
		m, _, err := d.remote.bucket.Manifest(context.Background(),
			kafka.TopicIDPartition{TopicID: d.topic, Partition: partition})
		if err != nil {
			return err
		}
		maps.DeleteFunc(d.promised, func(at recordPlace, _ uint64) bool {
			return at.partition == partition && at.offset >= m.End()
		})
	}
	for _, h := range d.hosts {
		h.wipe(allDirs...)
	}
	if err := d.format(); err != nil {
		return err
	}
	d.resume()
	client, err := d.operatorClient()
	if err != nil {
		return err
	}
	defer client.Close()
	err = within(time.Minute, func() error {
		ctx, o := context.Background(), restore.Options{Progress: func(string, int, int) {}}
		plan, err := restore.Plan(ctx, client, d.remote.operatorBucket(), o)
		if err != nil {
			return err
		}
		return errors.Join(plan.Run(ctx), errors.Join(plan.Damaged()...))
	})
	if err != nil {
		return err
	}
	return d.checkWritable()
}

// recoverQuorum loses two of the first three nodes for good, and recovers as `stele quorum recover` does. The survivors
// may have fallen out of sync before.
func (d *disaster) recoverQuorum() error {
	survivors := d.chooseSurvivors()
	if d.rng.IntN(3) > 0 {
		for _, h := range survivors {
			h.now().lagging.Store(int64(time.Hour))
		}
	}
	d.promise(d.write(d.world))
	time.Sleep(2 * time.Second) // the survivors have the metadata that the writes relied on
	d.halt(false)
	var lost []int32
	for _, h := range d.hosts {
		if !slices.Contains(survivors, h) {
			lost = append(lost, int32(h.id))
			h.wipe(allDirs...)
		}
	}
	plan, err := d.rebuildQuorum(survivors, lost)
	if err != nil {
		return err
	}
	lostFrom := map[int32]int64{}
	for _, p := range plan.Partitions {
		if p.Topic == disasterTopic && p.State == quorumrecovery.OutOfSync {
			lostFrom[p.Partition] = p.EndOffset
		}
	}
	// Only records that the plan has warned of, and that no survivor has, are given up.
	for partition, from := range lostFrom {
		name := fmt.Sprint(disasterTopic, "-", partition)
		var reader oracle.Reader
		copies := slices.Concat(reader.Copy(survivors[0].disks, name), reader.Copy(survivors[1].disks, name))
		uploaded := d.inStore()
		maps.DeleteFunc(d.promised, func(at recordPlace, id uint64) bool {
			warned := at.partition == partition && at.offset >= from
			inRemoteTier := d.tiering && uploaded[id] // no leader reads a mere backup
			hasNoCopy := !inRemoteTier && !copies.Has(oracle.Sought{Offset: at.offset, ID: id})
			return d.coverage.excuseIf(warned && hasNoCopy, lostWithQuorum)
		})
	}
	d.resume()
	if err := d.checkWritable(); err != nil {
		return err
	}
	for partition := range lostFrom {
		d.coverage.hit("disasters: a survivor was out of sync")
		if !d.reported(partition, "no-replica-in-sync") {
			return fmt.Errorf("the election of partition %d was not reported as unclean", partition)
		}
	}
	return nil
}

// chooseSurvivors returns node 4 and one of the first three nodes, beginning with a voter. A controller that was removed
// from the quorum has only old metadata, which cannot show who fell out of sync.
func (d *disaster) chooseSurvivors() []*host {
	fourth := d.hosts[3]
	voters := d.currentVoters()
	if len(voters) == 0 {
		// The admin counts the voters on any node. With an outdated count, it can remove all but the fourth.
		return []*host{fourth, pick(d.rng, d.hosts[:3]...)}
	}
	return []*host{pick(d.rng, voters...), fourth}
}

// currentVoters returns the voters among the first three nodes, according to the controller that has committed most. One
// that was removed while it was down still takes itself for a voter.
func (d *disaster) currentVoters() []*host {
	latest := slices.MaxFunc(d.hosts[:d.controllers], func(a, b *host) int {
		return cmp.Compare(a.node().Quorum().Status().HighWatermark, b.node().Quorum().Status().HighWatermark)
	})
	return slices.DeleteFunc(slices.Clone(d.hosts[:3]), func(h *host) bool {
		isHost := func(v quorum.Voter) bool { return int(v.VoterID) == h.id }
		return !slices.ContainsFunc(latest.node().Quorum().Status().Voters, isHost)
	})
}

// report returns the report of a stopped node. If a fault has removed or changed the topic ID of a replica that was then
// moved to another broker, its directory is still there. The operator removes it when the report advises that.
func (d *disaster) report(h *host, s *datadir.Stopped) (quorumrecovery.Report, error) {
	advice := regexp.MustCompile(`^reading the replica in (\S+): .*partition\.metadata.*move the directory away`)
	for {
		report, err := s.Report(context.Background(), func(int) {})
		named := advice.FindStringSubmatch(fmt.Sprint(err))
		mayBeDamaged := d.damagedFiles && h.id == d.fragile
		if named == nil || !mayBeDamaged {
			return report, err
		}
		d.coverage.excuse(directoryRemoved)
		d.lines.logf("the operator removes %s of node %d", named[1], h.id)
		h.wipe(named[1])
	}
}

// rebuildQuorum makes the first survivor the only voter.
func (d *disaster) rebuildQuorum(survivors []*host, lost []int32) (*quorumrecovery.Plan, error) {
	stopped, o := map[int32]*datadir.Stopped{}, datadir.RecoverOptions{Lost: lost}
	for _, h := range survivors {
		s, err := datadir.OpenStopped(h.disks, d.nodeConfig(h.id))
		if err != nil {
			return nil, err
		}
		defer s.Close()
		report, err := d.report(h, s)
		if err != nil {
			return nil, err
		}
		stopped[int32(h.id)], o.Reports = s, append(o.Reports, report)
	}
	plan, _, err := stopped[int32(survivors[0].id)].Recover(o)
	if err != nil {
		return nil, err
	}
	d.lines.logf("quorum recovered without nodes %v: %q", lost, plan.Warnings)
	for _, id := range plan.Reset {
		if _, err := stopped[id].Reset(datadir.ResetOptions{Force: true}); err != nil {
			return nil, err
		}
	}
	return plan, nil
}

// damageObject damages the object of records that are still local, and then lets the replicas delete their copies.
func (d *disaster) damageObject() error {
	if err := d.set("local.retention.bytes", "-1"); err != nil {
		return err
	}
	time.Sleep(time.Second)
	local := d.write(d.world)
	d.promise(local)
	time.Sleep(uploadTime)
	var keys []string
	for _, key := range d.objects() {
		// An object that begins with these records has no earlier ones.
		if ids := d.remote.idsIn(key); len(ids) > 0 && slices.Contains(slices.Collect(maps.Values(local)), ids[0]) {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return errors.New("nothing was uploaded")
	}
	d.remote.damage(pick(d.rng, keys...), pick(d.rng, damages...), d.rng.Uint64())
	if h := pick(d.rng, d.hosts...); d.rng.IntN(2) == 0 {
		h.crash(h.now(), vfs.LoseNothing, false, 0)
	}
	if err := d.set("local.retention.bytes", "0"); err != nil {
		return err
	}
	time.Sleep(orphanCheckInterval + 2*uploadTime)
	_, err := d.checkPromised()
	return err
}

// operatorClient returns a client like that of the command line.
func (w *world) operatorClient() (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers("n1:9092"), kgo.Dialer(w.net.Attach(clientHost).Dial), steleadmin.Software())
}

// resolveConflicts runs `stele backup resolve` for the local history if a node has reported a conflict. The oracle still
// judges every record that the store then gives up. A seed that allows no loss must have no conflict.
func (w *world) resolveConflicts() {
	conflict := func(attrs map[string]string) bool { return attrs["reason"] == "remote-log-conflict" }
	if w.remote == nil || w.lossless || !slices.ContainsFunc(w.lines.warnings(w.resolved), conflict) {
		return
	}
	began := time.Now()
	client, err := w.operatorClient()
	must(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	o := restore.ResolveOptions{KeepLocal: true, Progress: func(int, int) {}}
	plan, err := restore.PlanResolution(ctx, client, w.remote.operatorBucket(), o)
	if err == nil && plan.Needed() {
		w.coverage.excuse(conflictResolved)
		err = plan.Run(ctx)
	}
	if w.lines.logf("the operator resolves conflicts: %v", err); err == nil {
		w.resolved = began
	}
}

// halt stops all nodes, cleanly or by killing them, and keeps them down until resume.
func (w *world) halt(clean bool) {
	w.lines.logf("all nodes stop, cleanly: %v", clean)
	w.halted.Store(true)
	var stopping sync.WaitGroup
	for _, h := range w.hosts {
		stopping.Go(func() {
			if clean {
				h.stop(0)
			}
			h.crash(h.now(), vfs.LoseNothing, false, 0)
		})
	}
	stopping.Wait()
	time.Sleep(time.Second)
}

// resume starts all nodes, and gives them time to become ready.
func (w *world) resume() {
	w.halted.Store(false)
	for _, h := range w.hosts {
		h.start()
	}
	_ = within(time.Minute, w.nodesReady) // the checks that follow fail if they are not
}

func (d *disaster) restart() {
	d.halt(false)
	d.resume()
}

func (w *world) snapshot() (disks []*vfs.Mem) {
	for _, h := range w.hosts {
		disks = append(disks, h.snapshot())
	}
	return disks
}

// withoutStore makes the store reject all requests while f runs, and for at least outage.
func (d *disaster) withoutStore(outage time.Duration, f func()) {
	set := func(fault *storeFault) {
		d.mu.Lock()
		defer d.mu.Unlock()
		for _, h := range d.hosts {
			d.remote.faults[h.id] = fault
		}
	}
	d.lines.logf("the store is away")
	set(&storeFault{kind: storeRejects, percent: 100})
	end := time.Now().Add(outage)
	f()
	time.Sleep(time.Until(end))
	set(nil)
	d.lines.logf("the store is back")
}

func (d *disaster) set(name, value string) error {
	a := &admin{client: d.newClient("disaster", 60)}
	defer a.close()
	return within(time.Minute, func() error { return a.set(context.Background(), disasterTopic, name, value) })
}

func (d *disaster) promise(more records) { maps.Copy(d.promised, more) }

// write writes a few segments to each partition of a cluster, and returns the records that it has acknowledged. A
// cluster may reject writes after a disaster, so write gives up after a while.
func (d *disaster) write(w *world) records {
	const batches, batchRecords, producer = 8, 12, 60
	c, acknowledged := w.newClient("disaster", producer), records{}
	defer c.close()
	for partition := range int32(d.kinds[orders].partitions) {
		deadline := time.Now().Add(25 * time.Second)
		for done := 0; done < batches; {
			if !time.Now().Before(deadline) {
				d.coverage.excuse(writesRejected)
				break
			}
			ids := make([]uint64, batchRecords)
			for i := range ids {
				d.written++
				ids[i] = producer<<40 | d.written
			}
			base, err := c.produceOnce(partition, ids)
			if err != nil {
				c.stale = true
				time.Sleep(time.Second)
				continue
			}
			for i, id := range ids {
				acknowledged[recordPlace{partition, base + int64(i)}] = id
			}
			done++
		}
	}
	d.lines.logf("%d records are acknowledged, up to record %x", len(acknowledged), d.written)
	return acknowledged
}

func (c *client) produceOnce(partition int32, ids []uint64) (base int64, err error) {
	ctx := context.Background()
	t, to, err := c.leader(ctx, disasterTopic, int(partition))
	if err != nil {
		return 0, err
	}
	batch := buildBatch(ids, -1, -1, -1, time.Now().UnixMilli())
	resp, err := c.request(ctx, to.leader, 6*time.Second, &kmsg.ProduceRequest{
		Acks: -1, TimeoutMillis: 4000, Topics: []kmsg.ProduceRequestTopic{{
			Topic: disasterTopic, TopicID: t.id,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}},
		}},
	})
	if err != nil {
		return 0, err
	}
	one := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	return one.BaseOffset, kerr.ErrorForCode(one.ErrorCode)
}

// read returns what a consumer gets from offset 0 to the high watermark.
func (d *disaster) read() (records, error) {
	c, found := d.newClient("disaster", 62), records{}
	defer c.close()
	for partition := range int32(d.kinds[orders].partitions) {
		for next, end := int64(0), int64(1); next < end; {
			err := within(time.Minute, func() error {
				one, err := c.fetchOnce(partition, next)
				if err != nil {
					c.stale = true
					return err
				}
				if end = one.HighWatermark; len(one.RecordBatches) == 0 && next < end {
					return errors.New("the response is empty")
				}
				return oracle.ReadBatches(one.RecordBatches, true, func(b *oracle.Batch) error {
					for _, r := range b.Records {
						found[recordPlace{partition, r.Offset}] = r.ID
					}
					next = b.Last + 1
					return nil
				})
			})
			if err != nil {
				return nil, fmt.Errorf("offset %d of partition %d cannot be read: %w", next, partition, err)
			}
		}
	}
	return found, nil
}

func (c *client) fetchOnce(partition int32, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	ctx := context.Background()
	t, from, err := c.leader(ctx, disasterTopic, int(partition))
	if err != nil {
		return nil, err
	}
	req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	req.ReplicaID, req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.SessionEpoch = -1, 500, 1, 1<<20, -1
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = partition, offset, 1<<20
	req.Topics = []kmsg.FetchRequestTopic{
		{Topic: disasterTopic, TopicID: t.id, Partitions: []kmsg.FetchRequestTopicPartition{p}},
	}
	resp, err := c.request(ctx, from.leader, 4*time.Second, req)
	if err != nil {
		return nil, err
	}
	r := resp.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
		return nil, err
	}
	return &r.Topics[0].Partitions[0], kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode)
}

// checkPromised checks that every promised record is readable at its offset, and returns all that are readable.
func (d *disaster) checkPromised() (readable records, err error) {
	// The high watermark of a new leader may lag.
	err = within(30*time.Second, func() error {
		if readable, err = d.read(); err != nil {
			return err
		}
		for _, at := range d.promised.places() {
			if want := d.promised[at]; readable[at] != want {
				time.Sleep(5 * time.Second)
				return fmt.Errorf("P5: %+v holds record %x, but %x was acknowledged there", at, readable[at], want)
			}
		}
		return nil
	})
	return readable, err
}

// checkWritable checks that the cluster accepts writes again, and that those replace no promised record.
func (d *disaster) checkWritable() error {
	more := records{}
	for tries := 0; len(more) == 0; tries++ {
		if tries == 3 {
			return errors.New("the cluster accepts no writes")
		}
		more = d.write(d.world)
	}
	for _, at := range more.places() {
		if id, taken := d.promised[at]; taken {
			return fmt.Errorf("P7: %+v was given to record %x, although record %x had survived there", at, more[at], id)
		}
	}
	d.promise(more)
	time.Sleep(uploadTime)
	_, err := d.checkPromised()
	return err
}

// objects returns the keys of the topic's objects.
func (d *disaster) objects() (keys []string) {
	if d.remote == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, o := range d.remote.list(clusterID + "/") {
		if strings.Contains(o.Key, d.topic.String()) {
			keys = append(keys, o.Key)
		}
	}
	return keys
}

// inStore returns the ids of the topic's records in all objects, whether a manifest references them or not.
func (d *disaster) inStore() map[uint64]bool {
	ids := map[uint64]bool{}
	for _, key := range d.objects() {
		for _, id := range d.remote.idsIn(key) {
			ids[id] = true
		}
	}
	return ids
}

// reported reports whether a node of production has warned of a partition during the disaster, for that reason.
func (d *disaster) reported(partition int32, reason string) bool {
	return slices.ContainsFunc(d.lines.warnings(d.began), func(attrs map[string]string) bool {
		return attrs["topic"] == disasterTopic && attrs["partition"] == fmt.Sprint(partition) &&
			attrs["reason"] == reason
	})
}

func (d *disaster) reportedConflict(partition int32) bool {
	// A second writer fences the whole cluster, so its event names no partition.
	secondWriter := func(attrs map[string]string) bool { return attrs["reason"] == "second-writer" }
	return d.reported(partition, "remote-log-conflict") || slices.ContainsFunc(d.lines.warnings(d.began), secondWriter)
}
