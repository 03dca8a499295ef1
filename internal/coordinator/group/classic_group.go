package group

import (
	"bytes"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The states of a classic group, spelled as on the wire.
const (
	Empty               = "Empty"
	PreparingRebalance  = "PreparingRebalance"
	CompletingRebalance = "CompletingRebalance"
	Stable              = "Stable"
	Dead                = "Dead"
)

// A classicGroup is the in-memory state of one classic group.
//
// Invariants: the generation never decreases; a group with members has a leader among them. Only JoinGroup requests
// wait in PreparingRebalance, only SyncGroup requests in CompletingRebalance, and none in other states.
type classicGroup struct {
	id           string
	state        string
	stateSince   int64  // Unix ms; -1 if unknown
	protocolType string // empty for a group with only offsets
	protocol     *string
	generation   int32
	leader       *member
	members      []*member          // in join order
	byID         map[string]*member // by member id
	byInstance   map[string]*member
	pending      map[string]*pendingMember // by member id

	// Join phase state. initial is set if the group was Empty. In that case added records a join since the timer was
	// set, delay is the timer's duration, and remaining limits further extensions.
	joinTimer        timer
	initial, added   bool
	delay, remaining time.Duration

	// syncTimer runs from the end of the join phase until every member has synced.
	syncTimer timer
	// lastSync is the write of the leader's latest SyncGroup, or 0.
	lastSync WriteID

	// departureTimer runs for departureInterval after each write of storeDepartures.
	departureTimer timer

	rebalance rebalanceTrigger // while Preparing or Completing

	held account // memory accounting

	highestMaxSize int // of group.max.size, since the group was created or loaded
}

// A member of a classic group.
type member struct {
	id               string
	instanceID       *string
	clientID         string
	clientHost       string
	sessionTimeout   time.Duration
	rebalanceTimeout time.Duration
	protocols        []protocol // by preference
	assignment       []byte
	session          timer
	commits          commitTimes
	isNew            bool // waiting in its first join, under NewMemberJoinTimeout
	synced           bool // has sent SyncGroup in this generation
	join, sync       ReplyTo
	joining, syncing bool // a JoinGroup or SyncGroup request is waiting
	// replacements lists the uncommitted writes of this static member's restarts, oldest first.
	replacements []WriteID
	counted      int64 // bytes charged to the memory account
}

// A pendingMember has received MEMBER_ID_REQUIRED and has not rejoined yet (KIP-394).
type pendingMember struct {
	id     string
	expiry timer
}

type protocol struct {
	name     string
	metadata []byte
}

func newClassicGroup(now time.Time, id string, h account) *classicGroup {
	g := &classicGroup{id: id, held: h, state: Empty, stateSince: now.UnixMilli()}
	g.init()
	return g
}

// init allocates the group's maps and sets its timer callbacks.
func (g *classicGroup) init() {
	g.pending = map[string]*pendingMember{}
	g.byID, g.byInstance = map[string]*member{}, map[string]*member{}
	g.joinTimer.fire = func(s *Shard, now time.Time, fx *Effects) { s.joinPhaseEnds(now, g, fx) }
	g.syncTimer.fire = func(s *Shard, now time.Time, fx *Effects) { s.syncPhaseEnds(now, g, fx) }
	g.departureTimer.fire = func(s *Shard, now time.Time, fx *Effects) { s.storeDepartures(now, g, fx) }
}

// groupFromRecord restores a group from its record, as Stable if it has members. Each member supports only the selected
// protocol, because the record stores no other.
func groupFromRecord(id string, v *GroupMetadataValue, h account) *classicGroup {
	g := &classicGroup{
		held:         h,
		id:           id,
		state:        Empty,
		stateSince:   v.CurrentStateTimestamp,
		protocolType: v.ProtocolType,
		protocol:     v.Protocol,
		generation:   v.Generation,
	}
	g.init()
	for i := range v.Members {
		w := &v.Members[i]
		m := &member{
			id:               w.MemberID,
			instanceID:       w.InstanceID,
			clientID:         w.ClientID,
			clientHost:       w.ClientHost,
			sessionTimeout:   millis(w.SessionTimeoutMs),
			rebalanceTimeout: millis(w.RebalanceTimeoutMs),
			protocols:        []protocol{{name: deref(v.Protocol), metadata: w.Subscription}},
			assignment:       w.Assignment,
			synced:           true,
		}
		if w.RebalanceTimeoutMs < 0 {
			m.rebalanceTimeout = m.sessionTimeout
		}
		g.add(m)
		if v.Leader != nil && *v.Leader == m.id {
			g.leader = m
		}
	}
	if len(g.members) > 0 {
		g.state = Stable
	}
	return g
}

// record returns the group's metadata record, with the given assignment for each member.
func (g *classicGroup) record(assignment func(*member) []byte) *GroupMetadataRecord {
	v := &GroupMetadataValue{
		ProtocolType:          g.protocolType,
		Generation:            g.generation,
		Protocol:              g.protocol,
		CurrentStateTimestamp: g.stateSince,
	}
	if g.leader != nil {
		leader := g.leader.id
		v.Leader = &leader
	}
	for _, m := range g.members {
		v.Members = append(v.Members, GroupMetadataMember{
			MemberID:           m.id,
			InstanceID:         m.instanceID,
			ClientID:           m.clientID,
			ClientHost:         m.clientHost,
			RebalanceTimeoutMs: int32(m.rebalanceTimeout / time.Millisecond),
			SessionTimeoutMs:   int32(m.sessionTimeout / time.Millisecond),
			Subscription:       m.metadataOf(g.protocol),
			Assignment:         assignment(m),
		})
	}
	return &GroupMetadataRecord{Group: g.id, Value: v}
}

func (g *classicGroup) enter(now time.Time, state string) {
	g.state = state
	g.stateSince = now.UnixMilli()
}

// checkMember returns the member with the given ids. It returns ErrFencedInstanceID if the instance id belongs to
// another member, and ErrUnknownMemberID for an unknown or pending member.
func (g *classicGroup) checkMember(id string, instanceID *string) (*member, error) {
	if instanceID != nil {
		switch owner := g.byInstance[*instanceID]; {
		case owner == nil:
			return nil, ErrUnknownMemberID
		case owner.id != id:
			return nil, ErrFencedInstanceID
		}
	}
	if m := g.byID[id]; m != nil {
		return m, nil
	}
	return nil, ErrUnknownMemberID
}

func (g *classicGroup) joiningCount() int {
	n := 0
	for _, m := range g.members {
		if m.joining {
			n++
		}
	}
	return n
}

// allJoined reports whether every member has rejoined and none is pending.
func (g *classicGroup) allJoined() bool {
	return len(g.pending) == 0 && g.joiningCount() == len(g.members)
}

func (g *classicGroup) allSynced() bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return !m.synced })
}

// rebalanceTimeout returns the longest rebalance timeout of the members.
func (g *classicGroup) rebalanceTimeout() time.Duration {
	var longest time.Duration
	for _, m := range g.members {
		longest = max(longest, m.rebalanceTimeout)
	}
	return longest
}

// supports reports whether the protocol type matches and all members support one of the protocols.
func (g *classicGroup) supports(protocolType string, protocols []protocol) bool {
	if len(g.members) == 0 {
		return protocolType != "" && len(protocols) > 0
	}
	return protocolType == g.protocolType &&
		slices.ContainsFunc(protocols, func(p protocol) bool { return g.allSupport(p.name) })
}

func (g *classicGroup) allSupport(name string) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return !m.supports(name) })
}

// choose selects the protocol by vote: each member votes for its first protocol that all support, and the leader breaks
// ties. It returns nil if there is no common protocol.
func (g *classicGroup) choose() *string {
	votes := map[string]int{}
	most := 0
	common := map[string]bool{}
	for _, m := range g.members {
		for _, p := range m.protocols {
			if _, known := common[p.name]; !known {
				common[p.name] = g.allSupport(p.name)
			}
			if common[p.name] {
				votes[p.name]++
				most = max(most, votes[p.name])
				break
			}
		}
	}
	if g.leader == nil {
		return nil
	}
	for _, p := range g.leader.protocols {
		if n := votes[p.name]; n > 0 && n == most {
			name := p.name
			return &name
		}
	}
	return nil
}

func (g *classicGroup) add(m *member) {
	g.members = append(g.members, m)
	g.byID[m.id] = m
	if m.instanceID != nil {
		g.byInstance[*m.instanceID] = m
	}
	if g.leader == nil {
		g.leader = m
	}
	g.count(m)
}

// remove removes a member. If it was the leader, the oldest member becomes the leader.
func (g *classicGroup) remove(m *member) {
	g.uncount(m)
	delete(g.byID, m.id)
	if m.instanceID != nil {
		delete(g.byInstance, *m.instanceID)
	}
	g.members = slices.DeleteFunc(g.members, func(other *member) bool { return other == m })
	if g.leader == m {
		g.leader = nil
		if len(g.members) > 0 {
			g.leader = g.members[0]
		}
	}
}

// rename gives a static member another member id.
func (g *classicGroup) rename(m *member, id string) {
	delete(g.byID, m.id)
	m.id = id
	g.byID[id] = m
}

func (g *classicGroup) joinedMembers() []JoinedMember {
	joined := make([]JoinedMember, len(g.members))
	for i, m := range g.members {
		joined[i] = JoinedMember{MemberID: m.id, InstanceID: m.instanceID, Metadata: m.metadataOf(g.protocol)}
	}
	return joined
}

// joined returns m's JoinGroup response for the current generation.
func (g *classicGroup) joined(m *member, withMembers bool) *JoinReply {
	protocolType := g.protocolType
	r := &JoinReply{
		Generation:   g.generation,
		ProtocolType: &protocolType,
		Protocol:     g.protocol,
		Leader:       g.leader.id,
		MemberID:     m.id,
		Members:      []JoinedMember{},
	}
	if withMembers {
		r.Members = g.joinedMembers()
	}
	return r
}

// synced returns m's SyncGroup response.
func (g *classicGroup) synced(m *member) *SyncReply {
	protocolType := g.protocolType
	assignment := m.assignment
	if assignment == nil {
		assignment = []byte{}
	}
	return &SyncReply{ProtocolType: &protocolType, Protocol: g.protocol, Assignment: assignment}
}

func (m *member) supports(name string) bool {
	return slices.ContainsFunc(m.protocols, func(p protocol) bool { return p.name == name })
}

// metadataOf returns the member's metadata for a protocol, or an empty slice.
func (m *member) metadataOf(name *string) []byte {
	if name != nil {
		for _, p := range m.protocols {
			if p.name == *name {
				return p.metadata
			}
		}
	}
	return []byte{}
}

// sameProtocols reports whether protocols equals the member's list, including order and metadata.
func (m *member) sameProtocols(protocols []protocol) bool {
	return slices.EqualFunc(m.protocols, protocols, func(a, b protocol) bool {
		return a.name == b.name && bytes.Equal(a.metadata, b.metadata)
	})
}

func (m *member) parked() bool { return m.joining || m.syncing }

// parkJoin holds a JoinGroup request until the join phase ends. An earlier request of the same member gets
// ErrRebalanceInProgress.
func (m *member) parkJoin(to ReplyTo, fx *Effects) {
	m.replyToJoin(joinError(ErrRebalanceInProgress, m.id), fx)
	m.join, m.joining = to, true
}

func (m *member) parkSync(to ReplyTo, fx *Effects) {
	m.replyToSync(syncError(ErrRebalanceInProgress), fx)
	m.sync, m.syncing = to, true
}

// replyToJoin completes the member's waiting JoinGroup request and reports whether there was one.
func (m *member) replyToJoin(r *JoinReply, fx *Effects) bool {
	if !m.joining {
		return false
	}
	m.joining = false
	fx.Reply(m.join, r)
	return true
}

// replyToSync completes the member's waiting SyncGroup request and reports whether there was one.
func (m *member) replyToSync(r *SyncReply, fx *Effects) bool {
	if !m.syncing {
		return false
	}
	m.syncing = false
	fx.Reply(m.sync, r)
	return true
}

// protocolsOf copies the request's protocols, which may point into the request buffer.
func protocolsOf(req *kmsg.JoinGroupRequest) []protocol {
	protocols := make([]protocol, len(req.Protocols))
	for i, p := range req.Protocols {
		protocols[i] = protocol{p.Name, append([]byte{}, p.Metadata...)}
	}
	return protocols
}

func deref(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func equalStrings(a, b *string) bool { return a == b || (a != nil && b != nil && *a == *b) }
