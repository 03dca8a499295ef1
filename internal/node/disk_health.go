package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/diskwatch"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

var metricDiskStall = catalog.Gauge("stele_disk_stall_level",
	"State of the disk of a log or metadata directory: 0 healthy, 1 very slow, 2 stalled.", "")

// newWatchdog returns the watchdog of the node's directories.
func (n *shared) newWatchdog() *diskwatch.Watchdog {
	if !n.config.HasRole("broker") {
		return diskwatch.New(n.fs, n.data.MetadataDir)
	}
	// The metadata directory comes last, because it may contain the log directories.
	return diskwatch.New(n.fs, slices.Concat(n.config.LogDirs(), []string{n.data.MetadataDir})...)
}

func (n *shared) watchdogTick() time.Duration {
	return n.config.Duration(config.LogDirStallTimeoutMs) / diskwatch.TicksPerTimeout
}

// watchDisks runs the watchdog until the node stops. All parts must have started.
func (n *Node) watchDisks() {
	n.runUntilStop(func(ctx context.Context) {
		defer n.watchdog.Close()
		for range chans.Ticks(ctx, n.watchdogTick()) { // drops the ticks that a paused process misses
			changed := n.watchdog.Tick()
			// This runs in every tick, because a sick directory may also go offline.
			if n.broker.lifecycle != nil {
				n.broker.setDiskStalled(n.hasSickLogDirectory())
			}
			if len(changed) > 0 {
				n.reportDiskHealth(changed)
			}
		}
	})
}

// sickDirectories returns the directories whose disk has stalled or is very slow.
func (n *shared) sickDirectories() (sick []extension.SickDirectory) {
	for _, s := range n.watchdog.Statuses() {
		// An offline directory has no replicas left to hold up, and must not keep those of the others from leading.
		if s.Health == diskwatch.Healthy || slices.Contains(n.dirs.Offline(), s.Path) {
			continue
		}
		isLogDir := slices.ContainsFunc(n.config.LogDirs(), func(dir string) bool { return filepath.Clean(dir) == s.Path })
		sick = append(sick, extension.SickDirectory{
			Path: s.Path, Stalled: s.Health == diskwatch.Stalled, MetadataOnly: !isLogDir,
			ForMs: s.SickTicks * n.watchdogTick().Milliseconds(),
		})
	}
	return sick
}

func (n *shared) hasSickLogDirectory() bool {
	return slices.ContainsFunc(n.sickDirectories(), func(d extension.SickDirectory) bool { return !d.MetadataOnly })
}

// reportDiskHealth tells the operator of changes. The log comes last, because it may be on the stalled disk too.
func (n *shared) reportDiskHealth(changed []diskwatch.Status) {
	var problems []string
	for _, dir := range n.sickDirectories() {
		problems = append(problems, dir.Problem())
	}
	if len(problems) == 0 {
		n.readiness.Met(readyDisk)
	} else {
		n.readiness.NotMet(readyDisk, strings.Join(problems, "; ")+"; check that volume and the kernel's log")
	}
	for _, s := range changed {
		entry := events.Entry{Reason: events.DiskResponsive, Info: events.DiskInfo{Dir: s.Path}}
		switch s.Health {
		case diskwatch.Stalled:
			entry.Reason = events.DiskStalled
			entry.Cause = fmt.Sprintf("a file operation has not finished within log.dir.stall.timeout.ms (%s)",
				n.config.Duration(config.LogDirStallTimeoutMs))
		case diskwatch.Slow:
			entry.Reason = events.DiskVerySlow
			entry.Cause = "small writes and syncs keep taking almost half of log.dir.stall.timeout.ms, or longer"
		}
		n.ledger.Record(n.logger, entry)
	}
}

func (n *shared) collectDiskHealth(s metrics.Sink) {
	for _, status := range n.watchdog.Statuses() {
		s.Value(metricDiskStall, float64(status.Health), "dir", status.Path)
	}
}

// setDiskStalled tells the components, and through them the controller, whether a log directory is sick.
func (b *brokerPart) setDiskStalled(stalled bool) {
	b.replicas.SetDiskStalled(stalled)
	b.lifecycle.SetDiskStalled(stalled)
}
