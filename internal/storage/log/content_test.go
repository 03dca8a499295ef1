package log

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/history"
)

// viewUntilEnd returns a view that is released when the test ends.
func (x *tester) viewUntilEnd(t *testing.T) *View {
	v := x.log.View()
	t.Cleanup(v.Release)
	return v
}

// scanOffsets returns the base offsets of the batches that View.Scan visits, and their digest.
func scanOffsets(v *View, from, to int64) (offsets, digest string, err error) {
	var bases []int64
	var d history.Digest
	err = v.Scan(from, to, func(b record.Batch) error {
		bases = append(bases, b.BaseOffset())
		d.Add(b)
		return nil
	})
	return fmt.Sprint(bases), d.String(), err
}

func TestScanAndDigestCoverTheBatchesThatOverlapARange(t *testing.T) {
	v := newReplica(t, 2).viewUntilEnd(t)
	for _, c := range []struct {
		from, to int64
		want     string
	}{
		{0, 24, "[0 3 6 9 12 15 18 21]"},
		{3, 6, "[3]"},
		{5, 7, "[3 6]"},
		{9, 12, "[9]"},
		{11, 13, "[9 12]"},
		{12, 12, "[]"},
		{23, 99, "[21]"},
	} {
		offsets, scanned, err := scanOffsets(v, c.from, c.to)
		succeed(t, err)
		expect(t, fmt.Sprintf("the scan of [%d, %d)", c.from, c.to), offsets, c.want)
		digest, err := v.Digest(c.from, c.to)
		succeed(t, err)
		expect(t, fmt.Sprintf("the digest of [%d, %d)", c.from, c.to), digest, scanned)
	}
	_, err := v.Digest(-1, 3)
	expectErrorType[*OffsetOutOfRangeError](t, "a digest below the log", err)
}

func TestADigestDependsOnOffsetsEpochAndRecords(t *testing.T) {
	seen := map[string]string{}
	for name, change := range map[string]func(record.Batch){
		"nothing":          func(record.Batch) {},
		"the base offset":  func(b record.Batch) { b.SetBaseOffset(9) },
		"the leader epoch": func(b record.Batch) { b.SetPartitionLeaderEpoch(9) },
		"the CRC":          func(b record.Batch) { b[crcStart-1]++ },
		"the last offset":  func(b record.Batch) { b[crcStart+5]++ },
	} {
		b := batchA.Clone()
		change(b)
		var d history.Digest
		d.Add(b)
		if other, same := seen[d.String()]; same {
			t.Errorf("changing %s gives the same digest as changing %s, want another", name, other)
		}
		seen[d.String()] = name
	}
}

func TestScanFailsOnlyIfItsRangeIsDamaged(t *testing.T) {
	// Each case damages the batch with offsets 6 to 8.
	for name, c := range map[string]struct {
		pos  int
		mask byte
	}{
		"a record":              {replicaBatch - 1, 1},
		"a lowered base offset": {7, 2},
		"a base offset raised into the next segment": {7, 8},
		"the leader epoch":                           {15, 1},
	} {
		x := newReplica(t, 2)
		x.flip(0, 2*replicaBatch+c.pos, c.mask)
		for _, when := range []string{" before the scrub", " after the scrub"} {
			v := x.viewUntilEnd(t)
			_, _, err := scanOffsets(v, 0, 12)
			expectErrorType[*CorruptError](t, "a scan across "+name+when, err)
			offsets, _, err := scanOffsets(v, 0, 6)
			expect(t, "the error of a scan up to "+name+when, err, nil)
			expect(t, "the scan up to "+name+when, offsets, "[0 3]")
			x.scrub()
		}
	}
}

func TestTimestampsOfBatchesAreFoundByOffset(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(7, 0, 0, 3, true)) // offsets 0 to 2, with timestamps ts0 to ts0+2
	x.end(marker(7, 0, true, 0))
	x.append(batch(1, 100, ts0+1))
	v := x.viewUntilEnd(t)
	for offset, want := range map[int64]int64{-1: -1, 0: ts0 + 2, 4: ts0 + 1, 5: -1} {
		expect(t, fmt.Sprintf("TimestampAt(%d)", offset), v.TimestampAt(offset), want)
	}
}

func TestMaxTimestampIgnoresTheDeletedPartOfABatch(t *testing.T) {
	b := record.NewBuilder(record.BuilderOptions{})
	for _, delta := range []int64{9, 5, 3} {
		succeed(t, b.Append(ts0+delta, nil, nil, nil))
	}
	x := newTester(t, DefaultConfig()).open()
	x.append(b.Bytes())
	for start, want := range []Found{{0, ts0 + 9, 0}, {1, ts0 + 5, 0}, {2, ts0 + 3, 0}, {}} {
		succeed(t, x.log.AdvanceLogStart(int64(start), "test"))
		found, _, err := x.viewUntilEnd(t).MaxTimestamp(3, nil)
		succeed(t, err)
		expect(t, fmt.Sprint("MaxTimestamp with the log start offset ", start), found, want)
	}
}

func TestOldestTxnIsTheLeastRecentlyActiveOpenOne(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(1, 0, 0, 1, true))
	x.now = x.now.Add(time.Second)
	x.append(idempotent(2, 0, 0, 1, true))
	for i, want := range []int64{ts0, ts0 + 1000} {
		oldest, _ := x.log.OldestTxn()
		expect(t, "OldestTxn", oldest, want)
		x.end(marker(int64(i+1), 0, true, 0))
		x.commit()
	}
	_, open := x.log.OldestTxn()
	expect(t, "whether a transaction is open after both markers", open, false)
}
