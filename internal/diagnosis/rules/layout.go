package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
)

// These rules find topics that work now, but whose layout will cause an outage or overload a broker. A topic with one
// replica, and one with three replicas and min.insync.replicas=1, are not findings: Kafka's defaults create them, and
// they keep the promise that their settings make. production.go reports the former as a risk.

const (
	// A broker has too many of a topic's leaders if it has leaderShare of at least minLeaders. A small topic is often
	// uneven by chance, and matters little.
	minLeaders  = 6
	leaderShare = 0.8
	// maxFixed is the number of topics that the command of a finding repairs. A longer one would be unreadable.
	maxFixed = 3
)

// topicLayout is a topic and its partitions.
type topicLayout struct {
	name       string
	partitions []PartitionState // at least one
}

// topics returns the topics, sorted by name.
func (s *Snapshot) topics() (topics []topicLayout) {
	for _, partitions := range humanize.GroupBy(s.Partitions, func(p PartitionState) string { return p.ID.Topic }) {
		topics = append(topics, topicLayout{partitions[0].ID.Topic, partitions})
	}
	return topics
}

// factor returns the lowest replication factor of the topic's partitions.
func (t topicLayout) factor() int {
	factor := len(t.partitions[0].Replicas)
	for _, p := range t.partitions {
		factor = min(factor, len(p.Replicas))
	}
	return factor
}

func (s *Snapshot) checkPlacement() []Finding {
	return slices.Concat(s.withBalancerAdvice(s.checkLayout()), s.checkStateMinISR(), s.checkSpareSpace())
}

// checkLayout applies the rules on the layout of topics. The cluster must have no outage.
func (s *Snapshot) checkLayout() []Finding {
	found := slices.Concat(s.checkInternalTopics(), s.checkSkew())
	if len(s.Adding) > 0 {
		return found // the layout is being changed, perhaps to repair it
	}
	topics := s.topics()
	if len(found) == 0 {
		// Otherwise a broker has too few replicas, which is why it has too few leaders.
		found = s.checkTopicLeaders(topics)
	}
	return slices.Concat(found, s.checkMinISR(topics), s.checkRacks(topics))
}

// repairEach sets the fix of f to the commands that repair the first of the topics, one after the other.
func (f *Finding) repairEach(topics []string, command func(topic string) string) {
	var commands []string
	for _, topic := range topics[:min(len(topics), maxFixed)] {
		commands = append(commands, command(topic))
	}
	f.Fix = strings.Join(commands, " && ")
	if len(topics) > maxFixed {
		f.Advice += fmt.Sprintf("; this command does so for the first %d topics", maxFixed)
	}
}

// reassignment returns the commands that plan a reassignment of a topic with the given flags, and execute it.
func reassignment(topic, flags string) string {
	file := humanize.ShellQuote("plan-" + topic + ".json")
	return fmt.Sprintf("stele partition reassign plan %s --save %s %s && stele partition reassign execute %[2]s", flags,
		file, operand(topic))
}

// subject returns a subject and its verb for some topics: the name of one, or the number of several.
func subject(topics []string, singular, plural string) string {
	if len(topics) == 1 {
		return "topic " + topics[0] + " " + singular
	}
	return count(len(topics), "topic", singular, plural)
}

// replication is the replication factor and min.insync.replicas of a topic.
type replication struct{ factor, minISR int }

// checkMinISR reports topics whose min.insync.replicas leaves no replica to spare, or cannot be met.
func (s *Snapshot) checkMinISR(topics []topicLayout) (found []Finding) {
	affected := map[replication][]topicLayout{}
	for _, t := range topics {
		r := replication{t.factor(), int(s.setting(t.name, "min.insync.replicas"))}
		// In a small cluster, an internal topic is created with fewer replicas than its default minimum assumes.
		// checkInternalTopics reports it once there are brokers for more.
		_, isInternal := config.ReplicationSetting(t.name)
		if isInternal && r.factor < 3 {
			continue
		}
		if r.minISR > 1 && r.minISR >= r.factor {
			affected[r] = append(affected[r], t)
		}
	}
	for _, r := range slices.SortedFunc(maps.Keys(affected), func(a, b replication) int {
		return cmp.Or(cmp.Compare(a.factor, b.factor), cmp.Compare(a.minISR, b.minISR))
	}) {
		found = append(found, s.minISRFinding(r, affected[r]))
	}
	return fewest(found)
}

func (s *Snapshot) minISRFinding(r replication, topics []topicLayout) Finding {
	f := Finding{Check: MinISRTooHigh, Severity: Warning}
	var names []string
	for _, t := range topics {
		names = append(names, t.name)
		for _, p := range t.partitions {
			f.Partitions = append(f.Partitions, p.ID)
		}
	}
	f.Summary = fmt.Sprintf("%s min.insync.replicas=%d and only %s: ", subject(names, "has", "have"), r.minISR,
		humanize.Plural(r.factor, "replica"))
	// The minimum that applies is at most the replication factor (KIP-966).
	if r.factor == 1 {
		f.Summary += "writes with acks=all are acknowledged with one copy"
	} else {
		f.Summary += "writes with acks=all fail whenever one of their brokers stops"
	}
	if len(names) > 1 {
		const inherited = "topics created without these settings take the brokers' default.replication.factor and " +
			"min.insync.replicas"
		f.Evidence = append([]string{inherited}, names...)
	}
	// With three replicas or more, a lower minimum still keeps two copies. With fewer it would give up the second copy
	// that the setting asks for, so more replicas are better if there are brokers for them.
	if r.factor < 3 && len(s.Brokers) > r.minISR {
		f.Advice = fmt.Sprintf("raise the replication factor to %d", r.minISR+1)
		f.repairEach(names, func(topic string) string {
			return reassignment(topic, fmt.Sprint("--replication-factor ", r.minISR+1))
		})
		return f
	}
	lower := max(r.factor-1, 1)
	f.Advice = fmt.Sprintf("add replicas, and brokers for them if needed, or lower min.insync.replicas to %d", lower)
	f.repairEach(names, func(topic string) string {
		return fmt.Sprintf("stele config set --topic=%s min.insync.replicas=%d", humanize.ShellQuote(topic), lower)
	})
	return f
}

// checkRacks reports replicated partitions that are in fewer racks than they could be. With two of three replicas in
// one rack, its failure stops the writes that need two.
func (s *Snapshot) checkRacks(topics []topicLayout) []Finding {
	rackOf, racks := map[int32]string{}, map[string]bool{}
	for _, b := range s.Brokers {
		if b.Rack != "" {
			rackOf[b.Broker.Broker], racks[b.Rack] = b.Rack, true
		}
	}
	if len(racks) < 2 {
		return nil
	}
	mostUsed := 0 // racks of a reported partition
	inTooFewRacks := func(p PartitionState) bool {
		var used []string
		for _, id := range p.Replicas {
			if !slices.Contains(used, rackOf[id]) {
				used = append(used, rackOf[id])
			}
		}
		if slices.Contains(used, "") || len(used) >= min(len(p.Replicas), len(racks)) {
			return false
		}
		mostUsed = max(mostUsed, len(used))
		return true
	}
	f := Finding{Check: SingleRack, Severity: Warning, Advice: "move a replica of each to another rack"}
	var names []string
	for _, t := range topics {
		before := len(f.Partitions)
		for _, p := range t.partitions {
			if inTooFewRacks(p) {
				f.Partitions = append(f.Partitions, p.ID)
			}
		}
		if len(f.Partitions) > before {
			names = append(names, t.name)
		}
	}
	if names == nil {
		return nil
	}
	howMany := "all"
	if mostUsed > 1 {
		howMany = "several"
	}
	f.Summary = fmt.Sprintf("%s %s replicas in one rack, although the cluster has %d racks",
		count(len(f.Partitions), "partition", "has", "have"), howMany, len(racks))
	f.Evidence = byTopic(f.Partitions)
	f.repairEach(names, func(topic string) string { return reassignment(topic, "--balance") })
	return []Finding{f}
}

// checkTopicLeaders reports topics whose traffic goes to one broker, however even the cluster is as a whole.
func (s *Snapshot) checkTopicLeaders(topics []topicLayout) []Finding {
	if len(s.Brokers) < 2 {
		return nil
	}
	f := Finding{Check: TopicLeaderSkew, Severity: Warning, Advice: "spread the preferred leaders over the brokers"}
	var names []string
	for _, t := range topics {
		broker, led := t.mainLeader()
		if len(t.partitions) < minLeaders || float64(led) < leaderShare*float64(len(t.partitions)) {
			continue
		}
		names = append(names, t.name)
		f.Nodes = append(f.Nodes, broker)
		f.Evidence = append(f.Evidence,
			fmt.Sprintf("%s: broker %d leads %d of %d partitions", t.name, broker, led, len(t.partitions)))
	}
	if names == nil {
		return nil
	}
	slices.Sort(f.Nodes)
	f.Nodes = slices.Compact(f.Nodes)
	f.subject = strings.Join(names, " ") // accepting one topic must not hide another on the same broker
	f.Summary = subject(names, "has most of its leaders", "have most of their leaders") + " on one broker"
	f.repairEach(names, func(topic string) string { return reassignment(topic, "--balance") })
	return []Finding{f}
}

// mainLeader returns the broker that leads most partitions as their preferred leader, and their number. Other leaders
// do not count: a rolling restart gathers them on one broker, and the next preferred election spreads them again.
func (t topicLayout) mainLeader() (broker int32, led int) {
	counts := map[int32]int{}
	for _, p := range t.partitions {
		if len(p.Replicas) == 0 || p.Leader != p.Replicas[0] {
			continue
		}
		counts[p.Leader]++
		if counts[p.Leader] > led {
			broker, led = p.Leader, counts[p.Leader]
		}
	}
	return broker, led
}
