//go:build linux

package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/replay"
)

// replicatedRows returns the three-node rows. Those that restart a node come last because they leave a cold JVM.
func replicatedRows() []row {
	rows := []row{
		{name: "18 partitions, a connection to each broker, batch 16 KiB", section: sectionReplicated,
			measure: (*bench).replicatedProduce,
			load:    load{partitions: 6, conns: 3}, targets: targets{cpuAtMost: 0.6, rateAtLeast: 1}},
		{name: "one partition, one connection, batch 16 KiB, 5 in flight", section: sectionReplicated,
			measure: (*bench).replicatedProduce,
			load:    load{partitions: 1, conns: 1}, targets: targets{cpuAtMost: 0.6, rateAtLeast: 3}},
		{
			name: "transactions of 1,000 records of 1 KiB, one producer", section: sectionReplicated,
			measure: (*bench).transactions, load: load{record: 1 << 10},
		},
		{
			name: "transactions of 1,000 records of 100 B, one producer", section: sectionReplicated,
			measure: (*bench).transactions, load: load{record: 100},
		},
		{name: "a new replica catches up", section: sectionReplicated, measure: (*bench).catchUp},
		{name: "offset lookups", section: sectionOffsets, measure: (*bench).offsetLookups},
		{name: "all is well", section: sectionPauses, measure: (*bench).steadyLatency},
		{name: "the leader hangs until it is replaced", section: sectionPauses, measure: (*bench).leaderHangs},
		{
			name: "a hung leader that is also the active controller", section: sectionPauses,
			measure: (*bench).controllerHangs,
		},
		{name: "controlled restart of the leader", section: sectionPauses, measure: (*bench).leaderRestarts},
		{name: "kill -9 of the leader", section: sectionPauses, measure: (*bench).leaderKilled},
	}
	for i := range rows {
		rows[i].name, rows[i].fixture = "replicated: "+rows[i].name, three
	}
	return rows
}

// ledFrom returns a three-replica assignment with the given preferred leader.
func ledFrom(leader int32) []int32 { return []int32{leader, leader%3 + 1, (leader+1)%3 + 1} }

// ledByEach has one assignment per preferred leader.
var ledByEach = [][]int32{ledFrom(1), ledFrom(2), ledFrom(3)}

// createReplicated creates one topic for each list of replicas, and replicates a first record in every partition. A nil
// list gives a topic three replicas and spreads its leaders.
func (b *bench) createReplicated(c *trio, partitions int, replicas [][]int32) ([]string, error) {
	req := kmsg.NewPtrCreateTopicsRequest()
	var topics []string
	var first []*kgo.Record
	for _, brokers := range replicas {
		c.topics++
		t := kmsg.CreateTopicsRequestTopic{
			Topic: fmt.Sprint("replicated", c.topics), NumPartitions: -1, ReplicationFactor: -1,
		}
		for p := range int32(partitions) {
			assigned := kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: p, Replicas: brokers}
			if brokers == nil {
				assigned.Replicas = ledByEach[p%3]
			}
			t.ReplicaAssignment = append(t.ReplicaAssignment, assigned)
			first = append(first, &kgo.Record{Topic: t.Topic, Partition: p})
		}
		req.Topics, topics = append(req.Topics, t), append(topics, t.Topic)
	}
	resp, err := req.RequestWith(b.ctx, c.client)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			return nil, fmt.Errorf("create %s: %w", t.Topic, err)
		}
	}
	return topics, c.client.ProduceSync(b.ctx, first...).FirstErr()
}

// withTopics measures on the topics of createReplicated, and deletes them.
func (b *bench) withTopics(
	c *trio, partitions int, replicas [][]int32, measure func(topics []string) (map[string]float64, error),
) (map[string]float64, error) {
	topics, err := b.createReplicated(c, partitions, replicas)
	if err != nil {
		return nil, err
	}
	values, err := measure(topics)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.kind, err)
	}
	c.client.PurgeTopicsFromClient(topics...)
	if _, err := kadm.NewClient(c.client).DeleteTopics(b.ctx, topics...); err != nil {
		return nil, err
	}
	return values, b.until("files of "+c.kind+" gone", func() (bool, error) {
		for _, m := range c.members {
			if left, err := filepath.Glob(filepath.Join(m.Data(), "replicated*")); err != nil || len(left) > 0 {
				return false, err
			}
		}
		return true, nil
	})
}

// warmTrios measures the clusters warm, each time on new topics.
func (b *bench) warmTrios(
	r *row, partitions int, replicas [][]int32, measure func(c *trio, topics []string) (map[string]float64, error),
) ([]sample, error) {
	once := func(c *trio, round int) (map[string]float64, error) {
		return b.withTopics(c, partitions, replicas, func(topics []string) (map[string]float64, error) {
			defer b.profiledTrio(c, r, round)()
			return measure(c, topics)
		})
	}
	minRounds := b.minWarmUpRounds()
	if err := b.startTrios(); err != nil {
		return nil, err
	}
	for _, c := range b.clusters {
		measure := func(round int) (map[string]float64, error) { return once(c, round) }
		if err := b.warmUp(c.kind, minRounds, measure); err != nil {
			return nil, err
		}
	}
	return b.trios(once)
}

// minWarmUpRounds returns the least warm-up for the next row of three nodes. Call it before startTrios.
func (b *bench) minWarmUpRounds() int {
	if b.clusters == nil {
		return clusterWarmUpRounds
	}
	return 0
}

// profiledTrio profiles each Stele node in the first measured round, if profiles were requested.
func (b *bench) profiledTrio(c *trio, r *row, round int) (finish func()) {
	var all []func()
	for i, m := range c.members {
		if s, ok := m.(*steleMember); ok && b.profile != "" && round == 0 {
			all = append(all, b.profiled(&s.stele, fmt.Sprint(r.name, " node ", i+1)))
		}
	}
	return func() {
		for _, finish := range all {
			finish()
		}
	}
}

func (c *trio) pids() []int { return []int{c.members[0].Pid(), c.members[1].Pid(), c.members[2].Pid()} }

// produceJob replays batches of 16 KiB on one connection.
func produceJob(leader member, topic string, partitions int, seconds float64, bytes int64) replay.Job {
	return replay.Job{Kind: replay.Produce, Addr: leader.Addr(), Topic: topic, Partitions: partitions,
		RecordSize: 1 << 10, BatchSize: 16 << 10,
		Acks: -1, Conns: 1, Seconds: seconds, Bytes: bytes}
}

// replicatedProduce replays to one leader per connection. Bytes are counted once, not per replica.
func (b *bench) replicatedProduce(_ []server, r *row) ([]figure, error) {
	samples, err := b.warmTrios(r, r.load.partitions, ledByEach[:r.load.conns],
		func(c *trio, topics []string) (map[string]float64, error) {
			return costOf(c.pids(), func(total *replay.Result) error {
				var generators errgroup.Group
				results := make([]*replay.Result, len(topics))
				for i, topic := range topics {
					generators.Go(func() (err error) {
						results[i], err = replayOn(produceJob(c.members[i], topic, r.load.partitions, b.seconds,
							b.bytes/2/int64(len(topics))), -1)
						return err
					})
				}
				if err := generators.Wait(); err != nil {
					return err
				}
				for _, one := range results {
					total.Bytes, total.Seconds = total.Bytes+one.Bytes, max(total.Seconds, one.Seconds)
				}
				return nil
			})
		})
	return r.throughputFigures(samples)[:2], err
}

// producer returns an idempotent franz-go producer with the Java client's initial retry backoff.
func (c *trio) producer(options ...kgo.Opt) (*kgo.Client, error) {
	const backoff = 100 * time.Millisecond
	return kgo.NewClient(append(options, kgo.SeedBrokers(c.members[0].Addr(), c.members[1].Addr(), c.members[2].Addr()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(backoff), kgo.RetryBackoffFn(func(int) time.Duration { return backoff }))...)
}

// transactions commits one transaction after the other, each over three partitions with three leaders.
func (b *bench) transactions(_ []server, r *row) ([]figure, error) {
	const perTransaction = 1000
	value := replay.Value(rand.New(rand.NewPCG(1, 2)), r.load.record)
	samples, err := b.warmTrios(r, 1, ledByEach, func(c *trio, topics []string) (map[string]float64, error) {
		client, err := c.producer(kgo.TransactionalID("bench"))
		if err != nil {
			return nil, err
		}
		defer client.Close()
		commit := func() error {
			if err := client.BeginTransaction(); err != nil {
				return err
			}
			var outcome kgo.FirstErrPromise
			for i := range perTransaction {
				client.Produce(b.ctx, &kgo.Record{Topic: topics[i%len(topics)], Value: value}, outcome.Promise())
			}
			return errors.Join(client.Flush(b.ctx), outcome.Err(), client.EndTransaction(b.ctx, kgo.TryCommit))
		}
		if err := commit(); err != nil { // discovers the coordinator and leaders
			return nil, err
		}
		return costOf(c.pids(), func(total *replay.Result) (err error) {
			for began := time.Now(); err == nil &&
				total.Seconds < b.seconds; total.Seconds = time.Since(began).Seconds() {
				err = commit()
				total.Requests++
				total.Bytes += perTransaction * int64(len(value))
			}
			return err
		})
	})
	return []figure{
		makeFigure("cpu", "broker CPU s/GB", samples).atMost(0.6),
		makeFigure("requests", "transactions/s", samples).atLeast(1.5),
	}, err
}

// catchUp measures a new replica's replication rate against a plain copy of the same file.
func (b *bench) catchUp(_ []server, r *row) ([]figure, error) {
	samples, err := b.warmTrios(r, 1, [][]int32{{1}}, func(c *trio, topics []string) (map[string]float64, error) {
		if _, err := replayOn(produceJob(c.members[0], topics[0], 1, 60, b.bytes/4), -1); err != nil {
			return nil, err
		}
		segment := func(m member) string { return filepath.Join(m.Data(), topics[0]+"-0", "00000000000000000000.log") }
		size, bare, err := bareCopy(segment(c.members[0]), filepath.Join(b.scratch, "copy"))
		if err != nil {
			return nil, err
		}
		if _, err := kadm.NewClient(c.client).AlterPartitionAssignments(b.ctx,
			kadm.AlterPartitionAssignmentsReq{topics[0]: {0: {1, 2}}}); err != nil {
			return nil, err
		}
		has := int64(0)
		reaches := func(want int64) error {
			// The whole copy takes about 200 ms.
			return b.poll("the new replica", 2*time.Millisecond, func() (bool, error) {
				if info, err := os.Stat(segment(c.members[1])); err == nil {
					has = info.Size()
				}
				return has >= want, nil
			})
		}
		if err := reaches(1); err != nil {
			return nil, err
		}
		values, err := costOf(c.pids(), func(total *replay.Result) error {
			began, had := time.Now(), has
			err := reaches(size)
			total.Bytes, total.Seconds = size-had, time.Since(began).Seconds()
			return err
		})
		values["bare"] = values["rate"] / (float64(size) / mega / bare.Seconds())
		return values, err
	})
	return append(r.throughputFigures(samples)[:2],
		makeFigure("bare", "fraction of plain copy rate", samples).steleAtLeast(0.7)), err
}

// bareCopy sends a file over loopback into another, which it removes again. The bytes stay in the kernel (sendfile,
// splice).
func bareCopy(from, to string) (size int64, took time.Duration, err error) {
	source, err := os.Open(from)
	if err != nil {
		return 0, 0, err
	}
	defer source.Close()
	target, err := os.Create(to)
	if err != nil {
		return 0, 0, err
	}
	defer os.Remove(to)
	defer target.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, 0, err
	}
	defer l.Close()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return 0, 0, err
	}
	defer out.Close()
	in, err := l.Accept()
	if err != nil {
		return 0, 0, err
	}
	began := time.Now()
	var sender errgroup.Group
	sender.Go(func() error {
		_, err := out.(*net.TCPConn).ReadFrom(source)
		return errors.Join(err, out.Close())
	})
	size, err = target.ReadFrom(in)
	return size, time.Since(began), errors.Join(err, in.Close(), sender.Wait())
}
