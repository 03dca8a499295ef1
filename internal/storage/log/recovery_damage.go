package log

import (
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/stelelog/stele/internal/protocol/record"
)

// The CRC of a batch does not cover its base offset, length or leader epoch, so the bytes alone cannot tell damage from
// a torn write or a compacted gap. The checkpointed recovery point can. It is raised only after a flush and lowered
// before a truncation, so no crash leaves a log that ends below it; protectFlushed enforces that. The other checks in
// this file only find the first batch that cannot be trusted.

// DamagedFlushedError is the cause of the *CorruptError of a log that Options.LastCopy keeps from being truncated.
type DamagedFlushedError struct {
	// EndOffset and LastEpoch describe the log as it would be without the damage. LastEpoch is -1 if unknown.
	EndOffset int64
	LastEpoch int32
	// From and To are the offsets [From, To) of the first run of damaged or missing batches.
	From, To int64
}

func (*DamagedFlushedError) Error() string {
	return "a flushed batch is damaged or missing, and this may be the last copy of the log; the replica stays " +
		"offline until another one leads; if none can, restore the file from a backup, or give up only that batch " +
		"with stele log salvage"
}

// IsDamagedFlushed reports whether err is caused by a *DamagedFlushedError.
func IsDamagedFlushed(err error) bool {
	_, ok := errors.AsType[*DamagedFlushedError](err)
	return ok
}

// isCleanEnd reports whether the end offset in the headers of the active segment can be used without a scan. A clean
// shutdown checkpoints the log end offset as the recovery point.
func (d *loader) isCleanEnd(end int64) bool {
	point := d.l.o.RecoveryPoint
	return point <= 0 || point == end
}

// flushedBoundary returns the recovery point if a batch or segment must end exactly there, and otherwise -1. The log
// start offset can raise it to the middle of a batch, and Kafka may compact the batch that ended there.
func flushedBoundary(recoveryPoint, logStart, cleanedTo int64) int64 {
	if logStart < recoveryPoint && cleanedTo <= recoveryPoint {
		return recoveryPoint
	}
	return -1
}

// headerDamaged reports whether the base offset or leader epoch of b, which its CRC does not cover, may be damaged.
// batches has just read b from segment i; next and lastEpoch are those after the batch before it.
func (d *loader) headerDamaged(i int, b record.Batch, batches *batchScanner, next int64, lastEpoch int32) (bool, error) {
	o := &d.l.o
	flushed, afterGap := next < o.RecoveryPoint, b.BaseOffset() > next
	if flushed && afterGap && i+1 < len(d.segs) && b.LastOffset() >= d.segs[i+1].base {
		return true, nil
	}
	boundary := flushedBoundary(o.RecoveryPoint, o.LogStart, o.CleanedTo)
	if raised, err := baseOffsetRaised(b, batches, next, boundary); raised || err != nil {
		return raised, err
	}
	_, differs := epochDiffers(d.checkpoint, o.LogStart, b)
	if !flushed && !differs {
		return false, nil
	}
	following, err := batches.peek()
	if err != nil {
		return false, err
	}
	if !flushed { // the epoch checkpoint may not cover b, so the batch after it must contradict it too
		if following == nil || following.PartitionLeaderEpoch() < max(lastEpoch, 0) ||
			following.PartitionLeaderEpoch() >= b.PartitionLeaderEpoch() {
			return false, nil
		}
		return nextIsIntact(batches)
	}
	if (afterGap || d.l.config.Load().Cleanup.Compacts()) && stopsShort(b, following, boundary) {
		return true, nil // b may have been lowered into a gap
	}
	return differs && epochStandsAlone(b, following, lastEpoch), nil
}

// stopsShort reports whether b ends below boundary, the result of flushedBoundary, although the following header, which
// may be nil, is not that of a flushed batch after b. One of the two is damaged or missing.
func stopsShort(b, following record.Batch, boundary int64) bool {
	return b.NextOffset() < boundary &&
		(following == nil || following.BaseOffset() < b.NextOffset() || following.BaseOffset() >= boundary)
}

// baseOffsetRaised reports whether the gap between next and b, which batches has just read, is due to a damaged base
// offset rather than to compaction. That shows if b skips boundary, the result of flushedBoundary, or overlaps an intact
// batch after it.
func baseOffsetRaised(b record.Batch, batches *batchScanner, next, boundary int64) (bool, error) {
	if b.BaseOffset() <= next {
		return false, nil
	}
	if next < boundary && boundary < b.NextOffset() {
		return true, nil
	}
	following, err := batches.peek()
	if following == nil || following.BaseOffset() <= next+int64(b.LastOffsetDelta()) ||
		following.BaseOffset() >= b.NextOffset() {
		return false, err
	}
	return nextIsIntact(batches)
}

// nextIsIntact reports whether the next batch of batches is valid, without advancing. A torn header can have any values.
func nextIsIntact(batches *batchScanner) (bool, error) {
	_, err := (&batchScanner{file: batches.file, pos: batches.pos, end: batches.end}).next()
	if errors.Is(err, errTorn) {
		return false, nil
	}
	return err == nil, err
}

// epochStandsAlone reports whether neither neighbour of b has its leader epoch. If the epoch checkpoint disagrees with
// such a batch, the batch is taken to be the damaged one.
func epochStandsAlone(b, following record.Batch, lastEpoch int32) bool {
	e := b.PartitionLeaderEpoch()
	return e != lastEpoch && (following == nil || following.PartitionLeaderEpoch() != e)
}

// protectFlushed is called before recovery ends the log after the valid batches of segment i, which invalid more bytes
// follow. The log may have no segment. An end below the recovery point is damage, whatever its cause: protectFlushed
// then fails if the log may be the last copy, and otherwise keeps copies of the segments that will lose bytes.
func (d *loader) protectFlushed(i int, invalid int64) error {
	l := d.l
	base := max(l.o.LogStart, 0)
	valid := emptyState(base)
	if i < len(d.segs) {
		base, valid = d.segs[i].base, d.states[i]
	}
	switch {
	case max(valid.end, l.o.LogStart) >= l.o.RecoveryPoint:
		return nil
	case !l.o.LastCopy && invalid == 0 && i+1 >= len(d.segs):
		return nil
	case !l.o.LastCopy:
		return d.keepCopies(i)
	}
	intact, err := d.intactAfter(i, valid.size, valid.end)
	if err != nil {
		return err
	}
	damage := &DamagedFlushedError{
		EndOffset: max(intact.end, l.o.RecoveryPoint), LastEpoch: intact.lastEpoch, From: max(valid.end, l.o.LogStart),
	}
	if e, ok := l.epochs.ForOffset(damage.EndOffset - 1); ok {
		damage.LastEpoch = max(damage.LastEpoch, e)
	}
	damage.To = damage.EndOffset
	if intact.first > damage.From {
		damage.To = intact.first
	}
	return &CorruptError{Dir: l.o.Dir, Segment: logName(base), Offset: valid.end, Err: damage}
}

// intactBatches describes the intact batches that follow an invalid one.
type intactBatches struct {
	first     int64 // the base offset of the first, or -1 if there is none
	end       int64 // the offset after the last, or that of the invalid batch if there is none
	lastEpoch int32 // the highest leader epoch, or -1
}

// intactAfter finds the intact batches after the invalid one at pos of segment i, which should have begun at offset.
func (d *loader) intactAfter(i int, pos, offset int64) (intactBatches, error) {
	found := intactBatches{first: -1, end: offset, lastEpoch: record.NoLeaderEpoch}
	for k, seg := range d.segs[i:] {
		size, err := seg.file.Size()
		if err != nil {
			return found, err
		}
		batches := &batchScanner{file: seg.file, end: size}
		for invalid := k == 0; ; {
			if invalid {
				if pos, _, err = findIntact(seg.file, pos, size, found.end, seg.base+math.MaxInt32); err != nil {
					return found, err
				}
				batches = &batchScanner{file: seg.file, pos: pos, end: size}
			}
			pos = batches.pos
			b, err := batches.next()
			if err == io.EOF {
				break
			}
			if invalid = errors.Is(err, errTorn); err == nil {
				if found.first < 0 {
					found.first = b.BaseOffset()
				}
				found.end = max(found.end, b.NextOffset())
				found.lastEpoch = max(found.lastEpoch, b.PartitionLeaderEpoch())
			} else if !invalid {
				return found, err
			}
		}
	}
	return found, nil
}

// keepCopies durably copies the segments from index i on, which recovery is about to truncate or delete.
func (d *loader) keepCopies(i int) error {
	l, now := d.l, d.l.now()
	for _, seg := range d.segs[i:] {
		path := corruptName(l.path(logName(seg.base)), now)
		size, err := seg.file.Size()
		if err == nil {
			err = copyFile(l.o.FS, seg.file, size, path)
		}
		if err != nil {
			_ = l.o.FS.Remove(path) // the original is unchanged
			return fmt.Errorf("keep a copy of a damaged segment: %w", err)
		}
	}
	d.kept = corruptName("*.log", now)
	return l.o.FS.SyncDir(l.o.Dir)
}
