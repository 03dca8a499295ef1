package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// A group gets firstRecordsTime to receive its first records, and firstCommitTime to commit them.
const (
	firstRecordsTime = 15 * time.Second
	firstCommitTime  = 45 * time.Second
)

// topicStart is what shows where a group began to read a topic.
type topicStart struct {
	hasCommit bool
	// isNew is set if the brokers have recorded every fetch since before the first commit.
	isNew bool
	// stored counts the stable records in the log, earlier those below the first commits, and committed those below
	// the current ones.
	stored, earlier, committed int64
	// Estimates of the sizes of the records below the first commits, and below the current ones.
	earlierBytes, committedBytes float64
}

// recordedSinceFirstJoin reports whether Activity has all fetches that the group's members have made.
func (o *observer) recordedSinceFirstJoin() bool {
	recorded := o.Surroundings.Activity
	if o.firstJoin.IsZero() || o.fetches == 0 || o.Surroundings.IsActivityPartial || recorded.OwnOnly() {
		return false
	}
	for _, report := range recorded.Brokers {
		// A broker with too many clients or topics sums some of them, which may be the group's.
		hasSums := slices.ContainsFunc(report.Rows, func(row activity.Row) bool {
			return row.ID == activity.Other || row.Topic == activity.Other
		})
		if hasSums || report.WindowMs < o.At.Sub(o.firstJoin).Milliseconds() {
			return false
		}
	}
	return true
}

func (o *observer) startOf(topic string) topicStart {
	start := topicStart{isNew: o.recordedSinceFirstJoin()}
	for _, i := range o.byTopic[topic] {
		p, progress := &o.Partitions[i], o.facts.Positions[i].Progress
		start.stored += max(0, p.LastStableOffset-p.LogStart)
		if p.CommittedOffset < 0 {
			continue
		}
		start.hasCommit = true
		// An offset from before the first join was set by an operator, or by a consumer of which there is no event.
		if progress == nil || progress.First.AgoMs > o.At.Sub(o.firstJoin).Milliseconds() {
			start.isNew = false
			continue
		}
		if p.Size > 0 && p.HighWatermark > p.LogStart {
			recordSize := float64(p.Size) / float64(p.HighWatermark-p.LogStart)
			earlier := max(0, min(progress.First.Offset, p.HighWatermark)-p.LogStart)
			start.earlier += earlier
			start.earlierBytes += recordSize * float64(earlier)
			committed := max(0, min(p.CommittedOffset, p.HighWatermark)-p.LogStart)
			start.committed += committed
			start.committedBytes += recordSize * float64(committed)
		}
	}
	return start
}

// observeCommits reports topics that the group reads without committing, or has started at the end of. Offsets cannot
// show the latter, since a fast consumer reaches the end before its first commit. The bytes that it has fetched can.
func (o *observer) observeCommits() {
	const startAdvice = "without a committed offset, auto.offset.reset decides, and its default is latest; to read the " +
		"earlier records, stop the consumers and use stele group reset-offsets"
	age := o.At.Sub(o.firstJoin)
	for _, topic := range o.topics() {
		start, fetched := o.startOf(topic), o.trafficOf(topic).fetchedByOwn
		// The sizes assume that all records are equally large. So only a large difference counts, and only near the
		// end of the log, where the estimate is close to the log's real size.
		unfetched := start.committedBytes - float64(fetched)
		isNearEnd := 10*start.committed >= 9*start.stored
		hasSkipped := start.isNew && isNearEnd && unfetched > start.committedBytes/4
		sizes := fmt.Sprintf("it first joined %s ago and has fetched %s, but has marked about %s as read",
			humanize.Duration(age), humanize.Bytes(fetched), humanize.Bytes(int64(start.committedBytes)))
		getsNothing := !start.hasCommit && start.stored > 0 && fetched == 0 && age >= firstRecordsTime
		switch {
		case hasSkipped && unfetched > 2*start.earlierBytes: // most of the gap is after the first commits
			o.add(Finding{
				Check: "jumped-forward", leads: true, Evidence: []string{sizes},
				Summary: fmt.Sprintf("group %s has committed past about %s of %s that it never fetched", o.Group,
					humanize.Plural(int(float64(start.committed)*unfetched/start.committedBytes), "record"), topic),
				Advice: "look for a reset-offsets command, application code that jumps ahead with seek(), or another " +
					"client that commits with this group.id; stele group reset-offsets --topic TOPIC:PARTITION moves the group back in one partition",
			})
		case hasSkipped:
			o.add(Finding{
				Check: "started-at-end", leads: true, Advice: startAdvice,
				Summary: fmt.Sprintf("group %s did not start at the beginning of %s, and never read up to %s", o.Group,
					topic, humanize.Plural(int(start.earlier), "earlier record")),
				Evidence: []string{sizes},
			})
		case start.isNew && getsNothing:
			o.add(Finding{
				Check: "started-at-end", leads: true, Advice: startAdvice,
				Summary: fmt.Sprintf("group %s has received none of the %s in %s, and has likely started at the log end",
					o.Group, humanize.Plural(int(start.stored), "record"), topic),
				Evidence: []string{fmt.Sprintf("it first joined %s ago and sends fetches, but has no committed offset",
					humanize.Duration(age))},
			})
		case !start.hasCommit && fetched > 0 && !o.firstJoin.IsZero() && age >= firstCommitTime:
			o.add(Finding{
				Check: "never-commits", leads: true, Advice: o.adviceWithoutCommits(),
				Summary: fmt.Sprintf("group %s receives records of %s, but has committed no offset", o.Group, topic),
				Evidence: []string{fmt.Sprintf("it first joined %s ago, and its clients fetched %s in the last %s",
					humanize.Duration(age), humanize.Bytes(fetched), humanize.Duration(o.Surroundings.Activity.Window()))},
			})
		}
	}
}

// adviceWithoutCommits says what to do about a group that reads, but has no committed offset.
func (o *observer) adviceWithoutCommits() string {
	const effect = "unless it stores offsets elsewhere, each restart or rebalance repeats or skips records, by auto.offset.reset; "
	areRejected := slices.ContainsFunc(o.Surroundings.Symptoms, func(y activity.Symptom) bool {
		isFailure := y.Error != activity.Slow && y.Error != activity.Throttled
		return y.Group == o.Group && isFailure && (y.API == "OffsetCommit" || y.API == "TxnOffsetCommit")
	})
	switch {
	case areRejected:
		return effect + "it does send commits, but they are rejected: the consumer's log says why"
	case o.hasProblem(GroupRebalancing):
		return effect + "end the rebalances first: a member cannot commit after it has left the group"
	}
	return effect + "if its log shows no failed commits, set enable.auto.commit=true, or commit in the application"
}
