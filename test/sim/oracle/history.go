package oracle

import (
	"slices"
	"time"
)

// History is what one host has had of a partition. Appends only add to a log, so a copy from just before each removal
// describes all earlier times.
type History struct {
	Past    []PastCopy // oldest first
	Present Copy
}

// PastCopy is a Copy that a node or a fault has changed since.
type PastCopy struct {
	Until   time.Time
	Before  Copy
	ByFault bool
	After   Copy // what the fault has left
}

// copiesDuring returns the copy that the host had at from, and what each fault until to has left of it.
func (h History) copiesDuring(from, to time.Time) []Copy {
	first := slices.IndexFunc(h.Past, func(c PastCopy) bool { return !c.Until.Before(from) })
	if first < 0 {
		return []Copy{h.Present}
	}
	copies := []Copy{h.Past[first].Before}
	for _, c := range h.Past[first:] {
		if c.ByFault && !c.Until.After(to) {
			copies = append(copies, c.After)
		}
	}
	return copies
}

// heldDuring reports whether the host had the record at from, and no fault destroyed it until to.
func (h History) heldDuring(s Sought, from, to time.Time) bool {
	return !slices.ContainsFunc(h.copiesDuring(from, to), func(c Copy) bool { return !c.Has(s) })
}

// destroyedAt returns when a fault last destroyed the host's copy of a record, or zero.
func (h History) destroyedAt(s Sought) time.Time {
	for _, c := range slices.Backward(h.Past) {
		if c.ByFault && c.Before.Has(s) && !c.After.Has(s) {
			return c.Until
		}
	}
	return time.Time{}
}

// restoredAt returns when a fault last brought a record back to the host's disk before a time, or zero.
func (h History) restoredAt(s Sought, before time.Time) time.Time {
	for _, c := range slices.Backward(h.Past) {
		if c.ByFault && c.Until.Before(before) && !c.Before.Has(s) && c.After.Has(s) {
			return c.Until
		}
	}
	return time.Time{}
}

// setBackAt returns when a fault last made the host's log end before a record that it had, or zero. Unlike destroyedAt, it
// counts a record that the host had already deleted, compacted, or moved to the remote tier. places is the
// result of placesOfCompacted.
func (h History) setBackAt(s Sought, places []place) time.Time {
	heldAt := int64(-1) // the offset at which an earlier copy had the record
	var setBack time.Time
	for _, c := range h.Past {
		if offset, found := c.Before.offsetOf(s); found {
			heldAt = offset
		}
		if !c.ByFault {
			continue
		}
		if heldAt < 0 {
			heldAt = c.Before.offsetAmong(places)
		}
		lostRecord := !c.Before.lacks(s) && c.After.lacks(s)
		lostItsPlace := c.After.End() <= heldAt && heldAt < c.Before.End()
		if lostRecord || lostItsPlace {
			setBack = c.Until
		}
	}
	if setBack.IsZero() {
		return h.destroyedAt(s)
	}
	return setBack
}

// place is where a log has had a record.
type place struct {
	offset int64
	epoch  int32
}

// placesOfCompacted returns where any host has had a record of a compacted topic. A replica never gets a value that its
// leader had compacted away before the replica copied the log, so only the other hosts show where the value belongs.
func placesOfCompacted(hosts []History, s Sought) (places []place) {
	if s.Text == "" {
		return nil // only the records of internal topics are compacted and sought
	}
	for _, h := range hosts {
		for _, c := range h.Past {
			offset, found := c.Before.offsetOf(s)
			if !found {
				continue
			}
			at := place{offset, c.Before[0].epochAt(offset)}
			if at.epoch >= 0 && !slices.Contains(places, at) {
				places = append(places, at)
			}
		}
	}
	return places
}

// offsetAmong returns the offset of the first place that belongs to the copy's history, or -1. The same leader epoch at
// the same offset proves the same history (P4).
func (c Copy) offsetAmong(places []place) int64 {
	for _, at := range places {
		if len(c) > 0 && c[0].epochAt(at.offset) == at.epoch {
			return at.offset
		}
	}
	return -1
}
