package log

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// Compaction writes a new segment before it deletes the old ones. This file keeps it from filling the disk meanwhile,
// which would stop the producers of every topic there (P18).

// noRoomError ends a pass whose next segment, which starts at offset, does not fit on the disk. The sizes are bytes.
type noRoomError struct{ offset, needed, room int64 }

func (e *noRoomError) Error() string {
	return fmt.Sprintf("the compacted segment needs %s of disk space, and only %s can be spared",
		humanize.Bytes(e.needed), humanize.Bytes(e.room))
}

// cleanIfRoom compacts a group of segments, or returns *noRoomError.
func (c *cleaning) cleanIfRoom(offsets groupOffsets) error {
	group, err := c.locate(offsets)
	if err != nil {
		return err
	}
	room := &roomCheck{space: c.l.o.space, offset: offsets.from}
	for i := group.from; i < group.to; i++ {
		room.needed += c.view.state(i).size
	}
	if room.check() == nil {
		// Even a segment from which nothing is removed fits, so there is no need to read the group twice.
		return c.cleanGroup(group, room)
	}
	c.freeReplaced()
	if group, err = c.locate(offsets); err != nil {
		return err
	}
	room.needed, err = c.measure(group)
	if err != nil {
		return err
	}
	if err := room.check(); err != nil {
		return err
	}
	return c.cleanGroup(group, room)
}

// locate finds a group in the present view. It fails if the log was closed or truncated, or if retention has deleted a
// part of the group.
func (c *cleaning) locate(offsets groupOffsets) (segmentRange, error) {
	if c.view.closed || c.view.truncations != c.truncations {
		return segmentRange{}, errCleanAborted
	}
	list := c.view.list
	group := segmentRange{list.find(offsets.from), list.find(offsets.to)}
	if list.segs[group.from].base != offsets.from {
		return segmentRange{}, errCleanAborted
	}
	return group, nil
}

// freeReplaced frees the segments that earlier groups have replaced. The view and file.delete.delay.ms would keep them
// beyond the end of the pass, which would then need room for a copy of the whole log.
func (c *cleaning) freeReplaced() {
	c.view.Release()
	c.view = c.l.View()
	c.l.DeleteDue(c.o.now.Add(farAhead))
}

// measure returns the size that a group will have after compaction, without writing anything.
func (c *cleaning) measure(group segmentRange) (bytes int64, err error) {
	trial := c.filter
	trial.txns = c.filter.txns.clone()
	trial.segmentEnd = c.view.list.segs[group.to].base
	trial.removable = c.l.removableBelow()
	for i := group.from; i < group.to && err == nil; i++ {
		err = c.scan(i, 0, func(b record.Batch) error {
			kept, _, _, err := trial.apply(b)
			bytes += int64(len(kept))
			return err
		})
	}
	return bytes, err
}

// roomCheck watches the free space while a group is written, because producers and other cleaner threads use it too.
type roomCheck struct {
	space  *diskspace.Monitor
	offset int64
	// needed is the expected size of the new segment. checked is how much of it was written at the latest check.
	needed, written, checked int64
}

// check returns *noRoomError unless the rest of the segment fits.
func (r *roomCheck) check() error {
	r.checked = r.written
	if room := saturate.Add(r.written, r.space.RoomToCompact()); room < r.needed {
		return &noRoomError{offset: r.offset, needed: r.needed, room: room}
	}
	return nil
}

// take accounts for a batch that is about to be written.
func (r *roomCheck) take(bytes int) error {
	if r.written-r.checked >= cleanedBufSize {
		if err := r.check(); err != nil {
			return err
		}
	}
	r.written += int64(bytes)
	return nil
}

// measureAgainAfter is when a log that lacks room is tried again although no space was freed. Newer records may have
// superseded so many that the segment fits.
const measureAgainAfter = 5 * time.Minute

// awaitRoom sets a log aside until its disk has room. It would otherwise stay the dirtiest one, and keep the cleaner from
// smaller logs whose compaction could make that room.
func (c *Cleaner) awaitRoom(l *Log, shortage *noRoomError) {
	c.mu.Lock()
	_, isKnown := c.uncleanable[l]
	c.uncleanable[l] = Uncleanable{
		Dir: l.logDir, Offset: shortage.offset, Cause: shortage.Error(), NeededBytes: shortage.needed,
	}
	c.measured[l] = c.now()
	c.mu.Unlock()
	if isKnown {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.event(Event{Kind: EventUncleanable, From: shortage.offset, To: l.leo, Cause: shortage.Error()})
}

// stopAwaitingRoom undoes awaitRoom. The caller holds mu.
func (c *Cleaner) stopAwaitingRoom(l *Log) {
	if c.uncleanable[l].NeededBytes > 0 {
		delete(c.uncleanable, l)
	}
	delete(c.measured, l)
}

// isStopped reports whether another pass over l would fail like the last one. The caller holds mu.
func (c *Cleaner) isStopped(l *Log, now time.Time) bool {
	why, failed := c.uncleanable[l]
	if why.NeededBytes == 0 {
		return failed
	}
	return now.Sub(c.measured[l]) < measureAgainAfter && l.o.space.RoomToCompact() < why.NeededBytes
}
