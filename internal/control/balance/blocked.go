package balance

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The obstacles of blocked moves.
const (
	obstacleNoBroker = "Every broker that can take replicas has one already: add a broker, bring back one that is " +
		"down, demoted, cordoned or in maintenance (see `stele broker list`), or lower the replication factor."
	obstacleNoSpace = "No other broker has a log directory with enough free space: add a broker or disk space, " +
		"or lower the retention." + DiscardedAreFree
	obstacleNoEmptierDisk = "No broker that lacks these partitions has a log directory that would stay below 75% " +
		"full: add a broker or disk space, or lower the retention." + DiscardedAreFree
	obstacleNoSpaceInRack = "The brokers with enough free space are in racks that have a replica already: add a broker " +
		"or disk space in the other racks, or lower the retention." + DiscardedAreFree
	obstacleStopsWrites = "The topics have fewer replicas than min.insync.replicas, so a move would stop their writes " +
		"until it ends: add disk space, lower that setting, or move them with `stele partition reassign`."
	obstacleExcluded = "The topics have balancer.enable=false: remove that setting, or reassign them with " +
		"`stele partition reassign`."
)

// DiscardedAreFree ends each obstacle about space, so that nobody gives up a deleted topic in vain.
const DiscardedAreFree = " Discarded records, such as those of deleted topics, count as free space already."

// ObstacleNoLeader is the obstacle of moves whose partitions have no leader.
const ObstacleNoLeader = "The partitions have no leader to copy from: start a broker that has their records, " +
	"or delete the topics."

// maxNamedTopics bounds BlockedMoves.Topics.
const maxNamedTopics = 10

func (m *model) block(p *partition, reason extension.MoveReason, broker int32, obstacle string) {
	m.blocked = AddBlocked(m.blocked, p.topic.Name, reason, broker, obstacle)
}

// AddBlocked counts one partition of a topic in the entry for that reason, broker and obstacle, and returns the list.
func AddBlocked(
	all []extension.BlockedMoves, topic string, reason extension.MoveReason, broker int32, obstacle string,
) []extension.BlockedMoves {
	at := slices.IndexFunc(all, func(b extension.BlockedMoves) bool {
		return b.Reason == reason && b.Broker == broker && b.Obstacle == obstacle
	})
	if at < 0 {
		at = len(all)
		all = append(all, extension.BlockedMoves{Reason: reason, Broker: broker, Obstacle: obstacle})
	}
	entry := &all[at]
	entry.Partitions++
	if len(entry.Topics) < maxNamedTopics && !slices.Contains(entry.Topics, topic) {
		entry.Topics = append(entry.Topics, topic)
	}
	return all
}

// CheckDrain returns nil if all replicas can leave the brokers, together with those of the brokers that are draining
// already. Otherwise the error says why not, and names the topics. c needs to have only the partitions of those brokers.
// Space is checked for the brokers whose directories it has.
func CheckDrain(c *Cluster, leaving ...int32) error {
	isLeaving := func(id int32) bool { return slices.Contains(leaving, id) }
	brokers := slices.DeleteFunc(slices.Clone(c.Brokers), func(b Broker) bool { return isLeaving(b.ID) })
	for _, id := range leaving {
		brokers = append(brokers, Broker{ID: id, State: Draining})
	}
	m := newModel(&Cluster{Brokers: brokers, Topics: c.Topics})
	for _, p := range m.partitions {
		if p.Reassigning {
			// The reassignment delays the drain. Whether that is possible depends on its target.
			ended := *p.Partition
			ended.Reassigning = false
			p.Partition = &ended
		}
	}
	// A partition that another drain cannot move is no reason to reject this one, unless these brokers have it too.
	m.partitions = slices.DeleteFunc(m.partitions, func(p *partition) bool { return !slices.ContainsFunc(p.Replicas, isLeaving) })
	m.evacuate()
	return DrainError(m.blocked, leaving)
}

// Unrestorable returns, for each available broker, the replicas for which the other brokers would lack the space if
// that broker alone were gone. It omits those that no amount of space would restore, as with three replicas on three
// brokers. It does not modify c.
func Unrestorable(c *Cluster) []extension.BlockedMoves {
	m := newModel(c)
	held := map[*broker][]*partition{}
	for _, p := range m.partitions {
		if len(p.replicas) == 1 {
			continue // no replica would be left to copy from
		}
		for _, r := range p.replicas {
			held[r.broker] = append(held[r.broker], p)
		}
	}
	for _, lost := range m.available {
		lost.State = Gone
		for _, p := range held[lost] {
			m.evacuateReplica(p, lost)
		}
		lost.State = Available
		for _, p := range held[lost] {
			p.revert()
		}
	}
	return slices.DeleteFunc(m.blocked, func(b extension.BlockedMoves) bool {
		return b.Obstacle != obstacleNoEmptierDisk && b.Obstacle != obstacleNoSpaceInRack
	})
}

// DrainError returns the error that says why the leaving brokers cannot be drained, or nil if none of the blocked moves is
// part of a drain. It states each obstacle once, after all of the partitions that it blocks.
func DrainError(blocked []extension.BlockedMoves, leaving []int32) error {
	var obstacles []string
	partitionsBy := map[string][]string{}
	for _, b := range blocked {
		if b.Reason != extension.MoveForDrain {
			continue
		}
		if partitionsBy[b.Obstacle] == nil {
			obstacles = append(obstacles, b.Obstacle)
		}
		partitionsBy[b.Obstacle] = append(partitionsBy[b.Obstacle], describePartitions(b))
	}
	if len(obstacles) == 0 {
		return nil
	}
	var problems []string
	for _, obstacle := range obstacles {
		problems = append(problems, partitionsBy[obstacle]...)
		problems = append(problems, obstacle)
	}
	who := "broker"
	if len(leaving) > 1 {
		who = "brokers"
	}
	return fmt.Errorf("%s %s cannot be drained: %s", who, humanize.IDs(leaving), strings.TrimSuffix(strings.Join(problems, " "), "."))
}

// Describe returns sentences that say which partitions are blocked, and by what.
func Describe(b extension.BlockedMoves) string { return describePartitions(b) + " " + b.Obstacle }

// describePartitions returns a sentence that says which partitions are blocked.
func describePartitions(b extension.BlockedMoves) string {
	topics := strings.Join(b.Topics, ", ")
	if len(b.Topics) == maxNamedTopics {
		topics += " and perhaps other topics"
	}
	what := "cannot get more replicas"
	if b.Broker != noBroker {
		what = fmt.Sprintf("cannot leave broker %d", b.Broker)
	} else if b.Reason != extension.MoveForReplication {
		what = "cannot move"
	}
	return fmt.Sprintf("%s of %s %s.", humanize.Plural(b.Partitions, "partition"), topics, what)
}
