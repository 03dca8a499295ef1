//go:build interop

package interop

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// stageTimeout bounds each wait. It allows for three JVMs on a loaded machine.
const stageTimeout = 2 * time.Minute

// stage is a cluster for scenarios that reset consumer positions. With three nodes, topics are on nodes 1 and 2, and
// node 3 is never killed.
type stage struct {
	t         *testing.T
	nodes     []target
	bootstrap string
	client    *kgo.Client
	admin     *kadm.Client
	written   int           // records so far: each has its number as its value
	skew      time.Duration // added to record timestamps
}

var promptRetention = []string{"log.retention.check.interval.ms=200", "log.initial.task.delay.ms=0"}

func newStage(t *testing.T, nodes ...target) *stage {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.Addr())
	}
	s := &stage{t: t, nodes: nodes, bootstrap: strings.Join(addrs, ",")}
	s.reconnect()
	return s
}

func stageOfThree(t *testing.T, kafka bool) *stage {
	c, err := newThreeNodes(t.Context(), t, kafka, append([]string{
		"min.insync.replicas=1", "broker.session.timeout.ms=5000",
	}, promptRetention...)...)
	if err != nil {
		t.Fatal(err)
	}
	s := newStage(t, c.nodes[:]...)
	_, err = harness.Binary() // build outside the startup timeout
	s.must(err)
	s.must(c.each(func(_ int, n target) error { return n.Start(s.timeoutContext()) }))
	s.until("a coordinator", func(ctx context.Context) error { // __consumer_offsets needs all three nodes
		_, err := s.admin.FetchOffsets(ctx, "any")
		return err
	})
	return s
}

func (s *stage) connect(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(strings.Split(s.bootstrap, ",")...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(-1),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))...)
	s.must(err)
	s.t.Cleanup(client.Close)
	return client
}

// reconnect replaces the client to drop cached topic IDs and sequence numbers.
func (s *stage) reconnect() {
	s.client = s.connect(kgo.ClientID("ops"))
	s.admin = kadm.NewClient(s.client)
}

func (s *stage) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *stage) timeoutContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), stageTimeout)
	s.t.Cleanup(cancel)
	return ctx
}

// until retries try until it succeeds.
func (s *stage) until(what string, try func(context.Context) error) {
	s.t.Helper()
	ctx := s.timeoutContext()
	err := eventually(ctx, func() error {
		once, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		return try(once)
	})
	if err != nil {
		s.t.Fatalf("waiting for %s: %v", what, err)
	}
}

func unless(ok bool, found any) error {
	if ok {
		return nil
	}
	return fmt.Errorf("found %+v", found)
}

func (s *stage) create(topic string, partitions int32) {
	s.t.Helper()
	req, t := kmsg.NewPtrCreateTopicsRequest(),
		kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: -1, ReplicationFactor: -1}
	for p := range partitions {
		t.ReplicaAssignment = append(t.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{
			Partition: p, Replicas: []int32{1, 2}[:min(2, len(s.nodes))],
		})
	}
	req.Topics = append(req.Topics, t)
	s.until("topic "+topic, func(ctx context.Context) error {
		resp, err := req.RequestWith(ctx, s.client)
		if err != nil || resp.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
}

// recreate deletes a topic and makes one of the same name, of one partition.
func (s *stage) recreate(topic string) {
	s.t.Helper()
	_, err := s.admin.DeleteTopic(s.timeoutContext(), topic)
	s.must(err)
	s.atEveryBroker("the deletion", func(t kmsg.MetadataResponseTopic) bool { return *t.Topic != topic })
	s.create(topic, 1)
	s.reconnect()
}

// write appends n records and returns the last, nil for none.
func (s *stage) write(topic string, partition int32, n int) (last *kgo.Record) {
	s.t.Helper()
	var records []*kgo.Record
	for range n {
		last = &kgo.Record{
			Topic: topic, Partition: partition, Value: fmt.Append(nil, s.written), Timestamp: time.Now().Add(s.skew),
		}
		records, s.written = append(records, last), s.written+1
	}
	s.must(s.client.ProduceSync(s.timeoutContext(), records...).FirstErr())
	return last
}

func (s *stage) commit(group, topic string, offset int64, epoch int32) {
	s.t.Helper()
	s.until("a commit", func(ctx context.Context) error {
		return s.admin.CommitAllOffsets(ctx, group, kadm.Offsets{
			topic: {0: {Topic: topic, At: offset, LeaderEpoch: epoch}},
		})
	})
}

func (s *stage) deleteBelow(topic string, partition int32, offset int64) {
	s.t.Helper()
	s.until("records to be deleted", func(ctx context.Context) error {
		deleted, err := s.admin.DeleteRecords(ctx, kadm.Offsets{
			topic: {partition: {Topic: topic, Partition: partition, At: offset}},
		})
		return cmp.Or(err, deleted.Error())
	})
}

// retainAnHour shortens a topic's retention, and waits until its log starts at an offset.
func (s *stage) retainAnHour(topic string, start int64) {
	s.t.Helper()
	_, err := s.admin.AlterTopicConfigs(s.timeoutContext(),
		[]kadm.AlterConfig{{Name: "retention.ms", Value: new("3600000")}}, topic)
	s.must(err)
	s.until("retention", func(ctx context.Context) error {
		starts, err := s.admin.ListStartOffsets(ctx, topic)
		return cmp.Or(err, unless(starts[topic][0].Offset == start, starts))
	})
}

// atEveryBroker waits until holds is true for every topic on every running broker.
func (s *stage) atEveryBroker(what string, holds func(kmsg.MetadataResponseTopic) bool) {
	s.t.Helper()
	for i, seed := range s.client.SeedBrokers() {
		if s.nodes[i].Pid() == 0 {
			continue
		}
		s.until(what, func(ctx context.Context) error {
			resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, seed)
			if err != nil {
				return err
			}
			for _, t := range resp.Topics {
				if !holds(t) {
					return fmt.Errorf("node %d has %s as %+v", i+1, *t.Topic, t.Partitions)
				}
			}
			return nil
		})
	}
}

// settled reports whether each partition has a leader and an ISR of exactly its running replicas.
func (s *stage) settled(t kmsg.MetadataResponseTopic) bool {
	for _, p := range t.Partitions {
		for _, id := range p.Replicas {
			if p.Leader < 0 || slices.Contains(p.ISR, id) != (s.nodes[id-1].Pid() != 0) {
				return false
			}
		}
	}
	return true
}

// kill kills a node that is in sync, and waits until the cluster goes on without it.
func (s *stage) kill(id int) {
	s.t.Helper()
	s.atEveryBroker("all replicas in sync", s.settled)
	s.nodes[id-1].Kill()
	s.atEveryBroker("the others to go on", s.settled)
}

// start starts a node again and waits until it is in sync.
func (s *stage) start(id int) {
	s.t.Helper()
	s.must(s.nodes[id-1].Start(s.timeoutContext()))
	s.atEveryBroker("all replicas in sync", s.settled)
}

// electUncleanly kills the only replica that is in sync, starts the other, id, and makes that the leader.
func (s *stage) electUncleanly(id int) {
	s.t.Helper()
	s.nodes[2-id].Kill()
	s.must(s.nodes[id-1].Start(s.timeoutContext()))
	ctx := s.timeoutContext()
	s.atEveryBroker("an unclean election", func(t kmsg.MetadataResponseTopic) bool {
		if slices.ContainsFunc(t.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader < 0 }) {
			_, _ = s.admin.ElectLeaders(ctx, kadm.ElectLiveReplica, nil) // retried until the leader changes
		}
		return s.settled(t)
	})
	s.reconnect()
}

// awaitOutput reruns a stele command until it prints all the words within two seconds, and returns the transcript. The
// retries allow for a loaded machine.
func (s *stage) awaitOutput(command string, words ...string) (transcript string) {
	s.t.Helper()
	s.until("stele "+command, func(ctx context.Context) error {
		cmd, err := steleCLI{s.bootstrap}.command(ctx, strings.Fields(command)...)
		s.must(err)
		cmd.Stdin = strings.NewReader("a record\n")
		began := time.Now()
		out, _ := cmd.CombinedOutput() // the explanation may be an error message
		took := time.Since(began)
		transcript = fmt.Sprintf("$ stele %s\n%s\n", command, out)
		for _, word := range words {
			if !strings.Contains(string(out), word) {
				return fmt.Errorf("%q is missing in\n%s", word, transcript)
			}
		}
		s.t.Logf("stele %s took %v", command, took.Round(time.Millisecond))
		return unless(took < 2*time.Second, took)
	})
	return transcript
}

// keep saves transcripts in STELE_INTEROP_TRANSCRIPTS, if set.
func (s *stage) keep(name string, transcripts ...string) {
	if dir := os.Getenv("STELE_INTEROP_TRANSCRIPTS"); dir != "" {
		// the path has the test's name
		text := strings.ReplaceAll(strings.Join(transcripts, ""), s.nodes[0].Data(), "stele-data")
		s.must(os.WriteFile(filepath.Join(dir, name+".txt"), []byte(text), 0o644))
	}
}

// Application behaviors.
const (
	commitsEpochs = "epochs" // its listener commits each offset with the leader epoch of the last record
	commitsBare   = "bare"   // commits offsets without epochs
	getsStuck     = "stuck"  // blocks on its first record
)

// application is a group whose members commit only on revocation: java/Listener.java or its Go equivalent.
type application struct {
	s                   *stage
	java                *driver // nil: the consumer package
	group, topic, habit string
	leave               []func() // of each member

	mu      sync.Mutex
	records []record
	resets  []consumer.ResetEvent
	next    map[int32]int64 // expected next offset, by partition
}

var listenerClasses = sync.OnceValues(func() (string, error) {
	cp, err := reference.ClassPath(context.Background())
	if err != nil {
		return "", err
	}
	return compileJava(cp, "java/Listener.java")
})

// jvm runs applications of the Java consumer.
func (s *stage) jvm() *driver {
	cp, err := listenerClasses()
	s.must(err)
	script, err := reference.Script()
	s.must(err)
	d := &driver{label: "java-listener", addr: s.bootstrap, command: []string{script, "java", "-cp", cp, "Listener"}}
	s.t.Cleanup(d.close)
	return d
}

func (s *stage) application(java *driver, group, topic, habit string) *application {
	a := &application{s: s, java: java, group: group, topic: topic, habit: habit, next: map[int32]int64{}}
	if java == nil {
		s.t.Cleanup(func() { a.scale(0) })
	}
	return a
}

// scale starts or stops members until there are n.
func (a *application) scale(n int) {
	for ; len(a.leave) > n; a.leave = a.leave[:len(a.leave)-1] {
		a.leave[len(a.leave)-1]()
	}
	for len(a.leave) < n {
		name := fmt.Sprintf("%s-%d", a.group, len(a.leave)+1)
		config := map[string]string{"group.id": a.group, "client.id": name, "auto.offset.reset": "earliest",
			"enable.auto.commit":    "false",
			"heartbeat.interval.ms": "200", "fetch.max.wait.ms": "100"}
		if a.habit == getsStuck {
			config["max.poll.interval.ms"] = "2000"
		}
		if a.java == nil {
			a.leave = append(a.leave, a.joinOurs(config))
			continue
		}
		config["habit"] = a.habit
		a.call(request{Op: "join", Member: name, Config: config})
		a.leave = append(a.leave, func() { a.call(request{Op: "leave", Member: name}) })
	}
}

func (a *application) call(r request) []record {
	r.Group, r.Topic = a.group, a.topic
	records, err := a.java.call(a.s.timeoutContext(), r)
	a.s.must(err)
	return records
}

// joinOurs starts a member of the consumer package. It fails the test at any jump that no event announced.
func (a *application) joinOurs(config map[string]string) (leave func()) {
	var c *consumer.Consumer
	t, processed := a.s.t, map[consumer.TopicPartition]consumer.Position{}
	o := consumer.Options{
		BootstrapServers: strings.Split(a.s.bootstrap, ","), Topics: []string{a.topic},
		Logger: slog.New(slog.DiscardHandler),
	}
	for name, value := range config {
		a.s.must(o.Set(name, value))
	}
	o.OnReset = func(e consumer.ResetEvent) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if to, _ := e.To.Get(); e.Cause == consumer.CauseReassigned && to.Offset == a.next[e.Partition] {
			return // the member continues where another has stopped, so the application as a whole does not move
		}
		a.resets = append(a.resets, e)
		if to, ok := e.To.Get(); ok {
			a.next[e.Partition] = to.Offset
		}
	}
	o.OnLost = func(context.Context, []consumer.TopicPartition) { clear(processed) }
	o.OnRevoked = func(ctx context.Context, _ []consumer.TopicPartition) {
		if err := c.CommitPositions(context.WithoutCancel(ctx), processed); err != nil {
			t.Errorf("%s: commit in the listener: %v", o.ClientID, err)
		}
		clear(processed)
	}
	c, err := consumer.New(o)
	a.s.must(err)
	ctx, stop := context.WithCancel(context.Background())
	var member sync.WaitGroup
	member.Go(func() {
		for r, err := range c.Records(ctx) {
			if err != nil {
				t.Errorf("%s: %v", o.ClientID, err)
				return
			}
			a.mu.Lock()
			// No test writes enough records for a skip of that size.
			if passesGap := r.Offset-a.next[r.Partition] >= extension.MinGap/2; r.Offset != a.next[r.Partition] && !passesGap {
				t.Errorf("%s: partition %d jumped from %d to %d without an event", o.ClientID, r.Partition,
					a.next[r.Partition], r.Offset)
			}
			a.records, a.next[r.Partition] = append(a.records, record{
				Partition: r.Partition, Offset: r.Offset, Value: slices.Clone(r.Value),
			}), r.Offset+1
			a.mu.Unlock()
			at := consumer.Position{Offset: r.Offset + 1}
			switch a.habit {
			case getsStuck:
				<-ctx.Done()
				return
			case commitsEpochs:
				at.Epoch = r.LeaderEpoch
			}
			processed[consumer.TopicPartition{Topic: r.Topic, Partition: r.Partition}] = at
		}
	})
	return func() {
		stop()
		member.Wait()
		if err := c.Close(a.s.timeoutContext()); err != nil {
			t.Errorf("%s: close: %v", o.ClientID, err)
		}
	}
}

// delivered returns the records and reset events that the members received, in order.
func (a *application) delivered() ([]record, []consumer.ResetEvent) {
	if a.java != nil {
		return a.call(request{Op: "records"}), nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.records), slices.Clone(a.resets)
}

// reaches waits until a record has been delivered.
func (a *application) reaches(last *kgo.Record) {
	a.s.t.Helper()
	a.s.until(fmt.Sprintf("%s to read offset %d of partition %d", a.group, last.Offset, last.Partition),
		func(context.Context) error {
			records, resets := a.delivered()
			return unless(slices.ContainsFunc(records, func(r record) bool {
				return string(r.Value) == string(last.Value)
			}), resets)
		})
}

// readsOnce runs one member until it has a record, and stops it.
func (a *application) readsOnce(last *kgo.Record) {
	a.s.t.Helper()
	a.scale(1)
	a.reaches(last)
	a.scale(0)
}
