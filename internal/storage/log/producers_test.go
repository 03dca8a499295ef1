package log

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Sequence validation handles duplicates, gaps, overlaps, and stale and bumped epochs.
func TestSequencesAreValidated(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open(startAt(100))
	for i, c := range []struct {
		epoch     int16
		first     int32
		count     int
		base      int64
		duplicate bool
		err       error
	}{
		{5, 0, 10, 100, false, nil},
		{5, 0, 10, 100, true, nil},
		{5, 10, 10, 110, false, nil},
		{5, 25, 5, 0, false, producer.ErrOutOfOrderSequence},
		{5, 10, 5, 0, false, producer.ErrOutOfOrderSequence},
		{4, 20, 1, 0, false, producer.ErrInvalidProducerEpoch},
		{6, 3, 1, 0, false, producer.ErrOutOfOrderSequence},
		{6, 0, 1, 120, false, nil},
		{5, 20, 1, 0, false, producer.ErrInvalidProducerEpoch},
	} {
		info, err := x.try(idempotent(4000, c.epoch, c.first, c.count, false), 0, AppendOptions{})
		if !errors.Is(err, c.err) || (err == nil && (info.BaseOffset != c.base || info.Duplicate != c.duplicate)) {
			t.Errorf("step %d: %+v, %v", i, info, err)
		}
	}
	if x.leo() != 121 {
		t.Errorf("end offset %d, want 121", x.leo())
	}
}

// Five batches are remembered: the third of seven is a duplicate with its base offset, the second is out of order.
func TestFiveBatchesAreRemembered(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for seq := range int32(7) {
		x.append(idempotent(1, 0, seq, 1, false))
	}
	if info := x.append(idempotent(1, 0, 2, 1, false)); !info.Duplicate || info.BaseOffset != 2 ||
		info.LogAppendTime != ts0 {
		t.Errorf("%+v", info)
	}
	if _, err := x.try(idempotent(1, 0, 1, 1, false), 0, AppendOptions{}); !errors.Is(err,
		producer.ErrOutOfOrderSequence) {
		t.Errorf("%v", err)
	}
}

// expireAProducer writes a batch and removes the state of its producer. From then on, an unknown producer may start at
// any sequence.
func (x *tester) expireAProducer() {
	x.append(idempotent(999, 0, 0, 1, false))
	x.log.mu.Lock()
	defer x.log.mu.Unlock()
	x.log.producers.table.Expire(math.MaxInt64, 0)
}

// A producer without state must retry a first sequence above 0 (KAFKA-15591), unless the log may have lost its state.
func TestAnUnknownProducerContinuesWithoutARetryOnlyIfStateMayBeLost(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		history  func(*tester)
		accepted bool
	}{
		"an empty log":            {func(*tester) {}, false},
		"another producer's data": {func(x *tester) { x.append(idempotent(2, 0, 0, 1, false)) }, false},
		"an expired producer":     {(*tester).expireAProducer, true},
		"a restart": {func(x *tester) {
			x.append(idempotent(2, 0, 0, 1, false))
			x.crash(vfs.LoseNothing, 0).open()
		}, true},
		"a log that restarts above its old end": {func(x *tester) {
			x.append(idempotent(1, 0, 0, 1, false))
			if err := x.log.TruncateFullyAndStartAt(100, "test"); err != nil {
				t.Fatal(err)
			}
		}, true},
	} {
		x := newTester(t, Config{}).open()
		c.history(x)
		_, err := x.try(idempotent(1, 0, 5, 1, false), 0, AppendOptions{})
		if c.accepted && err != nil {
			t.Errorf("after %s: %v; want sequence 5 to be accepted", name, err)
		} else if !c.accepted && !errors.Is(err, producer.ErrMayHaveOvertaken) {
			t.Errorf("after %s: %v; want sequence 5 to need a retry", name, err)
		}
	}
}

func TestAPartitionAwaitsTheRetriesOfAtMost100UnknownProducers(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	expectRetry := func(id int64) {
		if _, err := x.try(idempotent(id, 0, 5, 1, false), 0, AppendOptions{}); !errors.Is(err, producer.ErrMayHaveOvertaken) {
			t.Fatalf("want producer %d to be asked for a retry, got the error %v", id, err)
		}
	}
	for id := range int64(100) {
		expectRetry(id)
	}
	x.append(idempotent(100, 0, 5, 1, false))
	expectRetry(101)                        // although none of the 100 producers has retried
	x.append(idempotent(1, 0, 5, 1, false)) // this retry makes room
	expectRetry(102)
}

// Sequence numbers wrap from math.MaxInt32 to 0.
func TestSequenceWraps(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	x.expireAProducer()
	x.append(idempotent(1, 0, math.MaxInt32-1, 4, false))
	x.append(idempotent(1, 0, 2, 1, false))
	if _, err := x.try(idempotent(1, 0, 1, 1, false), 0, AppendOptions{}); !errors.Is(err,
		producer.ErrOutOfOrderSequence) {
		t.Errorf("%v", err)
	}
	if info := x.append(idempotent(1, 0, math.MaxInt32-1, 4, false)); !info.Duplicate {
		t.Error("the wrapping batch is not remembered")
	}
	x.close().open(clean)
	x.append(idempotent(1, 0, 3, 1, false))
}

// After a clean stop and after a kill the next sequence is accepted, and the last batch is still a duplicate.
func TestSequencesSurviveRestarts(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 400}).open()
	seq := int32(0)
	for i := range 12 {
		if i%2 == 0 && i > 0 {
			x.close().open(clean)
		} else if i > 0 {
			x.crash(vfs.LoseNothing, 0).open()
		}
		if i > 0 {
			if info := x.append(idempotent(1, 0, seq-2, 2, false)); !info.Duplicate {
				t.Errorf("restart %d: the last batch is not a duplicate", i)
			}
		}
		x.append(idempotent(1, 0, seq, 2, false))
		seq += 2
	}
	if x.leo() != 24 {
		t.Errorf("end offset %d, want 24", x.leo())
	}
}

// A producer idle for producer.id.expiration.ms may continue with any sequence. Open transactions prevent expiry, and
// deleting data does not cause it.
func TestProducersExpire(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{ProducerExpirationMs: 5000, SegmentBytes: 200, RetentionMs: -1}).open()
	x.append(idempotent(1, 0, 0, 5, false))
	x.append(idempotent(2, 0, 0, 5, true))
	if err := x.log.AdvanceLogStart(10, "DeleteRecords"); err != nil {
		t.Fatal(err)
	}
	if must(x.log.Retain(x.now)) == 0 {
		t.Error("Retain did not delete one segment, want the one below the log start offset deleted")
	}
	x.now = x.now.Add(4999 * time.Millisecond)
	if n := x.log.ExpireProducers(); n != 0 {
		t.Errorf("%d segments were deleted too early, want 0", n)
	}
	if _, err := x.try(idempotent(1, 0, 77, 1, false), 0, AppendOptions{}); !errors.Is(err,
		producer.ErrOutOfOrderSequence) {
		t.Errorf("before the expiry: %v", err)
	}
	x.now = x.now.Add(time.Second)
	if n := x.log.ExpireProducers(); n != 1 {
		t.Errorf("%d segments were deleted, want 1", n)
	}
	x.append(idempotent(1, 0, 77, 1, false))
	now := x.now
	x.now = x.now.AddDate(10, 0, 0)
	if n := x.log.ExpireProducers(); n != 1 {
		t.Errorf("ten years later %d segments were deleted, want the idle one alone", n)
	}
	x.now = now
	x.append(idempotent(1, 0, 77, 1, false))
	if st := x.log.ProducerStates(); len(st) != 2 || st[1].ProducerID != 2 || st[1].TxnStartOffset != 5 ||
		st[0].LastSequence != 77 ||
		st[0].TxnStartOffset != -1 || st[0].CoordinatorEpoch != -1 {
		t.Errorf("%+v", st)
	}
}

// The log rejects markers from a stale coordinator, non-transactional batches inside a transaction, unverified
// transactions, and transaction.version 2 markers without an epoch bump.
func TestLogEnforcesTransactionFences(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	if _, err := x.try(idempotent(1, 1, 0, 1, true), 0, AppendOptions{}); !errors.Is(err, producer.ErrInvalidTxnState) {
		t.Errorf("not verified: %v", err)
	}
	x.append(idempotent(1, 1, 0, 1, true))
	if _, err := x.try(idempotent(1, 1, 1, 1, false), 0, AppendOptions{}); !errors.Is(err,
		producer.ErrInvalidTxnState) {
		t.Errorf("plain inside: %v", err)
	}
	if _, err := x.try(idempotent(1, 1, 1, 1, true), 0, AppendOptions{}); err != nil {
		t.Errorf("open already: %v", err)
	}
	o := AppendOptions{Origin: OriginCoordinator, TxnV2: true}
	if _, err := x.log.AppendAsLeader(marker(1, 1, true, 5), 0, o); !errors.Is(err, producer.ErrInvalidProducerEpoch) {
		t.Errorf("marker of the same epoch: %v", err)
	}
	if _, err := x.log.AppendAsLeader(marker(1, 2, true, 5), 0, o); err != nil {
		t.Fatal(err)
	}
	if _, err := x.log.AppendAsLeader(marker(1, 2, true, 5), 0, o); err != nil {
		t.Errorf("its repeat: %v", err)
	}
	if _, err := x.log.AppendAsLeader(marker(1, 3, true, 4), 0, o); !errors.Is(err, producer.ErrCoordinatorFenced) {
		t.Errorf("older coordinator: %v", err)
	}
	if _, err := x.log.AppendAsLeader(marker(1, 1, true, 5), 0, o); !errors.Is(err, producer.ErrInvalidProducerEpoch) {
		t.Errorf("older producer: %v", err)
	}
	// After a bump only sequence 0 can follow.
	if _, err := x.try(idempotent(1, 2, 2, 1, true), 0, AppendOptions{TxnVerified: true}); !errors.Is(err,
		producer.ErrOutOfOrderSequence) {
		t.Errorf("sequence after a bump: %v", err)
	}
	x.append(idempotent(1, 2, 0, 1, true))
}

// A duplicate is detected even when the segment is due to roll.
func TestDuplicateIsDetectedAtARoll(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 100}).open()
	b := idempotent(1, 0, 0, 3, false)
	x.append(b)
	if info := x.append(b); !info.Duplicate || info.BaseOffset != 0 || info.LastOffset != 2 || x.leo() != 3 {
		t.Errorf("%+v, end %d", info, x.leo())
	}
}

// A rejected batch does not advance the producer's sequence.
func TestRejectedBatchesLeaveNoTrace(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{})
	f := x.onFault()
	x.open()
	for range 3 {
		f.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Short: 20})
		if _, err := x.try(idempotent(1, 0, 0, 2, false), 0, AppendOptions{}); err == nil {
			t.Fatal("the append succeeded, want an error")
		}
	}
	x.append(idempotent(1, 0, 0, 2, false))
	if info := x.append(idempotent(1, 0, 2, 2, false)); info.BaseOffset != 2 {
		t.Errorf("%+v", info)
	}
}

// Arbitrary bytes either fail to parse or round-trip as a snapshot.
func FuzzProducerSnapshot(f *testing.F) {
	p := &producer.Table{}
	p.Appended(idempotent(4000, 5, 0, 2, true), 0)
	f.Add(producer.FormatSnapshot(p))
	f.Add(producer.FormatSnapshot(&producer.Table{}))
	f.Fuzz(func(t *testing.T, data []byte) {
		p, err := producer.ParseSnapshot(data)
		if err != nil {
			return
		}
		again, err := producer.ParseSnapshot(producer.FormatSnapshot(&p))
		if err != nil || len(again.ByID) != len(p.ByID) || len(again.Open) != len(p.Open) {
			t.Fatalf("%v", err)
		}
	})
}

// Arbitrary bytes either fail to parse or yield increasing index entries.
func FuzzIndexes(f *testing.F) {
	f.Add(unhex("0000003b00001036"), int64(5000))
	f.Add(unhex("0000018bcfe568050000003b"), int64(5000))
	f.Add(unhex("00000000000000000fa000000000000000640000000000000069000000000000006a"), int64(100))
	f.Fuzz(func(t *testing.T, data []byte, size int64) {
		if es, err := index.ParseOffsetIndex(data, size); err == nil {
			if again, err := index.ParseOffsetIndex(index.FormatOffsetEntries(es), size); err != nil ||
				len(again) != len(es) {
				t.Fatal(err)
			}
		}
		if es, err := index.ParseTimeIndex(data); err == nil {
			if again, err := index.ParseTimeIndex(index.FormatTimeEntries(es)); err != nil || len(again) != len(es) {
				t.Fatal(err)
			}
		}
		if es, err := index.ParseTxnIndex(data, size); err == nil {
			if again, err := index.ParseTxnIndex(index.FormatTxnEntries(es), size); err != nil ||
				len(again) != len(es) {
				t.Fatal(err)
			}
		}
	})
}

// Arbitrary bytes either fail to parse or round-trip as a checkpoint.
func FuzzOffsetCheckpoint(f *testing.F) {
	f.Add([]byte("0\n2\nt 0 5\nu-v 17 9\n"))
	f.Add([]byte("9\n0\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := ParseCheckpoint(data)
		if err != nil {
			return
		}
		again, err := ParseCheckpoint(FormatCheckpoint(m))
		if err != nil || len(again) != len(m) {
			t.Fatalf("%v", err)
		}
	})
}

// After an epoch bump, sequences restart at 0 and do not match batches of the previous epoch.
func TestSequencesOfAnEarlierEpochAreForgotten(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for seq := range int32(4) {
		x.append(idempotent(1, 0, seq, 1, false))
	}
	for seq := range int32(4) {
		if info := x.append(idempotent(1, 1, seq, 1, false)); info.Duplicate || info.BaseOffset != int64(4+seq) {
			t.Errorf("sequence %d of epoch 1: offset %d, duplicate %v", seq, info.BaseOffset, info.Duplicate)
		}
	}
}

// Producer expiry uses the append time, so old record timestamps do not trigger it.
func TestOldRecordsDoNotExpireTheirProducer(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{ProducerExpirationMs: 1000}).open()
	x.now = x.now.Add(365 * 24 * time.Hour)
	x.append(idempotent(1, 0, 0, 1, false)) // its timestamp is a year old
	x.now = x.now.Add(999 * time.Millisecond)
	if n := x.log.ExpireProducers(); n != 0 {
		t.Errorf("%d producers expired, want 0", n)
	}
	x.now = x.now.Add(time.Millisecond)
	if n := x.log.ExpireProducers(); n != 1 {
		t.Errorf("%d producers expired, want 1", n)
	}
}

func TestProducerFloodNeverEvictsAnActiveProducer(t *testing.T) {
	t.Parallel()
	var total TopicShares
	x, y := newTester(t, Config{MaxProducers: 40}), newTester(t, Config{MaxProducers: 40})
	for _, one := range []*tester{x, y} {
		o := one.options()
		o.Producers = &total
		l, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		one.log = l
	}
	y.append(idempotent(1, 0, 0, 1, false))
	x.append(idempotent(1, 0, 0, 1, false))
	x.append(idempotent(2, 0, 0, 1, true)) // its transaction stays open
	for id := range int64(100) {
		x.now = x.now.Add(time.Second)
		if _, err := x.try(idempotent(2000+id, 0, 0, 1, false), 0, AppendOptions{}); errors.Is(err,
			ErrTooManyProducers) != (id >= 32) {
			t.Fatalf("producer %d of the flood: %v", id, err)
		}
	}
	for id := range int64(19) { // the other partition still admits producers
		y.now = y.now.Add(time.Second)
		y.append(idempotent(100+id, 0, 0, 1, false))
	}
	for _, one := range []*tester{x, y} {
		if !one.append(idempotent(1, 0, 0, 1, false)).Duplicate {
			t.Error("a retry was stored twice")
		}
	}
	x.now = x.now.Add(producerIdleTime)
	x.append(idempotent(3, 0, 0, 1, false))
	if left := x.log.ProducerStates(); len(left) != 2 || left[0].ProducerID != 2 {
		t.Errorf("after the idle time: %+v, want the open transaction and the new producer", left)
	}
	x.close()
	if n := total.Count(); n != 20 {
		t.Errorf("%d producers are remembered after one partition was closed, want 20", n)
	}
}

// A coordinator's transactional batch has no sequences, but its offset is tracked, snapshotted and retained by
// compaction.
func TestBatchesWithoutSequences(t *testing.T) {
	t.Parallel()
	x := newTester(t, compact(Config{})).open()
	commit := keyed(ts0, record.BuilderOptions{
		Producer: &record.Producer{ID: 7, Epoch: 1, BaseSequence: record.NoSequence}, Transactional: true,
	}, kv{"g", "1"})
	coordinator := AppendOptions{Origin: OriginCoordinator, TxnVerified: true}
	for range 2 {
		if _, err := x.try(commit, 0, coordinator); err != nil {
			t.Fatal(err)
		}
	}
	x.end(marker(7, 1, true, 0))
	x.append(keyed(ts0, record.BuilderOptions{}, kv{"g", "2"}))
	for _, reopened := range []bool{false, true} {
		if got := x.log.ProducerStates(); len(got) != 1 || got[0].LastSequence != -1 || got[0].TxnStartOffset != -1 {
			t.Errorf("reopened %t: %+v", reopened, got)
		}
		latest, _ := x.log.lastOfProducers()
		if got := latest[7]; got != (lastOfProducer{offset: 1, hasData: true, epoch: 1}) {
			t.Errorf("reopened %t: %+v", reopened, got)
		}
		x.close().open(clean, func(o *Options) { o.HighWatermark = 4 })
	}
	x.log.mu.Lock()
	err := x.log.roll(x.log.leo)
	x.log.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	x.mustPass()
	wantBatches(t, x, "compacted", "0-0 empty", "1-1 empty", "2-2 COMMIT", "3-3 3:g=2")
}

// After a kill, retries of all five in-flight batches are duplicates, even across a segment roll.
func TestRetriesOverARollAndAKill(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 500}).open(recoverFrom(0))
	for i := range int32(10) {
		x.append(idempotent(7, 0, i, 1, false))
	}
	if err := x.log.flushSealed(); err != nil {
		t.Fatal(err)
	}
	point, hw := x.log.RecoveryPoint(), x.leo()
	if x.log.SegmentCount() < 2 || point != 7 {
		t.Fatalf("%d segments, recovery point %d", x.log.SegmentCount(), point)
	}
	x.open(recoverFrom(point), func(o *Options) { o.HighWatermark = hw })
	for i := int32(5); i < 10; i++ {
		if info, err := x.try(idempotent(7, 0, i, 1, false), 0, AppendOptions{}); err != nil || !info.Duplicate ||
			info.BaseOffset != int64(i) {
			t.Errorf("batch %d again: %+v %v", i, info, err)
		}
	}
	if info := x.append(idempotent(7, 0, 10, 1, false)); info.BaseOffset != 10 {
		t.Errorf("the next is at %d, want 10", info.BaseOffset)
	}
}

// Retries of batches several segments old are duplicates after a truncation or a kill, although the snapshot has only
// the last batch.
func TestRetriesBehindASnapshot(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"cut", "kill"} {
		x := newTester(t, Config{SegmentBytes: 250}).open(recoverFrom(0))
		for i := range int32(15) {
			x.append(idempotent(int64(7+i/5), 0, i%5, 1, false))
		}
		if err := x.log.flushSealed(); err != nil {
			t.Fatal(err)
		}
		if after == "kill" {
			x.open(recoverFrom(x.log.RecoveryPoint()))
		} else if err := x.log.TruncateTo(14, "for the test"); err != nil {
			t.Fatal(err)
		}
		for i := range int32(15) {
			info, err := x.try(idempotent(int64(7+i/5), 0, i%5, 1, false), 0, AppendOptions{})
			if gone := after == "cut" && i == 14; err != nil || info.Duplicate == gone || info.BaseOffset != int64(i) {
				t.Errorf("after a %s, batch %d again: %+v %v", after, i, info, err)
			}
		}
	}
}
