package log

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// expectFound returns a check of the results of a timestamp lookup. A want with a negative offset means no match.
func expectFound(t *testing.T, what string, want Found) func(Found, bool, error) {
	return func(got Found, ok bool, err error) {
		t.Helper()
		if wantOK := want.Offset >= 0; err != nil || ok != wantOK || (ok && got != want) {
			t.Errorf("%s returned %+v, %v, %v; want %+v, %v", what, got, ok, err, want, wantOK)
		}
	}
}

// stampedBatch returns a batch with one record for each timestamp.
func stampedBatch(timestamps ...int64) record.Batch {
	b := record.NewBuilder(record.BuilderOptions{})
	for _, ts := range timestamps {
		if err := b.Append(ts, nil, nil, nil); err != nil {
			panic(err)
		}
	}
	return b.Bytes()
}

// withTimestamps returns a committed log with the given timestamps, in batches of 3 records and segments of 3 batches.
func withTimestamps(t *testing.T, timestamps ...int64) (*tester, *diskProbe) {
	x, p := openProbed(t, segmentsOf(3))
	for three := range slices.Chunk(timestamps, 3) {
		x.replicate(placedAt(stampedBatch(three...), x.leo(), 0))
	}
	x.log.SetHighWatermark(x.leo())
	return x, p
}

func TestTimestampLookupsAgreeWithASearchOfTheUndeletedRecords(t *testing.T) {
	for _, timestamps := range [][]int64{
		{1, 9, 2, 3, 8, 4, 5, 6, 7, 2, 3, 1, 6, 4, 5},
		{9, 5, 1, 2, 5, 3, 5, 4, 1, 1, 2, 3, 1, 2, 4},
		{9, 1, 1, 7, 7, 7, 7, 7, 2, 7, 1, 1},
		{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12},
		{0, -1, -1, -1, -1, -1},
		{-1, -1, -1, -1, -1, -1},
	} {
		x, _ := withTimestamps(t, timestamps...)
		for start := range len(timestamps) + 1 {
			succeed(t, x.log.AdvanceLogStart(int64(start), "test"))
			firstFrom := func(ts int64) Found {
				if i := slices.IndexFunc(timestamps[start:], func(other int64) bool { return other >= ts }); i >= 0 {
					return Found{Offset: int64(start + i), Timestamp: timestamps[start+i]}
				}
				return Found{Offset: -1}
			}
			v := x.viewUntilEnd(t)
			where := fmt.Sprintf(" in %v from offset %d", timestamps, start)
			for ts := range int64(14) {
				expectFound(t, fmt.Sprint("the lookup of ", ts, where), firstFrom(ts))(v.OffsetForTime(ts, v.EndOffset, nil))
			}
			largest := slices.Max(append([]int64{-1}, timestamps[start:]...))
			expectFound(t, "MaxTimestamp"+where, firstFrom(largest))(v.MaxTimestamp(v.EndOffset, nil))
		}
	}
}

func TestLookupsReadOnlyTheBatchesThatTheyNeed(t *testing.T) {
	x, p := openProbed(t, segmentsOf(4))
	x.replicate(recordsAt(0, 1, 2, 3, 4, 5, 7, 8, 9))
	x.log.SetHighWatermark(10)
	v := x.viewUntilEnd(t)
	read := func(offset, bound int64) func() { return func() { must(v.Read(offset, bound, 1000, true)) } }
	for name, c := range map[string]struct {
		lookup func()
		want   string
	}{
		"an indexed offset":        {read(5, 10), "4.log@100"},
		"the start of a segment":   {read(4, 10), "4.log@0"},
		"an offset in a gap":       {read(6, 10), "4.log@100"},
		"a bound in the segment":   {read(1, 3), "0.log@100, 0.log@300"},
		"a bound at the offset":    {read(1, 1), ""},
		"the end of the log":       {read(10, 20), ""},
		"the timestamp at the end": {func() { v.TimestampAt(10) }, ""},
		"a time": {
			func() { expectFound(t, "the lookup", Found{7, ts0 + 7, 0})(v.OffsetForTime(ts0+7, 10, nil)) },
			"4.log@200, 4.log@200, 4.log@200",
		},
		"the largest timestamp": {
			func() { expectFound(t, "the lookup", Found{9, ts0 + 9, 0})(v.MaxTimestamp(10, nil)) }, "9.log@0, 9.log@0",
		},
	} {
		expect(t, "the list of reads for "+name, p.readsDuring(c.lookup), c.want)
	}

	succeed(t, x.log.AdvanceLogStart(3, "test"))
	expect(t, "the list of reads for the largest timestamp if its batch is at the log start", p.readsDuring(func() {
		expectFound(t, "the lookup", Found{9, ts0 + 9, 0})(x.viewUntilEnd(t).MaxTimestamp(10, nil))
	}), "0.log@300, 9.log@0, 9.log@0")
}

func TestAWrongOrUnreadableIndexOnlySlowsALookup(t *testing.T) {
	x, p := withLargeSegment(t)
	v := x.viewUntilEnd(t)
	for name, position := range map[string]int32{
		"inside a batch": 1050, "at a later batch": 1200, "beyond the file": 1 << 20,
	} {
		entry := index.FormatOffsetEntries([]index.OffsetEntry{{RelativeOffset: 10, Position: position}})
		x.overwrite(segment.IndexName(0), 9*index.OffsetEntrySize, entry)
		expect(t, "the position with an entry "+name, must(v.Read(10, v.EndOffset, 100, true)).Position, 1000)
	}
	p.failNext("read 0.index", syscall.EIO)
	expect(t, "the position without an offset index", must(v.Read(20, v.EndOffset, 100, true)).Position, 2000)
	p.failNext("read 0.timeindex", syscall.EIO)
	expectFound(t, "the lookup without a time index", Found{20, ts0 + 20, 0})(v.OffsetForTime(ts0+20, v.EndOffset, nil))
	expectCause(t, "the error of the log", x.log.Err(), nil)
}

func TestReadsStepOverKnownDamageWithoutTouchingIt(t *testing.T) {
	x, p := openProbed(t, segmentsOf(5))
	b := stampedBatch(ts0, ts0, ts0)
	for i := range int64(4) {
		x.replicate(placedAt(b, 3*i, 0))
	}
	x.commit().flip(0, len(b)+magicByte, 0xff)
	x.scrub()
	v := x.viewUntilEnd(t)
	expect(t, "the length of a read up to the damage", must(v.Read(0, 3, 1000, true)).Length, len(b))
	_, err := v.Read(4, 12, 1000, true)
	expectCause(t, "the error inside the damage", err, errDamaged)
	expect(t, "the list of reads after the damage", p.readsDuring(func() { must(v.Read(6, 12, 1000, true)) }),
		fmt.Sprint("0.log@", 2*len(b)))
}

func TestAReadCrossesAGapBetweenSegmentsOnlyBelowItsBound(t *testing.T) {
	const far = 2 * beyondIndexRange
	x, p := openProbed(t, DefaultConfig())
	x.replicate(recordsAt(0, far))
	v := x.viewUntilEnd(t)
	expect(t, "the list of reads up to the next segment", p.readsDuring(func() {
		expect(t, "the result", must(v.Read(1, far, 1000, true)), Data{})
	}), "")
	expect(t, "the length of a read beyond that", must(v.Read(1, far+1, 1000, true)).Length, 100)
}

func nextRecord(v *View, offset int64) int64 {
	next, _ := v.NextRecord(offset)
	return next
}

func TestTheNextRecordIsFoundAcrossGapsAndManyMarkers(t *testing.T) {
	const far = 2 * beyondIndexRange
	x := newTester(t, DefaultConfig()).open()
	x.replicate(recordsAt(0, 1, 5, far))
	for i := range int64(MaxBatchesSkipped + 1) {
		x.replicate(placedAt(marker(1, 0, true, 0), far+1+i, 0))
	}
	const end = far + 2 + MaxBatchesSkipped
	x.log.SetHighWatermark(end)
	succeed(t, x.log.AdvanceLogStart(1, "test"))
	v := x.viewUntilEnd(t)
	for name, c := range map[string]struct{ offset, want int64 }{
		"a deleted offset":           {0, 1},
		"a gap":                      {2, 5},
		"a gap after a segment":      {6, far},
		"only markers":               {far + 2, end},
		"too many markers":           {far + 1, end - 1},
		"offsets beyond the replica": {end + 1, end},
	} {
		expect(t, "the result for "+name, nextRecord(v, c.offset), c.want)
	}
	x.log.MarkOffline(syscall.EIO)
	expect(t, "the result for a failed log", nextRecord(v, 2), 2)
}

// viewQueries has the ways to read the log of withTimestamps, if it has at least three batches and starts at offset 1.
var viewQueries = map[string]func(*View) (found bool, err error){
	"Read": func(v *View) (bool, error) {
		data, err := v.Read(1, 6, 1000, true)
		if err == nil {
			_, err = data.ReadAll(nil)
		}
		return err == nil, err
	},
	"OffsetForTime": func(v *View) (bool, error) {
		_, ok, err := v.OffsetForTime(6, v.EndOffset, nil)
		return ok, err
	},
	"MaxTimestamp": func(v *View) (bool, error) {
		_, ok, err := v.MaxTimestamp(v.EndOffset, nil)
		return ok, err
	},
	"Digest": func(v *View) (bool, error) {
		_, err := v.Digest(1, v.EndOffset)
		return err == nil, err
	},
	"Scan": func(v *View) (bool, error) {
		_, _, err := scanOffsets(v, 1, v.EndOffset)
		return err == nil, err
	},
}

// withDeletedMaximum returns a log for viewQueries whose largest timestamp is below the log start offset.
func withDeletedMaximum(t *testing.T) (*tester, *diskProbe) {
	x, p := withTimestamps(t, 9, 1, 2, 3, 4, 5, 6, 7, 8)
	succeed(t, x.log.AdvanceLogStart(1, "test"))
	return x, p
}

func TestAnyReadErrorIsReturnedAndTakesTheLogOffline(t *testing.T) {
	for name, query := range viewQueries {
		failEachOperation(func(arm func(*diskProbe) func() string) {
			x, p := withDeletedMaximum(t)
			outcome := arm(p)
			found, err := query(x.viewUntilEnd(t))
			failed := outcome()
			expectEIOAfter(t, failed, err)
			expectEIOAfter(t, failed, x.log.Err())
			expect(t, "whether "+name+" has a result", found, failed == "")
		})
	}
}

func TestAReadErrorThatIsNotTheDisksLeavesTheLogOnline(t *testing.T) {
	for name, query := range viewQueries {
		for _, cause := range []error{syscall.EMFILE, ErrClosed} {
			x, p := withDeletedMaximum(t)
			p.failNext("read", cause)
			_, err := query(x.viewUntilEnd(t))
			expectCause(t, "the error of "+name, err, cause)
			expectCause(t, "the error of the log", x.log.Err(), nil)
		}
	}
}

func TestAViewThatOutlivesItsLogDoesNotFailIt(t *testing.T) {
	x, p := withDeletedMaximum(t)
	v := x.viewUntilEnd(t)
	x.close()
	p.failNext("read", syscall.EIO)
	_, err := v.Read(1, 9, 1000, true)
	expectCause(t, "the error of the read", err, syscall.EIO)
	expectCause(t, "the error of the log", x.log.Err(), nil)
}

func TestAFailedOrClosedLogAnswersNoQuery(t *testing.T) {
	for want, stop := range map[error]func(*tester){
		syscall.EIO: func(x *tester) { x.log.MarkOffline(syscall.EIO) },
		ErrClosed:   func(x *tester) { x.close() },
	} {
		x, _ := withDeletedMaximum(t)
		stop(x)
		for name, query := range viewQueries {
			found, err := query(x.viewUntilEnd(t))
			expectCause(t, "the error of "+name, err, want)
			expect(t, "whether "+name+" has a result", found, false)
		}
	}
}

func TestDamageThatALookupMeetsFailsOnlyTheLookup(t *testing.T) {
	size := len(stampedBatch(1, 2, 3))
	for _, c := range []struct {
		name, query string
		pos         int
		wantOffset  int64
	}{
		{"a record of the partly deleted batch", "MaxTimestamp", record.HeaderSize, 0},
		{"a record of the matching batch", "MaxTimestamp", 2*size + record.HeaderSize, 6},
		{"a record of the first batch", "OffsetForTime", record.HeaderSize, 0},
		{"a later header", "OffsetForTime", size + magicByte, 3},
		{"a later header", "MaxTimestamp", size + magicByte, 3},
		{"a later header", "Digest", size + magicByte, 1},
	} {
		x, _ := withDeletedMaximum(t)
		x.flip(0, c.pos, 0x7f)
		found, err := viewQueries[c.query](x.viewUntilEnd(t))
		if damage, ok := errors.AsType[*CorruptError](err); found || !ok || damage.Offset != c.wantOffset {
			t.Errorf("%s returned %v, %v for %s; want a *CorruptError at offset %d", c.query, found, err, c.name,
				c.wantOffset)
		}
		expectCause(t, "the error of the log", x.log.Err(), nil)
	}
}

func TestTheUpperBoundOfNothingOrOfAnUnreadableIndex(t *testing.T) {
	x, p := withLargeSegment(t)
	v := x.viewUntilEnd(t)
	expect(t, "the upper bound of no data", must(v.UpperBound(Data{})), 0)
	data := must(v.Read(0, v.EndOffset, 100, true))
	p.failNext("read 0.index", syscall.EIO)
	_, err := v.UpperBound(data)
	expectCause(t, "the error", err, syscall.EIO)
}

func TestAnAbortedTransactionThatBeginsAtTheEndOfARangeIsNotListed(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(1, 0, 0, 1, true))
	x.append(idempotent(2, 0, 0, 1, true))
	x.end(marker(2, 0, false, 0))
	x.end(marker(1, 0, false, 0))
	expectPrinted(t, "the list for [0, 1)", x.viewUntilEnd(t).AbortedTxns(0, 1), "[{1 0}]")
	expectPrinted(t, "the list for [0, 2)", x.viewUntilEnd(t).AbortedTxns(0, 2), "[{2 1} {1 0}]")
}

// headersOnly returns a range of length bytes in a file that has only the headers of batches with the given sizes.
func headersOnly(fsys vfs.FS, length int, sizes ...int) Data {
	f := must(fsys.OpenFile("/data/0.log", os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644))
	header, pos := batchA.Clone()[:record.HeaderSize], int64(0)
	for _, size := range sizes {
		binary.BigEndian.PutUint32(header[8:], uint32(size-record.LogOverhead))
		must(f.WriteAt(header, pos))
		pos += int64(size)
	}
	return Data{File: f, Length: length, FirstBatchSize: sizes[0]}
}

func TestTrimmingIsLimitedToLargeBatchesAndFewHeaders(t *testing.T) {
	const large, endless = trimBatchSize, math.MaxInt32
	afterSmall := func(n int) []int { return slices.Concat([]int{large}, slices.Repeat([]int{100}, n), []int{endless}) }
	for _, c := range []struct {
		name         string
		sizes        []int
		length, want int
	}{
		{"the smallest large batch", []int{large, endless}, large + 10, large},
		{"a smaller batch", []int{large - 1, endless}, large + 10, large + 10},
		{"the longest range", []int{large, endless}, trimHeaders * large, large},
		{"a longer range", []int{large, endless}, trimHeaders*large + 1, trimHeaders*large + 1},
		{"the most headers", afterSmall(trimHeaders - 1), 2 * large, large + (trimHeaders-1)*100},
		{"more headers", afterSmall(trimHeaders), 2 * large, 2 * large},
		{"a missing header", []int{large}, large + 10, large + 10},
	} {
		data := headersOnly(newTester(t, Config{}).fs, c.length, c.sizes...)
		expect(t, "the length for "+c.name, data.Trimmed().Length, c.want)
	}
	p := newTester(t, Config{}).probed()
	whole := headersOnly(p, large, large, large)
	expect(t, "the list of reads for one whole batch", p.readsDuring(func() { whole.Trimmed() }), "")
}

func TestTheNextRecordIsNeitherAMarkerNorAborted(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(1, 0, 0, 1, true))
	x.append(idempotent(2, 0, 0, 1, true))
	x.end(marker(1, 0, false, 0))
	x.end(marker(2, 0, true, 0))
	x.append(idempotent(1, 0, 1, 1, true))
	x.end(marker(1, 0, false, 0))
	x.append(idempotent(1, 0, 2, 1, true))
	for _, c := range []struct{ offset, highWatermark, want int64 }{{0, 6, 1}, {2, 6, 6}, {2, 7, 6}} {
		x.log.SetHighWatermark(c.highWatermark)
		expect(t, fmt.Sprintf("the next record in [%d, %d)", c.offset, c.highWatermark),
			nextRecord(x.viewUntilEnd(t), c.offset), c.want)
	}
}

func TestEmptyBatchesAreNotTheNextRecord(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.replicate(record.EmptyBatch(recordsAt(0)), record.NewEmptyBatch(1, 4, 0), recordsAt(5))
	x.log.SetHighWatermark(6)
	v := x.viewUntilEnd(t)
	expect(t, "the next record", nextRecord(v, 0), 5)
	expect(t, "a possible gap in a complete batch", v.MayBeGap(5), false)
	expect(t, "a possible gap in a batch that has lost records", v.MayBeGap(2), true)
}

func TestADamagedRecordStillCountsAsWaiting(t *testing.T) {
	x := newReplica(t, 2)
	x.flip(0, 2*replicaBatch+record.HeaderSize, 1) // offsets 6 to 8
	x.scrub()
	expect(t, "the next record", nextRecord(x.viewUntilEnd(t), 6), 6)
}
