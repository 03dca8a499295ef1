//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

const sectionShare = "Share groups, default settings"

const (
	shareTopic     = "queue"
	shareConsumers = 16
	shareRecords   = 500 // per fetch, like max.poll.records
	shareTime      = 5 * time.Second
	shareCrowd     = 1000
	shareGroupSize = 200 // group.share.max.size
)

var shareRows = []row{
	{
		name: "share: 16 consumers on one partition, 100 B records", section: sectionShare, measure: (*bench).shareRate,
		load: load{partitions: 1, record: 100, batch: 16 << 10, acks: -1},
	},
	{name: "share: 1,000 consumers", section: sectionShare, measure: (*bench).shareMemory},
}

// shareRate measures how fast a new share group accepts the records of a full partition.
func (b *bench) shareRate(_ []server, r *row) ([]figure, error) {
	servers, stop, err := b.start(-1)
	if err != nil {
		return nil, err
	}
	defer stop()
	for _, s := range servers {
		if err := b.fill(s, shareTopic, r.load); err != nil {
			return nil, err
		}
	}
	groups := 0
	samples, err := b.inTurn(servers, r, func(s server, _ int) (map[string]float64, error) {
		groups++
		return drainQueue(s, fmt.Sprint("workers-", groups))
	})
	return []figure{
		makeFigure("rate", "acknowledged records/s", samples).atLeast(1.5),
		makeFigure("cpu", "broker CPU s per million records", samples).atMost(0.5),
	}, err
}

// startAtZero creates a share group that starts at offset 0. It returns the topic's id and end offset.
func startAtZero(s server, group string) (id [16]byte, end int64, err error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return id, 0, err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	adm, offsets := kadm.NewClient(cl), kadm.Offsets{}
	offsets.AddOffset(shareTopic, 0, 0, -1)
	// The first request creates the coordinators' topics.
	err = harness.PollWithPause(ctx, 100*time.Millisecond, func() error {
		results, err := adm.AlterShareGroupOffsets(ctx, group, offsets)
		return cmp.Or(err, results[shareTopic][0])
	})
	if err != nil {
		return id, 0, err
	}
	topics, err := adm.ListTopics(ctx, shareTopic)
	ends, endErr := adm.ListEndOffsets(ctx, shareTopic)
	return topics[shareTopic].ID, ends[shareTopic][0].Offset, errors.Join(err, endErr)
}

// drainQueue runs the consumers for shareTime, or until 90 % of the records are accepted.
func drainQueue(s server, group string) (map[string]float64, error) {
	id, end, err := startAtZero(s, group)
	if err != nil {
		return nil, err
	}
	before, err := probe.CPU(s.pid())
	if err != nil {
		return nil, err
	}
	var accepted atomic.Int64
	var consumers errgroup.Group
	began := time.Now()
	for i := range shareConsumers {
		consumers.Go(func() error {
			return acceptRecords(s, group, fmt.Sprint("member-", i), id, func(n int64) bool {
				return accepted.Add(n) < end*9/10 && time.Since(began) < shareTime
			})
		})
	}
	err = consumers.Wait()
	took, records := time.Since(began), float64(accepted.Load())
	after, cpuErr := probe.CPU(s.pid())
	return map[string]float64{"rate": records / took.Seconds(), "cpu": (after - before).Seconds() / (records / 1e6)},
		errors.Join(err, cpuErr)
}

// acceptRecords fetches and accepts, like a Java consumer in implicit mode, without decoding the records. It reports
// each confirmed number to more, and disconnects when that returns false.
func acceptRecords(s server, group, member string, topic [16]byte, more func(accepted int64) bool) error {
	conn, err := probe.Dial(s.addr(), adminTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	req := &kmsg.ShareFetchRequest{
		Version: 2, GroupID: &group, MemberID: &member, MaxWaitMillis: 100, MinBytes: 1, MaxBytes: 50 << 20,
		MaxRecords: shareRecords, BatchSize: shareRecords,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: topic, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}}},
	}
	acks := &req.Topics[0].Partitions[0].AcknowledgementBatches
	for held := int64(0); ; req.ShareSessionEpoch++ {
		response, err := conn.Request(req)
		if err != nil {
			return err
		}
		resp, confirmed := response.(*kmsg.ShareFetchResponse), held
		code := resp.ErrorCode
		*acks, held = nil, 0
		for _, t := range resp.Topics {
			p := &t.Partitions[0]
			code = cmp.Or(code, p.ErrorCode, p.AcknowledgeErrorCode)
			for _, r := range p.AcquiredRecords {
				held += r.LastOffset - r.FirstOffset + 1
				*acks = append(*acks, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{
					FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{1},
				})
			}
		}
		if code != 0 || !more(confirmed) {
			return kerr.ErrorForCode(code)
		}
	}
}

// shareMemory measures what idle share consumers add to the memory of a broker that already has a share group.
func (b *bench) shareMemory(_ []server, _ *row) ([]figure, error) {
	servers, stop, err := b.start(-1)
	if err != nil {
		return nil, err
	}
	defer stop()
	one := sample{}
	for _, s := range servers {
		if one[s.name()], err = b.shareCrowdOf(s); err != nil {
			return nil, err
		}
	}
	return []figure{makeFigure("added", "added RSS, MB (target: under 100)", []sample{one})}, nil
}

func (b *bench) shareCrowdOf(s server) (map[string]float64, error) {
	if err := b.createTopic(s, shareTopic, 1); err != nil {
		return nil, err
	}
	if _, _, err := startAtZero(s, "first"); err != nil {
		return nil, err
	}
	before, err := probe.RSS(s.pid())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	var consumers errgroup.Group
	for i := range shareCrowd {
		consumers.Go(func() error {
			cl, err := kgo.NewClient(kgo.SeedBrokers(s.addr()), kgo.ConsumeTopics(shareTopic),
				kgo.ShareGroup(fmt.Sprint("crowd-", i/shareGroupSize)), kgo.FetchMaxWait(500*time.Millisecond))
			if err != nil {
				return err
			}
			defer cl.Close()
			if err := cl.PollFetches(ctx).Err(); ctx.Err() == nil {
				return fmt.Errorf("an idle share consumer stopped: %w", err)
			}
			return nil
		})
	}
	time.Sleep(25 * time.Second)
	after, err := probe.RSS(s.pid())
	cancel()
	return map[string]float64{"added": float64(after-before) / mega}, errors.Join(err, consumers.Wait())
}
