// Package clock finds the time on which most brokers agree, so that one wrong clock deletes nothing (P21).
//
// Start with [Majority.Agree].
package clock

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Tolerance is the difference up to which a node keeps its own time. A clock that follows NTP is never that wrong.
	Tolerance = 10 * time.Second
	// memory is how long a reading counts. A node that is cut off must not fall back on its own clock soon, but a broker that is
	// gone must not outvote it for ever.
	memory = 24 * time.Hour
)

// Majority has the clocks of the other brokers. It is safe for concurrent use. The zero value and nil know no other clock.
type Majority struct {
	mu       sync.Mutex // a leaf
	readings map[int32]reading
	// median is what Agree needs of readings, which it reads for every produce request.
	median atomic.Pointer[median]
}

// reading is the time of another clock at a moment of this process's monotonic clock, which no change of the date affects.
type reading struct{ theirs, at time.Time }

func (r reading) now() time.Time { return r.theirs.Add(time.Since(r.at)) }

// median has the two readings between which the median of all clocks lies, whatever the own clock shows. With one other broker,
// there is no lower one.
type median struct{ lower, upper *reading }

// Observe records that the clock of another broker shows a time now.
func (m *Majority) Observe(broker int32, theirs time.Time) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.readings == nil {
		m.readings = map[int32]reading{}
	}
	m.readings[broker] = reading{theirs.Round(0), time.Now()}
	m.update()
}

// Review forgets the readings that are too old, and those of the brokers that the cluster no longer has.
func (m *Majority) Review(exists func(broker int32) bool) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.readings, func(broker int32, r reading) bool { return !exists(broker) || time.Since(r.at) > memory })
	m.update()
}

// update computes the median. The caller holds mu.
func (m *Majority) update() {
	if len(m.readings) == 0 {
		m.median.Store(nil)
		return
	}
	sorted := slices.SortedFunc(maps.Values(m.readings), func(a, b reading) int { return a.now().Compare(b.now()) })
	middle := len(sorted) / 2
	next := &median{upper: &sorted[middle]}
	if middle > 0 {
		next.lower = &sorted[middle-1]
	}
	m.median.Store(next)
}

// Agree returns the median of this node's time and the times of the other brokers, or own if that is within Tolerance.
//
// If the clocks show 12:00, 12:00 and 20:00, all three nodes get 12:00. Of an even number of clocks the earlier middle one
// counts, because deleting too late does less harm than deleting too early.
func (m *Majority) Agree(own time.Time) time.Time {
	if m == nil {
		return own
	}
	median := m.median.Load()
	if median == nil {
		return own
	}
	if upper := median.upper.now(); own.Sub(upper) > Tolerance {
		return upper
	}
	if median.lower != nil {
		if lower := median.lower.now(); lower.Sub(own) > Tolerance {
			return lower
		}
	}
	return own
}

// Later returns the later of own and the result of Agree. It is the time for a record: with an earlier time, retention on the
// other brokers would delete the record too soon.
func (m *Majority) Later(own time.Time) time.Time {
	if agreed := m.Agree(own); agreed.After(own) {
		return agreed
	}
	return own
}

// Stamp returns the time to store with something that is kept for a period. It is the result of Agree, unless only two clocks
// are known. Then the earlier one may be the wrong one, and the period would be over as soon as that clock is corrected.
func (m *Majority) Stamp(own time.Time) time.Time {
	if m == nil {
		return own
	}
	if median := m.median.Load(); median != nil && median.lower == nil {
		return m.Later(own)
	}
	return m.Agree(own)
}
