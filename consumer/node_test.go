package consumer

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/test/harness"
)

var (
	sharedDir string
	common    struct {
		once sync.Once
		n    *harness.Server
		err  error
	}
)

func TestMain(m *testing.M) {
	var err error
	if sharedDir, err = os.MkdirTemp("", "stele-consumer"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	status := m.Run()
	if common.n != nil {
		common.n.Kill()
	}
	_ = os.RemoveAll(sharedDir)
	if status == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			status = 1
		}
	}
	os.Exit(status)
}

// noRebalanceDelay is a setting of all nodes in these tests.
const noRebalanceDelay = "group.initial.rebalance.delay.ms=0"

// shared returns the address of the node that most tests and the examples use.
func shared() (string, error) {
	common.once.Do(func() {
		n := &harness.Server{
			Dir: filepath.Join(sharedDir, "data"), Timeout: 3 * testTimeout,
			Settings: []string{noRebalanceDelay, "offsets.topic.num.partitions=1"},
		}
		common.err = n.TryRun()
		if common.err == nil {
			common.n = n
		}
	})
	if common.err != nil {
		return "", common.err
	}
	return common.n.Addr, nil
}

func sharedNode(t testing.TB) string {
	t.Helper()
	addr, err := shared()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// cluster3 starts three combined broker and controller nodes.
func cluster3(t *testing.T, settings ...string) []*harness.Server {
	t.Helper()
	cluster := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 3, Timeout: 3 * testTimeout,
		Settings: append([]string{
			"cluster.id=consumer", noRebalanceDelay, "offsets.topic.replication.factor=3",
			"offsets.topic.num.partitions=1", "replica.lag.time.max.ms=1500",
		}, settings...),
	})
	cluster.Run(t)
	return cluster.Brokers
}

// clientOf returns franz-go clients for setup and verification.
func clientOf(t testing.TB, opts ...kgo.Opt) (*kgo.Client, *kadm.Client) {
	t.Helper()
	client, err := kgo.NewClient(append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(10*time.Millisecond))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client, kadm.NewClient(client)
}

var topicNumber struct {
	sync.Mutex
	n int
}

func freshName(prefix string) string {
	topicNumber.Lock()
	defer topicNumber.Unlock()
	topicNumber.n++
	return fmt.Sprintf("%s-%d", prefix, topicNumber.n)
}

// created creates a topic with a unique name.
func created(t testing.TB, admin *kadm.Client, partitions int32, replicas int16, configs map[string]*string) string {
	t.Helper()
	name := freshName("topic")
	ctx, cancel := testContext()
	defer cancel()
	if _, err := admin.CreateTopic(ctx, partitions, replicas, configs, name); err != nil {
		t.Fatal(err)
	}
	eventually(t, "leaders", func() bool {
		m, err := admin.Metadata(ctx, name)
		ok := err == nil && len(m.Topics[name].Partitions) == int(partitions)
		for _, p := range m.Topics[name].Partitions {
			ok = ok && p.Err == nil && p.Leader >= 0 && len(p.ISR) == int(replicas)
		}
		return ok
	})
	return name
}

// produced writes n records, numbered from first, round-robin across the partitions.
func produced(t testing.TB, client *kgo.Client, topic string, partitions, first, n int) {
	t.Helper()
	ctx, cancel := testContext()
	defer cancel()
	var records []*kgo.Record
	for i := first; i < first+n; i++ {
		records = append(records, &kgo.Record{
			Topic: topic, Partition: int32(i % partitions), Value: fmt.Appendf(nil, "%d", i),
		})
	}
	if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// opened returns a consumer that is closed when the test ends.
func opened(t testing.TB, o Options) *Consumer {
	t.Helper()
	if o.RetryBackoff == 0 {
		o.RetryBackoff = 20 * time.Millisecond
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	c, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closed(t, c) })
	return c
}

func closed(t testing.TB, c *Consumer) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := c.Close(ctx); err != nil {
		t.Errorf("close: %v", err)
	}
}
