package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func (s *Snapshot) checkTransactions() (found []Finding) {
	for _, t := range s.Hanging {
		at := partitionID(t.Topic, t.Partition)
		flags := fmt.Sprint("--producer-id ", t.ProducerID)
		if t.AgeMs < transactions.DefaultMaxTransactionTimeout.Milliseconds() {
			flags += " --force" // these brokers have a lower transaction.max.timeout.ms
		}
		found = append(found, Finding{
			Check: HangingTransaction, Severity: Critical, Partitions: []kafka.TopicPartition{at},
			Summary: fmt.Sprintf("a hanging transaction, which its producer can no longer end, blocks "+
				"read_committed consumers of %s at offset %d", at,
				t.StartOffset),
			Evidence: []string{fmt.Sprintf("producer %d last wrote %s ago, and no coordinator tracks its transaction",
				t.ProducerID, humanize.Duration(saturate.Millis(t.AgeMs)))},
			Advice: "abort it with this command: its unfinished records are discarded, and the consumers continue",
			Fix:    fmt.Sprintf("stele txn abort %s %s %d", flags, operand(t.Topic), t.Partition),
		})
	}
	return fewest(found)
}

const (
	// riskTime is the time until deletion below which unconsumed records are at risk.
	riskTime = time.Hour
	// riskShare is the unconsumed share of retention.bytes above which records are at risk.
	riskShare = 0.8
)

func (s *Snapshot) deletes(topic string) bool {
	return strings.Contains(s.Configs[topic]["cleanup.policy"], "delete")
}

// RiskAge returns the age above which a topic's records are close to retention.ms. ok is false if they never are.
func (s *Snapshot) RiskAge(topic string) (age time.Duration, ok bool) {
	keep := saturate.Millis(s.setting(topic, "retention.ms"))
	return keep - min(riskTime, keep/2), s.deletes(topic) && keep >= 0 && keep < saturate.MaxDuration
}

// warningAge returns the age from which something that expires at limit is reported for a group. A running consumer may be
// reading a backlog, and gets riskTime. For a stopped one, people need days to react.
func (s *Snapshot) warningAge(group string, limit time.Duration) time.Duration {
	latest := limit - min(riskTime, limit/2)
	if _, isStopped := s.StoppedFor[group]; !isStopped {
		return latest
	}
	var allowed time.Duration
	if a := s.Declared.Applications.OfGroup(group); a != nil {
		allowed = a.MaxDelay()
	}
	return min(latest, max(limit/2, allowed))
}

// risk returns the setting that will soon delete unconsumed records of a partition, or "". size is that of its log.
func (s *Snapshot) risk(group string, p *groups.PartitionLag, size int64) string {
	// For a declared reader, checkRetentionWaits tells when the wait begins.
	if _, expires := s.RiskAge(p.Topic); expires && !s.retentionWaitsFor(group, p.Topic) {
		nextIsOld := recordAge(p) > s.warningAge(group, saturate.Millis(s.setting(p.Topic, "retention.ms")))
		if nextIsOld || (!p.Exact && s.hasExpiringOffsets(p)) {
			return "retention.ms"
		}
	}
	if limit := s.setting(p.Topic, "retention.bytes"); s.deletes(p.Topic) && limit >= 0 && p.LogStart >= 0 &&
		float64(size)*float64(p.Lag)/float64(p.HighWatermark-p.LogStart) > riskShare*float64(limit) {
		return "retention.bytes"
	}
	return ""
}

// recordAge returns the age of the first unread record by its timestamp, or else by its arrival.
func recordAge(p *groups.PartitionLag) time.Duration { return cmp.Or(p.RecordAge, p.LagTime).OrZero() }

// hasExpiringOffsets reports whether the lookup by time shows unconsumed records that are close to retention.ms.
func (s *Snapshot) hasExpiringOffsets(p *groups.PartitionLag) bool {
	spared, listed := s.ExpiringBelow[p.TopicPartition()]
	if !listed {
		return false
	}
	if first, known := s.FirstRecord[p.TopicPartition()]; known && first == spared {
		return false // the offsets below are a gap, which has no records to lose
	}
	if spared < 0 {
		spared = p.HighWatermark
	}
	// Without the time of the next record, a single offset may be a transaction marker.
	return p.Next()+1 < spared
}

// logSizes returns the size of each partition's largest replica, or of its remote log if that is larger.
func (s *Snapshot) logSizes() map[kafka.TopicPartition]int64 {
	sizes := map[kafka.TopicPartition]int64{}
	grow := func(at kafka.TopicPartition, size int64) { sizes[at] = max(sizes[at], size) }
	for id, dirs := range s.Dirs {
		for _, dir := range dirs {
			for _, r := range dir.Replicas {
				grow(partitionID(r.Topic, r.Partition), r.Size)
			}
		}
		for _, p := range s.Tier[id].Partitions {
			grow(partitionID(p.Topic, p.Partition), p.RemoteBytes)
		}
	}
	return sizes
}

// checkRetention reports, for each group, the unconsumed records that were deleted and those at risk. The start offsets of a
// share group count as its committed offsets. skipped has the partitions whose deleted records another finding reports.
func (s *Snapshot) checkRetention(skipped map[groupPartition]bool) (found []Finding) {
	sizes, history := s.logSizes(), s.GroupHistory()
	for _, g := range s.Groups {
		application := s.Declared.Applications.OfGroup(g.Group)
		if s.UnusedGroups[g.Group] || (application != nil && application.TemporaryGroups) {
			continue
		}
		// On a standby, the group's own site reports what the group loses.
		partitions := slices.DeleteFunc(slices.Clone(g.Partitions), func(p groups.PartitionLag) bool {
			return p.Ignored || skipped[groupPartition{g.Group, p.TopicPartition()}] || s.isMirror(p.Topic)
		})
		ofGroup := expired(&g, partitions, history)
		for i := range ofGroup {
			s.offerMissedRecords(&ofGroup[i], g.Group)
		}
		for _, ofTopic := range humanize.GroupBy(partitions, func(p groups.PartitionLag) string { return p.Topic }) {
			ofGroup = append(ofGroup, s.atRisk(&g, ofTopic, sizes)...)
		}
		if len(ofGroup) == 0 {
			ofGroup = s.offsetsAtRisk(&g, partitions)
		}
		for _, f := range ofGroup {
			f.Groups = []string{g.Group}
			if _, isStopped := s.StoppedFor[g.Group]; isStopped && !s.hasExpectation(g.Group) {
				f.Declaration = applications.ExpectationAdvice(s.Declared.Applications, g.Group, f.Topics())
			}
			found = append(found, f)
		}
	}
	return fewestOfEachCheck(append(found, s.expiredOffsets()...))
}

const explainsCause = "; this command shows the cause"

func expired(g *groups.GroupLag, partitions []groups.PartitionLag, history *History) []Finding {
	f := Finding{Check: RecordsExpired, Severity: Warning, Fix: "stele group explain " + operand(g.Group)}
	var lost int64
	for _, p := range partitions {
		// A client that has read everything may have committed the offset of the last transaction marker.
		deleted := history.recordsIn(p.TopicPartition(), p.LogStart-p.Deleted(), p.LogStart)
		mayBeMarker := deleted == 1
		if deleted == 0 || (mayBeMarker && p.LogStart == p.HighWatermark) {
			continue
		}
		if !mayBeMarker {
			f.Severity = Critical
		}
		lost += deleted
		f.Partitions = append(f.Partitions, p.TopicPartition())
		f.Evidence = append(f.Evidence, fmt.Sprintf("in %s, the group is at offset %d, and the oldest record left is at %d",
			p.TopicPartition(), p.CommittedOffset, p.LogStart))
	}
	if lost == 0 {
		return nil
	}
	f.Summary = fmt.Sprintf("group %s has lost %s of %s, deleted before it had read them", g.Group, records(lost), listOf(f.Topics()))
	f.Advice = "start the consumers, or more records are lost: they continue at the oldest record left if they have " +
		"auto.offset.reset=earliest or are a share group; delete the group if it is no longer used" + explainsCause
	return []Finding{f}
}

// atRisk reports the records of one topic that retention will soon delete.
func (s *Snapshot) atRisk(g *groups.GroupLag, partitions []groups.PartitionLag, sizes map[kafka.TopicPartition]int64) []Finding {
	topic := partitions[0].Topic
	f := Finding{Check: RetentionRisk, Severity: Warning, Fix: "stele config set --topic=" + humanize.ShellQuote(topic)}
	needed := map[string]int64{} // the current use of each setting that is about to be exceeded
	var unread int64
	for _, p := range partitions {
		at := p.TopicPartition()
		setting := s.risk(g.Group, &p, sizes[at])
		if p.Lag <= 0 || p.Deleted() > 0 || setting == "" {
			continue
		}
		used := map[string]int64{"retention.ms": recordAge(&p).Milliseconds(), "retention.bytes": sizes[at]}
		needed[setting] = max(needed[setting], used[setting])
		unread += p.Lag
		line := fmt.Sprintf("%s is %s behind in %s", g.Group, records(p.Lag), at)
		if p.Exact {
			line += ", the first of them " + humanize.Duration(recordAge(&p)) + " old"
		}
		f.Partitions, f.Evidence = append(f.Partitions, at), append(f.Evidence, line)
	}
	if unread == 0 {
		return nil
	}
	when := "soon"
	if left := s.setting(topic, "retention.ms") - needed["retention.ms"]; needed["retention.ms"] > 0 && left >= minuteMs {
		when = "in " + humanize.Millis(left)
	}
	if g.State == "Empty" {
		f.Evidence = slices.Insert(f.Evidence, 0, "the group has no members")
	}
	f.Summary = fmt.Sprintf("group %s has %s of %s unread, which retention may start to delete %s", g.Group, records(unread), topic, when)
	f.Advice = "start or speed up the consumers, or delete the group if it is no longer used; to gain time, extend the " +
		"retention if the disks allow it"
	for _, name := range slices.Sorted(maps.Keys(needed)) {
		// One record with a very old timestamp must not suggest keeping everything for years.
		set := max(s.setting(topic, name), 1)
		now := max(set, min(needed[name], max(saturate.Add(set, set), 24*time.Hour.Milliseconds())))
		f.Evidence = slices.Insert(f.Evidence, 0, name+" is "+config.ReadableValue(name, s.Configs[topic][name]))
		f.Fix += " " + roundedSetting(name, saturate.Add(now, saturate.Add(now, now)))
	}
	return []Finding{f}
}

// offsetsAtRisk reports a stopped group whose offsets will expire while records wait. Afterwards, nothing shows those records.
func (s *Snapshot) offsetsAtRisk(g *groups.GroupLag, partitions []groups.PartitionLag) []Finding {
	const defaultMinutes = 7 * 24 * 60
	minutes := admin.ParseOr(s.brokerSetting(g.Coordinator, config.OffsetsRetentionMinutes.Name()), defaultMinutes)
	limit := saturate.Duration(minutes, time.Minute)
	f := Finding{Check: RetentionRisk, Severity: Warning, Fix: "stele group explain " + operand(g.Group)}
	for _, p := range partitions {
		if p.Lag > 0 && !s.keepsOffsets(g.Group, p.Topic) {
			f.Partitions = append(f.Partitions, p.TopicPartition())
		}
	}
	stoppedFor := s.StoppedFor[g.Group]
	if g.Share || f.Partitions == nil || stoppedFor <= s.warningAge(g.Group, limit) {
		return nil
	}
	f.Summary = fmt.Sprintf("group %s has %s of %s unread, and its committed offsets expire in %s", g.Group, records(g.Lag),
		listOf(f.Topics()), humanize.Duration(max(0, limit-stoppedFor)))
	f.Evidence = []string{fmt.Sprintf("it has committed nothing for %s, and offsets are kept for %s (offsets.retention.minutes)",
		humanize.Duration(stoppedFor), humanize.ExactDuration(limit))}
	f.Advice = "start the consumers, or delete the group if it is no longer used; without its offsets, the group skips or repeats records"
	return []Finding{f}
}

// expiredOffsets reports the groups that were at risk, and have then expired. Their incidents would otherwise end as if all
// were well.
func (s *Snapshot) expiredOffsets() (found []Finding) {
	for _, ofGroup := range humanize.GroupBy(s.Recent, func(e *events.Event) string { return e.Group }) {
		expiry := lastEvent(ofGroup, func(e *events.Event) bool { return e.Reason == events.OffsetExpired })
		if expiry == nil || slices.ContainsFunc(s.Groups, func(g groups.GroupLag) bool { return g.Group == expiry.Group }) {
			continue
		}
		f := Finding{
			Check: RecordsExpired, Severity: Critical, Groups: []string{expiry.Group}, Fix: "stele group explain " + operand(expiry.Group),
			Summary: fmt.Sprintf("group %s has lost its committed offsets, which expired while records were waiting", expiry.Group),
			Advice:  "start its consumers with auto.offset.reset=earliest: they read what retention has left, and repeat some records",
		}
		if incident := s.openIncident(func(i extension.Incident) bool { return overlap(i.Keys, f.Keys()) }); incident != nil {
			f.Evidence = []string{"the last report was: " + incident.Cause.Summary}
			found = append(found, f)
		}
	}
	return found
}

// unusedGroupNotes describes the unused groups whose unread records were deleted. Someone may still miss those records.
func (s *Snapshot) unusedGroupNotes() (notes []string) {
	for _, g := range s.Groups {
		if s.UnusedGroups[g.Group] && g.IsBelowLogStart() {
			notes = append(notes, fmt.Sprintf("group %s seems unused, and records were deleted that it had not read; see "+
				"`stele group explain %s`", g.Group, operand(g.Group)))
		}
	}
	return notes
}

// checkStreams reports streams groups whose members get no tasks.
func (s *Snapshot) checkStreams() []Finding {
	f := Finding{Check: StreamsNotReady, Severity: Warning}
	for _, g := range s.Groups {
		if g.State == groups.NotReady {
			f.Groups, f.Evidence = append(f.Groups, g.Group), append(f.Evidence, g.Group+" has members but no tasks")
		}
	}
	if len(f.Groups) == 0 {
		return nil
	}
	f.Summary = count(len(f.Groups), "streams group", "is", "are") + " not ready"
	f.Advice = "a topic of the topology is missing or has the wrong partition count; this command names it"
	f.Fix = "stele group explain -- " + humanize.ShellQuote(f.Groups[0])
	return []Finding{f}
}
