package log

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Rewrite closes the log of tp if it is open, calls change with its directory, and opens it again as the last copy, also
// if change has failed. While change runs, the checkpoints describe the files as on a stopped node. change must not
// modify them. The caller must keep others from creating or deleting the log.
func (d *Dirs) Rewrite(
	tp kafka.TopicPartition, topicID [16]byte, c Config, change func(fsys vfs.FS, dir string) error,
) error {
	path, found := d.DirOf(tp)
	if !found {
		path, found = d.Holds(tp)
	}
	if !found {
		return fmt.Errorf("no online log directory has %s", tp)
	}
	ld, _ := d.dir(path)
	dir := filepath.Join(ld.path, tp.String())
	changeErr := d.closeForRewrite(ld, tp)
	if changeErr == nil {
		changeErr = d.ensureSegments(d.options(ld, tp, dir, topicID, c))
	}
	if changeErr == nil {
		changeErr = change(d.o.FS, dir)
	}
	if failure := ld.failure(); failure != nil {
		return ld.failedTo("rewrite "+tp.String(), failure)
	}
	o := d.options(ld, tp, dir, topicID, c)
	o.LastCopy = true
	o.Clean = false // the node's last shutdown says nothing about these files any more
	l, _, err := d.open(ld, o)
	if err != nil {
		return errors.Join(changeErr, d.reportOpen(ld, err))
	}
	if _, added := d.add(ld, l); added {
		ld.count.Add(1)
	}
	return changeErr
}

// closeForRewrite turns the open log of tp, if there is one, into an unopened one, even if it returns an error.
func (d *Dirs) closeForRewrite(ld *logDir, tp kafka.TopicPartition) error {
	l, isOpen := d.Log(tp.Topic, tp.Partition)
	if !isOpen {
		return nil
	}
	ld.markUnopened(tp)
	replaceErr := l.replaceRemoved()
	closeErr := l.Close()
	// A compaction or a repair ends when it notices the closed log. Until then it may write files.
	l.compaction.rewriting.Lock()
	defer l.compaction.rewriting.Unlock()
	saveErr := d.savePositions(ld)
	d.unregister(l)
	ld.count.Add(-1)
	return errors.Join(replaceErr, closeErr, saveErr)
}

// ensureSegments gives a log that has lost all its segments empty ones for its flushed offsets. A salvage would otherwise
// raise the log start offset. Consumers below it would apply auto.offset.reset, and could skip new records.
func (d *Dirs) ensureSegments(o Options) error {
	names, err := segment.ListFiles(d.o.FS, o.Dir)
	startsInRemoteTier := slices.Contains(names, extension.FileRemoteMarker)
	if err != nil || hasSegment(names) || startsInRemoteTier {
		return err
	}
	// The offsets within a segment are 32-bit differences from its base offset.
	for base := max(o.LogStart, 0); base < o.RecoveryPoint; base += math.MaxInt32 {
		if err := vfs.WriteFileAtomic(d.o.FS, filepath.Join(o.Dir, segment.LogName(base)), nil); err != nil {
			return err
		}
	}
	return nil
}
