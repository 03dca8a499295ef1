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
)

// eventNames are also the label values of stele_log_events_total, with underscores for spaces.
var eventNames = [...]string{"log truncated", "log fully truncated", "log start moved", "log recovered",
	"log file rebuilt",
	"segment rolled", "segments deleted", "append rolled back", "log directory failed",
	"segment held by a future timestamp", "log cleaned", "log lost", "log not cleanable", "segment damaged",
	"segment repaired", "segment not repaired"}

func (k EventKind) String() string { return eventNames[k] }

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

// report records an event in the ledger, or only logs it if it is routine.
func (l *Log) report(e Event) {
	change := ledger.LogChange{From: e.From, To: e.To, LeaderEpoch: e.LeaderEpoch, Bytes: e.Bytes}
	record := func(reason ledger.Reason, info ledger.Payload) {
		ledger.Record(l.o.Logger, ledger.Entry{
			Topic: e.Topic, Partition: &e.Partition, Reason: reason, Cause: e.Cause, Info: info, Warning: e.Committed,
		})
	}
	logAt := func(level slog.Level) {
		l.o.Logger.Log(context.Background(), level, e.Kind.String(), "topic", e.Topic, "partition", e.Partition,
			"from", e.From, "to", e.To, "leaderEpoch", e.LeaderEpoch, "bytes", e.Bytes, "cause", e.Cause)
	}
	switch e.Kind {
	case EventTruncated:
		record(ledger.LogDiverged, ledger.TruncationInfo(change))
	case EventStartedAt:
		record(ledger.LogReset, ledger.TruncationInfo(change))
	case EventRecovered:
		record(ledger.LogRecovered, ledger.TruncationInfo(change))
	case EventLogStartMoved:
		record(ledger.LogStartMoved, ledger.LogStartInfo(change))
	case EventLost:
		record(ledger.LogLost, ledger.DiskInfo{Log: &change})
	case EventUncleanable:
		record(ledger.LogUncleanable, ledger.DiskInfo{Log: &change})
	case EventDamaged:
		record(ledger.SegmentDamaged, ledger.DiskInfo{Log: &change})
	case EventRepaired:
		record(ledger.SegmentRepaired, ledger.DiskInfo{Log: &change})
	case EventUnrepaired:
		record(ledger.SegmentUnrepaired, ledger.DiskInfo{Log: &change})
	case EventAppendRolledBack: // producers retry on a full disk
		if ok, suppressed := l.rollbackLines.Allow(l.now(), 1); ok {
			record(ledger.AppendRolledBack, ledger.DiskInfo{Log: &change, Suppressed: suppressed})
		}
	case EventSegmentRolled:
		logAt(slog.LevelDebug)
	case EventRebuilt, EventHeldByFuture:
		logAt(slog.LevelWarn)
	case EventOffline:
		logAt(slog.LevelError)
	default:
		logAt(slog.LevelInfo)
	}
}
