//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
)

// crowdTopics has two entries because one request cannot create 10,000 partitions.
var crowdTopics = []string{"crowded-a", "crowded-b"}

// A crowd simulates many KIP-848 members with raw requests over a few connections.
type crowd struct {
	conns     chan *probe.Conn // idle connections
	share     int              // expected partitions per member
	satisfied atomic.Int64     // members that have acknowledged their share
	// even makes each member return to the phase at which it joined. The backlog of the joins leaves the heartbeats in
	// bursts, whose size differs between brokers and would decide the steady latency.
	even atomic.Bool

	mu        sync.Mutex
	latencies []time.Duration
}

// crowdRow returns a benchmark in which all members join within one heartbeat interval and, once assigned, stay for
// longer than a session. Any response error fails it.
func crowdRow(groups, members, partitions int) func(*bench, []server, *row) ([]figure, error) {
	return func(b *bench, _ []server, _ *row) ([]figure, error) {
		servers, stop, err := b.start(-1)
		if err != nil {
			return nil, err
		}
		defer stop()
		all := sample{}
		for _, s := range servers {
			if err = errors.Join(b.createTopic(s, crowdTopics[0], partitions/2),
				b.createTopic(s, crowdTopics[1], partitions/2), b.awaitCoordinator(s)); err == nil {
				all[s.name()], err = b.crowd(s, groups, members, partitions/members)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name(), err)
			}
			s.kill() // member expiry would disturb the other server's run
		}
		samples := []sample{all}
		return []figure{
			makeFigure("whole", "ms", samples),
			makeFigure("joining", "heartbeat p99 while joining, ms", samples),
			makeFigure("p99", "heartbeat p99, ms", samples),
			makeFigure("cpu", "CPU per heartbeat, µs", samples), makeFigure("memory", "peak RSS, MB", samples),
		}, nil
	}
}

func (b *bench) crowd(s server, groups, members, share int) (map[string]float64, error) {
	c := &crowd{conns: make(chan *probe.Conn, 64), share: share}
	for range cap(c.conns) {
		conn, err := probe.Dial(s.addr(), adminTimeout)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		c.conns <- conn
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, end := context.WithCancelCause(b.ctx)
	defer end(nil)
	total, began := groups*members, time.Now()
	for n := range total {
		running.Go(func() {
			end(c.member(ctx, fmt.Sprint("group-", n%groups), fmt.Sprintf("%022d", n),
				heartbeatInterval*time.Duration(n)/time.Duration(total)))
		})
	}
	err := b.within("every member has its share", func() bool {
		return ctx.Err() != nil || c.satisfied.Load() == int64(total)
	})
	whole := time.Since(began)
	joining := c.takeLatencies()
	pause := func(d time.Duration) {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
	}
	c.even.Store(true)
	pause(2 * heartbeatInterval)
	c.takeLatencies()
	before, errBefore := probe.CPU(s.pid())
	if pause(sessionTimeout); ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	after, errAfter := probe.CPU(s.pid())
	peak, errPeak := probe.PeakRSS(s.pid())
	latencies := c.takeLatencies()
	return map[string]float64{
		"whole": ms(whole), "joining": ms(joining[len(joining)*99/100]), "p99": ms(latencies[len(latencies)*99/100]),
		"cpu": 1000 * ms(after-before) / float64(len(latencies)), "memory": float64(peak) / mega,
	}, errors.Join(err, errBefore, errAfter, errPeak)
}

// takeLatencies returns the latencies since the last call, sorted.
func (c *crowd) takeLatencies() (taken []time.Duration) {
	c.mu.Lock()
	taken, c.latencies = c.latencies, nil
	c.mu.Unlock()
	slices.Sort(taken)
	return taken
}

// member joins after a wait and sends heartbeats until ctx ends. It acknowledges a new assignment at once.
func (c *crowd) member(ctx context.Context, group, id string, wait time.Duration) error {
	req := &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: group, MemberID: id, RebalanceTimeoutMillis: 300000, SubscribedTopicNames: crowdTopics,
		Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	joins := time.Now().Add(wait)
	for owned, counted := 0, false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
		resp, err := c.heartbeat(ctx, req)
		if err != nil {
			return fmt.Errorf("member %s of %s: %w", id, group, err)
		}
		req.MemberEpoch, req.RebalanceTimeoutMillis, req.SubscribedTopicNames, req.Topics =
			resp.MemberEpoch, -1, nil, nil
		if wait = time.Duration(resp.HeartbeatIntervalMillis) * time.Millisecond; resp.Assignment == nil {
			if owned == c.share && !counted {
				c.satisfied.Add(1)
				counted = true
			}
			if c.even.Load() {
				wait -= time.Since(joins) % wait
			}
			continue
		}
		if counted {
			c.satisfied.Add(-1)
			counted = false
		}
		owned, wait, req.Topics = 0, 0, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for _, t := range resp.Assignment.Topics {
			owned += len(t.Partitions)
			req.Topics = append(req.Topics,
				kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
}

// heartbeat sends req and records its latency, including the wait for a connection.
func (c *crowd) heartbeat(
	ctx context.Context, req *kmsg.ConsumerGroupHeartbeatRequest,
) (*kmsg.ConsumerGroupHeartbeatResponse, error) {
	began := time.Now()
	var conn *probe.Conn
	select {
	case conn = <-c.conns:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	answer, err := conn.Request(req)
	c.conns <- conn
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.latencies = append(c.latencies, time.Since(began))
	resp := answer.(*kmsg.ConsumerGroupHeartbeatResponse)
	return resp, kerr.ErrorForCode(resp.ErrorCode)
}
