package rules

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Reset is an out-of-range fetch that may have come from a group.
type Reset struct {
	kafka.TopicPartition
	Fetch *events.Event
	events.OutOfRangeInfo
	// ResumedAt is the offset at which the consumer continued, or -1 if no event tells.
	ResumedAt int64
	// Rivals lists the other groups from which it may have come. A fetch names only its client ID and host.
	Rivals []string

	position *Position
	// hasUnexamined is set if the partition has had more out-of-range fetches than were examined.
	hasUnexamined bool
}

const (
	// firstFetchTime is how long a consumer takes at most from joining to its first fetch, with the default settings.
	firstFetchTime = 10 * time.Second
	// maxFetchesExamined limits the out-of-range fetches of one partition. Each takes a pass over its client's events.
	maxFetchesExamined = 20
)

// Resets returns the group's out-of-range fetches by partition, and within each the oldest first.
func (h *History) Resets(g *Group) (resets []Reset) {
	for i := range g.Positions {
		p := &g.Positions[i]
		recorded, first, examined := h.ofLog(p.TopicPartition), len(resets), 0
		for k, e := range slices.Backward(recorded) {
			if e.Kind != events.OutOfRange || e.Time.Before(h.since) {
				continue
			}
			if examined++; examined > maxFetchesExamined {
				for j := first; j < len(resets); j++ {
					resets[j].hasUnexamined = true
				}
				break
			}
			r := Reset{TopicPartition: p.TopicPartition, Fetch: e, ResumedAt: -1, position: p}
			r.OutOfRangeInfo = events.Decode[events.OutOfRangeInfo](e)
			if !h.attribute(g, &r) {
				continue
			}
			for _, later := range recorded[k:] {
				if later.Kind == events.OffsetReset && later.Actor == e.Actor && later.Details["from"] == e.Details["offset"] {
					r.ResumedAt = events.Decode[events.OffsetResetInfo](later).To
					break
				}
			}
			resets = append(resets, r)
		}
		slices.Reverse(resets[first:])
	}
	return resets
}

// deletedAt returns when a topic was last deleted, or the zero time.
func (h *History) deletedAt(topic string) time.Time {
	ofTopic := h.byPartition[kafka.TopicPartition{Topic: topic, Partition: -1}]
	if e := lastEvent(ofTopic, func(e *events.Event) bool { return e.Reason == events.TopicDeleted }); e != nil {
		return e.Time
	}
	return time.Time{}
}

// ofLog returns the events of a partition since its topic was last deleted; earlier ones refer to a different log.
func (h *History) ofLog(at kafka.TopicPartition) []*events.Event {
	recorded, deleted := h.byPartition[at], h.deletedAt(at.Topic)
	for len(recorded) > 0 && recorded[0].Time.Before(deleted) {
		recorded = recorded[1:]
	}
	return recorded
}

// attribute reports whether a fetch may have come from the group, and sets its rivals.
func (h *History) attribute(g *Group, r *Reset) bool {
	groups := h.groupsOf(g, r.Fetch)
	if len(groups) == 0 {
		return h.wasManualConsumer(g, r)
	}
	if _, member := groups[g.Name]; !member {
		return false
	}
	if r.position.Offset == r.Offset {
		return true
	}
	if h.wasPast(r) {
		return false
	}
	if h.Reads != nil {
		maps.DeleteFunc(groups, func(group string, _ time.Time) bool { return !h.Reads(group, r.TopicPartition) })
	}
	// Most resets happen at the first fetch of a member.
	starting := maps.Clone(groups)
	maps.DeleteFunc(starting, func(_ string, joined time.Time) bool { return r.Fetch.Time.Sub(joined) > firstFetchTime })
	if len(starting) > 0 {
		groups = starting
	}
	_, possible := groups[g.Name]
	delete(groups, g.Name)
	r.Rivals = slices.Sorted(maps.Keys(groups))
	return possible
}

// commitBefore returns the newest offset that the group is known to have committed before a fetch, or -1.
func (h *History) commitBefore(r *Reset) int64 {
	progress := r.position.Progress
	if progress == nil {
		return -1
	}
	for _, commit := range append(slices.Clip(progress.Earlier), progress.First) {
		if h.ago(commit.AgoMs).Before(r.Fetch.Time) {
			return commit.Offset
		}
	}
	return -1
}

// wasPast reports whether the group had already committed an offset within the log when a fetch was below it. That
// fetch came from a tool with the same client ID and host, or from a seek. Either way the group has missed nothing.
func (h *History) wasPast(r *Reset) bool {
	movedBack := slices.ContainsFunc(h.byPartition[r.TopicPartition], func(e *events.Event) bool {
		return e.Kind == events.CommitMovedBack
	})
	return r.Offset < r.LogStart && h.commitBefore(r) >= r.LogStart && !movedBack
}

// wasManualConsumer reports whether a fetch of a client that is in no group came from a consumer that uses assign(),
// and commits for this group. The only link is that it asked for the offset that the group had committed.
func (h *History) wasManualConsumer(g *Group, r *Reset) bool {
	// Tools ask for offset 0 to read a whole partition.
	if len(g.Members) > 0 || r.Offset <= 0 {
		return false
	}
	return r.position.Offset == r.Offset || h.commitBefore(r) == r.Offset
}

// groupsOf returns the groups in which the actor of fetch was a member at that time, each with the time of its latest
// join. The time is zero if that event is gone.
func (h *History) groupsOf(g *Group, fetch *events.Event) map[string]time.Time {
	type member struct{ group, id string }
	joined, seen := map[member]time.Time{}, map[member]bool{}
	for _, e := range h.memberships[fetch.Actor] {
		m, before := member{e.Group, e.Details["member"]}, !e.Time.After(fetch.Time)
		switch {
		case e.Kind == events.MemberJoined && before:
			joined[m] = e.Time
		case e.Kind == events.MemberLeft && before:
			delete(joined, m)
		case e.Kind == events.MemberLeft && !seen[m]:
			joined[m] = time.Time{}
		}
		seen[m] = true
	}
	for _, current := range g.Members {
		m := member{g.Name, current.MemberID}
		if !seen[m] && events.Client(current.ClientID, current.Host) == fetch.Actor {
			joined[m] = time.Time{}
		}
	}
	groups := map[string]time.Time{}
	for m, at := range joined {
		if !at.Before(groups[m.group]) {
			groups[m.group] = at
		}
	}
	return groups
}

// recordsIn returns the number of offsets in [from, to) that no known gap has taken up.
func (h *History) recordsIn(at kafka.TopicPartition, from, to int64) int64 {
	return outsideGaps(h.ofLog(at), from, to)
}

// outsideGaps is History.recordsIn for the events of one log, oldest first.
func outsideGaps(recorded []*events.Event, from, to int64) int64 {
	count := max(0, to-from)
	// A later gap can cover an earlier one, and the offsets of both count once.
	below := to
	for _, e := range slices.Backward(recorded) {
		if e.Kind != events.Gap {
			continue
		}
		gap := events.Decode[events.GapInfo](e)
		count -= max(0, min(gap.To, below)-max(gap.From, from))
		below = min(below, gap.From)
	}
	return count
}
