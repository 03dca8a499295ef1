package restorepoint

import (
	"sync"
	"time"
)

// The taker waits for all brokers to hold. It then releases the brokers that do hold, so that a slow broker costs the point only
// its own partitions.
const (
	// minHoldWait is the wait within one data centre. Brokers that are further apart get up to maxHoldWait.
	minHoldWait = 30 * time.Millisecond
	maxHoldWait = 300 * time.Millisecond
	// holdMargin is how much longer than that wait a broker holds, if the taker hangs.
	holdMargin = 10 * time.Millisecond
)

// waitAfter returns the wait of an attempt, given the result of holdTogether in the attempt before.
func waitAfter(slowest time.Duration) time.Duration {
	return min(max(2*slowest, minHoldWait), maxHoldWait).Round(time.Millisecond)
}

// holdLimit returns the longest delay that a point adds to a write. Each broker enforces it by itself. waitMs is from the
// taker, and is 0 if that runs release 0.1.0.
func holdLimit(waitMs int64) time.Duration {
	return max(time.Duration(min(waitMs, maxHoldWait.Milliseconds()))*time.Millisecond, minHoldWait) + holdMargin
}

// holdTogether calls hold for all members concurrently, then atInstant, and then release for all members. inTime says
// whether the member's hold has returned before atInstant. If the hold has also lasted until the release, the member was
// holding at the instant. No clocks are compared.
//
// slowest is the longest call of hold, except for calls above maxHoldWait: a wait for those would delay writes in vain.
func holdTogether[M comparable](
	members []M, wait time.Duration, hold func(M), atInstant func(), release func(m M, inTime bool),
) (slowest time.Duration) {
	responded := make(chan M, len(members))
	passed := make(chan struct{})
	inTime := map[M]bool{} // it no longer changes once passed is closed
	began, took := time.Now(), make([]time.Duration, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() {
			hold(m)
			took[i] = time.Since(began)
			responded <- m
			<-passed
			release(m, inTime[m])
		})
	}
	deadline := time.After(wait)
	for expired := false; !expired && len(inTime) < len(members); {
		select {
		case m := <-responded:
			inTime[m] = true
		case <-deadline:
			expired = true
		}
	}
	atInstant()
	close(passed)
	calls.Wait()
	for _, d := range took {
		if d < maxHoldWait {
			slowest = max(slowest, d)
		}
	}
	return slowest
}
