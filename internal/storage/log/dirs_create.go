package log

import (
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// Create returns the log of tp, creating it if necessary in the directory at path or, if path is empty, in the online
// directory with the fewest logs. Unless isNew is set, creation fails while any directory is offline, since the log may
// exist there.
func (d *Dirs) Create(tp kafka.TopicPartition, topicID [16]byte, c Config, path string, isNew bool) (*Log, error) {
	return d.Place(path).Create(tp, topicID, c, isNew)
}

// Place reserves a directory for a new log. Call Create on it exactly once.
type Place struct {
	// LastCopy becomes Options.LastCopy, for a log that exists but that Load could not open.
	LastCopy bool
	// IfMissing, unless it is nil, is the error of Create for a log that does not exist. No empty log is created then.
	IfMissing error

	restoreFrom string // see PlaceRestored
	d           *Dirs
	ld          *logDir
	err         error // why no directory was chosen, or why Prepare failed
	prepared    bool
	number      int64 // value of ld.prepared after Prepare
}

// Place chooses the directory of a new log ahead of its creation, so that logs created concurrently are placed
// deterministically.
func (d *Dirs) Place(path string) *Place {
	ld, err := d.choose(path)
	return &Place{d: d, ld: ld, err: err}
}

// Prepare does the writes of Create that need no sync. It is optional; Create returns its errors, and must get the same
// arguments. Preparing many logs before creating any lets their syncs share the file system's metadata writes.
func (p *Place) Prepare(tp kafka.TopicPartition, topicID [16]byte, isNew bool) {
	if _, open := p.d.Log(tp.Topic, tp.Partition); open || p.prepared {
		// Create returns an open log as it is. It also calls Prepare, whether or not its caller has.
		return
	}
	p.err = p.prepare(tp, topicID, isNew)
	p.prepared = true
	if p.err == nil {
		p.number = p.ld.prepared.Add(1)
	}
}

func (p *Place) prepare(tp kafka.TopicPartition, topicID [16]byte, isNew bool) error {
	d, ld := p.d, p.ld
	offline := d.Offline()
	mayBeInOfflineDir := len(offline) > 0 && !isNew && p.restoreFrom == "" && !p.holds(tp)
	if mayBeInOfflineDir {
		// An empty log would take the place of a replica that may have committed records.
		return &StorageError{Dir: offline[0], Op: "create " + tp.String(),
			Err:     errors.New("the partition may exist in this offline directory"),
			Offline: true}
	}
	if p.err != nil {
		return p.err
	}
	dir := filepath.Join(ld.path, tp.String())
	if err := d.freeName(tp); err != nil {
		return err
	}
	if err := d.moveAwayEarlierTopic(ld, tp, topicID); err != nil {
		return d.reportOpen(ld, err)
	}
	if _, err := d.o.FS.Stat(dir); !isNotExist(err) {
		// Load could not open this log, or an earlier creation failed halfway. Its files must not be overwritten.
		return d.checkExisting(ld, tp, topicID)
	}
	// Do not inherit the checkpointed offsets of a deleted topic with the same name.
	if err := d.dropFromCheckpoints(ld, tp); err != nil {
		return err
	}
	if restored, err := p.restoreDir(tp); restored || err != nil {
		return err
	}
	if p.IfMissing != nil {
		return p.IfMissing
	}
	err := d.o.FS.MkdirAll(dir, 0o755)
	if err == nil && topicID != ([16]byte{}) {
		err = vfs.ReplaceFile(d.o.FS, filepath.Join(dir, PartitionMetadataName), formatPartitionMetadata(topicID))
	}
	if err != nil {
		return d.reportOpen(ld, ld.failedTo("create "+tp.String(), err))
	}
	return nil
}

// moveAwayEarlierTopic renames the directory of tp if it failed to open, and belongs to a deleted topic of the same
// name. Delete removes only open logs, so that directory would keep the new topic's replica offline until a restart.
func (d *Dirs) moveAwayEarlierTopic(ld *logDir, tp kafka.TopicPartition, topicID [16]byte) error {
	ld.mu.Lock()
	unopened := ld.unopened[tp]
	// The directory also has another ID if its partition.metadata is damaged. An empty log would then replace its
	// records.
	belongsToTopic := ld.topicIDs[tp] == hashTopicID(topicID)
	ld.mu.Unlock()
	if !unopened || belongsToTopic || topicID == ([16]byte{}) {
		return nil
	}
	dir := filepath.Join(ld.path, tp.String())
	if id, unreadable := ReadPartitionMetadata(d.o.FS, dir); unreadable != nil || id == topicID {
		return nil // checkExisting decides
	}
	if err := d.stray(ld, tp, dir, "it belongs to an earlier topic with this name"); err != nil {
		return err
	}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	delete(ld.unopened, tp)
	return nil
}

// checkExisting returns an error if the directory of tp, which is not open, cannot be shown to belong to topicID.
func (d *Dirs) checkExisting(ld *logDir, tp kafka.TopicPartition, topicID [16]byte) error {
	ld.markUnopened(tp)
	dir := filepath.Join(ld.path, tp.String())
	_, unreadable := ReadPartitionMetadata(d.o.FS, dir)
	if diskFailed(unreadable) {
		return d.reportOpen(ld, ld.failedTo("open "+tp.String(), unreadable))
	}
	if unreadable != nil {
		// Without a topic ID the directory can be used only if it never had records. Open checks a readable ID.
		return d.reportOpen(ld, checkUnidentified(d.o.FS, dir, topicID, unreadable))
	}
	return nil
}

// Create is like Dirs.Create, in the reserved directory.
func (p *Place) Create(tp kafka.TopicPartition, topicID [16]byte, c Config, isNew bool) (*Log, error) {
	l, created, err := p.create(tp, topicID, c, isNew)
	if !created && p.ld != nil {
		// Place has counted the log in advance.
		p.ld.count.Add(-1)
	}
	return l, err
}

func (p *Place) create(
	tp kafka.TopicPartition, topicID [16]byte, c Config, isNew bool,
) (l *Log, created bool, err error) {
	d, ld := p.d, p.ld
	if l, ok := d.Log(tp.Topic, tp.Partition); ok {
		return l, false, l.Err()
	}
	p.Prepare(tp, topicID, isNew)
	if p.err != nil {
		return nil, false, p.err
	}
	if err := d.syncPrepared(ld, p.number); err != nil {
		return nil, false, d.reportOpen(ld, ld.failedTo("create "+tp.String(), err))
	}
	o := d.options(ld, tp, filepath.Join(ld.path, tp.String()), topicID, c)
	o.LastCopy = p.LastCopy
	l, hasNote, err := d.open(ld, o)
	if err != nil {
		return nil, false, d.reportOpen(ld, err)
	}
	if other, ok := d.add(ld, l); !ok {
		// A concurrent call has created the log first.
		return other, false, other.Err()
	}
	if hasNote {
		if err := d.removeNote(ld, l); err != nil {
			return nil, false, err
		}
	}
	return l, true, nil
}

// syncPrepared makes the first n prepared directories of ld durable. One sync covers all that exist when it starts.
func (d *Dirs) syncPrepared(ld *logDir, n int64) error {
	ld.writeMu.Lock()
	defer ld.writeMu.Unlock()
	if ld.preparedSynced >= n {
		return nil
	}
	covered := ld.prepared.Load()
	if err := d.o.FS.SyncDir(ld.path); err != nil {
		return err
	}
	ld.preparedSynced = covered
	return nil
}

// holds reports whether the chosen log directory has a directory of tp.
func (p *Place) holds(tp kafka.TopicPartition) bool {
	if p.ld == nil {
		return false
	}
	_, err := p.d.o.FS.Stat(filepath.Join(p.ld.path, tp.String()))
	return err == nil
}
