//go:build linux

package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const manyLeaderships = 9000

// leaderships creates 9,000 two-replica partitions led by one Stele broker. It measures the time until each
// acknowledges a write, after creation and after kill -9 of that broker.
func (b *bench) leaderships(_ []server, _ *row) ([]figure, error) {
	c, err := b.newTrio("stele")
	if err != nil {
		return nil, err
	}
	defer c.stop()
	ctx, cancel := context.WithTimeout(b.ctx, 10*time.Minute)
	defer cancel()
	quorum, err := c.quorum(ctx)
	if err != nil {
		return nil, err
	}
	leader := quorum.LeaderID%3 + 1
	topic := kmsg.CreateTopicsRequestTopic{Topic: "many", NumPartitions: -1, ReplicationFactor: -1}
	for p := range int32(manyLeaderships) {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{
			Partition: p, Replicas: []int32{leader, (leader+p%2)%3 + 1},
		})
	}
	// The trio's client refreshes metadata 50 times a second, which is significant load at this size.
	client, err := kgo.NewClient(append(c.client.Opts(), kgo.MetadataMinAge(250*time.Millisecond))...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	writeToEach := func() error {
		records := make([]*kgo.Record, manyLeaderships)
		for p := range records {
			records[p] = &kgo.Record{Topic: topic.Topic, Partition: int32(p), Value: []byte("one")}
		}
		return client.ProduceSync(ctx, records...).FirstErr()
	}

	since := time.Now()
	made, err := (&kmsg.CreateTopicsRequest{
		TimeoutMillis: 120_000, Topics: []kmsg.CreateTopicsRequestTopic{topic},
	}).RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(made.Topics[0].ErrorCode)
	}
	if err == nil {
		err = writeToEach()
	}
	if err != nil {
		return nil, err
	}
	created := time.Since(since)
	if err := c.awaitHealthy(ctx); err != nil {
		return nil, err
	}

	since = time.Now()
	c.members[leader-1].Kill()
	if err := writeToEach(); err != nil {
		return nil, err
	}
	served := time.Since(since)
	samples := []sample{{"stele": {"created": ms(created), "served": ms(served)}}}
	return []figure{
		makeFigure("created", "all writable, ms", samples).want("at most 10 s", created <= 10*time.Second),
		makeFigure("served", "all failed over, ms", samples).want("at most 3 s", served <= 3*time.Second),
	}, nil
}
