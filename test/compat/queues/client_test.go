package queues

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
)

// settings configures both servers.
var settings = []string{
	"offsets.topic.num.partitions=1", "share.coordinator.state.topic.num.partitions=1",
	"share.coordinator.state.topic.replication.factor=1", "share.coordinator.state.topic.min.isr=1",
	"transaction.state.log.num.partitions=1", "group.share.assignment.interval.ms=0",
	"group.share.min.record.lock.duration.ms=1000", "errors.deadletterqueue.auto.create.topics.enable=true",
}

// A queue is a topic with one partition and a share group, both with the same name.
type queue struct {
	t     *testing.T
	addr  string
	name  string
	id    [16]byte
	conn  *rpc.Conn
	lines []string

	partition int32 // to which records are written, and from which they are fetched
}

func (q *queue) dial() *rpc.Conn { return harness.Connect(q.t.Context(), q.t, q.addr, "queues") }

func (q *queue) sendOn(conn *rpc.Conn, req kmsg.Request) kmsg.Response {
	q.t.Helper()
	ctx, cancel := context.WithTimeout(q.t.Context(), time.Minute)
	defer cancel()
	resp, err := conn.RequestVersion(ctx, req, cmp.Or(req.GetVersion(), -1))
	if err != nil {
		q.t.Fatalf("%T: %v", req, err)
	}
	return resp
}

// until repeats a request until the summary of its response satisfies done.
func (q *queue) until(req kmsg.Request, done func(summary string) bool) (resp kmsg.Response) {
	q.t.Helper()
	harness.Eventually(q.t, 30*time.Second, 20*time.Millisecond, func() error {
		resp = q.sendOn(q.conn, req)
		return harness.Expect(done(summary(resp)), "%T: %s", req, summary(resp))
	})
	return resp
}

func (q *queue) must(req kmsg.Request) kmsg.Response {
	q.t.Helper()
	return q.until(req, func(s string) bool { return !strings.Contains(s, "ErrorCode") })
}

// note adds a line to the transcript.
func (q *queue) note(step string, result any) {
	q.lines = append(q.lines, fmt.Sprintf("%s: %s: %v", q.name, step, result))
}

func (q *queue) step(step string, req kmsg.Request) { q.note(step, summary(q.sendOn(q.conn, req))) }

// compared lists the fields in a summary, besides error codes.
var compared = strings.Fields(`FirstOffset LastOffset DeliveryCount DeliveryState StartOffset Lag GroupState GroupType
	Assignor ProtocolType AcquisitionLockTimeoutMillis DeliveryCompleteCount Partitions`)

func summary(resp kmsg.Response) string { return cmp.Or(fields(reflect.ValueOf(resp).Elem()), "ok") }

func fields(v reflect.Value) string {
	var parts []string
	for field, value := range v.Fields() {
		switch value = reflect.Indirect(value); {
		case !value.IsValid() || field.Name == "UnknownTags":
		case strings.HasSuffix(field.Name, "ErrorCode") && value.Int() != 0:
			parts = append(parts, field.Name+"="+kerr.TypedErrorForCode(int16(value.Int())).Message)
		case value.Kind() == reflect.Struct:
			parts = append(parts, fields(value))
		case value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Struct:
			for _, entry := range value.Seq2() {
				if text := fields(entry); text != "" {
					parts = append(parts, "{"+text+"}")
				}
			}
		case slices.Contains(compared, field.Name):
			parts = append(parts, fmt.Sprint(field.Name, "=", value))
		}
	}
	return strings.Join(strings.Fields(strings.Join(parts, " ")), " ")
}

// newQueue creates the topic, and the group with settings of the form name=value, and waits for an assignment.
func newQueue(t *testing.T, addr, name string, groupSettings ...string) *queue {
	q := &queue{t: t, addr: addr, name: name}
	q.conn = q.dial()
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: name,
	}
	values := map[string]string{"share.auto.offset.reset": "earliest"}
	for _, setting := range groupSettings {
		key, value, _ := strings.Cut(setting, "=")
		values[key] = value
	}
	for key, value := range values {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: key, Value: &value,
		})
	}
	q.must(&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}})
	// The broker applies metadata in order, so it has the settings once it knows the topic.
	q.createTopic()
	q.must(&kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{name}})
	q.until(q.heartbeat("first", 0), func(s string) bool { return strings.Contains(s, "Partitions=[0]") })
	return q
}

func (q *queue) createTopic() {
	q.id = q.must(&kmsg.CreateTopicsRequest{TimeoutMillis: 30_000, Topics: []kmsg.CreateTopicsRequestTopic{
		{Topic: q.name, NumPartitions: 1, ReplicationFactor: 1},
	}}).(*kmsg.CreateTopicsResponse).Topics[0].TopicID
}

func (q *queue) heartbeat(member string, epoch int32) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{
		GroupID: q.name, MemberID: member, MemberEpoch: epoch, SubscribedTopicNames: []string{q.name},
	}
}

// produce writes one batch for each size.
func (q *queue) produce(sizes ...int) {
	for _, size := range sizes {
		q.produceBatch(record.BuilderOptions{}, size)
	}
}

func (q *queue) produceBatch(opts record.BuilderOptions, size int) {
	b := record.NewBuilder(opts)
	for i := range size {
		header := []record.Header{{Key: []byte("own"), Value: []byte("header")}}
		if err := b.Append(time.Now().UnixMilli(), fmt.Append(nil, "key", i), []byte("value"), header); err != nil {
			q.t.Fatal(err)
		}
	}
	req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{
		{TopicID: q.id, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: q.partition, Records: b.Bytes()}}},
	}}
	if opts.Transactional {
		req.TransactionID = &q.name
	}
	q.must(req)
}

func (q *queue) offsets() *kmsg.DescribeShareGroupOffsetsRequest {
	return &kmsg.DescribeShareGroupOffsetsRequest{
		Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: q.name}},
	}
}

// A session is a member's share session, on a connection of its own.
type session struct {
	*queue
	conn   *rpc.Conn
	member string
	epoch  int32
}

func (q *queue) session(member string) *session { return &session{q, q.dial(), member, 0} }

type batch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

func ack(first, last int64, types ...int8) batch {
	return batch{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// request returns a ShareFetch that waits for up to limit records.
func (s *session) request(limit int32, acks ...batch) *kmsg.ShareFetchRequest {
	return &kmsg.ShareFetchRequest{
		GroupID: &s.name, MemberID: &s.member, ShareSessionEpoch: s.epoch, MaxWaitMillis: 20_000, MinBytes: 1,
		MaxBytes: 1 << 20, MaxRecords: limit, BatchSize: limit,
		Topics: []kmsg.ShareFetchRequestTopic{
			{TopicID: s.id, Partitions: []kmsg.ShareFetchRequestTopicPartition{
				{Partition: s.partition, AcknowledgementBatches: acks},
			}},
		},
	}
}

// send sends a request of the session, and returns the summary of the response without the lock timeout.
func (s *session) send(req kmsg.Request) string {
	resp := s.sendOn(s.conn, req)
	if reflect.ValueOf(resp).Elem().FieldByName("ErrorCode").Int() == 0 {
		s.epoch++
	}
	return cmp.Or(strings.Join(slices.DeleteFunc(strings.Fields(summary(resp)), func(part string) bool {
		return strings.HasPrefix(part, "AcquisitionLockTimeoutMillis")
	}), " "), "ok")
}

func (s *session) fetch(step string, limit int32, acks ...batch) {
	s.note(step, s.send(s.request(limit, acks...)))
}

// poll is a fetch that expects no records.
func (s *session) poll(step string, acks ...batch) {
	req := s.request(100, acks...)
	req.MaxWaitMillis = 100
	s.note(step, s.send(req))
}

func (s *session) acknowledgement(acks ...batch) *kmsg.ShareAcknowledgeRequest {
	p := kmsg.ShareAcknowledgeRequestTopicPartition{}
	for _, b := range acks {
		p.AcknowledgementBatches = append(p.AcknowledgementBatches,
			kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	}
	return &kmsg.ShareAcknowledgeRequest{
		GroupID: &s.name, MemberID: &s.member, ShareSessionEpoch: s.epoch,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{
			{TopicID: s.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{p}},
		},
	}
}

func (s *session) acknowledge(step string, acks ...batch) {
	s.note(step, s.send(s.acknowledgement(acks...)))
}

func (s *session) close(step string, acks ...batch) {
	s.epoch = -1
	s.acknowledge(step, acks...)
}
