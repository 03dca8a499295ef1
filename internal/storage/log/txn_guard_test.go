package log

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// guarded returns the guard for b and fails if none is needed.
func (x *tester) guarded(b record.Batch, v2 bool) TxnGuard {
	x.t.Helper()
	g, err := x.log.GuardTxn(b, v2)
	if err != nil || !g.Held() {
		x.t.Fatalf("guard: %v, %v", g, err)
	}
	return g
}

// verified appends b with the guard.
func (x *tester) verified(b record.Batch, g TxnGuard) (AppendInfo, error) {
	x.t.Helper()
	return x.try(b, 0, AppendOptions{Guard: g})
}

// A marker written during verification invalidates the guard, so a late coordinator response cannot admit the batch. A
// new verification succeeds.
func TestMarkerEndsAVerification(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	b := idempotent(1, 0, 0, 2, true)
	g := x.guarded(b, false)
	x.end(marker(1, 0, false, 0))
	if _, err := x.verified(b, g); !errors.Is(err, producer.ErrInvalidTxnState) || x.leo() != 1 {
		t.Errorf("late response: %v, end %d", err, x.leo())
	}
	again := x.guarded(b, false)
	if _, err := x.verified(b, g); !errors.Is(err, producer.ErrInvalidTxnState) {
		t.Errorf("the old guard beside a new one: %v", err)
	}
	if info, err := x.verified(b, again); err != nil || info.BaseOffset != 1 {
		t.Errorf("%+v, %v", info, err)
	}
	// An ongoing transaction needs no further verification, with or without the used guard.
	if g, err := x.log.GuardTxn(idempotent(1, 0, 2, 1, true), false); err != nil || g.Held() {
		t.Errorf("in an open transaction: %v, %v", g, err)
	}
	if _, err := x.verified(idempotent(1, 0, 2, 1, true), again); err != nil {
		t.Error(err)
	}
	if len(x.log.producers.guards) != 0 {
		t.Errorf("%d guards are left, want 0", len(x.log.producers.guards))
	}
	// A duplicate needs no verification, even after its transaction has ended.
	x.end(marker(1, 0, true, 0))
	if g, err := x.log.GuardTxn(idempotent(1, 0, 2, 1, true), false); err != nil || g.Held() {
		t.Errorf("duplicate: %v, %v", g, err)
	}
	if info, err := x.verified(idempotent(1, 0, 2, 1, true), TxnGuard{}); err != nil || !info.Duplicate {
		t.Errorf("duplicate: %+v, %v", info, err)
	}
	if _, err := x.verified(idempotent(1, 0, 3, 1, true), TxnGuard{}); !errors.Is(err, producer.ErrInvalidTxnState) {
		t.Errorf("the next transaction, not verified: %v", err)
	}
}

// In transaction.version 2, a late marker of the previous transaction has the
// new transaction's epoch and keeps its guard.
func TestMarkerOfThePreviousTransactionKeepsTheGuard(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	first := idempotent(1, 0, 0, 2, true)
	if _, err := x.verified(first, x.guarded(first, true)); err != nil {
		t.Fatal(err)
	}
	next := idempotent(1, 1, 0, 1, true)
	g := x.guarded(next, true)
	if _, err := x.log.AppendAsLeader(marker(1, 1, true, 0), 0,
		AppendOptions{Origin: OriginCoordinator, TxnV2: true}); err != nil {
		t.Fatal(err)
	}
	if info, err := x.verified(next, g); err != nil || info.BaseOffset != 3 {
		t.Errorf("%+v, %v", info, err)
	}
	// A marker with a higher epoch does end this transaction.
	after := idempotent(1, 2, 0, 1, true)
	g = x.guarded(after, true)
	if _, err := x.log.AppendAsLeader(marker(1, 3, false, 0), 0,
		AppendOptions{Origin: OriginCoordinator, TxnV2: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := x.verified(after, g); !errors.Is(err, producer.ErrInvalidProducerEpoch) {
		t.Errorf("%v", err)
	}
}

// Among batches being verified, higher sequences are rejected until the lowest is appended. An epoch bump resets this,
// and an open transaction of an older epoch does not skip verification.
func TestLowestVerifiedSequenceGoesFirst(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	five, zero := idempotent(1, 0, 5, 1, true), idempotent(1, 0, 0, 5, true)
	high := x.guarded(five, false)
	low := x.guarded(zero, false)
	var order *producer.OutOfOrderSequenceError
	if _, err := x.verified(five, high); !errors.As(err, &order) || order.Expected != 0 {
		t.Errorf("5 before 0: %v", err)
	}
	if _, err := x.verified(zero, low); err != nil {
		t.Error(err)
	}
	if _, err := x.verified(five, high); err != nil {
		t.Errorf("5 after 0: %v", err)
	}
	bumped := idempotent(1, 1, 0, 1, true)
	if _, err := x.verified(bumped, TxnGuard{}); !errors.Is(err, producer.ErrInvalidTxnState) {
		t.Errorf("another epoch in an open transaction: %v", err)
	}
	x.guarded(idempotent(1, 1, 3, 1, true), false)
	if _, err := x.verified(bumped, x.guarded(bumped, false)); err != nil {
		t.Error(err)
	}
	if _, err := x.log.GuardTxn(five, false); !errors.Is(err, producer.ErrInvalidProducerEpoch) {
		t.Errorf("an older epoch was verified: %v", err)
	}
}

// The network can deliver a request long after the producer has sent its batch again, and has written others since.
func TestADelayedOldBatchDoesNotBlockTheNextTransaction(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	const written = 8 // more than the five batches that are recognized as duplicates
	for sequence := range int32(written) {
		b := idempotent(1, 0, sequence, 1, true)
		g, err := x.log.GuardTxn(b, false)
		succeed(t, err)
		_, err = x.verified(b, g)
		succeed(t, err)
	}
	x.end(marker(1, 0, true, 0))
	delayed, next := idempotent(1, 0, 0, 1, true), idempotent(1, 0, written, 1, true)
	_, err := x.verified(delayed, x.guarded(delayed, false))
	expectErrorType[*producer.OutOfOrderSequenceError](t, "the append of the delayed batch", err)
	_, err = x.verified(next, x.guarded(next, false))
	expectCause(t, "the error of the next batch", err, nil)
}

// An unknown producer must start at sequence 0 only in transaction.version 2. Disabling verification admits unverified
// batches, but version 2 still uses guards.
func TestVerificationOff(t *testing.T) {
	t.Parallel()
	for _, strict := range []bool{true, false} {
		c := DefaultConfig()
		c.TxnVerificationStrict = strict
		x := newTester(t, c).open()
		x.expireAProducer()
		five := idempotent(1, 0, 5, 1, true)
		if _, err := x.verified(five, x.guarded(five, true)); !errors.Is(err, producer.ErrOutOfOrderSequence) {
			t.Errorf("strict %t: version 2 begins at 5: %v", strict, err)
		}
		other := idempotent(2, 0, 5, 1, true)
		g, err := x.log.GuardTxn(other, false)
		if err != nil || g.Held() != strict {
			t.Errorf("strict %t: guard %v, %v", strict, g.Held(), err)
		}
		if _, err := x.verified(other, g); err != nil {
			t.Errorf("strict %t: version 1 begins at 5: %v", strict, err)
		}
		_, err = x.verified(idempotent(3, 0, 0, 1, true), TxnGuard{})
		if strict != errors.Is(err, producer.ErrInvalidTxnState) {
			t.Errorf("strict %t: not verified: %v", strict, err)
		}
	}
}

// Unused guards expire with producers, and their number is bounded.
func TestGuardsExpire(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{ProducerExpirationMs: 1000}).open()
	b := idempotent(1, 0, 0, 1, true)
	g := x.guarded(b, false)
	x.now = x.now.Add(999 * time.Millisecond)
	x.log.ExpireProducers()
	if len(x.log.producers.guards) != 1 {
		t.Error("forgotten early")
	}
	x.now = x.now.Add(time.Millisecond)
	x.log.ExpireProducers()
	if _, err := x.verified(b, g); len(x.log.producers.guards) != 0 || !errors.Is(err, producer.ErrInvalidTxnState) {
		t.Errorf("%d guards are left; append: %v", len(x.log.producers.guards), err)
	}
	for id := range int64(maxGuards + 5) {
		x.now = x.now.Add(time.Millisecond)
		x.guarded(idempotent(id, 0, 0, 1, true), false)
	}
	if n := len(x.log.producers.guards); n != maxGuards || x.log.producers.guards[4] != nil ||
		x.log.producers.guards[5] == nil {
		t.Errorf("%d guards; 4: %v, 5: %v", n, x.log.producers.guards[4], x.log.producers.guards[5])
	}
}

// A marker at the maximum producer epoch ends an open transaction without a bump.
func TestMarkerOfTheLastEpoch(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	x.append(idempotent(1, math.MaxInt16, 0, 1, true))
	if _, err := x.log.AppendAsLeader(marker(1, math.MaxInt16, false, 0), 0,
		AppendOptions{Origin: OriginCoordinator, TxnV2: true}); err != nil {
		t.Error(err)
	}
	if st := x.log.ProducerStates(); st[0].TxnStartOffset != -1 {
		t.Errorf("%+v", st)
	}
}

// A leftover guard takes the transaction version of the next producer epoch. A marker with the same epoch clears a
// version 1 guard but not a version 2 guard.
func TestRaisedGuardTakesTheNewVersion(t *testing.T) {
	t.Parallel()
	for _, v2 := range []bool{false, true} {
		x := newTester(t, Config{}).open()
		x.guarded(idempotent(1, 0, 0, 1, true), !v2)
		b := idempotent(1, 1, 0, 1, true)
		g := x.guarded(b, v2)
		x.end(marker(1, 1, false, 0))
		if _, err := x.verified(b, g); (err == nil) != v2 {
			t.Errorf("version 2 is %t: %v", v2, err)
		}
	}
}
