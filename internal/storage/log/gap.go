package log

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// A gap is a batch without records that takes up the offsets which lost records may have had (P20). It is at the start of a
// leader epoch, after any markers with which that epoch ends the transactions of the lost log.
//
// A consumer whose position is in the gap is in range only while the log has the gap. So the gap starts a segment, and
// shares it with the records that follow. Retention then deletes the gap together with those records, and no earlier.

// maxGapBatch is the most offsets in one batch of a gap. A segment spans at most 2^31 offsets, and needs room for records.
const maxGapBatch = 1 << 30

// AppendGap makes the leader's log continue at the offset end, or later if the gap would be below extension.MinGap. It returns
// the offsets [from, to) of the gap. Its errors are those of AppendAsLeader.
func (l *Log) AppendGap(end int64, leaderEpoch int32) (from, to int64, err error) {
	l.lockForAppend(leaderEpoch)
	defer l.mu.Unlock()
	if err := l.leaderMayAppend(leaderEpoch, &AppendOptions{}); err != nil {
		return 0, 0, err
	}
	if err := l.endCopy(); err != nil {
		return 0, 0, err
	}
	from, to = l.leo, l.leo
	var data []byte
	l.batches = l.batches[:0]
	for to == from || to < end {
		offsets := min(max(end-to, extension.MinGap), maxGapBatch)
		batch := record.NewGapBatch(to, to+offsets-1, leaderEpoch)
		l.batches = append(l.batches, describeBatch(batch, len(data)))
		data = append(data, batch...)
		to += offsets
	}
	return from, to, l.store(data, l.batches, storeOptions{})
}

// SalvagedEnd returns the highest offset up to which a salvage has given up the end of the log, or 0 if none has.
func (l *Log) SalvagedEnd() int64 { return l.opened.salvagedTo }

// salvagedEnd is SalvagedEnd for the files of a partition directory.
func salvagedEnd(names []string) (end int64) {
	for _, name := range names {
		if number, isMark := strings.CutPrefix(name, extension.FileSalvagedEndPrefix); isMark {
			offset, _ := strconv.ParseInt(number, 10, 64) // 0 for a name that no salvage has written
			end = max(end, offset)
		}
	}
	return end
}

// isOnlyGap reports whether the segment with this state and a base offset consists of a gap.
func (s *segmentState) isOnlyGap(base int64) bool {
	// The empty batch that compaction leaves of a large segment has a timestamp.
	return s.size == record.HeaderSize && s.maxTimestamp.timestamp < 0 && s.end-base >= extension.MinGap
}

// hasOnlyGap reports whether the active segment consists of a gap. The caller holds mu.
func (l *Log) hasOnlyGap() bool { return l.active.isOnlyGap(l.list.last().base) }

// FinalGap returns the first offset of the gaps that no record follows yet. It does not read the disk.
//
// Many programs load a topic by reading until they have got the record before the end offset. If they saw the end of such a gap,
// they would wait until somebody writes to the topic, which may be the program itself.
func (v *View) FinalGap() (start int64, exists bool) {
	for i, s := range slices.Backward(v.list.segs) {
		state := v.state(i)
		if state.isOnlyGap(s.base) {
			start, exists = max(s.base, v.LogStartOffset), true
		} else if state.size > 0 {
			break
		}
	}
	return start, exists
}

// activeHasRecords reports whether the active segment has anything that retention could delete. The caller holds mu.
func (l *Log) activeHasRecords() bool { return l.active.size > 0 && !l.hasOnlyGap() }

// OffsetsInGaps returns how many offsets below bound belong to the gaps of leader epochs that start after the offset from.
// It does not count a gap that is only in the remote tier, or that cannot be read.
func (v *View) OffsetsInGaps(from, bound int64) (offsets int64) {
	epochs := v.Epochs.Entries()
	for i, e := range epochs {
		end := bound
		if i+1 < len(epochs) {
			end = min(end, epochs[i+1].StartOffset)
		}
		if mayHaveGap := e.StartOffset > from && end-e.StartOffset >= extension.MinGap; mayHaveGap {
			offsets += v.leadingGap(e.StartOffset, end)
		}
	}
	return offsets
}

// leadingGap returns the number of offsets in the gap that precedes the first record of the offsets [start, end).
func (v *View) leadingGap(start, end int64) (offsets int64) {
	for next, seen := start, 0; next < end; {
		d, err := v.Read(next, end, math.MaxInt32, true)
		if err != nil {
			break
		}
		from := next
		for _, b := range d.headers() {
			if b.IsGap() {
				offsets += b.NextOffset() - b.BaseOffset()
			} else if hasRecords := b.Count() > 0 && !b.IsControl(); hasRecords || seen == MaxBatchesSkipped {
				return offsets
			}
			next = b.NextOffset()
			seen++
		}
		if isUnreadable := next <= from; isUnreadable {
			break
		}
	}
	return offsets
}
