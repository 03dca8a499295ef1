package log

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"

	"github.com/stelelog/stele/internal/record"
)

// DamagedFlushedError is the cause of the *CorruptError of a log that Options.LastCopy keeps from being truncated. Its
// fields describe the log as it would be without the damage. LastEpoch is -1 if unknown.
type DamagedFlushedError struct {
	EndOffset int64
	LastEpoch int32
}

func (*DamagedFlushedError) Error() string {
	return "a flushed batch is damaged, and this may be the last copy of the records after it; the replica stays " +
		"offline until another one leads; if none can, restore the file from a backup, or give up only that batch " +
		"with stele log salvage"
}

// IsDamagedFlushed reports whether err is caused by a *DamagedFlushedError.
func IsDamagedFlushed(err error) bool {
	_, ok := errors.AsType[*DamagedFlushedError](err)
	return ok
}

// confirmEnd reports whether the end offset that findEnd read from the headers of the active segment i can be trusted. A
// clean shutdown flushes the whole log, so the batches are checked only if it differs from the recovery point.
func (d *loader) confirmEnd(i int) (bool, error) {
	seg, st := d.segs[i], &d.states[i]
	if point := d.l.o.RecoveryPoint; point <= 0 || point == st.end {
		return true, nil
	}
	batches, next := &batchScanner{file: seg.file, end: st.size}, seg.base
	if n := len(st.offsets.Entries); n > 1 { // from the last entry but one, so that the last batch has a predecessor
		batches.pos, next = int64(st.offsets.Entries[n-2].Position), -1
	}
	for {
		b, err := batches.next()
		if err == io.EOF || errors.Is(err, errTorn) {
			return err == io.EOF, nil
		}
		if err != nil || next >= 0 && b.BaseOffset() != next {
			return false, err
		}
		next = b.NextOffset()
	}
}

// headerDamaged reports whether the base offset or leader epoch of b, which its CRC does not cover, is damaged. batches
// has just read b from segment i; next and lastEpoch are those after the batch before it.
func (d *loader) headerDamaged(i int, b record.Batch, batches *batchScanner, next int64, lastEpoch int32) (bool, error) {
	l := d.l
	_, differs := epochDiffers(d.checkpoint, l.o.LogStart, b)
	differs = differs && next < l.o.RecoveryPoint // the checkpoint is certain to cover only flushed batches
	if !differs && b.BaseOffset() == next {
		return false, nil
	}
	if i+1 < len(d.segs) && next < l.o.RecoveryPoint && b.BaseOffset() >= d.segs[i+1].base {
		return true, nil
	}
	following, err := batches.peek()
	flushed := int64(-1)
	if i+1 == len(d.segs) && l.o.LogStart < l.o.RecoveryPoint {
		flushed = l.o.RecoveryPoint
	}
	return jumps(b, following, next, flushed) || differs && epochStandsAlone(b, following, lastEpoch), err
}

// jumps reports whether the gap between next and b is due to a damaged base offset rather than to compaction. That shows
// if b overlaps the following header, which may be nil, or if no batch ends at flushed. flushed is the recovery point in
// the active segment, where it is the end of a batch, and otherwise -1.
func jumps(b, following record.Batch, next, flushed int64) bool {
	if b.BaseOffset() <= next {
		return false
	}
	if following == nil {
		return next < flushed && b.NextOffset() != flushed
	}
	return next < flushed && flushed < b.NextOffset() ||
		next+int64(b.LastOffsetDelta()) < following.BaseOffset() && following.BaseOffset() < b.NextOffset()
}

// epochStandsAlone reports whether neither neighbour of b has its leader epoch. If the epoch checkpoint disagrees with
// such a batch, the batch is taken to be the damaged one.
func epochStandsAlone(b, following record.Batch, lastEpoch int32) bool {
	e := b.PartitionLeaderEpoch()
	return e != lastEpoch && (following == nil || following.PartitionLeaderEpoch() != e)
}

// protectFlushed is called before recovery truncates segment i at damage in flushed data, at position pos of size bytes
// and at offset. It fails if the log may be the last copy, and otherwise keeps copies of the segments.
func (d *loader) protectFlushed(i int, pos, size, offset int64) error {
	if !d.l.o.LastCopy {
		return d.keepCopies(i)
	}
	end, lastEpoch, err := d.lastIntact(i, pos, offset)
	if err != nil {
		return err
	}
	if end == offset && i+1 == len(d.segs) {
		if short, err := d.endsInside(i, pos, size, offset); err != nil {
			return err
		} else if short {
			return d.keepCopies(i)
		}
	}
	end = max(end, d.l.o.RecoveryPoint)
	if e, ok := d.l.epochs.ForOffset(end - 1); ok {
		lastEpoch = max(lastEpoch, e)
	}
	return &CorruptError{
		Dir: d.l.o.Dir, Segment: logName(d.segs[i].base), Offset: offset, Err: &DamagedFlushedError{end, lastEpoch},
	}
}

// lastIntact returns the end offset and leader epoch of the last intact batch after the invalid one at pos of segment i,
// or offset and -1 if there is none.
func (d *loader) lastIntact(i int, pos, offset int64) (end int64, lastEpoch int32, err error) {
	end, lastEpoch = offset, record.NoLeaderEpoch
	for k, seg := range d.segs[i:] {
		size, err := seg.file.Size()
		if err != nil {
			return 0, 0, err
		}
		batches := &batchScanner{file: seg.file, end: size}
		for invalid := k == 0; ; {
			if invalid {
				if pos, _, err = findIntact(seg.file, pos, size, end, seg.base+math.MaxInt32); err != nil {
					return 0, 0, err
				}
				batches = &batchScanner{file: seg.file, pos: pos, end: size}
			}
			pos = batches.pos
			b, err := batches.next()
			if err == io.EOF {
				break
			}
			if invalid = errors.Is(err, errTorn); err == nil {
				end, lastEpoch = max(end, b.NextOffset()), max(lastEpoch, b.PartitionLeaderEpoch())
			} else if !invalid {
				return 0, 0, err
			}
		}
	}
	return end, lastEpoch, nil
}

// endsInside reports whether segment i ends inside the batch at pos, as a backup of a running node may. Like a log that
// ends at an earlier batch, it holds nothing that could be saved.
func (d *loader) endsInside(i int, pos, size, offset int64) (bool, error) {
	f := d.segs[i].file
	h, err := (&batchScanner{file: f, pos: pos, end: size}).peek()
	if err != nil || h == nil {
		return true, err
	}
	if h.BaseOffset() != offset || h.Magic() != record.Magic || int64(h.Length()) <= size-pos {
		return false, nil
	}
	// The batch is complete if only its length, which the CRC does not cover, is damaged.
	crc := crc32.New(castagnoli)
	_, err = io.Copy(crc, io.NewSectionReader(f, pos+crcStart, size-pos-crcStart))
	return crc.Sum32() != h.CRC(), err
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
