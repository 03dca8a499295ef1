//go:build linux

package main

import (
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/bench/replay"
)

const (
	sectionPlain = "A plain load generator: two franz-go clients, three replicas, 16 partitions, 5 ms linger, 300 MB a round"
	plainBytes   = 300 * mega
)

// plainRows measure what someone gets who writes a load generator without looking at ours. The first row differs from the
// bulk row only in the client's settings and the size of a round. The second row also keeps the records of earlier rounds.
func plainRows() []row {
	return []row{
		{name: "plain: a new topic in each round", section: sectionPlain, fixture: three, measure: (*bench).newTopicsRow},
		{name: "plain: one growing topic", section: sectionPlain, fixture: three, measure: (*bench).growingTopicRow},
	}
}

// plainRound writes one round to the first of the topics.
func (b *bench) plainRound(c *trio, topics []string) (map[string]float64, error) {
	client := bulkClient{produce: func(b *bench, addr, topic string, records int) error {
		return b.franzProduceWith(addr, topic, records)
	}}
	return costOf(c.pids(), func(r *replay.Result) error {
		return client.write(b, c.members[0].Addr(), topics[0], plainBytes, r)
	})
}

func (b *bench) newTopicsRow(_ []server, r *row) ([]figure, error) {
	samples, err := b.warmTrios(r, bulkPartitions, [][]int32{nil}, b.plainRound)
	return r.throughputFigures(samples)[:2], err
}

func (b *bench) growingTopicRow(_ []server, r *row) ([]figure, error) {
	// Up to 80 warm-up rounds in a growing topic would need 72 GB, so Kafka warms up on topics that are deleted.
	if _, err := b.newTopicsRow(nil, r); err != nil {
		return nil, err
	}
	topics := map[*trio][]string{}
	for _, c := range b.clusters {
		created, err := b.createReplicated(c, bulkPartitions, [][]int32{nil})
		if err != nil {
			return nil, err
		}
		defer kadm.NewClient(c.client).DeleteTopics(b.ctx, created...)
		c.client.PurgeTopicsFromClient(created...)
		topics[c] = created
		if _, err := b.plainRound(c, created); err != nil {
			return nil, err
		}
	}
	samples, err := b.trios(func(c *trio, _ int) (map[string]float64, error) { return b.plainRound(c, topics[c]) })
	return r.throughputFigures(samples)[:2], err
}
