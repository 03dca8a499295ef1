package log

import (
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// progressEvery is the interval between progress messages during Load.
const progressEvery = 5 * time.Second

// LoadProgress is the progress of Dirs.Load.
type LoadProgress struct {
	Logs, LogsDone int64
	// Bytes estimates the bytes to recover (0 after a clean shutdown). BytesDone counts those recovered so far.
	Bytes, BytesDone int64
	Took             time.Duration
}

// Percent returns the progress from 0 to 100: by bytes during recovery, otherwise by log count.
func (p LoadProgress) Percent() float64 {
	done, all := p.LogsDone, p.Logs
	if p.Bytes > 0 {
		done, all = p.BytesDone, p.Bytes
	}
	if all == 0 {
		return 100
	}
	// Bytes is an estimate, which recovery can exceed.
	return min(100*float64(done)/float64(all), 100)
}

// Remaining estimates the time left. It returns false until there is some progress.
func (p LoadProgress) Remaining() (left time.Duration, ok bool) {
	percent := p.Percent()
	if percent <= 0 {
		return 0, false
	}
	return time.Duration(float64(p.Took) * (100 - percent) / percent).Round(time.Second), true
}

func (p LoadProgress) String() string {
	text := fmt.Sprintf("%d of %d logs loaded, %.0f%%", p.LogsDone, p.Logs, p.Percent())
	if p.Bytes > 0 {
		text = fmt.Sprintf("recovering logs: %d of %d MB checked, %d of %d logs loaded, %.0f%%", p.BytesDone>>20,
			p.Bytes>>20, p.LogsDone, p.Logs, p.Percent())
	}
	if left, ok := p.Remaining(); ok && p.LogsDone < p.Logs {
		text += fmt.Sprintf(", about %v left", left)
	}
	return text
}

// loading holds the progress counters of Load.
type loading struct {
	began, logs, logsDone, bytes, bytesDone atomic.Int64
}

func (c *loading) progress(now time.Time) LoadProgress {
	return LoadProgress{
		Logs: c.logs.Load(), LogsDone: c.logsDone.Load(), Bytes: c.bytes.Load(), BytesDone: c.bytesDone.Load(),
		Took: now.Sub(time.Unix(0, c.began.Load())),
	}
}

// expect adds the logs of ld, and the bytes that they need to recover, to the progress totals.
func (d *Dirs) expect(ld *logDir, names []string) {
	c := &d.loading
	c.logs.Add(int64(len(names)))
	if ld.clean {
		// No log is scanned after a clean shutdown.
		return
	}
	for _, name := range names {
		tp, suffix, ok := parseDirName(name)
		if !ok || suffix != "" {
			continue
		}
		ld.mu.Lock()
		point := ld.recoveryPoints[tp]
		ld.mu.Unlock()
		c.bytes.Add(bytesFrom(d.o.FS, filepath.Join(ld.path, name), point))
	}
}

// bytesFrom returns the total size of the segment containing offset point and all later ones.
func bytesFrom(fsys vfs.FS, dir string, point int64) (total int64) {
	names, err := segment.ListFiles(fsys, dir)
	if err != nil {
		return 0 // Open will report the error
	}
	for _, name := range slices.Backward(names) {
		base, ok := segment.FileOffset(name)
		if !ok || name != segment.LogName(base) {
			continue
		}
		if info, err := fsys.Stat(filepath.Join(dir, name)); err == nil {
			total += info.Size()
		}
		if base <= point {
			break
		}
	}
	return total
}

// logProgress logs the loading progress periodically until done is closed.
func (d *Dirs) logProgress(done <-chan struct{}) {
	ticker := time.NewTicker(progressEvery)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case <-ticker.C:
			p := d.loading.progress(d.o.Now())
			left, _ := p.Remaining()
			d.o.Logger.Info("loading logs", "logs", p.Logs, "loaded", p.LogsDone, "bytesToCheck", p.Bytes,
				"bytesChecked", p.BytesDone,
				"percent", fmt.Sprintf("%.0f", p.Percent()), "remaining", left.String())
		}
	}
}

// LoadProgress returns the progress of Load.
func (d *Dirs) LoadProgress() LoadProgress { return d.loading.progress(d.o.Now()) }
