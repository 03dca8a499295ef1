package consumer

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
)

// nextGen implements the KIP-848 group protocol (ConsumerGroupHeartbeat), in which the coordinator computes the
// assignment.
type nextGen struct {
	epoch       int32 // member epoch; 0 until joined
	coordinator int32 // broker ID, or -1 if unknown
	interval    time.Duration
	topics      []string             // subscription last sent to the coordinator
	owned       map[[16]byte][]int32 // as of the last completed reconciliation step
	ownedSent   bool                 // the coordinator has received owned
	target      map[[16]byte][]int32
	reconciling bool // the member has not reached its target assignment
}

// runSession joins the group, then sends heartbeats and reconciles the assignment until the membership ends.
func (p *nextGen) runSession(g *group) error {
	if g.id == "" {
		var id [16]byte
		_, _ = rand.Read(id[:])
		g.id = base64.RawURLEncoding.EncodeToString(id[:])
	}
	*p = nextGen{coordinator: -1, interval: g.c.options.HeartbeatInterval}
	for {
		if err := p.heartbeat(g); err != nil {
			return p.endSession(g, err)
		}
		if p.reconciling {
			again := p.reconcile(g)
			if g.gone {
				return p.endSession(g, errFenced)
			}
			if again {
				continue
			}
		}
		if err := p.awaitNextHeartbeat(g); err != nil {
			return err
		}
		if g.pollExpired() {
			g.abandon()
			return nil
		}
	}
}

// awaitNextHeartbeat waits for the heartbeat interval, or until there is something to tell the coordinator.
func (p *nextGen) awaitNextHeartbeat(g *group) error {
	due := time.After(p.interval)
	for {
		select {
		case <-g.ctx.Done():
			return g.ctx.Err()
		case <-due:
			return nil
		case <-g.wake:
			// An unfinished reconciliation waits for the name of a topic, which new metadata may have brought.
			subscriptionChanged := !slices.Equal(g.topics(), p.topics)
			if subscriptionChanged || p.reconciling {
				return nil
			}
		}
	}
}

// errFenced means that the coordinator does not know the member in its epoch, so that it must join again.
var errFenced = errors.New("member fenced by the group coordinator")

// endSession ends the membership after a failed heartbeat. The member rejoins at epoch 0, where it must own no
// partitions.
func (p *nextGen) endSession(g *group, err error) error {
	if p.epoch > 0 && g.ctx.Err() == nil {
		id := g.id
		g.onFenced(err)
		g.id = id // the member ID lasts for the life of the process (KIP-1082)
	}
	if errors.Is(err, errFenced) {
		return errRejoin
	}
	return err
}

// heartbeat sends a heartbeat, retrying retriable failures with backoff.
func (p *nextGen) heartbeat(g *group) error {
	for wait := g.c.options.RetryBackoff; ; wait = backoff.Next(wait, 0, g.c.options.RetryBackoffMax) {
		retry, err := p.heartbeatOnce(g)
		if !retry {
			return err
		}
		p.retrying(g, err)
		if !sleep(g.ctx, wait) {
			return g.ctx.Err()
		}
	}
}

// retrying makes the next heartbeat find the coordinator and send all fields, since the last one may have been lost.
func (p *nextGen) retrying(g *group, cause error) {
	p.coordinator, p.topics, p.ownedSent = -1, nil, false
	g.retrying(cause)
}

// heartbeatOnce sends one heartbeat with the fields that changed and applies the response. retry reports whether err is
// retriable.
func (p *nextGen) heartbeatOnce(g *group) (retry bool, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, g.c.options.RequestTimeout)
	defer cancel()
	if p.coordinator < 0 {
		p.coordinator, err = g.findCoordinator(ctx)
		if err != nil {
			return g.ctx.Err() == nil && !errors.As(err, new(*GroupError)), err
		}
	}
	topics := g.topics()
	req := p.heartbeatRequest(g, topics)
	got, err := g.c.client.Broker(int(p.coordinator)).Request(ctx, req)
	if err != nil {
		return g.ctx.Err() == nil, err
	}
	resp := got.(*kmsg.ConsumerGroupHeartbeatResponse)
	switch code := resp.ErrorCode; {
	case code == codeNone:
	case code == codeUnknownMemberID || code == codeFencedMemberEpoch:
		return false, errFenced
	case code == codeGroupIDNotFound && p.epoch > 0:
		// The group was deleted, or this is another cluster that has only its offsets, as after a failover. Joining
		// creates the group. Only in response to a join does the code mean that the ID belongs to another type of
		// group.
		return false, errFenced
	case retriable(code):
		return true, ErrorCode(code)
	default:
		return false, &GroupError{g.c.options.GroupID, "heartbeat", ErrorCode(code)}
	}
	p.topics, p.ownedSent = append([]string{}, topics...), true
	p.epoch = resp.MemberEpoch
	if resp.MemberID != nil && *resp.MemberID != "" {
		g.id = *resp.MemberID
	}
	if resp.HeartbeatIntervalMillis > 0 {
		p.interval = time.Duration(resp.HeartbeatIntervalMillis) * time.Millisecond
	}
	if resp.Assignment != nil {
		p.target, p.reconciling = map[[16]byte][]int32{}, true
		for _, t := range resp.Assignment.Topics {
			p.target[t.TopicID] = t.Partitions
		}
	}
	g.gone, g.outage = false, outage{}
	g.c.mu.Lock()
	g.c.member = &membership{id: g.id, generation: p.epoch, instance: g.instance}
	g.c.mu.Unlock()
	return false, nil
}

// heartbeatRequest returns a heartbeat without the fields that the coordinator already has.
func (p *nextGen) heartbeatRequest(g *group, topics []string) *kmsg.ConsumerGroupHeartbeatRequest {
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.MemberEpoch, req.RebalanceTimeoutMillis = g.c.options.GroupID, g.id, p.epoch, -1
	joins := p.epoch == 0
	subscriptionSent := p.topics != nil && slices.Equal(topics, p.topics)
	if joins || !subscriptionSent {
		req.SubscribedTopicNames = append([]string{}, topics...)
		req.RebalanceTimeoutMillis = int32(g.c.options.MaxPollInterval.Milliseconds())
		req.InstanceID = g.instance
		if g.c.options.ClientRack != "" {
			req.RackID = new(g.c.options.ClientRack)
		}
		if g.c.options.RemoteAssignor != "" {
			req.ServerAssignor = new(g.c.options.RemoteAssignor)
		}
	}
	if joins || !p.ownedSent {
		req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for id, owned := range p.owned {
			req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: id, Partitions: owned})
		}
	}
	return req
}

// acknowledge makes the next heartbeat report the current assignment.
func (p *nextGen) acknowledge(c *Consumer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.owned, p.ownedSent = map[[16]byte][]int32{}, false
	for _, tp := range sortedKeys(c.partitions) {
		id := c.partitions[tp].assignedID
		p.owned[id] = append(p.owned[id], tp.Partition)
	}
}

// diff compares the assignment with the target by topic ID. ids holds the target's topics whose names are known;
// metadata is requested for the others.
func (p *nextGen) diff(c *Consumer) (revoked, added []TopicPartition, ids map[string][16]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range sortedKeys(c.partitions) {
		if !slices.Contains(p.target[c.partitions[tp].assignedID], tp.Partition) {
			revoked = append(revoked, tp)
		}
	}
	ids = map[string][16]byte{}
	for id, partitions := range p.target {
		name, ok := c.cluster.names[id]
		if !ok {
			c.refreshing.wanted = true
			c.wakeAll()
			continue
		}
		ids[name] = id
		for _, n := range partitions {
			if tp := (TopicPartition{name, n}); c.partitions[tp] == nil {
				added = append(added, tp)
			}
		}
	}
	slices.SortFunc(added, compareTopicPartitions)
	return revoked, added, ids
}

// reconcile takes one step towards the target, revocation first, and reports whether a heartbeat is due at once.
func (p *nextGen) reconcile(g *group) bool {
	revoked, added, ids := p.diff(g.c)
	owned, complete := g.c.Assignment(), len(ids) == len(p.target)
	p.reconciling = len(revoked) > 0 || !complete // a heartbeat during the callbacks may set it again
	getsNothing := len(owned) == 0 && complete    // OnAssigned still tells the program that it has joined
	ok := complete
	switch {
	case len(revoked) > 0:
		ok = g.revoke(revoked)
	case len(added) > 0 || getsNothing:
		ok = g.assign(append(owned, added...), ids)
	}
	if ok {
		p.acknowledge(g.c)
	}
	return ok
}

// keepAlive sends a heartbeat during a rebalance step. A new target assignment is reconciled after the step.
func (p *nextGen) keepAlive(g *group) {
	if p.epoch <= 0 {
		return
	}
	if retry, err := p.heartbeatOnce(g); retry {
		p.retrying(g, err)
	} else if errors.Is(err, errFenced) {
		g.gone = true
	}
}

// leave sends a heartbeat with member epoch -1, or -2 for a static member, which keeps its assignment.
func (p *nextGen) leave(ctx context.Context, g *group, _ string) error {
	if p.epoch <= 0 {
		return nil
	}
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.InstanceID, req.MemberEpoch, req.RebalanceTimeoutMillis =
		g.c.options.GroupID, g.id, g.instance, -1, -1
	if g.instance != nil {
		req.MemberEpoch = -2
	}
	p.epoch = 0
	return g.sendLeave(ctx, req)
}

// findCoordinator returns the broker ID of the group coordinator.
func (g *group) findCoordinator(ctx context.Context) (int32, error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey, req.CoordinatorKeys = g.c.options.GroupID, []string{g.c.options.GroupID}
	resp, err := req.RequestWith(ctx, g.c.client)
	if err != nil {
		return -1, err
	}
	node, code := resp.NodeID, resp.ErrorCode
	for _, found := range resp.Coordinators {
		node, code = found.NodeID, found.ErrorCode
	}
	switch {
	case code == codeNone:
		return node, nil
	case retriable(code):
		return -1, ErrorCode(code)
	}
	return -1, &GroupError{g.c.options.GroupID, "find the coordinator", ErrorCode(code)}
}
