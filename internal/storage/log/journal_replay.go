package log

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// JournalReplay is the result of ReplayJournal.
type JournalReplay struct {
	// RestoredBytes is the size of the batches that segments lacked, as after a power loss.
	RestoredBytes int64
	// Problems describes each part of the journal that could not be used. Its records are missing from this replica.
	Problems []string
}

// ReplayJournal writes the batches in the journal of a log directory to their segments, syncs those, and removes the
// journal. If there are problems, it renames the files instead, with segment.CorruptInfix. Nothing else may use the directory meanwhile, and nothing may change its logs before. If it fails or is
// interrupted, it can be repeated. It does nothing if there is no journal.
func ReplayJournal(fsys vfs.FS, dir string, now time.Time) (JournalReplay, error) {
	return replayJournal(fsys, dir, now, 1)
}

// HasJournal reports whether a log directory has a journal. Unless a node is running, its segments may then lack batches
// until ReplayJournal.
func HasJournal(fsys vfs.FS, dir string) bool {
	return slices.ContainsFunc(journalNames[:], func(name string) bool {
		_, err := fsys.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

// replayJournal is ReplayJournal with a number of segments to sync at once.
func replayJournal(fsys vfs.FS, dir string, now time.Time, parallelSyncs int) (result JournalReplay, err error) {
	files, err := readJournal(fsys, dir)
	if err != nil || len(files) == 0 {
		return result, err
	}
	switch _, err = fsys.Stat(filepath.Join(dir, CleanShutdownName)); {
	case err == nil:
		// A clean shutdown removes the journal first. So another program has run here since, such as Apache Kafka.
		result.Problems = []string{"another program has used " + dir + " since the crash, without replaying the journal"}
		err = nil
	case isNotExist(err):
		result, err = replayFiles(fsys, dir, files, parallelSyncs)
	}
	if err != nil {
		return result, err
	}
	// The older file goes first, because the newer one may cancel its entries.
	for _, f := range files {
		if len(result.Problems) > 0 {
			// The file may have the only copy of some batches. It is also the evidence from which doctor reports this.
			if err := keepCorrupt(fsys, f.path, now); err != nil {
				return result, err
			}
		}
		if err := removeDurably(fsys, f.path); err != nil {
			return result, err
		}
	}
	return result, nil
}

// foundJournalFile is a journal file that an earlier process has left.
type foundJournalFile struct {
	path string
	journalContent
}

// readJournal returns the journal files of a log directory, the older one first.
func readJournal(fsys vfs.FS, dir string) (files []foundJournalFile, err error) {
	found := map[int][]byte{}
	for i, name := range journalNames {
		data, err := vfs.ReadFile(fsys, filepath.Join(dir, name))
		if err == nil {
			found[i] = data
		} else if !isNotExist(err) {
			return nil, err
		}
	}
	for _, i := range slices.Sorted(maps.Keys(found)) {
		files = append(files, foundJournalFile{filepath.Join(dir, journalNames[i]), parseJournalFile(found[i], found[1-i])})
	}
	slices.SortFunc(files, func(a, b foundJournalFile) int { return cmp.Compare(a.generation, b.generation) })
	return files, nil
}

// replayFiles makes the entries of files durable in their segments.
func replayFiles(fsys vfs.FS, dir string, files []foundJournalFile, parallelSyncs int) (result JournalReplay, err error) {
	live := map[string][]journalEntry{}
	for _, f := range files {
		if f.damaged {
			result.Problems = append(result.Problems, f.path+" is damaged, so no earlier batch was replayed")
			clear(live)
		}
		for _, e := range f.entries {
			if e.kind == entryCancel {
				delete(live, e.segment)
			} else if filepath.IsLocal(e.segment) {
				live[e.segment] = append(live[e.segment], e)
			}
		}
	}
	var paths []string
	for _, name := range slices.Sorted(maps.Keys(live)) {
		path := filepath.Join(dir, name)
		restored, err := replayEntries(fsys, path, live[name])
		result.RestoredBytes += restored
		if errors.Is(err, errSegmentDiffers) || isNotExist(err) {
			// Someone has changed or removed the segment. That must not keep the other logs from opening.
			result.Problems = append(result.Problems, err.Error())
		} else if err != nil {
			return result, err
		}
		// After a kill, the segment has all batches, but perhaps only in the page cache.
		paths = append(paths, path)
	}
	return result, syncAll(fsys, paths, parallelSyncs)
}

// errSegmentDiffers means that a segment is not the one from which an entry was copied.
var errSegmentDiffers = errors.New("the journal's batches do not continue the segment")

// replayEntries writes entries to the segment at path, and returns the size of the batches that it lacked.
func replayEntries(fsys vfs.FS, path string, entries []journalEntry) (restored int64, err error) {
	file, err := fsys.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	for _, e := range entries {
		n, err := replayEntry(file, e)
		if err != nil {
			return restored, fmt.Errorf("%s at byte %d: %w", path, e.position, err)
		}
		restored += n
	}
	return restored, nil
}

// replayEntry writes the batches of e, and returns the size of those from the first one that the file lacked.
//
// The file may have been replaced since the crash, by an operator or by a program that knows no journal. So this writes
// only where the bytes before are the expected ones, and never over another valid batch.
func replayEntry(file vfs.File, e journalEntry) (restored int64, err error) {
	overlap := overlapAt(e.position)
	found := make([]byte, len(e.data))
	n, err := file.ReadAt(found, e.position-overlap)
	if err != nil && err != io.EOF {
		return 0, err
	}
	found, continues := bytes.CutPrefix(found[:n], e.data[:overlap])
	if !continues {
		return 0, errSegmentDiffers
	}
	missing, position := e.data[overlap:], e.position
	for b, err := range record.Batches(missing) {
		if err != nil || !bytes.HasPrefix(found, b) {
			break
		}
		found, missing = found[len(b):], missing[len(b):]
		position += int64(len(b))
	}
	if len(missing) >= record.HeaderSize {
		if err := checkNoOtherBatch(file, position, record.Batch(missing).CRC()); err != nil {
			return 0, err
		}
	}
	// Batches that seem to be there are written too. After a failed sync, the page cache has what the disk lacks.
	_, err = file.WriteAt(e.data[overlap:], e.position)
	if len(missing) == 0 && IsFull(err) {
		return 0, nil // some file systems need space even to overwrite, and a node must start on a full disk
	}
	return int64(len(missing)), err
}

// checkNoOtherBatch returns errSegmentDiffers if the file has a valid batch at position whose CRC is not crc. One with
// that CRC is torn in its offset or epoch, which the CRC does not cover.
func checkNoOtherBatch(file vfs.File, position int64, crc uint32) error {
	size, err := file.Size()
	if err != nil {
		return err
	}
	batches := segment.BatchScanner{File: file, Pos: position, End: size}
	b, err := batches.Next()
	switch {
	case err == io.EOF || errors.Is(err, segment.ErrTorn):
		return nil
	case err != nil:
		return err
	case b.CRC() != crc:
		return errSegmentDiffers
	}
	return nil
}

// reportedProblems is the number of problems that the event of a replay lists.
const reportedProblems = 5

// recoverJournal replays the journal of ld and reports the result.
func (d *Dirs) recoverJournal(ld *logDir) error {
	replay, err := replayJournal(d.o.FS, ld.path, d.o.Now(), d.parallelSyncs())
	if err != nil {
		return fmt.Errorf("replay the journal: %w", err)
	}
	if replay.RestoredBytes > 0 {
		d.o.Logger.Info("restored batches from the journal", "dir", ld.path, "bytes", replay.RestoredBytes)
	}
	if n := len(replay.Problems); n > 0 {
		cause := strings.Join(replay.Problems[:min(n, reportedProblems)], "; ")
		if n > reportedProblems {
			cause += fmt.Sprintf("; and %d more", n-reportedProblems)
		}
		d.o.Ledger.Record(d.o.Logger, events.Entry{
			Reason: events.JournalDamaged, Cause: cause, Info: events.DiskInfo{Dir: ld.path},
		})
	}
	return nil
}
