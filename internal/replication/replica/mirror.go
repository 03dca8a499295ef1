package replica

import (
	"bytes"
	"context"
	"errors"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// This file has what package mirror may do to a partition. That package decides when; see docs/design/mirroring.md.

// mirrorMode returns the mode of a topic's partitions. mirrored is nil for a topic that was never a mirror.
func mirrorMode(mirrored *metadata.MirroredTopic) partitionstate.MirrorMode {
	switch {
	case !mirrored.ReadOnly():
		return partitionstate.Writable
	case mirrored.MayTruncate():
		return partitionstate.Rewinding
	default:
		return partitionstate.Mirroring
	}
}

// MirrorLeader changes the log of a mirrored partition on behalf of its leader, in one leader epoch. Its methods fail like a
// request with that epoch once the broker no longer leads in it. Only one goroutine at a time may change a partition.
type MirrorLeader struct {
	p           *Partition
	leaderEpoch int32
}

// AsMirrorLeader returns the MirrorLeader for a leader epoch.
func (p *Partition) AsMirrorLeader(leaderEpoch int32) MirrorLeader {
	return MirrorLeader{p, leaderEpoch}
}

var (
	// ErrMirrorMoved means that the log does not end where the caller has left it. That happens when a leader continues at
	// the end of its remote log.
	ErrMirrorMoved = errors.New("the end of the log has changed since it was compared with the source")
	errNotMirror   = errors.New("the partition is not a mirror")
)

// check returns an error unless role is that of this leader.
func (m MirrorLeader) check(role *partitionstate.Role) error {
	if err := m.p.Err(); err != nil {
		return err
	}
	if err := role.CheckLeader(m.leaderEpoch); err != nil {
		return err
	}
	if role.Mirror == partitionstate.Writable {
		return errNotMirror
	}
	return nil
}

// MirroredLog describes the log of a mirror, for a comparison with its source.
type MirroredLog struct {
	partitionstate.Positions
	Epochs leaderepoch.Cache
	// LastBatch is the header of the batch with the last offset. It is nil if that batch is damaged or not local.
	LastBatch record.Batch
	// MayBeCompacted is set if compaction may have removed records, here or at the source.
	MayBeCompacted bool
}

// Describe returns the current state of the log. It reads the last batch from the disk.
func (m MirrorLeader) Describe() (MirroredLog, error) {
	role, v := m.p.roleAndView()
	defer v.Release()
	if err := m.check(role); err != nil {
		return MirroredLog{}, err
	}
	described := MirroredLog{Positions: positionsOf(v), Epochs: v.Epochs, MayBeCompacted: v.MayBeCompacted()}
	if v.EndOffset > v.LocalLogStartOffset {
		// Damage is for the scrub to find and repair.
		_ = v.Scan(v.EndOffset-1, v.EndOffset, func(b record.Batch) error {
			described.LastBatch = bytes.Clone(b[:record.HeaderSize])
			return nil
		})
	}
	return described, nil
}

// Config returns the settings of the log.
func (m MirrorLeader) Config() log.Config { return m.p.log().Config() }

// Positions returns the current offsets of the log.
func (m MirrorLeader) Positions() partitionstate.Positions { return m.p.Positions() }

// FollowersAgree reports whether the log of every in-sync follower is known to be a prefix of this one. Append must wait for
// that. Leader epochs alone do not tell a follower that records were replaced, if the source has reused an epoch or has
// compacted them.
func (m MirrorLeader) FollowersAgree() bool { return m.followersReached(0) }

func (m MirrorLeader) followersReached(offset int64) bool {
	m.p.mu.Lock()
	defer m.p.mu.Unlock()
	return m.p.state.FollowersReached(offset)
}

// SetSourceEnd tells the leader where its last epoch ends at the source, as far as is known. The positions of consumers are
// valid up to there.
func (m MirrorLeader) SetSourceEnd(end partitionstate.SourceEpoch) { m.p.sourceEnd.Store(&end) }

// Append appends batches of the source unchanged to a log that ends at end, and returns the new log end offset. It stops
// before a partial batch, and before a batch whose leader epoch is not below the current one. sourceStart is the source's
// log start offset. The errors are ErrMirrorMoved and those of [log.Log.AppendAsFollower].
func (m MirrorLeader) Append(records []byte, end, sourceStart int64) (newEnd int64, err error) {
	err = m.update(func(l *log.Log) error {
		if positionsOfLog(l).End != end {
			return ErrMirrorMoved
		}
		// A promotion may give producers any epoch above the current one, and no mirrored record may share it (P4).
		highestEpoch := m.leaderEpoch - 1
		err := appendReplicated(l, (*log.Log).AppendAsFollowerDeferred, records, highestEpoch, sourceStart)
		newEnd = positionsOfLog(l).End
		return err
	})
	if err == nil {
		m.p.clientBytes.written.Add(int64(len(records))) // to the balancer, the source is this partition's producer
	}
	return newEnd, err
}

// InheritCompaction is [log.Log.InheritCompaction], and precedes the Append of records that the source has compacted.
func (m MirrorLeader) InheritCompaction(reliedTo int64) error {
	return m.update(func(l *log.Log) error { return l.InheritCompaction(reliedTo) })
}

// FollowLogStart raises the log start offset to the source's. It does nothing while that is above the high watermark.
func (m MirrorLeader) FollowLogStart(sourceStart int64) error {
	start, rises := partitionstate.FollowerLogStart(sourceStart, m.p.Positions())
	if !rises {
		return nil
	}
	err := m.update(func(l *log.Log) error { return l.AdvanceLogStart(start, "the source's log start") })
	m.p.pokeTier() // the remote records below the offset are deleted too
	return err
}

// SkipTo restarts the log at the source's log start offset, which must be above the log end offset.
func (m MirrorLeader) SkipTo(sourceStart int64) error {
	err := m.update(func(l *log.Log) error { return l.DiscardAllAndStartAt(sourceStart, "the source's log begins later") })
	m.p.pokeTier()
	return err
}

// update runs a change that does not lower the log end offset, with role changes held off.
func (m MirrorLeader) update(change func(*log.Log) error) error {
	p := m.p
	p.roleMu.RLock()
	err := m.check(p.Role())
	if err == nil {
		err = change(p.log())
		// If the leader is alone in the ISR, no follower's fetch will come to advance the high watermark.
		p.mu.Lock()
		p.advanceLocked(p.m.now())
		p.mu.Unlock()
	}
	p.roleMu.RUnlock()
	p.wakeWaiters()
	return p.failedIO(err)
}

// Rewind removes the records from offset on, and keeps them for the grace period. At the log end offset it removes only
// leader epochs without records. In both cases the remote log is then cut back to this one; see RewindIsComplete.
func (m MirrorLeader) Rewind(offset int64, reason string) error {
	return m.truncate(func(l *log.Log) error {
		if l.CompactionReliedOn(offset) {
			// Records below offset were removed in favour of ones that are now given up, so they must be copied again.
			return l.DiscardAllAndStartAt(positionsOfLog(l).LogStart, reason+", within the compacted section")
		}
		return l.DiscardFrom(offset, reason)
	})
}

// RemoteStateBelow prepares a Rewind to an offset that is only in the remote tier, where the log can end only with an object.
// It returns the state at the last such end that is not above offset, or nil if the log must be copied again as a whole. It
// waits for the store, and changes nothing.
func (m MirrorLeader) RemoteStateBelow(ctx context.Context, offset int64) (*tier.State, error) {
	remote := m.p.tiered()
	if remote == nil {
		return nil, nil
	}
	return remote.StateBelow(ctx, offset)
}

// RewindToRemote is Rewind to the end of a state that RemoteStateBelow has returned.
func (m MirrorLeader) RewindToRemote(state *tier.State, reason string) error {
	return m.truncate(func(l *log.Log) error { return l.StartAfterRemote(state.Remote, state.Producers, reason, log.Discard) })
}

// Rebuild is [log.Log.DiscardForRebuild]. The remote log is then cut back as after Rewind.
func (m MirrorLeader) Rebuild(sourceEnd int64, reason string) error {
	return m.truncate(func(l *log.Log) error { return l.DiscardForRebuild(sourceEnd, reason) })
}

// truncate runs a change that may lower the log end offset, as a change of the role.
func (m MirrorLeader) truncate(change func(*log.Log) error) error {
	p := m.p
	p.roleMu.Lock()
	err := m.check(p.Role())
	if err == nil {
		// The remote tier reads the role and the log without roleMu. It would take a shorter log in the same role for an old disk,
		// and report a conflict.
		p.mu.Lock()
		p.state.BeginRewind()
		p.role.Store(p.state.Role())
		p.mu.Unlock()

		err = change(p.log())
		// Also after an error, which may have come when the records were already gone.
		p.mu.Lock()
		p.state.Rewound(p.Positions().End, p.m.now())
		p.role.Store(p.state.Role())
		p.mu.Unlock()
	}
	p.roleMu.Unlock()
	p.tierRoleChanged()
	p.wait.all() // waiting followers have diverged, although no offset has passed theirs
	return p.failedIO(err)
}

// RewindIsComplete reports whether any other leader would have the result of Rewind too: the in-sync followers have truncated
// and have all committed records, and the remote log has been cut back.
func (m MirrorLeader) RewindIsComplete() bool {
	remote := m.p.remote.Load()
	awaitsStore := remote != nil && remote.HasRecords() && remote.StoredRewinds() != m.p.Role().Rewinds
	return !awaitsStore && m.followersReached(m.p.Positions().HighWatermark)
}

// endOffsetForEpoch looks up q in a view that is consistent with role.
func (p *Partition) endOffsetForEpoch(
	q *EpochQuery, role *partitionstate.Role, v *log.View,
) (partitionstate.OffsetAndEpoch, error) {
	if role.Mirror == partitionstate.Writable {
		return role.EndOffsetForEpoch(q.CurrentLeaderEpoch, q.LeaderEpoch, positionsOf(v), v.Epochs)
	}
	return role.EndOffsetForMirroredEpoch(partitionstate.MirrorEpochQuery{
		Current: q.CurrentLeaderEpoch, Requested: q.LeaderEpoch, FromConsumer: q.FromConsumer, AtSource: p.lastEpochAtSource(v),
	}, positionsOf(v), v.Epochs)
}

// lastEpochAtSource returns what this leader knows of the last epoch of v at the source, or nil.
func (p *Partition) lastEpochAtSource(v *log.View) *partitionstate.SourceEpoch {
	latest, _ := v.Epochs.Latest()
	// The log can get a new epoch before the end of that is set.
	if known := p.sourceEnd.Load(); known != nil && known.Epoch == latest.Epoch {
		return known
	}
	if topic := p.m.image.Load().MirroredTopic(p.topicID); topic != nil && topic.State == extension.MirrorFailed {
		// The source has another history, so nobody will ask it, and this one ends here.
		return &partitionstate.SourceEpoch{Epoch: latest.Epoch, End: v.EndOffset}
	}
	return nil
}
