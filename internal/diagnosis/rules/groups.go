package rules

import (
	"slices"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/javahash"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// GroupHistory indexes GroupEvents.
func (s *Snapshot) GroupHistory() *History {
	return NewHistory(s.GroupEvents, s.GroupsReadAt, s.Now.Add(-RecentTime))
}

// groupProblems returns the problems that doctor reports, by group.
func (s *Snapshot) groupProblems() map[string][]Finding {
	if len(s.ExaminedGroups) == 0 {
		return nil
	}
	byName := map[string]*groups.GroupLag{}
	for i, g := range s.Groups {
		byName[g.Group] = &s.Groups[i]
	}
	history := s.GroupHistory()
	history.Reads = func(group string, at kafka.TopicPartition) bool {
		return byName[group] != nil && slices.ContainsFunc(byName[group].Partitions, func(p groups.PartitionLag) bool {
			return p.TopicPartition() == at
		})
	}
	problems := map[string][]Finding{}
	for _, g := range s.ExaminedGroups {
		found := slices.Concat(history.stopped(g), history.unassigned(g), history.Diagnose(g))
		problems[g.Name] = slices.DeleteFunc(found, func(p Finding) bool {
			// What one of several groups has done is reported once, for the first of them.
			isRepeated := len(p.Rivals) > 0 && p.Rivals[0] < g.Name
			// checkRetention reports expired records, also for Apache Kafka and for groups that were not examined.
			return p.Doubtful || p.isRoutine || isRepeated || p.Check == RecordsExpired
		})
	}
	return problems
}

// checkGroups reports groups that rebalance all the time, are stuck or falling behind, or have skipped or repeated
// records. It also reports records that retention has deleted or will delete before a group has read them.
func (s *Snapshot) checkGroups() (found []Finding) {
	skipped := map[groupPartition]bool{}
	problems, offsetsPartitions := s.groupProblems(), s.PartitionCounts()[kafka.GroupTopic]
	for _, g := range s.ExaminedGroups {
		group := g.Name
		application := s.Declared.Applications.OfGroup(group)
		if application != nil && application.TemporaryGroups {
			continue
		}
		for _, f := range problems[group] {
			isGuess := slices.Contains(groupGuesses, f.Check)
			if isGuess && s.hasExpectation(group) {
				continue
			}
			if isGuess {
				f.Declaration = applications.ExpectationAdvice(s.Declared.Applications, group, g.topics())
			}
			f.coordinator, f.offsetsIn = &g.Coordinator, offsetsPartition(group, offsetsPartitions)
			for _, m := range g.Members {
				f.members = append(f.members, events.Client(m.ClientID, m.Host))
			}
			if f.Check != RecordsSkipped && f.Check != OffsetsReset {
				f.subject = group // the topics in which records wait change while the fault lasts
			}
			if f.Fix == "" {
				f.Fix = "stele group explain -- " + humanize.ShellQuote(group)
			}
			if f.Check == RecordsSkipped {
				for _, at := range f.Partitions {
					skipped[groupPartition{group, at}] = true
				}
				s.offerMissedRecords(&f, group)
			}
			found = append(found, f)
		}
	}
	return append(fewestOfEachCheck(found), s.checkRetention(skipped)...)
}

// offsetsPartition returns the partition that stores a group's offsets, given how many their topic has. It returns nil
// for 0, as when the caller may not see that topic.
func offsetsPartition(group string, partitions int32) *kafka.TopicPartition {
	if partitions == 0 {
		return nil
	}
	return new(partitionID(kafka.GroupTopic, javahash.Abs(group)%partitions))
}

// PartitionCounts returns the number of partitions of each topic.
func (s *Snapshot) PartitionCounts() map[string]int32 {
	counts := map[string]int32{}
	for _, p := range s.Partitions {
		counts[p.ID.Topic]++
	}
	return counts
}

type groupPartition struct {
	group string
	kafka.TopicPartition
}

// The following functions tell whether a finding about a group follows from another; see causations.

func sharesGroup(cause, effect *Finding) bool { return overlap(cause.Groups, effect.Groups) }

// hasCoordinator holds if the faulty broker is the one that receives the group's heartbeats and commits.
func hasCoordinator(cause, effect *Finding) bool {
	return effect.coordinator != nil && slices.Contains(cause.Nodes, *effect.coordinator)
}

// rejectsCommits holds if the group's coordinator cannot write its offsets and assignments.
func rejectsCommits(cause, effect *Finding) bool {
	if effect.offsetsIn != nil {
		return slices.Contains(cause.Partitions, *effect.offsetsIn)
	}
	return slices.ContainsFunc(cause.Partitions, func(p kafka.TopicPartition) bool { return p.Topic == kafka.GroupTopic })
}

// sendsConsumerBack holds if a consumer has reset in a partition with a damaged segment.
func sendsConsumerBack(cause, effect *Finding) bool {
	return effect.followsDamage && sharesPartition(cause, effect)
}

// holdsBackFetches holds if the fetches of a member are throttled, or fail in every partition in which the group lags.
func holdsBackFetches(cause, effect *Finding) bool {
	var failing []kafka.TopicPartition
	for _, y := range cause.symptoms {
		isMember := func(id string) bool { return slices.Contains(effect.members, events.Client(id, y.Host)) }
		if y.API != "Fetch" || !y.Ongoing || !slices.ContainsFunc(y.ClientIDs, isMember) {
			continue
		}
		if cause.Check == ClientsThrottled {
			return true
		}
		for _, partition := range y.Partitions {
			failing = append(failing, partitionID(y.Topic, partition))
		}
	}
	isUnaffected := func(at kafka.TopicPartition) bool { return !slices.Contains(failing, at) }
	return len(effect.Partitions) > 0 && !slices.ContainsFunc(effect.Partitions, isUnaffected)
}

// failsForGroup holds if requests of the group itself fail. A failing fetch names no group, and may be another's.
func failsForGroup(cause, effect *Finding) bool {
	return slices.ContainsFunc(cause.symptoms, func(y *Symptom) bool {
		return y.Group != "" && slices.Contains(effect.Groups, y.Group)
	})
}
