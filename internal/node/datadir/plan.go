package datadir

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
)

// metaPropertiesName is the file that holds a directory's cluster, node and directory IDs.
const metaPropertiesName = "meta.properties"

// metaPropertiesHint describes the file's content in errors that ask to restore it.
const metaPropertiesHint = "version=1 and the original cluster.id, node.id and directory.id"

// DirectoryError reports an unusable data directory. The directory was not modified.
type DirectoryError struct {
	Dir    string
	Reason string
	Err    error
}

func (e *DirectoryError) Error() string {
	if e.Err != nil {
		return fmt.Sprintf("data directory %s: %s: %v", e.Dir, e.Reason, e.Err)
	}
	return fmt.Sprintf("data directory %s: %s", e.Dir, e.Reason)
}

func (e *DirectoryError) Unwrap() error { return e.Err }

// Plan records the identity of the data directories and which of them need formatting.
type Plan struct {
	ClusterID   string
	NodeID      int32
	MetadataDir string
	// IDs maps cleaned paths, as used by log.Dirs, to directory IDs. It includes new directories.
	IDs map[string]kafka.UUID
	// Failed maps unreadable or full log directories to the cause. The node starts without them.
	Failed map[string]error
	fresh  []string
	// missing is the subset of fresh that does not exist yet.
	missing []string
	// rewrite lists the directories whose meta.properties lacks a directory ID.
	rewrite []string
	v0      map[string]bool
}

// newPlan inspects the data directories without modifying them. Missing or empty ones are planned for
// formatting, and unreadable log directories are marked as failed. clusterID is "" if it is not configured.
//
// It fails if a directory has foreign files or belongs to another cluster or node, or if the metadata directory or all
// log directories are unusable.
func newPlan(
	fsys vfs.FS, dirs []string, metadataDir string, nodeID int32, clusterID string,
) (*Plan, error) {
	plan := &Plan{
		ClusterID: clusterID, NodeID: nodeID, MetadataDir: filepath.Clean(metadataDir), IDs: map[string]kafka.UUID{},
		Failed: map[string]error{}, v0: map[string]bool{},
	}
	var all []string
	for _, dir := range append(slices.Clone(dirs), metadataDir) {
		if dir = filepath.Clean(dir); !slices.Contains(all, dir) {
			all = append(all, dir)
		}
	}
	from := "cluster.id in the configuration"
	seen := map[kafka.UUID]string{}
	for _, dir := range all {
		file := filepath.Join(dir, metaPropertiesName)
		text, err := vfs.ReadFile(fsys, file)
		if full := checkDiskSpace(fsys, dir, err == nil); full != nil {
			if dir == plan.MetadataDir {
				return nil, full
			}
			plan.Failed[dir] = full
			continue
		}
		if errors.Is(err, fs.ErrNotExist) {
			err := checkFormattable(fsys, dir)
			var unreadable *unreadableError
			if dir != plan.MetadataDir && errors.As(err, &unreadable) {
				plan.Failed[dir] = err
				continue
			}
			if err != nil {
				return nil, err
			}
			plan.fresh = append(plan.fresh, dir)
			if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) {
				plan.missing = append(plan.missing, dir)
			}
			continue
		}
		if err != nil {
			err = &DirectoryError{Dir: dir, Reason: "cannot be read", Err: err}
			if dir == plan.MetadataDir {
				return nil, err
			}
			plan.Failed[dir] = err
			continue
		}
		props, err := metadata.ParseMetaProperties(text)
		if err != nil {
			return nil, &DirectoryError{Dir: dir, Reason: file, Err: err}
		}
		if props.ClusterID == "" && props.NodeID == nil {
			return nil, &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf("%s is damaged: it names neither a cluster nor a node; restore it (%s)",
					file, metaPropertiesHint),
			}
		}
		if props.NodeID != nil && *props.NodeID != nodeID {
			return nil, &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf("%s has node.id=%d, this node is configured as %d: set node.id=%d, or "+
					"give this node a directory of its own",
					file, *props.NodeID, nodeID, *props.NodeID),
			}
		}
		if plan.ClusterID == "" {
			plan.ClusterID, from = props.ClusterID, file
		} else if props.ClusterID != "" && props.ClusterID != plan.ClusterID {
			return nil, &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf(
					"%s has cluster.id=%s, but %s has %s: this directory belongs to another cluster", file,
					props.ClusterID, from, plan.ClusterID),
			}
		}
		id := props.DirectoryID
		switch {
		case id == kafka.ZeroUUID:
			id = kafka.NewUUID(rand.Reader)
			if voter, ok := quorum.StoredDirectoryID(fsys, dir); ok && dir == metadataDir {
				id = voter
			}
			plan.rewrite = append(plan.rewrite, dir)
			plan.v0[dir] = props.Version == 0
		case id.Reserved():
			return nil, &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf("%s has directory.id=%s, which is reserved", file, id),
			}
		}
		if other, twice := seen[id]; twice {
			return nil, &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf("directory.id=%s is also that of %s: one of them is a copy", id, other),
			}
		}
		seen[id], plan.IDs[dir] = dir, id
	}
	if err := plan.checkAnyUsable(dirs); err != nil {
		return nil, err
	}
	for _, dir := range plan.fresh {
		plan.IDs[dir] = kafka.NewUUID(rand.Reader)
	}
	if plan.ClusterID == "" {
		plan.ClusterID = kafka.NewUUID(rand.Reader).String()
	}
	return plan, nil
}

// checkAnyUsable returns an error if every log directory has failed.
func (p *Plan) checkAnyUsable(dirs []string) (first error) {
	for _, dir := range dirs {
		failed := p.Failed[filepath.Clean(dir)]
		if failed == nil {
			return nil
		}
		if first == nil {
			first = failed
		}
	}
	return first
}

// unreadableError marks an I/O error from listing a directory.
type unreadableError struct{ err error }

func (e *unreadableError) Error() string { return e.err.Error() }
func (e *unreadableError) Unwrap() error { return e.err }

// Free bytes required for the small files that a first start and a restart write.
const (
	minSpaceToFormat  = 256 << 10
	minSpaceToRestart = 32 << 10
)

// checkDiskSpace returns an error if dir has too little free space to start. The reserve file counts as free.
func checkDiskSpace(fsys vfs.FS, dir string, formatted bool) error {
	at := filepath.Clean(dir)
	least := int64(minSpaceToFormat)
	if formatted {
		least = minSpaceToRestart - diskspace.Ballast(fsys, dir)
	}
	for {
		_, usable, err := fsys.Usage(at)
		if errors.Is(err, fs.ErrNotExist) && filepath.Dir(at) != at {
			at = filepath.Dir(at)
			continue
		}
		if err == nil && usable < least {
			return &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf(
					"the disk is full (%d bytes are free): free disk space, or use another directory", usable),
			}
		}
		return nil // other errors are reported when the directory is read
	}
}

// volumeEntries are the directories that file systems and tools put into an otherwise empty volume.
var volumeEntries = []string{"lost+found", ".snapshot", ".snapshots", ".zfs", ".fseventsd", ".Spotlight-V100", ".Trashes"}

// segmentFile matches the files of a partition, whose directory may have been given as a log directory by mistake.
var segmentFile = regexp.MustCompile(`^\d{20}\.`)

// ownHiddenPrefix starts the names of Stele's own hidden files and directories in a log directory, such as the reserve
// file. `rm -rf DIR/*` leaves them behind, like the lock file and the clean shutdown marker.
const ownHiddenPrefix = ".stele-"

// checkFormattable returns an error if dir may hold records, or the directories of another program. The remains of an
// interrupted format do not count.
func checkFormattable(fsys vfs.FS, dir string) error {
	entries, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &DirectoryError{Dir: dir, Reason: "cannot be read", Err: &unreadableError{err}}
	}
	if used := filepath.Join(dir, kafka.MetadataTopic+"-0"); slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.Name() == filepath.Base(used)
	}) && everUsed(fsys, used) {
		return &DirectoryError{
			Dir: dir, Reason: fmt.Sprintf("it holds a metadata log but no %s: do not empty it, restore that file (%s)",
				metaPropertiesName, metaPropertiesHint),
		}
	}
	for _, entry := range entries {
		name := entry.Name()
		switch {
		case slices.Contains(volumeEntries, name), leftByFormat(name), strings.HasPrefix(name, ownHiddenPrefix):
		case entry.Type().IsRegular() && !segmentFile.MatchString(name):
			// Start scripts keep files such as a cluster ID in the volume, and Kafka ignores them too.
		case name == kafka.MetadataTopic+"-0" && entry.IsDir() && !everUsed(fsys, filepath.Join(dir, name)):
		default:
			return &DirectoryError{
				Dir: dir, Reason: fmt.Sprintf(
					"it holds %s but no %s, so it is not Stele's or Kafka's: name another directory, or empty this one",
					name, metaPropertiesName),
			}
		}
	}
	return nil
}

// leftByFormat reports whether an interrupted format can leave this file behind. Without partitions such files hold no
// data.
func leftByFormat(name string) bool {
	switch name {
	case log.LockName, log.CleanShutdownName, log.RecoveryPointCheckpoint, log.LogStartCheckpoint,
		log.HighWatermarkCheckpoint, "bootstrap.checkpoint":
		return true
	}
	return strings.HasSuffix(name, ".tmp")
}

// removeStaleMarkers removes the clean shutdown marker from the directories to format. It is left from the node whose
// data was deleted, and would tell the controller that this broker still has all its records (KIP-966).
func (p *Plan) removeStaleMarkers(fsys vfs.FS) error {
	for _, dir := range p.fresh {
		marker := filepath.Join(dir, log.CleanShutdownName)
		if _, err := fsys.Stat(marker); err != nil {
			continue // a directory that cannot be read goes offline when it is opened
		}
		if err := errors.Join(fsys.Remove(marker), fsys.SyncDir(dir)); err != nil {
			return &DirectoryError{Dir: dir, Reason: "cannot be formatted", Err: err}
		}
	}
	return nil
}

// undo removes the files that a failed start wrote to new directories. The caller holds the directory locks, and calls
// removeMissing afterwards.
func (p *Plan) undo(fsys vfs.FS) {
	for _, dir := range p.fresh {
		entries, err := fsys.ReadDir(dir)
		if err != nil {
			continue
		}
		for _, entry := range entries {
			// Ignore errors: the next start accepts the remains of an interrupted format.
			switch name := entry.Name(); {
			case name == log.LockName: // still locked
			case name == metaPropertiesName, leftByFormat(name):
				_ = fsys.Remove(filepath.Join(dir, name))
			case name == kafka.MetadataTopic+"-0" && !everUsed(fsys, filepath.Join(dir, name)):
				_ = fsys.RemoveAll(filepath.Join(dir, name))
			}
		}
	}
}

// removeMissing removes the directories that did not exist, if they are empty.
func (p *Plan) removeMissing(fsys vfs.FS) {
	for _, dir := range p.missing {
		_ = fsys.Remove(dir)
	}
}

// everUsed reports whether a metadata log was ever opened in dir.
func everUsed(fsys vfs.FS, dir string) bool {
	entries, err := fsys.ReadDir(dir)
	return err != nil || slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return strings.HasSuffix(e.Name(), ".log")
	})
}

// exclude takes log directories that could not be opened out of the plan, so that the node starts on the others.
// The metadata directory is never excluded.
func (p *Plan) exclude(offline []string) {
	exclude := func(dir string) bool {
		if dir == p.MetadataDir || !slices.Contains(offline, dir) {
			return false
		}
		delete(p.IDs, dir) // the id was never written
		return true
	}
	p.fresh, p.rewrite = slices.DeleteFunc(p.fresh, exclude), slices.DeleteFunc(p.rewrite, exclude)
}

// toFormat returns the directories to format, sorted.
func (p *Plan) toFormat() []string { return slices.Sorted(slices.Values(p.fresh)) }

// formatsQuorum reports whether the metadata directory needs formatting.
func (p *Plan) formatsQuorum() bool { return slices.Contains(p.fresh, p.MetadataDir) }

// apply formats the new directories and assigns missing directory IDs. The caller holds the directory locks. format
// writes the initial quorum state. meta.properties is written last, so its presence marks a complete format.
func (p *Plan) apply(fsys vfs.FS, format func(dir string, id kafka.UUID) error) error {
	for _, dir := range p.fresh {
		if err := fsys.MkdirAll(dir, 0o755); err != nil {
			return &DirectoryError{Dir: dir, Reason: "cannot be created", Err: err}
		}
		// Sync the parent so that a voter's directory survives power loss. This is best effort: the parent may be
		// unreadable.
		_ = fsys.SyncDir(filepath.Dir(dir))
		if dir == p.MetadataDir && format != nil {
			if err := fsys.RemoveAll(filepath.Join(dir, kafka.MetadataTopic+"-0")); err != nil {
				return &DirectoryError{Dir: dir, Reason: "cannot be formatted", Err: err}
			}
			if err := format(dir, p.IDs[dir]); err != nil {
				return &DirectoryError{Dir: dir, Reason: "cannot be formatted", Err: err}
			}
		}
		if err := p.write(fsys, dir, 1); err != nil {
			return err
		}
	}
	for _, dir := range p.rewrite {
		version := 1
		if p.v0[dir] {
			version = 0
		}
		if err := p.write(fsys, dir, version); err != nil {
			return err
		}
	}
	return nil
}

func (p *Plan) write(fsys vfs.FS, dir string, version int) error {
	props := metadata.MetaProperties{
		Version: version, ClusterID: p.ClusterID, NodeID: &p.NodeID, DirectoryID: p.IDs[dir],
	}
	if err := vfs.WriteFileAtomic(fsys, filepath.Join(dir, metaPropertiesName), props.Format()); err != nil {
		return &DirectoryError{Dir: dir, Reason: "cannot be formatted", Err: err}
	}
	return nil
}

// lockDirectories locks existing directories without opening their logs. unlock removes the lock files that had to be
// created, and may be called more than once.
func lockDirectories(fsys vfs.FS, dirs []string) (unlock func(), err error) {
	var held []func()
	unlock = func() {
		for _, f := range held {
			f()
		}
		held = nil
	}
	for _, dir := range dirs {
		name := filepath.Join(dir, log.LockName)
		_, missing := fsys.Stat(name)
		lock, err := fsys.Lock(name)
		if err != nil {
			unlock()
			if errors.Is(err, vfs.ErrLocked) {
				return nil, fmt.Errorf("log directory %s is in use: %w", dir, err)
			}
			return nil, err
		}
		held = append(held, func() {
			if errors.Is(missing, fs.ErrNotExist) {
				_ = fsys.Remove(name)
			}
			lock.Close()
		})
	}
	return unlock, nil
}
