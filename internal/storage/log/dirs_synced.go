package log

import (
	"maps"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
)

// After a power failure, the current flush.messages does not show that a log has kept its acknowledged records: the
// setting may be newer than they are, or may never have reached the broker. So each log directory records for which
// topics it was in effect. docs/design/durability.md explains how an election uses that.
//
// Invariant: while the file lists a topic, every record that the process with its broker epoch has acknowledged in the
// directory's logs of that topic is on the disk.

// syncedTopicsFile is the content of extension.FileSyncedTopics.
type syncedTopicsFile struct {
	BrokerEpoch int64    `json:"brokerEpoch"`
	TopicIDs    []string `json:"topicIds"`
}

// syncedTopics is the state of that file in one log directory.
type syncedTopics struct {
	// listed has the topics that the file may list with this process's broker epoch.
	listed map[kafka.UUID]bool
	// outdated is set if the file is that of an earlier process, or if its last write has failed.
	outdated bool

	// previousEpoch is the broker epoch in the file that Load has found, and previousEnds has the end offsets at that time
	// of the logs that it listed. Both are constant afterwards.
	previousEpoch int64
	previousEnds  map[kafka.TopicIDPartition]int64
}

func (ld *logDir) syncedTopicsPath() string {
	return filepath.Join(ld.path, extension.FileSyncedTopics)
}

func (l *Log) idPartition() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: l.o.TopicID, Partition: l.tp().Partition}
}

// readSyncedTopics reads the files of the previous process. A file that cannot be read proves nothing, and is no error.
func (d *Dirs) readSyncedTopics() {
	for _, ld := range d.dirs {
		if ld.failure() != nil {
			continue
		}
		data, err := vfs.ReadFile(d.o.FS, ld.syncedTopicsPath())
		ld.synced.outdated = !isNotExist(err)
		var file syncedTopicsFile
		// A damaged journal may have had the only synced copy of the last records.
		if err != nil || document.Decode(data, &file) != nil || len(d.DamagedJournals()) > 0 {
			continue
		}
		ld.synced.previousEpoch = file.BrokerEpoch
		ld.synced.previousEnds = map[kafka.TopicIDPartition]int64{}
		for _, l := range d.Logs() {
			_, listed := slices.BinarySearch(file.TopicIDs, kafka.UUID(l.o.TopicID).String())
			if listed && d.dirOf(l) == ld {
				ld.synced.previousEnds[l.idPartition()] = l.cur.Load().EndOffset
			}
		}
	}
}

// SyncedBy returns the broker epoch of the earlier process that synced every record of l before it acknowledged it. It
// returns 0 if there is none, or if the end of the log has changed since Load.
func (d *Dirs) SyncedBy(l *Log) int64 {
	synced := &d.dirOf(l).synced
	if end, listed := synced.previousEnds[l.idPartition()]; listed && end == l.cur.Load().EndOffset {
		return synced.previousEpoch
	}
	return 0
}

// RecordSyncedTopics lists in each log directory the topics with flush.messages=1 whose acknowledged records are all on
// the disk. It returns the logs that need a Flush first, because they have records from before that setting.
//
// It must not run concurrently with itself, with PrepareConfig, or between that and the change of the settings.
func (d *Dirs) RecordSyncedTopics(brokerEpoch int64) (unflushed []*Log, err error) {
	err = d.eachOnline(func(ld *logDir) error {
		topics, waiting := d.findSyncedTopics(ld)
		unflushed = append(unflushed, waiting...)
		if !ld.synced.outdated && maps.Equal(topics, ld.synced.listed) {
			return nil
		}
		return d.writeSyncedTopics(ld, brokerEpoch, topics)
	})
	return unflushed, err
}

// findSyncedTopics returns the topics that the file of ld may list, and the logs that keep others out until a flush.
func (d *Dirs) findSyncedTopics(ld *logDir) (topics map[kafka.UUID]bool, unflushed []*Log) {
	topics = map[kafka.UUID]bool{}
	logs := d.Logs()
	for _, l := range logs {
		if l.config.Load().FlushMessages == 1 && d.dirOf(l) == ld {
			topics[l.o.TopicID] = true
		}
	}
	var excluded []kafka.UUID
	for _, l := range logs {
		isNew := topics[l.o.TopicID] && !ld.synced.listed[l.o.TopicID] && d.dirOf(l) == ld
		switch {
		case !isNew:
		case l.config.Load().FlushMessages != 1 || l.broken.Load() != nil:
			excluded = append(excluded, l.o.TopicID)
		case l.hasUnsyncedAcknowledgements():
			excluded = append(excluded, l.o.TopicID)
			unflushed = append(unflushed, l)
		}
	}
	for _, id := range excluded {
		delete(topics, id)
	}
	return topics, unflushed
}

// hasUnsyncedAcknowledgements takes the lock, because an append in progress may still use the previous settings.
func (l *Log) hasUnsyncedAcknowledgements() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.durable.end() < l.deferred.ackEnd(l.leo)
}

func (d *Dirs) writeSyncedTopics(ld *logDir, brokerEpoch int64, topics map[kafka.UUID]bool) error {
	if len(topics) == 0 {
		return d.removeSyncedTopics(ld)
	}
	file := syncedTopicsFile{BrokerEpoch: brokerEpoch}
	for id := range topics {
		file.TopicIDs = append(file.TopicIDs, id.String())
	}
	slices.Sort(file.TopicIDs)
	err := vfs.WriteFileAtomic(d.o.FS, ld.syncedTopicsPath(), document.Encode(file))
	if err != nil {
		maps.Copy(topics, ld.synced.listed) // either version may be on the disk
	}
	ld.synced.listed, ld.synced.outdated = topics, err != nil
	return err
}

func (d *Dirs) removeSyncedTopics(ld *logDir) error {
	ld.synced.outdated = true
	if err := d.o.FS.Remove(ld.syncedTopicsPath()); err != nil && !isNotExist(err) {
		return err
	}
	if err := d.o.FS.SyncDir(ld.path); err != nil {
		return err
	}
	ld.synced.listed, ld.synced.outdated = nil, false
	return nil
}

// PrepareConfig must be called before a log of a topic gets the settings c. Unless they sync every append, it durably
// removes the files that list the topic; unlike a rewrite, that works on a full disk. A directory in which it fails goes
// offline, because its logs would otherwise pass for complete after a power failure.
func (d *Dirs) PrepareConfig(topicID kafka.UUID, c Config) {
	for _, ld := range d.dirs {
		if c.FlushMessages == 1 || !ld.synced.listed[topicID] || ld.failure() != nil {
			continue
		}
		if err := d.removeSyncedTopics(ld); err != nil {
			d.MarkOffline(ld.path, ld.failedTo("remove "+extension.FileSyncedTopics, err))
		}
	}
}
