package log

import (
	"bytes"
	"crypto/rand"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// journalNames are the two files of a log directory's journal.
var journalNames = [2]string{extension.FileJournalPrefix + "0", extension.FileJournalPrefix + "1"}

// journal makes small appends to many logs durable with one sync. A flush that flush.messages requires copies the new
// bytes of its segment to the journal, instead of syncing the segment. After a crash, [ReplayJournal] writes them to the
// segment again before any log is opened. The segments are then as if they had been synced, so recovery knows nothing of
// the journal. See docs/design/durability.md.
//
// Two files are used in turn. When one is full, the other takes over, and the full one is emptied: its segments are
// synced, and then it is marked as unused.
//
// Invariant: the journal has live entries only for the active segment of an open log, to which nothing has happened since
// but appends. Log.leaveJournal cancels them before any other change, or a replay could undo that change (P7).
//
// It is safe for concurrent use, and never locks a log.
type journal struct {
	fs  vfs.FS
	dir string
	// fileBytes is the size at which a file is full.
	fileBytes int64
	// background queues the emptying of a full file.
	background func(func())
	// parallelSyncs is the number of segments that are synced at once to empty a file.
	parallelSyncs int

	flushes, syncs atomic.Int64 // see JournalStats
	// failed is set by freeze.
	failed atomic.Pointer[error]

	// mu guards next and journalMember.left. It is a leaf lock.
	mu   sync.Mutex
	next *journalRound // collects entries while the previous round is written; nil if it has none

	// writing is held while a round is written, and guards the fields below it. It precedes journalFile.emptying.
	writing    diskLock
	files      [2]journalFile
	current    int     // index in files
	generation uint64  // counts the times that a file was started
	salt       [8]byte // see journalID
}

// journalFile is one of the files of a journal. While it is the current one, journal.writing guards it, and otherwise
// emptying does.
type journalFile struct {
	emptying diskLock
	file     vfs.File // nil while the file is unused
	id       journalID
	end      int64 // position of the next record
	size     int64 // of the file, which keeps its blocks when it is emptied
	// segments has the paths of the segments with entries in the file.
	segments map[string]bool

	// emptied is the last generation that was emptied. emptying always guards it, because a queued emptying may run after the
	// file has become the current one again.
	emptied uint64
}

// diskLock is a lock that is held while the disk works. Waiting for a channel, unlike a mutex, lets the virtual time of a
// simulation pass, in which the disk finishes.
type diskLock chan struct{}

func (l diskLock) Lock()   { l <- struct{}{} }
func (l diskLock) Unlock() { <-l }

// Every record of a producer with small batches passes through an entry and a round, on each replica. Without these pools,
// allocating and collecting their memory takes over a tenth of the broker's CPU time.
var (
	entryBuffers = sync.Pool{New: func() any { return new([]byte) }}
	roundBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}
)

// journalRound is the entries that share one write and one sync.
type journalRound struct {
	record   *bytes.Buffer // begins with room for the header; valid until the round is written
	segments []string
	done     chan struct{}
	err      error // valid once done is closed
}

// journalMember is an active segment whose flushes may go through the journal. Log.mu guards it, except for left.
type journalMember struct {
	segment *logSegment
	// name is the segment's path within the log directory.
	name string
	// durableSize is the size up to which the segment is synced or in the journal.
	durableSize int64
	// durableEnd is the offset after the last batch in the journal, or 0.
	durableEnd int64
	// used is set if the journal may have entries of the segment.
	used bool
	// left is set once the entries are cancelled, so that a flush that is still under way adds no other.
	left bool
}

// JournalStats counts the work of the journals since the start. Flushes divided by Syncs is the number of partitions
// that share a sync.
type JournalStats struct {
	Flushes int64 // of logs, through a journal
	Syncs   int64 // of a journal
}

// Journals returns the statistics of the journals of all log directories.
func (d *Dirs) Journals() (total JournalStats) {
	for _, ld := range d.dirs {
		if ld.journal != nil {
			total.Flushes += ld.journal.flushes.Load()
			total.Syncs += ld.journal.syncs.Load()
		}
	}
	return total
}

// newJournal returns the journal of a log directory, or nil if it is turned off. Its files are created by the first flush.
func (d *Dirs) newJournal(dir string) *journal {
	if d.o.JournalBytes <= 0 {
		return nil
	}
	j := &journal{fs: d.o.FS, dir: dir, fileBytes: d.o.JournalBytes / int64(len(journalNames)), background: d.enqueue}
	j.parallelSyncs = d.parallelSyncs()
	j.writing = make(diskLock, 1)
	for i := range j.files {
		j.files[i].emptying = make(diskLock, 1)
	}
	return j
}

// maxJournaledBytes bounds one entry. Beyond it, writing the bytes twice costs more than the sync that it saves.
const maxJournaledBytes = 256 << 10

// maxEntryBytes returns the most bytes of a segment that one flush may copy to the journal.
func (j *journal) maxEntryBytes() int64 { return min(maxJournaledBytes, j.fileBytes/2) }

// freeze ends all changes of the journal, and leaves it for the next start. It must follow every I/O error in the directory.
// The kernel reports a failed write only once, so a later sync of a segment may succeed without its data, of which the journal
// then has the only copy. It does nothing for a nil journal.
func (j *journal) freeze(cause error) {
	if j != nil {
		j.failed.CompareAndSwap(nil, &cause)
	}
}

// failure returns the cause of freeze, or nil.
func (j *journal) failure() error {
	if cause := j.failed.Load(); cause != nil {
		return *cause
	}
	return nil
}

// syncSegments syncs segments whose entries are about to be dropped, and returns nil only if they may be.
func (j *journal) syncSegments(paths []string) error {
	err := syncAll(j.fs, paths, j.parallelSyncs)
	if outOfHandles(err) {
		return err // the segment was not opened, so another attempt will see any error
	}
	if err != nil {
		// This includes a full disk, which must not pass for a shortage that ends by itself.
		j.freeze(errors.New("the journal is kept for the next start: " + err.Error()))
	}
	return j.failure()
}

// errNotJournaled means that the journal has not taken an entry, so the caller must sync the segment.
var errNotJournaled = errors.New("the journal did not take the entry")

// commit makes an entry with new bytes of m's segment durable.
func (j *journal) commit(m *journalMember, entry []byte) error {
	j.mu.Lock()
	// Thousands of logs may flush at once, and the round must not take memory for all of them.
	roundIsFull := j.next != nil && int64(j.next.record.Len()) > j.fileBytes/4
	if m.left || roundIsFull {
		j.mu.Unlock()
		return errNotJournaled
	}
	round, isFirst := j.addLocked(entry)
	round.segments = append(round.segments, filepath.Join(j.dir, m.name))
	j.mu.Unlock()
	j.flushes.Add(1)
	return j.await(round, isFirst)
}

// cancel syncs m's segment, and durably cancels its entries.
func (j *journal) cancel(m *journalMember) error {
	if err := j.syncSegments([]string{filepath.Join(j.dir, m.name)}); err != nil {
		return err
	}
	j.mu.Lock()
	m.left = true
	round, isFirst := j.addLocked(journalEntry{kind: entryCancel, segment: m.name}.appendHeader(nil, 0))
	j.mu.Unlock()
	return j.await(round, isFirst)
}

// addLocked adds an entry to the next round. The caller of the first entry must write the round.
func (j *journal) addLocked(entry []byte) (round *journalRound, isFirst bool) {
	isFirst = j.next == nil
	if isFirst {
		j.next = &journalRound{record: roundBuffers.Get().(*bytes.Buffer), done: make(chan struct{})}
		j.next.record.Write(make([]byte, journalHeaderSize))
	}
	j.next.record.Write(entry)
	return j.next, isFirst
}

// await returns when the round is durable, or has failed.
func (j *journal) await(round *journalRound, writes bool) error {
	if !writes {
		<-round.done
		return round.err
	}
	defer close(round.done)
	j.writing.Lock()
	defer j.writing.Unlock()
	// One request appends to many logs, whose flushes are ready to run. Otherwise they would wait for a second sync.
	runtime.Gosched()
	j.mu.Lock()
	j.next = nil
	j.mu.Unlock()
	round.err = j.write(round)
	round.record.Reset()
	roundBuffers.Put(round.record)
	return round.err
}

// write makes a round durable, in the journal or otherwise. The caller holds writing.
func (j *journal) write(round *journalRound) error {
	if err := j.failure(); err != nil {
		return err
	}
	err := j.appendRecord(round)
	if isShortage(err) {
		// A full disk must not stop markers, commits or the deletion that frees it. Without the files, every entry is
		// cancelled, and the synced segments need none.
		err = j.removeFiles(round.segments)
	}
	if err != nil && !isShortage(err) {
		j.freeze(err)
	}
	return err
}

// appendRecord writes and syncs the record of a round.
func (j *journal) appendRecord(round *journalRound) error {
	if j.files[j.current].end >= j.fileBytes {
		if err := j.switchFiles(); err != nil {
			return err
		}
	}
	f := &j.files[j.current]
	if f.file == nil {
		if err := j.start(f); err != nil {
			return err
		}
	}
	// Even a write that fails may reach the disk, so the segments are listed first.
	for _, path := range round.segments {
		f.segments[path] = true
	}
	data := round.record.Bytes()
	sealJournalRecord(data, f.id)
	end := f.end + int64(len(data))
	if end > f.size {
		// A sync that must also record a new file size takes about twice as long, so the file grows in steps.
		data = append(data, make([]byte, j.fileBytes/journalGrowthSteps)...)
	}
	if _, err := f.file.WriteAt(data, f.end); err != nil {
		return err
	}
	if err := f.file.Sync(); err != nil {
		return err
	}
	j.syncs.Add(1)
	f.size = max(f.size, f.end+int64(len(data)))
	f.end = end
	return nil
}

// journalGrowthSteps is the number of steps in which a file grows to its full size.
const journalGrowthSteps = 64

// start opens the current file, which is unused, for a new generation of records.
func (j *journal) start(f *journalFile) error {
	file, err := j.fs.OpenFile(filepath.Join(j.dir, journalNames[j.current]), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err == nil && size < journalIDSize {
		// From now on the file begins with a valid ID, so that anything else there is known to be damage.
		err = markUnused(file)
	}
	if err == nil {
		err = j.fs.SyncDir(j.dir)
	}
	if err != nil {
		file.Close()
		return err
	}
	j.generation++
	if j.generation == 1 {
		_, _ = rand.Read(j.salt[:]) // never fails
	}
	f.file = file
	f.id = newJournalID(j.generation, j.salt)
	f.size = size
	f.segments = map[string]bool{}
	return nil
}

// switchFiles makes the other file the current one, and has the full one emptied in the background.
func (j *journal) switchFiles() error {
	full, other := &j.files[j.current], &j.files[1-j.current]
	// Usually this was done long ago. If the disk cannot keep up, flushes wait here, which bounds the journal.
	if err := j.empty(other, other.id); err != nil {
		return err
	}
	j.current = 1 - j.current
	id := full.id
	j.background(func() { _ = j.empty(full, id) }) // after an error, the next switch tries again and reports it
	return nil
}

// empty syncs the segments of a file and marks it as unused, unless that was done since the file had the given id.
func (j *journal) empty(f *journalFile, id journalID) error {
	f.emptying.Lock()
	defer f.emptying.Unlock()
	if f.emptied >= id.generation() {
		return nil
	}
	if err := j.syncSegments(slices.Sorted(maps.Keys(f.segments))); err != nil {
		return err
	}
	if err := markUnused(f.file); err != nil {
		return err
	}
	f.reset()
	return nil
}

// markUnused durably invalidates all records of a file. Without this, a torn write of the next generation could leave the
// first of the old records and destroy a later one that cancels it.
func markUnused(file vfs.File) error {
	unused := newJournalID(0, [8]byte{})
	if _, err := file.WriteAt(unused[:], 0); err != nil {
		return err
	}
	return file.Sync()
}

// reset closes a file whose entries are no longer needed. The caller holds emptying.
func (f *journalFile) reset() {
	if f.file != nil {
		f.file.Close()
	}
	f.file = nil
	f.end = 0
	f.segments = nil
	f.emptied = f.id.generation()
}

// removeFiles syncs the given segments and all that have entries, and then removes the files. The caller holds writing.
func (j *journal) removeFiles(more []string) error {
	// The older file goes first, because the newer one may cancel its entries.
	for _, i := range []int{1 - j.current, j.current} {
		if err := j.removeFile(i); err != nil {
			return err
		}
	}
	return j.syncSegments(more)
}

func (j *journal) removeFile(i int) error {
	f := &j.files[i]
	f.emptying.Lock()
	defer f.emptying.Unlock()
	if err := j.syncSegments(slices.Sorted(maps.Keys(f.segments))); err != nil {
		return err
	}
	if err := removeDurably(j.fs, filepath.Join(j.dir, journalNames[i])); err != nil {
		return err
	}
	f.reset()
	return nil
}

// remove removes the journal's files at a clean shutdown. Apache Kafka can then take the directory over.
func (j *journal) remove() error {
	j.writing.Lock()
	defer j.writing.Unlock()
	if neverUsed := j.generation == 0; neverUsed {
		return nil
	}
	return j.removeFiles(nil)
}

// close closes the files and leaves them for the next start.
func (j *journal) close() {
	j.writing.Lock()
	defer j.writing.Unlock()
	j.freeze(ErrClosed)
	for i := range j.files {
		f := &j.files[i]
		f.emptying.Lock()
		f.reset()
		f.emptying.Unlock()
	}
}

// removeDurably removes a file, if it exists, and syncs its directory.
func removeDurably(fsys vfs.FS, path string) error {
	if err := fsys.Remove(path); err != nil && !isNotExist(err) {
		return err
	}
	return fsys.SyncDir(filepath.Dir(path))
}

// syncAll syncs the segments at paths, that many at a time. One that is gone was synced when it left the journal.
func syncAll(fsys vfs.FS, paths []string, parallel int) error {
	var group errgroup.Group
	group.SetLimit(parallel)
	for _, path := range paths {
		group.Go(func() error { return syncIfExists(fsys, path) })
	}
	return group.Wait()
}
