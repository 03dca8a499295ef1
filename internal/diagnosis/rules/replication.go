package rules

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file say why a running broker does not replicate, or does not compact.

// brokenLink is the time without a response after which a follower counts as unable to reach its leader.
const brokenLink = 5 * time.Second

// link returns the state of a follower's replication from a leader; it is zero if nothing is wrong.
func (s *Snapshot) link(follower, leader int32) (found extension.Link) {
	if b := s.broker(follower); b != nil && b.Status != nil {
		for _, link := range b.Status.Links {
			if link.Leader == leader {
				found = link
			}
		}
		// A broker that follows no partition of the other still pings it.
		found.OverdueMs = max(found.OverdueMs, b.Status.SilentBrokers[leader])
	}
	return found
}

// cannotReach reports whether a follower gets no response from a leader that responds to doctor.
func (s *Snapshot) cannotReach(follower, leader int32) bool {
	target := s.broker(leader)
	// A broker that is cut off from the controller may be following a leader of long ago.
	isCurrent := !s.failed(follower) && !isolated(s.broker(follower).Status)
	return isCurrent && target != nil && target.Failure == nil && !target.Fenced &&
		s.link(follower, leader).OverdueMs >= brokenLink.Milliseconds()
}

// followersWithoutResponse returns the brokers whose fetches one of the leaders does not answer.
func (s *Snapshot) followersWithoutResponse(leaders []int32) (followers []int32) {
	for _, b := range s.brokersWithStatus() {
		id := b.Broker.Broker
		isSilent := func(leader int32) bool { return s.link(id, leader).OverdueMs >= brokenLink.Milliseconds() }
		if slices.ContainsFunc(leaders, isSilent) {
			followers = append(followers, id)
		}
	}
	return followers
}

// checkLinks reports running brokers that cannot reach each other. One fault of the network usually breaks several links,
// so they share a finding.
func (s *Snapshot) checkLinks() []Finding {
	f := Finding{
		Check: LinkBroken, Severity: Critical,
		Advice: "check the firewall, the routes and the MTU between them, the advertised address of the inter-broker " +
			"listener, and its certificates and credentials",
	}
	var followers []int32
	var pairs []string
	for _, b := range s.brokersWithStatus() {
		for _, other := range s.Brokers {
			id := b.Broker.Broker
			if !s.cannotReach(id, other.Broker.Broker) {
				continue
			}
			link := s.link(id, other.Broker.Broker)
			link.Leader = other.Broker.Broker
			followers, f.leaders = distinct(followers, []int32{id}), distinct(f.leaders, []int32{link.Leader})
			pairs = append(pairs, fmt.Sprintf("broker %d cannot reach broker %d", id, link.Leader))
			line := fmt.Sprintf("broker %d has had no response from broker %d for %s", id, link.Leader, age(link.OverdueMs))
			if link.Error != "" {
				line += ": " + link.Error
			}
			f.Evidence = append(f.Evidence, line)
		}
	}
	if len(pairs) == 0 {
		return nil
	}
	f.Nodes, f.Summary = distinct(followers, f.leaders), listOf(pairs)
	if len(followers) == 1 || len(f.leaders) == 1 {
		f.Summary = fmt.Sprintf("%s cannot reach %s", admin.NameBrokers(followers), admin.NameBrokers(f.leaders))
	}
	f.Summary = "replication between running brokers is interrupted: " + f.Summary
	return []Finding{f}
}

// The topic settings that select the replicas to which the replication quotas apply (KIP-73).
const (
	leaderThrottledReplicas   = "leader.replication.throttled.replicas"
	followerThrottledReplicas = "follower.replication.throttled.replicas"
)

// throttle is a replication quota that applies to a replica.
type throttle struct {
	broker  int32
	setting string
	rate    int64 // bytes per second
}

// throttleOf returns the lowest quota that limits a follower of a partition. ok is false if none does.
func (s *Snapshot) throttleOf(p *PartitionState, follower int32) (lowest throttle, ok bool) {
	consider := func(broker int32, side, list string, rateOf func(*extension.NodeStatus) *int64) {
		b := s.broker(broker)
		if b == nil || b.Status == nil || rateOf(b.Status) == nil {
			return
		}
		listed := strings.Split(strings.ReplaceAll(s.Configs[p.ID.Topic][list], " ", ""), ",")
		applies := slices.Contains(listed, "*") || slices.Contains(listed, fmt.Sprintf("%d:%d", p.ID.Partition, broker))
		if rate := *rateOf(b.Status); applies && (!ok || rate < lowest.rate) {
			lowest, ok = throttle{broker, side + ".replication.throttled.rate", rate}, true
		}
	}
	consider(follower, "follower", followerThrottledReplicas, func(n *extension.NodeStatus) *int64 { return n.FollowerThrottle })
	consider(p.Leader, "leader", leaderThrottledReplicas, func(n *extension.NodeStatus) *int64 { return n.LeaderThrottle })
	return lowest, ok
}

// slowMove is the remaining time above which a throttled reassignment is reported.
const slowMove = 6 * time.Hour

// throttledReplicas returns, by throttle, the partitions with a replica that it keeps out of sync: moved for the new replicas
// of reassignments, and held for the others, which are on the brokers heldOn.
func (s *Snapshot) throttledReplicas() (held, moved map[throttle][]kafka.TopicPartition, heldOn []int32) {
	held, moved = map[throttle][]kafka.TopicPartition{}, map[throttle][]kafka.TopicPartition{}
	for i := range s.Partitions {
		p := &s.Partitions[i]
		for _, id := range p.Replicas {
			if p.Leader < 0 || slices.Contains(p.ISR, id) || s.failed(id) {
				continue
			}
			t, isThrottled := s.throttleOf(p, id)
			switch {
			case !isThrottled:
			case slices.Contains(p.Offline, id) || s.hasStalledDisk(id) || s.cannotReach(id, p.Leader):
				// It would not catch up without the throttle either.
			case slices.Contains(s.Adding[p.ID], id):
				moved[t] = append(moved[t], p.ID)
			default:
				held[t], heldOn = append(held[t], p.ID), distinct(heldOn, []int32{id})
			}
		}
	}
	return held, moved, heldOn
}

func (s *Snapshot) hasStalledDisk(id int32) bool {
	b := s.broker(id)
	return b.Status != nil && (stalledWriteMs(b.Status) > 0 || b.Demotion.Cause == extension.CauseDiskStalled)
}

// lastingWrites returns the bytes per second that were written to the partitions both lately and minutes ago, at least.
// Brokers measure whole topics, so a topic counts only on the leaders that lead no other partition of it.
func (s *Snapshot) lastingWrites(partitions []kafka.TopicPartition) (rate float64) {
	type source struct {
		leader int32
		topic  string
	}
	isListed, leadsOthers := map[kafka.TopicPartition]bool{}, map[source]bool{}
	for _, at := range partitions {
		isListed[at] = true
	}
	for _, p := range s.Partitions {
		from := source{p.Leader, p.ID.Topic}
		leadsOthers[from] = leadsOthers[from] || !isListed[p.ID]
	}
	for _, b := range s.Brokers {
		// Without earlier traffic to compare with, a burst that has just ended would look as if it lasted.
		if b.Status == nil || b.Status.Clients == nil || b.Status.Clients.FlowsMs < time.Minute.Milliseconds() {
			continue
		}
		for _, flow := range b.Status.Clients.Flows {
			if others, leads := leadsOthers[source{b.Broker.Broker, flow.Topic}]; leads && !others && !flow.Reads {
				rate += min(flow.Now, flow.Before)
			}
		}
	}
	return rate
}

// checkThrottles reports replication quotas that keep replicas out of sync. A quota is expected to slow the new replicas
// of a reassignment, so those count only if they would need hours, or if the producers write faster than it allows.
func (s *Snapshot) checkThrottles() []Finding {
	f := Finding{
		Check: ReplicationThrottled, Severity: Warning,
		Advice: "exempt these topics from the throttle, or raise it with `stele partition throttle RATE` if a " +
			"reassignment still needs it",
	}
	held, moved, heldOn := s.throttledReplicas()
	f.Nodes = heldOn
	var affected []kafka.TopicPartition
	for t, partitions := range held {
		affected = append(affected, partitions...)
		f.Evidence = append(f.Evidence, t.String())
	}
	f.Summary = fmt.Sprintf("a replication throttle keeps replicas on %s from catching up", admin.NameBrokers(f.Nodes))
	if len(held) == 0 {
		f.Summary = "a replication throttle keeps a reassignment from finishing"
	}
	for t, partitions := range moved {
		left, written := s.bytesToCopy(partitions), s.lastingWrites(partitions)
		line := fmt.Sprintf("%s, and %s are left to copy", t, humanize.Bytes(left))
		isOutpaced := written > float64(t.rate) && float64(left) > float64(t.rate)*time.Minute.Seconds()
		if isOutpaced {
			line += fmt.Sprintf("; producers have been adding at least %s, which is more than that", perSecond(written))
		}
		if isOutpaced || float64(left) > float64(t.rate)*slowMove.Seconds() {
			affected, f.Evidence = append(affected, partitions...), append(f.Evidence, line)
		}
	}
	if len(affected) == 0 {
		return nil
	}
	slices.Sort(f.Evidence)
	slices.SortFunc(affected, kafka.TopicPartition.Compare)
	f.Partitions = slices.Compact(affected)
	f.Evidence = append(f.Evidence, byTopic(f.Partitions)...)
	var topics []string
	for _, at := range f.Partitions {
		topics = append(topics, at.Topic)
	}
	// `stele partition throttle off` would also end the throttle of other topics' reassignments, and would leave a rate
	// that is set as the default of all brokers.
	f.repairEach(distinct(topics), func(topic string) string {
		return fmt.Sprintf("stele config set --topic=%s --delete %s --delete %s", humanize.ShellQuote(topic),
			leaderThrottledReplicas, followerThrottledReplicas)
	})
	return []Finding{f}
}

func (t throttle) String() string {
	return fmt.Sprintf("%s of broker %d is %s/s", t.setting, t.broker, humanize.Bytes(t.rate))
}

// bytesToCopy sums the differences between the largest and the smallest replica of each partition.
func (s *Snapshot) bytesToCopy(partitions []kafka.TopicPartition) (left int64) {
	sizes := map[kafka.TopicPartition][]int64{}
	for _, at := range partitions {
		sizes[at] = nil
	}
	for _, dirs := range s.Dirs {
		for _, dir := range dirs {
			for _, r := range dir.Replicas {
				if known, wanted := sizes[partitionID(r.Topic, r.Partition)]; wanted {
					sizes[partitionID(r.Topic, r.Partition)] = append(known, r.Size)
				}
			}
		}
	}
	for _, replicas := range sizes {
		if len(replicas) > 0 {
			left += slices.Max(replicas) - slices.Min(replicas)
		}
	}
	return left
}

// lagCause says why a running broker with a working log is not in the ISR of a partition.
func (s *Snapshot) lagCause(p *PartitionState, id int32) string {
	_, isThrottled := s.throttleOf(p, id)
	switch {
	case s.hasStalledDisk(id):
		return fmt.Sprintf("a disk of broker %d has stalled", id)
	case s.cannotReach(id, p.Leader):
		return fmt.Sprintf("broker %d cannot reach broker %d", id, p.Leader)
	case isThrottled:
		return fmt.Sprintf("replication to broker %d is throttled", id)
	case s.link(id, p.Leader).PartitionError != "":
		return fmt.Sprintf("fetches of broker %d from broker %d fail (%s)", id, p.Leader, s.link(id, p.Leader).PartitionError)
	}
	return fmt.Sprintf("broker %d has not caught up", id)
}

// checkCompaction reports logs that the cleaner has given up.
func (s *Snapshot) checkCompaction() []Finding {
	f := Finding{
		Check: CompactionStopped, Severity: Warning, Fix: "stele events --kind disk",
		Advice: "these logs grow until the damaged segment is repaired from another replica, or given up with " +
			"`stele partition salvage` (one replica) or `stele log salvage` (several)",
	}
	for _, b := range s.brokersWithStatus() {
		for _, u := range b.Status.Uncleanable {
			if u.NeededBytes > 0 {
				continue // see checkRoomToCompact
			}
			at := partitionID(u.Topic, u.Partition)
			f.concerns(b.Broker.Broker, at)
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s on broker %d, at offset %d: %s", at, b.Broker.Broker, u.Offset, u.Cause))
		}
	}
	slices.Sort(f.Evidence)
	f.Summary = "compaction has stopped in " + humanize.Plural(len(f.Partitions), "partition")
	return f.ifAnyNode()
}

// checkCleaners reports brokers that compact nothing, although they have replicas of compacted topics.
func (s *Snapshot) checkCleaners() []Finding {
	f := Finding{Check: CompactionStopped, Severity: Warning, Advice: "set log.cleaner.enable=true and log.cleaner.threads to at least 1, and restart them"}
	disabled := map[int32]bool{}
	for _, b := range s.Brokers {
		disabled[b.Broker.Broker] = b.Status != nil && b.Status.CleanerDisabled
	}
	var topics []string
	for _, t := range s.topics() {
		if !strings.Contains(s.Configs[t.name]["cleanup.policy"], "compact") {
			continue
		}
		var nodes []int32
		for _, p := range t.partitions {
			nodes = append(nodes, slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return !disabled[id] })...)
		}
		if len(nodes) > 0 {
			topics, f.Nodes = append(topics, t.name), distinct(f.Nodes, nodes)
		}
	}
	if topics == nil {
		return nil
	}
	f.Summary = fmt.Sprintf("the log cleaner is disabled on %s, so compacted topics grow without bound",
		admin.NameBrokers(f.Nodes))
	f.Evidence = []string{"compacted: " + listOf(topics)}
	return []Finding{f}
}
