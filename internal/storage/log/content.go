package log

import (
	"errors"
	"fmt"
	"io"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Digest returns the digest of the local batches that overlap [from, to). It returns *CorruptError if a header is
// invalid or the range is known to be damaged.
func (v *View) Digest(from, to int64) (string, error) {
	var digest history.Digest
	err := v.eachExtent(from, to, func(x extent) error {
		headers := segment.NewHeaderReader(x.seg.lent, x.end)
		defer headers.Close()
		for pos := x.pos; ; {
			b, err := headers.Header(pos)
			if err == io.EOF {
				return nil
			} else if err != nil {
				return x.failed(x.from, err)
			}
			if b.BaseOffset() >= to {
				return nil
			}
			digest.Add(b)
			pos += int64(b.Length())
		}
	})
	return digest.String(), err
}

// Scan calls visit for each local batch that overlaps [from, to), and stops at its first error. The batch is valid
// during the call. Each has passed the checks of Scrub; for one that does not, Scan returns *CorruptError.
func (v *View) Scan(from, to int64, visit func(record.Batch) error) error {
	return v.eachExtent(from, to, func(x extent) error { return x.scan(visit) })
}

// MayBeCompacted reports whether compaction may have removed records from this log or the log that it was copied from.
func (v *View) MayBeCompacted() bool { return v.compaction().MayHaveGaps(0) }

func (v *View) compaction() history.Compaction {
	return history.Compaction{Enabled: v.log.config.Load().Cleanup.Compacts(), HasFile: v.removalSaved, To: v.ReliedTo()}
}

// extent is the part of one segment that has the batches overlapping the offsets [from, to).
type extent struct {
	seg      *logSegment
	dir      string
	from, to int64
	pos, end int64 // the bytes from the first such batch to the end of the segment
	limit    int64 // the offset after the segment
	epochs   leaderepoch.Cache
	logStart int64
}

// eachExtent calls visit for the segments that overlap [from, to), oldest first.
func (v *View) eachExtent(from, to int64, visit func(extent) error) error {
	if err := v.usable(); err != nil {
		return err
	}
	if from < v.LocalLogStartOffset {
		return &OffsetOutOfRangeError{Requested: from, LogStart: v.LocalLogStartOffset, EndOffset: v.EndOffset}
	}
	for i := v.list.find(from); i < len(v.list.segs) && v.list.segs[i].base < to; i++ {
		x, err := v.extent(i, from, to)
		if err == nil {
			err = visit(x)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// extent returns the part of segment i that overlaps [from, to), or *CorruptError if that is known to be damaged.
func (v *View) extent(i int, from, to int64) (x extent, err error) {
	seg := v.list.segs[i]
	x = extent{
		seg: seg, dir: v.dir, end: v.state(i).size, limit: v.EndOffset, epochs: v.Epochs, logStart: v.LogStartOffset,
	}
	if i+1 < len(v.list.segs) {
		x.limit = v.list.segs[i+1].base
	}
	x.from, x.to = max(from, seg.base), min(to, x.limit)
	if _, damaged := seg.unreadableAround(x.from); damaged != nil && damaged.from < x.to {
		// Damaged batches must be neither uploaded nor taken as proof of equal content (P13).
		return x, &CorruptError{Dir: v.dir, Segment: segment.LogName(seg.base), Offset: damaged.from, Err: errDamaged}
	}
	if x.from > seg.base {
		// The range starts inside the segment.
		x.pos, err = v.endPosition(i, x.from)
	}
	return x, err
}

// scan reads the extent's batches with the checks of Scrub.
func (x extent) scan(visit func(record.Batch) error) error {
	batches := &segment.BatchScanner{File: x.seg.lent, Pos: x.pos, End: x.end}
	for next, first := x.from, true; ; first = false {
		if next >= x.to && x.to < x.limit {
			// The range is complete, and damage after it must not fail the scan. A range that includes the end of the
			// segment is read to the end of the file instead.
			return nil
		}
		b, err := batches.Next()
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = x.check(b, next, first)
		}
		if err != nil {
			return x.failed(next, err)
		}
		if b.BaseOffset() >= x.to {
			// The range ends in a gap that compaction left.
			return nil
		}
		if err := visit(b); err != nil {
			return err
		}
		next = b.NextOffset()
	}
}

// check validates the fields of b that its CRC does not cover. next is the offset after the batch before it.
func (x extent) check(b record.Batch, next int64, first bool) error {
	lowest := next
	if first {
		lowest = x.seg.base // the range may start inside this batch
	}
	overlapsPrevious := b.BaseOffset() < lowest || b.LastOffset() < next
	beyondSegment := b.LastOffset() >= x.limit
	if overlapsPrevious || beyondSegment {
		return fmt.Errorf("%w: offsets %d to %d are out of order", segment.ErrTorn, b.BaseOffset(), b.LastOffset())
	}
	if want, differs := segment.EpochDiffers(x.epochs, x.logStart, b); differs {
		return fmt.Errorf("%w: leader epoch is %d, but the epoch checkpoint has %d", segment.ErrTorn,
			b.PartitionLeaderEpoch(), want)
	}
	return nil
}

// failed classifies an error of reading the batch that was expected at offset.
func (x extent) failed(offset int64, err error) error {
	if errors.Is(err, segment.ErrTorn) {
		return &CorruptError{Dir: x.dir, Segment: segment.LogName(x.seg.base), Offset: offset, Err: err}
	}
	return err
}
