package consumer

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/backoff"
)

// nextGen is the group protocol of KIP-848, in which the coordinator shares out the partitions: ConsumerGroupHeartbeat.
type nextGen struct {
	epoch       int32 // of the member; 0: it has to join
	coordinator int32 // node, -1 unknown
	interval    time.Duration
	topics      []string             // as they were last told
	owned       map[[16]byte][]int32 // as of the last completed reconciliation step
	told        bool                 // owned is what the coordinator was told last
	target      map[[16]byte][]int32
	reconciling bool // target is not reached yet
}

// live joins, and sends heartbeats until the membership ends. Partitions move one by one: those that go are given back
// first, then the rest is taken over, and both are told.
func (p *nextGen) live(g *group) error {
	if g.id == "" {
		var id [16]byte
		_, _ = rand.Read(id[:])
		g.id = base64.RawURLEncoding.EncodeToString(id[:])
	}
	p.epoch, p.coordinator, p.interval, p.topics, p.owned, p.told, p.target, p.reconciling = 0, -1, g.c.o.HeartbeatInterval, nil, nil, false, nil, false
	for {
		if err := p.heartbeat(g); err != nil {
			return p.broken(g, err)
		}
		if p.reconciling {
			again := p.reconcile(g)
			if g.gone {
				return p.broken(g, errFenced)
			}
			if again {
				continue
			}
		}
		timer := time.NewTimer(p.interval)
		for waiting := true; waiting; {
			select {
			case <-g.ctx.Done():
				timer.Stop()
				return g.ctx.Err()
			case <-timer.C:
				waiting = false
			case <-g.wake:
				waiting = slices.Equal(g.topics(), p.topics) && !p.reconciling
			}
		}
		timer.Stop()
		if g.late() {
			g.abandon()
			return nil
		}
	}
}

// errFenced says that the coordinator has given the member up.
var errFenced = errors.New("consumer: the coordinator does not know the member in this epoch")

// broken ends the membership after a failed heartbeat. The member rejoins at epoch 0, where it must own no partitions.
func (p *nextGen) broken(g *group, err error) error {
	if p.epoch > 0 && g.ctx.Err() == nil {
		id := g.id
		g.forsake(err)
		g.id = id // the member ID lasts for the life of the process (KIP-1082)
	}
	if errors.Is(err, errFenced) {
		return errRejoin
	}
	return err
}

// heartbeat tells the coordinator what has changed, and takes its answer.
func (p *nextGen) heartbeat(g *group) error {
	for wait := g.c.o.RetryBackoff; ; wait = backoff.Next(wait, 0, g.c.o.RetryBackoffMax) {
		retry, err := p.once(g)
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
	p.coordinator, p.topics, p.told = -1, nil, false
	g.retrying(cause)
}

// once sends one heartbeat; retry says that it may not have been heard.
func (p *nextGen) once(g *group) (retry bool, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, g.c.o.RequestTimeout)
	defer cancel()
	if p.coordinator < 0 {
		if p.coordinator, err = g.findCoordinator(ctx); err != nil {
			return g.ctx.Err() == nil && !errors.As(err, new(*GroupError)), err
		}
	}
	topics := g.topics()
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.MemberEpoch, req.RebalanceTimeoutMillis = g.c.o.GroupID, g.id, p.epoch, -1
	if p.epoch == 0 || p.topics == nil || !slices.Equal(topics, p.topics) {
		req.SubscribedTopicNames = append([]string{}, topics...)
		req.RebalanceTimeoutMillis = int32(g.c.o.MaxPollInterval.Milliseconds())
		req.InstanceID = g.instance
		if g.c.o.ClientRack != "" {
			req.RackID = kmsg.StringPtr(g.c.o.ClientRack)
		}
		if g.c.o.RemoteAssignor != "" {
			req.ServerAssignor = kmsg.StringPtr(g.c.o.RemoteAssignor)
		}
	}
	if p.epoch == 0 || !p.told {
		req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for id, owned := range p.owned {
			req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: id, Partitions: owned})
		}
	}
	got, err := g.c.client.Broker(int(p.coordinator)).Request(ctx, req)
	if err != nil {
		return g.ctx.Err() == nil, err
	}
	resp := got.(*kmsg.ConsumerGroupHeartbeatResponse)
	switch code := resp.ErrorCode; {
	case code == codeNone:
	case code == codeUnknownMemberID || code == codeFencedMemberEpoch:
		return false, errFenced
	case retriable(code):
		return true, codeError(code)
	default:
		return false, &GroupError{g.c.o.GroupID, "heartbeat", codeError(code)}
	}
	p.topics, p.told = append([]string{}, topics...), true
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

// acknowledge makes the next heartbeat report the current assignment.
func (p *nextGen) acknowledge(c *Consumer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.owned, p.told = map[[16]byte][]int32{}, false
	for _, tp := range sortedKeys(c.parts) {
		id := c.parts[tp].assignedID
		p.owned[id] = append(p.owned[id], tp.Partition)
	}
}

// diff compares the assignment with the target by topic ID. ids holds the target's topics whose names are known;
// metadata is requested for the others.
func (p *nextGen) diff(c *Consumer) (revoked, added []TopicPartition, ids map[string][16]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range sortedKeys(c.parts) {
		if !slices.Contains(p.target[c.parts[tp].assignedID], tp.Partition) {
			revoked = append(revoked, tp)
		}
	}
	ids = map[string][16]byte{}
	for id, partitions := range p.target {
		name, ok := c.cluster.names[id]
		if !ok {
			c.refreshing.wanted = true
			c.tick()
			continue
		}
		ids[name] = id
		for _, n := range partitions {
			if tp := (TopicPartition{name, n}); c.parts[tp] == nil {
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
	ok := complete
	switch {
	case len(revoked) > 0:
		ok = g.revoke(revoked)
	case len(added) > 0 || len(owned) == 0 && complete:
		ok = g.assign(append(owned, added...), ids)
	}
	if ok {
		p.acknowledge(g.c)
	}
	return ok
}

// beat is a heartbeat while the program deals with a rebalance; what it brings is dealt with afterwards.
func (p *nextGen) beat(g *group) {
	if p.epoch <= 0 {
		return
	}
	if retry, err := p.once(g); retry {
		p.retrying(g, err)
	} else if errors.Is(err, errFenced) {
		g.gone = true
	}
}

// leave says good-bye; a static member says that it will be back.
func (p *nextGen) leave(ctx context.Context, g *group, _ string) error {
	if p.epoch <= 0 {
		return nil
	}
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.InstanceID, req.MemberEpoch, req.RebalanceTimeoutMillis = g.c.o.GroupID, g.id, g.instance, -1, -1
	if g.instance != nil {
		req.MemberEpoch = -2
	}
	p.epoch = 0
	_, err := req.RequestWith(ctx, g.c.client)
	return err
}

// findCoordinator asks who coordinates the group.
func (g *group) findCoordinator(ctx context.Context) (int32, error) {
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorKey, req.CoordinatorKeys = g.c.o.GroupID, []string{g.c.o.GroupID}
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
		return -1, codeError(code)
	}
	return -1, &GroupError{g.c.o.GroupID, "find the coordinator", codeError(code)}
}
