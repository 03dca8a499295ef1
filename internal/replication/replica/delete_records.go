package replica

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// HighWatermarkOffset, as the offset of DeleteRecords, stands for the high watermark.
const HighWatermarkOffset int64 = -1

// DeleteRecordsPartition requests deletion of the records below Offset.
type DeleteRecordsPartition struct {
	Topic     string
	Partition int32
	Offset    int64
}

// DeletedRecords is the DeleteRecords result for one partition. LowWatermark is the lowest log start offset of the live
// replicas, or -1 on error.
type DeletedRecords struct {
	Topic        string
	Partition    int32
	LowWatermark int64
	Err          error
	// Advanced is set if the leader's log start offset has advanced, which is possible even with Err.
	Advanced bool
}

// DeleteRecords durably advances log start offsets and waits up to timeout for the live followers to do the same
// (KIP-107). On partitionstate.ErrTimedOut the leader's log start offset has still advanced.
func (m *Manager) DeleteRecords(
	ctx context.Context, timeout time.Duration, req []DeleteRecordsPartition,
) []DeletedRecords {
	out := make([]DeletedRecords, len(req))
	partitions := make([]*Partition, len(req))
	targets := make([]int64, len(req))
	for i, in := range req {
		out[i] = DeletedRecords{Topic: in.Topic, Partition: in.Partition, LowWatermark: partitionstate.NoOffset}
		p, err := m.Partition(in.Topic, in.Partition)
		if err == nil {
			startBefore := p.Positions().LogStart
			targets[i], err = p.deleteRecords(in.Offset)
			out[i].Advanced = p.Positions().LogStart > startBefore
		}
		out[i].Err = err
		if err == nil {
			partitions[i] = p
		}
	}

	// The watches come before the first check, so that no follower's progress is missed in between.
	woken := newSignal()
	watches := make([]watch, len(req))
	defer func() {
		for i := range watches {
			watches[i].remove()
		}
	}()
	for i, p := range partitions {
		if p != nil {
			watches[i] = watch{kind: boundAny, waiter: woken}
			p.wait.add(&watches[i])
		}
	}
	timer := time.NewTimer(max(0, timeout))
	defer timer.Stop()
	// After the timeout there is one more check, so that a partition that has just completed does not time out.
	for expired := false; ; {
		waiting := false
		for i, p := range partitions {
			if p == nil {
				continue
			}
			low, done, err := p.deletedBelow(targets[i])
			switch {
			case err != nil:
				out[i].Err = err
			case done:
				out[i].LowWatermark = low
			case expired:
				out[i].Err = partitionstate.ErrTimedOut
			default:
				waiting = true
				continue
			}
			partitions[i] = nil // its result is final
		}
		if !waiting {
			return out
		}
		select {
		case <-woken:
		case <-timer.C:
			expired = true
		case <-ctx.Done():
			expired = true
		}
	}
}

// deleteRecords advances the log start offset and returns the resolved target offset.
func (p *Partition) deleteRecords(offset int64) (target int64, err error) {
	role := p.role.Load()
	if err := p.Err(); err != nil {
		return 0, err
	}
	if err := role.CheckWritable(partitionstate.NoEpoch); err != nil {
		return 0, err
	}
	if err := p.checkNotStopped(); err != nil {
		return 0, err
	}
	if c := p.log().Config().Cleanup; c.Compacts() && !c.Deletes() {
		// The consumers of a topic that is only compacted rely on finding the latest value of every key.
		return 0, partitionstate.ErrPolicyViolation
	}
	pos := p.Positions()
	if offset == HighWatermarkOffset {
		offset = pos.HighWatermark
	}
	if offset < 0 || offset > pos.HighWatermark {
		// Only committed records may be deleted: the log start offset must not pass the high watermark (P2).
		return 0, &partitionstate.OffsetOutOfRangeError{
			Topic: p.topic, Partition: p.id, Requested: offset, LogStart: pos.LogStart, LogEnd: pos.HighWatermark,
			LastFetchedEpoch: partitionstate.NoEpoch, LatestEpoch: partitionstate.NoEpoch, HighWatermarkBound: true,
		}
	}
	// Do this even if the offset is unchanged: an earlier attempt may have failed to persist it on a full disk.
	p.roleMu.RLock()
	if now := p.role.Load(); now.LeadingSince != role.LeadingSince {
		p.roleMu.RUnlock()
		return 0, now.NotLeader() // the log may have been truncated and rewritten
	}
	err = p.log().AdvanceLogStart(offset, events.ByDeleteRecords)
	p.roleMu.RUnlock()
	p.wakeWaiters() // the log start offset may have moved despite an error
	if err != nil {
		return 0, p.failedIO(err)
	}
	p.pokeTier() // the remote records below the offset are deleted too
	return offset, nil
}

// deletedBelow reports whether the log start offsets of all live replicas have reached target.
func (p *Partition) deletedBelow(target int64) (low int64, done bool, err error) {
	if err := p.Err(); err != nil {
		return partitionstate.NoOffset, true, err
	}
	if role := p.role.Load(); role.Kind != partitionstate.RoleLeader {
		// Only a leader hears the followers' log start offsets.
		return partitionstate.NoOffset, true, role.NotLeader()
	}
	logStart := p.Positions().LogStart
	p.mu.Lock()
	low, known := p.state.LowWatermark(logStart, p.m.broker)
	p.mu.Unlock()
	if future, ok := p.m.o.Dirs.Future(p.name()); ok {
		// A future replica has a copy of the records too.
		low = min(low, positionsOfLog(future).LogStart)
	}
	return low, known && low >= target, nil
}
