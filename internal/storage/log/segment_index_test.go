package log

import (
	"fmt"
	"io/fs"
	"math"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestIndexEntriesAreRelativeAndCoverTheExtremeValues(t *testing.T) {
	st, since := emptyState(100), int64(1)
	st.size = math.MaxInt32
	st.add(100, &batchInfo{base: 101, last: 103, size: 70}, &since, 0)
	st.add(100, &batchInfo{base: 104, last: 104, size: 70}, &since, 0)
	expectPrinted(t, "the offset index up to the highest position", st.offsets.Entries, "[{3 2147483647}]")
	expectPrinted(t, "the time index with the lowest timestamp", st.times.Entries, "[{0 3}]")
}

func TestATruncatedSegmentIsNoLongerFollowedByMissingBatches(t *testing.T) {
	for before, want := range map[segmentContents]segmentContents{
		batchesComplete: batchesComplete, batchesHidden: batchesHidden, batchesLost: batchesHidden,
	} {
		expect(t, fmt.Sprint("the state after ", before),
			segmentState{contents: before}.truncate(0, 0, 0).contents, want)
	}
}

func TestTheLargestTimestampIsSearchedFromTheLastTimeIndexEntry(t *testing.T) {
	x, p := openProbed(t, segmentsOf(9), startAt(10))
	for i, ts := range []int64{1, 5, 2, 7, 7, 3} {
		x.replicate(placedAt(exactly(100, ts), 10+int64(i), 0))
	}
	st := x.log.active
	st.times.Entries = st.times.Entries[:1]
	for size, want := range map[int64]timestampOffset{300: {5, 11}, 600: {7, 13}} {
		st.size = size
		expect(t, "the list of reads", p.readsDuring(func() {
			expect(t, fmt.Sprintf("the result for %d bytes", size),
				must(scanMaxTimestamp(x.log.list.last().file, 10, &st)), want)
		}), "10.log@100")
	}
}

func TestASegmentWithUnreadableIndexFilesCannotBecomeActive(t *testing.T) {
	x, p := withLargeSegment(t)
	seg := x.log.list.segs[0]
	st := seg.sealed
	st.times.Entries = []index.TimeEntry{{Timestamp: ts0, RelativeOffset: 1}}
	p.failNext("read 0.index", syscall.EIO)
	_, err := scanMaxTimestamp(seg.file, 0, &st)
	expectCause(t, "the error of the search for the largest timestamp", err, syscall.EIO)
	p.failNext("read 0.index", syscall.EIO)
	_, _, err = findTruncationPoint(seg, &seg.sealed, 5, headersUnchecked)
	expectCause(t, "the error of the search for an offset", err, syscall.EIO)

	for _, operation := range []string{"read 0.index", "read 0.timeindex"} {
		x, p := withLargeSegment(t)
		p.failNext(operation, syscall.EIO)
		expectEIOAfter(t, operation, x.log.TruncateTo(5, "test"))
		expect(t, "the log end offset", x.leo(), largeSegmentBatches+1)
	}
}

func TestASealedSegmentKeepsOnlySmallIndexesInMemoryWithoutSpareCapacity(t *testing.T) {
	for entries, wantOpened := range map[int]int{inMemoryIndexEntries: 0, inMemoryIndexEntries + 1: 2} {
		var st segmentState
		st.offsets.Entries = make([]index.OffsetEntry, entries, 4*entries)
		st.times.Entries = make([]index.TimeEntry, entries, 4*entries)
		opened := 0
		st = compactIndexes(st, func(fileKind) (vfs.File, error) {
			opened++
			return &handle{}, nil
		})
		expect(t, fmt.Sprintf("the number of files for %d entries", entries), opened, wantOpened)
		if kept := max(cap(st.offsets.Entries), cap(st.times.Entries)); kept >= 2*entries {
			t.Errorf("%d entries keep memory for %d, want less than twice as many", entries, kept)
		}
	}
}

func TestAnIndexFileIsBroughtUpToDateOrMarkedForARewrite(t *testing.T) {
	const missing = "(no file)"
	for _, c := range []struct {
		name, before   string // the entries are the letters from a on
		written, count int
		empty          emptyIndexes
		want, writes   string
	}{
		{"nothing new", "ab", 2, 2, createEmptyIndexes, "ab", ""},
		{"new entries", "ab....", 2, 3, skipEmptyIndexes, "abc", "write entries"},
		{"the first entries", missing, 0, 2, skipEmptyIndexes, "ab", "write entries"},
		{"unknown content", "xyz", -1, 2, skipEmptyIndexes, "ab", "write entries.tmp"},
		{"no entries left", "xyz", -1, 0, skipEmptyIndexes, missing, ""},
		{"no entries left in a required file", "xyz", -1, 0, createEmptyIndexes, "", ""},
		{"no entries yet", missing, 0, 0, skipEmptyIndexes, missing, ""},
		{"no entries yet in a required file", missing, 0, 0, createEmptyIndexes, "", ""},
	} {
		failEachOperation(func(arm func(*diskProbe) func() string) {
			x := newTester(t, Config{})
			x.dir = "/data"
			p := x.probed()
			if c.before != missing {
				x.put("entries", []byte(c.before))
			}
			written, outcome := c.written, arm(p)
			var err error
			writes := p.during("write", func() {
				err = writeIndexTail(p, "/data/entries", 1, &written, c.count, c.empty, func(from int) []byte {
					return []byte("abc"[from:c.count])
				})
			})
			failed := outcome()
			expectEIOAfter(t, failed, err)
			expect(t, c.name+": the number of open files", p.open.Load(), 0)
			if failed != "" {
				expect(t, c.name+": the number of written entries after "+failed, written, -1)
				return
			}
			got := missing
			if x.exists("entries") {
				got = string(x.file("entries"))
			}
			expect(t, c.name+": the content", got, c.want)
			expect(t, c.name+": the list of writes", writes, c.writes)
			expect(t, c.name+": the number of written entries", written, c.count)
		})
	}
}

func TestIndexFilesAreValidOnlyIfNoneAwaitsARewrite(t *testing.T) {
	for meta, want := range map[activeMeta]bool{
		{}: true, {offsetsWritten: -1}: false, {timesWritten: -1}: false, {txnsWritten: -1}: false,
	} {
		expect(t, fmt.Sprintf("the validity of %+v", meta), meta.indexFilesValid(), want)
	}
}

func TestAfterAPanicInAnIndexWriteAllIndexesAreReplaced(t *testing.T) {
	x, p := openProbed(t, segmentsOf(9))
	x.append(idempotent(1, 0, 0, 1, true))
	x.end(marker(1, 0, false, 0))
	p.before("create 0.timeindex", func() error { panic("test") })
	expectCause(t, "the error", x.log.writeIndexes(skipEmptyIndexes), errPanic)
	expect(t, "the list of renames", p.during("rename", func() { succeed(t, x.log.writeIndexes(skipEmptyIndexes)) }),
		"rename 0.index.tmp, rename 0.timeindex.tmp, rename 0.txnindex.tmp")
}

func TestOnlyALargeSealedSegmentOfATransactionalLogGetsAnEmptyTransactionIndex(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.end(marker(1, 0, true, 0))
	succeed(t, x.log.writeIndexes(createEmptyIndexes))
	expect(t, "the list of transaction indexes of a small segment", x.filesWith("txnindex"), "")
	x.append(batch(1, emptyTxnIndexFrom, ts0))
	succeed(t, x.log.writeIndexes(createEmptyIndexes))
	expect(t, "the list of transaction indexes of a large segment", x.filesWith("txnindex"), "0.txnindex")
}

func TestIndexFilesAreLoadedOrFoundToNeedARebuild(t *testing.T) {
	offsets := index.FormatOffsetEntries([]index.OffsetEntry{{RelativeOffset: 1, Position: 100}})
	times := index.FormatTimeEntries([]index.TimeEntry{{Timestamp: 5, RelativeOffset: 1}})
	for _, c := range []struct {
		name           string
		size           int64
		offsets, times []byte // nil: no file
		want           string // the loaded state, or a part of the reason for the rebuild
	}{
		{"valid files", 200, offsets, times, "[{1 100}] [{5 1}] {5 11}"},
		{"an empty segment", 0, []byte{}, []byte{}, "[] [] {-1 10}"},
		{"no offset index", 200, nil, times, fs.ErrNotExist.Error()},
		{"no time index", 200, offsets, nil, fs.ErrNotExist.Error()},
		{"a partial offset entry", 200, offsets[1:], times, "not a multiple of 8"},
		{"a partial time entry", 200, offsets, times[1:], "not a multiple of 12"},
		{"no time entries", 200, offsets, []byte{}, index.ErrNoTimes.Error()},
	} {
		x := newTester(t, DefaultConfig()).open()
		files := map[string][]byte{segment.IndexName(10): c.offsets, segment.TimeIndexName(10): c.times}
		for name, data := range files {
			if data != nil {
				x.put(name, data)
			}
		}
		st := emptyState(10)
		st.size = c.size
		rebuild, err := x.log.readIndexes(10, &st)
		succeed(t, err)
		got := fmt.Sprint(st.offsets.Entries, st.times.Entries, st.maxTimestamp)
		if rebuild != nil {
			got = rebuild.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestRebuiltIndexesAreSavedWithTheOffsetIndexLastAndReadBack(t *testing.T) {
	for _, c := range []struct {
		txns       []index.TxnEntry
		mode       syncMode
		wantSyncs  string
		wantExists string
	}{
		{nil, syncLater, "", "10.index 10.timeindex"},
		{
			[]index.TxnEntry{{ProducerID: 1, FirstOffset: 10, LastOffset: 11, LastStableOffset: 12}}, syncNow,
			"sync 10.txnindex.tmp, sync 10.timeindex.tmp, sync 10.index.tmp", "10.index 10.timeindex 10.txnindex",
		},
	} {
		failEachOperation(func(arm func(*diskProbe) func() string) {
			x, p := openProbed(t, DefaultConfig())
			x.put(segment.TxnIndexName(10), []byte("garbage"))
			outcome := arm(p)
			var err, rebuild error
			syncs := p.during("sync", func() { err = x.log.saveIndexes(10, &segmentState{txns: c.txns}, c.mode) })
			expect(t, "whether the offset index exists", x.filesWith("index") == c.wantExists, err == nil)
			var txns []index.TxnEntry
			if err == nil {
				txns, rebuild, err = x.log.readTxnIndex(10)
			}
			failed := outcome()
			expectEIOAfter(t, failed, err)
			if failed == "" {
				succeed(t, rebuild)
				expect(t, "the list of syncs", syncs, c.wantSyncs)
				expectPrinted(t, "the transaction index", txns, fmt.Sprint(c.txns))
			}
		})
	}
}
