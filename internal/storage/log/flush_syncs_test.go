package log

import (
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestAFlushSyncsWhatIsNotYetDurable(t *testing.T) {
	x, p := openProbed(t, segmentsOf(2))
	flush := func() { succeed(t, x.log.Flush()) }
	x.replicate(recordsBetween(0, 5))
	expect(t, "the list of syncs for the sealed segments", p.during("sync", func() { succeed(t, x.log.flushSealed()) }),
		"sync 0.log, sync 0.index, sync 0.timeindex, sync 2.snapshot, "+
			"sync 2.log, sync 2.index, sync 2.timeindex, sync 4.snapshot, syncdir, sync leader-epoch-checkpoint")
	expect(t, "the list of syncs from a segment boundary", p.during("sync", flush),
		"sync 2.log, sync 2.index, sync 2.timeindex, sync 4.snapshot, sync 4.log")
	x.replicate(recordsAt(5))
	expect(t, "the list of syncs within the active segment", p.during("sync", flush), "sync 4.log")
	x.close()
	expect(t, "the number of open files", p.open.Load(), 0)
}

func TestTheSnapshotBeforeTheFirstSegmentIsSyncedWithItsFirstRecords(t *testing.T) {
	x, p := openProbed(t, DefaultConfig(), startAt(10), recoverFrom(10))
	x.put(segment.SnapshotName(10), producer.FormatSnapshot(&producer.Table{}))
	for i, want := range []string{"sync 10.snapshot", ""} {
		x.replicate(recordsAt(10 + int64(i)))
		expect(t, fmt.Sprint("the sync of flush ", i),
			p.during("sync 10.snap", func() { succeed(t, x.log.Flush()) }), want)
	}
}

func TestAnyFailureOfAFlushTakesTheLogOfflineAndKeepsTheRecoveryPoint(t *testing.T) {
	failEachOperation(func(arm func(*diskProbe) func() string) {
		x, p := openProbed(t, segmentsOf(2))
		x.replicate(recordsAt(0, 1, 2))
		outcome := arm(p)
		err := x.log.Flush()
		failed := outcome()
		expectEIOAfter(t, failed, err)
		expectEIOAfter(t, failed, x.log.Err())
		expect(t, "whether the recovery point is raised after "+failed, x.log.RecoveryPoint() > 0, failed == "")
		expect(t, "the number of open files after "+failed, p.open.Load(), 2)
	})
}

func TestAFileThatVanishesDuringAFlushIsAFailureOnlyIfTheLogDidNotRemoveIt(t *testing.T) {
	truncate := func(l *Log) error { return l.TruncateTo(1, "test") }
	for _, c := range []struct {
		name        string
		meanwhile   func(*Log) error
		cause, want error
	}{
		{"nothing", func(*Log) error { return nil }, fs.ErrNotExist, fs.ErrNotExist},
		{"a truncation", truncate, fs.ErrNotExist, nil},
		{"a full truncation", func(l *Log) error { return l.TruncateFullyAndStartAt(0, "test") }, fs.ErrNotExist, nil},
		{"Close", (*Log).Close, fs.ErrNotExist, nil},
		{"a truncation and an I/O error", truncate, syscall.EIO, syscall.EIO},
	} {
		x, p := openProbed(t, DefaultConfig())
		x.replicate(recordsAt(0, 1))
		p.before("syncdir", func() error {
			succeed(t, c.meanwhile(x.log))
			return c.cause
		})
		expectCause(t, "the error of a flush with "+c.name, x.log.Flush(), c.want)
		expectCause(t, "the error of the log after "+c.name, x.log.Err(), c.want)
	}
}

func TestFlushMsCountsFromTheLastFlushAndNeedsUnflushedRecords(t *testing.T) {
	c := DefaultConfig()
	c.FlushMs = 1000
	c.FlushMessages = 3
	for name, flush := range map[string]func(*tester){
		"Flush":          func(x *tester) { succeed(t, x.log.Flush()) },
		"flush.messages": func(x *tester) { x.replicate(recordsAt(0, 1, 2)) },
	} {
		x, p := openProbed(t, c)
		syncsAfter := func(d time.Duration) string {
			return p.during("sync 0.log", func() { succeed(t, x.log.FlushDue(x.now.Add(d))) })
		}
		x.now = x.now.Add(time.Minute)
		flush(x)
		expect(t, name+": the list of syncs without new records", syncsAfter(time.Hour), "")
		x.replicate(recordsAt(x.leo()))
		expect(t, name+": the list of syncs before flush.ms", syncsAfter(999*time.Millisecond), "")
		expect(t, name+": the list of syncs at flush.ms", syncsAfter(time.Second), "sync 0.log")
	}
}

// withHeldRecords returns a log whose offsets 1 and 2 await the deferred flushes in queued.
func withHeldRecords(t *testing.T, change ...func(*Options)) (x *tester, queued *[]func()) {
	c := DefaultConfig()
	c.FlushMessages = 1
	queued = new([]func())
	change = append(change, func(o *Options) { o.Flush = func(f func()) { *queued = append(*queued, f) } })
	x = newTester(t, c).open(change...)
	x.replicate(recordsAt(0))
	must(x.log.AppendAsFollowerDeferred(recordsAt(1), 0))
	must(x.log.AppendAsFollowerDeferred(recordsAt(2), 0))
	return x, queued
}

func TestADeferredFlushReturnsItsSlot(t *testing.T) {
	slots := make(chan struct{}, 1)
	x, queued := withHeldRecords(t, func(o *Options) { o.FlushSlots = slots })
	expect(t, "the number of queued flushes", len(*queued), 1)
	(*queued)[0]()
	expect(t, "AckEnd", x.viewUntilEnd(t).AckEnd, 3)
	expect(t, "the number of slots in use", len(slots), 0)
}

func TestHeldRecordsNoLongerDelayOthersOnceTheyAreFlushedOrGone(t *testing.T) {
	for name, step := range map[string]func(*tester){
		"a flushing append": func(x *tester) { x.replicate(recordsAt(3)) },
		"a truncation":      func(x *tester) { succeed(t, x.log.TruncateTo(1, "test")) },
		"a full truncation": func(x *tester) { succeed(t, x.log.TruncateFullyAndStartAt(9, "test")) },
	} {
		x, _ := withHeldRecords(t)
		step(x)
		x.log.SetConfig(DefaultConfig())
		info := must(x.try(batchA, 0, AppendOptions{Deferred: true}))
		expect(t, "Held after "+name, info.Held, false)
	}
}

func TestAFlushBelowTheHeldOffsetsReleasesNothing(t *testing.T) {
	var f deferredFlush
	expect(t, "whether anything is released while nothing is held", f.releaseBelow(5, 9), false)
	f.hold(5)
	expect(t, "whether a flush up to the first held offset releases it", f.releaseBelow(5, 9), false)
}

// killedWithRecords returns a log with two records that was opened after a kill.
func killedWithRecords(t *testing.T) (*tester, *diskProbe) {
	x := newTester(t, DefaultConfig()).open()
	x.replicate(recordsAt(0, 1))
	p := x.crash(vfs.LoseNothing, 0).probed()
	return x.open(recoverFrom(0), startAt(0)), p
}

func TestOnlyTheFirstAppendAfterAKillSyncsTheInheritedTail(t *testing.T) {
	x, p := killedWithRecords(t)
	_, needed := x.log.LogStartToSave()
	expect(t, "whether the log start must be checkpointed at first", needed, true)
	expect(t, "the first append's list of syncs", p.during("sync", func() { x.append(batchA) }), "sync 0.log, syncdir")
	expect(t, "the second append's list of syncs", p.during("sync", func() { x.append(batchA) }), "")
	expect(t, "the list of directory syncs of a flush", p.during("syncdir", func() { succeed(t, x.log.Flush()) }), "")
	_, needed = x.log.LogStartToSave()
	expect(t, "whether the log start must still be checkpointed", needed, false)
}

func TestNothingIsAppendedToAnInheritedTailThatCannotBeSynced(t *testing.T) {
	for _, operation := range []string{"sync 0.log", "syncdir"} {
		x, p := killedWithRecords(t)
		p.failNext(operation, syscall.EIO)
		_, err := x.try(batchA, 0, AppendOptions{})
		expectEIOAfter(t, operation, err)
		expect(t, "the size of the segment", len(x.file(segment.LogName(0))), 200)
	}
}

func TestANewEpochSyncsOnlyWhatRecoveryCannotRebuild(t *testing.T) {
	const content, everything = "sync leader-epoch-checkpoint.tmp", "sync leader-epoch-checkpoint.tmp, syncdir"
	in := func(epoch int32, offset int64) []byte { return placedAt(exactly(100, ts0), offset, epoch) }
	for _, c := range []struct {
		name    string
		prepare func(*tester)
		batches [][]byte
		want    string
	}{
		{"the first epoch", func(*tester) {}, [][]byte{in(1, 0)}, ""},
		{"two first epochs", func(*tester) {}, [][]byte{in(1, 0), in(2, 1)}, content},
		{"after records without one", func(x *tester) { x.replicate(in(-1, 0)) }, [][]byte{in(1, 1)}, content},
		{"a later epoch", func(x *tester) { x.replicate(in(0, 0)) }, [][]byte{in(1, 1)}, content},
		{"a tiered topic", func(x *tester) { x.log.SetConfig(Config{Tiered: true}) }, [][]byte{in(1, 0)}, everything},
		{"remote records", func(x *tester) {
			remote := Remote{0, 5, epochsOf(t, leaderepoch.Entry{})}
			succeed(t, x.log.StartAfterRemote(remote, producer.FormatSnapshot(&producer.Table{}), "test", Delete))
		}, [][]byte{in(1, 5)}, everything},
	} {
		x, p := openProbed(t, DefaultConfig())
		c.prepare(x)
		succeed(t, x.log.Flush())
		expect(t, c.name+": the list of syncs", p.during("sync", func() { x.replicate(c.batches...) }), c.want)
		leftToTheFlush := p.during("syncdir", func() { succeed(t, x.log.Flush()) }) != ""
		expect(t, c.name+": whether the next flush syncs the directory", leftToTheFlush, c.want != everything)
	}
}

func TestCloseWritesOnlyIfTheFilesAreOutOfDate(t *testing.T) {
	reopened := func(x *tester) {
		x.replicate(recordsAt(0))
		x.close().open(clean)
	}
	for _, c := range []struct {
		name        string
		preallocate bool
		prepare     func(*tester)
		wantWrites  bool
	}{
		{name: "a new log", prepare: func(*tester) {}},
		{name: "a new log with an epoch", prepare: func(x *tester) { must(x.log.BecomeLeader(3)) }},
		{name: "an unchanged log", prepare: reopened},
		{name: "a preallocated log", preallocate: true, prepare: func(*tester) {}, wantWrites: true},
		{name: "a log below its high watermark", wantWrites: true, prepare: func(x *tester) {
			x.close().open(clean, func(o *Options) { o.HighWatermark = 5 })
		}},
		{name: "a log that was truncated to nothing", wantWrites: true, prepare: func(x *tester) {
			x.replicate(recordsAt(0))
			succeed(t, x.log.TruncateTo(0, "test"))
		}},
		{name: "a log with new producers", wantWrites: true, prepare: func(x *tester) {
			reopened(x)
			x.log.replaceProducers(producer.Table{})
		}},
	} {
		x, p := openProbed(t, Config{SegmentBytes: 1000, Preallocate: c.preallocate})
		c.prepare(x)
		expect(t, "whether Close writes "+c.name, p.during("", func() { x.close() }) != "", c.wantWrites)
	}
}

// beforeClose returns a log for which Close has to write every kind of file.
func beforeClose(t *testing.T) (*tester, *diskProbe) {
	c := segmentsOf(3)
	c.Preallocate = true
	x, p := openProbed(t, c)
	x.replicate(recordsAt(0, 1))
	succeed(t, x.log.Flush())
	must(x.log.BecomeLeader(1))
	return x, p
}

func TestCloseSyncsTheRecordsBeforeTheFilesThatDescribeThem(t *testing.T) {
	x, p := beforeClose(t)
	expect(t, "the list of syncs", p.during("sync", func() { x.close() }), strings.Join([]string{
		"sync 0.log, syncdir", "sync 0.index, sync 0.timeindex", "sync leader-epoch-checkpoint.tmp, syncdir",
		"sync 2.snapshot.tmp, syncdir", "syncdir",
	}, ", "))
	expect(t, "the size of the segment", len(x.file(segment.LogName(0))), 200)
}

func TestCloseReportsAnyFailureOnceAndReleasesItsFiles(t *testing.T) {
	failEachOperation(func(arm func(*diskProbe) func() string) {
		x, p := beforeClose(t)
		outcome := arm(p)
		err := x.log.Close()
		failed := outcome()
		expectEIOAfter(t, failed, err)
		expect(t, "the number of open files after "+failed, p.open.Load(), 0)
		expectCause(t, "the error of a second Close", x.log.Close(), nil)
	})
}
