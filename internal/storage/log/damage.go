package log

import (
	"sync/atomic"
)

// damageSummary lets the frequent queries for damage skip an intact log without visiting its segments. It needs no
// lock.
//
// Invariant: if a segment has damage, everDamaged is set. The reverse does not hold, since a repair does not clear it.
type damageSummary struct {
	everDamaged atomic.Bool
	// anySuspect is set after a segment's suspected flag, and cleared before those flags are, so none is overlooked.
	anySuspect atomic.Bool
	// repaired is set if a segment was repaired since the cleaner last examined the log.
	repaired atomic.Bool
}

// mark records the damage of seg, and reports whether it had none before.
func (d *damageSummary) mark(seg *logSegment, ranges []damagedRange) (isNew bool) {
	d.everDamaged.Store(true)
	return seg.damage.Swap(&ranges) == nil
}

// suspect requests a scrub of seg.
func (d *damageSummary) suspect(seg *logSegment) {
	seg.suspected.Store(true)
	d.anySuspect.Store(true)
}

// segmentContents says whether a segment's state describes all of its batches.
type segmentContents uint8

const (
	batchesComplete segmentContents = iota
	// batchesHidden means that an invalid header hides the batches after it.
	batchesHidden
	// batchesLost means that the batches between the end of the file and the next segment are gone; see missing.go.
	batchesLost
)

// hidesBatches reports whether some batches are unknown, so that maxTimestamp may be too low.
func (st *segmentState) hidesBatches() bool { return st.contents != batchesComplete }
