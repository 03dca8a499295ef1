package group

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// alignRacks swaps partitions of the same topic between members to increase rack locality (KIP-392). Partition counts
// do not change: the priorities are balance, racks, stickiness, as in KIP-881.
//
// With copartitioned, topics with identical assignments stay identical, as joins under the range assignor require.
func alignRacks(
	members []assignee, target []ownedSet, copartitioned bool, racksOf func(kafka.TopicIDPartition) []string,
) {
	if !slices.ContainsFunc(members, func(m assignee) bool { return m.rack != "" }) {
		return
	}
	owners, kept := map[kafka.TopicIDPartition]int{}, map[kafka.TopicIDPartition]bool{}
	for i, set := range target {
		for p := range set {
			owners[p] = i
		}
		for p := range eachPartition(members[i].previous) {
			if _, still := set[p]; still && !copartitioned { // the range assignor is not sticky
				kept[p] = true
			}
		}
	}
	for _, topics := range bundles(owners, copartitioned) {
		x := rackExchange{members: members, target: target, topics: topics, byKey: map[string]*rackClass{}}
		for _, stays := range []bool{true, false} { // partitions that move anyway are pushed last and swapped first
			for _, partition := range topics[0].Partitions {
				if p := (kafka.TopicIDPartition{TopicID: topics[0].TopicID, Partition: partition}); kept[p] == stays {
					x.put(holding{owners[p], partition}, commonRacks(topics, partition, racksOf))
				}
			}
		}
		for x.improve() {
		}
	}
}

// bundles groups the topics whose equally numbered partitions must stay on one member.
func bundles(owners map[kafka.TopicIDPartition]int, copartitioned bool) map[string][]TopicPartitions {
	all := map[string][]TopicPartitions{}
	for _, t := range listOf(owners) {
		key := string(t.TopicID[:])
		if copartitioned {
			dealt := make([]int, len(t.Partitions))
			for i, partition := range t.Partitions {
				dealt[i] = owners[kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition}]
			}
			key = fmt.Sprint(dealt)
		}
		all[key] = append(all[key], t)
	}
	return all
}

// commonRacks returns the racks that hold a replica of the partition in every topic.
func commonRacks(topics []TopicPartitions, partition int32, racksOf func(kafka.TopicIDPartition) []string) []string {
	common := slices.Clone(racksOf(kafka.TopicIDPartition{TopicID: topics[0].TopicID, Partition: partition}))
	for _, t := range topics[1:] {
		racks := racksOf(kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition})
		common = slices.DeleteFunc(common, func(rack string) bool { return !slices.Contains(racks, rack) })
	}
	return common
}

// A rackExchange swaps partitions within one bundle. It compares the few rack classes instead of all partitions.
type rackExchange struct {
	members []assignee
	target  []ownedSet
	topics  []TopicPartitions
	classes []*rackClass
	byKey   map[string]*rackClass
}

// A rackClass groups the partitions that have the same replica racks and the same owner rack.
type rackClass struct {
	rack     string
	replicas []string
	held     []holding
}

type holding struct {
	member    int
	partition int32
}

func (c *rackClass) near(rack string) bool { return slices.Contains(c.replicas, rack) }

func (c *rackClass) take() holding {
	last := c.held[len(c.held)-1]
	c.held = c.held[:len(c.held)-1]
	return last
}

func (x *rackExchange) put(h holding, replicas []string) {
	rack := x.members[h.member].rack
	key := rack + "\x00" + strings.Join(replicas, "\x00")
	c := x.byKey[key]
	if c == nil {
		c = &rackClass{rack: rack, replicas: replicas}
		x.byKey[key], x.classes = c, append(x.classes, c)
	}
	c.held = append(c.held, h)
}

// improve performs the swaps that make one partition rack-local without making the other remote, and reports whether
// there were any.
func (x *rackExchange) improve() (improved bool) {
	for _, a := range x.classes {
		if a.near(a.rack) {
			continue
		}
		for _, b := range x.classes {
			for len(a.held) > 0 && len(b.held) > 0 && b.near(a.rack) && (a.near(b.rack) || !b.near(b.rack)) {
				one, other := a.take(), b.take()
				x.hand(one, other.member, a.replicas)
				x.hand(other, one.member, b.replicas)
				improved = true
			}
		}
	}
	return improved
}

func (x *rackExchange) hand(h holding, to int, replicas []string) {
	for _, t := range x.topics {
		p := kafka.TopicIDPartition{TopicID: t.TopicID, Partition: h.partition}
		delete(x.target[h.member], p)
		x.target[to][p] = struct{}{}
	}
	x.put(holding{to, h.partition}, replicas)
}
