package balance

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// model is the cluster with the changes that were planned so far.
//
// Invariant: the counts and bytes of its brokers, directories and topics are those of the partitions' replicas. Leaders
// are counted only from countLeaders on, after which no replica moves.
type model struct {
	// brokers is sorted by ID, apart from those that Cluster.Brokers omits. available is the part that is Available.
	brokers, available []*broker
	topics             []*topic
	partitions         []*partition
	blocked            []extension.BlockedMoves
	// changes counts the changes, so that a pass can tell whether it has made any.
	changes int
	// refined is set once the planned copies were chosen anew by their sizes; see evenBytes.
	refined bool
}

// role is what a broker is to a partition.
type role int

const (
	asReplica role = iota
	asLeader       // the preferred leader
	roles
)

type broker struct {
	Broker
	directories []*directory
	count       [roles]int
	bytes       int64
}

type topic struct {
	*Topic
	partitions []*partition
	count      [roles]map[*broker]int
}

type partition struct {
	*Partition
	topic *topic
	// original is the cluster's state, and replicas the model's. They share their memory until the first change.
	original, replicas []replica
	reason             extension.MoveReason
}

type replica struct {
	broker *broker
	// directory is nil if it is not known.
	directory *directory
	// lagging is set for an existing replica outside the ISR. A planned one is in sync when its move has ended.
	lagging bool
}

func (r replica) directoryID() kafka.UUID {
	if r.directory == nil {
		return kafka.ZeroUUID
	}
	return r.directory.ID
}

func newModel(c *Cluster) *model {
	m := &model{}
	byID := map[int32]*broker{}
	add := func(input Broker) *broker {
		b := &broker{Broker: input}
		for _, d := range input.Directories {
			b.directories = append(b.directories, &directory{Directory: d})
		}
		byID[b.ID] = b
		m.brokers = append(m.brokers, b)
		if b.State == Available {
			m.available = append(m.available, b)
		}
		return b
	}
	for _, b := range slices.SortedFunc(slices.Values(c.Brokers), func(a, b Broker) int { return cmp.Compare(a.ID, b.ID) }) {
		add(b)
	}
	brokerOf := func(id int32) *broker {
		if b := byID[id]; b != nil {
			return b
		}
		return add(Broker{ID: id, State: Unavailable})
	}
	for i := range c.Topics {
		m.addTopic(&c.Topics[i], brokerOf)
	}
	return m
}

func (m *model) addTopic(input *Topic, brokerOf func(id int32) *broker) {
	t := &topic{Topic: input, count: [roles]map[*broker]int{{}, {}}}
	for i := range input.Partitions {
		p := &partition{Partition: &input.Partitions[i], topic: t}
		p.original = make([]replica, len(p.Replicas))
		for at, id := range p.Replicas {
			r := replica{broker: brokerOf(id), lagging: !slices.Contains(p.ISR, id)}
			if at < len(p.Directories) {
				r.directory = r.broker.directory(p.Directories[at])
			}
			p.original[at] = r
			p.count(r, +1)
		}
		p.replicas = p.original
		t.partitions = append(t.partitions, p)
	}
	m.topics = append(m.topics, t)
	m.partitions = append(m.partitions, t.partitions...)
}

// count adds (+1) or subtracts (-1) a replica of p in all sums except Directory.Used, which includes the cluster's
// replicas from the start.
func (p *partition) count(r replica, sign int) {
	r.broker.count[asReplica] += sign
	r.broker.bytes += int64(sign) * p.Size
	p.topic.count[asReplica][r.broker] += sign
	if r.directory != nil {
		r.directory.replicaBytes += int64(sign) * p.Size
	}
}

// account is like count, for a replica that the plan adds or removes.
func (p *partition) account(r replica, sign int) {
	p.count(r, sign)
	if r.directory != nil {
		r.directory.Used += int64(sign) * p.Size
	}
}

// indexOn returns the position of the replica on b, or -1.
func indexOn(replicas []replica, b *broker) int {
	return slices.IndexFunc(replicas, func(r replica) bool { return r.broker == b })
}

func (p *partition) isOn(b *broker) bool  { return indexOn(p.replicas, b) >= 0 }
func (p *partition) wasOn(b *broker) bool { return indexOn(p.original, b) >= 0 }

// replicaOn returns the replica on b, which must have one.
func (p *partition) replicaOn(b *broker) replica { return p.replicas[indexOn(p.replicas, b)] }

// has reports whether b has the role in the model.
func (p *partition) has(r role, b *broker) bool {
	if r == asLeader {
		return p.replicas[0].broker == b
	}
	return p.isOn(b)
}

// rackMates returns the number of replicas in b's rack, apart from those on b and on except, which may be nil.
func (p *partition) rackMates(b, except *broker) (n int) {
	if b.Rack == "" {
		return 0
	}
	for _, r := range p.replicas {
		if r.broker != b && r.broker != except && r.broker.Rack == b.Rack {
			n++
		}
	}
	return n
}

// free reports whether the plan may change a role of p although nothing forces it to.
func (p *partition) free(r role) bool {
	if p.Pinned || p.topic.Excluded || p.Reassigning || p.Leaderless {
		return false
	}
	if r == asReplica && p.copyStopsWrites() {
		return false
	}
	// A partition with a lagging replica has trouble enough, and its leader should not have to feed another.
	return !slices.ContainsFunc(p.replicas, func(r replica) bool { return r.lagging })
}

// copyStopsWrites reports whether p would reject writes with acks=all until a new replica has caught up. Brokers cap
// min.insync.replicas at the number of replicas, and a replica that is being added raises that cap.
func (p *partition) copyStopsWrites() bool { return p.topic.MinISR > len(p.original) }

// change prepares p for a change.
func (m *model) change(p *partition, reason extension.MoveReason) {
	m.changes++
	p.replicas = slices.Clone(p.replicas)
	if p.reason == "" || reason.Rank() < p.reason.Rank() {
		p.reason = reason
	}
}

// replace puts next in the place of the replica on from.
func (m *model) replace(p *partition, from *broker, next replica, reason extension.MoveReason) {
	m.change(p, reason)
	at := indexOn(p.replicas, from)
	p.account(p.replicas[at], -1)
	p.replicas[at] = next
	p.account(next, +1)
}

// revert undoes the changes of p's replicas.
func (p *partition) revert() {
	for _, r := range p.replicas {
		p.account(r, -1)
	}
	for _, r := range p.original {
		p.account(r, +1)
	}
	p.replicas, p.reason = p.original, ""
}

// prefer makes the replica on b the preferred leader.
func (m *model) prefer(p *partition, b *broker, reason extension.MoveReason) {
	m.change(p, reason)
	p.countLeader(-1)
	at := indexOn(p.replicas, b)
	p.replicas[0], p.replicas[at] = p.replicas[at], p.replicas[0]
	p.countLeader(+1)
	if slices.Equal(p.replicas[:1], p.original[:1]) && p.sameBrokers() {
		// The leader is the original one again. Another order of the followers is not worth a move.
		p.replicas = p.original
	}
}

func (p *partition) countLeader(sign int) {
	leader := p.replicas[0].broker
	leader.count[asLeader] += sign
	p.topic.count[asLeader][leader] += sign
}

func (m *model) countLeaders() {
	for _, p := range m.partitions {
		p.countLeader(+1)
	}
}

// sameBrokers reports whether the plan copies and removes no replica of p.
func (p *partition) sameBrokers() bool {
	isNew := func(r replica) bool { return !p.wasOn(r.broker) }
	return len(p.replicas) == len(p.original) && !slices.ContainsFunc(p.replicas, isNew)
}

// restoreOrder gives the replicas that stay their original positions. A replica that the model has removed and added
// again may be in the place of another, which would change the preferred leader for no reason.
func (m *model) restoreOrder() {
	for _, p := range m.partitions {
		if p.reason == "" {
			continue
		}
		added := slices.DeleteFunc(slices.Clone(p.replicas), func(r replica) bool { return p.wasOn(r.broker) })
		var ordered []replica
		for _, r := range p.original {
			if p.isOn(r.broker) {
				ordered = append(ordered, r)
			} else if len(added) > 0 {
				ordered = append(ordered, added[0])
				added = added[1:]
			}
		}
		p.replicas = append(ordered, added...)
		if p.sameBrokers() {
			p.reason = ""
		}
	}
}

// holdings lists the partitions for which each broker has a role, and that are free to change.
type holdings map[*broker][]*partition

func holdingsOf(partitions []*partition, r role) holdings {
	held := holdings{}
	for _, p := range partitions {
		if !p.free(r) {
			continue
		}
		for _, replica := range p.replicas {
			if p.has(r, replica.broker) {
				held[replica.broker] = append(held[replica.broker], p)
			}
		}
	}
	return held
}

// transfer moves p from one list to another.
func (h holdings) transfer(p *partition, from, to *broker) {
	list := h[from]
	last := len(list) - 1
	list[slices.Index(list, p)] = list[last]
	h[from] = list[:last]
	h[to] = append(h[to], p)
}

// spread returns the difference between the highest and the lowest value of the available brokers, and their mean.
func spread[N int | int64](m *model, value func(*broker) N) (difference, mean N) {
	if len(m.available) == 0 {
		return 0, 0
	}
	lowest := value(m.available[0])
	highest := lowest
	var sum N
	for _, b := range m.available {
		v := value(b)
		lowest, highest = min(lowest, v), max(highest, v)
		sum += v
	}
	return highest - lowest, sum / N(len(m.available))
}
