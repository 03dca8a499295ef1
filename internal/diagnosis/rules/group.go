package rules

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Group holds the facts about one group.
type Group struct {
	Name        string
	Coordinator int32
	Share       bool
	Members     []groups.GroupMember
	Positions   []Position // sorted
	// Thorough makes snapshot.ReadBacklogs ask about all positions of a consumer group, even without a sign of trouble.
	Thorough bool

	// The following fields are set by snapshot.ReadProgress.
	Awaited        []extension.AwaitedMember
	Silent         []extension.SilentMember
	CoordinatorAge time.Duration // since the coordinator loaded the group
	Uptime         *extension.Uptime
	Unassigned     []kafka.TopicPartition

	PartlyExamined bool // snapshot.ReadBacklogs has left out suspect positions
}

// Position is the state of a group in one partition. Unknown numbers are -1.
type Position struct {
	kafka.TopicPartition
	Leader   int32
	Offset   int64 // the committed offset, or the start offset of a share group
	LogStart int64
	Lag      int64
	LagTime  time.Duration // the delay; 0 if unknown
	// Next is the offset of the first unread record. It is set only if Offset is -1 and Lag is positive.
	Next int64 `json:",omitempty"`
	// Ignored is set if the group no longer reads the topic.
	Ignored bool `json:",omitempty"`
	// Progress is set by snapshot.ReadProgress, and nil for a share group. Its offset can be newer than Offset.
	Progress *extension.OffsetProgress
	// Ends and Waiting are set by snapshot.ReadBacklogs.
	Ends    []extension.PastEnd
	Waiting extension.WaitingRecord
	// Transaction names the oldest open transaction; see Producer. The caller sets it if InTransaction.
	Transaction string
}

// PositionOf returns the part of a Position that the measure of lag provides.
func PositionOf(p groups.PartitionLag, leader int32) Position {
	position := Position{
		TopicPartition: p.TopicPartition(), Leader: leader, Offset: p.CommittedOffset, LogStart: p.LogStart, Lag: p.Lag,
		LagTime: p.Delay(), Ignored: p.Ignored,
	}
	if p.CommittedOffset < 0 && p.Lag > 0 {
		position.Next = p.Next()
	}
	return position
}

// From returns the offset at which the group's next consumer would start, as far as that is known.
func (p *Position) From() int64 { return max(p.Offset, p.Next) }

// topics returns the topics that the group reads, sorted.
func (g *Group) topics() (topics []string) {
	for _, p := range g.Positions {
		if !p.Ignored {
			topics = append(topics, p.Topic)
		}
	}
	return distinct(topics)
}

// Producer formats the owner of a transaction for Position.Transaction. transactionalID may be empty.
func Producer(id int64, transactionalID string) string {
	if transactionalID == "" {
		return fmt.Sprint("producer id ", id)
	}
	return fmt.Sprintf("producer %q (producer id %d)", transactionalID, id)
}

// RecentTime is how long a problem in the past counts as news.
const RecentTime = time.Hour

// History is an index of the brokers' events.
type History struct {
	// Reads reports whether a group has an offset in a partition. If it is set, it rules out groups as the origin of a
	// fetch.
	Reads func(group string, at kafka.TopicPartition) bool
	// Applications makes the advice for a denial a line for cluster.yaml.
	Applications extension.Applications

	now, since  time.Time
	byGroup     map[string][]*events.Event
	byPartition map[kafka.TopicPartition][]*events.Event // with partition -1 for those of a whole topic
	memberships map[string][]*events.Event               // joins and leaves, by actor
	access      []*events.Event                          // denials and changes of ACLs
	overflows   bool                                     // a broker may not have kept every fetch that was out of range
}

// NewHistory indexes events, which must be sorted by time. Offset resets before since are ignored, but older events
// can still be cited as causes.
func NewHistory(recorded []*events.Event, now, since time.Time) *History {
	h := &History{
		now: now, since: since, byGroup: map[string][]*events.Event{},
		byPartition: map[kafka.TopicPartition][]*events.Event{}, memberships: map[string][]*events.Event{},
	}
	outOfRange := map[int32][]time.Time{} // by node
	for _, e := range recorded {
		if e.Group != "" {
			h.byGroup[e.Group] = append(h.byGroup[e.Group], e)
		}
		if at := (kafka.TopicPartition{Topic: e.Topic, Partition: e.Partition}); e.Topic != "" {
			h.byPartition[at] = append(h.byPartition[at], e)
		}
		if e.Kind == events.MemberJoined || e.Kind == events.MemberLeft {
			h.memberships[e.Actor] = append(h.memberships[e.Actor], e)
		}
		if e.Kind == events.Denied || e.Kind == events.Access {
			h.access = append(h.access, e)
		}
		if e.Kind == events.OutOfRange && !e.Time.Before(since) {
			times := append(outOfRange[e.Node], e.Time)
			outOfRange[e.Node] = times
			if first := len(times) - events.MaxPerMinute; first >= 0 && e.Time.Sub(times[first]) <= time.Minute {
				h.overflows = true
			}
		}
	}
	return h
}

// Diagnose returns the problems of a group, causes before their effects. It leaves out [History.Denials].
func (h *History) Diagnose(g *Group) []Finding {
	resets := h.Resets(g)
	skipped := h.skipped(g, resets)
	return g.warnings(slices.Concat(h.rebalancing(g), h.stalls(g), skipped, h.expired(g, skipped), h.wentBack(g, resets),
		h.restartedAfterExpiry(g), h.fallingBehind(g))...)
}

// warnings sets the fields that all problems of a group have in common.
func (g *Group) warnings(found ...Finding) []Finding {
	for i := range found {
		found[i].Severity = cmp.Or(found[i].Severity, Warning)
		found[i].Groups = append([]string{g.Name}, found[i].Rivals...)
	}
	return found
}

// Mentions reports whether the events alone suggest a problem, so that it is worth collecting the facts of a group.
func (h *History) Mentions(g *Group) bool {
	hasChain := len(h.timeouts(g.Name)) >= minTimeouts || len(h.visits(g.Name)) >= minVisits
	if hasChain || len(h.rejoins(g.Name)) > 0 || len(h.replacements(g.Name)) > 0 {
		return true
	}
	return slices.ContainsFunc(g.Positions, func(p Position) bool {
		return slices.ContainsFunc(h.byPartition[p.TopicPartition], func(e *events.Event) bool {
			isReset := e.Kind == events.OutOfRange && !e.Time.Before(h.since)
			return isReset || (e.Reason == events.OffsetExpired && e.Group == g.Name)
		})
	})
}

// ago returns the time that is ms milliseconds in the past.
func (h *History) ago(ms int64) time.Time { return h.now.Add(-millis(ms)) }

func millis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// lastEvent returns the newest matching event, or nil.
func lastEvent(recorded []*events.Event, matches func(*events.Event) bool) *events.Event {
	for _, e := range slices.Backward(recorded) {
		if matches(e) {
			return e
		}
	}
	return nil
}

// A period is the times of the first and the last of several events.
type period struct{ first, last time.Time }

func (p *period) add(at time.Time) {
	if p.first.IsZero() || at.Before(p.first) {
		p.first = at
	}
	if at.After(p.last) {
		p.last = at
	}
}

func (p period) String() string {
	if p.last.Sub(p.first) < 10*time.Second {
		return "at " + humanize.Time(&p.first)
	}
	return "between " + humanize.Time(&p.first) + " and " + humanize.Time(&p.last)
}

// namePartitions names distinct partitions in a few words: "orders-3", "12 partitions of orders" or "40 partitions of 3 topics".
func namePartitions(partitions []kafka.TopicPartition) string {
	topics := map[string]bool{}
	for _, at := range partitions {
		topics[at.Topic] = true
	}
	switch {
	case len(partitions) == 1:
		return partitions[0].String()
	case len(topics) == 1:
		return fmt.Sprintf("%d partitions of %s", len(partitions), partitions[0].Topic)
	}
	return fmt.Sprintf("%d partitions of %d topics", len(partitions), len(topics))
}

func records(n int64) string { return humanize.Plural(int(n), "record") }

// someOf lists the first few distinct names in order, and counts the others.
func someOf(names []string) string { return listOf(distinct(names)) }

// mostCommon returns the value that occurs most often, the lowest of them in a tie, and its count.
func mostCommon[T cmp.Ordered](values []T) (best T, count int) {
	counts := map[T]int{}
	for _, v := range values {
		counts[v]++
		if n := counts[v]; n > count || (n == count && v < best) {
			best, count = v, n
		}
	}
	return best, count
}
