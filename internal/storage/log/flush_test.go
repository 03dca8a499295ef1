package log

import (
	"fmt"
	"testing"
	"time"
)

func TestADeferredAppendIsAcknowledgedOnlyAfterItsFlush(t *testing.T) {
	c := DefaultConfig()
	c.FlushMessages = 2
	var queued []func()
	flushes := 0
	x := newTester(t, c).open(func(o *Options) { o.Flush = func(f func()) { queued = append(queued, f) } })
	x.log.SetOnFlushed(func(err error) {
		succeed(t, err)
		flushes++
	})
	// The first append needs no flush, and the last is a retry of the second.
	for _, step := range []struct {
		sequence int32
		wantHeld bool
	}{{0, false}, {1, true}, {2, true}, {1, true}} {
		o := AppendOptions{Alone: true, Deferred: true}
		info, err := x.log.AppendAsLeader(idempotent(7, 0, step.sequence, 1, false), 0, o)
		succeed(t, err)
		expect(t, fmt.Sprint("Held of sequence ", step.sequence), info.Held, step.wantHeld)
		expect(t, fmt.Sprint("Replicated of sequence ", step.sequence), info.Replicated, !step.wantHeld)
	}
	expect(t, "AckEnd before the flush", x.viewUntilEnd(t).AckEnd, 1)
	expect(t, "the high watermark before the flush", x.viewUntilEnd(t).HighWatermark, 1)
	if len(queued) != 1 {
		t.Fatalf("%d flushes are queued, want one for all appends", len(queued))
	}
	queued[0]()
	expect(t, "AckEnd after the flush", x.viewUntilEnd(t).AckEnd, 3)
	expect(t, "the recovery point", x.log.RecoveryPoint(), 3)
	expect(t, "the number of OnFlushed calls", flushes, 1)

	fetched := batch(2, 100, ts0)
	fetched.SetBaseOffset(3)
	_, err := x.log.AppendAsFollowerDeferred(fetched, 0)
	succeed(t, err)
	expect(t, "AckEnd of a follower", x.viewUntilEnd(t).AckEnd, 3)
	expect(t, "the number of flushes queued so far", len(queued), 2)
}

func TestFlushMsFlushesOnceItHasPassed(t *testing.T) {
	c := DefaultConfig()
	c.FlushMs = 1000
	x := newTester(t, c).open()
	x.append(batch(1, 100, ts0))
	succeed(t, x.log.FlushDue(x.now.Add(999*time.Millisecond)))
	expect(t, "the recovery point before flush.ms", x.log.RecoveryPoint(), 0)
	succeed(t, x.log.FlushDue(x.now.Add(time.Second)))
	expect(t, "the recovery point at flush.ms", x.log.RecoveryPoint(), 1)
}

func TestAFormerLeaderChangesNothing(t *testing.T) {
	x := newReplica(t, 2)
	_, err := x.log.BecomeLeader(1)
	expectErrorType[*UnexpectedEpochError](t, "BecomeLeader in an earlier epoch", err)
	_, err = x.try(batch(1, 100, ts0), 1, AppendOptions{})
	expectErrorType[*UnexpectedEpochError](t, "an append in an earlier epoch", err)
	_, err = x.try(batch(1, 100, ts0), 2, AppendOptions{CheckEndOffset: true, ExpectedEndOffset: 23})
	expectErrorType[*UnexpectedOffsetError](t, "an append that expects another end offset", err)
	expect(t, "the log end offset", x.leo(), 24)
}
