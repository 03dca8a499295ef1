package quota

import (
	"hash/maphash"
	"math"
	"sync"
	"time"
)

const (
	meterShards    = 64
	metersPerShard = 1024
	// evictionSample is the number of meters that are compared when one must be evicted.
	evictionSample = 8
)

// MaxMeters is the number of meters that Meters keeps, at about 130 bytes each.
const MaxMeters = meterShards * metersPerShard

// Meters measures the usage of client quotas, with one token bucket for each set of clients that share a quota. A
// bucket is identified by a hash, so its size does not depend on names that clients choose. Beyond MaxMeters, a new
// bucket replaces one of the least used. It is safe for concurrent use, and allocates only for a new bucket.
type Meters struct {
	burst  float64 // seconds of quota that an idle client accumulates
	seed   maphash.Seed
	shards [meterShards]meterShard
}

type meterShard struct {
	mu     sync.Mutex
	meters map[uint64]*meter
}

type meter struct {
	Bucket
	firstUntil time.Time // end of the latest throttle that a connection got for its first request
}

// NewMeters returns meters that let an idle client use the quota of the duration burst at once.
func NewMeters(burst time.Duration) *Meters {
	return &Meters{burst: burst.Seconds(), seed: maphash.MakeSeed()}
}

// lock returns the refilled meter of q, which must apply, and the locked mutex that guards it.
func (m *Meters) lock(now time.Time, q *Quota) (*meter, *sync.Mutex) {
	type identity struct {
		kind           Kind
		hasUser, hasID bool
		user, name     string
	}
	key := maphash.Comparable(m.seed,
		identity{q.Kind, q.Entity.User.Match != Absent, q.Entity.ClientID.Match != Absent, q.user, q.name})
	shard := &m.shards[key%meterShards]
	shard.mu.Lock()
	found := shard.meters[key]
	if found == nil {
		if shard.meters == nil {
			shard.meters = map[uint64]*meter{}
		} else if len(shard.meters) >= metersPerShard {
			m.evict(now, shard)
		}
		found = &meter{}
		shard.meters[key] = found
	}
	found.Refill(now, q.Limit, q.Limit*m.burst)
	return found, &shard.mu
}

// evict removes the meter with the most unused quota from a sample, so that rotating client ids does not erase a debt.
func (m *Meters) evict(now time.Time, shard *meterShard) {
	victim, most, seen := uint64(0), math.Inf(-1), 0
	for key, candidate := range shard.meters {
		if unused := candidate.tokens/candidate.rate + now.Sub(candidate.at).Seconds(); seen == 0 || unused > most {
			victim, most = key, unused
		}
		if seen++; seen == evictionSample {
			break
		}
	}
	delete(shard.meters, victim)
}

// Charge records n units of work that has been done, and returns the time until the clients are within q again. The
// unit is that of q.Limit multiplied by seconds. A positive maxDelay caps the result, and caps the debt at one burst.
// first marks the first request of a connection; see FirstDelay.
func (m *Meters) Charge(now time.Time, q *Quota, n float64, maxDelay time.Duration, first bool) time.Duration {
	b, mu := m.lock(now, q)
	defer mu.Unlock()
	var delay time.Duration
	if maxDelay > 0 {
		b.TakeUpTo(n, q.Limit*m.burst)
		delay = min(b.Delay(), maxDelay)
	} else {
		b.Take(n)
		delay = b.Delay()
	}
	if first && delay > 0 {
		b.firstUntil = now.Add(delay)
	}
	return delay
}

// TryCharge records n units if that stays within q, and reports whether it did.
func (m *Meters) TryCharge(now time.Time, q *Quota, n float64) bool {
	b, mu := m.lock(now, q)
	defer mu.Unlock()
	if b.Tokens() < n {
		return false
	}
	b.Take(n)
	return true
}

// Balance returns the units that are available under q, and the time until they are no longer negative.
func (m *Meters) Balance(now time.Time, q *Quota) (units float64, delay time.Duration) {
	b, mu := m.lock(now, q)
	defer mu.Unlock()
	return b.Tokens(), b.Delay()
}

// FirstDelay returns how long the first request of a connection must wait: until the throttle for the previous first
// request has ended. A throttle mutes only its own connection, so a client could otherwise escape it by reconnecting.
// Waiting for the whole debt instead would starve a new client whose quota is shared with busy ones.
func (m *Meters) FirstDelay(now time.Time, q *Quota) time.Duration {
	b, mu := m.lock(now, q)
	defer mu.Unlock()
	return max(0, min(b.firstUntil.Sub(now), b.Delay()))
}

// Len returns the number of meters.
func (m *Meters) Len() (n int) {
	for i := range m.shards {
		shard := &m.shards[i]
		shard.mu.Lock()
		n += len(shard.meters)
		shard.mu.Unlock()
	}
	return n
}
