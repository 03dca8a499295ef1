// Package events records a node's events: elections, truncations, rebalances and other changes, each with its reason,
// actor and cost. docs/reference/events.md describes them for operators.
//
// Start with [Entry] and [Ledger.Record]. An entry has a [Reason] code and one typed [Payload] per [Kind]. Record
// derives the stored [Event], the counter and the log line from it, so the three cannot disagree.
//
// A node has one [Ledger], and passes it to each component that records events, in an option named Ledger. A pure state
// machine returns entries among its effects instead, and its runtime records them.
//
// A [Ledger] is safe for concurrent use and bounded in memory. Its mutex is a leaf lock and is never held across IO.
package events

import (
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Topic is the internal topic that stores events, one JSON object per record. Only administrative and configuration
// events are recorded about this topic itself, to avoid a feedback loop.
const Topic = kafka.EventTopic

// Kind is the category of an event.
type Kind string

// The kinds of event.
const (
	Election        Kind = "election"          // a partition has a new leader or leader epoch, or lost its leader
	UncleanElection Kind = "unclean-election"  // a replica outside the ISR became leader
	Recovery        Kind = "recovery"          // a partition without a leader is waiting for a replica
	ISRChange       Kind = "isr"               // a partition's ISR changed
	Truncation      Kind = "truncation"        // a replica's log was truncated
	Gap             Kind = "gap"               // a log that has lost its end continues at a higher offset
	LogStart        Kind = "log-start"         // a replica's log start offset advanced
	MemberJoined    Kind = "member-joined"     // a group has a new member
	MemberLeft      Kind = "member-left"       // a member left its group or was removed
	Rebalance       Kind = "rebalance"         // a group rebalanced
	OutOfRange      Kind = "out-of-range"      // a consumer fetched an offset outside the log
	OffsetReset     Kind = "offset-reset"      // a consumer continued elsewhere after such a fetch
	EpochlessCommit Kind = "epochless-commit"  // an offset was committed without a leader epoch
	CommitMovedBack Kind = "commit-moved-back" // a committed offset decreased
	OffsetRemoved   Kind = "offset-removed"    // a committed offset expired or was deleted
	Undelivered     Kind = "undelivered"       // a share group gave up on records
	ConfigChange    Kind = "config"            // a setting was changed
	Admin           Kind = "admin"             // an administrative request changed a topic, group or node
	BrokerChange    Kind = "broker"            // a broker was fenced, unfenced or is unreachable
	NodeChange      Kind = "node"              // the process of a node started or stopped
	Disk            Kind = "disk"              // disk space changed, or a log or directory failed
	Tier            Kind = "tier"              // the remote store failed, or a remote log changed unexpectedly
	Access          Kind = "access"            // an ACL, credential or quota was changed
	Token           Kind = "token"             // a delegation token was created, renewed or expired
	Login           Kind = "login"             // a user logged in from an address, for the first time in six hours
	Denied          Kind = "denied"            // a client was denied access or failed to authenticate
	Security        Kind = "security"          // a node's certificates or credentials changed, expire or were rejected
	Throttle        Kind = "throttle"          // a client exceeded a quota
	Transaction     Kind = "transaction"       // a coordinator aborted a transaction
	Rejected        Kind = "rejected"          // a client's requests fail for good, or have been failing for a while
	Balancer        Kind = "balancer"          // the balancer started or cancelled moves, or cannot make them
	Mirror          Kind = "mirror"            // a link or a mirrored topic changed, or records were not mirrored
	Finding         Kind = "finding"           // the cluster found a problem in itself, or the problem ended
)

// Kinds lists all kinds.
func Kinds() []Kind {
	return []Kind{
		NodeChange,
		Election, UncleanElection, ISRChange, Truncation, LogStart, MemberJoined, MemberLeft, Rebalance, OutOfRange,
		EpochlessCommit, CommitMovedBack, OffsetRemoved, ConfigChange, Admin, BrokerChange, Disk, Access, Token, Denied,
		Security, Throttle, Tier, Recovery, Undelivered, Rejected, OffsetReset, Transaction, Balancer, Mirror, Finding, Gap,
		Login,
	}
}

// Unprivileged reports whether a client without any ACL can cause events of this kind. They are not written to
// [Topic], where they would push older events out of its retention. Those that record no change are limited per client.
func (k Kind) Unprivileged() bool {
	return k == Denied || k == Token || k == Throttle || k == Rejected || k == Login
}

// Event is a recorded event. [Topic] stores its JSON form, so fields may be added but never changed.
type Event struct {
	Time time.Time `json:"time"` // by the clock of Node
	Node int32     `json:"node"` // id of the recording node
	ID
	Kind    Kind   `json:"kind"`
	Reason  Reason `json:"reason,omitempty"`  // empty in an overflow summary
	Warning bool   `json:"warning,omitempty"` // data was lost or is at risk
	Message string `json:"message"`

	Topic     string `json:"topic,omitempty"`
	Partition int32  `json:"partition"` // -1 if not about one partition
	Group     string `json:"group,omitempty"`

	Cause string `json:"cause,omitempty"`
	Actor string `json:"actor"` // a client, the controller, or the node itself
	Cost  Cost   `json:"cost,omitzero"`
	// Details are the fields of the payload as text; see Decode.
	Details map[string]string `json:"details,omitempty"`
	// Coalesced is the number of events that this event summarizes, or 0 for a single event.
	Coalesced int64 `json:"coalesced,omitempty"`

	owner fair.Owner // see Entry.Owner
}

// ID uniquely identifies an event, in memory and in the topic.
type ID struct {
	Incarnation string `json:"incarnation"` // identifies the node's process
	Sequence    int64  `json:"sequence"`    // starts at 1
}

// Cost is the impact of an event. A zero field means none or unknown.
type Cost struct {
	Records   int64 `json:"records,omitempty"`   // offsets removed, skipped or read again
	Bytes     int64 `json:"bytes,omitempty"`     // bytes removed
	StalledMs int64 `json:"stalledMs,omitempty"` // upper bound of the pause in consumption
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

// Client formats a client as an event actor. Fetch requests carry no group id, so this text is the only link between a
// fetch and a group member. host may have Java's leading slash. A long id is truncated.
func Client(id, host string) string {
	return fmt.Sprintf("client %s at %s", clipTo(id, maxText-64), strings.TrimPrefix(host, "/"))
}

// maxText limits each string in an event, in bytes, because clients control many of them.
const maxText = 320

func clip(text string) string { return clipTo(text, maxText) }

// clipTo truncates text to size bytes and copies it, so that it does not retain a request buffer.
func clipTo(text string, size int) string {
	if len(text) > size {
		return strings.ToValidUTF8(text[:size], "") + "..."
	}
	return strings.Clone(text)
}

// IsClient reports whether an actor has the form that Client returns, and so is neither a node nor the controller.
func IsClient(actor string) bool { return strings.HasPrefix(actor, "client ") }

// HasClientID reports whether an actor is a client with the given ID, on any host.
func HasClientID(actor, id string) bool { return strings.HasPrefix(actor, Client(id, "")) }
