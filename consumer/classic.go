package consumer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// classic implements the classic group protocol (JoinGroup, SyncGroup, Heartbeat), in which the group leader computes
// the assignment.
type classic struct {
	generation int32
	topics     []string         // the subscription in the last JoinGroup request
	counts     map[string]int32 // partition counts of group.watched at the last rebalance
}

// cooperative reports whether all configured assignors support cooperative rebalancing (KIP-429).
func (g *group) cooperative() bool {
	return !slices.ContainsFunc(g.c.options.Assignors, func(a Assignor) bool { return !balancers[a].IsCooperative() })
}

// runSession joins the group, applies the assignment and sends heartbeats until the next rebalance.
func (p *classic) runSession(g *group) error {
	// An eager member gives up everything before it joins. Whenever a step loses the partitions, the session starts
	// again.
	if !g.cooperative() && !g.revoke(g.c.Assignment()) {
		return nil
	}
	assigned, err := p.enterGeneration(g)
	if err != nil {
		return err
	}
	g.gone, g.outage = false, outage{}
	g.lastAssignment = assigned
	partitions := flatten(assigned)
	revoked := without(g.c.Assignment(), partitions)
	if !g.revoke(revoked) {
		return nil
	}
	if !g.assign(partitions, nil) {
		return nil
	}
	if len(revoked) > 0 {
		return errRejoin // a second rebalance assigns the revoked partitions
	}
	return p.heartbeatLoop(g)
}

// enterGeneration joins the group's next generation, and returns the member's partitions in it.
func (p *classic) enterGeneration(g *group) (map[string][]int32, error) {
	g.c.mu.Lock()
	g.joining = true // it stays set after a failure, which another attempt follows
	g.c.mu.Unlock()
	joined, err := p.join(g)
	if err != nil {
		return nil, err
	}
	assigned, err := p.sync(g, joined)
	if err != nil {
		return nil, err
	}
	g.c.mu.Lock()
	defer g.c.mu.Unlock()
	g.joining = false
	g.c.member = &membership{id: g.id, generation: p.generation, instance: g.instance}
	return assigned, nil
}

// join sends JoinGroup requests until the member is part of a generation or an error occurs.
func (p *classic) join(g *group) (*kmsg.JoinGroupResponse, error) {
	p.topics = g.topics()
	p.watch(g, p.topics)
	for {
		req := kmsg.NewPtrJoinGroupRequest()
		req.Group, req.MemberID, req.InstanceID, req.ProtocolType = g.c.options.GroupID, g.id, g.instance, "consumer"
		req.SessionTimeoutMillis = int32(g.c.options.SessionTimeout.Milliseconds())
		req.RebalanceTimeoutMillis = int32(g.c.options.MaxPollInterval.Milliseconds())
		for _, a := range g.c.options.Assignors {
			// A cooperative assignor withholds a claimed partition until its owner has revoked it and rejoined. An eager
			// member has nothing left to revoke, so it must not claim its previous partitions.
			current := g.owned()
			if !g.cooperative() && !balancers[a].IsCooperative() {
				current = g.lastAssignment
			}
			proto := kmsg.NewJoinGroupRequestProtocol()
			proto.Name = string(a)
			proto.Metadata = balancers[a].JoinGroupMetadata(slices.Clone(p.topics), cloneOwned(current), p.generation)
			req.Protocols = append(req.Protocols, proto)
		}
		resp, err := req.RequestWith(g.ctx, g.c.client)
		if err != nil {
			return nil, err
		}
		switch resp.ErrorCode {
		case codeNone:
			g.id, p.generation = resp.MemberID, resp.Generation
			return resp, nil
		case codeMemberIDRequired:
			g.id = resp.MemberID
		case codeUnknownMemberID:
			p.onStaleMember(g, resp.ErrorCode)
		default:
			if retriable(resp.ErrorCode) || resp.ErrorCode == codeRebalanceInProgress {
				return nil, ErrorCode(resp.ErrorCode)
			}
			return nil, &GroupError{g.c.options.GroupID, "join", ErrorCode(resp.ErrorCode)}
		}
		if g.ctx.Err() != nil {
			return nil, g.ctx.Err()
		}
	}
}

// onStaleMember handles UNKNOWN_MEMBER_ID and ILLEGAL_GENERATION. After the latter the member keeps its ID, which is
// still in the group: a coordinator that fails over between JoinGroup and SyncGroup returns to the previous generation.
// With a new ID, the next rebalance would wait for the session timeout of the old one.
func (p *classic) onStaleMember(g *group, code int16) {
	id := g.id
	p.generation = -1
	g.onFenced(ErrorCode(code))
	if code == codeIllegalGeneration {
		g.id, g.gone = id, false
	}
}

func cloneOwned(byTopic map[string][]int32) map[string][]int32 {
	clone := map[string][]int32{}
	for topic, partitions := range byTopic {
		clone[topic] = slices.Sorted(slices.Values(partitions))
	}
	return clone
}

// sync sends SyncGroup, with the group's assignment if this member is the leader, and returns this member's partitions.
func (p *classic) sync(g *group, joined *kmsg.JoinGroupResponse) (map[string][]int32, error) {
	req := kmsg.NewPtrSyncGroupRequest()
	req.Group, req.Generation, req.MemberID, req.InstanceID = g.c.options.GroupID, p.generation, g.id, g.instance
	req.ProtocolType, req.Protocol = new("consumer"), joined.Protocol
	name := Assignor("")
	if joined.Protocol != nil {
		name = Assignor(*joined.Protocol)
	}
	balancer := balancers[name]
	if balancer == nil {
		return nil, &GroupError{
			g.c.options.GroupID, "join",
			fmt.Errorf("the group selected assignor %q, which this member did not offer", name),
		}
	}
	if joined.LeaderID == joined.MemberID {
		shares, err := p.computeAssignment(g, balancer, joined)
		if err != nil {
			return nil, err
		}
		req.GroupAssignment = shares
	}
	resp, err := req.RequestWith(g.ctx, g.c.client)
	if err != nil {
		return nil, err
	}
	switch resp.ErrorCode {
	case codeNone:
		return balancer.ParseSyncAssignment(resp.MemberAssignment)
	case codeRebalanceInProgress:
		return nil, errRejoin
	case codeUnknownMemberID, codeIllegalGeneration:
		p.onStaleMember(g, resp.ErrorCode)
		return nil, errRejoin
	}
	if retriable(resp.ErrorCode) {
		return nil, ErrorCode(resp.ErrorCode)
	}
	return nil, &GroupError{g.c.options.GroupID, "sync", ErrorCode(resp.ErrorCode)}
}

// computeAssignment runs the assignor on the group leader, which from then on watches the topics of all members.
func (p *classic) computeAssignment(
	g *group, balancer kgo.GroupBalancer, joined *kmsg.JoinGroupResponse,
) ([]kmsg.SyncGroupRequestGroupAssignment, error) {
	members := joined.Members
	slices.SortFunc(members, func(a, b kmsg.JoinGroupResponseMember) int {
		switch {
		case a.InstanceID != nil && b.InstanceID != nil:
			return strings.Compare(*a.InstanceID, *b.InstanceID)
		case a.InstanceID != nil:
			return -1
		case b.InstanceID != nil:
			return 1
		}
		return strings.Compare(a.MemberID, b.MemberID)
	})
	shares, topics, err := balancer.MemberBalancer(members)
	if err != nil {
		return nil, &GroupError{g.c.options.GroupID, "compute the assignment", err}
	}
	p.watch(g, slices.Collect(maps.Keys(topics)))
	if joined.SkipAssignment {
		return nil, p.resume(g)
	}
	counts := maps.Clone(p.counts)
	var plan kgo.IntoSyncAssignment
	if b, ok := shares.(kgo.GroupMemberBalancerOrError); ok {
		if plan, err = b.BalanceOrError(counts); err != nil {
			return nil, &GroupError{g.c.options.GroupID, "compute the assignment", err}
		}
	} else {
		plan = shares.Balance(counts)
	}
	return plan.IntoSyncAssignment(), nil
}

// resume is called for a restarted static leader, which must keep the existing assignment (KIP-814). It replaces
// p.counts with the counts in that assignment, so that partitions added during the restart trigger a rebalance.
func (p *classic) resume(g *group) error {
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.Groups = []string{g.c.options.GroupID}
	resp, err := req.RequestWith(g.ctx, g.c.client)
	if err != nil {
		return err
	}
	clear(p.counts)
	for _, described := range resp.Groups {
		for _, m := range described.Members {
			assigned, _ := kgo.ParseConsumerSyncAssignment(m.MemberAssignment) // unreadable: causes a rebalance
			for topic, partitions := range assigned {
				for range partitions {
					p.counts[topic]++
				}
			}
		}
	}
	return nil
}

// watch records the current partition counts of topics and includes them in metadata refreshes. If metadata does not
// arrive promptly the cached counts are used, and a later refresh that differs triggers another rebalance.
func (p *classic) watch(g *group, topics []string) {
	c := g.c
	ctx, cancel := context.WithTimeout(g.ctx, c.options.SessionTimeout/3)
	defer cancel()
	_, err := c.loadMetadata(ctx, topics, false)
	c.mu.Lock()
	defer c.mu.Unlock()
	g.watched, p.counts = topics, c.cluster.partitionCounts(topics)
	if err != nil || len(p.counts) < len(topics) {
		c.refreshing.wanted = true
		c.wakeAll()
	}
}

// outdated reports whether the subscription or a watched partition count has changed since the last rebalance.
func (p *classic) outdated(g *group) bool {
	c := g.c
	c.mu.Lock()
	defer c.mu.Unlock()
	return !slices.Equal(p.topics, c.subscription.topics) || !maps.Equal(p.counts, c.cluster.partitionCounts(g.watched))
}

// heartbeatLoop sends heartbeats until the member must rejoin.
func (p *classic) heartbeatLoop(g *group) error {
	beat := time.NewTicker(g.c.options.HeartbeatInterval)
	defer beat.Stop()
	for !p.outdated(g) {
		select {
		case <-g.ctx.Done():
			return g.ctx.Err()
		case <-g.wake:
		case <-beat.C:
			if g.pollExpired() {
				g.abandon()
				return nil
			}
			if err := p.heartbeat(g); err != nil {
				return err
			}
		}
	}
	return errRejoin
}

func (p *classic) heartbeat(g *group) error {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group, req.Generation, req.MemberID, req.InstanceID = g.c.options.GroupID, p.generation, g.id, g.instance
	ctx, cancel := context.WithTimeout(g.ctx, g.c.options.SessionTimeout)
	defer cancel()
	resp, err := req.RequestWith(ctx, g.c.client)
	if err == nil && retriable(resp.ErrorCode) {
		err = ErrorCode(resp.ErrorCode)
	}
	if err != nil {
		g.retrying(err)
		return nil
	}
	g.outage = outage{}
	switch resp.ErrorCode {
	case codeNone:
		return nil
	case codeRebalanceInProgress:
		return errRejoin
	case codeUnknownMemberID, codeIllegalGeneration:
		p.onStaleMember(g, resp.ErrorCode)
		return errRejoin
	}
	return &GroupError{g.c.options.GroupID, "heartbeat", ErrorCode(resp.ErrorCode)}
}

// keepAlive sends a heartbeat during a rebalance. Only fencing matters in the response; the join that follows
// finds out whether the member needs a new ID or has to stop.
func (p *classic) keepAlive(g *group) {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group, req.Generation, req.MemberID, req.InstanceID = g.c.options.GroupID, p.generation, g.id, g.instance
	if g.id == "" {
		return
	}
	ctx, cancel := context.WithTimeout(g.ctx, g.c.options.SessionTimeout)
	defer cancel()
	resp, err := req.RequestWith(ctx, g.c.client)
	if err != nil {
		return
	}
	switch resp.ErrorCode {
	case codeUnknownMemberID, codeIllegalGeneration, int16(CodeFencedInstanceID):
		g.gone, p.generation = true, -1
	}
}

// leave sends LeaveGroup. A static member sends none, so that it keeps its partitions across a restart (KIP-345).
func (p *classic) leave(ctx context.Context, g *group, reason string) error {
	if g.id == "" || g.instance != nil {
		return nil
	}
	req := kmsg.NewPtrLeaveGroupRequest()
	req.Group, req.MemberID = g.c.options.GroupID, g.id
	m := kmsg.NewLeaveGroupRequestMember()
	m.MemberID, m.Reason = g.id, &reason
	req.Members = append(req.Members, m)
	g.id, p.generation = "", -1
	return g.sendLeave(ctx, req)
}
