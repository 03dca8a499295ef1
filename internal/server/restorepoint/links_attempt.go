package restorepoint

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// linkMember is what the taker knows about one broker in an attempt for links.
type linkMember struct {
	id int32
	// failure says why the broker was not holding at the instant. Otherwise held has the partitions that it has reported.
	failure error
	held    map[kafka.TopicIDPartition]*extension.HeldPartition
}

// instant is what the brokers have reported about one instant.
type instant struct {
	// before is metadata from before the instant, and after has every change up to it.
	before, after *metadata.Image
	members       []*linkMember
}

// attempt tries once to take a point.
func (s *LinkService) attempt(ctx context.Context, needs []extension.PointNeed) (none extension.SourcePoint, err error) {
	at := &instant{before: s.o.Image()}
	for id, broker := range at.before.Brokers().All() {
		if !broker.Fenced {
			at.members = append(at.members, &linkMember{id: id})
		}
	}
	id, wait := rand.Text(), waitAfter(s.slowest)
	var preparing sync.WaitGroup
	for _, m := range at.members {
		preparing.Go(func() {
			s.send(ctx, m, extension.SourcePointStep{Attempt: id, Action: extension.PreparePoint, Needs: needs})
		})
	}
	preparing.Wait()
	hold := func(m *linkMember) {
		s.send(ctx, m, extension.SourcePointStep{Attempt: id, Action: extension.HoldPoint, WaitMs: wait.Milliseconds()})
	}
	release := func(m *linkMember, inTime bool) {
		m.note(s.send(ctx, m, extension.SourcePointStep{Attempt: id, Action: extension.ReleasePoint}), inTime)
	}
	s.slowest = holdTogether(at.members, wait, hold, func() {}, release)

	// As for a backup, only the controller can tell whether the brokers that have reported were still the leaders.
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	at.after, err = s.o.CurrentImage(ctx)
	if err != nil {
		return none, fmt.Errorf("the controller has not confirmed the leaders: %w", err)
	}
	return at.point()
}

// send performs a step on one broker. The result is zero if this step or an earlier step has failed there.
func (s *LinkService) send(ctx context.Context, m *linkMember, step extension.SourcePointStep) (part extension.SourcePointPart) {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()
	switch {
	case m.failure != nil:
	case m.id == s.o.BrokerID:
		part, m.failure = s.Step(ctx, step)
	default:
		part, m.failure = s.o.Send(ctx, m.id, step)
	}
	return part
}

// note takes over the response to extension.ReleasePoint.
func (m *linkMember) note(part extension.SourcePointPart, inTime bool) {
	if !inTime || !part.Held {
		m.failure = cmp.Or(m.failure, errors.New("it does not respond in time"))
		return
	}
	m.held = make(map[kafka.TopicIDPartition]*extension.HeldPartition, len(part.Partitions))
	for i, p := range part.Partitions {
		m.held[kafka.TopicIDPartition{TopicID: p.TopicID, Partition: p.Partition}] = &part.Partitions[i]
	}
}

// partitionsOf returns all partitions of a topic as they were at the instant, or why one of them is unknown.
func (at *instant) partitionsOf(topic *metadata.Topic) (all []*extension.HeldPartition, _ error) {
	for id, state := range topic.Partitions().All() {
		name := kafka.TopicPartition{Topic: topic.Name, Partition: id}
		i := slices.IndexFunc(at.members, func(m *linkMember) bool { return m.id == state.Leader })
		if i < 0 {
			return nil, fmt.Errorf("%s has no leader", name)
		}
		leader := at.members[i]
		if leader.failure != nil {
			return nil, fmt.Errorf("broker %d does not take part: %w", leader.id, leader.failure)
		}
		held := leader.held[kafka.TopicIDPartition{TopicID: topic.ID, Partition: id}]
		if held == nil || held.LeaderEpoch != state.LeaderEpoch {
			return nil, fmt.Errorf("broker %d is not ready as the leader of %s", leader.id, name)
		}
		all = append(all, held)
	}
	return all, nil
}

// point combines the reports. It can lack topics, but no coordinator, which may have decided a transaction in any topic.
func (at *instant) point() (point extension.SourcePoint, _ error) {
	coordinators, err := at.coordinators()
	if err != nil {
		return point, err
	}
	point.Groups = groupsAt(coordinators)
	for name, topic := range at.after.Topics().All() {
		if kafka.OwnedByCluster(name) {
			continue
		}
		described := extension.PointTopic{Topic: name, ID: topic.ID}
		partitions, err := at.partitionsOf(topic)
		if err = cmp.Or(at.checkOwnRecords(topic), err); err != nil {
			described.Lacking = err.Error()
		} else {
			described.Committing = slices.Sorted(slices.Values(coordinators.Committing[name]))
			for _, held := range partitions {
				described.Partitions = append(described.Partitions, held.PointPosition)
			}
		}
		point.Topics = append(point.Topics, described)
	}
	slices.SortFunc(point.Topics, func(a, b extension.PointTopic) int { return a.ID.Compare(b.ID) })
	if !coordinators.HasUndeclaredIDs {
		setTies(&point, at.after)
	}
	return point, nil
}

// checkOwnRecords returns an error if a topic was being filled from elsewhere. This cluster's coordinators then do not know
// its open transactions, and its partitions are each at another time.
func (at *instant) checkOwnRecords(topic *metadata.Topic) error {
	for _, img := range []*metadata.Image{at.before, at.after} {
		mirrored := img.MirroredTopic(topic.ID)
		switch {
		case mirrored.ReadOnly():
			return errors.New("the topic is a mirror")
		case mirrored != nil && !mirrored.Promotion.Complete():
			return errors.New("the topic is being promoted")
		case img.RestoreSource(topic.Name).Active():
			return errors.New("the topic is being restored")
		}
	}
	return nil
}

// coordinators returns the states of all partitions of the coordinators' topics together.
func (at *instant) coordinators() (extension.CoordinatorState, error) {
	all := extension.CoordinatorState{Committing: map[string][]int64{}}
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic} {
		topic, exists := at.after.Topic(name)
		if !exists {
			continue
		}
		partitions, err := at.partitionsOf(topic)
		if err != nil {
			return all, err
		}
		for _, held := range partitions {
			if held.Coordinator == nil {
				return all, fmt.Errorf("the coordinator of %s-%d is not ready", name, held.Partition)
			}
			all.Groups = append(all.Groups, held.Coordinator.Groups...)
			all.Pending = append(all.Pending, held.Coordinator.Pending...)
			all.HasUndeclaredIDs = all.HasUndeclaredIDs || held.Coordinator.HasUndeclaredIDs
			for topic, producers := range held.Coordinator.Committing {
				all.Committing[topic] = append(all.Committing[topic], producers...)
			}
		}
	}
	return all, nil
}

// groupsAt returns the groups as they are once the decided transactions have committed, with sorted offsets.
func groupsAt(coordinators extension.CoordinatorState) (groups []extension.GroupState) {
	type offsets = map[kafka.TopicIDPartition]extension.GroupOffset
	byKind := map[bool]map[string]offsets{false: {}, true: {}}
	set := func(isShare bool, group string, offset extension.GroupOffset) {
		if byKind[isShare][group] == nil {
			byKind[isShare][group] = offsets{}
		}
		byKind[isShare][group][kafka.TopicIDPartition{TopicID: offset.TopicID, Partition: offset.Partition}] = offset
	}
	for _, group := range coordinators.Groups {
		for _, offset := range group.Offsets {
			set(group.Share, group.Group, offset)
		}
	}
	for _, pending := range coordinators.Pending {
		if slices.Contains(coordinators.Committing[kafka.GroupTopic], pending.ProducerID) {
			set(false, pending.Group, pending.GroupOffset)
		}
	}
	byPartition := func(a, b extension.GroupOffset) int {
		return cmp.Or(a.TopicID.Compare(b.TopicID), cmp.Compare(a.Partition, b.Partition))
	}
	for _, isShare := range []bool{false, true} {
		for group, offsets := range byKind[isShare] {
			sorted := slices.SortedFunc(maps.Values(offsets), byPartition)
			groups = append(groups, extension.GroupState{Group: group, Share: isShare, Offsets: sorted})
		}
	}
	slices.SortStableFunc(groups, func(a, b extension.GroupState) int { return cmp.Compare(a.Group, b.Group) })
	return groups
}
