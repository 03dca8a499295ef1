package interbroker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

const shareClientID = "share-state"

// ShareChannelOptions configures a ShareChannel.
type ShareChannelOptions struct {
	Config      *config.Broker
	Replicas    *replica.Manager
	Coordinator *coordinator.Shares
	// CreateTopic starts creating __share_group_state, without waiting.
	CreateTopic func()
}

// A ShareChannel carries the requests that share groups need to other brokers. Concurrent requests for the state of one
// group are combined. It implements sharepartition.Cluster, and is safe for concurrent use.
type ShareChannel struct {
	broker *lifecycle.Broker
	o      ShareChannelOptions
	other  *lifecycle.Peers // for Produce and ListOffsets
	life   context.Context
	cancel context.CancelFunc
	queues *shareQueues

	mu   sync.Mutex
	idle map[int32][]*lifecycle.Peers // unused connections by broker; a connection serves one request at a time
}

// NewShareChannel returns a channel without connections. The caller must Close it.
func NewShareChannel(b *lifecycle.Broker, o ShareChannelOptions) *ShareChannel {
	c := &ShareChannel{
		broker: b, o: o, other: lifecycle.NewPeers(b, o.Config.InterBrokerListener(), shareClientID),
		idle: map[int32][]*lifecycle.Peers{},
	}
	c.queues = newShareQueues(c.send)
	c.life, c.cancel = context.WithCancel(context.Background())
	return c
}

// Close fails the requests in flight and closes the connections.
func (c *ShareChannel) Close() {
	c.cancel()
	c.queues.close()
	for _, list := range c.idle {
		for _, p := range list {
			p.Close()
		}
	}
	c.other.Close()
}

// State sends requests to their share coordinators and returns the replies in order. It retries while a coordinator is
// unavailable; when ctx ends, those replies wrap timeline.ErrCoordinatorNotAvailable. Of several requests for one key,
// only the last is sent, and all get its reply.
func (c *ShareChannel) State(ctx context.Context, reqs []share.Request) []share.Reply {
	return oncePerKey(reqs, func(distinct []share.Request) []share.Reply { return c.retry(ctx, distinct) })
}

func oncePerKey(reqs []share.Request, serve func([]share.Request) []share.Reply) []share.Reply {
	if len(reqs) == 1 {
		return serve(reqs)
	}
	var distinct []share.Request
	places := map[share.Key]int{}
	for _, req := range reqs {
		if i, seen := places[req.Key]; seen {
			distinct[i] = req
		} else {
			places[req.Key], distinct = len(distinct), append(distinct, req)
		}
	}
	served, replies := serve(distinct), make([]share.Reply, len(reqs))
	for i := range reqs {
		replies[i] = served[places[reqs[i].Key]]
	}
	return replies
}

func (c *ShareChannel) retry(ctx context.Context, reqs []share.Request) []share.Reply {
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
				replies[i].Err = fmt.Errorf("share %w: %v", timeline.ErrCoordinatorNotAvailable, replies[i].Err)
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
		!errors.Is(err, share.ErrStateLimit)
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
		if route := routeOf(topic, req.Key); route.broker == c.broker.NodeID() {
			local = append(local, req)
		} else {
			remote[i] = &shareCall{ctx, req, make(chan share.Reply, 1)}
			c.queues.add(route, remote[i])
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

func routeOf(topic *metadata.Topic, key share.Key) shareRoute {
	route := shareRoute{broker: -1, partition: coordinator.PartitionOf(key.String(), int32(topic.NumPartitions()))}
	if p, ok := topic.Partition(route.partition); ok {
		route.broker = p.Leader
	}
	return route
}

// borrow returns the most recently used idle connection to a broker, or a new one.
func (c *ShareChannel) borrow(broker int32) *lifecycle.Peers {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := c.idle[broker]
	if len(idle) == 0 {
		return lifecycle.NewPeers(c.broker, c.o.Config.InterBrokerListener(), shareClientID)
	}
	c.idle[broker] = idle[:len(idle)-1]
	return idle[len(idle)-1]
}

func (c *ShareChannel) send(route shareRoute, calls []*shareCall) {
	ctx, cancel := context.WithTimeout(c.life, c.o.Config.Duration(config.ShareCoordinatorWriteTimeoutMs)+time.Second)
	defer cancel()
	reqs := make([]share.Request, len(calls))
	for i, call := range calls {
		reqs[i] = call.req
	}
	conn := c.borrow(route.broker)
	resp, err := conn.Do(ctx, route.broker, share.EncodeRequests(reqs), 0)
	c.mu.Lock()
	c.idle[route.broker] = append(c.idle[route.broker], conn)
	c.mu.Unlock()
	replies := share.DecodeReplies(resp, shareError)
	if err == nil {
		err = timeline.ErrCoordinatorNotAvailable // for a partition that the response lacks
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
		return share.ErrStateLimit
	}
	return fmt.Errorf("%w: %s", timeline.ErrCoordinatorNotAvailable, kerr.TypedErrorForCode(code).Message)
}
