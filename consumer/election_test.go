package consumer

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// laggingPair is a partition with two replicas, of which the follower is down and has a shorter log.
type laggingPair struct {
	t              *testing.T
	nodes          []*harness.Server
	admin          *kadm.Client
	client         *kgo.Client
	topic          string
	leader, behind int // node IDs
}

// newLaggingPair creates a topic whose leader's log ends at offset all and whose stopped follower's log ends at first.
func newLaggingPair(t *testing.T, nodes []*harness.Server, first, all int) *laggingPair {
	t.Helper()
	var seeds []string
	for _, n := range nodes {
		seeds = append(seeds, n.Addr)
	}
	c := &laggingPair{t: t, nodes: nodes}
	c.client, c.admin = clientOf(t, kgo.SeedBrokers(seeds...), kgo.RequiredAcks(kgo.LeaderAck()),
		kgo.DisableIdempotentWrite(), kgo.ProducerBatchMaxBytes(1000), kgo.RetryTimeout(testTimeout))
	yes, one := "true", "1"
	c.topic = created(t, c.admin, 1, 2, map[string]*string{
		"unclean.leader.election.enable": &yes, "min.insync.replicas": &one,
	})
	p := c.detail()
	c.leader = int(p.Leader)
	for _, id := range p.Replicas {
		if id != p.Leader {
			c.behind = int(id)
		}
	}
	produced(t, c.client, c.topic, 1, 0, first)
	ctx, cancel := testContext()
	defer cancel()
	eventually(t, "the records at both", func() bool {
		ends, err := c.admin.ListEndOffsets(ctx, c.topic)
		o, ok := ends.Lookup(c.topic, 0)
		return err == nil && ok && o.Offset == int64(first)
	})
	c.node(c.behind).Kill()
	produced(t, c.client, c.topic, 1, first, all-first)
	eventually(t, "the replica to be out of sync", func() bool { return len(c.detail().ISR) == 1 })
	return c
}

func (c *laggingPair) node(id int) *harness.Server { return c.nodes[id-1] }

func (c *laggingPair) detail() kadm.PartitionDetail {
	ctx, cancel := contextFor(2 * time.Second)
	defer cancel()
	m, err := c.admin.Metadata(ctx, c.topic)
	if err != nil {
		return kadm.PartitionDetail{}
	}
	return m.Topics[c.topic].Partitions[0]
}

// elect kills the leader and restarts the follower, which wins an unclean election.
func (c *laggingPair) elect() {
	c.t.Helper()
	c.node(c.leader).Kill()
	c.node(c.behind).Run(c.t)
	eventually(c.t, "an unclean election", func() bool { return int(c.detail().Leader) == c.behind })
}

func TestConsumerResumesAtTheEndOfAnUncleanlyElectedLeader(t *testing.T) {
	// When a replica whose log ends at 90 is elected, a consumer at 120 emits one event and resumes at 90, from where
	// a gap leads to the first new record. A member that restarts from a commit at 120 also detects the truncation, unless the
	// commit has no epoch. Such a member still gets the first new record, because 120 is in the gap.
	t.Parallel()
	if testing.Short() {
		t.Skip("kills nodes")
	}
	nodes := cluster3(t)
	c := newLaggingPair(t, nodes, 90, 120)
	var seeds []string
	for _, n := range nodes {
		seeds = append(seeds, n.Addr)
	}
	tp := TopicPartition{c.topic, 0}
	var mu sync.Mutex
	var events []ResetEvent
	open := func(group string) *Consumer {
		return opened(t, Options{BootstrapServers: seeds, GroupID: group, Reset: ResetEarliest, DisableAutoCommit: true,
			MetadataMaxAge: time.Second,
			OnReset: func(ev ResetEvent) {
				mu.Lock()
				defer mu.Unlock()
				events = append(events, ev)
			}})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()
	to := func(r *Consumer, offset int64) (first, last *Record) {
		t.Helper()
		for record, err := range r.Records(ctx) {
			if err != nil {
				t.Fatal(err)
			}
			if first == nil {
				first = record.Clone()
			}
			if last = record.Clone(); record.Offset >= offset-1 {
				return first, last
			}
		}
		t.Fatalf("not read up to %d", offset)
		return nil, nil
	}
	running, member, blind := open(freshName("group")), open(freshName("group")), open(freshName("group"))
	for _, r := range []*Consumer{running, member, blind} {
		if err := r.Assign(tp); err != nil {
			t.Fatal(err)
		}
		to(r, 120)
	}
	if err := member.Commit(ctx); err != nil {
		t.Fatal(err)
	}
	// Commit as some other clients do: without an epoch, or with the current leader's.
	if err := c.admin.CommitAllOffsets(ctx, blind.options.GroupID, kadm.Offsets{
		c.topic: {0: {Topic: c.topic, At: 120, LeaderEpoch: -1}},
	}); err != nil {
		t.Fatal(err)
	}
	closed(t, member)
	closed(t, blind)
	mu.Lock()
	events = nil
	mu.Unlock()
	polling := make(chan *Record, 1)
	go func() {
		for record, err := range running.Records(ctx) {
			if err != nil {
				t.Errorf("running: %v", err)
			} else {
				polling <- record.Clone()
			}
			return
		}
	}()
	c.elect()
	var old int32
	var firstNew int64
	produced(t, c.client, c.topic, 1, 1000, 60)
	select {
	case record := <-polling:
		mu.Lock()
		if len(events) != 1 || events[0].Cause != CauseTruncated ||
			events[0].From != Known(Position{120, Known[int32](0)}) ||
			events[0].To != Known(Position{90, Known[int32](0)}) || events[0].AtMost {
			t.Errorf("events %v", events)
		}
		events = nil
		mu.Unlock()
		firstNew = record.Offset
		if e, _ := record.LeaderEpoch.Get(); record.Offset <= 120 || e <= old || string(record.Value) != "1000" {
			t.Errorf("the next record is %d of epoch %v: %s", record.Offset, record.LeaderEpoch, record.Value)
		}
	case <-ctx.Done():
		t.Fatal("no record after the election")
	}
	back := open(member.options.GroupID)
	if err := back.Assign(tp); err != nil {
		t.Fatal(err)
	}
	if first, _ := to(back, 150); first.Offset != firstNew {
		t.Errorf("a member that came back went on at %d, want %d", first.Offset, firstNew)
	}
	mu.Lock()
	if len(events) != 1 || events[0].Cause != CauseTruncated {
		t.Errorf("events %v", events)
	}
	events = nil
	mu.Unlock()
	back = open(blind.options.GroupID)
	if err := back.Assign(tp); err != nil {
		t.Fatal(err)
	}
	if first, _ := to(back, 150); first.Offset != firstNew {
		t.Errorf("a member that came back to an offset alone went on at %d, want %d", first.Offset, firstNew)
	}
	mu.Lock()
	defer mu.Unlock()
	if len(events) != 0 {
		t.Errorf("events %v", events)
	}
}

func TestGroupThroughKillsOfNodes(t *testing.T) {
	// While three nodes are killed and restarted in turn, a group of two reads every acknowledged record without a
	// reset and becomes stable again.
	t.Parallel()
	if testing.Short() {
		t.Skip("kills nodes")
	}
	nodes := cluster3(t, "min.insync.replicas=2")
	var seeds []string
	for _, n := range nodes {
		seeds = append(seeds, n.Addr)
	}
	client, admin := clientOf(t, kgo.SeedBrokers(seeds...))
	topic := created(t, admin, 4, 3, nil)
	y := newTally()
	var mu sync.Mutex
	var moved []ResetEvent
	o := Options{BootstrapServers: seeds, GroupID: freshName("group"), Topics: []string{topic}, Reset: ResetEarliest,
		Assignors: []Assignor{CooperativeStickyAssignor}, AutoCommitInterval: 200 * time.Millisecond,
		OnReset: func(ev ResetEvent) {
			if ev.Cause != CauseNoCommit {
				mu.Lock()
				defer mu.Unlock()
				moved = append(moved, ev)
			}
		}}
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	o.Logger = log.With("consumer", "a")
	a := join1(t, o, y)
	o.Logger = log.With("consumer", "b")
	b := join1(t, o, y)
	for i, n := range nodes {
		produced(t, client, topic, 4, 200*i, 100)
		n.Kill()
		produced(t, client, topic, 4, 200*i+100, 100)
		eventually(t, fmt.Sprintf("the records of round %d", i), func() bool { return y.all(200 * (i + 1)) })
		n.Run(t)
		ctx, cancel := testContext()
		eventually(t, "all replicas in sync", func() bool {
			m, err := admin.Metadata(ctx, topic, "__consumer_offsets")
			ok := err == nil
			for _, d := range m.Topics {
				for _, p := range d.Partitions {
					ok = ok && len(p.ISR) == 3
				}
			}
			return ok
		})
		cancel()
	}
	eventually(t, "two partitions each", func() bool { return len(a.Assignment()) == 2 && len(b.Assignment()) == 2 })
	a.end()
	b.end()
	mu.Lock()
	defer mu.Unlock()
	if len(moved) != 0 {
		t.Errorf("moved: %v", moved)
	}
	y.mu.Lock()
	defer y.mu.Unlock()
	for i := range 600 {
		if y.seen[fmt.Sprint(i)] == 0 {
			t.Errorf("record %d was not read", i)
		}
	}
}
