package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// minISR returns the effective min.insync.replicas (KIP-966), or 1 if it is unknown.
func (s *Snapshot) minISR(p *PartitionState) int {
	return int(max(1, min(s.setting(p.ID.Topic, "min.insync.replicas"), int64(len(p.Replicas)))))
}

// missing returns the replicas whose absence explains a partition's state. A replica that a reassignment is adding is
// expected to be behind.
func (s *Snapshot) missing(p *PartitionState) (ids []int32) {
	for _, id := range p.Replicas {
		if (p.Leader < 0 && (s.failed(id) || slices.Contains(p.Offline, id))) ||
			(p.Leader >= 0 && !slices.Contains(p.ISR, id) &&
				(s.Options.InSync || !slices.Contains(s.Adding[p.ID], id))) {
			ids = append(ids, id)
		}
	}
	return ids
}

// state returns the check that a partition fails, or "".
func (s *Snapshot) state(p *PartitionState) string {
	switch {
	case p.Leader < 0:
		return Leaderless
	case len(p.ISR) >= len(p.Replicas) || len(s.missing(p)) == 0:
		return ""
	case len(p.ISR) < s.minISR(p):
		return UnderMinISR
	case !slices.ContainsFunc(s.missing(p), func(id int32) bool { return !s.isExcused(id) }):
		return "" // only brokers in maintenance are missing
	}
	return UnderReplicated
}

// impact returns the severity of a broker's absence.
func (s *Snapshot) impact(broker int32) Severity {
	for i := range s.Partitions {
		p := &s.Partitions[i]
		if state := s.state(p); (state == Leaderless || state == UnderMinISR) && slices.Contains(s.missing(p), broker) {
			return Critical
		}
	}
	return Warning
}

// cause says why a broker's replica is missing.
func (s *Snapshot) cause(p *PartitionState, id int32) string {
	switch b := s.broker(id); {
	case b != nil && b.Fenced && s.rejection(id) != "":
		return fmt.Sprintf("the cluster rejects broker %d", id)
	case b != nil && b.Fenced && mayBeCutOff(b):
		return fmt.Sprintf("broker %d is down or unreachable", id)
	case b == nil || (b.Fenced && b.Failure != nil):
		return fmt.Sprintf("broker %d is down", id)
	case b.Fenced:
		return fmt.Sprintf("the cluster has stopped using broker %d", id)
	case s.failed(id):
		return fmt.Sprintf("broker %d does not respond", id)
	case slices.Contains(p.Offline, id):
		return fmt.Sprintf("the log on broker %d is missing, or it or its directory has failed", id)
	case slices.ContainsFunc(s.Dirs[id], isFull):
		return fmt.Sprintf("a disk of broker %d is full", id)
	}
	return s.lagCause(p, id)
}

func (s *Snapshot) checkPartitions() (found []Finding) {
	for _, kind := range []struct {
		check            string
		severity         Severity
		singular, plural string
		effect           string // %s stands for the topics
		advice           string
	}{
		{
			Leaderless, Critical, "has no leader", "have no leader", "so clients can neither read nor write that part of %s",
			"get those brokers working again; this command shows what each partition waits for, and the risk of forcing " +
				"another leader",
		},
		{
			UnderMinISR, Critical, "rejects writes with acks=all", "reject writes with acks=all", "which leaves too few copies of %s",
			"get those brokers working again; this command waits until they have caught up",
		},
		{
			UnderReplicated, Warning, "is missing a copy", "are missing a copy", "so a further failure could stop %s",
			"get those brokers working again, and stop no other node; this command waits until they have caught up",
		},
	} {
		f := Finding{Check: kind.check, Severity: kind.severity, Advice: kind.advice}
		causes, nodes, failed := map[string]bool{}, map[int32]bool{}, false
		for i := range s.Partitions {
			if p := &s.Partitions[i]; s.state(p) == kind.check {
				f.Partitions = append(f.Partitions, p.ID)
				for _, id := range s.missing(p) {
					causes[s.cause(p, id)], nodes[id] = true, true
					failed = failed || (slices.Contains(p.Offline, id) && !s.failed(id))
				}
			}
		}
		if f.Partitions == nil {
			continue
		}
		listed := slices.Sorted(maps.Keys(causes))
		if len(listed) == 0 {
			listed = []string{"no running replica is known to have all committed records"}
		} else if len(listed) > 4 {
			listed = append(listed[:3], fmt.Sprintf("%d more", len(listed)-3))
		}
		f.Summary = count(len(f.Partitions), "partition", kind.singular, kind.plural) + " because " +
			strings.Join(listed, " and ") + ", " + fmt.Sprintf(kind.effect, topicList(f.Topics()))
		f.Nodes, f.Evidence = slices.Sorted(maps.Keys(nodes)), byTopic(f.Partitions)
		if kind.check != UnderReplicated {
			f.Evidence = slices.Concat(s.missingMargin(kind.check), f.Evidence)
		}
		f.Fix = "stele doctor --in-sync --wait 30m"
		if kind.check == Leaderless {
			f.Fix = "stele topic describe --unavailable-partitions"
		}
		if kind.check == Leaderless && len(f.Partitions) > 1 {
			f.Advice += "; `stele partition elect --unclean --all --dry-run` sums up that risk for all of them"
		}
		if failed && kind.check == Leaderless {
			f.Advice += "; if the last copy is damaged, the broker's log says so and names `stele log salvage`"
		}
		if kind.check == Leaderless && len(s.salvageable(f.Partitions)) == len(f.Partitions) {
			f.adviseSalvage(f.Partitions) // no election can succeed
		}
		found = append(found, f)
	}
	return found
}

// missingMargin names the topics whose partitions fail a check because their settings let them survive the loss of no replica
// at all. That is the cause which an operator can remove for good.
func (s *Snapshot) missingMargin(check string) (lines []string) {
	topics := map[string][]string{}
	for i := range s.Partitions {
		p := &s.Partitions[i]
		why := ""
		switch {
		case s.state(p) != check:
		case len(p.Replicas) == 1:
			why = "a single replica, so no other broker can take over"
		case check == Leaderless && s.onlyRack(p) != "":
			why = "partitions whose replicas are all in the rack " + s.onlyRack(p)
		case check == UnderMinISR && s.minISR(p) == len(p.Replicas):
			why = fmt.Sprintf("min.insync.replicas=%d with %d replicas, so none of them may be missing",
				s.setting(p.ID.Topic, "min.insync.replicas"), len(p.Replicas))
		}
		if listed := topics[why]; why != "" && (len(listed) == 0 || listed[len(listed)-1] != p.ID.Topic) {
			topics[why] = append(listed, p.ID.Topic)
		}
	}
	for _, why := range slices.Sorted(maps.Keys(topics)) {
		verb := humanize.Agree(len(topics[why]), "has", "have")
		lines = append(lines, fmt.Sprintf("%s %s %s", listOf(topics[why]), verb, why))
	}
	return lines
}

// checkStop reports what stopping a node would make unavailable.
func (s *Snapshot) checkStop() (found []Finding) {
	node := *s.Options.CanStop
	unsafe := func(summary, advice string, evidence []string, partitions []kafka.TopicPartition) {
		found = append(found, Finding{
			Check: UnsafeToStop, Severity: Critical, Summary: summary, Advice: advice, Evidence: evidence,
			Nodes: []int32{node}, Partitions: partitions,
		})
	}
	if s.Quorum != nil {
		down, voters := s.votersDown(), s.Quorum.CurrentVoters
		votes := s.isVoter(node)
		if !votes && s.broker(node) == nil {
			unsafe(fmt.Sprintf("node %d is neither a broker nor a voter of this cluster", node),
				"check the node id with `stele cluster describe`", nil, nil)
		}
		if votes && !slices.Contains(down, node) && len(voters)-len(down)-1 <= len(voters)/2 {
			evidence := []string{s.quorumMargin()}
			for _, id := range down {
				evidence = append(evidence, fmt.Sprintf("the controller of node %d is down or behind", id))
			}
			unsafe(fmt.Sprintf("without node %d the quorum would have no majority", node),
				"do not stop it yet, or too few controllers remain to run the cluster: first start the other voters, or add "+
					"some with `stele quorum add`", evidence, nil)
		}
	}
	var last, needed []kafka.TopicPartition
	for i := range s.Partitions {
		p := &s.Partitions[i]
		if p.Leader < 0 || !slices.Contains(p.ISR, node) {
			continue
		}
		others := 0
		for _, id := range p.ISR {
			if id != node && s.canTakeOver(id) { // the ISR shrinks some time after a failure
				others++
			}
		}
		if others == 0 {
			last = append(last, p.ID)
		} else if others < s.minISR(p) {
			needed = append(needed, p.ID)
		}
	}
	const advice = "wait for the other replicas to catch up (--wait); if a topic has too few, add some with `stele " +
		"topic alter TOPIC --replication-factor N`"
	if last != nil {
		unsafe(fmt.Sprintf("without node %d, %s would have no leader", node, humanize.Plural(len(last), "partition")),
			advice, byTopic(last), last)
	}
	if needed != nil {
		unsafe(fmt.Sprintf("without node %d, %s would have too few copies to accept writes", node,
			humanize.Plural(len(needed), "partition")), advice, byTopic(needed), needed)
	}
	return found
}

// canTakeOver reports whether a broker in an ISR can still be elected and accept writes.
func (s *Snapshot) canTakeOver(id int32) bool {
	return !s.failed(id) && !isolated(s.broker(id).Status) &&
		!slices.ContainsFunc(s.Dirs[id], isFull)
}

func (s *Snapshot) checkInternalTopics() (found []Finding) {
	for _, t := range s.topics() {
		topic := t.name
		if _, isInternal := config.ReplicationSetting(topic); !isInternal {
			continue
		}
		if repair := config.ReplicationRepair(config.Defaults(), topic, t.factor(), len(s.Brokers)); repair != "" {
			found = append(found, Finding{
				Check: WeakInternalTopic, Severity: Warning, Advice: "raise its replication factor", Fix: repair,
				Summary: fmt.Sprintf("%s has only %s on %d brokers", topic, humanize.Plural(t.factor(), "replica"),
					len(s.Brokers)),
				Evidence: []string{map[string]string{
					kafka.GroupTopic:       "consumer groups stop while one of its partitions is unavailable",
					kafka.TransactionTopic: "transactions stop while one of its partitions is unavailable",
					kafka.ShareTopic:       "share groups stop while one of its partitions is unavailable",
					kafka.EventTopic:       "past events cannot be read while it is unavailable",
				}[topic]},
			})
		}
	}
	return found
}

// onlyRack returns the rack of a partition's replicas if they all have the same one, and the cluster has another. Otherwise it
// returns "".
func (s *Snapshot) onlyRack(p *PartitionState) string {
	var own, all []string
	for _, b := range s.Brokers {
		all = distinct(all, []string{b.Rack})
		if slices.Contains(p.Replicas, b.Broker.Broker) {
			own = distinct(own, []string{b.Rack})
		}
	}
	if len(own) != 1 || len(all) == 1 {
		return ""
	}
	return own[0]
}
