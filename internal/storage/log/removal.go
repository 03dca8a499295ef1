package log

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
)

// removalName names the file that holds a log's Removal.
const removalName = "compaction-removal"

const removalFormat = "version: 0\nend: %d\nid: %d\n"

// Removal describes the tombstones and transaction markers that compaction has removed from a log, or from the log that
// it was copied from. The zero value means none.
//
// A replica that ends below End may hold a value without its tombstone or a transaction without its marker. It may
// continue from this log only if it has the same Removal, which shows that all its records were copied afterwards.
type Removal struct {
	// End is an offset above every removed tombstone and marker.
	End int64
	// ID is random, and changes with each removal, even one that leaves End unchanged.
	ID int64
}

func newRemoval(end int64) Removal {
	if end <= 0 {
		return Removal{}
	}
	return Removal{End: end, ID: rand.Int64()}
}

// readRemoval loads the log's Removal. Without a valid file it assumes the worst, at the cost of rebuilding replicas
// needlessly: Kafka does not write the file, and may have removed anything below its cleaner checkpoint.
func (l *Log) readRemoval() error {
	l.removal, l.removalSaved = newRemoval(l.o.CleanedTo), false
	if !slices.Contains(l.names, removalName) {
		return nil
	}
	data, err := vfs.ReadFile(l.o.FS, l.path(removalName))
	if err != nil {
		return err
	}
	var r Removal
	if _, err := fmt.Sscanf(string(data), removalFormat, &r.End, &r.ID); err != nil || r.End < 0 {
		l.removal = newRemoval(max(l.o.CleanedTo, l.o.HighWatermark))
		l.event(Event{Kind: EventRebuilt, To: l.removal.End, Cause: removalName + ": corrupt"})
		return nil
	}
	l.removal, l.removalSaved = r, true
	return nil
}

// saveRemoval durably replaces the log's Removal. The caller holds mu, and must then publish.
func (l *Log) saveRemoval(r Removal) error {
	if l.removalSaved && r == l.removal {
		return nil
	}
	data := fmt.Appendf(nil, removalFormat, r.End, r.ID)
	if err := vfs.WriteFileAtomic(l.o.FS, l.path(removalName), data); err != nil {
		l.removalSaved = false // the file may hold either value
		return l.diskError("write "+removalName, err)
	}
	l.removal, l.removalSaved = r, true
	return nil
}

// endCopy lowers the Removal of a log that was truncated or incompletely copied, before it gets records from another
// source. It then no longer matches the log that it was copied from. The caller holds mu.
func (l *Log) endCopy() error {
	if l.removal.End <= l.leo {
		return nil
	}
	if err := l.saveRemoval(newRemoval(l.leo)); err != nil {
		return err
	}
	l.publish()
	return nil
}

// Missed reports whether this log may lack tombstones or markers that a source log with the given Removal no longer
// has. It must then be restarted with RestartCopy before it appends the source's records.
func (v *View) Missed(source Removal) bool { return v.EndOffset < source.End && v.Removal != source }

// RestartCopy empties the log so that it can copy a source log from offset start, the source's log start offset.
func (l *Log) RestartCopy(source Removal, start int64, reason string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if l.leo != start || l.logStart != start || len(l.producers.ByID) > 0 {
		if err := l.startAt(start, reason, Delete); err != nil {
			return err
		}
	}
	// The old records are durably gone by now, so a crash cannot leave them with the source's Removal.
	if err := l.saveRemoval(source); err != nil {
		return err
	}
	l.publish()
	return nil
}

// ContinueCopy prepares the log for records from a source log for which View.Missed is false.
func (l *Log) ContinueCopy(source Removal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil || l.removal == source {
		return err
	}
	return l.endCopy()
}

// SetSlowestFollower sets a function that returns the lowest log end offset of the replicas that are fetching from this
// log. Compaction keeps the tombstones and markers that they still need, so that they are not restarted. The function
// is called with none of this package's locks held.
func (l *Log) SetSlowestFollower(end func() int64) { l.slowestFollower.Store(&end) }

// removableBelow returns the offset below which compaction may remove expired tombstones and markers. It is 0 while
// this log or a follower is being copied, because any removal would restart the copy.
func (l *Log) removableBelow() int64 {
	below := int64(math.MaxInt64)
	if end := l.slowestFollower.Load(); end != nil {
		below = (*end)()
	}
	v := l.View()
	defer v.Release()
	if min(below, v.EndOffset) < v.Removal.End {
		return 0
	}
	return below
}
