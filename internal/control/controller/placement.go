package controller

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ring iterates over brokers round-robin, starting one position further for each partition.
type ring struct {
	brokers []int32
	start   int // index of the first broker of this round
	used    int // brokers returned in this round
	round   int
}

// next returns the next broker for the given round (one per partition), or false if all are used.
func (r *ring) next(round int) (int32, bool) {
	if len(r.brokers) == 0 {
		return 0, false
	}
	if r.round != round {
		// A new partition starts at the next broker, so that leaders and followers rotate.
		r.round, r.used = round, 0
		r.start = (r.start + 1) % len(r.brokers)
	}
	if r.used == len(r.brokers) {
		return 0, false
	}
	id := r.brokers[(r.start+r.used)%len(r.brokers)]
	r.used++
	return id, true
}

// rack holds the usable brokers of one rack.
type rack struct {
	name     string
	active   ring
	inactive ring // fenced or shutting down
}

// next returns the rack's next broker for a round. Inactive brokers come last, because their replicas start out of sync.
func (r *rack) next(round int) (int32, bool) {
	if id, ok := r.active.next(round); ok {
		return id, true
	}
	return r.inactive.next(round)
}

// placer spreads replicas over racks and brokers in stripes.
type placer struct {
	racks  []*rack
	start  int // index of the first rack of the next partition
	round  int // partitions placed so far
	usable int // brokers in all racks
	active int // those of them that can lead
	random *rand.Rand
}

// newPlacer returns a placer over the brokers that are neither draining nor fully cordoned.
func newPlacer(brokers metadata.Map[int32, *metadata.BrokerRegistration], random *rand.Rand) *placer {
	p := &placer{random: random}
	byName := map[string]*rack{}
	for id, b := range brokers.All() {
		if b.Mode == extension.Draining || b.AllCordoned() {
			// A replica there would have to move again, or its operator has asked for no new ones (KIP-1066).
			continue
		}
		// "No rack" sorts before every name.
		name := ""
		if b.Rack != nil {
			name = "r" + *b.Rack
		}
		r := byName[name]
		if r == nil {
			r = &rack{name: name}
			byName[name] = r
			p.racks = append(p.racks, r)
		}
		p.usable++
		if !b.Active() {
			// A broker that is stopping or has stopped is expected back, so it counts as a follower. Otherwise three nodes
			// could create no topic with three replicas during any restart.
			r.inactive.brokers = append(r.inactive.brokers, id)
		} else {
			r.active.brokers = append(r.active.brokers, id)
			p.active++
		}
	}
	slices.SortFunc(p.racks, func(a, b *rack) int { return cmp.Compare(a.name, b.name) })
	// Start at a random rack and broker. Otherwise partition 0 of every topic would have the same leader.
	if len(p.racks) > 0 {
		p.start = random.IntN(len(p.racks))
	}
	for _, r := range p.racks {
		for _, list := range []*ring{&r.active, &r.inactive} {
			if len(list.brokers) > 0 {
				list.start = random.IntN(len(list.brokers))
			}
		}
	}
	return p
}

// check verifies that there are enough brokers for the replication factor.
func (p *placer) check(replicas int) *Error {
	switch {
	case p.active == 0:
		// Inactive brokers can be followers, but each partition needs a leader.
		return errorf(ErrInvalidReplicationFactor, "all brokers are fenced or shutting down")
	case replicas > p.usable:
		return errorf(ErrInvalidReplicationFactor,
			"replication factor %d, but only %d usable brokers; stopped brokers count, cordoned and draining brokers do not",
			replicas, p.usable)
	}
	return nil
}

// place returns the next partition's replicas, leader first. check must have succeeded.
func (p *placer) place(replicas int) []int32 {
	if p.active > 1 && p.round > 0 && p.round%p.active == 0 {
		// Every broker has had a turn as leader. A new order gives it other followers, so that its load spreads when it
		// fails.
		p.shuffle()
	}
	out := make([]int32, 0, replicas)
	first := p.start
	leaderRack := -1
	// The leader is from the first rack that has an active broker.
	for i := range p.racks {
		at := (first + i) % len(p.racks)
		if id, ok := p.racks[at].active.next(p.round); ok {
			out = append(out, id)
			leaderRack = at
			break
		}
	}
	// The followers take one broker from each rack in turn. The leader's rack sits out the first pass, since it has a
	// replica already.
	skipped := false
	for at := first; len(out) < replicas; at = (at + 1) % len(p.racks) {
		if at == leaderRack && !skipped {
			skipped = true
			continue
		}
		if id, ok := p.racks[at].next(p.round); ok {
			out = append(out, id)
		}
	}
	p.round++
	p.start = (p.start + 1) % len(p.racks)
	return out
}

// shuffle puts the racks, and the brokers in each, into a random order.
func (p *placer) shuffle() {
	p.random.Shuffle(len(p.racks), func(i, j int) { p.racks[i], p.racks[j] = p.racks[j], p.racks[i] })
	for _, r := range p.racks {
		for _, list := range []*ring{&r.active, &r.inactive} {
			p.random.Shuffle(len(list.brokers), func(i, j int) {
				list.brokers[i], list.brokers[j] = list.brokers[j], list.brokers[i]
			})
		}
	}
}

// directoryFor returns a new replica's directory: the broker's only one, UNASSIGNED if it has several, or MIGRATING if
// they are unknown.
func (o *op) directoryFor(id int32) kafka.UUID {
	b, ok := o.img.Broker(id)
	switch {
	case !ok || len(b.Directories) == 0 || o.img.MetadataVersion() < metadata.LevelDirectories:
		return kafka.DirMigrating
	case len(b.Directories) == 1:
		// With several directories, the broker chooses one and reports it (KIP-858). Here there is no choice.
		return b.Directories[0]
	}
	return kafka.DirUnassigned
}
