package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the rules on retention that waits for declared readers (P21), and on the records that a reader has missed.

// retentionWaitsFor reports whether retention by time waits for a group in a topic.
func (s *Snapshot) retentionWaitsFor(group, topic string) bool {
	return s.keepsOffsets(group, topic) && s.setting(topic, config.TopicRetentionReaderWaitMs.Name()) != 0
}

// keepsOffsets reports whether the offsets of a group in a topic never expire.
func (s *Snapshot) keepsOffsets(group, topic string) bool {
	a := s.Declared.Applications.OfGroup(group)
	return a != nil && a.HoldsRecords(topic)
}

// checkRetentionWaits reports each reader for which retention waits. That is critical from half of the wait on, which with the
// default settings leaves three and a half days.
func (s *Snapshot) checkRetentionWaits() (found []Finding) {
	var all []extension.RetentionWait
	for _, b := range s.brokersWithStatus() {
		all = append(all, b.Status.RetentionWaits...)
	}
	// Without the positions, a coordinator is unavailable, and that has a finding of its own.
	all = slices.DeleteFunc(extension.MergeRetentionWaits(all), func(w extension.RetentionWait) bool {
		return w.Application == "" || s.hasReadAll(w)
	})
	for _, ofReader := range humanize.GroupBy(all, extension.RetentionWait.Reader) {
		found = append(found, s.retentionWait(ofReader))
	}
	return fewest(found)
}

// hasReadAll reports whether a group needs none of the kept records. It has then returned within the last seconds, or has begun at
// the end of a quiet partition and has had nothing to commit.
func (s *Snapshot) hasReadAll(w extension.RetentionWait) bool {
	at := slices.IndexFunc(s.Groups, func(g groups.GroupLag) bool { return g.Group == w.Group })
	if at < 0 {
		return false
	}
	lags := s.Groups[at].ByPartition()
	return !slices.ContainsFunc(w.Partitions, func(id int32) bool {
		p, isListed := lags[partitionID(w.Topic, id)]
		return !isListed || p.Lag != 0
	})
}

// retentionWait returns the finding for the waits of one reader.
func (s *Snapshot) retentionWait(waits []extension.RetentionWait) Finding {
	first := slices.MinFunc(waits, func(a, b extension.RetentionWait) int { return cmp.Compare(a.LeftMs, b.LeftMs) })
	f := Finding{Check: RetentionWaiting, Severity: Warning, Application: first.Application}
	var bytes int64
	for _, w := range waits {
		if w.EndsForSpace || w.LeftMs <= w.LimitMs/2 {
			f.Severity = Critical
		}
		bytes += w.Bytes
		for _, id := range w.Partitions {
			f.Partitions = append(f.Partitions, partitionID(w.Topic, id))
		}
		f.Evidence = append(f.Evidence, w.Topic+": "+w.Describe())
	}
	deadline := s.Now.Add(saturate.Millis(first.LeftMs)).Truncate(time.Second)
	f.Summary = fmt.Sprintf("application %s has not read %s of %s that retention would have deleted; they are kept until %s (%s)",
		first.Application, humanize.Bytes(bytes), listOf(f.Topics()), humanize.Time(&deadline), first.Deadline())
	gainTime := "to gain time, raise the topic's retention.reader.wait.ms if the disks allow it"
	if first.EndsForSpace {
		gainTime = "to gain time, free disk space"
	}
	if first.Group == "" {
		f.object, f.Fix = first.Application, "stele status"
		f.Advice = "start the application with auto.offset.reset=earliest; if it commits no offsets, give its entry in " +
			"cluster.yaml `commits: false`; " + gainTime
		return f
	}
	f.Groups, f.Fix = []string{first.Group}, "stele group explain "+operand(first.Group)
	f.Advice = fmt.Sprintf("start or speed up the consumers of group %s; if the application no longer needs the topic, take it "+
		"out of `reads` in cluster.yaml; %s", first.Group, gainTime)
	return f
}

// offerMissedRecords makes a finding about a group's lost records offer those that the backup has.
func (s *Snapshot) offerMissedRecords(f *Finding, group string) {
	isBackedUp := map[string]bool{}
	for _, status := range s.Tier {
		for _, p := range status.Partitions {
			isBackedUp[p.Topic] = isBackedUp[p.Topic] || p.BackedUp
		}
	}
	topics := slices.DeleteFunc(f.Topics(), func(topic string) bool { return !isBackedUp[topic] })
	if len(topics) == 0 || f.Severity != Critical {
		return
	}
	f.Advice = strings.TrimSuffix(f.Advice, explainsCause) + "; the backup should still have the missed records, and this " +
		"command restores just those, into a topic of their own"
	f.Fix = fmt.Sprintf("stele backup restore --missed-by=%s %s", humanize.ShellQuote(group), operand(topics[0]))
	for _, topic := range topics[1:] {
		f.Fix += " " + humanize.ShellQuote(topic)
	}
}

// Missed returns the offsets that were deleted before the group had read them, and those that it has then passed over. Of
// several separate losses in one partition, it returns the latest. isComplete is false if the brokers may not have kept every
// reset.
func (s *GroupSnapshot) Missed() (missed map[kafka.TopicPartition]extension.OffsetRange, isComplete bool) {
	missed = map[kafka.TopicPartition]extension.OffsetRange{}
	history := NewHistory(s.Events, s.State.At, s.Since)
	add := func(at kafka.TopicPartition, r extension.OffsetRange) {
		if history.recordsIn(at, r.From, r.To) == 0 {
			return
		}
		if earlier, exists := missed[at]; exists && r.From <= earlier.To {
			r = extension.OffsetRange{From: min(earlier.From, r.From), To: max(earlier.To, r.To)}
		}
		missed[at] = r
	}
	for _, r := range history.Resets(s.Progress) {
		if r.Offset >= 0 && r.Offset < r.LogStart {
			add(r.TopicPartition, extension.OffsetRange{From: r.Offset, To: max(r.ResumedAt, r.LogStart)})
		}
	}
	for _, p := range s.Progress.Positions {
		if p.Offset >= 0 && p.Offset < p.LogStart && !p.Ignored {
			add(p.TopicPartition, extension.OffsetRange{From: p.Offset, To: p.LogStart})
		}
	}
	return missed, !history.overflows
}

// wrongClock is the error from which a clock is a finding. A smaller error is only a note, because the clocks of virtual machines
// can be off for a moment after a pause.
const wrongClock = 5 * time.Minute

// checkClocks reports each broker whose clock disagrees with those of the others.
func (s *Snapshot) checkClocks() (found []Finding) {
	for _, b := range s.brokersWithStatus() {
		ahead := saturate.Millis(b.Status.ClockErrorMs)
		if ahead.Abs() < wrongClock {
			continue
		}
		f := Finding{
			Check: ClockWrong, Severity: Warning, Nodes: []int32{b.Broker.Broker},
			Summary: fmt.Sprintf("the clock of broker %d is %s the other brokers", b.Broker.Broker, describeClockError(ahead)),
			Evidence: []string{"retention, compaction and the backup go by the time of the other brokers meanwhile, so nothing " +
				"is deleted early"},
			Advice: "set the clock of that machine, and keep it right with NTP, as `timedatectl set-ntp true` does; the validity of " +
				"certificates still depends on it",
		}
		found = append(found, f)
	}
	return found
}

// describeClockError returns a text such as "8d ahead of".
func describeClockError(ahead time.Duration) string {
	// The measurement is off by the time of a request, which would turn 8 days into "7d23h".
	if ahead.Abs() >= wrongClock {
		ahead = ahead.Round(time.Minute)
	}
	if ahead < 0 {
		return humanize.Duration(-ahead) + " behind"
	}
	return humanize.Duration(ahead) + " ahead of"
}
