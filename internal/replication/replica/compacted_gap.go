package replica

import (
	"cmp"
	"context"
	"errors"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// A leader that was copied from a compacted log does not know a leader epoch of which no batch was left; see
// leaderepoch.Cache.MayHaveMissed. Its response about such an epoch is the same as if an unclean election had replaced the
// records. Only its batches tell the two apart: offsets at which it has none say nothing about their epoch.

// errNoCommittedBatch means that a leader cannot show yet what it has at some offsets.
var errNoCommittedBatch = errors.New("the leader has no committed batch at or after the offset")

// leaderCompactedAway reports whether the offsets [q.FetchOffset, end) of l lie in a gap that compaction has left on the
// leader. epochEnd is the end offset in the leader's response about their leader epoch, which it does not have.
func (m *Manager) leaderCompactedAway(
	ctx context.Context, l *log.Log, leader int32, q FollowQuery, end, epochEnd int64,
) (bool, error) {
	// If the leader's next epoch starts below end, it has had a batch there.
	mayBeGap := l.Config().Cleanup.Compacts() && epochEnd >= end
	if !mayBeGap || m.o.Peer == nil {
		return false, nil
	}
	peer := m.o.Peer(leader)
	defer peer.Close()
	read, err := peer.Read(ctx, q)
	if err := cmp.Or(err, read.Err); err != nil {
		return false, err
	}
	if len(read.Records) < record.HeaderSize {
		// A gap ends with a batch. The leader may have other records here that are not committed yet.
		return false, errNoCommittedBatch
	}
	return record.Batch(read.Records).BaseOffset() >= end, nil
}

// releaseCompactedAway precedes a follower's truncation for the diverging response a. If the committed records that it will
// remove were compacted away on the leader, the high watermark is lowered, so that they are not reported and kept as lost.
// They are still truncated, because the leader cannot confirm them.
func (p *Partition) releaseCompactedAway(ctx context.Context, leader int32, q FollowQuery, a *Followed) {
	l := p.log()
	v := l.View()
	pos, epochs := positionsOf(v), v.Epochs
	v.Release()
	to := partitionstate.TruncationFor(a.DivergingEpoch, epochs, pos.HighWatermark, pos.End).To
	if to >= pos.HighWatermark {
		return
	}
	probe := FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id}
	probe.FetchOffset = max(to, a.LogStart)
	// Without a response, a false warning is better than a loss that nobody learns of.
	if gone, _ := p.m.leaderCompactedAway(ctx, l, leader, probe, pos.HighWatermark, a.DivergingEpoch.Offset); !gone {
		return
	}
	_, _ = p.asFollower(q, onlyAppends, func() error {
		if p.mustCopyAgain(p.log(), to) {
			to = pos.LogStart
		}
		p.log().SetHighWatermark(to)
		return nil
	})
}

// divergeInGap turns a, the response to a follower's fetch q, into a diverging one if the follower's uncommitted records end
// in a gap of the leader's log.
//
// The leader may have missed that a later epoch began in that gap. It has then accepted the follower's last epoch, although
// those records were never committed, and this replica alone would keep them. If they were committed after all, nothing is
// lost either: compaction has replaced them with later records, which the follower fetches next.
func (p *Partition) divergeInGap(ctx context.Context, leader int32, q FollowQuery, a *Followed) {
	l := p.log()
	// Nothing is compacted beyond the end of an electable replica. This saves a request for each partition in a failover.
	if !l.Config().Cleanup.Compacts() || p.electable(l) {
		return
	}
	pos := positionsOfLog(l)
	// The checkpointed high watermark can be old, but only committed records are ever compacted.
	committed := max(pos.HighWatermark, l.CompactedTo())
	hasUncommittedTail := q.FetchOffset == pos.End && pos.End > committed
	// Below the leader's log start offset it has no batches either, but the follower deletes those records anyway.
	if !hasUncommittedTail || pos.End <= a.LogStart {
		return
	}
	probe := FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id}
	probe.FetchOffset = pos.End - 1
	// Without a response the records stay. They are almost always committed ones, of which another copy is welcome.
	if isGap, _ := p.m.leaderCompactedAway(ctx, l, leader, probe, pos.End, record.Batch(a.Records).BaseOffset()); isGap {
		a.Records, a.Diverging = nil, true
		a.DivergingEpoch = partitionstate.OffsetAndEpoch{Epoch: q.LastFetchedEpoch, Offset: committed}
	}
}
