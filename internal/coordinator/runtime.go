package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options configures a Runtime.
type Options struct {
	Config        group.Config
	Broker        Broker        // nil: the only broker of its cluster
	CommitTimeout time.Duration // offsets.commit.timeout.ms; zero: 5 s
	Logger        *slog.Logger
	Ledger        *events.Ledger   // nil: events are only logged
	Now           func() time.Time // nil: time.Now
}

// Runtime is this broker's group coordinator. It is safe for concurrent use.
//
// Request methods block until the reply may be sent. They return ErrLoading, shard.ErrNotCoordinator,
// shard.ErrCoordinatorNotAvailable or ctx's error; group errors are in the reply. A cancelled request may still take
// effect.
type Runtime struct {
	*host[*group.Shard, group.Record]
	config group.Config
}

// New returns a Runtime with no shards loaded.
func New(opts Options) *Runtime {
	if opts.CommitTimeout == 0 {
		opts.CommitTimeout = config.Defaults().Duration(config.OffsetsCommitTimeoutMs)
	}
	r := &Runtime{config: opts.Config}
	r.host = newHost(kind[*group.Shard, group.Record]{
		topic: kafka.GroupTopic, make: func() *group.Shard { return group.NewShard(opts.Config) },
		encode: group.EncodeRecord, decode: decodeGroupRecord, timeout: opts.CommitTimeout, watch: r.watchLoad,
		before: func(s *group.Shard) {
			if image := r.image.Load(); image != nil {
				s.SetImage(image)
			}
		},
		outcome: func(s *group.Shard, now time.Time, of any) group.Effects {
			return s.RegexesResolved(now, of.(*group.RegexResult))
		},
	}, opts.Broker, opts.Logger, opts.Ledger, opts.Now)
	return r
}

func decodeGroupRecord(key, value []byte) (rec group.Record, known bool, err error) {
	rec, err = group.DecodeRecord(key, value)
	if _, unknown := errors.AsType[*group.UnknownRecordTypeError](err); unknown {
		return nil, false, nil
	}
	return rec, true, err
}

// Apply loads and unloads shards to match img, removes the offsets of deleted topics, and brings back those of
// undeleted ones. It must be called from one goroutine, after replicas has applied img. With a nil delta it compares
// img with the previous image.
func (r *Runtime) Apply(brokerID int32, replicas *replica.Manager, img *metadata.Image, delta *metadata.Delta) {
	before := r.apply(brokerID, replicas, img, delta)
	if deleted := deletedTopics(before, img, delta); len(deleted) > 0 || delta == nil || delta.DeletedTopics {
		r.TopicsDeleted(context.Background(), deleted)
	}
	if img.MirroredTopics().Len() > 0 && !img.SameMirrors(before) {
		r.lowerMirroredOffsets(context.Background())
	}
}

func deletedTopics(before, after *metadata.Image, delta *metadata.Delta) []group.DeletedTopic {
	var deleted []group.DeletedTopic
	if delta != nil {
		for id, change := range delta.Topics {
			if change.Removed {
				deleted = append(deleted, group.DeletedTopic{Topic: change.Name, TopicID: id})
			}
		}
		return deleted
	}
	for _, topic := range before.Topics().All() {
		if _, ok := after.TopicByID(topic.ID); !ok {
			deleted = append(deleted, group.DeletedTopic{Topic: topic.Name, TopicID: topic.ID})
		}
	}
	return deleted
}

// storedTopics maps each topic with committed offsets to the topic ids that they were stored with. A zero id is
// unknown.
type storedTopics map[string][][16]byte

func (t storedTopics) add(topic string, id [16]byte) {
	if ids := t[topic]; !slices.Contains(ids, id) {
		t[topic] = append(ids, id)
	}
}

// watchLoad collects the topics with offsets during a load, and then removes the offsets of those that were deleted
// while the shard was not loaded.
func (r *Runtime) watchLoad() (seen func(group.Record), loaded func(*group.Shard) group.Effects) {
	stored := storedTopics{}
	return func(rec group.Record) {
			if commit, ok := rec.(*group.OffsetCommitRecord); ok && commit.Value != nil {
				stored.add(commit.Topic, commit.Value.TopicID)
			}
		}, func(s *group.Shard) group.Effects {
			image := r.image.Load()
			if image == nil {
				return group.Effects{}
			}
			s.SetImage(image)
			fx := s.TopicsDeleted(gone(image, stored))
			s.LowerMirroredOffsets(&fx)
			return fx
		}
}

// TopicsDeleted removes all groups' offsets for deleted topics. Loading shards are skipped; see watchLoad.
func (r *Runtime) TopicsDeleted(ctx context.Context, topics []group.DeletedTopic) {
	for _, one := range r.all() {
		_ = one.enqueue(ctx, func(r *runner[*group.Shard, group.Record]) {
			r.applyEffects(r.shard.TopicsDeleted(topics))
		})
	}
}

// gone returns the stored topics that have been deleted. Every offset was committed for a topic that existed before
// this broker's election, so a topic missing from the image cannot be a newer one.
func gone(image *metadata.Image, stored storedTopics) []group.DeletedTopic {
	var deleted []group.DeletedTopic
	for name, ids := range stored {
		topic, exists := image.Topic(name)
		for _, id := range ids {
			if !exists || (id != [16]byte{} && id != [16]byte(topic.ID)) {
				deleted = append(deleted, group.DeletedTopic{Topic: name, TopicID: id})
			}
		}
	}
	return deleted
}

// JoinGroup handles a JoinGroup request and may block for a whole rebalance. parked is called when it starts waiting,
// after which req is no longer used.
func (r *Runtime) JoinGroup(
	ctx context.Context, client group.RequestContext, req *kmsg.JoinGroupRequest, parked func(),
) (*group.JoinReply, error) {
	if err := r.config.ValidateJoin(req); err != nil && !r.isClosed() {
		return &group.JoinReply{Err: err, Generation: -1, MemberID: req.MemberID}, nil
	}
	from := arrival{sender: sender{id: req.Group}, parked: parked}
	// A late copy of a static member's first request would look like a new instance, and fence the member (KIP-345).
	if req.InstanceID != nil && req.MemberID == "" {
		from.sender.member, from.connection = *req.InstanceID, client.Connection
	}
	return callInOrder[*group.JoinReply](ctx, r.host, from,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.JoinGroup(now, to, client, req)
		})
}

// SyncGroup handles a SyncGroup request and may block until the leader syncs. See JoinGroup for parked.
func (r *Runtime) SyncGroup(ctx context.Context, req *kmsg.SyncGroupRequest, parked func()) (*group.SyncReply, error) {
	return callAndPark[*group.SyncReply](ctx, r.host, req.Group, parked,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.SyncGroup(now, to, req)
		})
}

// Heartbeat handles a classic Heartbeat request.
func (r *Runtime) Heartbeat(ctx context.Context, req *kmsg.HeartbeatRequest) (*group.HeartbeatReply, error) {
	return call[*group.HeartbeatReply](ctx, r.host, req.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.Heartbeat(now, to, req)
		})
}

// LeaveGroup handles a LeaveGroup request.
func (r *Runtime) LeaveGroup(ctx context.Context, req *kmsg.LeaveGroupRequest) (*group.LeaveReply, error) {
	return call[*group.LeaveReply](ctx, r.host, req.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.LeaveGroup(now, to, req)
		})
}

// ConsumerGroupHeartbeat handles a ConsumerGroupHeartbeat request (KIP-848).
func (r *Runtime) ConsumerGroupHeartbeat(
	ctx context.Context, client group.RequestContext, req *kmsg.ConsumerGroupHeartbeatRequest,
) (*group.ConsumerHeartbeatReply, error) {
	if err := r.config.ValidateConsumerHeartbeat(req); err != nil && !r.isClosed() {
		// COORDINATOR_NOT_AVAILABLE takes precedence
		return &group.ConsumerHeartbeatReply{Err: err}, nil
	}
	return call[*group.ConsumerHeartbeatReply](ctx, r.host, req.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.ConsumerGroupHeartbeat(now, to, client, req)
		})
}

// DescribeConsumerGroup describes one KIP-848 group.
func (r *Runtime) DescribeConsumerGroup(ctx context.Context, groupID string) (group.DescribedConsumerGroup, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, _ time.Time) group.DescribedConsumerGroup {
		return s.DescribeConsumerGroup(groupID)
	})
}

// OffsetCommit stores offsets, which are charged to owner, and returns once they are replicated.
func (r *Runtime) OffsetCommit(
	ctx context.Context, client group.RequestContext, req *kmsg.OffsetCommitRequest,
) (*group.CommitReply, error) {
	from := arrival{sender: sender{id: req.Group, member: req.MemberID}}
	// A late commit would move the offsets back. Without a member ID, several consumers could not be told apart.
	if req.MemberID != "" {
		from.connection = client.Connection
	}
	return callInOrder[*group.CommitReply](ctx, r.host, from,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.OffsetCommit(now, to, client, req)
		})
}

// OffsetFetch returns a group's committed offsets. With stable, it waits for commits in flight and reports offsets that
// are pending in a transaction as unstable (KIP-447).
func (r *Runtime) OffsetFetch(ctx context.Context, req group.FetchRequest, stable bool) (*group.FetchReply, error) {
	if stable {
		return call[*group.FetchReply](ctx, r.host, req.Group,
			func(s *group.Shard, _ time.Time, to group.ReplyTo) group.Effects {
				return s.FetchStable(to, req)
			})
	}
	return readShardOf(ctx, r.host, req.Group, func(s *group.Shard, _ time.Time) *group.FetchReply { return s.FetchCommitted(req) })
}

// OffsetDelete handles an OffsetDelete request (KIP-496).
func (r *Runtime) OffsetDelete(ctx context.Context, req *kmsg.OffsetDeleteRequest) (*group.OffsetDeleteReply, error) {
	return call[*group.OffsetDeleteReply](ctx, r.host, req.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.OffsetDelete(now, to, req)
		})
}

// DescribeGroup describes one classic group.
func (r *Runtime) DescribeGroup(ctx context.Context, groupID string) (group.DescribedGroup, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, now time.Time) group.DescribedGroup {
		return s.DescribeGroup(now, groupID)
	})
}

// Progress returns the history of a group's offsets, and the members for which its rebalance is waiting.
func (r *Runtime) Progress(ctx context.Context, groupID string) (extension.GroupProgress, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, now time.Time) extension.GroupProgress {
		return s.Progress(now, groupID)
	})
}

// ListGroups lists the groups of all shards. It skips unloading shards, and returns ErrLoading rather than an
// incomplete list.
func (r *Runtime) ListGroups(ctx context.Context, states, types []string) ([]group.ListedGroup, extension.Coverage, error) {
	return listAll(ctx, r.host, func(s *group.Shard, now time.Time) []group.ListedGroup {
		return s.ListGroups(now, states, types)
	})
}

// Stats returns the summed statistics of the active shards, and their number.
func (r *Runtime) Stats(ctx context.Context) (sum group.Stats, loaded int) {
	sum.Groups = map[string]int{}
	for _, one := range r.all() {
		st, err := read(ctx, one, func(s *group.Shard, _ time.Time) group.Stats { return s.Stats() })
		if err != nil {
			continue
		}
		loaded++
		for state, n := range st.Groups {
			sum.Groups[state] += n
		}
		sum.Members += st.Members
		sum.Offsets += st.Offsets
	}
	return sum, loaded
}

// Reading returns which partitions a group should read; see group.Shard.Reading.
func (r *Runtime) Reading(ctx context.Context, groupID string, limit int) (extension.GroupReading, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, now time.Time) extension.GroupReading {
		return s.Reading(now, groupID, limit)
	})
}

// Positions returns up to limit positions of the loaded shards, and the number of omitted ones; see group.Shard.Positions.
func (r *Runtime) Positions(ctx context.Context, limit int) (positions []group.Position, omitted int) {
	type part struct {
		positions []group.Position
		omitted   int
	}
	for _, one := range r.all() {
		left := limit - len(positions)
		p, _ := read(ctx, one, func(s *group.Shard, now time.Time) (p part) { // an unavailable shard has none
			p.positions, p.omitted = s.Positions(now, left)
			return p
		})
		positions, omitted = append(positions, p.positions...), omitted+p.omitted
	}
	return positions, omitted
}

// DeleteGroup deletes one group.
func (r *Runtime) DeleteGroup(ctx context.Context, groupID string) (*group.DeleteReply, error) {
	return call[*group.DeleteReply](ctx, r.host, groupID,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.DeleteGroup(now, to, groupID)
		})
}
