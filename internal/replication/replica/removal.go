package replica

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// errRebuildInSync delays a rebuild until the leader has removed this replica from the ISR, so that an emptied replica
// cannot be elected.
var errRebuildInSync = errors.New("the replica must discard committed records to fetch them again, and waits until " +
	"no election relies on it; if too few other replicas are in sync for that, lower the topic's " +
	"min.insync.replicas until this one has caught up")

// prepareCopy makes it safe to append the records of a to l, which is p's log or its future replica. If l may have
// missed tombstones or transaction markers that the source has removed, it is emptied. ok is false if the records no
// longer continue l.
func (p *Partition) prepareCopy(l *log.Log, a *Followed) (ok bool, err error) {
	v := l.View()
	missed, pos := v.Missed(a.Removal), positionsOf(v)
	v.Release()
	if !missed {
		if err := l.ContinueCopy(a.Removal); err != nil {
			return false, err
		}
		return true, l.InheritCompaction(a.ReliedTo)
	}
	discards := pos.End > pos.LogStart
	inISR := l == p.log() && slices.Contains(p.Role().ISR, p.m.o.BrokerID)
	if discards && inISR {
		// An emptied replica in the ISR could be elected, and would then lose committed records. One in the ELR does not wait:
		// it lacks committed records already, and would stay eligible for as long as it keeps the ISR below its minimum.
		return false, errRebuildInSync
	}
	cause := fmt.Sprintf("compaction has removed tombstones or transaction markers up to offset %d, "+
		"which this replica may have missed", a.Removal.End-1)
	if err := l.RestartCopy(a.Removal, a.LogStart, cause); err != nil {
		return false, err
	}
	if discards && l == p.log() {
		// The metric counts only followers that lost records, and no future replicas.
		p.m.counters.rebuilds.Add(1)
	}
	// The log now ends at the source's log start offset. The records continue it only if it ended there before.
	return pos.End == a.LogStart, l.InheritCompaction(a.ReliedTo)
}

// electable reports whether l is p's log, rather than its future replica, and is in the ISR or the ELR.
func (p *Partition) electable(l *log.Log) bool {
	return l == p.log() && p.Role().Electable(p.m.o.BrokerID)
}

// truncateDiverged truncates l, which is p's log or its future replica, to offset to. An unclean election can put that
// offset in the compacted section, where records were removed in favour of records that are now lost. l is then
// emptied, so that it fetches them again.
func (p *Partition) truncateDiverged(l *log.Log, to int64, reason string) error {
	if p.mustCopyAgain(l, to) {
		return l.TruncateFullyAndStartAt(positionsOfLog(l).LogStart, reason+", within the compacted section")
	}
	err := l.TruncateTo(to, reason)
	inside, ok := errors.AsType[*log.InsideDamageError](err)
	if !ok {
		return err
	}
	// The offset is within damaged batches, so the log can only be cut before them. The records between the two offsets
	// may be committed, and electing this replica would then lose them.
	if p.electable(l) {
		return fmt.Errorf("%w: %w", errRebuildInSync, err)
	}
	return l.TruncateTo(inside.From, reason+", and the preceding batches are damaged")
}

// mustCopyAgain reports whether truncateDiverged empties l instead of truncating it to offset to.
func (p *Partition) mustCopyAgain(l *log.Log, to int64) bool {
	// If an emptied replica were elected, all others would truncate their logs to match it. The exception is a rewinding
	// mirror, whose followers may have compacted further than their leader. It serves no consumer, waits until its in-sync
	// replicas are complete again, and then has its ELR cleared.
	mayBeEmptied := !p.electable(l) || p.Role().Mirror == partitionstate.Rewinding
	return mayBeEmptied && l.CompactionReliedOn(to)
}

// slowestFollower returns the lowest log end offset of the live followers; see log.Log.SetSlowestFollower.
func (p *Partition) slowestFollower() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.SlowestFollower(p.m.broker)
}

// refetchUnconfirmed turns a, the response to a follower's fetch q, into a diverging response if the follower's uncommitted
// records end where the leader's log is compacted. The follower then fetches those offsets again.
//
// Suppose that the follower has the uncommitted offsets 100 to 179 of epoch 1, and that epoch 2 began at 100. Compaction keeps
// the header at 100, but retention can delete that header, and so can Kafka's cleaner. If the next batch is at 190, a leader
// that has copied the log believes that epoch 1 ends at 190. The follower alone would keep records that were never committed.
func (p *Partition) refetchUnconfirmed(q FollowQuery, a *Followed) {
	// A Kafka leader does not send ReliedTo, so only a gap shows its compaction.
	isCompacted := a.ReliedTo > 0 || record.Batch(a.Records).BaseOffset() > q.FetchOffset
	l := p.log()
	// Nothing is compacted beyond the end of an electable replica.
	if !isCompacted || p.electable(l) {
		return
	}
	pos := positionsOfLog(l)
	// The checkpointed high watermark can be old, but only committed records are ever compacted.
	committed := max(pos.HighWatermark, l.CompactedTo())
	hasUncommittedTail := q.FetchOffset == pos.End && pos.End > committed
	// Deleted offsets do not matter. Offsets that the leader has not committed would be fetched again and again.
	leaderHasCommitted := a.LogStart < pos.End && pos.End <= a.HighWatermark
	if !hasUncommittedTail || !leaderHasCommitted {
		return
	}
	// A transaction is compacted only once its marker is committed, even if that marker lies above the checkpointed high
	// watermark. A truncation of the marker would make the follower copy its whole log again.
	if from := committed; l.CompactionReliedOn(from) {
		committed += int64(sort.Search(int(pos.End-from), func(i int) bool { return !l.CompactionReliedOn(from + int64(i)) }))
	}
	if committed < pos.End {
		a.Records, a.Diverging = nil, true
		a.DivergingEpoch = partitionstate.OffsetAndEpoch{Epoch: q.LastFetchedEpoch, Offset: committed}
	}
}
