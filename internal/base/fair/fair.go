// Package fair shares a limited resource among its users, so that none of them can use up the share of another
// (promise P15). It is the one rule for connections, request memory, and the state of coordinators and the controller.
//
// An owner may hold at most seven times what it leaves free. So a single owner can use seven eighths of an idle
// resource, the largest owner is the first to be refused as the resource fills, and a small owner is refused only when
// almost nothing is left. Nothing has to be taken away from anybody, which matters for state that must not be evicted,
// such as committed offsets. Network switches share their buffers by the same rule (Choudhury and Hahne, "Dynamic
// Queue Length Thresholds for Shared-Memory Packet Switches", 1998).
package fair

import (
	"iter"
	"maps"
)

// heldPerFree is how many units an owner may hold for each unit that stays free. It is above four so that one owner
// can pass 80% of a limit, where doctor warns, before it is refused.
const heldPerFree = 7

// Owner is the user of a resource: a principal such as "User:alice", or a host address where the listener does not
// authenticate. It is never anything that a client can choose freely, such as its client id.
type Owner string

// Ledger records how much of one resource each owner holds, in any unit. It is not safe for concurrent use.
// The zero value is empty and ready for use.
//
// The capacity is an argument of Allows and not a field, so that a changed setting takes effect at once.
type Ledger struct {
	used int64
	held map[Owner]int64
}

// Allows reports whether owner may take amount more of a resource of the given capacity.
func (l *Ledger) Allows(owner Owner, amount, capacity int64) bool {
	free := capacity - l.used - amount
	if free < 0 {
		return false
	}
	held := l.held[owner] + amount
	// Dividing, and not multiplying, keeps a capacity that means "unlimited" from overflowing.
	return held/heldPerFree <= free
}

// Add records that owner took amount, or gave it back if amount is negative. It does not check the limit: state that
// is loaded from a log must be counted even if the limit was lowered since.
func (l *Ledger) Add(owner Owner, amount int64) {
	if l.held == nil {
		l.held = map[Owner]int64{}
	}
	l.used += amount
	l.held[owner] += amount
	if l.held[owner] == 0 {
		delete(l.held, owner)
	}
}

// Used returns what all owners hold together.
func (l *Ledger) Used() int64 { return l.used }

// Held returns what owner holds.
func (l *Ledger) Held(owner Owner) int64 { return l.held[owner] }

// Largest returns the owner that holds the most, and how much. Among equals it returns the first by name, so that
// the result does not depend on the order of a map. It returns "" and 0 if nothing is held.
func (l *Ledger) Largest() (Owner, int64) {
	var largest Owner
	var most int64
	for owner, held := range l.held {
		winsTie := held == most && owner < largest
		if held > most || winsTie {
			largest, most = owner, held
		}
	}
	return largest, most
}

// All yields each owner that holds something, and how much, in no particular order.
func (l *Ledger) All() iter.Seq2[Owner, int64] { return maps.All(l.held) }

// Ceiling returns the total below which owner may take another unit of a limit that is a setting of Apache Kafka, such
// as max.connections. Such a setting must admit all that it admits in Kafka, so no part of it is kept free, and the
// ceiling is usually the limit itself.
//
// The exception keeps one tenant from locking out the others. While a principal holds more than half of the limit,
// other principals may exceed it by an eighth. Clients that have not authenticated never may. The empty owner stands
// for a client that may yet turn out to be another principal.
func (l *Ledger) Ceiling(owner Owner, limit int64) int64 {
	if l.used <= limit/2 || owner.IsHost() {
		return limit
	}
	largest, held := l.Largest()
	if owner == largest || largest.IsHost() || held <= limit/2 {
		return limit
	}
	return limit + limit/(heldPerFree+1)
}
