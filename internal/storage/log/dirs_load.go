package log

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
)

const (
	deleteSuffix = "-delete"
	straySuffix  = "-stray"
	futureSuffix = "-future"

	maxDirName = 255
)

// Verdict specifies how Load treats a partition directory.
type Verdict struct {
	// Keep is set if the partition is assigned to this broker. Otherwise the directory is renamed -stray.
	Keep   bool
	Config Config
	// Assigned is the log directory that the metadata names for a kept partition, or empty.
	Assigned string
	// Required is set if an election may rely on this replica having every committed record.
	Required bool
	// OnlyReplica is set if the partition has no replica on another broker.
	OnlyReplica bool
	// LastCopy becomes Options.LastCopy.
	LastCopy bool
	// Unusable, if not nil, prevents a kept log from being opened. Its files and checkpoints are preserved.
	Unusable error
	// Moved is set if a partition that is not kept has been reassigned to other brokers. Its log is then opened, so that the
	// caller can compare it with theirs. It is renamed -stray only if that fails.
	Moved bool
	// Restorable is set if a partition is not kept because its topic was deleted, and the metadata still lists that topic.
	// Its directory is then discarded as by DeleteRestorable.
	Restorable bool
	// Reason explains why Keep is false.
	Reason string
	// TopicID is the expected ID if the directory has an assigned partition's name but no readable topic ID; otherwise
	// zero. If such a directory has records, the partition fails rather than adopting or discarding them.
	TopicID [16]byte
}

// judgeFunc looks a partition directory up in the metadata. The topic ID is zero if the directory has no readable one.
type judgeFunc = func(tp kafka.TopicPartition, topicID [16]byte) Verdict

// suffixed matches <topic>-<partition>.<unique ID>-<suffix>.
var suffixed = regexp.MustCompile(`^(.+)-(\d+)\.([0-9a-f]{32})-(delete|stray|future)$`)

// parseDirName parses a partition directory name. suffix is empty for a current log.
func parseDirName(name string) (tp kafka.TopicPartition, suffix string, ok bool) {
	topic, number := "", ""
	if m := suffixed.FindStringSubmatch(name); m != nil {
		topic, number, suffix = m[1], m[2], "-"+m[4]
	} else {
		if strings.HasSuffix(name, deleteSuffix) || strings.HasSuffix(name, straySuffix) ||
			strings.HasSuffix(name, futureSuffix) {
			// The unique ID is missing or malformed.
			return tp, "", false
		}
		i := strings.LastIndexByte(name, '-')
		if i <= 0 {
			return tp, "", false
		}
		topic, number = name[:i], name[i+1:]
	}
	p, err := strconv.ParseInt(number, 10, 32)
	// With "t-01" or "t-+1", two directories could stand for one partition.
	canonical := err == nil && p >= 0 && strconv.FormatInt(p, 10) == number
	if !canonical {
		return tp, "", false
	}
	return kafka.TopicPartition{Topic: topic, Partition: int32(p)}, suffix, true
}

// suffixedName returns a unique -delete or -stray directory name, shortening the topic to fit maxDirName.
func suffixedName(tp kafka.TopicPartition, suffix string) string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	tail := fmt.Sprintf("-%d.%s%s", tp.Partition, hex.EncodeToString(id[:]), suffix)
	return tp.Topic[:min(len(tp.Topic), maxDirName-len(tail))] + tail
}

// notLogs lists the subdirectories that Load skips.
var notLogs = map[string]bool{RemoteCacheDir: true, "__cluster_metadata-0": true}

// Load opens the logs of all online directories, RecoveryThreads at a time in each. It calls judge concurrently for
// each partition, with a zero topic ID if none is readable.
//
// Logs that cannot be opened are returned in failed; an I/O error also takes the directory offline. A partition found
// in two directories is a fatal error, unless resolveDuplicates can choose one copy.
func (d *Dirs) Load(
	ctx context.Context, judge func(tp kafka.TopicPartition, topicID [16]byte) Verdict,
) (failed map[kafka.TopicPartition]error, err error) {
	start := d.o.Now()
	d.loading.began.Store(start.UnixNano())

	// What depends on several log directories is decided first, because opening a log may modify it.
	found := d.listSubdirectories()
	d.resolvePromotions(found)
	if err := d.resolveDuplicates(found, judge); err != nil {
		return nil, err
	}
	d.addMissingDirs(found, judge)

	run := &loadRun{d: d, judge: judge, failed: map[kafka.TopicPartition]error{}}
	clean := true
	for _, ld := range d.dirs {
		names, listed := found[ld]
		if !listed || ld.failure() != nil {
			continue
		}
		clean = clean && ld.clean
		run.start(ctx, ld, names)
	}
	fatal := run.wait(ctx)

	// After a partition was found twice, the open copy may be the marked one. Without its marker, no later start could
	// tell that its promotion was interrupted.
	if fatal == nil {
		d.matchFutures()
		d.readSyncedTopics()
	}
	d.restartGrowth(start)
	d.mu.Lock()
	d.loaded = fatal == nil
	loaded := len(d.logs)
	d.mu.Unlock()
	if loaded+len(run.failed) > 0 {
		d.o.Logger.Info("logs loaded", "logs", loaded, "failed", len(run.failed), "cleanStop", clean,
			"took", d.o.Now().Sub(start).Round(time.Microsecond).String())
	}
	return run.failed, fatal
}

// listSubdirectories returns the names of the possible logs in each online directory. A directory that cannot be listed
// goes offline.
func (d *Dirs) listSubdirectories() map[*logDir][]string {
	found := map[*logDir][]string{}
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		entries, err := d.o.FS.ReadDir(ld.path)
		if err != nil {
			d.MarkOffline(ld.path, err)
			continue
		}
		ld.findCorruptFiles(entries)
		found[ld] = []string{} // even an empty directory is listed, since addMissingDirs may find that it lost logs
		for _, e := range entries {
			if e.IsDir() && !notLogs[e.Name()] {
				found[ld] = append(found[ld], e.Name())
			}
		}
	}
	return found
}

// loadRun is the concurrent part of one Load call.
type loadRun struct {
	d       *Dirs
	judge   judgeFunc
	threads sync.WaitGroup

	mu     sync.Mutex
	failed map[kafka.TopicPartition]error
	fatal  error
}

// start begins to load the given subdirectories of ld.
func (r *loadRun) start(ctx context.Context, ld *logDir, names []string) {
	queue := make(chan string, len(names))
	for _, name := range names {
		queue <- name
	}
	close(queue)
	r.d.expect(ld, names)
	for range r.d.o.RecoveryThreads {
		r.threads.Go(func() {
			for name := range queue {
				if ctx.Err() != nil || ld.failure() != nil {
					return
				}
				r.load(ld, name)
			}
		})
	}
}

func (r *loadRun) load(ld *logDir, name string) {
	tp, err := r.d.loadDir(ld, name, r.judge)
	r.d.loading.logsDone.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, duplicate := errors.AsType[*duplicateDirError](err); duplicate {
		// Which copy was opened first is a matter of chance, so the broker must not serve it.
		r.fatal = err
	} else if err != nil {
		r.failed[tp] = err
	}
}

// wait logs the progress until all threads have ended, and returns the error that prevents the broker's start, if any.
func (r *loadRun) wait(ctx context.Context) error {
	done := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() { r.d.logProgress(done) })
	r.threads.Wait()
	close(done)
	reporter.Wait()
	if r.fatal != nil {
		return r.fatal
	}
	return ctx.Err()
}

// loadDir handles one subdirectory of ld according to its name.
func (d *Dirs) loadDir(ld *logDir, name string, judge judgeFunc) (kafka.TopicPartition, error) {
	tp, suffix, ok := parseDirName(name)
	path := filepath.Join(ld.path, name)
	if !ok {
		d.o.Logger.Warn("ignoring directory: not a valid partition name", "dir", path)
		return tp, nil
	}
	switch suffix {
	case deleteSuffix:
		if note, ok := readDiscarded(d.o.FS, path); ok {
			// The grace period continues across restarts.
			ld.addDiscarded(note)
		} else {
			// The topic's file.delete.delay.ms is no longer known.
			d.deleteLater(ld, path, defaultDeleteDelay)
		}
		return tp, nil
	case futureSuffix:
		return tp, d.loadFuture(ld, tp, path, judge)
	case straySuffix:
		d.o.Logger.Warn("ignoring stray partition directory", "dir", path)
		return tp, nil
	}
	return tp, d.loadCurrent(ld, tp, path, judge)
}

// loadCurrent opens the log in a partition directory without a suffix, if the metadata assigns it to this broker.
func (d *Dirs) loadCurrent(ld *logDir, tp kafka.TopicPartition, path string, judge judgeFunc) error {
	id, unreadable := d.identify(ld, tp, judge)
	if failure, ok := errors.AsType[*StorageError](unreadable); ok {
		// An I/O error says nothing about the topic of the directory, so it must not become a stray.
		ld.markUnopened(tp)
		return d.reportOpen(ld, failure)
	}
	if unreadable != nil {
		id = [16]byte{} // identify may have read an ID that it does not trust
	}
	verdict := judge(tp, id)
	switch {
	case !verdict.Keep && unreadable != nil:
		return d.setAsideUnidentified(ld, tp, path, verdict, unreadable)
	case verdict.Restorable:
		return d.keepUnopened(ld, tp, path, id)
	case !verdict.Keep && !verdict.Moved:
		// The topic was deleted long before the broker came back, or the metadata cannot be trusted.
		return d.stray(ld, tp, path, verdict.Reason)
	case verdict.Unusable != nil:
		ld.markUnopened(tp)
		return verdict.Unusable
	}
	o := d.options(ld, tp, path, id, verdict.Config)
	o.identified = unreadable == nil
	o.LastCopy = verdict.LastCopy
	l, hasNote, err := d.open(ld, o)
	// After a disk failure, the next start may be able to open a moved log. As a stray it would never be compared with the
	// leader's, and nobody would learn that it has committed records which the leader lacks.
	failure, isStorageError := errors.AsType[*StorageError](err)
	diskFailed := isStorageError && failure.Offline && !isShortage(err)
	if err != nil && verdict.Moved && !diskFailed {
		return d.stray(ld, tp, path, fmt.Sprintf("%s, and it cannot be opened: %v", verdict.Reason, err))
	}
	if err != nil {
		ld.markUnopened(tp)
		return d.reportOpen(ld, err)
	}
	if other, ok := d.add(ld, l); !ok {
		// resolveDuplicates could not choose between the copies.
		if verdict.Moved {
			return d.stray(ld, tp, path, verdict.Reason)
		}
		return &duplicateDirError{other.Dir(), path}
	}
	if hasNote {
		if err := d.removeNote(ld, l); err != nil {
			return err
		}
	}
	ld.count.Add(1)
	return nil
}

// setAsideUnidentified handles a partition directory whose topic ID is unknown, for the reason unreadable.
func (d *Dirs) setAsideUnidentified(
	ld *logDir, tp kafka.TopicPartition, path string, verdict Verdict, unreadable error,
) error {
	if hasAssignedName := verdict.TopicID != ([16]byte{}); hasAssignedName {
		// Any records may be those of the assigned replica, which an empty log would then replace.
		if err := checkUnidentified(d.o.FS, path, verdict.TopicID, unreadable); err != nil {
			ld.markUnopened(tp)
			return d.reportOpen(ld, err)
		}
	}
	// A crash interrupted its creation, and perhaps that of thousands more, which would all remain as strays.
	if onlyPrepared(d.o.FS, path) && d.o.FS.RemoveAll(path) == nil {
		return nil
	}
	return d.stray(ld, tp, path, verdict.Reason)
}

// onlyPrepared reports whether dir has nothing but the files that Place.Prepare writes.
func onlyPrepared(fsys vfs.FS, dir string) bool {
	entries, err := fsys.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.IsDir() || strings.TrimSuffix(e.Name(), ".tmp") != PartitionMetadataName
	})
}

// add registers l. If the partition already has a log, add closes l and returns the existing one.
func (d *Dirs) add(ld *logDir, l *Log) (other *Log, ok bool) {
	d.mu.Lock()
	other, exists := d.logs[l.tp()]
	if !exists {
		d.logs[l.tp()] = l
		d.sorted = nil
	}
	d.mu.Unlock()
	if exists {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeFiles()
		return other, false
	}
	ld.topicIDsStale.Store(true)
	ld.mu.Lock()
	defer ld.mu.Unlock()
	delete(ld.unopened, l.tp())
	return nil, true
}

// unregister is the inverse of add. It reports whether l was registered.
func (d *Dirs) unregister(l *Log) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.logs[l.tp()] != l {
		return false
	}
	delete(d.logs, l.tp())
	d.sorted = nil
	return true
}

const defaultDeleteDelay = 60 * time.Second

// stray renames a partition directory that is not assigned to this broker. Strays are never deleted automatically.
func (d *Dirs) stray(ld *logDir, tp kafka.TopicPartition, path, reason string) error {
	to := filepath.Join(ld.path, suffixedName(tp, straySuffix))
	d.o.Logger.Warn("stray partition directory renamed", "topic", tp.Topic, "partition", tp.Partition, "dir", path,
		"to", to,
		"cause", reason)
	if err := renameUsingReserve(d.o.FS, ld.space, path, to); err != nil {
		return &StorageError{Dir: ld.path, Op: "rename stray " + tp.String(), Err: err, Offline: true}
	}
	return d.o.FS.SyncDir(ld.path)
}

// Delete closes the log of tp, if any, and renames its directory. Housekeep removes it after file.delete.delay.ms, or
// after a restart. With Discard, which is for a deleted topic, it waits for the grace period instead.
func (d *Dirs) Delete(tp kafka.TopicPartition, disposal Disposal) error {
	if disposal == Discard {
		return d.Discard(tp, causeTopicDeleted)
	}
	return d.remove(tp, func(*logDir, *Log, string) (*Discarded, error) { return nil, nil })
}

// Discard is Delete with the disposal Discard, for another cause than the deletion of the topic.
func (d *Dirs) Discard(tp kafka.TopicPartition, cause string) error {
	return d.remove(tp, func(_ *logDir, l *Log, to string) (*Discarded, error) { return l.noteDeletion(to, cause, nil) })
}

// remove closes the log of tp, if any, and renames its directory. writeNote gets the new path, and returns a note if the
// directory is kept for the grace period.
func (d *Dirs) remove(tp kafka.TopicPartition, writeNote func(ld *logDir, l *Log, to string) (*Discarded, error)) error {
	l, ok := d.Log(tp.Topic, tp.Partition)
	if !ok {
		return nil
	}
	ld := d.dirOf(l)
	delay := saturate.Millis(l.Config().FileDeleteDelayMs)
	to := filepath.Join(ld.path, suffixedName(tp, deleteSuffix))
	// The note is written before the rename. Without it, the next start would delete the renamed directory. It is also
	// written while the checkpoints still have the log, so that no crash loses its log start offset.
	note, err := writeNote(ld, l, to)
	if isNotExist(err) {
		// Someone has removed the partition directory, and housekeeping has not noticed that yet.
		_ = l.replaceRemoved() // if the directory is still missing, the second attempt reports that
		note, err = writeNote(ld, l, to)
	}
	if isShortage(err) {
		// This must not prevent the deletion, which may be meant to free space. Whether the records must go for that is left to
		// purgeDiscarded, because the shortage may be brief.
		d.warnOfUnsavedNote(tp, err)
		note.unsavedIn = to
		if note.Restorable != nil {
			ld.postponeRename(note, l.Dir())
		}
	} else if err != nil {
		// The disk is failing. Going on would delete records that were to be kept, so they wait for the next start.
		err = ld.failedTo("keep the records of "+tp.String(), err)
		d.MarkOffline(ld.path, err)
		return err
	}
	if !d.unregister(l) {
		return nil // a concurrent call was first
	}
	ld.count.Add(-1)
	if note != nil && note.awaitsRename() {
		err = l.closeInPlace()
	} else {
		err = l.renameAway(to)
	}
	if isNotExist(err) && l.logDirExists() {
		return nil // someone has removed the partition directory, so nothing is left to delete
	}
	if err != nil {
		d.MarkOffline(ld.path, err)
		return err
	}
	if note != nil {
		ld.addDiscarded(*note)
		return nil
	}
	d.deleteLater(ld, to, delay)
	return nil // the next checkpoint write drops its entries
}

// renameAway closes the log without flushing and renames its directory.
func (l *Log) renameAway(to string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closeBeforeRename()
	return l.renameDir(to)
}

// closeInPlace is renameAway for a directory that Dirs.finishRename will rename.
func (l *Log) closeInPlace() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closeBeforeRename()
	if err := l.leaveJournal(); err != nil {
		return &StorageError{Dir: l.logDir, Op: "close " + l.tp().String(), Err: err, Offline: true}
	}
	return nil
}

// closeBeforeRename closes the log without flushing, unless it is closed. The caller holds mu.
func (l *Log) closeBeforeRename() {
	if l.closed {
		return
	}
	segs := l.list.segs
	l.closeFiles()
	// Views may still read these segments, and the file cache would reopen an evicted file by its old path.
	for _, s := range segs {
		s.pin()
	}
}

// Housekeep enforces flush.ms and removes files whose deletion delay has passed. It skips the delay when disk space is
// low. It also notices files that someone else has removed, and starts the write-back of new bytes.
func (d *Dirs) Housekeep(now time.Time) {
	d.checkFiles()
	for _, l := range d.everyLog() {
		if d.dirOf(l).lowSpace.Load() {
			l.DeleteDue(now.Add(farAhead))
		} else {
			l.DeleteDue(now)
		}
		_ = l.FlushDue(now) // an error takes the directory offline
	}
	for _, ld := range d.dirs {
		d.startWriteBack(ld)
		// The next call retries. A lack of file descriptors is no reason to delete records, because that would not help.
		noSpaceForNotes := IsFull(d.saveNotes(ld))
		d.purgeDiscarded(ld, d.o.Clocks.Agree(now), noSpaceForNotes)
		d.forgetDeletedCorruptFiles(ld)
		due := now
		if ld.lowSpace.Load() {
			due = now.Add(farAhead)
		}
		for _, p := range ld.takeDue(due) {
			if err := d.o.FS.RemoveAll(p.path); err != nil {
				d.o.Logger.Warn("failed to delete directory; will retry after restart", "dir", p.path, "cause", err)
			}
		}
	}
}

// farAhead is added to the current time to make pending deletions due.
const farAhead = 2 * 365 * 24 * time.Hour

func (ld *logDir) takeDue(now time.Time) []pendingDelete {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	if ld.offline != nil {
		// A failed directory is not modified. Load finds the -delete directories again after a restart.
		return nil
	}
	var due, kept []pendingDelete
	for _, p := range ld.pending {
		if p.due.After(now) {
			kept = append(kept, p)
		} else {
			due = append(due, p)
		}
	}
	ld.pending = kept
	return due
}

// ExpireProducers removes expired producers from every log and returns their number.
func (d *Dirs) ExpireProducers() int {
	n := 0
	for _, l := range d.Logs() {
		n += l.ExpireProducers()
	}
	return n
}

// ParsePartitionDir parses a partition directory name. It returns false for invalid names and for -delete, -stray and
// -future directories.
func ParsePartitionDir(name string) (tp kafka.TopicPartition, ok bool) {
	tp, suffix, ok := parseDirName(name)
	return tp, ok && suffix == ""
}
