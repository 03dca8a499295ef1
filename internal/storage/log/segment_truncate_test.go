package log

import (
	"slices"
	"testing"
)

func TestASegmentThatBecomesActiveAgainKeepsItsIndexEntries(t *testing.T) {
	const kept = inMemoryIndexEntries + 10 // so many that the sealed segment has them only in its files
	c := DefaultConfig()
	c.IndexIntervalBytes = 0
	c.SegmentBytes = int32((kept + 1) * len(batch(1, 80, ts0)))
	x := newTester(t, c).open()
	for i := range int64(kept) {
		x.append(batch(1, 80, ts0+i))
	}
	want := x.viewUntilEnd(t).active
	x.append(batch(1, 80, ts0+kept))
	x.append(batch(1, 80, ts0+kept+1))
	expect(t, "the number of segments", x.log.SegmentCount(), 2)
	succeed(t, x.log.TruncateTo(kept, "test"))
	got := x.viewUntilEnd(t).active
	expect(t, "whether the offset index is as before", slices.Equal(got.offsets.Entries, want.offsets.Entries), true)
	expect(t, "whether the time index is as before", slices.Equal(got.times.Entries, want.times.Entries), true)
}
