package log

import (
	"fmt"
	"hash/fnv"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/segment"
)

// A partition directory that was removed or emptied looks like that of a replica that is yet to be created. An empty
// log would take its place and assign its offsets again. The offset checkpoints show that the replica had records, but
// they name a partition only by its topic's name, and they keep the entries of a deleted replica until their next
// write. TopicIDCheckpoint therefore records which topic each entry belongs to, and the metadata tells whether the
// replica is still meant to be in this log directory.

// TopicIDCheckpoint names the file that identifies the topic of each current log in a log directory. It has the format
// of the offset checkpoints, with a hash of the topic ID in place of the offset. Apache Kafka ignores it.
const TopicIDCheckpoint = extension.FileTopicIDCheckpoint

// hashTopicID returns the value that stands for a topic ID in TopicIDCheckpoint. Like an offset, it is not negative.
func hashTopicID(id [16]byte) int64 {
	hash := fnv.New64a()
	hash.Write(id[:])
	return int64(hash.Sum64() >> 1)
}

// writeTopicIDs writes TopicIDCheckpoint if ld has received a log since the last write. The caller holds writeMu.
func (d *Dirs) writeTopicIDs(ld *logDir) error {
	if !ld.topicIDsStale.Swap(false) {
		return nil
	}
	err := d.saveCheckpoint(ld, TopicIDCheckpoint, &ld.topicIDs, func(l *Log) (int64, bool) {
		// A future log is left out. It is deleted when its move is cancelled, and no records are lost by that.
		current, _ := d.Log(l.o.Topic, l.o.Partition)
		return hashTopicID(l.o.TopicID), l == current
	})
	if err != nil {
		ld.topicIDsStale.Store(true)
	}
	return err
}

// checkpointedReplica is what the checkpoints of a log directory say about a replica that this broker still has
// according to the metadata.
type checkpointedReplica struct {
	topicID [16]byte
	verdict Verdict
	// end is the offset up to which the log had flushed or committed records.
	end int64
}

// findCheckpointed returns false if the checkpoints of ld have no entry for tp, or only that of a replica that was
// deleted, or that belonged to an earlier topic with the same name.
func (ld *logDir) findCheckpointed(
	tp kafka.TopicPartition, judge judgeFunc,
) (checkpointedReplica, bool) {
	ld.mu.Lock()
	hash, listed := ld.topicIDs[tp]
	end := max(ld.recoveryPoints[tp], ld.highWatermarks[tp])
	ld.mu.Unlock()
	if !listed {
		// The partition was never here, or the checkpoints were written by Apache Kafka.
		return checkpointedReplica{}, false
	}
	topicID := judge(tp, [16]byte{}).TopicID
	if topicID == ([16]byte{}) || hashTopicID(topicID) != hash {
		// The broker no longer has a partition with this name, or has that of a newer topic.
		return checkpointedReplica{}, false
	}
	return checkpointedReplica{topicID: topicID, verdict: judge(tp, topicID), end: end}, true
}

// mustHaveRecordsIn reports whether the replica's records are lost if ld does not have them.
func (r checkpointedReplica) mustHaveRecordsIn(ld *logDir) bool {
	// A replica that is not required may have been reassigned away and back, and one that is assigned to another log
	// directory may have moved there. In both cases a crash can leave its entries behind.
	return r.end > 0 && r.verdict.Required && r.verdict.Assigned != "" && filepath.Clean(r.verdict.Assigned) == ld.path
}

// addMissingDirs adds to names, which lists the subdirectories of each log directory, the partition directories that
// must have records but do not exist. loadDir then handles them like emptied ones.
func (d *Dirs) addMissingDirs(names map[*logDir][]string, judge judgeFunc) {
	exists := map[string]bool{}
	for _, all := range names {
		for _, name := range all {
			exists[name] = true
		}
	}
	restorable := sync.OnceValue(func() map[kafka.TopicIDPartition]bool { return d.restorableIn(names) })
	for ld := range names {
		ld.mu.Lock()
		listed := slices.SortedFunc(maps.Keys(ld.topicIDs), kafka.TopicPartition.Compare)
		ld.mu.Unlock()
		for _, tp := range listed {
			if exists[tp.String()] {
				continue
			}
			// The directory is gone. That is normal if the replica was deleted or moved since the checkpoint.
			replica, ok := ld.findCheckpointed(tp, judge)
			if !ok || !replica.mustHaveRecordsIn(ld) {
				continue
			}
			// If the topic was deleted and undeleted since the checkpoint, the directory is about to get its name back.
			if !restorable()[kafka.TopicIDPartition{TopicID: replica.topicID, Partition: tp.Partition}] {
				names[ld] = append(names[ld], tp.String())
			}
		}
	}
}

// identify returns the topic ID of the partition directory of tp. If the directory has lost its topic ID together with
// its records, identify first restores the ID. A *StorageError is a failure of the disk, and any other error says why
// the ID is unknown.
func (d *Dirs) identify(
	ld *logDir, tp kafka.TopicPartition, judge judgeFunc,
) (id [16]byte, err error) {
	dir := filepath.Join(ld.path, tp.String())
	id, err = ReadPartitionMetadata(d.o.FS, dir)
	if diskFailed(err) {
		return id, &StorageError{Dir: ld.path, Op: "open " + tp.String(), Err: err, Offline: true}
	}
	ld.mu.Lock()
	agreesWithCheckpoint := err == nil && ld.topicIDs[tp] == hashTopicID(id)
	ld.mu.Unlock()
	if agreesWithCheckpoint {
		if replica, lost := d.lostUnflushedSegments(ld, tp, judge); lost {
			return id, d.recreateDir(ld, tp, replica)
		}
		return id, nil
	}
	// The ID is unreadable, or is not the checkpointed one. That is suspicious only if the checkpointed replica
	// should still be on this broker.
	replica, ok := ld.findCheckpointed(tp, judge)
	if !ok {
		return id, err
	}
	if err == nil {
		// The file has no checksum. With a damaged ID the directory would be set aside as that of a deleted topic.
		err = fmt.Errorf("%s: the topic id differs from the one in %s", PartitionMetadataName, TopicIDCheckpoint)
	}
	if !replica.mustHaveRecordsIn(ld) {
		// No records are known to be lost, so there is no reason to recreate the directory.
		return id, err
	}
	_, statErr := d.o.FS.Stat(dir)
	hasNoRecords := isNotExist(statErr) || checkUnidentified(d.o.FS, dir, replica.topicID, err) == nil
	if !hasNoRecords {
		// The records cannot be shown to belong to this topic. The operator decides; see checkUnidentified.
		return id, err
	}
	return replica.topicID, d.recreateDir(ld, tp, replica)
}

// lostUnflushedSegments reports whether all segment files of a partition's only replica were removed after a crash. A
// log that has never rolled has the recovery point 0, so Open would accept it as empty and assign its offsets again.
func (d *Dirs) lostUnflushedSegments(ld *logDir, tp kafka.TopicPartition, judge judgeFunc) (checkpointedReplica, bool) {
	ld.mu.Lock()
	hadUnflushed := ld.highWatermarks[tp] > ld.recoveryPoints[tp]
	ld.mu.Unlock()
	if !hadUnflushed {
		return checkpointedReplica{}, false
	}
	replica, ok := ld.findCheckpointed(tp, judge)
	// A follower or a tiered log deletes all its segments to start at a later offset, and can crash in between.
	alwaysHasSegment := replica.verdict.OnlyReplica && !replica.verdict.Config.Tiered
	if !ok || !alwaysHasSegment || !replica.mustHaveRecordsIn(ld) {
		return replica, false
	}
	names, err := segment.ListFiles(d.o.FS, filepath.Join(ld.path, tp.String()))
	// A renamed file, such as *.log.swap, belongs to an operation that Open completes.
	hasLogFile := slices.ContainsFunc(names, func(name string) bool { return strings.Contains(name, ".log") })
	return replica, err == nil && !hasLogFile
}

// recreateDir gives a replica that has lost all its files a directory with only its topic ID. Open then finds a log
// that ends below its recovery point, and treats it like any other with missing segments.
func (d *Dirs) recreateDir(ld *logDir, tp kafka.TopicPartition, replica checkpointedReplica) error {
	dir := filepath.Join(ld.path, tp.String())
	d.o.Logger.Error("partition directory was removed or emptied", "topic", tp.Topic, "partition", tp.Partition,
		"dir", dir, "endOffset", replica.end)
	// No crash removes a topic ID, so the committed records above the recovery point were not lost in one either.
	point := replica.end
	if replica.verdict.OnlyReplica && replica.verdict.Config.Tiered {
		// The remote tier has the only other copy, and only an open log can continue from it. The high watermark stays
		// in its checkpoint, and shows afterwards whether records were not uploaded; see Log.ReportLostRecords.
		point = 0
	}
	// The recovery point is saved first. If a crash left the new directory without it, the log could pass for one that
	// never had records.
	ld.writeMu.Lock()
	ld.mu.Lock()
	points := maps.Clone(ld.recoveryPoints)
	ld.mu.Unlock()
	points[tp] = point
	err := d.writeCheckpoint(ld, RecoveryPointCheckpoint, &ld.recoveryPoints, points)
	ld.writeMu.Unlock()
	if err != nil {
		return err
	}
	err = d.o.FS.MkdirAll(dir, 0o755)
	if err == nil {
		content := formatPartitionMetadata(replica.topicID)
		err = vfs.WriteFileAtomic(d.o.FS, filepath.Join(dir, PartitionMetadataName), content)
	}
	if err == nil {
		err = d.o.FS.SyncDir(ld.path)
	}
	if err != nil {
		return &StorageError{Dir: ld.path, Op: "recreate " + tp.String(), Err: err, Offline: true}
	}
	return nil
}

// hasSegment reports whether a .log file is among the files of a partition directory.
func hasSegment(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		base, ok := segment.FileOffset(name)
		return ok && name == segment.LogName(base)
	})
}
