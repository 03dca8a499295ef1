package lifecycle

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

const (
	pingInterval = 500 * time.Millisecond
	// maxPingBackoff limits the pause between attempts to reach a neighbor for the first time.
	maxPingBackoff = 30 * time.Second
	// A neighbor is reported to the controller after reportAfter ping intervals without a response, and logged after
	// warnAfter.
	reportAfter = 2
	warnAfter   = 4
)

// neighbors pings the brokers in metadata.Image.Neighbors, so that the controller can fence one that hangs before its
// session expires.
//
// Silence is counted in ticks, not measured by the clock. A paused process gets one tick when it continues, so it does
// not blame a neighbor for its own pause.
type neighbors struct {
	broker  *Broker
	watched atomic.Pointer[[]*neighbor] // replaced by run
	pinging sync.WaitGroup
}

// neighbor is one incarnation of a neighboring broker.
type neighbor struct {
	id     int32
	epoch  int64
	due    chan struct{} // signalled for each ping
	cancel context.CancelFunc

	missed atomic.Int64 // ticks since the last response
	// reached is set by the first response. Silence before that may be a fault of the configuration. It is never set for
	// an Apache Kafka broker, whose garbage collector may pause it for seconds.
	reached  atomic.Bool
	reported bool // at the last tick; owned by neighbors.run
}

func newNeighbors(b *Broker) *neighbors {
	w := &neighbors{broker: b}
	w.watched.Store(new([]*neighbor))
	return w
}

// run pings until ctx ends. While a neighbor is silent, and once after that, each tick triggers a heartbeat.
func (w *neighbors) run(ctx context.Context) {
	defer w.pinging.Wait()
	for range chans.Ticks(ctx, pingInterval) {
		changed := false
		for _, n := range *w.watched.Load() {
			if !n.reached.Load() {
				continue
			}
			missed := n.missed.Add(1)
			if missed == warnAfter {
				w.broker.opts.Logger.Warn("broker does not respond on its inter-broker listener", "broker", n.id,
					"brokerEpoch", n.epoch, "for", warnAfter*pingInterval)
			}
			changed = changed || n.reported || missed >= reportAfter
			n.reported = missed >= reportAfter
			chans.Notify(n.due)
		}
		w.update(ctx, w.broker.Image())
		if changed {
			w.broker.life.nudge()
		}
	}
}

// update starts and stops pings to match the neighbors in image.
func (w *neighbors) update(ctx context.Context, image *metadata.Image) {
	var next []*neighbor
	old := *w.watched.Load()
	for _, b := range image.Neighbors(w.broker.opts.NodeID) {
		if i := slices.IndexFunc(old, func(n *neighbor) bool { return n.id == b.ID && n.epoch == b.Epoch }); i >= 0 {
			next = append(next, old[i])
			continue
		}
		pinging, cancel := context.WithCancel(ctx)
		n := &neighbor{id: b.ID, epoch: b.Epoch, due: make(chan struct{}, 1), cancel: cancel}
		w.pinging.Go(func() { w.ping(pinging, n) })
		next = append(next, n)
	}
	for _, n := range old {
		if !slices.Contains(next, n) {
			n.cancel()
		}
	}
	w.watched.Store(&next)
}

// ping sends ApiVersions whenever it is due, on a connection of its own, so that no other request can delay it.
func (w *neighbors) ping(ctx context.Context, n *neighbor) {
	link := NewPeers(w.broker, w.broker.opts.InterBrokerListener, "broker-ping")
	defer link.Close()
	for pause := time.Duration(0); ; {
		attempt, cancel := context.WithTimeout(ctx, connectTimeout)
		resp, err := link.Do(attempt, n.id, rpc.Ping(w.broker.identity()), 0)
		cancel()
		var retry <-chan time.Time
		switch {
		case err == nil && !extension.AcknowledgesBroker(resp.(*kmsg.ApiVersionsResponse)):
			return
		case err == nil:
			n.missed.Store(0)
			n.reached.Store(true)
		case !n.reached.Load():
			if next := backoff.Next(pause, pingInterval, maxPingBackoff); next != pause {
				if pause = next; pause == maxPingBackoff {
					w.broker.opts.Logger.Warn("cannot ping a broker, so only its session timeout will detect a hang",
						"broker", n.id, "cause", err)
				}
			}
			retry = time.After(pause)
		}
		select {
		case <-ctx.Done():
			return
		case <-n.due:
		case <-retry:
		}
	}
}

// silent returns the neighbors that have left a ping unanswered.
func (w *neighbors) silent() (all []extension.SilentBroker) {
	for _, n := range *w.watched.Load() {
		if missed := n.missed.Load(); missed >= reportAfter {
			all = append(all, extension.SilentBroker{ID: n.id, Epoch: n.epoch, For: time.Duration(missed) * pingInterval})
		}
	}
	return all
}

// SilentNeighbors returns how many of the brokers that this one pings do not respond: 0 to 2.
func (b *Broker) SilentNeighbors() int { return len(b.neighbors.silent()) }
