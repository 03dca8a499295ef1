package coordinator

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
)

// StreamsGroupHeartbeat validates and handles a streams group member's heartbeat (KIP-1071). topology is that of req.
func (r *Runtime) StreamsGroupHeartbeat(
	ctx context.Context, client group.RequestContext, req *kmsg.StreamsGroupHeartbeatRequest,
	topology *group.StreamsTopologyValue,
) (*group.StreamsHeartbeatReply, error) {
	if err := group.ValidateStreamsHeartbeat(req, topology); err != nil {
		return nil, err
	}
	return call[*group.StreamsHeartbeatReply](ctx, r.host, req.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.StreamsGroups().Heartbeat(now, to, client, req, topology)
		})
}

// DescribeStreamsGroup describes one streams group.
func (r *Runtime) DescribeStreamsGroup(ctx context.Context, groupID string) (group.DescribedStreamsGroup, error) {
	return readShardOf(ctx, r.host, groupID, func(s *group.Shard, _ time.Time) group.DescribedStreamsGroup {
		return s.StreamsGroups().Describe(groupID)
	})
}
