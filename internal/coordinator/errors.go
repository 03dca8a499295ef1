package coordinator

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
)

// ErrLoading is returned while a shard is being loaded. It must never be reported as a missing group or offset.
var ErrLoading = errors.New("the coordinator is loading")

// writeError maps a failed append or a replication timeout to the coordinator error that clients expect.
func writeError(err error) error {
	var storage *replica.StorageError
	switch {
	case err == nil:
		return nil
	case errors.Is(err, partitionstate.ErrNotEnoughReplicas), errors.Is(err, partitionstate.ErrNotEnoughReplicasAfterAppend),
		errors.Is(err, partitionstate.ErrUnknownTopicOrPartition), errors.Is(err, partitionstate.ErrTimedOut),
		errors.Is(err, context.DeadlineExceeded):
		return timeline.ErrCoordinatorNotAvailable
	case errors.Is(err, partitionstate.ErrNotLeaderOrFollower), errors.Is(err, partitionstate.ErrFencedLeaderEpoch),
		errors.As(err, &storage),
		errors.Is(err, timeline.ErrNotCoordinator), errors.Is(err, errEndMoved):
		return timeline.ErrNotCoordinator
	case errors.Is(err, replica.ErrInvalidProducerEpoch), errors.Is(err, replica.ErrInvalidTxnState):
		return err
	}
	return timeline.ErrUnknownServer
}

// errEndMoved reports that another leader wrote to the partition, so the shard's state is stale and must be reloaded.
var errEndMoved = errors.New("the log end offset differs from the coordinator's")
