package log

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// producersAfter returns the state after the given batches of one record each, which start at offset 0.
func producersAfter(batches ...record.Batch) *producer.Table {
	var p producer.Table
	for i, b := range batches {
		p.Appended(placedAt(b, int64(i), 0), ts0)
	}
	return &p
}

// putSnapshots writes p as the snapshot at each offset.
func (x *tester) putSnapshots(p *producer.Table, offsets ...int64) {
	for _, offset := range offsets {
		x.put(segment.SnapshotName(offset), producer.FormatSnapshot(p))
	}
}

// sequenced returns a batch of producer 1 with one record.
func sequenced(sequence int32) record.Batch { return idempotent(1, 0, sequence, 1, false) }

// withSequences returns a committed log with the sequences [0, n) of producer 1, and perSegment of them in a segment.
func withSequences(t *testing.T, n, perSegment int32) (*tester, *diskProbe) {
	c := segmentsOf(0)
	c.SegmentBytes = perSegment * int32(len(sequenced(0)))
	x, p := openProbed(t, c)
	for sequence := range n {
		x.append(sequenced(sequence))
	}
	return x, p
}

func TestOnlyAHeaderThatJustAdvancesASequenceIsTrustedWithoutItsCRC(t *testing.T) {
	inTxn := func(sequence int32) record.Batch { return idempotent(1, 0, sequence, 1, true) }
	end := marker(1, 0, true, 0)
	withoutProducer := inTxn(0)
	copy(withoutProducer[43:], slices.Repeat([]byte{0xff}, 8))
	markerInSequence := end.Clone()
	copy(markerInSequence[53:], []byte{0, 0, 0, 1})
	for name, c := range map[string]struct {
		before *producer.Table
		next   record.Batch
		want   bool
	}{
		"no producer":                      {producersAfter(), batchA, true},
		"a transaction without a producer": {producersAfter(), withoutProducer, false},
		"a new producer":                   {producersAfter(), sequenced(0), false},
		"the next sequence":                {producersAfter(sequenced(0)), sequenced(1), true},
		"a skipped sequence":               {producersAfter(sequenced(0)), sequenced(2), false},
		"a new epoch":                      {producersAfter(sequenced(0)), idempotent(1, 1, 1, 1, false), false},
		"a producer without batches":       {producersAfter(end), inTxn(1), false},
		"the start of a transaction":       {producersAfter(sequenced(0)), inTxn(1), false},
		"an open transaction":              {producersAfter(inTxn(0)), inTxn(1), true},
		"a marker":                         {producersAfter(inTxn(0)), markerInSequence, false},
		"a plain batch in a transaction":   {producersAfter(inTxn(0)), sequenced(1), false},
		"a plain batch after one":          {producersAfter(inTxn(0), end), sequenced(1), false},
	} {
		expect(t, "the trust in "+name, continuesProducer(c.before, c.next), c.want)
	}
}

func TestAReplayStartsFromTheNewestSnapshotThatIsSafe(t *testing.T) {
	plain := producersAfter(sequenced(0))
	open, ended := producersAfter(idempotent(1, 0, 0, 1, true)), producersAfter(marker(1, 0, true, 0))
	for _, c := range []struct {
		name                          string
		table                         *producer.Table
		start, upTo, hw, removed, gap int64 // gap is the end of the missing batches, if there are any
		want                          int64
	}{
		{name: "at the end", table: plain, upTo: 6, want: 6},
		{name: "below the end", table: plain, upTo: 5, want: 4},
		{name: "at the log start", table: plain, start: 4, upTo: 5, want: 4},
		{name: "below the log start", table: plain, start: 5, upTo: 5, want: -1},
		{name: "uncommitted markers", table: ended, upTo: 6, hw: 5, want: 4},
		{name: "removed markers", table: open, upTo: 6, removed: 7, want: -1},
		{name: "removed markers before it", table: open, upTo: 6, removed: 6, want: 6},
		{name: "removed markers and no transaction", table: plain, upTo: 6, removed: 7, want: 6},
		{name: "at the end of missing batches", table: ended, upTo: 6, hw: 2, gap: 4, want: 4},
		{name: "after missing batches", table: ended, upTo: 6, hw: 2, gap: 5, want: 6},
		{name: "missing batches up to the end", table: ended, upTo: 6, hw: 2, gap: 6, want: 6},
		{name: "missing batches after the end", table: ended, upTo: 6, hw: 2, gap: 7, want: 2},
		{name: "committed after missing batches", table: ended, upTo: 6, hw: 4, gap: 2, want: 4},
	} {
		x := newTester(t, DefaultConfig()).open(startAt(c.start))
		succeed(t, x.log.RestartCopy(Removal{End: c.removed}, c.start, "test"))
		x.putSnapshots(c.table, 2, 4, 6)
		var seg logSegment
		if c.gap > 0 {
			seg.damage.Store(&[]damagedRange{missingRange(1, c.gap, 100)})
		}
		_, at, err := x.log.snapshotForReplay([]*logSegment{&seg}, c.upTo, c.hw)
		succeed(t, err)
		expect(t, c.name+": the offset of the snapshot", at, c.want)
	}
}

func TestACorruptSnapshotIsReportedAndRemoved(t *testing.T) {
	x, _ := withSequences(t, 5, 2)
	x.put(segment.SnapshotName(4), nil)
	_, at, err := x.log.newestSnapshot(5, 5)
	succeed(t, err)
	expect(t, "the offset of the snapshot used", at, 2)
	expect(t, "the list of snapshots", x.filesWith("snapshot"), "2.snapshot")
	_, corruption := producer.ParseSnapshot(nil)
	expect(t, "the event", x.newestEvent(EventRebuilt), Event{
		Kind: EventRebuilt, Topic: "t", From: 4, To: 5, Cause: segment.SnapshotName(4) + ": " + corruption.Error(),
	})
}

func TestStartupKeepsOnlyValidSnapshotsAtSegmentStartsAndTheNewest(t *testing.T) {
	x, _ := withSequences(t, 7, 3)
	x.putSnapshots(producersAfter(), 1, 4, 7, 8)
	x.put(segment.SnapshotName(6), nil)
	x.log.opened.names = must(segment.ListFiles(x.fs, x.dir)) // as during Open
	succeed(t, x.log.checkSnapshots())
	expectPrinted(t, "the list of valid snapshots", must(x.log.snapshotOffsets()), "[1 3 4 7 8]")
	x.log.opened.names = must(segment.ListFiles(x.fs, x.dir))
	succeed(t, x.log.pruneSnapshots())
	expectPrinted(t, "the list of useful snapshots", must(x.log.snapshotOffsets()), "[3 7]")
	x.log.opened.names = must(segment.ListFiles(x.fs, x.dir))
	succeed(t, x.log.writeSnapshot(9, syncLater))
	expectPrinted(t, "the list after another is written", must(x.log.snapshotOffsets()), "[3 7 9]")
}

func TestASnapshotAtASegmentStartBeyondTheLogEndIsRemoved(t *testing.T) {
	const far = 2 * beyondIndexRange
	x, p := openProbed(t, DefaultConfig())
	p.failNext(fmt.Sprint("write ", far, ".log"), syscall.ENOSPC)
	_, err := x.log.AppendAsFollower(recordsAt(0, far), 0)
	expectCause(t, "the error of the append", err, syscall.ENOSPC)
	succeed(t, x.log.pruneSnapshots())
	expect(t, "the list of snapshots", x.filesWith("snapshot"), "")
}

func TestNoUseOfSnapshotsHidesAnIOError(t *testing.T) {
	for _, use := range []func(*Log) error{
		(*Log).checkSnapshots,
		(*Log).pruneSnapshots,
		func(l *Log) error { return l.removeSnapshotsAbove(2) },
		func(l *Log) error {
			_, err := l.replayProducers(l.list.segs, l.stateOf, 5, 5)
			return err
		},
		func(l *Log) error {
			return l.reloadRecentBatches(producersAfter(sequenced(0)), l.list.segs, l.stateOf, 4)
		},
	} {
		failEachOperation(func(arm func(*diskProbe) func() string) {
			x, p := withSequences(t, 5, 2)
			x.put(segment.SnapshotName(4), nil)
			x.putSnapshots(producersAfter(), 1, 9)
			outcome := arm(p)
			err := use(x.log)
			expectEIOAfter(t, outcome(), err)
			if _, isCorrupt := err.(*CorruptError); isCorrupt {
				t.Errorf("got %v, want an I/O error that does not count as corruption", err)
			}
		})
	}
}

func TestAReplayReturnsAnErrorOfTheOffsetIndex(t *testing.T) {
	x, p := withLargeSegment(t)
	seg := x.log.list.segs[0]
	p.failNext("read 0.index", syscall.EIO)
	expectCause(t, "the error of a replay",
		replaySegment(x.dir, producersAfter(), seg, &seg.sealed, 5, 9, ts0, nil), syscall.EIO)
	p.failNext("read 0.index", syscall.EIO)
	expectCause(t, "the error of a reload",
		collectBatches(producersAfter(), nil, seg, &seg.sealed, 100, 9), syscall.EIO)
}

func TestAReplayReadsOnlyBetweenItsSnapshotAndItsEnd(t *testing.T) {
	size := len(sequenced(0))
	for _, c := range []struct {
		snapshot, upTo int64
		want           string
	}{
		{4, 8, "4.log@0"},
		{7, 8, fmt.Sprint("4.log@", 2*size)},
		{4, 6, "4.log@0"},
	} {
		x, p := withSequences(t, 9, 4)
		x.remove(segment.SnapshotName(8))
		var batches []record.Batch
		for sequence := range int32(c.snapshot) {
			batches = append(batches, sequenced(sequence))
		}
		x.putSnapshots(producersAfter(batches...), c.snapshot)
		x.now = x.now.Add(time.Hour)
		var table producer.Table
		reads := p.readsDuring(func() {
			table = must(x.log.replayProducers(x.log.list.segs, x.log.stateOf, c.upTo, 9))
		})
		where := fmt.Sprintf(" from %d to %d", c.snapshot, c.upTo)
		expect(t, "the list of reads"+where, reads, c.want)
		last, _ := table.ByID[1].LastBatch()
		expect(t, "the last offset"+where, last.LastOffset, c.upTo-1)
		expect(t, "the number of known batches"+where, int64(table.ByID[1].Count), 1+c.upTo-c.snapshot)
	}
}

func TestARestartDoesNotExpireAProducerWithOldTimestamps(t *testing.T) {
	x, _ := withSequences(t, 1, 2)
	x.close()
	x.now = x.now.Add(48 * time.Hour)
	expect(t, "the number of expired producers", x.open(clean).log.ExpireProducers(), 0)
}

func TestAReplayReportsABaseOffsetBeyondItsSegmentOnlyIfProducersDependOnIt(t *testing.T) {
	for name, c := range map[string]struct {
		first, damaged record.Batch
		want           error
	}{
		"no producer":         {exactly(100, ts0), exactly(100, ts0), nil},
		"a producer's batch":  {exactly(100, ts0), sequenced(0), segment.ErrTorn},
		"an open transaction": {idempotent(1, 0, 0, 1, true), exactly(100, ts0), segment.ErrTorn},
	} {
		x := newTester(t, DefaultConfig()).open()
		x.replicate(placedAt(c.first, 0, 0), placedAt(c.damaged, 1, 0))
		x.flip(0, len(c.first)+lowestBaseOffsetByte, 1^2)
		_, err := x.log.replayProducers(x.log.list.segs, x.log.stateOf, 2, 2)
		expectCause(t, "the error with "+name, err, c.want)
	}
}

func TestAReplayReportsAnInvalidHeader(t *testing.T) {
	x, _ := withSequences(t, 2, 2)
	x.flip(0, magicByte, 0xff)
	_, err := x.log.replayProducers(x.log.list.segs, x.log.stateOf, 2, 2)
	expectErrorType[*CorruptError](t, "the replay", err)
}

// rememberedSequences returns the sequences below 10 for which p would recognize a retry of producer 1.
func rememberedSequences(p *producer.Table) (sequences []int32) {
	for sequence := range int32(10) {
		if _, ok := p.ByID[1].Duplicate(sequence, sequence); ok {
			sequences = append(sequences, sequence)
		}
	}
	return sequences
}

// snapshotAfter returns the state as a snapshot has it whose last batch has the given sequence and offset.
func snapshotAfter(sequence int32, offset int64) *producer.Table {
	var p producer.Table
	p.Appended(placedAt(sequenced(sequence), offset, 0), ts0)
	return &p
}

func TestRecentBatchesAreReloadedOnlyIfTheSnapshotConfirmsThem(t *testing.T) {
	for _, c := range []struct {
		name      string
		snapshot  *producer.Table
		start, at int64
		want      string
	}{
		{"at a segment start", snapshotAfter(3, 3), 0, 4, "[0 1 2 3]"},
		{"inside a segment", snapshotAfter(2, 2), 0, 3, "[0 1 2]"},
		{"in the first segment", snapshotAfter(1, 1), 0, 2, "[0 1]"},
		{"another offset", snapshotAfter(3, 2), 0, 4, "[3]"},
		{"another sequence", snapshotAfter(7, 3), 0, 4, "[7]"},
		{"a deleted segment", snapshotAfter(3, 3), 2, 4, "[2 3]"},
		{"a partly deleted segment", snapshotAfter(3, 3), 3, 4, "[3]"},
		{"beyond the log", snapshotAfter(5, 5), 0, 7, "[5]"},
	} {
		x, _ := withSequences(t, 6, 2)
		succeed(t, x.log.AdvanceLogStart(c.start, "test"))
		succeed(t, x.log.reloadRecentBatches(c.snapshot, x.log.list.segs, x.log.stateOf, c.at))
		expectPrinted(t, c.name+": the list of sequences", rememberedSequences(c.snapshot), c.want)
	}
}

func TestRecentBatchesAreReloadedPastMarkersAndOtherProducers(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	for i, b := range []record.Batch{sequenced(0), idempotent(2, 0, 0, 1, false), sequenced(1), marker(1, 0, true, 0)} {
		x.replicate(placedAt(b, int64(i), 0))
	}
	snapshot := snapshotAfter(1, 2)
	succeed(t, x.log.reloadRecentBatches(snapshot, x.log.list.segs, x.log.stateOf, 4))
	expectPrinted(t, "the list of sequences", rememberedSequences(snapshot), "[0 1]")
}

func TestTheReloadOfRecentBatchesGoesBackALimitedNumberOfBytes(t *testing.T) {
	x, p := withSequences(t, 4, 1)
	for size, want := range map[int64]string{recentBatchBytes: "[3]", recentBatchBytes/2 + 1: "[2 3]"} {
		// A segment ends for the reload where its file does, so the files need not be as large as their states say.
		state := func(i int) *segmentState { return &segmentState{size: size, end: int64(i + 1)} }
		snapshot := snapshotAfter(3, 3)
		succeed(t, x.log.reloadRecentBatches(snapshot, x.log.list.segs, state, 4))
		expectPrinted(t, fmt.Sprintf("the list of sequences with segments of %d bytes", size),
			rememberedSequences(snapshot), want)
	}
	expect(t, "the list of reads without producers", p.readsDuring(func() {
		succeed(t, x.log.reloadRecentBatches(producersAfter(), x.log.list.segs, x.log.stateOf, 4))
	}), "")

	x, p = openProbed(t, segmentsOf(5))
	x.replicate(recordsBetween(0, 5))
	for bytes, want := range map[int64]string{199: "0.log@300", 200: "0.log@200", 399: "0.log@100", 400: "0.log@0"} {
		expect(t, fmt.Sprintf("the list of reads for the last %d bytes", bytes), p.readsDuring(func() {
			succeed(t, collectBatches(producersAfter(), nil, x.log.list.last(), &x.log.active, bytes, 5))
		}), want)
	}
}

func TestRecentBatchesAreReloadedOnlyAfterACrash(t *testing.T) {
	x, _ := withSequences(t, 5, 2)
	x.commit()
	crashed := x.fork(vfs.LoseNothing, 0).open(recoverFrom(5))
	expectPrinted(t, "the list of sequences after a crash", rememberedSequences(new(crashed.log.cloneProducers())),
		"[0 1 2 3 4]")
	x.close().open(clean)
	expectPrinted(t, "the list of sequences after a clean shutdown", rememberedSequences(new(x.log.cloneProducers())),
		"[4]")

	p := crashed.crash(vfs.LoseNothing, 0).probed()
	p.interrupt = func(operation string) error {
		isReload := operation == "read 2.log" && slices.Contains(p.operations, "read 4.snapshot")
		if isReload {
			p.interrupt = nil
			return syscall.EIO
		}
		return nil
	}
	o := crashed.options()
	o.RecoveryPoint = 5
	_, err := Open(o)
	expectCause(t, "the error of a start that cannot reload them", err, syscall.EIO)
}

func TestATruncationKeepsWhatAReplayCannotKnowAboutProducers(t *testing.T) {
	x, _ := withSequences(t, 5, 2)
	succeed(t, x.log.TruncateTo(4, "test"))
	expectPrinted(t, "the list of sequences before the snapshot", rememberedSequences(new(x.log.cloneProducers())),
		"[0 1 2 3]")

	x, _ = withSequences(t, 1, 10)
	x.append(batchA)
	x.append(batchA)
	succeed(t, x.log.AdvanceLogStart(1, "test"))
	succeed(t, x.log.TruncateTo(3, "test"))
	expect(t, "the number of producers below the log start offset", x.log.ProducerCount(), 1)
}

func TestRecoveryTakesDeletedProducersFromALaterSnapshotOnlyIfItHadNoEarlierOne(t *testing.T) {
	for _, c := range []struct {
		name         string
		start, point int64
		want         int
	}{
		{"a scan from the log start", 2, 2, 1},
		{"a scan from a later segment", 2, 4, 0},
		{"no deletion", 0, 0, 0},
	} {
		x := newTester(t, segmentsOf(2)).open()
		x.replicate(recordsBetween(0, 6))
		x.close()
		// Only the last snapshot has this producer, of which only a marker is known.
		x.putSnapshots(producersAfter(marker(1, 0, true, 0)), 6)
		x.open(startAt(c.start), recoverFrom(c.point))
		expect(t, "the number of producers after "+c.name, x.log.ProducerCount(), c.want)
	}
}

func TestAReplayReportsEachAbortedTransactionOnce(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	for sequence := range int32(2) {
		x.append(idempotent(1, 0, sequence, 1, true))
		x.end(marker(1, 0, false, 0))
	}
	var aborted []string
	err := replaySegment(x.dir, producersAfter(), x.log.list.last(), &x.log.active, 2, 4, ts0, func(e index.TxnEntry) {
		aborted = append(aborted, fmt.Sprint(e.FirstOffset, "-", e.LastOffset))
	})
	succeed(t, err)
	expect(t, "the list of transactions from offset 2", strings.Join(aborted, " "), "2-3")
}
