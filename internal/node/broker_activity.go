package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// pauseProbe is the time for which the goroutine that detects pauses sleeps.
const pauseProbe = 250 * time.Millisecond

// watchActivity starts the goroutines that keep the record of the clients' activity up to date.
func (b *brokerPart) watchActivity() {
	// detectPauses has its own goroutine, so that only the operating system or the runtime can delay it.
	b.runUntilStop(b.observeClients, func(ctx context.Context) { detectPauses(ctx, b.activity) })
}

func (b *brokerPart) observeClients(ctx context.Context) {
	for range chans.Ticks(ctx, time.Second) {
		now := time.Now()
		b.server.Observe(now)
		// Looking at every partition is worth its cost only while somebody is waiting for them.
		if b.activity.WaitsForFollowers(now) {
			for _, follower := range b.replicas.SlowestFollowers() {
				b.activity.NoteSlowFollower(now, follower)
			}
		}
	}
}

// detectPauses records by how much each of its sleeps is too long. A process cannot see in its own requests that it was
// stopped, swapped out or starved of CPU time, because they wait in the kernel meanwhile.
func detectPauses(ctx context.Context, recorder *activity.Recorder) {
	due := time.Now().Add(pauseProbe)
	for chans.Sleep(ctx, pauseProbe) {
		now := time.Now()
		recorder.NotePause(now, now.Sub(due))
		due = now.Add(pauseProbe)
	}
}

// controllerProbe is the time in which a controller must accept a connection. Doctor is waiting meanwhile.
const controllerProbe = 300 * time.Millisecond

// unreachableControllers tries each configured controller, and describes those that fail. An operator's machine often has no
// access to their listeners, so only a broker can tell.
func (b *brokerPart) unreachableControllers() []string {
	controllers, _ := b.controllers() // the broker has started with them
	ctx, cancel := context.WithTimeout(context.Background(), controllerProbe)
	defer cancel()
	failures := make([]string, len(controllers))
	var probing sync.WaitGroup
	for i, c := range controllers {
		probing.Go(func() {
			conn, err := b.opts.Dial(ctx, "tcp", c.Addr)
			switch {
			case err == nil:
				_ = conn.Close() // nothing was written
			case c.ID < 0: // a bootstrap server
				failures[i] = fmt.Sprintf("the controller at %s: %v", c.Addr, err)
			default:
				failures[i] = fmt.Sprintf("controller %d: %v", c.ID, err)
			}
		})
	}
	probing.Wait()
	return slices.DeleteFunc(failures, func(failure string) bool { return failure == "" })
}
