package watch

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// retention is how long an incident is kept after its end.
	retention = 8 * 24 * time.Hour
	// maxEndedBytes bounds the JSON of the incidents that have ended. A typical incident takes 1 kB.
	maxEndedBytes = 2 << 20
	// maxOpenPerCheck keeps one kind of problem, such as the stalled groups of one tenant, from flooding the receivers.
	maxOpenPerCheck = 20
)

// state is a broker's copy of the incidents. It is a pure state machine.
type state struct{ extension.WatchState }

// open yields the incidents that have not ended, which the caller may change.
func (s *state) open() iter.Seq[*extension.TrackedIncident] {
	return func(yield func(*extension.TrackedIncident) bool) {
		for i := range s.Incidents {
			if s.Incidents[i].IsOpen() && !yield(&s.Incidents[i]) {
				return
			}
		}
	}
}

// find returns the incident with an ID, or nil.
func (s *state) find(id string) *extension.TrackedIncident {
	for i := range s.Incidents {
		if s.Incidents[i].ID == id {
			return &s.Incidents[i]
		}
	}
	return nil
}

func (s *state) hasOpen(keys []uint64) bool {
	for incident := range s.open() {
		if overlap(incident.Keys, keys) {
			return true
		}
	}
	return false
}

func (s *state) hasRoomFor(check string) bool {
	count := 0
	for incident := range s.open() {
		if incident.Cause.Check == check {
			count++
		}
	}
	// Only an operator can declare an expectation, and has asked to hear of each one.
	return count < maxOpenPerCheck || rules.IsExpectation(check)
}

// relapses returns TrackedIncident.Relapses for a new incident.
func (s *state) relapses(keys []uint64, started time.Time) int {
	for _, earlier := range slices.Backward(s.Incidents) {
		if overlap(earlier.Keys, keys) && started.Sub(earlier.Ended) < relapseWindow {
			return earlier.Relapses + 1
		}
	}
	return 0
}

func (s *state) add(incident extension.TrackedIncident) extension.Incident {
	at, _ := slices.BinarySearchFunc(s.Incidents, incident, func(a, b extension.TrackedIncident) int {
		return cmp.Or(a.Started.Compare(b.Started), cmp.Compare(a.ID, b.ID))
	})
	s.Incidents = slices.Insert(s.Incidents, at, incident)
	return incident.Incident
}

// merge adds what another broker knows. Brokers that have merged each other's states have the same digest.
func (s *state) merge(other extension.WatchState) {
	if s.KnownSince.IsZero() || (!other.KnownSince.IsZero() && other.KnownSince.Before(s.KnownSince)) {
		s.KnownSince = other.KnownSince
	}
	for _, theirs := range other.Incidents {
		switch own := s.find(theirs.ID); {
		case own == nil:
			s.add(theirs)
		case isNewer(theirs, *own):
			*own = theirs
		}
	}
	s.dropEndedBefore(other.DroppedBefore)
}

func isNewer(a, b extension.TrackedIncident) bool {
	// Two brokers that were cut off from each other may both have changed the incident. It must not open again.
	if a.IsOpen() != b.IsOpen() {
		return b.IsOpen()
	}
	return a.Version > b.Version
}

// dropFalseAlarms removes the open incidents that began without the controller, unless a receiver has heard of them, and
// forgets the failed deliveries. Call it on learning that another broker was watching, and could reach the controller:
// this broker was only cut off.
func (s *state) dropFalseAlarms() {
	s.Incidents = slices.DeleteFunc(s.Incidents, func(incident extension.TrackedIncident) bool {
		wasDelivered := slices.ContainsFunc(slices.Collect(maps.Values(incident.Delivered)), func(n int) bool { return n > 0 })
		return incident.IsOpen() && incident.Started.After(s.ReachedControllerAt) && !wasDelivered
	})
	s.Receivers = nil
}

// trim applies retention and maxEndedBytes.
func (s *state) trim(now time.Time) {
	ended := slices.DeleteFunc(slices.Clone(s.Incidents), extension.TrackedIncident.IsOpen)
	slices.SortFunc(ended, func(a, b extension.TrackedIncident) int { return b.Ended.Compare(a.Ended) })
	bytes := 0
	for _, incident := range ended {
		encoded, _ := json.Marshal(incident) // cannot fail
		bytes += len(encoded)
		if bytes > maxEndedBytes || now.Sub(incident.Ended) > retention {
			s.dropEndedBefore(incident.Ended.Add(time.Millisecond))
			return
		}
	}
}

func (s *state) dropEndedBefore(limit time.Time) {
	if limit.After(s.DroppedBefore) {
		s.DroppedBefore = limit
	}
	s.Incidents = slices.DeleteFunc(s.Incidents, func(incident extension.TrackedIncident) bool {
		return !incident.IsOpen() && incident.Ended.Before(s.DroppedBefore)
	})
}

// digest changes whenever the state must be saved and copied.
func (s *state) digest() uint64 {
	hash := fnv.New64a()
	fmt.Fprintln(hash, s.KnownSince.Unix())
	for _, incident := range s.Incidents {
		fmt.Fprintln(hash, incident.ID, incident.Version, incident.IsOpen())
	}
	return hash.Sum64()
}

// clone returns a copy that later changes of the state do not affect.
func (s *state) clone() extension.WatchState {
	clone := s.WatchState
	clone.Receivers = slices.Clone(s.Receivers)
	clone.Incidents = slices.Clone(s.Incidents)
	for i := range clone.Incidents {
		clone.Incidents[i].Delivered = maps.Clone(clone.Incidents[i].Delivered)
	}
	return clone
}
