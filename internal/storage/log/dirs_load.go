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
	// Reason explains why Keep is false.
	Reason string
	// TopicID is the expected ID if the directory has an assigned partition's name but no readable topic ID; otherwise
	// zero. If such a directory has records, the partition fails rather than adopting or discarding them.
	TopicID [16]byte
}

var suffixed = regexp.MustCompile(`^(.+)-(\d+)\.([0-9a-f]{32})-(delete|stray|future)$`)

// parseDirName parses a partition directory name. suffix is empty for a current log.
func parseDirName(name string) (tp kafka.TopicPartition, suffix string, ok bool) {
	topic, number := "", ""
	if m := suffixed.FindStringSubmatch(name); m != nil {
		topic, number, suffix = m[1], m[2], "-"+m[4]
	} else {
		if strings.HasSuffix(name, deleteSuffix) || strings.HasSuffix(name, straySuffix) ||
			strings.HasSuffix(name, futureSuffix) {
			return tp, "", false
		}
		i := strings.LastIndexByte(name, '-')
		if i <= 0 {
			return tp, "", false
		}
		topic, number = name[:i], name[i+1:]
	}
	p, err := strconv.ParseInt(number, 10, 32)
	if err != nil || p < 0 || strconv.FormatInt(p, 10) != number {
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
	failed = map[kafka.TopicPartition]error{}
	start := d.o.Now()
	d.loading.began.Store(start.UnixNano())
	clean := true
	var mu sync.Mutex
	var wg sync.WaitGroup
	var fatal error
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
		found[ld] = []string{}
		for _, e := range entries {
			if e.IsDir() && !notLogs[e.Name()] {
				found[ld] = append(found[ld], e.Name())
			}
		}
	}
	d.resolvePromotions(found)
	if err := d.resolveDuplicates(found, judge); err != nil {
		return nil, err
	}
	d.addMissingDirs(found, judge)
	for _, ld := range d.dirs {
		all, ok := found[ld]
		if !ok || ld.failure() != nil {
			continue
		}
		clean = clean && ld.clean
		names := make(chan string, len(all))
		for _, name := range all {
			names <- name
		}
		close(names)
		d.expect(ld, all)
		for range d.o.RecoveryThreads {
			wg.Add(1)
			go func() {
				defer wg.Done()
				for name := range names {
					if ctx.Err() != nil || ld.failure() != nil {
						return
					}
					tp, err := d.loadDir(ld, name, judge)
					d.loading.logsDone.Add(1)
					var twice *duplicateDirError
					mu.Lock()
					if errors.As(err, &twice) {
						fatal = err
					} else if err != nil {
						failed[tp] = err
					}
					mu.Unlock()
				}
			}()
		}
	}
	done := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() { d.logProgress(done) })
	wg.Wait()
	close(done)
	reporter.Wait()
	if fatal == nil {
		fatal = ctx.Err()
	}
	d.matchFutures()
	d.markSizes(start, true)
	d.mu.Lock()
	d.loaded = fatal == nil
	loaded := len(d.logs)
	d.mu.Unlock()
	if loaded+len(failed) > 0 {
		d.o.Logger.Info("logs loaded", "logs", loaded, "failed", len(failed), "cleanStop", clean,
			"took", d.o.Now().Sub(start).Round(time.Microsecond).String())
	}
	return failed, fatal
}

func (d *Dirs) loadDir(
	ld *logDir, name string, judge func(kafka.TopicPartition, [16]byte) Verdict,
) (kafka.TopicPartition, error) {
	tp, suffix, ok := parseDirName(name)
	path := filepath.Join(ld.path, name)
	switch {
	case !ok:
		d.o.Logger.Warn("ignoring directory: not a valid partition name", "dir", path)
		return tp, nil
	case suffix == deleteSuffix:
		if note, ok := readDiscarded(d.o.FS, path); ok {
			ld.addDiscarded(note)
			return tp, nil
		}
		ld.mu.Lock()
		ld.pending = append(ld.pending, pendingDelete{path, d.o.Now().Add(defaultDeleteDelay)})
		ld.mu.Unlock()
		return tp, nil
	case suffix == futureSuffix:
		return tp, d.loadFuture(ld, tp, path, judge)
	case suffix != "":
		d.o.Logger.Warn("ignoring stray partition directory", "dir", path)
		return tp, nil
	}
	id, unreadable := d.identify(ld, tp, judge)
	if failure, ok := errors.AsType[*StorageError](unreadable); ok {
		ld.mu.Lock()
		ld.unopened[tp] = true
		ld.mu.Unlock()
		return tp, d.reportOpen(ld, failure)
	}
	if unreadable != nil {
		id = [16]byte{} // unknown topic ID
	}
	v := judge(tp, id)
	if !v.Keep {
		if unreadable != nil && v.TopicID != ([16]byte{}) {
			if err := checkUnidentified(d.o.FS, path, v.TopicID, unreadable); err != nil {
				ld.mu.Lock()
				ld.unopened[tp] = true
				ld.mu.Unlock()
				return tp, d.reportOpen(ld, err)
			}
		}
		if unreadable != nil && onlyPrepared(d.o.FS, path) && d.o.FS.RemoveAll(path) == nil {
			return tp, nil // a crash interrupted its creation, and perhaps that of thousands more
		}
		return tp, d.stray(ld, tp, path, v.Reason)
	}
	if v.Unusable != nil {
		ld.mu.Lock()
		ld.unopened[tp] = true
		ld.mu.Unlock()
		return tp, v.Unusable
	}
	o := d.options(ld, tp, path, id, v.Config)
	o.identified, o.LastCopy = unreadable == nil, v.LastCopy
	l, err := Open(o)
	if err != nil {
		ld.mu.Lock()
		ld.unopened[tp] = true
		ld.mu.Unlock()
		return tp, d.reportOpen(ld, err)
	}
	if other, ok := d.add(ld, l); !ok {
		return tp, &duplicateDirError{other.Dir(), path}
	}
	ld.count.Add(1)
	return tp, nil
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
		d.logs[l.tp()], d.sorted = l, nil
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

const defaultDeleteDelay = 60 * time.Second

// stray renames a partition directory that is not assigned to this broker. Strays are never deleted automatically.
func (d *Dirs) stray(ld *logDir, tp kafka.TopicPartition, path, reason string) error {
	to := filepath.Join(ld.path, suffixedName(tp, straySuffix))
	d.o.Logger.Warn("stray partition directory renamed", "topic", tp.Topic, "partition", tp.Partition, "dir", path,
		"to", to,
		"cause", reason)
	if err := d.o.FS.Rename(path, to); err != nil {
		return &StorageError{Dir: ld.path, Op: "rename stray " + tp.String(), Err: err, Offline: true}
	}
	return d.o.FS.SyncDir(ld.path)
}

// Delete closes the log of tp, if any, and renames its directory. Housekeep removes it after file.delete.delay.ms, or
// after a restart. With Discard, which is for a deleted topic, it waits for the grace period instead.
func (d *Dirs) Delete(tp kafka.TopicPartition, disposal Disposal) error {
	d.mu.Lock()
	l, ok := d.logs[tp]
	delete(d.logs, tp)
	d.sorted = nil
	d.mu.Unlock()
	if !ok {
		return nil
	}
	ld := d.dirOf(l)
	ld.count.Add(-1)
	delay := saturate.Millis(l.Config().FileDeleteDelayMs)
	to := filepath.Join(ld.path, suffixedName(tp, deleteSuffix))
	var note Discarded
	keep := false
	if disposal == Discard {
		note, keep = l.noteDeletion(to)
	}
	if err := l.renameAway(to); err != nil {
		if ld.failure() == nil {
			d.MarkOffline(ld.path, err)
		}
		return err
	}
	if keep {
		ld.addDiscarded(note)
		return nil
	}
	ld.mu.Lock()
	ld.pending = append(ld.pending, pendingDelete{to, d.o.Now().Add(delay)})
	ld.mu.Unlock()
	return nil // the next checkpoint write drops its entries
}

// renameAway closes the log without flushing and renames its directory.
func (l *Log) renameAway(to string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		segs := l.list.segs
		l.closeFiles()
		for _, s := range segs {
			s.pin()
		}
	}
	if err := l.o.FS.Rename(l.o.Dir, to); err != nil {
		return &StorageError{Dir: filepath.Dir(to), Op: "rename " + filepath.Base(l.o.Dir), Err: err, Offline: true}
	}
	l.o.Dir = to
	if err := l.o.FS.SyncDir(filepath.Dir(to)); err != nil {
		return &StorageError{Dir: filepath.Dir(to), Op: "sync directory", Err: err, Offline: true}
	}
	return nil
}

// Housekeep enforces flush.ms and removes files whose deletion delay has passed. It skips the delay when disk space is
// low.
func (d *Dirs) Housekeep(now time.Time) {
	for _, l := range d.everyLog() {
		if d.dirOf(l).lowSpace.Load() {
			l.DeleteDue(now.Add(farAhead))
		} else {
			l.DeleteDue(now)
		}
		_ = l.FlushDue(now) // an error takes the directory offline
	}
	for _, ld := range d.dirs {
		d.purgeDiscarded(ld, now)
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
