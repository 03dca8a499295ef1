package coordinator

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Purge removes an owner's idle transactional ids from all shards; see txn.Shard.Purge. It stops at the first shard
// that is unavailable, and returns its error in the reply, with the totals of the shards before it.
func (t *Transactions) Purge(ctx context.Context, req extension.Purge) (txn.PurgeReply, extension.Coverage) {
	var total txn.PurgeReply
	coverage := t.emptyCoverage()
	for _, one := range t.all() {
		reply, err := callShard[*txn.PurgeReply](ctx, t.host, one, nil,
			func(s *txn.Shard, now time.Time, to timeline.ReplyTo) txn.Effects { return s.Purge(now, to, req) })
		if err == nil {
			err = reply.Err
		}
		if err != nil {
			total.Err = err
			break
		}
		total.Removed += reply.Removed
		total.IDs = append(total.IDs, reply.IDs...)
		total.Open += reply.Open
		total.More = total.More || reply.More
		coverage.Covered = append(coverage.Covered, one.id)
	}
	return total, coverage
}

// GroupsOf returns the groups that a purge selects in all shards. It fails if a shard is unavailable.
func (r *Runtime) GroupsOf(ctx context.Context, req extension.Purge) (group.OwnedGroups, extension.Coverage, error) {
	var all group.OwnedGroups
	coverage := r.emptyCoverage()
	for _, one := range r.all() {
		owned, err := read(ctx, one, func(s *group.Shard, now time.Time) group.OwnedGroups {
			return s.GroupsOf(now, fair.Owner(req.Owner), req.PurgeSelection)
		})
		if err != nil {
			return group.OwnedGroups{}, extension.Coverage{}, err
		}
		all.Empty = append(all.Empty, owned.Empty...)
		all.WithMembers += owned.WithMembers
		coverage.Covered = append(coverage.Covered, one.id)
	}
	return all, coverage, nil
}
