package txn

import (
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
)

// A State is the state of a transactional id, with its numeric value in __transaction_state.
type State int8

// The states of transactional ids. Prepared ones are decided, and completed ones have all their markers.
const (
	Empty State = iota
	Ongoing
	PrepareCommit
	PrepareAbort
	CompleteCommit
	CompleteAbort
	Dead              // about to be removed; never shown
	PrepareEpochFence // never written
)

var stateNames = [...]string{
	"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", "Dead", "PrepareEpochFence",
}

// String returns the state's name in the protocol.
func (s State) String() string {
	if s < 0 || int(s) >= len(stateNames) {
		return "Unknown"
	}
	return stateNames[s]
}

// ParseState finds a state by its name on the wire.
func ParseState(name string) (State, bool) {
	i := slices.Index(stateNames[:], name)
	return State(i), i >= 0
}

func (s State) prepared() bool  { return s == PrepareCommit || s == PrepareAbort }
func (s State) completed() bool { return s == CompleteCommit || s == CompleteAbort }

// idle reports whether no transaction is open or being completed.
func (s State) idle() bool { return s == Empty || s.completed() }

// Levels of transaction.version, also used for the protocol of a client.
const (
	Version0 int16 = iota
	Version1       // values of version 1 in __transaction_state
	Version2       // an epoch for each transaction (KIP-890)
)

// lastEpoch is the highest epoch that a producer may use. The epoch above it is reserved for markers; the producer then
// gets a new id.
const lastEpoch = math.MaxInt16 - 1

// NoProducerID, NoEpoch and NoTime are the protocol's values for an absent field.
const (
	NoProducerID int64 = -1
	NoEpoch      int16 = -1
	NoTime       int64 = -1
)

// A Client identifies the user of a transactional id. The zero value means unknown.
type Client struct {
	ID   string
	Host string // in Java's form, with a slash before the address: /10.0.0.1
	// Owner is charged for the transactional id. It is the only field that is stored, in records of version 1.
	Owner fair.Owner
}

// Metadata is the immutable state of one transactional id.
type Metadata struct {
	ProducerID         int64
	PreviousProducerID int64 // before the last transition
	NextProducerID     int64 // replaces an exhausted id at completion; otherwise -1
	ProducerEpoch      int16
	NextProducerEpoch  int16 // reserved for KIP-939; -1
	ClientVersion      int16 // the client's protocol: Version0 or Version2
	TimeoutMs          int32
	State              State
	Partitions         []kafka.TopicPartition // sorted
	LastUpdate         int64                  // Unix ms
	Start              int64                  // transaction start, Unix ms; -1 if none

	// fenced is set if the transaction was aborted, and its producer must not go on. Only records of version 1 hold
	// it.
	fenced bool

	lastProducerEpoch int16  // the current producer's previous epoch; -1 if unknown, and after a load
	client            Client // that used the id last
}

// with returns a copy of m for a transition to state at now, in Unix ms.
func (m *Metadata) with(now int64, state State) *Metadata {
	next := *m
	next.PreviousProducerID, next.State, next.LastUpdate = m.ProducerID, state, now
	return &next
}

func (m *Metadata) exhausted() bool { return m.ProducerEpoch >= lastEpoch }

func (m *Metadata) has(tp kafka.TopicPartition) bool {
	_, found := slices.BinarySearchFunc(m.Partitions, tp, kafka.TopicPartition.Compare)
	return found
}

func (m *Metadata) hasAll(partitions []kafka.TopicPartition) bool {
	for _, tp := range partitions {
		if !m.has(tp) {
			return false
		}
	}
	return true
}

// union returns the partitions of a and b, sorted and without duplicates.
func union(a, b []kafka.TopicPartition) []kafka.TopicPartition {
	all := slices.Concat(a, b)
	slices.SortFunc(all, kafka.TopicPartition.Compare)
	return slices.Compact(all)
}
