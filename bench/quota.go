//go:build linux

package main

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/replay"
)

const (
	quotaClient = "quota-bench"
	quotaRate   = 2 * mega // bytes per second
	// Kafka's rate oscillates with the period of its quota window, so the measurement covers whole periods.
	quotaPeriod = 11 * time.Second
)

// quotaRow measures the rates that clients reach under a produce and a fetch quota. The result does not depend on the
// servers' speed, so there is no warm-up and only one round.
func (b *bench) quotaRow(servers []server, r *row) ([]figure, error) {
	measured := sample{}
	for _, s := range servers {
		values, err := b.underQuota(s, r.load)
		if err != nil {
			return nil, err
		}
		measured[s.name()] = values
	}
	samples := []sample{measured}
	return []figure{
		makeFigure("produce", "produce, % of quota", samples).plain(),
		makeFigure("fetch", "fetch, % of quota", samples).plain(),
		makeFigure("error", "largest deviation, %", samples).plain().steleAtMost(10),
	}, nil
}

func (b *bench) underQuota(s server, l load) (_ map[string]float64, err error) {
	if err := b.createTopic(s, "quota", l.partitions); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.deleteTopic(s, "quota")) }()
	backlog := l.job(replay.Produce, s, "quota")
	backlog.Seconds, backlog.Bytes = 60, 128<<20
	if _, err := b.replayed(backlog); err != nil {
		return nil, err
	}
	if err := b.setQuota(s, false); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.setQuota(s, true)) }()

	var produced, fetched atomic.Int64
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	value := make([]byte, l.record)
	for range l.conns {
		client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()), kgo.ClientID(quotaClient),
			kgo.DefaultProduceTopic("quota"), kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.MaxBufferedRecords(256), kgo.ConsumeTopics("quota"), kgo.FetchMaxBytes(256<<10))
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, client.Close)
		clients.Go(func() {
			for ctx.Err() == nil {
				client.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) {
					if err == nil {
						produced.Add(int64(l.record))
					}
				})
			}
		})
		clients.Go(func() {
			for ctx.Err() == nil {
				fetched.Add(int64(client.PollFetches(ctx).NumRecords() * l.record))
			}
		})
	}
	pause := func(d time.Duration) {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	pause(quotaPeriod * 3 / 2)
	produced.Store(0)
	fetched.Store(0)
	pause(2 * quotaPeriod)
	percent := func(bytes *atomic.Int64) float64 {
		return 100 * float64(bytes.Load()) / (2 * quotaPeriod.Seconds() * quotaRate)
	}
	in, out := percent(&produced), percent(&fetched)
	return map[string]float64{"produce": in, "fetch": out, "error": max(math.Abs(in-100), math.Abs(out-100))}, ctx.Err()
}

// setQuota sets or removes the quotas of quotaClient.
func (b *bench) setQuota(s server, remove bool) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.addr()))
	if err != nil {
		return err
	}
	defer client.Close()
	altered, err := kadm.NewClient(client).AlterClientQuotas(b.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new(quotaClient)}},
		Ops: []kadm.AlterClientQuotaOp{
			{Key: "producer_byte_rate", Value: quotaRate, Remove: remove},
			{Key: "consumer_byte_rate", Value: quotaRate, Remove: remove},
		},
	}})
	if err != nil {
		return err
	}
	return altered[0].Err
}
