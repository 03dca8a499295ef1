package log

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestAnEmptyConfigTakesTheDefaults(t *testing.T) {
	want := DefaultConfig()
	got := newTester(t, Config{}).open().log.Config()
	got.MaxDecompressedBytes = want.MaxDecompressedBytes // 0 is valid for this field, and is kept
	expect(t, "the configuration", got, want)
}

func TestLogsWithEqualSettingsShareOneConfig(t *testing.T) {
	a, b := newTester(t, segmentsOf(77)).open(), newTester(t, segmentsOf(77)).open()
	expect(t, "the address of the second configuration", b.log.config.Load(), a.log.config.Load())
}

func TestAPauseEndsExactlyAtItsTime(t *testing.T) {
	c := Config{PausedUntil: ts0}
	expect(t, "Paused a millisecond earlier", c.Paused(time.UnixMilli(ts0-1)), true)
	expect(t, "Paused at that time", c.Paused(time.UnixMilli(ts0)), false)
}

func TestACheckpointErrorNamesItsLine(t *testing.T) {
	_, err := ParseCheckpoint([]byte("0\n2\nt 0 1\nt 1\n"))
	expectPrinted(t, "the error", err, "checkpoint file is corrupt: line 4 has 2 fields, want 3")
}

func TestACheckpointCountsAsEmptyOnlyOnceItIsReadAndSetAside(t *testing.T) {
	failEachOperation(func(arm func(*diskProbe) func() string) {
		x, p := openProbed(t, DefaultConfig())
		x.put("checkpoint", []byte("garbage"))
		outcome := arm(p)
		_, err := readCheckpoint(p, x.dir+"/checkpoint", x.now, func(error) {})
		failed := outcome()
		expectEIOAfter(t, failed, err)
		expect(t, "whether the file is in place after "+failed, x.exists("checkpoint"), failed != "")
	})
}

func TestANewLeaderEpochIsVisibleAtOnceAndSavedOnRequest(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(batchA)
	expect(t, "the start of the epoch", must(x.log.BecomeLeader(3)), 2)
	want := epochsOf(t, leaderepoch.Entry{}, leaderepoch.Entry{Epoch: 3, StartOffset: 2}).String()
	expectPrinted(t, "the list of epochs in a view", x.viewUntilEnd(t).Epochs, want)
	succeed(t, x.log.SyncEpochs())
	expectPrinted(t, "the checkpoint", must(leaderepoch.Parse(x.file(leaderepoch.CheckpointName))), want)
}

func TestANegativeLeaderEpochIsRejected(t *testing.T) {
	_, err := newTester(t, DefaultConfig()).open().log.BecomeLeader(-1)
	expectPrinted(t, "the error", err, "cannot assign leader epoch -1 at offset 0")
}

func TestACallThatChangesNothingPublishesNoView(t *testing.T) {
	x, p := openProbed(t, DefaultConfig())
	x.append(batchA)
	for name, call := range map[string]func(){
		"the same high watermark": func() { x.log.SetHighWatermark(2) },
		"the same leader epoch":   func() { must(x.log.BecomeLeader(0)) },
		"a truncation to the end": func() { succeed(t, x.log.TruncateTo(2, "test")) },
		"an append that is rolled back": func() {
			p.failNext("write", syscall.ENOSPC)
			_, err := x.try(batchA, 0, AppendOptions{})
			expectCause(t, "the error of the append", err, syscall.ENOSPC)
		},
	} {
		before := x.viewUntilEnd(t)
		call()
		expect(t, "whether the view is the same after "+name, x.viewUntilEnd(t) == before, true)
	}
}

func TestOnlyTheFirstFailureOfALogIsReported(t *testing.T) {
	x, p := openProbed(t, DefaultConfig())
	x.append(batchA)
	p.failNext("sync", syscall.EIO)
	first := x.log.Flush()
	x.log.MarkOffline(syscall.EROFS)
	x.log.lose(&CorruptError{Err: segment.ErrTorn})
	expect(t, "the error of the log", x.log.Err(), first)
	expectPrinted(t, "the list of events", x.events,
		fmt.Sprint([]Event{{Kind: EventOffline, Topic: "t", From: 2, To: 2, Cause: first.Error()}}))
}

func TestCorruptionThatStopsAChangeFailsOnlyTheLog(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	damage := &CorruptError{Err: errors.New("test")}
	expectCause(t, "the error", x.log.offlineUnlessTyped("test", fmt.Errorf("wrapped: %w", damage)), damage)
	expect(t, "the error of the log", x.log.Err(), error(damage))
	expect(t, "the number of directory failures", x.count(EventOffline), 0)
}

func TestFilesAreClosedWithTheLastViewOfThem(t *testing.T) {
	x, p := openProbed(t, segmentsOf(1))
	x.replicate(recordsAt(0, 1))
	expect(t, "the size", x.log.Size(), 200)
	v := x.log.View()
	x.close()
	expect(t, "the number of open files under a view", p.open.Load(), 2)
	v.Release()
	expect(t, "the number of open files after it", p.open.Load(), 0)
	expect(t, "whether the released view can be acquired", v.acquire(), false)

	defer func() { expectPrinted(t, "the panic", recover(), "log view of /data/t-0 released 1 times too often") }()
	v.Release()
}

func TestASegmentWithHiddenBatchesIsAsRecentAsTheNextOne(t *testing.T) {
	for _, c := range []struct{ own, next, want int64 }{{5, 9, 9}, {9, 5, 9}, {5, 0, 5}, {5, -1, -1}} {
		damaged := segmentState{maxTimestamp: timestampOffset{timestamp: c.own}, contents: batchesHidden}
		v := &View{
			list:   newSegmentList([]*logSegment{{sealed: damaged}, {base: 1}}),
			active: segmentState{maxTimestamp: timestampOffset{timestamp: c.next}},
		}
		expect(t, fmt.Sprintf("the largest timestamp for %d before %d", c.own, c.next),
			v.Segments()[0].LargestTimestamp, c.want)
	}
}
