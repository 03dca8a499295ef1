package replica

import (
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// followQuery returns the partition's next fetch. ok is false unless it follows leader.
func (p *Partition) followQuery(leader int32) (q FollowQuery, ok bool) {
	if p.Err() != nil {
		return q, false
	}
	role, v := p.roleAndView()
	defer v.Release()
	if role.Kind != core.RoleFollower || role.Leader != leader {
		return q, false
	}
	q = FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id, LogStart: v.LogStartOffset}
	q.FetchOffset, q.CurrentLeaderEpoch, q.LastFetchedEpoch = v.EndOffset, role.LeaderEpoch, core.NoEpoch
	if latest, known := v.Epochs.Latest(); known {
		q.LastFetchedEpoch = latest.Epoch
	}
	q.LastBatch = p.batchToCompare(v)
	return q, true
}

// applyFetched applies the leader's response to q, unless the fetch position has changed since.
func (p *Partition) applyFetched(q FollowQuery, a *Followed) (step core.FollowStep, err error) {
	now, ok := p.followQuery(p.Role().Leader)
	if !ok {
		return core.FollowIgnore, nil
	}
	switch step = core.Follow(q.FollowPosition, now.FollowPosition, a.FollowResponse); step {
	case core.FollowAppend:
		p.lastBatch.Store(checkPassed)
		return p.appendFollowed(q, a)
	case core.FollowTruncate:
		return p.truncateFollowed(q, a.DivergingEpoch)
	default:
		return step, a.Err
	}
}

// asFollower runs f under roleMu if the partition is still a follower in q's leader epoch. If f may truncate, set
// truncates to wake all waiters.
func (p *Partition) asFollower(q FollowQuery, truncates bool, f func() error) (core.FollowStep, error) {
	p.roleMu.RLock()
	role := p.role.Load()
	if p.Err() != nil || role.Kind != core.RoleFollower || role.LeaderEpoch != q.CurrentLeaderEpoch {
		p.roleMu.RUnlock()
		return core.FollowIgnore, nil
	}
	err := f()
	p.roleMu.RUnlock()
	if truncates {
		p.wait.all()
	} else {
		p.wakeWaiters()
	}
	if err == nil {
		return core.FollowAppend, nil
	}
	err = p.failedIO(err)
	var corrupt *record.CorruptError
	if errors.As(err, &corrupt) {
		return core.FollowBackoff, err // nothing was appended; the corruption may be transient
	}
	if log.IsFull(err) || errors.Is(err, errRebuildInSync) || errors.Is(err, log.ErrNeedsRepair) {
		return core.FollowBackoff, err // the log is intact, and the cause is temporary
	}
	return core.FollowFail, err
}

// storeFollowed appends the leader's records. It rejects batches that do not continue the local log, with an error that
// describes both sides.
func (p *Partition) storeFollowed(q FollowQuery, a *Followed) error {
	err := appendReplicated(p.log(), (*log.Log).AppendAsFollowerDeferred, a.Records, q.CurrentLeaderEpoch, a.LogStart)
	if err == nil {
		return nil
	}
	var offset *log.UnexpectedOffsetError
	var epoch *log.UnexpectedEpochError
	if !errors.As(err, &epoch) && !errors.As(err, &offset) {
		return err
	}
	return fmt.Errorf(
		"fetched from offset %d in leader epoch %d, last epoch %d, the leader sent %s; this log has %s: %w",
		q.FetchOffset, q.CurrentLeaderEpoch, q.LastFetchedEpoch, describeSent(a.Records), p.describeLog(), err)
}

// appendReplicated appends a source log's records using add. If l ends inside the first batch, l restarts at that
// batch's base offset, provided that no data is lost: l is empty or entirely below the source's logStart.
func appendReplicated(
	l *log.Log, add func(*log.Log, []byte, int32) (log.AppendInfo, error), records []byte, leaderEpoch int32,
	logStart int64,
) error {
	_, err := add(l, records, leaderEpoch)
	if _, misplaced := errors.AsType[*log.UnexpectedOffsetError](err); !misplaced {
		return err
	}
	v := l.View()
	pos, first := positionsOf(v), record.Batch(records)
	v.Release()
	if max(pos.LogStart, logStart) < pos.End || first.BaseOffset() >= pos.End || first.LastOffset() < pos.End {
		return err
	}
	if err := l.TruncateFullyAndStartAt(first.BaseOffset(), "the leader's first batch begins earlier"); err != nil {
		return err
	}
	_, err = add(l, records, leaderEpoch)
	return err
}

// evidenceBatches limits the batches and epochs listed in a log mismatch error.
const evidenceBatches = 8

// describeSent lists the batches that a leader sent, by offsets and epoch.
func describeSent(records []byte) string {
	var all []string
	more := 0
	for b, err := range record.Batches(records) {
		if err != nil {
			break
		}
		if len(all) == evidenceBatches {
			more++
			continue
		}
		all = append(all, fmt.Sprintf("%d-%d epoch %d", b.BaseOffset(), b.LastOffset(), b.PartitionLeaderEpoch()))
	}
	if more > 0 {
		all = append(all, fmt.Sprintf("and %d batches more", more))
	}
	return "[" + strings.Join(all, ", ") + "]"
}

// describeLog formats the log's offsets and latest epoch entries.
func (p *Partition) describeLog() string {
	v := p.log().View()
	defer v.Release()
	entries := v.Epochs.Entries()
	var epochs []string
	for _, e := range entries[max(0, len(entries)-evidenceBatches):] {
		epochs = append(epochs, fmt.Sprintf("%d:%d", e.Epoch, e.StartOffset))
	}
	return fmt.Sprintf("log start %d, high watermark %d, end offset %d, epochs {%s}", v.LogStartOffset, v.HighWatermark,
		v.EndOffset, strings.Join(epochs, ", "))
}

// appendFollowed appends the leader's records, then updates the high watermark, then the log start offset.
func (p *Partition) appendFollowed(q FollowQuery, a *Followed) (core.FollowStep, error) {
	var wait error
	step, err := p.asFollower(q, a.Removal.End > 0, func() error {
		if ok, err := p.prepareCopy(p.log(), a); !ok || err != nil {
			return err
		}
		if q.LastFetchedEpoch == core.NoEpoch && endsInRemoteTier(p.Positions()) {
			wait = core.ErrEpochsLost // the leader could not check for divergence
		} else if len(a.Records) > 0 {
			if err := p.storeFollowed(q, a); err != nil {
				return err
			}
			if p.Positions().End == q.FetchOffset {
				wait = errAhead // avoid a busy loop until the metadata arrives
			}
		}
		if a.HighWatermark >= 0 {
			p.log().SetHighWatermark(core.FollowerHighWatermark(a.HighWatermark, p.Positions()))
		}
		if start, ok := core.FollowerLogStart(a.LogStart, p.Positions()); ok {
			return p.log().AdvanceLogStart(start, "the leader's log start")
		}
		return nil
	})
	if wait != nil && err == nil && step == core.FollowAppend {
		return core.FollowBackoff, wait
	}
	return step, err
}

// errAhead means that a response held only batches of a newer leader epoch (KAFKA-18723), or one partial batch.
var errAhead = errors.New("fetched records have a leader epoch newer than this broker's metadata")

// truncateFollowed truncates the log at the point where it diverges from the leader's.
func (p *Partition) truncateFollowed(q FollowQuery, diverging core.OffsetAndEpoch) (core.FollowStep, error) {
	if p.epochLost(diverging.Epoch) {
		return core.FollowBackoff, core.ErrEpochsLost
	}
	return p.asFollower(q, true, func() error {
		v := p.log().View()
		pos, epochs := positionsOf(v), v.Epochs
		v.Release()
		truncation := core.TruncationFor(diverging, epochs, pos.HighWatermark, pos.End)
		p.m.notifyFollow(FollowEvent{
			Partition: p, Response: core.FollowResponse{Diverging: true}, Step: core.FollowTruncate, Leader: diverging,
			Truncation: &truncation,
		})
		p.logTruncation(q, pos, p.batchStart(truncation.To), diverging)
		return p.truncateDiverged(p.log(), truncation.To, "the leader's history differs")
	})
}

// batchStart returns where a truncation to offset ends the log. In a diverged log, the leader's offset may be inside a
// batch, which is then removed whole.
func (p *Partition) batchStart(offset int64) int64 {
	v := p.log().View()
	defer v.Release()
	start := offset
	// If the batch is damaged or not local, offset is the best estimate.
	_ = v.Scan(offset, offset+1, func(b record.Batch) error {
		start = min(start, b.BaseOffset())
		return nil
	})
	return start
}

// logTruncation logs and counts an upcoming truncation. Truncating below the high watermark loses committed records,
// and happens only after an unclean election or disk loss.
func (p *Partition) logTruncation(q FollowQuery, pos core.Positions, to int64, leader core.OffsetAndEpoch) {
	if to >= pos.End || pos.LogStart == pos.End {
		return
	}
	p.m.events.countTruncation(pos, to)
	line := []any{"topic", p.topic, "partition", p.id, "leader", p.Role().Leader, "leaderEpoch", q.CurrentLeaderEpoch,
		"from", pos.End, "to", to,
		"highWatermark", pos.HighWatermark, "lastEpoch", q.LastFetchedEpoch, "leadersEpoch", leader.Epoch,
		"leadersEndOffset", leader.Offset,
		"cause", "the leader's history differs"}
	if to < pos.HighWatermark {
		p.m.o.Logger.Warn("truncating below the high watermark: records that were acknowledged are lost", line...)
		return
	}
	p.m.o.Logger.Info("truncating to match the leader", line...)
}

// applyRange truncates or resets the log to fit the leader's offset range after OFFSET_OUT_OF_RANGE.
func (p *Partition) applyRange(q FollowQuery, latest, earliest int64) (core.FollowStep, error) {
	var wait error
	step, err := p.asFollower(q, true, func() error {
		pos := p.Positions()
		switch step, to := core.OutOfRange(pos.End, latest, earliest); step {
		case core.RangeTruncate:
			newEnd := p.batchStart(to)
			p.m.events.countTruncation(pos, newEnd)
			p.m.o.Logger.Warn("truncating to the leader's log end offset", "topic", p.topic, "partition", p.id,
				"from", pos.End, "to", newEnd,
				"highWatermark", pos.HighWatermark, "leaderEpoch", q.CurrentLeaderEpoch, "cause", "unclean election")
			return p.truncateDiverged(p.log(), to, "the leader's log ends earlier")
		case core.RangeStartOver:
			p.m.o.Logger.Info("log end offset is below the leader's log start offset; resetting the log",
				"topic", p.topic, "partition", p.id, "from", pos.End, "to", to,
				"leaderEpoch", q.CurrentLeaderEpoch, "cause", "too far behind")
			return p.log().TruncateFullyAndStartAt(to, "the leader's log begins later")
		case core.RangeUnknown:
			wait = errRangeUnknown
		case core.RangeContinue:
			wait = errInRange
		}
		return nil
	})
	if wait != nil && err == nil && step == core.FollowAppend {
		return core.FollowBackoff, wait
	}
	return step, err
}

// errInRange means that the leader's range changed after the fetch, or that the leader lost its epoch cache (T10), in
// which case the error persists.
var errInRange = errors.New("leader returned OFFSET_OUT_OF_RANGE for an offset within its log")

var errRangeUnknown = errors.New("leader's log start or end offset is unknown")
