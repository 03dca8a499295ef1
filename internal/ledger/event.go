// Package ledger is a node's memory of causes: every election, truncation, rebalance and the like as one typed event
// that says why it happened, who did it and what it cost. docs/events.md is the operator's view of it.
//
// An event is emitted once, as a log line that has a [Kind] ([Kind.Tell]). The logger that [Ledger.Logger] returns
// writes the line, counts it and keeps the event, so the three cannot disagree, and a package that emits events needs
// nothing but its logger. Recording does no IO and waits for nobody.
package ledger

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

// Topic is the internal topic in which brokers retain their events, one JSON object a record. The only events
// about it are what clients do to it: any other could come from writing events.
const Topic = "__stele_events"

// TopicDeleted is the message of the event that ends a topic's history, and the cause of what follows from it.
const TopicDeleted = "topic deleted"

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
	Warning bool   `json:"warning,omitempty"` // something was lost, or is about to be
	Message string `json:"message"`

	Topic     string `json:"topic,omitempty"`
	Partition int32  `json:"partition"` // -1: it is about none
	Group     string `json:"group,omitempty"`

	Cause string `json:"cause,omitempty"`
	Actor string `json:"actor"` // a client, the controller, or the node itself
	Cost  Cost   `json:"cost,omitzero"`
	// Details are the other attributes of the log line: offsets, epochs, replicas.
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

type kindKey struct{}

// Tell writes a log line that is also an event of this kind, whatever level the log is set to. The attributes topic,
// partition, group, cause, actor and cost (a [Cost]) become the fields of those names, all others its details. With the
// empty kind, or a logger that has no ledger, it is only a line.
func (k Kind) Tell(logger *slog.Logger, level slog.Level, message string, args ...any) {
	logger.Log(context.WithValue(context.Background(), kindKey{}, k), level, message, args...)
}

func kindOf(ctx context.Context) Kind {
	kind, _ := ctx.Value(kindKey{}).(Kind)
	return kind
}

// Note is a call of [Kind.Tell] as a value: a state machine returns it among its effects, and its runtime makes the call.
type Note struct {
	Kind    Kind
	Level   slog.Level
	Message string
	Args    []any
}

// eventOf reads an event from its log line.
func eventOf(kind Kind, line slog.Record) Event {
	e := Event{Time: line.Time.UTC(), Kind: kind, Warning: line.Level >= slog.LevelWarn, Message: line.Message, Partition: -1}
	for a := range line.Attrs {
		switch a.Key {
		case "topic":
			e.Topic = clip(a.Value.String())
		case "partition":
			e.Partition = int32(a.Value.Int64())
		case "group":
			e.Group = clip(a.Value.String())
		case "cause":
			e.Cause = clip(a.Value.String())
		case "actor":
			e.Actor = clip(a.Value.String())
		case "cost":
			e.Cost, _ = a.Value.Any().(Cost)
		default:
			if e.Details == nil {
				e.Details = map[string]string{}
			}
			e.Details[a.Key] = clip(a.Value.String())
		}
	}
	return e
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

// UncleanElectionAsked is the message of the Admin event by which tools tell such an election from one that a setting allowed.
const UncleanElectionAsked = "unclean election asked for"
