package segment

import (
	"errors"
	"io"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// The CRC of a batch covers neither its base offset nor its leader epoch. Damage to those shows only in comparison with
// the neighbouring batches and the checkpoints. This file has these comparisons.

// FlushedBoundary returns the recovery point if a batch or segment must end exactly there, and otherwise -1. The log
// start offset can raise it to the middle of a batch, and Kafka may compact the batch that ended there.
func FlushedBoundary(recoveryPoint, logStart, cleanedTo int64) int64 {
	if logStart < recoveryPoint && cleanedTo <= recoveryPoint {
		return recoveryPoint
	}
	return -1
}

// BaseOffsetRaised reports whether the gap between next and b, which batches has just read, is due to a damaged base
// offset rather than to compaction. That shows if b skips boundary, the result of FlushedBoundary, or overlaps an
// intact batch after it.
func BaseOffsetRaised(b record.Batch, batches *BatchScanner, next, boundary int64) (bool, error) {
	if b.BaseOffset() <= next {
		// There is no gap to explain.
		return false, nil
	}
	if next < boundary && boundary < b.NextOffset() {
		// A batch ended exactly at the recovery point, so neither a gap nor a batch can span it.
		return true, nil
	}
	following, err := batches.Peek()
	if following == nil {
		return false, err
	}
	// If b was raised, the following batch starts after where b belongs, but before where b now ends.
	fitsAfterUnraised := following.BaseOffset() > next+int64(b.LastOffsetDelta())
	overlaps := following.BaseOffset() < b.NextOffset()
	if !fitsAfterUnraised || !overlaps {
		return false, nil
	}
	return NextIsIntact(batches)
}

// NextIsIntact reports whether the next batch of batches is valid, without advancing. A torn header can have any
// values.
func NextIsIntact(batches *BatchScanner) (bool, error) {
	_, err := (&BatchScanner{File: batches.File, Pos: batches.Pos, End: batches.End}).Next()
	if errors.Is(err, ErrTorn) {
		return false, nil
	}
	return err == nil, err
}

// EpochDiffers reports whether epochs assigns b another leader epoch than its header does.
func EpochDiffers(epochs leaderepoch.Cache, logStart int64, b record.Batch) (want int32, differs bool) {
	want, known := epochs.ForOffset(b.BaseOffset())
	got := b.PartitionLeaderEpoch()
	// The cache says nothing about deleted records, which may even belong to another history.
	canCompare := known && b.BaseOffset() >= logStart && got != record.NoLeaderEpoch
	return want, canCompare && got != want
}

// EpochStandsAlone reports whether neither neighbour of b has its leader epoch. If the epoch checkpoint disagrees with
// such a batch, the batch is taken to be the damaged one.
func EpochStandsAlone(b, following record.Batch, lastEpoch int32) bool {
	e := b.PartitionLeaderEpoch()
	return e != lastEpoch && (following == nil || following.PartitionLeaderEpoch() != e)
}

// StopsShort reports whether b ends below boundary, the result of FlushedBoundary, although the following header, which
// may be nil, is not that of a flushed batch after b. One of the two is damaged or missing.
func StopsShort(b, following record.Batch, boundary int64) bool {
	return b.NextOffset() < boundary &&
		(following == nil || following.BaseOffset() < b.NextOffset() || following.BaseOffset() >= boundary)
}

// FindIntact returns the position and base offset of the first valid batch after the invalid one at pos and
// offset next that ends below limit. The position is size if there is none.
func FindIntact(f vfs.File, pos, size, next, limit int64) (at, base int64, err error) {
	r := NewHeaderReader(f, size)
	defer r.Close()
	intact := func(at int64) (bool, error) {
		header, err := r.Header(at)
		if err == nil {
			// The damaged batch had at least the offset next, so the one after it starts higher.
			inRange := next < header.BaseOffset() && header.BaseOffset() < limit && header.LastOffset() < limit
			if !inRange {
				return false, nil
			}
			base = header.BaseOffset()
			whole := BatchScanner{File: f, Pos: at, End: at + int64(header.Length())}
			_, err = whole.Next()
		}
		if err == io.EOF || errors.Is(err, ErrTorn) {
			return false, nil
		}
		return err == nil, err
	}
	// The stored length is tried first, because a record's value may itself contain a batch.
	header, err := r.Header(pos)
	switch {
	case err == nil:
		at = pos + int64(header.Length())
		if ok, err := intact(at); ok || err != nil {
			return at, base, err
		}
	case err != io.EOF && !errors.Is(err, ErrTorn):
		// An I/O error does not show that the length is damaged.
		return 0, 0, err
	}
	// The length is damaged, or the next batch is too. Any position may then be the start of an intact one.
	for at = pos + record.HeaderSize; at < size; at++ {
		if ok, err := intact(at); ok || err != nil {
			return at, base, err
		}
	}
	return size, 0, nil
}
