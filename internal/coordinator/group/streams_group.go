package group

import (
	"hash/fnv"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// StreamsType is the group type and protocol type of streams groups in ListGroups.
const StreamsType = "streams"

// NotReady is the state of a streams group whose topics are missing or have wrong partition counts.
const NotReady = "NotReady"

// StreamsSettings holds the per-group settings of a streams group.
type StreamsSettings struct {
	ConsumerSettings
	InitialDelay time.Duration // streams.initial.rebalance.delay.ms
	Standbys     int           // streams.num.standby.replicas
	RackTags     []string      // streams.rack.aware.assignment.tags
}

// StreamsGroups is the part of a Shard that coordinates streams groups (KIP-1071). Members send the topology of their
// application, and are assigned its tasks. Offsets are stored like those of consumer groups.
type StreamsGroups struct{ s *Shard }

// StreamsGroups returns the streams groups of the shard.
func (s *Shard) StreamsGroups() StreamsGroups { return StreamsGroups{s} }

// A streamsGroup is the replicated state of one streams group. It exists while any of its records does.
type streamsGroup struct {
	membership[StreamsGroupValue, *StreamsMemberValue, StreamsAssignment, StreamsCurrentValue]
	topology *timeline.Table[struct{}, *StreamsTopologyValue]

	// The other fields follow from the newest state.
	readers   map[string]string // subtopology by input topic
	holders   map[task][]holder
	endpoints uint32 // sum of endpointSum over the members
}

// A holder is a member that has a task assigned, or has not yet confirmed its revocation.
type holder struct {
	member string
	role   taskRole
}

var streamsMembershipRecords = &membershipRecords[StreamsGroupValue]{
	group: func(group string, v StreamsGroupValue) Record {
		return &GroupRecord[StreamsGroupValue]{recordTypeStreamsMetadata, group, &v}
	},
	target: func(group string, v ConsumerTargetValue) Record {
		return &GroupRecord[StreamsTargetValue]{recordTypeStreamsTarget, group, (*StreamsTargetValue)(&v)}
	},
	tombstones: func(group, member string) []Record {
		return []Record{
			&MemberRecord[StreamsCurrentValue]{recordTypeStreamsCurrent, group, member, nil},
			&MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, group, member, nil},
			&MemberRecord[StreamsMemberValue]{recordTypeStreamsMember, group, member, nil},
		}
	},
}

func newStreamsGroup(id string, h account) *streamsGroup {
	g := &streamsGroup{holders: map[task][]holder{}}
	g.id, g.records = id, streamsMembershipRecords
	g.groupEpochs = newGroupEpochs(StreamsGroupValue{Epoch: firstGroupEpoch, ValidatedEpoch: -1})
	g.roster = newRoster(
		timeline.Watch[string, *StreamsMemberValue]{Changed: g.memberChanged, Size: streamsMemberBytes, Held: h.Add},
		timeline.Watch[string, *StreamsAssignment]{Size: streamsTargetBytes, Held: h.Add},
		timeline.Watch[string, *StreamsCurrentValue]{Changed: g.currentChanged, Size: streamsCurrentBytes, Held: h.Add},
	)
	g.topology = timeline.NewTable(timeline.Watch[struct{}, *StreamsTopologyValue]{
		Changed: g.topologyChanged, Size: topologyBytes, Held: h.Add,
	})
	return g
}

func (g *streamsGroup) topologyChanged(_ struct{}, _, is timeline.Value[*StreamsTopologyValue]) {
	g.readers = map[string]string{}
	for i := 0; is.OK && i < len(is.V.Subtopologies); i++ {
		for _, topic := range is.V.Subtopologies[i].inputs() {
			g.readers[topic] = is.V.Subtopologies[i].ID
		}
	}
}

func (g *streamsGroup) memberChanged(id string, was, is timeline.Value[*StreamsMemberValue]) {
	current, _ := g.currents.Get(id)
	g.endpoints += endpointSum(is.V, current) - endpointSum(was.V, current)
}

func (g *streamsGroup) currentChanged(id string, was, is timeline.Value[*StreamsCurrentValue]) {
	if was.OK {
		for t := range was.V.held() {
			g.holders[t.task] = slices.DeleteFunc(g.holders[t.task], func(h holder) bool { return h.member == id })
			if len(g.holders[t.task]) == 0 {
				delete(g.holders, t.task)
			}
		}
	}
	if is.OK {
		for t := range is.V.held() {
			g.holders[t.task] = append(g.holders[t.task], holder{id, t.role})
		}
	}
	m, _ := g.members.Get(id)
	g.endpoints += endpointSum(m, is.V) - endpointSum(m, was.V)
}

// endpointSum is a checksum of a member's part of the endpoint information, or 0 if it has none.
func endpointSum(m *StreamsMemberValue, current *StreamsCurrentValue) uint32 {
	if m == nil || m.Endpoint == nil || current == nil {
		return 0
	}
	h := fnv.New32a() // a CRC is linear, so the sum would collide too often when members swap tasks
	_, _ = h.Write(schema.Append(schema.Append(nil, m.Endpoint, 0), new(current.assigned()), 0))
	return h.Sum32()
}

// heldTaskSize is the estimated size of a task in a current assignment and in streamsGroup.holders.
const heldTaskSize = 128

func (a StreamsAssignment) bytes(perTask int) int64 {
	n := 128
	for _, t := range slices.Concat(a.Active, a.Standby, a.Warmup) {
		n += 64 + len(t.Subtopology) + perTask*len(t.Partitions)
	}
	return int64(n)
}

func streamsTargetBytes(id string, v *StreamsAssignment) int64 { return int64(len(id)) + v.bytes(8) }

func streamsCurrentBytes(id string, v *StreamsCurrentValue) int64 {
	return int64(len(id)) + v.assigned().bytes(heldTaskSize) + v.revoking().bytes(heldTaskSize)
}

// topologyBytes includes the indexes and the layout that are derived from a topology.
func topologyBytes(_ struct{}, v *StreamsTopologyValue) int64 {
	n := len(schema.Append(nil, v, 0))
	for i := range v.Subtopologies {
		s := &v.Subtopologies[i]
		n += 256 + 192*(len(s.Sources)+len(s.RepartitionSinks)) + 96*len(s.Copartitions)
		for _, t := range slices.Concat(s.Changelogs, s.RepartitionSources) {
			n += 320 + 32*len(t.Configs)
		}
	}
	return int64(n)
}

func streamsMemberBytes(id string, v *StreamsMemberValue) int64 {
	return int64(memberSize + len(id) + 32*len(v.Tags) + len(schema.Append(nil, v, 0)))
}

func (g *streamsGroup) vacant() bool { return g.membershipVacant() && g.topology.Vacant() }

// exists reports whether the group is visible to requests. g may be nil.
func (g *streamsGroup) exists() bool { return g != nil && g.visible() }

// hasMembers may be called on nil.
func (g *streamsGroup) hasMembers() bool { return g != nil && !g.empty() }

// stopped reports whether all members have left, including static members that keep their tasks.
func (g *streamsGroup) stopped() bool {
	for id := range g.members.Newest() {
		if g.currentOf(id).Epoch != staticLeaveEpoch {
			return false
		}
	}
	return true
}

// subscribes reports whether the group has members that read topic.
func (g *streamsGroup) subscribes(topic string) bool {
	_, ok := g.readers[topic]
	return ok && g.hasMembers()
}

func (g *streamsGroup) currentOf(member string) *StreamsCurrentValue {
	return new(valueOr(g.currents, member, StreamsCurrentValue{State: tasksStable}))
}

func (g *streamsGroup) stateName() string {
	return streamsState(g.groupValue(), g.targetEpoch(), g.members.Newest(), g.currents.Newest())
}

func streamsState(
	value StreamsGroupValue, targetEpoch int32,
	members map[string]*StreamsMemberValue, currents map[string]*StreamsCurrentValue,
) string {
	switch {
	case len(members) == 0:
		return Empty
	case value.ValidatedEpoch < 0:
		return NotReady
	case value.Epoch > targetEpoch:
		return Assigning
	}
	for id := range members {
		if c := currents[id]; c == nil || c.Epoch != targetEpoch || c.State != tasksStable {
			return Reconciling
		}
	}
	return Stable
}

// replayStreams applies rec if it is a streams group record.
func (r *replicated) replayStreams(offset int64, rec Record) {
	switch rec := rec.(type) {
	case *GroupRecord[StreamsGroupValue]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.epoch, struct{}{}, rec.Value, dropIfVacant)
	case *GroupRecord[StreamsTopologyValue]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.topology, struct{}{}, rec.Value, dropIfVacant)
	case *GroupRecord[StreamsTargetValue]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.target, struct{}{}, (*ConsumerTargetValue)(rec.Value), dropIfVacant)
	case *MemberRecord[StreamsMemberValue]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.members, rec.Member, rec.Value, dropIfVacant)
	case *MemberRecord[StreamsAssignment]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.targets, rec.Member, rec.Value, dropIfVacant)
	case *MemberRecord[StreamsCurrentValue]:
		g, dropIfVacant := groupForReplay(r, r.streams, rec.Group, newStreamsGroup)
		replayValue(r, offset, g.currents, rec.Member, rec.Value, dropIfVacant)
	}
}

// softStreams is the unreplicated state of a streams group. It exists while it has members.
type softStreams struct {
	members    map[string]*softStreamsMember
	layout     *layout
	delayUntil time.Time // end of the initial rebalance delay
	admitted   int       // tasks that memory is reserved for, which can be reassigned even if it is short
	shutdownBy string    // the member that has asked all others to shut down
}

// reserve sets the number of tasks that memory is reserved for. Members take the tasks of an assignment in later
// heartbeats, which cannot be rejected.
func (sg StreamsGroups) reserve(id string, soft *softStreams, tasks int) {
	sg.s.held.add(id, int64(tasks-soft.admitted)*heldTaskSize)
	soft.admitted = tasks
}

// A softStreamsMember outlives its member by up to a session, in case the removal is reverted.
type softStreamsMember struct {
	memberSession
	offsets, endOffsets []kmsg.TaskOffset // of the changelogs, as last reported
	counted             int64             // bytes in the memory account
}

func taskOffsetBytes(lists ...[]kmsg.TaskOffset) (n int64) {
	for _, list := range lists {
		for i := range list {
			n += int64(48 + len(list[i].SubtopologyID))
		}
	}
	return n
}

func (sg StreamsGroups) count(group, member string, m *softStreamsMember) {
	n := int64(memberSize/2+len(group)+len(member)) + taskOffsetBytes(m.offsets, m.endOffsets)
	sg.s.held.add(group, n-m.counted)
	m.counted = n
}

func (sg StreamsGroups) settings(id string) StreamsSettings {
	if sg.s.config.StreamsSettings == nil {
		return StreamsSettings{ConsumerSettings: defaultConsumerSettings}
	}
	return sg.s.config.StreamsSettings(sg.s.image, id)
}

// layoutOf resolves a group's topology, or returns the cached result.
func (sg StreamsGroups) layoutOf(id string, topology *StreamsTopologyValue) *layout {
	if soft := sg.s.soft.streams[id]; soft != nil && soft.layout != nil && soft.layout.image == sg.s.image &&
		soft.layout.topology == topology {
		return soft.layout
	}
	return newLayout(sg.s.image, topology)
}

// loaded starts a full session for every member.
func (sg StreamsGroups) loaded(now time.Time) {
	for _, id := range sortedKeys(sg.s.replicated.streams) {
		startSessions(sg, now, id, sg.s.replicated.streams[id].members.Newest(), sg.settings(id).SessionTimeout)
	}
}

func (sg StreamsGroups) unload() {
	for id, soft := range sg.s.soft.streams {
		sg.reserve(id, soft, 0)
		for _, m := range soft.members {
			sg.s.held.add(id, -m.counted)
		}
	}
}

func (sg StreamsGroups) hasOrMayRegain(id, member string) bool {
	g := sg.s.replicated.streams[id]
	return g != nil && g.hasOrMayRegain(member)
}

func (sg StreamsGroups) sessionTimeout(id, _ string) time.Duration {
	return sg.settings(id).SessionTimeout
}

// restartSession starts a member's session timer, and creates its soft state and the group's if needed.
func (sg StreamsGroups) restartSession(now time.Time, id, member string, timeout time.Duration) {
	soft := sg.s.soft.streams[id]
	if soft == nil {
		soft = &softStreams{members: map[string]*softStreamsMember{}}
		sg.s.soft.streams[id] = soft
	}
	m := soft.members[member]
	if m == nil {
		m = &softStreamsMember{}
		m.session.fire = func(_ *Shard, now time.Time, fx *Effects) {
			timeOutMember(sg, now, id, member, sessionExpired(sg.sessionTimeout(id, member)), fx)
		}
		m.revocation.fire = func(_ *Shard, now time.Time, fx *Effects) { sg.expireRevocation(now, id, member, fx) }
		soft.members[member] = m
		sg.count(id, member, m)
	}
	m.restart(&sg.s.soft.timers, now, timeout)
}

func (sg StreamsGroups) endSession(_ time.Time, id, member string) {
	soft := sg.s.soft.streams[id]
	m := soft.members[member]
	m.stop(&sg.s.soft.timers)
	sg.s.held.add(id, -m.counted)
	delete(soft.members, member)
	if len(soft.members) == 0 {
		sg.reserve(id, soft, 0)
		delete(sg.s.soft.streams, id)
	}
}

// expireRevocation removes a member that is still revoking tasks. If the write fails, the member's next heartbeat
// starts the timer again, or its session expires.
func (sg StreamsGroups) expireRevocation(now time.Time, id, member string, fx *Effects) {
	if g := sg.s.replicated.streams[id]; g != nil && g.currentOf(member).State == tasksUnrevoked {
		timeout := millis(valueOr(g.members, member, StreamsMemberValue{}).RebalanceTimeoutMs)
		sg.removeMember(now, id, member, rebalanceTimedOut("revoke its tasks", timeout), fx)
	}
}

func (sg StreamsGroups) removeMember(now time.Time, id, member string, why departure, fx *Effects) {
	g := sg.s.replicated.streams[id]
	actor, ok := g.noteDeparture(fx, member, why)
	if !ok {
		return
	}
	next := g.groupValue()
	next.Epoch++
	sg.s.held.memberLeft(now, id)
	g.writeRemoval(fx, removal[StreamsGroupValue]{members: []string{member}, actor: actor, next: next})
}

// delete writes the tombstones of a group without members, in an order that Kafka can replay.
func (g *streamsGroup) delete(fx *Effects) {
	for _, member := range sortedKeys(g.targets.Newest()) {
		fx.Append(&MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, g.id, member, nil})
	}
	fx.Append(
		&GroupRecord[StreamsTargetValue]{recordTypeStreamsTarget, g.id, nil},
		&GroupRecord[StreamsGroupValue]{recordTypeStreamsMetadata, g.id, nil},
		&GroupRecord[StreamsTopologyValue]{recordTypeStreamsTopology, g.id, nil},
	)
}

// checkCommitter validates the member and epoch of a commit. An earlier epoch is accepted for the inputs of tasks that
// have been active on the member since that epoch.
func (g *streamsGroup) checkCommitter(c committer) error {
	if c.needsNoMember(g.empty()) {
		return nil
	}
	if _, ok := g.members.Get(c.memberID); !ok {
		return ErrUnknownMemberID
	}
	current := g.currentOf(c.memberID)
	epochs := memberEpochs{current: current.Epoch}
	return epochs.checkCommit(c, func() bool { return g.activeSinceCommitEpoch(current, c) })
}

// activeSinceCommitEpoch reports whether the tasks that read the partitions of a commit have all been active on a
// member since the commit's epoch.
func (g *streamsGroup) activeSinceCommitEpoch(current *StreamsCurrentValue, c committer) bool {
	held := current.held()
	for _, t := range c.partitions {
		subtopology, read := g.readers[t.Topic]
		for _, p := range t.Partitions {
			since, ok := held[roleTask{task{subtopology, p.Partition}, activeRole}]
			if !read || !ok || since > c.generation {
				return false
			}
		}
	}
	return true
}

// checkFetcher validates the member and epoch of an OffsetFetch.
func (g *streamsGroup) checkFetcher(from *Fetcher) error {
	if _, ok := g.members.Get(deref(from.MemberID)); !ok {
		return ErrUnknownMemberID
	}
	return memberEpochs{current: g.currentOf(*from.MemberID).Epoch}.checkFetch(from.Epoch)
}
