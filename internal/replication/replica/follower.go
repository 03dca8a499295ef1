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
	if role.Kind != partitionstate.RoleFollower || role.Leader != leader {
		return q, false
	}
	q = p.queryFor(v, role.LeaderEpoch)
	q.LastBatch = p.batchToCompare(v)
	return q, true
}

// queryFor returns the fetch that continues v, which is a view of p's log or of its future replica.
func (p *Partition) queryFor(v *log.View, leaderEpoch int32) FollowQuery {
	q := FollowQuery{Topic: p.topic, TopicID: p.topicID, Partition: p.id, LogStart: v.LogStartOffset}
	q.FetchOffset = v.EndOffset
	q.CurrentLeaderEpoch = leaderEpoch
	q.LastFetchedEpoch = partitionstate.NoEpoch
	if latest, known := v.Epochs.Latest(); known {
		q.LastFetchedEpoch = latest.Epoch
	}
	return q
}

// applyFetched applies the leader's response to q, unless the fetch position has changed since.
func (p *Partition) applyFetched(q FollowQuery, a *Followed) (step partitionstate.FollowStep, err error) {
	now, ok := p.followQuery(p.Role().Leader)
	if !ok {
		// The partition was stopped or elected while the fetch was in flight.
		return partitionstate.FollowIgnore, nil
	}
	switch step = partitionstate.Follow(q.FollowPosition, now.FollowPosition, a.FollowResponse); step {
	case partitionstate.FollowAppend:
		// The leader has found no divergence, so later fetches need not carry a checksum.
		p.lastBatch.Store(checkPassed)
		return p.appendFollowed(q, a)
	case partitionstate.FollowTruncate:
		return p.truncateFollowed(q, a.DivergingEpoch)
	default:
		return step, a.Err
	}
}

// logChange says what a follower's step may do to its log.
type logChange int8

const (
	onlyAppends logChange = iota
	mayTruncate
)

// asFollower runs f under roleMu if the partition is still a follower in q's leader epoch, and returns the next step.
func (p *Partition) asFollower(q FollowQuery, change logChange, f func() error) (partitionstate.FollowStep, error) {
	p.roleMu.RLock()
	role := p.role.Load()
	if p.Err() != nil || role.Kind != partitionstate.RoleFollower || role.LeaderEpoch != q.CurrentLeaderEpoch {
		// The response is from a former leader, whose records must not enter the log any more.
		p.roleMu.RUnlock()
		return partitionstate.FollowIgnore, nil
	}
	err := f()
	p.roleMu.RUnlock()
	if change == mayTruncate {
		// A waiting fetch may now be out of range or diverged, although no offset has passed its own.
		p.wait.all()
	} else {
		p.wakeWaiters()
	}
	if err == nil {
		return partitionstate.FollowAppend, nil
	}
	err = p.failedIO(err)
	if _, ok := errors.AsType[*record.CorruptError](err); ok {
		return partitionstate.FollowBackoff, err // nothing was appended; the corruption may be transient
	}
	if log.IsFull(err) || errors.Is(err, errRebuildInSync) || errors.Is(err, log.ErrNeedsRepair) {
		return partitionstate.FollowBackoff, err // the log is intact, and the cause is temporary
	}
	return partitionstate.FollowFail, err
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
	// The two logs disagree although the leader saw no divergence. The error keeps the evidence.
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
	pos, first := positionsOfLog(l), record.Batch(records)
	// DeleteRecords can set the log start offset inside a batch. A follower that starts there still gets the whole
	// batch.
	endsInsideBatch := first.BaseOffset() < pos.End && pos.End <= first.LastOffset()
	hasLiveRecords := max(pos.LogStart, logStart) < pos.End
	if !endsInsideBatch || hasLiveRecords {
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
			// The rest cannot be parsed, and the batches so far still serve as evidence.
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
func (p *Partition) appendFollowed(q FollowQuery, a *Followed) (partitionstate.FollowStep, error) {
	var wait error
	change := onlyAppends
	if a.Removal.End > 0 {
		change = mayTruncate // see prepareCopy
	}
	step, err := p.asFollower(q, change, func() error {
		if ok, err := p.prepareCopy(p.log(), a); !ok || err != nil {
			return err
		}
		if q.LastFetchedEpoch == partitionstate.NoEpoch && endsInRemoteTier(p.Positions()) {
			wait = partitionstate.ErrEpochsLost // the leader could not check for divergence
		} else if len(a.Records) > 0 {
			if err := p.storeFollowed(q, a); err != nil {
				return err
			}
			if p.Positions().End == q.FetchOffset {
				wait = errAhead // avoid a busy loop until the metadata arrives
			}
		}
		// The high watermark comes first, because the log start offset may only move up to it.
		if a.HighWatermark >= 0 {
			p.log().SetHighWatermark(partitionstate.FollowerHighWatermark(a.HighWatermark, p.Positions()))
		}
		if start, ok := partitionstate.FollowerLogStart(a.LogStart, p.Positions()); ok {
			return p.log().AdvanceLogStart(start, "the leader's log start")
		}
		return nil
	})
	return backOffFor(wait, step, err)
}

// backOffFor turns a step that has succeeded into a backoff if wait, the reason for its lack of progress, is not nil.
func backOffFor(wait error, step partitionstate.FollowStep, err error) (partitionstate.FollowStep, error) {
	if wait != nil && err == nil && step == partitionstate.FollowAppend {
		return partitionstate.FollowBackoff, wait
	}
	return step, err
}

// errAhead means that a response held only batches of a newer leader epoch (KAFKA-18723), or one partial batch.
var errAhead = errors.New("fetched records have a leader epoch newer than this broker's metadata")

// truncateFollowed truncates the log at the point where it diverges from the leader's.
func (p *Partition) truncateFollowed(
	q FollowQuery, diverging partitionstate.OffsetAndEpoch,
) (partitionstate.FollowStep, error) {
	if p.epochLost(diverging.Epoch) {
		// The truncation point would be a guess until the epochs have been read from the manifest.
		return partitionstate.FollowBackoff, partitionstate.ErrEpochsLost
	}
	return p.asFollower(q, mayTruncate, func() error {
		v := p.log().View()
		pos, epochs := positionsOf(v), v.Epochs
		v.Release()
		truncation := partitionstate.TruncationFor(diverging, epochs, pos.HighWatermark, pos.End)
		p.m.notifyFollow(FollowEvent{
			Partition: p, Response: partitionstate.FollowResponse{Diverging: true},
			Step: partitionstate.FollowTruncate, Leader: diverging,
			Truncation: &truncation,
		})
		p.logTruncation(q, pos, p.batchStart(truncation.To), diverging)
		return p.truncateDiverged(p.log(), truncation.To, "the leader does not have these records")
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
func (p *Partition) logTruncation(
	q FollowQuery, pos partitionstate.Positions, to int64, leader partitionstate.OffsetAndEpoch,
) {
	if to >= pos.End || pos.LogStart == pos.End {
		// No record is removed.
		return
	}
	p.m.counters.countTruncation(pos, to)
	line := []any{
		"topic", p.topic, "partition", p.id, "leader", p.Role().Leader, "leaderEpoch", q.CurrentLeaderEpoch,
		"from", pos.End, "to", to, "highWatermark", pos.HighWatermark, "lastEpoch", q.LastFetchedEpoch,
		"leadersEpoch", leader.Epoch, "leadersEndOffset", leader.Offset, "cause", "the leader's history differs",
	}
	if to < pos.HighWatermark {
		p.m.o.Logger.Warn("truncating below the high watermark: records that were acknowledged are lost", line...)
		return
	}
	p.m.o.Logger.Info("truncating to match the leader", line...)
}

// applyRange truncates or resets the log to fit the leader's offset range after OFFSET_OUT_OF_RANGE.
func (p *Partition) applyRange(q FollowQuery, latest, earliest int64) (partitionstate.FollowStep, error) {
	var wait error
	step, err := p.asFollower(q, mayTruncate, func() error {
		pos := p.Positions()
		switch step, to := partitionstate.OutOfRange(pos.End, latest, earliest); step {
		case partitionstate.RangeTruncate:
			newEnd := p.batchStart(to)
			p.m.counters.countTruncation(pos, newEnd)
			p.m.o.Logger.Warn("truncating to the leader's log end offset", "topic", p.topic, "partition", p.id,
				"from", pos.End, "to", newEnd,
				"highWatermark", pos.HighWatermark, "leaderEpoch", q.CurrentLeaderEpoch, "cause", "unclean election")
			return p.truncateDiverged(p.log(), to, "the leader's log ends earlier")
		case partitionstate.RangeStartOver:
			p.m.o.Logger.Info("log end offset is below the leader's log start offset; resetting the log",
				"topic", p.topic, "partition", p.id, "from", pos.End, "to", to,
				"leaderEpoch", q.CurrentLeaderEpoch, "cause", "too far behind")
			return p.log().TruncateFullyAndStartAt(to, "the leader's log begins later")
		case partitionstate.RangeUnknown:
			wait = errRangeUnknown
		case partitionstate.RangeContinue:
			wait = errInRange
		}
		return nil
	})
	return backOffFor(wait, step, err)
}

// errInRange means that the leader's range changed after the fetch, or that the leader lost its epoch cache, in which
// case the error persists.
var errInRange = errors.New("leader returned OFFSET_OUT_OF_RANGE for an offset within its log")

var errRangeUnknown = errors.New("leader's log start or end offset is unknown")
