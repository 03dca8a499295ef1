package replication

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// inVersion sends a request as it is, in one version, on a connection of its own.
func inVersion[T kmsg.Response](c *cluster, broker int32, version int16, req kmsg.Request) T {
	c.t.Helper()
	conn, err := harness.Dial(c.brokers[broker].Addr, "probe", waitTimeout)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	req.SetVersion(version)
	resp, err := conn.Request(req)
	if err != nil {
		c.t.Fatal(err)
	}
	return resp.(T)
}

// firstOfProducer is a request with the first record of an idempotent producer for t-0, acks=all.
func firstOfProducer(t *testing.T, id int64, timeout time.Duration) *kmsg.ProduceRequest {
	build := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: id}})
	if err := build.Append(1000, nil, []byte("once"), nil); err != nil {
		t.Fatal(err)
	}
	return &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: int32(timeout.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{
			{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: build.Bytes()}}},
		}}
}

// A follower rejects Produce with NOT_LEADER_OR_FOLLOWER and, from version 10, the leader's ID and address.
func TestAFollowerNamesTheLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.create("t", []int32{1, 2})
	c.mustProduce(1, "t", -1, "a", 0, 1) // the follower has taken its role
	for version, want := range map[int16]string{9: "6 -1 -1", 10: "6 1 0 1@" + c.brokers[1].Addr} {
		resp := inVersion[*kmsg.ProduceResponse](c, 2, version, firstOfProducer(t, 77, waitTimeout))
		p := resp.Topics[0].Partitions[0]
		got := fmt.Sprint(p.ErrorCode, p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch)
		for _, b := range resp.Brokers {
			got += fmt.Sprintf(" %d@%s:%d", b.NodeID, b.Host, b.Port)
		}
		if got != want {
			t.Errorf("version %d: %s, want %s", version, got, want)
		}
	}
}

// A leader is killed with an unacknowledged record on one follower. While the new leader's high watermark
// lags, ListOffsets returns OFFSET_NOT_AVAILABLE (LEADER_NOT_AVAILABLE before v5). The producer's retry is
// deduplicated.
func TestUnacknowledgedRecordOfADeadLeaderStaysConsistent(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "broker.session.timeout.ms=300000", "replica.lag.time.max.ms=300000")
	c.create("t", []int32{1, 2, 3})
	c.mustProduce(1, "t", -1, "a", 0, 5)
	replicated := int64(len(c.equal("t", 5, 1, 2, 3)))
	c.brokers[3].Pause()
	if p := inVersion[*kmsg.ProduceResponse](c, 1, 9,
		firstOfProducer(t, 77, 100*time.Millisecond)).Topics[0].Partitions[0]; p.ErrorCode != 7 {
		t.Fatalf("without broker 3: %+v", p)
	}
	c.until("broker 2 has the record", func() (bool, string) {
		return c.brokers[2].logSize("t") > replicated, "its log has not grown"
	})
	c.brokers[1].Kill()
	list := func(version int16, timestamp int64) string {
		req := kmsg.NewPtrListOffsetsRequest()
		req.Topics = []kmsg.ListOffsetsRequestTopic{
			{
				Topic:      "t",
				Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: timestamp}},
			},
		}
		p := inVersion[*kmsg.ListOffsetsResponse](c, 2, version, req).Topics[0].Partitions[0]
		return fmt.Sprint(p.ErrorCode, p.Offset)
	}
	c.until("broker 2 leads", func() (bool, string) { got := list(5, -2); return got == "0 0", got })
	if v5, v4, byTime := list(5, -1), list(4, -1), list(5, 0); v5 != "78 -1" || v4 != "5 -1" || byTime != "0 0" {
		t.Errorf("latest: %s, in version 4: %s, by time: %s", v5, v4, byTime)
	}
	c.brokers[3].Resume()
	if p := inVersion[*kmsg.ProduceResponse](c, 2, 9,
		firstOfProducer(t, 77, waitTimeout)).Topics[0].Partitions[0]; p.ErrorCode != 0 || p.BaseOffset != 5 {
		t.Errorf("the retry: %+v", p)
	}
	if got := list(5, -1); got != "0 6" {
		t.Errorf("latest: %s", got)
	}
	c.equal("t", 6, 2, 3)
}

// A leader restarts with an empty disk. A client that bootstraps from it can produce, and consumes every
// acknowledged record in a group.
func TestClientsFindTheLeaderFromAnEmptiedBroker(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "offsets.topic.replication.factor=3", "min.insync.replicas=2")
	c.create("t", []int32{2, 1, 3})
	c.mustProduce(2, "t", -1, "r", 0, 100)
	c.brokers[2].Kill()
	if err := os.RemoveAll(c.brokers[2].Dir); err != nil {
		t.Fatal(err)
	}
	c.brokers[2].Launch(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(c.brokers[2].Addr), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	c.brokers[2].AwaitReady(t)
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte("r100")}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	for next := 0; next <= 100; {
		for _, r := range client.PollFetches(ctx).Records() {
			if string(r.Value) != fmt.Sprint("r", next) {
				t.Fatalf("%s where record %d is next", r.Value, next)
			}
			next++
		}
		if ctx.Err() != nil {
			t.Fatalf("only %d records were read", next)
		}
	}
	c.equal("t", 101, 1, 2, 3)
}

// Five requests with acks=all on one connection are all appended while the first still waits for the follower.
func TestProduceIsPipelinedOverReplication(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, "broker.session.timeout.ms=300000", "replica.lag.time.max.ms=300000")
	c.create("t", []int32{1, 2})
	c.mustProduce(1, "t", -1, "a", 0, 1)
	conn := harness.Connect(t.Context(), t, c.brokers[1].Addr, "")
	var senders sync.WaitGroup
	defer senders.Wait()
	defer conn.Close()
	c.brokers[2].Pause()
	var resumed atomic.Bool
	for i := range int64(5) {
		req, before := firstOfProducer(t, i, time.Hour), c.brokers[1].logSize("t")
		senders.Go(func() {
			resp, err := conn.RequestVersion(t.Context(), req, 9)
			if err != nil {
				t.Error(err)
			} else if p := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]; p.ErrorCode != 0 ||
				p.BaseOffset != i+1 || !resumed.Load() {
				t.Errorf("request %d: %+v; the follower runs: %v", i, p, resumed.Load())
			}
		})
		c.until("the leader has appended it", func() (bool, string) {
			return c.brokers[1].logSize("t") > before, fmt.Sprint("request ", i)
		})
	}
	resumed.Store(true)
	c.brokers[2].Resume()
	senders.Wait()
}

// logSize is the bytes in the first segment of partition 0, 0 while there is none.
func (n *node) logSize(topic string) int64 {
	info, err := os.Stat(filepath.Join(n.Dir, topic+"-0", "00000000000000000000.log"))
	if err != nil {
		return 0
	}
	return info.Size()
}

// With the rack-aware selector the leader sends a consumer in the follower's rack there, and the follower serves
// it.
func TestAConsumerIsSentToItsRack(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector")
	c.brokers[2].stop()
	c.brokers[2].Settings = append(c.brokers[2].Settings, "broker.rack=west")
	c.brokers[2].Run(t)
	c.create("t", []int32{1, 2})
	c.mustProduce(1, "t", -1, "a", 0, 5)
	c.equal("t", 5, 1, 2)
	for _, want := range []struct {
		broker    int32
		rack      string
		preferred int32
		records   int
	}{{1, "west", 2, 0}, {2, "west", -1, 5}, {1, "east", -1, 5}} {
		req, from := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
		from.PartitionMaxBytes = 1 << 20
		req.Rack, req.Topics = want.rack, []kmsg.FetchRequestTopic{
			{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{from}},
		}
		got := inVersion[*kmsg.FetchResponse](c, want.broker, 11, req).Topics[0].Partitions[0]
		if got.ErrorCode != 0 || got.PreferredReadReplica != want.preferred ||
			len(values(t, got.RecordBatches)) != want.records {
			t.Errorf("%+v: %+v", want, got)
		}
	}
}
