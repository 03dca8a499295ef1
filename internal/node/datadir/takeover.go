package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/log"
)

// Takeover checks and converts data directories last used by Apache Kafka. All checks run before anything is modified,
// and all problems are reported together.
type Takeover struct {
	fs      vfs.FS
	dirs    []string // log directories, and the metadata directory
	logDirs []string
	self    quorum.Identity
	ids     map[kafka.UUID]string // directories by id

	log   *quorum.KafkaLog
	clean bool
	// rejoin is set if the log belongs to a quorum of other nodes, whose leader is in leaderEpoch.
	rejoin      bool
	leaderEpoch int32
	// problems block the takeover.
	problems []string
	unlock   func()
}

// TakeoverError lists why Apache Kafka's directories cannot be taken over. They were not modified.
type TakeoverError struct {
	Dir      string
	Problems []string
}

func (e *TakeoverError) Error() string {
	return fmt.Sprintf("data directory %s was run by Apache Kafka and cannot be taken over (nothing was changed): %s",
		e.Dir, strings.Join(e.Problems, "; "))
}

// CheckTakeover runs the takeover checks if Apache Kafka last used the metadata directory. It returns nil if no
// conversion is needed; otherwise the directories stay locked until Release. If the checks fail, the error is a
// TakeoverError.
func (d *Directories) CheckTakeover(ctx context.Context, send SendFunc) (_ *Takeover, err error) {
	if d.formatsQuorum() {
		return nil, nil
	}
	if !d.config.HasRole("controller") {
		return nil, d.checkBrokerTakeover(ctx, send)
	}
	found, err := quorum.InspectKafka(d.fs, d.MetadataDir, d.id)
	if err != nil || found == nil || d.adoptUnstarted(found) {
		return nil, err
	}
	t := &Takeover{
		fs: d.fs, self: d.Identity(), log: found, logDirs: d.config.LogDirs(), ids: map[kafka.UUID]string{},
	}
	for dir, id := range d.IDs {
		if slices.Contains(d.toFormat(), dir) {
			continue // holds nothing, and may be missing or read-only
		}
		t.ids[id] = dir
		t.dirs = append(t.dirs, dir)
	}
	slices.Sort(t.dirs)
	if err := t.lock(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			t.Release()
		}
	}()
	// Inspect again under the lock.
	t.log, err = quorum.InspectKafka(d.fs, d.MetadataDir, d.id)
	if err != nil {
		return nil, err
	}
	if t.log == nil {
		return nil, fmt.Errorf("data directory %s changed during inspection: start again", d.MetadataDir)
	}
	if err := d.checkVoters(ctx, t, send); err != nil {
		return nil, err
	}
	if err := t.check(ctx); err != nil {
		return nil, err
	}
	if len(t.problems) > 0 {
		return nil, &TakeoverError{Dir: d.MetadataDir, Problems: t.problems}
	}
	return t, nil
}

// checkBrokerTakeover runs the takeover checks for a node with only the broker role, on the replicas in its
// directories. It uses Kafka's local copy of the metadata log; the replica manager checks the current metadata again.
func (d *Directories) checkBrokerTakeover(ctx context.Context, send SendFunc) error {
	found, err := quorum.InspectKafka(d.fs, d.MetadataDir, d.id)
	if err != nil {
		d.logger.Warn("takeover checks skipped: the local copy of the metadata log cannot be read", "cause", err)
	}
	if err != nil || found == nil {
		return nil
	}
	// The marker holds the end offset at which the checks passed. A Stele broker does not update Kafka's copy of the
	// log, so the checks apply again only after Kafka has.
	marker := filepath.Join(found.Dir, extension.FileTakeoverChecked)
	checked := fmt.Sprintln(found.EndOffset)
	if text, err := vfs.ReadFile(d.fs, marker); err == nil && string(text) == checked {
		return nil
	}
	t := &Takeover{fs: d.fs, dirs: []string{d.MetadataDir}}
	if err := t.lock(); err != nil {
		return err
	}
	defer t.Release()
	// The leader would count this broker's fetches as a voter's acknowledgements, although it stores nothing.
	if slices.Contains(found.Voters, d.id) {
		if _, err := d.confirmNotVoter(ctx, found, send); err != nil {
			t.problem("%v", err)
		}
	}
	for _, dir := range d.config.LogDirs() {
		entries, _ := d.fs.ReadDir(dir) // a directory that cannot be read goes offline
		for _, entry := range entries {
			if tp, ok := log.ParsePartitionDir(entry.Name()); ok && entry.IsDir() {
				t.checkNotTiered(found.Image, tp.Topic)
				if err := t.contents(tp.Topic, entry.Name(), filepath.Join(dir, entry.Name())); err != nil {
					return err
				}
			}
		}
	}
	if len(t.problems) > 0 {
		slices.Sort(t.problems)
		return &TakeoverError{Dir: d.MetadataDir, Problems: slices.Compact(t.problems)}
	}
	return vfs.WriteFileAtomic(d.fs, marker, []byte(checked))
}

func (t *Takeover) checkNotTiered(img *metadata.Image, topic string) {
	if img.Tiered(topic) {
		t.problem("topic %s keeps records in remote storage (remote.storage.enable), in a format of Kafka's plug-in",
			topic)
	}
}

// lock locks all directories until Release.
func (t *Takeover) lock() (err error) {
	t.unlock, err = lockDirectories(t.fs, t.dirs)
	return err
}

// Release unlocks the directories. It may be called more than once, and on nil.
func (t *Takeover) Release() {
	if t != nil && t.unlock != nil {
		t.unlock()
	}
}

func (t *Takeover) problem(format string, args ...any) {
	t.problems = append(t.problems, fmt.Sprintf(format, args...))
}

func (t *Takeover) check(ctx context.Context) error {
	t.clean = true
	for _, dir := range t.logDirs {
		if _, err := t.fs.Stat(filepath.Join(dir, log.CleanShutdownName)); err != nil {
			t.clean = false
		}
	}
	img := t.log.Image
	if err := t.checkMetadataNotLost(); err != nil {
		return err
	}
	for _, topic := range img.Topics().All() {
		t.checkNotTiered(img, topic.Name)
		for _, p := range topic.Partitions().All() {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := t.partition(topic, p); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkMetadataNotLost records a problem if the metadata log is empty although partitions exist.
func (t *Takeover) checkMetadataNotLost() error {
	if t.log.EndOffset > 0 {
		return nil
	}
	for _, dir := range t.logDirs {
		entries, err := t.fs.ReadDir(dir)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			if tp, ok := log.ParsePartitionDir(entry.Name()); ok && entry.IsDir() && tp.Topic != kafka.MetadataTopic {
				t.problem("the metadata log is empty, but there are partitions, such as %s: restore it from a backup",
					filepath.Join(dir, entry.Name()))
				return nil
			}
		}
	}
	return nil
}

// partition checks that a partition's replica is present, if it has one on this node.
func (t *Takeover) partition(topic *metadata.Topic, p *metadata.Partition) error {
	name := fmt.Sprintf("%s-%d", topic.Name, p.ID)
	if !slices.Contains(p.Replicas, t.self.NodeID) {
		return nil
	}
	if id, ok := p.Directory(t.self.NodeID); ok && !id.Reserved() && t.ids[id] == "" {
		t.problem("partition %s is assigned to the directory with id %s, which is not in log.dirs", name, id)
		return nil
	}
	dir := ""
	for _, d := range t.logDirs {
		if _, err := t.fs.Stat(filepath.Join(d, name)); err == nil {
			dir = filepath.Join(d, name)
			break
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if dir == "" {
		// After a crash, Kafka may not have created the directory yet.
		if t.clean {
			t.problem("partition %s has no directory %s in any of log.dirs: restore it, or the partition would start "+
				"empty",
				name, name)
		}
		return nil
	}
	return t.contents(topic.Name, name, dir)
}

// contents checks the records of the partition in dir, if it belongs to a coordinator's topic.
func (t *Takeover) contents(topic, name, dir string) error {
	switch topic {
	case kafka.GroupTopic:
		return t.groups(name, dir)
	case kafka.TransactionTopic:
		return t.transactions(name, dir)
	}
	return nil
}

// latestValues returns the latest value of each wanted key in a compacted partition, omitting deleted keys.
func (t *Takeover) latestValues(name, dir string, wanted func(key []byte) bool) (map[string][]byte, error) {
	values := map[string][]byte{}
	torn, err := fsck.ScanPartition(t.fs, dir, func(b record.Batch) error {
		if b.IsControl() {
			return nil
		}
		for r, err := range b.Records(record.InternalLimits) {
			if err != nil {
				return fmt.Errorf("%s: batch at offset %d: %w", dir, b.BaseOffset(), err)
			}
			switch {
			case !wanted(r.Key):
			case r.Value == nil:
				delete(values, string(r.Key))
			default:
				values[string(r.Key)] = slices.Clone(r.Value)
			}
		}
		return nil
	})
	if torn != nil && t.clean {
		t.problem("partition %s is damaged although Kafka was stopped cleanly: %v", name, torn)
	}
	return values, err
}

// groups records a problem for each group record that cannot be decoded. The coordinator skips records of unknown
// types.
func (t *Takeover) groups(name, dir string) error {
	// Offsets are by far the most records, and would all have to be held in memory.
	values, err := t.latestValues(name, dir, func(key []byte) bool { return len(key) > 1 && key[1] > 1 })
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if _, err := group.DecodeRecord([]byte(key), values[key]); errors.As(err, new(*group.CorruptRecordError)) {
			t.problem("partition %s has a record that cannot be read: key %x: %v", name, key, err)
		}
	}
	return nil
}

// transactions records a problem for each transaction state record that cannot be decoded.
func (t *Takeover) transactions(name, dir string) error {
	values, err := t.latestValues(name, dir, func([]byte) bool { return true })
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		var k kmsg.TxnMetadataKey
		var v kmsg.TxnMetadataValue
		if err := k.ReadFrom([]byte(key)); err != nil {
			t.problem("partition %s has a record that cannot be read: key %x: %v", name, key, err)
			continue
		}
		if err := v.ReadFrom(values[key]); err != nil {
			t.problem("partition %s has a record of transactional id %q that cannot be read: %v", name,
				k.TransactionalID, err)
			continue
		}
	}
	return nil
}

// TakeOver converts the checked metadata directory and releases the locks. The clean shutdown marker is left in place.
// It does nothing if t is nil.
func (d *Directories) TakeOver(t *Takeover) error {
	if t == nil {
		return nil
	}
	backup, err := d.archiveKafkaLog(t.log)
	if err != nil {
		return err
	}
	if t.rejoin {
		return d.rejoin(t, backup)
	}
	img := t.log.Image
	partitions := 0
	for _, topic := range img.Topics().All() {
		partitions += topic.NumPartitions()
	}
	d.logger.Info("taking over the data directory of an Apache Kafka node: adding a metadata snapshot and raft-state",
		"metadataDir", d.MetadataDir, "cluster", d.ClusterID, "node", d.id,
		"metadataVersion", img.MetadataVersion().String(), "endOffset", t.log.EndOffset, "epoch", t.log.Epoch,
		"topics", img.Topics().Len(), "partitions", partitions, "cleanStop", t.clean, "returned", t.log.Returned)
	if t.log.Torn != "" {
		d.logger.Warn("truncating an incomplete write at the end of the metadata log",
			"metadataDir", d.MetadataDir, "cause", t.log.Torn)
	}
	started := time.Now()
	voter := quorum.Voter{
		VoterID: d.id, VoterDirectoryID: t.self.DirectoryID, Endpoints: d.addresses.ControllerEndpoints(),
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	if err := quorum.TakeOver(d.fs, t.log, t.self, voter); err != nil {
		return fmt.Errorf("data directory %s could not be taken over and is still Apache Kafka's: %w",
			d.MetadataDir, err)
	}
	d.logger.Info("Kafka data directory taken over", "metadataDir", d.MetadataDir,
		"backup", backup, "took", time.Since(started).Round(time.Millisecond).String())
	t.Release()
	return nil
}
