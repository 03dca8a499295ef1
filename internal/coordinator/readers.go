package coordinator

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ReaderPositions returns the positions of the groups for which retention waits (P21). It leaves out a shard that is not
// loaded, and every shard while the broker has lost the cluster.
func ReaderPositions(ctx context.Context, groups *Runtime, shares *Shares) (all extension.ReaderPositions) {
	if groups.broker.IsIsolated() {
		return all
	}
	for _, one := range groups.all() {
		if positions, err := read(ctx, one, (*group.Shard).ReaderPositions); err == nil {
			all.GroupShards, all.Groups = append(all.GroupShards, one.id), append(all.Groups, positions...)
		}
	}
	for _, one := range shares.all() {
		look := func(s *share.Shard, _ time.Time) []extension.GroupPositions { return s.ReaderPositions() }
		if positions, err := read(ctx, one, look); err == nil {
			all.ShareShards, all.Groups = append(all.ShareShards, one.id), append(all.Groups, positions...)
		}
	}
	return all
}
