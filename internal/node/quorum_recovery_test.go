package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/test/harness"
)

// offlineNode is a single node on in-memory disks.
type offlineNode struct {
	t *testing.T
	c *config.Broker
}

// newOfflineNode returns a stopped node that has the topic orders, its disk and its report.
func newOfflineNode(t *testing.T) (offlineNode, *vfs.Mem, quorumrecovery.Report) {
	c, _, err := config.Parse(config.Sources{DataDir: "/data", Set: []string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=", "log.dir.reserve.bytes=0",
		"ledger.topic.enable=false",
	}})
	o, disk := offlineNode{t, c}, vfs.NewMem()
	o.check(err)
	n, err := Start(t.Context(), c, slog.New(slog.DiscardHandler), Options{FS: disk})
	o.check(err)
	defer n.Kill()
	o.check(n.Ready(t.Context()))
	client := harness.Client(t, n)
	createTopic(t, client, "orders")
	produceTo(t, client, "orders", 10)
	n.Stop()
	return o, disk, o.report(disk)
}

func (o offlineNode) check(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o offlineNode) with(disk vfs.FS, f func(*datadir.Stopped) error) {
	o.t.Helper()
	stopped, err := datadir.OpenStopped(disk, o.c)
	o.check(err)
	defer stopped.Close()
	o.check(f(stopped))
}

func (o offlineNode) report(disk vfs.FS) (r quorumrecovery.Report) {
	o.t.Helper()
	o.with(disk, func(s *datadir.Stopped) (err error) {
		r, err = s.Report(o.t.Context(), func(int) {})
		return err
	})
	if r.MetadataError != "" {
		o.t.Fatal(r.MetadataError)
	}
	return r
}

// crashes runs f, and returns the disk as a power loss before each write, or after the last one, could leave it.
func (o offlineNode) crashes(disk *vfs.Mem, f func(*datadir.Stopped) error) (clones []*vfs.Mem) {
	watched := vfs.NewFault(disk)
	watched.Watch(func(op vfs.Operation) *vfs.Failure {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir || op.Kind == vfs.OpRename || op.Kind == vfs.OpRemove {
			clones = append(clones, disk.CrashClone(vfs.LoseAny, uint64(len(clones))),
				disk.CrashClone(vfs.LoseNothing, 0))
		}
		return nil
	})
	o.with(watched, f)
	return append(clones, disk.CrashClone(vfs.LoseUnsynced, 0))
}

func TestInterruptedQuorumRecoveryIsSafeAndRepeatable(t *testing.T) {
	t.Parallel()
	o, disk, report := newOfflineNode(t)
	options := datadir.RecoverOptions{Reports: []quorumrecovery.Report{report}}
	run := func(s *datadir.Stopped) error {
		_, _, err := s.Recover(options)
		return err
	}
	outcomes := map[string]int{}
	clones := o.crashes(disk, run)
	for i, crashed := range clones {
		if o.report(crashed).Metadata == nil {
			t.Fatalf("crash %d: the metadata is gone", i)
		}
		outcome := "rejected"
		n, err := Start(t.Context(), o.c, slog.New(slog.DiscardHandler),
			Options{FS: crashed.CrashClone(vfs.LoseNothing, 0)})
		if err == nil {
			_, kept := n.controller.host.Committed().Topic("orders")
			if outcome = "old"; n.controller.host.Status().LeaderEpoch > metadata.EpochsPerGeneration {
				outcome = "new"
			}
			if n.Kill(); !kept {
				t.Fatalf("crash %d: the node started without its topic", i)
			}
		} else if !strings.Contains(err.Error(), "run it again") {
			t.Fatalf("crash %d: %v", i, err)
		}
		if outcomes[outcome]++; i == len(clones)-1 && outcome != "new" {
			t.Errorf("after a complete recovery and a power loss, the state is %s", outcome)
		}

		o.with(crashed, run)
		img, problems, err := quorum.Verify(crashed, "/data/__cluster_metadata-0")
		if err != nil || len(problems) > 0 || img.Epoch() != metadata.EpochsPerGeneration {
			t.Fatalf("crash %d, repeated: %v, %v", i, problems, err)
		}
		p, _ := img.Partition("orders", 0)
		if own := o.report(crashed).MetadataDirectory; p.Directories[0] != own || own == report.MetadataDirectory {
			t.Fatalf("crash %d, repeated: the replica is in %s, the directory is %s", i, p.Directories[0], own)
		}
	}
	if len(outcomes) != 3 {
		t.Errorf("not every outcome occurred: %v", outcomes)
	}
}

func TestInterruptedQuorumResetIsRepeatable(t *testing.T) {
	t.Parallel()
	o, disk, report := newOfflineNode(t)
	run := func(s *datadir.Stopped) error {
		_, err := s.Reset(datadir.ResetOptions{Force: true})
		return err
	}
	for i, crashed := range o.crashes(disk, run) {
		o.with(crashed, run)
		after := o.report(crashed)
		id, _ := quorum.StoredDirectoryID(crashed, "/data")
		if after.Metadata != nil || id != after.MetadataDirectory || id == report.MetadataDirectory ||
			len(after.Replicas) != 1 || after.Replicas[0].EndOffset != 10 {
			t.Fatalf("crash %d, repeated: the voter has directory %s, and the node reports %+v", i, id, after)
		}
	}
}

func TestQuorumDryRunsChangeNothing(t *testing.T) {
	t.Parallel()
	o, disk, report := newOfflineNode(t)
	watched := vfs.NewFault(disk)
	watched.Trace()
	o.with(watched, func(s *datadir.Stopped) error {
		dryRun := datadir.RecoverOptions{Reports: []quorumrecovery.Report{report}, DryRun: true}
		if _, _, err := s.Recover(dryRun); err != nil {
			return err
		}
		_, err := s.Reset(datadir.ResetOptions{Force: true, DryRun: true})
		return err
	})
	o.report(watched)
	for _, op := range watched.Operations() {
		if !strings.HasSuffix(op, log.LockName) {
			t.Errorf("the disk was changed: %s", op)
		}
	}
}

func TestResetOfTheOnlyVoterNeedsForce(t *testing.T) {
	t.Parallel()
	o, disk, _ := newOfflineNode(t)
	for _, state := range []string{"intact", "missing"} {
		o.with(disk, func(s *datadir.Stopped) error {
			if _, err := s.Reset(datadir.ResetOptions{}); err == nil || !strings.Contains(err.Error(), "--force") {
				t.Errorf("with raft-state %s, the reset returned %v", state, err)
			}
			return nil
		})
		if o.report(disk).Metadata == nil {
			t.Fatalf("with raft-state %s, the metadata is gone", state)
		}
		o.check(disk.RemoveAll("/data/__cluster_metadata-0/raft-state"))
	}
}

// A broker that is not a voter may have the newest copy of the metadata, also if it has the controller role.
func TestABrokerWithoutAVoteSavesAPrivateCopyOfTheMetadata(t *testing.T) {
	t.Parallel()
	voter := startMember(t, Options{}, 1, bothListeners)
	for id, settings := range map[int][]string{2: brokerOnly, 3: {bothListeners}} {
		n := startMember(t, Options{}, id, append([]string{following(voter)}, settings...)...)
		n.Stop()
		info, err := os.Stat(filepath.Join(n.data.MetadataDir, extension.FileMetadataCopy))
		if err != nil {
			t.Fatal(err)
		}
		if mode := info.Mode().Perm(); mode != 0o600 {
			t.Errorf("the copy of node %d has mode %v", id, mode)
		}
	}
	voter.Stop()
	if _, err := os.Stat(filepath.Join(voter.data.MetadataDir, extension.FileMetadataCopy)); err == nil {
		t.Error("the voter saved a copy, although it has the log")
	}
}
