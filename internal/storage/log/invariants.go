package log

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/invariant"
)

// The checks in this file run only if invariant.Enabled is set. They format their arguments only after a violation, so
// that the tests which count allocations can run with them.

func (l *Log) violated(format string, args ...any) {
	invariant.Check(false, "log %s: %s", l.o.Dir, fmt.Sprintf(format, args...))
}

// checkView asserts P2 for a view that is about to be published, and the invariants of the log's parts.
func (l *Log) checkView(v *View) {
	// A segment after a gap that is too wide for an index starts at its first batch, which is not written yet.
	awaitsFirstBatch := v.active.size == 0 && v.active.end > v.EndOffset
	switch {
	case v.HighWatermark < v.LogStartOffset || v.HighWatermark > v.EndOffset:
		l.violated("P2: the high watermark %d is outside [%d, %d]", v.HighWatermark, v.LogStartOffset, v.EndOffset)
	case v.LastStableOffset > v.HighWatermark:
		l.violated("P2: the last stable offset %d is above the high watermark %d", v.LastStableOffset, v.HighWatermark)
	case v.active.end != v.EndOffset && !awaitsFirstBatch:
		l.violated("P7: the active segment ends at %d, but the log at %d", v.active.end, v.EndOffset)
	case l.RecoveryPoint() > v.EndOffset:
		l.violated("the recovery point %d is above the log end offset %d", l.RecoveryPoint(), v.EndOffset)
	case l.durable.dirSynced > l.durable.dirChanges:
		l.violated("%d of %d directory changes count as synced", l.durable.dirSynced, l.durable.dirChanges)
	case l.deferred.holding && l.deferred.heldFrom > v.EndOffset:
		l.violated("offset %d awaits a flush, but the log ends at %d", l.deferred.heldFrom, v.EndOffset)
	case !l.epochs.needsSave() && !l.epochs.cache.Equal(l.epochs.inFile):
		l.violated("the leader epochs %v count as saved, but the file has %v", l.epochs.cache, l.epochs.inFile)
	case len(l.producers.guards) > maxGuards:
		l.violated("%d transaction guards exceed the limit of %d", len(l.producers.guards), maxGuards)
	}
}

// checkSegments asserts P1 for a new list of segments, and the invariant of damageSummary.
func (l *Log) checkSegments(segs []*logSegment) {
	for i, seg := range segs {
		if i > 0 && seg.base < segs[i-1].base {
			l.violated("P1: segment %d follows segment %d", seg.base, segs[i-1].base)
		}
		if seg.damage.Load() != nil && !l.damage.everDamaged.Load() {
			l.violated("segment %d is damaged, but the log counts as intact", seg.base)
		}
	}
}

// checkBatches asserts P1 and P7 for batches that are about to be appended.
func (l *Log) checkBatches(batches []batchInfo) {
	next := max(l.leo, l.cur.Load().EndOffset)
	latestEpoch := l.epochs.latest()
	for _, b := range batches {
		if b.base < next {
			l.violated("P7: a batch starts at offset %d, but those below %d are assigned", b.base, next)
		}
		if b.epoch >= 0 && b.epoch < latestEpoch {
			l.violated("P1: leader epoch %d at offset %d follows epoch %d", b.epoch, b.base, latestEpoch)
		}
		next = b.last + 1
		latestEpoch = max(latestEpoch, b.epoch)
	}
}

// checkRolledBack asserts P7 after the write of a run of batches has failed. first is the first of them.
func (l *Log) checkRolledBack(first *batchInfo) {
	if l.leo > first.base || l.active.end > first.base {
		l.violated("P7: the append at offset %d failed, but the log ends at %d", first.base, max(l.leo, l.active.end))
	}
}

// checkReplacement asserts what Sweep relies on to complete a swap: the new segments start where the old ones did, and
// are in order.
func (l *Log) checkReplacement(old, replacement []*logSegment) {
	if replacement[0].base != old[0].base {
		l.violated("the segment at %d is replaced by one at %d", old[0].base, replacement[0].base)
	}
	for i := 1; i < len(replacement); i++ {
		if replacement[i].base <= replacement[i-1].base {
			l.violated("the new segment at %d follows that at %d", replacement[i].base, replacement[i-1].base)
		}
	}
}
