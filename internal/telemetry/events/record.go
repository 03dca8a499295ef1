package events

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
)

// Entry is an event before it is recorded. It is a plain value, so a state machine can return it as an effect.
type Entry struct {
	Topic     string
	Partition *int32 // nil if the event concerns no single partition
	Group     string

	Reason Reason
	Cause  string // the reason in words, with specifics; optional if the reason has a description
	Actor  string // a Client or "controller"; empty for this node
	Info   Payload
	// Owner is whose share of the memory and of the log an audited event uses: the client's principal, or its
	// address if it has none.
	Owner fair.Owner

	// Warning marks an event as a loss although its reason is usually routine. It does not change the log level.
	Warning bool
	// Quiet lowers the log line to debug level, for callers that limit their own log volume.
	Quiet bool
}

// Record stores and counts an event, whatever the log level, and writes its log line to logger.
//
// A nil Ledger only writes the line. Offline tools and the tests of single components run without a ledger.
func (l *Ledger) Record(logger *slog.Logger, entry Entry) {
	e, attrs := entry.event()
	if l != nil {
		coalesced := l.store(e)
		// Coalesced warnings keep their level, because the log line is then the only record of a loss.
		if coalesced && levels[entry.Reason] < slog.LevelWarn {
			entry.Quiet = true
		}
	}
	entry.log(logger, e, attrs)
}

// Log writes the log line of an event that another node records.
func Log(logger *slog.Logger, entry Entry) {
	e, attrs := entry.event()
	entry.log(logger, e, attrs)
}

// event returns the stored form of the entry, and its details in field order.
func (entry Entry) event() (Event, []slog.Attr) {
	e := Event{
		Time: time.Now().UTC(), Reason: entry.Reason, Warning: entry.Warning || levels[entry.Reason] >= slog.LevelWarn,
		Topic: clip(entry.Topic), Partition: -1, Group: clip(entry.Group),
		Cause: clip(entry.Cause), Actor: clip(entry.Actor), Details: map[string]string{}, owner: entry.Owner,
	}
	if entry.Partition != nil {
		e.Partition = *entry.Partition
	}
	e.Kind, e.Cost, e.Message = entry.Info.describe(entry.Reason)
	if e.Message == "" {
		e.Message = entry.Reason.Description()
	} else if e.Cause == "" {
		e.Cause = entry.Reason.Description()
	}
	attrs := details(reflect.ValueOf(entry.Info))
	for _, a := range attrs {
		e.Details[a.Key] = clip(a.Value.String())
	}
	return e, attrs
}

func (entry Entry) log(logger *slog.Logger, e Event, details []slog.Attr) {
	level := levels[entry.Reason]
	if entry.Quiet {
		level = slog.LevelDebug
	}
	var attrs []slog.Attr
	add := func(key, value string) {
		if value != "" {
			attrs = append(attrs, slog.String(key, value))
		}
	}
	add("group", e.Group)
	add("topic", e.Topic)
	if entry.Partition != nil {
		attrs = append(attrs, slog.Any("partition", e.Partition))
	}
	attrs = append(attrs, details...)
	add("cause", cmp.Or(entry.Cause, e.Cause))
	add("actor", e.Actor)
	add("cost", e.Cost.String())
	add("reason", string(e.Reason))
	ctx := context.Background()
	if e.Kind.audited() {
		ctx = context.WithValue(ctx, auditedOwner{}, entry.Owner)
	}
	if entry.isAlwaysLogged(e.Kind) {
		ctx = context.WithValue(ctx, alwaysLogged{}, true)
	}
	logger.LogAttrs(ctx, level, e.Message, attrs...)
}
