package group

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/kafka"
)

// alignRacks lets members exchange partitions of the same topic wherever more of them then have a replica in their
// member's rack, so that they can be read there (KIP-392). How many partitions of a topic a member has does not change:
// balance comes first, then racks, then stickiness, as in the clients' assignors (KIP-881).
//
// With copartitioned, topics that were dealt out alike stay so: joins rely on it under the range assignor.
func alignRacks(members []assignee, target []ownedSet, copartitioned bool, racksOf func(kafka.TopicIDPartition) []string) {
	if !slices.ContainsFunc(members, func(m assignee) bool { return m.rack != "" }) {
		return
	}
	owners, kept := map[kafka.TopicIDPartition]int{}, map[kafka.TopicIDPartition]bool{}
	for i, set := range target {
		for p := range set {
			owners[p] = i
		}
		for p := range eachPartition(members[i].had) {
			if _, still := set[p]; still && !copartitioned { // range depends on nothing that was
				kept[p] = true
			}
		}
	}
	for _, topics := range bundles(owners, copartitioned) {
		x := rackExchange{members: members, target: target, topics: topics, byKey: map[string]*rackClass{}}
		for _, stays := range []bool{true, false} { // what moves anyway comes last, and so is exchanged first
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

// bundles are the topics whose partitions of one number are to stay together.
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

// commonRacks are the racks in which each of the topics has a replica of the partition.
func commonRacks(topics []TopicPartitions, partition int32, racksOf func(kafka.TopicIDPartition) []string) []string {
	common := slices.Clone(racksOf(kafka.TopicIDPartition{TopicID: topics[0].TopicID, Partition: partition}))
	for _, t := range topics[1:] {
		racks := racksOf(kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition})
		common = slices.DeleteFunc(common, func(rack string) bool { return !slices.Contains(racks, rack) })
	}
	return common
}

// A rackExchange is the work on one bundle of topics. It compares classes, of which there are few, not partitions.
type rackExchange struct {
	members []assignee
	target  []ownedSet
	topics  []TopicPartitions
	classes []*rackClass
	byKey   map[string]*rackClass
}

// A rackClass is the partitions that have replicas in the same racks, and members in one rack.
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

// improve makes the exchanges by which one member gains a partition in its rack and the other loses none, and says whether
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
