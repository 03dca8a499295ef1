package admin

import (
	"context"
	"iter"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
)

// NoTimeout is the timeout with which Attempts goes on until its context ends.
const NoTimeout time.Duration = math.MaxInt64

// The pause between two attempts is a fifth of the time since the first, within these bounds. A change that takes 100 ms
// is then noticed within 20 ms, and a wait of an hour costs the cluster one attempt a second.
const minPause, maxPause = 10 * time.Millisecond, time.Second

// Attempts paces a loop that waits for the cluster. It yields the time since the first attempt: 0 at once, and then after
// each pause. It ends when ctx ends, or when an attempt ends after the timeout, so a timeout of 0 allows one attempt.
//
// No other function of the operator's commands sleeps between attempts; test/lint checks that.
func Attempts(ctx context.Context, timeout time.Duration) iter.Seq[time.Duration] {
	return func(yield func(time.Duration) bool) {
		started := time.Now()
		for waited := time.Duration(0); yield(waited); waited = time.Since(started) {
			elapsed := time.Since(started)
			if elapsed >= timeout {
				return
			}
			pause := min(max(elapsed/5, minPause), maxPause, timeout-elapsed)
			if !chans.Sleep(ctx, pause) {
				return
			}
		}
	}
}

// Progress receives a line that says what an operation is waiting for, or has just done.
type Progress func(line string)

// AgreementTimeout is how long an operation waits for the brokers to apply a change.
const AgreementTimeout = 5 * time.Second

// silenceTimeout is how long AwaitApplied waits for a broker's first response once another broker has applied the change.
// Otherwise a broker that hangs would delay every change by AgreementTimeout.
const silenceTimeout = time.Second

// AwaitApplied waits up to AgreementTimeout until every unfenced broker shows a change that the controller has accepted.
// The controller responds before the brokers have applied the change, and the next command may ask any of them.
//
// isApplied is called concurrently for the brokers, and must send its requests only to the broker that it is given. A
// broker for which it returns an error is not asked again. The result is false unless every broker has shown the change.
// The change is committed either way.
func AwaitApplied(
	ctx context.Context, client *kgo.Client, isApplied func(ctx context.Context, id int32, broker kmsg.Requestor) (bool, error),
) (everywhere bool) {
	ctx, cancel := context.WithTimeout(ctx, AgreementTimeout)
	defer cancel()
	cluster, err := RequestBrokers(ctx, ViaBootstrap(client))
	if err != nil {
		return false
	}
	untilSilenceEnds, endSilence := context.WithCancel(ctx)
	defer endSilence()
	limitSilence := sync.OnceFunc(func() { time.AfterFunc(silenceTimeout, endSilence) })

	applied := make([]bool, len(cluster.Brokers))
	var all sync.WaitGroup
	for i, b := range cluster.Brokers {
		all.Go(func() {
			broker := Reconnecting(client.Broker(int(b.NodeID)))
			asking := untilSilenceEnds
			for range Attempts(ctx, NoTimeout) {
				shown, err := isApplied(asking, b.NodeID, broker)
				if err != nil {
					return
				}
				if shown {
					applied[i] = true
					limitSilence()
					return
				}
				asking = ctx // the broker responds, and only lags
			}
		})
	}
	all.Wait()
	return len(applied) > 0 && !slices.Contains(applied, false)
}
