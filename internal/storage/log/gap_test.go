package log

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// withGap returns a log with one record, followed by a gap that ends at end.
func withGap(t *testing.T, c Config, end int64) *tester {
	t.Helper()
	x := newTester(t, c).open()
	x.append(exactly(100, ts0))
	must(x.log.BecomeLeader(7))
	if from, to, err := x.log.AppendGap(end, 7); err != nil || from != 1 || to < end {
		t.Fatalf("the gap is [%d, %d), with the error %v; want it from 1 to at least %d", from, to, err, end)
	}
	x.log.SetHighWatermark(x.log.cur.Load().EndOffset)
	return x
}

func TestRetentionKeepsAGapAsLongAsTheRecordsAfterIt(t *testing.T) {
	t.Parallel()
	x := withGap(t, Config{RetentionMs: 1000}, 1+extension.MinGap)
	startAfterRetention := func() int64 {
		must(x.log.Retain(x.now))
		return x.log.cur.Load().LogStartOffset
	}
	x.now = x.now.Add(30 * 24 * time.Hour)
	expect(t, "the log start while nothing follows the gap", startAfterRetention(), 1)
	info := must(x.log.AppendAsLeader(exactly(100, x.now.UnixMilli()), 7, AppendOptions{Alone: true}))
	expect(t, "the offset after the gap", info.BaseOffset, 1+extension.MinGap)
	expect(t, "the log start while that record is new", startAfterRetention(), 1)
	x.now = x.now.Add(2 * time.Second)
	expect(t, "the log start once that record has expired", startAfterRetention(), 2+extension.MinGap)
}

func TestAGapOfAnyWidthIsCountedAndSkipped(t *testing.T) {
	t.Parallel()
	for _, end := range []int64{2, 1 + extension.MinGap, maxGapBatch + 2, 5 << 31} {
		x := withGap(t, Config{}, end)
		after := must(x.log.AppendAsLeader(exactly(100, ts0), 7, AppendOptions{Alone: true})).BaseOffset
		v := x.log.View()
		next, _ := v.NextRecord(1300)
		expect(t, "the record after a position in the gap", next, after)
		expect(t, "the offsets in gaps", v.OffsetsInGaps(0, v.HighWatermark), after-1)
		_, epochEnd := v.Epochs.EndOffsetFor(6, v.EndOffset)
		expect(t, "the end of the epoch before the gap", epochEnd, 1)
		v.Release()
	}
}

func TestTwoGapsWithoutRecordsStayAndAreOneFinalGap(t *testing.T) {
	t.Parallel()
	x := withGap(t, Config{RetentionMs: 1000}, 1+extension.MinGap)
	must(x.log.BecomeLeader(8))
	if _, _, err := x.log.AppendGap(0, 8); err != nil {
		t.Fatal(err)
	}
	x.log.SetHighWatermark(x.log.cur.Load().EndOffset)
	must(x.log.Retain(time.Now().Add(100 * 365 * 24 * time.Hour)))
	v := x.log.View()
	defer v.Release()
	start, _ := v.FinalGap()
	expect(t, "the log start", v.LogStartOffset, 1)
	expect(t, "the start of the final gap", start, 1)
}
