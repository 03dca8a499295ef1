package group

import (
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A join is a JoinGroup request being processed.
type join struct {
	to        ReplyTo
	client    RequestContext
	req       *kmsg.JoinGroupRequest
	protocols []protocol
}

// JoinGroup handles a JoinGroup request. The reply may come in later effects, when the join phase ends.
func (s *Shard) JoinGroup(now time.Time, to ReplyTo, client RequestContext, req *kmsg.JoinGroupRequest) Effects {
	var fx Effects
	if err := s.config.ValidateJoin(req); err != nil {
		fx.Reply(to, joinError(err, req.MemberID))
		return fx
	}
	j := &join{to, client, req, protocolsOf(req)}

	streams := s.replicated.streams[req.Group]
	if s.replicated.shares[req.Group].exists() || streams.hasMembers() {
		fx.Reply(to, joinError(ErrInconsistentGroupProtocol, req.MemberID))
		return fx
	}
	consumers := s.replicated.consumers[req.Group]
	if consumers.exists() && len(consumers.members.Newest()) > 0 {
		s.joinConsumers(now, consumers, j, &fx)
		return fx
	}
	g := s.group(now, req.Group)
	made := g == nil
	if made {
		if req.MemberID != "" && !s.replicated.hasOffsets(req.Group) {
			fx.Reply(to, joinError(ErrUnknownMemberID, req.MemberID))
			return fx
		}
		g = newClassicGroup(now, req.Group, s.held.of(req.Group))
	}
	if !s.acceptsJoin(g, j) {
		s.rejectForSize(now, g, j, &fx)
		return fx
	}
	if !g.supports(req.ProtocolType, j.protocols) {
		// An invalid request must not create the group.
		fx.Reply(to, joinError(ErrInconsistentGroupProtocol, req.MemberID))
		return fx
	}
	if consumers.exists() && (req.MemberID == "" || !made) {
		// An empty consumer group converts to classic. This repeats if an earlier conversion was not written.
		s.deleteConsumer(consumers, &fx)
	}
	if streams.exists() && (req.MemberID == "" || !made) {
		streams.delete(&fx) // so does an empty streams group
	}
	if req.MemberID != "" {
		s.joinKnown(now, g, j, &fx)
		return fx
	}
	if made {
		s.create(g, &fx)
	}
	s.joinUnknown(now, g, j, &fx)
	return fx
}

// create registers a group and writes its first record, unless it already exists through its offsets. If the write
// fails before the first generation, the group is dropped.
func (s *Shard) create(g *classicGroup, fx *Effects) {
	s.soft.groups[g.id] = g
	g.held.Add(g.bytes())
	if s.replicated.hasOffsets(g.id) {
		return
	}
	fx.Append(g.record(nil))
	s.onFinish(fx, func(_ WriteID, _ time.Time, err error, fx *Effects) {
		if err == nil || s.soft.groups[g.id] != g || g.generation > 0 {
			return
		}
		for _, m := range g.members {
			m.replyToJoin(joinError(err, ""), fx)
		}
		s.forget(g)
	})
}

// acceptsJoin checks group.max.size and the memory limit. During PreparingRebalance only rejoined members count, so
// if the group was loaded above the limit, the last members to rejoin are rejected.
func (s *Shard) acceptsJoin(g *classicGroup, j *join) bool {
	req := j.req
	known := g.byID[req.MemberID]
	if known == nil && req.MemberID == "" && req.InstanceID != nil {
		known = g.byInstance[*req.InstanceID] // a restarted static member adds no member
	}
	counted := int64(0)
	if known != nil {
		counted = known.counted
	}
	if !s.joinFitsMemory(counted, j) {
		return false
	}
	limit := s.config.maxSizes().Classic
	g.highestMaxSize = max(g.highestMaxSize, limit)
	if wasLowered := limit < g.highestMaxSize; wasLowered {
		// Counting only rejoined members would expel running consumers at the next rebalance.
		return known != nil || len(g.members) < limit
	}
	switch g.state {
	case PreparingRebalance:
		return (known != nil && known.joining) || g.joiningCount() < limit
	case CompletingRebalance, Stable:
		return known != nil || len(g.members) < limit
	default:
		return true
	}
}

func (s *Shard) rejectForSize(now time.Time, g *classicGroup, j *join, fx *Effects) {
	fx.Reply(j.to, joinError(ErrGroupMaxSizeReached, ""))
	m, p := g.byID[j.req.MemberID], g.pending[j.req.MemberID]
	switch {
	case m != nil:
		s.removeMember(g, m, departure{reason: events.GroupFull}, fx)
	case p != nil:
		s.removePending(g, p)
	default:
		return
	}
	s.completeIfAllJoined(now, g, fx)
}

// newMemberID returns a unique id for a classic member. prefix is its client id or instance id.
func (s *Shard) newMemberID(prefix string) string {
	suffix := "-" + s.config.NewUUID()
	// A longer id would fit neither in the responses to the group's members nor in its record.
	if room := kafka.MaxStringBytes - len(suffix); len(prefix) > room {
		prefix = strings.ToValidUTF8(prefix[:room], "")
	}
	return prefix + suffix
}

// joinUnknown handles a join without a member id, from a new or restarted static member.
func (s *Shard) joinUnknown(now time.Time, g *classicGroup, j *join, fx *Effects) {
	if instance := j.req.InstanceID; instance != nil {
		id := s.newMemberID(*instance)
		if m := g.byInstance[*instance]; m != nil {
			s.replaceStatic(now, g, m, id, j, fx)
			return
		}
		s.addMember(now, g, id, j, fx)
		return
	}
	id := s.newMemberID(j.client.ClientID)
	if j.req.Version < 4 {
		s.addMember(now, g, id, j, fx)
		return
	}
	s.addPending(now, g, id, millis(j.req.SessionTimeoutMillis))
	reply := joinError(ErrMemberIDRequired, id)
	if fx.Records != nil {
		fx.ReplyAfterCommit(j.to, reply)
		return
	}
	fx.Reply(j.to, reply)
}

// joinKnown handles a join with a member id.
func (s *Shard) joinKnown(now time.Time, g *classicGroup, j *join, fx *Effects) {
	id := j.req.MemberID
	if g.pending[id] != nil {
		if j.req.InstanceID != nil {
			fx.Reply(j.to, joinError(ErrUnknownServer, "")) // static members are never pending; as in Kafka
			return
		}
		s.addMember(now, g, id, j, fx)
		return
	}
	m, err := g.checkMember(id, j.req.InstanceID)
	if err != nil {
		fx.Reply(j.to, joinError(err, id))
		return
	}
	same := m.sameProtocols(j.protocols)
	switch g.state {
	case PreparingRebalance:
		m.update(j)
		g.count(m)
		m.parkJoin(j.to, fx)
		s.completeIfAllJoined(now, g, fx)
	case CompletingRebalance:
		if same { // a retry after a lost response
			fx.Reply(j.to, g.joined(m, m == g.leader))
			return
		}
		s.rejoin(now, g, m, j, fx)
	case Stable:
		if same && m != g.leader {
			fx.Reply(j.to, g.joined(m, false))
			return
		}
		s.rejoin(now, g, m, j, fx)
	default:
		fx.Reply(j.to, joinError(ErrUnknownMemberID, id))
	}
}

// rejoin updates an existing member and starts a rebalance.
func (s *Shard) rejoin(now time.Time, g *classicGroup, m *member, j *join, fx *Effects) {
	topicsBefore := g.topicsOf(m)
	m.update(j)
	reason := events.MemberRejoined
	if !slices.Equal(topicsBefore, g.topicsOf(m)) {
		reason = events.SubscriptionChanged
	}
	g.rebalance.setOnce(reason, j.req.Reason, m.actor())
	g.count(m)
	m.parkJoin(j.to, fx)
	s.prepareRebalance(now, g, fx)
}

// topicsOf returns the sorted topics to which a member subscribes. It returns nil if the group's members are not
// consumers, or if the subscription is unreadable.
func (g *classicGroup) topicsOf(m *member) []string {
	topics, readable := subscribedTopics(m.metadataOf(g.protocol))
	if g.protocolType != consumerProtocolType || !readable {
		return nil
	}
	return sortedNames(topics)
}

func (s *Shard) addPending(now time.Time, g *classicGroup, id string, session time.Duration) {
	p := &pendingMember{id: id}
	p.expiry.fire = func(s *Shard, now time.Time, fx *Effects) {
		s.removePending(g, p)
		s.completeIfAllJoined(now, g, fx)
	}
	g.pending[id] = p
	g.held.Add(p.bytes())
	s.soft.timers.set(&p.expiry, now.Add(session))
}

func (s *Shard) removePending(g *classicGroup, p *pendingMember) {
	s.soft.timers.stop(&p.expiry)
	delete(g.pending, p.id)
	g.held.Add(-p.bytes())
}

// addMember adds a new member and delays its JoinGroup response.
func (s *Shard) addMember(now time.Time, g *classicGroup, id string, j *join, fx *Effects) {
	if p := g.pending[id]; p != nil {
		s.removePending(g, p)
	}
	if len(g.members) == 0 {
		g.protocolType = j.req.ProtocolType
	}
	if g.state == PreparingRebalance && g.initial {
		g.added = true
	}
	m := &member{id: id, instanceID: j.req.InstanceID, isNew: true}
	m.update(j)
	m.clientID, m.clientHost = j.client.ClientID, j.client.ClientHost
	g.add(m)
	noteJoined(fx, g.id, id, j.client, events.NewMember)
	g.rebalance.setOnce(events.NewMember, nil, m.actor())
	m.parkJoin(j.to, fx)
	s.setSession(g, m, now.Add(s.config.NewMemberJoinTimeout))
	if g.state == PreparingRebalance {
		s.completeIfAllJoined(now, g, fx)
		return
	}
	s.prepareRebalance(now, g, fx)
}

// update copies the protocols and timeouts from a join request.
func (m *member) update(j *join) {
	m.protocols = j.protocols
	m.sessionTimeout = millis(j.req.SessionTimeoutMillis)
	m.rebalanceTimeout = millis(j.req.RebalanceTimeoutMillis)
	if j.req.Version == 0 || j.req.RebalanceTimeoutMillis < 0 {
		m.rebalanceTimeout = m.sessionTimeout
	}
}

// replaceStatic transfers a static member to its restarted process and fences the old member id (KIP-345). A Stable
// group does not rebalance unless its selected protocol or the member's topics change.
func (s *Shard) replaceStatic(now time.Time, g *classicGroup, m *member, id string, j *join, fx *Effects) {
	m.replyToJoin(joinError(ErrFencedInstanceID, m.id), fx)
	m.replyToSync(syncError(ErrFencedInstanceID), fx)
	before, oldLeader := m.identity(), g.leader.id
	topicsBefore := g.topicsOf(m)
	g.rename(m, id)
	noteJoined(fx, g.id, id, j.client, events.StaticMemberRestart)
	m.isNew = false
	m.update(j)
	g.count(m)
	m.clientID, m.clientHost = j.client.ClientID, j.client.ClientHost
	s.restartSession(now, g, m)

	// A member that is redeployed with another topic would never get that topic's partitions from its old assignment
	// (KAFKA-12759). The rest of a subscription, such as the owned partitions, differs after every restart.
	sameTopics := slices.Equal(topicsBefore, g.topicsOf(m))
	sameProtocol := equalStrings(g.choose(), g.protocol)
	if g.state == Stable && sameProtocol && sameTopics {
		reply := g.joined(m, false)
		switch {
		case j.req.Version < 9:
			// Before v9 there is no SkipAssignment. Naming the old leader id stops a restarted leader from computing an
			// assignment.
			reply.Leader = oldLeader
		case m == g.leader:
			reply = g.joined(m, true)
			reply.SkipAssignment = true
		}
		fx.Append(g.record(assigned))
		fx.ReplyAfterCommit(j.to, reply)
		s.onFinish(fx, s.replacementEnds(g, m, before))
		m.replacements = append(m.replacements, fx.Write)
		return
	}
	m.replacements = nil
	reason := events.StaticMemberRestart
	if sameProtocol && !sameTopics {
		reason = events.SubscriptionChanged
	}
	g.rebalance.setOnce(reason, nil, m.actor())
	m.parkJoin(j.to, fx)
	if g.state == PreparingRebalance {
		s.completeIfAllJoined(now, g, fx)
		return
	}
	s.prepareRebalance(now, g, fx)
}

// replacementEnds returns a callback that restores the old member id if the replacement's write fails. That also undoes
// later replacements of the same member.
func (s *Shard) replacementEnds(g *classicGroup, m *member, before memberIdentity) finish {
	return func(id WriteID, now time.Time, err error, _ *Effects) {
		i := slices.Index(m.replacements, id)
		switch {
		case i < 0:
		case err == nil:
			m.replacements = slices.Delete(m.replacements, i, i+1)
		default:
			m.replacements = m.replacements[:i]
			if g.byID[m.id] != m {
				return // the member has left
			}
			g.rename(m, before.id)
			m.restore(before)
			s.restartSession(now, g, m)
		}
	}
}

// A memberIdentity holds the fields that a static member's restart changes.
type memberIdentity struct {
	id, clientID, clientHost         string
	sessionTimeout, rebalanceTimeout time.Duration
	protocols                        []protocol
}

func (m *member) identity() memberIdentity {
	return memberIdentity{m.id, m.clientID, m.clientHost, m.sessionTimeout, m.rebalanceTimeout, m.protocols}
}

// restore rolls back all fields of i except the id.
func (m *member) restore(i memberIdentity) {
	m.clientID, m.clientHost = i.clientID, i.clientHost
	m.sessionTimeout, m.rebalanceTimeout, m.protocols = i.sessionTimeout, i.rebalanceTimeout, i.protocols
}

func assigned(m *member) []byte { return m.assignment }
