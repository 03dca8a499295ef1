package server

import (
	"context"
	"errors"
	"maps"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/controller"
)

// listenerPatience is how long a broker's listener may take to answer or refuse: one
// that does neither is no evidence that the broker is dead.
const listenerPatience = time.Second

// brokerWatch knows over which connection each broker was last heard. It is used by
// any goroutine.
type brokerWatch struct {
	mu      sync.Mutex
	brokers map[int32]heardBroker
	probed  map[int32]probedBroker
	closed  bool

	running sync.WaitGroup
	ctx     context.Context
	cancel  context.CancelFunc
}

type heardBroker struct {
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
		select {
		case <-time.After(probeInterval):
		case <-ctx.Done():
			return
		}
	}
}

func newBrokerWatch() *brokerWatch {
	ctx, cancel := context.WithCancel(context.Background())
	return &brokerWatch{brokers: map[int32]heardBroker{}, probed: map[int32]probedBroker{}, ctx: ctx, cancel: cancel}
}

// heard notes that a broker has registered or sent a heartbeat.
func (w *brokerWatch) heard(conn uint64, broker int32, epoch int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.brokers[broker] = heardBroker{conn, epoch}
}

// hears says whether that incarnation was heard.
func (w *brokerWatch) hears(broker int32, epoch int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	h, ok := w.brokers[broker]
	return ok && h.epoch == epoch
}

// forget is for a controller that is not active: what it heard is over.
func (w *brokerWatch) forget() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.brokers)
}

// lost are the brokers that were last heard over a connection. They are forgotten
// until they are heard again.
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

// start runs f, unless the watch has been closed.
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

// followActivity looks after the brokers that nobody has heard of whenever this node becomes the active controller: the
// connections that stood with the one before say nothing here, and a broker may have died with it.
func (a *ControllerAPI) followActivity(ctx context.Context) {
	was := false
	for {
		status := a.host.Status()
		a.probeNewBrokers()
		if status.Active && !was {
			for id, registration := range a.host.Committed().Brokers().All() {
				if !registration.Fenced && !a.watch.hears(id, registration.Epoch) {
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

// brokerMayBeDead looks after the brokers that were last heard over a connection
// which their side has closed.
func (a *ControllerAPI) brokerMayBeDead(conn uint64) {
	for id, epoch := range a.watch.lost(conn) {
		a.watch.start(func(ctx context.Context) { a.examine(ctx, id, epoch) })
	}
}

// examine collects the evidence on which the controller fences a broker incarnation before its session expires: the
// broker closed its connection, and after a delay every listener that was reachable refuses a new one.
func (a *ControllerAPI) examine(ctx context.Context, id int32, epoch int64) {
	tell := func(what func(c *controller.Controller, now time.Time)) error {
		_, err := a.host.Do(ctx, func(c *controller.Controller, now time.Time, _ int64) (controller.Result, error) {
			if b, ok := c.Image().Broker(id); ok && b.Epoch == epoch {
				what(c, now)
			}
			return controller.Result{}, nil
		})
		return err
	}
	if err := tell(func(c *controller.Controller, now time.Time) { c.BrokerConnectionLost(now, id) }); err != nil {
		return // another node is the active controller, and has its own evidence
	}
	delay := time.NewTimer(controller.LostConnectionDelay)
	defer delay.Stop()
	select {
	case <-delay.C:
	case <-ctx.Done():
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
	a.node.Logger.Info("a broker closed its connection and refuses new ones", "broker", id, "broker_epoch", epoch)
	_ = tell(func(c *controller.Controller, _ time.Time) { c.BrokerListenerRefused(id) }) // no longer ours to tell
}

// connect opens and closes a connection, to learn whether something listens at addr.
func (a *ControllerAPI) connect(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, listenerPatience)
	defer cancel()
	conn, err := a.node.Dial(ctx, "tcp", addr)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return err
}
