package group

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file says which partitions a group should read, for the measure of lag and for retention.

// Reading returns how the partitions that a consumer group should read differ from those with committed offsets.
//
// A group with members should read all partitions of the topics that its members subscribe to. A group without members should
// read all partitions of the topics in which it has offsets, unless its application no longer declares them. The result has
// at most limit partitions without a commit.
func (s *Shard) Reading(now time.Time, group string, limit int) (reading extension.GroupReading) {
	firstCommits := s.firstCommitsByTopic(group)
	subscribed := s.subscriptionsOf(group)
	application := s.image.Applications().OfGroup(group)
	counts := func(topic string) bool {
		switch {
		case application != nil && !application.CommitsIn(topic):
			return false
		case subscribed != nil:
			return subscribed[topic]
		}
		// A temporary group without members will never read again.
		return application == nil || (application.MayRead(topic) && !application.TemporaryGroups)
	}
	topics := slices.AppendSeq(slices.Collect(maps.Keys(firstCommits)), maps.Keys(subscribed))
	slices.Sort(topics)
	for _, topic := range slices.Compact(topics) {
		expectedSince, hasCommits := firstCommits[topic]
		if !counts(topic) {
			if hasCommits {
				reading.Ignored = append(reading.Ignored, topic)
			}
			continue
		}
		if !hasCommits && application != nil {
			expectedSince = application.SinceMs
		}
		for _, tp := range s.partitionsWithoutOffset(group, topic, limit-len(reading.Uncommitted)) {
			p := extension.UncommittedPartition{TopicPartition: tp}
			if expectedSince > 0 {
				p.ExpectedMs = max(1, now.UnixMilli()-expectedSince)
			}
			reading.Uncommitted = append(reading.Uncommitted, p)
		}
	}
	s.setReaders(group, reading.Uncommitted)
	return reading
}

// firstCommitsByTopic returns the oldest known commit of a group in each topic, in Unix ms.
func (s *Shard) firstCommitsByTopic(group string) map[string]int64 {
	firstCommits := map[string]int64{}
	if table := s.replicated.offsets[group]; table != nil {
		for tp, entry := range table.Newest() {
			if first, isKnown := firstCommits[tp.Topic]; !isKnown || entry.history.first.at < first {
				firstCommits[tp.Topic] = entry.history.first.at
			}
		}
	}
	return firstCommits
}

func (s *Shard) partitionsWithoutOffset(group, name string, limit int) (partitions []kafka.TopicPartition) {
	topic, exists := s.image.Topic(name)
	if !exists {
		return nil
	}
	for p := int32(0); int(p) < topic.NumPartitions() && len(partitions) < limit; p++ {
		tp := kafka.TopicPartition{Topic: name, Partition: p}
		// Some clients commit -1 for a partition in which they have read nothing.
		if entry, isStored := s.replicated.offset(group, tp); !isStored || entry.Offset < 0 {
			partitions = append(partitions, tp)
		}
	}
	return partitions
}

// subscriptionsOf returns the topics that the members of a group subscribe to. It returns nil if the group has no members,
// or if their subscriptions are unreadable.
func (s *Shard) subscriptionsOf(group string) map[string]bool {
	var topics []string
	classic, isClassic := s.replicated.groups.Get(group)
	switch consumers, streams := s.replicated.consumers[group], s.replicated.streams[group]; {
	case consumers.exists():
		topics = slices.Collect(maps.Keys(consumers.byTopic))
		for regex := range consumers.byRegex {
			if resolved, ok := consumers.regexes.Get(regex); ok {
				topics = append(topics, resolved.Topics...)
			}
		}
	case streams.hasMembers():
		topics = slices.Collect(maps.Keys(streams.readers))
	case isClassic && classic.ProtocolType == consumerProtocolType:
		// The stored record is that of the last completed rebalance, so the topics do not change while the members rejoin.
		for _, m := range classic.Members {
			ofMember, isReadable := subscribedTopics(m.Subscription)
			if !isReadable {
				return nil
			}
			topics = append(topics, ofMember...)
		}
	}
	if len(topics) == 0 {
		return nil
	}
	subscribed := map[string]bool{}
	for _, topic := range topics {
		subscribed[topic] = true
	}
	return subscribed
}

// setReaders sets the Reader of each partition that a member of a classic or consumer group owns.
func (s *Shard) setReaders(group string, partitions []extension.UncommittedPartition) {
	if len(partitions) == 0 {
		return
	}
	readers := map[kafka.TopicPartition]int64{}
	if classic, isClassic := s.replicated.groups.Get(group); isClassic && classic.ProtocolType == consumerProtocolType {
		for _, m := range classic.Members {
			assigned, _ := assignedPartitions(m.Assignment)
			for _, tp := range assigned {
				readers[tp] = readerID(m.ClientID, m.ClientHost)
			}
		}
	}
	if consumers := s.replicated.consumers[group]; consumers.exists() {
		for partition, id := range consumers.owners {
			topic, exists := s.image.TopicByID(partition.TopicID)
			if m, isMember := consumers.members.Get(id); exists && isMember {
				readers[kafka.TopicPartition{Topic: topic.Name, Partition: partition.Partition}] = readerID(m.ClientID, m.ClientHost)
			}
		}
	}
	for i := range partitions {
		partitions[i].Reader = readers[partitions[i].TopicPartition]
	}
}

// readerID takes the host as a group stores it, with Java's leading slash.
func readerID(clientID, host string) int64 {
	address, _ := netip.ParseAddr(strings.TrimPrefix(host, "/")) // an invalid address matches no fetch
	return extension.ReaderID(clientID, address)
}

// assignedPartitions reads an assignment of the consumer protocol. ok is false if the assignment is unreadable.
func assignedPartitions(assignment []byte) (partitions []kafka.TopicPartition, ok bool) {
	r := kbin.Reader{Src: assignment}
	r.Int16() // all versions begin with the same fields
	for topics := r.ArrayLen(); topics > 0 && r.Ok(); topics-- {
		topic := r.String()
		for count := r.ArrayLen(); count > 0 && r.Ok(); count-- {
			partitions = append(partitions, kafka.TopicPartition{Topic: topic, Partition: r.Int32()})
		}
	}
	return partitions, r.Ok()
}

// A Position is where a group is in one of the partitions that it should read.
type Position struct {
	Group string
	kafka.TopicPartition
	extension.LagPosition
}

// Positions returns the positions of as many whole groups as fit into limit, and the number of omitted positions.
func (s *Shard) Positions(now time.Time, limit int) (positions []Position, omitted int) {
	for _, id := range s.readingGroups() {
		// Once the result is full, the remaining groups cost only a pass over their committed offsets.
		ofGroup := s.positionsOf(now, id, min(limit-len(positions)-omitted, extension.MaxUncommitted))
		if len(positions)+len(ofGroup) > limit {
			omitted += len(ofGroup)
			continue
		}
		positions = append(positions, ofGroup...)
	}
	return positions, omitted
}

// ReaderPositions returns the positions for which retention waits (P21). A partition without a commit is absent.
func (s *Shard) ReaderPositions(now time.Time) (all []extension.GroupPositions) {
	for _, id := range s.readingGroups() {
		application := s.image.Applications().OfGroup(id)
		if application == nil {
			continue
		}
		byTopic := map[string]map[int32]int64{}
		for _, p := range s.positionsOf(now, id, extension.MaxUncommitted) {
			if byTopic[p.Topic] == nil {
				byTopic[p.Topic] = map[int32]int64{}
			}
			if p.Offset >= 0 {
				byTopic[p.Topic][p.Partition] = p.Offset
			}
		}
		for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
			if application.HoldsRecords(topic) {
				all = append(all, extension.GroupPositions{Group: id, Topic: topic, Offsets: byTopic[topic]})
			}
		}
	}
	return all
}

// readingGroups returns the groups that have offsets or may have members, sorted.
func (s *Shard) readingGroups() []string {
	ids := slices.Concat(sortedKeys(s.replicated.offsets), sortedKeys(s.replicated.groups.Newest()),
		sortedKeys(s.replicated.consumers), sortedKeys(s.replicated.streams))
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (s *Shard) positionsOf(now time.Time, group string, maxUncommitted int) (positions []Position) {
	reading := s.Reading(now, group, maxUncommitted)
	for _, p := range reading.Uncommitted {
		positions = append(positions, Position{group, p.TopicPartition, p.Position()})
	}
	if table := s.replicated.offsets[group]; table != nil {
		for tp, entry := range table.Newest() {
			if entry.Offset >= 0 && !slices.Contains(reading.Ignored, tp.Topic) {
				positions = append(positions, Position{group, tp, extension.LagPosition{Offset: entry.Offset}})
			}
		}
	}
	return positions
}
