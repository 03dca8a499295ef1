package consumers

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

const (
	records    = 1_000_000
	recordSize = 100
	partitions = 4
)

var prepared struct {
	once   sync.Once
	broker string
	topic  string
	err    error
	stop   func()
}

func TestMain(m *testing.M) {
	status := m.Run()
	if prepared.stop != nil {
		prepared.stop()
	}
	os.Exit(status)
}

// prepare starts a node, if none is given, and fills a topic.
func prepare(b *testing.B) (broker, topic string) {
	b.Helper()
	prepared.once.Do(func() {
		prepared.broker = os.Getenv("BENCH_BROKER")
		if prepared.broker == "" {
			prepared.broker, prepared.stop, prepared.err = startNode()
		}
		if prepared.err == nil {
			prepared.topic, prepared.err = fill(prepared.broker, partitions, records)
		}
	})
	if prepared.err != nil {
		b.Fatal(prepared.err)
	}
	return prepared.broker, prepared.topic
}

func startNode() (broker string, stop func(), err error) {
	dir, err := os.MkdirTemp("", "stele-bench-consumers")
	if err != nil {
		return "", nil, err
	}
	server := &harness.Server{Dir: filepath.Join(dir, "data"), Timeout: 10 * time.Minute}
	stop = func() {
		server.Kill()
		_ = os.RemoveAll(dir)
	}
	if err := server.TryRun(); err != nil {
		stop()
		return "", nil, err
	}
	return server.Addr, stop, nil
}

func fill(broker string, partitions, records int) (topic string, err error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(5*time.Millisecond),
		kgo.ProducerBatchMaxBytes(64<<10))
	if err != nil {
		return "", err
	}
	defer client.Close()
	topic = fmt.Sprintf("bench-consumers-%d", time.Now().UnixNano())
	ctx := context.Background()
	if _, err := kadm.NewClient(client).CreateTopic(ctx, int32(partitions), 1, nil, topic); err != nil {
		return "", err
	}
	value := make([]byte, recordSize)
	for i := range records {
		client.Produce(ctx, &kgo.Record{
			Topic: topic, Partition: int32(i % partitions), Value: value,
		}, func(_ *kgo.Record, e error) {
			if e != nil {
				err = e
			}
		})
	}
	if e := client.Flush(ctx); e != nil {
		return "", e
	}
	return topic, err
}

// report records throughput and allocations per record.
func report(b *testing.B) {
	b.SetBytes(records * recordSize)
	b.ReportMetric(float64(records)*float64(b.N)/b.Elapsed().Seconds(), "records/s")
}

func ours(b *testing.B, read func(*consumer.Consumer) int) {
	broker, topic := prepare(b)
	b.ReportAllocs()
	for b.Loop() {
		c, err := consumer.New(consumer.Options{
			BootstrapServers: []string{broker}, Reset: consumer.ResetEarliest, MaxPollRecords: 10_000,
			ReuseRecords: true, Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			b.Fatal(err)
		}
		var all []consumer.TopicPartition
		for p := range int32(partitions) {
			all = append(all, consumer.TopicPartition{Topic: topic, Partition: p})
		}
		if err := c.Assign(all...); err != nil {
			b.Fatal(err)
		}
		if n := read(c); n < records {
			b.Fatalf("%d records", n)
		}
		if err := c.Close(context.Background()); err != nil {
			b.Fatal(err)
		}
	}
	report(b)
}

func BenchmarkStelePoll(b *testing.B) {
	ours(b, func(c *consumer.Consumer) (n int) {
		for n < records {
			f, err := c.Poll(context.Background())
			if err != nil {
				b.Fatal(err)
			}
			for range f.Records() {
				n++
			}
		}
		return n
	})
}

func BenchmarkSteleRecords(b *testing.B) {
	ours(b, func(c *consumer.Consumer) (n int) {
		for _, err := range c.Records(b.Context()) {
			if err != nil {
				b.Fatal(err)
			}
			if n++; n == records {
				break
			}
		}
		return n
	})
}

func BenchmarkKgo(b *testing.B) {
	broker, topic := prepare(b)
	b.ReportAllocs()
	for b.Loop() {
		client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(500*time.Millisecond))
		if err != nil {
			b.Fatal(err)
		}
		for n := 0; n < records; {
			f := client.PollFetches(context.Background())
			if err := f.Err(); err != nil {
				b.Fatal(err)
			}
			for it := f.RecordIter(); !it.Done(); it.Next() {
				n++
			}
		}
		client.Close()
	}
	report(b)
}

// BenchmarkJava measures Kafka's consumer with equivalent settings in a warm JVM with both JIT compilers.
func BenchmarkJava(b *testing.B) {
	broker, topic := prepare(b)
	script, err := reference.Script()
	if err != nil {
		b.Fatal(err)
	}
	cmd := exec.Command(script, "java", "Drain.java", broker, topic, fmt.Sprint(partitions), fmt.Sprint(records))
	cmd.Env, cmd.Stderr = append(os.Environ(), "STELE_REFERENCE_TOOL_JVM=-Xms1g -Xmx1g -XX:+UseParallelGC"), os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		b.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	answers := bufio.NewScanner(out)
	drain := func() {
		if _, err := fmt.Fprintln(in); err != nil || !answers.Scan() || answers.Text() != fmt.Sprint(records) {
			b.Fatalf("the JVM said %q: %v", answers.Text(), err)
		}
	}
	for range 30 {
		drain()
	}
	for b.Loop() {
		drain()
	}
	report(b)
}
