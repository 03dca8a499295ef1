package lifecycle

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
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
	// maxPingBackoff limits the pause between attempts to reach a broker for the first time.
	maxPingBackoff = 30 * time.Second
	// pauseAfterFailure keeps the barriers of many requests from dialing a dead broker in a busy loop.
	pauseAfterFailure = 100 * time.Millisecond
	// A broker is reported to the controller after reportAfter ping intervals without a response. After warnAfter, it is
	// logged, and other requests to it are given up.
	reportAfter = 2
	warnAfter   = 4
)

// pinger pings the other brokers. Their silence lets the controller fence a broker that hangs, or demote a broker with a
// broken link. Their responses extend the lease and satisfy barriers.
//
// Silence is counted in ticks, not measured by the clock. A paused process gets one tick when it continues, so it does
// not blame another broker for its own pause.
type pinger struct {
	broker  *Broker
	targets atomic.Pointer[map[int32]*target] // by broker ID; replaced by run
	pinging sync.WaitGroup
}

// target is one incarnation of another broker, from one change of its fencing to the next. A broker that is unfenced again
// would otherwise be reported for the silence for which it was fenced.
type target struct {
	id     int32
	epoch  int64
	fenced bool
	due    chan struct{} // signalled for each ping
	cancel context.CancelFunc
	pings  rounds[*extension.PingReply]
	// endpoint is where the broker is pinged. workedBefore is set if an earlier target was reached there.
	endpoint     metadata.Endpoint
	workedBefore bool
	// patience ends when the requests in flight to the broker are given up.
	patience atomic.Pointer[patience]

	missed atomic.Int64 // ticks since the last response, while the broker was reached and not fenced
	// reached is set by the first response, or by a failure that isBlocked. Other failures before that may be faults of the
	// configuration. A response of an Apache Kafka broker clears it, because a garbage collector may pause that for seconds.
	reached atomic.Bool
	failing atomic.Bool // the last ping has failed
	// foundDown is set by each ping that shows that the broker serves nothing: it has closed its connections and refuses a new
	// one, or has not read the metadata log since its start. Each tick clears it, because the broker may return behind a cut.
	foundDown atomic.Bool

	// The fields below are owned by pinger.run.
	reported bool // at the last tick
	// doubted counts the ticks since the broker last showed that it has not replaced this one. vouchedIn is the round of
	// that response.
	doubted   int
	vouchedIn uint64
	// hasController is set if the last response came with newer metadata from a live controller.
	hasController bool
	// settledAt is, for a broker that reports only its metadata offset, the first offset since the doubt began; otherwise 0.
	settledAt int64
}

type patience struct {
	ctx context.Context
	end context.CancelFunc
}

func newPatience() *patience {
	ctx, end := context.WithCancel(context.Background())
	return &patience{ctx, end}
}

// giveUpRequests ends the requests in flight to the broker. Later requests may still be sent.
func (t *target) giveUpRequests() { t.patience.Swap(newPatience()).end() }

// untilSilent returns a context that also ends when a broker is found silent, or is fenced.
//
// A request across a broken link would otherwise wait for request.timeout.ms, although the coordinator or leader that it is
// meant for has moved within seconds. A producer's write waits for such a request.
func (p *pinger) untilSilent(ctx context.Context, id int32) (_ context.Context, release func()) {
	t := (*p.targets.Load())[id]
	if t == nil {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(t.patience.Load().ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func newPinger(b *Broker) *pinger {
	p := &pinger{broker: b}
	p.targets.Store(&map[int32]*target{})
	return p
}

// run pings and reviews the lease until ctx ends. While a broker is silent, and once after that, each tick triggers a
// heartbeat.
func (p *pinger) run(ctx context.Context) {
	defer p.pinging.Wait()
	for range chans.Ticks(ctx, pingInterval) {
		image := p.broker.Image()
		p.update(ctx, image)
		p.broker.reviewClocks(image)
		targets := *p.targets.Load()
		needsAll := p.broker.lease.tick(image, targets)
		changed := false
		for _, t := range targets {
			isWatched := t.reached.Load() && !t.fenced
			if isWatched {
				wasReported := t.reported
				t.reported = p.countSilence(t) >= reportAfter
				changed = changed || wasReported || t.reported
			}
			if isWatched || needsAll {
				chans.Notify(t.due)
			}
		}
		if changed {
			p.broker.life.nudge()
		}
	}
}

// countSilence counts one tick, and returns the number of ticks since the last response.
func (p *pinger) countSilence(t *target) int64 {
	missed := t.missed.Add(1)
	if missed == warnAfter {
		p.broker.opts.Logger.Warn("broker does not respond on its inter-broker listener", "broker", t.id,
			"brokerEpoch", t.epoch, "for", warnAfter*pingInterval)
	}
	if missed >= warnAfter {
		t.giveUpRequests()
	}
	return missed
}

// update starts and stops pings to match the brokers in image.
func (p *pinger) update(ctx context.Context, image *metadata.Image) {
	old, next := *p.targets.Load(), map[int32]*target{}
	for id, b := range image.Brokers().All() {
		if id == p.broker.opts.NodeID {
			continue
		}
		if known := old[id]; known != nil && known.epoch == b.Epoch && known.fenced == b.Fenced {
			next[id] = known
			continue
		}
		pinging, cancel := context.WithCancel(ctx)
		t := &target{id: id, epoch: b.Epoch, fenced: b.Fenced, due: make(chan struct{}, 1), cancel: cancel}
		t.patience.Store(newPatience())
		t.endpoint, _ = b.Endpoint(p.broker.opts.InterBrokerListener)
		if known := old[id]; known != nil && known.endpoint.Host == t.endpoint.Host && known.endpoint.Port == t.endpoint.Port {
			t.workedBefore = known.workedBefore || known.reached.Load()
		}
		p.pinging.Go(func() { p.ping(pinging, t) })
		next[id] = t
	}
	for id, t := range old {
		if next[id] == t {
			continue
		}
		t.cancel()
		if !t.fenced { // otherwise the broker has returned, and the requests are to its new process
			t.giveUpRequests()
		}
	}
	p.targets.Store(&next)
}

// ping sends ApiVersions whenever it is due, on connections of its own, so that no other request can delay it.
func (p *pinger) ping(ctx context.Context, t *target) {
	link := newPingLink(p.broker, t.endpoint)
	defer link.close()
	if !t.fenced {
		chans.Notify(t.due) // a fenced broker is pinged only when a barrier or the lease needs it
	}
	var retry <-chan time.Time
	for pause := time.Duration(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-t.due:
		case <-retry:
		}
		err := p.pingOnce(ctx, link, t)
		if err == nil {
			continue
		}
		chans.Sleep(ctx, pauseAfterFailure)
		if !t.reached.Load() && !t.fenced {
			if next := backoff.Next(pause, pingInterval, maxPingBackoff); next != pause {
				if pause = next; pause == maxPingBackoff {
					p.broker.opts.Logger.Warn("cannot ping a broker, so only its session timeout will detect a hang",
						"broker", t.id, "cause", err)
				}
			}
			retry = time.After(pause)
		}
	}
}

var errStillStarting = errors.New("the broker has not read the metadata log yet")

func (p *pinger) pingOnce(ctx context.Context, link *pingLink, t *target) error {
	defer p.broker.evidence.notify()
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	round := t.pings.begin()
	resp, err := link.send(ctx, rpc.Ping(p.broker.identity()))
	if err != nil {
		t.failing.Store(true)
		if errors.Is(err, syscall.ECONNREFUSED) && !link.wasInterrupted() {
			t.foundDown.Store(true)
		}
		if t.isBlocked(err) {
			t.reached.Store(true)
		}
		return err
	}
	versions := resp.(*kmsg.ApiVersionsResponse)
	p.broker.observeClock(t.id, versions)
	t.missed.Store(0)
	t.reached.Store(extension.AcknowledgesBroker(versions))
	reply := extension.PingReplyOf(versions)
	t.failing.Store(reply == nil)
	t.foundDown.Store(reply == nil)
	if reply == nil {
		return errStillStarting
	}
	t.pings.finish(round, reply)
	return nil
}

// isBlocked reports whether a ping to a broker that has never responded has failed because of the network. A broken link would
// otherwise go unreported once one of its ends has restarted.
func (t *target) isBlocked(err error) bool {
	if _, round := t.pings.latest(); round > 0 || t.fenced {
		return false
	}
	_, isFromKernel := errors.AsType[syscall.Errno](err)
	isTimeout := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	return isTimeout || (isFromKernel && t.workedBefore)
}

// silent returns the brokers that have left a ping unanswered, sorted by ID.
func (p *pinger) silent() (all []extension.SilentBroker) {
	targets := *p.targets.Load()
	for _, id := range slices.Sorted(maps.Keys(targets)) {
		t := targets[id]
		if missed := t.missed.Load(); missed >= reportAfter {
			all = append(all, extension.SilentBroker{ID: id, Epoch: t.epoch, For: time.Duration(missed) * pingInterval})
		}
	}
	return all
}

// reports returns the silent brokers for a heartbeat, which has room for two. Neighbors come first, because the controller
// fences a broker only if both of its neighbors report it.
func (p *pinger) reports() []extension.SilentBroker {
	var neighbors, others []extension.SilentBroker
	for _, s := range p.silent() {
		isThatBroker := func(b *metadata.BrokerRegistration) bool { return b.ID == s.ID }
		if slices.ContainsFunc(p.broker.Image().Neighbors(p.broker.opts.NodeID), isThatBroker) {
			neighbors = append(neighbors, s)
		} else {
			others = append(others, s)
		}
	}
	all := slices.Concat(neighbors, others)
	return all[:min(len(all), extension.MaxSilentBrokers)]
}

// SilentBrokers returns the unfenced brokers that do not respond to this broker's pings, sorted by ID.
func (b *Broker) SilentBrokers() []extension.SilentBroker { return b.pinger.silent() }

// PingReply returns what this broker tells another that pings it, or nil until it has applied its first metadata.
func (b *Broker) PingReply() *extension.PingReply {
	newest := b.newest.Load()
	if newest == nil {
		return nil
	}
	reply := &extension.PingReply{BrokerEpoch: b.Epoch(), ElectedAt: newest.electedAt, CurrentAt: -1}
	if b.lease.hasController() {
		reply.CurrentAt = newest.image.Offset()
	}
	return reply
}
