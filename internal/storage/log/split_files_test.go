package log

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// overflowedBase is the base offset of the segment that withOverflowedFile adds.
const overflowedBase = 100

// withOverflowedFile returns a log whose directory has a further segment file with the given content.
func withOverflowedFile(t *testing.T, content ...[]byte) (*tester, *diskProbe) {
	x, p := openProbed(t, DefaultConfig())
	x.put(segment.LogName(overflowedBase), slices.Concat(content...))
	return x, p
}

func TestASplitKeepsSegmentsContiguousWhereAnIndexCanSpanTheGap(t *testing.T) {
	const lastOfFirst = overflowedBase + math.MaxInt32
	const second, third = lastOfFirst + 1, 4 * beyondIndexRange
	parts := map[int64][]byte{
		overflowedBase: recordsAt(overflowedBase+1, lastOfFirst),
		second:         recordsAt(second+5, second+6),
		third:          recordsAt(third),
	}
	x, p := withOverflowedFile(t, parts[overflowedBase], parts[second], parts[third])
	aborted := index.FormatTxnEntries([]index.TxnEntry{
		{ProducerID: 1, FirstOffset: second + 5, LastOffset: second + 6, LastStableOffset: second + 7},
	})
	x.put(segment.TxnIndexName(overflowedBase), aborted)
	succeed(t, x.log.split(overflowedBase))

	for base, want := range parts {
		expect(t, fmt.Sprint("whether the batches match in segment ", base),
			bytes.Equal(x.file(segment.LogName(base)), want), true)
	}
	expect(t, "the transaction index of the second segment",
		string(x.file(segment.TxnIndexName(second))), string(aborted))
	expect(t, "the event", x.newestEvent(EventRebuilt), Event{
		Kind: EventRebuilt, Topic: "t", From: overflowedBase, To: third, LeaderEpoch: -1, Bytes: 500,
		Cause: segment.LogName(overflowedBase) + " split into 3 segments because of offset overflow",
	})
	expect(t, "the number of open files", p.open.Load(), 1)
}

func TestASplitCopiesACorruptTailOfAnyLength(t *testing.T) {
	const far = 2 * beyondIndexRange
	for _, length := range []int{4, cleanedBufSize + 7} {
		tail := bytes.Repeat([]byte("torn!"), length)[:length]
		x, _ := withOverflowedFile(t, recordsAt(overflowedBase, far), tail)
		succeed(t, x.log.split(overflowedBase))
		expect(t, fmt.Sprintf("whether a tail of %d bytes is intact", length),
			bytes.Equal(x.file(segment.LogName(far)), slices.Concat(recordsAt(far), tail)), true)
	}
}

func TestAFileWithoutAValidBatchIsNotSplit(t *testing.T) {
	x, _ := withOverflowedFile(t, []byte("torn"))
	expectCause(t, "the error", x.log.split(overflowedBase), segment.ErrTorn)
}

func TestASplitStopsAtAnyFailure(t *testing.T) {
	content := slices.Concat(recordsAt(overflowedBase, 2*beyondIndexRange), []byte("torn"))
	failEachOperation(func(arm func(*diskProbe) func() string) {
		x, p := withOverflowedFile(t, content)
		outcome := arm(p)
		err := x.log.split(overflowedBase)
		failed := outcome()
		expectEIOAfter(t, failed, err)
		expect(t, "the number of open files after "+failed, p.open.Load(), 1)
	})
}

func TestASplitThatLostBytesKeepsTheOriginal(t *testing.T) {
	content := recordsAt(overflowedBase, 2*beyondIndexRange)
	x, p := withOverflowedFile(t, content)
	p.before("sync 100.log.cleaned", func() error {
		name := x.dir + "/" + segment.LogName(overflowedBase) + segment.CleanedSuffix
		return must(x.mem.OpenFile(name, os.O_RDWR, 0)).Truncate(99)
	})
	expectErrorType[*CorruptError](t, "the split", x.log.split(overflowedBase))
	expect(t, "whether the original is intact", bytes.Equal(x.file(segment.LogName(overflowedBase)), content), true)
}
