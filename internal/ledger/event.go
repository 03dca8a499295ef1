// Package ledger records a node's events: elections, truncations, rebalances and other changes, each with its reason,
// actor and cost. docs/events.md describes them for operators.
//
// Start with [Entry] and [Record]. An entry has a [Reason] code and one typed [Payload] per [Kind]. Record derives the
// stored [Event], the counter and the log line from it, so the three cannot disagree.
//
// A [Ledger] is safe for concurrent use and bounded in memory. Its mutex is a leaf lock and is never held across IO.
package ledger

import (
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/kafka"
)

// Topic is the internal topic in which brokers retain their events, one JSON object a record. The only events
// about it are what clients do to it: any other could come from writing events.
const Topic = kafka.EventTopic

// Kind says what sort of thing happened.
type Kind string

// The kinds of event.
const (
	Election        Kind = "election"          // a partition has a new leader or leader epoch, or lost its leader
	UncleanElection Kind = "unclean-election"  // its new leader was not in sync
	ISRChange       Kind = "isr"               // its in-sync replicas changed
	Truncation      Kind = "truncation"        // the end of a replica's log moved back
	LogStart        Kind = "log-start"         // the start of a replica's log moved up
	MemberJoined    Kind = "member-joined"     // a group has a new member
	MemberLeft      Kind = "member-left"       // a member left its group or was removed
	Rebalance       Kind = "rebalance"         // a group shared its partitions out again
	OutOfRange      Kind = "out-of-range"      // a consumer asked for an offset that is not in the log
	EpochlessCommit Kind = "epochless-commit"  // an offset was committed without a leader epoch
	CommitMovedBack Kind = "commit-moved-back" // an offset was committed below the one before
	OffsetRemoved   Kind = "offset-removed"    // a committed offset expired or was deleted
	ConfigChange    Kind = "config"            // a setting was changed
	Admin           Kind = "admin"             // somebody created or deleted a topic, deleted records, or moved leaders or replicas
	BrokerChange    Kind = "broker"            // a broker was fenced or unfenced, or cannot be reached where it says
	Disk            Kind = "disk"              // a log directory fills, has room again or failed, or a log is damaged
)

// Kinds lists all kinds.
func Kinds() []Kind {
	return []Kind{
		Election, UncleanElection, ISRChange, Truncation, LogStart, MemberJoined, MemberLeft, Rebalance, OutOfRange,
		EpochlessCommit, CommitMovedBack, OffsetRemoved, ConfigChange, Admin, BrokerChange, Disk,
	}
}

// Event is one thing that happened. Its JSON form is what [Topic] holds: fields may be added, never changed.
type Event struct {
	Time time.Time `json:"time"` // by the clock of Node
	Node int32     `json:"node"` // that recorded it
	ID
	Kind    Kind   `json:"kind"`
	Reason  Reason `json:"reason,omitempty"`  // empty in an overflow summary
	Warning bool   `json:"warning,omitempty"` // something was lost, or is about to be
	Message string `json:"message"`

	Topic     string `json:"topic,omitempty"`
	Partition int32  `json:"partition"` // -1: it is about none
	Group     string `json:"group,omitempty"`

	Cause string `json:"cause,omitempty"`
	Actor string `json:"actor"` // a client, the controller, or the node itself
	Cost  Cost   `json:"cost,omitzero"`
	// Details are the fields of the payload as text; see Decode.
	Details map[string]string `json:"details,omitempty"`
	// Coalesced, unless 0, says that this event stands for so many that were not kept one by one.
	Coalesced int64 `json:"coalesced,omitempty"`
}

// ID tells an event from all others, whether it is read from a ring or from the topic.
type ID struct {
	Incarnation string `json:"incarnation"` // of the node's process
	Sequence    int64  `json:"sequence"`    // from 1 on
}

// Cost is what an event took. Zero values mean nothing, or not known.
type Cost struct {
	Records   int64 `json:"records,omitempty"`   // offsets that were removed, skipped or will be read again
	Bytes     int64 `json:"bytes,omitempty"`     // removed
	StalledMs int64 `json:"stalledMs,omitempty"` // how long the partitions concerned were not consumed, at most
}

func (c Cost) String() string {
	var parts []string
	if c.Records == 1 {
		parts = append(parts, "1 record")
	} else if c.Records != 0 {
		parts = append(parts, fmt.Sprintf("%d records", c.Records))
	}
	if c.Bytes != 0 {
		parts = append(parts, fmt.Sprintf("%d bytes", c.Bytes))
	}
	if c.StalledMs != 0 {
		parts = append(parts, fmt.Sprintf("up to %v without consuming", time.Duration(c.StalledMs)*time.Millisecond))
	}
	return strings.Join(parts, ", ")
}

// Client names a client as an actor. A Fetch does not say which group it is for, so this text is all that ties it to a
// member. host may have Java's leading slash. A long id is cut so that the host fits into an event.
func Client(id, host string) string {
	return fmt.Sprintf("client %s at %s", clipTo(id, maxText-64), strings.TrimPrefix(host, "/"))
}

// maxText bounds each text of an event, in bytes: clients choose many of them.
const maxText = 320

func clip(text string) string { return clipTo(text, maxText) }

// clipTo bounds a text, and copies it so that it keeps no request alive.
func clipTo(text string, size int) string {
	if len(text) > size {
		return strings.ToValidUTF8(text[:size], "") + "..."
	}
	return strings.Clone(text)
}
