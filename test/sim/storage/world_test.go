package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

const dataDir = "/data"

// journalBytes lets a file of the journal hold a few batches.
const journalBytes = 1000

var discard = slog.New(slog.NewTextHandler(io.Discard, nil))

// world holds one node's disk, its logs and the model. It is not safe for concurrent use.
type world struct {
	rng   *rand.Rand
	mem   *vfs.Mem
	dirs  *log.Dirs // nil while the node is down
	clean *log.Cleaner
	life  *bool // false once this process has stopped
	now   time.Time
	queue []func() // pending background tasks
	parts []*part
	ts    int64
	token int
	// watch is called for each file operation of the running node, except the checker's.
	watch    func(vfs.Operation) *vfs.Failure
	checking bool
	failed   map[kafka.TopicPartition]error
	watchful bool // run a full check after every step
	// threads is RecoveryThreads. More than one makes the operation order nondeterministic, so use that only without
	// fault injection.
	threads int
}

func newWorld(seed uint64) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0xd15c)), mem: vfs.NewMem(), now: time.UnixMilli(1700000000000)}
	w.mem.SetClock(func() time.Time { return w.now })
	return w
}

func (w *world) part(topic string, cfg log.Config) *part {
	p := &part{tp: kafka.TopicPartition{Topic: topic}, cfg: cfg, nextSeq: map[int64]int32{}}
	p.id[0], p.id[1] = byte(len(w.parts)+1), 7
	w.parts = append(w.parts, p)
	return p
}

// options returns the options of a node on fsys.
func options(fsys vfs.FS, threads int, now func() time.Time, background func(func())) log.DirsOptions {
	return log.DirsOptions{
		FS: fsys, Paths: []string{dataDir}, RecoveryThreads: max(threads, 1), Now: now, Logger: discard,
		Background: background, JournalBytes: journalBytes,
	}
}

// judge keeps the partitions that are not known to be deleted.
func judge(parts []*part) func(kafka.TopicPartition, [16]byte) log.Verdict {
	return func(tp kafka.TopicPartition, id [16]byte) log.Verdict {
		for _, p := range parts {
			if p.tp == tp && !p.deleted {
				return log.Verdict{Keep: id == p.id, Config: p.cfg, Reason: "topic id", TopicID: p.id, LastCopy: true}
			}
		}
		return log.Verdict{Reason: "not ours"}
	}
}

// start starts the node. up is false if an injected disk failure prevented it.
func (w *world) start() (up bool, err error) {
	alive := true
	w.life = &alive
	f := vfs.NewFault(w.mem)
	f.Watch(func(o vfs.Operation) *vfs.Failure {
		if !alive || w.watch == nil || w.checking {
			return nil
		}
		return w.watch(o)
	})
	w.queue = nil
	d, err := log.OpenDirs(options(f, w.threads, func() time.Time { return w.now }, func(work func()) {
		w.queue = append(w.queue, work)
	}))
	if err != nil {
		return false, nil
	}
	failed, err := d.Load(context.Background(), judge(w.parts))
	w.failed = failed
	if err != nil {
		alive = false
		d.Abandon()
		return false, nil
	}
	w.dirs = d
	w.clean = log.NewCleaner(d, log.DefaultCleanerOptions())
	w.drain()
	return true, nil
}

// drain runs the pending background tasks.
func (w *world) drain() {
	for len(w.queue) > 0 {
		work := w.queue[0]
		w.queue = w.queue[1:]
		work()
	}
	w.acknowledge()
}

// acknowledge marks batches as acknowledged once their deferred flush has completed.
func (w *world) acknowledge() {
	for _, p := range w.parts {
		l, ok := w.log(p)
		if !ok || p.unsure {
			continue
		}
		v := l.View()
		ackEnd := v.AckEnd
		v.Release()
		for i := len(p.entries) - 1; i >= 0 && !p.entries[i].acked; i-- {
			p.entries[i].acked = p.entries[i].last < ackEnd
		}
		if p.cfg.FlushMessages == 1 {
			p.synced = max(p.synced, min(ackEnd, p.end))
		}
		l.SetHighWatermark(min(ackEnd, p.end))
	}
}

// lose simulates a process kill or power loss.
func (w *world) lose(loss vfs.Loss, seed uint64) {
	mem := w.mem
	if loss != vfs.LoseNothing {
		mem = w.mem.CrashClone(loss, seed)
		for _, p := range w.parts {
			p.unsure = true
		}
	}
	w.end()
	w.mem = mem
}

func (w *world) end() {
	if w.dirs == nil {
		return
	}
	*w.life = false
	w.dirs.Abandon()
	w.dirs, w.queue = nil, nil
}

// stop attempts a clean shutdown.
func (w *world) stop() {
	if w.dirs == nil {
		return
	}
	w.drain()
	_ = w.dirs.Close(context.Background(), 42)
	*w.life = false
	w.dirs, w.queue = nil, nil
}

// settle checks every open log and updates the model to its content.
func (w *world) settle(loss vfs.Loss) error {
	if w.dirs == nil {
		return nil
	}
	w.checking = true
	defer func() { w.checking = false }()
	for _, p := range w.parts {
		l, ok := w.dirs.Log(p.tp.Topic, p.tp.Partition)
		if !ok && p.deleting {
			if _, err := w.mem.Stat(filepath.Join(dataDir, p.tp.String())); err != nil {
				p.deleted = true
			}
		}
		if !ok || l.Err() != nil {
			continue
		}
		p.deleting = p.deleting && p.deleted
		if p.deleted {
			return fmt.Errorf("%s was deleted and is back", p.tp)
		}
		p.created = true
		v := l.View()
		end := v.EndOffset
		v.Release()
		l.SetHighWatermark(end)
		v = l.View()
		f, err := p.check(v, loss)
		v.Release()
		if l.Err() != nil {
			continue // the disk failed during the check
		}
		if err != nil {
			return err
		}
		p.resolve(f)
	}
	return nil
}

// checkAll checks every usable log against the model.
func (w *world) checkAll() error {
	if w.dirs == nil {
		return nil
	}
	w.checking = true
	defer func() { w.checking = false }()
	for _, p := range w.parts {
		l, ok := w.log(p)
		if !ok || p.unsure {
			continue
		}
		v := l.View()
		f, err := p.check(v, vfs.LoseNothing)
		v.Release()
		if l.Err() != nil {
			continue
		}
		if err == nil && f.end != p.end {
			err = fmt.Errorf("%s ends at %d, owed is %d", p.tp, f.end, p.end)
		}
		if err != nil {
			return err
		}
		p.claim(l)
	}
	return nil
}

// claim records the log's recovery point as a durability guarantee.
func (p *part) claim(l *log.Log) {
	v := l.View()
	defer v.Release()
	// A recovery point raised by an uncheckpointed log start offset guarantees nothing.
	if start := v.LogStartOffset; l.Err() == nil && (start <= p.logStart || l.RecoveryPoint() > start) {
		p.synced = max(p.synced, min(l.RecoveryPoint(), p.end))
	}
}

// log returns the partition's log if it is usable.
func (w *world) log(p *part) (*log.Log, bool) {
	if w.dirs == nil || p.deleted || p.deleting {
		return nil, false
	}
	l, ok := w.dirs.Log(p.tp.Topic, p.tp.Partition)
	return l, ok && l.Err() == nil
}

func (w *world) create(p *part) error {
	if w.dirs == nil || p.deleted || p.deleting {
		return nil
	}
	if l, ok := w.dirs.Log(p.tp.Topic, p.tp.Partition); ok && l != nil {
		return nil
	}
	p.creating = true
	l, err := w.dirs.Create(p.tp, p.id, p.cfg, "", !p.created)
	if err != nil {
		return nil // nothing was acknowledged
	}
	if !p.created {
		p.created = true
		return nil
	}
	// The log already existed but had failed to load.
	v := l.View()
	defer v.Release()
	f, err := p.check(v, vfs.LoseNothing)
	if l.Err() != nil {
		return nil
	}
	if err == nil {
		p.resolve(f)
	}
	return err
}

// stamp returns non-monotonic timestamps.
func (w *world) stamp() int64 {
	w.ts += int64(w.rng.IntN(2000)) - 800
	return w.now.UnixMilli() + w.ts%500
}

// build returns a batch of n records and its model entry, without offsets.
func (w *world) build(n int, key func(int) string, null bool, prod *record.Producer, txn bool) (record.Batch, entry) {
	b := record.NewBuilder(record.BuilderOptions{Producer: prod, Transactional: txn})
	e := entry{pid: -1, txn: txn}
	if prod != nil {
		e.pid, e.seq = prod.ID, prod.BaseSequence
	}
	for i := range n {
		w.token++
		r := modelRecord{token: fmt.Sprint(w.token), key: key(i), null: null}
		var value []byte
		if !null {
			value = bytes.Repeat([]byte{byte('a' + w.token%26)}, 20+w.token%20)
			r.value = string(value)
		}
		if err := b.Append(w.stamp(), []byte(r.key), value,
			[]record.Header{{Key: []byte("n"), Value: []byte(r.token)}}); err != nil {
			panic(err)
		}
		e.records = append(e.records, r)
	}
	out := b.Bytes()
	e.crc = out.CRC()
	return out, e
}

// assignOffsets sets the entry's offsets and epoch.
func (e *entry) assignOffsets(base int64, epoch int32, n int) {
	e.base, e.last, e.epoch = base, base+int64(n)-1, epoch
	for i := range e.records {
		e.records[i].offset = base + int64(i)
	}
}

// append appends a batch as the leader.
func (w *world) append(p *part, b record.Batch, e entry, n int, o log.AppendOptions) error {
	l, ok := w.log(p)
	if !ok {
		if l != nil {
			if info, err := l.AppendAsLeader(b, p.epoch, o); err == nil {
				return fmt.Errorf("%s: a log that has failed took a batch at %d", p.tp, info.BaseOffset)
			}
		}
		return nil
	}
	e.assignOffsets(p.end, p.epoch, n)
	p.entries = append(p.entries, e)
	info, err := l.AppendAsLeader(b, p.epoch, o)
	mine := &p.entries[len(p.entries)-1]
	switch {
	case err == nil:
		if info.Duplicate || info.BaseOffset != mine.base || info.LastOffset != mine.last {
			return fmt.Errorf("%s: given offsets %d-%d, duplicate %v; the log ended at %d", p.tp, info.BaseOffset,
				info.LastOffset, info.Duplicate, p.end)
		}
		mine.acked, p.ghosts = !info.Held, nil
		p.end = mine.last + 1
		if e.pid >= 0 && !e.marker {
			p.nextSeq[e.pid] = e.seq + int32(n)
		}
		if info.Held {
			break // acknowledged after its flush
		}
		if p.cfg.FlushMessages == 1 {
			p.synced = p.end
		}
		l.SetHighWatermark(p.end)
	case l.Err() == nil:
		isSequenceRejected := errors.Is(err, producer.ErrOutOfOrderSequence) || errors.Is(err, producer.ErrMayHaveOvertaken)
		if isSequenceRejected && (p.compacts() || !p.hasDataOf(e.pid, l)) {
			// As in Kafka, the sequence resets when only the producer's marker remains in the log.
			p.entries, p.nextSeq[e.pid] = p.entries[:len(p.entries)-1], 0
			return nil
		}
		var se *log.StorageError
		if !errors.As(err, &se) || se.Offline {
			return fmt.Errorf("%s: rejected with %w, and goes on", p.tp, err)
		}
		p.entries = p.entries[:len(p.entries)-1]
		v := l.View()
		defer v.Release()
		if v.EndOffset != p.end {
			return fmt.Errorf("%s: after a rejected append the end is %d, was %d: %w", p.tp, v.EndOffset, p.end, err)
		}
	}
	p.claim(l)
	return nil
}

// hasDataOf reports whether the log still has a batch of the producer.
func (p *part) hasDataOf(pid int64, l *log.Log) bool {
	v := l.View()
	defer v.Release()
	for _, e := range p.entries[:len(p.entries)-1] {
		if e.pid == pid && !e.marker && e.last >= v.LogStartOffset {
			return true
		}
	}
	return false
}

// produce appends n records. pid -1 is a non-idempotent producer; txn makes the batch transactional.
func (w *world) produce(p *part, n int, pid int64, txn bool) error {
	var prod *record.Producer
	if pid >= 0 {
		prod = &record.Producer{ID: pid, BaseSequence: p.nextSeq[pid]}
	}
	null := p.compacts() && w.rng.IntN(6) == 0
	b, e := w.build(n, func(int) string { return fmt.Sprintf("k%d", w.rng.IntN(6)) }, null, prod, txn)
	return w.append(p, b, e, n, log.AppendOptions{
		TxnVerified: true, Deferred: p.cfg.FlushMessages < 100 && !p.compacts() && w.rng.IntN(3) == 0,
	})
}

// produceAndAwait appends batches of one record, each after the deferred flush of the one before. Except for the first in
// a segment, such flushes go through the journal.
func (w *world) produceAndAwait(p *part, batches int) error {
	for range batches {
		b, e := w.build(1, func(int) string { return fmt.Sprintf("k%d", w.rng.IntN(6)) }, false, nil, false)
		if err := w.append(p, b, e, 1, log.AppendOptions{Deferred: true}); err != nil {
			return err
		}
		w.drain()
	}
	return nil
}

// decide commits or aborts a producer's transaction.
func (w *world) decide(p *part, pid int64, commit bool) error {
	b := record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: pid}, w.now.UnixMilli())
	e := entry{pid: pid, marker: true, commit: commit, txn: true, crc: b.CRC()}
	return w.append(p, b, e, 1, log.AppendOptions{Origin: log.OriginCoordinator})
}

// replicate appends several batches at once, as a follower does.
func (w *world) replicate(p *part, batches int) error {
	l, ok := w.log(p)
	if !ok {
		return nil
	}
	from := len(p.entries)
	var data []byte
	end := p.end
	for i := range batches {
		n := 1 + (w.token+i)%3
		b, e := w.build(n, func(i int) string { return fmt.Sprint("k", i) }, false, nil, false)
		if i > 0 && w.rng.IntN(4) == 0 {
			p.epoch++
		}
		e.assignOffsets(end, p.epoch, n)
		b.SetBaseOffset(e.base)
		b.SetPartitionLeaderEpoch(e.epoch)
		data = append(data, b...)
		p.entries = append(p.entries, e)
		end = e.last + 1
	}
	_, err := l.AppendAsFollower(data, math.MaxInt32)
	if l.Err() != nil {
		if err == nil {
			return fmt.Errorf("%s: acknowledged, and failed: %w", p.tp, l.Err())
		}
		return nil
	}
	v := l.View()
	at := v.EndOffset
	v.Release()
	if err == nil && at != end {
		return fmt.Errorf("%s ends at %d after batches up to %d", p.tp, at, end)
	}
	p.drop(at)
	for i := from; i < len(p.entries); i++ {
		p.entries[i].acked, p.ghosts = true, nil
	}
	if (len(p.entries) > from && p.entries[len(p.entries)-1].last+1 != at) || (len(p.entries) == from && at != p.end) {
		return fmt.Errorf("%s ends at %d, which is no batch's end: %w", p.tp, at, err)
	}
	p.end = at
	l.SetHighWatermark(at)
	p.claim(l)
	return nil
}

// lead makes the node leader of the next epoch.
func (w *world) lead(p *part) error {
	l, ok := w.log(p)
	if !ok {
		return nil
	}
	p.epoch++
	start, err := l.BecomeLeader(p.epoch)
	if err == nil && start != p.end {
		return fmt.Errorf("%s: epoch %d starts at %d, the end is %d", p.tp, p.epoch, start, p.end)
	}
	return nil
}

// truncate removes the newest batches; back selects how many.
func (w *world) truncate(p *part, back int) error {
	l, ok := w.log(p)
	if !ok || len(p.entries) == 0 {
		return nil
	}
	e := p.entries[max(len(p.entries)-back, 0)]
	x := max(e.base, p.logStart)
	if x > e.base || e.base < max(p.mayStart, p.cleaned) {
		return nil // replication never truncates this far
	}
	p.doubt(x)
	err := l.TruncateTo(x, "test")
	if l.Err() != nil || log.IsFull(err) { // a full disk leaves the log unchanged
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: truncation to %d failed, and the log goes on: %w", p.tp, x, err)
	}
	p.drop(x)
	p.end, p.ghosts = x, nil
	p.nextSeq = map[int64]int32{}
	for _, e := range p.entries {
		if e.pid >= 0 && !e.marker {
			p.nextSeq[e.pid] = e.seq + int32(len(e.records))
		}
	}
	return nil
}

// deleteRecords raises the log start.
func (w *world) deleteRecords(p *part, x int64) error {
	l, ok := w.log(p)
	if !ok || x <= p.logStart || x > p.end {
		return nil
	}
	p.mayStart = max(p.mayStart, x)
	err := l.AdvanceLogStart(x, "test")
	if err == nil {
		p.logStart = x
	}
	return nil
}

// retain applies retention.
func (w *world) retain(p *part) error {
	l, ok := w.log(p)
	if !ok {
		return nil
	}
	before := p.mayStart
	p.mayStart = p.end
	_, err := l.Retain(w.now)
	if l.Err() != nil {
		return nil
	}
	v := l.View()
	defer v.Release()
	if v.LogStartOffset < p.logStart || v.LogStartOffset > p.end {
		return fmt.Errorf("%s: retention moved the log start from %d to %d, end %d", p.tp, p.logStart, v.LogStartOffset,
			p.end)
	}
	if err == nil {
		p.logStart = max(p.logStart, v.Segments()[0].BaseOffset)
	}
	p.mayStart = max(before, v.LogStartOffset)
	return nil
}

func (w *world) flush(p *part) error {
	l, ok := w.log(p)
	if !ok {
		return nil
	}
	if err := l.Flush(); err == nil {
		p.synced, p.ghosts = p.end, nil
	} else if l.Err() == nil {
		return fmt.Errorf("%s: a failed flush, and it goes on: %w", p.tp, err)
	}
	return nil
}

func (w *world) delete(p *part) error {
	if _, ok := w.log(p); !ok {
		return nil
	}
	p.deleting = true
	if err := w.dirs.Delete(p.tp, log.Delete); err == nil {
		p.deleted = true
	}
	return nil
}

// fetch reads a log like a consumer, tolerating injected failures.
func (w *world) fetch(p *part) error {
	l, ok := w.log(p)
	if !ok {
		return nil
	}
	v := l.View()
	defer v.Release()
	_, err := readAll(v, v.LogStartOffset, v.EndOffset)
	_, _, err2 := v.MaxTimestamp(v.EndOffset, nil)
	_, _, err3 := v.OffsetForTime(w.now.UnixMilli(), v.EndOffset, nil)
	if err := errors.Join(err, err2, err3); err != nil && l.Err() == nil {
		return fmt.Errorf("%s: a read failed, and the log goes on: %w", p.tp, err)
	}
	return nil
}

func (w *world) checkpoint() error {
	if w.dirs != nil {
		_ = w.dirs.CheckpointPositions()
		_ = w.dirs.CheckpointHighWatermarks()
	}
	return nil
}

func (w *world) compact() error {
	if w.dirs == nil {
		return nil
	}
	for _, p := range w.parts {
		if p.compacts() {
			p.cleaned = p.end
		}
	}
	_, _ = w.clean.CleanOne(context.Background())
	return nil
}

func (w *world) housekeep() error {
	if w.dirs != nil {
		w.dirs.Housekeep(w.now)
	}
	return nil
}

// snapshot returns a copy of the model.
func (w *world) snapshot() []*part {
	out := make([]*part, len(w.parts))
	for i, p := range w.parts {
		out[i] = p.clone()
	}
	return out
}

// recoverers picks the number of recovery threads for a crash image.
func recoverers(parts []*part) int {
	n := int64(0)
	for _, p := range parts {
		n += p.end
	}
	return []int{1, 4, 2}[n%3]
}

// examine recovers a crash image, checks it against the model and verifies that the node can continue.
func examine(mem *vfs.Mem, parts []*part, loss vfs.Loss, now time.Time) error {
	w := &world{rng: rand.New(rand.NewPCG(1, 2)), mem: mem, now: now, token: 1 << 20, threads: recoverers(parts)}
	mem.SetClock(func() time.Time { return w.now }) // detach from the original world's clock
	for _, p := range parts {
		c := p.clone()
		c.unsure = c.unsure || loss != vfs.LoseNothing
		w.parts = append(w.parts, c)
	}
	if up, err := w.start(); !up {
		return fmt.Errorf("the node does not start: %w", errors.Join(err, errors.New("no fault was injected")))
	}
	defer w.end()
	for _, p := range w.parts {
		l, ok := w.dirs.Log(p.tp.Topic, p.tp.Partition)
		switch {
		case ok && l.Err() != nil:
			return l.Err()
		case ok, p.deleted, p.deleting:
			continue
		case p.created:
			return fmt.Errorf("%s is gone, or could not be opened", p.tp)
		}
	}
	if err := w.settle(loss); err != nil {
		return err
	}
	for _, p := range w.parts {
		if l, ok := w.dirs.Log(p.tp.Topic, p.tp.Partition); ok && !p.deleted {
			if err := follow(l, p); err != nil {
				return err
			}
			p.epoch++
			if err := errors.Join(w.retry(p), w.produce(p, 2, -1, false)); err != nil {
				return err
			}
		}
	}
	if err := w.checkAll(); err != nil {
		return fmt.Errorf("after one more append: %w", err)
	}
	w.stop()
	for _, p := range w.parts {
		dir := filepath.Join(dataDir, p.tp.String())
		if _, err := mem.Stat(dir); err != nil {
			continue
		}
		problems, err := fsck.Verify(mem, dir)
		if err != nil {
			return err
		}
		for _, problem := range problems {
			if problem.Offset < 0 || problem.Offset >= p.logStart {
				return fmt.Errorf("%s after a clean stop: %v", p.tp, problem)
			}
		}
	}
	if up, err := w.start(); !up {
		return fmt.Errorf("the node does not start after a clean stop: %v", err)
	}
	return w.checkAll()
}

// retry resends a producer's last batch and expects a duplicate (P11).
func (w *world) retry(p *part) error {
	l, ok := w.log(p)
	if !ok || p.compacts() {
		return nil
	}
	v := l.View()
	defer v.Release()
	for i := len(p.entries) - 1; i >= 0; i-- {
		e := p.entries[i]
		if e.pid < 0 || e.marker || e.txn || e.base < v.LogStartOffset {
			continue
		}
		b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: e.pid, BaseSequence: e.seq}})
		for range e.records {
			if err := b.Append(w.now.UnixMilli(), []byte("again"), nil, nil); err != nil {
				return err
			}
		}
		info, err := l.AppendAsLeader(b.Bytes(), p.epoch, log.AppendOptions{})
		if err != nil || !info.Duplicate || info.BaseOffset != e.base {
			return fmt.Errorf("%s: a retry of %d-%d: %+v %w", p.tp, e.base, e.last, info, err)
		}
		return nil
	}
	return nil
}

// follow replicates a log from its start and checks that the follower gets increasing offsets and the same content
// (A10).
func follow(leader *log.Log, p *part) error {
	mem := vfs.NewMem()
	if err := mem.MkdirAll("/f", 0o755); err != nil {
		return err
	}
	v := leader.View()
	defer v.Release()
	f, err := log.Open(log.Options{FS: mem, Dir: "/f/" + p.tp.String(), Topic: p.tp.Topic, Config: p.cfg,
		RecoveryPoint: -1, LogStart: -1,
		HighWatermark: -1, CleanedTo: -1, Logger: discard})
	if err != nil {
		return err
	}
	defer f.Close()
	batches, err := readAll(v, v.LogStartOffset, v.EndOffset)
	if err != nil {
		return err
	}
	start := v.LogStartOffset
	if len(batches) > 0 {
		start = min(start, batches[0].BaseOffset()) // the log start may lie inside a batch
	}
	if err := f.TruncateFullyAndStartAt(start, "new"); err != nil {
		return err
	}
	for len(batches) > 0 {
		n := min(len(batches), 3)
		var data []byte
		for _, b := range batches[:n] {
			data = append(data, b...)
		}
		if _, err := f.AppendAsFollower(data, math.MaxInt32); err != nil {
			return fmt.Errorf("%s: a follower that starts at %d: %w", p.tp, v.LogStartOffset, err)
		}
		batches = batches[n:]
	}
	fv := f.View()
	defer fv.Release()
	if fv.EndOffset != v.EndOffset && !p.compacts() {
		return fmt.Errorf("%s: a follower ends at %d, the leader at %d", p.tp, fv.EndOffset, v.EndOffset)
	}
	return nil
}
