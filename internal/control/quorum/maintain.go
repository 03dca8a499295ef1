package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// SnapshotRules configures metadata snapshots and retention. Zero selects Kafka's default; a negative value disables
// the rule.
type SnapshotRules struct {
	BytesBetween   int64         // metadata.log.max.record.bytes.between.snapshots
	MaxInterval    time.Duration // metadata.log.max.snapshot.interval.ms
	RetentionBytes int64         // metadata.max.retention.bytes, log and snapshots together
	Retention      time.Duration // metadata.max.retention.ms, by the age of a snapshot's records
	DeleteDelay    time.Duration // how long a retired snapshot stays as .deleted
}

// complete returns r with defaults in its zero fields.
func (r SnapshotRules) complete() SnapshotRules {
	defaults := config.Defaults()
	r.BytesBetween = cmp.Or(r.BytesBetween, defaults.Long(config.MetadataLogMaxRecordBytesBetweenSnapshots))
	r.MaxInterval = cmp.Or(r.MaxInterval, defaults.Duration(config.MetadataLogMaxSnapshotIntervalMs))
	r.RetentionBytes = cmp.Or(r.RetentionBytes, defaults.Long(config.MetadataMaxRetentionBytes))
	r.Retention = cmp.Or(r.Retention, defaults.Duration(config.MetadataMaxRetentionMs))
	r.DeleteDelay = cmp.Or(r.DeleteDelay, time.Minute)
	return r
}

// snapshotRetry is the delay after a failed snapshot.
const snapshotRetry = time.Second

// dirCheckInterval is how often a voter checks that its directory exists. Writes to open files still succeed after the
// directory is removed, but are lost when the process exits.
const dirCheckInterval = 5 * time.Second

// DirectoryGoneError means that the metadata directory was unmounted or deleted.
type DirectoryGoneError struct{ Dir string }

func (e *DirectoryGoneError) Error() string {
	return fmt.Sprintf("the metadata directory %s is gone while the node runs: put its volume back and start again",
		e.Dir)
}

// snapshotter creates snapshots and deletes old ones. It runs on the Core's goroutine, except for writing the file.
//
// Invariant: every snapshot in list ends at or above the log start, and at most one write is running. list is replaced
// and never modified, because published statuses share it.
type snapshotter struct {
	fs    vfs.FS
	dir   string
	store *storage
	rules SnapshotRules
	log   *slog.Logger
	// background runs a snapshot write.
	background func(work func())

	list []SnapshotID // existing snapshots, oldest first
	// head holds the control records after the latest snapshot's header. They are carried forward so that Kafka can
	// still read a dynamic quorum's log.
	head         []metadata.ControlRecord
	bytes        int64     // appended since the last snapshot
	since        time.Time // time of the last snapshot or of startup
	running      bool      // a write has begun, and its result has not been taken from finished
	retry        time.Time // earliest next attempt after a failure
	lastDirCheck time.Time // last directory check
	// finished delivers the result of a background write.
	finished chan snapshotOutcome
	retired  []retiredSnapshot
}

// snapshotOutcome is the result of a background write, with the quorum as of the snapshot's position.
type snapshotOutcome struct {
	pos        position
	membership *pb.ConfState
	voters     []Voter
	started    time.Time
	err        error
}

// retiredSnapshot is a renamed snapshot file that is deleted at due.
type retiredSnapshot struct {
	name string
	due  time.Time
}

func newSnapshotter(
	fsys vfs.FS, dir string, store *storage, rules SnapshotRules, now time.Time, background func(work func()),
	logger *slog.Logger,
) (*snapshotter, error) {
	k := &snapshotter{
		fs: fsys, dir: dir, store: store, rules: rules, background: background, log: logger, since: now,
		finished: make(chan snapshotOutcome, 1),
	}
	return k, k.reload(now)
}

// reload lists the snapshots on disk and removes those below the log start offset, as is needed after installing a
// leader's snapshot.
func (k *snapshotter) reload(now time.Time) error {
	found, err := listSnapshots(k.fs, k.dir)
	if err != nil {
		return err
	}
	k.bytes = 0
	k.list = nil
	for _, id := range found {
		// An observer that loaded a snapshot below the log start could not continue from it.
		if id.EndOffset >= k.store.state.base.EndOffset {
			k.list = append(k.list, id)
		} else if err := k.remove(id, now); err != nil {
			return err
		}
	}
	if n := len(k.list); n > 0 {
		k.head, err = snapshotHead(k.fs, filepath.Join(k.dir, k.list[n-1].file()))
	}
	return err
}

// snapshotHead returns the KRaftVersion and Voters records that follow a snapshot's header.
func snapshotHead(fsys vfs.FS, name string) (head []metadata.ControlRecord, err error) {
	data, err := vfs.ReadFile(fsys, name)
	if err != nil || len(data) < record.HeaderSize {
		return nil, err
	}
	size := record.Batch(data).Length()
	if size < record.HeaderSize || size > len(data) || !record.Batch(data).IsControl() {
		return nil, nil // loading the snapshot reports the corruption
	}
	controls, _, err := recordsOf(record.Batch(data[:size:size]))
	if err != nil {
		return nil, nil // as above
	}
	for _, rec := range controls {
		if t := rec.ControlType(); t == record.KRaftVersion || t == record.KRaftVoters {
			head = append(head, rec)
		}
	}
	return head, nil
}

// headFor returns head with the voter set replaced.
func (k *snapshotter) headFor(voters []Voter) []metadata.ControlRecord {
	head := slices.Clone(k.head)
	for i, rec := range head {
		if rec.ControlType() == record.KRaftVoters {
			head[i] = &metadata.Voters{Voters: voters}
		}
	}
	return head
}

// remove renames a snapshot for delayed deletion, since it may still have readers.
func (k *snapshotter) remove(id SnapshotID, now time.Time) error {
	name := filepath.Join(k.dir, id.String()+deletedSuffix)
	err := k.fs.Rename(filepath.Join(k.dir, id.file()), name)
	if errors.Is(err, fs.ErrNotExist) {
		// If the leader's snapshot is installed just after this node has written its own, both reload and
		// snapshotFinished remove the older one. An error would end the node.
		return nil
	}
	if err != nil {
		return err
	}
	k.retired = append(k.retired, retiredSnapshot{name: name, due: now.Add(k.rules.DeleteDelay)})
	return nil
}

// grew adds n to the bytes appended since the latest snapshot.
func (k *snapshotter) grew(n int) { k.bytes += int64(n) }

// due reports whether a snapshot is needed because of size, age or a voter change.
func (k *snapshotter) due(now time.Time) bool {
	if k.running || now.Before(k.retry) {
		return false
	}
	if k.store.state.snapshot.Index < k.store.changed {
		// Raft has no snapshot to send until one includes the last voter change; see storage.Snapshot.
		return true
	}
	if k.bytes == 0 {
		return false // the latest snapshot is current, however old it is
	}
	enoughBytes := k.rules.BytesBetween > 0 && k.bytes >= k.rules.BytesBetween
	oldEnough := k.rules.MaxInterval > 0 && now.Sub(k.since) >= k.rules.MaxInterval
	return enoughBytes || oldEnough
}

// begin writes img, which ends at pos, in the background. The result is sent to finished.
func (k *snapshotter) begin(
	img *metadata.Image, pos position, membership *pb.ConfState, voters []Voter, now time.Time,
) {
	if invariant.Enabled {
		invariant.Check(img.Offset() == pos.EndOffset-1,
			"expected the image of a snapshot that ends at offset %d to end there too, but it ends at %d",
			pos.EndOffset, img.Offset()+1)
	}
	k.running = true
	k.bytes = 0
	k.since = now
	outcome := snapshotOutcome{
		pos: pos, membership: proto.Clone(membership).(*pb.ConfState), voters: voters, started: now,
	}
	head := k.headFor(voters)
	// The image is immutable, so the event loop can go on while it is encoded.
	k.background(func() {
		values, err := img.Encoded()
		if err == nil {
			err = writeSnapshot(k.fs, k.dir, pos.snapshotID(), pos.Timestamp, slices.Values(values), head...)
		}
		outcome.err = err
		k.finished <- outcome
	})
}

// wait waits for a running snapshot write and discards its result.
func (k *snapshotter) wait() {
	if k.running {
		<-k.finished
		k.running = false
	}
}

// retain deletes the oldest snapshots, and the log up to the next one, while the size or age limit is exceeded. The
// latest snapshot is always kept.
func (k *snapshotter) retain(now time.Time) error {
	for len(k.list) >= 2 {
		large, err := k.tooLarge()
		if err != nil {
			return err
		}
		old, err := k.tooOld(k.list[0], now)
		if err != nil {
			return err
		}
		if !large && !old {
			return nil
		}
		if err := k.retire(now); err != nil {
			return err
		}
	}
	return nil
}

// tooLarge reports whether the log and the snapshots together exceed the retention size.
func (k *snapshotter) tooLarge() (bool, error) {
	if k.rules.RetentionBytes < 0 {
		return false, nil
	}
	total := k.store.log.Size()
	for _, id := range k.list {
		info, err := k.fs.Stat(filepath.Join(k.dir, id.file()))
		if err != nil {
			return false, err
		}
		total += info.Size()
	}
	return total > k.rules.RetentionBytes, nil
}

// tooOld reports whether the last batch in a snapshot is older than the retention time.
func (k *snapshotter) tooOld(id SnapshotID, now time.Time) (bool, error) {
	if k.rules.Retention < 0 {
		return false, nil
	}
	pos, err := k.store.positionAt(id.EndOffset)
	if err != nil {
		return false, err
	}
	return now.UnixMilli()-pos.Timestamp > k.rules.Retention.Milliseconds(), nil
}

// retire advances the log start offset to the second snapshot and removes the first.
func (k *snapshotter) retire(now time.Time) error {
	oldest, next := k.list[0], k.list[1]
	base, err := k.store.positionAt(next.EndOffset)
	if err != nil {
		return err
	}
	from := k.store.state.base.EndOffset
	// Move the log start first. After a crash, cleanSnapshots then removes the old snapshot.
	if err := k.store.startAt(base); err != nil {
		return err
	}
	if _, err := k.store.log.Retain(now); err != nil {
		return err
	}
	k.log.Info("metadata log start moved", "topic", kafka.MetadataTopic, "partition", 0, "from", from,
		"to", base.EndOffset, "cause", "retention", "snapshot", oldest.String())
	k.list = slices.Clone(k.list[1:])
	return k.remove(oldest, now)
}

// sweep deletes the snapshots and segments whose deletion delay has passed.
func (k *snapshotter) sweep(now time.Time) error {
	k.store.log.DeleteDue(now)
	for len(k.retired) > 0 && !now.Before(k.retired[0].due) {
		// A file that is gone already needs no deletion.
		if err := k.fs.Remove(k.retired[0].name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		k.retired = k.retired[1:]
	}
	return nil
}

// checkDir periodically verifies that the directory exists.
func (k *snapshotter) checkDir(now time.Time) error {
	if now.Sub(k.lastDirCheck) < dirCheckInterval {
		return nil
	}
	k.lastDirCheck = now
	if _, err := k.fs.Stat(k.dir); errors.Is(err, fs.ErrNotExist) {
		return &DirectoryGoneError{k.dir}
	}
	return nil
}

// maintain runs the directory check and delayed deletions, checkpoints the commit index, and starts a snapshot if one
// is due.
func (c *Core) maintain(now time.Time) error {
	if err := errors.Join(c.snapshotter.checkDir(now), c.snapshotter.sweep(now)); err != nil {
		return err
	}
	if len(c.node.voters) == 1 { // no other voter could supply entries that this one loses
		if err := c.node.store.checkpointCommit(now); err != nil {
			return err
		}
	}
	// A snapshot that ends inside a metadata transaction would lack its first records, which the log then no longer
	// has.
	atBoundary := !c.machine.controller.CommittedInTransaction()
	hasNewEntries := c.node.applied.EndOffset > c.node.store.state.snapshot.EndOffset
	// Do not wait for proposals in flight: they may need the vote of a new voter, which needs this snapshot first.
	if atBoundary && hasNewEntries && c.snapshotter.due(now) {
		c.snapshotter.begin(c.Committed(), c.node.applied, c.node.membership, c.node.voters, now)
	}
	return nil
}

// snapshotFinished records a completed snapshot and applies retention.
func (c *Core) snapshotFinished(s snapshotOutcome) error {
	c.snapshotter.running = false
	if s.err != nil {
		c.snapshotter.retry = c.o.Now().Add(snapshotRetry)
		// Not fatal, because the log is intact. The next append or checkDir detects a failed disk, and a full one may
		// have space by the next attempt.
		c.log.Error("metadata snapshot failed", "endOffset", s.pos.EndOffset, "epoch", s.pos.Term, "error", s.err)
		return nil
	}
	newest := c.node.store.state.snapshot
	if s.pos == newest {
		// The leader's snapshot of the same position was installed during the write. They share one file, which must
		// stay.
		return nil
	}
	if s.pos.EndOffset <= newest.EndOffset {
		// A newer snapshot from the leader was installed during the write.
		return c.snapshotter.remove(s.pos.snapshotID(), c.o.Now())
	}
	if err := c.node.store.snapshotTaken(s.pos, s.membership, s.voters); err != nil {
		return err
	}
	now := c.o.Now()
	c.snapshotter.list = append(slices.Clone(c.snapshotter.list), s.pos.snapshotID())
	c.log.Info("metadata snapshot written", "topic", kafka.MetadataTopic, "partition", 0, "endOffset", s.pos.EndOffset,
		"epoch", s.pos.Term, "took", now.Sub(s.started))
	if err := c.snapshotter.retain(now); err != nil {
		return err
	}
	c.board.update(func(st *Status) { st.snapshots = c.snapshotter.list })
	return nil
}

// SnapshotWritten processes the result of a snapshot write run by Options.Background, if one has finished.
func (c *Core) SnapshotWritten() error {
	select {
	case s := <-c.snapshotter.finished:
		return c.snapshotFinished(s)
	default:
		return nil
	}
}
