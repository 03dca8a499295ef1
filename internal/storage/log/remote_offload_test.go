package log

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// newTieredReplica returns a tiered log with one batch of 3 records in each of the leader epochs 1, 2 and 3, each in a
// segment of its own and from a producer of its own.
func newTieredReplica(t *testing.T) *tester {
	c := DefaultConfig()
	c.Tiered = true
	c.SegmentBytes = int32(len(idempotent(0, 0, 0, 3, false)))
	x := newTester(t, c).open()
	for epoch := int32(1); epoch <= 3; epoch++ {
		_, err := x.try(idempotent(int64(epoch), 0, 0, 3, false), epoch, AppendOptions{})
		succeed(t, err)
	}
	return x
}

func (x *tester) offload(t *testing.T, end int64) *tester {
	t.Helper()
	v := x.log.View()
	defer v.Release()
	succeed(t, x.log.Offload(v, end, Delete))
	return x
}

func epochsOf(t *testing.T, entries ...leaderepoch.Entry) leaderepoch.Cache {
	t.Helper()
	c, err := leaderepoch.New(entries...)
	succeed(t, err)
	return c
}

func TestOffloadRemovesOnlyWholeCommittedSegments(t *testing.T) {
	for _, c := range []struct{ end, highWatermark, wantLocalStart int64 }{
		{2, 9, 0}, {3, 9, 3}, {9, 9, 6}, {9, 5, 3},
	} {
		x := newTieredReplica(t)
		x.log.SetHighWatermark(c.highWatermark)
		v := x.offload(t, c.end).viewUntilEnd(t)
		expect(t, fmt.Sprintf("the local start for %+v", c), v.LocalLogStartOffset, c.wantLocalStart)
		expect(t, fmt.Sprintf("the log start offset for %+v", c), v.LogStartOffset, 0)
		expect(t, fmt.Sprintf("UsesRemote for %+v", c), v.UsesRemote(), c.wantLocalStart > 0)
	}
}

func TestOffloadKeepsTheProducersOfRemovedSegmentsWithoutASnapshot(t *testing.T) {
	x := newTieredReplica(t).commit()
	x.remove(segment.SnapshotName(6))
	x.offload(t, 6).open(recoverFrom(9))
	expect(t, "the number of producers after a restart", x.log.ProducerCount(), 3)
}

func TestOffloadOnAFullDiskWaitsUntilItCanSaveTheProducers(t *testing.T) {
	x := newTieredReplica(t).commit().offload(t, 3).close()
	disk := vfs.NewFault(x.fs)
	x.fs = disk
	x.open(clean).commit().remove(segment.SnapshotName(6))
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Count: 1, Err: syscall.ENOSPC})
	err := x.log.Offload(x.viewUntilEnd(t), 6, Delete)
	expectCause(t, "the error", err, syscall.ENOSPC)
	expect(t, "the local start while the disk is full", x.viewUntilEnd(t).LocalLogStartOffset, 3)

	x.offload(t, 6)
	expect(t, "the local start once there is space", x.viewUntilEnd(t).LocalLogStartOffset, 6)
}

func TestATieredLogWithoutItsMarkerStillStartsInTheRemoteTier(t *testing.T) {
	x := newTieredReplica(t).offload(t, 6).close()
	expect(t, "PresumesRemote with the marker", x.open(clean).viewUntilEnd(t).PresumesRemote(), false)
	x.close().remove(remoteMarker)
	v := x.open(clean).viewUntilEnd(t)
	expect(t, "PresumesRemote", v.PresumesRemote(), true)
	expect(t, "the log start offset", v.LogStartOffset, 0)

	succeed(t, x.log.DropRemote("test"))
	v = x.viewUntilEnd(t)
	expect(t, "UsesRemote after DropRemote", v.UsesRemote(), false)
	expect(t, "the log start offset after DropRemote", v.LogStartOffset, 6)
}

func TestLostEpochsOfRemoteRecordsAreTakenFromTheSameHistoryOnly(t *testing.T) {
	at := func(epoch int32, offset int64) leaderepoch.Entry {
		return leaderepoch.Entry{Epoch: epoch, StartOffset: offset}
	}
	all, local := epochsOf(t, at(1, 0), at(2, 3), at(3, 6)), epochsOf(t, at(3, 6))
	for name, c := range map[string]struct {
		remote Remote
		want   leaderepoch.Cache
	}{
		"overlaps the local log":          {Remote{0, 9, all}, all},
		"ends where the local log starts": {Remote{0, 6, all.TruncateFromEnd(6)}, all},
		"has only a later epoch":          {Remote{0, 6, epochsOf(t, at(4, 0))}, local},
	} {
		x := newTieredReplica(t).offload(t, 6).close()
		x.remove(leaderepoch.CheckpointName)
		expect(t, "EpochsVerified after Open", x.open(clean).viewUntilEnd(t).EpochsVerified(), false)
		succeed(t, x.log.RebuildEpochs(c.remote))
		v := x.viewUntilEnd(t)
		expect(t, "the cache if the remote log "+name, v.Epochs.String(), c.want.String())
		expect(t, "EpochsVerified if the remote log "+name, v.EpochsVerified(), c.want.Len() > 1)
		saved := string(x.file(leaderepoch.CheckpointName))
		expect(t, "the checkpoint if the remote log "+name, saved, string(leaderepoch.Format(c.want)))
	}
}

func TestOnlyAdoptRemoteOfTheSameHistoryRaisesTheLogStart(t *testing.T) {
	x := newTieredReplica(t)
	same := Remote{Start: 3, End: 6, Epochs: x.viewUntilEnd(t).Epochs.Range(3, 6)}
	other := Remote{Start: 3, End: 6, Epochs: epochsOf(t, leaderepoch.Entry{Epoch: 7, StartOffset: 3})}
	succeed(t, x.log.RebuildEpochs(same))
	succeed(t, x.log.AdoptRemote(other))
	expect(t, "the log start offset", x.viewUntilEnd(t).LogStartOffset, 0)
	succeed(t, x.log.AdoptRemote(same))
	expect(t, "the log start offset after AdoptRemote", x.viewUntilEnd(t).LogStartOffset, 3)
}

func TestLocalRetentionEndsAtTheFirstSegmentWithinTheLimits(t *testing.T) {
	segmentBytes := int64(len(idempotent(0, 0, 0, 3, false)))
	now := time.UnixMilli(ts0 + 2 + 100) // all segments are 100 ms old
	for _, c := range []struct{ ms, bytes, highWatermark, want int64 }{
		{-1, -1, 9, 0},
		{100, -1, 9, 0},
		{99, -1, 9, 9},
		{99, -1, 8, 6}, // an active segment with uncommitted records is not rolled
		{-1, 2 * segmentBytes, 9, 3},
		{-1, 2*segmentBytes + 1, 9, 0},
		{-1, 0, 9, 9},
	} {
		x := newTieredReplica(t)
		x.log.SetHighWatermark(c.highWatermark)
		end, err := x.log.LocalRetentionEnd(now, c.ms, c.bytes)
		succeed(t, err)
		expect(t, fmt.Sprintf("the end for %+v", c), end, c.want)
	}
}

func TestOnlyStableRecordsAreOfferedForUploadAndTheyAreFlushedFirst(t *testing.T) {
	c := DefaultConfig()
	c.SegmentBytes = int32(2 * len(idempotent(7, 0, 0, 3, true)))
	x := newTester(t, c).open()
	x.append(idempotent(7, 0, 0, 3, true))
	x.append(idempotent(7, 0, 3, 3, true))
	x.end(marker(7, 0, false, 0)) // offset 6, in the second segment
	if s, err := x.viewUntilEnd(t).Sealed(0, nil); s != nil || err != nil {
		t.Fatalf("before the marker is committed, Sealed returned %+v and %v, want nothing", s, err)
	}
	x.log.SetHighWatermark(7)
	v := x.viewUntilEnd(t)
	if s, err := v.Sealed(6, nil); s != nil || err != nil {
		t.Fatalf("for the active segment, Sealed returned %+v and %v, want nothing", s, err)
	}
	for _, c := range []struct {
		from, to, wantEnd int64
		wantBatches       int
	}{{0, 3, 3, 1}, {0, 7, 6, 2}, {3, 7, 6, 1}, {6, 7, 7, 1}} {
		s, err := v.SealedTo(c.from, c.to, nil)
		succeed(t, err)
		batches, bytes := 0, int64(0)
		succeed(t, s.Scan(func(b record.Batch) {
			batches++
			bytes += int64(len(b))
		}))
		expect(t, fmt.Sprintf("End for %+v", c), s.End, c.wantEnd)
		expect(t, fmt.Sprintf("the number of batches for %+v", c), batches, c.wantBatches)
		expect(t, fmt.Sprintf("the size of Batches for %+v", c), s.Batches.Size(), bytes)
		expect(t, fmt.Sprintf("the number of aborted transactions for %+v", c), len(s.Aborted), 1)
		expect(t, fmt.Sprintf("whether %+v is flushed", c), x.log.RecoveryPoint() >= s.End, true)
		s.Release()
	}
	segments, err := v.SegmentsFrom(3)
	succeed(t, err)
	expect(t, "the first segment from offset 3", segments[0], SegmentInfo{3, 6, int64(c.SegmentBytes / 2), ts0 + 2})
}

func TestCompactionRemovesNothingThatACopyStillNeeds(t *testing.T) {
	x := newReplica(t, 2)
	source := Removal{End: 6, ID: 1}
	succeed(t, x.log.RestartCopy(source, 0, "test"))
	expect(t, "the log end offset after RestartCopy", x.leo(), 0)
	succeed(t, x.log.ContinueCopy(source))
	expect(t, "the Removal while the copy continues", x.removal(), source)
	expect(t, "removableBelow during the copy", x.log.removableBelow(), 0)
	copied := batch(9, 100, ts0)
	_, err := x.log.AppendAsFollower(copied, 0)
	succeed(t, err)
	for followerEnd, want := range map[int64]int64{5: 0, 6: 6, 8: 8} {
		x.log.SetSlowestFollower(func() int64 { return followerEnd })
		expect(t, fmt.Sprint("removableBelow with a follower at ", followerEnd), x.log.removableBelow(), want)
	}
}
