package log

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// An append's flush syncs a new segment's directory entry even while an earlier, slower flush is still in progress.
func TestFlushSyncsDirectoryDuringAnotherFlush(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{FlushMessages: 3, SegmentBytes: 250})
	f := x.onFault()
	x.open(recoverFrom(0))
	x.append(exactly(100, ts0))
	if err := x.log.Flush(); err != nil {
		t.Fatal(err)
	}
	x.append(exactly(100, ts0))
	x.append(exactly(100, ts0)) // rolls a segment
	began, goOn := make(chan struct{}), make(chan struct{})
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: segment.LogName(0), Before: func() { close(began); <-goOn }})
	done := make(chan error)
	go func() { done <- x.log.Flush() }()
	<-began
	x.append(exactly(100, ts0)) // the third message triggers a flush
	if got := x.log.RecoveryPoint(); got != 4 {
		t.Errorf("recovery point %d, want 4", got)
	}
	if got := x.fork(vfs.LoseUnsynced, 0).open(recoverFrom(0)).leo(); got != 4 {
		t.Errorf("the log ends at %d after a loss of power, flushed were 4 records; want 4", got)
	}
	close(goOn)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// Open flushes a killed process's unsynced data if flush.messages requires it, because a follower's fetch offset
// acknowledges that data.
func TestUnsyncedTailIsFlushedAtOpen(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(recoverFrom(0))
	x.append(exactly(100, ts0))
	x.append(exactly(100, ts0))
	x.cfg.FlushMessages = 1
	x.open(recoverFrom(0)) // the previous instance's data is still unsynced
	if got := x.leo(); got != 2 {
		t.Fatalf("the log ends at %d, want 2", got)
	}
	if got := x.fork(vfs.LoseUnsynced, 0).open(recoverFrom(0)).leo(); got != 2 {
		t.Errorf("the log ended at 2, and after a loss of power at %d; want 2", got)
	}
}

// A crash does not resurrect the producer snapshot of truncated records, which would be applied to the records that
// replaced them.
func TestTruncatedSnapshotDoesNotReappear(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(recoverFrom(0))
	for i := range int32(4) {
		x.append(idempotent(1, 0, i, 1, false))
	}
	x.close().open(clean) // leaves a snapshot at 4
	if !x.exists(segment.SnapshotName(4)) {
		t.Fatal("no snapshot at the end")
	}
	if err := x.log.TruncateTo(2, "test"); err != nil {
		t.Fatal(err)
	}
	for seed := range uint64(20) {
		y := x.fork(vfs.LoseSome, seed)
		if y.exists(segment.SnapshotName(4)) {
			t.Fatalf("seed %d: the snapshot of the truncated records is back", seed)
		}
	}
}

// If recovery truncates below the recovery point, the lower point is checkpointed before the next append. Otherwise new
// records would count as flushed.
func TestLoweredRecoveryPointIsSavedBeforeAnAppend(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(recoverFrom(0))
	for range 4 {
		x.append(exactly(100, ts0))
	}
	x.close()
	data := x.file(segment.LogName(0))
	data[250] ^= 1
	x.put(segment.LogName(0), data)
	saved := int64(4)
	x.open(recoverFrom(4), func(o *Options) {
		o.SavePositions = func() error { saved = x.log.RecoveryPoint(); return nil }
	})
	if got := x.append(exactly(100, ts0)); got.BaseOffset != 2 || saved > 2 {
		t.Errorf("append at %d with %d on record as synced", got.BaseOffset, saved)
	}
}

func TestRecoveryKeepsACopyOfDamagedFlushedData(t *testing.T) {
	t.Parallel()
	for recoveryPoint, copies := range map[int64]int{4: 1, 2: 0} {
		x := newTester(t, Config{}).open(recoverFrom(0))
		for range 4 {
			x.append(exactly(100, ts0))
		}
		x.close()
		data := x.file(segment.LogName(0))
		data[250] ^= 1
		x.put(segment.LogName(0), data)
		x.open(recoverFrom(recoveryPoint)).close()
		x.open()
		entries, err := x.log.o.FS.ReadDir(x.dir)
		for _, e := range entries {
			if strings.Contains(e.Name(), ".corrupt-") && bytes.Equal(x.file(e.Name()), data) {
				copies--
			}
		}
		if err != nil || copies != 0 {
			t.Errorf("recovery point %d: %d copies are missing: %v", recoveryPoint, copies, err)
		}
	}
}

// A truncation below the log start offset is checkpointed before the next append. Otherwise a restart would discard the
// whole log.
func TestLoweredLogStartIsSaved(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(recoverFrom(0))
	for range 6 {
		x.append(exactly(100, ts0))
	}
	x.crash(vfs.LoseNothing, 0)
	saved := int64(5)
	x.open(recoverFrom(0), startAt(5), func(o *Options) {
		o.SavePositions = func() error {
			var ok bool
			if saved, ok = x.log.LogStartToSave(); !ok {
				saved = 0
			}
			return nil
		}
	})
	if err := x.log.TruncateTo(3, "test"); err != nil {
		t.Fatal(err)
	}
	x.append(exactly(100, ts0))
	if saved > 3 {
		t.Errorf("the log goes on at 3, but its start is on record as %d", saved)
	}
}

// A roll that fails on a full disk leaves no empty segment file, which after a restart would shadow later appends to
// the previous segment.
func TestFailedRollLeavesNoFile(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 500, Preallocate: true})
	f := x.onFault()
	x.open()
	x.append(exactly(300, ts0))
	f.Add(vfs.Rule{Kind: vfs.OpTruncate, Name: segment.LogName(1)})
	if _, err := x.try(exactly(400, ts0), 0, AppendOptions{}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("%v", err)
	}
	x.append(exactly(100, ts0))
	x.append(exactly(400, ts0))
	x.close().open(clean)
	v := x.log.View()
	defer v.Release()
	d, err := v.Read(1, 2, 1000, true)
	if err != nil || d.Length != 100 {
		t.Errorf("offset 1: %d bytes, %v", d.Length, err)
	}
}

// A follower append that fails at a roll keeps the earlier batches and drops the epochs of the later ones.
func TestFailedAppendLeavesNoEpochAboveTheEnd(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 250})
	f := x.onFault()
	x.open()
	var raw []byte
	for i := range int64(3) {
		b := exactly(100, ts0)
		b.SetBaseOffset(i)
		b.SetPartitionLeaderEpoch(int32(i))
		raw = append(raw, b...)
	}
	f.Add(vfs.Rule{Kind: vfs.OpOpen, Name: segment.LogName(2)})
	f.Add(vfs.Rule{Kind: vfs.OpCreate, Name: segment.LogName(2)})
	if _, err := x.log.AppendAsFollower(raw, 9); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("%v", err)
	}
	// The third batch's epoch starts at the log end offset, so it may remain as an empty epoch.
	b := exactly(100, ts0)
	b.SetBaseOffset(7)
	b.SetPartitionLeaderEpoch(8)
	f.Add(vfs.Rule{Kind: vfs.OpOpen, Name: segment.LogName(2)})
	f.Add(vfs.Rule{Kind: vfs.OpCreate, Name: segment.LogName(2)})
	if _, err := x.log.AppendAsFollower(b, 9); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("%v", err)
	}
	x.log.SetHighWatermark(2)
	v := x.log.View()
	defer v.Release()
	if last, _ := v.Epochs.Latest(); v.EndOffset != 2 || last.StartOffset > 2 {
		t.Errorf("the log ends at %d, its epochs are %s", v.EndOffset, v.Epochs)
	}
}

// Shutdown writes no clean shutdown marker while a log that failed to open still needs recovery.
func TestNoCleanMarkerOverAnUnrecoveredLog(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d").start()
	b.create("t", 0, Config{})
	b.create("u", 0, Config{})
	b.produce("t", 0, 3)
	b.kill(vfs.LoseNothing)
	f := vfs.NewFault(b.mem)
	b.fs = f
	f.Add(vfs.Rule{Kind: vfs.OpOpen, Name: "t-0/" + segment.LogName(0)})
	d, err := OpenDirs(b.options())
	if err != nil {
		t.Fatal(err)
	}
	b.dirs = d
	failed, err := d.Load(context.Background(), keepAll)
	if err != nil || len(failed) != 1 {
		t.Fatal(failed, err)
	}
	b.stop()
	if _, err := b.fs.Stat("/d/" + CleanShutdownName); !isNotExist(err) {
		t.Errorf("there is a marker: %v", err)
	}
	b.start().stop()
	if _, err := b.fs.Stat("/d/" + CleanShutdownName); err != nil {
		t.Errorf("all is recovered, and there is no marker: %v", err)
	}
	// A log that is opened later by the same process counts as recovered.
	b.start().kill(vfs.LoseNothing)
	f = vfs.NewFault(b.mem)
	b.fs = f
	f.Add(vfs.Rule{Kind: vfs.OpOpen, Name: "t-0/" + segment.LogName(0)})
	b.dirs, err = OpenDirs(b.options())
	if err != nil {
		t.Fatal(err)
	}
	if failed, err = b.dirs.Load(context.Background(), keepAll); err != nil || len(failed) != 1 {
		t.Fatal(failed, err)
	}
	b.create("t", 0, Config{})
	b.stop()
	if _, err := b.fs.Stat("/d/" + CleanShutdownName); err != nil {
		t.Errorf("no marker: %v", err)
	}
}

// Deleted partitions are dropped by the next checkpoint write instead of causing one each. Unopened logs keep their
// entries.
func TestDeletedPartitionsLeaveTheCheckpointsTogether(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d").start()
	for p := range int32(20) {
		b.create("t", p, Config{})
		b.produce("t", p, 1)
	}
	b.create("kept", 0, Config{})
	if err := errors.Join(b.dirs.CheckpointPositions(), b.dirs.CheckpointHighWatermarks()); err != nil {
		t.Fatal(err)
	}
	b.stop()
	f := vfs.NewFault(b.mem)
	b.fs = f
	f.Add(vfs.Rule{Kind: vfs.OpOpen, Name: "t-19/" + segment.LogName(0)})
	d, err := OpenDirs(b.options())
	if err != nil {
		t.Fatal(err)
	}
	b.dirs = d
	if failed, err := d.Load(context.Background(), keepAll); err != nil || len(failed) != 1 {
		t.Fatal(failed, err)
	}
	f.Trace()
	for p := range int32(19) {
		if err := d.Delete(kafka.TopicPartition{Topic: "t", Partition: p}, Delete); err != nil {
			t.Fatal(err)
		}
	}
	if n := f.Changes(); n != 2*19 {
		t.Errorf("%d operations for 19 partitions: %v, want %v", n, f.Operations(), 2*19)
	}
	if err := d.CheckpointPositions(); err != nil {
		t.Fatal(err)
	}
	m, err := ParseCheckpoint([]byte(b.file("/d/" + RecoveryPointCheckpoint)))
	if _, unopened := m[kafka.TopicPartition{Topic: "t", Partition: 19}]; err != nil || len(m) != 2 || !unopened {
		t.Errorf("%v %v", m, err)
	}
	b.stop()
}

// The transaction index of a sealed segment below the recovery point survives a crash, whether it was flushed before or
// during the roll. Recovery skips that segment, so a partial index would expose aborted data.
func TestTransactionIndexIsSyncedWithItsSegment(t *testing.T) {
	t.Parallel()
	for name, flush := range map[string]func(t *testing.T, x *tester, f *vfs.Fault, roll func()){
		"before": func(t *testing.T, x *tester, _ *vfs.Fault, roll func()) {
			if err := x.log.Flush(); err != nil {
				t.Fatal(err)
			}
			roll()
		},
		"while": func(t *testing.T, x *tester, f *vfs.Fault, roll func()) {
			began, goOn := make(chan struct{}), make(chan struct{})
			f.Add(vfs.Rule{Kind: vfs.OpSync, Name: segment.LogName(0), Before: func() { close(began); <-goOn }})
			done := make(chan error)
			go func() { done <- x.log.Flush() }()
			<-began
			roll()
			close(goOn)
			if err := errors.Join(<-done, x.log.Flush()); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newTester(t, Config{})
			f := x.onFault()
			x.open(recoverFrom(0))
			for i := range int64(6) {
				x.append(idempotent(1+i, 0, 0, 2, true))
				x.end(marker(1+i, 0, false, 0))
			}
			x.log.SetHighWatermark(18)
			flush(t, x, f, func() {
				x.log.SetConfig(Config{SegmentBytes: 300})
				x.append(exactly(200, ts0))
			})
			for seed := range uint64(40) {
				y := x.fork(vfs.LoseSome, seed).open(recoverFrom(x.log.RecoveryPoint()))
				v := y.log.View()
				if got := v.AbortedTxns(0, 18); len(got) != 6 {
					t.Fatalf("seed %d: %d aborted transactions, there were 6; want 6", seed, len(got))
				}
				v.Release()
			}
		})
	}
}

// A directory in which a log could not be closed cleanly gets no marker.
func TestNoCleanMarkerAfterAFailedClose(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d")
	f := vfs.NewFault(b.mem)
	b.fs = f
	b.start()
	b.create("t", 0, Config{})
	b.create("u", 0, Config{})
	b.produce("t", 0, 3)
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/" + segment.LogName(0), Err: syscall.EIO})
	if err := b.dirs.Close(context.Background(), 42); !errors.Is(err, syscall.EIO) {
		t.Errorf("%v", err)
	}
	if _, err := b.fs.Stat("/d/" + CleanShutdownName); !isNotExist(err) {
		t.Errorf("there is a marker: %v", err)
	}
}

// The log start offset stays checkpointed while retention deletes segments, since a crash could restore their files.
func TestLogStartStaysCheckpointedDuringDeletion(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d")
	f := vfs.NewFault(b.mem)
	b.fs = f
	b.start()
	l := b.create("t", 0, Config{SegmentBytes: 350, RetentionMs: -1})
	b.produce("t", 0, 12)
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	v := l.View()
	border := v.list.segs[2].base
	v.Release()
	if err := l.AdvanceLogStart(border, "DeleteRecords"); err != nil {
		t.Fatal(err)
	}
	var images []*vfs.Mem
	f.Add(vfs.Rule{Kind: vfs.OpRename, Name: "/t-0/", Count: -1, Before: func() {
		if err := b.dirs.CheckpointPositions(); err != nil {
			t.Error(err)
		}
		images = append(images, b.mem.CrashClone(vfs.LoseUnsynced, 0))
	}})
	if n := must(l.Retain(b.now)); n != 2 {
		t.Fatalf("%d segments were deleted, want 2", n)
	}
	f.Clear()
	if len(images) < 4 {
		t.Fatalf("only %d images", len(images))
	}
	b.stop()
	for i, image := range images {
		y := newBroker(t, "/d")
		y.mem, y.fs = image, image
		y.start()
		l, _ := y.dirs.Log("t", 0)
		if v := l.View(); v.LogStartOffset != border {
			t.Errorf("image %d: the log starts at %d, %d was acknowledged; want %v",
				i, v.LogStartOffset, border, border)
		}
		y.stop()
	}
}

// The log start offset is checkpointed before the recovery point that it raised, since the data below it may be
// unflushed.
func TestLogStartIsCheckpointedBeforeTheRecoveryPoint(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d")
	f := vfs.NewFault(b.mem)
	b.fs = f
	b.start()
	l := b.create("t", 0, Config{})
	b.produce("t", 0, 12) // not flushed
	point := l.RecoveryPoint()
	if point >= 7 {
		t.Fatalf("recovery point %d", point)
	}
	read := func(m *vfs.Mem, name string) int64 {
		data, err := vfs.ReadFile(m, "/d/"+name)
		if err != nil {
			return -1
		}
		return must(ParseCheckpoint(data))[kafka.TopicPartition{Topic: "t", Partition: 0}]
	}
	operations := 0
	f.Add(vfs.Rule{Kind: vfs.OpAny, Count: -1, Before: func() {
		operations++
		for _, loss := range []vfs.Loss{vfs.LoseNothing, vfs.LoseUnsynced} {
			image := b.mem.CrashClone(loss, 0)
			if point, start := read(image, RecoveryPointCheckpoint), read(image, LogStartCheckpoint); point >= 7 &&
				start < 7 {
				t.Errorf("at operation %d the recovery point on record is %d, the log start %d", operations, point,
					start)
			}
		}
	}})
	if err := l.AdvanceLogStart(7, "DeleteRecords"); err != nil {
		t.Fatal(err)
	}
	f.Clear()
	if l.RecoveryPoint() < 7 || operations < 6 || read(b.mem, RecoveryPointCheckpoint) != 7 ||
		read(b.mem, LogStartCheckpoint) != 7 {
		t.Errorf("recovery point %d, on record %d, log start on record %d, after %d operations", l.RecoveryPoint(),
			read(b.mem, RecoveryPointCheckpoint), read(b.mem, LogStartCheckpoint), operations)
	}
	b.stop()
}

// A killed process's unsynced truncation is synced before the next append, so power loss cannot resurrect the truncated
// batch.
func TestUnsyncedTruncationIsSyncedBeforeAnAppend(t *testing.T) {
	t.Parallel()
	cuts := 0
	for n, more := 0, true; more; n++ {
		for seed := range uint64(12) {
			x := newTester(t, Config{})
			f := x.onFault()
			x.open().append(batch(100, 4096, ts0))
			dead := x.append(idempotent(666, 0, 0, 10, false))
			if err := x.log.Flush(); err != nil {
				t.Fatal(err)
			}
			f.Add(vfs.Rule{Kind: vfs.OpAny, Skip: n, Count: -1, Err: syscall.EIO}) // simulates the kill
			more = x.log.TruncateTo(100, "test") != nil
			f.Clear()
			x.fs = x.mem // the page cache survives for the next process
			x.open(recoverFrom(100))
			if x.leo() > dead.BaseOffset {
				continue // the truncation had not started
			}
			cuts++
			x.append(batch(1, 100, ts0))
			for _, loss := range []vfs.Loss{vfs.LoseSome, vfs.LoseUnsynced} {
				y := x.fork(loss, seed).open(recoverFrom(100))
				v := y.log.View()
				for _, b := range readAll(t, v) {
					if b.ProducerID() == 666 {
						t.Errorf("killed at operation %d, seed %d: the dead batch is back at %d", n, seed,
							b.BaseOffset())
					}
				}
				v.Release()
			}
		}
	}
	if cuts == 0 {
		t.Error("nothing was cut")
	}
}
