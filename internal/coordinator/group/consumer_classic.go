package group

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Online migration (KIP-848): a classic group becomes a consumer group when a consumer-protocol member joins, and its
// other members keep using the classic APIs. It converts back when only classic members remain.

// A subscribedMember is a classic consumer's decoded subscription.
type subscribedMember struct {
	version int16
	topics  []string
	owned   map[string][]int32 // by topic; nil before version 1
	rack    *string
}

// readSubscription reads the embedded protocol's subscription. Versions above 3 are read with the layout of 3.
func readSubscription(metadata []byte) (sub subscribedMember, ok bool) {
	r := kbin.Reader{Src: metadata}
	sub.version = r.Int16()
	for n := r.ArrayLen(); n > 0 && r.Ok(); n-- {
		sub.topics = append(sub.topics, r.String())
	}
	r.NullableBytes()
	if sub.version >= 1 && r.Ok() {
		sub.owned, _ = readNamedPartitions(&r)
	}
	if sub.version >= 2 && r.Ok() {
		r.Int32() // generation
	}
	if sub.version >= 3 && r.Ok() {
		sub.rack = r.NullableString()
	}
	return sub, r.Ok() && sub.version >= 0
}

func readNamedPartitions(r *kbin.Reader) (map[string][]int32, bool) {
	named := map[string][]int32{}
	for n := r.ArrayLen(); n > 0 && r.Ok(); n-- {
		topic := r.String()
		for k := r.ArrayLen(); k > 0 && r.Ok(); k-- {
			named[topic] = append(named[topic], r.Int32())
		}
	}
	return named, r.Ok()
}

// readAssignment decodes a classic consumer assignment and reports whether it has user data.
func readAssignment(assignment []byte) (partitions map[string][]int32, userData, ok bool) {
	if len(assignment) == 0 {
		return nil, false, true
	}
	r := kbin.Reader{Src: assignment}
	version := r.Int16()
	partitions, _ = readNamedPartitions(&r)
	data := r.NullableBytes()
	return partitions, len(data) > 0, r.Ok() && version >= 0
}

// appendAssignment encodes a classic consumer assignment in the version of the member's subscription.
func (s *Shard) appendAssignment(version int16, list []TopicPartitions) []byte {
	b := kbin.AppendInt16(nil, max(min(version, 3), 0))
	topics := s.described(list)
	b = kbin.AppendArrayLen(b, len(topics))
	for _, t := range topics {
		b = kbin.AppendString(b, t.Topic)
		b = kbin.AppendArrayLen(b, len(t.Partitions))
		for _, p := range t.Partitions {
			b = kbin.AppendInt32(b, p)
		}
	}
	return kbin.AppendNullableBytes(b, nil)
}

// byIDs converts topic names to ids, dropping unknown topics.
func (s *Shard) byIDs(named map[string][]int32) ownership {
	o := ownership{}
	for name, partitions := range named {
		topic, ok := s.image.Topic(name)
		if !ok {
			continue
		}
		for _, p := range partitions {
			o[kafka.TopicIDPartition{TopicID: topic.ID, Partition: p}] = 0
		}
	}
	return o
}

// holdings returns the partitions that each classic member may be consuming, or false if the metadata is unreadable. In
// a cooperative rebalance (KIP-429) a member owns its reported partitions until it rejoins without them.
func (s *Shard) holdings(g *classicGroup) ([]ownership, bool) {
	type claim struct {
		member     int
		partitions map[string][]int32
	}
	var sinceAssigned, assigned, beforeAssigned []claim // the newest claim wins
	holdings := make([]ownership, len(g.members))
	for i, m := range g.members {
		sub, subscribed := readSubscription(m.metadataOf(g.protocol))
		named, userData, ok := readAssignment(m.assignment)
		if !subscribed || !ok || userData {
			return nil, false
		}
		holdings[i], assigned = ownership{}, append(assigned, claim{i, named})
		if m.joining || g.state == CompletingRebalance {
			sinceAssigned = append(sinceAssigned, claim{i, sub.owned})
		} else {
			beforeAssigned = append(beforeAssigned, claim{i, sub.owned})
		}
	}
	taken := map[kafka.TopicIDPartition]bool{}
	for _, c := range slices.Concat(sinceAssigned, assigned, beforeAssigned) {
		for p := range s.byIDs(c.partitions) {
			if !taken[p] {
				taken[p], holdings[c.member][p] = true, g.generation
			}
		}
	}
	return holdings, true
}

// upgrade converts a non-empty classic group to a consumer group. Members keep their partitions, and waiting requests
// get ErrRebalanceInProgress.
func (s *Shard) upgrade(now time.Time, g *classicGroup, b *heartbeatUpdate) error {
	switch {
	case s.config.NoUpgrade:
		return notConvertibleError(g.id, "group.consumer.migration.policy forbids it")
	case g.protocolType != consumerProtocolType:
		return wrongTypeError(g.id, fmt.Sprintf("%q", g.protocolType), ConsumerType)
	case len(g.members) > s.config.maxSizes().Consumer:
		return notConvertibleError(g.id, "it is larger than group.consumer.max.size")
	}
	if g.protocol == nil {
		// The first rebalance is in progress. Clients retry this error, whereas GROUP_ID_NOT_FOUND is fatal.
		return ErrCoordinatorNotAvailable
	}
	holdings, ok := s.holdings(g)
	if !ok {
		return notConvertibleError(g.id, "its members use a custom assignor or format")
	}
	var members, targets, currents []Record
	for i, m := range g.members {
		sub, _ := readSubscription(m.metadataOf(g.protocol))
		has := holdings[i]
		classic := &ClassicMember{SessionTimeoutMs: int32(m.sessionTimeout.Milliseconds())}
		for _, p := range m.protocols {
			classic.Protocols = append(classic.Protocols, ClassicProtocol{p.name, p.metadata})
		}
		members = append(members, &ConsumerMemberRecord{Group: g.id, Member: m.id, Value: &ConsumerMemberValue{
			InstanceID: m.instanceID, RackID: sub.rack, ClientID: m.clientID, ClientHost: m.clientHost,
			Topics:             sortedNames(sub.topics),
			RebalanceTimeoutMs: int32(m.rebalanceTimeout.Milliseconds()), Classic: classic,
		}})
		targets = append(targets, &ConsumerTargetMemberRecord{
			Group: g.id, Member: m.id, Value: &ConsumerTargetMemberValue{Partitions: listOf(has)},
		})
		currents = append(currents, &ConsumerCurrentRecord{Group: g.id, Member: m.id, Value: &ConsumerCurrentValue{
			Epoch: g.generation, PreviousEpoch: g.generation, State: memberStable, Assigned: has.list(),
		}})
	}
	records := append([]Record{&GroupMetadataRecord{Group: g.id}}, members...)
	epoch := &ConsumerGroupValue{Epoch: g.generation, Owner: s.held.owner(g.id)}
	records = append(records, &ConsumerGroupRecord{Group: g.id, Value: epoch})
	records = append(records, targets...)
	records = append(records, &ConsumerTargetRecord{Group: g.id, Value: &ConsumerTargetValue{Epoch: g.generation}})
	records = append(records, currents...)

	// The heartbeat continues with the group that these records will produce.
	made := newReplicated(newAccounts(nil, nil))
	for i, rec := range records {
		made.replay(int64(i), -1, rec)
	}
	b.g = made.consumers[g.id]
	b.converts = func() {
		for _, m := range g.members {
			m.replyToJoin(joinError(ErrRebalanceInProgress, m.id), b.fx)
			m.replyToSync(syncError(ErrRebalanceInProgress), b.fx)
			s.restartConsumerSession(now, g.id, m.id, m.sessionTimeout)
		}
		s.forget(g)
	}
	b.fx.Append(records...)
	return nil
}

// downgrade converts a consumer group to a classic group if only classic members remain without gone, and reports
// whether it did. turned lists members that are switching to the classic protocol. The new group rebalances at once.
func (s *Shard) downgrade(
	now time.Time, g *consumerGroup, gone []string, turned map[string]*ClassicMember, fx *Effects,
) bool {
	left := len(g.members.Newest()) - len(gone)
	if left == 0 || s.config.NoDowngrade || left > s.config.maxSizes().Classic || g.classic+len(turned) < left {
		return false
	}
	for id, v := range g.members.Newest() {
		if v.Classic == nil && turned[id] == nil && !slices.Contains(gone, id) {
			return false
		}
	}
	epoch := g.groupValue().Epoch
	classic := newClassicGroup(now, g.id, s.held.of(g.id))
	classic.protocolType, classic.generation = consumerProtocolType, epoch
	for _, id := range sortedKeys(g.members.Newest()) {
		v, _ := g.members.Get(id)
		if slices.Contains(gone, id) {
			continue
		}
		speaks := cmp.Or(turned[id], v.Classic)
		m := &member{
			id: id, instanceID: v.InstanceID, clientID: v.ClientID, clientHost: v.ClientHost,
			sessionTimeout: millis(speaks.SessionTimeoutMs), rebalanceTimeout: millis(v.RebalanceTimeoutMs),
			synced: true,
		}
		version := int16(0)
		for i, p := range speaks.Protocols {
			if sub, ok := readSubscription(p.Metadata); ok && i == 0 {
				version = sub.version
			}
			m.protocols = append(m.protocols, protocol{p.Name, p.Metadata})
		}
		// The member may not have reached its target. If the group is converted again before it has rebalanced, a
		// partition that is missing here would go to another member while this member still consumes it.
		current := g.currentOf(id)
		owned := ownershipOf(slices.Concat(current.Assigned, current.Revoking), epoch)
		m.assignment = s.appendAssignment(version, listOf(owned))
		classic.add(m)
	}
	classic.protocol = classic.choose()
	classic.enter(now, Stable)

	s.deleteConsumer(g, fx)
	// The departing members' partitions are unassigned. A record without a leader makes the next coordinator rebalance
	// too.
	unfinished := classic.record(assigned)
	unfinished.Value.Leader = nil
	fx.Append(unfinished)
	s.soft.groups[g.id] = classic
	classic.held.Add(classic.bytes())
	for _, m := range classic.members {
		s.restartSession(now, classic, m)
	}
	s.onFinish(fx, func(_ WriteID, now time.Time, err error, fx *Effects) {
		if err == nil {
			return
		}
		if s.soft.groups[g.id] == classic {
			for _, m := range classic.members { // the conversion was reverted
				m.replyToJoin(joinError(err, ""), fx)
				m.replyToSync(syncError(err), fx)
			}
			s.forget(classic)
		}
		s.startConsumerTimers(now, g.id)
	})
	s.prepareRebalance(now, classic, fx)
	return true
}

// joinConsumers handles a classic JoinGroup in a consumer group. The client is never the leader, and gets its reply
// when the write commits.
func (s *Shard) joinConsumers(now time.Time, g *consumerGroup, j *join, fx *Effects) {
	var own Effects
	reply, err := s.joinConsumer(now, g, j, &own)
	if err != nil {
		id := "" // as in Kafka, only MEMBER_ID_REQUIRED names a member
		if reply != nil {
			id = reply.MemberID
		}
		fx.Reply(j.to, joinError(err, id))
		return
	}
	*fx = own
	if reply != nil {
		fx.ReplyAfterCommit(j.to, reply)
	}
}

// joinConsumer returns nil, nil if the group was downgraded and the classic group will reply.
func (s *Shard) joinConsumer(now time.Time, g *consumerGroup, j *join, fx *Effects) (*JoinReply, error) {
	req := j.req
	known, isKnown := g.members.Get(req.MemberID)
	owner, instance := g.staticMember(req.InstanceID)
	counted := int64(0)
	if current, ok := g.members.Get(cmp.Or(owner, req.MemberID)); ok {
		counted = consumerMemberBytes("", current)
	}
	switch {
	case s.config.NoUpgrade && s.config.NoDowngrade:
		return nil, ErrInconsistentGroupProtocol
	case !isKnown && !instance && g.full(s.config.maxSizes().Consumer), !s.joinFitsMemory(counted, j):
		return nil, ErrGroupMaxSizeReached
	case req.ProtocolType != consumerProtocolType || len(j.protocols) == 0 || !g.shares(j.protocols, req.MemberID):
		return nil, ErrInconsistentGroupProtocol
	}
	sub, ok := readSubscription(j.protocols[0].metadata)
	if !isKnown && req.InstanceID == nil {
		claimsPartitions := len(s.byIDs(sub.owned)) > 0
		if reply, err := s.checkNewMember(j, claimsPartitions); err != nil {
			return reply, err
		}
	}
	if !ok {
		return nil, ErrInconsistentGroupProtocol
	}
	b := &heartbeatUpdate{s: s, now: now, client: j.client, fx: fx, g: g, id: req.MemberID}
	switch {
	case b.id == "" && req.InstanceID != nil:
		b.id = s.newMemberID(*req.InstanceID)
		if instance {
			b.replaced = owner
			known, isKnown = g.members.Get(owner)
		}
	case b.id == "":
		b.id = s.newMemberID(j.client.ClientID)
	case req.InstanceID != nil:
		if _, err := g.checkMember(b.id, req.InstanceID); err != nil {
			return nil, err
		}
	}
	if isKnown {
		b.known = known
	}
	b.classic = &ClassicMember{SessionTimeoutMs: req.SessionTimeoutMillis}
	for _, p := range j.protocols {
		b.classic.Protocols = append(b.classic.Protocols, ClassicProtocol{p.name, p.metadata})
	}
	if b.replaced != "" && known.Classic == nil &&
		s.downgrade(now, g, nil, map[string]*ClassicMember{owner: b.classic}, fx) {
		s.joinUnknown(now, s.soft.groups[g.id], j, fx)
		return nil, nil
	}
	rebalance := req.RebalanceTimeoutMillis
	if req.Version == 0 || rebalance < 0 {
		rebalance = req.SessionTimeoutMillis
	}
	b.req = &kmsg.ConsumerGroupHeartbeatRequest{
		Group: req.Group, MemberID: b.id, InstanceID: req.InstanceID, RackID: sub.rack,
		RebalanceTimeoutMillis: rebalance,
		SubscribedTopicNames:   append([]string{}, sub.topics...), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	for _, t := range listOf(s.byIDs(sub.owned)) {
		b.req.Topics = append(b.req.Topics,
			kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
	}
	if err := b.update(); err != nil {
		return nil, err
	}
	b.raiseEpoch()
	b.assign()
	step := b.reconcile()

	timers := s.timersOf(g.id, b.id)
	s.soft.timers.stop(&timers.join)
	s.startFence(now, &timers.sync, g.id, b.id, millis(rebalance), missedRebalance)
	protocolType, protocol := consumerProtocolType, j.protocols[0].name
	return &JoinReply{
		Generation: step.Epoch, ProtocolType: &protocolType, Protocol: &protocol, MemberID: b.id,
		Members: []JoinedMember{},
	}, nil
}

// checkNewMember returns nil, nil if a classic member that is not static, and not in the consumer group, may join it now.
// The group does not remember the ids that it returns with ErrMemberIDRequired (KIP-394).
func (s *Shard) checkNewMember(j *join, claimsPartitions bool) (*JoinReply, error) {
	hasID := j.req.MemberID != ""
	switch {
	case claimsPartitions && hasID:
		// The member was removed without noticing, and other members have taken its partitions. With a valid generation it
		// would go on consuming them, and commit its old offsets. This error makes it drop them, as in a classic group.
		return nil, ErrUnknownMemberID
	case claimsPartitions:
		// franz-go repeats its claim after that error. If it had to come back with an id, it would be rejected forever.
		return nil, nil
	case !hasID && j.req.Version >= 4:
		return &JoinReply{MemberID: s.newMemberID(j.client.ClientID)}, ErrMemberIDRequired
	}
	return nil, nil
}

// shares reports whether one of protocols is supported by all classic members except but.
func (g *consumerGroup) shares(protocols []protocol, but string) bool {
	return slices.ContainsFunc(protocols, func(p protocol) bool {
		for id, m := range g.members.Newest() {
			if id != but && m.Classic != nil &&
				!slices.ContainsFunc(m.Classic.Protocols, func(own ClassicProtocol) bool {
					return own.Name == p.name
				}) {
				return false
			}
		}
		return true
	})
}

// checkClassic returns the classic member of a consumer group, after validating its ids and generation.
func (g *consumerGroup) checkClassic(id string, instanceID *string, generation int32) (*ConsumerMemberValue, error) {
	m, err := g.checkMember(id, instanceID)
	switch {
	case err != nil:
		return nil, err
	case m.Classic == nil:
		return nil, ErrUnknownMemberID
	case generation != g.currentOf(id).Epoch:
		return nil, ErrIllegalGeneration
	}
	return m, nil
}

// syncConsumer handles a classic SyncGroup in a consumer group, returning the member's current assignment.
func (s *Shard) syncConsumer(now time.Time, g *consumerGroup, req *kmsg.SyncGroupRequest) (*SyncReply, error) {
	m, err := g.checkClassic(req.MemberID, req.InstanceID, req.Generation)
	if err != nil {
		return nil, err
	}
	current := g.currentOf(req.MemberID)
	named := func(p ClassicProtocol) bool { return req.Protocol == nil || p.Name == *req.Protocol }
	target := g.targetEpoch()
	switch {
	case req.ProtocolType != nil && *req.ProtocolType != consumerProtocolType,
		!slices.ContainsFunc(m.Classic.Protocols, named):
		return nil, ErrInconsistentGroupProtocol
	case target > current.Epoch && current.State != memberUnrevoked:
		return nil, ErrRebalanceInProgress
	}
	s.soft.timers.stop(&s.timersOf(g.id, req.MemberID).sync)
	s.restartConsumerSession(now, g.id, req.MemberID, millis(m.Classic.SessionTimeoutMs))
	sub, _ := readSubscription(m.Classic.Protocols[0].Metadata)
	protocolType, protocol := consumerProtocolType, m.Classic.Protocols[0].Name
	return &SyncReply{
		ProtocolType: &protocolType, Protocol: &protocol, Assignment: s.appendAssignment(sub.version, current.Assigned),
	}, nil
}

// heartbeatConsumer handles a classic Heartbeat in a consumer group. A member whose assignment must change gets
// ErrRebalanceInProgress and must rejoin within its rebalance timeout.
func (s *Shard) heartbeatConsumer(now time.Time, g *consumerGroup, req *kmsg.HeartbeatRequest) error {
	m, err := g.checkClassic(req.MemberID, req.InstanceID, req.Generation)
	if err != nil {
		return err
	}
	s.restartConsumerSession(now, g.id, req.MemberID, millis(m.Classic.SessionTimeoutMs))
	current := g.currentOf(req.MemberID)
	target := g.targetEpoch()
	step := current.Epoch < target || current.State == memberUnrevoked
	if g.classic == len(g.members.Newest()) && s.targetDue(now, g, g.groupValue().Epoch) {
		step = true // with only classic members, a join must trigger the assignment
	}
	if current.State == memberUnreleased {
		subscribed := s.subscriptionOf(g, m)
		for p := range eachPartition(g.targetOf(req.MemberID)) {
			if _, taken := g.owners[p]; !taken && subscribed(p.TopicID) {
				step = true
			}
		}
	}
	if !step {
		return nil
	}
	if timers := s.timersOf(g.id, req.MemberID); !timers.join.running() {
		s.startFence(now, &timers.join, g.id, req.MemberID, millis(m.RebalanceTimeoutMs), missedRebalance)
	}
	return ErrRebalanceInProgress
}

// leaveConsumers handles a LeaveGroup in a consumer group. It bumps the group epoch once for all members.
func (s *Shard) leaveConsumers(
	now time.Time, g *consumerGroup, members []kmsg.LeaveGroupRequestMember, fx *Effects,
) []LeftMember {
	left := make([]LeftMember, len(members))
	var gone []string
	for i, requested := range members {
		left[i] = LeftMember{MemberID: requested.MemberID, InstanceID: requested.InstanceID}
		id := requested.MemberID
		if id == "" && requested.InstanceID != nil {
			id = g.instances[*requested.InstanceID] // removal by an administrator
		}
		if _, err := g.checkMember(id, requested.InstanceID); err != nil {
			left[i].Err = err
		} else if slices.Contains(gone, id) {
			left[i].Err = ErrUnknownMemberID
		} else {
			gone = append(gone, id)
		}
	}
	if gone != nil {
		why := leaveRequested(members[0].Reason)
		if members[0].MemberID == "" {
			why = removedByAdmin(members[0].Reason)
		}
		s.removeConsumers(now, g, gone, why, fx)
	}
	return left
}
