package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/test/harness"
)

// tiered is the topic "t", whose only replica starts on node 1, in a cluster with a directory as its store.
type tiered struct {
	*cluster
	store string
}

func (c tiered) logDir(id, n int) string { return filepath.Join(c.dataDir(id), fmt.Sprint("logs", n)) }

func (c tiered) startNodes(ids ...int) {
	c.ownSettings = func(id int) []string {
		return []string{"log.dirs=" + c.logDir(id, 1) + "," + c.logDir(id, 2), "metadata.log.dir=" + c.logDir(id, 0)}
	}
	c.startWith([]string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + c.store,
		"remote.log.manager.task.interval.ms=50", "replica.fetch.backoff.ms=50",
	}, ids...)
}

func (c tiered) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// positions returns the offsets of a node's replica, or zeros.
func (c tiered) positions(id int) partitionstate.Positions {
	if p, err := c.nodes[id].Replicas().Partition("t", 0); err == nil {
		return p.Positions()
	}
	return partitionstate.Positions{}
}

// dirOf returns which of a node's log directories has the replica, or 0.
func (c tiered) dirOf(id int) int {
	for n := 1; n <= 2; n++ {
		if _, err := os.Stat(filepath.Join(c.logDir(id, n), "t-0")); err == nil {
			return n
		}
	}
	return 0
}

func (c tiered) checkpoint(id int) string {
	return filepath.Join(c.logDir(id, c.dirOf(id)), "t-0", leaderepoch.CheckpointName)
}

// earliest returns node 1's answer to ListOffsets for the earliest offset.
func (c tiered) earliest() kmsg.ListOffsetsResponseTopicPartition {
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{
		Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: -2}},
	}}
	return harness.Request[*kmsg.ListOffsetsResponse](c.t, c.nodes[1], "PLAINTEXT", req).Topics[0].Partitions[0]
}

// restart restarts node 1 and waits until it leads, in a higher epoch.
func (c tiered) restart(whileDown func()) {
	c.stop(1)
	whileDown()
	c.startNodes(1)
	harness.Until(c.t, "node 1 leads", func() bool { return c.earliest().ErrorCode == 0 })
}

// A leader whose epoch checkpoint is missing or truncated reports epoch -1 for its remote records. A new follower and a
// directory move wait, and then get the true epochs from the remote tier (KAFKA-20770).
func TestRebuildAfterTheLeaderLostItsEpochs(t *testing.T) {
	for name, damage := range map[string]func(path string, latest leaderepoch.Entry) error{
		"missing": func(path string, _ leaderepoch.Entry) error { return os.Remove(path) },
		"truncated": func(path string, latest leaderepoch.Entry) error {
			return os.WriteFile(path, fmt.Appendf(nil, "0\n1\n%d %d\n", latest.Epoch, latest.StartOffset), 0o644)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := tiered{store: t.TempDir()}
			c.cluster = newCluster(t)
			c.startNodes(1, 2, 3)
			c.createTopic()
			c.produce(0, 20)
			c.restart(func() {})
			c.produce(20, 40)
			harness.Until(t, "local segments are deleted", func() bool { return c.positions(1).LocalLogStart > 30 })
			want, err := os.ReadFile(c.checkpoint(1))
			c.must(err)
			epochs, err := leaderepoch.Parse(want)
			c.must(err)
			latest, _ := epochs.Latest()

			c.restart(func() {
				c.must(damage(c.checkpoint(1), latest))
				c.must(os.Rename(c.store, c.store+".away"))
			})
			if got := c.earliest(); got.Offset != 0 || got.LeaderEpoch != -1 {
				t.Errorf("the earliest offset is %d in epoch %d, want 0 in epoch -1", got.Offset, got.LeaderEpoch)
			}
			from := c.dirOf(1)
			c.must(c.nodes[1].Replicas().MoveReplica("t", 0, c.logDir(1, 3-from)))
			c.assign(1, 2)
			harness.Until(t, "node 2 has a replica", func() bool { return c.dirOf(2) > 0 })
			c.must(os.Rename(c.store+".away", c.store))

			harness.Eventually(t, 30*time.Second, 5*time.Millisecond, func() error {
				dir, end := c.dirOf(1), c.positions(2).End
				return errors.Join(
					harness.Expect(dir != from, "node 1 has its replica in directory %d, want the other one", dir),
					harness.Expect(end == 40, "the log of node 2 ends at %d, want 40", end))
			})
			for id := 1; id <= 2; id++ {
				data, err := os.ReadFile(c.checkpoint(id))
				c.must(err)
				if got, err := leaderepoch.Parse(data); err != nil || !got.TruncateFromEnd(40).Equal(epochs) ||
					c.positions(id).LogStart != 0 || c.positions(id).LocalLogStart <= 30 {
					t.Errorf("node %d has epochs %v (%v) and %+v, want %v", id, got, err, c.positions(id), epochs)
				}
			}
			c.assign(2)
			harness.Until(t, "node 1 has no replica", func() bool { return c.dirOf(1) == 0 })
			c.consume(40, epochs)
		})
	}
}

func (c tiered) createTopic() {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = "t", -1, -1
	topic.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{1}}}
	for name, value := range map[string]string{
		"remote.storage.enable": "true", "internal.segment.bytes": "200000", "local.retention.bytes": "1",
	} {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}, TimeoutMillis: 20000}
	resp := harness.Request[*kmsg.CreateTopicsResponse](c.t, c.nodes[1], "PLAINTEXT", req)
	if resp.Topics[0].ErrorCode != 0 {
		c.t.Fatalf("%+v", resp.Topics)
	}
}

func (c tiered) assign(replicas ...int32) {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.Topics = []kmsg.AlterPartitionAssignmentsRequestTopic{{
		Topic: "t", Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: replicas}},
	}}
	harness.Request[*kmsg.AlterPartitionAssignmentsResponse](c.t, c.nodes[1], "PLAINTEXT", req)
}

func (c tiered) client(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.nodes[2].Addr("PLAINTEXT").String()),
		kgo.MetadataMinAge(50*time.Millisecond))...)
	c.must(err)
	return client
}

// value is large enough for a fetch to use sendfile.
func value(offset int64) []byte { return fmt.Appendf(nil, "%060000d", offset) }

func (c tiered) produce(from, to int64) {
	client := c.client(kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer client.Close()
	for offset := from; offset < to; offset++ {
		c.must(client.ProduceSync(c.t.Context(), &kgo.Record{Topic: "t", Value: value(offset)}).FirstErr())
	}
}

func (c tiered) consume(end int64, epochs leaderepoch.Cache) {
	client := c.client(kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer client.Close()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	for next := int64(0); next < end; {
		fetches := client.PollFetches(ctx)
		c.must(fetches.Err())
		for _, r := range fetches.Records() {
			if want, _ := epochs.ForOffset(next); r.Offset != next || r.LeaderEpoch != want ||
				string(r.Value) != string(value(next)) {
				c.t.Fatalf("got offset %d in epoch %d, want %d in epoch %d", r.Offset, r.LeaderEpoch, next, want)
			}
			next++
		}
	}
}
