package cluster

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file checks P20: after a loss that the controller knows of, no record gets the offset of a lost record.

// entriesOf returns the records of a batch. A gap counts as one control record at its last offset, so that all replicas and the
// store must agree on it, as on any record.
func entriesOf(b *oracle.Batch) (entries []entry) {
	if b.IsGap() {
		return []entry{{offset: b.Last, skipped: b.Last - b.Base, crc: b.CRC, epoch: b.Epoch, control: true}}
	}
	for _, r := range b.Records {
		entries = append(entries, entry{offset: r.Offset, id: r.ID, crc: b.CRC, epoch: b.Epoch, control: b.Control})
	}
	return entries
}

// first returns the first offset that the entry takes up.
func (e entry) first() int64 { return e.offset - e.skipped }

// noteGap remembers a batch that is a gap. The caller holds world.mu.
func (p *partitionState) noteGap(b *oracle.Batch) {
	if gap := (offsetRange{b.Base, b.Last + 1}); b.IsGap() && !slices.Contains(p.gaps, gap) {
		p.gaps = append(p.gaps, gap)
	}
}

// hasOnlyGaps reports whether the offsets [from, to) have been gaps in some log. The caller holds world.mu.
func (p *partitionState) hasOnlyGaps(from, to int64) bool {
	return from == to || slices.ContainsFunc(p.gaps, func(gap offsetRange) bool {
		return gap.from <= from && from < gap.to && gap.to <= to && p.hasOnlyGaps(gap.to, to)
	})
}

// passesGaps reports whether a consumer that gets the offset to for the offset from has passed nothing but gaps.
func (w *world) passesGaps(topic kafka.UUID, partition int32, from, to int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.partition(topic, partition)
	if p == nil {
		return false
	}
	// The gap may be newer than the last check of the logs.
	if !p.hasOnlyGaps(from, to) {
		if err := w.checker.check(false); err != nil {
			w.failLocked(err)
		}
	}
	if p.hasOnlyGaps(from, to) {
		w.coverage.hit("gaps: passed by a consumer")
		return true
	}
	return false
}

// checkOffsetsAreNotReused checks a leader's log against the committed records that the partition has lost.
func (m *mirror) checkOffsetsAreNotReused(p *partitionState) error {
	for _, lost := range p.lost {
		e, exists := m.at(lost.offset)
		if !exists || e.control || e.id == lost.id {
			continue
		}
		// If all replicas lose the end of their logs in a power failure, no node can know that, and the election looks clean.
		isKnownLoss := func(election oracle.Election) bool {
			return election.Unclean && lost.high < election.Epoch && election.Epoch <= e.epoch
		}
		if slices.ContainsFunc(p.elections, isKnownLoss) {
			return fmt.Errorf("P20: offset %d holds record %x of epoch %d, and held record %x, %s in epoch %d, before an unclean "+
				"election", e.offset, e.id, e.epoch, lost.id, lost.what, lost.low)
		}
	}
	return nil
}
