//go:build linux

package main

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// pausePartitions is how many partitions of one leader the producer writes to in turn.
const pausePartitions = 6

// ackLatencies sends a 1 KiB record every millisecond, open loop, while meanwhile runs, and returns the acknowledgement
// latencies. A failed record is an error.
func (b *bench) ackLatencies(c *trio, topic string, meanwhile func() error) (map[string]float64, error) {
	client, err := c.producer(kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0), kgo.MaxBufferedRecords(1<<20))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if err := client.ProduceSync(b.ctx, &kgo.Record{}).FirstErr(); err != nil {
		return nil, err
	}
	var waited []float64 // the client calls back one at a time
	var failure error
	var answers sync.WaitGroup
	happened := make(chan error, 1)
	go func() { happened <- meanwhile() }()
	value, tick := make([]byte, 1<<10), time.Tick(time.Millisecond)
	for i := int32(0); i == 0 || len(happened) == 0; i++ {
		<-tick
		sent := time.Now()
		answers.Add(1)
		client.Produce(b.ctx, &kgo.Record{Partition: i % pausePartitions, Value: value},
			func(_ *kgo.Record, err error) {
				defer answers.Done()
				if waited = append(waited, ms(time.Since(sent))); err != nil {
					failure = err
				}
			})
	}
	answers.Wait()
	slices.Sort(waited)
	return map[string]float64{
		"p50": median(waited), "p99": waited[len(waited)*99/100], "longest": slices.Max(waited),
	}, errors.Join(<-happened, failure)
}

func (b *bench) steadyLatency(_ []server, r *row) ([]figure, error) {
	samples, err := b.warmTrios(r, pausePartitions, ledByEach[:1],
		func(c *trio, topics []string) (map[string]float64, error) {
			return b.ackLatencies(c, topics[0], func() error {
				time.Sleep(time.Duration(b.seconds * float64(time.Second)))
				return nil
			})
		})
	return []figure{
		makeFigure("p50", "p50", samples), makeFigure("p99", "p99", samples).atMost(0.5),
		makeFigure("longest", "longest", samples),
	}, err
}

// leaderFault measures produce latency while the leader fails, is replaced and rejoins the ISR. controller selects
// whether it is the active controller too.
func (b *bench) leaderFault(controller bool, away, back func(member) error) ([]sample, error) {
	return b.trios(func(c *trio, _ int) (map[string]float64, error) {
		quorum, err := c.quorum(b.ctx)
		if err != nil {
			return nil, err
		}
		id, other := quorum.LeaderID%3+1, quorum.LeaderID
		if controller {
			id, other = other, id
		}
		return b.withTopics(c, pausePartitions, [][]int32{ledFrom(id)},
			func(topics []string) (map[string]float64, error) {
				replaced := func() (bool, error) {
					req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &topics[0]}}}
					resp, err := req.RequestWith(b.ctx, c.client.Broker(int(other)))
					return err == nil && resp.Topics[0].Partitions[0].Leader != id, nil
				}
				if ledElsewhere, _ := replaced(); ledElsewhere {
					return nil, fmt.Errorf("broker %d does not lead the new topic, so its failure would measure nothing", id)
				}
				return b.ackLatencies(c, topics[0], func() error {
					return errors.Join(away(c.members[id-1]), b.until("another leader", replaced),
						back(c.members[id-1]),
						c.awaitHealthy(b.ctx))
				})
			})
	})
}

func (b *bench) restartMember(m member) error { return m.Start(b.ctx) }

// leaderHangs pauses the leader. No connection closes, so Kafka waits for the session timeout.
func (b *bench) leaderHangs(_ []server, _ *row) ([]figure, error) { return b.hang(false) }

func (b *bench) controllerHangs(_ []server, _ *row) ([]figure, error) { return b.hang(true) }

func (b *bench) hang(controller bool) ([]figure, error) {
	send := func(signal syscall.Signal) func(member) error {
		return func(m member) error { return syscall.Kill(m.Pid(), signal) }
	}
	samples, err := b.leaderFault(controller, send(syscall.SIGSTOP), send(syscall.SIGCONT))
	return []figure{makeFigure("longest", "longest", samples).steleAtMost(3000)}, err
}

func (b *bench) leaderRestarts(_ []server, _ *row) ([]figure, error) {
	samples, err := b.leaderFault(false, member.Stop, b.restartMember)
	return []figure{makeFigure("p99", "p99", samples).steleAtMost(200), makeFigure("longest", "longest", samples)}, err
}

func (b *bench) leaderKilled(_ []server, _ *row) ([]figure, error) {
	// Stele gives no leaderships to a broker that keeps crashing, so further rounds would kill a follower.
	defer func(rounds int) { b.rounds = rounds }(b.rounds)
	b.rounds = min(b.rounds, 3)
	samples, err := b.leaderFault(false, func(m member) error { m.Kill(); return nil }, b.restartMember)
	return []figure{makeFigure("longest", "longest", samples).steleAtMost(1500)}, err
}
