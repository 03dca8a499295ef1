package group

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Kafka 4.4 sends these parameters of warm-up tasks to members, although it assigns no such tasks.
const (
	taskOffsetIntervalMs  = 60_000
	acceptableRecoveryLag = 10_000
)

// streamsRetryInterval is the longest heartbeat interval of a member that waits for internal topics, or for another
// member to release a task.
const streamsRetryInterval = time.Second

// maxClientTags bounds the tags of a member. Kafka Streams permits five.
const maxClientTags = 100

// A StreamsHeartbeatReply is the result of StreamsGroupHeartbeat. On error, only Err is set.
type StreamsHeartbeatReply struct {
	Err      error
	Response kmsg.StreamsGroupHeartbeatResponse
	// Create lists missing internal topics, which the caller should create on behalf of the member. It must not be
	// modified. A later heartbeat lists them again.
	Create []InternalTopic
}

// Rejection implements timeline.Rejecting.
func (r *StreamsHeartbeatReply) Rejection() error { return r.Err }

// Failed implements Response.
func (*StreamsHeartbeatReply) Failed(err error) Response { return &StreamsHeartbeatReply{Err: err} }

// ValidateStreamsHeartbeat runs the checks that do not need a loaded shard. topology is that of req. It returns
// *InvalidRequestError or *InvalidTopologyError.
func ValidateStreamsHeartbeat(req *kmsg.StreamsGroupHeartbeatRequest, topology *StreamsTopologyValue) error {
	h := heartbeatHeader{
		group: req.Group, member: req.MemberID, instanceID: req.InstanceID, rackID: req.RackID,
		epoch: req.MemberEpoch, rebalanceTimeoutMs: req.RebalanceTimeoutMillis,
	}
	joins := h.epoch == joinEpoch
	reportsTasks := req.ActiveTasks != nil
	listsAgree := reportsTasks == (req.StandbyTasks != nil) && reportsTasks == (req.WarmupTasks != nil)
	ownsNothing := reportsTasks && len(req.ActiveTasks)+len(req.StandbyTasks)+len(req.WarmupTasks) == 0
	if err := cmp.Or(
		h.checkMemberID(),
		h.checkGroupID(),
		h.checkOptionalIDs(),
		h.checkRebalanceTimeout(),
		invalidIf(!listsAgree, "ActiveTasks, StandbyTasks and WarmupTasks must be all null or all non-null."),
		invalidIf(joins && !ownsNothing, "The task lists must be empty when (re-)joining."),
		h.checkLeaveEpoch(),
		invalidIf(joins != (topology != nil), "Topology must be provided when (re-)joining, and only then."),
	); err != nil {
		return err
	}
	bad := func(reason string) error { return &InvalidRequestError{Reason: reason} }
	texts := []string{req.Group, req.MemberID, deref(req.InstanceID), deref(req.RackID)}
	switch {
	case len(req.ClientTags) > maxClientTags || slices.ContainsFunc(texts, tooLongForKafka) || hasLongName(req):
		return bad(fmt.Sprintf("A string is too long, or there are more than %d client tags.", maxClientTags))
	case reportedTasks(req) > 4*maxTopologyTasks:
		return bad("The request lists more tasks than a topology can have.")
	case joins:
		return topology.validate()
	}
	return nil
}

// maxNameBytes bounds subtopology ids, process ids and client tags, which are compared for every task, and host names,
// which every member receives.
const maxNameBytes = 255

func hasLongName(req *kmsg.StreamsGroupHeartbeatRequest) bool {
	return (req.UserEndpoint != nil && len(req.UserEndpoint.Host) > maxNameBytes) ||
		len(deref(req.ProcessID)) > maxNameBytes ||
		slices.ContainsFunc(req.ClientTags, func(t kmsg.StreamsGroupHeartbeatRequestClientTag) bool {
			return max(len(t.Key), len(t.Value)) > maxNameBytes
		}) ||
		slices.ContainsFunc(slices.Concat(req.ActiveTasks, req.StandbyTasks, req.WarmupTasks),
			func(t kmsg.TaskIDs) bool { return len(t.SubtopologyID) > maxNameBytes }) ||
		slices.ContainsFunc(slices.Concat(req.TaskOffsets, req.TaskEndOffsets),
			func(o kmsg.TaskOffset) bool { return len(o.SubtopologyID) > maxNameBytes })
}

func reportedTasks(req *kmsg.StreamsGroupHeartbeatRequest) int {
	n := len(req.TaskOffsets) + len(req.TaskEndOffsets)
	for _, t := range slices.Concat(req.ActiveTasks, req.StandbyTasks, req.WarmupTasks) {
		n += max(1, len(t.Partitions))
	}
	return n
}

// Heartbeat handles a member's join, heartbeat or leave. req and its topology must be valid.
func (sg StreamsGroups) Heartbeat(
	now time.Time, to ReplyTo, client RequestContext, req *kmsg.StreamsGroupHeartbeatRequest,
	topology *StreamsTopologyValue,
) Effects {
	var fx Effects
	reply := &StreamsHeartbeatReply{}
	b := streamsHeartbeat{
		StreamsGroups: sg, now: now, client: client, req: req, topology: topology, fx: &fx, resp: &reply.Response,
	}
	steps := []func() error{b.findGroup, b.findMember, b.findTopology, b.checkTasks, b.admit}
	if req.MemberEpoch < 0 {
		steps = steps[:2]
	}
	for _, step := range steps {
		if err := step(); err != nil {
			fx.ReplyAfterCommit(to, reply.Failed(err))
			return fx
		}
	}
	reply.Response.Default()
	reply.Response.MemberID, reply.Response.Status = req.MemberID, []streamsStatus{}
	if req.MemberEpoch < 0 {
		b.leave()
	} else {
		b.run()
		reply.Create = b.layout.missing
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// A streamsHeartbeat holds one heartbeat being processed. The group does not reflect its records until it has ended.
type streamsHeartbeat struct {
	StreamsGroups
	now    time.Time
	client RequestContext
	req    *kmsg.StreamsGroupHeartbeatRequest
	fx     *Effects
	resp   *kmsg.StreamsGroupHeartbeatResponse

	g        *streamsGroup
	classic  *classicGroup // the empty classic group that g replaces, if any
	topology *StreamsTopologyValue
	layout   *layout
	soft     *softStreams

	knownID string              // the id under which g has the member; a restarted static member has a new one
	known   *StreamsMemberValue // previous state; nil for a new member
	member  *StreamsMemberValue // new state
	current *StreamsCurrentValue
	owned   taskSet // what the member reports; nil if it does not
}

// findGroup finds the group, or a placeholder for a member that joins. As in Kafka, a classic group can be converted
// only while it has no members. Its offsets are kept.
func (b *streamsHeartbeat) findGroup() error {
	id, r := b.req.Group, b.s.replicated
	b.g, b.classic = r.streams[id], b.s.group(b.now, id)
	if b.req.MemberEpoch != joinEpoch && !b.g.exists() {
		return errMemberOfUnknownGroup
	}
	if b.classic != nil && b.classic.state != Empty {
		return fmt.Errorf("%w: %s is a classic group; stop all its members before changing group.protocol",
			ErrGroupIDNotFound, id)
	}
	switch {
	case b.g.exists():
	case r.consumers[id].exists(), r.shares[id].exists():
		return wrongTypeError(id, b.s.typeOf(b.now, id), StreamsType)
	case b.g == nil:
		b.g = newStreamsGroup(id, account{})
	}
	return nil
}

// findMember finds the member, by instance id if it is static, and validates its identity.
func (b *streamsHeartbeat) findMember() error {
	g, req := b.g, b.req
	b.knownID = req.MemberID
	owner, static := g.staticMember(req.InstanceID)
	switch {
	case req.MemberEpoch != joinEpoch:
		if _, err := g.checkMember(req.MemberID, req.InstanceID); err != nil {
			return err
		}
	case static && owner != req.MemberID: // a restarted static member asks for the place of its old member id
		if _, taken := g.members.Get(req.MemberID); taken {
			return ErrFencedInstanceID
		}
		if g.currentOf(owner).Epoch != staticLeaveEpoch {
			return ErrUnreleasedInstanceID
		}
		b.knownID = owner
	}
	b.known, _ = g.members.Get(b.knownID)
	b.current = g.currentOf(b.knownID)
	if b.current.Epoch == staticLeaveEpoch && req.MemberEpoch == joinEpoch {
		b.current.Epoch = 0
	}
	return nil
}

// findTopology compares the member's topology with the group's. Only a group without members accepts a new one.
func (b *streamsHeartbeat) findTopology() error {
	stored, ok := b.g.topology.Get(struct{}{})
	switch {
	case !ok && b.topology == nil:
		return ErrFencedMemberEpoch // the member rejoins with its topology
	case !ok:
	case b.topology == nil, b.topology.Epoch < stored.Epoch, sameEncoding(b.topology, stored):
		b.topology = stored
	case b.g.hasMembers():
		return &InvalidRequestError{
			Reason: "The topology differs from the group's. Stop all members before starting one with a new topology.",
		}
	}
	b.layout = b.layoutOf(b.g.id, b.topology)
	return nil
}

func sameEncoding[V any](a, b *V) bool {
	return bytes.Equal(schema.Append(nil, a, 0), schema.Append(nil, b, 0))
}

// checkTasks checks the member's epoch and the tasks that it reports.
func (b *streamsHeartbeat) checkTasks() error {
	req := b.req
	if req.ActiveTasks != nil {
		tasks := func(list []kmsg.TaskIDs) []StreamsTasks {
			return convert(list, func(t kmsg.TaskIDs) StreamsTasks {
				return StreamsTasks{t.SubtopologyID, t.Partitions, nil}
			})
		}
		b.owned = StreamsAssignment{tasks(req.ActiveTasks), tasks(req.StandbyTasks), tasks(req.WarmupTasks)}.set(0)
	}
	var foreign taskSet // reported, but neither held nor the former standby of an active task
	if len(b.owned) > 0 {
		held := b.current.held()
		foreign = b.owned.without(held)
		maps.DeleteFunc(foreign, func(t roleTask, _ int32) bool { return held.has(t.as(activeRole)) })
	}
	epochs := memberEpochs{current: b.current.Epoch, previous: b.current.PreviousEpoch}
	ownsOnlyAssigned := func() bool { return b.owned != nil && len(foreign) == 0 }
	if err := epochs.checkHeartbeat(req.MemberEpoch, ownsOnlyAssigned); err != nil {
		return err
	}
	for t := range foreign {
		if b.layout.problem == nil && (t.partition < 0 || t.partition >= b.layout.tasks[t.subtopology]) {
			return &InvalidRequestError{Reason: "The member reports a task that is not in the topology."}
		}
	}
	return nil
}

// admit applies the heartbeat's fields to a copy of the member, and checks the limits.
func (b *streamsHeartbeat) admit() error {
	req, m := b.req, new(valueOr(b.g.members, b.knownID, StreamsMemberValue{}))
	m.ClientID, m.ClientHost = b.client.ClientID, b.client.ClientHost
	m.InstanceID, m.RackID = cmp.Or(req.InstanceID, m.InstanceID), cmp.Or(req.RackID, m.RackID)
	m.ProcessID = *cmp.Or(req.ProcessID, &m.ProcessID)
	if req.RebalanceTimeoutMillis != unchangedTimeout {
		m.RebalanceTimeoutMs = req.RebalanceTimeoutMillis
	}
	if req.Topology != nil {
		m.TopologyEpoch, m.Endpoint = req.Topology.Epoch, nil
	}
	if e := req.UserEndpoint; e != nil {
		m.Endpoint = &StreamsEndpoint{e.Host, e.Port}
	}
	if req.ClientTags != nil {
		m.Tags = convert(req.ClientTags, func(t kmsg.StreamsGroupHeartbeatRequestClientTag) KeyValue {
			return KeyValue{t.Key, t.Value}
		})
	}
	b.member = m

	growth := streamsMemberBytes(req.MemberID, m)
	if b.known != nil {
		growth -= streamsMemberBytes(req.MemberID, b.known)
	}
	if b.known == nil || b.knownID != req.MemberID {
		growth += b.g.bytes() + int64(3*len(req.MemberID))
	}
	if stored, _ := b.g.topology.Get(struct{}{}); stored != b.topology {
		growth += topologyBytes(struct{}{}, b.topology)
	}
	if !b.g.hasMembers() { // the reservation of a restarted application lasts until its old sessions expire
		growth += b.taskGrowth(cmp.Or(b.s.soft.streams[b.g.id], &softStreams{}).admitted)
	}
	tooMany := b.known == nil && b.g.full(b.s.config.maxSizes().Streams)
	if tooMany || !b.s.held.admit(b.g.id, b.client.Owner, growth) {
		return ErrGroupMaxSizeReached
	}
	return nil
}

// taskGrowth returns the bytes for the topology's tasks beyond those that are held or were admitted before. Standbys
// are charged only when they are assigned; group.streams.max.standby.replicas bounds them.
func (b *streamsHeartbeat) taskGrowth(admitted int) int64 {
	return int64(max(b.layout.taskCount()-max(admitted, len(b.g.holders)), 0)) * heldTaskSize
}

func (l *layout) taskCount() (count int) {
	if l.problem != nil {
		return 0
	}
	for _, n := range l.tasks {
		count += int(n)
	}
	return count
}

// leave removes the member. A static member that leaves temporarily keeps its tasks until its session expires.
func (b *streamsHeartbeat) leave() {
	id := b.req.MemberID
	b.resp.MemberEpoch = b.req.MemberEpoch
	b.restartSession(b.now, b.g.id, id, b.settings(b.g.id).SessionTimeout)
	b.soft = b.s.soft.streams[b.g.id]
	if b.req.ShutdownApplication {
		b.soft.shutdownBy = cmp.Or(b.soft.shutdownBy, id)
	}
	if b.req.MemberEpoch == leaveEpoch {
		b.removeMember(b.now, b.g.id, id, leaveRequested(nil).lastCommit(b.soft.members[id].commits.last, b.now), b.fx)
		return
	}
	kept := b.current.assigned().set(0)
	for t := range kept {
		kept[t] = 0 // the next member starts at epoch 0
	}
	left := newStreamsCurrent(staticLeaveEpoch, b.current.Epoch, tasksStable, kept, nil)
	b.fx.Append(&MemberRecord[StreamsCurrentValue]{recordTypeStreamsCurrent, b.g.id, id, left})
}

// run writes the records of an admitted heartbeat. Each record comes after those that it depends on, so a partial write
// is safe: the group epoch, the member, the target assignment with its epoch last, and the member's assignment.
func (b *streamsHeartbeat) run() {
	g, id, settings := b.g, b.req.MemberID, b.settings(b.g.id)
	b.restartSession(b.now, g.id, id, settings.SessionTimeout)
	b.soft = b.s.soft.streams[g.id]
	b.soft.layout = b.layout
	if !g.hasMembers() {
		b.soft.delayUntil = b.now.Add(settings.InitialDelay)
	}
	if b.soft.shutdownBy != "" && g.stopped() {
		b.soft.shutdownBy = ""
	}
	if b.req.ShutdownApplication {
		b.soft.shutdownBy = cmp.Or(b.soft.shutdownBy, id)
	}
	b.storeOffsets()
	if b.classic != nil {
		b.s.removeGroup(b.classic, b.fx)
	}
	if b.member.TopologyEpoch < b.topology.Epoch {
		b.status(statusStaleTopology, "The member's topology epoch %d is behind the group's topology epoch %d.",
			b.member.TopologyEpoch, b.topology.Epoch)
	}
	epoch := b.raiseEpoch(settings)
	b.writeMember()

	interval, targetEpoch := settings.HeartbeatInterval, g.targetEpoch()
	tasks := valueOr(g.targets, b.knownID, StreamsAssignment{})
	if wait := b.assignmentDelay(epoch, settings); wait > 0 {
		interval = min(interval, wait)
	} else if epoch > targetEpoch && !b.s.held.admit(b.g.id, b.client.Owner, b.taskGrowth(b.soft.admitted)) {
		// An error would end a running application, which can keep its old assignment instead.
		b.status(statusAssignmentDelayed,
			"The coordinator has no memory for these tasks; raise group.coordinator.max.bytes.")
	} else if epoch > targetEpoch {
		targetEpoch, tasks = epoch, b.assign(epoch, settings)
		b.reserve(b.g.id, b.soft, b.layout.taskCount())
	}
	next := b.reconcile(targetEpoch, tasks)
	if next.State == tasksUnreleased || len(b.layout.missing) > 0 {
		interval = min(interval, streamsRetryInterval)
	}
	b.resp.MemberEpoch, b.resp.HeartbeatIntervalMillis = next.Epoch, int32(max(1, interval.Milliseconds()))
	b.resp.TaskOffsetIntervalMillis, b.resp.AcceptableRecoveryLag = taskOffsetIntervalMs, acceptableRecoveryLag
	b.addEndpoints(next)
	b.addStatuses(settings)
}

func (b *streamsHeartbeat) status(code int8, format string, args ...any) {
	b.resp.Status = append(b.resp.Status, newStatus(code, format, args...))
}

func (b *streamsHeartbeat) addStatuses(settings StreamsSettings) {
	if b.layout.problem != nil {
		b.resp.Status = append(b.resp.Status, *b.layout.problem)
	}
	if b.soft.shutdownBy != "" {
		b.status(statusShutdownApplication, "Member %.255s has failed and asked the whole application to shut down.",
			b.soft.shutdownBy)
	}
	missing := slices.DeleteFunc(slices.Clone(settings.RackTags), func(key string) bool {
		_, ok := b.member.tag(key)
		return ok
	})
	if len(missing) > 0 && b.req.Version >= 1 { // older clients fail on this status
		b.status(statusMissingClientTags, "Standby tasks are spread by the client tags %v; set client.tag.%s.", missing,
			missing[0])
	}
}

// storeOffsets keeps the reported changelog offsets, unless memory is short: they are only a hint to the assignor.
func (b *streamsHeartbeat) storeOffsets() {
	m := b.soft.members[b.req.MemberID]
	store := func(stored *[]kmsg.TaskOffset, reported []kmsg.TaskOffset) {
		growth := taskOffsetBytes(reported) - taskOffsetBytes(*stored)
		if reported != nil && b.s.held.admit(b.g.id, b.client.Owner, growth) {
			*stored = convert(reported, func(o kmsg.TaskOffset) kmsg.TaskOffset {
				return kmsg.TaskOffset{SubtopologyID: o.SubtopologyID, Partition: o.Partition, Offset: o.Offset}
			})
			b.count(b.g.id, b.req.MemberID, m)
		}
	}
	store(&m.offsets, b.req.TaskOffsets)
	store(&m.endOffsets, b.req.TaskEndOffsets)
}

// raiseEpoch bumps the group epoch if an input of the assignor has changed, and returns the epoch.
func (b *streamsHeartbeat) raiseEpoch(settings StreamsSettings) int32 {
	old := b.g.groupValue()
	value := StreamsGroupValue{
		Epoch: old.Epoch, MetadataHash: b.layout.hash, ValidatedEpoch: -1,
		Owner:             old.Owner, // a heartbeat from another host must not look like a change
		AssignmentConfigs: []KeyValue{{"num.standby.replicas", strconv.Itoa(settings.Standbys)}},
	}
	if len(settings.RackTags) > 0 {
		value.AssignmentConfigs = append(value.AssignmentConfigs,
			KeyValue{"rack.aware.assignment.tags", strings.Join(settings.RackTags, ",")})
	}
	if b.layout.problem == nil {
		value.ValidatedEpoch = b.topology.Epoch
	}
	reason := events.NewMember
	switch {
	case b.known == nil:
	case b.known.ProcessID != b.member.ProcessID || !slices.Equal(b.known.Tags, b.member.Tags):
		reason = events.SubscriptionChanged
	case !sameEncoding(&old, &value):
		reason = events.MetadataChanged
	default:
		return old.Epoch
	}
	value.Epoch++
	noteHeartbeatEpoch(b.fx, b.g.id, value.Epoch, reason, b.client)
	value.Owner = b.client.Owner
	b.g.writeGroup(b.fx, value)
	if stored, _ := b.g.topology.Get(struct{}{}); stored != b.topology {
		b.fx.Append(&GroupRecord[StreamsTopologyValue]{recordTypeStreamsTopology, b.g.id, b.topology})
	}
	return value.Epoch
}

// writeMember writes the member if it has changed. A restarted static member takes over the records of its old id.
func (b *streamsHeartbeat) writeMember() {
	g, id := b.g, b.req.MemberID
	replaces := b.knownID != id
	b.fx.Splittable = !replaces
	if replaces {
		noteJoined(b.fx, g.id, id, b.client, events.StaticMemberRestart)
		g.writeTombstones(b.fx, b.knownID)
	} else if b.known == nil {
		noteJoined(b.fx, g.id, id, b.client, events.NewMember)
	}
	if replaces || b.known == nil || !sameEncoding(b.known, b.member) {
		b.fx.Append(&MemberRecord[StreamsMemberValue]{recordTypeStreamsMember, g.id, id, b.member})
	}
	if target, ok := g.targets.Get(b.knownID); ok && replaces {
		b.fx.Append(&MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, g.id, id, target})
	}
}

// assignmentDelay returns how long a new target assignment must wait, and adds the status that says so.
func (b *streamsHeartbeat) assignmentDelay(epoch int32, s StreamsSettings) time.Duration {
	if wait := b.soft.delayUntil.Sub(b.now); wait > 0 {
		b.status(statusAssignmentDelayed, "The assignment waits for streams.initial.rebalance.delay.ms.")
		return wait
	}
	wait := b.g.assignmentWait(b.now, s.AssignmentInterval)
	if epoch <= b.g.targetEpoch() || wait == 0 {
		return 0
	}
	b.status(statusAssignmentDelayed, "The assignment waits for streams.assignment.interval.ms.")
	return wait
}

// assign writes a new target assignment, and returns the part of the member that sent the heartbeat.
func (b *streamsHeartbeat) assign(epoch int32, settings StreamsSettings) (own StreamsAssignment) {
	g, members := b.g, maps.Clone(b.g.members.Newest())
	delete(members, b.knownID)
	members[b.req.MemberID] = b.member
	ids := sortedKeys(members)
	all := convert(ids, func(id string) taskAssignee {
		a := taskAssignee{process: members[id].ProcessID}
		for _, key := range settings.RackTags {
			value, _ := members[id].tag(key)
			a.tags = append(a.tags, value)
		}
		if m := b.soft.members[id]; m != nil {
			a.stored = convert(m.offsets, func(o kmsg.TaskOffset) task { return task{o.SubtopologyID, o.Partition} })
		}
		if id == b.req.MemberID {
			id = b.knownID
		}
		a.previous = valueOr(g.targets, id, StreamsAssignment{}).set(0)
		return a
	})
	stateful, stateless := b.layout.allTasks()
	for i, set := range assignTasks(all, stateful, stateless, settings.Standbys) {
		tasks := set.lists(false)
		if _, has := g.targets.Get(ids[i]); !has || !set.sameTasks(all[i].previous) {
			b.fx.Append(&MemberRecord[StreamsAssignment]{recordTypeStreamsTargetMember, g.id, ids[i], &tasks})
		}
		if ids[i] == b.req.MemberID {
			own = tasks
		}
	}
	g.writeTarget(b.fx, ConsumerTargetValue{Epoch: epoch, Timestamp: b.now.UnixMilli()})
	return own
}

// reconcile moves the member one step towards its target, and puts its tasks into the response if it may lack them.
func (b *streamsHeartbeat) reconcile(epoch int32, target StreamsAssignment) *StreamsCurrentValue {
	id, current := b.req.MemberID, b.current
	next := current
	if current.Epoch != epoch || current.State != tasksStable {
		next = b.step(epoch, target.set(epoch))
	}
	changed := next != current && !sameEncoding(next, current)
	if changed || b.knownID != id {
		b.fx.Append(&MemberRecord[StreamsCurrentValue]{recordTypeStreamsCurrent, b.g.id, id, next})
	}
	// The timer is not stopped when the revocation ends, because that write may be reverted.
	if t := &b.soft.members[id].revocation; next.State == tasksUnrevoked && (changed || !t.running()) {
		b.s.soft.timers.set(t, b.now.Add(max(millis(b.member.RebalanceTimeoutMs), time.Millisecond)))
	}
	if !changed && b.owned == nil {
		return next
	}
	// After a lost response, the member reports an old epoch or other tasks.
	if assigned := next.assigned().set(0); b.req.MemberEpoch != current.Epoch || b.req.MemberEpoch == joinEpoch ||
		!assigned.sameTasks(current.assigned().set(0)) || (b.owned != nil && !assigned.sameTasks(b.owned)) {
		a := next.assigned().wire()
		b.resp.ActiveTasks, b.resp.StandbyTasks, b.resp.WarmupTasks = a.ActiveTasks, a.StandbyTasks, a.WarmupTasks
	}
	return next
}

// step returns the member's next assignment. The member first confirms that it has revoked the tasks that it loses.
// Only then does it move to the target's epoch, and get those of its new tasks that no other member holds. A task that
// only changes its role is never taken away in between, so that the client keeps its stores open.
func (b *streamsHeartbeat) step(epoch int32, target taskSet) *StreamsCurrentValue {
	current := b.current
	assigned := current.assigned().set(current.Epoch)
	if b.mayRun(current.revoking().set(0), assigned) {
		return current
	}
	lost := assigned.without(target)
	maps.DeleteFunc(lost, func(t roleTask, _ int32) bool { return target.has(t.as(activeRole)) })
	assigned = assigned.without(lost)
	for t := range lost {
		if standby := t.as(standbyRole); target.has(standby) && b.released(standby) {
			assigned[standby] = current.Epoch
		}
	}
	if b.mayRun(lost, assigned) {
		return newStreamsCurrent(current.Epoch, current.PreviousEpoch, tasksUnrevoked, assigned, lost)
	}
	state, previous := tasksStable, current.PreviousEpoch
	for t := range target.without(assigned) {
		if b.released(t) {
			delete(assigned, t.as(standbyRole))
			delete(assigned, t.as(warmupRole))
			assigned[t] = epoch
		} else {
			state = tasksUnreleased
		}
	}
	if epoch != current.Epoch {
		previous = current.Epoch
	}
	return newStreamsCurrent(epoch, previous, state, assigned, nil)
}

// mayRun reports whether the member may still run one of the lost tasks, in any role that it does not keep.
func (b *streamsHeartbeat) mayRun(lost, kept taskSet) bool {
	for t := range lost {
		for role := range warmupRole + 1 {
			if b.owned == nil || (b.owned.has(t.as(role)) && !kept.has(t.as(role))) {
				return true
			}
		}
	}
	return false
}

// released reports whether the member may start a task. A task is active on at most one member. A process has it in at
// most one role, because its members share one state directory.
func (b *streamsHeartbeat) released(t roleTask) bool {
	for _, h := range b.g.holders[t.task] {
		if h.member == b.knownID {
			continue // step has established that the member no longer runs it
		}
		if t.role == activeRole && h.role == activeRole {
			return false
		}
		if m, ok := b.g.members.Get(h.member); ok && m.ProcessID == b.member.ProcessID {
			return false
		}
	}
	return true
}
