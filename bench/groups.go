//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/internal/coordinator"
)

const sectionGroups = "Groups and their coordinator, default settings"

// Defaults of both servers for KIP-848 groups and offsets.topic.num.partitions.
const (
	sessionTimeout    = 45 * time.Second
	heartbeatInterval = 5 * time.Second
	groupShards       = 50
)

var groupRows = []row{
	{
		name:    "groups: 100 members on three nodes, from the fencing of one to all partitions owned",
		section: sectionGroups, fixture: three, measure: (*bench).memberDeath,
	},
	{
		name: "groups: start to the first fetched offset, 1,000,000 offsets in one shard", section: sectionGroups,
		measure: (*bench).offsetsLoad,
	},
	{name: "groups: 50,000 of one member", section: sectionGroups, measure: crowdRow(50_000, 1, 4)},
	{
		name: "groups: one of 10,000 members and partitions", section: sectionGroups,
		measure: crowdRow(1, 10_000, 10_000),
	},
}

// A groupMember is a franz-go client in a KIP-848 group.
type groupMember struct {
	owned    atomic.Int32
	lastBeat atomic.Pointer[time.Time]
	dead     atomic.Bool // blocks all its requests
}

// OnBrokerWrite is kgo's hook.
func (m *groupMember) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, took time.Duration, err error) {
	if key == kmsg.ConsumerGroupHeartbeat.Int16() && err == nil {
		m.lastBeat.Store(new(time.Now().Add(-took)))
	}
}

type mortalConn struct {
	net.Conn
	dead *atomic.Bool
}

func (c mortalConn) Write(b []byte) (int, error) {
	if c.dead.Load() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}

func (m *groupMember) join(addr, topic string) (*kgo.Client, error) {
	counts := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, changed map[string][]int32) {
			m.owned.Add(int32(sign * len(changed[topic])))
		}
	}
	return kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic),
		kgo.ServerSideBalancer(), kgo.WithHooks(m),
		kgo.OnPartitionsAssigned(counts(1)), kgo.OnPartitionsRevoked(counts(-1)), kgo.OnPartitionsLost(counts(-1)),
		kgo.Dialer(func(ctx context.Context, network, host string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, host)
			return mortalConn{conn, &m.dead}, err
		}))
}

// memberDeath silences one of 100 members with three partitions each, and measures from its session expiry until the
// others own all partitions.
func (b *bench) memberDeath(_ []server, _ *row) ([]figure, error) {
	const size, each = 100, 3
	whole := func(members []groupMember) error {
		return b.within("all partitions owned", func() bool {
			sum := int32(0)
			for i := range members {
				if owned := members[i].owned.Load(); owned == each || (owned == each+1 && len(members) < size) {
					sum += owned
				}
			}
			return sum == size*each
		})
	}
	samples, err := b.trios(func(c *trio, round int) (map[string]float64, error) {
		topic := fmt.Sprint("shared-", round)
		if _, err := kadm.NewClient(c.client).CreateTopic(b.ctx, size*each, 1, nil, topic); err != nil {
			return nil, err
		}
		members := make([]groupMember, size)
		for i := range members {
			client, err := members[i].join(c.members[0].Addr(), topic)
			if err != nil {
				return nil, err
			}
			defer client.Close()
			time.Sleep(heartbeatInterval / size) // their heartbeats are spread evenly
		}
		if err := whole(members); err != nil {
			return nil, err
		}
		victim := &members[0]
		victim.dead.Store(true)
		defer victim.dead.Store(false) // otherwise Close blocks
		err := whole(members[1:])
		return map[string]float64{"whole": ms(time.Since(*victim.lastBeat.Load()) - sessionTimeout)}, err
	})
	if err != nil {
		return nil, err
	}
	return []figure{makeFigure("whole", "ms", samples).atMost(0.5)}, nil
}

// within polls happened every 10 ms, for up to a few session timeouts.
func (b *bench) within(what string, happened func() bool) error {
	ctx, cancel := context.WithTimeout(b.ctx, 4*sessionTimeout)
	defer cancel()
	return pollUntil(ctx, what, 10*time.Millisecond, func() (bool, error) { return happened(), nil })
}

// offsetsLoad measures loading a shard of 10,000 groups with 100 offsets each. Timing starts at exec after kill -9, so
// it includes log recovery.
func (b *bench) offsetsLoad(_ []server, _ *row) ([]figure, error) {
	const groups, partitions = 10_000, 100
	servers, stop, err := b.start(-1)
	if err != nil {
		return nil, err
	}
	defer stop()
	var names []string
	for n := 0; len(names) < groups; n++ {
		if name := fmt.Sprint("group-", n); coordinator.PartitionOf(name, groupShards) == 0 {
			names = append(names, name)
		}
	}
	for _, s := range servers {
		if err := errors.Join(b.createTopic(s, "read", partitions), b.awaitCoordinator(s),
			commitAll(s, names, "read", partitions)); err != nil {
			return nil, err
		}
	}
	samples, err := alternate(b.rounds, servers, func(s server, _ int) (map[string]float64, error) {
		s.kill()
		began := time.Now()
		err := errors.Join(s.exec(), b.within("the last offset fetched", func() bool {
			resp, ok := requestOnce(s, &kmsg.OffsetFetchRequest{
				Version: 7, Group: names[groups-1],
			}).(*kmsg.OffsetFetchResponse)
			return ok && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == partitions
		}))
		took := time.Since(began)
		cpu, errCPU := probe.CPU(s.pid())
		return map[string]float64{"whole": ms(took), "cpu": ms(cpu)}, errors.Join(err, errCPU)
	})
	if err != nil {
		return nil, err
	}
	return []figure{makeFigure("whole", "ms", samples).steleAtMost(3000), makeFigure("cpu", "CPU, ms", samples)}, nil
}

// requestOnce sends req on a new connection and returns the response, or nil on failure.
func requestOnce(s server, req kmsg.Request) kmsg.Response {
	conn, err := probe.Dial(s.addr(), adminTimeout)
	if err != nil {
		return nil
	}
	defer conn.Close()
	if resp, err := conn.Request(req); err == nil {
		return resp
	}
	return nil
}

// awaitCoordinator triggers the creation of __consumer_offsets and waits until its shards are loaded.
func (b *bench) awaitCoordinator(s server) error {
	loaded := map[int32]bool{}
	n := 0
	return b.within("the group coordinator", func() bool {
		n++
		name := fmt.Sprint("any-", n)
		requestOnce(s, &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: name})
		if resp, ok := requestOnce(s,
			&kmsg.OffsetFetchRequest{Version: 7, Group: name}).(*kmsg.OffsetFetchResponse); ok && resp.ErrorCode == 0 {
			loaded[coordinator.PartitionOf(name, groupShards)] = true
		}
		return len(loaded) == groupShards
	})
}

func commitAll(s server, groups []string, topic string, partitions int32) error {
	conn, err := probe.Dial(s.addr(), adminTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	offsets := kmsg.OffsetCommitRequestTopic{Topic: topic}
	for p := range partitions {
		offsets.Partitions = append(offsets.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: p, Offset: 1})
	}
	for _, group := range groups {
		resp, err := conn.Request(&kmsg.OffsetCommitRequest{
			Version: 8, Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{offsets},
		})
		if err != nil {
			return err
		}
		for _, p := range resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
			if p.ErrorCode != 0 {
				return fmt.Errorf("%s: commit of %s: error %d", s.name(), group, p.ErrorCode)
			}
		}
	}
	return nil
}
