package log

import (
	"errors"
	"fmt"
	"math"
)

// errLastCopy is the cause of the *CorruptError of a log that recovery must not truncate.
var errLastCopy = errors.New("no other replica is known to have the intact records after the damaged batch; restore " +
	"the file from a backup, or give up only that batch with stele log salvage")

// protectFlushed is called before recovery truncates segment i at damage in flushed data, at position pos of size bytes
// and at offset. It fails if that would remove the last copy of an intact record, and otherwise keeps copies.
func (d *loader) protectFlushed(i int, pos, size, offset int64) error {
	if seg := d.segs[i]; d.l.o.LastCopy {
		at, _, err := findIntact(seg.file, pos, size, offset, seg.base+math.MaxInt32)
		if err != nil {
			return err
		}
		if at < size || i+1 < len(d.segs) {
			return &CorruptError{Dir: d.l.o.Dir, Segment: logName(seg.base), Offset: offset, Err: errLastCopy}
		}
	}
	return d.keepCopies(i)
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
