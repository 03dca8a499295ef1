package cluster

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

func (tr *cluster) controllerAddr(i int) string { return fmt.Sprintf("127.0.0.1:%d", tr.ports[i]) }

// dynamic returns the settings of a dynamic quorum with the nodes' current addresses.
func (tr *cluster) dynamic() []string {
	servers := []string{tr.controllerAddr(1), tr.controllerAddr(2), tr.controllerAddr(3)}
	return []string{"controller.quorum.voters=", "controller.quorum.bootstrap.servers=" + strings.Join(servers, ",")}
}

// grownCluster starts node 1 alone, and adds the others as voters.
func grownCluster(t *testing.T, others ...int) *cluster {
	tr := newCluster(t)
	tr.startWith([]string{"controller.quorum.voters="}, 1)
	for _, i := range others {
		tr.startWith(tr.dynamic(), i)
		tr.ok("quorum", "add", tr.controllerAddr(i))
	}
	tr.awaitCurrentAddresses()
	return tr
}

// move restarts nodes together, with their disks and new addresses.
func (tr *cluster) move(ids ...int) {
	tr.t.Helper()
	for _, i := range ids {
		tr.nodes[i].Kill()
		delete(tr.nodes, i)
		tr.ports[i] = harness.FreePort(tr.t)
	}
	tr.startWith(tr.dynamic(), ids...)
	tr.awaitCurrentAddresses()
}

func (tr *cluster) awaitCurrentAddresses() {
	tr.t.Helper()
	harness.Eventually(tr.t, 30*time.Second, 20*time.Millisecond, func() error {
		for i, n := range tr.nodes {
			voters := n.Quorum().Status().Voters
			if missing := n.NotReady(); len(missing) > 0 || len(voters) != len(tr.nodes) {
				return fmt.Errorf("node %d knows %d voters, and is not ready because of %q", i, len(voters), missing)
			}
			for _, v := range voters {
				if got, want := int(v.Endpoints[0].Port), tr.ports[int(v.VoterID)]; got != want {
					return fmt.Errorf("node %d has port %d for voter %d, want %d", i, got, v.VoterID, want)
				}
			}
		}
		return nil
	})
}

func TestVotersKeepTheirVotesAtNewAddresses(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		others []int
		moves  [][]int
	}{
		"in turn":    {[]int{2, 3}, [][]int{{2}, {1}}},
		"together":   {[]int{2, 3}, [][]int{{1, 2, 3}}},
		"two voters": {[]int{2}, [][]int{{2}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			tr := grownCluster(t, c.others...)
			for _, ids := range c.moves {
				tr.move(ids...)
			}
			tr.ok("topic", "create", "later", "--replication-factor", "1")
		})
	}
}

func TestOnlyVoterCanMoveBeforeTheClusterGrows(t *testing.T) {
	t.Parallel()
	tr := grownCluster(t)
	tr.move(1)
	tr.startWith(tr.dynamic(), 2)
	tr.ok("quorum", "add", tr.controllerAddr(2))
	tr.awaitCurrentAddresses()
}

func TestCopyOfAVoterAtAnotherAddressDoesNotStart(t *testing.T) {
	t.Parallel()
	tr := grownCluster(t, 2, 3)
	tr.stop(3)
	if err := os.CopyFS(tr.dataDir(4), os.DirFS(tr.dataDir(3))); err != nil {
		t.Fatal(err)
	}
	wantRejected := func(when string) {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		err := tr.try(ctx, 4, io.Discard, append(tr.dynamic(), "node.id=3", "controller.quorum.request.timeout.ms=15000")...)
		if err == nil || !strings.Contains(err.Error(), "is a copy") {
			t.Fatalf("%s, the copy got %v, want it to be rejected as a copy", when, err)
		}
	}
	tr.startWith(tr.dynamic(), 3)
	wantRejected("with the voter at its first address")
	tr.move(3)
	wantRejected("with the voter at an address that the copy does not know")
}

func TestControllerWithoutAVoteIsAnObserverAndDescribesTheCluster(t *testing.T) {
	t.Parallel()
	tr := grownCluster(t)
	tr.startWith(tr.dynamic(), 2)
	dedicated, err := inprocess.Launch(t.Context(), inprocess.Options{Dir: tr.dataDir(3), Settings: append(tr.dynamic(),
		"process.roles=controller", "node.id=3", "cluster.id=trio", "listeners=CONTROLLER://"+tr.controllerAddr(3))})
	if err != nil {
		t.Fatal(err)
	}
	defer dedicated.Stop()
	for _, n := range []harness.Listeners{dedicated, tr.nodes[2], tr.nodes[1]} {
		harness.Eventually(t, 20*time.Second, 50*time.Millisecond, func() error {
			got := harness.Request[*kmsg.DescribeClusterResponse](t, n, "CONTROLLER",
				&kmsg.DescribeClusterRequest{EndpointType: 2})
			return harness.Expect(got.ErrorCode == 0 && got.ControllerID == 1 && len(got.Brokers) == 3,
				"got %+v, want three controllers, of which 1 is active", got)
		})
	}
	quorum := harness.Request[*kmsg.DescribeQuorumResponse](t, tr.nodes[1], "CONTROLLER", &kmsg.DescribeQuorumRequest{
		Topics: []kmsg.DescribeQuorumRequestTopic{
			{Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
		},
	})
	observers := quorum.Topics[0].Partitions[0].Observers
	if !slices.ContainsFunc(observers, func(o kmsg.DescribeQuorumResponseTopicPartitionReplicaState) bool {
		return o.ReplicaID == 3 && o.ReplicaDirectoryID == dedicated.Identity().DirectoryID
	}) {
		t.Errorf("the observers are %+v, want node 3 with its directory", observers)
	}
	tr.ok("quorum", "add", tr.controllerAddr(3))
	harness.Until(t, "node 3 has registered as a voter", func() bool {
		registration, ok := dedicated.Quorum().Committed().Controller(3)
		return ok && registration.IncarnationID == dedicated.Incarnation()
	})
	tr.ok("quorum", "remove", "--yes", "3") // or the others could not shut down cleanly after it
}

func TestReadyzSaysThatEveryVoterMustStartAfterAllAddressesChanged(t *testing.T) {
	t.Parallel()
	tr := grownCluster(t, 2, 3)
	for i, n := range tr.nodes {
		n.Kill()
		delete(tr.nodes, i)
		tr.ports[i] = harness.FreePort(t)
	}
	n, err := inprocess.Launch(t.Context(), inprocess.Options{Dir: tr.dataDir(1), Settings: append(tr.dynamic(),
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://"+tr.controllerAddr(1), "node.id=1", "cluster.id=trio",
	)})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Kill()
	harness.Eventually(t, 30*time.Second, 20*time.Millisecond, func() error {
		missing := strings.Join(n.NotReady(), "; ")
		for _, want := range []string{"this node is waiting for node 2 at 127.0.0.1:", "every voter must start"} {
			if !strings.Contains(missing, want) {
				return fmt.Errorf("/readyz says %q, want %q", missing, want)
			}
		}
		return nil
	})
}
