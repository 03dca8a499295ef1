package fsck

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

// readClosedLog ignores checkpoints that are missing or malformed.
func readClosedLog(fsys vfs.FS, dir string) (segment.ClosedLog, error) {
	c := segment.ClosedLog{LogStart: -1, CleanedTo: -1}
	tp, ok := log.ParsePartitionDir(filepath.Base(dir))
	if !ok {
		// The directory was renamed, so the checkpoints next to it have no entry for it.
		return c, nil
	}
	parent := filepath.Dir(dir)
	wanted := map[string]*int64{log.LogStartCheckpoint: &c.LogStart, log.CleanerCheckpoint: &c.CleanedTo}
	for name, offset := range wanted {
		data, err := vfs.ReadFile(fsys, filepath.Join(parent, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return c, err
		}
		// A malformed file yields no offsets, which leaves this one unknown.
		offsets, _ := log.ParseCheckpoint(data)
		if saved, ok := offsets[tp]; ok {
			*offset = saved
		}
	}
	_, err := fsys.Stat(filepath.Join(parent, log.CleanShutdownName))
	c.Clean = err == nil
	_, err = fsys.Stat(filepath.Join(parent, log.TopicIDCheckpoint))
	c.TakenOver = errors.Is(err, fs.ErrNotExist)
	if err != nil && !c.TakenOver {
		return c, err
	}
	return c, nil
}

// missingFiles applies segment.MissingFiles to the directory's files.
func missingFiles(c segment.ClosedLog, names []string) []int64 {
	return segment.MissingFiles(names, c.LogStart, c.Clean && !slices.Contains(names, extension.FileRemoteMarker))
}
