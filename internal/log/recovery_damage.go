package log

import (
	"errors"
	"fmt"
	"math"
)

// ErrDamagedFlushed is the cause of the *CorruptError of a log that Options.LastCopy keeps from being truncated.
var ErrDamagedFlushed = errors.New("a flushed batch is damaged, and this may be the last copy of the records after it; " +
	"the replica stays offline until another one leads; if none can, restore the file from a backup, or give up only " +
	"that batch with stele log salvage")

// protectFlushed is called before recovery truncates segment i at damage in flushed data, at position pos of size bytes
// and at offset. It fails if the log may be the last copy, and otherwise keeps copies of the segments.
func (d *loader) protectFlushed(i int, pos, size, offset int64) error {
	if d.l.o.LastCopy {
		if short, err := d.endsEarly(i, pos, size, offset); err != nil {
			return err
		} else if !short {
			return &CorruptError{Dir: d.l.o.Dir, Segment: logName(d.segs[i].base), Offset: offset, Err: ErrDamagedFlushed}
		}
	}
	return d.keepCopies(i)
}

// endsEarly reports whether the log ends inside the batch at pos, as a backup of a running node may. Like a log that
// ends at an earlier batch, it holds nothing that could be saved.
func (d *loader) endsEarly(i int, pos, size, offset int64) (bool, error) {
	seg := d.segs[i]
	header, err := (&batchScanner{file: seg.file, pos: pos, end: size}).peek()
	if err != nil || i+1 < len(d.segs) || header != nil && int64(header.Length()) <= size-pos {
		return false, err
	}
	at, _, err := findIntact(seg.file, pos, size, offset, seg.base+math.MaxInt32) // the length may be damaged
	return at == size, err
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
