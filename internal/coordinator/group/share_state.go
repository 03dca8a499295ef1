package group

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
)

// This file tracks which partitions of a share group have state at the share coordinators. Each change has three steps:
// the shard records the intent, its caller changes the state, and the shard records the result. State that may exist is
// therefore always listed, and is removed with the group.

// ShareWorkTimeout is the time that the caller has for a ShareWork. The shard starts no initialization meanwhile.
const ShareWorkTimeout = 5 * time.Second

// ShareWork lists share partitions whose state the caller must initialize or delete, sorted by topic id.
type ShareWork struct {
	// StateEpoch is the group epoch. The group is empty during a deletion, so a later initialization has a higher one.
	StateEpoch int32
	Partitions []kafka.TopicIDPartition
}

// A ShareReply is the result of a step of an administrative request on a share group.
type ShareReply struct {
	Err error
	ShareWork
}

// Failed implements Response.
func (*ShareReply) Failed(err error) Response { return &ShareReply{Err: err} }

// shareState is a ShareStateValue in a form that can be edited. It omits deleted topics, whose state the share
// coordinators remove by themselves.
type shareState struct {
	partitions map[kafka.TopicIDPartition]bool // true if initialized, false if initializing
	deleting   map[kafka.UUID]bool
}

func (sg ShareGroups) stateOf(g *shareGroup) shareState {
	state := shareState{map[kafka.TopicIDPartition]bool{}, map[kafka.UUID]bool{}}
	v := valueOr(g.state, struct{}{}, ShareStateValue{})
	for i, t := range slices.Concat(v.Initializing, v.Initialized) {
		if _, ok := sg.s.image.TopicByID(t.ID); ok {
			for _, p := range t.Partitions {
				state.partitions[kafka.TopicIDPartition{TopicID: t.ID, Partition: p}] = i >= len(v.Initializing)
			}
		}
	}
	for _, t := range v.Deleting {
		if _, ok := sg.s.image.TopicByID(t.ID); ok {
			state.deleting[t.ID] = true
		}
	}
	return state
}

func (s shareState) initialized() map[kafka.TopicIDPartition]bool {
	set := maps.Clone(s.partitions)
	maps.DeleteFunc(set, func(_ kafka.TopicIDPartition, done bool) bool { return !done })
	return set
}

// begin records the intent to initialize partitions. It supersedes a deletion that did not finish.
func (s shareState) begin(partitions []kafka.TopicIDPartition) {
	for _, p := range partitions {
		if _, known := s.partitions[p]; !known {
			s.partitions[p] = false
		}
		delete(s.deleting, p.TopicID)
	}
}

// classify divides partitions that lack state into those that were added to a topic which the group already consumes,
// and the original partitions of a topic that is new to the group. earlier holds the original partitions of the previous
// attempt: if it succeeded in part, the rest must not be taken for added partitions.
func (s shareState) classify(
	missing []kafka.TopicIDPartition, earlier map[kafka.TopicIDPartition]bool,
) (added, original map[kafka.TopicIDPartition]bool) {
	consumed := map[kafka.UUID]bool{}
	for p := range s.initialized() {
		consumed[p.TopicID] = true
	}
	added, original = map[kafka.TopicIDPartition]bool{}, map[kafka.TopicIDPartition]bool{}
	for _, p := range missing {
		if consumed[p.TopicID] && !earlier[p] {
			added[p] = true
		} else {
			original[p] = true
		}
	}
	return added, original
}

// writeState writes state if it differs from the group's.
func (sg ShareGroups) writeState(g *shareGroup, state shareState, fx *Effects) {
	name := func(id kafka.UUID) string {
		topic, _ := sg.s.image.TopicByID(id)
		return topic.Name
	}
	var v ShareStateValue
	for _, p := range slices.SortedFunc(maps.Keys(state.partitions), comparePartitions) {
		list := &v.Initializing
		if state.partitions[p] {
			list = &v.Initialized
		}
		if n := len(*list); n == 0 || (*list)[n-1].ID != p.TopicID {
			*list = append(*list, ShareTopic{ID: p.TopicID, Name: name(p.TopicID)})
		}
		last := &(*list)[len(*list)-1]
		last.Partitions = append(last.Partitions, p.Partition)
	}
	for _, id := range slices.SortedFunc(maps.Keys(state.deleting), kafka.UUID.Compare) {
		v.Deleting = append(v.Deleting, ShareTopicID{id, name(id)})
	}
	stored := valueOr(g.state, struct{}{}, ShareStateValue{})
	for _, t := range stored.Initialized {
		// After an undelete, the group would otherwise initialize the partitions again, and so lose their start offsets.
		if sg.s.image.Restorable(t.ID) {
			v.Initialized = append(v.Initialized, t)
		}
	}
	if !reflect.DeepEqual(v, stored) {
		fx.Append(&GroupRecord[ShareStateValue]{recordTypeShareState, g.id, &v})
	}
}

// step runs one step of a request on a share group.
func (sg ShareGroups) step(
	now time.Time, to ReplyTo, id string, create bool, run func(*shareGroup, *ShareReply, *Effects),
) Effects {
	var fx Effects
	g, err := sg.find(now, id, create)
	reply := &ShareReply{Err: err}
	if err == nil {
		run(g, reply, &fx)
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// Partitions replies with the initialized partitions of a group.
func (sg ShareGroups) Partitions(now time.Time, to ReplyTo, id string) Effects {
	return sg.step(now, to, id, false, func(g *shareGroup, reply *ShareReply, _ *Effects) {
		reply.Partitions = slices.SortedFunc(maps.Keys(sg.stateOf(g).initialized()), comparePartitions)
	})
}

// BeginReset starts AlterShareGroupOffsets. The group must be empty, and is created if it does not exist. The caller
// initializes the partitions with the state epoch in the reply, and then calls Initialized.
func (sg ShareGroups) BeginReset(
	now time.Time, to ReplyTo, client RequestContext, id string, partitions []kafka.TopicIDPartition,
) Effects {
	return sg.step(now, to, id, true, func(g *shareGroup, reply *ShareReply, fx *Effects) {
		switch {
		case !g.empty():
			reply.Err = ErrNonEmptyGroup
			return
		case len(partitions) == 0: // a request without a valid partition must not create the group
			return
		case !sg.s.held.admit(id, client.Owner, g.bytes()+int64(8*len(partitions))):
			reply.Err = ErrGroupMaxSizeReached
			return
		}
		state, value := sg.stateOf(g), g.groupValue()
		for _, p := range partitions {
			if _, ok := sg.s.image.TopicByID(p.TopicID); ok {
				state.begin([]kafka.TopicIDPartition{p})
			}
		}
		if g.exists() {
			value.Epoch++ // a new state epoch fences the leaders that have the old state in memory
		}
		value.Owner = client.Owner
		sg.writeIntent(now, g, value, state, fx)
		reply.StateEpoch = value.Epoch
	})
}

// writeIntent writes a group, which may be new, with the partitions that the caller is about to initialize.
func (sg ShareGroups) writeIntent(now time.Time, g *shareGroup, value ShareGroupValue, state shareState, fx *Effects) {
	id := g.id
	g.writeGroup(fx, value)
	sg.writeState(g, state, fx)
	sg.soft(id).busyUntil = now.Add(ShareWorkTimeout)
	sg.s.onFinish(fx, func(WriteID, time.Time, error, *Effects) {
		if !sg.s.replicated.shares[id].exists() { // the write that creates the group has failed
			sg.dropSoft(id)
		}
	})
}

// Initialized records that partitions have state, which makes them assignable. all is set if no partition of the
// ShareWork has failed.
func (sg ShareGroups) Initialized(
	now time.Time, to ReplyTo, id string, partitions []kafka.TopicIDPartition, all bool,
) Effects {
	return sg.step(now, to, id, false, func(g *shareGroup, _ *ShareReply, fx *Effects) {
		state := sg.stateOf(g)
		for _, p := range partitions {
			if _, intended := state.partitions[p]; intended {
				state.partitions[p] = true
			}
		}
		if sg.writeState(g, state, fx); all {
			sg.soft(id).busyUntil = time.Time{}
		}
	})
}

// BeginDelete starts DeleteShareGroupOffsets for the given topics. The group must be empty. The reply lists the
// partitions of those topics that have state. The caller deletes it, and then calls Deleted.
func (sg ShareGroups) BeginDelete(now time.Time, to ReplyTo, id string, topics map[kafka.UUID]bool) Effects {
	return sg.step(now, to, id, false, func(g *shareGroup, reply *ShareReply, fx *Effects) {
		if !g.empty() {
			reply.Err = ErrNonEmptyGroup
			return
		}
		reply.ShareWork = sg.beginDelete(now, g, func(topic kafka.UUID) bool { return topics[topic] }, fx)
	})
}

func (sg ShareGroups) beginDelete(
	now time.Time, g *shareGroup, selected func(kafka.UUID) bool, fx *Effects,
) ShareWork {
	var partitions []kafka.TopicIDPartition
	state := sg.stateOf(g)
	for p := range state.partitions {
		if selected(p.TopicID) {
			state.deleting[p.TopicID] = true
			delete(state.partitions, p)
		}
	}
	for _, id := range slices.SortedFunc(maps.Keys(state.deleting), kafka.UUID.Compare) {
		topic, _ := sg.s.image.TopicByID(id)
		for i := 0; selected(id) && i < topic.NumPartitions(); i++ {
			partitions = append(partitions, kafka.TopicIDPartition{TopicID: id, Partition: int32(i)})
		}
	}
	if len(partitions) > 0 {
		sg.writeState(g, state, fx)
		sg.soft(g.id).busyUntil = now.Add(ShareWorkTimeout)
	}
	return ShareWork{StateEpoch: g.groupValue().Epoch, Partitions: partitions}
}

// Deleted records that the state of topics is gone. all is set if no partition of the ShareWork has failed.
//
// fencedBy is the highest state epoch that has fenced the deletion, or 0. It exceeds the group epoch if the group's
// records were lost. The group then takes that epoch, so that a retry succeeds.
func (sg ShareGroups) Deleted(
	now time.Time, to ReplyTo, id string, topics map[kafka.UUID]bool, all bool, fencedBy int32,
) Effects {
	return sg.step(now, to, id, false, func(g *shareGroup, _ *ShareReply, fx *Effects) {
		if value := g.groupValue(); fencedBy > value.Epoch {
			value.Epoch = fencedBy
			g.writeGroup(fx, value)
		}
		state := sg.stateOf(g)
		maps.DeleteFunc(state.deleting, func(topic kafka.UUID, _ bool) bool { return topics[topic] })
		if sg.writeState(g, state, fx); all {
			sg.soft(id).busyUntil = time.Time{}
		}
	})
}

// delete removes an empty group that has no state. If it has, it starts the deletion of that state instead.
func (sg ShareGroups) delete(now time.Time, g *shareGroup, reply *DeleteReply, fx *Effects) {
	if !g.empty() {
		reply.Err = ErrNonEmptyGroup
		return
	}
	reply.ShareState = sg.beginDelete(now, g, func(kafka.UUID) bool { return true }, fx)
	if len(reply.ShareState.Partitions) > 0 {
		return
	}
	for _, member := range sortedKeys(g.targets.Newest()) {
		fx.Append(&MemberRecord[ShareTargetMemberValue]{recordTypeShareTargetMember, g.id, member, nil})
	}
	fx.Append(
		&GroupRecord[ShareTargetValue]{recordTypeShareTarget, g.id, nil},
		&GroupRecord[ShareStateValue]{recordTypeShareState, g.id, nil},
		&GroupRecord[ShareGroupValue]{recordTypeShareMetadata, g.id, nil},
	)
	sg.dropSoft(g.id)
}
