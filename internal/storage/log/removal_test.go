package log

import (
	"errors"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

func (x *tester) removal() Removal {
	v := x.log.View()
	defer v.Release()
	return v.Removal
}

// compactedTester returns a compacted log in which each put starts a segment, and tombstones expire after a second.
func compactedTester(t *testing.T) *tester {
	c := DefaultConfig()
	c.Cleanup, c.SegmentMs, c.DeleteRetentionMs = CleanupCompact, 1, 1000
	return newTester(t, c).open()
}

// write appends a batch with a later timestamp than all before it.
func (x *tester) write(o record.BuilderOptions, records ...kv) {
	x.t.Helper()
	x.now = x.now.Add(2 * time.Second)
	x.append(keyed(x.now.UnixMilli(), o, records...))
}

// passes appends a record and compacts, n times.
func (x *tester) passes(n int) {
	x.t.Helper()
	for range n {
		x.write(record.BuilderOptions{}, kv{"filler", "x"})
		if err := x.log.Flush(); err != nil {
			x.t.Fatal(err)
		}
		x.mustPass()
	}
}

func TestNoCrashLeavesARemovedTombstoneUnrecorded(t *testing.T) {
	t.Parallel()
	x := compactedTester(t).close()
	fault := vfs.NewFault(x.mem)
	x.fs = fault
	x.open(clean).write(record.BuilderOptions{}, kv{"kept", "v"}, kv{"k", "-"})
	if x.passes(1); x.removal() != (Removal{}) {
		t.Fatalf("after setting the delete horizon: %+v", x.removal())
	}
	var images []*tester
	fault.Watch(func(vfs.Operation) *vfs.Failure {
		images = append(images, x.fork(vfs.LoseUnsynced, 0), x.fork(vfs.LoseNothing, 0))
		return nil
	})
	x.passes(1)
	removed := 0
	for _, y := range images {
		if y.open(); y.batchAt(0).Count() == 1 {
			if removed++; y.removal() != x.removal() || y.removal().End != 2 {
				t.Fatalf("the tombstone is gone, but the removal is %+v", y.removal())
			}
		}
	}
	if removed == 0 {
		t.Error("no crash image lacks the tombstone")
	}
}

func TestAnUnknownRemovalIsAssumedFromTheCheckpoints(t *testing.T) {
	t.Parallel()
	x := compactedTester(t)
	x.passes(5)
	check := func(when string, cleanedTo, want int64) {
		t.Helper()
		x.open(clean, func(o *Options) { o.CleanedTo, o.HighWatermark = cleanedTo, 4 })
		if got := x.removal().End; got != want {
			t.Errorf("%s: removal up to %d, want %d", when, got, want)
		}
		x.close()
	}
	x.close()
	check("compacted without removals", 3, 0)
	x.put(removalName, []byte("garbage"))
	check("corrupt file", 3, 4)
	x.remove(removalName)
	check("compacted by Kafka", 3, 3)
	check("checkpoint out of range", 100, 5)
}

func TestWhatCompactionReliedOnIsKnownWithoutTheCleanerCheckpoint(t *testing.T) {
	t.Parallel()
	x := compactedTester(t)
	x.passes(5)
	x.close()
	check := func(when string, want bool) {
		t.Helper()
		x.open(clean, func(o *Options) { o.CleanedTo, o.HighWatermark = -1, 5 })
		if got := x.log.CompactionReliedOn(3); got != want {
			t.Errorf("%s: compaction relied on offset 3: %t, want %t", when, got, want)
		}
		if got := x.removal().End; got != 0 {
			t.Errorf("%s: removal up to %d, want none", when, got)
		}
		x.close()
	}
	check("after a restart", true)
}

func TestAnInheritedCompactionConcernsOnlyTruncationsOfCommittedRecords(t *testing.T) {
	t.Parallel()
	x := compactedTester(t)
	x.write(record.BuilderOptions{}, kv{"k", "a"})
	x.write(record.BuilderOptions{Producer: producerOptions(1, 0), Transactional: true}, kv{"k", "open"})
	x.write(record.BuilderOptions{}, kv{"k", "uncommitted"})
	x.log.SetHighWatermark(2)
	// The lower offset of a later source must not replace the first.
	if err := errors.Join(x.log.InheritCompaction(100), x.log.InheritCompaction(1)); err != nil {
		t.Fatal(err)
	}
	for offset, want := range map[int64]bool{1: true, 2: false} {
		if got := x.log.CompactionReliedOn(offset); got != want {
			t.Errorf("compaction relied on the records from offset %d on: %t, want %t", offset, got, want)
		}
	}
}

// A replica that leads, or follows another leader, before its copy is complete no longer has that copy.
func TestAnIncompleteCopyLosesItsRemovalWithOtherRecords(t *testing.T) {
	t.Parallel()
	source := Removal{End: 100, ID: 7}
	for name, other := range map[string]func(*tester) error{
		"leader":   func(x *tester) error { x.passes(1); return nil },
		"follower": func(x *tester) error { return x.log.ContinueCopy(Removal{}) },
	} {
		x := compactedTester(t)
		if err := x.log.RestartCopy(source, 0, "test"); err != nil {
			t.Fatal(err)
		}
		must(x.log.AppendAsFollower(batch(3, 100, ts0), 0))
		if err := other(x); err != nil {
			t.Fatal(err)
		}
		v := x.crash(vfs.LoseNothing, 0).open().log.View()
		if v.Removal.End != 3 || !v.Missed(source) {
			t.Errorf("%s: %+v", name, v.Removal)
		}
		v.Release()
	}
}

func TestASnapshotDoesNotReopenATransactionWhoseMarkerWasRemoved(t *testing.T) {
	t.Parallel()
	x := compactedTester(t)
	x.write(record.BuilderOptions{Producer: producerOptions(7, 0), Transactional: true}, kv{"k", "aborted"})
	x.write(record.BuilderOptions{}, kv{"other", "v"})
	open := x.file(segment.SnapshotName(1))
	x.end(marker(7, 0, false, 0))
	x.passes(1)
	x.now = x.now.Add(48 * time.Hour)
	x.log.ExpireProducers()
	if x.passes(4); x.removal().End != 3 {
		t.Fatalf("the marker was not removed: %q", x.batches())
	}
	// Only the snapshot with the open transaction is left, as when its segment is too large to be merged.
	x.close()
	for _, offset := range must(x.log.snapshotOffsets()) {
		x.remove(segment.SnapshotName(offset))
	}
	x.put(segment.SnapshotName(1), open)
	v := x.open(clean, func(o *Options) { o.HighWatermark = 100 }).log.View()
	defer v.Release()
	if v.LastStableOffset != v.EndOffset {
		t.Errorf("last stable offset %d, log end offset %d; want %v", v.LastStableOffset, v.EndOffset, v.EndOffset)
	}
}
