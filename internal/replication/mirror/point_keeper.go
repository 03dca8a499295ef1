package mirror

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
)

// PointKeeper has a broker's copy of the restore point of each link, in memory and in a file. It is safe for concurrent use.
//
// The brokers need not agree on one point. Each point is a state that the source really had, and a forced promotion compares
// the latest point that it can find with the logs.
type PointKeeper struct {
	fs     vfs.FS
	dir    string
	logger *slog.Logger
	image  atomic.Pointer[metadata.Image]

	writing sync.Mutex // held while a file changes, and taken before mu
	mu      sync.Mutex
	links   map[string]keptPoints
}

// keptPoints is what a broker has of one link. The points are immutable.
type keptPoints struct {
	latest *extension.StoredPoint
	// earlier is the point before latest, until all brokers have latest. A follower takes over its leader's log start offset,
	// and must not be left with only a point whose records are gone.
	earlier      *extension.StoredPoint
	skipsAllowed bool
	// groupsAsOf is the argument of NoteGroupsAsOf, or zero.
	groupsAsOf time.Time
}

// OpenPointKeeper reads the points in a directory. It skips a file that cannot be read, since every broker has a copy.
func OpenPointKeeper(fsys vfs.FS, dir string, logger *slog.Logger) *PointKeeper {
	k := &PointKeeper{fs: fsys, dir: dir, logger: logger, links: map[string]keptPoints{}}
	k.image.Store(metadata.EmptyImage())
	entries, err := fsys.ReadDir(dir)
	for _, entry := range entries {
		// A topic can have such a name too, and a crash can leave a temporary file.
		name := entry.Name()
		if !entry.IsDir() && strings.HasPrefix(name, extension.FileMirrorPointPrefix) && filepath.Ext(name) == ".json" {
			err = errors.Join(err, k.load(filepath.Join(dir, name)))
		}
	}
	if err != nil {
		logger.Warn("failed to read the restore point of a mirror link; the other brokers' copies are used", "cause", err)
	}
	return k
}

func (k *PointKeeper) load(path string) error {
	data, err := vfs.ReadFile(k.fs, path)
	if err != nil {
		return err
	}
	point := &extension.StoredPoint{}
	if err := document.Decode(data, point); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	k.links[point.Link] = keptPoints{latest: point}
	return nil
}

// path uses a hash, because the name of a link may be as long as the longest name of a file.
func (k *PointKeeper) path(link string) string {
	return filepath.Join(k.dir, fmt.Sprintf("%s%.16x.json", extension.FileMirrorPointPrefix, sha256.Sum256([]byte(link))))
}

// SetImage sets the metadata that says which topics are mirrors. It must be called before the logs are loaded.
func (k *PointKeeper) SetImage(img *metadata.Image) { k.image.Store(img) }

func (k *PointKeeper) of(link string) keptPoints {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.links[link]
}

// Store replaces the point of a link, unless a later point is stored or the link is being promoted to another point. If the
// file cannot be written, the point is still kept in memory: the records of the earlier point may be what fills the disk.
func (k *PointKeeper) Store(point *extension.StoredPoint) error {
	k.writing.Lock()
	defer k.writing.Unlock()
	chosen, isPromoting := k.image.Load().PointOfPromotion(point.Link)
	switch latest := k.of(point.Link).latest; {
	case isPromoting && chosen != point.ID:
		return errors.New("a forced promotion has begun")
	case !isPromoting && latest != nil && latest.Sequence > point.Sequence:
		return errors.New("the broker has a later restore point")
	}
	err := vfs.WriteFileAtomic(k.fs, k.path(point.Link), document.Encode(point))
	k.mu.Lock()
	defer k.mu.Unlock()
	before := k.links[point.Link]
	k.links[point.Link] = keptPoints{latest: point, earlier: before.latest, groupsAsOf: before.groupsAsOf}
	return err
}

// Latest returns the stored point of a link, or nil. The caller must not modify it. Latest waits for a Store in progress, so
// its result is final once a forced promotion has begun.
func (k *PointKeeper) Latest(link string) *extension.StoredPoint {
	k.writing.Lock()
	defer k.writing.Unlock()
	return k.of(link).latest
}

// Confirm releases the records that only the points before the given point need, and takes over its time. allowSkips is
// extension.StoredPointStep.AllowSkips.
func (k *PointKeeper) Confirm(link string, info extension.StoredPointInfo, allowSkips bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	latest := k.links[link].latest
	if latest == nil || latest.ID != info.ID {
		return
	}
	confirmed := *latest
	confirmed.Time = info.Time
	k.links[link] = keptPoints{latest: &confirmed, skipsAllowed: allowSkips, groupsAsOf: k.links[link].groupsAsOf}
}

// NoteGroupsAsOf says when the source had the offsets that this cluster's groups have from a link. For a topic without a
// restore point, that takes the place of the point's start offsets.
func (k *PointKeeper) NoteGroupsAsOf(link string, at time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	kept := k.links[link]
	kept.groupsAsOf = at
	k.links[link] = kept
}

// Kept returns the earliest position to which a forced promotion may truncate a partition. The log must keep its records
// from that Start on, and compact nothing from that Stable on.
func (k *PointKeeper) Kept(id kafka.TopicIDPartition) (position extension.PointPosition, isKept bool) {
	img := k.image.Load()
	state := img.MirroredTopic(id.TopicID)
	if state == nil {
		return position, false
	}
	kept := k.of(state.Link)
	for _, point := range []*extension.StoredPoint{kept.earlier, kept.latest} {
		if topic := img.TopicAtPoint(state, point); topic.Lacking == "" {
			return topic.Position(id.Partition), true
		}
	}
	return position, false
}

// forgetDeletedLinks removes the points of the links that no longer exist.
func (k *PointKeeper) forgetDeletedLinks() {
	var deleted []string
	k.mu.Lock()
	for name := range k.links {
		if _, exists := k.image.Load().MirrorLink(name); !exists {
			deleted = append(deleted, name)
			delete(k.links, name)
		}
	}
	k.mu.Unlock()
	for _, name := range deleted {
		if err := k.fs.Remove(k.path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			k.logger.Warn("failed to delete the restore point of a deleted mirror link", "link", name, "cause", err)
		}
	}
}
