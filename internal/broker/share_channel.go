package broker

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replica"
	"github.com/stelelog/stele/internal/shard"
	"github.com/stelelog/stele/internal/share"
)

const (
	// shareConnections is the number of connections to each share coordinator. A connection serves one request at a
	// time, and a request carries one group.
	shareConnections = 4
	// maxShareEntries limits the partitions, ranges and epochs of one request, to stay within the receiver's memory.
	maxShareEntries = 10000
	shareClientID   = "share-state"
)

// ShareChannelOptions configures a ShareChannel.
type ShareChannelOptions struct {
	Config      *config.Broker
	Replicas    *replica.Manager
	Coordinator *coordinator.Shares
	// CreateTopic starts creating __share_group_state, without waiting.
	CreateTopic func()
}

// A ShareChannel carries the requests that share groups need to other brokers. Concurrent requests for the state of one
// group are combined. It implements sharefetch.Cluster, and is safe for concurrent use.
type ShareChannel struct {
	broker *Broker
	o      ShareChannelOptions
	state  [shareConnections]*peers
	other  *peers // for Produce and ListOffsets
	life   context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	queues  map[shareRoute][]*shareCall // a route is present while its sender runs
	senders sync.WaitGroup
}

type shareRoute struct {
	broker     int32
	connection int
}

type shareCall struct {
	ctx   context.Context
	req   share.Request
	reply chan share.Reply // buffered
}

// NewShareChannel returns a channel without connections. The caller must Close it.
func NewShareChannel(b *Broker, o ShareChannelOptions) *ShareChannel {
	listener := o.Config.InterBrokerListener()
	c := &ShareChannel{broker: b, o: o, other: newPeers(b, listener, shareClientID), queues: map[shareRoute][]*shareCall{}}
	for i := range c.state {
		c.state[i] = newPeers(b, listener, shareClientID)
	}
	c.life, c.cancel = context.WithCancel(context.Background())
	return c
}

// Close fails the requests in flight and closes the connections.
func (c *ShareChannel) Close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.senders.Wait()
	for _, p := range c.state {
		p.close()
	}
	c.other.close()
}

// State sends requests to their share coordinators and returns the replies in order. It retries while a coordinator is
// unavailable; when ctx ends, those replies wrap shard.ErrCoordinatorNotAvailable.
func (c *ShareChannel) State(ctx context.Context, reqs []share.Request) []share.Reply {
	replies := c.attempt(ctx, reqs)
	for tries := 0; ; tries++ {
		var again []share.Request
		var places []int
		for i := range replies {
			if retriableShareError(replies[i].Err) {
				again, places = append(again, reqs[i]), append(places, i)
			}
		}
		if again == nil {
			return replies
		}
		select {
		case <-time.After(backoff.After(tries, 10*time.Millisecond, 200*time.Millisecond)):
		case <-ctx.Done():
		case <-c.life.Done():
		}
		if ctx.Err() != nil || c.life.Err() != nil {
			for _, i := range places {
				replies[i].Err = fmt.Errorf("share %w: %v", shard.ErrCoordinatorNotAvailable, replies[i].Err)
			}
			return replies
		}
		for k, reply := range c.attempt(ctx, again) {
			replies[places[k]] = reply
		}
	}
}

// retriableShareError includes an unknown partition, because the coordinator's metadata may lag.
func retriableShareError(err error) bool {
	return err != nil && !errors.Is(err, share.ErrFencedLeaderEpoch) && !errors.Is(err, share.ErrFencedStateEpoch) &&
		!errors.Is(err, share.ErrUninitialized) && !errors.Is(err, share.ErrInvalidRequest) &&
		!errors.Is(err, share.ErrMemoryFull)
}

var errNoShareTopic = errors.New(kafka.ShareTopic + " does not exist yet")

func (c *ShareChannel) attempt(ctx context.Context, reqs []share.Request) []share.Reply {
	replies := make([]share.Reply, len(reqs))
	topic, ok := c.broker.Image().Topic(kafka.ShareTopic)
	if !ok {
		c.o.CreateTopic()
		for i := range replies {
			replies[i].Err = errNoShareTopic
		}
		return replies
	}
	var local []share.Request
	remote := make([]*shareCall, len(reqs))
	for i, req := range reqs {
		if leader := shareCoordinator(topic, req.Key); leader == c.broker.opts.NodeID {
			local = append(local, req)
		} else {
			remote[i] = &shareCall{ctx, req, make(chan share.Reply, 1)}
			c.enqueue(leader, remote[i])
		}
	}
	served := c.o.Coordinator.Do(ctx, local)
	for i, call := range remote {
		if call == nil {
			replies[i], served = served[0], served[1:]
			continue
		}
		select {
		case replies[i] = <-call.reply:
		case <-ctx.Done():
			replies[i].Err = ctx.Err()
		}
	}
	return replies
}

// shareCoordinator returns the broker that coordinates key, or -1.
func shareCoordinator(topic *metadata.Topic, key share.Key) int32 {
	if p, ok := topic.Partition(coordinator.PartitionOf(key.String(), int32(topic.NumPartitions()))); ok {
		return p.Leader
	}
	return -1
}

func (c *ShareChannel) enqueue(broker int32, call *shareCall) {
	route := shareRoute{broker, int(crc32.ChecksumIEEE([]byte(call.req.Key.Group)) % shareConnections)}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.life.Err(); err != nil {
		call.reply <- share.Reply{Err: err}
		return
	}
	queue, running := c.queues[route]
	if c.queues[route] = append(queue, call); !running {
		c.senders.Go(func() {
			for calls := c.take(route); calls != nil; calls = c.take(route) {
				c.send(route, calls)
			}
		})
	}
}

// take removes the oldest call of a route and those that can share its request. If there is none, the sender must end.
func (c *ShareChannel) take(route shareRoute) (calls []*shareCall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var rest []*shareCall
	entries := 0
	for _, call := range c.queues[route] {
		size := 4 + len(call.req.Ranges) + len(call.req.Epochs)
		switch {
		case call.ctx.Err() != nil: // its caller has left
		case calls == nil || call.req.Op == calls[0].req.Op && call.req.Key.Group == calls[0].req.Key.Group &&
			entries+size <= maxShareEntries:
			calls, entries = append(calls, call), entries+size
		default:
			rest = append(rest, call)
		}
	}
	if c.queues[route] = rest; calls == nil {
		delete(c.queues, route)
	}
	return calls
}

func (c *ShareChannel) send(route shareRoute, calls []*shareCall) {
	ctx, cancel := context.WithTimeout(c.life, c.o.Config.Duration("share.coordinator.write.timeout.ms")+time.Second)
	defer cancel()
	reqs := make([]share.Request, len(calls))
	for i, call := range calls {
		reqs[i] = call.req
	}
	resp, err := c.state[route.connection].do(ctx, route.broker, share.EncodeRequests(reqs), 0)
	replies := share.DecodeReplies(resp, shareError)
	if err == nil {
		err = shard.ErrCoordinatorNotAvailable // for a partition that the response lacks
	}
	for _, call := range calls {
		reply, ok := replies[kafka.TopicIDPartition{TopicID: call.req.Key.TopicID, Partition: call.req.Key.Partition}]
		if !ok {
			reply.Err = err
		}
		call.reply <- reply
	}
}

// shareError maps an error code of a share coordinator. All errors without a meaning of their own are retriable.
func shareError(code int16) error {
	switch code {
	case 0:
		return nil
	case kerr.FencedLeaderEpoch.Code:
		return share.ErrFencedLeaderEpoch
	case kerr.FencedStateEpoch.Code:
		return share.ErrFencedStateEpoch
	case kerr.UnknownTopicOrPartition.Code:
		return share.ErrUnknownPartition
	case kerr.InvalidRequest.Code: // brokers send no malformed requests
		return share.ErrUninitialized
	case kerr.GroupMaxSizeReached.Code:
		return share.ErrMemoryFull
	}
	return fmt.Errorf("%w: %s", shard.ErrCoordinatorNotAvailable, kerr.TypedErrorForCode(code).Message)
}
