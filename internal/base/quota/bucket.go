// Package quota provides the rate limiters of a node: Bucket for any rate, LogLimiter for log messages, and for client
// quotas ForClient, which finds the quota that applies, and Meters, which measures its usage. Time is always an
// argument, so pure state machines can use them.
package quota

import (
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
)

// Bucket is a token bucket that may be overdrawn: the caller takes the cost of work that it has done, then waits until
// the debt is repaid. The zero value becomes full at the first Refill. It is not safe for concurrent use.
type Bucket struct {
	tokens float64
	rate   float64
	at     time.Time
}

// Refill adds the tokens accrued up to now, at rate tokens per second, to a balance of at most burst. Both must be
// at least 0 and may change between calls. A clock that moves backward adds nothing.
func (b *Bucket) Refill(now time.Time, rate, burst float64) {
	if b.at.IsZero() {
		b.tokens, b.at = burst, now
	} else if now.After(b.at) {
		b.tokens, b.at = b.tokens+rate*now.Sub(b.at).Seconds(), now
	}
	b.tokens, b.rate = min(b.tokens, burst), rate
}

// Take removes n tokens.
func (b *Bucket) Take(n float64) { b.tokens -= n }

// TakeUpTo removes n tokens but does not increase the debt beyond maxDebt.
func (b *Bucket) TakeUpTo(n, maxDebt float64) { b.tokens = max(b.tokens-n, min(b.tokens, -maxDebt)) }

// Tokens returns the balance. A negative balance is debt.
func (b *Bucket) Tokens() float64 { return b.tokens }

// Delay returns the time needed to repay the debt: 0 without debt, and saturate.MaxDuration at rate 0.
func (b *Bucket) Delay() time.Duration { return saturate.Seconds(max(0, -b.tokens) / b.rate) }
