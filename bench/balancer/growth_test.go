package balancer

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
)

const (
	recordBytes = 1000
	// recordInterval makes the load 500 records per second.
	recordInterval = 2 * time.Millisecond
	baselineTime   = 15 * time.Second
)

// topics have different sizes, so that equal numbers of replicas do not give equal bytes by themselves.
var topics = []struct {
	name                string
	partitions          int32
	recordsPerPartition int
}{{"large", 12, 40_000}, {"medium", 30, 5000}, {"small", 150, 200}, {"tiny", 8, 10}}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func BenchmarkThreeBrokersGrowToFour(b *testing.B) {
	c := harness.NewCluster(b, harness.ClusterOptions{
		Brokers: 4, Combined: 3, Timeout: time.Minute,
		// The default wait would only add undisturbed writes to those that are measured during the moves.
		Settings: []string{"cluster.id=growth", "min.insync.replicas=2", "balancer.settle.ms=2000"},
	})
	check(b, harness.Each(c.Brokers[:3], func(_ int, s *harness.Server) error { return s.TryRun() }))
	connect := func() *kgo.Client {
		client, err := kgo.NewClient(kgo.SeedBrokers(c.Bootstrap()[:3]...), kgo.ProducerLinger(0),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.MetadataMinAge(50*time.Millisecond), kgo.UnknownTopicRetries(-1))
		check(b, err)
		b.Cleanup(client.Close)
		return client
	}
	producer, observer := connect(), connect()
	fill(b, producer)
	awaitIdle(b, observer, func() {})

	before := produceDuring(b, producer, func() { <-time.After(baselineTime) })
	sizes, _ := logSizes(b, observer)
	copies := copyCounter{sizes: sizes, replicas: map[kafka.TopicPartition][]int32{}}
	copies.observe(layout(b, observer))
	started := time.Now()
	during := produceDuring(b, producer, func() {
		c.Brokers[3].Run(b)
		awaitIdle(b, observer, func() { copies.observe(layout(b, observer)) })
	})
	b.Logf("balanced after %v", time.Since(started).Round(time.Second))
	report(b, observer, &copies)
	b.Logf("produce p99 during over before: %.2f (target: at most 2), %v and %v", float64(during)/float64(before), during, before)
}

// fill creates the topics and writes their initial records.
func fill(b *testing.B, client *kgo.Client) {
	value := make([]byte, recordBytes)
	for _, t := range topics {
		_, err := kadm.NewClient(client).CreateTopic(b.Context(), t.partitions, 3, nil, t.name)
		check(b, err)
		var written kgo.FirstErrPromise
		for p := range t.partitions {
			for range t.recordsPerPartition {
				client.Produce(b.Context(), &kgo.Record{Topic: t.name, Partition: p, Value: value}, written.Promise())
			}
		}
		check(b, written.Err())
	}
}

// produceDuring writes with acks=all at a fixed rate while work runs, and returns the 99th percentile of the latency.
func produceDuring(b *testing.B, client *kgo.Client, work func()) time.Duration {
	var mu sync.Mutex
	var latencies []time.Duration
	var failure error
	ctx, stop := context.WithCancel(b.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		value := make([]byte, recordBytes)
		for tick := time.Tick(recordInterval); ctx.Err() == nil; {
			due := <-tick
			t := topics[rand.IntN(len(topics))]
			record := &kgo.Record{Topic: t.name, Partition: rand.Int32N(t.partitions), Value: value}
			client.Produce(b.Context(), record, func(_ *kgo.Record, err error) {
				mu.Lock()
				defer mu.Unlock()
				latencies = append(latencies, time.Since(due))
				if err != nil {
					failure = err
				}
			})
		}
	})
	work()
	stop()
	writing.Wait()
	check(b, client.Flush(b.Context()))
	mu.Lock()
	defer mu.Unlock()
	check(b, failure)
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100]
}

// awaitIdle waits until the balancer has nothing to do, and calls observe meanwhile.
func awaitIdle(b *testing.B, client *kgo.Client, observe func()) {
	harness.Eventually(b, 10*time.Minute, 250*time.Millisecond, func() error {
		status, err := brokers.DescribeBalancer(b.Context(), client)
		observe()
		return harness.Expect(err == nil && status.Idle(), "%s %v", status.Verdict(), err)
	})
}

func layout(b *testing.B, client *kgo.Client) kadm.TopicDetails {
	details, err := kadm.NewClient(client).ListTopics(b.Context())
	check(b, err)
	return details
}

// logSizes returns the bytes of each partition, and those of all replicas on each broker.
func logSizes(b *testing.B, client *kgo.Client) (partitions map[kafka.TopicPartition]int64, brokers map[int32]int64) {
	described, err := kadm.NewClient(client).DescribeAllLogDirs(b.Context(), nil)
	check(b, err)
	partitions, brokers = map[kafka.TopicPartition]int64{}, map[int32]int64{}
	for broker, dirs := range described {
		dirs.EachPartition(func(p kadm.DescribedLogDirPartition) {
			partitions[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p.Size
			brokers[broker] += p.Size
		})
	}
	return partitions, brokers
}

// copyCounter adds up the replicas that appear on a broker. It counts each with the size that its partition had at the start,
// so that the records written meanwhile do not count as waste.
type copyCounter struct {
	sizes    map[kafka.TopicPartition]int64
	replicas map[kafka.TopicPartition][]int32
	copied   int64
}

func (c *copyCounter) observe(details kadm.TopicDetails) {
	details.EachPartition(func(p kadm.PartitionDetail) {
		at := kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}
		earlier, seen := c.replicas[at]
		for _, id := range p.Replicas {
			if seen && !slices.Contains(earlier, id) {
				c.copied += c.sizes[at]
			}
		}
		c.replicas[at] = p.Replicas
	})
}

func report(b *testing.B, client *kgo.Client, copies *copyCounter) {
	details := layout(b, client)
	for _, t := range topics {
		replicas, leaders := make([]int, 4), make([]int, 4)
		for _, p := range details[t.name].Partitions {
			leaders[p.Leader-1]++
			for _, id := range p.Replicas {
				replicas[id-1]++
			}
		}
		b.Logf("topic %s: replicas %s, leaders %s (target: within 1 of even)", t.name, spread(replicas), spread(leaders))
	}
	_, byBroker := logSizes(b, client)
	bytes := slices.Sorted(maps.Values(byBroker))
	var total, initial int64
	for _, n := range bytes {
		total += n
	}
	mean := float64(total) / 4
	b.Logf("bytes of the brokers: %v, from %+.1f%% to %+.1f%% of the mean (target: within 10%%)", bytes,
		100*(float64(bytes[0])/mean-1), 100*(float64(slices.Max(bytes))/mean-1))
	for _, size := range copies.sizes {
		initial += 3 * size
	}
	b.Logf("bytes copied over bytes necessary: %.2f (target: at most 1.2)", float64(copies.copied)/(float64(initial)/4))
}

func spread(counts []int) string {
	return fmt.Sprintf("%v differ by %d", counts, slices.Max(counts)-slices.Min(counts))
}
