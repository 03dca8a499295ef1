package oracle

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// LogDirs are the log directories of every simulated host.
var LogDirs = []string{"/d1", "/d2"}

// DiscardedNote is the name of the file that makes a broker keep a directory with the suffix -delete.
const DiscardedNote = "discarded"

// Reader reads partitions from simulated disks. A run reads the same segments thousands of times, without garbage
// collection, so a Reader stores equal segments once. The zero value is ready to use.
type Reader struct {
	segments map[uint32]*segment // by the checksum of their content
	buffer   []byte
}

// Copy reads a partition, named as in orders-0. That includes what is kept of deleted topics with this name.
func (r *Reader) Copy(disks *vfs.Mem, partition string) Copy {
	return r.CopyWithJournal(disks, partition, nil)
}

// CopyWithJournal is like Copy, and adds the batches of a journal to the segments. Otherwise a record that a power loss has
// taken only from its segment would count as destroyed, which would excuse its loss.
func (r *Reader) CopyWithJournal(disks *vfs.Mem, partition string, journal Journal) (c Copy) {
	for _, dir := range LogDirs {
		if l, ok := r.readLog(disks, path.Join(dir, partition), journal); ok {
			l.highWatermark = r.checkpointed(disks, dir+"/replication-offset-checkpoint", partition)
			l.logStart = r.checkpointed(disks, dir+"/log-start-offset-checkpoint", partition)
			c = append(c, l)
		}
		for _, kept := range discardedDirs(disks, dir, partition+".") {
			if kept.Restorable == nil {
				continue
			}
			if l, ok := r.readLog(disks, kept.dir, journal); ok {
				l.highWatermark, l.logStart = kept.Restorable.HighWatermark, kept.Restorable.LogStart
				c = append(c, l)
			}
		}
	}
	return c
}

// Discarded reads the records of a partition that a host keeps for the grace period. It leaves out directories that are kept
// because a topic was deleted or a replica was moved.
func (r *Reader) Discarded(disks *vfs.Mem, partition string) (c Copy) {
	for _, dir := range LogDirs {
		for _, kept := range discardedDirs(disks, dir, partition+".") {
			if kept.Requested {
				continue
			}
			if l, ok := r.readLog(disks, kept.dir, nil); ok {
				c = append(c, l)
			}
		}
	}
	return c
}

// Directory reads the segments in one directory. The copy is empty if the directory does not exist.
func (r *Reader) Directory(disks *vfs.Mem, dir string) Copy {
	if l, ok := r.readLog(disks, dir, nil); ok {
		return Copy{l}
	}
	return nil
}

// readLog reads a partition's directory, without the checkpointed offsets. ok is false if it does not exist.
func (r *Reader) readLog(disks *vfs.Mem, dir string, journal Journal) (l Log, ok bool) {
	entries, err := disks.ReadDir(dir)
	if err != nil {
		return l, false
	}
	epochs, _ := r.readFile(disks, dir+"/leader-epoch-checkpoint") // it may be missing
	l.epochs = parseEpochs(string(epochs))
	identity, _ := r.readFile(disks, dir+"/partition.metadata") // a fault may damage it
	_, id, _ := strings.Cut(string(identity), "topic_id: ")
	l.Topic, _ = kafka.ParseUUID(strings.TrimSpace(id))
	for _, e := range entries {
		base, isSegment := strings.CutSuffix(e.Name(), ".log")
		if !isSegment {
			continue
		}
		name := dir + "/" + e.Name()
		raw, exists := r.readFile(disks, name)
		if !exists {
			continue // removed meanwhile
		}
		if len(l.segments) == 0 {
			l.start, _ = strconv.ParseInt(base, 10, 64)
		}
		l.segments = append(l.segments, r.segmentWith(journal.apply(name, raw)))
	}
	return l, true
}

// readFile returns the content of a file, which is valid until the next call.
func (r *Reader) readFile(disks *vfs.Mem, name string) (content []byte, exists bool) {
	f, err := disks.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, false
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, false
	}
	r.buffer = slices.Grow(r.buffer[:0], int(size))
	n, _ := f.ReadAt(r.buffer[:size], 0) // a node may have truncated the file meanwhile
	return r.buffer[:n], true
}

func (r *Reader) segmentWith(raw []byte) *segment {
	sum := crc32.ChecksumIEEE(raw)
	if known := r.segments[sum]; known != nil && bytes.Equal(known.raw, raw) {
		return known
	}
	if r.segments == nil {
		r.segments = map[uint32]*segment{}
	}
	r.segments[sum] = newSegment(bytes.Clone(raw))
	return r.segments[sum]
}

// parseEpochs returns the entries of a leader epoch checkpoint. It skips the header, and lines that a fault has damaged.
func parseEpochs(checkpoint string) (entries []EpochStart) {
	for line := range strings.Lines(checkpoint) {
		first, second, isEntry := strings.Cut(strings.TrimSpace(line), " ")
		if !isEntry {
			continue
		}
		epoch, epochErr := strconv.ParseInt(first, 10, 32)
		offset, offsetErr := strconv.ParseInt(second, 10, 64)
		if epochErr == nil && offsetErr == nil {
			entries = append(entries, EpochStart{int32(epoch), offset})
		}
	}
	return entries
}

// checkpointed returns a partition's offset in a checkpoint file, or 0.
func (r *Reader) checkpointed(disks *vfs.Mem, file, partition string) int64 {
	text, _ := r.readFile(disks, file) // a missing file has no entries
	dash := strings.LastIndexByte(partition, '-')
	_, rest, _ := bytes.Cut(text, fmt.Appendf(nil, "\n%s %s ", partition[:dash], partition[dash+1:]))
	number, _, _ := bytes.Cut(rest, []byte("\n"))
	offset, _ := strconv.ParseInt(string(number), 10, 64)
	return offset
}

// PartitionsOn returns the names of the partitions that have a directory, or one that an undelete can bring back.
func PartitionsOn(disks *vfs.Mem) (names []string) {
	for _, dir := range LogDirs {
		entries, _ := disks.ReadDir(dir) // a missing directory has none
		for _, e := range entries {
			if e.IsDir() && IsPartition(e.Name()) && !slices.Contains(names, e.Name()) {
				names = append(names, e.Name())
			}
		}
		for _, kept := range discardedDirs(disks, dir, "") {
			if kept.Restorable != nil && !slices.Contains(names, kept.partition) {
				names = append(names, kept.partition)
			}
		}
	}
	return names
}

// IsPartition reports whether a directory's name is that of a live replica, and not of a future or deleted one.
func IsPartition(name string) bool {
	dash := strings.LastIndexByte(name, '-')
	endsInNumber := dash > 0 && dash < len(name)-1 && strings.Trim(name[dash+1:], "0123456789") == ""
	return endsInNumber && !strings.Contains(name, ".")
}

// discardedDir is a directory of discarded records. The exported fields come from its note.
type discardedDir struct {
	partition, dir string

	// Requested is set if the topic was deleted or the replica was moved.
	Requested bool
	// Restorable is nil unless an undelete can bring the directory back.
	Restorable *struct{ HighWatermark, LogStart int64 }
}

// discardedDirs returns the directories of discarded records in a log directory whose names begin with prefix.
func discardedDirs(disks *vfs.Mem, logDir, prefix string) (all []discardedDir) {
	entries, _ := disks.ReadDir(logDir) // a missing directory has none
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) || !strings.HasSuffix(e.Name(), "-delete") {
			continue
		}
		kept := discardedDir{dir: path.Join(logDir, e.Name())}
		kept.partition, _, _ = strings.Cut(e.Name(), ".")
		note, err := vfs.ReadFile(disks, path.Join(kept.dir, DiscardedNote))
		if err != nil {
			continue // the broker is about to remove the directory
		}
		if json.Unmarshal(note, &kept) != nil {
			// A fault has damaged the note. A truncation keeps only segments, and a deletion keeps the whole directory.
			_, err := disks.Stat(path.Join(kept.dir, "partition.metadata"))
			kept.Requested, kept.Restorable = err == nil, nil
		}
		all = append(all, kept)
	}
	return all
}
