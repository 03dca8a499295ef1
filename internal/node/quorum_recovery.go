package node

import (
	"archive/tar"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Stopped is a node that is not running. Its directories are locked until Close.
type Stopped struct {
	n      *Node
	unlock func()
}

// OpenStopped locks the directories of the node that c configures. It fails if the node is running, if its metadata
// directory is not formatted, or if a log directory is unreadable.
func OpenStopped(fsys vfs.FS, c *config.Broker) (*Stopped, error) {
	n := &Node{config: c, fs: fsys, id: int32(c.Int("node.id"))}
	var err error
	if n.plan, err = newDirectoryPlan(fsys, c.LogDirs(), c.MetadataDir(), n.id, c.String("cluster.id")); err != nil {
		return nil, err
	}
	if err := errors.Join(slices.Collect(maps.Values(n.plan.Failed))...); err != nil {
		return nil, fmt.Errorf("%w; repair it, or remove it from log.dirs to give up its replicas", err)
	}
	if n.plan.FormatsQuorum() {
		return nil, fmt.Errorf("metadata directory %s is empty: check the settings; if the disk is new, run "+
			"`stele storage format` with the cluster's id first", n.plan.MetadataDir)
	}
	n.plan.Exclude(n.plan.Fresh())
	unlock, err := lockDirectories(fsys, slices.Sorted(maps.Keys(n.plan.IDs)))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, fmt.Errorf("%w; stop the node first", err)
	}
	if err != nil {
		return nil, err
	}
	return &Stopped{n, unlock}, nil
}

// Close releases the locks.
func (s *Stopped) Close() { s.unlock() }

// Report describes the node's copy of the metadata and its replicas. progress is called after each replica, with the
// number read so far.
func (s *Stopped) Report(ctx context.Context, progress func(replicas int)) (rebuild.Report, error) {
	n := s.n
	r := rebuild.Report{
		Version: rebuild.ReportVersion, ClusterID: n.plan.ClusterID, Node: n.id, Time: time.Now(),
		Controller: n.config.HasRole("controller"), MetadataDirectory: n.Identity().DirectoryID,
		LogDirectories: []kafka.UUID{}, Replicas: []rebuild.Replica{},
	}
	if err := n.readMinQuorumEpoch(); err != nil {
		return r, err
	}
	r.QuorumEpoch = max(n.minQuorumEpoch, quorum.StoredEpoch(n.fs, n.plan.MetadataDir))
	logged, logErr := quorum.ReadCopy(n.fs, n.plan.MetadataDir)
	saved, savedErr := n.readSavedMetadata()
	if err := errors.Join(logErr, savedErr); err != nil {
		r.MetadataError = err.Error()
	}
	if r.Metadata = logged; saved.Newer(logged) {
		r.Metadata = saved
	}
	if !n.config.HasRole("broker") {
		return r, nil
	}
	r.TopicDefaults = topicDefaults(n.config)
	for _, dir := range n.config.LogDirs() {
		if id, formatted := n.plan.IDs[filepath.Clean(dir)]; formatted {
			r.LogDirectories = append(r.LogDirectories, id)
			if err := s.reportReplicas(ctx, &r, dir, id, progress); err != nil {
				return r, err
			}
		}
	}
	return r, nil
}

func (s *Stopped) reportReplicas(
	ctx context.Context, r *rebuild.Report, dir string, id kafka.UUID, progress func(int),
) error {
	fsys := s.n.fs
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
		r.Replicas = append(r.Replicas, rebuild.Replica{
			Topic: tp.Topic, TopicID: topicID, Partition: tp.Partition, Directory: id, EndOffset: tail.EndOffset,
			LastEpoch: tail.LastEpoch, HighWatermark: tail.HighWatermark, Uncommitted: tail.Uncommitted,
			CommittedEpoch: tail.CommittedEpoch, Remote: tail.Remote,
		})
		progress(len(r.Replicas))
	}
	return nil
}

// topicDefaults returns the settings with which a broker creates topics.
func topicDefaults(c *config.Broker) map[string]rebuild.TopicDefaults {
	all := map[string]rebuild.TopicDefaults{"": {ReplicationFactor: c.Int("default.replication.factor")}}
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, ledger.Topic} {
		factor := c.Int(config.ReplicationSetting(name))
		if topic, ok := server.InternalTopic(c, name, factor); ok {
			configs := map[string]string{}
			for _, setting := range topic.Configs {
				configs[setting.Name] = *setting.Value
			}
			all[name] = rebuild.TopicDefaults{
				Partitions: topic.NumPartitions, ReplicationFactor: factor, Configs: configs,
			}
		}
	}
	return all
}

// RecoverOptions correspond to the arguments of `stele quorum recover`; see rebuild.Options.
type RecoverOptions struct {
	Reports    []rebuild.Report
	Lost       []int32
	AfterEpoch int32
	DryRun     bool
}

// Recover makes this controller the only voter of a new quorum, with metadata that is rebuilt from the reports. backup
// is the archive of the replaced files, or "" for a dry run. After a failure or crash the call can be repeated; until
// then the node has its old state or its new one, or does not start.
func (s *Stopped) Recover(o RecoverOptions) (plan *rebuild.Plan, backup string, err error) {
	n := s.n
	if err := s.checkController(); err != nil {
		return nil, "", err
	}
	directory := kafka.NewUUID(rand.Reader)
	plan, err = rebuild.New(rebuild.Options{
		ClusterID: n.plan.ClusterID, Node: n.id, Directory: directory, Reports: o.Reports, Lost: o.Lost,
		AfterEpoch: o.AfterEpoch,
	})
	if err != nil {
		return nil, "", err
	}
	// The epoch equals the plan's after a recovery that was never started.
	own := o.Reports[slices.IndexFunc(o.Reports, func(r rebuild.Report) bool { return r.Node == n.id })]
	if epoch := quorum.StoredEpoch(n.fs, n.plan.MetadataDir); epoch > own.QuorumEpoch && epoch != plan.QuorumEpoch {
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
		VoterID: n.id, VoterDirectoryID: directory, Endpoints: n.controllerEndpoints(),
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	if err := quorum.Recover(n.fs, n.plan.MetadataDir, n.Identity(), voter, plan.Metadata); err != nil {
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
	n := s.n
	if err := s.checkController(); err != nil {
		return "", err
	}
	epoch := quorum.StoredEpoch(n.fs, n.plan.MetadataDir)
	sole := quorum.SoleVoter(n.fs, n.plan.MetadataDir, n.id)
	if sole && epoch > 0 && epoch == metadata.GenerationStart(epoch) {
		return "", fmt.Errorf("node %d holds the recovered quorum: reset only the other controllers", n.id)
	}
	if sole && !o.Force {
		return "", fmt.Errorf("node %d is the only voter of its quorum, so it may have the only metadata log: "+
			"pass --force to discard it", n.id)
	}
	if o.DryRun {
		return "", nil
	}
	if backup, err = s.changeDirectoryID(kafka.NewUUID(rand.Reader)); err != nil {
		return "", err
	}
	if err := quorum.Reset(n.fs, n.plan.MetadataDir, n.Identity()); err != nil {
		return "", fmt.Errorf("emptying the metadata log: %w; run the command again", err)
	}
	return backup, nil
}

func (s *Stopped) checkController() error {
	if !s.n.config.HasRole("controller") {
		return fmt.Errorf("node %d does not have the controller role: run this command on a controller", s.n.id)
	}
	_, err := s.n.fs.Stat(filepath.Join(s.n.plan.MetadataDir, kafka.MetadataTopic+"-0"))
	if err != nil {
		return fmt.Errorf("node %d was not formatted as a controller: %w", s.n.id, err)
	}
	return nil
}

// changeDirectoryID archives meta.properties and the metadata log, then gives the metadata directory a new ID. From
// then on the old quorum state is rejected at startup.
func (s *Stopped) changeDirectoryID(id kafka.UUID) (backup string, err error) {
	plan := s.n.plan
	backup = filepath.Join(plan.MetadataDir, fmt.Sprintf("metadata-backup-%s.tar", plan.IDs[plan.MetadataDir]))
	if err := archiveMetadata(s.n.fs, plan.MetadataDir, backup); err != nil {
		return "", fmt.Errorf("writing the backup %s (nothing was changed): %w", backup, err)
	}
	plan.IDs[plan.MetadataDir] = id
	return backup, plan.write(s.n.fs, plan.MetadataDir, 1)
}

// archiveMetadata durably writes a tar file with the meta.properties and the metadata log of dir.
func archiveMetadata(fsys vfs.FS, dir, name string) (err error) {
	const logDir = kafka.MetadataTopic + "-0"
	entries, err := fsys.ReadDir(filepath.Join(dir, logDir))
	if err != nil {
		return err
	}
	members := []string{metaPropertiesName}
	for _, e := range entries {
		if !e.IsDir() {
			members = append(members, filepath.Join(logDir, e.Name()))
		}
	}
	tmp := name + ".tmp"
	f, err := fsys.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() {
		if err = errors.Join(err, f.Close()); err != nil {
			_ = fsys.Remove(tmp) // best effort, to free space on a full disk
		}
	}()
	archive := tar.NewWriter(io.NewOffsetWriter(f, 0))
	for _, member := range members {
		if err := archiveFile(fsys, archive, dir, member); err != nil {
			return err
		}
	}
	if err := errors.Join(archive.Close(), f.Sync()); err != nil {
		return err
	}
	if err := fsys.Rename(tmp, name); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(name))
}

func archiveFile(fsys vfs.FS, archive *tar.Writer, dir, member string) error {
	info, err := fsys.Stat(filepath.Join(dir, member))
	if err != nil {
		return err
	}
	f, err := fsys.OpenFile(filepath.Join(dir, member), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	header := &tar.Header{Name: member, Size: info.Size(), Mode: 0o644, ModTime: info.ModTime()}
	if err := archive.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.Copy(archive, io.NewSectionReader(f, 0, info.Size()))
	return err
}
