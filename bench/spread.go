//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/replay"
)

const (
	sectionSpread = "2,000 records/s of 1 KiB over many partitions, to one franz-go consumer; one node; latency in ms"

	spreadInterval = time.Second / 2000
	spreadRecord   = 1 << 10
	fewPartitions  = 16
)

func spreadRows() []row {
	return []row{{
		name: "spread: 1,000 partitions", section: sectionSpread, fixture: free,
		load: load{partitions: 1000}, measure: (*bench).spreadRow,
	}}
}

// spreadLoad is a producer without linger and a consumer of one topic. They stay connected between rounds, because a new
// client of many partitions takes long to start.
type spreadLoad struct {
	b                  *bench
	pids               []int // of the brokers
	partitions         int
	producer, consumer *kgo.Client
	next               int // counts the records, which go to the partitions in turn
}

// connectSpreadLoad returns a load that has sent nothing yet. The caller must close it.
func (b *bench) connectSpreadLoad(addr string, pids []int, topic string, partitions int) (*spreadLoad, error) {
	l := &spreadLoad{b: b, pids: pids, partitions: partitions}
	var errProducer, errConsumer error
	l.producer, errProducer = kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerBatchMaxBytes(2*spreadRecord)) // has room for one record
	l.consumer, errConsumer = kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	return l, errors.Join(errProducer, errConsumer)
}

// newSpreadLoad is like connectSpreadLoad, and also writes to each partition.
func (b *bench) newSpreadLoad(addr string, pids []int, topic string, partitions int) (*spreadLoad, error) {
	l, err := b.connectSpreadLoad(addr, pids, topic, partitions)
	if err != nil {
		return nil, err
	}
	// The first records of a partition create files.
	if _, err := l.deliver(2*partitions, 0); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (l *spreadLoad) close() {
	l.producer.Close()
	l.consumer.Close()
}

// deliver sends records at the given interval, or as fast as possible for 0, and waits until the consumer has them. It
// returns their sorted times from the call of Produce to the consumer, in ms.
func (l *spreadLoad) deliver(records int, interval time.Duration) (latencies []float64, err error) {
	ctx, cancel := context.WithTimeout(l.b.ctx, 2*adminTimeout)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	began := time.Now()
	group.Go(func() error {
		var outcome kgo.FirstErrPromise
		for i := range records {
			time.Sleep(time.Until(began.Add(time.Duration(i) * interval)))
			value := make([]byte, spreadRecord)
			binary.BigEndian.PutUint64(value, uint64(time.Since(began)))
			l.producer.Produce(ctx, &kgo.Record{Partition: int32(l.next % l.partitions), Value: value}, outcome.Promise())
			l.next++
		}
		return outcome.Err()
	})
	group.Go(func() error {
		for len(latencies) < records {
			fetches := l.consumer.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return fmt.Errorf("%d of %d records have arrived: %w", len(latencies), records, err)
			}
			for r := range fetches.RecordsAll() {
				latencies = append(latencies, ms(time.Since(began)-time.Duration(binary.BigEndian.Uint64(r.Value))))
			}
		}
		return nil
	})
	err = group.Wait()
	slices.Sort(latencies)
	return latencies, err
}

// latency sends a record per interval. "cpu" is that of the brokers, and "client" that of this process, in % of a core.
func (l *spreadLoad) latency(interval time.Duration) (map[string]float64, error) {
	var latencies []float64
	records := int(l.b.seconds / interval.Seconds())
	values, err := costOf(l.pids, func(r *replay.Result) (err error) {
		before, errBefore := totalCPU([]int{os.Getpid()})
		began := time.Now()
		latencies, err = l.deliver(records, interval)
		after, errAfter := totalCPU([]int{os.Getpid()})
		r.Bytes, r.Seconds, r.OwnCPU = int64(records*spreadRecord), time.Since(began).Seconds(), (after - before).Seconds()
		return errors.Join(errBefore, err, errAfter)
	})
	if err != nil {
		return nil, err
	}
	secondsPerSecond := values["cpu"] * values["rate"] * mega / giga
	return map[string]float64{
		"p50": median(latencies), "p99": latencies[len(latencies)*99/100],
		"cpu": 100 * secondsPerSecond, "client": values["generator"],
	}, nil
}

// spreadRow compares the cost of the same traffic in few and in many partitions.
func (b *bench) spreadRow(servers []server, r *row) ([]figure, error) {
	topics := map[string]int{"few": fewPartitions, "many": r.load.partitions}
	loads := map[server]map[string]*spreadLoad{}
	for _, s := range servers {
		loads[s] = map[string]*spreadLoad{}
		for topic, partitions := range topics {
			if err := b.createTopic(s, topic, partitions); err != nil {
				return nil, err
			}
			l, err := b.newSpreadLoad(s.addr(), []int{s.pid()}, topic, partitions)
			if err != nil {
				return nil, err
			}
			defer l.close()
			loads[s][topic] = l
		}
	}
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		many, errMany := loads[s]["many"].latency(spreadInterval)
		few, errFew := loads[s]["few"].latency(spreadInterval)
		if err := errors.Join(errMany, errFew); err != nil {
			return nil, err
		}
		many["few p50"], many["few cpu"], many["growth"] = few["p50"], few["cpu"], many["cpu"]/few["cpu"]
		return many, nil
	})
	for _, s := range servers {
		for topic := range topics {
			err = errors.Join(err, b.deleteTopic(s, topic))
		}
	}
	return []figure{
		makeFigure("p50", "p50", samples), makeFigure("p99", "p99", samples),
		makeFigure("cpu", "broker CPU, % of a core", samples).atMost(0.4),
		makeFigure("growth", "CPU over that with 16 partitions", samples).plain().steleAtMost(1.5),
		makeFigure("few p50", "p50 with 16 partitions", samples),
		makeFigure("client", "clients' CPU, % of a core", samples).plain(),
	}, err
}
