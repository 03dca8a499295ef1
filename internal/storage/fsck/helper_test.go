package fsck

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

const ts0 = int64(1700000000000)

var topicID = [16]byte{7}

// tester is a log on an in-memory file system with a fake clock.
type tester struct {
	t     *testing.T
	fs    vfs.FS
	mem   *vfs.Mem
	dir   string
	cfg   log.Config
	now   time.Time
	log   *log.Log
	topic [16]byte
}

func newTester(t *testing.T, cfg log.Config) *tester {
	m := vfs.NewMem()
	x := &tester{t: t, fs: m, mem: m, dir: "/data/t-0", cfg: cfg, now: time.UnixMilli(ts0), topic: topicID}
	m.SetClock(func() time.Time { return x.now })
	if err := m.MkdirAll("/data", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := m.SyncDir("/"); err != nil {
		t.Fatal(err)
	}
	return x
}

func (x *tester) options() log.Options {
	return log.Options{FS: x.fs, Dir: x.dir, Topic: "t", Config: x.cfg, RecoveryPoint: -1, LogStart: -1,
		HighWatermark: -1,
		Now:           func() time.Time { return x.now }, Logger: slog.New(slog.NewTextHandler(io.Discard, nil)),
		TopicID: x.topic,
	}
}

func (x *tester) open(change ...func(*log.Options)) *tester {
	x.t.Helper()
	o := x.options()
	for _, c := range change {
		c(&o)
	}
	l, err := log.Open(o)
	if err != nil {
		x.t.Fatalf("open: %v", err)
	}
	x.log = l
	return x
}

func clean(o *log.Options) { o.Clean = true }

func recoverFrom(point int64) func(*log.Options) {
	return func(o *log.Options) { o.RecoveryPoint = point }
}

func lastCopy(o *log.Options) { o.LastCopy = true }

// crash abandons the log and switches to the file system's crash image.
func (x *tester) crash(loss vfs.Loss, seed uint64) *tester {
	x.mem = x.mem.CrashClone(loss, seed)
	x.fs = x.mem
	return x
}

// fork returns a tester on the current crash image, leaving x running.
func (x *tester) fork(loss vfs.Loss, seed uint64) *tester {
	y := &tester{t: x.t, dir: x.dir, cfg: x.cfg, now: x.now, topic: x.topic, mem: x.mem.CrashClone(loss, seed)}
	y.fs = y.mem
	return y
}

// onFault wraps the tester's file system for fault injection.
func (x *tester) onFault() *vfs.Fault {
	f := vfs.NewFault(x.mem)
	x.fs = f
	return f
}

func (x *tester) close() *tester {
	x.t.Helper()
	if err := x.log.Close(); err != nil {
		x.t.Fatalf("close: %v", err)
	}
	return x
}

func (x *tester) commit() *tester {
	x.t.Helper()
	x.log.SetHighWatermark(x.leo())
	if err := x.log.Flush(); err != nil {
		x.t.Fatal(err)
	}
	return x
}

// batch returns a batch of n records and about size bytes, with timestamp ts.
func batch(n, size int, ts int64) record.Batch {
	b := record.NewBuilder(record.BuilderOptions{})
	each := max((size-record.HeaderSize)/n-10, 0)
	for i := range n {
		if err := b.Append(ts, nil, bytes.Repeat([]byte{byte('a' + i%26)}, each), nil); err != nil {
			panic(err)
		}
	}
	return b.Bytes()
}

// idempotent returns a batch of n records from producer pid.
func idempotent(pid int64, e int16, seq int32, n int, txn bool) record.Batch {
	b := record.NewBuilder(record.BuilderOptions{
		Producer: &record.Producer{ID: pid, Epoch: e, BaseSequence: seq}, Transactional: txn,
	})
	for i := range n {
		if err := b.Append(ts0+int64(i), nil, []byte(fmt.Sprint(seq)), nil); err != nil {
			panic(err)
		}
	}
	return b.Bytes()
}

func marker(pid int64, e int16, commit bool, coordinatorEpoch int32) record.Batch {
	return record.NewEndTxnBatch(record.EndTxnMarker{
		Commit: commit, ProducerID: pid, ProducerEpoch: e, CoordinatorEpoch: coordinatorEpoch,
	}, ts0)
}

func at[T interface {
	~[]byte
	SetBaseOffset(int64)
	SetPartitionLeaderEpoch(int32)
}](b T, offset int64) T {
	b.SetBaseOffset(offset)
	b.SetPartitionLeaderEpoch(0)
	return b
}

// append appends b as the leader of epoch 0 and moves the high watermark to the end.
func (x *tester) append(b record.Batch) log.AppendInfo {
	x.t.Helper()
	info, err := x.try(b, 0, log.AppendOptions{TxnVerified: true})
	if err != nil {
		x.t.Fatalf("append: %v", err)
	}
	return info
}

func (x *tester) try(b record.Batch, epoch int32, o log.AppendOptions) (log.AppendInfo, error) {
	info, err := x.log.AppendAsLeader(b.Clone(), epoch, o)
	if err == nil {
		x.log.SetHighWatermark(info.LastOffset + 1)
	}
	return info, err
}

// end appends a transaction marker.
func (x *tester) end(b record.Batch) log.AppendInfo {
	x.t.Helper()
	info, err := x.log.AppendAsLeader(b, 0, log.AppendOptions{Origin: log.OriginCoordinator})
	if err != nil {
		x.t.Fatalf("marker: %v", err)
	}
	return info
}

func (x *tester) leo() int64 {
	v := x.log.View()
	defer v.Release()
	return v.EndOffset
}

// aborted returns all aborted transactions of the log.
func (x *tester) aborted() []log.AbortedTxn {
	v := x.log.View()
	defer v.Release()
	return v.AbortedTxns(v.LogStartOffset, v.EndOffset)
}

func (x *tester) read(offset, bound int64, maxBytes int, minOne bool) []record.Batch {
	x.t.Helper()
	v := x.log.View()
	defer v.Release()
	d, err := v.Read(offset, bound, maxBytes, minOne)
	if err != nil {
		x.t.Fatal(err)
	}
	data := must(d.ReadAll(nil))
	var out []record.Batch
	for b, err := range record.Batches(data) {
		if err != nil {
			x.t.Fatal(err)
		}
		out = append(out, b)
	}
	return out
}

func (x *tester) file(name string) []byte {
	x.t.Helper()
	data, err := vfs.ReadFile(x.fs, x.dir+"/"+name)
	if err != nil {
		x.t.Fatal(err)
	}
	return data
}

func (x *tester) exists(name string) bool {
	_, err := x.fs.Stat(x.dir + "/" + name)
	return err == nil
}

func (x *tester) put(name string, data []byte) {
	x.t.Helper()
	if err := vfs.WriteFileAtomic(x.fs, x.dir+"/"+name, data); err != nil {
		x.t.Fatal(err)
	}
}

func (x *tester) remove(name string) {
	x.t.Helper()
	if err := x.fs.Remove(x.dir + "/" + name); err != nil {
		x.t.Fatal(err)
	}
}

// replicaBatch is the size in bytes of each batch of newReplica.
var replicaBatch = len(batch(3, 4, ts0))

// newReplica returns a flushed log of 8 batches of 3 records in the given epoch, in segments at offsets 0 and 12.
func newReplica(t *testing.T, epoch int32) *tester {
	c := log.DefaultConfig()
	c.SegmentBytes, c.IndexIntervalBytes = int32(4*replicaBatch), 0
	x := newTester(t, c).open()
	for range 8 {
		if _, err := x.try(batch(3, 4, ts0), epoch, log.AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	return x.commit()
}

// flip durably inverts the bits of mask in one byte of the segment at base.
func (x *tester) flip(base int64, pos int, mask byte) {
	x.t.Helper()
	f, err := x.fs.OpenFile(x.dir+"/"+segment.LogName(base), os.O_RDWR, 0)
	if err != nil {
		x.t.Fatal(err)
	}
	defer f.Close()
	_, err = f.WriteAt([]byte{x.file(segment.LogName(base))[pos] ^ mask}, int64(pos))
	if err = errors.Join(err, f.Sync()); err != nil {
		x.t.Fatal(err)
	}
}

// flip corrupts one byte of the batch at offset.
func flip(x *tester, base, offset int64) {
	data := slices.Clone(x.file(segment.LogName(base)))
	for b := range record.Batches(data) {
		if b.BaseOffset() == offset {
			b[len(b)-2] ^= 0x10
		}
	}
	x.put(segment.LogName(base), data)
}

func appendTo(x *tester, base int64, tail []byte) {
	x.put(segment.LogName(base), append(slices.Clone(x.file(segment.LogName(base))), tail...))
}

func unhex(s string) []byte {
	b, err := hex.DecodeString(strings.Join(strings.Fields(s), ""))
	if err != nil {
		panic(err)
	}
	return b
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
