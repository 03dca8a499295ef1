package coordinator

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// MirrorOffsets stores the offsets that a mirror link has read at its source, and returns once they are replicated. See
// group.Shard.MirrorOffsets.
func (r *Runtime) MirrorOffsets(ctx context.Context, link string, copied extension.GroupState) error {
	reply, err := call[*group.MirrorReply](ctx, r.host, copied.Group,
		func(s *group.Shard, now time.Time, to group.ReplyTo) group.Effects {
			return s.MirrorOffsets(now, to, link, copied)
		})
	if err != nil {
		return err
	}
	return reply.Err
}

// GroupsOfLink combines group.Shard.GroupsOfLink of all shards. It fails like ListGroups.
func (r *Runtime) GroupsOfLink(ctx context.Context, link string) (extension.LocalGroups, error) {
	groups, coverage, err := listAll(ctx, r.host, func(s *group.Shard, _ time.Time) []extension.LocalGroup {
		return s.GroupsOfLink(link)
	})
	return extension.LocalGroups{Coordinators: len(coverage.Covered), Groups: groups}, err
}

// lowerMirroredOffsets calls group.Shard.LowerMirroredOffsets on all shards. Loading ones are skipped; see watchLoad.
func (r *Runtime) lowerMirroredOffsets(ctx context.Context) {
	for _, one := range r.all() {
		_ = one.enqueue(ctx, func(r *runner[*group.Shard, group.Record]) {
			fx := group.Effects{Splittable: true}
			r.shard.LowerMirroredOffsets(&fx)
			r.applyEffects(fx)
		})
	}
}
