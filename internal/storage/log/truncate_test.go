package log

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// generation returns a batch at offset base whose value identifies the truncation round gen.
func generation(base int64, gen int, size int) record.Batch {
	b := record.NewBuilder(record.BuilderOptions{BaseOffset: base})
	value := bytes.Repeat([]byte{byte('A' + gen%26)}, size)
	if err := b.Append(ts0, []byte(fmt.Sprint(base)), value, nil); err != nil {
		panic(err)
	}
	out := b.Bytes()
	out.SetPartitionLeaderEpoch(int32(gen))
	return out
}

// Eight slow readers never see bytes change while their segment is repeatedly truncated and refilled with records of
// the same size.
func TestTruncationUnderSlowReaders(t *testing.T) {
	t.Parallel()
	for _, fsys := range []string{"mem", "os"} {
		t.Run(fsys, func(t *testing.T) {
			t.Parallel()
			x := newTester(t, Config{SegmentBytes: 1 << 20})
			if fsys == "os" {
				x.fs, x.dir = vfs.OS(), t.TempDir()+"/t-0"
			}
			x.open()
			var mu sync.Mutex // guards history
			history := map[int64]map[byte]bool{}
			put := func(base int64, gen int) {
				mu.Lock()
				if history[base] == nil {
					history[base] = map[byte]bool{}
				}
				history[base][byte('A'+gen%26)] = true
				mu.Unlock()
				if _, err := x.log.AppendAsFollower(generation(base, gen, 2000), int32(gen)); err != nil {
					t.Error(err)
				}
			}
			const n = 50
			for o := range int64(n) {
				put(o, 0)
			}
			done := make(chan struct{})
			var wg sync.WaitGroup
			for r := range 8 {
				wg.Go(func() {
					slowReader(t, x.log, uint64(r), done)
				})
			}
			rng := rand.New(rand.NewPCG(1, 2))
			for gen := 1; gen < 25; gen++ {
				cut := int64(rng.IntN(n))
				if err := x.log.TruncateTo(cut, "test"); err != nil {
					t.Fatal(err)
				}
				for o := cut; o < n; o++ {
					put(o, gen)
				}
			}
			close(done)
			wg.Wait()
			if err := x.log.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// slowReader reads a range twice in small pieces. Both reads must match, and each batch's epoch must match the view's
// epoch cache.
func slowReader(t *testing.T, l *Log, seed uint64, done chan struct{}) {
	rng := rand.New(rand.NewPCG(seed, 7))
	for {
		select {
		case <-done:
			return
		default:
		}
		v := l.View()
		if v.EndOffset == v.LogStartOffset {
			v.Release()
			continue
		}
		from := v.LogStartOffset + rng.Int64N(v.EndOffset-v.LogStartOffset)
		d, err := v.Read(from, v.EndOffset, 64<<10, true)
		if err != nil {
			t.Error(err)
		}
		var first []byte
		for pass := range 3 {
			var data []byte
			for at := 0; at < d.Length; {
				piece := make([]byte, min(1+rng.IntN(8000), d.Length-at))
				if _, err := d.File.ReadAt(piece, d.Position+int64(at)); err != nil {
					t.Errorf("pass %d: the file ends under a reader: %v", pass, err)
				}
				data = append(data, piece...)
				at += len(piece)
			}
			if pass == 0 {
				first = data
			} else if !bytes.Equal(first, data) {
				t.Error("bytes changed under a reader")
			}
		}
		for b, err := range record.Batches(first) {
			if err == nil {
				err = b.VerifyCRC()
			}
			if err != nil {
				t.Errorf("a batch of no log: %v", err)
				break
			}
			e, _ := v.Epochs.ForOffset(b.BaseOffset())
			if e != b.PartitionLeaderEpoch() {
				t.Errorf("offset %d has epoch %d, the view says %d", b.BaseOffset(), b.PartitionLeaderEpoch(), e)
			}
		}
		v.Release()
	}
}

// Truncating to any offset leaves consistent batches, epochs, producer state and indexes, also after a crash.
func TestTruncateAnywhere(t *testing.T) {
	t.Parallel()
	for cut := int64(0); cut <= 42; cut++ {
		for _, held := range []bool{false, true} {
			x := newTester(t, Config{SegmentBytes: 1000, IndexIntervalBytes: 150}).open()
			for i := range int32(20) {
				if _, err := x.try(idempotent(7, 0, i*2, 2, false), i/5, AppendOptions{}); err != nil {
					t.Fatal(err)
				}
			}
			if err := x.log.Flush(); err != nil {
				t.Fatal(err)
			}
			v := x.log.View()
			if !held {
				v.Release()
			}
			if err := x.log.TruncateTo(cut, "test"); err != nil {
				t.Fatal(err)
			}
			if held {
				if n := len(readAll(t, v)); n != 20 {
					t.Errorf("cut %d: the old view has %d batches, want 20", cut, n)
				}
				v.Release()
			}
			end := min(cut/2*2, 40)
			check := func(when string) {
				t.Helper()
				if got := len(x.offsets()); got != int(end/2) || x.leo() != end {
					t.Errorf("cut %d %s: %d batches, end %d, want %d", cut, when, got, x.leo(), end)
				}
				w := x.log.View()
				defer w.Release()
				if last, ok := w.Epochs.Latest(); ok != (end > 0) || (ok && last.Epoch != int32((end-1)/10)) {
					t.Errorf("cut %d %s: epochs %v", cut, when, w.Epochs)
				}
			}
			check("now")
			if x.log.RecoveryPoint() > end {
				t.Errorf("cut %d: recovery point %d", cut, x.log.RecoveryPoint())
			}
			x.crash(vfs.LoseUnsynced, 0).open(recoverFrom(min(40, end)))
			check("after a crash")
			if end > 0 {
				if info, err := x.try(idempotent(7, 0, int32(end)-2, 2, false), 9, AppendOptions{}); err != nil ||
					!info.Duplicate {
					t.Errorf("cut %d: the last batch is not remembered: %v", cut, err)
				}
			}
			if info, err := x.try(idempotent(7, 0, int32(end), 2, false), 9, AppendOptions{}); err != nil ||
				info.BaseOffset != end {
				t.Errorf("cut %d: next append at %d, %v", cut, info.BaseOffset, err)
			}
		}
	}
}

// A full truncation on a full disk does not take the directory offline.
func TestFullTruncationOnAFullDisk(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{})
	fault := vfs.NewFault(x.mem)
	x.fs = fault
	x.open()
	x.append(batch(1, 90, ts0))
	fault.Add(vfs.Rule{Kind: vfs.OpWrite, Count: -1, Err: syscall.ENOSPC})
	if err := x.log.TruncateFullyAndStartAt(100, "test"); err != nil {
		t.Fatal(err)
	}
	fault.Clear()
	if info := x.append(batch(1, 90, ts0)); info.BaseOffset != 100 {
		t.Errorf("next append at %d, want 100", info.BaseOffset)
	}
}

// A full truncation durably drops all data, epochs and producers, also to an offset above the log end.
func TestTruncateFullyAndStartAt(t *testing.T) {
	t.Parallel()
	for _, at := range []int64{0, 3, 100} {
		x := newTester(t, Config{SegmentBytes: 300}).open()
		for i := range int32(9) {
			x.append(idempotent(7, 0, i, 1, false))
		}
		v := x.log.View()
		if err := x.log.TruncateFullyAndStartAt(at, "test"); err != nil {
			t.Fatal(err)
		}
		if n := len(readAll(t, v)); n != 9 {
			t.Errorf("the old view has %d batches, want 9", n)
		}
		v.Release()
		for _, when := range []string{"now", "after a crash"} {
			v := x.log.View()
			if v.LogStartOffset != at || v.EndOffset != at || v.HighWatermark != at || v.Epochs.Len() != 0 ||
				x.log.SegmentCount() != 1 {
				t.Errorf("%s: [%d,%d) hw %d epochs %v", when, v.LogStartOffset, v.EndOffset, v.HighWatermark, v.Epochs)
			}
			v.Release()
			if info := x.append(idempotent(7, 0, int32(at), 1, false)); info.BaseOffset != at {
				t.Errorf("%s: next append at %d, want %v", when, info.BaseOffset, at)
			}
			if err := x.log.TruncateFullyAndStartAt(at, "again"); err != nil {
				t.Fatal(err)
			}
			x.crash(vfs.LoseUnsynced, 0).open(startAt(at))
		}
	}
}

// Truncating to the log end offset drops only an empty leader epoch. Truncating below the first segment drops
// everything.
func TestTruncateAtTheEdges(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(startAt(50))
	x.append(batch(10, 400, ts0))
	if _, err := x.log.BecomeLeader(3); err != nil {
		t.Fatal(err)
	}
	if err := x.log.TruncateTo(60, "empty epoch"); err != nil {
		t.Fatal(err)
	}
	v := x.log.View()
	if v.Epochs.String() != "{0:50}" || v.EndOffset != 60 {
		t.Errorf("epochs %v, end %d; want {0:50} and 60", v.Epochs, v.EndOffset)
	}
	v.Release()
	if n := x.count(EventTruncated); n != 0 {
		t.Errorf("%d truncations reported, want 0", n)
	}
	if err := x.log.TruncateTo(20, "below"); err != nil {
		t.Fatal(err)
	}
	if v := x.log.View(); v.LogStartOffset != 20 || v.EndOffset != 20 {
		t.Errorf("[%d,%d); want 20 and 20", v.LogStartOffset, v.EndOffset)
	}
	if x.count(EventStartedAt) != 1 {
		t.Errorf("events %v", x.events)
	}
}

// After truncating at an indexed batch and appending again, the index is still increasing and passes verification.
func TestIndexIsValidAfterTruncation(t *testing.T) {
	t.Parallel()
	for cut := range int64(12) {
		x := newTester(t, Config{IndexIntervalBytes: 1}).open()
		for i := range 12 {
			x.append(batch(3, 150, ts0+int64(i)))
		}
		if err := x.log.TruncateTo(3*cut, "test"); err != nil {
			t.Fatal(err)
		}
		for i := range 12 {
			x.append(batch(1, 150, ts0+int64(i)))
		}
		x.close()
		if _, err := index.ParseOffsetIndex(x.file(segment.IndexName(0)), 1<<20); err != nil {
			t.Errorf("cut at %d: %v", 3*cut, err)
		}
		if problems, err := Verify(x.fs, x.dir); err != nil || len(problems) > 0 {
			t.Errorf("cut at %d: %v %v", 3*cut, problems, err)
		}
	}
}

// A follower whose records were all deleted may replicate older epochs from its log start offset. Recovery accepts
// that, with or without the epoch checkpoint.
func TestScanPastAnOlderHistoryAtTheLogStart(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{false, true} {
		x := newTester(t, Config{})
		x.open()
		for o := range int64(3) {
			if _, err := x.log.AppendAsFollower(generation(o, 15, 10), 15); err != nil {
				t.Fatal(err)
			}
		}
		x.log.SetHighWatermark(3)
		if err := x.log.AdvanceLogStart(3, "test"); err != nil {
			t.Fatal(err)
		}
		if err := x.log.TruncateTo(3, "test"); err != nil { // drops the empty epoch
			t.Fatal(err)
		}
		for o := int64(3); o < 6; o++ {
			if _, err := x.log.AppendAsFollower(generation(o, 14, 10), 16); err != nil {
				t.Fatal(err)
			}
		}
		if lost {
			if err := x.fs.Remove(x.dir + "/leader-epoch-checkpoint"); err != nil {
				t.Fatal(err)
			}
		}
		x.crash(vfs.LoseNothing, 1).open(startAt(3))
		v := x.log.View()
		if epoch, ok := v.Epochs.ForOffset(4); v.EndOffset != 6 || !ok || epoch != 14 {
			t.Errorf("checkpoint lost %t: end %d, epoch %d of offset 4", lost, v.EndOffset, epoch)
		}
		v.Release()
	}
}

func TestAFullTruncationIsAWarningOnlyIfItDiscardsCommittedRecords(t *testing.T) {
	t.Parallel()
	for startAt, wantWarning := range map[int64]bool{0: true, 10: false} {
		x := fourSegments(t)
		x.log.SetHighWatermark(4)
		if err := x.log.TruncateFullyAndStartAt(startAt, "test"); err != nil {
			t.Fatal(err)
		}
		if e := x.events[len(x.events)-1]; e.Kind != EventStartedAt || e.Committed != wantWarning {
			t.Errorf("the event %q is a warning: %t, want %t", e, e.Committed, wantWarning)
		}
	}
}
