package leaderepoch

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strconv"

	"github.com/stelelog/stele/internal/base/vfs"
)

// CheckpointName is the name of the cache's file in a partition's directory.
const CheckpointName = "leader-epoch-checkpoint"

// CorruptError reports a malformed checkpoint file.
type CorruptError struct {
	Line   int // 1-based
	Reason string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s: line %d: %s", CheckpointName, e.Line, e.Reason)
}

// Format encodes a checkpoint: version 0, the entry count, then one "epoch startOffset" per line.
func Format(c Cache) []byte {
	b := make([]byte, 0, 8+16*len(c.entries))
	b = append(b, "0\n"...)
	b = strconv.AppendInt(b, int64(len(c.entries)), 10)
	b = append(b, '\n')
	for _, e := range c.entries {
		b = strconv.AppendInt(b, int64(e.Epoch), 10)
		b = append(b, ' ')
		b = strconv.AppendInt(b, e.StartOffset, 10)
		b = append(b, '\n')
	}
	return b
}

// Parse decodes a checkpoint. An empty or version-only file yields an empty cache. Malformed or unordered content
// returns *CorruptError.
func Parse(data []byte) (Cache, error) {
	lines := bytes.Split(bytes.TrimSuffix(data, []byte("\n")), []byte("\n"))
	if len(data) == 0 {
		return Cache{}, nil
	}
	if v := string(bytes.TrimSpace(lines[0])); v != "0" {
		return Cache{}, &CorruptError{1, fmt.Sprintf("version %.20q is not 0", v)}
	}
	if len(lines) == 1 {
		return Cache{}, nil
	}
	count, err := strconv.Atoi(string(bytes.TrimSpace(lines[1])))
	if err != nil || count < 0 {
		return Cache{}, &CorruptError{2, fmt.Sprintf("entry count %.20q", lines[1])}
	}
	if count != len(lines)-2 {
		return Cache{}, &CorruptError{2, fmt.Sprintf("entry count is %d, but %d lines follow", count, len(lines)-2)}
	}
	entries := make([]Entry, 0, count)
	for i, line := range lines[2:] {
		f := bytes.Fields(line)
		if len(f) != 2 {
			return Cache{}, &CorruptError{i + 3, fmt.Sprintf("%d fields, want 2", len(f))}
		}
		e, err1 := strconv.ParseInt(string(f[0]), 10, 32)
		o, err2 := strconv.ParseInt(string(f[1]), 10, 64)
		if err1 != nil || err2 != nil || e < 0 || o < 0 {
			return Cache{}, &CorruptError{i + 3, fmt.Sprintf("invalid epoch or offset in %.40q", line)}
		}
		if n := len(entries); n > 0 && (int32(e) <= entries[n-1].Epoch || o <= entries[n-1].StartOffset) {
			return Cache{}, &CorruptError{i + 3,
				fmt.Sprintf("entry %d:%d must be greater than the previous entry %d:%d", e, o,
					entries[n-1].Epoch, entries[n-1].StartOffset)}
		}
		entries = append(entries, Entry{int32(e), o})
	}
	return Cache{entries}, nil
}

// Read loads the checkpoint at path. It returns an error matching fs.ErrNotExist for a missing file, and *CorruptError
// for a malformed one.
func Read(fsys vfs.FS, path string) (Cache, error) {
	data, err := vfs.ReadFile(fsys, path)
	if err != nil {
		return Cache{}, err
	}
	return Parse(data)
}

// Write atomically and durably replaces the checkpoint at path.
func Write(fsys vfs.FS, path string, c Cache) error {
	if err := Replace(fsys, path, c); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(path))
}

// Create writes the checkpoint at path without syncing it. Power loss may leave it missing or incomplete.
func Create(fsys vfs.FS, path string, c Cache) error { return vfs.ReplaceFile(fsys, path, Format(c)) }

// Replace atomically replaces the checkpoint at path. Power loss may undo that until its directory is synced.
func Replace(fsys vfs.FS, path string, c Cache) error {
	if err := vfs.ReplaceFileSynced(fsys, path, Format(c)); err != nil {
		return err
	}
	vfs.Failpoint("epoch-assigned")
	return nil
}
