package log

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// SetDiskLimits changes the free-space limits of all directories. They take effect within a second.
func (d *Dirs) SetDiskLimits(limits diskspace.Limits) {
	for _, ld := range d.dirs {
		ld.space.SetLimits(limits)
	}
}

// DiskSpace returns the status of each online directory whose free space is known, sorted by path.
func (d *Dirs) DiskSpace() []diskspace.Status {
	var out []diskspace.Status
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		if r, ok := ld.space.Describe(); ok {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b diskspace.Status) int { return cmp.Compare(a.Path, b.Path) })
	return out
}

// Full returns the online directories that were at the reserve at the last CheckDiskSpace. It does no I/O.
func (d *Dirs) Full() (paths []string) {
	for _, ld := range d.dirs {
		if ld.full.Load() && ld.failure() == nil {
			paths = append(paths, ld.path)
		}
	}
	return paths
}

// diskWarningInterval is the minimum time between repeated warnings for the same disk space level.
const diskWarningInterval = time.Hour

// CheckDiskSpace samples free space, emits disk events, and reports whether retention should run early. Call it about
// once a second, from one goroutine.
func (d *Dirs) CheckDiskSpace(now time.Time) (short bool) {
	d.sampleSizes(now)
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		level := ld.space.Refresh(now)
		ld.lowSpace.Store(level >= diskspace.SoftLimit)
		ld.full.Store(level == diskspace.Reserve)
		short = short || level >= diskspace.SoftLimit
		// Compare with the last reported level, since an append may have changed the level between samples.
		changed := level != ld.reportedLevel
		reminderDue := level != diskspace.Plenty && now.Sub(ld.reportedAt) >= diskWarningInterval
		if changed || reminderDue {
			d.reportDiskSpace(ld, ld.reportedLevel, level)
			ld.reportedLevel = level
			ld.reportedAt = now
		}
	}
	return short
}

// reportDiskSpace emits a disk space event for ld.
func (d *Dirs) reportDiskSpace(ld *logDir, before, level diskspace.Level) {
	r, ok := ld.space.Describe()
	if !ok {
		return
	}
	space := &events.DiskSpace{
		Level: level.String(), Before: before.String(), UsableBytes: r.Usable, TotalBytes: r.Total,
		SoftLimitBytes: r.Limits.Soft, ReserveBytes: r.Limits.Reserve,
		BytesPerSecond: int64(r.BytesPerSecond), FullIn: r.TimeLeft.Round(time.Second),
	}
	growing, other := AttributeGrowth(d.Growing(ld.path), r.BytesPerSecond)
	space.OtherBytesPerSecond = int64(other)
	for _, g := range growing {
		space.Growing = append(space.Growing, g.Topic)
	}
	reasons := map[diskspace.Level]events.Reason{
		diskspace.Plenty: events.DiskRecovered, diskspace.Filling: events.DiskFilling,
		diskspace.SoftLimit: events.DiskNearlyFull, diskspace.Reserve: events.DiskFull,
	}
	cause := fmt.Sprintf("%d of %d MiB are free on its volume, and log.dir.reserve.bytes keeps %d MiB",
		r.Usable>>20, r.Total>>20, r.Limits.Reserve>>20)
	if mib := d.Reclaimable(ld.path) >> 20; mib > 0 {
		cause += fmt.Sprintf("; discarded records take %d MiB, and are deleted at the soft limit", mib)
	}
	d.o.Ledger.Record(d.o.Logger, events.Entry{
		Reason: reasons[level], Info: events.DiskInfo{Dir: r.Path, Space: space}, Cause: cause,
	})
}

// growthWindow is the interval between log size samples. Growth is measured over one to two windows.
const growthWindow = 5 * time.Minute

// TopicGrowth is the growth rate of a topic in one directory.
type TopicGrowth struct {
	Topic          string
	BytesPerSecond float64
}

// restartGrowth takes the first sample for Growing. An earlier one would count the loaded logs as growth.
func (d *Dirs) restartGrowth(now time.Time) {
	d.growth.Lock()
	defer d.growth.Unlock()
	d.growth.marked = time.Time{}
	d.markSizes(now)
}

// sampleSizes samples the log sizes for Growing, once per growthWindow.
func (d *Dirs) sampleSizes(now time.Time) {
	d.growth.Lock()
	defer d.growth.Unlock()
	if d.growth.marked.IsZero() || now.Sub(d.growth.marked) >= growthWindow {
		d.markSizes(now)
	}
}

// markSizes takes a sample and keeps the one before it. The caller holds the lock of d.growth.
func (d *Dirs) markSizes(now time.Time) {
	d.growth.markedBefore = d.growth.marked
	d.growth.marked = now
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, l := range d.logs {
		l.sizeSamples.previous = l.sizeSamples.latest
		l.sizeSamples.latest = l.cur.Load().Size
	}
}

// growingShown is the number of topics that AttributeGrowth returns at most.
const growingShown = 5

// AttributeGrowth explains a volume's fill rate by the result of Growing. If the topics cause less than half of it,
// other is the remainder, and topics that cause less than a tenth are omitted. Rates are in bytes per second.
func AttributeGrowth(growing []TopicGrowth, fillRate float64) (topics []TopicGrowth, other float64) {
	other = fillRate
	for _, g := range growing {
		other -= g.BytesPerSecond
	}
	topics = growing[:min(len(growing), growingShown)]
	if fillRate <= 0 || other < fillRate/2 {
		return topics, 0
	}
	return slices.DeleteFunc(topics, func(g TopicGrowth) bool { return g.BytesPerSecond < fillRate/10 }), other
}

// Growing returns the topics that have grown in the directory at path, fastest first.
func (d *Dirs) Growing(path string) []TopicGrowth {
	d.growth.Lock()
	defer d.growth.Unlock()
	// The latest sample may be only seconds old, so the one before it gives a steadier rate.
	hasTwoSamples := !d.growth.markedBefore.IsZero()
	since := d.growth.marked
	if hasTwoSamples {
		since = d.growth.markedBefore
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
		mark := l.sizeSamples.latest
		if hasTwoSamples {
			mark = l.sizeSamples.previous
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
	return out
}

// ReleaseBallast frees one slice of the directory's reserve file and reports whether there was one. The file is
// restored when space is available.
func (d *Dirs) ReleaseBallast(path string) bool {
	ld, ok := d.dir(path)
	if !ok {
		return false
	}
	return ld.space.Release()
}

// renameUsingReserve is Rename for the steps that free a full disk: retention and the deletion of a replica. A longer name may
// need another directory block, and ext4 then fails with ENOSPC. That would take the log directory offline with nothing freed,
// so the block comes from the reserve file, if there is one. space may be nil.
func renameUsingReserve(fsys vfs.FS, space *diskspace.Monitor, from, to string) error {
	err := fsys.Rename(from, to)
	for IsFull(err) && space != nil && space.Release() {
		// ext4 does not reuse freed blocks before its journal is committed.
		if err := fsys.SyncDir(filepath.Dir(to)); err != nil {
			return err
		}
		err = fsys.Rename(from, to)
	}
	return err
}

// releaseAtStart shrinks the reserve file so that the broker can start on a full disk.
func (d *Dirs) releaseAtStart(ld *logDir) {
	_, usable, err := d.o.FS.Usage(ld.path)
	full := err == nil && usable < diskspace.BallastSlice
	if full && diskspace.ReleaseBallast(d.o.FS, ld.path) {
		d.o.Logger.Warn("disk full; released part of the reserve file to allow startup", "dir", ld.path,
			"usableBytes", usable)
	}
}
