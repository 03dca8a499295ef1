package node

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// checkGeneration runs before an image is applied. It records the image's generation, so that the broker never follows
// an earlier quorum again.
//
// It fails if the quorum was replaced while the broker ran. The recovery has not seen this broker's disks, so applying
// the image would delete the replicas that it lacks. A restart renames them instead.
func (b *brokerPart) checkGeneration(image *metadata.Image, delta *metadata.Delta) error {
	isNew, err := b.data.FollowGeneration(image.Epoch())
	if err != nil || !isNew {
		return err
	}
	b.ledger.Record(b.logger, events.Entry{
		Reason: events.QuorumRecovered, Cause: fmt.Sprint("quorum epoch ", b.data.MinQuorumEpoch()),
		Info: events.BrokerInfo{Broker: b.id},
	})
	if delta == nil && b.lifecycle.Image().Offset() >= 0 {
		return errors.New("the quorum was replaced by `stele quorum recover` while this broker was running: " +
			"copy its log directories if they may have the only copy of any records, then restart it")
	}
	return nil
}

// saveMetadata stores the image of a broker that is not a voter. It may be the newest copy that survives the loss
// of the controllers. It includes credentials.
func (b *brokerPart) saveMetadata() {
	if b.lifecycle == nil || b.lifecycle.Image().Offset() < 0 {
		return
	}
	if b.controller.host != nil {
		select {
		case <-b.controller.joined:
			return
		default: // a controller without a vote, as during a migration, may have an empty log
		}
	}
	if err := b.data.SaveMetadata(b.lifecycle.Image(), b.lifecycle.KRaftVersion()); err != nil {
		b.logger.Warn("failed to save a copy of the metadata", "dir", b.data.MetadataDir, "cause", err)
	}
}
