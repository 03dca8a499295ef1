package group

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
)

// ShareType is the group type and protocol type of share groups in ListGroups.
const ShareType = "share"

// shareAssignor is the name of the only assignor of share groups.
const shareAssignor = "simple"

// ShareGroups is the part of a Shard that coordinates share groups (KIP-932). They have no committed offsets: the
// progress of each partition is kept by a share coordinator, which must initialize it before it can be assigned.
type ShareGroups struct{ s *Shard }

// ShareGroups returns the share groups of the shard.
func (s *Shard) ShareGroups() ShareGroups { return ShareGroups{s} }

// A shareGroup is the replicated state of one share group. It exists while any of its records does.
type shareGroup struct {
	membership[ShareGroupValue, *ShareMemberValue, ShareTargetMemberValue, ShareCurrentValue]
	state *timeline.Table[struct{}, *ShareStateValue]

	byTopic map[string]int // subscriber count in the newest state
}

var shareMembershipRecords = &membershipRecords[ShareGroupValue]{
	group: func(group string, v ShareGroupValue) Record {
		return &GroupRecord[ShareGroupValue]{recordTypeShareMetadata, group, &v}
	},
	target: func(group string, v ConsumerTargetValue) Record {
		return &GroupRecord[ShareTargetValue]{recordTypeShareTarget, group, (*ShareTargetValue)(&v)}
	},
	tombstones: func(group, member string) []Record {
		return []Record{
			&MemberRecord[ShareCurrentValue]{recordTypeShareCurrent, group, member, nil},
			&MemberRecord[ShareTargetMemberValue]{recordTypeShareTargetMember, group, member, nil},
			&MemberRecord[ShareMemberValue]{recordTypeShareMember, group, member, nil},
		}
	},
}

func newShareGroup(id string, h account) *shareGroup {
	g := &shareGroup{
		byTopic: map[string]int{},
		state:   timeline.NewTable(timeline.Watch[struct{}, *ShareStateValue]{Size: shareStateBytes, Held: h.Add}),
	}
	g.id, g.records = id, shareMembershipRecords
	g.groupEpochs = newGroupEpochs(ShareGroupValue{Epoch: firstGroupEpoch})
	g.roster = newRoster(
		timeline.Watch[string, *ShareMemberValue]{Changed: g.memberChanged, Size: shareMemberBytes, Held: h.Add},
		timeline.Watch[string, *ShareTargetMemberValue]{
			Size: func(_ string, v *ShareTargetMemberValue) int64 { return assignedBytes(v.Partitions) }, Held: h.Add,
		},
		timeline.Watch[string, *ShareCurrentValue]{
			Size: func(_ string, v *ShareCurrentValue) int64 { return assignedBytes(v.Assigned) }, Held: h.Add,
		},
	)
	return g
}

func (g *shareGroup) memberChanged(_ string, was, is timeline.Value[*ShareMemberValue]) {
	countTopics(g.byTopic, was.V, -1)
	countTopics(g.byTopic, is.V, 1)
}

func countTopics(counts map[string]int, m *ShareMemberValue, n int) {
	if m != nil {
		for _, topic := range m.Topics {
			add(counts, topic, n)
		}
	}
}

func shareMemberBytes(id string, v *ShareMemberValue) int64 {
	return consumerMemberBytes(id+id, &ConsumerMemberValue{
		RackID: v.RackID, ClientID: v.ClientID, ClientHost: v.ClientHost, Topics: v.Topics,
	})
}

func shareStateBytes(_ struct{}, v *ShareStateValue) int64 {
	n := 0
	for _, t := range slices.Concat(v.Initializing, v.Initialized) {
		n += 64 + len(t.Name) + 4*len(t.Partitions)
	}
	return int64(n + 64*len(v.Deleting))
}

func (g *shareGroup) vacant() bool { return g.membershipVacant() && g.state.Vacant() }

// exists reports whether the group is visible to requests. g may be nil.
func (g *shareGroup) exists() bool { return g != nil && g.visible() }

func (g *shareGroup) stateName() string {
	if g.empty() {
		return Empty
	}
	return Stable
}

// replayShare applies rec if it is a share group record.
func (r *replicated) replayShare(offset int64, rec Record) {
	switch rec := rec.(type) {
	case *GroupRecord[ShareGroupValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.epoch, struct{}{}, rec.Value, dropIfVacant)
	case *GroupRecord[ShareTargetValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.target, struct{}{}, (*ConsumerTargetValue)(rec.Value), dropIfVacant)
	case *GroupRecord[ShareStateValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.state, struct{}{}, rec.Value, dropIfVacant)
	case *MemberRecord[ShareMemberValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.members, rec.Member, rec.Value, dropIfVacant)
	case *MemberRecord[ShareTargetMemberValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.targets, rec.Member, rec.Value, dropIfVacant)
	case *MemberRecord[ShareCurrentValue]:
		g, dropIfVacant := groupForReplay(r, r.shares, rec.Group, newShareGroup)
		replayValue(r, offset, g.currents, rec.Member, rec.Value, dropIfVacant)
	}
}

// A softShare is the unreplicated state of a share group.
type softShare struct {
	sessions map[string]*memberSession // by member id
	// The group's metadata hash is up to date for this image and these values.
	image *metadata.Image
	state *ShareStateValue
	hash  int64
	// busyUntil ends the time in which a request may be changing the group's state at the share coordinators.
	busyUntil         time.Time
	initializingSince time.Time // zero unless subscribed partitions lack state
	verified          time.Time // of the last ShareHeartbeatReply.Verify
	// original holds the partitions of the last ShareHeartbeatReply.Initialize that belong to topics new to the group.
	original map[kafka.TopicIDPartition]bool
}

func (sg ShareGroups) soft(id string) *softShare {
	soft := sg.s.soft.shares[id]
	if soft == nil {
		soft = &softShare{sessions: map[string]*memberSession{}}
		sg.s.soft.shares[id] = soft
	}
	return soft
}

func (sg ShareGroups) settings(id string) ConsumerSettings {
	if sg.s.config.ShareSettings == nil {
		return defaultConsumerSettings
	}
	return sg.s.config.ShareSettings(sg.s.image, id)
}

// find returns a share group. With create, it returns a placeholder if no group of any type has the id.
func (sg ShareGroups) find(now time.Time, id string, create bool) (*shareGroup, error) {
	if g := sg.s.replicated.shares[id]; g.exists() {
		return g, nil
	}
	if actual := sg.s.typeOf(now, id); actual != "" {
		return nil, wrongTypeError(id, actual, ShareType)
	}
	if !create {
		return nil, ErrGroupIDNotFound
	}
	return newShareGroup(id, account{}), nil
}

// loaded starts a full session for every member.
func (sg ShareGroups) loaded(now time.Time) {
	for _, id := range sortedKeys(sg.s.replicated.shares) {
		startSessions(sg, now, id, sg.s.replicated.shares[id].members.Newest(), sg.settings(id).SessionTimeout)
	}
}

func (sg ShareGroups) hasOrMayRegain(id, member string) bool {
	g := sg.s.replicated.shares[id]
	return g != nil && g.hasOrMayRegain(member)
}

func (sg ShareGroups) sessionTimeout(id, _ string) time.Duration {
	return sg.settings(id).SessionTimeout
}

func (sg ShareGroups) restartSession(now time.Time, id, member string, timeout time.Duration) {
	soft := sg.soft(id)
	m := soft.sessions[member]
	if m == nil {
		m = &memberSession{}
		m.session.fire = func(_ *Shard, now time.Time, fx *Effects) {
			timeOutMember(sg, now, id, member, sessionExpired(sg.sessionTimeout(id, member)), fx)
		}
		soft.sessions[member] = m
	}
	m.restart(&sg.s.soft.timers, now, timeout)
}

func (sg ShareGroups) endSession(now time.Time, id, member string) {
	g, soft := sg.s.replicated.shares[id], sg.soft(id)
	if m := soft.sessions[member]; m != nil {
		m.stop(&sg.s.soft.timers)
		delete(soft.sessions, member)
	}
	soft.image = nil
	if !g.exists() || !now.Before(soft.busyUntil) {
		sg.dropSoft(id)
	}
}

// dropSoft forgets the unreplicated state of a group that has no session timers.
func (sg ShareGroups) dropSoft(id string) {
	if soft := sg.s.soft.shares[id]; soft != nil && len(soft.sessions) == 0 {
		delete(sg.s.soft.shares, id)
	}
}

func (sg ShareGroups) removeMember(now time.Time, id, member string, why departure, fx *Effects) {
	g := sg.s.replicated.shares[id]
	why.stalled = 0 // other members consume the same partitions
	actor, ok := g.noteDeparture(fx, member, why)
	if !ok {
		return
	}
	next := g.nextEpoch(now)
	g.writeRemoval(fx, removal[ShareGroupValue]{members: []string{member}, actor: actor, next: next})
	sg.soft(id).image = nil // the subscriptions have changed, so the next heartbeat computes the hash again
}

// Describe returns the committed state of a share group. The members have no target assignment, instance id or regular
// expression.
func (sg ShareGroups) Describe(id string) DescribedConsumerGroup {
	missing := DescribedConsumerGroup{Group: id, Err: ErrGroupIDNotFound, State: Dead}
	g := sg.s.replicated.shares[id]
	if g == nil {
		return missing
	}
	epoch, ok := g.epoch.Committed(struct{}{})
	if !ok {
		return missing
	}
	d := DescribedConsumerGroup{
		Group: id, State: Empty, Epoch: epoch.Epoch, TargetEpoch: g.committedTargetEpoch(), Assignor: shareAssignor,
	}
	var ids []string
	g.members.CommittedKeys(func(member string) { ids = append(ids, member) })
	slices.Sort(ids)
	for _, member := range ids {
		m, _ := g.members.Committed(member)
		out := DescribedConsumer{
			ID: member, RackID: m.RackID, ClientID: m.ClientID, ClientHost: m.ClientHost, Topics: m.Topics,
		}
		if current, ok := g.currents.Committed(member); ok {
			out.Epoch, out.Assigned = current.Epoch, sg.s.described(current.Assigned)
		}
		d.State, d.Members = Stable, append(d.Members, out)
	}
	return d
}
