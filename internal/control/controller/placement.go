package controller

import (
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// ring iterates over brokers round-robin, starting one position further for each partition.
type ring struct {
	brokers []int32
	start   int
	used    int
	round   int
}

// next returns the next broker for the given round (one per partition), or false if all are used.
func (r *ring) next(round int) (int32, bool) {
	if len(r.brokers) == 0 {
		return 0, false
	}
	if r.round != round {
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

type rack struct {
	name     string
	unfenced ring
	fenced   ring
}

func (r *rack) next(round int) (int32, bool) {
	if id, ok := r.unfenced.next(round); ok {
		return id, true
	}
	return r.fenced.next(round)
}

// placer spreads replicas over racks and brokers in stripes.
type placer struct {
	racks    []*rack
	start    int
	round    int
	usable   int
	unfenced int
	random   *rand.Rand
}

// newPlacer returns a placer over the brokers that are neither shutting down nor fully cordoned.
func newPlacer(brokers metadata.Map[int32, *metadata.BrokerRegistration], random *rand.Rand) *placer {
	p := &placer{random: random}
	byName := map[string]*rack{}
	for id, b := range brokers.All() {
		if b.InControlledShutdown || b.AllCordoned() {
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
		if b.Fenced {
			r.fenced.brokers = append(r.fenced.brokers, id)
		} else {
			r.unfenced.brokers = append(r.unfenced.brokers, id)
			p.unfenced++
		}
	}
	slices.SortFunc(p.racks, func(a, b *rack) int { return cmp.Compare(a.name, b.name) })
	if len(p.racks) > 0 {
		p.start = random.IntN(len(p.racks))
	}
	for _, r := range p.racks {
		for _, list := range []*ring{&r.unfenced, &r.fenced} {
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
	case p.unfenced == 0:
		return errorf(ErrInvalidReplicationFactor, "all brokers are fenced or shutting down")
	case replicas > p.usable:
		return errorf(ErrInvalidReplicationFactor, "replication factor %d, but only %d usable brokers", replicas,
			p.usable)
	}
	return nil
}

// place returns the next partition's replicas, leader first. check must have succeeded.
func (p *placer) place(replicas int) []int32 {
	if p.unfenced > 1 && p.round > 0 && p.round%p.unfenced == 0 {
		p.shuffle()
	}
	out := make([]int32, 0, replicas)
	first := p.start
	leaderRack := -1
	for i := range p.racks {
		at := (first + i) % len(p.racks)
		if id, ok := p.racks[at].unfenced.next(p.round); ok {
			out = append(out, id)
			leaderRack = at
			break
		}
	}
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

func (p *placer) shuffle() {
	p.random.Shuffle(len(p.racks), func(i, j int) { p.racks[i], p.racks[j] = p.racks[j], p.racks[i] })
	for _, r := range p.racks {
		for _, list := range []*ring{&r.unfenced, &r.fenced} {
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
		return b.Directories[0]
	}
	return kafka.DirUnassigned
}
