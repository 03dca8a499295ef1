package watch

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/test/harness"
)

const (
	partitionsPerGroup = 10
	defaultInterval    = 20 * time.Second
	warmUp, measured   = 12 * time.Second, 20 * time.Second
)

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// A check every 20 seconds would vanish in the noise. So one node runs first without checks and then with a check
// every second, and the difference is divided by the number of checks.
func BenchmarkWatching(b *testing.B) {
	for _, size := range []struct{ groups, targetPercent int }{{100, 1}, {1000, 5}} {
		b.Run(fmt.Sprint(size.groups, " groups"), func(b *testing.B) {
			var checks atomic.Int64
			heartbeat := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { checks.Add(1) }))
			defer heartbeat.Close()
			server := harness.NewServer(b, b.TempDir())
			server.Timeout = 2 * time.Minute
			server.Settings = []string{"doctor.interval.ms=0"}
			b.Cleanup(server.Kill)
			server.Run(b)
			startApplications(b, server.Addr, size.groups)
			without, _ := measure(b, server, &checks)

			server.Settings = []string{"doctor.interval.ms=1000", "notify.heartbeat.url=" + heartbeat.URL}
			server.Restart(b)
			with, count := measure(b, server, &checks)
			if count == 0 {
				b.Fatal("the node has not checked itself")
			}
			perCheck := (with - without) / time.Duration(count)
			b.Logf("%d partitions, %d groups: %v of CPU time with %d checks, and %v without: %v per check, or %.2f%% of a "+
				"core (target: under %d%%)", size.groups*partitionsPerGroup, size.groups, with, count, without, perCheck,
				100*float64(perCheck)/float64(defaultInterval), size.targetPercent)
		})
	}
}

func measure(b *testing.B, server *harness.Server, checks *atomic.Int64) (cpu time.Duration, count int64) {
	time.Sleep(warmUp)
	checks.Store(0)
	before, err := probe.CPU(server.Pid())
	check(b, err)
	time.Sleep(measured)
	after, err := probe.CPU(server.Pid())
	check(b, err)
	return after - before, checks.Load()
}

// startApplications gives each group a topic and a member. Each partition gets a record every five seconds, and a member
// commits as often, so that a check finds about half of the offsets behind.
func startApplications(b *testing.B, addr string, groups int) {
	ctx := b.Context()
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	connect := func(options ...kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(append(options, kgo.SeedBrokers(addr))...)
		check(b, err)
		b.Cleanup(client.Close)
		return client
	}
	producer := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var topics []string
	for i := range groups {
		name := fmt.Sprint("service-", i)
		created, err := kadm.NewClient(producer).CreateTopic(ctx, partitionsPerGroup, 1, nil, name)
		check(b, errors.Join(err, created.Err))
		topics = append(topics, name)
	}
	for _, name := range topics {
		consumer := connect(kgo.ClientID(name), kgo.ConsumerGroup(name), kgo.ConsumeTopics(name), kgo.GreedyAutoCommit())
		running.Go(func() {
			for ctx.Err() == nil {
				consumer.PollFetches(ctx)
			}
		})
	}
	running.Go(func() {
		for range chans.Ticks(ctx, 5*time.Second) {
			for _, name := range topics {
				for partition := range int32(partitionsPerGroup) {
					producer.Produce(ctx, &kgo.Record{Topic: name, Partition: partition, Value: []byte("order")}, nil)
				}
			}
		}
	})
}
