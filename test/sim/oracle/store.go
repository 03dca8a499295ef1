package oracle

import (
	"slices"
	"time"
)

// Store is what the remote store has had of a partition. The zero value stands for a cluster without a store.
type Store struct {
	Records map[int64][]*StoredRecord // by offset, oldest first
	Outages []StoreOutage
}

// StoredRecord is the time for which the remote log has had a record.
type StoredRecord struct {
	ID        uint64
	Epoch     int32
	From      time.Time
	Until     time.Time // zero while it is there
	Truncated bool      // it was removed from the end, and not by retention or a fault
}

// StoreOutage is a time in which requests of a host to the store may fail.
type StoreOutage struct {
	Host     int
	From, To time.Time
}

func (r Store) stored(s Sought, when func(*StoredRecord) bool) bool {
	return slices.ContainsFunc(r.Records[s.Offset], func(one *StoredRecord) bool {
		return one.ID == s.ID && when(one)
	})
}

// HeldSince reports whether the remote log had the record at t or later.
func (r Store) HeldSince(s Sought, t time.Time) bool {
	return r.stored(s, func(one *StoredRecord) bool { return one.Until.IsZero() || one.Until.After(t) })
}

func (r Store) heldAt(s Sought, t time.Time) bool {
	return r.HeldSince(s, t) && r.stored(s, func(one *StoredRecord) bool { return one.From.Before(t) })
}

func (r Store) removedByTruncation(s Sought, since time.Time) bool {
	return r.stored(s, func(one *StoredRecord) bool { return one.Truncated && !one.Until.Before(since) })
}

// reachableFor reports whether a new leader could read the store. A request from before the election can still hang, and
// the leader may learn of its election late.
func (r Store) reachableFor(e Election) bool {
	const margin = time.Minute
	return !slices.ContainsFunc(r.Outages, func(o StoreOutage) bool {
		return o.Host == int(e.Leader) && o.To.After(e.From.Add(-margin)) && o.From.Before(e.To.Add(margin/2))
	})
}
