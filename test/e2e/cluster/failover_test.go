package cluster

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// A partition whose only replica stops has LEADER_NOT_AVAILABLE and a higher leader epoch; when the broker returns, it
// leads in the next epoch.
func TestPartitionIsLeaderlessWhileItsOnlyReplicaIsAway(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.start(1, 2, 3)
	create := kmsg.NewPtrCreateTopicsRequest()
	one := kmsg.NewCreateTopicsRequestTopic()
	one.Topic, one.NumPartitions, one.ReplicationFactor = "only", -1, -1
	one.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Partition: 0, Replicas: []int32{2}}}
	create.Topics, create.TimeoutMillis = append(create.Topics, one), 20000
	if made := harness.Request[*kmsg.CreateTopicsResponse](t, tr.nodes[1], "PLAINTEXT",
		create); made.Topics[0].ErrorCode != 0 {
		t.Fatalf("%+v", made.Topics)
	}
	shown := func() kmsg.MetadataResponseTopicPartition {
		req := kmsg.NewPtrMetadataRequest()
		req.Topics = []kmsg.MetadataRequestTopic{{Topic: new("only")}}
		resp := harness.Request[*kmsg.MetadataResponse](t, tr.nodes[1], "PLAINTEXT", req)
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return kmsg.MetadataResponseTopicPartition{Leader: -2}
		}
		return resp.Topics[0].Partitions[0]
	}
	harness.Until(t, "broker 2 leads", func() bool { return shown().Leader == 2 })
	epoch := shown().LeaderEpoch
	tr.stop(2)
	// The shutdown takes the leadership first, and fences the broker in a later metadata record.
	tr.awaitFenced(2)
	if p := shown(); p.Leader != -1 || p.ErrorCode != 5 || p.LeaderEpoch != epoch+1 || !slices.Equal(p.Replicas, []int32{2}) ||
		!slices.Equal(p.OfflineReplicas, []int32{2}) {
		t.Errorf("away: %+v after epoch %d", p, epoch)
	}
	tr.start(2)
	harness.Until(t, "broker 2 leads again", func() bool { return shown().Leader == 2 })
	if p := shown(); p.ErrorCode != 0 || p.LeaderEpoch != epoch+2 || !slices.Equal(p.ISR, []int32{2}) {
		t.Errorf("back: %+v after epoch %d", p, epoch)
	}
}

// AddRaftVoter and RemoveRaftVoter return Kafka's error codes on the active controller, on a standby and through a
// broker; DescribeQuorum lists voters and observers with directories, endpoints and offsets.
func TestVoterChangesReturnTheErrorsOfKafka(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.separateRoles = true
	tr.start(1, 2, 3)
	tr.start(11)
	leader := tr.leader()
	follower := leader%3 + 1
	dir := kafka.NewUUID(bytes.NewReader(bytes.Repeat([]byte{7}, 16)))
	add := func(change func(*kmsg.AddRaftVoterRequest)) *kmsg.AddRaftVoterRequest {
		req := kmsg.NewPtrAddRaftVoterRequest()
		req.ClusterID, req.VoterID, req.VoterDirectoryID, req.TimeoutMillis = new("trio"), 9, dir, 1000
		req.Listeners = []kmsg.AddRaftVoterRequestListener{{Name: "CONTROLLER", Host: "127.0.0.1", Port: 1}}
		change(req)
		return req
	}
	remove := func(cluster string, id int32, dir kafka.UUID) *kmsg.RemoveRaftVoterRequest {
		req := kmsg.NewPtrRemoveRaftVoterRequest()
		req.ClusterID, req.VoterID, req.VoterDirectoryID = &cluster, id, dir
		return req
	}
	describe := func() *kmsg.DescribeQuorumResponse {
		req := kmsg.NewPtrDescribeQuorumRequest()
		one := kmsg.NewDescribeQuorumRequestTopic()
		one.Topic = "__cluster_metadata"
		one.Partitions = append(one.Partitions, kmsg.NewDescribeQuorumRequestTopicPartition())
		req.Topics = append(req.Topics, one)
		return harness.Request[*kmsg.DescribeQuorumResponse](t, tr.nodes[11], "PLAINTEXT", req)
	}
	var voters []kmsg.DescribeQuorumResponseTopicPartitionReplicaState
	harness.Until(t, "three voters and an observer, none of whom lags far behind", func() bool {
		p := describe().Topics[0].Partitions[0]
		voters = p.CurrentVoters
		close := func(r kmsg.DescribeQuorumResponseTopicPartitionReplicaState) bool {
			return r.LogEndOffset < p.HighWatermark-100 || r.ReplicaDirectoryID == [16]byte{}
		}
		return p.LeaderID == int32(leader) && p.HighWatermark > 0 && len(voters) == 3 && len(p.Observers) == 1 &&
			p.Observers[0].ReplicaID == 11 &&
			!slices.ContainsFunc(voters, close) && !slices.ContainsFunc(p.Observers, close)
	})
	if nodes := describe().Nodes; len(nodes) != 3 || len(nodes[0].Listeners) != 1 ||
		int(nodes[0].Listeners[0].Port) != tr.ports[int(nodes[0].NodeID)] {
		t.Errorf("%+v", nodes)
	}
	own := kafka.UUID(voters[slices.IndexFunc(voters,
		func(v kmsg.DescribeQuorumResponseTopicPartitionReplicaState) bool {
			return v.ReplicaID == 3
		})].ReplicaDirectoryID)
	for _, c := range []struct {
		what string
		req  kmsg.Request
		code int16
	}{
		{"add, another cluster", add(func(r *kmsg.AddRaftVoterRequest) { r.ClusterID = new("other") }), 104},
		{"add, no id", add(func(r *kmsg.AddRaftVoterRequest) { r.VoterID = -1 }), 42},
		{"add, no directory", add(func(r *kmsg.AddRaftVoterRequest) { r.VoterDirectoryID = [16]byte{} }), 42},
		{"add, no place", add(func(r *kmsg.AddRaftVoterRequest) { r.Listeners = nil }), 42},
		{
			"add, no place for controllers",
			add(func(r *kmsg.AddRaftVoterRequest) { r.Listeners[0].Name = "PLAINTEXT" }), 42,
		},
		{"add a voter", add(func(r *kmsg.AddRaftVoterRequest) { r.VoterID = 3 }), 126},
		{"add who is not there", add(func(*kmsg.AddRaftVoterRequest) {}), 7},
		{"add, an old version", add(func(r *kmsg.AddRaftVoterRequest) { r.Version, r.VoterID = 0, 3 }), 126},
		{"remove, another cluster", remove("other", 3, own), 104},
		{"remove, no id", remove("trio", -1, own), 42},
		{"remove, no directory", remove("trio", 3, kafka.UUID{}), 42},
		{"remove, another directory", remove("trio", 3, dir), 127},
		{"remove nobody", remove("trio", 9, dir), 127},
	} {
		for where, n := range map[string]*node.Node{"PLAINTEXT": tr.nodes[11], "CONTROLLER": tr.nodes[leader]} {
			if got := voterCode(harness.Request[kmsg.Response](t, n, where, c.req)); got != c.code {
				t.Errorf("%s, at %s: code %d, want %d", c.what, where, got, c.code)
			}
		}
		if got := voterCode(harness.Request[kmsg.Response](t, tr.nodes[follower], "CONTROLLER", c.req)); got != 6 &&
			c.code != 104 {
			t.Errorf("%s, at a controller that does not lead: code %d", c.what, got)
		}
	}
	// A standby controller returns NOT_CONTROLLER on the Envelope itself, so that the broker looks for the
	// active one.
	id := "test"
	envelope := kmsg.NewPtrEnvelopeRequest()
	wrapped := kmsg.NewPtrCreateTopicsRequest()
	wrapped.Version = 7
	envelope.RequestData = wrapped.AppendTo(wire.AppendRequestHeader(nil, wrapped.Key(), 7, 1, &id, true))
	envelope.RequestPrincipal = []byte{0, 0, 5, 'U', 's', 'e', 'r', 2, 'a', 0, 0}
	envelope.ClientHostAddress = []byte{127, 0, 0, 1}
	for node, code := range map[int]int16{leader: 0, follower: 41} {
		if got := harness.Request[*kmsg.EnvelopeResponse](t, tr.nodes[node], "CONTROLLER",
			envelope); got.ErrorCode != code || (got.ResponseData == nil) != (code != 0) {
			t.Errorf("envelope to controller %d: %+v, want %d", node, got, code)
		}
	}
	if p := describe().Topics[0].Partitions[0]; len(p.CurrentVoters) != 3 {
		t.Errorf("rejected requests have changed the voters: %+v", p.CurrentVoters)
	}
}

func voterCode(resp kmsg.Response) int16 {
	switch resp := resp.(type) {
	case *kmsg.AddRaftVoterResponse:
		return resp.ErrorCode
	case *kmsg.RemoveRaftVoterResponse:
		return resp.ErrorCode
	}
	return -2
}

// When the active one of three dedicated controllers stops, the brokers stay unfenced, produce requests succeed, and
// the next controller serves heartbeats and admin requests.
func TestBrokersKeepServingWhenTheActiveControllerStops(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.separateRoles = true
	tr.start(1, 2, 3)
	tr.start(11, 12)
	brokers := []*node.Node{tr.nodes[11], tr.nodes[12]}
	addrs := []string{brokers[0].Addr("PLAINTEXT").String(), brokers[1].Addr("PLAINTEXT").String()}
	stele := func(args ...string) {
		t.Helper()
		if r := runAt(strings.Join(addrs, ","), "", args...); r.status != 0 {
			t.Fatalf("%v: %s", args, r.err)
		}
	}
	stele("topic", "create", "t", "--partitions", "4", "--replication-factor", "2", "--config", "min.insync.replicas=2")
	client, err := kgo.NewClient(kgo.SeedBrokers(addrs...), kgo.DefaultProduceTopic("t"),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	produce := func() {
		t.Helper()
		for range 20 {
			if err := client.ProduceSync(t.Context(), kgo.StringRecord("r")).FirstErr(); err != nil {
				t.Fatalf("produce: %v", err)
			}
		}
	}
	produce()
	gone := tr.leader()
	before := tr.nodes[gone].Quorum().Committed()
	tr.stop(gone)
	produce()
	since := time.Now()
	next := tr.leader()
	// Heartbeats report the broker's metadata offset. Advance it with a topic created by the new controller.
	stele("topic", "create", "after", "--partitions", "4", "--replication-factor", "2")
	t.Logf("the next controller had made a topic after %v", time.Since(since))
	produce()
	for _, n := range brokers {
		if state := n.Broker().State(); state != lifecycle.StateRunning {
			t.Errorf("broker %d is %v", n.ID(), state)
		}
		harness.Until(t, fmt.Sprintf("broker %d follows controller %d", n.ID(), next), func() bool {
			id, _ := n.Broker().QuorumLeader()
			return id == int32(next)
		})
	}
	now := tr.nodes[next].Quorum().Committed()
	for id, b := range before.Brokers().All() {
		if after, ok := now.Broker(id); !ok || after.Fenced || after.Epoch != b.Epoch ||
			after.RegisteredAt != b.RegisteredAt {
			t.Errorf("broker %d was %+v, is %+v", id, b, after)
		}
	}
	for p := range int32(4) {
		old, _ := before.Partition("t", p)
		if is, ok := now.Partition("t", p); !ok || is.LeaderEpoch != old.LeaderEpoch || len(is.ISR) != 2 {
			t.Errorf("t-%d was %+v, is %+v", p, old, is)
		}
	}
}

// silent simulates a hung broker: it accepts connections and never responds.
func silent(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// With one of three brokers hung, the describe commands return partial results and name that broker. Without a
// controller majority, they name the unreachable controllers.
func TestDescribeToleratesHungBroker(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.separateRoles = true
	tr.start(1, 2, 3)
	tr.start(11)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := tr.try(ctx, 12, new(bytes.Buffer), "advertised.listeners=PLAINTEXT://"+silent(t)); err != nil {
		t.Fatal(err)
	}
	addr := tr.nodes[11].Addr("PLAINTEXT").String()
	stele := func(status int, args ...string) result {
		t.Helper()
		r := runAt(addr, "", args...)
		if r.status != status {
			t.Fatalf("stele %s: status %d: %s", strings.Join(args, " "), r.status, r.err)
		}
		return r
	}
	create := kmsg.NewPtrCreateTopicsRequest()
	one := kmsg.NewCreateTopicsRequestTopic()
	one.Topic, one.NumPartitions, one.ReplicationFactor = "t", -1, -1
	one.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{
		{Partition: 0, Replicas: []int32{11}}, {Partition: 1, Replicas: []int32{12}},
	}
	create.Topics, create.TimeoutMillis = append(create.Topics, one), 20000
	if made := harness.Request[*kmsg.CreateTopicsResponse](t, tr.nodes[11], "PLAINTEXT",
		create); made.Topics[0].ErrorCode != 0 {
		t.Fatalf("%+v", made.Topics)
	}
	harness.Until(t, "the topic is there", func() bool {
		return strings.Contains(stele(0, "topic", "list").out, "t ")
	})
	described := stele(1, "topic", "describe", "t").out
	if !strings.Contains(described, "its leader, broker 12, does not respond") ||
		strings.Count(described, "does not respond") != 1 {
		t.Errorf("topic describe:\n%s", described)
	}
	r := stele(1, "cluster", "describe")
	if !strings.Contains(r.err, "log directories of broker 12: no response within 3s") ||
		strings.Count(r.err, "no response") != 1 || strings.Count(r.out, "voter") != 2 ||
		!strings.Contains(r.out, "topics 1, partitions 2") {
		t.Errorf("cluster describe:\n%s\n%s", r.out, r.err)
	}
	tr.stop(1)
	tr.stop(2)
	// If controller 3 is the leader, it describes the quorum as before until its fetch timeout makes it resign.
	harness.Until(t, "the quorum has no leader", func() bool {
		r = runAt(addr, "", "quorum", "status")
		return r.status != 0
	})
	if r.status != 1 || !strings.Contains(r.err, "describe the quorum: ") ||
		strings.Count(r.out, "missing") != 2 || strings.Count(r.out, " reachable") != 1 {
		t.Errorf("quorum status without a majority: status %d\n%s\n%s", r.status, r.out, r.err)
	}
}

// The last running node of three serves its events without a controller.
func TestEventsWithoutAQuorum(t *testing.T) {
	t.Parallel()
	tr := newCluster(t)
	tr.startWith([]string{"controlled.shutdown.enable=false"}, 1, 2, 3)
	addr := tr.nodes[1].Addr("PLAINTEXT").String()
	tr.stop(3)
	harness.Until(t, "broker 3 to be fenced", func() bool {
		return slices.ContainsFunc(tr.nodes[1].Ledger().Read(time.Now(), events.ID{}, 100).Events,
			func(e *events.Event) bool { return strings.Contains(e.Cause, "fenced") })
	})
	tr.stop(2)
	r := runAt(addr, "", "events")
	harness.Contains(t, r.out+r.err, "broker fenced", "broker=3", "note: read the events of broker 2")
}
