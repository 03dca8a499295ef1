package log

import (
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// The CRC of a batch does not cover its base offset, length or leader epoch, so the bytes alone cannot tell damage from
// a torn write or a compacted gap. The checkpointed recovery point can. It is raised only after a flush and lowered
// before a truncation, so no crash leaves a log that ends below it; protectFlushed enforces that. The other checks in
// this file only find the first batch that cannot be trusted.

// DamagedFlushedError is the cause of the *CorruptError of a log that Options.LastCopy keeps from being truncated.
type DamagedFlushedError struct {
	// These describe the log as it would be without the damage. LastEpoch is -1 if unknown.
	StartOffset, EndOffset int64
	LastEpoch              int32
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

// headerDamaged reports whether the base offset or leader epoch of b, which its CRC does not cover, may be damaged.
// batches has just read b from segment i, and order describes the batches before it.
func (d *loader) headerDamaged(i int, b record.Batch, batches *segment.BatchScanner, order scanOrder) (bool, error) {
	next, lastEpoch := order.next, order.lastEpoch
	o := &d.l.o
	flushed := next < o.RecoveryPoint
	afterGap := b.BaseOffset() > next
	reachesNextSegment := i+1 < len(d.segs) && b.LastOffset() >= d.segs[i+1].base
	if flushed && afterGap && reachesNextSegment {
		// Compaction makes gaps, but never moves a batch into the offsets of the next segment.
		return true, nil
	}
	boundary := segment.FlushedBoundary(o.RecoveryPoint, o.LogStart, o.CleanedTo)
	if raised, err := segment.BaseOffsetRaised(b, batches, next, boundary); raised || err != nil {
		return raised, err
	}
	_, contradictsCheckpoint := segment.EpochDiffers(d.checkpoint, o.LogStart, b)
	if !flushed && !contradictsCheckpoint {
		// The remaining checks need the recovery point or the epoch checkpoint as evidence.
		return false, nil
	}
	following, err := batches.Peek()
	if err != nil {
		return false, err
	}
	if !flushed {
		// A power loss may have taken the epoch of b from the checkpoint, so the batch after b must contradict it too.
		if following == nil {
			return false, nil
		}
		followingEpoch := following.PartitionLeaderEpoch()
		onlyBIsTooHigh := max(lastEpoch, 0) <= followingEpoch && followingEpoch < b.PartitionLeaderEpoch()
		if !onlyBIsTooHigh {
			return false, nil
		}
		return segment.NextIsIntact(batches)
	}
	mayHaveGaps := afterGap || d.l.o.closedLog().MayBeCompacted(d.l.opened.names)
	if mayHaveGaps && segment.StopsShort(b, following, boundary) {
		return true, nil // b may have been lowered into a gap
	}
	return contradictsCheckpoint && segment.EpochStandsAlone(b, following, lastEpoch), nil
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
	endIsMissing := invalid == 0 && i+1 >= len(d.segs)
	switch {
	case max(valid.end, l.o.LogStart) >= l.o.RecoveryPoint:
		// Only unflushed or deleted records are lost, as after any crash.
		return nil
	case !l.o.LastCopy && endIsMissing:
		// Flushed records are missing, but recovery removes no bytes, so there is nothing to copy.
		return nil
	case !l.o.LastCopy:
		// Another replica leads, so the log is truncated and fetches the records again.
		return d.keepCopies(i)
	}
	// The log stays as it is. Describe what it would hold without the damage.
	intact, err := d.intactAfter(i, valid.size, valid.end)
	if err != nil {
		return err
	}
	damage := &DamagedFlushedError{
		StartOffset: max(l.o.LogStart, 0), EndOffset: max(intact.end, l.o.RecoveryPoint),
		LastEpoch: intact.lastEpoch, From: max(valid.end, l.o.LogStart),
	}
	if e, ok := l.epochs.cache.ForOffset(damage.EndOffset - 1); ok {
		// The last flushed batches may be the damaged ones, so that only the checkpoint knows their epoch.
		damage.LastEpoch = max(damage.LastEpoch, e)
	}
	damage.To = damage.EndOffset
	if endIsMissing {
		// The committed records above the recovery point are gone with the files too.
		damage.To = max(damage.To, l.o.HighWatermark)
	}
	if intact.first > damage.From {
		// The damage ends before the end of the log.
		damage.To = intact.first
	}
	return &CorruptError{Dir: l.o.Dir, Segment: segment.LogName(base), Offset: valid.end, Err: damage}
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
		batches := &segment.BatchScanner{File: seg.file, End: size}
		for invalid := k == 0; ; {
			if invalid {
				// The length of an invalid batch cannot be trusted, so search for the next intact one.
				pos, _, err = segment.FindIntact(seg.file, pos, size, found.end, seg.base+math.MaxInt32)
				if err != nil {
					return found, err
				}
				batches = &segment.BatchScanner{File: seg.file, Pos: pos, End: size}
			}
			pos = batches.Pos
			b, err := batches.Next()
			if err == io.EOF {
				break
			}
			invalid = errors.Is(err, segment.ErrTorn)
			if invalid {
				continue
			}
			if err != nil {
				return found, err
			}
			if found.first < 0 {
				found.first = b.BaseOffset()
			}
			found.end = max(found.end, b.NextOffset())
			found.lastEpoch = max(found.lastEpoch, b.PartitionLeaderEpoch())
		}
	}
	return found, nil
}

// keepCopies durably copies the segments from index i on, which recovery is about to truncate or delete.
func (d *loader) keepCopies(i int) error {
	l, now := d.l, d.l.now()
	for _, seg := range d.segs[i:] {
		path := segment.CorruptName(l.path(segment.LogName(seg.base)), now)
		size, err := seg.file.Size()
		if err == nil {
			err = segment.CopyFile(l.o.FS, seg.file, size, path)
		}
		if err != nil {
			_ = l.o.FS.Remove(path) // the original is unchanged
			return fmt.Errorf("keep a copy of a damaged segment: %w", err)
		}
	}
	d.kept = segment.CorruptName("*.log", now)
	return l.o.FS.SyncDir(l.o.Dir)
}
