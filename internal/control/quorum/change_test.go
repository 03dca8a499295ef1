package quorum

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
)

// A second voter starts from a snapshot, and nothing commits until it has. A snapshot that waited for pending writes
// would therefore stop the quorum for good.
func TestSnapshotForASecondVoterDoesNotWaitForPendingWrites(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	formatHost(t, fs)
	o := hostOptions(fs, Config{})
	o.Background = func(work func()) { work() }
	c, err := OpenCore(o)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(nil)
	if err := c.Begin(); err != nil {
		t.Fatal(err)
	}
	c.AddVoter(testVoter(2), func(err error) {
		if err != nil {
			t.Error(err)
		}
	})
	write := &Request{
		Run: func(*controller.Controller, time.Time, int64) (controller.Result, error) {
			return controller.Result{Records: []metadata.Record{&metadata.ConfigRecord{
				ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "retention.ms", Value: new("1"),
			}}}, nil
		},
		Done: func(any, error) { t.Error("the write ended without the second voter") },
	}
	if err := errors.Join(c.Turn([]*Request{write}), c.SnapshotWritten()); err != nil {
		t.Fatal(err)
	}
	if _, err := c.node.store.Snapshot(); err != nil {
		t.Fatalf("there is no snapshot for the new voter: %v", err)
	}
	if _, problems, err := Verify(fs, partitionDir(metaDir)); err != nil || len(problems) > 0 {
		t.Errorf("the snapshot does not match the log: %v, %v", problems, err)
	}
}

func TestVoterChangeCompletesOnceWithTheNewVotersPublished(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	var change trackedRequest
	v.AddVoter(testVoter(4), func(err error) {
		change.done(err)
		expectEqual(t, "voters at completion", members(v.Status().Voters), members(testVoters(1, 2, 3, 4)))
	})
	v.advance(0)
	v.acknowledge(2)
	v.receive(2, raftMessage(pb.MsgHeartbeat, 2))
	expectList(t, "results", change.results, nil)
}

func TestVoterChangeFailsOnceWhenLeadershipIsLost(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	var proposed trackedRequest
	v.AddVoter(testVoter(4), proposed.done)
	v.receive(2, raftMessage(pb.MsgHeartbeat, 2))
	expectList(t, "results after one change of the leader", proposed.results, ErrNotController)
	v.receive(3, raftMessage(pb.MsgHeartbeat, 3))
	expectList(t, "results after two changes of the leader", proposed.results, ErrNotController)

	v = scriptedLeader(t)
	mustSucceed(t, v.step(2, raftMessage(pb.MsgHeartbeat, 2)))
	var dropped trackedRequest
	v.AddVoter(testVoter(4), dropped.done)
	v.advance(0)
	if len(dropped.results) != 1 || !errors.Is(dropped.results[0], ErrChangePending) {
		t.Errorf("expected one ErrChangePending for a change that raft drops, got %v", dropped.results)
	}
}

func TestEntryThatLeavesAJointConfigurationIsAChangeWithoutNewVoters(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	expectEqual(t, "normal entry is a change", v.changed(emptyEntry(9, 1)), false)
	expectEqual(t, "leaving entry is a change", v.changed(&pb.Entry{Type: pb.EntryConfChangeV2.Enum()}), true)
	v.logs.expect(t, 0, "voters of the metadata log changed")
}

func TestKnownListenersKeepTheirAddresses(t *testing.T) {
	t.Parallel()
	type endpoints = []metadata.VoterEndpoint
	plain, tls := metadata.VoterEndpoint{Name: "PLAIN", Port: 1}, metadata.VoterEndpoint{Name: "TLS", Port: 2}
	moved := metadata.VoterEndpoint{Name: "PLAIN", Port: 3}
	for name, c := range map[string]struct {
		known, advertised, want endpoints
		differs                 bool
	}{
		"other address":      {endpoints{plain}, endpoints{moved}, endpoints{plain}, false},
		"added listener":     {endpoints{plain}, endpoints{moved, tls}, endpoints{plain, tls}, true},
		"removed listener":   {endpoints{plain, tls}, endpoints{tls}, endpoints{tls}, true},
		"nothing advertised": {endpoints{plain}, nil, nil, false},
	} {
		merged, differs := withListeners(Voter{Endpoints: c.known}, c.advertised)
		expectList(t, name, merged, c.want...)
		expectEqual(t, name+": differs", differs, c.differs)
	}
}
