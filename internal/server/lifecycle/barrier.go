package lifecycle

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The barrier proves that this broker had not been replaced when a request arrived. See docs/design/isolation.md.
//
// A broker serves a partition only once it has read its own election. So if no possible successor has been elected in
// metadata that this broker lacks, then no successor has served the partition. The active controller can say the same for
// all brokers, but needs a second round trip, to its majority.

const (
	// askControllerAfter is how long a barrier waits for the witnesses alone.
	askControllerAfter = 50 * time.Millisecond
	// barrierTimeout is well below the request timeouts of clients, so that they get a retriable error.
	barrierTimeout = 2 * time.Second
)

// newestMetadata is the latest image that the broker has begun to apply.
type newestMetadata struct {
	image *metadata.Image
	// electedAt is the offset of the latest image that has started a leader epoch of this broker, or else of the first image.
	electedAt int64
}

// noteNewest must be called before the replicas get the image, because they serve clients as soon as they have it.
func (b *Broker) noteNewest(image *metadata.Image, delta *metadata.Delta) {
	next := &newestMetadata{image: image, electedAt: image.Offset()}
	if old := b.newest.Load(); old != nil && delta != nil && !elects(b.opts.NodeID, old.image, image, delta) {
		next.electedAt = old.electedAt
	}
	b.newest.Store(next)
	b.evidence.notify()
}

// elects reports whether delta, which leads from before to after, starts a leader epoch of a broker.
func elects(broker int32, before, after *metadata.Image, delta *metadata.Delta) bool {
	for _, change := range delta.Topics {
		for id := range change.Partitions {
			is, exists := after.Partition(change.Name, id)
			if !exists || is.Leader != broker {
				continue
			}
			was, existed := before.Partition(change.Name, id)
			if !existed || was.Leader != broker || was.LeaderEpoch != is.LeaderEpoch {
				return true
			}
		}
	}
	return false
}

// knowsElectionsOf reports whether image has every election of the broker that has sent reply.
func knowsElectionsOf(image *metadata.Image, id int32, reply *extension.PingReply) bool {
	registration, registered := image.Broker(id)
	// After a quorum recovery, the same offset can mean other records, and a broker has registered again.
	sameHistory := reply.BrokerEpoch < 0 || (registered && registration.Epoch == reply.BrokerEpoch)
	return sameHistory && reply.ElectedAt <= image.Offset()
}

// witnesses returns the other brokers that could become the first leader of p after those that image knows of.
func (b *Broker) witnesses(image *metadata.Image, topic string, p *metadata.Partition) []int32 {
	return slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool {
		if id == b.opts.NodeID {
			return true
		}
		// An unfenced replica counts even outside the ISR, because the request that adds it may be on its way.
		replica, registered := image.Broker(id)
		isUnfenced := registered && !replica.Fenced
		// A member of the last known ELR is elected if its synced log is complete.
		mayBeElected := isUnfenced || slices.Contains(p.ISR, id) || slices.Contains(p.ELR, id) || slices.Contains(p.LastKnownELR, id)
		return !mayBeElected && !b.opts.ElectsUncleanly(image, topic)
	})
}

// ConfirmLeadership reports for each claim whether this broker still had that leadership at some time after the call
// began. It takes one round trip to the other replicas, which concurrent calls share, and none for a partition with one
// replica. A claim is false if it is outdated, or if there is no evidence within two seconds or before ctx ends.
func (b *Broker) ConfirmLeadership(ctx context.Context, claims []kafka.Leadership) []bool {
	confirmed := make([]bool, len(claims))
	pending := make([]int, len(claims))
	for i := range pending {
		pending[i] = i
	}
	w := barrier{broker: b, asked: map[*target]uint64{}}
	var slow, expired <-chan time.Time
	for {
		changed := b.evidence.next() // before the evidence is read, so that none is missed
		pending = slices.DeleteFunc(pending, func(i int) (decided bool) {
			confirmed[i], decided = w.judge(claims[i])
			return decided
		})
		if len(pending) == 0 {
			return confirmed
		}
		if expired == nil {
			slow, expired = time.After(askControllerAfter), time.After(barrierTimeout)
		}
		select {
		case <-changed:
		case <-slow:
			w.askController()
		case <-expired:
			return confirmed
		case <-ctx.Done():
			return confirmed
		}
	}
}

// ConfirmMetadata reports whether Image now has every change that was committed before the call. Concurrent calls share one
// heartbeat, so that any client may cause them. It returns false if there is no evidence within two seconds or before ctx
// ends, and always under a controller of Apache Kafka or Stele 0.1.0.
func (b *Broker) ConfirmMetadata(ctx context.Context) bool {
	if b.Standing().LostController || b.life.fenced.Load() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	w := barrier{broker: b}
	w.askController()
	for {
		changed := b.evidence.next()
		if committed, round := b.life.heartbeats.latest(); round >= w.heartbeat {
			return committed >= 0 && b.AwaitApplied(ctx, committed) == nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// MirrorCheck confirms for one request that topics are read-only mirrors, before the request is rejected for that reason.
//
// No client retries that rejection, and a broker that lags or is cut off may have missed a promotion. Only the controller can
// rule that out, because a promotion need not elect another broker.
type MirrorCheck struct {
	broker           *Broker
	asked, isCurrent bool
}

// NewMirrorCheck returns a check for a request that has already arrived. It is not safe for concurrent use.
func (b *Broker) NewMirrorCheck() MirrorCheck { return MirrorCheck{broker: b} }

// Confirms reports whether a topic was still a read-only mirror after the request had arrived. The first call waits like
// ConfirmMetadata.
func (c *MirrorCheck) Confirms(ctx context.Context, topic string) bool {
	if !c.asked {
		c.asked, c.isCurrent = true, c.broker.ConfirmMetadata(ctx)
	}
	image := c.broker.Image()
	t, exists := image.Topic(topic)
	return c.isCurrent && exists && image.MirroredTopic(t.ID).ReadOnly()
}

// barrier is one call of ConfirmLeadership. It has the first round whose response counts, for each node that it has asked.
type barrier struct {
	broker    *Broker
	asked     map[*target]uint64
	heartbeat uint64 // 0 until the controller is asked
}

// judge decides a claim if the evidence suffices, and otherwise asks for the missing evidence.
func (w *barrier) judge(claim kafka.Leadership) (confirmed, decided bool) {
	b := w.broker
	image, standing := b.newest.Load().image, b.Standing()
	p, exists := image.Partition(claim.Topic, claim.Partition)
	if !exists || p.Leader != b.opts.NodeID || p.LeaderEpoch != claim.LeaderEpoch {
		return false, true
	}
	if standing.Overruled || w.controllerConfirms(image) {
		return true, true
	}
	confirmed = true
	targets := *b.pinger.targets.Load()
	for _, id := range b.witnesses(image, claim.Topic, p) {
		t := targets[id]
		if t != nil && w.witnessConfirms(image, t) {
			continue
		}
		confirmed = false
		isUnavailable := t == nil || t.failing.Load() || slices.Contains(standing.Rivals, id)
		if isUnavailable && standing.LostController {
			return false, true // waiting would only delay the client, and doctor
		}
		if isUnavailable {
			w.askController()
		}
	}
	return confirmed, confirmed
}

func (w *barrier) witnessConfirms(image *metadata.Image, t *target) bool {
	if w.asked[t] == 0 {
		w.asked[t] = t.pings.upcoming()
		chans.Notify(t.due)
	}
	reply, round := t.pings.latest()
	return round >= w.asked[t] && knowsElectionsOf(image, t.id, reply)
}

func (w *barrier) askController() {
	if w.heartbeat == 0 {
		w.heartbeat = w.broker.life.heartbeats.upcoming()
		w.broker.life.nudge()
	}
}

func (w *barrier) controllerConfirms(image *metadata.Image) bool {
	committed, round := w.broker.life.heartbeats.latest()
	return w.heartbeat != 0 && round >= w.heartbeat && committed <= image.Offset()
}

// rounds numbers the requests of one goroutine from 1, and keeps the latest response. Other goroutines can then tell whether
// a response is to a request that was sent after they began to wait.
type rounds[T any] struct {
	begun    atomic.Uint64
	finished atomic.Pointer[round[T]]
}

type round[T any] struct {
	number   uint64
	response T
}

// begin must be called before the request is sent.
func (r *rounds[T]) begin() uint64 { return r.begun.Add(1) }

func (r *rounds[T]) finish(number uint64, response T) { r.finished.Store(&round[T]{number, response}) }

// upcoming returns the first round whose request is certain to be sent after this call.
func (r *rounds[T]) upcoming() uint64 { return r.begun.Load() + 1 }

// latest returns the latest response and its round, which is 0 if there is none.
func (r *rounds[T]) latest() (response T, number uint64) {
	if last := r.finished.Load(); last != nil {
		return last.response, last.number
	}
	return response, 0
}

// broadcast wakes any number of waiting goroutines. The zero value is ready to use.
type broadcast struct {
	waiting atomic.Pointer[chan struct{}] // nil if nobody has called next since the last notify
}

// next returns a channel that the next notify closes.
func (b *broadcast) next() <-chan struct{} {
	for {
		if waiting := b.waiting.Load(); waiting != nil {
			return *waiting
		}
		b.waiting.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

func (b *broadcast) notify() {
	if waiting := b.waiting.Swap(nil); waiting != nil {
		close(*waiting)
	}
}
