package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/sim/oracle"
)

// remoteTier is a store that fails, hangs, loses responses and applies writes late. Its checks hold after every write. world.mu guards it.
type remoteTier struct {
	w      *world
	disk   *vfs.Mem
	bucket tier.Bucket // without faults
	rng    *rand.Rand
	faults map[int]*storeFault // by host
	logs   map[*partitionState]*remoteLog
	// outages has every fault so far.
	outages []oracle.StoreOutage

	// points has every restore point so far by its ID, and backupTimes the times that the complete points have stated.
	points      map[string]*storedPoint
	backupTimes map[int64]bool
	commits     commitTimes
	pointDue    chan struct{} // see announcePoint
}

// remoteLog is the committed manifest of one partition.
type remoteLog struct {
	expiredBelow int64 // the highest log start offset of any manifest
	manifest     *tier.Manifest
	referenced   map[string]bool
	highest      int64        // the highest end ever
	lost         []tier.Entry // every lost range ever
	damaged      bool         // a fault has damaged the manifest since it was written
	// replaced has the objects of replaced histories, which stay for log.discarded.retention.ms.
	replaced map[string]bool
	// records has what each offset has held, oldest first.
	records map[int64][]*oracle.StoredRecord

	// acknowledged has the records that a backup must have, in the order of their acknowledgement.
	acknowledged []acknowledgement
	// batches has the content of every object that a manifest has had.
	batches map[string][]byte
	// saved has, for each saved manifest, the objects that it refers to.
	saved map[string][]string
	// These are set for a compacted copy: its entries, and what a reader would end up with.
	entries []tier.Entry
	latest  []visible
}

// storeFault affects a share of one host's requests.
type storeFault struct {
	kind    int
	percent int
}

const (
	storeRejects      = iota // an error, and no effect
	storeHangs               // no response, and no effect
	storeLosesReply          // an error after the effect
	storeWritesLate          // an error, and the effect up to 20 s later
	storePausesWriter        // the request leaves up to 20 s late, even if it was cancelled, as in a paused process
	storeFaultKinds
)

// historyIndex is a cache, and so the only object that may be replaced without a condition.
const historyIndex = "history-index"

var errStore = errors.New("503 from the simulated store")

func newRemoteTier(w *world) *remoteTier {
	disk := vfs.NewMem()
	if err := disk.MkdirAll("/bucket", 0o755); err != nil {
		panic(err)
	}
	return &remoteTier{
		w: w, disk: disk, bucket: tier.Bucket{Store: tier.NewDirectory(disk, "/bucket"), ClusterID: clusterID},
		rng: rand.New(rand.NewPCG(w.seed, 0x7132)), faults: map[int]*storeFault{},
		logs: map[*partitionState]*remoteLog{}, points: map[string]*storedPoint{}, backupTimes: map[int64]bool{},
		commits: commitTimes{seen: map[kafka.TopicIDPartition][]commit{}}, pointDue: make(chan struct{}),
	}
}

// setFault applies f to a host for d.
func (r *remoteTier) setFault(host int, f *storeFault, d time.Duration) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	r.faults[host] = f
	r.outages = append(r.outages, oracle.StoreOutage{Host: host, From: time.Now(), To: time.Now().Add(d)})
	r.w.after(d, func() {
		r.w.mu.Lock()
		defer r.w.mu.Unlock()
		if r.faults[host] == f {
			delete(r.faults, host)
		}
	})
}

// electStaleReplicas repeatedly lets a follower miss uploaded records and then leaves it as the only replica, usually
// without access to the store. Sometimes it fails in turn, so that the first history returns.
func (r *remoteTier) electStaleReplicas() {
	w, c := r.w, r.w.newClient("stale", 71)
	for c.step(w.load, 10*time.Second) {
		replicas, leader := w.replicasOf("events", int32(c.rng.IntN(2)))
		stale := w.hosts[replicas[c.rng.IntN(len(replicas))]-1]
		l := stale.now()
		if l == nil || stale.id == int(leader) ||
			!r.during(25*time.Second, func() { l.lagging.Store(int64(25 * time.Second)) }) {
			continue
		}
		// Only the brokers' log directories fail, because the controllers must stay available.
		var others []*process
		for _, id := range replicas {
			if other := w.hosts[id-1].now(); other != nil && other != l {
				others = append(others, other)
			}
		}
		w.lines.logf("node %d is to be the only replica of a partition of events", stale.id)
		fault := &storeFault{kind: storeRejects, percent: 100 * min(1, c.rng.IntN(3))}
		r.during(60*time.Second, func() {
			r.setFault(stale.id, fault, 55*time.Second)
			l.lagging.Store(0)
			for _, other := range others {
				other.loseReplicas("events")
			}
		})
		if c.rng.IntN(2) == 0 {
			l.loseReplicas("events")
			others = append(others, l)
		}
		for _, other := range others {
			other.h.crash(other, vfs.LoseNothing, false, w.pauseOf(other.h.id))
		}
	}
}

// during calls f and waits for d, unless faults have ended.
func (r *remoteTier) during(d time.Duration, f func()) bool {
	select {
	case <-r.w.faulty.Done():
		return false
	default:
	}
	f()
	select {
	case <-r.w.faulty.Done():
	case <-time.After(d):
	}
	return true
}

// loseReplicas takes the log directories that hold a topic offline until the process ends.
func (l *process) loseReplicas(topic string) {
	n := l.node.Load()
	if n == nil || !l.ready.Load() {
		return
	}
	for _, dir := range n.Replicas().DescribeLogDirs() {
		if slices.ContainsFunc(dir.Replicas, func(r replica.ReplicaDescription) bool { return r.Topic == topic }) {
			n.Replicas().DirectoryOffline(dir.Path, errors.New("simulated failure"))
		}
	}
}

// storeClient is one process's connection to the store.
type storeClient struct {
	*remoteTier
	l *process
}

// store returns the process's store, or nil if the world has none.
func (l *process) store() tier.Store {
	if l.h.w.remote == nil {
		return nil
	}
	return storeClient{l.h.w.remote, l}
}

// request applies effect under world.mu, subject to the host's faults.
func (c storeClient) request(ctx context.Context, write bool, effect func() error) error {
	w := c.w
	if c.l.h.now() != c.l {
		return errStore // the process is dead
	}
	w.mu.Lock()
	kind, latency, late := -1, time.Duration(1+c.rng.IntN(40))*time.Millisecond, time.Duration(c.rng.Int64N(20e9))
	if f := c.faults[c.l.h.id]; f != nil && c.rng.IntN(100) < f.percent {
		kind = f.kind
	}
	w.mu.Unlock()
	apply := func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		return effect()
	}
	time.Sleep(latency)
	switch {
	case kind == storeHangs:
		<-ctx.Done()
		return ctx.Err()
	case kind == storeRejects:
		return errStore
	case kind == storeLosesReply:
		_ = apply()
		return errStore
	case kind == storeWritesLate && write:
		w.after(late, func() { _ = apply() })
		return errStore
	case kind == storePausesWriter && write:
		select {
		case <-time.After(late):
		case <-c.l.ctx.Done():
		}
	}
	return apply()
}

func (c storeClient) Put(ctx context.Context, key string, body tier.Body) error {
	data, err := io.ReadAll(io.NewSectionReader(body, 0, body.Size))
	if err != nil {
		return err
	}
	body.ReaderAt = bytes.NewReader(data)
	return c.request(ctx, true, func() error {
		// No record depends on these documents, so any version of them may win.
		isReplaceable := filepath.Base(key) == historyIndex || strings.HasSuffix(key, "/cluster/heartbeat") ||
			strings.Contains(key, "/cluster/checks/")
		if _, _, err := c.bucket.Store.Get(context.Background(), key); err == nil && !isReplaceable {
			c.w.failLocked(fmt.Errorf("node %d overwrites %s", c.l.h.id, key))
		}
		return c.bucket.Store.Put(context.Background(), key, body)
	})
}

func (c storeClient) PutIf(ctx context.Context, key string, data []byte, expected tier.Version) (tier.Version, error) {
	written := make(chan tier.Version, 1)
	err := c.request(ctx, true, func() error {
		version, err := c.bucket.Store.PutIf(context.Background(), key, data, expected)
		written <- version
		if isPointKey(key) && err == nil {
			if err := c.pointWritten(key, data, c.l); err != nil {
				c.w.failLocked(err)
			}
		}
		if p := c.partitionOf(key); p != nil && errors.Is(err, tier.ErrConflict) {
			c.w.coverage.hit("tier: fenced writes")
		} else if p != nil && err == nil {
			if err := c.committed(p); err != nil {
				c.w.failLocked(fmt.Errorf("manifest of %s by node %d: %w", p, c.l.h.id, err))
			}
		} else if p := c.anyPartitionOf(key); p != nil && err == nil {
			// The write was on its way when the topic was deleted. After an undelete, the next one is compared with it.
			c.w.coverage.excuseIf(c.committed(p) != nil, topicDeletedFirst)
		}
		return err
	})
	if err != nil {
		return tier.Absent, err
	}
	return <-written, nil
}

func (c storeClient) Get(ctx context.Context, key string) (data []byte, version tier.Version, err error) {
	err = c.request(ctx, false, func() error {
		data, version, err = c.bucket.Store.Get(ctx, key)
		return err
	})
	if strings.HasSuffix(key, "/points/index") {
		c.announcePoint()
	}
	return data, version, err
}

func (c storeClient) GetRange(ctx context.Context, key string, position, length int64) (r io.ReadCloser, err error) {
	err = c.request(ctx, false, func() error {
		r, err = c.bucket.Store.GetRange(ctx, key, position, length)
		return err
	})
	return r, err
}

func (c storeClient) List(ctx context.Context, prefix string, visit func(tier.Object) error) error {
	var all []tier.Object
	err := c.request(ctx, false, func() error {
		all = c.list(prefix)
		return nil
	})
	for i := 0; err == nil && i < len(all); i++ {
		err = visit(all[i])
	}
	return err
}

func (c storeClient) Delete(ctx context.Context, keys []string) error {
	// Learn of a topic's deletion now: every controller may be down when the request arrives.
	c.w.mu.Lock()
	if err := c.w.decided.follow(); err != nil {
		c.w.failLocked(err)
	}
	c.w.mu.Unlock()
	return c.request(ctx, true, func() error {
		for _, key := range keys {
			p, name := c.partitionOf(key), filepath.Base(key)
			if p == nil {
				continue
			}
			if c.w.coverage.hit("tier: deleted objects"); name == "manifest" || c.log(p).referenced[name] {
				c.w.failLocked(fmt.Errorf("node %d deletes %s, which %s needs", c.l.h.id, name, p))
			}
		}
		return c.bucket.Store.Delete(context.Background(), keys)
	})
}

func (r *remoteTier) list(prefix string) (all []tier.Object) {
	_ = r.bucket.Store.List(context.Background(), prefix, func(o tier.Object) error { // cannot fail in memory
		all = append(all, o)
		return nil
	})
	return all
}

// partitionOf returns the partition to which a key belongs, or nil if there is none or its topic was deleted.
func (r *remoteTier) partitionOf(key string) *partitionState {
	if p := r.anyPartitionOf(key); p != nil && !p.topic.deleted {
		return p
	}
	return nil
}

// anyPartitionOf is partitionOf for deleted topics too.
func (r *remoteTier) anyPartitionOf(key string) *partitionState {
	parts := strings.Split(key, "/")
	id, err := kafka.ParseUUID(parts[1])
	if err != nil || r.w.decided.ended {
		return nil
	}
	if err := r.w.decided.follow(); err != nil {
		r.w.failLocked(err)
	}
	if t := r.w.decided.topics[id]; t != nil {
		return t.partitions[int32(parts[2][0]-'0')]
	}
	return nil
}

func (r *remoteTier) log(p *partitionState) *remoteLog {
	if r.logs[p] == nil {
		r.logs[p] = &remoteLog{
			manifest: &tier.Manifest{}, replaced: map[string]bool{}, records: map[int64][]*oracle.StoredRecord{},
			saved: map[string][]string{}, batches: map[string][]byte{},
		}
	}
	return r.logs[p]
}

// committed checks a new manifest against its predecessor, and its new objects against the replicas.
func (r *remoteTier) committed(p *partitionState) error {
	ctx, id, l := context.Background(), kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}, r.log(p)
	m, _, err := r.bucket.Manifest(ctx, id)
	if err != nil {
		return err
	}
	entries, err := r.bucket.Entries(ctx, id, m)
	if err != nil {
		return err
	}
	old, before := l.manifest, l.referenced
	l.manifest, l.referenced, l.highest = m, map[string]bool{}, max(l.highest, m.End())
	rebuilt := l.damaged // a manifest that is rebuilt does not know its predecessor
	l.damaged, l.expiredBelow = false, max(l.expiredBelow, old.LogStart)
	if !rebuilt && (m.Owner.Compare(old.Owner) < 0 || m.Sequence != old.Sequence+1) {
		return fmt.Errorf("write %d of %+v follows write %d of %+v", m.Sequence, m.Owner, old.Sequence, old.Owner)
	}
	// What retention or a user has deleted from the store is never due there again, although a later manifest may begin
	// below it: one that is rebuilt, or one of an uncleanly elected leader that had not heard of the deletion.
	deletedBelow := m.LogStart
	if rebuilt {
		deletedBelow = max(deletedBelow, l.expiredBelow)
	}
	l.acknowledged = slices.DeleteFunc(l.acknowledged, func(a acknowledgement) bool { return a.offset < deletedBelow })
	if len(m.Discarded) > len(old.Discarded) { // the end need not move back, because a lost range may follow
		maps.Copy(l.replaced, before)
	}
	if m.End() < old.End() && old.End() > old.LogStart {
		r.w.coverage.hit("tier: truncations")
		r.w.lines.logf("the remote log of %s is truncated from %d to %d", p, old.End(), m.End())
		if err := r.giveUp(p, m.End(), old.End()); err != nil {
			return err
		}
	}
	l.forgetRecords(false, func(offset int64) bool { return offset < m.LogStart })
	for _, page := range m.Pages {
		l.referenced[page.Object] = true
	}
	for _, e := range entries {
		l.referenced[e.Object] = true
		switch {
		case rebuilt && e.End <= l.expiredBelow:
			// Only the lost manifest had told a new leader that retention has deleted this object.
		case rebuilt && isMissing(e) && e.Start >= old.End():
			// An upload of several objects has failed, and only its last object has arrived, late. The store looks the same
			// as after the loss of a committed object, so the rebuilt manifest must say that the earlier offsets are missing.
			r.w.coverage.excuse(uploadArrivedLate)
		case e.Lost() && !slices.Contains(l.lost, e):
			r.w.coverage.hit("tier: lost ranges")
			l.lost = append(l.lost, e)
			if err := r.giveUp(p, e.Start, e.End); err != nil {
				return err
			}
		case !e.Lost() && !before[e.Object]:
			r.w.coverage.hit("tier: uploads")
			if err := r.checkObject(p, id, e); err != nil {
				return err
			}
		}
	}
	if r.w.backsUp(p) {
		return r.checkBackup(p, entries)
	}
	return nil
}

// isMissing reports whether an entry stands for offsets that no object has, and that nobody has given up.
func isMissing(e tier.Entry) bool { return !e.Lost() && e.TrailerSize == 0 }

// giveUp checks that the remote log may lose the uploaded records in [from, to).
func (r *remoteTier) giveUp(p *partitionState, from, to int64) error {
	l := r.log(p)
	if r.w.lossless {
		return fmt.Errorf("offsets %d to %d are given up, although the faults of this seed allow no loss", from, to)
	}
	losses := r.w.newJudge(p)
	var leaderCopy oracle.Copy
	if leader := p.leaders[l.manifest.Owner.LeaderEpoch]; leader > 0 {
		leaderCopy = r.w.hosts[leader-1].historyOf(p).Present
	}
	for _, offset := range slices.Sorted(maps.Keys(l.records)) {
		versions := l.records[offset]
		if offset < max(from, l.manifest.LogStart) || offset >= to || !versions[len(versions)-1].Until.IsZero() {
			continue
		}
		last := versions[len(versions)-1]
		record := oracle.Sought{Offset: offset, ID: last.ID}
		// The backup of a compacted log also has replaced values, markers and tombstones. Replicas remove those without a fault.
		isCurrentValue := func(v visible) bool { return v.id == last.ID && !v.tombstone }
		if r.w.compacts(p) && !slices.ContainsFunc(l.latest, isCurrentValue) {
			r.w.coverage.excuse(superseded)
			continue
		}
		// A producer's retry may have written the same record at the same offset in another leader epoch.
		if leaderCopy.Has(record) {
			r.w.coverage.excuse(writtenAgain)
			continue
		}
		if err := losses.judgeLoss(record, last.Epoch); err != nil {
			return fmt.Errorf("uploaded record %x at offset %d is given up: %w", last.ID, offset, err)
		}
	}
	l.forgetRecords(true, func(offset int64) bool { return from <= offset && offset < to })
	return nil
}

// checkObject checks that an entry's object has exactly its records. That of a compacted log may have fewer.
func (r *remoteTier) checkObject(p *partitionState, id kafka.TopicIDPartition, e tier.Entry) error {
	t, err := r.bucket.Trailer(context.Background(), id, e)
	if err != nil {
		return err
	}
	var raw bytes.Buffer
	for _, c := range t.Chunks {
		if err := r.bucket.Chunk(context.Background(), id, e, c, &raw); err != nil {
			return err
		}
	}
	found, err := r.records(p, raw.Bytes(), e.Start)
	l := r.log(p)
	l.batches[e.Object] = raw.Bytes()
	if !r.w.compacts(p) && err == nil {
		if e.Partial {
			// An upload can reach the store after the next leader has uploaded some of its offsets again. A rebuilt
			// manifest may then use only the beginning of that object, and readers stop at the entry's end.
			found = slices.DeleteFunc(found, func(one entry) bool { return one.first() >= e.End })
		}
		var offsets int64
		for _, one := range found {
			offsets += min(one.offset+1, e.End) - max(one.first(), e.Start)
		}
		if offsets != e.End-e.Start || found[0].first() > e.Start || found[len(found)-1].first() >= e.End {
			return fmt.Errorf("%s has %d records for offsets %d to %d", e.Object, len(found), e.Start, e.End)
		}
	}
	l.forgetRecords(false, func(offset int64) bool { return e.Start <= offset && offset < e.End })
	for _, one := range found {
		if isGap := one.skipped > 0; isGap {
			continue
		}
		stored := &oracle.StoredRecord{ID: one.id, Epoch: one.epoch, From: time.Now()}
		l.records[one.offset] = append(l.records[one.offset], stored)
	}
	return err
}

// records returns the records of raw from an offset on, after comparing them with those of the replicas (P4).
func (r *remoteTier) records(p *partitionState, raw []byte, from int64) (found []entry, err error) {
	err = oracle.ReadBatches(raw, p.topic.kind != nil, func(b *oracle.Batch) error {
		p.noteBatch(b)
		for _, e := range entriesOf(b) {
			if old, seen := r.w.checker.truth[recordKey{p, e.offset, e.epoch}]; seen && old.id != e.id {
				return fmt.Errorf("P4: remote offset %d of epoch %d holds record %x, not %x", e.offset, e.epoch, e.id, old.id)
			}
			if e.offset >= from {
				found = append(found, e)
			}
		}
		return nil
	})
	return found, err
}

// checkReplica checks that a replica has deleted only uploaded segments.
func (r *remoteTier) checkReplica(p *partitionState, pos partitionstate.Positions) error {
	l := r.log(p)
	if pos.LocalLogStart > max(pos.LogStart, l.highest) {
		return fmt.Errorf("the local log starts at %d, and the remote log has never ended above %d", pos.LocalLogStart,
			l.highest)
	}
	return nil
}

// skips reports whether a consumer may skip an offset, because it was lost.
func (r *remoteTier) skips(topic kafka.UUID, partition int32, from int64) bool {
	if r == nil {
		return false
	}
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	p := r.w.partition(topic, partition)
	return p != nil && slices.ContainsFunc(r.log(p).lost, func(e tier.Entry) bool {
		return e.Start <= from && from < e.End
	})
}

// lostUpTo returns the end of a partition's last lost range, or 0. Some replicas may still have such records.
func (r *remoteTier) lostUpTo(p *partitionState) (end int64) {
	if r == nil {
		return 0
	}
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	for _, e := range r.log(p).lost {
		end = max(end, e.End)
	}
	return end
}

// fetch reads committed records from any replica, as a consumer.
func (r *remoteTier) fetch(h *host, p *partitionState, offset int64) (found []entry, err error) {
	n := h.node()
	if n == nil || n.Replicas() == nil {
		return nil, errNoLeader
	}
	res := n.Replicas().Fetch(context.Background(), replica.FetchRequest{
		ReplicaID: partitionstate.ConsumerID, ReplicaEpoch: -1, Version: 16, MinBytes: 1, MaxBytes: 1 << 20,
		MaxWait: 3 * time.Second,
		Partitions: []replica.FetchPartition{{
			TopicID: p.topic.id, Partition: p.id, CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, FetchOffset: offset,
			MaxBytes: 1 << 20,
		}},
	})
	defer res.Release()
	raw, err := res.Partitions[0].Records.ReadAll(nil)
	if err = errors.Join(err, res.Partitions[0].Err); err != nil {
		return nil, err
	}
	skips := r.skips(p.topic.id, p.id, offset)
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	found, wrong := r.records(p, raw, offset)
	if wrong == nil && len(found) > 0 && found[0].first() > offset && !skips && !p.hasOnlyGaps(offset, found[0].first()) {
		wrong = fmt.Errorf("offset %d was given for %d", found[0].offset, offset)
	}
	if wrong != nil {
		r.w.failLocked(fmt.Errorf("remote read of %s on node %d: %w", p, h.id, wrong))
	}
	return found, wrong
}

// readRandomly reads remote records from random replicas until the load ends.
func (r *remoteTier) readRandomly() {
	w, c := r.w, r.w.newClient("history", 70)
	for c.step(w.load, time.Second) {
		k, h := w.kinds[c.rng.IntN(len(w.kinds))], w.hosts[c.anyNode()-1]
		w.mu.Lock()
		p := w.decided.names[k.name].partitions[int32(c.rng.IntN(k.partitions))]
		w.mu.Unlock()
		if p == nil {
			continue
		}
		one := w.replicaAt(h.id, p.topic.id, p.id)
		if one == nil {
			continue
		}
		if pos := one.Positions(); pos.LogStart < pos.LocalLogStart {
			found, _ := r.fetch(h, p, pos.LogStart+c.rng.Int64N(pos.LocalLogStart-pos.LogStart))
			w.coverage.add("tier: reads", min(len(found), 1))
		}
	}
}

// complete prepends the remote records to the mirror of a converged replica, so that the final check covers them.
func (r *remoteTier) complete(p *partitionState, m *mirror) error {
	var remote []entry
	start := m.p.Positions().LogStart
	for offset, failures := start, 0; offset < m.start; {
		found, err := r.fetch(m.l.h, p, offset)
		if now := m.p.Positions().LogStart; now > offset { // retention
			remote, start, offset = nil, now, now
		} else if len(found) > 0 {
			remote, offset = append(remote, found...), found[len(found)-1].offset+1
		} else if err == nil && r.skips(p.topic.id, p.id, offset) {
			offset++
		} else if failures++; failures > 40 {
			return fmt.Errorf("final check: offset %d of %s cannot be read on node %d: %v", offset, p, m.l.h.id, err)
		} else {
			time.Sleep(time.Second)
		}
	}
	remote = slices.DeleteFunc(remote, func(e entry) bool { return e.offset >= m.start })
	m.entries, m.start = append(remote, m.entries...), min(start, m.start)
	return nil
}

// history returns the keys of the saved manifests among the objects, and of the objects that they refer to.
func (r *remoteTier) history(objects []tier.Object) map[string]bool {
	keys := map[string]bool{}
	for _, o := range objects {
		if !strings.HasSuffix(o.Key, ".saved") {
			continue
		}
		p := r.partitionOf(o.Key)
		if p == nil {
			continue
		}
		l := r.log(p)
		if l.saved[o.Key] == nil {
			ctx, id, m := context.Background(), kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}, &tier.Manifest{}
			_, err := r.bucket.Read(ctx, o.Key, m)
			must(err)
			entries, _ := r.bucket.Entries(ctx, id, m) // the pages of an expired manifest may be gone already
			l.saved[o.Key] = []string{o.Key, r.bucket.Key(id, historyIndex)}
			for _, e := range slices.Concat(m.Pages, entries) {
				l.saved[o.Key] = append(l.saved[o.Key], r.bucket.Key(id, e.Object))
			}
		}
		for _, key := range l.saved[o.Key] {
			keys[key] = true
		}
	}
	return keys
}

// garbage returns an object that should have been deleted, or "". committing is as in notConverged.
func (r *remoteTier) garbage(committing bool) string {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	objects := r.list(clusterID + "/")
	inHistory := r.history(objects)
	for _, o := range objects {
		p, name := r.partitionOf(o.Key), filepath.Base(o.Key)
		if p == nil || name == "manifest" || r.log(p).referenced[name] || r.log(p).replaced[name] ||
			strings.HasSuffix(name, ".replaced") || inHistory[o.Key] {
			continue
		}
		if committing && p.topic.name == offsetsTopic {
			continue
		}
		if strings.HasPrefix(name, "restored-") {
			continue // the result of a restore stays, for a manifest that has to be rebuilt
		}
		var start, epoch int32
		if _, err := fmt.Sscanf(name, "%d-%d-", &start, &epoch); err != nil || epoch >= r.log(p).manifest.KeepBelowEpoch {
			return o.Key
		}
	}
	return ""
}
