//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

const (
	pointPartitions = 10_000
	// maxPointDelayMs is the target for the slowest write while a restore point is taken.
	maxPointDelayMs = 50
	// busyPartitions get a write in turn, and each has a group that commits once a second.
	busyPartitions = 8
)

// timeWrites writes 1 KiB with acks=all every millisecond until during returns. It returns the sorted latencies in ms.
// No write waits for an earlier write, so a pause counts once for every write that it delays.
func (b *bench) timeWrites(s server, topic string, partitions int32, during func() error) (latencies []float64, err error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if err := client.ProduceSync(b.ctx, &kgo.Record{}).FirstErr(); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(b.ctx)
	var other errgroup.Group
	other.Go(func() error {
		defer stop()
		return during()
	})
	value, partition := make([]byte, 1<<10), int32(0)
	var writeErr error
	for range chans.Ticks(ctx, time.Millisecond) {
		sent := time.Now()
		partition = (partition + 1) % partitions
		client.Produce(b.ctx, &kgo.Record{Partition: partition, Value: value}, func(_ *kgo.Record, err error) {
			latencies = append(latencies, ms(time.Since(sent)))
			writeErr = cmp.Or(writeErr, err)
		})
	}
	if err := cmp.Or(client.Flush(b.ctx), other.Wait()); err != nil {
		return nil, err
	}
	slices.Sort(latencies)
	return latencies, writeErr
}

// withBackup runs measure on a node that backs up to a directory.
func (b *bench) withBackup(measure func(*stele, *kgo.Client) error, settings ...string) error {
	dir, err := os.MkdirTemp(b.scratch, "remote-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	s := b.newStele(directoryStore(dir), settings)
	stop, err := b.launch(s)
	if err != nil {
		return err
	}
	defer stop()
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return err
	}
	defer client.Close()
	return measure(s, client)
}

// pointWithManyPartitions measures the slowest write while one broker that leads 10,000 partitions takes a point.
func (b *bench) pointWithManyPartitions(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.withBackup(func(s *stele, client *kgo.Client) error {
		for made := 0; made < pointPartitions; made += perTopic {
			if err := b.createTopic(s, fmt.Sprint("many-", made), min(perTopic, pointPartitions-made)); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeout(b.ctx, 10*time.Minute)
		defer cancel()
		if _, err := backup.CreateRestorePoint(ctx, client, "first-backup", nil); err != nil {
			return err
		}
		for round := range b.rounds {
			began := time.Now()
			latencies, err := b.timeWrites(s, "first", 1, func() error {
				_, err := backup.CreateRestorePoint(ctx, client, fmt.Sprint("round-", round), nil)
				return err
			})
			if err != nil {
				return err
			}
			samples = append(samples, sample{"stele": {"slowest": slices.Max(latencies), "point": ms(time.Since(began))}})
		}
		return nil
	}, "remote.log.backup.interval.ms=300000")
	return []figure{
		makeFigure("slowest", "slowest write, ms", samples).steleAtMost(maxPointDelayMs),
		makeFigure("point", "until the point is stored, ms", samples),
	}, err
}

// pointWithHungBroker measures the slowest write to one broker while a second broker keeps hanging. Most of its hangs
// are short, so that some begin between two steps of a point.
func (b *bench) pointWithHungBroker(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	err := b.withBackup(func(s *stele, client *kgo.Client) error {
		second := b.newStele(s.settings)
		if err := second.format(); err != nil {
			return err
		}
		second.settings = append(second.settings, "node.id=2", "process.roles=broker",
			"listeners=PLAINTEXT://"+second.addr(), harness.Voters(s.controllerAddr()))
		if err := second.exec(); err != nil {
			return err
		}
		defer second.stop()
		err := b.until("the second broker", func() (bool, error) {
			cluster, err := kmsg.NewPtrDescribeClusterRequest().RequestWith(b.ctx, client)
			return err == nil && len(cluster.Brokers) == 2, err
		})
		if err != nil {
			return err
		}
		hangs := append(slices.Repeat([]time.Duration{100 * time.Millisecond}, 100), 5*time.Second)
		for range b.rounds {
			latencies, err := b.timeWrites(s, "first", 1, func() error { return b.suspend(second, hangs) })
			if err != nil {
				return err
			}
			samples = append(samples, sample{"stele": {"slowest": slices.Max(latencies)}})
		}
		return nil
	}, "cluster.id=bench", "remote.log.backup.interval.ms=1000", "broker.session.timeout.ms=600000", "balancer.mode=off")
	return []figure{makeFigure("slowest", "slowest write, ms", samples).steleAtMost(maxPointDelayMs)}, err
}

// suspend stops a server's process for each of the durations, and lets it run for a moment in between.
func (b *bench) suspend(s server, durations []time.Duration) error {
	for _, d := range durations {
		if err := syscall.Kill(s.pid(), syscall.SIGSTOP); err != nil {
			return err
		}
		chans.Sleep(b.ctx, d)
		if err := syscall.Kill(s.pid(), syscall.SIGCONT); err != nil {
			return err
		}
		chans.Sleep(b.ctx, 500*time.Microsecond)
	}
	return b.ctx.Err()
}

// steadyBackup runs the same load without and with backup. The interval is half of -sustain, so five minutes by default.
func (b *bench) steadyBackup(_ []server, _ *row) ([]figure, error) {
	interval := b.sustain / 2
	without, err := b.steadyLoad(interval)
	if err != nil {
		return nil, err
	}
	with, err := b.steadyLoad(interval, fmt.Sprint("remote.log.backup.interval.ms=", interval.Milliseconds()))
	if err != nil {
		return nil, err
	}
	with["without"], with["ratio"] = without["p99"], with["p99"]/without["p99"]
	samples := []sample{{"stele": with}}
	return []figure{
		makeFigure("without", "produce p99 without backup, ms", samples),
		makeFigure("p99", "produce p99 with backup, ms", samples),
		makeFigure("ratio", "p99 with / without", samples).steleAtMost(1.2),
		makeFigure("writes", "writes and listings per interval", samples),
		makeFigure("reads", "reads per interval", samples),
	}, nil
}

// steadyLoad measures the produce latency and the requests to S3 from just after one restore point until just
// after the next point. Without settings there is no backup.
func (b *bench) steadyLoad(interval time.Duration, settings ...string) (values map[string]float64, err error) {
	const intervals = 0.8 // the time between two points
	err = b.onS3ThroughProxy(func(s *stele, store *s3server.Server) error {
		if err := b.createTopic(s, "steady", busyPartitions); err != nil {
			return err
		}
		warmUp := func() error { return b.warmUpSteadyLoad(s, len(settings) > 0) }
		if _, err := b.timeWrites(s, "steady", busyPartitions, warmUp); err != nil {
			return err
		}
		var writes, reads atomic.Int64
		store.Inject(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodPut || r.URL.Query().Has("list-type") { // S3 charges the same for both
				writes.Add(1)
			} else {
				reads.Add(1)
			}
			next.ServeHTTP(w, r)
		})
		duration := time.Duration(intervals * float64(interval))
		latencies, err := b.timeWrites(s, "steady", busyPartitions, func() error { return b.commitFor(s, duration) })
		if err != nil {
			return err
		}
		values = map[string]float64{
			"p99":    latencies[len(latencies)*99/100],
			"writes": float64(writes.Load()) / intervals, "reads": float64(reads.Load()) / intervals,
		}
		return nil
	}, settings...)
	return values, err
}

// warmUpSteadyLoad gets the first backup out of the way. It returns ten seconds after a restore point, so that a
// measurement that lasts from one point to the next includes all uploads of the next point.
func (b *bench) warmUpSteadyLoad(s server, hasBackup bool) error {
	if err := b.commitFor(s, 3*time.Second); err != nil || !hasBackup {
		return err
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := backup.CreateRestorePoint(b.ctx, client, "first-backup", nil); err != nil {
		return err
	}
	return b.commitFor(s, 10*time.Second)
}

// onS3ThroughProxy is onS3 with the default intervals of the tier's tasks, and with requests that Inject can see.
func (b *bench) onS3ThroughProxy(measure func(*stele, *s3server.Server) error, settings ...string) error {
	return b.onS3With(measure, func(*s3server.Server) []string { return settings })
}

// commitFor lets busyPartitions groups commit a new offset once a second.
func (b *bench) commitFor(s server, duration time.Duration) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(b.ctx, duration)
	defer cancel()
	var offset int64
	for range chans.Ticks(ctx, time.Second) {
		offset++
		for partition := range int32(busyPartitions) {
			var offsets kadm.Offsets
			offsets.AddOffset("steady", partition, offset, -1)
			if err := kadm.NewClient(client).CommitAllOffsets(b.ctx, fmt.Sprint("group-", partition), offsets); err != nil {
				return err
			}
		}
	}
	return b.ctx.Err()
}
