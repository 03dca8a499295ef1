package group

import (
	"encoding/binary"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
)

// assignShares returns the assignment of each member of a share group. Every partition gets a member, and every member
// that subscribes to any of the topics gets a partition. Members keep their partitions as far as balance allows.
func assignShares(members []assignee, topics []TopicPartitions) [][]TopicPartitions {
	subscribers := map[[16]byte][]int{}
	for i, m := range members {
		for _, topic := range m.topics {
			subscribers[topic] = append(subscribers[topic], i)
		}
	}
	// Topics with the same subscribers are balanced together.
	pools := map[string]*sharePool{}
	for _, t := range topics {
		var key []byte
		for _, i := range subscribers[t.TopicID] {
			key = binary.BigEndian.AppendUint32(key, uint32(i))
		}
		if key == nil {
			continue
		}
		if pools[string(key)] == nil {
			pools[string(key)] = &sharePool{members: subscribers[t.TopicID]}
		}
		pool := pools[string(key)]
		pool.partitions = slices.AppendSeq(pool.partitions, eachPartition([]TopicPartitions{t}))
	}
	sets := make([]map[kafka.TopicIDPartition]bool, len(members))
	for i := range sets {
		sets[i] = map[kafka.TopicIDPartition]bool{}
	}
	for _, key := range sortedKeys(pools) {
		pools[key].assign(members, sets)
	}
	assigned := make([][]TopicPartitions, len(members))
	for i, set := range sets {
		assigned[i] = listOf(set)
	}
	return assigned
}

// A sharePool is a set of partitions and the indexes of the members that subscribe to all of them.
type sharePool struct {
	members    []int
	partitions []kafka.TopicIDPartition
}

// assign gives all partitions the same number of members, the lowest that leaves no member idle.
func (p *sharePool) assign(members []assignee, sets []map[kafka.TopicIDPartition]bool) {
	sharing := (len(p.members) + len(p.partitions) - 1) / len(p.partitions)
	total := sharing * len(p.partitions)
	quota, extra := total/len(p.members), total%len(p.members)
	open := make(map[kafka.TopicIDPartition]int, len(p.partitions))
	for _, partition := range p.partitions {
		open[partition] = sharing
	}
	counts := make([]int, len(members))
	give := func(m int, partition kafka.TopicIDPartition) {
		sets[m][partition] = true
		counts[m]++
		open[partition]--
	}
	for _, m := range p.members {
		for partition := range eachPartition(members[m].previous) {
			if open[partition] > 0 && (counts[m] < quota || (counts[m] == quota && extra > 0)) {
				if give(m, partition); counts[m] > quota {
					extra--
				}
			}
		}
	}
	for _, partition := range p.partitions {
		for open[partition] > 0 {
			best := -1
			for _, m := range p.members {
				if (best < 0 || counts[m] < counts[best] || (counts[m] == counts[best] && len(sets[m]) < len(sets[best]))) &&
					!sets[m][partition] {
					best = m
				}
			}
			give(best, partition)
		}
	}
}
