package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/test/harness"
)

// movingTopic is a topic of three partitions with two replicas each on three nodes, and a producer that numbers its
// records.
type movingTopic struct {
	*cluster
	client  *kgo.Client
	written int
}

const movingName = "moving"

func newMovingTopic(t *testing.T) *movingTopic {
	m := &movingTopic{cluster: newCluster(t)}
	m.startWith([]string{"replica.fetch.max.bytes=20000", "replica.fetch.wait.max.ms=100"}, 1, 2, 3)
	m.ok("topic", "create", movingName, "--partitions", "3", "--replication-factor", "2")
	var err error
	m.client, err = kgo.NewClient(kgo.SeedBrokers(strings.Split(m.bootstrap(), ",")...),
		kgo.DefaultProduceTopic(movingName), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(0), kgo.UnknownTopicRetries(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.client.Close)
	for range 300 {
		m.write(20_000)
	}
	return m
}

func (m *movingTopic) write(size int) {
	r := &kgo.Record{Partition: int32(m.written % 3), Key: fmt.Append(nil, m.written), Value: make([]byte, size)}
	if err := m.client.ProduceSync(m.t.Context(), r).FirstErr(); err != nil {
		m.t.Errorf("record %d: %v", m.written, err)
	}
	m.written++
}

// underLoad runs work while producing, then checks that each record is stored once and in order.
func (m *movingTopic) underLoad(work func()) {
	func() {
		var writer sync.WaitGroup
		ctx, stop := context.WithCancel(m.t.Context())
		defer writer.Wait()
		defer stop()
		writer.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
				m.write(10)
			}
		})
		work()
	}()
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
	defer cancel()
	m.client.AddConsumeTopics(movingName)
	for read := 0; read < m.written; {
		fetches := m.client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			m.t.Fatalf("after %d of %d records: %v", read, m.written, err)
		}
		for _, r := range fetches.Records() {
			if read++; string(r.Key) != fmt.Sprint(r.Offset*3+int64(r.Partition)) {
				m.t.Fatalf("partition %d has record %s at offset %d", r.Partition, r.Key, r.Offset)
			}
		}
	}
}

// view runs a command of `stele partition` that shows a plan.
func (m *movingTopic) view(args ...string) (v reassign.PlanStatus) {
	m.t.Helper()
	out := m.ok(append([]string{"partition", "-o", "json"}, args...)...)
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		m.t.Fatalf("%v in %s", err, out)
	}
	return v
}

func (m *movingTopic) rejected(words string, args ...string) {
	m.t.Helper()
	check(m.t, runAt(m.bootstrap(), "", append([]string{"partition"}, args...)...), 1, args, words)
}

// awaitAssignment waits until every running broker has the plan's replicas, also on disk, and no throttle remains.
func (m *movingTopic) awaitAssignment(plan reassign.Plan) {
	m.t.Helper()
	harness.Until(m.t, "replicas are where they belong", func() bool {
		for id, n := range m.nodes {
			for _, move := range plan.Partitions {
				p, _ := n.Image().Partition(move.Topic, move.Partition)
				_, err := os.Stat(filepath.Join(m.dataDir(id), move.String()))
				if !slices.Equal(p.Replicas, move.Replicas) ||
					(err == nil) != slices.Contains(move.Replicas, int32(id)) {
					return false
				}
			}
		}
		return true
	})
	harness.Until(m.t, "no throttle is left", func() bool {
		return strings.Count(m.ok("partition", "throttle"), "unlimited") == 2*len(m.nodes) &&
			!strings.Contains(m.ok("config", "get", "--topic", movingName), "throttled")
	})
}

// plan makes and saves a plan.
func (m *movingTopic) plan(args ...string) (string, reassign.Plan, reassign.PlanStatus) {
	m.t.Helper()
	path := filepath.Join(m.t.TempDir(), "plan.json")
	v := m.view(append([]string{"reassign", "plan", "--save", path}, args...)...)
	text, err := os.ReadFile(path)
	if err != nil {
		m.t.Fatal(err)
	}
	plan, err := reassign.ParsePlan(text)
	if err != nil {
		m.t.Fatal(err)
	}
	return path, plan, v
}

// A broker is drained while a producer writes: planned, started under a throttle, paused, cancelled, done at the
// throttle's speed, and undone. No record is lost or doubled, and no throttle is left behind.
func TestReassignUnderLoad(t *testing.T) {
	t.Parallel()
	m := newMovingTopic(t)
	path, plan, v := m.plan("--drain", "3", "--throttle", "20kB")
	if n := int64(len(v.Partitions)); n == 0 || v.ToCopy < n*2e6 || v.ToCopy > n*2.02e6 || v.Seconds < 100 ||
		v.Brokers[2].After.Replicas != 0 {
		t.Fatalf("%+v", v)
	}
	m.underLoad(func() {
		m.rejected("the plan is not done", "reassign", "verify", path)
		m.view("reassign", "execute", path, "--no-wait")
		harness.Until(t, "copying has begun", func() bool { return m.view("reassign", "list").ToCopy < v.ToCopy })
		m.rejected("is being reassigned", "reassign", "plan", "--replication-factor", "1")

		m.view("reassign", "pause", path)
		harness.Until(t, "the pause shows", func() bool {
			return strings.Contains(m.ok("partition", "throttle"), "paused")
		})
		if fast := m.view("throttle", "1GB", "--dry-run"); fast.Seconds != 1 ||
			!strings.Contains(m.ok("partition", "throttle"), "paused") {
			t.Errorf("a throttle that is only planned: %+v", fast)
		}
		m.awaitStandstill(plan.Partitions[0])
		m.checkNewReplicasAreNoFault()
		m.view("reassign", "cancel", path)
		m.awaitAssignment(plan.Reversed())

		began := time.Now()
		m.view("reassign", "execute", path, "--throttle", "800kB")
		if took := time.Since(began); took < 1400*time.Millisecond { // the throttle allows a one-second burst
			t.Errorf("2 MB were copied in %v at 800 kB/s", took)
		}
		m.awaitAssignment(plan)
		m.view("reassign", "verify", path)

		m.view("reassign", "undo", path, "--no-wait")
		m.view("reassign", "pause", path)
		m.view("throttle", "off", "--execute")
		m.awaitAssignment(plan.Reversed())
	})
}

// checkNewReplicasAreNoFault checks that no description counts the replicas that are being added as out of sync.
func (m *movingTopic) checkNewReplicasAreNoFault() {
	m.t.Helper()
	for line, want := range map[string]string{
		"cluster describe": "under-replicated 0", "topic describe " + movingName: "with no replication problem",
	} {
		if out := m.ok(strings.Fields(line)...); !strings.Contains(out, want) {
			m.t.Errorf("stele %s: want %q in %s", line, want, out)
		}
	}
	// The console shows these.
	loads, err := brokers.Loads(m.t.Context(), m.client)
	if err != nil || slices.ContainsFunc(loads, func(b *brokers.BrokerLoad) bool { return b.OutOfSync > 0 }) {
		m.t.Errorf("want no error and no broker with replicas out of sync, got the error %v", err)
	}
	topics, err := admin.ListTopicStates(m.t.Context(), m.client, movingName)
	isUnderReplicated := func(p admin.PartitionState) bool { return len(p.OutOfSync()) > 0 }
	if err != nil || slices.ContainsFunc(topics[0].Partitions, isUnderReplicated) {
		m.t.Errorf("got %+v, %v; want no replica out of sync", topics, err)
	}
}

// awaitStandstill waits until a new replica has not grown for longer than a non-zero throttle could delay it.
func (m *movingTopic) awaitStandstill(move reassign.Move) {
	size, since := int64(-1), time.Now()
	harness.Until(m.t, "copying stands still", func() bool {
		info, err := os.Stat(filepath.Join(m.dataDir(int(move.Added()[0])), move.String(), "00000000000000000000.log"))
		if err == nil && info.Size() != size {
			size, since = info.Size(), time.Now()
		}
		return time.Since(since) > 3*time.Second
	})
}

// Under load, plans from a Kafka reassignment file, a new replication factor, balancing and draining a stopped broker
// all complete. An outdated plan is rejected.
func TestReassignGoals(t *testing.T) {
	t.Parallel()
	m := newMovingTopic(t)
	carryOut := func(args ...string) reassign.PlanStatus {
		t.Helper()
		path, plan, v := m.plan(args...)
		m.view("reassign", "execute", path)
		m.awaitAssignment(plan)
		return v
	}
	kafkas := filepath.Join(t.TempDir(), "kafka.json")
	err := os.WriteFile(kafkas,
		[]byte(`{"version":1,"partitions":[{"topic":"moving","partition":0,"replicas":[1],"log_dirs":["any"]},
		{"topic":"moving","partition":1,"replicas":[1]},{"topic":"moving","partition":2,"replicas":[1]}]}`), 0o644)
	if err != nil {
		t.Fatal(err)
	}
	check(t, runAt(m.bootstrap(), "", "partition", "reassign", "execute", kafkas), 2, nil, "--reassignment-json-file")
	m.rejected("3 partitions of moving cannot get more replicas", "reassign", "plan", "--replication-factor", "4")
	m.rejected("there is no topic movng", "reassign", "plan", "movng", "--balance")
	m.rejected("broker 7 is not running", "reassign", "plan", "--drain", "7")
	m.rejected("may be needed to undo", "reassign", "plan", "--balance", "--save", kafkas)
	m.underLoad(func() {
		old, _, _ := m.plan("--replication-factor", "3")
		carryOut("--reassignment-json-file", kafkas)
		m.rejected("make a new plan", "reassign", "execute", old)
		carryOut(movingName, "--replication-factor", "3")
		if v := carryOut("--balance"); v.ToCopy != 0 {
			t.Errorf("%d bytes are copied to balance leaders", v.ToCopy)
		}
		harness.Until(t, "each broker leads one partition", func() bool {
			leaders := map[int32]bool{}
			for i := range int32(3) {
				p, _ := m.nodes[1].Image().Partition(movingName, i)
				leaders[p.Leader] = true
			}
			return len(leaders) == 3
		})
		m.stop(3)
		m.awaitFenced(3)
		carryOut("--drain", "3", "--replication-factor", "2")
	})
}
