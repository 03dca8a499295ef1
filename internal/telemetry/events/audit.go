package events

import (
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
)

const (
	// auditBytes bounds the memory of audited events. It holds those of the largest request, which has 10,000 ACLs.
	auditBytes = 8 << 20
	// eventOverhead is the memory of an event without its text, in bytes.
	eventOverhead = 600
)

// audited reports whether events of this kind record the successful changes of clients. The ledger never summarizes
// them, or a client could hide a change behind a burst of others.
func (k Kind) audited() bool { return k == ConfigChange || k == Admin || k == Access || k == Token }

// auditTrail holds the audited events. When it is full, the owner that uses the most of it loses its oldest event, so one
// principal's changes cannot displace the few of another.
type auditTrail struct {
	events []*Event // oldest first; immutable once stored
	bytes  fair.Ledger
}

// add stores an event, and returns those that it has evicted.
func (t *auditTrail) add(e *Event) (evicted []*Event) {
	t.events = append(t.events, e)
	t.bytes.Add(e.owner, e.size())
	for t.bytes.Used() > auditBytes {
		largest, _ := t.bytes.Largest()
		at := slices.IndexFunc(t.events, func(e *Event) bool { return e.owner == largest })
		oldest := t.events[at]
		t.events = slices.Delete(t.events, at, at+1)
		t.bytes.Add(largest, -oldest.size())
		evicted = append(evicted, oldest)
	}
	return evicted
}

// size estimates the memory of an event, in bytes.
func (e *Event) size() int64 {
	n := eventOverhead + len(e.Topic) + len(e.Group) + len(e.Cause) + len(e.Actor)
	for _, value := range e.Details {
		n += len(value)
	}
	return int64(n)
}
