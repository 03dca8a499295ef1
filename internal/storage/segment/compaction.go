package segment

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/history"
)

// Compaction is the content of the file extension.FileRemoval, which a log has once it may have been compacted.
type Compaction struct {
	// RemovalEnd and RemovalID are the fields of log.Removal.
	RemovalEnd, RemovalID int64
	// ReliedTo is described at log.View.ReliedTo.
	ReliedTo int64
	// ContiguousFrom is the offset from which every segment ends where the next begins. Stele's cleaner keeps the header
	// of each segment's last batch, so this is 0 unless Apache Kafka has written the log, or a repair has copied the
	// batches of a replica with other segments.
	ContiguousFrom int64
}

const compactionFormat = "version: 0\nend: %d\nid: %d\nrelied-to: %d\ncontiguous-from: %d\n"

// ErrCompactionFile means that the file of a Compaction is malformed.
var ErrCompactionFile = errors.New(extension.FileRemoval + ": corrupt")

// ReadCompaction reads the file of the partition directory dir. It returns ErrCompactionFile or an error of fsys.
func ReadCompaction(fsys vfs.FS, dir string) (Compaction, error) {
	data, err := vfs.ReadFile(fsys, filepath.Join(dir, extension.FileRemoval))
	if err != nil {
		return Compaction{}, err
	}
	var c Compaction
	_, err = fmt.Fscanf(bytes.NewReader(data), compactionFormat, &c.RemovalEnd, &c.RemovalID, &c.ReliedTo, &c.ContiguousFrom)
	if err != nil || c.RemovalEnd < 0 {
		return Compaction{}, ErrCompactionFile
	}
	return c, nil
}

// Write durably replaces the file of the partition directory dir.
func (c Compaction) Write(fsys vfs.FS, dir string) error {
	data := fmt.Appendf(nil, compactionFormat, c.RemovalEnd, c.RemovalID, c.ReliedTo, c.ContiguousFrom)
	return vfs.WriteFileAtomic(fsys, filepath.Join(dir, extension.FileRemoval), data)
}

// ClosedLog is what is known about a log before its segments are read. Unknown offsets are -1.
type ClosedLog struct {
	LogStart, CleanedTo int64 // from the checkpoints
	Clean               bool  // the broker was stopped cleanly
	Compacts            bool  // cleanup.policy is known to include compact
	TakenOver           bool  // it is known that Stele has never opened the log
}

// MayBeCompacted reports whether compaction may have removed records from the log. names are the files of its directory.
func (l ClosedLog) MayBeCompacted(names []string) bool {
	hasFile := slices.Contains(names, extension.FileRemoval)
	return history.Compaction{Enabled: l.Compacts, HasFile: hasFile, To: l.CleanedTo}.MayHaveGaps(0)
}

// KnownGaps tells the gaps between a log's segments that compaction has left from those of lost segments.
type KnownGaps struct {
	// ContiguousFrom is the offset from which every gap is a loss. It is math.MaxInt64 if compaction by Apache Kafka could
	// explain any gap.
	ContiguousFrom int64
	// inventory has the segments below that offset. It is empty if Kafka may have changed them since.
	inventory Inventory
}

// KnownGaps reads what the files of the log in dir say about its gaps. names are the files of dir.
func (l ClosedLog) KnownGaps(fsys vfs.FS, dir string, names []string) KnownGaps {
	if !l.MayBeCompacted(names) {
		return KnownGaps{}
	}
	stored, err := ReadCompaction(fsys, dir)
	// Kafka ignores the file, which is therefore out of date after a migration to Kafka and back. Unlike Kafka, Stele
	// checkpoints every log start offset when it stops.
	closedByKafka := l.Clean && l.LogStart < 0
	isUnreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
	if l.TakenOver || closedByKafka || isUnreadable {
		return KnownGaps{ContiguousFrom: math.MaxInt64}
	}
	gaps := KnownGaps{ContiguousFrom: stored.ContiguousFrom, inventory: ReadInventory(fsys, dir, names)}
	// Stele raises ReliedTo before the cleaner checkpoint.
	if cleanedByKafka := l.CleanedTo > stored.ReliedTo; cleanedByKafka {
		gaps.ContiguousFrom = max(gaps.ContiguousFrom, l.CleanedTo)
		if cleanedSinceInventory := l.CleanedTo != gaps.inventory.CleanedTo; cleanedSinceInventory {
			gaps.inventory = Inventory{}
		}
	}
	return gaps
}
