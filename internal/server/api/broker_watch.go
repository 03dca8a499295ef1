package api

import (
	"context"
	"errors"
	"maps"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// probeTimeout bounds a connection attempt to a broker. A timeout is not evidence that the broker is dead.
const probeTimeout = time.Second

// brokerWatch tracks the connection of each broker's last heartbeat, for fast failure detection. It is safe for
// concurrent use.
type brokerWatch struct {
	mu      sync.Mutex
	brokers map[int32]brokerContact
	probed  map[int32]probedBroker
	fetched map[int32]time.Time // last metadata fetch of each registered broker
	closed  bool

	running sync.WaitGroup
	ctx     context.Context
	cancel  context.CancelFunc
}

type brokerContact struct {
	conn  uint64
	epoch int64 // broker epoch
}

// probedBroker holds the advertised addresses of one broker incarnation that this controller has connected to. Only
// those are evidence when they refuse a connection: others, such as localhost on another host, always do.
type probedBroker struct {
	epoch   int64
	reached []string
}

// probeInterval is the pause between attempts to connect to a broker that was reached at none of its addresses.
const probeInterval = 5 * time.Second

// probeNewBrokers starts a probe for each new registration. Standby controllers probe too, to have the result when the
// active controller dies together with its broker.
func (a *ControllerAPI) probeNewBrokers() {
	w, image := a.watch, a.host.Committed()
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.probed, func(id int32, p probedBroker) bool {
		b, ok := image.Broker(id)
		return !ok || b.Epoch != p.epoch
	})
	for id, b := range image.Brokers().All() {
		if _, known := w.probed[id]; !known && id != a.node.OwnBroker && !w.closed {
			w.probed[id] = probedBroker{epoch: b.Epoch}
			for _, e := range b.Endpoints {
				addr := net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
				w.running.Go(func() { a.probe(w.ctx, id, b.Epoch, addr) })
			}
		}
	}
}

// probe connects to one address of a broker, and retries until any of its addresses was reached or it registers again.
func (a *ControllerAPI) probe(ctx context.Context, id int32, epoch int64, addr string) {
	for w := a.watch; ; {
		err := a.connect(ctx, addr)
		w.mu.Lock()
		p, current := w.probed[id]
		if current = current && p.epoch == epoch; current && err == nil {
			p.reached = append(p.reached, addr)
			w.probed[id] = p
		}
		w.mu.Unlock()
		if !current || len(p.reached) > 0 {
			return
		}
		if !chans.Sleep(ctx, probeInterval) {
			return
		}
	}
}

func newBrokerWatch() *brokerWatch {
	ctx, cancel := context.WithCancel(context.Background())
	return &brokerWatch{
		brokers: map[int32]brokerContact{}, probed: map[int32]probedBroker{}, fetched: map[int32]time.Time{},
		ctx: ctx, cancel: cancel,
	}
}

// recordFetch records a broker's metadata fetch. Fetches show that it is alive more often than heartbeats do.
func (w *brokerWatch) recordFetch(broker int32, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fetched[broker] = at
}

// silences converts the reports of a heartbeat for the controller, whose clock shows now.
func (w *brokerWatch) silences(reports []extension.SilentBroker, now time.Time) (all []controller.Silence) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range reports {
		s := controller.Silence{Broker: r.ID, Epoch: r.Epoch, For: r.For}
		if at, ok := w.fetched[r.ID]; ok {
			s.LastFetch = now.Add(-time.Since(at))
		}
		all = append(all, s)
	}
	return all
}

// recordContact records a broker's registration or heartbeat.
func (w *brokerWatch) recordContact(conn uint64, broker int32, epoch int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.brokers[broker] = brokerContact{conn, epoch}
}

// hasContact reports whether the broker has contacted this controller with this broker epoch.
func (w *brokerWatch) hasContact(broker int32, epoch int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	h, ok := w.brokers[broker]
	return ok && h.epoch == epoch
}

// forget clears all contacts. It is called while the controller is not active.
func (w *brokerWatch) forget() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.brokers)
	clear(w.fetched)
}

// lost removes the brokers whose last contact was on conn, and returns their broker epochs by id.
func (w *brokerWatch) lost(conn uint64) map[int32]int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	lost := map[int32]int64{}
	for id, heard := range w.brokers {
		if heard.conn == conn {
			lost[id] = heard.epoch
			delete(w.brokers, id)
		}
	}
	return lost
}

// start runs f in a goroutine, unless the watch is closed.
func (w *brokerWatch) start(f func(ctx context.Context)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		w.running.Go(func() { f(w.ctx) })
	}
}

func (w *brokerWatch) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.cancel()
	w.running.Wait()
}

// followActivity checks every broker without a heartbeat when this node becomes the active controller, because a broker
// may have died together with the previous controller.
func (a *ControllerAPI) followActivity(ctx context.Context) {
	was := false
	for {
		status := a.host.Status()
		a.probeNewBrokers()
		if status.Active && !was {
			for id, registration := range a.host.Committed().Brokers().All() {
				if !registration.Fenced && !a.watch.hasContact(id, registration.Epoch) {
					a.watch.start(func(ctx context.Context) { a.examine(ctx, id, registration.Epoch) })
				}
			}
		}
		if was = status.Active; !was {
			a.watch.forget()
		}
		select {
		case <-ctx.Done():
			return
		case <-a.host.Done():
			return
		case <-status.Changed():
		}
	}
}

// brokerMayBeDead checks the brokers whose last heartbeat arrived on a connection that the peer has closed.
func (a *ControllerAPI) brokerMayBeDead(conn uint64) {
	for id, epoch := range a.watch.lost(conn) {
		a.watch.start(func(ctx context.Context) { a.examine(ctx, id, epoch) })
	}
}

// examine collects the evidence on which the controller fences a broker incarnation before its session expires: the
// broker closed its connection, and after a delay every listener that was reachable refuses a new one.
func (a *ControllerAPI) examine(ctx context.Context, id int32, epoch int64) {
	report := func(what func(c *controller.Controller, now time.Time)) error {
		_, err := a.host.Do(ctx, func(c *controller.Controller, now time.Time, _ int64) (controller.Result, error) {
			if b, ok := c.Image().Broker(id); ok && b.Epoch == epoch {
				what(c, now)
			}
			return controller.Result{}, nil
		})
		return err
	}
	if err := report(func(c *controller.Controller, now time.Time) { c.BrokerConnectionLost(now, id) }); err != nil {
		return // this node is not the active controller
	}
	if !chans.Sleep(ctx, controller.LostConnectionDelay) {
		return
	}
	registration, ok := a.host.Committed().Broker(id)
	a.watch.mu.Lock()
	probed := a.watch.probed[id]
	a.watch.mu.Unlock()
	if !ok || registration.Epoch != epoch || registration.Fenced || probed.epoch != epoch || len(probed.reached) == 0 {
		return
	}
	for _, addr := range probed.reached {
		if !errors.Is(a.connect(ctx, addr), syscall.ECONNREFUSED) {
			return
		}
	}
	a.node.Logger.Info("broker closed its connection and refuses new connections", "broker", id, "brokerEpoch", epoch)
	// fails only if no longer active
	_ = report(func(c *controller.Controller, _ time.Time) { c.BrokerListenerRefused(id) })
}

// connect opens and closes a connection, to learn whether something listens at addr.
func (a *ControllerAPI) connect(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := a.node.Dial(ctx, "tcp", addr)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return err
}
