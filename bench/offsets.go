//go:build linux

package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const sectionOffsets = "Offset lookups in an idle partition with three replicas: median latency, µs"

// offsetLookups measures the requests for which Stele confirms its leadership with the other replicas; see
// docs/design/isolation.md. The earliest offset needs no confirmation, and so shows the cost of one round trip.
func (b *bench) offsetLookups(_ []server, r *row) ([]figure, error) {
	const earliest, latest = -2, -1
	samples, err := b.warmTrios(r, 1, ledByEach[:1], func(c *trio, topics []string) (map[string]float64, error) {
		admin, offsets := kadm.NewClient(c.client), kadm.Offsets{}
		offsets.AddOffset(topics[0], 0, 1, -1)
		if err := admin.CommitAllOffsets(b.ctx, "lookups", offsets); err != nil {
			return nil, err
		}
		lookups := map[string]func() error{
			"earliest": func() error { return b.listOffset(c.client.Broker(1), topics[0], earliest) },
			"latest":   func() error { return b.listOffset(c.client.Broker(1), topics[0], latest) },
			"committed": func() error {
				fetched, err := admin.FetchOffsets(b.ctx, "lookups")
				return errors.Join(err, fetched.Error())
			},
		}
		latencies := map[string][]float64{}
		for began := time.Now(); time.Since(began).Seconds() < b.seconds; {
			for name, lookUp := range lookups {
				sent := time.Now()
				if err := lookUp(); err != nil {
					return nil, fmt.Errorf("looking up the %s offset: %w", name, err)
				}
				latencies[name] = append(latencies[name], float64(time.Since(sent).Microseconds()))
			}
		}
		medians := map[string]float64{}
		for name, all := range latencies {
			medians[name] = median(all)
		}
		medians["p50"] = medians["latest"] // the cost by which the warm-up judges Kafka
		return medians, nil
	})
	return []figure{
		makeFigure("earliest", "ListOffsets, earliest", samples), makeFigure("latest", "ListOffsets, latest", samples),
		makeFigure("committed", "OffsetFetch", samples),
	}, err
}

func (b *bench) listOffset(leader kmsg.Requestor, topic string, timestamp int64) error {
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Timestamp = timestamp
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}}}
	resp, err := req.RequestWith(b.ctx, leader)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}
