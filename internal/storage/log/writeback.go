package log

import (
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Left alone, the kernel collects 30 seconds of appends and then hands them to the disk at once, and so does the sync of a
// rolled segment. Any other sync waits behind them: on a volume of 4 MB/s, 60 MB hold it up for 15 seconds. So each log
// directory writes its new bytes back continuously, one small piece at a time. That makes nothing durable.

const (
	// writeBackUnit is the least that is worth a request to the disk. Cloud volumes count up to this size as one operation.
	writeBackUnit = 256 << 10
	// writeBackPiece is the most that another sync has to wait for.
	writeBackPiece = 4 * writeBackUnit
	// lateFlushesPerPass spreads the flushes that the journal has postponed, of which a failover can leave thousands.
	lateFlushesPerPass = 20
)

// startWriteBack starts one pass over the logs of ld in the background, unless the previous pass is still running.
func (d *Dirs) startWriteBack(ld *logDir) {
	var due []*Log
	for _, l := range d.everyLog() {
		if l.durable.writeBackDue.Load() && l.logDir == ld.path {
			due = append(due, l)
		}
	}
	if len(due) == 0 || !ld.writingBack.CompareAndSwap(false, true) {
		return
	}
	d.enqueue(func() {
		defer ld.writingBack.Store(false)
		flushes := 0
		for _, l := range due {
			l.durable.writeBackDue.Store(false)
			l.writeBack()
			switch {
			case !l.isJournalAhead():
			case flushes == lateFlushesPerPass:
				l.durable.writeBackDue.Store(true)
			default:
				flushes++
				_ = l.Flush() // an error takes the directory offline
			}
		}
	})
}

// noteUnwritten requests a write-back if the active segment has enough new bytes. The caller holds mu.
func (l *Log) noteUnwritten() {
	if l.active.size-l.list.last().writtenBack.Load() >= writeBackUnit {
		l.durable.writeBackDue.Store(true)
	}
}

// writeBack writes the new bytes of the segments from the recovery point on to the disk. An error takes the directory offline.
func (l *Log) writeBack() {
	v := l.View()
	defer v.Release()
	if v.closed {
		return
	}
	for i := v.list.find(l.RecoveryPoint()); i < len(v.list.segs); i++ {
		seg := v.list.segs[i]
		path := filepath.Join(v.dir, segment.LogName(seg.base))
		if err := seg.writeBack(l.o.FS, path, v.state(i).size); err != nil {
			// The kernel reports a failed write only once, so the journal must not trust a later sync of this segment.
			l.o.journal.freeze(&StorageError{Dir: l.logDir, Op: "write back", Err: err, Offline: true})
			l.mu.Lock()
			defer l.mu.Unlock()
			_ = l.offline("write back", err) // reported by the log directory
			return
		}
	}
}

// writeBack writes the whole units below size to the disk, unless that was done before. path is the segment's file.
func (s *logSegment) writeBack(fsys vfs.FS, path string, size int64) error {
	end := size - size%writeBackUnit
	for from := s.writtenBack.Load(); from < end; from = s.writtenBack.Load() {
		// With the segment's own descriptor, this would take an I/O error away from a concurrent sync, which would succeed.
		file, err := fsys.OpenFile(path, os.O_RDONLY, 0)
		if err != nil {
			return nil // the segment was deleted or moved meanwhile, and nothing depends on a write-back
		}
		to := min(from+writeBackPiece, end)
		err = writeRange(file, from, to)
		file.Close()
		if err != nil {
			return err
		}
		s.writtenBack.CompareAndSwap(from, to)
	}
	return nil
}
