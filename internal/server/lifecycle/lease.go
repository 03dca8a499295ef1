package lifecycle

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The lease makes a broker that may have been replaced send its clients elsewhere. It serves progress only: it can lapse
// late, and the barrier is what keeps answers right until then. See docs/design/isolation.md.

const (
	// doubtAfter is the number of ticks without evidence after which new connections wait. It is shorter than the two seconds
	// after which a silent broker can be fenced, and a user deleted without its knowledge.
	doubtAfter = 3
	// lapseAfter is the number of ticks without evidence after which the lease lapses. It outlasts the election of a controller.
	lapseAfter = int(extension.StaleMetadata / pingInterval)
)

// Standing is what a broker knows about its place in the cluster. It is immutable.
type Standing struct {
	// Isolated is set if the broker has lost the controller, and cannot rule out that an unfenced broker has replaced it.
	Isolated bool
	// Rivals has the brokers, fenced or not, that may have taken over partitions since the controller was lost. It is sorted.
	Rivals []int32
	// LostController is set if no controller has responded for the time of the lease.
	LostController bool
	// Overruled is set if an operator has declared the rivals dead; see Broker.ServeAlone. Rivals is then empty.
	Overruled bool
	// InDoubt is set from shortly after the last evidence until there is new evidence, and so also while Isolated is.
	InDoubt bool

	// lastTrusted is the latest connection that was accepted before the doubt began.
	lastTrusted uint64
	replaced    chan struct{} // closed when there is a newer Standing
}

// Trusts reports whether the broker knew the current users and ACLs when it accepted a connection.
func (s *Standing) Trusts(connection uint64) bool { return !s.InDoubt || connection <= s.lastTrusted }

// Problem describes the isolation, for the log and /readyz.
func (s *Standing) Problem() string {
	return fmt.Sprintf("has lost the controller, and brokers %v may have replaced it; it turns applications away until "+
		"it reaches them again, and `stele doctor` says what to do", s.Rivals)
}

// lease decides the Standing.
type lease struct {
	broker   *Broker
	deciding sync.Mutex // held by renew and tick, so that neither publishes an outdated Standing
	standing atomic.Pointer[Standing]
	// unheard counts the ticks since the active controller last responded.
	unheard atomic.Int64
	// overruled is set by ServeAlone, and cleared when a controller responds.
	overruled atomic.Bool
}

func newLease(b *Broker) *lease {
	l := &lease{broker: b}
	l.standing.Store(&Standing{replaced: make(chan struct{})})
	return l
}

// renew is called when the broker has applied all metadata that the active controller has.
func (l *lease) renew() {
	l.deciding.Lock()
	defer l.deciding.Unlock()
	l.unheard.Store(0)
	l.overruled.Store(false)
	// The broker may rejoin the ISRs and be elected within milliseconds, so it must not turn clients away until the next tick.
	l.publish(Standing{})
}

// extend is called when the controller has said that the broker is not fenced. That keeps the lease of a broker which needs
// long to apply a large change. It does not end a lapse, because the metadata is still old then.
func (l *lease) extend() {
	if l.unheard.Load() < int64(lapseAfter) {
		l.unheard.Store(0)
	}
}

func (l *lease) hasController() bool { return l.unheard.Load() < doubtAfter }

// tick reviews the lease. It reports whether all brokers must be pinged, because the controller is silent.
func (l *lease) tick(image *metadata.Image, targets map[int32]*target) (needsAll bool) {
	l.deciding.Lock()
	defer l.deciding.Unlock()
	unheard := int(l.unheard.Add(1))
	next := Standing{LostController: unheard >= lapseAfter, Overruled: l.overruled.Load()}
	for _, id := range slices.Sorted(maps.Keys(targets)) {
		t := targets[id]
		t.doubted++
		if t.vouches(image, unheard >= doubtAfter) || next.Overruled {
			t.doubted = 0
		}
		// Either the controller or that broker can show that it has replaced nobody.
		withoutEvidence := min(unheard, t.doubted)
		if withoutEvidence >= lapseAfter {
			next.Rivals = append(next.Rivals, id)
		}
		// A fenced broker may have been down for weeks. It puts only the partitions in doubt that it could lead, unless it
		// shows that it is back, and that the cluster goes on without this broker.
		if !t.fenced || t.hasController {
			next.InDoubt = next.InDoubt || withoutEvidence >= doubtAfter
			next.Isolated = next.Isolated || withoutEvidence >= lapseAfter
		}
	}
	l.publish(next)
	return unheard >= doubtAfter-1
}

// vouches reports whether the broker has shown since the last tick that it knows no metadata which matters and image lacks.
func (t *target) vouches(image *metadata.Image, isControllerSilent bool) bool {
	if !isControllerSilent {
		t.hasController, t.settledAt = false, 0
	}
	if t.foundDown.Swap(false) {
		return true
	}
	reply, round := t.pings.latest()
	isNew := round > t.vouchedIn
	t.vouchedIn = round
	if !isNew {
		return false
	}
	if reply.BrokerEpoch >= 0 {
		t.hasController = reply.CurrentAt > image.Offset()
		return knowsElectionsOf(image, t.id, reply) && !t.hasController
	}
	// Apache Kafka and Stele 0.1.0 say only how much metadata they have. Controllers that fail together leave their brokers at
	// slightly different offsets, which must not stop the traffic. But an offset that still grows needs a live controller.
	if t.settledAt == 0 {
		if isControllerSilent {
			t.settledAt = reply.ElectedAt
		}
		return true
	}
	t.hasController = reply.ElectedAt > max(t.settledAt, image.Offset())
	return !t.hasController
}

// publish replaces the Standing if next differs from it.
func (l *lease) publish(next Standing) {
	old, opts := l.standing.Load(), &l.broker.opts
	sameFlags := next.Isolated == old.Isolated && next.LostController == old.LostController &&
		next.Overruled == old.Overruled && next.InDoubt == old.InDoubt
	if sameFlags && slices.Equal(next.Rivals, old.Rivals) {
		return
	}
	next.lastTrusted, next.replaced = old.lastTrusted, make(chan struct{})
	if next.InDoubt && !old.InDoubt {
		next.lastTrusted = opts.LatestConnection()
	}
	l.standing.Store(&next)
	close(old.replaced)
	l.broker.evidence.notify()
	if next.Isolated != old.Isolated {
		opts.OnIsolationChange(&next)
	}
}

// Standing returns the broker's current standing. It costs one atomic load.
func (b *Broker) Standing() *Standing { return b.lease.standing.Load() }

// MayLackChanges reports whether the other brokers may have users, ACLs or topics that this broker will not learn of soon.
func (b *Broker) MayLackChanges() bool {
	s := b.Standing()
	// A process that was paused has counted no ticks, so only the clock shows that its metadata is old. Once the controller
	// counts as lost, the pings have decided.
	const tolerated = (doubtAfter + 1) * pingInterval
	isUndecided := !s.LostController && b.MetadataLag() > tolerated && b.Image().Brokers().Len() > 1
	return s.InDoubt || isUndecided
}

// AwaitStanding returns the standing that applies to a request on a connection. If the connection was accepted while the
// broker could have missed the deletion of its user, it waits until the lease is renewed or has lapsed, or ctx ends.
func (b *Broker) AwaitStanding(ctx context.Context, connection uint64) *Standing {
	for {
		s := b.Standing()
		if s.Isolated || s.Trusts(connection) || chans.IsClosed(ctx.Done()) {
			return s
		}
		select {
		case <-s.replaced:
		case <-ctx.Done():
		}
	}
}

// MayBeReplaced reports whether one of the rivals in s could have taken over a partition, whoever leads it in this broker's
// metadata.
func (b *Broker) MayBeReplaced(s *Standing, at kafka.TopicPartition) bool {
	if len(s.Rivals) == 0 {
		return false
	}
	image := b.Image()
	p, exists := image.Partition(at.Topic, at.Partition)
	if !exists {
		return true // it may have been created since
	}
	isRival := func(id int32) bool { return slices.Contains(s.Rivals, id) }
	return slices.ContainsFunc(b.witnesses(image, at.Topic, p), isRival)
}

// ServeAlone makes a broker that has lost the controller act as if the brokers that it cannot reach were dead, until a
// controller responds again. It returns false, and does nothing, if the broker has not lost the controller. Otherwise it
// returns once the change has taken effect, or ctx has ended.
func (b *Broker) ServeAlone(ctx context.Context) bool {
	s := b.Standing()
	if !s.LostController {
		return false
	}
	b.lease.overruled.Store(true)
	if !s.Overruled {
		select {
		case <-s.replaced:
		case <-ctx.Done():
		}
	}
	return true
}
