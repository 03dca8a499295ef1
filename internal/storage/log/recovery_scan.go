package log

import (
	"errors"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// recoverSegments validates the unflushed segments and truncates the log at the first corruption.
func (d *loader) recoverSegments() error {
	if len(d.segs) == 0 {
		// The log is new, unless a recovery point shows that it had records.
		return d.protectFlushed(0, 0)
	}
	if d.recoverFrom >= len(d.segs) {
		return nil // a clean shutdown, and loadSegment has found nothing wrong
	}
	l := d.l
	scanStart := d.segs[d.recoverFrom].base
	committed := max(l.o.HighWatermark, l.o.LogStart)
	producers, err := l.replayProducers(d.segs[:d.recoverFrom], d.stateOf, scanStart, committed)
	if err != nil {
		return err
	}
	l.producers.table = producers
	d.producersDone = true

	order := scanOrder{lastEpoch: record.NoLeaderEpoch}
	for i := d.recoverFrom; i < len(d.segs); i++ {
		invalid, err := d.recoverSegment(i, &order)
		if err != nil {
			return err
		}
		d.scanned++
		endsLog := invalid > 0 || i+1 == len(d.segs)
		if !endsLog {
			endsLog, err = d.holeAfter(i)
			if err != nil {
				return err
			}
		}
		// The gap after a file that replaceMissingFiles created looks like a hole, but must not end the log.
		mayLackBatches := !endsLog || slices.Contains(d.replaced, d.segs[i].base)
		switch {
		case mayLackBatches && d.markIfMissing(i, d.segs[i+1].base):
			// No crash made this gap, so the later segments are not suspect.
			err = d.resumeProducersAt(d.segs[i+1].base)
		case endsLog:
			// This is the last segment, or records after it would follow lost ones. The log must be a prefix (P8).
			return d.endLogAt(i, invalid)
		default:
			err = d.saveScannedIndexes(i)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// resumeProducersAt takes the producer state from the snapshot at offset, the end of a missing segment, if there is
// one. The next segment's index of aborted transactions must include those that began in the missing one.
func (d *loader) resumeProducersAt(offset int64) error {
	producers, at, err := d.l.newestSnapshot(offset, offset)
	if err == nil && at == offset {
		d.l.producers.table = producers
	}
	return err
}

// saveScannedIndexes writes the indexes of sealed segment i, which the scan has rebuilt.
func (d *loader) saveScannedIndexes(i int) error {
	base := d.segs[i].base
	err := d.l.saveIndexes(base, &d.states[i], syncLater)
	if IsFull(err) {
		// The node must start on a full disk. Reads use the entries in memory.
		d.l.removeIndexes(base)
		return nil
	}
	return err
}

// endLogAt removes the invalid bytes at the end of segment i, and all later segments. Recovery removes data above the
// log start offset nowhere else.
func (d *loader) endLogAt(i int, invalid int64) error {
	if err := d.protectFlushed(i, invalid); err != nil {
		return err
	}
	if f := d.segs[i].file; invalid > 0 {
		if err := f.Truncate(d.states[i].size); err != nil {
			return err
		}
		if err := f.Sync(); err != nil {
			return err
		}
	}
	d.dropped += invalid
	return d.dropAfter(i)
}

// holeAfter reports whether a crash lost the tail of segment i although the next segment reached the disk. Gaps below
// the recovery point or the cleaner checkpoint come from compaction and are ignored.
func (d *loader) holeAfter(i int) (bool, error) {
	l := d.l
	if l.o.RecoveryPoint < 0 {
		// Without a checkpoint the segment may have been flushed, and ending the log here could lose committed records.
		return false, nil
	}
	next := d.segs[i+1].base
	if next <= max(l.o.RecoveryPoint, l.o.CleanedTo) || d.states[i].end >= next {
		return false, nil
	}
	// A gap is legitimate if the next batch would have overflowed the relative offset; see nextBase.
	size, err := d.segs[i+1].file.Size()
	if err != nil {
		return false, err
	}
	r := segment.NewHeaderReader(d.segs[i+1].file, size)
	defer r.Close()
	b, err := r.Header(0)
	if err == io.EOF || errors.Is(err, segment.ErrTorn) {
		// Without the next segment's first batch, nothing excuses the gap.
		return true, nil
	}
	if err != nil {
		// An I/O error says nothing about the gap, and must not cost the later segments.
		return false, err
	}
	return !overflows(d.states[i].end, b.LastOffset()), nil
}

// scanOrder is what the next batch of a scan must continue.
type scanOrder struct {
	next      int64 // the lowest base offset that it may have
	lastEpoch int32 // the latest leader epoch so far, or record.NoLeaderEpoch
}

// recoverSegment validates segment i and rebuilds its indexes, epochs and producer state. It returns the number of
// bytes from the first invalid batch on.
func (d *loader) recoverSegment(i int, order *scanOrder) (invalid int64, err error) {
	l, seg := d.l, d.segs[i]
	st := emptyState(seg.base)
	size, err := seg.file.Size()
	if err != nil {
		return 0, err
	}
	batches := &segment.BatchScanner{File: seg.file, End: size}
	order.next = max(order.next, seg.base)
	wall := l.agreedNow().UnixMilli()
	interval := int64(l.config.Load().IndexIntervalBytes)
	var sinceIndexEntry, reported int64
	for {
		b, err := d.nextValidBatch(i, batches, order)
		if err != nil {
			return 0, err
		}
		if b == nil {
			break
		}
		if st.maxTimestamp.timestamp == record.NoTimestamp {
			d.lastMeta.firstTimestamp = b.MaxTimestamp()
		}
		if err := l.assignScanned(b); err != nil {
			return 0, err
		}
		info := describeBatch(b, 0)
		st.add(seg.base, &info, &sinceIndexEntry, interval)
		if aborted, ok := l.producers.table.Appended(b, wall); ok {
			st.txns = append(st.txns, aborted)
		}
		order.next = b.NextOffset()
		if batches.Pos-reported >= scannedStep {
			l.scanned(batches.Pos - reported)
			reported = batches.Pos
		}
	}
	l.scanned(size - reported)
	st.addTimeEntry(seg.base)
	d.states[i] = st
	d.lastMeta.rewriteIndexes()
	return size - st.size, nil
}

// nextValidBatch returns the next batch of segment i, or nil at the end of the file or at a batch that cannot be
// trusted.
func (d *loader) nextValidBatch(i int, batches *segment.BatchScanner, order *scanOrder) (record.Batch, error) {
	b, err := batches.Next()
	if err == io.EOF || errors.Is(err, segment.ErrTorn) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	// The CRC is valid, but covers neither the base offset nor the leader epoch.
	if b.BaseOffset() < order.next || b.LastOffset() < b.BaseOffset() {
		return nil, nil
	}
	if damaged, err := d.headerDamaged(i, b, batches, *order); damaged || err != nil {
		return nil, err
	}
	if base := d.segs[i].base; overflows(base, b.LastOffset()) {
		return nil, &overflowError{base, b.LastOffset()}
	}
	if inOrder, err := d.followEpoch(i, b, batches, order); !inOrder || err != nil {
		return nil, err
	}
	return b, nil
}

// followEpoch advances order to the leader epoch of b, which batches has just read from segment i. It returns false if
// that field of b is damaged.
func (d *loader) followEpoch(i int, b record.Batch, batches *segment.BatchScanner, order *scanOrder) (bool, error) {
	l, epoch := d.l, b.PartitionLeaderEpoch()
	switch {
	case epoch < 0:
		return true, nil // the batch has none
	case epoch >= order.lastEpoch:
		order.lastEpoch = epoch
		return true, nil
	case order.next <= l.o.LogStart:
		// Epochs may decrease at the log start offset: a follower truncated to that offset can replicate a different
		// history with older epochs.
		if cached, ok := l.epochs.cache.ForOffset(b.BaseOffset()); ok && cached == order.lastEpoch {
			// The cache still extends the old history's epoch over this batch.
			if _, err := l.epochs.assign(epoch, b.BaseOffset()); err != nil {
				return false, err
			}
		}
		order.lastEpoch = epoch
		return true, nil
	}
	following, err := batches.Peek()
	if err != nil {
		return false, err
	}
	if following != nil && following.PartitionLeaderEpoch() >= order.lastEpoch {
		// Only b is out of order, so its header is damaged.
		return false, nil
	}
	// The epoch decreases and does not return, so the batches may belong to another history. Recovery cannot tell which
	// one to keep.
	return false, &CorruptError{
		Dir: l.o.Dir, Segment: segment.LogName(d.segs[i].base), Offset: b.BaseOffset(),
		Err: &UnexpectedEpochError{Latest: order.lastEpoch, Got: epoch, Offset: b.BaseOffset()},
	}
}

// scannedStep is the number of bytes between recovery progress updates.
const scannedStep = 4 << 20

func (l *Log) scanned(bytes int64) {
	if l.o.Scanned != nil {
		l.o.Scanned(bytes)
	}
}

// dropAfter deletes the segments after index i.
func (d *loader) dropAfter(i int) error {
	l, gone := d.l, d.segs[i+1:]
	var bytes int64
	for j := range gone {
		size, err := gone[j].file.Size()
		if err != nil {
			return err
		}
		bytes += size
	}
	d.dropped += bytes
	// Committed records after a hole cannot stay in the log, but they are intact and may be the only copy.
	var keep *discarding
	hasCommitted := len(gone) > 0 && gone[0].base < l.o.HighWatermark
	alreadyCopied := d.kept != ""
	if hasCommitted && !alreadyCopied {
		var err error
		const cause = "recovery found that earlier records are lost"
		if keep, err = l.startDiscarding(gone[0].base, l.o.HighWatermark, bytes, cause); err != nil {
			return err
		}
	}
	if err := l.retireSegments(gone, newestFirst, keep); err != nil {
		return err
	}
	for _, s := range gone {
		s.file.Close()
	}
	d.segs, d.states = d.segs[:i+1], d.states[:i+1]
	return nil
}
