package restorepoint

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
)

// needsSavePause is the least time between two writes of the file. Older needs are lower, and so only delay compaction.
const needsSavePause = time.Minute

// NeedsKeeper has the offsets from which the links of other clusters need uncompacted records. It keeps them in a file,
// because a broker that restarts would compact before any link has asked again.
type NeedsKeeper struct {
	fs      vfs.FS
	path    string
	logger  *slog.Logger
	apply   func(needs []extension.PointNeed, askedAt time.Time)
	toSave  chan savedNeeds
	hasSome bool // the file has needs; only Run changes it
}

// savedNeeds is the content of extension.FileLinkNeeds.
type savedNeeds struct {
	Time  int64                 `json:"timestamp"`
	Needs []extension.PointNeed `json:"needs"`
}

// OpenNeedsKeeper passes the needs that were saved in dir to apply, which also gets all later ones. It must be called before
// the logs are loaded.
func OpenNeedsKeeper(fsys vfs.FS, dir string, logger *slog.Logger, apply func([]extension.PointNeed, time.Time)) *NeedsKeeper {
	k := &NeedsKeeper{
		fs: fsys, path: filepath.Join(dir, extension.FileLinkNeeds), logger: logger, apply: apply,
		toSave: make(chan savedNeeds),
	}
	var saved savedNeeds
	data, err := vfs.ReadFile(fsys, k.path)
	if err == nil {
		err = document.Decode(data, &saved)
	}
	if err == nil {
		k.hasSome = len(saved.Needs) > 0
		apply(saved.Needs, time.UnixMilli(saved.Time))
	} else if !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("failed to read what the mirrors of this cluster need; compaction waits only once they ask again",
			"file", k.path, "cause", err)
	}
	return k
}

// set replaces the needs. It does not wait for the disk.
func (k *NeedsKeeper) set(needs []extension.PointNeed) {
	now := time.Now()
	k.apply(needs, now)
	select {
	case k.toSave <- savedNeeds{now.UnixMilli(), needs}:
	default: // Run is writing or pausing, and links ask every second
	}
}

// Run saves the needs until ctx is done.
func (k *NeedsKeeper) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case latest := <-k.toSave:
			if len(latest.Needs) > 0 || k.hasSome {
				k.save(latest)
				chans.Sleep(ctx, needsSavePause)
			}
		}
	}
}

func (k *NeedsKeeper) save(latest savedNeeds) {
	if err := vfs.WriteFileAtomic(k.fs, k.path, document.Encode(latest)); err != nil {
		k.logger.Warn("failed to save what the mirrors of this cluster need; this will be retried", "cause", err)
		return
	}
	k.hasSome = len(latest.Needs) > 0
}
