package log

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/log/diskspace"
)

// SetDiskLimits changes the limits of all directories; they are in force within a second.
func (d *Dirs) SetDiskLimits(limits diskspace.Limits) {
	for _, ld := range d.dirs {
		ld.room.SetLimits(limits)
	}
}

// DiskSpace describes the online directories whose volume tells how much of it is free, in the order of their paths.
func (d *Dirs) DiskSpace() []diskspace.Status {
	var out []diskspace.Status
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		if r, ok := ld.room.Describe(); ok {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b diskspace.Status) int { return cmp.Compare(a.Path, b.Path) })
	return out
}

// Full returns the online directories that were down to the reserve at the last WatchRoom. It does no IO.
func (d *Dirs) Full() (paths []string) {
	for _, ld := range d.dirs {
		if ld.full.Load() && ld.failure() == nil {
			paths = append(paths, ld.path)
		}
	}
	return paths
}

// fillingLine is the least time between two lines about a directory that stays at a level.
const fillingLine = time.Hour

// CheckDiskSpace looks at the volumes, tells of those that have reached another level or stay at a high one, and says whether
// retention should run now to make room. It is called about once a second, by one goroutine.
func (d *Dirs) CheckDiskSpace(now time.Time) (short bool) {
	d.markSizes(now, false)
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		level := ld.room.Refresh(now)
		ld.pressed.Store(level >= diskspace.SoftLimit)
		ld.full.Store(level == diskspace.Reserve)
		short = short || level >= diskspace.SoftLimit
		// A level that a write has found first is told of here, too.
		if changed := level != ld.toldLevel; changed || level != diskspace.Plenty && now.Sub(ld.toldAt) >= fillingLine {
			d.tellRoom(ld, ld.toldLevel, level)
			ld.toldLevel, ld.toldAt = level, now
		}
	}
	return short
}

// tellRoom writes the line of a directory's room.
func (d *Dirs) tellRoom(ld *logDir, before, level diskspace.Level) {
	r, ok := ld.room.Describe()
	if !ok {
		return
	}
	space := &ledger.DiskSpace{
		Level: level.String(), Before: before.String(), UsableBytes: r.Usable, TotalBytes: r.Total,
		SoftLimitBytes: r.Limits.Soft, ReserveBytes: r.Limits.Reserve,
		BytesPerSecond: int64(r.BytesPerSecond), FullIn: r.TimeLeft.Round(time.Second),
	}
	for _, g := range d.Growing(ld.path, 3) {
		space.Growing = append(space.Growing, g.Topic)
	}
	reasons := map[diskspace.Level]ledger.Reason{
		diskspace.Plenty: ledger.DiskRecovered, diskspace.Filling: ledger.DiskFilling,
		diskspace.SoftLimit: ledger.DiskNearlyFull, diskspace.Reserve: ledger.DiskFull,
	}
	ledger.Record(d.o.Logger, ledger.Entry{
		Reason: reasons[level], Info: ledger.DiskInfo{Dir: r.Path, Space: space},
		Cause: fmt.Sprintf("%d of %d MiB are free on its volume, and log.dir.reserve.bytes keeps %d MiB",
			r.Usable>>20, r.Total>>20, r.Limits.Reserve>>20),
	})
}

// growthStretch is how far back the growth of topics is measured, at most twice as far.
const growthStretch = 5 * time.Minute

// TopicGrowth is how fast a topic's logs in one directory grow.
type TopicGrowth struct {
	Topic          string
	BytesPerSecond float64
}

// markSizes notes every log's size now and then, for Growing; at first anew.
func (d *Dirs) markSizes(now time.Time, first bool) {
	d.growth.Lock()
	defer d.growth.Unlock()
	if first {
		d.growth.marked = time.Time{}
	}
	if !d.growth.marked.IsZero() && now.Sub(d.growth.marked) < growthStretch {
		return
	}
	d.growth.markedBefore, d.growth.marked = d.growth.marked, now
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, l := range d.logs {
		l.sizeBefore, l.sizeMarked = l.sizeMarked, l.cur.Load().Size
	}
}

// Growing lists the topics that grow fastest in the directory at path, at most so many.
func (d *Dirs) Growing(path string, most int) []TopicGrowth {
	d.growth.Lock()
	defer d.growth.Unlock()
	since, before := d.growth.markedBefore, true
	if since.IsZero() {
		since, before = d.growth.marked, false
	}
	if since.IsZero() {
		return nil
	}
	seconds := max(1, d.o.Now().Sub(since).Seconds())
	path = filepath.Clean(path)
	grown := map[string]int64{}
	d.mu.Lock()
	for _, l := range d.logs {
		if l.logDir != path {
			continue
		}
		mark := l.sizeMarked
		if before {
			mark = l.sizeBefore
		}
		if more := l.cur.Load().Size - mark; more != 0 {
			grown[l.o.Topic] += more
		}
	}
	d.mu.Unlock()
	var out []TopicGrowth
	for topic, bytes := range grown {
		if bytes > 0 {
			out = append(out, TopicGrowth{topic, float64(bytes) / seconds})
		}
	}
	slices.SortFunc(out, func(a, b TopicGrowth) int {
		return cmp.Or(cmp.Compare(b.BytesPerSecond, a.BytesPerSecond), cmp.Compare(a.Topic, b.Topic))
	})
	return out[:min(len(out), most)]
}

// ReleaseBallast gives up a slice of the ballast of the log directory at path, and says whether there was any. It is put
// back when there is room.
func (d *Dirs) ReleaseBallast(path string) bool {
	ld, ok := d.dir(path)
	if !ok {
		return false
	}
	return ld.room.Release()
}

// releaseAtStart makes room for a start on a full disk.
func (d *Dirs) releaseAtStart(ld *logDir) {
	if _, usable, err := d.o.FS.Usage(ld.path); err == nil && usable < diskspace.BallastSlice && diskspace.ReleaseBallast(d.o.FS, ld.path) {
		d.o.Logger.Warn("the disk is full: part of the reserve file is given up for the start", "dir", ld.path, "usableBytes", usable)
	}
}
