package group

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Names of the server-side assignors.
const (
	assignorUniform = "uniform"
	assignorRange   = "range"
)

// assignors maps names to implementations. Each assigns every subscribed partition to exactly one subscriber,
// deterministically.
var assignors = map[string]func([]assignee, map[[16]byte]int32) []ownedSet{
	assignorUniform: assignUniform,
	assignorRange:   assignRange,
}

// Assignors returns the names of the server-side assignors, the default first.
func Assignors() []string { return []string{assignorUniform, assignorRange} }

// An assignee is a member's input to an assignor.
type assignee struct {
	id         string
	instanceID *string
	rack       string     // empty if unknown
	topics     [][16]byte // existing subscribed topics, sorted
	previous   []TopicPartitions
}

// An ownedSet is the partitions of one member.
type ownedSet map[kafka.TopicIDPartition]struct{}

// assignRange gives each subscriber of a topic a contiguous range, with the remainder going to the first ones. Static
// members come first, by instance id, then the rest by member id. It ignores the previous assignment.
func assignRange(members []assignee, partitions map[[16]byte]int32) []ownedSet {
	order := make([]int, len(members))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int {
		ma, mb := &members[a], &members[b]
		switch {
		case ma.instanceID != nil && mb.instanceID != nil:
			return strings.Compare(*ma.instanceID, *mb.instanceID)
		case ma.instanceID != nil:
			return -1
		case mb.instanceID != nil:
			return 1
		}
		return strings.Compare(ma.id, mb.id)
	})
	subscribers := map[[16]byte][]int{}
	for _, i := range order {
		for _, topic := range members[i].topics {
			subscribers[topic] = append(subscribers[topic], i)
		}
	}
	target := emptySets(len(members))
	for topic, who := range subscribers {
		each, more := partitions[topic]/int32(len(who)), partitions[topic]%int32(len(who))
		next := int32(0)
		for k, i := range who {
			n := each
			if int32(k) < more {
				n++
			}
			for range n {
				target[i][kafka.TopicIDPartition{TopicID: topic, Partition: next}] = struct{}{}
				next++
			}
		}
	}
	return target
}

func emptySets(n int) []ownedSet {
	sets := make([]ownedSet, n)
	for i := range sets {
		sets[i] = ownedSet{}
	}
	return sets
}

// assignUniform balances partition counts as far as the subscriptions allow, and minimizes movement.
func assignUniform(members []assignee, partitions map[[16]byte]int32) []ownedSet {
	if len(members) == 0 {
		return nil
	}
	alike := !slices.ContainsFunc(members, func(m assignee) bool { return !slices.Equal(m.topics, members[0].topics) })
	if alike {
		return assignAlike(members, partitions)
	}
	return assignMixed(members, partitions)
}

// assignAlike handles identical subscriptions. Counts differ by at most one, and members keep their partitions up to
// their quota.
func assignAlike(members []assignee, partitions map[[16]byte]int32) []ownedSet {
	target := emptySets(len(members))
	left := ownedSet{}
	for _, topic := range members[0].topics {
		for p := range partitions[topic] {
			left[kafka.TopicIDPartition{TopicID: topic, Partition: p}] = struct{}{}
		}
	}
	order := byID(members)
	quota, more := len(left)/len(members), len(left)%len(members)
	most := make([]int, len(members)) // quota per member
	for _, i := range order {
		most[i] = quota
		for p := range eachPartition(members[i].previous) {
			if _, ok := left[p]; !ok {
				continue // deleted or unsubscribed
			}
			if len(target[i]) == most[i] {
				if most[i] > quota || more == 0 {
					break
				}
				most[i]++
				more--
			}
			target[i][p] = struct{}{}
			delete(left, p)
		}
	}
	for _, i := range order {
		if more > 0 && most[i] == quota {
			most[i]++
			more--
		}
	}
	next := 0
	for p := range eachPartition(listOf(left)) {
		for len(target[order[next]]) == most[order[next]] {
			next = (next + 1) % len(order)
		}
		target[order[next]][p] = struct{}{}
		next = (next + 1) % len(order)
	}
	return target
}

func byID(members []assignee) []int {
	order := make([]int, len(members))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return strings.Compare(members[a].id, members[b].id) })
	return order
}

// mixed holds the state of assignMixed.
type mixed struct {
	members     []assignee
	order       []int
	subscribers map[[16]byte][]int
	target      []ownedSet
	has         []map[[16]byte]int // how many partitions of a topic each member has
}

// assignMixed handles different subscriptions. Members keep their partitions, and unassigned ones go to the least
// loaded subscriber. Partitions then move, along chains of members if needed, while that reduces a difference of two or
// more.
func assignMixed(members []assignee, partitions map[[16]byte]int32) []ownedSet {
	m := &mixed{
		members: members, order: byID(members), subscribers: map[[16]byte][]int{}, target: emptySets(len(members)),
		has: make([]map[[16]byte]int, len(members)),
	}
	for _, i := range m.order {
		m.has[i] = map[[16]byte]int{}
		for _, topic := range members[i].topics {
			m.subscribers[topic] = append(m.subscribers[topic], i)
		}
	}
	left := map[kafka.TopicIDPartition]struct{}{}
	for topic := range m.subscribers {
		for p := range partitions[topic] {
			left[kafka.TopicIDPartition{TopicID: topic, Partition: p}] = struct{}{}
		}
	}
	for _, i := range m.order {
		for p := range eachPartition(members[i].previous) {
			_, ok := left[p]
			if _, subscribed := slices.BinarySearchFunc(members[i].topics, [16]byte(p.TopicID),
				func(a, b [16]byte) int { return bytes.Compare(a[:], b[:]) }); ok && subscribed {
				m.give(i, p)
				delete(left, p)
			}
		}
	}
	for p := range eachPartition(listOf(left)) {
		m.give(slices.MinFunc(m.subscribers[p.TopicID], func(a, b int) int {
			return cmp.Compare(len(m.target[a]), len(m.target[b]))
		}), p)
	}
	for m.level() {
	}
	return m.target
}

func (m *mixed) give(to int, p kafka.TopicIDPartition) {
	m.target[to][p] = struct{}{}
	m.has[to][p.TopicID]++
}

// move transfers from's highest partition of topic to another member.
func (m *mixed) move(from, to int, topic [16]byte) {
	last := kafka.TopicIDPartition{TopicID: topic, Partition: -1}
	for p := range m.target[from] {
		if p.TopicID == topic && p.Partition > last.Partition {
			last = p
		}
	}
	delete(m.target[from], last)
	m.has[from][topic]--
	m.give(to, last)
}

// level moves one partition away from the most loaded member that allows it, and reports whether it did.
func (m *mixed) level() bool {
	most := slices.Clone(m.order)
	slices.SortStableFunc(most, func(a, b int) int { return cmp.Compare(len(m.target[b]), len(m.target[a])) })
	least, stuck := len(m.target[most[len(most)-1]]), map[int]bool{}
	for _, from := range most {
		if len(m.target[from]) < least+2 {
			return false
		}
		if !stuck[from] && m.relieve(from, stuck) {
			return true
		}
	}
	return false
}

// A hop is one step of a chain: a partition of topic moves from member from.
type hop struct {
	from  int
	topic [16]byte
}

// relieve moves partitions along the shortest chain from start to a member with at least two fewer. If there is none,
// it marks all reached members as stuck, because searches from them would fail too.
func (m *mixed) relieve(start int, stuck map[int]bool) bool {
	reached := map[int]hop{start: {-1, [16]byte{}}}
	tried := map[[16]byte]bool{}
	queue := []int{start}
	for len(queue) > 0 {
		at := queue[0]
		queue = queue[1:]
		for _, topic := range m.members[at].topics {
			if m.has[at][topic] == 0 || tried[topic] {
				continue
			}
			tried[topic] = true
			for _, to := range m.subscribers[topic] {
				if _, ok := reached[to]; ok || stuck[to] {
					continue
				}
				reached[to] = hop{at, topic}
				if len(m.target[to]) <= len(m.target[start])-2 {
					for who := to; reached[who].from >= 0; who = reached[who].from {
						m.move(reached[who].from, who, reached[who].topic)
					}
					return true
				}
				queue = append(queue, to)
			}
		}
	}
	for who := range reached {
		stuck[who] = true
	}
	return false
}
