package quorum

import (
	"path/filepath"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
)

// CheckFormat returns the error of a metadata.FormatCheck of the newest snapshot and the later records in a metadata
// directory. It changes nothing, and the log need not exist.
//
// A file that cannot be read is no error here. Opening the log truncates a torn write and reports other damage, and
// quorum recovery must be able to replace a damaged log.
func CheckFormat(fsys vfs.FS, metadataDir string) error {
	dir := partitionDir(metadataDir)
	entries, _ := fsys.ReadDir(dir) // sorted by name, and so by offset
	var newest SnapshotID
	var segments []string
	for _, e := range entries {
		if id, ok := parseSnapshotName(e.Name()); ok {
			newest = id
		} else if strings.HasSuffix(e.Name(), ".log") {
			segments = append(segments, filepath.Join(dir, e.Name()))
		}
	}
	var check metadata.FormatCheck
	// The bootstrap checkpoint is no snapshot of the log: the cluster may never have finalized its levels.
	if newest != (SnapshotID{}) {
		_ = readSnapshot(fsys, filepath.Join(dir, newest.file()), func(value []byte) error {
			check.Add(value)
			return nil
		})
	}
	for _, segment := range segments {
		_ = fsck.ScanSegment(fsys, segment, func(_ int64, b record.Batch) error {
			if b.IsControl() || b.NextOffset() <= newest.EndOffset {
				return nil
			}
			records := record.NewRecordIterator(b, record.Limits{})
			defer records.Close()
			for records.Next() {
				check.Add(records.Record().Value)
			}
			return records.Err()
		})
	}
	return check.Err()
}
