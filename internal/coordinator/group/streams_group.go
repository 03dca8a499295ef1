package group

import (
	"hash/fnv"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/internal/telemetry/events"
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
	id       string
	epoch    *shard.Table[struct{}, *StreamsGroupValue]
	topology *shard.Table[struct{}, *StreamsTopologyValue]
	target   *shard.Table[struct{}, *StreamsTargetValue]
	members  *shard.Table[string, *StreamsMemberValue]
	targets  *shard.Table[string, *StreamsAssignment]
	currents *shard.Table[string, *StreamsCurrentValue]

	// The other fields follow from the newest state.
	readers   map[string]string // subtopology by input topic
	instances map[string]string // member by instance id
	holders   map[task][]holder
	endpoints uint32 // sum of endpointSum over the members
}

// A holder is a member that has a task assigned, or has not yet confirmed its revocation.
type holder struct {
	member string
	role   taskRole
}

func newStreamsGroup(id string, h *shard.Account) *streamsGroup {
	g := &streamsGroup{
		id: id, instances: map[string]string{}, holders: map[task][]holder{},
		epoch:  shard.NewTable(shard.Watch[struct{}, *StreamsGroupValue]{}),
		target: shard.NewTable(shard.Watch[struct{}, *StreamsTargetValue]{}),
		targets: shard.NewTable(shard.Watch[string, *StreamsAssignment]{
			Size: streamsTargetBytes, Held: h.Add,
		}),
	}
	g.topology = shard.NewTable(shard.Watch[struct{}, *StreamsTopologyValue]{
		Changed: g.topologyChanged, Size: topologyBytes, Held: h.Add,
	})
	g.members = shard.NewTable(shard.Watch[string, *StreamsMemberValue]{
		Changed: g.memberChanged, Size: streamsMemberBytes, Held: h.Add,
	})
	g.currents = shard.NewTable(shard.Watch[string, *StreamsCurrentValue]{
		Changed: g.currentChanged, Size: streamsCurrentBytes, Held: h.Add,
	})
	return g
}

func (g *streamsGroup) topologyChanged(_ struct{}, _, is shard.Value[*StreamsTopologyValue]) {
	g.readers = map[string]string{}
	for i := 0; is.OK && i < len(is.V.Subtopologies); i++ {
		for _, topic := range is.V.Subtopologies[i].inputs() {
			g.readers[topic] = is.V.Subtopologies[i].ID
		}
	}
}

func (g *streamsGroup) memberChanged(id string, was, is shard.Value[*StreamsMemberValue]) {
	if was.OK && was.V.InstanceID != nil && g.instances[*was.V.InstanceID] == id {
		delete(g.instances, *was.V.InstanceID)
	}
	if is.OK && is.V.InstanceID != nil {
		g.instances[*is.V.InstanceID] = id
	}
	current, _ := g.currents.Get(id)
	g.endpoints += endpointSum(is.V, current) - endpointSum(was.V, current)
}

func (g *streamsGroup) currentChanged(id string, was, is shard.Value[*StreamsCurrentValue]) {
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
	_, _ = h.Write(codec.Append(codec.Append(nil, m.Endpoint, 0), new(current.assigned()), 0))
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
	n := len(codec.Append(nil, v, 0))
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
	return int64(memberSize + len(id) + 32*len(v.Tags) + len(codec.Append(nil, v, 0)))
}

func (g *streamsGroup) bytes() int64 { return int64(consumerGroupSize + 2*len(g.id)) }

// exists reports whether the group is visible to requests. g may be nil.
func (g *streamsGroup) exists() bool {
	return g != nil && (len(g.epoch.Newest()) > 0 || len(g.members.Newest()) > 0)
}

// hasMembers may be called on nil.
func (g *streamsGroup) hasMembers() bool { return g != nil && len(g.members.Newest()) > 0 }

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

func (g *streamsGroup) groupValue() StreamsGroupValue {
	return valueOr(g.epoch, struct{}{}, StreamsGroupValue{Epoch: firstConsumerEpoch, ValidatedEpoch: -1})
}

func (g *streamsGroup) targetValue() StreamsTargetValue {
	return valueOr(g.target, struct{}{}, StreamsTargetValue{Epoch: firstConsumerEpoch})
}

func (g *streamsGroup) currentOf(member string) *StreamsCurrentValue {
	return new(valueOr(g.currents, member, StreamsCurrentValue{State: tasksStable}))
}

func (g *streamsGroup) stateName() string {
	return streamsState(g.groupValue(), g.targetValue().Epoch, g.members.Newest(), g.currents.Newest())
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
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.epoch, struct{}{}, rec.Value, r.dropStreams(g))
	case *GroupRecord[StreamsTopologyValue]:
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.topology, struct{}{}, rec.Value, r.dropStreams(g))
	case *GroupRecord[StreamsTargetValue]:
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.target, struct{}{}, rec.Value, r.dropStreams(g))
	case *MemberRecord[StreamsMemberValue]:
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.members, rec.Member, rec.Value, r.dropStreams(g))
	case *MemberRecord[StreamsAssignment]:
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.targets, rec.Member, rec.Value, r.dropStreams(g))
	case *MemberRecord[StreamsCurrentValue]:
		g := r.streamsGroup(rec.Group)
		replayValue(r, offset, g.currents, rec.Member, rec.Value, r.dropStreams(g))
	}
}

// streamsGroup returns the group with the given id, creating it if needed.
func (r *replicated) streamsGroup(id string) *streamsGroup {
	g := r.streams[id]
	if g == nil {
		g = newStreamsGroup(id, r.held)
		r.streams[id] = g
		r.held.Add(g.bytes())
	}
	return g
}

// dropStreams returns a function that forgets g if it has no records left.
func (r *replicated) dropStreams(g *streamsGroup) func() {
	return func() {
		if g.epoch.Vacant() && g.topology.Vacant() && g.target.Vacant() && g.members.Vacant() && g.targets.Vacant() &&
			g.currents.Vacant() && r.streams[g.id] == g {
			delete(r.streams, g.id)
			r.held.Add(-g.bytes())
		}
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
func (sg StreamsGroups) reserve(soft *softStreams, tasks int) {
	sg.s.held.Add(int64(tasks-soft.admitted) * heldTaskSize)
	soft.admitted = tasks
}

// A softStreamsMember outlives its member by up to a session, in case the removal is reverted.
type softStreamsMember struct {
	session, revocation timer
	committedAt         time.Time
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
	sg.s.held.Add(n - m.counted)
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
		timeout := sg.settings(id).SessionTimeout
		for _, member := range sortedKeys(sg.s.replicated.streams[id].members.Newest()) {
			sg.restartSession(now, id, member, timeout)
		}
	}
}

func (sg StreamsGroups) unload() {
	for _, soft := range sg.s.soft.streams {
		sg.reserve(soft, 0)
		for _, m := range soft.members {
			sg.s.held.Add(-m.counted)
		}
	}
}

// restartSession starts a member's session timer, and creates its soft state and the group's if needed.
func (sg StreamsGroups) restartSession(now time.Time, id, member string, timeout time.Duration) *softStreams {
	soft := sg.s.soft.streams[id]
	if soft == nil {
		soft = &softStreams{members: map[string]*softStreamsMember{}}
		sg.s.soft.streams[id] = soft
	}
	m := soft.members[member]
	if m == nil {
		m = &softStreamsMember{}
		m.session.fire = func(_ *Shard, now time.Time, fx *Effects) { sg.expireSession(now, id, member, fx) }
		m.revocation.fire = func(_ *Shard, _ time.Time, fx *Effects) { sg.expireRevocation(id, member, fx) }
		soft.members[member] = m
		sg.count(id, member, m)
	}
	sg.s.soft.timers.set(&m.session, now.Add(timeout))
	return soft
}

func (sg StreamsGroups) expireSession(now time.Time, id, member string, fx *Effects) {
	g, timeout := sg.s.replicated.streams[id], sg.settings(id).SessionTimeout
	if g != nil && (g.members.Newest()[member] != nil || g.members.Unsettled(member)) {
		sg.restartSession(now, id, member, timeout)
		sg.remove(g, member, sessionExpired(timeout), fx)
		return
	}
	soft := sg.s.soft.streams[id]
	sg.s.soft.timers.stop(&soft.members[member].revocation)
	sg.s.held.Add(-soft.members[member].counted)
	if delete(soft.members, member); len(soft.members) == 0 {
		sg.reserve(soft, 0)
		delete(sg.s.soft.streams, id)
	}
}

func (sg StreamsGroups) expireRevocation(id, member string, fx *Effects) {
	if g := sg.s.replicated.streams[id]; g != nil && g.currentOf(member).State == tasksUnrevoked {
		timeout := millis(valueOr(g.members, member, StreamsMemberValue{}).RebalanceTimeoutMs)
		sg.remove(g, member, rebalanceTimedOut("revoke its tasks", timeout), fx)
	}
}

// remove removes a member, if it exists. The next heartbeat computes the new assignment.
func (sg StreamsGroups) remove(g *streamsGroup, member string, why departure, fx *Effects) {
	m, ok := g.members.Get(member)
	if !ok {
		return
	}
	actor, value := ledger.Client(m.ClientID, m.ClientHost), g.groupValue()
	value.Epoch++
	noteLeft(fx, g.id, member, actor, millis(m.RebalanceTimeoutMs), why)
	noteGroupEpoch(fx, g.id, value.Epoch, ledger.MemberRemoved, actor)
	fx.Append(g.tombstones(member)...)
	fx.Append(&GroupRecord[StreamsGroupValue]{recordTypeStreamsMetadata, g.id, &value})
	if len(g.members.Newest()) == 1 { // an empty group has nothing to assign
		target := &StreamsTargetValue{Epoch: value.Epoch}
		fx.Append(&GroupRecord[StreamsTargetValue]{recordTypeStreamsTarget, g.id, target})
	}
}

func (g *streamsGroup) tombstones(member string) []Record {
	return []Record{
		&MemberRecord[StreamsCurrentValue]{recordTypeStreamsCurrent, g.id, member, nil},
		&MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, g.id, member, nil},
		&MemberRecord[StreamsMemberValue]{recordTypeStreamsMember, g.id, member, nil},
	}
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
	if c.generation < 0 && (!g.hasMembers() || c.transactional && c.memberID == "" && c.instanceID == nil) {
		return nil // an administrator, or a producer before KIP-447
	}
	stale, current := ErrStaleMemberEpoch, g.currentOf(c.memberID)
	if c.transactional && c.version < 6 {
		stale = ErrIllegalGeneration
	}
	switch _, ok := g.members.Get(c.memberID); {
	case !ok:
		return ErrUnknownMemberID
	case !c.transactional && c.version < 9:
		return ErrUnsupportedVersion
	case c.generation == current.Epoch:
		return nil
	case c.generation > current.Epoch || c.generation < 0:
		return stale
	}
	held := current.held()
	for _, t := range c.partitions {
		subtopology, read := g.readers[t.Topic]
		for _, p := range t.Partitions {
			since, ok := held[roleTask{task{subtopology, p.Partition}, activeRole}]
			if !read || !ok || since > c.generation {
				return stale
			}
		}
	}
	return nil
}

// checkFetcher validates the member and epoch of an OffsetFetch.
func (g *streamsGroup) checkFetcher(from *Fetcher) error {
	if _, ok := g.members.Get(deref(from.MemberID)); !ok {
		return ErrUnknownMemberID
	}
	if g.currentOf(*from.MemberID).Epoch != from.Epoch {
		return ErrStaleMemberEpoch
	}
	return nil
}
