//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// idempotentPrefix begins the keys of records that must be stored at most once.
const idempotentPrefix = "once-"

// bufferedRecords limits a producer's unacknowledged records.
const bufferedRecords = 400

// load is the client workload that runs during faults.
type load struct {
	history *history
	wg      sync.WaitGroup
	cancel  context.CancelFunc
	stopped context.Context
	writes  atomic.Int64
	reads   atomic.Int64
	pace    time.Duration // between two bursts of a producer
	audit   *audit        // tracks consumed records; nil for a single node
}

// startLoad starts the clients of one node: 8 producers, of which 4 are idempotent, 4 groups, and topics that come and
// go.
func startLoad(n *node, l *history, topics []string) *load {
	o := newLoad(l, 20*time.Millisecond)
	o.startProducers(n, 4, topics)
	o.startGroups(n, topics)
	return o
}

func newLoad(l *history, pace time.Duration) *load {
	o := &load{history: l, pace: pace}
	var stop context.CancelFunc
	o.stopped, stop = context.WithCancel(context.Background())
	o.cancel = func() {
		stop()
		o.wg.Wait()
	}
	return o
}

// startProducers starts 8 producers, the given number idempotent, and a client that creates and deletes topics.
func (o *load) startProducers(n *node, idempotent int, topics []string) {
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(),
		kgo.ZstdCompression(),
	}
	for i := range 8 {
		options := []kgo.Opt{
			kgo.RequiredAcks(kgo.AllISRAcks()), kgo.ProducerBatchCompression(codecs[i%len(codecs)]),
			kgo.MaxBufferedRecords(bufferedRecords), kgo.ProducerLinger(time.Duration(i%3) * 2 * time.Millisecond),
			kgo.UnknownTopicRetries(-1),
		}
		prefix := idempotentPrefix
		if i < idempotent {
			options = append(options, kgo.StopProducerOnDataLossDetected())
		} else {
			options = append(options, kgo.DisableIdempotentWrite(), kgo.MaxProduceRequestsInflightPerBroker(3))
			if len(n.seeds) == 0 && i%2 == 1 {
				options = append(options, kgo.RequiredAcks(kgo.LeaderAck())) // equals acks=all on one node
			}
			prefix = "some-"
		}
		c := n.client(options...)
		o.goes(func() { o.produce(c, fmt.Sprintf("%s%d-", prefix, i), topics) })
	}
	churn := n.client(kgo.UnknownTopicRetries(-1))
	o.goes(func() { o.churn(churn) })
}

// groupMember returns a read_committed group consumer that resets to the earliest offset.
func groupMember(n *node, group string, topics []string) *kgo.Client {
	return n.client(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.SessionTimeout(10*time.Second), kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.FetchMaxWait(200*time.Millisecond), kgo.BlockRebalanceOnPoll(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
}

// startGroups starts 4 groups.
func (o *load) startGroups(n *node, topics []string) {
	for i := range 4 {
		group := fmt.Sprintf("group-%d", i)
		c := groupMember(n, group, topics)
		o.goes(func() { o.consume(o.stopped, c, group) })
	}
	// A second member keeps joining and leaving the first group, so that kills also interrupt rebalances.
	o.goes(func() {
		for o.stopped.Err() == nil {
			stay, leave := context.WithTimeout(o.stopped, 3*time.Second)
			c := groupMember(n, "group-0", topics)
			o.consume(stay, c, "group-0")
			leave()
			c.CloseAllowingRebalance()
		}
	})
}

func (o *load) goes(f func()) {
	o.wg.Go(func() {
		f()
	})
}

// produce writes six records per interval until stopped, then waits for outstanding responses.
func (o *load) produce(c *kgo.Client, prefix string, topics []string) {
	tick := time.NewTicker(o.pace)
	defer tick.Stop()
	for seq := 0; ; {
		for range min(6, bufferedRecords-c.BufferedProduceRecords()) { // more would block, and not notice the stop
			topic, key := topics[seq%len(topics)], fmt.Sprintf("%s%06d", prefix, seq)
			if topic == compactedTopic {
				key = fmt.Sprintf("key-%d", seq%101)
			}
			r := &kgo.Record{Topic: topic, Key: []byte(key), Value: valueOf(key, 200+seq*37%1200)}
			seq++
			c.Produce(context.Background(), r, func(r *kgo.Record, err error) {
				switch {
				case err == nil:
					o.writes.Add(1)
					o.history.acknowledged(acked{topicPartition{r.Topic, r.Partition}, r.Offset, string(r.Key)})
				case !errors.Is(err, kgo.ErrClientClosed):
					o.history.fault("producer %s: record %s to %s-%d: %v", prefix, r.Key, r.Topic, r.Partition, err)
				}
			})
		}
		select {
		case <-o.stopped.Done():
			flush, cancel := context.WithTimeout(context.Background(), 30*time.Second)
			defer cancel()
			if err := c.Flush(flush); err != nil {
				o.history.fault("producer %s: the last records were not answered: %v", prefix, err)
			}
			return
		case <-tick.C:
		}
	}
}

// consume polls and commits until ctx ends, recording acknowledged commits. Rebalances are blocked between a poll and
// its commit.
func (o *load) consume(ctx context.Context, c *kgo.Client, group string) {
	tick := time.NewTicker(o.pace)
	defer tick.Stop()
	for ctx.Err() == nil {
		fetches := c.PollFetches(ctx)
		positions := map[string]map[int32]kgo.EpochOffset{}
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if p.Err != nil {
				if !errors.Is(p.Err, context.Canceled) {
					if loss := (*kgo.ErrDataLoss)(nil); errors.As(p.Err, &loss) {
						o.history.fault("%s: %v", group, p.Err)
					}
				}
				return
			}
			for _, r := range p.Records {
				o.reads.Add(1)
				if !valueFits(string(r.Key), r.Value) {
					o.history.fault("%s: %s-%d offset %d: key %q with a value of another record", group, p.Topic,
						p.Partition, r.Offset, r.Key)
				}
				if positions[p.Topic] == nil {
					positions[p.Topic] = map[int32]kgo.EpochOffset{}
				}
				positions[p.Topic][p.Partition] = kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset + 1}
			}
			if o.audit != nil && len(p.Records) > 0 {
				o.audit.saw(group, p.Records)
				o.history.committing(groupOffset{
					group, topicPartition{p.Topic, p.Partition}, positions[p.Topic][p.Partition].Offset,
				})
			}
		})
		if len(positions) == 0 {
			c.AllowRebalance()
			continue
		}
		limit, cancel := context.WithTimeout(ctx, 2*time.Second)
		c.CommitOffsetsSync(limit, positions,
			func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse, err error) {
				if err != nil {
					return
				}
				for _, t := range resp.Topics {
					for _, p := range t.Partitions {
						if p.ErrorCode == 0 {
							at := positions[t.Topic][p.Partition]
							o.history.committed(group, topicPartition{t.Topic, p.Partition},
								commit{at.Offset, at.Epoch})
						}
					}
				}
			})
		cancel()
		c.AllowRebalance()
		<-tick.C
	}
}

// churn creates and deletes topics, so that the metadata log grows, snapshots are due, and partitions are led for
// the first time.
func (o *load) churn(c *kgo.Client) {
	admin := kadm.NewClient(c)
	tick := time.NewTicker(o.pace * 15 / 2)
	defer tick.Stop()
	for i := 0; ; i++ {
		select {
		case <-o.stopped.Done():
			return
		case <-tick.C:
		}
		ctx, cancel := context.WithTimeout(o.stopped, 3*time.Second)
		topic := fmt.Sprintf("churn-%d", i)
		if _, err := admin.CreateTopic(ctx, 1, 1, nil, topic); err == nil {
			_ = c.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("first")}).FirstErr()
		}
		if i >= 4 {
			_, _ = admin.DeleteTopic(ctx, fmt.Sprintf("churn-%d", i-4))
		}
		cancel()
	}
}

// createTopics creates the topics of the load with segments small enough to roll under it.
func createTopics(t *testing.T, n *node, partitions int32, replicas int16, topics ...string) {
	t.Helper()
	small := "131072"
	admin := kadm.NewClient(n.client())
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	resp, err := admin.CreateTopics(ctx, partitions, replicas, map[string]*string{"internal.segment.bytes": &small},
		topics...)
	if err == nil {
		err = resp.Error()
	}
	if err != nil {
		t.Fatalf("create %s: %v\n%s", strings.Join(topics, ", "), err, n.log())
	}
}
