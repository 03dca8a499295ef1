package log

import (
	"bytes"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// keepingDiscarded gives a log a grace period, and appends the notes about what it discards to notes.
func keepingDiscarded(notes *[]Discarded) func(*Options) {
	return func(o *Options) {
		o.discards = &discardSink{
			keeps: func() bool { return true },
			add:   func(d Discarded) { *notes = append(*notes, d) },
		}
	}
}

func TestATruncationReportsWhetherItRemovedCommittedRecords(t *testing.T) {
	for highWatermark, committed := range map[int64]bool{1: false, 2: true} {
		x := newTester(t, segmentsOf(2)).open()
		x.replicate(recordsAt(0, 1, 2))
		x.log.SetHighWatermark(highWatermark)
		succeed(t, x.log.TruncateTo(1, "test"))
		expect(t, "the event", x.newestEvent(EventTruncated),
			Event{Kind: EventTruncated, Topic: "t", From: 3, To: 1, Bytes: 200, Cause: "test", Committed: committed})
	}
}

func TestALogCannotStartAtANegativeOffset(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	expectPrinted(t, "the error", x.log.TruncateFullyAndStartAt(-1, "test"), "cannot start /data/t-0 at offset -1")
}

func TestTheTruncationPointIsTrustedOnlyAtAnExactBatchBoundary(t *testing.T) {
	const refused = "not contiguous"
	two := func(offset int64) []byte { return placedAt(batchA, offset, 0) }
	size := len(batchA)
	at := func(batches int, end int64) string { return fmt.Sprint(batches*size, " ", end) }
	for _, c := range []struct {
		name                string
		flipped             int // the position of a byte, or 0
		mask                byte
		offset              int64
		unchecked, scrubbed string
		reads               string
	}{
		{name: "the start", offset: 10, unchecked: at(0, 10), scrubbed: at(0, 10), reads: "10.log@0"},
		{name: "before the first index entry", offset: 12, unchecked: at(1, 12), scrubbed: at(1, 12),
			reads: "10.log@0"},
		{name: "a boundary", offset: 16, unchecked: at(3, 16), scrubbed: at(3, 16),
			reads: fmt.Sprint("10.log@", 2*size)},
		{name: "inside a batch", offset: 15, unchecked: refused, scrubbed: at(2, 14)},
		{name: "after a gap", offset: 20, unchecked: refused, scrubbed: at(4, 18)},
		{name: "the end", offset: 22, unchecked: at(5, 22), scrubbed: at(5, 22)},
		{name: "beyond the end", offset: 30, unchecked: at(5, 22), scrubbed: at(5, 22)},
		{name: "a raised first batch", flipped: lowestBaseOffsetByte, mask: 10 ^ 11, offset: 13, unchecked: refused},
		{name: "a raised indexed batch", flipped: 2*size + lowestBaseOffsetByte, mask: 14 ^ 15, offset: 16,
			unchecked: refused},
		{name: "an invalid header", flipped: 3*size + magicByte, mask: 0xff, offset: 16, unchecked: refused},
		{name: "a lowered last batch", flipped: 4*size + lowestBaseOffsetByte, mask: 20 ^ 18, offset: 21,
			unchecked: refused, scrubbed: at(5, 20)},
	} {
		x, p := openProbed(t, segmentsOf(9), startAt(10))
		x.replicate(two(10), two(12), two(14), two(16), two(20))
		x.flip(10, c.flipped, c.mask)
		find := func(trust headerTrust) string {
			pos, end, err := findTruncationPoint(x.log.list.last(), &x.log.active, c.offset, trust)
			if err == errNotContiguous {
				return refused
			}
			succeed(t, err)
			return fmt.Sprint(pos, " ", end)
		}
		reads := p.readsDuring(func() { expect(t, c.name+": the point", find(headersUnchecked), c.unchecked) })
		if c.reads != "" {
			expect(t, c.name+": the list of reads", reads, c.reads)
		}
		if c.scrubbed != "" {
			expect(t, c.name+": the point after a scrub", find(headersScrubbed), c.scrubbed)
		}
	}
}

func TestATruncationRemovesLaterDamageAndRequestsAnotherScrub(t *testing.T) {
	for damaged, want := range map[bool]string{false: "[]", true: "[12]"} {
		x := newReplica(t, 2)
		if damaged {
			x.flip(12, 3*replicaBatch-1, 1)
			x.scrub()
		}
		succeed(t, x.log.TruncateTo(15, "test"))
		expect(t, "the log end offset", x.leo(), 15)
		expect(t, "the number of damaged segments", len(x.log.Damaged()), 0)
		expectPrinted(t, "the list of segments to scrub", x.log.TakeSuspects(), want)
	}
}

func TestATruncationSavesTheCheckpointsOnlyIfItPassesOne(t *testing.T) {
	for _, c := range []struct {
		name                   string
		committed, start, done int64 // done is the cleaner checkpoint
		wantSaves              int
	}{
		{name: "none", done: 2},
		{name: "at the high watermark", committed: 3},
		{name: "the high watermark", committed: 4, wantSaves: 1},
		{name: "the cleaner checkpoint", done: 4, wantSaves: 1},
		{name: "at the log start offset", start: 3},
		{name: "the log start offset", start: 4, wantSaves: 1},
	} {
		x := newTester(t, segmentsOf(2)).open()
		x.replicate(recordsBetween(0, 5))
		saves := 0
		x.close().open(startAt(c.start), func(o *Options) {
			o.CleanedTo = c.done
			o.SavePositions = func() error {
				saves++
				return nil
			}
		})
		x.log.SetHighWatermark(c.committed)
		succeed(t, x.log.TruncateTo(3, "test"))
		expect(t, c.name+": the number of saves", saves, c.wantSaves)
		x.replicate(recordsAt(3))
		succeed(t, x.log.TruncateTo(3, "test"))
		expect(t, c.name+": the number of saves after repeating it", saves, c.wantSaves)
	}
}

func TestATruncationAboveTheRecoveryPointDoesNotWaitForOtherCheckpoints(t *testing.T) {
	x := newTester(t, DefaultConfig())
	x.open(func(o *Options) { o.SavePositions = func() error { return syscall.ENOSPC } })
	x.replicate(recordsAt(0, 1, 2))
	x.log.SetHighWatermark(1)
	expectCause(t, "the error of moving the log start", x.log.AdvanceLogStart(1, "test"), syscall.ENOSPC)
	expectCause(t, "the error of the truncation", x.log.TruncateTo(2, "test"), nil)
	expect(t, "the log end offset", x.leo(), 2)
}

func TestATruncationRewindsAllStateThatIsDerivedFromTheRecords(t *testing.T) {
	c := segmentsOf(4)
	c.SegmentMs = 1000
	x, p := openProbed(t, c)
	x.replicate(placedAt(idempotent(1, 0, 0, 1, true), 0, 0), placedAt(marker(1, 0, true, 0), 1, 0))
	x.replicate(placedAt(idempotent(2, 0, 0, 1, false), 2, 1), placedAt(exactly(300, ts0), 3, 1))
	x.log.SetHighWatermark(2)
	x.putSnapshots(producersAfter(), 4)
	expect(t, "the list of syncs", p.during("sync", func() { succeed(t, x.log.TruncateTo(2, "test")) }),
		"syncdir, sync 0.log, syncdir")
	expect(t, "the list of snapshots", x.filesWith("snapshot"), "3.snapshot.deleted")
	expect(t, "the number of producers", x.log.ProducerCount(), 1)
	v := x.viewUntilEnd(t)
	expect(t, "the last stable offset", v.LastStableOffset, 2)
	expectPrinted(t, "the list of epochs", v.Epochs, epochsOf(t, leaderepoch.Entry{}).String())
	expect(t, "the list of directory syncs of a flush", p.during("syncdir", func() { succeed(t, x.log.Flush()) }), "")

	x.replicate(placedAt(exactly(100, ts0+1001), 2, 0))
	expect(t, "the list of segments after segment.ms", x.segmentBases(), "[0 2]")
}

func TestATruncationReplacesTheIndexFilesAndSyncsTheRemovalOfSnapshots(t *testing.T) {
	x, p := openProbed(t, segmentsOf(9))
	x.replicate(recordsBetween(0, 4))
	x.close().open(clean)
	succeed(t, x.log.Flush())
	operations := p.during("", func() { succeed(t, x.log.TruncateTo(2, "test")) })
	for _, want := range []string{"remove 4.snapshot, syncdir", "rename 0.index.tmp", "rename 0.timeindex.tmp"} {
		if !strings.Contains(operations, want) {
			t.Errorf("the operations are %q, want them to include %q", operations, want)
		}
	}
}

func TestNoStepOfATruncationHidesAFailure(t *testing.T) {
	for _, underReader := range []bool{false, true} {
		failEachOperation(func(arm func(*diskProbe) func() string) {
			x, p := openProbed(t, segmentsOf(3), keepingDiscarded(new([]Discarded)))
			x.replicate(recordsBetween(0, 4))
			x.log.SetHighWatermark(4)
			x.putSnapshots(producersAfter(), 9)
			if underReader {
				x.viewUntilEnd(t)
			}
			outcome := arm(p)
			err := x.log.TruncateTo(2, "test")
			failed := outcome()
			_, name, _ := strings.Cut(failed, " ")
			if writesIndex := strings.HasPrefix(name, "0.") && strings.Contains(name, "index"); writesIndex {
				expectCause(t, "the error after "+failed, err, nil)
				expect(t, "the number of reports after "+failed, x.count(EventRebuilt), 1)
				return
			}
			expectEIOAfter(t, failed, err)
			if failed == "write 0.log.tmp" {
				expect(t, "the list of temporary files", x.filesWith(".tmp"), "")
			}
		})
	}
}

func TestNoStepOfAFullTruncationHidesAFailure(t *testing.T) {
	failEachOperation(func(arm func(*diskProbe) func() string) {
		x, p := openProbed(t, segmentsOf(3))
		x.replicate(recordsAt(0, 1))
		x.putSnapshots(producersAfter(), 2)
		outcome := arm(p)
		err := x.log.TruncateFullyAndStartAt(9, "test")
		expectEIOAfter(t, outcome(), err)
	})
}

func TestAFullTruncationLeavesADurableLogThatStartsAfresh(t *testing.T) {
	c := segmentsOf(9)
	c.Preallocate = true
	x, p := openProbed(t, c)
	x.replicate(recordsAt(0, 1))
	succeed(t, x.log.TruncateTo(1, "test"))
	succeed(t, x.log.TruncateFullyAndStartAt(9, "test"))
	expect(t, "the recovery point", x.log.RecoveryPoint(), 9)
	expect(t, "the list of directory syncs of a flush", p.during("syncdir", func() { succeed(t, x.log.Flush()) }), "")
	x.close()
	expect(t, "the size of the new segment after Close", len(x.file(segment.LogName(9))), 0)
}

func TestAFullTruncationKeepsOnlyCommittedRecordsAndOnlyIfItCanProceed(t *testing.T) {
	for _, c := range []struct {
		name          string
		highWatermark int64
		saveErr       error
		wantNotes     int
	}{
		{"uncommitted records", 0, nil, 0},
		{"committed records", 2, nil, 1},
		{"a recovery point that cannot be lowered", 2, syscall.ENOSPC, 0},
	} {
		var notes []Discarded
		x := newTester(t, DefaultConfig()).open(keepingDiscarded(&notes), func(o *Options) {
			o.SavePositions = func() error { return c.saveErr }
		})
		x.replicate(recordsAt(0, 1))
		x.commit().log.SetHighWatermark(c.highWatermark)
		expectCause(t, "the error with "+c.name, x.log.TruncateFullyAndStartAt(0, "test"), c.saveErr)
		expect(t, "the number of kept logs with "+c.name, len(notes), c.wantNotes)
	}
}

func TestATruncationCopiesASegmentOnlyForAReaderAndOnlyOnce(t *testing.T) {
	for underReader, want := range map[bool]string{false: "", true: "create 0.log.tmp"} {
		x, p := openProbed(t, DefaultConfig())
		x.replicate(recordsAt(0, 1))
		if underReader {
			x.viewUntilEnd(t)
		}
		expect(t, fmt.Sprint("the list of copies if there is a reader: ", underReader),
			p.during("create 0.log", func() { succeed(t, x.log.TruncateTo(1, "test")) }), want)
	}
}

func TestAReaderThatArrivesDuringATruncationKeepsItsBytes(t *testing.T) {
	for _, c := range []struct {
		name           string
		copyErr        error
		readerFinishes bool
		want           error
	}{
		{name: "a copy"},
		{name: "a full disk", copyErr: syscall.ENOSPC, want: syscall.ENOSPC},
		{name: "a full disk and a finished reader", copyErr: syscall.ENOSPC, readerFinishes: true},
		{name: "an I/O error and a finished reader", copyErr: syscall.EIO, readerFinishes: true, want: syscall.EIO},
	} {
		x, p := openProbed(t, segmentsOf(2))
		x.replicate(recordsAt(0, 1, 2))
		var v *View
		var data Data
		p.before("rename 2.log", func() error {
			v = x.log.View()
			data = must(v.Read(0, 2, 1000, true))
			p.before("write 0.log.tmp", func() error {
				if c.readerFinishes {
					v.Release()
				}
				return c.copyErr
			})
			return nil
		})
		expectCause(t, "the error with "+c.name, x.log.TruncateTo(1, "test"), c.want)
		if c.want == nil {
			expect(t, "the size of the segment after "+c.name, len(x.file(segment.LogName(0))), 100)
		}
		if !c.readerFinishes {
			got, err := data.ReadAll(nil)
			expectCause(t, "the error of the reader after "+c.name, err, nil)
			expect(t, "whether the reader's bytes are intact after "+c.name, bytes.Equal(got, recordsAt(0, 1)), true)
			v.Release()
		}
	}
}

func TestATruncationKeepsTheLastStableOffsetBelowAnUncommittedMarker(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(1, 0, 0, 1, true))
	x.end(marker(1, 0, true, 0))
	x.putSnapshots(new(x.log.cloneProducers()), 2)
	x.replicate(recordsAt(2))
	succeed(t, x.log.TruncateTo(2, "test"))
	expect(t, "the last stable offset", x.viewUntilEnd(t).LastStableOffset, 0)
}
