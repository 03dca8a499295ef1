package coordinator

import (
	"context"
	"log/slog"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// ShareOptions configures Shares.
type ShareOptions struct {
	Config        share.Config
	CommitTimeout time.Duration // share.coordinator.write.timeout.ms
	// Prune deletes the records below offset in a partition of __share_group_state. It must not wait for followers.
	Prune  func(partition int32, offset int64)
	Logger *slog.Logger
	Ledger *events.Ledger   // nil: events are only logged
	Now    func() time.Time // nil: time.Now
}

// Shares is this broker's share coordinator (KIP-932). It is safe for concurrent use.
type Shares struct {
	*host[*share.Shard, *share.Record]
	memory *timeline.Memory
}

// NewShares returns a coordinator with no shards loaded. The caller must Close it.
func NewShares(opts ShareOptions) *Shares {
	c := &Shares{memory: opts.Config.Memory}
	c.host = newHost(kind[*share.Shard, *share.Record]{
		topic: kafka.ShareTopic, make: func() *share.Shard { return share.NewShard(opts.Config) },
		encode: share.EncodeRecord, decode: share.DecodeRecord, timeout: opts.CommitTimeout,
		before: func(s *share.Shard) {
			if image := c.image.Load(); image != nil {
				s.SetImage(image)
			}
		},
		after: func(r *runner[*share.Shard, *share.Record]) {
			r.shard.SetMaxBatchBytes(r.partition.MaxBatchBytes())
			if offset, ok := r.shard.TakePrunable(); ok {
				opts.Prune(r.id, offset)
			}
		},
	}, nil, opts.Logger, opts.Ledger, opts.Now)
	return c
}

// Apply loads and unloads shards to match img; see Runtime.Apply.
func (c *Shares) Apply(brokerID int32, replicas *replica.Manager, img *metadata.Image, delta *metadata.Delta) {
	c.apply(brokerID, replicas, img, delta)
}

// Do serves requests concurrently, and returns their replies in order once they are committed. Besides the errors of
// package share, a reply may have those that Runtime's methods return.
func (c *Shares) Do(ctx context.Context, reqs []share.Request) []share.Reply {
	type call struct {
		to    timeline.ReplyTo
		reply chan timeline.Response
		one   *runner[*share.Shard, *share.Record]
	}
	replies, calls := make([]share.Reply, len(reqs)), make([]call, len(reqs))
	for i, req := range reqs {
		one, err := c.shardOf(req.Key.String())
		if err == nil {
			to, reply := c.wait()
			calls[i] = call{to, reply, one}
			err = one.enqueue(ctx, func(r *runner[*share.Shard, *share.Record]) {
				r.applyEffects(r.shard.Handle(r.now(), to, &req))
			})
		}
		replies[i].Err = err
	}
	for i, call := range calls {
		if replies[i].Err == nil {
			select {
			case response := <-call.reply:
				replies[i] = *response.(*share.Reply)
			case <-ctx.Done():
				replies[i].Err = ctx.Err()
			case <-call.one.done:
				replies[i].Err = timeline.ErrNotCoordinator
			}
		}
		if replies[i].Err != nil {
			c.forget(call.to)
		}
	}
	return replies
}

// CallShareGroups runs a request on the share groups of the shard that has groupID. T is the type of the reply. It
// blocks and fails like the methods of Runtime.
func CallShareGroups[T timeline.Response](
	ctx context.Context, r *Runtime, groupID string,
	request func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects,
) (T, error) {
	return call[T](ctx, r.host, groupID, func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
		return request(s.ShareGroups(), now, to)
	})
}

// DescribeShareGroup describes one share group.
func (r *Runtime) DescribeShareGroup(ctx context.Context, groupID string) (group.DescribedConsumerGroup, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, _ time.Time) group.DescribedConsumerGroup {
		return s.ShareGroups().Describe(groupID)
	})
}
