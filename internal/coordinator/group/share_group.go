package group

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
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
	id       string
	epoch    *shard.Table[struct{}, *ShareGroupValue]
	target   *shard.Table[struct{}, *ShareTargetValue]
	state    *shard.Table[struct{}, *ShareStateValue]
	members  *shard.Table[string, *ShareMemberValue]
	targets  *shard.Table[string, *ShareTargetMemberValue]
	currents *shard.Table[string, *ShareCurrentValue]

	byTopic map[string]int // subscriber count in the newest state
}

func newShareGroup(id string, h *shard.Account) *shareGroup {
	g := &shareGroup{
		id: id, byTopic: map[string]int{},
		epoch:  shard.NewTable(shard.Watch[struct{}, *ShareGroupValue]{}),
		target: shard.NewTable(shard.Watch[struct{}, *ShareTargetValue]{}),
		state:  shard.NewTable(shard.Watch[struct{}, *ShareStateValue]{Size: shareStateBytes, Held: h.Add}),
		targets: shard.NewTable(shard.Watch[string, *ShareTargetMemberValue]{
			Size: func(_ string, v *ShareTargetMemberValue) int64 { return assignedBytes(v.Partitions) }, Held: h.Add,
		}),
		currents: shard.NewTable(shard.Watch[string, *ShareCurrentValue]{
			Size: func(_ string, v *ShareCurrentValue) int64 { return assignedBytes(v.Assigned) }, Held: h.Add,
		}),
	}
	g.members = shard.NewTable(shard.Watch[string, *ShareMemberValue]{
		Changed: func(_ string, was, is shard.Value[*ShareMemberValue]) {
			countTopics(g.byTopic, was.V, -1)
			countTopics(g.byTopic, is.V, 1)
		},
		Size: shareMemberBytes, Held: h.Add,
	})
	return g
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

func (g *shareGroup) bytes() int64 { return int64(consumerGroupSize + 2*len(g.id)) }

// exists reports whether the group is visible to requests. g may be nil.
func (g *shareGroup) exists() bool {
	return g != nil && (len(g.epoch.Newest()) > 0 || len(g.members.Newest()) > 0)
}

func (g *shareGroup) empty() bool { return len(g.members.Newest()) == 0 }

// valueOr returns the newest value of a key, or fallback.
func valueOr[K comparable, V any](t *shard.Table[K, *V], key K, fallback V) V {
	if v, ok := t.Get(key); ok {
		return *v
	}
	return fallback
}

func (g *shareGroup) groupValue() ShareGroupValue {
	return valueOr(g.epoch, struct{}{}, ShareGroupValue{Epoch: firstConsumerEpoch})
}

func (g *shareGroup) targetValue() ShareTargetValue {
	return valueOr(g.target, struct{}{}, ShareTargetValue{Epoch: firstConsumerEpoch})
}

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
		g := r.share(rec.Group)
		replayValue(r, offset, g.epoch, struct{}{}, rec.Value, r.dropShare(g))
	case *GroupRecord[ShareTargetValue]:
		g := r.share(rec.Group)
		replayValue(r, offset, g.target, struct{}{}, rec.Value, r.dropShare(g))
	case *GroupRecord[ShareStateValue]:
		g := r.share(rec.Group)
		replayValue(r, offset, g.state, struct{}{}, rec.Value, r.dropShare(g))
	case *MemberRecord[ShareMemberValue]:
		g := r.share(rec.Group)
		replayValue(r, offset, g.members, rec.Member, rec.Value, r.dropShare(g))
	case *MemberRecord[ShareTargetMemberValue]:
		g := r.share(rec.Group)
		replayValue(r, offset, g.targets, rec.Member, rec.Value, r.dropShare(g))
	case *MemberRecord[ShareCurrentValue]:
		g := r.share(rec.Group)
		replayValue(r, offset, g.currents, rec.Member, rec.Value, r.dropShare(g))
	}
}

// replayValue sets a key or, for a nil value, removes it. vacated is passed to shard.Journal.Note.
func replayValue[K comparable, V any](
	r *replicated, offset int64, t *shard.Table[K, *V], key K, value *V, vacated func(),
) {
	if value != nil {
		t.Set(key, value)
	} else {
		t.Remove(key)
	}
	r.journal.Note(offset, t, vacated)
}

// share returns the group with the given id, creating it if needed.
func (r *replicated) share(id string) *shareGroup {
	g := r.shares[id]
	if g == nil {
		g = newShareGroup(id, r.held)
		r.shares[id] = g
		r.held.Add(g.bytes())
	}
	return g
}

// dropShare returns a function that forgets g if it has no records left.
func (r *replicated) dropShare(g *shareGroup) func() {
	return func() {
		if g.epoch.Vacant() && g.target.Vacant() && g.state.Vacant() && g.members.Vacant() && g.targets.Vacant() &&
			g.currents.Vacant() && r.shares[g.id] == g {
			delete(r.shares, g.id)
			r.held.Add(-g.bytes())
		}
	}
}

// A softShare is the unreplicated state of a share group.
type softShare struct {
	sessions map[string]*timer // by member id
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
		soft = &softShare{sessions: map[string]*timer{}}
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
	s := sg.s
	switch g := s.replicated.shares[id]; {
	case g.exists():
		return g, nil
	case !create, s.group(now, id) != nil, s.replicated.consumers[id].exists(), s.replicated.streams[id].exists(),
		s.replicated.hasOffsets(id):
		return nil, ErrGroupIDNotFound
	}
	return newShareGroup(id, nil), nil
}

// loaded starts a full session for every member.
func (sg ShareGroups) loaded(now time.Time) {
	for _, id := range sortedKeys(sg.s.replicated.shares) {
		timeout := sg.settings(id).SessionTimeout
		for _, member := range sortedKeys(sg.s.replicated.shares[id].members.Newest()) {
			sg.restartSession(now, id, member, timeout)
		}
	}
}

// restartSession starts a member's session timer. The timer runs until the member's removal is committed.
func (sg ShareGroups) restartSession(now time.Time, id, member string, timeout time.Duration) {
	soft := sg.soft(id)
	t := soft.sessions[member]
	if t == nil {
		t = &timer{fire: func(_ *Shard, now time.Time, fx *Effects) { sg.expireSession(now, id, member, fx) }}
		soft.sessions[member] = t
	}
	sg.s.soft.timers.set(t, now.Add(timeout))
}

func (sg ShareGroups) expireSession(now time.Time, id, member string, fx *Effects) {
	if !sg.endSession(now, id, member) {
		timeout := sg.settings(id).SessionTimeout
		sg.restartSession(now, id, member, timeout)
		sg.remove(sg.s.replicated.shares[id], member, sessionExpired(timeout), fx)
	}
}

// endSession drops the timer of a member that has left or has failed to join, because no memory is charged for it. It
// returns false if the member exists or its removal may be reverted.
func (sg ShareGroups) endSession(now time.Time, id, member string) bool {
	g, soft := sg.s.replicated.shares[id], sg.soft(id)
	if g != nil && (g.members.Newest()[member] != nil || g.members.Unsettled(member)) {
		return false
	}
	if t := soft.sessions[member]; t != nil {
		sg.s.soft.timers.stop(t)
		delete(soft.sessions, member)
	}
	if soft.image = nil; !g.exists() || !now.Before(soft.busyUntil) {
		sg.dropSoft(id)
	}
	return true
}

// dropSoft forgets the unreplicated state of a group that has no session timers.
func (sg ShareGroups) dropSoft(id string) {
	if soft := sg.s.soft.shares[id]; soft != nil && len(soft.sessions) == 0 {
		delete(sg.s.soft.shares, id)
	}
}

// remove removes a member, if it exists. The next heartbeat computes the new assignment.
func (sg ShareGroups) remove(g *shareGroup, member string, why departure, fx *Effects) {
	m, ok := g.members.Get(member)
	if !ok {
		return
	}
	actor, value := ledger.Client(m.ClientID, m.ClientHost), g.groupValue()
	value.Epoch++
	why.stalled = 0 // other members consume the same partitions
	noteLeft(fx, g.id, member, actor, 0, why)
	noteGroupEpoch(fx, g.id, value.Epoch, ledger.MemberRemoved, actor)
	fx.Append(
		&MemberRecord[ShareCurrentValue]{recordTypeShareCurrent, g.id, member, nil},
		&MemberRecord[ShareTargetMemberValue]{recordTypeShareTargetMember, g.id, member, nil},
		&MemberRecord[ShareMemberValue]{recordTypeShareMember, g.id, member, nil},
		&GroupRecord[ShareGroupValue]{recordTypeShareMetadata, g.id, &value},
	)
	if len(g.members.Newest()) == 1 { // an empty group has nothing to assign
		fx.Append(&GroupRecord[ShareTargetValue]{recordTypeShareTarget, g.id, &ShareTargetValue{Epoch: value.Epoch}})
	}
	sg.soft(g.id).image = nil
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
		Group: id, State: Empty, Epoch: epoch.Epoch, TargetEpoch: firstConsumerEpoch, Assignor: shareAssignor,
	}
	if target, ok := g.target.Committed(struct{}{}); ok {
		d.TargetEpoch = target.Epoch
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
