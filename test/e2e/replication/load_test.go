package replication

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/consumer"
)

// load is a set of clients that continuously produce to and consume t-0.
type load struct {
	*cluster
	seeds            []string
	writers, readers sync.WaitGroup
	enough           atomic.Bool

	mu    sync.Mutex
	acked map[int64]string   // acknowledged values, by offset
	seen  []map[int64]string // values consumed by each reader
}

// load starts two idempotent producers and one reader per group. Group "" uses manual assignment.
func (c *cluster) load(groups ...string) *load {
	l := &load{cluster: c, acked: map[int64]string{}}
	for _, b := range c.brokers {
		l.seeds = append(l.seeds, b.Addr)
	}
	c.t.Cleanup(func() { l.writers.Wait(); l.readers.Wait() })
	l.startWriter("a")
	l.startWriter("b")
	for _, group := range groups {
		l.startReader(group)
	}
	return l
}

func (l *load) startWriter(prefix string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(l.seeds...), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.ProducerLinger(5*time.Millisecond),
		kgo.ProduceRequestTimeout(time.Second), kgo.RequestTimeoutOverhead(time.Second), kgo.UnknownTopicRetries(-1),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))
	if err != nil {
		l.t.Fatal(err)
	}
	ctx := l.t.Context()
	context.AfterFunc(ctx, client.Close)
	l.writers.Go(func() {
		for i := 0; !l.enough.Load(); i++ {
			r := &kgo.Record{Topic: "t", Value: fmt.Append(nil, prefix, i)}
			done := make(chan error, 1)
			client.Produce(ctx, r, func(_ *kgo.Record, err error) { done <- err }) // ProduceSync would not linger
			var err error
			select {
			case err = <-done:
			case <-time.After(2 * waitTimeout):
				err = context.DeadlineExceeded
			}
			if err != nil {
				if ctx.Err() == nil {
					l.t.Errorf("writing %s: %v", r.Value, err)
				}
				return
			}
			l.note(l.acked, r.Offset, r.Value)
		}
	})
}

func (l *load) startReader(group string) {
	seen, next, movedByGroup := map[int64]string{}, int64(0), false
	l.seen = append(l.seen, seen)
	o := consumer.Options{BootstrapServers: l.seeds, Reset: consumer.ResetEarliest, CheckOnFetch: true,
		Logger: slog.New(slog.DiscardHandler),
		OnReset: func(e consumer.ResetEvent) {
			switch e.Cause {
			case consumer.CauseNoCommit, consumer.CauseSessionLost, consumer.CauseReassigned:
				movedByGroup = true
			default:
				l.t.Errorf("reader %q: %v", group, e)
			}
		}}
	if group != "" {
		o.GroupID, o.Topics, o.AutoCommitInterval, o.SessionTimeout =
			group, []string{"t"}, 100*time.Millisecond, 10*time.Second
	}
	reader, err := consumer.New(o)
	if err == nil && group == "" {
		err = reader.Assign(consumer.TopicPartition{Topic: "t"})
	}
	if err != nil {
		l.t.Fatal(err)
	}
	ctx := l.t.Context()
	l.readers.Go(func() {
		defer reader.Close(ctx)
		for r, err := range reader.Records(ctx) {
			if errors.As(err, new(*consumer.CommitError)) || errors.Is(err, consumer.ErrUnavailable) {
				continue // expected while nodes are down
			}
			if err != nil {
				if ctx.Err() == nil {
					l.t.Errorf("reader %q: %v", group, err)
				}
				return
			}
			if r.Offset > next || (r.Offset < next && !movedByGroup) {
				l.t.Errorf("reader %q: offset %d where %d is next", group, r.Offset, next)
			}
			next, movedByGroup = r.Offset+1, false
			l.note(seen, r.Offset, r.Value)
		}
	})
}

func (l *load) note(in map[int64]string, offset int64, value []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if was, ok := in[offset]; ok && was != string(value) {
		l.t.Errorf("offset %d was %s and is %s", offset, was, value)
	}
	in[offset] = string(value)
}

func (l *load) count(of map[int64]string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(of)
}

// written waits until ten more records are acknowledged.
func (l *load) written() {
	l.t.Helper()
	want := l.count(l.acked) + 10
	l.until("more records are acknowledged", func() (bool, string) {
		n := l.count(l.acked)
		return n >= want, fmt.Sprint(n, " of ", want)
	})
}

// consumed waits until each reader has as many records as are acknowledged now.
func (l *load) consumed() {
	l.t.Helper()
	want := l.count(l.acked)
	for i, seen := range l.seen {
		l.until(fmt.Sprintf("reader %d has caught up", i), func() (bool, string) {
			n := l.count(seen)
			return n >= want, fmt.Sprint(n, " of ", want)
		})
	}
}

// verify stops the producers and checks that brokers and readers have exactly the acknowledged records at their
// offsets.
func (l *load) verify(brokers ...int32) {
	l.t.Helper()
	l.enough.Store(true)
	l.writers.Wait()
	if held := values(l.t, l.equal("t", int64(len(l.acked)), brokers...)); !maps.Equal(held, l.acked) {
		l.t.Errorf("the log holds %v, acknowledged was %v", held, l.acked)
	}
	l.consumed()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, seen := range l.seen {
		if !maps.Equal(seen, l.acked) {
			l.t.Errorf("reader %d has got %v, acknowledged was %v", i, seen, l.acked)
		}
	}
}

// Reassigning from brokers 1 and 2 to 2 and 3 under load bumps the leader epoch and loses no records. A
// concurrent consumer sees no truncation.
func TestReassignmentUnderLoadLosesNothing(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "broker.session.timeout.ms=300000")
	c.create("t", []int32{1, 2})
	before := c.led("t", 1, 1, 2)
	l := c.load("")
	l.written()
	l.consumed()
	if err := c.reassign("t", 2, 3); err != nil {
		t.Fatal(err)
	}
	if after := c.led("t", 2, 2, 3); after.epoch <= before.epoch || !sameMembers(after.replicas, []int32{2, 3}) {
		t.Errorf("before %+v, after %+v", before, after)
	}
	l.written()
	l.verify(2, 3)
	if lines := c.brokers[2].Lines("truncating"); len(lines) > 0 {
		t.Errorf("something was cut: %v", lines)
	}
}

// Under broker kills and pauses, each idempotently produced value is stored once at its returned offset. Neither
// a standalone nor an auto-committing group consumer skips records or rewinds without a rebalance.
func TestOffsetsOutlastKillsAndPauses(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "broker.session.timeout.ms=3000", "min.insync.replicas=2")
	c.create(offsetsTopic, []int32{1, 2, 3})
	c.create("t", []int32{1, 2, 3})
	l := c.load("", "g")
	l.written()
	for i := range rounds(2) {
		l.consumed()
		victim := c.brokers[c.state("t", func(s state) bool { return s.leader > 0 && len(s.isr) == 3 }).leader]
		if i >= 2 {
			victim = c.brokers[1+rand.Int32N(3)]
		}
		hurt, heal := victim.Kill, func() { victim.Run(t) }
		if i%2 == 1 {
			hurt, heal = victim.Pause, victim.Resume
		}
		hurt()
		l.written()
		heal()
		l.written()
	}
	l.verify(1, 2, 3)
}
