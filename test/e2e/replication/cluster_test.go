package replication

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	_ "github.com/stelelog/stele/internal/cli" // what is built and run: without it results are taken from the cache
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// waitTimeout limits normally fast operations, with a margin for busy machines.
const waitTimeout = 60 * time.Second

// node is a server of the cluster, with the helpers of this suite.
type node struct {
	*harness.Server
	t testing.TB
}

// cluster is a controller, id 100, and brokers from 1 on.
type cluster struct {
	t          testing.TB
	controller *harness.Server
	brokers    map[int32]*node
	client     *kgo.Client
}

// slots bounds how many clusters run at once: a machine has few processors.
var slots = make(chan struct{}, 6)

// newCluster starts a controller and n brokers with settings name=value.
func newCluster(t testing.TB, n int32, set ...string) *cluster {
	t.Helper()
	slots <- struct{}{}
	t.Cleanup(func() { <-slots })
	servers := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: int(n), Controllers: 1, HTTP: true, Timeout: waitTimeout,
		Settings: append([]string{
			"cluster.id=replication", "controller.listener.names=CONTROLLER", "group.initial.rebalance.delay.ms=0",
			"offsets.topic.num.partitions=1", "broker.heartbeat.interval.ms=200", "replica.fetch.wait.max.ms=100",
			"replica.fetch.backoff.ms=100", "log.retention.ms=-1",
		}, set...),
	})
	servers.Run(t)
	c := &cluster{t: t, controller: servers.Controllers[0], brokers: map[int32]*node{}}
	for _, broker := range servers.Brokers {
		c.brokers[broker.ID] = &node{Server: broker, t: t}
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(servers.Bootstrap()...), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.RetryTimeout(5*time.Second),
		kgo.RequestTimeoutOverhead(3*time.Second), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		t.Fatal(err)
	}
	c.client = client
	t.Cleanup(client.Close)
	return c
}

// stop ends the process with SIGTERM. Unlike Shutdown, it accepts any exit status.
func (n *node) stop() {
	n.t.Helper()
	var exit *exec.ExitError
	if err := n.Stop(waitTimeout); err != nil && !errors.As(err, &exit) {
		n.t.Fatalf("stopping node %d: %v\n%s", n.ID, err, n.Log())
	}
}

// metric is the value of a series in the node's metrics, "" when it is not there.
func (n *node) metric(series string) string {
	n.t.Helper()
	resp, err := http.Get("http://" + n.HTTPAddr + "/metrics")
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		n.t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		if value, ok := strings.CutPrefix(line, series+" "); ok {
			return value
		}
	}
	return ""
}

// until polls f until it is done. f also describes the current state for the failure message.
func (c *cluster) until(what string, f func() (done bool, instead string)) {
	c.t.Helper()
	harness.Eventually(c.t, waitTimeout, 20*time.Millisecond, func() error {
		done, instead := f()
		return harness.Expect(done, "waiting until %s: %s", what, instead)
	})
}

// do sends a request to one broker, 0 for any.
func do[T kmsg.Response](c *cluster, broker int32, req kmsg.Request) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var resp kmsg.Response
	var err error
	if broker == 0 {
		resp, err = c.client.Request(ctx, req)
	} else {
		// Retry, since the pooled connection may belong to the broker's previous process.
		resp, err = c.client.Broker(int(broker)).RetriableRequest(ctx, req)
	}
	if err != nil {
		var none T
		return none, err
	}
	return resp.(T), nil
}

func must[T kmsg.Response](c *cluster, broker int32, req kmsg.Request) T {
	c.t.Helper()
	resp, err := do[T](c, broker, req)
	if err != nil {
		c.t.Fatalf("%s to broker %d: %v", kmsg.NameForKey(req.Key()), broker, err)
	}
	return resp
}

// create makes a topic of one partition on these replicas, with settings name=value.
func (c *cluster) create(topic string, replicas []int32, set ...string) {
	c.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = 30_000
	one := kmsg.NewCreateTopicsRequestTopic()
	one.Topic, one.NumPartitions, one.ReplicationFactor = topic, -1, -1
	assigned := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
	assigned.Replicas = replicas
	one.ReplicaAssignment = append(one.ReplicaAssignment, assigned)
	for _, s := range set {
		name, value, _ := strings.Cut(s, "=")
		config := kmsg.NewCreateTopicsRequestTopicConfig()
		config.Name, config.Value = name, &value
		one.Configs = append(one.Configs, config)
	}
	req.Topics = append(req.Topics, one)
	resp := must[*kmsg.CreateTopicsResponse](c, 0, req)
	if err := kerr.ErrorForCode(resp.Topics[0].ErrorCode); err != nil {
		c.t.Fatalf("create %s: %v", topic, err)
	}
	c.state(topic, func(s state) bool { return s.leader == replicas[0] && len(s.isr) == len(replicas) })
}

// state is a partition's metadata as reported by a broker.
type state struct {
	err            int16
	leader, epoch  int32
	isr, elr, last []int32
	replicas       []int32
}

// describe returns partition 0's state from a broker (0 for any).
func (c *cluster) describe(broker int32, topic string) (state, error) {
	req := kmsg.NewPtrDescribeTopicPartitionsRequest()
	req.ResponsePartitionLimit = 100
	one := kmsg.NewDescribeTopicPartitionsRequestTopic()
	one.Topic = topic
	req.Topics = append(req.Topics, one)
	resp, err := do[*kmsg.DescribeTopicPartitionsResponse](c, broker, req)
	if err != nil {
		return state{}, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return state{}, errors.New("no such partition")
	}
	p := resp.Topics[0].Partitions[0]
	return state{
		err: p.ErrorCode, leader: p.LeaderID, epoch: p.LeaderEpoch, isr: p.ISR, elr: p.EligibleLeaderReplicas,
		last: p.LastKnownELR, replicas: p.Replicas,
	}, nil
}

// state waits until all running brokers report the same state and it satisfies wanted.
func (c *cluster) state(topic string, wanted func(state) bool) (s state) {
	c.t.Helper()
	c.until("all brokers say what is wanted of "+topic, func() (bool, string) {
		for id, b := range c.brokers {
			if !b.Running() {
				continue
			}
			var err error
			if s, err = c.describe(id, topic); err != nil {
				return false, err.Error()
			}
			if !wanted(s) {
				return false, fmt.Sprintf("broker %d: %+v", id, s)
			}
		}
		return true, ""
	})
	return s
}

func (c *cluster) led(topic string, leader int32, isr ...int32) state {
	c.t.Helper()
	return c.state(topic, func(s state) bool { return s.leader == leader && sameMembers(s.isr, isr) })
}

func sameMembers(a, b []int32) bool {
	a, b = slices.Clone(a), slices.Clone(b)
	slices.Sort(a)
	slices.Sort(b)
	return slices.Equal(a, b)
}

// produce sends one batch of count records, whose values are prefix and a number, to a broker; it returns the base
// offset or the error code.
func (c *cluster) produce(broker int32, topic string, acks int16, prefix string, first, count int) (int64, error) {
	build := record.NewBuilder(record.BuilderOptions{})
	for i := range count {
		if err := build.Append(time.Now().UnixMilli(), nil, fmt.Appendf(nil, "%s%d", prefix, first+i),
			nil); err != nil {
			return -1, err
		}
	}
	req := kmsg.NewPtrProduceRequest()
	req.Version, req.Acks, req.TimeoutMillis = 12, acks, 10_000
	t := kmsg.NewProduceRequestTopic()
	t.Topic = topic
	p := kmsg.NewProduceRequestTopicPartition()
	p.Records = build.Bytes()
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	// franz-go would put its own acks in the request.
	conn, err := harness.Dial(c.brokers[broker].Addr, "probe", waitTimeout)
	if err != nil {
		return -1, err
	}
	defer conn.Close()
	kresp, err := conn.Request(req)
	if err != nil {
		return -1, err
	}
	got := kresp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	return got.BaseOffset, kerr.ErrorForCode(got.ErrorCode)
}

func (c *cluster) topicID(topic string) ([16]byte, error) {
	req := kmsg.NewPtrMetadataRequest()
	one := kmsg.NewMetadataRequestTopic()
	one.Topic = &topic
	req.Topics = append(req.Topics, one)
	resp, err := do[*kmsg.MetadataResponse](c, 0, req)
	if err != nil {
		return [16]byte{}, err
	}
	return resp.Topics[0].TopicID, kerr.ErrorForCode(resp.Topics[0].ErrorCode)
}

func (c *cluster) mustProduce(broker int32, topic string, acks int16, prefix string, first, count int) int64 {
	c.t.Helper()
	base := int64(-1)
	c.until("records are taken", func() (bool, string) {
		var err error
		base, err = c.produce(broker, topic, acks, prefix, first, count)
		return err == nil, fmt.Sprint(err)
	})
	return base
}

// read is the log of one broker up to its high watermark, as raw batches, and the high watermark.
func (c *cluster) read(broker int32, topic string, from int64) (raw []byte, hw int64, err error) {
	id, err := c.topicID(topic)
	if err != nil {
		return nil, -1, err
	}
	for offset := from; ; {
		req := kmsg.NewPtrFetchRequest()
		req.MaxBytes, req.MinBytes, req.MaxWaitMillis = 32<<20, 0, 0
		t := kmsg.NewFetchRequestTopic()
		t.Topic, t.TopicID = topic, id
		p := kmsg.NewFetchRequestTopicPartition()
		p.FetchOffset, p.PartitionMaxBytes, p.CurrentLeaderEpoch = offset, 32<<20, -1
		t.Partitions = append(t.Partitions, p)
		req.Topics = append(req.Topics, t)
		resp, err := do[*kmsg.FetchResponse](c, broker, req)
		if err != nil {
			return nil, -1, err
		}
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			return nil, -1, err
		}
		got := &resp.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(got.ErrorCode); err != nil {
			return nil, -1, err
		}
		next := offset
		for b, err := range record.Batches(got.RecordBatches) {
			if err != nil {
				break
			}
			raw = append(raw, b[:b.Length()]...)
			next = b.LastOffset() + 1
		}
		if next == offset {
			return raw, got.HighWatermark, nil
		}
		offset = next
	}
}

// values are the records in raw batches, by offset.
func values(t testing.TB, raw []byte) map[int64]string {
	t.Helper()
	all := map[int64]string{}
	for b, err := range record.Batches(raw) {
		if err != nil {
			t.Fatal(err)
		}
		if b.IsControl() {
			continue
		}
		for r, err := range b.Records(record.Limits{}) {
			if err != nil {
				t.Fatal(err)
			}
			all[b.BaseOffset()+int64(r.OffsetDelta)] = string(r.Value)
		}
	}
	return all
}

// equal waits until the brokers show the same log, byte for byte, up to end; it returns that.
func (c *cluster) equal(topic string, end int64, brokers ...int32) []byte {
	c.t.Helper()
	var all []byte
	c.until(fmt.Sprintf("brokers %v have the same log of %s up to %d", brokers, topic, end), func() (bool, string) {
		for i, b := range brokers {
			raw, hw, err := c.read(b, topic, 0)
			if err != nil || (end >= 0 && hw != end) {
				return false, fmt.Sprintf("broker %d: high watermark %d, %v", b, hw, err)
			}
			if i == 0 {
				all = raw
			} else if !slices.Equal(all, raw) {
				return false, fmt.Sprintf("broker %d has %d bytes, broker %d %d", brokers[0], len(all), b, len(raw))
			}
		}
		return true, ""
	})
	return all
}
