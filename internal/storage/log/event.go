package log

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// EventKind is the type of an Event.
type EventKind int

// Event kinds, with the meaning of the Event fields for each.
const (
	EventTruncated        EventKind = iota // From and To are the old and new log end offsets
	EventStartedAt                         // the log was fully truncated and restarts at To
	EventLogStartMoved                     // From and To are the old and new log start offsets
	EventRecovered                         // recovery dropped Bytes; the log ends at To, checkpoints reached From
	EventRebuilt                           // Cause names the rebuilt index, snapshot or checkpoint
	EventSegmentRolled                     // To is the new segment's base offset
	EventSegmentsDeleted                   // offsets [From, To) were deleted
	EventAppendRolledBack                  // a failed append was rolled back to offset To
	EventOffline                           // the log's directory failed
	EventHeldByFuture                      // a future timestamp blocks retention of the segment at From
	EventCleaned                           // offsets [From, To) were compacted, saving Bytes
	EventLost                              // the log, ending at To, is corrupt; see Cause
	EventUncleanable                       // compaction stopped at corrupt data at From
	EventDamaged                           // a segment has damaged batches within [From, To)
	EventRepaired                          // the damaged batches within [From, To) were replaced
	EventUnrepaired                        // no replica could supply the damaged batches within [From, To)

	// EventKinds is the number of kinds, for arrays that have an element for each.
	EventKinds = iota
)

// eventKinds says how each kind is reported. One with a reason is recorded for `stele events`. The others are routine, or
// are recorded by the part of the broker that handles them, and are only logged.
var eventKinds = [EventKinds]struct {
	// name is also the label value of stele_log_events_total, with underscores for spaces.
	name    string
	reason  events.Reason
	payload func(events.LogChange) events.Payload
	level   slog.Level // of a kind without a reason
}{
	EventTruncated:        {name: "log truncated", reason: events.LogDiverged, payload: truncationPayload},
	EventStartedAt:        {name: "log fully truncated", reason: events.LogReset, payload: truncationPayload},
	EventLogStartMoved:    {name: "log start moved", reason: events.LogStartMoved, payload: logStartPayload},
	EventRecovered:        {name: "log recovered", reason: events.LogRecovered, payload: truncationPayload},
	EventRebuilt:          {name: "log file rebuilt", level: slog.LevelWarn},
	EventSegmentRolled:    {name: "segment rolled", level: slog.LevelDebug},
	EventSegmentsDeleted:  {name: "segments deleted", level: slog.LevelInfo},
	EventAppendRolledBack: {name: "append rolled back", reason: events.AppendRolledBack, payload: diskPayload},
	EventOffline:          {name: "log directory failed", level: slog.LevelError},
	EventHeldByFuture:     {name: "segment held by a future timestamp", level: slog.LevelWarn},
	EventCleaned:          {name: "log cleaned", level: slog.LevelInfo},
	EventLost:             {name: "log lost", reason: events.LogLost, payload: diskPayload},
	EventUncleanable:      {name: "log not cleanable", reason: events.LogUncleanable, payload: diskPayload},
	EventDamaged:          {name: "segment damaged", reason: events.SegmentDamaged, payload: diskPayload},
	EventRepaired:         {name: "segment repaired", reason: events.SegmentRepaired, payload: diskPayload},
	EventUnrepaired:       {name: "segment not repaired", reason: events.SegmentUnrepaired, payload: diskPayload},
}

func truncationPayload(c events.LogChange) events.Payload { return events.TruncationInfo(c) }
func diskPayload(c events.LogChange) events.Payload       { return events.DiskInfo{Log: &c} }

func logStartPayload(c events.LogChange) events.Payload {
	return events.LogStartInfo{From: c.From, To: c.To, LeaderEpoch: c.LeaderEpoch, Bytes: c.Bytes}
}

func (k EventKind) String() string { return eventKinds[k].name }

// Event describes a change to a log's offsets, files or health.
type Event struct {
	Kind      EventKind
	Topic     string
	Partition int32
	From, To  int64
	// LeaderEpoch is the log's latest leader epoch at that moment, -1 when it has none.
	LeaderEpoch int32
	Bytes       int64
	Cause       string
	// Committed is set if a truncation removed records below the high watermark.
	Committed bool
}

func (e Event) String() string {
	return fmt.Sprintf("%v: %s-%d from %d to %d, leader epoch %d: %s", e.Kind, e.Topic, e.Partition, e.From, e.To,
		e.LeaderEpoch, e.Cause)
}

// report records or logs an event, as eventKinds says.
func (l *Log) report(e Event) {
	kind := eventKinds[e.Kind]
	if kind.reason == "" {
		l.o.Logger.Log(context.Background(), kind.level, kind.name, "topic", e.Topic, "partition", e.Partition,
			"from", e.From, "to", e.To, "leaderEpoch", e.LeaderEpoch, "bytes", e.Bytes, "cause", e.Cause)
		return
	}
	change := events.LogChange{From: e.From, To: e.To, LeaderEpoch: e.LeaderEpoch, Bytes: e.Bytes}
	payload := kind.payload(change)
	if start, isLogStart := payload.(events.LogStartInfo); isLogStart {
		switch e.Cause {
		case events.ByDeleteRecords, events.ByRetentionTime, events.ByRetentionSize, events.ByRemoteRetention:
			start.DeletedBy = e.Cause
			payload = start
		}
	}
	if e.Kind == EventAppendRolledBack {
		// Producers retry for as long as the disk is full, and each attempt would be an event.
		allowed, suppressed := l.rollbackLines.Allow(l.now(), 1)
		if !allowed {
			return
		}
		payload = events.DiskInfo{Log: &change, Suppressed: suppressed}
	}
	l.o.Ledger.Record(l.o.Logger, events.Entry{
		Topic: e.Topic, Partition: &e.Partition, Reason: kind.reason, Cause: e.Cause, Info: payload, Warning: e.Committed,
	})
}
