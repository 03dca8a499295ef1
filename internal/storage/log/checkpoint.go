package log

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// The checkpoint files of a log directory.
const (
	RecoveryPointCheckpoint = "recovery-point-offset-checkpoint"
	LogStartCheckpoint      = "log-start-offset-checkpoint"
	HighWatermarkCheckpoint = "replication-offset-checkpoint"
	CleanerCheckpoint       = "cleaner-offset-checkpoint"
)

var errCheckpoint = errors.New("checkpoint file is corrupt")

// FormatCheckpoint encodes a checkpoint file: version 0, the entry count, then sorted "topic partition offset" lines.
func FormatCheckpoint(m map[kafka.TopicPartition]int64) []byte {
	b := append(strconv.AppendInt([]byte("0\n"), int64(len(m)), 10), '\n')
	for _, tp := range slices.SortedFunc(maps.Keys(m), kafka.TopicPartition.Compare) {
		b = append(b, tp.Topic...)
		b = append(b, ' ')
		b = strconv.AppendInt(b, int64(tp.Partition), 10)
		b = append(b, ' ')
		b = strconv.AppendInt(b, m[tp], 10)
		b = append(b, '\n')
	}
	return b
}

// ParseCheckpoint decodes a checkpoint file. An empty or version-only file yields an empty map.
func ParseCheckpoint(data []byte) (map[kafka.TopicPartition]int64, error) {
	m := map[kafka.TopicPartition]int64{}
	if len(data) == 0 {
		return m, nil
	}
	lines := bytes.Split(bytes.TrimSuffix(data, []byte("\n")), []byte("\n"))
	if v := string(bytes.TrimSpace(lines[0])); v != "0" {
		return nil, fmt.Errorf("%w: version %.20q", errCheckpoint, v)
	}
	if len(lines) == 1 {
		return m, nil
	}
	count, err := strconv.Atoi(string(bytes.TrimSpace(lines[1])))
	if err != nil || count != len(lines)-2 {
		// The file has no checksum. The count is all that shows a file that was cut short.
		return nil, fmt.Errorf("%w: entry count is %.20q, but %d lines follow", errCheckpoint, lines[1], len(lines)-2)
	}
	for i, line := range lines[2:] {
		lineNumber := i + 3
		fields := bytes.Fields(line)
		if len(fields) != 3 {
			return nil, fmt.Errorf("%w: line %d has %d fields, want 3", errCheckpoint, lineNumber, len(fields))
		}
		partition, partitionErr := strconv.ParseInt(string(fields[1]), 10, 32)
		offset, offsetErr := strconv.ParseInt(string(fields[2]), 10, 64)
		if partitionErr != nil || offsetErr != nil || partition < 0 || offset < 0 {
			return nil, fmt.Errorf("%w: line %d: %.80q", errCheckpoint, lineNumber, line)
		}
		m[kafka.TopicPartition{Topic: string(fields[0]), Partition: int32(partition)}] = offset
	}
	return m, nil
}

// readCheckpoint reads a checkpoint file. A missing file counts as empty. So does a corrupt one, which is reported and
// renamed.
func readCheckpoint(
	fsys vfs.FS, path string, now time.Time, report func(error),
) (map[kafka.TopicPartition]int64, error) {
	data, err := vfs.ReadFile(fsys, path)
	if isNotExist(err) {
		return map[kafka.TopicPartition]int64{}, nil
	}
	if err != nil {
		return nil, err
	}
	m, err := ParseCheckpoint(data)
	if err == nil {
		return m, nil
	}
	report(fmt.Errorf("%s: %w", path, err))
	if err := keepCorrupt(fsys, path, now); err != nil {
		return nil, err
	}
	return map[kafka.TopicPartition]int64{}, nil
}
