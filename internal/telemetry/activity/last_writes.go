package activity

import (
	"maps"
	"slices"
	"time"
)

// maxLastWrites bounds the pairs of a principal and a topic that a broker remembers.
const maxLastWrites = 10_000

// LastWrite is the latest time at which the broker has accepted records of a principal for a topic.
type LastWrite struct {
	Principal, Topic string
	Ago              time.Duration
}

type writer struct{ principal, topic string }

type lastWrites map[writer]time.Time

// note records the write if the requests in b have had records accepted.
func (w lastWrites) note(client Client, b *buffered) {
	if b.topic == "" || b.counts.Records == 0 || b.lastServed.IsZero() {
		return
	}
	key := writer{client.Principal, b.topic}
	// Each connection reports on its own, so an earlier write can arrive here after a later one.
	if b.lastServed.After(w[key]) {
		w[key] = b.lastServed
	}
	if len(w) > maxLastWrites {
		// As in established, half are forgotten at once. The watching broker has copied their times by then.
		oldestFirst := slices.SortedFunc(maps.Keys(w), func(a, b writer) int { return w[a].Compare(w[b]) })
		for _, forgotten := range oldestFirst[:maxLastWrites/2] {
			delete(w, forgotten)
		}
	}
}

// LastWrites returns the latest write of each principal to each topic, in no order, and for how long the recorder has run.
func (r *Recorder) LastWrites(now time.Time) (writes []LastWrite, uptime time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for by, at := range r.lastWrites {
		writes = append(writes, LastWrite{by.principal, by.topic, max(0, now.Sub(at))})
	}
	return writes, now.Sub(r.started)
}
