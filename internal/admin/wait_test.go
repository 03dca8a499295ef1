package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

func TestAttemptsNoticeAChangeSoonAndEndAtTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var previous time.Duration
		count := 0
		for elapsed := range Attempts(t.Context(), time.Minute) {
			if pause := elapsed - previous; pause > min(max(previous/5, minPause), maxPause) {
				t.Errorf("after %v the pause is %v, want at most a fifth of that, or a second", previous, pause)
			}
			previous = elapsed
			count++
		}
		if previous != time.Minute || count > 100 {
			t.Errorf("want fewer than 100 attempts, the last after a minute, got %d and %v", count, previous)
		}
	})
}

func TestOneAttemptIsMadeEvenWithoutTime(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for ctx, timeout := range map[context.Context]time.Duration{t.Context(): 0, ended: NoTimeout} {
		count := 0
		for range Attempts(ctx, timeout) {
			count++
		}
		if count != 1 {
			t.Errorf("with the timeout %v and the context's error %v, want 1 attempt, got %d", timeout, ctx.Err(), count)
		}
	}
}

func TestOnlyErrorsThatAFailoverEndsAreTransient(t *testing.T) {
	for err, want := range map[error]bool{
		&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}: true,
		io.EOF:                           true,
		kerr.NotCoordinator:              true,
		kerr.ConcurrentTransactions:      true,
		Unavailable("no leader"):         true,
		kerr.UnknownTopicOrPartition:     false,
		kerr.TopicAuthorizationFailed:    false,
		kerr.CorruptMessage:              false,
		errors.New("the group is empty"): false,
	} {
		if got := IsTransient(fmt.Errorf("step: %w", WrapError("request", err))); got != want {
			t.Errorf("IsTransient(%v) = %t, want %t", err, got, want)
		}
	}
}
