package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file has the faults that change stored data behind a node's back.

var allDirs = []string{"/d1", "/d2", "/meta"}

// The ways in which a file, a directory or an object is damaged.
const removed, emptied, changed = "removed", "emptied", "changed"

var damages = []string{removed, emptied, changed}

// snapshot returns a copy of the disks, as a volume snapshot takes it.
func (h *host) snapshot() *vfs.Mem {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.disks.CrashClone(vfs.LoseNothing, 0)
}

// putBack replaces the disks of a host that is down.
func (h *host) putBack(disks *vfs.Mem) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.destroyLocked(func() { h.disks = disks })
	h.wiped = time.Now()
}

// damagedFiles returns the names of the files that a fault has damaged since the disks were last replaced.
func (h *host) damagedFiles() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.damaged)
}

// noteDamaged adds to damagedFiles.
func (h *host) noteDamaged(names []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.damaged = append(h.damaged, names...)
}

// rollBack takes a snapshot of a host, running or after a clean shutdown, and later puts it back.
func (p *planner) rollBack(h *host) {
	if p.lossless {
		h = p.hosts[p.fragile-1]
	}
	clean, age, pause := p.rng.IntN(2) == 0, 5*time.Second+p.upTo(40*time.Second), p.upTo(5*time.Second)
	p.add("node put back from a snapshot", func() {
		p.running.Go(func() {
			var snapshot *vfs.Mem
			var damagedInSnapshot []string
			take := func() { snapshot, damagedInSnapshot = h.snapshot(), h.damagedFiles() }
			if !clean || !h.stopFor(time.Second, take) {
				take()
			}
			if !sleep(p.faulty, age) {
				return
			}
			keepMetadata := h.id <= p.controllers && !p.votersAgree()
			p.lines.putBack.Store(true)
			p.lines.logf("node %d is put back, except for its metadata log: %v", h.id, keepMetadata)
			if h.id <= p.controllers && !keepMetadata {
				p.coverage.hit("faults: a voter lost the end of its metadata log")
			}
			h.crashFor(h.now(), vfs.LoseNothing, true, pause, func() {
				if keepMetadata {
					must(snapshot.RemoveAll("/meta"))
					copyTree(h.snapshot(), snapshot, "/meta")
					snapshot = snapshot.CrashClone(vfs.LoseNothing, 0) // makes the copy durable
				}
				h.putBack(snapshot)
				h.noteDamaged(damagedInSnapshot) // the operator may have replaced these files since
			})
		})
	}, "node %d, after a clean shutdown %v, %s later for %s", h.id, clean, age, pause)
}

// votersAgree reports whether three voters are in the same epoch and have the same metadata log. Only then can one of
// them lose its vote and its latest entries without harm. Otherwise it can form a majority with a voter that never had
// them, and neither can tell that from a quorum whose third member has failed.
func (w *world) votersAgree() bool {
	type state struct {
		epoch int32
		end   int64
	}
	states := map[state]bool{}
	for _, h := range w.hosts[:w.controllers] {
		n := h.node()
		if n == nil || n.Quorum() == nil {
			return false
		}
		status, end := n.Quorum().Status(), h.metadataEnd()
		if len(status.Voters) < 3 || status.LeaderID < 0 || status.HighWatermark != end {
			return false
		}
		states[state{status.LeaderEpoch, end}] = true
	}
	return len(states) == 1
}

// metadataEnd returns the end offset of the metadata log on the host's disk, or 0 if it has no batch.
func (h *host) metadataEnd() (end int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range walk(h.disks, "/meta") {
		if !strings.HasSuffix(name, ".log") {
			continue
		}
		raw, _ := vfs.ReadFile(h.disks, name) // a segment that was deleted meanwhile is not the last one
		// A torn batch ends the log.
		_ = oracle.ReadBatches(raw, false, func(b *oracle.Batch) error {
			end = max(end, b.Last+1)
			return nil
		})
	}
	return end
}

// walk returns the files and directories below dir, each directory before its content.
func walk(disks *vfs.Mem, dir string) (names []string) {
	entries, _ := disks.ReadDir(dir) // a file has no entries
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		names = slices.Concat(names, []string{name}, walk(disks, name))
	}
	return names
}

func isDir(disks *vfs.Mem, name string) bool {
	info, err := disks.Stat(name)
	return err == nil && info.IsDir()
}

func copyTree(from, to *vfs.Mem, dir string) {
	must(to.MkdirAll(dir, 0o755))
	for _, name := range walk(from, dir) {
		if isDir(from, name) {
			must(to.MkdirAll(name, 0o755))
			continue
		}
		data, err := vfs.ReadFile(from, name)
		must(errors.Join(err, vfs.WriteFileAtomic(to, name, data)))
	}
}

// damageFile stops the fragile host, cleanly or not, and damages one file or directory in its log directories. Every
// committed record has another copy, so nothing may be lost.
func (p *planner) damageFile() {
	h := p.hosts[p.fragile-1]
	clean, how, seed := p.rng.IntN(2) == 0, pick(p.rng, removed, removed, emptied, changed), p.rng.Uint64()
	pause := p.takeDown(h, p.upTo(3*time.Second))
	damage := func() { h.damageFile(how, rand.New(rand.NewPCG(seed, 0))) }
	p.add("file "+how, func() {
		if clean {
			p.running.Go(func() { h.stopFor(pause, damage) })
		} else {
			h.crashFor(h.now(), vfs.LoseNothing, false, pause, damage)
		}
	}, "node %d, after a clean shutdown %v, for %s", h.id, clean, pause)
}

func (h *host) damageFile(how string, rng *rand.Rand) {
	h.mu.Lock()
	defer h.mu.Unlock()
	names := slices.Concat(walk(h.disks, "/d1"), walk(h.disks, "/d2"))
	if len(names) == 0 {
		return
	}
	// Most files are indexes and snapshots, but only segments hold records.
	segments := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !strings.HasSuffix(name, ".log") })
	if len(segments) > 0 && rng.IntN(2) == 0 {
		names = segments
	}
	name := pick(rng, names...)
	h.w.lines.logf("%s of node %d is %s", name, h.id, how)
	h.w.lines.rotten.Store(true)
	h.damaged = append(h.damaged, name)
	h.destroyLocked(func() {
		damage(h.disks, name, how, rng)
		h.disks = h.disks.CrashClone(vfs.LoseNothing, 0) // makes the damage durable
	})
}

// damage removes a file or directory, empties it, or flips a bit of a file.
func damage(disks *vfs.Mem, name, how string, rng *rand.Rand) {
	if isDir(disks, name) {
		if must(disks.RemoveAll(name)); how != removed {
			must(disks.MkdirAll(name, 0o755))
		}
		return
	}
	data, err := vfs.ReadFile(disks, name)
	must(errors.Join(err, disks.Remove(name)))
	switch {
	case how == removed:
		return
	case how == emptied || len(data) == 0:
		data = nil
	case strings.HasSuffix(name, ".log") && len(data) >= batchHeader:
		data[checksummedByte(data, rng)] ^= 1 << rng.IntN(8)
	default:
		data[rng.IntN(len(data))] ^= 1 << rng.IntN(8)
	}
	f, err := disks.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o644)
	must(err)
	_, err = f.WriteAt(data, 0)
	must(errors.Join(err, f.Close()))
}

// checksummedByte returns a position in a batch header that the batch's CRC covers. Until the scrub finds the damage, a
// client then detects it by itself.
func checksummedByte(segment []byte, rng *rand.Rand) int {
	const crcStart = 21
	var starts []int
	for at := 0; at+batchHeader <= len(segment); at += 12 + int(binary.BigEndian.Uint32(segment[at+8:])) {
		starts = append(starts, at)
	}
	return pick(rng, starts...) + crcStart + rng.IntN(batchHeader-crcStart)
}

// flipped reports whether err is a wrong checksum that damageFile explains.
func (w *world) flipped(partition string, err error) bool {
	if !errors.Is(err, oracle.ErrChecksum) || !w.lossless {
		return false
	}
	h := w.hosts[w.fragile-1]
	h.mu.Lock()
	defer h.mu.Unlock()
	isDamaged := slices.ContainsFunc(h.damaged, func(name string) bool {
		// The end of a move and an undelete rename a directory to that of the replica, and the damage comes with it.
		getsRenamed := strings.Contains(name, "-future/") || strings.Contains(name, "-delete/")
		wasRenamed := getsRenamed && strings.Contains(name, "/"+partition+".")
		return wasRenamed || strings.Contains(name, "/"+partition+"/")
	})
	return w.coverage.excuseIf(isDamaged, bitFlipped)
}

// unidentifiedDirs returns the directories of a partition whose partition.metadata is invalid, or has been changed to the
// ID of no topic that ever existed. The caller holds world.mu.
func (h *host) unidentifiedDirs(partition string) (dirs []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, logDir := range oracle.LogDirs {
		dir := path.Join(logDir, partition)
		id, err := log.ReadPartitionMetadata(h.disks, dir)
		identified := err == nil && h.w.decided.topics[id] != nil
		if isDir(h.disks, dir) && !identified {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// repairManifests runs `stele backup repair` where an empty leader waits for it. Its objects are intact, so that must give
// up nothing.
func (w *world) repairManifests() {
	if !w.tiering || !w.lossless {
		return
	}
	for _, attrs := range w.lines.warnings(w.lines.began) {
		advised := strings.Contains(attrs["cause"], "the new leader may lack uploaded records") &&
			strings.Contains(attrs["cause"], "stele backup repair")
		if !advised {
			continue
		}
		for _, p := range w.partitionsOf(attrs["topic"]) {
			w.mu.Lock()
			stillDamaged := w.remote.log(p).damaged
			w.mu.Unlock()
			if stillDamaged && fmt.Sprint(p.id) == attrs["partition"] {
				w.repairManifest(p)
			}
		}
	}
}

func (w *world) repairManifest(p *partitionState) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	id := kafka.TopicIDPartition{TopicID: p.topic.id, Partition: p.id}
	repaired, err := w.remote.operatorBucket().Repair(ctx, id, tier.RepairOptions{Progress: func(int64) {}})
	w.coverage.excuse(manifestRepaired)
	w.lines.logf("the operator repairs %s: %+v, %v", p, repaired, err)
	if err == nil && len(repaired.GivenUp) > 0 {
		w.fail(fmt.Errorf("%s: the repair of its manifest gave up offsets %v", p, repaired.GivenUp))
	}
}

// undoneDeletion finds a partition whose leader misses remote records that an earlier DeleteRecords has removed, and
// advises to delete them again. That takes a leader on an old copy of its disk, and the loss of the manifest. It returns
// nil if there is none.
func (w *world) undoneDeletion() (p *partitionState, before int64) {
	for _, h := range w.hosts {
		if !w.tiering || h.node() == nil {
			continue
		}
		for _, problem := range h.node().Tier().Problems(func(string) bool { return true }) {
			partitions := w.partitionsOf(problem.Topic)
			advised := strings.Contains(problem.Detail, "give them up with DeleteRecords")
			if !advised || int(problem.Partition) >= len(partitions) {
				continue
			}
			w.mu.Lock()
			wasDeleted := slices.ContainsFunc(w.deletions[topicPartition{problem.Topic, problem.Partition}],
				func(d *deletion) bool { return !d.applied.IsZero() && d.before >= problem.To })
			w.mu.Unlock()
			if wasDeleted {
				return partitions[problem.Partition], problem.To
			}
		}
	}
	return nil, 0
}

// repeatUndoneDeletion follows the advice of undoneDeletion. If the request fails, the next call repeats it.
func (a *admin) repeatUndoneDeletion(ctx context.Context) {
	p, before := a.w.undoneDeletion()
	if p == nil {
		return
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.TimeoutMillis = 3000
	req.Topics = []kmsg.DeleteRecordsRequestTopic{{
		Topic: p.topic.name, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: p.id, Offset: before}},
	}}
	_, leader := a.w.replicasOf(p.topic.name, p.id)
	_, err := a.request(ctx, int(leader), 5*time.Second, req)
	a.w.coverage.excuse(deletionRepeated)
	a.w.lines.logf("the operator deletes the records of %s below %d again: %v", p, before, err)
}

// replaceDamagedDisks is the operator's last resort for a node that says that it cannot use its damaged files.
func (h *host) replaceDamagedDisks() {
	h.mu.Lock()
	damaged := len(h.damaged) > 0
	h.damaged = nil
	h.mu.Unlock()
	if damaged {
		h.w.lines.logf("the operator replaces the log directories of node %d", h.id)
		h.w.coverage.excuse(disksReplaced)
		h.wipe(oracle.LogDirs...)
	}
}

// damageManifest damages the manifest of one partition. Its objects and the leader have all that it held.
func (p *planner) damageManifest() {
	how, seed := pick(p.rng, damages...), p.rng.Uint64()
	p.add("manifest "+how, func() {
		var keys []string
		p.mu.Lock()
		for _, o := range p.remote.list(clusterID + "/") {
			if path.Base(o.Key) == "manifest" {
				keys = append(keys, o.Key)
			}
		}
		p.mu.Unlock()
		if len(keys) > 0 {
			p.remote.damage(keys[seed%uint64(len(keys))], how, seed)
		}
	}, "drawn by %x", seed)
}

// damage removes, empties or changes an object.
func (r *remoteTier) damage(key, how string, seed uint64) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	name := path.Join("/bucket", key)
	if _, err := r.disk.Stat(name); err != nil {
		return // deleted meanwhile
	}
	r.w.lines.logf("object %s is %s", key, how)
	damage(r.disk, name, how, rand.New(rand.NewPCG(seed, 0)))
	if p := r.anyPartitionOf(key); p != nil {
		r.log(p).damaged = true
	}
}

// idsIn returns the ids of the records at the start of an object.
func (r *remoteTier) idsIn(key string) (ids []uint64) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	raw, _, _ := r.bucket.Store.Get(context.Background(), key) // a deleted object has none
	// The first thing that is not a batch ends the records.
	_ = oracle.ReadBatches(raw, true, func(b *oracle.Batch) error {
		for _, one := range b.Records {
			ids = append(ids, one.ID)
		}
		return nil
	})
	return ids
}

// operatorBucket returns the store as a command on the operator's machine sees it.
func (r *remoteTier) operatorBucket() tier.Bucket {
	operator := &host{w: r.w, id: clientHost}
	operator.process = &process{h: operator, ctx: context.Background()}
	return tier.Bucket{Store: storeClient{r, operator.process}, ClusterID: clusterID}
}
