package replica

import (
	"errors"
	"fmt"
	"slices"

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
