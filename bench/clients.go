//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/bench/replay"
)

const sectionBulk = "Bulk throughput with real clients, which share all cores with the brokers"

// The load of the bulk rows: idempotent producers with acks=all and without compression.
const (
	bulkProducers  = 2
	bulkPartitions = 16
	bulkRecord     = 1 << 10
	bulkBatch      = 1_000_000
	bulkRequest    = 4 << 20
	bulkLinger     = 5 * time.Millisecond
	bulkTopic      = "bulk"
)

// floorMargin is how much more CPU than the floor still meets a produce row's target.
const floorMargin = 1.15

// A bulkClient is a client library that writes or reads a number of records as fast as it can.
type bulkClient struct {
	name             string
	produce, consume func(b *bench, addr, topic string, records int) error
}

func bulkRows() (rows []row) {
	for _, c := range []bulkClient{
		{"franz-go", (*bench).franzProduce, (*bench).franzConsume},
		{"librdkafka", (*bench).kcatProduce, (*bench).kcatConsume},
	} {
		rows = append(rows,
			row{name: "bulk: " + c.name + ", produce, one node", section: sectionBulk, fixture: free,
				targets: targets{cpuAtMost: 0.6, rateAtLeast: 1.2}, measure: c.produceRow},
			row{name: "bulk: " + c.name + ", consume, one node", section: sectionBulk, fixture: free,
				targets: targets{rateAtLeast: 1}, measure: c.consumeRow},
			row{name: "bulk: " + c.name + ", produce, three replicas", section: sectionBulk, fixture: three,
				targets: targets{cpuAtMost: 0.5, rateAtLeast: 1.5}, measure: c.replicatedRow})
	}
	return append(rows, plainRows()...)
}

// write produces size bytes with all producers, and sets the bytes and the duration in r.
func (c bulkClient) write(b *bench, addr, topic string, size int64, r *replay.Result) error {
	each := int(size / bulkRecord / bulkProducers)
	var producers errgroup.Group
	began := time.Now()
	for range bulkProducers {
		producers.Go(func() error { return c.produce(b, addr, topic, each) })
	}
	err := producers.Wait()
	r.Bytes, r.Seconds = int64(each)*bulkRecord*bulkProducers, time.Since(began).Seconds()
	return err
}

func (c bulkClient) produceRow(b *bench, servers []server, r *row) ([]figure, error) {
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		if err := b.createTopic(s, bulkTopic, bulkPartitions); err != nil {
			return nil, err
		}
		values, err := costOf([]int{s.pid()}, func(r *replay.Result) error {
			return c.write(b, s.addr(), bulkTopic, b.bytes, r)
		})
		if err = errors.Join(err, b.deleteTopic(s, bulkTopic)); err == nil && s.name() == "stele" {
			err = b.addFloor(values, 1, b.bytes)
		}
		return values, err
	})
	if err != nil {
		return nil, err
	}
	return r.produceFigures(samples), nil
}

func (c bulkClient) replicatedRow(b *bench, _ []server, r *row) ([]figure, error) {
	samples, err := b.warmTrios(r, bulkPartitions, [][]int32{nil},
		func(cluster *trio, topics []string) (map[string]float64, error) {
			values, err := costOf(cluster.pids(), func(r *replay.Result) error {
				return c.write(b, cluster.members[0].Addr(), topics[0], b.bytes/2, r)
			})
			if err == nil && cluster.kind == "stele" {
				err = b.addFloor(values, 3, b.bytes/2)
			}
			return values, err
		})
	if err != nil {
		return nil, err
	}
	return r.produceFigures(samples), nil
}

func (c bulkClient) consumeRow(b *bench, servers []server, r *row) ([]figure, error) {
	var written replay.Result
	for _, s := range servers {
		if err := b.createTopic(s, bulkTopic, bulkPartitions); err != nil {
			return nil, err
		}
		if err := c.write(b, s.addr(), bulkTopic, b.bytes, &written); err != nil {
			return nil, err
		}
	}
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		return costOf([]int{s.pid()}, func(r *replay.Result) error {
			began := time.Now()
			err := c.consume(b, s.addr(), bulkTopic, int(written.Bytes/bulkRecord))
			r.Bytes, r.Seconds = written.Bytes, time.Since(began).Seconds()
			return err
		})
	})
	for _, s := range servers {
		err = errors.Join(err, b.deleteTopic(s, bulkTopic))
	}
	return r.throughputFigures(samples)[:2], err
}

// addFloor measures the floor right after Stele, because the machine's speed drifts, and adds their ratio to values.
func (b *bench) addFloor(values map[string]float64, replicas int, size int64) error {
	floor, err := b.floor(replicas, size)
	if err != nil {
		return fmt.Errorf("floor: %w", err)
	}
	values["floor"] = values["cpu"] / floor
	return nil
}

// produceFigures returns a produce row's figures. The CPU target is also met within floorMargin of the floor.
func (r *row) produceFigures(samples []sample) []figure {
	figures := append(r.throughputFigures(samples)[:2], makeFigure("floor", "Stele's CPU over the floor's", samples))
	if cpu := figures[1]; cpu.Met != nil {
		figures[1] = cpu.want(fmt.Sprintf("%s, or %.3g of the floor", cpu.Reach, floorMargin),
			*cpu.Met || median(figures[2].Stele) <= floorMargin)
	}
	return figures
}

// floor returns the CPU seconds per GB of a minimal program that receives, checksums, writes and replicates size bytes.
func (b *bench) floor(replicas int, size int64) (float64, error) {
	stores := make([]*listener, replicas) // the last one leads
	var addrs []string
	for i := range stores {
		dir, err := os.MkdirTemp(b.scratch, "floor-")
		if err != nil {
			return 0, err
		}
		defer os.RemoveAll(dir)
		job := replay.Job{Kind: replay.Store, Dir: dir, Partitions: bulkPartitions}
		if i == replicas-1 {
			job.Peers = addrs
		}
		if stores[i], err = listen(job, -1); err != nil {
			return 0, err
		}
		defer stores[i].kill()
		addrs = append(addrs, stores[i].addr)
	}
	if err := replay.Feed(addrs[replicas-1], size); err != nil {
		return 0, err
	}
	cpu := 0.0
	for _, s := range stores {
		r, err := s.result()
		if err != nil {
			return 0, err
		}
		cpu += r.OwnCPU
	}
	return cpu / (float64(size) / giga), nil
}

// costOf runs work, and adds to its result the CPU time of the broker processes.
func costOf(pids []int, work func(*replay.Result) error) (map[string]float64, error) {
	var r replay.Result
	before, errBefore := totalCPU(pids)
	err := work(&r)
	after, errAfter := totalCPU(pids)
	r.BrokerCPU = (after - before).Seconds()
	values := throughput(&r)
	values["requests"] = float64(r.Requests) / r.Seconds
	return values, errors.Join(errBefore, err, errAfter)
}

func totalCPU(pids []int) (total time.Duration, errs error) {
	for _, pid := range pids {
		used, err := probe.CPU(pid)
		total, errs = total+used, errors.Join(errs, err)
	}
	return total, errs
}

func bulkValue() []byte { return replay.Value(rand.New(rand.NewPCG(1, 2)), bulkRecord) }

func (b *bench) franzProduce(addr, topic string, records int) error {
	return b.franzProduceWith(addr, topic, records, kgo.ProducerBatchMaxBytes(bulkBatch), kgo.BrokerMaxWriteBytes(bulkRequest))
}

func (b *bench) franzProduceWith(addr, topic string, records int, options ...kgo.Opt) error {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(bulkLinger))...)
	if err != nil {
		return err
	}
	defer client.Close()
	var outcome kgo.FirstErrPromise
	value := bulkValue()
	for range records {
		client.Produce(b.ctx, &kgo.Record{Value: value}, outcome.Promise())
	}
	return errors.Join(client.Flush(b.ctx), outcome.Err())
}

func (b *bench) franzConsume(addr, topic string, records int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(b.ctx, adminTimeout)
	defer cancel()
	for records > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("%d records are left: %w", records, err)
		}
		records -= fetches.NumRecords()
	}
	return nil
}

// kcatProduce sends the lines of a file, which the first warm-up round writes.
func (b *bench) kcatProduce(addr, topic string, records int) error {
	file, err := b.linesFile(records)
	if err != nil {
		return err
	}
	return b.kcat("-P", "-b", addr, "-t", topic, "-X", "enable.idempotence=true",
		"-X", fmt.Sprint("batch.size=", bulkBatch), "-X", fmt.Sprint("linger.ms=", bulkLinger.Milliseconds()),
		"-l", file)
}

// linesFile returns a file with the given number of record values, one per line.
func (b *bench) linesFile(records int) (string, error) {
	b.files.Lock()
	defer b.files.Unlock()
	name := filepath.Join(b.scratch, fmt.Sprint("lines-", records))
	if _, err := os.Stat(name); err == nil {
		return name, nil
	}
	return name, os.WriteFile(name, bytes.Repeat(append(bulkValue(), '\n'), records), 0o644)
}

func (b *bench) kcatConsume(addr, topic string, records int) error {
	return b.kcat("-C", "-b", addr, "-t", topic, "-o", "beginning", "-f", "", "-c", strconv.Itoa(records))
}

func (b *bench) kcat(args ...string) error {
	ctx, cancel := context.WithTimeout(b.ctx, adminTimeout)
	defer cancel()
	if out, err := exec.CommandContext(ctx, "kcat", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("kcat: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
