package rules

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// byUnknown is the cause of a deletion of which there is no event. The other causes are those of events.LogStartInfo.
const byUnknown = ""

// A deletion is what removed a record from the start of its log.
type deletion struct {
	cause string
	at    time.Time // zero if the cause is unknown
	by    string    // the client and its user, for DeleteRecords; may be empty
}

// deletionOf returns what deleted the record at offset.
func (h *History) deletionOf(at kafka.TopicPartition, offset int64) deletion {
	var moved deletion
	var requested *events.Event
	for _, e := range h.ofLog(at) {
		switch {
		case e.Kind == events.LogStart && moved.cause == byUnknown:
			// Followers record that they followed the leader, which is no cause.
			if info := events.Decode[events.LogStartInfo](e); info.DeletedBy != byUnknown && info.From <= offset && offset < info.To {
				moved = deletion{cause: info.DeletedBy, at: e.Time}
			}
		case e.Reason == events.RecordsDeleted && requested == nil:
			if below := events.Decode[events.AdminInfo](e).Below; below != nil && offset < *below {
				requested = e
			}
		}
	}
	isRetention := moved.cause != byUnknown && moved.cause != events.ByDeleteRecords
	if isRetention || requested == nil {
		return moved
	}
	user := events.Decode[events.AdminInfo](requested).Requester
	return deletion{events.ByDeleteRecords, requested.Time, fmt.Sprintf("%s (%s)", requested.Actor, user)}
}

// deletionAdvice says how to keep records from being deleted before a group has read them.
func deletionAdvice(cause, topic string) string {
	switch cause {
	case events.ByDeleteRecords:
		return "retention was not the cause: whoever sends DeleteRecords (as `stele topic trim` does) should be asked to " +
			"delete only what all groups have read, and ACLs can limit DELETE on " + topic
	case byUnknown:
		return "what deleted them is unknown: check the retention of " + topic + ", and whether a client sends " +
			"DeleteRecords, as `stele topic trim` does"
	}
	return fmt.Sprintf("raise %s of %s above what the longest downtime or lag of its consumers needs", cause, topic)
}

// nameCause says in words what has deleted records.
func nameCause(cause string) string {
	return map[string]string{
		byUnknown: "something", events.ByDeleteRecords: "a client's DeleteRecords request",
		events.ByRetentionTime: "the topic's time limit (retention.ms)", events.ByRetentionSize: "the topic's size limit (retention.bytes)",
		events.ByRemoteRetention: "retention",
	}[cause]
}

// losses sums up deleted records by their cause.
type losses map[string]*loss

type loss struct {
	records int64
	when    period
	by      []string
	topic   string // the first
}

func (l losses) add(d deletion, topic string, n int64) {
	if l[d.cause] == nil {
		l[d.cause] = &loss{topic: topic}
	}
	sum := l[d.cause]
	sum.records += n
	sum.when.add(d.at)
	if d.by != "" {
		sum.by = append(sum.by, d.by)
	}
}

// describe returns one line per cause, the largest loss first, and the advice for that one.
func (l losses) describe() (lines []string, mainCause, advice string) {
	causes := slices.Sorted(maps.Keys(l))
	slices.SortStableFunc(causes, func(a, b string) int { return int(l[b].records - l[a].records) })
	for _, cause := range causes {
		sum := l[cause]
		switch {
		case cause == byUnknown:
			lines = append(lines, fmt.Sprintf("no event tells what deleted %s", records(sum.records)))
		case len(sum.by) > 0:
			lines = append(lines, fmt.Sprintf("%s deleted %s with DeleteRecords %s", someOf(sum.by), records(sum.records),
				sum.when))
		default:
			// Only the deletion of each partition's first record is looked up. Retention may have taken several passes.
			lines = append(lines, fmt.Sprintf("%s deleted %s, starting at %s", nameCause(cause), records(sum.records),
				humanize.Time(&sum.when.first)))
		}
	}
	return lines, causes[0], deletionAdvice(causes[0], l[causes[0]].topic)
}
