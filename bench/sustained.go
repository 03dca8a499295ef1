//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/bench/replay"
)

const sectionSustained = "A fixed rate with retention, compaction and a lagging consumer; latency of produce in ms"

// The load of the sustained row. Every millisecond, the producer writes records of 1 KiB to both topics.
const (
	retainedPerTick     = 45
	compactedPerTick    = 5
	sustainedPartitions = 4
	sustainedKeys       = 100_000
	sustainedSegment    = 32 << 20
)

// sustainedRuns limits the rounds of the sustained row, because each is a run of several minutes.
const sustainedRuns = 3

// sustainedRow starts each server anew for each run, which lasts b.sustain. The first third of a run is the warm-up, the
// consumer lags by a tenth, and records are retained for a fifth.
func (b *bench) sustainedRow(_ []server, r *row) ([]figure, error) {
	settings := []string{"log.retention.check.interval.ms=1000", "log.initial.task.delay.ms=0"}
	servers := []server{&stele{process: process{cpu: -1}, b: b, settings: settings}}
	if b.kafka {
		servers = append(servers, &kafka{process: process{cpu: -1}, b: b, settings: settings})
	}
	samples, err := alternate(min(b.rounds, sustainedRuns), servers, func(s server, _ int) (map[string]float64, error) {
		return b.sustained(s)
	})
	if err != nil {
		return nil, err
	}
	p99 := makeFigure("p99", "p99", samples)
	if limit := r.targets.p99AtMost; b.kafka {
		p99 = p99.want(fmt.Sprintf("ratio <= %.3g in each run", limit), p99.High <= limit)
	}
	return append(r.throughputFigures(samples), makeFigure("p50", "p50", samples), p99,
		makeFigure("p99.9", "p99.9", samples), makeFigure("disk", "read from disk, MB/s", samples).plain()), nil
}

func (b *bench) sustained(s server) (map[string]float64, error) {
	stop, err := b.launch(s)
	if err != nil {
		return nil, err
	}
	defer stop()
	warmUpTime, lag, segment := b.sustain/3, b.sustain/10, strconv.Itoa(sustainedSegment)
	if err := errors.Join(
		b.createTopicWith(s, "retained", sustainedPartitions, map[string]string{
			"segment.bytes": segment, "retention.ms": strconv.FormatInt((2 * lag).Milliseconds(), 10),
		}),
		b.createTopicWith(s, "compacted", sustainedPartitions, map[string]string{
			"segment.bytes": segment, "cleanup.policy": "compact",
		}),
	); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	background, ctx := errgroup.WithContext(ctx)
	background.Go(func() error { return readBehind(ctx, s.addr(), "retained", lag) })
	background.Go(func() error { return evictOlder(ctx, s, "retained", lag/2) })
	var values map[string]float64
	if _, err = produceAtRate(ctx, s.addr(), warmUpTime); err == nil {
		values, err = measureAtRate(ctx, s, b.sustain-warmUpTime)
	}
	cancel()
	return values, errors.Join(err, background.Wait())
}

func measureAtRate(ctx context.Context, s server, d time.Duration) (map[string]float64, error) {
	before, err := probe.DiskReads(s.pid())
	if err != nil {
		return nil, err
	}
	var latencies []float64
	values, err := costOf([]int{s.pid()}, func(r *replay.Result) (err error) {
		began := time.Now()
		latencies, err = produceAtRate(ctx, s.addr(), d)
		r.Bytes = int64(len(latencies)) * (retainedPerTick + compactedPerTick) * bulkRecord
		r.Seconds = time.Since(began).Seconds()
		return err
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(latencies)
	values["p50"], values["p99"] = median(latencies), latencies[len(latencies)*99/100]
	values["p99.9"] = latencies[len(latencies)*999/1000]
	after, readErr := probe.DiskReads(s.pid())
	peak, peakErr := probe.PeakRSS(s.pid())
	values["disk"], values["memory"] = float64(after-before)/mega/d.Seconds(), float64(peak)/mega
	return values, errors.Join(readErr, peakErr)
}

// produceAtRate produces in an open loop for d. For each tick, it returns the milliseconds from its scheduled time to
// the last acknowledgement of its records.
func produceAtRate(ctx context.Context, addr string, d time.Duration) ([]float64, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(bulkLinger), kgo.MaxBufferedRecords(1<<20))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	latencies, value := make([]float64, max(d.Milliseconds(), 1)), bulkValue()
	var failure error // the client calls back one at a time
	began := time.Now()
	for tick := 0; tick < len(latencies) && ctx.Err() == nil; tick++ {
		due := began.Add(time.Duration(tick) * time.Millisecond)
		time.Sleep(time.Until(due))
		acknowledged := func(_ *kgo.Record, err error) {
			if latencies[tick] = ms(time.Since(due)); err != nil {
				failure = err
			}
		}
		for range retainedPerTick {
			client.Produce(ctx, &kgo.Record{Topic: "retained", Value: value}, acknowledged)
		}
		for i := range compactedPerTick {
			key := strconv.AppendInt(nil, int64((tick*compactedPerTick+i)%sustainedKeys), 10)
			client.Produce(ctx, &kgo.Record{Topic: "compacted", Key: key, Value: value}, acknowledged)
		}
	}
	if err := client.Flush(ctx); err != nil {
		return nil, err
	}
	return latencies, errors.Join(failure, ctx.Err())
}

// readBehind reads each record of a topic when it is as old as lag, until ctx ends. It fails if retention overtakes it.
func readBehind(ctx context.Context, addr, topic string, lag time.Duration) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart()))
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("lagging consumer: %w", err)
		}
		// Pace by the partition that is furthest behind, so that it is not starved.
		var due []time.Time
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if len(p.Records) > 0 {
				due = append(due, p.Records[len(p.Records)-1].Timestamp.Add(lag))
			}
		})
		if len(due) > 0 {
			select {
			case <-ctx.Done():
			case <-time.After(time.Until(slices.MinFunc(due, time.Time.Compare))):
			}
		}
	}
}

// evictOlder drops each segment of a topic from the page cache once it has not been written for age, as a machine with
// less memory would. It runs until ctx ends.
func evictOlder(ctx context.Context, s server, topic string, age time.Duration) error {
	evicted := map[string]bool{}
	for tick := time.Tick(age / 4); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
		}
		names, err := filepath.Glob(filepath.Join(s.data(), topic+"-*", "*.log"))
		if err != nil {
			return err
		}
		for _, name := range names {
			info, err := os.Stat(name)
			if err == nil && !evicted[name] && time.Since(info.ModTime()) > age {
				evicted[name], err = true, evictFile(name)
			}
			if err != nil && !errors.Is(err, os.ErrNotExist) { // deleted by retention
				return err
			}
		}
	}
}
