package log

import (
	"bytes"
	"maps"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// logStartCopy names a copy of LogStartCheckpoint that a clean shutdown writes. The checkpoint has no checksum, and
// damage that raises an offset in it would delete records. The copy begins with the content of the clean shutdown
// marker, so that it is ignored once any broker, including Apache Kafka, has run in a later broker epoch.
const logStartCopy = extension.FileLogStartCopy

// writeLogStartCopy writes logStartCopy. It does not sync, because a lost or incomplete copy is only ignored.
func (d *Dirs) writeLogStartCopy(ld *logDir, brokerEpoch int64) error {
	ld.mu.Lock()
	starts := maps.Clone(ld.logStarts)
	ld.mu.Unlock()
	if brokerEpoch < 0 || len(starts) == 0 {
		// Without an epoch, the next start could not tell that the copy is current.
		return nil
	}
	content := slices.Concat(formatCleanShutdown(brokerEpoch), []byte("\n"), FormatCheckpoint(starts))
	return ifNotFull(vfs.ReplaceFile(d.o.FS, filepath.Join(ld.path, logStartCopy), content))
}

// compareLogStartCopy lowers the checkpointed log start offsets of ld that exceed those in logStartCopy. Either file
// may be the damaged one, and the lower offset loses no records.
func (d *Dirs) compareLogStartCopy(ld *logDir) error {
	if ld.cleanBrokerEpoch < 0 {
		// After a crash the checkpoint may rightly be ahead of the copy.
		return nil
	}
	data, err := vfs.ReadFile(d.o.FS, filepath.Join(ld.path, logStartCopy))
	if err != nil && !isNotExist(err) {
		return err
	}
	data, current := bytes.CutPrefix(data, append(formatCleanShutdown(ld.cleanBrokerEpoch), '\n'))
	if !current || !bytes.HasSuffix(data, []byte("\n")) {
		// The copy is missing, from an earlier shutdown, or cut short. A last offset that lacks digits would be too
		// low.
		return nil
	}
	copied, _ := ParseCheckpoint(data) // a malformed copy has no entries
	starts := maps.Clone(ld.logStarts)
	for _, tp := range slices.SortedFunc(maps.Keys(copied), kafka.TopicPartition.Compare) {
		if copied[tp] < starts[tp] {
			d.o.Logger.Warn("the checkpointed log start offset differs from its copy; using the lower one",
				"dir", ld.path, "topic", tp.Topic, "partition", tp.Partition,
				"checkpoint", starts[tp], "copy", copied[tp])
			starts[tp] = copied[tp]
		}
	}
	return d.writeCheckpoint(ld, LogStartCheckpoint, &ld.logStarts, starts)
}
