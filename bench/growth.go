//go:build linux

package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
)

const (
	sectionPartitions  = "Growth with partitions, Stele alone"
	sectionConnections = "Growth with idle connections"
)

// idleTime is how long idle CPU is measured. It covers two high watermark checkpoints.
const idleTime = 10 * time.Second

// A cluster is measured for longer, to include the checkpoint of the recovery points, and the garbage collection that Go
// forces every two minutes. A broker with idleTargetReplicas should use at most idleTargetPercent of a core.
const (
	clusterIdleTime    = 2 * time.Minute
	idleTargetReplicas = 1000
	idleTargetPercent  = 1
)

// growthRows have one row per size, so that a column shows how a cost grows. Each starts new servers.
func growthRows() (rows []row) {
	for _, n := range []int{100, 1000, 10_000, 100_000} {
		rows = append(rows, row{name: fmt.Sprintf("growth: %d partitions on one node", n), section: sectionPartitions,
			load: load{partitions: n}, measure: (*bench).partitionGrowth})
	}
	for _, n := range []int{100, 1000, 10_000} {
		rows = append(rows, row{name: fmt.Sprintf("growth: %d partitions with three replicas", n),
			section: sectionPartitions, load: load{partitions: n}, measure: (*bench).replicaGrowth})
	}
	for _, n := range []int{10, 1000, 15_000} {
		rows = append(rows, row{name: fmt.Sprintf("growth: %d connections", n), section: sectionConnections,
			load: load{conns: n}, measure: (*bench).connectionGrowth})
	}
	return rows
}

func (b *bench) partitionGrowth(_ []server, r *row) ([]figure, error) {
	s := b.servers(-1)[0]
	stop, err := b.launch(s)
	if err != nil {
		return nil, err
	}
	defer stop()
	defer s.kill() // a clean shutdown is measured by another row
	began := time.Now()
	for made := 0; made < r.load.partitions; made += perTopic {
		if err := b.createTopic(s, fmt.Sprint("many-", made), min(perTopic, r.load.partitions-made)); err != nil {
			return nil, err
		}
	}
	return b.growthFigures(time.Since(began), idleTime, s.addr(), "many-0", s.pid())
}

// replicaGrowth reports the sum of the memory of the three nodes, and the mean of their idle CPU.
func (b *bench) replicaGrowth(_ []server, r *row) ([]figure, error) {
	c, err := b.newTrio("stele")
	if err != nil {
		return nil, err
	}
	defer c.stop()
	began := time.Now()
	var topics []string
	for made := 0; made < r.load.partitions; made += perTopic {
		created, err := b.createReplicated(c, min(perTopic, r.load.partitions-made), [][]int32{nil})
		if err != nil {
			return nil, err
		}
		topics = append(topics, created...)
	}
	took := time.Since(began)
	c.client.PurgeTopicsFromClient(topics...)
	figures, err := b.growthFigures(took, clusterIdleTime, c.members[0].Addr(), topics[0], c.pids()...)
	if err == nil && r.load.partitions == idleTargetReplicas {
		idle := slices.IndexFunc(figures, func(f figure) bool { return f.Unit == idleUnit })
		figures[idle] = figures[idle].steleAtMost(idleTargetPercent)
	}
	return figures, err
}

func (b *bench) growthFigures(created, window time.Duration, addr, topic string, pids ...int) ([]figure, error) {
	values, err := b.idleCosts(window, addr, topic, pids...)
	if err != nil {
		return nil, err
	}
	values["created"] = created.Seconds()
	samples := []sample{{"stele": values}}
	return append([]figure{makeFigure("created", "creation, s", samples)}, idleFigures(samples)...), nil
}

const idleUnit = "idle CPU per broker, % of a core"

func idleFigures(samples []sample) []figure {
	return []figure{makeFigure("rss", "RSS, MB", samples), makeFigure("idle", idleUnit, samples),
		makeFigure("p50", "one write, median ms", samples)}
}

// idleCosts measures the mean CPU and total memory of idle processes, and then the latency of single writes
// to one partition.
func (b *bench) idleCosts(window time.Duration, addr, topic string, pids ...int) (map[string]float64, error) {
	values := map[string]float64{}
	time.Sleep(window / 2)
	before, err := totalCPU(pids)
	time.Sleep(window)
	after, errAfter := totalCPU(pids)
	values["idle"] = 100 * (after - before).Seconds() / window.Seconds() / float64(len(pids))
	for _, pid := range pids {
		rss, errRSS := probe.RSS(pid)
		values["rss"], err = values["rss"]+float64(rss)/mega, errors.Join(err, errRSS)
	}
	client, errClient := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err = errors.Join(err, errAfter, errClient); err != nil {
		return nil, err
	}
	defer client.Close()
	var latencies []float64
	for range 200 {
		began := time.Now()
		if err := client.ProduceSync(b.ctx, &kgo.Record{Value: []byte("one")}).FirstErr(); err != nil {
			return nil, err
		}
		latencies = append(latencies, ms(time.Since(began)))
	}
	values["p50"] = median(latencies)
	return values, nil
}

// connectionGrowth opens connections that each send one ApiVersions request. The servers run one after the other,
// because this process needs a file descriptor for each connection.
func (b *bench) connectionGrowth(_ []server, r *row) ([]figure, error) {
	one := sample{}
	for _, s := range b.servers(-1) {
		if st, ok := s.(*stele); ok {
			st.settings = []string{"log.max.open.files=1000"} // leaves the other descriptors for sockets
		}
		values, err := b.withConnections(s, r.load.conns)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.name(), err)
		}
		one[s.name()] = values
	}
	samples := []sample{one}
	figures := idleFigures(samples)
	figures[2] = figures[2].plain() // Kafka is not warm
	if r.load.conns < 10_000 {      // with fewer, the garbage of the requests outweighs the connections
		return figures, nil
	}
	return slices.Concat(figures, []figure{makeFigure("each", "KB per connection", samples).atMost(1)}), nil
}

func (b *bench) withConnections(s server, n int) (map[string]float64, error) {
	stop, err := b.launch(s)
	if err != nil {
		return nil, err
	}
	defer stop()
	empty, err := probe.RSS(s.pid())
	if err != nil {
		return nil, err
	}
	for range n {
		conn, err := probe.Dial(s.addr(), adminTimeout)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion = 3, "bench", "1"
		if _, err := conn.Request(req); err != nil {
			return nil, err
		}
	}
	values, err := b.idleCosts(idleTime, s.addr(), "first", s.pid())
	if err == nil {
		values["each"] = (values["rss"]*mega - float64(empty)) / 1e3 / float64(n)
	}
	return values, err
}
