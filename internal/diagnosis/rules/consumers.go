package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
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
			Summary: fmt.Sprintf("a hanging transaction blocks read_committed consumers of %s at offset %d", at,
				t.StartOffset),
			Evidence: []string{fmt.Sprintf("producer %d last wrote %s ago, and no coordinator tracks its transaction",
				t.ProducerID, humanize.Duration(saturate.Millis(t.AgeMs)))},
			Advice: "abort it", Fix: fmt.Sprintf("stele txn abort %s %s %d", flags, operand(t.Topic), t.Partition),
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

// risk returns the setting that will soon delete unconsumed records of a partition, or "". size is that of its log.
func (s *Snapshot) risk(p *groups.PartitionLag, size int64) string {
	if age, ok := s.RiskAge(p.Topic); ok {
		nextIsOld := p.LagTime != nil && time.Duration(*p.LagTime) > age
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
	next := p.HighWatermark - p.Lag
	return next+1 < spared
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

// topicRisk collects the groups that are about to lose records of one topic.
type topicRisk struct {
	Finding
	needed map[string]int64 // the current use of each setting that is about to be exceeded
}

// checkRetention reports unconsumed records that were deleted, in one finding, and those at risk, in one per topic.
// The start offsets of a share group count as its committed offsets.
// skipped has the partitions whose deleted records another finding reports.
func (s *Snapshot) checkRetention(skipped map[groupPartition]bool) (found []Finding) {
	sizes, risks := s.logSizes(), map[string]*topicRisk{}
	willRead := s.expectedReaders()
	expired := Finding{Check: RecordsExpired, Severity: Warning}
	for _, g := range s.Groups {
		for i := range g.Partitions {
			p := &g.Partitions[i]
			at := partitionID(p.Topic, p.Partition)
			if !willRead(g.Group, at) {
				continue
			}
			if p.CommittedOffset < p.LogStart && skipped[groupPartition{g.Group, at}] {
				continue // the consumer has reset, and has had nothing to commit since
			}
			// A client that has read everything may have committed the offset of the last transaction marker.
			if p.CommittedOffset < p.LogStart && (p.CommittedOffset+1 < p.LogStart || p.LogStart < p.HighWatermark) {
				expired.add(g.Group, at, func() string {
					return fmt.Sprintf("%s (%s) has committed %d in %s, which starts at %d", g.Group, g.State,
						p.CommittedOffset, at, p.LogStart)
				})
				continue
			}
			if p.Lag <= 0 {
				continue
			}
			if setting := s.risk(p, sizes[at]); setting != "" {
				if risks[p.Topic] == nil {
					risks[p.Topic] = &topicRisk{needed: map[string]int64{}}
				}
				risks[p.Topic].record(&g, p, setting, sizes[at])
			}
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(risks)) {
		r := risks[topic]
		r.Check, r.Severity, r.Fix = RetentionRisk, Warning, "stele config set --topic="+humanize.ShellQuote(topic)
		r.Summary = humanize.Plural(len(r.Groups), "group") + " may soon lose unconsumed records of " + topic +
			" to retention"
		r.Advice = "start or speed up the consumers, or delete groups that are no longer used; to gain time, extend " +
			"the retention if the disks allow it"
		for _, name := range slices.Sorted(maps.Keys(r.needed)) {
			// One record with a very old timestamp must not suggest keeping everything for years.
			set := max(s.setting(topic, name), 1)
			now := max(set, min(r.needed[name], max(saturate.Add(set, set), 24*time.Hour.Milliseconds())))
			r.Evidence = slices.Insert(r.Evidence, 0, name+" is "+s.Configs[topic][name])
			r.Fix += fmt.Sprintf(" %s=%d", name, saturate.Add(now, saturate.Add(now, now)))
		}
		found = append(found, r.Finding)
	}
	if found = fewest(found); expired.Groups != nil {
		expired.Summary = count(len(expired.Groups), "group", "has", "have") +
			" committed offsets below the log start: records were deleted before they were committed"
		expired.Advice = "consumers will apply auto.offset.reset, and share groups continue at the log start; reset " +
			"the offsets yourself, or delete groups that are no longer used; this command shows the cause"
		expired.Fix = "stele group explain " + operand(expired.Groups[0])
		found = append(found, expired)
	}
	return found
}

func (r *topicRisk) record(g *groups.GroupLag, p *groups.PartitionLag, setting string, size int64) {
	at, used, age := partitionID(p.Topic, p.Partition), size, time.Duration(0)
	if p.LagTime != nil {
		age = time.Duration(*p.LagTime)
	}
	if setting == "retention.ms" {
		used = age.Milliseconds()
	}
	r.needed[setting] = max(r.needed[setting], used)
	r.add(g.Group, at, func() string {
		line := fmt.Sprintf("%s (%s) is %s behind in %s", g.Group, g.State, humanize.Plural(int(p.Lag), "record"), at)
		if p.Exact {
			line += ", the first of them " + humanize.Duration(age) + " old"
		}
		return line
	})
}

// add adds a group's partition to a finding, with one line of evidence per group. Calls must be ordered by group.
func (f *Finding) add(group string, at kafka.TopicPartition, evidence func() string) {
	if n := len(f.Groups); n == 0 || f.Groups[n-1] != group {
		f.Groups, f.Evidence = append(f.Groups, group), append(f.Evidence, evidence())
	}
	if len(f.Partitions) < maxListed && !slices.Contains(f.Partitions, at) {
		f.Partitions = append(f.Partitions, at)
	}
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
