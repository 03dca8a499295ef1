//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/replay"
)

const (
	sectionSynced = "Stele syncs every write and Kafka syncs none: franz-go, records of 1 KiB, end-to-end latency in ms"
	sectionFirst  = "The first writes to 1,000 synced partitions with three replicas, Stele alone: end-to-end p50 in ms"
	sectionSlow   = "A volume of 100 IOPS and 4 MB/s: a synced topic beside an unsynced topic with 2 MB/s, latency in ms"

	// unsaturatedInterval gives a rate at which three nodes of either system and their clients leave two cores partly idle.
	unsaturatedInterval = time.Second / 200
)

func syncedRows() []row {
	prefix := "synced: "
	if ms := os.Getenv("SYNC_DELAY_MS"); ms != "" { // see run.sh
		prefix = fmt.Sprintf("synced, with %s ms added to each sync: ", ms)
	}
	rows := []row{
		{name: prefix + "bulk produce, one node", section: sectionSynced, fixture: free, measure: (*bench).syncedBulk},
		{name: prefix + "2,000 records/s, one node", section: sectionSynced, fixture: free, measure: (*bench).syncedLatency},
		{name: prefix + "200 records/s, three replicas", section: sectionSynced, fixture: three, measure: (*bench).syncedTrio},
		{name: prefix + "first writes", section: sectionFirst, measure: (*bench).firstWritesRow},
	}
	if os.Getenv("SLOW_VOLUME") != "" {
		rows = append(rows, row{name: prefix + "slow volume", section: sectionSlow, measure: (*bench).slowVolumeRow})
	}
	return rows
}

// syncedOnlyInStele returns the topic settings for the server with the given name.
func syncedOnlyInStele(server string) map[string]string {
	if server == "stele" {
		return flushOne
	}
	return nil
}

func (b *bench) syncedBulk(servers []server, r *row) ([]figure, error) {
	client := bulkClient{produce: (*bench).franzProduce}
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		if err := b.createTopicWith(s, bulkTopic, bulkPartitions, syncedOnlyInStele(s.name())); err != nil {
			return nil, err
		}
		values, err := costOf([]int{s.pid()}, func(r *replay.Result) error {
			return client.write(b, s.addr(), bulkTopic, b.bytes/2, r)
		})
		return values, errors.Join(err, b.deleteTopic(s, bulkTopic))
	})
	return []figure{makeFigure("rate", "MB/s", samples), makeFigure("cpu", "broker CPU s/GB", samples)}, err
}

func (b *bench) syncedLatency(servers []server, r *row) ([]figure, error) {
	const topic = "synced"
	loads := map[server]*spreadLoad{}
	for _, s := range servers {
		if err := b.createTopicWith(s, topic, fewPartitions, syncedOnlyInStele(s.name())); err != nil {
			return nil, err
		}
		l, err := b.newSpreadLoad(s.addr(), []int{s.pid()}, topic, fewPartitions)
		if err != nil {
			return nil, err
		}
		defer l.close()
		loads[s] = l
	}
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		return loads[s].latency(spreadInterval)
	})
	for _, s := range servers {
		err = errors.Join(err, b.deleteTopic(s, topic))
	}
	return []figure{
		makeFigure("p50", "p50", samples), makeFigure("p99", "p99", samples),
		makeFigure("cpu", "broker CPU, % of a core", samples),
	}, err
}

// createSynced creates the topic "synced" with three replicas, and returns a load that has not written to it yet.
func (b *bench) createSynced(c *trio, partitions int) (*spreadLoad, error) {
	settings := map[string]*string{}
	for name, value := range syncedOnlyInStele(c.kind) {
		settings[name] = &value
	}
	admin := kadm.NewClient(c.client)
	if _, err := admin.CreateTopic(b.ctx, int32(partitions), 3, settings, "synced"); err != nil {
		return nil, err
	}
	if err := b.until("a leader for each partition", func() (bool, error) {
		ends, err := admin.ListEndOffsets(b.ctx, "synced")
		return err == nil && ends.Error() == nil && len(ends["synced"]) == partitions, nil
	}); err != nil {
		return nil, err
	}
	return b.connectSpreadLoad(c.members[0].Addr(), c.pids(), "synced", partitions)
}

func (b *bench) syncedTrio(_ []server, r *row) ([]figure, error) {
	// Three JVMs need about three minutes to compile the code for small requests, even after a bulk row. They use all cores
	// meanwhile, so their cost looks steady. After 25 rounds of two seconds, Kafka's p50 is still three times its final p50.
	defer func(seconds float64) { b.seconds = seconds }(b.seconds)
	b.seconds = max(b.seconds, 8)
	if err := b.startTrios(); err != nil {
		return nil, err
	}
	loads := map[*trio]*spreadLoad{}
	for _, c := range b.clusters {
		l, err := b.createSynced(c, fewPartitions)
		if err != nil {
			return nil, err
		}
		defer kadm.NewClient(c.client).DeleteTopics(b.ctx, "synced")
		defer l.close()
		loads[c] = l
		// At the measured rate, a JVM would take many minutes to compile its hot code.
		fast := func(int) (map[string]float64, error) { return l.latency(spreadInterval) }
		if err := b.warmUp(c.kind, clusterWarmUpRounds, fast); err != nil {
			return nil, err
		}
	}
	samples, err := b.trios(func(c *trio, round int) (map[string]float64, error) {
		defer b.profiledTrio(c, r, round)()
		return loads[c].latency(unsaturatedInterval)
	})
	return []figure{
		makeFigure("p50", "p50", samples), makeFigure("p99", "p99", samples),
		makeFigure("cpu", "broker CPU, % of a core", samples),
	}, err
}

func (b *bench) firstWritesRow(_ []server, _ *row) ([]figure, error) {
	var samples []sample
	for range b.rounds {
		values, err := b.firstWrites()
		if err != nil {
			return nil, err
		}
		samples = append(samples, sample{"stele": values})
	}
	return []figure{
		makeFigure("steady", "steady", samples),
		makeFigure("new", "a new topic, over steady", samples).steleAtMost(3),
		makeFigure("changed", "after a leader change, over steady", samples).steleAtMost(3),
	}, nil
}

// firstWrites compares the first four seconds of a topic, and those after a broker has handed over its leaderships, with
// the time between them. The rate is 2,000 records/s.
func (b *bench) firstWrites() (map[string]float64, error) {
	c, err := b.newTrio("stele")
	if err != nil {
		return nil, err
	}
	defer c.stop()
	l, err := b.createSynced(c, 1000)
	if err != nil {
		return nil, err
	}
	defer l.close()
	const records = int(4 * time.Second / spreadInterval)
	first, errFirst := l.deliver(records, spreadInterval)
	_, errSettling := l.deliver(records, spreadInterval)
	steady, errSteady := l.deliver(records, spreadInterval)
	// The broker returns, so that both measurements have three replicas. Its partitions stay with their new leaders.
	if err := errors.Join(errFirst, errSettling, errSteady, c.members[2].Stop(), c.members[2].Start(b.ctx)); err != nil {
		return nil, err
	}
	if err := c.awaitHealthy(b.ctx); err != nil {
		return nil, err
	}
	l.producer.ForceMetadataRefresh()
	l.consumer.ForceMetadataRefresh()
	changed, err := l.deliver(records, spreadInterval)
	if err != nil {
		return nil, err
	}
	return map[string]float64{
		"steady": median(steady), "new": median(first) / median(steady), "changed": median(changed) / median(steady),
	}, nil
}

func (b *bench) slowVolumeRow(_ []server, _ *row) ([]figure, error) {
	defer func(scratch string) { b.scratch = scratch }(b.scratch)
	b.scratch = os.Getenv("SLOW_VOLUME")
	one := sample{}
	for _, s := range b.servers(-1) {
		latencies, err := b.besideUnsyncedTopic(s)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.name(), err)
		}
		one[s.name()] = map[string]float64{"p50": median(latencies), "longest": slices.Max(latencies)}
	}
	samples := []sample{one}
	return []figure{makeFigure("p50", "p50", samples), makeFigure("longest", "longest", samples).steleAtMost(2000)}, nil
}

// besideUnsyncedTopic returns the latencies of a synced topic while another topic fills and rolls segments.
func (b *bench) besideUnsyncedTopic(s server) (latencies []float64, err error) {
	const duration, interval, bytesPerInterval = 75 * time.Second, 200 * time.Millisecond, 400_000
	stop, err := b.launch(s)
	if err != nil {
		return nil, err
	}
	defer stop()
	if err := errors.Join(b.createTopicWith(s, "synced", 1, flushOne),
		b.createTopicWith(s, "unsynced", 1, map[string]string{"segment.bytes": "100000000"})); err != nil {
		return nil, err
	}
	synced, err := b.newSpreadLoad(s.addr(), nil, "synced", 1)
	if err != nil {
		return nil, err
	}
	defer synced.close()
	unsynced, err := kgo.NewClient(kgo.SeedBrokers(s.addr()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return nil, err
	}
	defer unsynced.Close()
	var filler errgroup.Group
	filler.Go(func() error {
		var outcome kgo.FirstErrPromise
		ticks := time.Tick(interval)
		for range duration / interval {
			<-ticks
			unsynced.Produce(b.ctx, &kgo.Record{Topic: "unsynced", Value: make([]byte, bytesPerInterval)}, outcome.Promise())
		}
		return outcome.Err()
	})
	latencies, err = synced.deliver(int(duration/interval), interval)
	return latencies, errors.Join(err, filler.Wait())
}
