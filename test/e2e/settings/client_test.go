package settings

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/virtual"
)

// Unless a method takes a topic or a node, it uses partition 0 of topic "t", group "g" and node 1.

func (c *cluster) dial(addr string) (*rpc.Conn, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	conn, err := rpc.Dial(ctx, c.Network.Attach(0).Dial, addr, rpc.DialOptions{ClientID: "probe"})
	if err == nil {
		c.t.Cleanup(conn.Close)
	}
	return conn, err
}

// send sends a request in its own version on a new connection.
func (c *cluster) send(addr string, req kmsg.Request, timeout time.Duration) (kmsg.Response, error) {
	conn, err := c.dial(addr)
	if err != nil {
		return req.ResponseKind(), err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	resp, err := conn.RequestVersion(ctx, req, req.GetVersion())
	if err != nil {
		return req.ResponseKind(), err
	}
	return resp, firstError(reflect.ValueOf(resp).Elem())
}

// call returns the response of node 1, never nil, and the transport error or first error code in it.
func call[R kmsg.Response](c *cluster, req kmsg.Request) (R, error) {
	resp, err := c.send(virtual.Address(1), req, 40*time.Second)
	return resp.(R), err
}

func (c *cluster) do(req kmsg.Request) error {
	_, err := call[kmsg.Response](c, req)
	return err
}

func firstError(v reflect.Value) (err error) {
	switch {
	case v.Kind() == reflect.Struct:
		if code := v.FieldByName("ErrorCode"); code.IsValid() {
			err = kerr.ErrorForCode(int16(code.Int()))
		}
		for i := 0; err == nil && i < v.NumField(); i++ {
			err = firstError(v.Field(i))
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		for i := 0; err == nil && i < v.Len(); i++ {
			err = firstError(v.Index(i))
		}
	}
	return err
}

// create creates a topic with one partition per list of replicas, or with the broker's defaults.
func (c *cluster) create(name string, replicas ...[]int32) error {
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
	for i, r := range replicas {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: r})
	}
	defer advance(0.5)
	return c.do(&kmsg.CreateTopicsRequest{
		Version: 7, TimeoutMillis: 5000, Topics: []kmsg.CreateTopicsRequestTopic{topic},
	})
}

func alterRequest(kind kmsg.ConfigResourceType, resource string, settings ...string) kmsg.Request {
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: resource}
	for _, s := range settings {
		name, value, _ := strings.Cut(s, "=")
		r.Configs = append(r.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value})
	}
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{r}}
}

func (c *cluster) alter(kind kmsg.ConfigResourceType, resource string, settings ...string) error {
	defer advance(0.3)
	return c.do(alterRequest(kind, resource, settings...))
}

func (c *cluster) alterTopic(settings ...string) {
	c.t.Helper()
	c.Must(c.alter(kmsg.ConfigResourceTypeTopic, "t", settings...))
}

func (c *cluster) metadata(topic string) (*kmsg.MetadataResponse, error) {
	return call[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{
		Version: 12, Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}},
	})
}

func (c *cluster) partitions(topic string) []kmsg.MetadataResponseTopicPartition {
	resp, _ := c.metadata(topic) // a missing topic or leader is an observation, not a failure
	return resp.Topics[0].Partitions
}

func (c *cluster) brokers() []kmsg.MetadataResponseBroker {
	resp, _ := c.metadata("t")
	return resp.Brokers
}

// message describes a batch. The zero value is one tombstone with the current time.
type message struct {
	record.BuilderOptions
	topic string
	key   string
	keys  int // number of records with distinct keys
	value []byte
	age   time.Duration
	acks  int16 // 0 means all
}

func (c *cluster) batch(m message) record.Batch {
	b := record.NewBuilder(m.BuilderOptions)
	for i := range max(m.keys, 1) {
		c.Must(b.Append(c.now().Add(-m.age).UnixMilli(), fmt.Append(nil, m.key, i), m.value, nil))
	}
	return b.Bytes()
}

func (c *cluster) produceRequest(m message) *kmsg.ProduceRequest {
	req := &kmsg.ProduceRequest{Version: 11, Acks: cmp.Or(m.acks, -1), TimeoutMillis: 5000}
	req.Topics = []kmsg.ProduceRequestTopic{{
		Topic: cmp.Or(m.topic, "t"), Partitions: []kmsg.ProduceRequestTopicPartition{{Records: c.batch(m)}},
	}}
	if m.Transactional {
		req.TransactionID = new("x")
	}
	return req
}

func (c *cluster) produce(m message) error { return c.do(c.produceRequest(m)) }

func (c *cluster) write(times int, m message) {
	c.t.Helper()
	for range times {
		c.Must(c.produce(m))
	}
}

// sized returns a message with a moderately compressible value.
func sized(n int) message {
	rng, value := rand.New(rand.NewPCG(1, 2)), []byte{}
	for len(value) < min(n, 50_000) {
		value = fmt.Appendf(value, "field%d=%d ", rng.IntN(20), rng.IntN(300))
	}
	return message{value: bytes.Repeat(value, n/len(value)+1)[:n]}
}

func fetchRequest(offset int64) *kmsg.FetchRequest {
	p := kmsg.NewFetchRequestTopicPartition()
	p.FetchOffset, p.PartitionMaxBytes = offset, 10<<20
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.SessionEpoch = 12, -1
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}

func (c *cluster) fetch(offset int64) (batches []record.Batch, err error) {
	resp, err := call[*kmsg.FetchResponse](c, fetchRequest(offset))
	if err != nil {
		return nil, err
	}
	for b, err := range record.Batches(resp.Topics[0].Partitions[0].RecordBatches) {
		if err == nil { // the last batch may be partial
			batches = append(batches, b)
		}
	}
	return batches, nil
}

// has reports whether the record at offset can still be read.
func (c *cluster) has(offset int64) bool {
	batches, _ := c.fetch(offset)
	return len(batches) > 0 && batches[0].BaseOffset() == offset && batches[0].Count() > 0
}

// stored writes the first batch of the log and returns it as it was stored.
func (c *cluster) stored(m message) record.Batch {
	c.write(1, m)
	batches, err := c.fetch(0)
	c.Must(err)
	return batches[0]
}

// coordinators creates the internal topics and waits until they are loaded.
func (c *cluster) coordinators() {
	for kind := range int8(2) {
		// The first lookup fails and triggers the creation.
		_ = c.do(&kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: "g", CoordinatorType: kind})
	}
	advance(1)
}

func commitRequest(metadata string) *kmsg.OffsetCommitRequest {
	partitions := []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1, Metadata: &metadata}}
	return &kmsg.OffsetCommitRequest{
		Version: 4, Group: "g", Generation: -1, RetentionTimeMillis: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: partitions}},
	}
}

func (c *cluster) hasCommit() bool {
	resp, err := call[*kmsg.OffsetFetchResponse](c, &kmsg.OffsetFetchRequest{Version: 7, Group: "g"})
	return err == nil && len(resp.Topics) == 1
}

// join adds a member to the classic group "members".
func (c *cluster) join(sessionMillis int32) error {
	subscription := (&kmsg.ConsumerMemberMetadata{Topics: []string{"t"}}).AppendTo(nil)
	return c.do(&kmsg.JoinGroupRequest{
		Version: 3, Group: "members", SessionTimeoutMillis: sessionMillis, RebalanceTimeoutMillis: 3000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription}},
	})
}

// heartbeatRequest adds a member to a KIP-848 group.
func heartbeatRequest(group, member string) *kmsg.ConsumerGroupHeartbeatRequest {
	return &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: group, MemberID: member, RebalanceTimeoutMillis: 60_000,
		SubscribedTopicNames: []string{"t"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
}

func (c *cluster) describeGroup() kmsg.ConsumerGroupDescribeResponseGroup {
	resp, err := call[*kmsg.ConsumerGroupDescribeResponse](c, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"g"}})
	c.Must(err)
	return resp.Groups[0]
}

// initTransactions registers the transactional id "x" and returns its first message.
func (c *cluster) initTransactions(timeoutMillis int32) (message, error) {
	resp, err := call[*kmsg.InitProducerIDResponse](c, &kmsg.InitProducerIDRequest{
		Version: 2, TransactionalID: new("x"), TransactionTimeoutMillis: timeoutMillis,
	})
	m := sized(10)
	m.Transactional, m.Producer = true, &record.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
	return m, err
}

// beginTransaction writes m with transaction version 2, which adds the partition implicitly (KIP-890).
func (c *cluster) beginTransaction(m message) error {
	req := c.produceRequest(m)
	req.Version = 12
	return c.do(req)
}

func (c *cluster) endTransaction(m message) error {
	return c.do(&kmsg.EndTxnRequest{
		Version: 5, TransactionalID: "x", ProducerID: m.Producer.ID, ProducerEpoch: m.Producer.Epoch, Commit: true,
	})
}

func (c *cluster) transactionState() string {
	resp, _ := call[*kmsg.DescribeTransactionsResponse](c,
		&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{"x"}})
	return resp.TransactionStates[0].State // empty for an unknown id
}
