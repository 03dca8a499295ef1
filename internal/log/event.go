package log

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/stelelog/stele/internal/ledger"
)

// EventKind is a kind of event in the life of a log that changes a position or loses something.
type EventKind int

// The kinds of event.
const (
	EventTruncated       EventKind = iota // end offset moved back: From the old, To the new one
	EventStartedAt                        // everything dropped, the log starts over at To
	EventLogStartMoved                    // From, To
	EventRecovered                        // at open: Bytes were cut off the end, which is To; From is higher when checkpoints had seen more
	EventRebuilt                          // a lost or damaged index, snapshot or checkpoint was rebuilt (Cause says which)
	EventSegmentRolled                    // To is the new segment's base offset
	EventSegmentsDeleted                  // From, To: the offsets that went
	EventAppendTakenBack                  // a failed append was cut off again; To is the end offset
	EventOffline                          // the log's directory failed
	EventHeldByFuture                     // a segment at From is kept by a timestamp in the future
	EventCleaned                          // compaction went over the log: From, To: the offsets that were dirty; Bytes it saved
	EventLost                             // this log alone cannot be used any more: From, To: its end offset; Cause says what is damaged
	EventUncleanable                      // compaction of this log has stopped: it cannot read what is at From
)

var eventNames = [...]string{"log truncated", "log started over", "log start moved", "log recovered", "log file rebuilt",
	"segment rolled", "segments deleted", "append taken back", "log directory failed", "segment held by a future timestamp", "log cleaned", "log lost", "log not cleanable"}

func (k EventKind) String() string { return eventNames[k] }

// Event is one such change, with all that is needed to explain it.
type Event struct {
	Kind      EventKind
	Topic     string
	Partition int32
	From, To  int64
	// LeaderEpoch is the log's latest leader epoch at that moment, -1 when it has none.
	LeaderEpoch int32
	Bytes       int64
	Cause       string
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
			Topic: e.Topic, Partition: &e.Partition, Reason: reason, Cause: e.Cause, Info: info,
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
	case EventAppendTakenBack: // producers retry on a full disk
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
