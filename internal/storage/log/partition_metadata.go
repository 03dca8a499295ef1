package log

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// PartitionMetadataName is the file in a partition's directory that holds the topic id.
const PartitionMetadataName = "partition.metadata"

var errNoTopicID = errors.New(PartitionMetadataName + ": topic id is zero")

// ErrInconsistentTopicID means that a directory belongs to another topic with the same name.
var ErrInconsistentTopicID = errors.New("directory belongs to another topic id")

func formatPartitionMetadata(id [16]byte) []byte {
	return []byte("version: 0\ntopic_id: " + base64.RawURLEncoding.EncodeToString(id[:]))
}

func parsePartitionMetadata(data []byte) ([16]byte, error) {
	var id [16]byte
	lines := strings.Split(strings.TrimRight(string(data), "\n"), "\n")
	if len(lines) != 2 {
		return id, fmt.Errorf("%s: %d lines instead of 2", PartitionMetadataName, len(lines))
	}
	digits, ok := strings.CutPrefix(lines[0], "version: ")
	version, err := strconv.Atoi(digits)
	if !ok || err != nil || version < 0 {
		return id, fmt.Errorf("%s: version line %.40q", PartitionMetadataName, lines[0])
	}
	encoded, ok := strings.CutPrefix(lines[1], "topic_id: ")
	decoded, err := base64.RawURLEncoding.DecodeString(encoded)
	if !ok || err != nil || len(decoded) != len(id) {
		return id, fmt.Errorf("%s: topic id line %.60q", PartitionMetadataName, lines[1])
	}
	copy(id[:], decoded)
	if id == ([16]byte{}) {
		// No topic has this ID. To the callers it means that the ID is unknown.
		return id, errNoTopicID
	}
	return id, nil
}

// ReadPartitionMetadata reads the topic id of a partition's directory.
func ReadPartitionMetadata(fsys vfs.FS, dir string) ([16]byte, error) {
	data, err := vfs.ReadFile(fsys, filepath.Join(dir, PartitionMetadataName))
	if err != nil {
		return [16]byte{}, err
	}
	return parsePartitionMetadata(data)
}

// diskFailed reports whether ReadPartitionMetadata hit an I/O error, rather than a missing or malformed file.
func diskFailed(err error) bool {
	var pe *fs.PathError
	return errors.As(err, &pe) && !isNotExist(err)
}

// ensurePartitionMetadata writes partition.metadata if it is missing, and otherwise checks its topic ID.
func ensurePartitionMetadata(fsys vfs.FS, dir string, id [16]byte) error {
	have, err := ReadPartitionMetadata(fsys, dir)
	switch {
	case isNotExist(err):
		return vfs.WriteFileAtomic(fsys, filepath.Join(dir, PartitionMetadataName), formatPartitionMetadata(id))
	case diskFailed(err):
		return err
	case err != nil:
		// Overwriting a malformed file would adopt records that may belong to a deleted topic with the same name.
		return &CorruptError{Dir: dir, Segment: PartitionMetadataName, Err: err}
	case have != id:
		return &CorruptError{Dir: dir, Segment: PartitionMetadataName, Err: ErrInconsistentTopicID}
	}
	return nil
}

// checkUnidentified returns a *CorruptError if dir, whose topic ID is unreadable, has ever held records. A crash cannot
// cause that state, because the ID is synced before the first append, and the records may belong to an older topic with
// the same name. I/O errors are returned as *StorageError.
func checkUnidentified(fsys vfs.FS, dir string, id [16]byte, cause error) error {
	names, err := segment.ListFiles(fsys, dir)
	if err != nil {
		return &StorageError{Dir: filepath.Dir(dir), Op: "list " + dir, Err: err, Offline: true}
	}
	for _, name := range names {
		base, ok := segment.FileOffset(name)
		if !ok || name != segment.LogName(base) {
			continue
		}
		info, err := fsys.Stat(filepath.Join(dir, name))
		if err != nil {
			return &StorageError{Dir: filepath.Dir(dir), Op: "stat " + name + " in " + dir, Err: err, Offline: true}
		}
		if info.Size() > 0 || base > 0 { // a nonzero base means that earlier records were deleted
			return &CorruptError{Dir: dir, Segment: PartitionMetadataName, Offset: base, Err: fmt.Errorf(
				"%w; cannot identify the topic of the existing records: if they belong to topic id %s, write %q into "+
					"the file, otherwise move the directory away; then restart",
				cause, base64.RawURLEncoding.EncodeToString(id[:]), formatPartitionMetadata(id))}
		}
	}
	return nil
}
