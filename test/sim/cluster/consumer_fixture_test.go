package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	stele "github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// fixture is a three-node cluster in virtual time for tests of the consumer package. Node 1 is the controller; nodes 2
// and 3 hold the test topics. Its operations must not run concurrently.
type fixture struct {
	t      *testing.T
	w      *world
	client *client
	topics map[string][]*modelLog
	// records holds every record written, indexed by the ID in its value.
	records []*modelRecord
	// compacted names the topics that are created with compaction, and whose records have keys.
	compacted    map[string]bool
	transactions int64 // so far; each has a producer ID of its own
}

// modelLog is the expected content of a partition. A recreated topic gets new ones.
type modelLog struct {
	created time.Time
	records []*modelRecord // in the order of their offsets; a single marker stands for a whole gap (P20)
	start   int64
	epoch   int32 // the leader epoch of the last write
}

type modelRecord struct {
	log    *modelLog
	offset int64
	parent *modelRecord // the preceding record in the log when this one was appended

	key        string
	marker     bool      // it ends a transaction
	aborted    bool      // it belongs to a transaction that is, or will be, aborted
	superseded time.Time // when a later record with its key was written, after which compaction may remove it
}

// end returns the offset after the last record.
func (l *modelLog) end() int64 {
	if len(l.records) == 0 {
		return 0
	}
	return l.records[len(l.records)-1].offset + 1
}

func (l *modelLog) truncate(end int64) {
	l.records = slices.DeleteFunc(l.records, func(r *modelRecord) bool { return r.offset >= end })
}

// append adds n records at offset base, which shows whether the log was truncated. The offsets before base that have no record
// hold the duplicates of a retried marker, or are the gap of an unclean election.
func (l *modelLog) append(base int64, n int) []*modelRecord {
	l.truncate(base)
	add := func(r *modelRecord) {
		if len(l.records) > 0 {
			r.parent = l.records[len(l.records)-1]
		}
		l.records = append(l.records, r)
	}
	if l.end() < base {
		add(&modelRecord{log: l, offset: l.end(), marker: true})
	}
	for i := range int64(n) {
		add(&modelRecord{log: l, offset: base + i})
	}
	return l.records[len(l.records)-n:]
}

func withFixture(t *testing.T, seed uint64, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(scenario{seed: seed})
		w.controllers, w.hosts = 1, w.hosts[:3]
		w.settings = []string{
			"min.insync.replicas=1", "unclean.leader.election.enable=true", "auto.leader.rebalance.enable=false",
			"log.cleaner.enable=true", "log.cleaner.backoff.ms=2000", "transaction.partition.verification.enable=false",
			"offsets.retention.minutes=1", "offsets.retention.check.interval.ms=5000",
		}
		f := &fixture{t: t, w: w, client: w.newClient("fixture", 1), topics: map[string][]*modelLog{}}
		t.Cleanup(func() {
			f.client.close()
			w.end()
			if t.Failed() {
				file := filepath.Join(os.TempDir(), strings.ReplaceAll(t.Name(), "/", "-")+".log")
				_ = os.WriteFile(file, []byte(w.lines.dump()), 0o644)
				t.Logf("log lines are in %s", file)
			}
		})
		f.start(1, 2, 3)
		f.retry("create the offsets topic", func() error {
			resp, err := request[*kmsg.FindCoordinatorResponse](f, 1,
				&kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"g"}})
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.Coordinators[0].ErrorCode)
		})
		test(f)
	})
}

// within calls try until it succeeds or the limit has passed, and returns its last result.
func within(limit time.Duration, try func() error) error {
	for deadline := time.Now().Add(limit); ; time.Sleep(100 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

func (f *fixture) retry(operation string, try func() error) {
	f.t.Helper()
	f.w.lines.logf("%s", operation)
	if err := within(time.Minute, try); err != nil {
		f.t.Fatalf("%s: %v", operation, err)
	}
}

func request[R kmsg.Response](f *fixture, node int32, req kmsg.Request) (R, error) {
	resp, err := f.client.request(context.Background(), int(node), time.Minute, req)
	typed, _ := resp.(R)
	return typed, err
}

func (f *fixture) start(nodes ...int) {
	for _, id := range nodes {
		f.w.hosts[id-1].start()
	}
	f.retry(fmt.Sprint("start nodes ", nodes), func() error {
		for _, id := range nodes {
			if l := f.w.hosts[id-1].now(); l == nil || !l.ready.Load() {
				return fmt.Errorf("node %d is not ready", id)
			}
		}
		return nil
	})
}

// never is a restart delay that outlasts every test.
const never = 1000 * time.Hour

// stop shuts a node down cleanly.
func (f *fixture) stop(node int) {
	f.w.lines.logf("stop node %d", node)
	f.w.hosts[node-1].stop(never)
}

func (f *fixture) kill(nodes ...int) {
	f.w.lines.logf("kill nodes %v", nodes)
	for _, id := range nodes {
		h := f.w.hosts[id-1]
		h.crash(h.now(), vfs.LoseNothing, false, never)
	}
}

// backup copies the disks of all nodes. restore restarts the cluster from the copies.
func (f *fixture) backup() (restore func()) {
	var disks []*vfs.Mem
	synctest.Wait()
	for _, h := range f.w.hosts {
		disks = append(disks, h.disks.CrashClone(vfs.LoseNothing, 0))
	}
	return func() {
		f.kill(1, 2, 3)
		for i, h := range f.w.hosts {
			h.mu.Lock()
			h.disks = disks[i]
			h.mu.Unlock()
		}
		f.start(1, 2, 3)
	}
}

// describe returns the metadata of a topic whose partitions all have a leader and at least inSync in-sync replicas.
func (f *fixture) describe(topic string, inSync int) (t kmsg.MetadataResponseTopic, err error) {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}
	resp, err := request[*kmsg.MetadataResponse](f, 1, req)
	if err != nil {
		return t, err
	}
	if t = resp.Topics[0]; len(t.Partitions) < len(f.topics[topic]) {
		return t, errors.New("partitions are missing")
	}
	for _, p := range t.Partitions {
		if p.Leader < 0 || len(p.ISR) < inSync {
			return t, fmt.Errorf("partition %d has leader %d and ISR %v", p.Partition, p.Leader, p.ISR)
		}
	}
	return t, nil
}

func (f *fixture) awaitISR() {
	for topic := range f.topics {
		f.retry("await the ISR of "+topic, func() error { _, err := f.describe(topic, 2); return err })
	}
}

// replicasFor alternates the preferred leader between nodes 2 and 3.
func replicasFor(partition int) []int32 {
	return []int32{int32(2 + partition%2), int32(3 - partition%2)}
}

func (f *fixture) create(topic string, partitions int) {
	t := kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: -1, ReplicationFactor: -1}
	if f.compacted[topic] {
		t.Configs = []kmsg.CreateTopicsRequestTopicConfig{
			{Name: "cleanup.policy", Value: new("compact,delete")}, // DeleteRecords needs delete
			{Name: "segment.ms", Value: new("1000")}, {Name: "min.cleanable.dirty.ratio", Value: new("0")},
		}
	}
	for p := range partitions {
		t.ReplicaAssignment = append(t.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(p), Replicas: replicasFor(p)})
		f.topics[topic] = append(f.topics[topic], &modelLog{created: time.Now()})
	}
	f.retry(fmt.Sprintf("create %s with %d partitions", topic, partitions), func() error {
		req := &kmsg.CreateTopicsRequest{TimeoutMillis: 30000, Topics: []kmsg.CreateTopicsRequestTopic{t}}
		resp, err := request[*kmsg.CreateTopicsResponse](f, 1, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
}

func (f *fixture) delete(topic string) {
	delete(f.topics, topic)
	f.retry("delete "+topic, func() error {
		req := &kmsg.DeleteTopicsRequest{TimeoutMillis: 30000, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}}
		resp, err := request[*kmsg.DeleteTopicsResponse](f, 1, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
}

func (f *fixture) addPartition(topic string) {
	n := len(f.topics[topic])
	f.topics[topic] = append(f.topics[topic], &modelLog{created: time.Now()})
	req := &kmsg.CreatePartitionsRequest{TimeoutMillis: 30000, Topics: []kmsg.CreatePartitionsRequestTopic{{
		Topic: topic, Count: int32(n + 1),
		Assignment: []kmsg.CreatePartitionsRequestTopicAssignment{{Replicas: replicasFor(n)}},
	}}}
	f.retry("add a partition to "+topic, func() error {
		resp, err := request[*kmsg.CreatePartitionsResponse](f, 1, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
}

// write appends one batch of n records.
func (f *fixture) write(topic string, partition, n int) {
	f.writeBatch(topic, partition, n, record.BuilderOptions{}, false)
}

// keyOf returns the key of a record in a compacted topic. Half of the keys are unique, so those records must be delivered.
func keyOf(id int) string {
	if id%2 == 0 {
		return fmt.Sprint("shared", id%3)
	}
	return fmt.Sprint("unique", id)
}

// writeBatch is write with a producer. aborted tells the model how the producer's transaction will end.
func (f *fixture) writeBatch(topic string, partition, n int, options record.BuilderOptions, aborted bool) {
	builder, keys := record.NewBuilder(options), make([]string, n)
	for i := range n {
		id := len(f.records) + i
		var key []byte
		if f.compacted[topic] {
			keys[i] = keyOf(id)
			key = []byte(keys[i])
		}
		value := append(binary.BigEndian.AppendUint64(nil, uint64(id)), "........"...)
		f.must(builder.Append(time.Now().UnixMilli(), key, value, nil))
	}
	batch, began := builder.Bytes(), time.Now()
	var base int64
	var epoch int32
	f.retry(fmt.Sprintf("write %d records to %s-%d", n, topic, partition), func() error {
		t, err := f.describe(topic, 1)
		if err != nil {
			return err
		}
		req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 50000, Topics: []kmsg.ProduceRequestTopic{{
			Topic: topic, TopicID: t.TopicID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: int32(partition), Records: batch}},
		}}}
		sent := kmsg.Request(req)
		if options.Transactional {
			req.TransactionID = new("model")
			sent = harness.AtMost(req, 11) // later versions would involve the transaction coordinator
		}
		resp, err := request[*kmsg.ProduceResponse](f, t.Partitions[partition].Leader, sent)
		if err != nil {
			return err
		}
		base, epoch = resp.Topics[0].Partitions[0].BaseOffset, t.Partitions[partition].LeaderEpoch
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
	l := f.topics[topic][partition]
	// After a gap, the offset of a new record does not show how many records the election has lost.
	if followsGap := base-l.end() > extension.MinGap/2; followsGap {
		l.truncate(f.endOfEpoch(topic, partition, l.epoch))
	}
	l.epoch = epoch
	for i, r := range l.append(base, n) {
		r.key, r.aborted = keys[i], aborted
		f.records = append(f.records, r)
		for _, older := range l.records {
			if older.offset < r.offset && r.key != "" && older.key == r.key && !aborted && older.superseded.IsZero() {
				older.superseded = began
			}
		}
	}
}

// endOfEpoch returns the offset at which the leader's log leaves a leader epoch.
func (f *fixture) endOfEpoch(topic string, partition int, epoch int32) (end int64) {
	req := &kmsg.OffsetForLeaderEpochRequest{ReplicaID: -1, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{
		Topic: topic,
		Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{
			{Partition: int32(partition), CurrentLeaderEpoch: -1, LeaderEpoch: epoch},
		},
	}}}
	f.retry(fmt.Sprintf("find the end of epoch %d in %s-%d", epoch, topic, partition), func() error {
		t, err := f.describe(topic, 1)
		if err != nil {
			return err
		}
		resp, err := request[*kmsg.OffsetForLeaderEpochResponse](f, t.Partitions[partition].Leader, req)
		if err != nil {
			return err
		}
		end = resp.Topics[0].Partitions[0].EndOffset
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
	return end
}

// transact writes a transaction with another producer's records inside it, and leaves it open for a while. It writes
// the marker itself, so that no election can come between the records and their marker.
func (f *fixture) transact(topic string, partition, n int, open time.Duration, commit bool) {
	f.transactions++
	producer := &record.Producer{ID: 1_000_000 + f.transactions}
	f.writeBatch(topic, partition, n, record.BuilderOptions{Producer: producer, Transactional: true}, !commit)
	f.write(topic, partition, 1)
	time.Sleep(open)
	req := &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: producer.ID, Committed: commit,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: topic, Partitions: []int32{int32(partition)}}},
	}}}
	f.retry(fmt.Sprintf("end a transaction in %s-%d, commit=%t", topic, partition, commit), func() error {
		t, err := f.describe(topic, 1)
		if err != nil {
			return err
		}
		resp, err := request[*kmsg.WriteTxnMarkersResponse](f, t.Partitions[partition].Leader, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
	})
	l := f.topics[topic][partition]
	l.append(l.end(), 1)[0].marker = true
}

func (f *fixture) deleteRecords(topic string, partition int, before int64) {
	f.topics[topic][partition].start = max(f.topics[topic][partition].start, before)
	req := &kmsg.DeleteRecordsRequest{TimeoutMillis: 30000, Topics: []kmsg.DeleteRecordsRequestTopic{{
		Topic:      topic,
		Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: int32(partition), Offset: before}},
	}}}
	f.retry(fmt.Sprintf("delete records of %s-%d before %d", topic, partition, before), func() error {
		t, err := f.describe(topic, 1)
		if err != nil {
			return err
		}
		resp, err := request[*kmsg.DeleteRecordsResponse](f, t.Partitions[partition].Leader, req)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
}

// adminClient returns a client, which the caller closes.
func (f *fixture) adminClient() *kgo.Client {
	client, err := kgo.NewClient(kgo.SeedBrokers("n1:9092"), kgo.Dialer(f.client.net.Dial), kgo.DisableClientMetrics())
	f.must(err)
	return client
}

// open creates a consumer that is closed with the test.
func (f *fixture) open(o stele.Options) *stele.Consumer {
	o.BootstrapServers = []string{"n1:9092"}
	if o.Dialer == nil {
		o.Dialer = f.client.net.Dial
	}
	o.Logger = slog.New(&lineHandler{l: f.w.lines, who: o.ClientID})
	c, err := stele.New(o)
	f.must(err)
	f.t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}
