package log

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestALeaderAppendDescribesWhatItStored(t *testing.T) {
	x := newTester(t, DefaultConfig()).open(startAt(10))
	b := batch(2, 400, ts0-5)
	must(x.log.BecomeLeader(0))
	expect(t, "the first append of an epoch", x.append(b), AppendInfo{
		BaseOffset: 10, LastOffset: 11, LogAppendTime: -1, LogStartOffset: 10, MaxTimestamp: ts0 - 5, Bytes: len(b),
		SyncedEpochs: true,
	})

	c := DefaultConfig()
	c.LogAppendTime = true
	c.CompressionType = "snappy"
	x.log.SetConfig(c)
	info := x.append(b)
	stored := x.batchAt(12)
	expect(t, "the stored codec", stored.Codec(), record.Snappy)
	expect(t, "an append that is stamped and compressed", info, AppendInfo{
		BaseOffset: 12, LastOffset: 13, LogAppendTime: ts0, LogStartOffset: 10, MaxTimestamp: ts0, Bytes: len(stored),
		Rebuilt: true,
	})
}

func TestEachCodecIsAppliedWithItsOwnLevel(t *testing.T) {
	c := Config{GzipLevel: 1, LZ4Level: 2, ZstdLevel: 3}
	for name, want := range map[string]string{
		"producer": "false 0", "snappy": "true 0", "gzip": "true 1", "lz4": "true 2", "zstd": "true 3",
	} {
		c.CompressionType = name
		o := validateOptions(&c, &AppendOptions{})
		expect(t, "the conversion and level for "+name, fmt.Sprint(o.Convert, o.Level), want)
	}
}

func TestALeaderAcceptsExactlyOneBatch(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	for _, records := range [][]byte{nil, slices.Concat(batchA, batchA)} {
		_, want := record.SplitProduce(records)
		_, err := x.log.AppendAsLeader(records, 0, AppendOptions{})
		expectPrinted(t, fmt.Sprintf("the error for %d bytes", len(records)), err, want.Error())
	}
	expect(t, "the log end offset", x.leo(), 0)
}

func TestOnlyEndMarkersAreCheckedAgainstTheProducerEpoch(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	x.append(idempotent(0, 5, 0, 1, false))
	control := func(key ...byte) record.Batch {
		b := record.NewBuilder(record.BuilderOptions{Control: true, Transactional: true, Producer: &record.Producer{}})
		succeed(t, b.Append(ts0, key, nil, nil))
		return b.Bytes()
	}
	o, c := AppendOptions{Origin: OriginCoordinator}, x.log.Config()
	_, err := x.log.checkProducer(control(0, 0, 0, 9), &o, &c)
	expectCause(t, "the error for a control record of another type", err, nil)

	malformed := control(0)
	_, _, want := record.ParseEndTxnMarker(malformed)
	_, err = x.log.checkProducer(malformed, &o, &c)
	expectPrinted(t, "the error for a control record without a type", err, want.Error())
}

func TestATransactionEndsWhateverTheLimitOnMessages(t *testing.T) {
	c := DefaultConfig()
	c.MaxMessageBytes = 70
	options := validateOptions(&c, &AppendOptions{Origin: OriginCoordinator})
	options.Now = ts0
	_, err := record.ValidateForAppend(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 1}, ts0), options)
	expectCause(t, "the error for a marker of 78 bytes", err, nil)
}

func TestAFollowerAppendDescribesWhatItStored(t *testing.T) {
	x := newTester(t, DefaultConfig()).open(startAt(10))
	info := x.replicate(placedAt(exactly(100, ts0+9), 12, 0), placedAt(exactly(120, ts0), 13, 0))
	expect(t, "the result", info, AppendInfo{
		BaseOffset: 12, LastOffset: 13, LogAppendTime: -1, LogStartOffset: 10, MaxTimestamp: ts0 + 9, Bytes: 220,
	})
}

func TestAFollowerRejectsEpochsThatDecreaseWithinAResponse(t *testing.T) {
	x := newTester(t, DefaultConfig()).open()
	_, err := x.log.AppendAsFollower(slices.Concat(placedAt(batchA, 0, 1), placedAt(batchA, 2, 0)), 1)
	expectPrinted(t, "the error", err, "batch at offset 2 has leader epoch 0, the log is at 1")
	expect(t, "the log end offset", x.leo(), 0)
}

func TestAFollowerUsesTheDiskReserveOnlyForMarkersAndInternalTopics(t *testing.T) {
	b, d, fault := fillingDirs(t, diskspace.Limits{Reserve: 10000}, "/a")
	b.dirs = d
	defer d.Abandon()
	data, endMarker := placedAt(batchA, 0, 0), placedAt(marker(1, 0, true, 0), 0, 0)
	cases := []struct {
		topic        string
		records      []byte
		quorum, full bool
		log          *Log
	}{
		{topic: "data", records: data, full: true},
		{topic: "markers", records: endMarker},
		{topic: "metadata", records: data, quorum: true},
		{topic: kafka.GroupTopic, records: data},
		{topic: kafka.TransactionTopic, records: data},
	}
	for i := range cases {
		cases[i].log = b.create(cases[i].topic, 0, Config{})
	}
	fault.SetUsage("/a", 1<<30, 5000)
	d.CheckDiskSpace(b.now)
	for _, c := range cases {
		var err error
		if c.quorum {
			_, err = c.log.AppendAsLeader(c.records, 0, AppendOptions{Origin: OriginQuorum})
		} else {
			_, err = c.log.AppendAsFollower(c.records, 0)
		}
		if IsFull(err) != c.full || (endOffset(c.log) == 0) != c.full {
			t.Errorf("%s: got the error %v and end offset %d, want a rejection: %v", c.topic, err, endOffset(c.log),
				c.full)
		}
	}
}

func TestAnIncompleteCopyTakesNoRecordsOfItsOwnUntilItsRemovalIsLowered(t *testing.T) {
	x, p := openProbed(t, DefaultConfig())
	succeed(t, x.log.RestartCopy(Removal{5, 1}, 0, "test"))
	p.failNext("write", syscall.ENOSPC)
	_, err := x.try(batchA, 0, AppendOptions{})
	expectCause(t, "the error", err, syscall.ENOSPC)
	expect(t, "the log end offset", x.leo(), 0)
}

func TestAPanicOutsideTheWriteFailsTheLog(t *testing.T) {
	t.Run("while the epochs are saved", func(t *testing.T) {
		x, p := openProbed(t, DefaultConfig())
		p.before("create leader-epoch", func() error { panic("test") })
		_, err := x.try(batchA, 0, AppendOptions{})
		expectCause(t, "the error", err, errPanic)
		expectErrorType[*CorruptError](t, "Err", x.log.Err())
	})
	t.Run("before the write", func(t *testing.T) {
		x, p := openProbed(t, DefaultConfig())
		operations := p.during("", func() {
			expectCause(t, "the error", x.log.afterPanic(errPanic, stagePreparing, x.log.list.last(), 0), errPanic)
		})
		expect(t, "the list of file operations", operations, "")
		expectErrorType[*CorruptError](t, "Err", x.log.Err())
	})
	for _, rollbackErr := range []error{nil, syscall.EIO} {
		t.Run(fmt.Sprint("after the write, with the rollback error ", rollbackErr), func(t *testing.T) {
			clockPanics := false
			x, p := openProbed(t, DefaultConfig(), func(o *Options) {
				o.Now = func() time.Time {
					if clockPanics {
						clockPanics = false
						panic("test")
					}
					return time.UnixMilli(ts0)
				}
			})
			p.before("write 0.log", func() error {
				clockPanics = true
				p.failNext("truncate", rollbackErr)
				return nil
			})
			_, err := x.try(batchA, 0, AppendOptions{})
			expect(t, "the error of the log", x.log.Err(), err)
			if rollbackErr != nil {
				expectCause(t, "the error", err, rollbackErr)
				return
			}
			expectErrorType[*CorruptError](t, "the append", err)
			expect(t, "the size of the segment", len(x.file(segment.LogName(0))), 0)
		})
	}
}

func TestIndexEntriesAreWrittenInGroups(t *testing.T) {
	x, p := openProbed(t, segmentsOf(2000))
	const group = pendingIndexEntries + 1
	x.replicate(recordsBetween(0, group)) // the first batch gets no entry
	expect(t, "the list of index files at the limit", x.filesWith("index"), "")
	x.replicate(recordsAt(group))
	x.replicate(recordsAt(group + 1))
	expect(t, "the size of the index", len(x.file(segment.IndexName(0))), group*index.OffsetEntrySize)

	p.failNext("write 0.index", syscall.ENOSPC)
	x.replicate(recordsBetween(group+2, 2*group+1))
	cause := x.newestEvent(EventRebuilt).Cause
	if want := "index of segment " + segment.LogName(0) + " not written"; !strings.HasPrefix(cause, want) {
		t.Errorf("the event has the cause %q, want one that starts with %q", cause, want)
	}
}

func TestTheBatchesBeforeAFailedRollStayVisible(t *testing.T) {
	x, p := openProbed(t, segmentsOf(2))
	p.failNext("create 2.log", syscall.ENOSPC)
	_, err := x.log.AppendAsFollower(recordsBetween(0, 3), 0)
	expectCause(t, "the error", err, syscall.ENOSPC)
	expectPrinted(t, "the list of batches", x.offsets(), "[0 1]")
}

func TestTheEpochOfABatchThatWasNotWrittenIsWithdrawn(t *testing.T) {
	x, p := openProbed(t, segmentsOf(2))
	x.replicate(recordsAt(0, 1))
	before := x.viewUntilEnd(t).Epochs
	p.failNext("write 2.log", syscall.ENOSPC)
	_, err := x.log.AppendAsFollower(slices.Concat(recordsAt(2), placedAt(exactly(100, ts0), 3, 4)), 4)
	expectCause(t, "the error", err, syscall.ENOSPC)
	expectPrinted(t, "the list of epochs", x.viewUntilEnd(t).Epochs, before.String())
}

func TestAnEpochThatCouldNotBeSavedDoesNotFenceEarlierOnes(t *testing.T) {
	x, p := openProbed(t, DefaultConfig())
	p.failNext("write leader-epoch", syscall.ENOSPC)
	_, err := x.try(batchA, 5, AppendOptions{})
	expectCause(t, "the error in epoch 5", err, syscall.ENOSPC)
	_, err = x.try(batchA, 3, AppendOptions{})
	expectCause(t, "the error in epoch 3", err, nil)
}

func TestAnErrorOfTheCheckpointWriterKeepsItsClassification(t *testing.T) {
	for _, offline := range []bool{false, true} {
		cause := &StorageError{Dir: "/data", Op: "write", Err: syscall.EIO, Offline: offline}
		x := newTester(t, DefaultConfig()).open(func(o *Options) { o.SavePositions = func() error { return cause } })
		x.append(batchA)
		expectCause(t, "the error", x.log.AdvanceLogStart(1, "test"), cause)
		expect(t, "whether the log has failed", x.log.Err() != nil, offline)
	}
}

func TestAFollowerEvictsIdleProducersOnlyForANewOneAboveTheLimit(t *testing.T) {
	for limit, want := range map[int64]int{guaranteedProducers: 2, math.MaxInt32: guaranteedProducers + 1} {
		c := DefaultConfig()
		c.MaxProducers = limit
		x := newTester(t, c).open(func(o *Options) { o.Producers = &TopicShares{} })
		fetch := func(id int64, sequence int32) {
			x.replicate(placedAt(idempotent(id, 0, sequence, 1, false), x.leo(), 0))
		}
		for id := range int64(guaranteedProducers) {
			fetch(id, 0)
		}
		x.now = x.now.Add(time.Hour)
		fetch(0, 1)
		expect(t, "the count after a batch of a known producer", x.log.ProducerCount(), guaranteedProducers)
		fetch(100, 0)
		expect(t, fmt.Sprint("the count after a new producer, with the limit ", limit), x.log.ProducerCount(), want)
	}
}

func TestNoOperationChangesAClosedLog(t *testing.T) {
	x, p := openProbed(t, DefaultConfig())
	x.replicate(recordsAt(0, 1))
	l := x.close().log
	operations := p.during("", func() {
		_, appendErr := l.AppendAsFollower(recordsAt(2), 0)
		_, leaderErr := l.BecomeLeader(1)
		for name, err := range map[string]error{
			"AppendAsFollower": appendErr, "BecomeLeader": leaderErr, "SyncEpochs": l.SyncEpochs(), "Flush": l.Flush(),
			"TruncateTo": l.TruncateTo(1, "test"), "TruncateFullyAndStartAt": l.TruncateFullyAndStartAt(9, "test"),
		} {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("%s returned %v, want %v", name, err, ErrClosed)
			}
		}
		l.SetHighWatermark(2)
		succeed(t, l.Close())
	})
	expect(t, "the list of file operations", operations, "")
	expect(t, "the high watermark", x.viewUntilEnd(t).HighWatermark, 0)
	expect(t, "the directory", l.Dir(), x.dir)
	expect(t, "the number of open files", p.open.Load(), 0)
}
