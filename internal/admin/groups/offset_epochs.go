package groups

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// epochRange holds the leader epochs that an offset may still belong to. Both bounds are inclusive.
type epochRange struct{ lowest, highest int32 }

func (r epochRange) middle() int32 { return r.lowest + (r.highest-r.lowest)/2 }

// findLeaderEpochs gives each target the leader epoch of the record before it, which a consumer at that offset would
// commit. Without it, the group would not notice a later truncation below the offset (KIP-320).
//
// That epoch is the first that ends at or after the offset. No API returns it, so the epochs between the log's start
// and end are bisected with OffsetForLeaderEpoch, for all partitions at once. This needs no permission to read records.
func findLeaderEpochs(
	ctx context.Context, adm *kadm.Client, targets map[kafka.TopicPartition]offsetTarget,
	starts, ends kadm.ListedOffsets,
) error {
	candidates := map[kafka.TopicPartition]epochRange{}
	for tp, target := range targets {
		start, _ := starts.Lookup(tp.Topic, tp.Partition)
		end, _ := ends.Lookup(tp.Topic, tp.Partition)
		if target.Offset > start.Offset { // no record precedes the log start, which keeps the epoch from ListOffsets
			candidates[tp] = epochRange{lowest: max(0, start.LeaderEpoch), highest: end.LeaderEpoch}
		}
	}
	for {
		request := kadm.OffsetForLeaderEpochRequest{}
		for tp, epochs := range candidates {
			if epochs.lowest < epochs.highest {
				request.Add(tp.Topic, tp.Partition, epochs.middle())
				continue
			}
			targets[tp] = offsetTarget{Offset: targets[tp].Offset, LeaderEpoch: epochs.highest}
			delete(candidates, tp)
		}
		if len(candidates) == 0 {
			return nil
		}
		responses, err := adm.OffsetForLeaderEpoch(ctx, request)
		if err != nil {
			return fmt.Errorf("look up leader epochs: %w", err)
		}
		for tp, epochs := range candidates {
			response, found := responses[tp.Topic][tp.Partition]
			if !found {
				response.Err = admin.ErrPartitionOmitted
			}
			switch {
			case response.Err != nil:
				return fmt.Errorf("look up the leader epoch in %s-%d: %w", tp.Topic, tp.Partition, response.Err)
			case response.EndOffset >= targets[tp].Offset:
				epochs.highest = epochs.middle()
			default:
				epochs.lowest = epochs.middle() + 1
			}
			candidates[tp] = epochs
		}
	}
}
