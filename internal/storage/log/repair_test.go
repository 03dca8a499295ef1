package log

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// replicaBatch is the size in bytes of each batch of newReplica.
var replicaBatch = len(batch(3, 4, ts0))

// newReplica returns a flushed log of 8 batches of 3 records in the given epoch, in segments at offsets 0 and 12.
func newReplica(t *testing.T, epoch int32) *tester {
	c := DefaultConfig()
	c.SegmentBytes, c.IndexIntervalBytes = int32(4*replicaBatch), 0
	x := newTester(t, c).open()
	for range 8 {
		if _, err := x.try(batch(3, 4, ts0), epoch, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	return x.commit()
}

func (x *tester) commit() *tester {
	x.t.Helper()
	x.log.SetHighWatermark(x.leo())
	if err := x.log.Flush(); err != nil {
		x.t.Fatal(err)
	}
	return x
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

// scrub checks every segment and returns the damage.
func (x *tester) scrub() []Damage {
	x.t.Helper()
	for offset := int64(0); offset < x.leo(); {
		next, err := x.log.Scrub(offset, func(int) error { return nil })
		if err != nil {
			x.t.Fatal(err)
		}
		offset = next
	}
	return x.log.Damaged()
}

func (x *tester) fetch(offset int64) ([]byte, Removal, error) {
	v := x.log.View()
	defer v.Release()
	d, err := v.Read(offset, v.HighWatermark, 1<<20, true)
	if err != nil {
		return nil, Removal{}, err
	}
	data, err := d.ReadAll(nil)
	if offset >= v.Removal.End {
		return data, Removal{}, err
	}
	return data, v.Removal, err
}

// repairFrom scrubs the log, which must be damaged, and repairs it.
func (x *tester) repairFrom(others ...*tester) (err error) {
	x.t.Helper()
	var peers []Peer
	for _, y := range others {
		peers = append(peers, Peer{Name: "peer", Read: y.fetch})
	}
	damaged := x.scrub()
	if len(damaged) == 0 {
		x.t.Fatal("the scrub found no damage")
	}
	for _, d := range damaged {
		err = errors.Join(err, x.log.Repair(d.Base, peers))
	}
	return err
}

func TestAFlippedBitAnywhereInASegmentIsRepaired(t *testing.T) {
	t.Parallel()
	peer := newReplica(t, 2)
	for _, base := range []int64{0, 12} { // sealed and active
		for pos := range 4 * replicaBatch {
			masks := []byte{1 << (pos % 8)}
			if pos%replicaBatch < crcStart { // the fields that the CRC does not cover
				masks = []byte{0x01, 0x04, 0x80}
			}
			for _, mask := range masks {
				x := newReplica(t, 2)
				x.flip(base, pos, mask)
				err := x.repairFrom(peer)
				if err != nil || !bytes.Equal(x.file(segment.LogName(base)), peer.file(segment.LogName(base))) {
					t.Fatalf("segment %d, byte %d, mask %#x: not restored: %v", base, pos, mask, err)
				}
				if left := x.scrub(); len(left) > 0 || x.count(EventDamaged) != 1 || x.count(EventRepaired) != 1 {
					t.Fatalf("segment %d, byte %d, mask %#x: damage %v, events %v", base, pos, mask, left, x.events)
				}
			}
		}
	}
}

func TestReplicasThatAreAllDamagedRepairEachOther(t *testing.T) {
	t.Parallel()
	all := []*tester{newReplica(t, 0), newReplica(t, 0), newReplica(t, 0)}
	want := all[0].file(segment.LogName(0))
	for i, x := range all { // each of the first three batches is intact on one replica
		x.flip(0, i*replicaBatch+70, 1)
		x.flip(0, (i+1)%3*replicaBatch+70, 1)
	}
	for i, x := range all {
		if err := x.repairFrom(all[(i+1)%3], all[(i+2)%3]); err != nil ||
			!bytes.Equal(x.file(segment.LogName(0)), want) {
			t.Errorf("replica %d is not restored: %v", i, err)
		}
	}
}

func TestTheLastCopyIsKeptAndItsIntactRecordsAreServed(t *testing.T) {
	t.Parallel()
	for _, pos := range []int{7, 8, 70} { // base offset, length, records
		x, damagedToo, otherHistory := newReplica(t, 1), newReplica(t, 1), newReplica(t, 0)
		intact := x.file(segment.LogName(0))
		x.flip(0, replicaBatch+pos, 0x40)
		damagedToo.flip(0, replicaBatch+71, 1)
		before := x.file(segment.LogName(0))
		if err := x.repairFrom(damagedToo, otherHistory); err == nil ||
			!bytes.Equal(x.file(segment.LogName(0)), before) {
			t.Fatalf("byte %d: the segment was replaced: %v", pos, err)
		}
		if got := x.scrub(); !slices.Equal(got, []Damage{{0, 3, 6}}) || x.count(EventDamaged) != 1 {
			t.Errorf("byte %d: damage %v, events %v", pos, got, x.events)
		}
		for offset, want := range map[int64][]byte{0: intact[:replicaBatch], 4: nil, 6: intact[2*replicaBatch:]} {
			if got, _, err := x.fetch(offset); !bytes.Equal(got, want) || errors.Is(err, errDamaged) != (want == nil) {
				t.Errorf("byte %d: read %d bytes at offset %d, want %d: %v", pos, len(got), offset, len(want), err)
			}
		}
		if err := x.log.AdvanceLogStart(6, "test"); err != nil {
			t.Fatal(err)
		}
		if err := x.repairFrom(); err != nil || len(x.scrub()) > 0 {
			t.Errorf("byte %d: deleted records are still damaged: %v", pos, err)
		}
	}
}

func TestATruncationDuringAScrubIsNotDamage(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 0)
	_, err := x.log.Scrub(0, func(int) error { return x.log.TruncateTo(3, "test") })
	if err != nil || x.count(EventDamaged) > 0 {
		t.Errorf("error %v, events %v", err, x.events)
	}
}

func TestACrashDuringARepairLeavesTheOldOrTheNewSegment(t *testing.T) {
	t.Parallel()
	x, peer := newReplica(t, 0).close(), newReplica(t, 0)
	fault := vfs.NewFault(x.mem)
	x.fs = fault
	x.open(clean).flip(0, replicaBatch+70, 1)
	damaged := x.file(segment.LogName(0))
	var images []*tester
	fault.Watch(func(vfs.Operation) *vfs.Failure {
		images = append(images, x.fork(vfs.LoseUnsynced, 0), x.fork(vfs.LoseNothing, 0))
		return nil
	})
	if err := x.repairFrom(peer); err != nil {
		t.Fatal(err)
	}
	for i, y := range images {
		got := y.open(recoverFrom(24)).file(segment.LogName(0))
		if y.leo() != 24 || (!bytes.Equal(got, damaged) && !bytes.Equal(got, peer.file(segment.LogName(0)))) {
			t.Fatalf("image %d: end offset %d, segment of %d bytes", i, y.leo(), len(got))
		}
	}
}

func TestARepairedSegmentKeepsItsAbortedTransactions(t *testing.T) {
	t.Parallel()
	x, peer := newTester(t, DefaultConfig()).open(), newTester(t, DefaultConfig()).open()
	for _, y := range []*tester{x, peer} {
		y.append(idempotent(7, 0, 0, 2, true))
		y.end(marker(7, 0, false, 0))
		y.commit()
	}
	x.flip(0, len(x.file(segment.LogName(0)))-1, 1) // the marker
	if err := x.repairFrom(peer); err != nil {
		t.Fatal(err)
	}
	if got := x.close().open(clean).aborted(); !slices.Equal(got, []AbortedTxn{{7, 0}}) {
		t.Errorf("aborted transactions: %v", got)
	}
}

// One replica has removed a deleted key's value and tombstone, and the other has neither. Taking only the damaged batch
// from the peer would leave the value without its tombstone.
func TestARepairFromADifferentlyCompactedPeerRestoresNoDeletedKey(t *testing.T) {
	t.Parallel()
	for _, localIsCompacted := range []bool{true, false} {
		x, peer := compactedTester(t), compactedTester(t)
		for _, y := range []*tester{x, peer} {
			y.write(record.BuilderOptions{}, kv{"a", "1"}, kv{"deleted", "v"})
			y.write(record.BuilderOptions{}, kv{"b", "1"}, kv{"deleted", "-"})
			if (y == x) == localIsCompacted {
				y.passes(2)
			} else {
				y.write(record.BuilderOptions{}, kv{"filler", "x"})
				y.write(record.BuilderOptions{}, kv{"filler", "x"})
			}
			y.commit()
		}
		base := int64(2) // the tombstone
		if localIsCompacted {
			base = 0
		}
		x.flip(base, record.HeaderSize+2, 1)
		if err := x.repairFrom(peer); err != nil {
			t.Fatalf("compacted %v: %v", localIsCompacted, err)
		}
		x.log.damage.repaired.Store(false) // as the cleaner does
		for pass := range 3 {
			if got := x.table(); !maps.Equal(got, map[string]string{"a": "1", "b": "1", "filler": "x"}) {
				t.Errorf("compacted %v, after %d passes: %v", localIsCompacted, pass, got)
			}
			x.passes(1)
		}
		if len(x.scrub()) > 0 || x.removal().End != 4 {
			t.Errorf("compacted %v: damage %v, removal %+v", localIsCompacted, x.log.Damaged(), x.removal())
		}
	}
}

// truncateDamaged truncates as a follower outside the ISR does. The log must end exactly where it was told to.
func (x *tester) truncateDamaged(offset int64) error {
	x.t.Helper()
	err := x.log.TruncateTo(offset, "test")
	if inside, ok := errors.AsType[*InsideDamageError](err); ok {
		offset, err = inside.From, x.log.TruncateTo(inside.From, "test")
	}
	if err == nil && x.leo() != offset {
		x.t.Errorf("a truncation to %d silently ended at %d", offset, x.leo())
	}
	return err
}

func TestATruncationDoesNotTrustDamagedHeaders(t *testing.T) {
	t.Parallel()
	c := DefaultConfig()              // the index has no entry for these batches
	for _, pos := range []int{7, 8} { // base offset, length
		x := newTester(t, c).open()
		for range 4 {
			x.append(batch(3, 4, ts0))
		}
		x.commit().flip(0, replicaBatch+pos, 0x40)
		x.scrub()
		err := x.truncateDamaged(9)
		if x.count(EventOffline) > 0 {
			t.Errorf("byte %d: the directory went offline: %v", pos, err)
		}
		if size := len(x.file(segment.LogName(0))); x.leo() != int64(size/replicaBatch*3) {
			t.Errorf("byte %d: end offset %d, but only %d batches are left", pos, x.leo(), size/replicaBatch)
		}
	}
}

func TestATruncationKeepsNoFewerBatchesThanItsEndOffsetImplies(t *testing.T) {
	t.Parallel()
	size := replicaBatch
	for _, interval := range []int32{0, 4096} {
		for _, field := range []int{7, 11, 26} { // base offset, length, last offset delta
			for n := range 4 * 8 {
				c := DefaultConfig()
				c.IndexIntervalBytes = interval
				x := newTester(t, c).open()
				for range 5 {
					x.append(batch(3, 4, ts0))
				}
				x.commit().flip(0, n/8*size+field, 1<<(n%8)) // not scrubbed
				if err := x.truncateDamaged(9); err != nil && x.count(EventLost) == 1 {
					continue // the log has failed, which is not silent
				}
				if kept := len(x.file(segment.LogName(0))); kept%size != 0 || x.leo() != int64(kept/size*3) ||
					x.leo() > 9 {
					t.Errorf("index interval %d, batch %d, byte %d, bit %d: end offset %d with %d bytes of %d each",
						interval, n/8, field, n%8, x.leo(), kept, size)
				}
			}
		}
	}
}

func TestATruncationWaitsForTheRepairOfABatchThatItReplays(t *testing.T) {
	t.Parallel()
	x, peer := newTester(t, DefaultConfig()).open(), newTester(t, DefaultConfig()).open()
	for _, y := range []*tester{x, peer} {
		y.append(idempotent(1, 0, 0, 3, true))
		y.end(marker(1, 0, false, 0))
		y.commit()
	}
	x.append(batch(3, 4, ts0))
	x.flip(0, record.HeaderSize+2, 1)
	err := x.log.TruncateTo(4, "test")
	if _, named := errors.AsType[*CorruptError](err); !named || !errors.Is(err, ErrNeedsRepair) ||
		x.log.Err() != nil || x.leo() != 7 {
		t.Fatalf("before the repair: %v; the log ends at %d, with error %v", err, x.leo(), x.log.Err())
	}
	if err := errors.Join(x.repairFrom(peer), x.log.TruncateTo(4, "test")); err != nil || x.leo() != 4 ||
		!slices.Equal(x.aborted(), peer.aborted()) {
		t.Errorf("after the repair: %v; the log ends at %d, with aborted transactions %v", err, x.leo(), x.aborted())
	}
}

func TestALookupByTimeReportsTheOffsetOfAnInvalidHeader(t *testing.T) {
	t.Parallel()
	x := newTester(t, DefaultConfig()).open()
	for i := range int64(3) {
		x.append(batch(3, 4, ts0+1000*i))
	}
	x.commit().flip(0, replicaBatch+16, 1) // magic
	v := x.log.View()
	defer v.Release()
	_, _, byTime := v.OffsetForTime(ts0+2000, v.EndOffset, nil)
	_, largest := v.maxTimestampFrom(0, 0, nil)
	for _, err := range []error{byTime, largest} {
		if corrupt, ok := errors.AsType[*CorruptError](err); !ok || corrupt.Offset != 3 {
			t.Errorf("got %v, want corruption at offset 3", err)
		}
	}
}

// A move between log directories renames the old log's directory before it closes the log.
func TestAMoveDuringARepairLeavesTheDirectoryOnline(t *testing.T) {
	t.Parallel()
	x, peer := newReplica(t, 0), newReplica(t, 0)
	x.flip(0, 70, 1)
	x.scrub()
	reads := 0
	err := x.log.Repair(0, []Peer{{Read: func(offset int64) ([]byte, Removal, error) {
		if reads++; reads == 2 { // after the dry run
			if err := x.log.renameOpen(x.dir + "-delete"); err != nil {
				t.Error(err)
			}
		}
		return peer.fetch(offset)
	}}})
	if err == nil || x.count(EventOffline) > 0 {
		t.Errorf("error %v, events %v", err, x.events)
	}
}

func TestAScrubWithoutFileDescriptorsLeavesTheDirectoryOnline(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 0).close()
	fault := vfs.NewFault(x.mem)
	x.fs = fault
	x.open(clean)
	fault.Add(vfs.Rule{Kind: vfs.OpOpen, Count: -1, Err: syscall.EMFILE})
	_, err := x.log.Scrub(0, func(int) error { return nil })
	if fault.Clear(); err == nil || x.log.Err() != nil || len(x.scrub()) > 0 {
		t.Errorf("error %v, events %v", err, x.events)
	}
}

func TestAPeerWhoseBatchesAreDamagedIsNotUsed(t *testing.T) {
	t.Parallel()
	intact := newReplica(t, 2)
	// The local damage is in the batch with offsets 3 to 5, so that is the first one of each response.
	for name, change := range map[string]func(first record.Batch){
		"a record":              func(b record.Batch) { b[replicaBatch-1]++ },
		"a lowered base offset": func(b record.Batch) { b.SetBaseOffset(0) },
		"a raised base offset":  func(b record.Batch) { b.SetBaseOffset(4) },
		"the leader epoch":      func(b record.Batch) { b.SetPartitionLeaderEpoch(3) },
	} {
		damagedPeer := Peer{Name: "damaged", Read: func(offset int64) ([]byte, Removal, error) {
			data, removal, err := intact.fetch(offset)
			change(data)
			return data, removal, err
		}}
		x := newReplica(t, 2)
		x.flip(0, 2*replicaBatch-1, 1)
		x.scrub()
		if err := x.log.Repair(0, []Peer{damagedPeer}); err == nil {
			t.Errorf("the repair from a peer with damage in %s succeeded, want an error", name)
		}
		succeed(t, x.log.Repair(0, []Peer{damagedPeer, {Name: "intact", Read: intact.fetch}}))
		repaired := bytes.Equal(x.file(segment.LogName(0)), intact.file(segment.LogName(0)))
		expect(t, "whether the second peer's batch was taken after damage in "+name, repaired, true)
	}
}

func TestAnUncleanElectionIsSuggestedOnlyForUncommittedDamage(t *testing.T) {
	t.Parallel()
	for highWatermark, want := range map[int64]bool{5: true, 6: false} {
		x := newReplica(t, 2)
		x.log.SetHighWatermark(highWatermark)
		x.log.ReportUnrepaired(Damage{Base: 0, From: 3, To: 6}, errDamaged)
		suggested := strings.Contains(x.events[len(x.events)-1].Cause, "--unclean")
		expect(t, fmt.Sprint("the suggestion with the high watermark ", highWatermark), suggested, want)
	}
}

func TestPreallocatedSpaceIsNotDamage(t *testing.T) {
	t.Parallel()
	c := DefaultConfig()
	c.SegmentBytes, c.Preallocate = int32(3*replicaBatch+50), true
	x := newTester(t, c).open()
	for range 5 {
		x.append(batch(3, 4, ts0))
	}
	x.commit()
	for _, y := range []*tester{x, x.fork(vfs.LoseNothing, 0).open(recoverFrom(15))} {
		if damage := y.scrub(); len(damage) > 0 || y.leo() != 15 {
			t.Errorf("damage %v, end offset %d", damage, y.leo())
		}
	}
}

// compactedReplica returns a replica of a compacted topic that has fetched one batch for each pair of offset and leader
// epoch. The batches from offset 10 on are in the active segment.
func compactedReplica(t *testing.T, batches ...[2]int64) *tester {
	c := DefaultConfig()
	c.Cleanup, c.SegmentMs = CleanupCompact, 1000
	x := newTester(t, c).open()
	for _, at := range batches {
		timestamp := int64(ts0) + at[0]/10*2000
		b := record.Batch(keyed(timestamp, record.BuilderOptions{}, kv{fmt.Sprint(at[0]), "v"}))
		b.SetBaseOffset(at[0])
		b.SetPartitionLeaderEpoch(int32(at[1]))
		if _, err := x.log.AppendAsFollower(b, 9); err != nil {
			t.Fatal(err)
		}
	}
	return x.commit()
}

func TestACopyOfACompactedLogIsRepairedOnlyFromAPeerWhoseEpochsFitItsBatches(t *testing.T) {
	t.Parallel()
	type batches = [][2]int64
	local := batches{{0, 1}, {2, 1}, {5, 3}, {10, 5}}
	for name, c := range map[string]struct {
		peer batches
		// wantEpochs is the cache after the repair, or empty if the peer must be rejected.
		wantEpochs string
	}{
		"an epoch starts earlier":          {batches{{0, 1}, {1, 1}, {4, 3}, {5, 3}, {10, 5}}, ""},
		"other batches of the same epochs": {batches{{0, 1}, {1, 1}, {5, 3}, {7, 3}, {10, 5}}, "{1:0, 3:5, 5:10}"},
		"an epoch is absent":               {batches{{0, 1}, {1, 1}, {3, 2}, {5, 3}, {10, 5}}, ""},
		"another history after the gap":    {batches{{0, 1}, {1, 1}, {3, 2}, {5, 2}, {10, 2}}, ""},
		"nothing confirms the gap":         {batches{{0, 1}, {1, 1}, {3, 2}}, ""},
		"later than the following epoch":   {batches{{0, 1}, {1, 1}, {3, 4}, {10, 5}}, ""},
		"out of order in the gap":          {batches{{0, 1}, {1, 1}, {3, 2}, {4, 4}, {10, 5}}, ""},
		"another epoch at a local batch":   {batches{{0, 1}, {2, 2}, {5, 3}, {10, 5}}, ""},
		"another epoch at the first batch": {batches{{0, 2}, {5, 3}, {10, 5}}, ""},
	} {
		for damaged := range 3 {
			x, peer := compactedReplica(t, local...), compactedReplica(t, c.peer...)
			size := len(x.file(segment.LogName(0))) / 3
			x.flip(0, damaged*size+record.HeaderSize+2, 1)
			x.scrub()
			r := must(x.log.startRepair(0))
			err := r.copyPrefix(Peer{Name: "peer", Read: peer.fetch}, 0)
			r.view.Release()
			if c.wantEpochs == "" {
				if got := x.log.epochs.cache.String(); err == nil || got != "{1:0, 3:5, 5:10}" {
					t.Errorf("%s, batch %d: epochs %s after %v, want an error and no change", name, damaged, got, err)
				}
				continue
			}
			left := x.close().open(clean).scrub()
			if got := x.log.epochs.cache.String(); err != nil || got != c.wantEpochs || len(left) > 0 {
				t.Errorf("%s, batch %d: error %v, epochs %s and damage %v, want only the epochs %s",
					name, damaged, err, got, left, c.wantEpochs)
			}
		}
	}
}
