package replica

import (
	"math"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/quota"
)

// Rates bound replication, in bytes per second; math.MaxInt64: not bounded.
type Rates struct {
	// Leader bounds what followers out of sync are given of throttled partitions (leader.replication.throttled.rate).
	Leader int64
	// Follower bounds what is fetched of throttled partitions that are behind (follower.replication.throttled.rate).
	Follower int64
	// Moves bounds what is copied between log directories (replica.alter.log.dirs.io.max.bytes.per.second).
	Moves int64
}

// NoRates bounds nothing.
var NoRates = Rates{Leader: math.MaxInt64, Follower: math.MaxInt64, Moves: math.MaxInt64}

// Throttled says of which partitions of a topic this broker's replica is throttled, as leader or as follower
// (leader.replication.throttled.replicas, follower.replication.throttled.replicas).
type Throttled struct {
	All        bool
	Partitions map[int32]bool
}

// Holds says whether the replica of a partition is among them.
func (t Throttled) Holds(partition int32) bool { return t.All || t.Partitions[partition] }

// byteRate lets so many bytes pass in a second: what passes beyond is a debt that has to be waited for. Nothing is saved up
// beyond one second. The zero value bounds nothing; all methods may be called concurrently.
type byteRate struct {
	mu      sync.Mutex
	bounded bool
	rate    float64 // bytes per second
	bucket  quota.Bucket
}

// set changes the rate.
func (r *byteRate) set(perSecond int64, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refill(now)
	if !r.bounded {
		r.bucket = quota.Bucket{}
	}
	r.bounded, r.rate = perSecond != math.MaxInt64, float64(perSecond)
	r.refill(now)
}

func (r *byteRate) refill(now time.Time) { r.bucket.Refill(now, r.rate, r.rate) }

// debtSeconds bounds a debt, as the window of Kafka's quotas does. Replicas in sync are counted and never wait: an hour in
// which they took more than the rate must not cost a new replica the next hour.
const debtSeconds = 11

// took counts the bytes of one whole answer: the bound on the debt would forgive most of it part by part.
func (r *byteRate) took(n int, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.bounded {
		r.refill(now)
		r.bucket.TakeUpTo(float64(n), max(r.rate*debtSeconds, float64(n)))
	}
}

// most is how many of n bytes may be asked for at a time: what passes in a second, and at least one.
func (r *byteRate) most(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.bounded && r.rate < float64(n) {
		return max(1, int(r.rate))
	}
	return n
}

// maxPause bounds a pause: the rate may be changed meanwhile.
const maxPause = time.Second

// pause is how long nothing more may pass, zero for not at all.
func (r *byteRate) pause(now time.Time) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.bounded {
		return 0
	}
	r.refill(now)
	switch {
	case r.bucket.Tokens() > 0:
		return 0
	case r.rate <= 0:
		return maxPause
	}
	return min(maxPause, r.bucket.Delay()+time.Millisecond)
}

// setRates takes over the configured rates.
func (m *Manager) setRates(r Rates) {
	now := m.now()
	m.leaderRate.set(r.Leader, now)
	m.followerRate.set(r.Follower, now)
	m.moveRate.set(r.Moves, now)
}

// setThrottled takes over which replicas are throttled.
func (p *Partition) setThrottled(c TopicConfig) {
	p.leaderThrottled.Store(c.LeaderThrottled.Holds(p.id))
	p.followerThrottled.Store(c.FollowerThrottled.Holds(p.id))
}
