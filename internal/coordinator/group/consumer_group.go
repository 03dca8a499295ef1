package group

import (
	"bytes"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// A consumerGroup is the replicated state of one KIP-848 group, and indexes derived from it. It exists while any of its
// records does.
//
// Invariants after each write: no partition has two owners, and member epoch <= target epoch <= group epoch.
type consumerGroup struct {
	id       string
	epoch    *shard.Table[struct{}, *ConsumerGroupValue]
	target   *shard.Table[struct{}, *ConsumerTargetValue]
	members  *shard.Table[string, *ConsumerMemberValue]
	targets  *shard.Table[string, *ConsumerTargetMemberValue]
	currents *shard.Table[string, *ConsumerCurrentValue]
	regexes  *shard.Table[string, *ConsumerRegexValue]
	oldHash  *shard.Table[struct{}, struct{}] // set while a ConsumerPartitionsRecord exists

	// Derived from the newest state.
	owners     map[kafka.TopicIDPartition]string // member id, including pending revocations
	instances  map[string]string                 // member id by instance id
	byTopic    map[string]int                    // subscriber count
	byRegex    map[string]int                    // subscriber count
	assignors  map[string]int                    // member count by preferred assignor
	classic    int                               // members using the classic protocol
	unfinished int                               // members that are revoking or waiting
}

// firstConsumerEpoch is the epoch of a group, and of its target, before the first one is written (KAFKA-20268).
const firstConsumerEpoch = 1

func newConsumerGroup(id string, h *shard.Account) *consumerGroup {
	g := &consumerGroup{
		id:      id,
		epoch:   shard.NewTable(shard.Watch[struct{}, *ConsumerGroupValue]{}),
		target:  shard.NewTable(shard.Watch[struct{}, *ConsumerTargetValue]{}),
		oldHash: shard.NewTable(shard.Watch[struct{}, struct{}]{}),
		owners:  map[kafka.TopicIDPartition]string{}, instances: map[string]string{}, byTopic: map[string]int{},
		byRegex: map[string]int{}, assignors: map[string]int{},
	}
	g.members = shard.NewTable(shard.Watch[string, *ConsumerMemberValue]{
		Changed: func(id string, was, is shard.Value[*ConsumerMemberValue]) {
			if was.OK {
				g.countMember(id, was.V, -1)
			}
			if is.OK {
				g.countMember(id, is.V, 1)
			}
		},
		Size: consumerMemberBytes, Held: h.Add,
	})
	g.currents = shard.NewTable(shard.Watch[string, *ConsumerCurrentValue]{
		Changed: func(id string, was, is shard.Value[*ConsumerCurrentValue]) {
			if was.OK {
				g.disown(id, was.V)
			}
			if is.OK {
				g.own(id, is.V)
			}
		},
		Size: currentBytes, Held: h.Add,
	})
	g.targets = shard.NewTable(shard.Watch[string, *ConsumerTargetMemberValue]{Size: targetBytes, Held: h.Add})
	g.regexes = shard.NewTable(shard.Watch[string, *ConsumerRegexValue]{Size: regexBytes, Held: h.Add})
	return g
}

func add[K comparable](counts map[K]int, key K, n int) {
	if counts[key] += n; counts[key] == 0 {
		delete(counts, key)
	}
}

func (g *consumerGroup) countMember(id string, v *ConsumerMemberValue, n int) {
	if v.InstanceID != nil {
		if n > 0 {
			g.instances[*v.InstanceID] = id
		} else if g.instances[*v.InstanceID] == id {
			delete(g.instances, *v.InstanceID)
		}
	}
	for _, topic := range v.Topics {
		add(g.byTopic, topic, n)
	}
	if regex := deref(v.Regex); regex != "" {
		add(g.byRegex, regex, n)
	}
	if assignor := deref(v.Assignor); assignor != "" {
		add(g.assignors, assignor, n)
	}
	if v.Classic != nil {
		g.classic += n
	}
}

func (g *consumerGroup) own(id string, v *ConsumerCurrentValue) {
	for _, list := range [][]TopicPartitions{v.Assigned, v.Revoking} {
		for p := range eachPartition(list) {
			g.owners[p] = id
		}
	}
	if v.State != memberStable {
		g.unfinished++
	}
}

func (g *consumerGroup) disown(id string, v *ConsumerCurrentValue) {
	for _, list := range [][]TopicPartitions{v.Assigned, v.Revoking} {
		for p := range eachPartition(list) {
			if g.owners[p] == id {
				delete(g.owners, p)
			}
		}
	}
	if v.State != memberStable {
		g.unfinished--
	}
}

// eachPartition iterates over the partitions in list.
func eachPartition(list []TopicPartitions) func(func(kafka.TopicIDPartition) bool) {
	return func(yield func(kafka.TopicIDPartition) bool) {
		for _, t := range list {
			for _, partition := range t.Partitions {
				if !yield(kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition}) {
					return
				}
			}
		}
	}
}

// vacant reports whether the group has no records in its newest or committed state.
func (g *consumerGroup) vacant() bool {
	return g.epoch.Vacant() && g.target.Vacant() && g.members.Vacant() && g.targets.Vacant() && g.currents.Vacant() &&
		g.regexes.Vacant() && g.oldHash.Vacant()
}

// exists reports whether the group is visible to requests. g may be nil.
func (g *consumerGroup) exists() bool {
	return g != nil && (len(g.epoch.Newest()) > 0 || len(g.members.Newest()) > 0)
}

// groupEpoch returns the group epoch and the metadata hash of its topics.
func (g *consumerGroup) groupEpoch() (epoch int32, hash int64) {
	if v, ok := g.epoch.Get(struct{}{}); ok {
		return v.Epoch, v.MetadataHash
	}
	return firstConsumerEpoch, 0
}

// targetEpoch returns the target assignment's epoch and its time in Unix ms.
func (g *consumerGroup) targetEpoch() (epoch int32, at int64) {
	if v, ok := g.target.Get(struct{}{}); ok {
		return v.Epoch, v.Timestamp
	}
	return firstConsumerEpoch, 0
}

// targetOf returns a member's target assignment.
func (g *consumerGroup) targetOf(member string) []TopicPartitions {
	if v, ok := g.targets.Get(member); ok {
		return v.Partitions
	}
	return nil
}

// currentOf returns a member's current assignment, which is initially empty with epoch 0.
func (g *consumerGroup) currentOf(member string) *ConsumerCurrentValue {
	if v, ok := g.currents.Get(member); ok {
		return v
	}
	return &ConsumerCurrentValue{}
}

// checkMember returns the member with the given ids, ErrUnknownMemberID, or ErrFencedInstanceID if the instance id
// belongs to another member.
func (g *consumerGroup) checkMember(id string, instanceID *string) (*ConsumerMemberValue, error) {
	if instanceID != nil {
		switch owner, ok := g.instances[*instanceID]; {
		case !ok:
			return nil, ErrUnknownMemberID
		case owner != id:
			return nil, ErrFencedInstanceID
		}
	}
	if m, ok := g.members.Get(id); ok {
		return m, nil
	}
	return nil, ErrUnknownMemberID
}

// state returns the group's state name.
func (g *consumerGroup) state() string {
	epoch, _ := g.groupEpoch()
	target, _ := g.targetEpoch()
	switch {
	case len(g.members.Newest()) == 0:
		return Empty
	case epoch > target:
		return Assigning
	case g.unfinished > 0:
		return Reconciling
	}
	for id := range g.members.Newest() {
		if g.currentOf(id).Epoch != target {
			return Reconciling
		}
	}
	return Stable
}

// subscribes reports whether any member subscribes to topic, by name or regular expression.
func (g *consumerGroup) subscribes(topic string) bool {
	if g.byTopic[topic] > 0 {
		return true
	}
	for regex := range g.byRegex {
		if v, ok := g.regexes.Get(regex); ok && slices.Contains(v.Topics, topic) {
			return true
		}
	}
	return false
}

// consumer returns the group with the given id, creating it if needed.
func (r *replicated) consumer(id string) *consumerGroup {
	g := r.consumers[id]
	if g == nil {
		g = newConsumerGroup(id, r.held)
		r.consumers[id] = g
		r.held.Add(g.bytes())
	}
	return g
}

// replayConsumer applies a consumer group record. A tombstone for a missing key is normal after compaction.
func (r *replicated) replayConsumer(offset int64, rec Record) {
	switch rec := rec.(type) {
	case *ConsumerGroupRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.epoch, struct{}{}, rec.Value, rec.Value != nil)
	case *ConsumerPartitionsRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.oldHash, struct{}{}, struct{}{}, rec.Present)
	case *ConsumerMemberRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.members, rec.Member, rec.Value, rec.Value != nil)
	case *ConsumerTargetRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.target, struct{}{}, rec.Value, rec.Value != nil)
	case *ConsumerTargetMemberRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.targets, rec.Member, rec.Value, rec.Value != nil)
	case *ConsumerCurrentRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.currents, rec.Member, rec.Value, rec.Value != nil)
	case *ConsumerRegexRecord:
		g := r.consumer(rec.Group)
		setOrRemove(r, offset, g, g.regexes, rec.Regex, rec.Value, rec.Value != nil)
	}
}

func setOrRemove[K comparable, V any](
	r *replicated, offset int64, g *consumerGroup, t *shard.Table[K, V], key K, value V, set bool,
) {
	if set {
		t.Set(key, value)
	} else {
		t.Remove(key)
	}
	r.journal.Note(offset, t, func() {
		if g.vacant() && r.consumers[g.id] == g {
			delete(r.consumers, g.id)
			r.held.Add(-g.bytes())
		}
	})
}

func consumerMemberBytes(id string, v *ConsumerMemberValue) int64 {
	n := int64(memberSize + 2*len(id) + len(v.ClientID) + len(v.ClientHost) + len(deref(v.Regex)) +
		len(deref(v.InstanceID)) + len(deref(v.RackID)) + len(deref(v.Assignor)))
	for _, topic := range v.Topics {
		n += int64(len(topic) + 16)
	}
	if v.Classic != nil {
		for _, p := range v.Classic.Protocols {
			n += int64(protocolSize + len(p.Name) + len(p.Metadata))
		}
	}
	return n
}

func targetBytes(id string, v *ConsumerTargetMemberValue) int64 {
	return int64(len(id)) + assignedBytes(v.Partitions)
}

func currentBytes(id string, v *ConsumerCurrentValue) int64 {
	return int64(len(id)) + 2*(assignedBytes(v.Assigned)+assignedBytes(v.Revoking))
}

func regexBytes(regex string, v *ConsumerRegexValue) int64 {
	n := int64(len(regex) + protocolSize)
	for _, topic := range v.Topics {
		n += int64(len(topic) + 16)
	}
	return n
}

func assignedBytes(list []TopicPartitions) int64 {
	n := int64(0)
	for _, t := range list {
		n += int64(64 + 8*len(t.Partitions))
	}
	return n
}

// An ownership maps partitions to the member epoch in which they were assigned.
type ownership map[kafka.TopicIDPartition]int32

// ownershipOf converts a stored assignment. Partitions without a stored epoch get the given one.
func ownershipOf(list []TopicPartitions, epoch int32) ownership {
	o := ownership{}
	for _, t := range list {
		for i, partition := range t.Partitions {
			at := max(epoch, 0)
			if t.Epochs != nil {
				at = t.Epochs[i]
			}
			o[kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition}] = at
		}
	}
	return o
}

// list returns the ownership in its sorted record form.
func (o ownership) list() []TopicPartitions {
	list := listOf(o)
	for i := range list {
		t := &list[i]
		t.Epochs = make([]int32, len(t.Partitions))
		for k, partition := range t.Partitions {
			t.Epochs[k] = o[kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition}]
		}
	}
	return list
}

// listOf sorts a set of partitions and groups them by topic.
func listOf[V any](set map[kafka.TopicIDPartition]V) []TopicPartitions {
	all := make([]kafka.TopicIDPartition, 0, len(set))
	for p := range set {
		all = append(all, p)
	}
	slices.SortFunc(all, comparePartitions)
	var list []TopicPartitions
	for _, p := range all {
		if n := len(list); n == 0 || list[n-1].TopicID != p.TopicID {
			list = append(list, TopicPartitions{TopicID: p.TopicID})
		}
		last := &list[len(list)-1]
		last.Partitions = append(last.Partitions, p.Partition)
	}
	return list
}

func comparePartitions(a, b kafka.TopicIDPartition) int {
	if c := bytes.Compare(a.TopicID[:], b.TopicID[:]); c != 0 {
		return c
	}
	return int(a.Partition) - int(b.Partition)
}

func samePartitions(a, b []TopicPartitions) bool {
	return slices.EqualFunc(a, b, func(a, b TopicPartitions) bool {
		return a.TopicID == b.TopicID && slices.Equal(a.Partitions, b.Partitions) && slices.Equal(a.Epochs, b.Epochs)
	})
}

// sortedNames sorts a subscription and drops repeats.
func sortedNames(names []string) []string {
	sorted := slices.Clone(names)
	slices.SortFunc(sorted, strings.Compare)
	return slices.Compact(sorted)
}
