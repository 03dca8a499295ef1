package group

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Consumer group states in addition to Empty and Stable.
const (
	Assigning   = "Assigning"
	Reconciling = "Reconciling"
)

// A ConsumerHeartbeatReply is the result of ConsumerGroupHeartbeat. On error, only Err is set.
type ConsumerHeartbeatReply struct {
	Err      error
	MemberID string
	Epoch    int32
	Interval time.Duration // until the next heartbeat
	// Assignment is the member's full assignment. It is sent only if HasAssignment is set.
	Assignment    []TopicPartitions
	HasAssignment bool
}

// Rejection implements timeline.Rejecting.
func (r *ConsumerHeartbeatReply) Rejection() error { return r.Err }

// Failed implements Response.
func (*ConsumerHeartbeatReply) Failed(err error) Response { return &ConsumerHeartbeatReply{Err: err} }

// ValidateConsumerHeartbeat runs the checks that do not need a loaded shard. It returns *InvalidRequestError or
// ErrUnsupportedAssignor.
func (c Config) ValidateConsumerHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest) error {
	c = c.withDefaults()
	h := heartbeatHeader{
		group: req.Group, member: req.MemberID, instanceID: req.InstanceID, rackID: req.RackID,
		epoch: req.MemberEpoch, rebalanceTimeoutMs: req.RebalanceTimeoutMillis,
	}
	// In version 0 the coordinator generates the id of a member that joins. Later, the client does (KIP-1082).
	if needsMemberID := req.Version >= 1 || h.epoch > 0 || h.epoch == leaveEpoch; needsMemberID {
		if err := h.checkMemberID(); err != nil {
			return err
		}
	}
	joins := h.epoch == joinEpoch
	ownsNothing := req.Topics != nil && len(req.Topics) == 0
	subscribes := req.SubscribedTopicNames != nil || req.SubscribedTopicRegex != nil
	if err := cmp.Or(
		h.checkGroupID(),
		h.checkOptionalIDs(),
		h.checkRebalanceTimeout(),
		invalidIf(joins && !ownsNothing, "TopicPartitions must be empty when (re-)joining."),
		invalidIf(joins && !subscribes,
			"Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."),
		h.checkLeaveEpoch(),
	); err != nil {
		return err
	}
	if req.ServerAssignor != nil && !slices.Contains(c.ConsumerAssignors, *req.ServerAssignor) {
		return fmt.Errorf("%w: %q; supported assignors are %v", ErrUnsupportedAssignor, *req.ServerAssignor,
			c.ConsumerAssignors)
	}
	return nil
}

// ConsumerGroupHeartbeat handles a member's join, heartbeat or leave (KIP-848).
func (s *Shard) ConsumerGroupHeartbeat(
	now time.Time, to ReplyTo, client RequestContext, req *kmsg.ConsumerGroupHeartbeatRequest,
) Effects {
	var fx Effects
	reply, err := s.consumerHeartbeat(now, client, req, &fx)
	if err != nil {
		fx, reply = Effects{}, &ConsumerHeartbeatReply{Err: err}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

func (s *Shard) consumerHeartbeat(
	now time.Time, client RequestContext, req *kmsg.ConsumerGroupHeartbeatRequest, fx *Effects,
) (*ConsumerHeartbeatReply, error) {
	if err := s.config.ValidateConsumerHeartbeat(req); err != nil {
		return nil, err
	}
	if req.MemberEpoch < 0 {
		return s.consumerLeaves(now, req, fx)
	}
	b := &heartbeatUpdate{s: s, now: now, client: client, req: req, fx: fx}
	if err := b.findGroup(); err != nil {
		return nil, err
	}
	if err := b.findMember(); err != nil {
		return nil, err
	}
	if err := b.checkEpoch(); err != nil {
		return nil, err
	}
	if err := b.update(); err != nil {
		return nil, err
	}
	if !b.current().known() && (req.Topics == nil || len(req.Topics) > 0) {
		return nil, ErrFencedMemberEpoch
	}
	b.raiseEpoch()
	b.assign()
	reply := b.reconcile()
	if b.converts != nil {
		b.converts()
	}
	return reply, nil
}

// consumerLeaves removes a member. A static member that leaves temporarily keeps its partitions until its session
// expires.
func (s *Shard) consumerLeaves(
	now time.Time, req *kmsg.ConsumerGroupHeartbeatRequest, fx *Effects,
) (*ConsumerHeartbeatReply, error) {
	g := s.replicated.consumers[req.Group]
	if !g.exists() {
		return nil, errMemberOfUnknownGroup
	}
	if _, err := g.checkMember(req.MemberID, req.InstanceID); err != nil {
		return nil, err
	}
	if req.MemberEpoch == staticLeaveEpoch {
		current := g.currentOf(req.MemberID)
		kept := ownership{}
		for p := range eachPartition(current.Assigned) {
			kept[p] = 0
		}
		s.writeCurrent(now, g, req.MemberID, &ConsumerCurrentValue{
			Epoch: staticLeaveEpoch, PreviousEpoch: current.Epoch, State: memberStable, Assigned: kept.list(),
		}, 0, fx)
	} else {
		s.removeConsumers(now, g, []string{req.MemberID}, leaveRequested(nil), fx)
	}
	return &ConsumerHeartbeatReply{MemberID: req.MemberID, Epoch: req.MemberEpoch}, nil
}

// A heartbeatUpdate holds one heartbeat being processed, and the group state that its records will produce.
type heartbeatUpdate struct {
	s      *Shard
	now    time.Time
	client RequestContext
	req    *kmsg.ConsumerGroupHeartbeatRequest
	fx     *Effects

	g        *consumerGroup
	id       string               // member id; generated if the client sent none
	known    *ConsumerMemberValue // previous state; nil for a new member
	replaced string               // id of the static member being replaced, if any
	member   *ConsumerMemberValue // new state
	changed  bool                 // the subscription changed
	classic  *ClassicMember       // set for a classic-protocol member
	converts func()               // drops the classic group being converted, if any

	epoch       int32 // group epoch
	hash        int64
	raise       bool // the group epoch must be bumped
	targetEpoch int32
	target      []TopicPartitions // the member's target assignment
}

// findGroup finds or creates the consumer group, converting a classic group if allowed.
func (b *heartbeatUpdate) findGroup() error {
	b.g = b.s.replicated.consumers[b.req.Group]
	if b.g.exists() {
		return nil
	}
	if b.req.MemberEpoch != joinEpoch {
		return errMemberOfUnknownGroup
	}
	if actual := b.s.typeOf(b.now, b.req.Group); actual == ShareType || actual == StreamsType {
		return wrongTypeError(b.req.Group, actual, ConsumerType)
	}
	if b.g == nil {
		b.g = newConsumerGroup(b.req.Group, account{}) // placeholder until its records are replayed
	}
	classic := b.s.group(b.now, b.req.Group)
	switch {
	case classic == nil:
		return nil
	case classic.state == Empty:
		b.fx.Append(&GroupMetadataRecord{Group: classic.id})
		b.converts = func() { b.s.forget(classic) }
		return nil
	}
	return b.s.upgrade(b.now, classic, b)
}

// findMember finds the member, by instance id if it is static, and validates its identity.
func (b *heartbeatUpdate) findMember() error {
	g, req := b.g, b.req
	b.id = req.MemberID
	if b.id == "" {
		b.id = b.s.config.NewUUID()
	}
	owner, instance := g.staticMember(req.InstanceID)
	known, ok := g.members.Get(b.id)
	addsMember := !ok && !instance
	if addsMember && g.full(b.s.config.maxSizes().Consumer) {
		return ErrGroupMaxSizeReached
	}
	if !b.fitsMemory(known) {
		return ErrGroupMaxSizeReached
	}
	switch {
	case req.MemberEpoch > 0:
		if _, err := g.checkMember(b.id, req.InstanceID); err != nil {
			return err
		}
	case instance:
		known, ok = g.members.Get(owner)
		if g.currentOf(owner).Epoch != staticLeaveEpoch && known.Classic == nil {
			if owner == b.id {
				break // the same process rejoins, after it was fenced or its join response was lost
			}
			return ErrUnreleasedInstanceID
		}
		b.replaced = owner
	}
	if ok {
		b.known = known
	}
	return nil
}

// fitsMemory reports whether the memory limit admits the heartbeat. A known member is charged only for its growth.
func (b *heartbeatUpdate) fitsMemory(known *ConsumerMemberValue) bool {
	req := b.req
	n := consumerMemberBytes("", &ConsumerMemberValue{
		ClientID: b.client.ClientID, InstanceID: req.InstanceID, RackID: req.RackID,
		Regex: req.SubscribedTopicRegex, Topics: req.SubscribedTopicNames,
	})
	if known != nil {
		n -= consumerMemberBytes("", known)
	} else {
		n += b.g.bytes() + int64(4*len(req.MemberID))
	}
	return b.s.held.admit(b.g.id, b.client.Owner, n)
}

// checkEpoch fences a member with a wrong epoch.
func (b *heartbeatUpdate) checkEpoch() error {
	current := b.current()
	epochs := memberEpochs{current: current.Epoch, previous: current.PreviousEpoch}
	return epochs.checkHeartbeat(b.req.MemberEpoch, func() bool {
		if b.req.Topics == nil {
			return false // the member does not say what it owns
		}
		assigned := ownershipOf(current.Assigned, current.Epoch)
		for p := range b.owned() {
			if _, ok := assigned[p]; !ok {
				return false
			}
		}
		return true
	})
}

// current returns the current assignment of the member, or of the static member that it replaces.
func (b *heartbeatUpdate) current() *ConsumerCurrentValue {
	if b.replaced != "" {
		return b.g.currentOf(b.replaced)
	}
	return b.g.currentOf(b.id)
}

func (b *heartbeatUpdate) owned() map[kafka.TopicIDPartition]struct{} {
	owned := map[kafka.TopicIDPartition]struct{}{}
	for _, t := range b.req.Topics {
		for _, partition := range t.Partitions {
			owned[kafka.TopicIDPartition{TopicID: t.TopicID, Partition: partition}] = struct{}{}
		}
	}
	return owned
}

// update applies the heartbeat's fields to the member, and writes the member if it changed.
func (b *heartbeatUpdate) update() error {
	req := b.req
	m := &ConsumerMemberValue{RebalanceTimeoutMs: req.RebalanceTimeoutMillis}
	if b.known != nil {
		*m = *b.known
	}
	m.ClientID, m.ClientHost, m.Classic = b.client.ClientID, b.client.ClientHost, b.classic
	if b.classic != nil {
		m.Regex, m.Assignor = nil, nil // not part of the classic protocol
	}
	if req.InstanceID != nil {
		m.InstanceID = req.InstanceID
	}
	if req.RackID != nil {
		m.RackID = req.RackID
	}
	if req.RebalanceTimeoutMillis != unchangedTimeout {
		m.RebalanceTimeoutMs = req.RebalanceTimeoutMillis
	}
	if req.SubscribedTopicNames != nil {
		m.Topics = sortedNames(req.SubscribedTopicNames)
	}
	if req.SubscribedTopicRegex != nil {
		m.Regex = req.SubscribedTopicRegex
	}
	if req.ServerAssignor != nil {
		m.Assignor = req.ServerAssignor
	}
	b.member = m

	var was ConsumerMemberValue
	if b.known != nil {
		was = *b.known
	}
	names := !slices.Equal(was.Topics, m.Topics)
	oldRegex, newRegex := deref(was.Regex), deref(m.Regex)
	b.changed = names || oldRegex != newRegex
	b.raise = names
	dropRegex := ""
	if oldRegex != newRegex {
		if oldRegex != "" && b.g.byRegex[oldRegex] == 1 {
			dropRegex = oldRegex
		}
		_, resolved := b.g.regexes.Get(newRegex)
		switch {
		case newRegex == "" || resolved:
			b.raise = true
		case b.g.byRegex[newRegex] == 0:
			if err := checkRegex(newRegex); err != nil {
				return fmt.Errorf("%w: %v", ErrInvalidRegularExpression, err)
			}
		}
	}
	if b.known != nil && deref(was.Assignor) != deref(m.Assignor) &&
		b.preferred(b.g.assignors) != b.preferred(b.assignors()) {
		b.raise = true
	}

	if b.known == nil {
		noteJoined(b.fx, b.g.id, b.id, b.client, events.NewMember)
	}
	if b.replaced != "" {
		noteJoined(b.fx, b.g.id, b.id, b.client, events.StaticMemberRestart)
		b.replaceStatic()
	} else if b.known == nil || !sameMember(b.known, m) {
		b.fx.Append(&ConsumerMemberRecord{Group: b.g.id, Member: b.id, Value: m})
	}
	if _, ok := b.g.regexes.Get(dropRegex); ok && dropRegex != "" {
		b.fx.Append(&ConsumerRegexRecord{Group: b.g.id, Regex: dropRegex})
	}
	return nil
}

func sameMember(a, b *ConsumerMemberValue) bool {
	return equalStrings(a.InstanceID, b.InstanceID) && equalStrings(a.RackID, b.RackID) && a.ClientID == b.ClientID &&
		a.ClientHost == b.ClientHost &&
		slices.Equal(a.Topics, b.Topics) && equalStrings(a.Regex, b.Regex) &&
		a.RebalanceTimeoutMs == b.RebalanceTimeoutMs &&
		equalStrings(a.Assignor, b.Assignor) && sameClassic(a.Classic, b.Classic)
}

func sameClassic(a, b *ClassicMember) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.SessionTimeoutMs == b.SessionTimeoutMs &&
		slices.EqualFunc(a.Protocols, b.Protocols, func(a, b ClassicProtocol) bool {
			return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
		})
}

// replaceStatic transfers a static member's assignment to its new member id.
func (b *heartbeatUpdate) replaceStatic() {
	g := b.g
	current := *g.currentOf(b.replaced)
	current.Epoch, current.PreviousEpoch = 0, 0
	target := g.targetOf(b.replaced)
	if b.replaced != b.id {
		g.writeTombstones(b.fx, b.replaced)
	}
	b.fx.Append(
		&ConsumerMemberRecord{Group: g.id, Member: b.id, Value: b.member},
		&ConsumerTargetMemberRecord{Group: g.id, Member: b.id, Value: &ConsumerTargetMemberValue{Partitions: target}},
		&ConsumerCurrentRecord{Group: g.id, Member: b.id, Value: &current},
	)
}

// raiseEpoch bumps the group epoch if the subscriptions or the topic metadata changed.
func (b *heartbeatUpdate) raiseEpoch() {
	soft := b.s.softConsumer(b.g.id)
	stored := b.g.groupValue()
	b.epoch, b.hash = stored.Epoch, stored.MetadataHash
	if b.raise || soft.checked != b.s.topology || soft.hash != b.hash { // hashes differ after a failed write
		hash := b.s.topicsHash(b.topics())
		b.raise = b.raise || hash != b.hash
		b.hash, soft.hash, soft.checked = hash, hash, b.s.topology
	}
	if b.raise {
		b.epoch++
		b.noteRaised()
		b.g.writeGroup(b.fx, ConsumerGroupValue{Epoch: b.epoch, MetadataHash: b.hash, Owner: b.client.Owner})
		if len(b.g.oldHash.Newest()) > 0 {
			b.fx.Append(&ConsumerPartitionsRecord{Group: b.g.id})
		}
	}
}

// topics counts subscribers by topic, including this heartbeat's change.
func (b *heartbeatUpdate) topics() map[string]int {
	change := map[string]*ConsumerMemberValue{b.id: b.member}
	if b.replaced != "" && b.replaced != b.id {
		change[b.replaced] = nil
	}
	return b.g.topics(change, nil)
}

// topics counts subscribers by topic. change overrides members (nil removes one), and resolved overrides regular
// expression results.
func (g *consumerGroup) topics(change map[string]*ConsumerMemberValue, resolved map[string][]string) map[string]int {
	counts := make(map[string]int, len(g.byTopic))
	maps.Copy(counts, g.byTopic)
	regexes := make(map[string]int, len(g.byRegex))
	maps.Copy(regexes, g.byRegex)
	count := func(m *ConsumerMemberValue, n int) {
		for _, topic := range m.Topics {
			add(counts, topic, n)
		}
		if regex := deref(m.Regex); regex != "" {
			add(regexes, regex, n)
		}
	}
	for id, is := range change {
		if was, ok := g.members.Get(id); ok {
			count(was, -1)
		}
		if is != nil {
			count(is, 1)
		}
	}
	for regex := range regexes {
		matched, ok := resolved[regex]
		if v, old := g.regexes.Get(regex); old && !ok {
			matched = v.Topics
		}
		for _, topic := range matched {
			counts[topic]++
		}
	}
	return counts
}

// assignors counts members by preferred assignor, including this heartbeat's change.
func (b *heartbeatUpdate) assignors() map[string]int {
	counts := map[string]int{}
	maps.Copy(counts, b.g.assignors)
	if b.known != nil && deref(b.known.Assignor) != "" {
		add(counts, *b.known.Assignor, -1)
	}
	if deref(b.member.Assignor) != "" {
		add(counts, *b.member.Assignor, 1)
	}
	return counts
}

// preferred returns the assignor with the most votes. Ties go to the first configured one.
func (b *heartbeatUpdate) preferred(counts map[string]int) string {
	return b.s.config.preferred(counts)
}

func (c *Config) preferred(counts map[string]int) string {
	best := c.ConsumerAssignors[0]
	for _, name := range c.ConsumerAssignors {
		if counts[name] > counts[best] {
			best = name
		}
	}
	return best
}

// targetDue reports whether the target is behind epoch and the assignment interval has elapsed.
func (s *Shard) targetDue(now time.Time, g *consumerGroup, epoch int32) bool {
	return epoch > g.targetEpoch() && g.assignmentWait(now, s.consumerSettings(g.id).AssignmentInterval) == 0
}

// assign computes a new target assignment if one is due.
func (b *heartbeatUpdate) assign() {
	b.targetEpoch = b.g.targetEpoch()
	b.target = b.g.targetOf(b.id)
	if b.replaced != "" {
		b.target = b.g.targetOf(b.replaced)
	}
	if !b.s.targetDue(b.now, b.g, b.epoch) {
		return
	}
	members := make(map[string]*ConsumerMemberValue, len(b.g.members.Newest())+1)
	maps.Copy(members, b.g.members.Newest())
	delete(members, b.replaced)
	members[b.id] = b.member
	had := func(id string) []TopicPartitions {
		if id == b.id {
			return b.target
		}
		return b.g.targetOf(id)
	}
	target := b.s.newTarget(b.g, members, b.preferred(b.assignors()), had)
	for _, id := range sortedKeys(target) {
		v := &ConsumerTargetMemberValue{Partitions: target[id]}
		if _, there := b.g.targets.Get(id); (there && samePartitions(had(id), v.Partitions)) ||
			(!there && len(v.Partitions) == 0 && id != b.id) {
			continue
		}
		b.fx.Append(&ConsumerTargetMemberRecord{Group: b.g.id, Member: id, Value: v})
	}
	// A large target may span batches. A partial write is safe: the epoch comes last, so the target is recomputed, and
	// reconciliation never assigns an owned partition. A group conversion must stay atomic.
	b.fx.Splittable = b.converts == nil
	b.target, b.targetEpoch = target[b.id], b.epoch
	b.g.writeTarget(b.fx, ConsumerTargetValue{Epoch: b.epoch, Timestamp: b.now.UnixMilli()})
}

// reconcile moves the member one step towards its target and builds the reply.
func (b *heartbeatUpdate) reconcile() *ConsumerHeartbeatReply {
	g, req := b.g, b.req
	settings := b.s.consumerSettings(g.id)
	current := b.current()
	if b.replaced != "" {
		came := *current
		came.Epoch, came.PreviousEpoch = 0, 0
		current = &came
	}
	if !current.known() {
		came := *current
		came.State = memberUnreleased
		current = &came
	}
	step := &reconciliation{
		member: b.id, current: current, target: b.target, targetEpoch: b.targetEpoch,
		owned: b.owned(), ownedKnown: req.Topics != nil, changed: b.changed && b.known != nil,
		subscribed: b.s.subscriptionOf(g, b.member),
		owner: func(p kafka.TopicIDPartition) (string, bool) {
			owner, ok := g.owners[p]
			if ok && owner == b.replaced {
				owner = b.id
			}
			return owner, ok
		},
	}
	next := step.next()
	session, rebalance := settings.SessionTimeout, max(millis(b.member.RebalanceTimeoutMs), time.Millisecond)
	if b.classic != nil {
		session, rebalance = millis(b.classic.SessionTimeoutMs), 0
	} else {
		timers := b.s.timersOf(g.id, b.id)
		b.s.soft.timers.stop(&timers.join)
		b.s.soft.timers.stop(&timers.sync)
	}
	if next != current {
		b.s.writeCurrent(b.now, g, b.id, next, rebalance, b.fx)
	}
	b.s.restartConsumerSession(b.now, g.id, b.id, session)
	b.s.refreshRegexes(b)

	subscribes := req.SubscribedTopicNames != nil || req.SubscribedTopicRegex != nil
	full := req.RebalanceTimeoutMillis != unchangedTimeout && subscribes && req.Topics != nil
	reply := &ConsumerHeartbeatReply{
		MemberID: b.id, Epoch: next.Epoch, Interval: b.s.nextHeartbeat(b.now, g, settings.HeartbeatInterval),
	}
	if req.MemberEpoch == joinEpoch || full || !samePartitions(next.Assigned, current.Assigned) {
		reply.Assignment, reply.HasAssignment = next.Assigned, true
	}
	return reply
}

// subscriptionOf returns a function that reports whether m subscribes to a topic id.
func (s *Shard) subscriptionOf(g *consumerGroup, m *ConsumerMemberValue) func(topic [16]byte) bool {
	var matched []string
	if regex := deref(m.Regex); regex != "" {
		if v, ok := g.regexes.Get(regex); ok {
			matched = v.Topics
		}
	}
	return func(id [16]byte) bool {
		topic, ok := s.image.TopicByID(id)
		if !ok {
			return false
		}
		if _, named := slices.BinarySearch(m.Topics, topic.Name); named {
			return true
		}
		_, named := slices.BinarySearch(matched, topic.Name)
		return named
	}
}

// writeCurrent writes a member's assignment and starts its revocation timer if needed. rebalanceTimeout is 0 for
// classic members, which use the join timer.
func (s *Shard) writeCurrent(
	now time.Time, g *consumerGroup, id string, v *ConsumerCurrentValue, rebalanceTimeout time.Duration, fx *Effects,
) {
	fx.Append(&ConsumerCurrentRecord{Group: g.id, Member: id, Value: v})
	if v.State == memberUnrevoked && rebalanceTimeout > 0 {
		s.startRebalanceTimer(now, g.id, id, v.Epoch, rebalanceTimeout)
	}
}
