package node

import (
	"context"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/restorepoint"
)

// startPointsForLinks lets the broker take part in the restore points that the links of other clusters ask for.
func (b *brokerPart) startPointsForLinks() *restorepoint.LinkService {
	// On the connections of the backup's points, a hold would wait behind an upload.
	peers := lifecycle.NewPeers(b.lifecycle, b.config.InterBrokerListener(), "link-points")
	b.onStop(peers.Close)
	send := func(ctx context.Context, broker int32, step extension.SourcePointStep) (extension.SourcePointPart, error) {
		resp, err := peers.Do(ctx, broker, call.SourcePointStep.Request(step), 0)
		if err != nil {
			return extension.SourcePointPart{}, err
		}
		return call.SourcePointStep.Result(resp)
	}
	service := restorepoint.NewLinkService(restorepoint.LinkOptions{
		BrokerID: b.id, Replicas: b.replicas, Needs: b.linkNeeds,
		Image: b.lifecycle.Image, CurrentImage: b.lifecycle.CurrentImage, Send: send,
		Snapshots: map[string]func(partition, leaderEpoch int32) *coordinator.Snapshot{
			kafka.GroupTopic:       b.groups.NewSnapshot,
			kafka.TransactionTopic: b.txns.NewSnapshot,
			kafka.ShareTopic:       b.shareCoordinator.NewSnapshot,
		},
	})
	b.runUntilStop(b.linkNeeds.Run)
	b.runUntilStop(service.Run)
	return service
}
