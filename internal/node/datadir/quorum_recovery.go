package datadir

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/advertise"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Stopped is a node that is not running. Its directories are locked until Close.
type Stopped struct {
	dirs   *Directories
	unlock func()
}

// OpenStopped locks the directories of the node that c configures. It fails if the node is running, if its metadata
// directory is not formatted, or if a directory is unreadable or is from a later release.
func OpenStopped(fsys vfs.FS, c *config.Broker) (*Stopped, error) {
	d := &Directories{config: c, fs: fsys, id: int32(c.Int(config.NodeID)), addresses: advertise.Addresses{Config: c}}
	if err := d.readPlan(); err != nil {
		return nil, err
	}
	if err := errors.Join(slices.Collect(maps.Values(d.Failed))...); err != nil {
		return nil, fmt.Errorf("%w; repair it, or remove it from log.dirs to give up its replicas", err)
	}
	if d.formatsQuorum() {
		return nil, fmt.Errorf("metadata directory %s is empty: check the settings; if the disk is new, run "+
			"`stele storage format` with the cluster's id first", d.MetadataDir)
	}
	d.exclude(d.toFormat())
	unlock, err := lockDirectories(fsys, slices.Sorted(maps.Keys(d.IDs)))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, fmt.Errorf("%w; stop the node first", err)
	}
	if err != nil {
		return nil, err
	}
	return &Stopped{d, unlock}, nil
}

// Close releases the locks.
func (s *Stopped) Close() { s.unlock() }

// Report describes the node's copy of the metadata and its replicas. progress is called after each replica, with the
// number read so far.
func (s *Stopped) Report(ctx context.Context, progress func(replicas int)) (quorumrecovery.Report, error) {
	d := s.dirs
	r := quorumrecovery.Report{
		Version: quorumrecovery.ReportVersion, ClusterID: d.ClusterID, Node: d.id, Time: time.Now(),
		Controller: d.config.HasRole("controller"), MetadataDirectory: d.Identity().DirectoryID,
		LogDirectories: []kafka.UUID{}, Replicas: []quorumrecovery.Replica{},
	}
	if err := d.ReadMinQuorumEpoch(); err != nil {
		return r, err
	}
	r.QuorumEpoch = max(d.minQuorumEpoch, quorum.StoredEpoch(d.fs, d.MetadataDir))
	logged, logErr := quorum.ReadCopy(d.fs, d.MetadataDir)
	saved, savedErr := d.readSavedMetadata()
	if err := errors.Join(logErr, savedErr); err != nil {
		r.MetadataError = err.Error()
	}
	r.Metadata = logged
	if saved.Newer(logged) {
		r.Metadata = saved
	}
	if !d.config.HasRole("broker") {
		return r, nil
	}
	r.TopicDefaults = topicDefaults(d.config)
	for _, dir := range d.config.LogDirs() {
		if id, formatted := d.IDs[filepath.Clean(dir)]; formatted {
			r.LogDirectories = append(r.LogDirectories, id)
			if err := s.reportReplicas(ctx, &r, dir, id, progress); err != nil {
				return r, err
			}
		}
	}
	return r, nil
}

func (s *Stopped) reportReplicas(
	ctx context.Context, r *quorumrecovery.Report, dir string, id kafka.UUID, progress func(int),
) error {
	fsys := s.dirs.fs
	entries, err := fsys.ReadDir(dir)
	if err != nil {
		return err
	}
	tails := log.NewTailReader(fsys, dir)
	for _, entry := range entries {
		tp, ok := log.ParsePartitionDir(entry.Name())
		if !ok || !entry.IsDir() || tp.Topic == kafka.MetadataTopic {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		path := filepath.Join(dir, entry.Name())
		tail, err := tails.Read(path, tp)
		var topicID kafka.UUID
		if err == nil {
			topicID, err = log.ReadPartitionMetadata(fsys, path)
			if errors.Is(err, fs.ErrNotExist) && tail.EndOffset == 0 {
				continue // its creation was interrupted
			}
		}
		if err != nil {
			return fmt.Errorf("reading the replica in %s: %w; move the directory away to give it up", path, err)
		}
		r.Replicas = append(r.Replicas, quorumrecovery.Replica{
			Topic: tp.Topic, TopicID: topicID, Partition: tp.Partition, Directory: id, EndOffset: tail.EndOffset,
			LastEpoch: tail.LastEpoch, HighWatermark: tail.HighWatermark, Uncommitted: tail.Uncommitted,
			CommittedEpoch: tail.CommittedEpoch, Remote: tail.Remote,
		})
		progress(len(r.Replicas))
	}
	return nil
}

// topicDefaults returns the settings with which a broker creates topics.
func topicDefaults(c *config.Broker) map[string]quorumrecovery.TopicDefaults {
	all := map[string]quorumrecovery.TopicDefaults{"": {ReplicationFactor: c.Int(config.DefaultReplicationFactor)}}
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, events.Topic} {
		setting, _ := config.ReplicationSetting(name) // all these topics are internal
		factor := c.Int(setting)
		if topic, ok := api.InternalTopic(c, name, factor); ok {
			configs := map[string]string{}
			for _, setting := range topic.Configs {
				configs[setting.Name] = *setting.Value
			}
			all[name] = quorumrecovery.TopicDefaults{
				Partitions: topic.NumPartitions, ReplicationFactor: factor, Configs: configs,
			}
		}
	}
	return all
}

// RecoverOptions correspond to the arguments of `stele quorum recover`; see quorumrecovery.Options.
type RecoverOptions struct {
	Reports    []quorumrecovery.Report
	Lost       []int32
	AfterEpoch int32
	// RestorePoint is the result of ReadRestorePoint.
	RestorePoint *quorumrecovery.RestorePoint
	DryRun       bool
}

// Recover makes this controller the only voter of a new quorum, with metadata that is rebuilt from the reports. backup
// is the archive of the replaced files, or "" for a dry run. After a failure or crash the call can be repeated; until
// then the node has its old state or its new one, or does not start.
func (s *Stopped) Recover(o RecoverOptions) (plan *quorumrecovery.Plan, backup string, err error) {
	d := s.dirs
	if err := s.checkController(); err != nil {
		return nil, "", err
	}
	directory := kafka.NewUUID(rand.Reader)
	plan, err = quorumrecovery.New(quorumrecovery.Options{
		ClusterID: d.ClusterID, Node: d.id, Directory: directory, Reports: o.Reports, Lost: o.Lost,
		AfterEpoch: o.AfterEpoch, RestorePoint: o.RestorePoint, AdmitsNode: s.admitsNode,
	})
	if err != nil {
		return nil, "", err
	}
	// The epoch equals the plan's after a recovery that was never started.
	own := o.Reports[slices.IndexFunc(o.Reports, func(r quorumrecovery.Report) bool { return r.Node == d.id })]
	if epoch := quorum.StoredEpoch(d.fs, d.MetadataDir); epoch > own.QuorumEpoch && epoch != plan.QuorumEpoch {
		return nil, "", fmt.Errorf("this node has run since its report was made (quorum epoch %d, then %d): if the "+
			"quorum is still lost, stop all nodes and create all reports again", epoch, own.QuorumEpoch)
	}
	if o.DryRun {
		return plan, "", nil
	}
	if backup, err = s.changeDirectoryID(directory); err != nil {
		return nil, "", err
	}
	voter := quorum.Voter{
		VoterID: d.id, VoterDirectoryID: directory, Endpoints: d.addresses.ControllerEndpoints(),
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	if err := quorum.Recover(d.fs, d.MetadataDir, d.Identity(), voter, plan.Metadata); err != nil {
		return nil, "", fmt.Errorf("writing the metadata log: %w; run the command again", err)
	}
	return plan, backup, nil
}

// ResetOptions correspond to the flags of `stele quorum reset`.
type ResetOptions struct {
	// Force allows the reset of a quorum's only voter.
	Force  bool
	DryRun bool
}

// Reset discards this controller's metadata log and vote, and keeps its replicas. It returns the archive of the
// replaced files, or "" for a dry run. It can be repeated like Recover.
func (s *Stopped) Reset(o ResetOptions) (backup string, err error) {
	d := s.dirs
	if err := s.checkController(); err != nil {
		return "", err
	}
	epoch := quorum.StoredEpoch(d.fs, d.MetadataDir)
	sole := quorum.SoleVoter(d.fs, d.MetadataDir, d.id)
	if sole && epoch > 0 && epoch == metadata.GenerationStart(epoch) {
		return "", fmt.Errorf("node %d holds the recovered quorum: reset only the other controllers", d.id)
	}
	if sole && !o.Force {
		return "", fmt.Errorf("node %d is the only voter of its quorum, so it may have the only metadata log: "+
			"pass --force to discard it", d.id)
	}
	if o.DryRun {
		return "", nil
	}
	if backup, err = s.changeDirectoryID(kafka.NewUUID(rand.Reader)); err != nil {
		return "", err
	}
	if err := quorum.Reset(d.fs, d.MetadataDir, d.Identity()); err != nil {
		return "", fmt.Errorf("emptying the metadata log: %w; run the command again", err)
	}
	return backup, nil
}

func (s *Stopped) checkController() error {
	if !s.dirs.config.HasRole("controller") {
		return fmt.Errorf("node %d does not have the controller role: run this command on a controller", s.dirs.id)
	}
	_, err := s.dirs.fs.Stat(filepath.Join(s.dirs.MetadataDir, kafka.MetadataTopic+"-0"))
	if err != nil {
		return fmt.Errorf("node %d was not formatted as a controller: %w", s.dirs.id, err)
	}
	return nil
}

// changeDirectoryID archives meta.properties and the metadata log, then gives the metadata directory a new ID. From
// then on the old quorum state is rejected at startup.
func (s *Stopped) changeDirectoryID(id kafka.UUID) (backup string, err error) {
	plan := s.dirs.Plan
	backup = filepath.Join(plan.MetadataDir, fmt.Sprintf("metadata-backup-%s.tar", plan.IDs[plan.MetadataDir]))
	if err := archiveMetadata(s.dirs.fs, plan.MetadataDir, backup); err != nil {
		return "", fmt.Errorf("writing the backup %s (nothing was changed): %w", backup, err)
	}
	plan.IDs[plan.MetadataDir] = id
	return backup, plan.write(s.dirs.fs, plan.MetadataDir, 1)
}
