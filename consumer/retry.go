package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
)

// retry calls attempt, with backoff, until it succeeds or fails with an error that is not transient. Every call of the
// API that waits for a broker uses it.
//
// If ctx ends or APITimeout passes first, the error wraps both that of the context and the last failure.
func (c *Consumer) retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.options.APITimeout)
	defer cancel()
	before := c.lastRejection()
	var last error
	for wait := c.options.RetryBackoff; ; wait = backoff.Next(wait, 0, c.options.RetryBackoffMax) {
		err := attempt(ctx)
		if err == nil {
			return nil
		}
		// A TLS or SASL failure reaches the request as a closed connection, which would be retried.
		if rejected := c.lastRejection(); rejected != before {
			return rejected
		}
		if !transient(err) {
			return err
		}
		// An attempt that the deadline has interrupted says less than the one before it.
		if last == nil || ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			if errors.Is(last, ctx.Err()) {
				return last
			}
			return fmt.Errorf("%w; gave up retrying: %w", last, ctx.Err())
		case <-c.ctx.Done():
			return ErrClosed
		case <-time.After(wait):
		}
	}
}

// transient reports whether a failed request may succeed later: the broker was not reached, or its error is retriable.
func transient(err error) bool {
	code, fromBroker := errors.AsType[ErrorCode](ownError(err))
	return !fromBroker || transientCode(int16(code))
}
