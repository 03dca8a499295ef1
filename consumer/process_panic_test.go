package consumer

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"time"
)

func panicInCallback() { panic("bad record") }

func exitInCallback() { runtime.Goexit() }

// interruption is a way in which a callback can end without returning.
type interruption struct {
	interrupt func()
	function  string // the name that the stack must show
	message   string
}

var interruptions = []interruption{
	{panicInCallback, "panicInCallback", "panic: bad record"},
	{exitInCallback, "exitInCallback", "runtime.Goexit was called"},
}

// atThirdRecordOfPartition0 is a condition for handled.taking.
func (i interruption) atThirdRecordOfPartition0(r *Record) (fails bool) {
	if thirdRecordOfPartition0(r) {
		i.interrupt()
	}
	return false
}

func wantErrorText(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got the error %v, want it to contain %q", err, part)
		}
	}
}

func TestHandlerThatDoesNotReturnStopsProcessAfterACommit(t *testing.T) {
	for _, i := range interruptions {
		virtually(t, i.function, func(t *testing.T, v *virtualCluster) {
			v.assigned = []int32{0}
			v.subscribe()
			handle := new(handled).taking(0, i.atThirdRecordOfPartition0)
			err := v.Process(v.within(time.Minute), handle, ProcessOptions{})
			wantErrorText(t, err, "the record at 2@5 of t-0 (attempt 1)", i.message, i.function)
			wantError[*HandlerError](t, err, nil)
			wantError[*PanicError](t, err, nil)
			v.wantCommits("[2 0]")
		})
	}
}

func TestHandlerThatDoesNotReturnIsRetriedAndSkipped(t *testing.T) {
	for _, i := range interruptions {
		virtually(t, i.function, func(t *testing.T, v *virtualCluster) {
			v.subscribe()
			var h handled
			var attempts []int
			// The other partition would stop if the failed handler kept the only slot.
			o := ProcessOptions{Concurrency: 1}
			o.OnFailure = func(_ context.Context, failure *HandlerError) Decision {
				wantErrorText(t, failure.Err, i.message, i.function)
				attempts = append(attempts, failure.Attempts)
				if failure.Attempts < 3 {
					return Retry
				}
				return Skip
			}
			v.ok(v.Process(v.within(time.Minute), h.taking(ms, i.atThirdRecordOfPartition0), o))
			v.want("attempts", attempts, "[1 2 3]")
			v.want("handled", h.offsets, "[[0 1 3 4 5 6 7 8 9] [0 1 2 3 4 5 6 7 8 9]]")
			v.wantCommits("[10 10]")
		})
	}
}

func TestOnFailureThatDoesNotReturnStopsProcessAfterACommit(t *testing.T) {
	for _, inHandler := range interruptions {
		for _, inOnFailure := range interruptions {
			virtually(t, inHandler.function+" then "+inOnFailure.function, func(t *testing.T, v *virtualCluster) {
				v.assigned = []int32{0}
				v.subscribe()
				o := ProcessOptions{OnFailure: func(context.Context, *HandlerError) Decision {
					inOnFailure.interrupt()
					return Skip
				}}
				err := v.Process(v.within(time.Minute), new(handled).taking(0, inHandler.atThirdRecordOfPartition0), o)
				wantErrorText(t, err, inHandler.message, "OnFailure made no decision", inOnFailure.message)
				wantError[*HandlerError](t, err, nil)
				v.wantCommits("[2 0]")
			})
		}
	}
}

func TestRunningHandlersFinishIfOnErrorDoesNotReturn(t *testing.T) {
	for _, i := range interruptions {
		virtually(t, i.function, func(t *testing.T, v *virtualCluster) {
			v.subscribe()
			// The first handlers are still running when this error reaches OnError.
			time.AfterFunc(5*time.Second, func() {
				v.Consumer.mu.Lock()
				defer v.Consumer.mu.Unlock()
				v.raise(errHandler)
			})
			var h handled
			o := ProcessOptions{OnError: func(error) { i.interrupt() }}
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				defer func() { _ = recover() }()
				err := v.Process(v.within(time.Minute), h.taking(10*time.Second, nil), o)
				t.Errorf("Process returned %v, want the interruption to reach its caller", err)
			}()
			<-ended
			v.want("handled", h.offsets, "[[0] [0]]")
			v.ok(v.Close(t.Context()))
			v.wantCommits("[1 1]")
		})
	}
}
