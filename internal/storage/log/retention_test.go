package log

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Retention applies size before time, oldest segment first. It advances the log start offset and renames files
// immediately, and removes them after the delay.
func TestRetentionAppliesSizeBeforeTime(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{RetentionBytes: 700, RetentionMs: 600, TimestampBeforeMaxMs: 1 << 60})
	x.now = time.UnixMilli(900)
	x.open()
	roll := func(base int64, size int, ts int64) {
		b := exactly(size, ts)
		b.SetBaseOffset(base)
		b.SetPartitionLeaderEpoch(0)
		if base > 0 {
			x.log.SetConfig(Config{SegmentBytes: 1, RetentionBytes: 700, RetentionMs: 600})
		}
		if _, err := x.log.AppendAsFollower(b, 0); err != nil {
			t.Fatal(err)
		}
	}
	roll(0, 400, 10)
	roll(1, 400, 500)
	roll(2, 300, 300)
	x.log.SetHighWatermark(3)
	if n := must(x.log.Retain(x.now)); n != 1 {
		t.Fatalf("%d segments were deleted, want 1", n)
	}
	check := func(start int64, segments int) {
		t.Helper()
		v := x.log.View()
		defer v.Release()
		if v.LogStartOffset != start || len(v.Segments()) != segments || v.EndOffset != 3 || v.HighWatermark != 3 {
			t.Errorf("[%d,%d) hw %d, %d segments; want %v and %v and 3 and 3",
				v.LogStartOffset, v.EndOffset, v.HighWatermark, len(v.Segments()), start, segments)
		}
	}
	check(1, 2)
	if x.exists(segment.LogName(0)) || !x.exists(segment.LogName(0)+".deleted") {
		t.Error("the segment file kept its name, want it renamed to .deleted")
	}
	x.log.DeleteDue(x.now.Add(59 * time.Second))
	if !x.exists(segment.LogName(0) + ".deleted") {
		t.Error("the .deleted file is gone, want it kept for file.delete.delay.ms")
	}
	x.log.DeleteDue(x.now.Add(60 * time.Second))
	if x.exists(segment.LogName(0) + ".deleted") {
		t.Error("the .deleted file still exists, want it removed after file.delete.delay.ms")
	}
	if n := must(x.log.Retain(time.UnixMilli(1101))); n != 2 {
		t.Errorf("%d segments were deleted, want 2", n)
	}
	check(3, 1)
	x.log.SetConfig(Config{})
	if info := x.append(batch(1, 100, 900)); info.BaseOffset != 3 {
		t.Errorf("next append at %d, want 3", info.BaseOffset)
	}
}

// Size retention keeps at least retention.bytes.
func TestSizeRetentionKeepsAtLeastItsLimit(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 100, RetentionMs: -1}).open()
	for range 4 {
		x.append(exactly(100, ts0))
	}
	for _, c := range []struct {
		bytes int64
		went  int
	}{{301, 0}, {300, 1}, {-1, 0}} {
		x.log.SetConfig(Config{SegmentBytes: 100, RetentionMs: -1, RetentionBytes: c.bytes})
		if n := must(x.log.Retain(x.now)); n != c.went {
			t.Errorf("retention.bytes %d: %d segments were deleted, want %v", c.bytes, n, c.went)
		}
	}
}

// A future timestamp blocks retention of its segment and all later ones, and is reported once.
func TestFutureTimestampBlocksRetention(t *testing.T) {
	t.Parallel()
	cfg := Config{SegmentBytes: 100, RetentionMs: 1000, TimestampAfterMaxMs: 1 << 50}
	x := newTester(t, cfg).open()
	x.append(exactly(100, ts0))
	x.append(exactly(100, ts0+365*24*3600*1000))
	x.append(exactly(100, ts0))
	x.log.SetConfig(Config{SegmentBytes: 100, RetentionMs: 1000})
	for range 3 {
		must(x.log.Retain(x.now.Add(time.Hour)))
	}
	if x.log.SegmentCount() != 2 || x.count(EventHeldByFuture) != 1 {
		t.Errorf("%d segments, reported %d times; want 2 and 1", x.log.SegmentCount(), x.count(EventHeldByFuture))
	}
}

// Retention reduces an idle topic to one empty segment at the log end offset.
func TestRetentionEmptiesAnIdleTopic(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{RetentionMs: 1}).open()
	x.append(batch(10, 400, ts0))
	for i, want := range []int{1, 0, 0} {
		if n := must(x.log.Retain(x.now.Add(time.Hour))); n != want {
			t.Errorf("pass %d: %d segments were deleted, want %v", i, n, want)
		}
		v := x.log.View()
		if v.LogStartOffset != 10 || v.EndOffset != 10 || v.Size != 0 || fmt.Sprint(v.Segments()) != "[{10 10 0 -1}]" {
			t.Errorf("pass %d: [%d,%d) %v", i, v.LogStartOffset, v.EndOffset, v.Segments())
		}
		v.Release()
	}
	x.crash(vfs.LoseNothing, 0).open()
	if v := x.log.View(); v.LogStartOffset != 10 || v.EndOffset != 10 {
		t.Errorf("after a crash [%d,%d); want 10 and 10", v.LogStartOffset, v.EndOffset)
	}
}

// DeleteRecords durably advances the log start offset before returning. The next retention pass deletes whole segments
// below it, never past the high watermark.
func TestDeleteRecordsAdvancesTheLogStartDurably(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 1000, RetentionMs: -1})
	saved := 0
	x.open(func(o *Options) { o.SavePositions = func() error { saved++; return nil } })
	for range 10 {
		x.append(batch(10, 400, ts0))
	}
	segments := x.log.SegmentCount()
	if err := x.log.AdvanceLogStart(15, "DeleteRecords"); err != nil || saved != 1 {
		t.Fatalf("saved %d times, %v", saved, err)
	}
	if start, ok := x.log.LogStartToSave(); !ok || start != 15 {
		t.Errorf("to save: %d %v", start, ok)
	}
	if must(x.log.Retain(x.now)) != 0 || x.log.SegmentCount() != segments {
		t.Error("a segment was deleted, want all kept")
	}
	if err := x.log.AdvanceLogStart(20, "DeleteRecords"); err != nil {
		t.Fatal(err)
	}
	if must(x.log.Retain(x.now)) != 1 {
		t.Error("Retain did not delete one segment, want the one below the log start offset deleted")
	}
	if _, ok := x.log.LogStartToSave(); ok {
		t.Error("the log start offset is to be saved, want it implied by the first segment's name")
	}
	var oor *OffsetOutOfRangeError
	if err := x.log.AdvanceLogStart(101, "DeleteRecords"); !errors.As(err, &oor) {
		t.Errorf("above the high watermark: %v", err)
	}
	if err := x.log.AdvanceLogStart(3, "DeleteRecords"); err != nil {
		t.Errorf("below: %v", err)
	}
	v := x.log.View()
	defer v.Release()
	if v.Epochs.String() != "{0:20}" {
		t.Errorf("epochs %v, want {0:20}", v.Epochs)
	}
}

// With an empty cleanup.policy, size and time retention do not apply.
func TestEmptyCleanupPolicyDeletesNothing(t *testing.T) {
	t.Parallel()
	for _, policy := range []Cleanup{CleanupNone, CleanupCompact} {
		cfg := DefaultConfig()
		cfg.SegmentBytes, cfg.RetentionMs, cfg.RetentionBytes, cfg.Cleanup = 150, 1, 1, policy
		x := newTester(t, cfg).open()
		for range 4 {
			if _, err := x.log.AppendAsFollower(at(batch(1, 120, ts0), x.leo()), 0); err != nil {
				t.Fatal(err)
			}
		}
		x.log.SetHighWatermark(4)
		if n := must(x.log.Retain(x.now.Add(time.Hour))); n != 0 {
			t.Errorf("policy %d: %d segments were deleted, want 0", policy, n)
		}
		if err := x.log.AdvanceLogStart(2, "DeleteRecords"); err != nil {
			t.Fatal(err)
		}
		if n := must(x.log.Retain(x.now)); n != 2 {
			t.Errorf("policy %d: %d segments were deleted by log start, want 2", policy, n)
		}
	}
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

// Retention never deletes above the high watermark, and existing views stay readable.
func TestRetentionStopsAtTheHighWatermark(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 150, RetentionMs: 1}).open()
	for range 6 {
		x.append(batch(1, 120, ts0))
	}
	x.log.SetHighWatermark(3)
	v := x.log.View()
	defer v.Release()
	if n := must(x.log.Retain(x.now.Add(time.Hour))); n != 3 {
		t.Errorf("%d segments were deleted, want 3", n)
	}
	x.log.DeleteDue(x.now.Add(100 * time.Hour))
	if n := len(readAll(t, v)); n != 6 {
		t.Errorf("the old view has %d batches, want 6", n)
	}
	for _, n := range must(segment.ListFiles(x.fs, x.dir)) {
		if strings.HasSuffix(n, ".deleted") {
			t.Errorf("%s is left, want it removed", n)
		}
	}
}

// The high watermark stays between the log start and end offsets (P2).
func TestPositionsStayInOrder(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for range 5 {
		x.append(exactly(100, ts0))
	}
	check := func(start, hw int64) {
		t.Helper()
		v := x.log.View()
		defer v.Release()
		if v.LogStartOffset != start || v.HighWatermark != hw || v.LastStableOffset != hw {
			t.Errorf("log start %d, last stable %d, high watermark %d; want %d and %d", v.LogStartOffset,
				v.LastStableOffset, v.HighWatermark, start, hw)
		}
	}
	x.log.SetHighWatermark(9)
	check(0, 5)
	x.log.SetHighWatermark(3)
	check(0, 3)
	var out *OffsetOutOfRangeError
	if err := x.log.AdvanceLogStart(4, "test"); !errors.As(err, &out) || out.Requested != 4 {
		t.Errorf("%v", err)
	}
	check(0, 3)
	if err := x.log.AdvanceLogStart(2, "test"); err != nil {
		t.Error(err)
	}
	x.log.SetHighWatermark(1)
	check(2, 2)
}

// A record from the year 3000 blocks retention and is reported.
// LogAppendTime topics ignore client timestamps, and records without one use the file's modification time.
func TestRetentionUsesRecordTimestamps(t *testing.T) {
	t.Parallel()
	far := time.Date(3000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
	for _, c := range []struct {
		name    string
		cfg     Config
		stamp   int64
		went    int
		message int
	}{
		{"create time", Config{TimestampAfterMaxMs: 1 << 60}, far, 10, 1},
		{"log append time", Config{LogAppendTime: true}, far, 21, 0},
		{"no timestamp", Config{}, -1, 21, 0},
	} {
		c.cfg.SegmentBytes, c.cfg.RetentionMs = 100, 2000
		x := newTester(t, c.cfg).open()
		for i := range 21 {
			stamp := ts0
			if i == 10 || c.stamp < 0 {
				stamp = c.stamp
			}
			x.append(exactly(100, stamp))
		}
		c.cfg.TimestampAfterMaxMs = 3600000
		x.log.SetConfig(c.cfg)
		if n := must(x.log.Retain(x.now.Add(2 * time.Second))); n != 0 {
			t.Errorf("%s: %d segments were deleted at their age, want 0", c.name, n)
		}
		if n := must(x.log.Retain(x.now.Add(2001 * time.Millisecond))); n != c.went {
			t.Errorf("%s: %d segments were deleted, want %d", c.name, n, c.went)
		}
		if n := x.count(EventHeldByFuture); n != c.message {
			t.Errorf("%s: reported %d times, want %v", c.name, n, c.message)
		}
	}
}

// If the disk is too full to roll, retention deletes the sealed segments first and the active one later.
func TestRetentionFreesSpaceOnAFullDisk(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 100, RetentionMs: 1000})
	fault := vfs.NewFault(x.mem)
	x.fs = fault
	x.open()
	for range 4 {
		x.append(exactly(100, ts0))
	}
	fault.Add(vfs.Rule{Kind: vfs.OpCreate, Count: -1})
	later := x.now.Add(time.Hour)
	if n := must(x.log.Retain(later)); n != 3 || x.log.SegmentCount() != 1 {
		t.Errorf("%d segments were deleted, %d are left; want 3 and 1", n, x.log.SegmentCount())
	}
	if _, err := x.log.Retain(later); !IsFull(err) || x.log.Err() != nil {
		t.Errorf("the last one on a full disk: %v, %v", err, x.log.Err())
	}
	fault.Clear()
	if n := must(x.log.Retain(later)); n != 1 {
		t.Errorf("with free space %d segments were deleted, want 1", n)
	}
	if info := x.append(batch(1, 90, ts0)); info.BaseOffset != 4 {
		t.Errorf("next append at %d, want 4", info.BaseOffset)
	}
}

func TestAFutureTimestampInTheFirstSegmentIsReportedOnce(t *testing.T) {
	c := DefaultConfig()
	x := newTester(t, c).open()
	x.append(batch(1, 100, ts0))
	clockSetBack := x.now.Add(-2 * time.Hour)
	for range 2 {
		expect(t, "the number of deleted segments", must(x.log.Retain(clockSetBack)), 0)
	}
	expect(t, "the number of EventHeldByFuture", x.count(EventHeldByFuture), 1)
}

func TestADamagedHeaderDoesNotMakeASegmentExpireEarly(t *testing.T) {
	t.Parallel()
	const size = 200
	x := newTester(t, Config{SegmentBytes: 3 * size, RetentionMs: 1000, TimestampBeforeMaxMs: 1 << 60})
	x.now = time.UnixMilli(5100)
	x.open()
	for _, timestamp := range []int64{10, 20, 5000, 5050} {
		x.append(exactly(size, timestamp))
	}
	x.close().flip(0, size+8, 0x80) // the length of the second batch
	for range 2 {                   // the first start saves incomplete indexes
		x.open(clean, recoverFrom(4)).log.SetHighWatermark(4)
		if n := must(x.log.Retain(x.now)); n != 0 {
			t.Fatalf("%d segments were deleted 100 ms after their last record, want 0", n)
		}
		v := x.log.View()
		if got := v.Segments()[0].LargestTimestamp; got < 5000 {
			t.Errorf("the retention of a tiered topic would use the timestamp %d", got)
		}
		v.Release()
		x.close()
	}
	x.open(clean, recoverFrom(4)).log.SetHighWatermark(4)
	if n := must(x.log.Retain(time.UnixMilli(7000))); n != 2 {
		t.Errorf("%d segments were deleted after all records had expired, want 2", n)
	}
}

// freeingFS calls onFree when a real file system would free the blocks of the file at path, which is when the file has
// neither a name nor a descriptor.
type freeingFS struct {
	vfs.FS
	path       string
	references int
	onFree     func()
}

func (f *freeingFS) release() {
	f.references--
	if f.references == 0 {
		f.onFree()
	}
}

func (f *freeingFS) Remove(name string) error {
	if name == f.path {
		defer f.release()
	}
	return f.FS.Remove(name)
}

func (f *freeingFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || name != f.path {
		return file, err
	}
	f.references++
	return freeingFile{file, f}, nil
}

type freeingFile struct {
	vfs.File
	fs *freeingFS
}

func (f freeingFile) Close() error {
	defer f.fs.release()
	return f.File.Close()
}

func TestAppendsDoNotWaitWhileADeletedSegmentIsFreed(t *testing.T) {
	t.Parallel()
	for _, name := range []string{segment.LogName(0), segment.IndexName(0), segment.TimeIndexName(0)} {
		t.Run(name, func(t *testing.T) { expectFreedOutsideTheLock(t, name) })
	}
}

// expectFreedOutsideTheLock deletes the first segment of a log, and checks when its file with this name is freed.
func expectFreedOutsideTheLock(t *testing.T, name string) {
	x := newTester(t, Config{SegmentBytes: 100, RetentionBytes: -1, RetentionMs: -1}) // a segment per batch
	freed := false
	x.fs = &freeingFS{FS: x.fs, path: filepath.Join(x.dir, name+segment.DeletedSuffix), references: 1,
		onFree: func() {
			freed = true
			if !x.log.mu.tryBorrow() {
				t.Error("the file was freed under the lock that appends need, want it freed outside")
				return
			}
			x.log.mu.Unlock()
		}}
	x.open()
	x.append(batch(1, 10, ts0))
	x.append(batch(1, 10, ts0))
	x.log.SetHighWatermark(2)
	if err := x.log.AdvanceLogStart(1, "test"); err != nil {
		t.Fatal(err)
	}
	must(x.log.Retain(x.now))
	must(x.log.Retain(x.now.Add(time.Hour)))
	if !freed {
		t.Error("the deleted segment still has a name or a descriptor, want it freed after file.delete.delay.ms")
	}
}

func TestAnIdleMirrorDeletesItsActiveSegmentOnceTheSourceHasDeletedAllRecords(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{RetentionMs: -1, FollowsLogStart: true}).open()
	x.append(batch(2, 100, ts0))
	x.log.SetHighWatermark(2)
	for start, want := range []int{0, 0, 1} {
		if err := x.log.AdvanceLogStart(int64(start), "the source's log start"); err != nil {
			t.Fatal(err)
		}
		expect(t, fmt.Sprint("the deleted segments at the log start offset ", start), must(x.log.Retain(x.now)), want)
	}
}
