package txn

import (
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A PurgeReply is the result of Purge.
type PurgeReply struct {
	Err     error
	Removed int      // transactional ids
	Open    int      // ids that were kept because they have a transaction
	More    bool     // there are too many for one call, so it must be repeated
	IDs     []string // those that a dry run has counted in Removed
}

// Failed implements shard.Response.
func (*PurgeReply) Failed(err error) timeline.Response { return &PurgeReply{Err: err} }

// Purge removes the selected transactional ids of an owner as if they had expired. It keeps those with a transaction,
// whose markers would otherwise never be written. A dry run only counts.
func (s *Shard) Purge(now time.Time, to timeline.ReplyTo, req extension.Purge) Effects {
	matches := func(id string, e *entry) bool { return e.owner.Value() == fair.Owner(req.Owner) && req.Matches(id) }
	idle := s.idleIDs(func(id string, e *entry) bool { return matches(id, e) && req.IsIdle(now, e.lastUpdate) })
	var fx Effects
	reply := &PurgeReply{Removed: len(idle)}
	if req.DryRun {
		reply.IDs = idle
	} else {
		fx, reply.More = s.removeSome(idle)
		reply.Removed = len(fx.Records)
	}
	for id := range s.open {
		if e, _ := s.ids.Get(id); matches(id, e) {
			reply.Open++
		}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}
