package cluster

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	stele "github.com/stelelog/stele/consumer"
)

// readers is a group of Go consumers with read_committed. Its members restart, crash and change their protocol.
type readers struct {
	w       *world
	topics  []string
	running sync.WaitGroup
	stop    context.CancelFunc

	mu        sync.Mutex
	delivered map[topicPartition]map[int64]uint64 // record IDs by offset
	members   []*stele.Consumer                   // the current one in each slot
}

const readerSlots = 2

// startReaders starts the group. It returns nil if the scenario has none.
func (w *world) startReaders() *readers {
	if w.classicMembers < 0 {
		return nil
	}
	r := &readers{
		w: w, delivered: map[topicPartition]map[int64]uint64{}, members: make([]*stele.Consumer, readerSlots),
	}
	for _, k := range w.kinds {
		if k == w.kinds[orders] || k == payments || k == balances {
			r.topics = append(r.topics, k.name)
		}
	}
	var ctx context.Context
	ctx, r.stop = context.WithCancel(context.Background())
	for slot := range readerSlots {
		c := w.newClient(fmt.Sprint("reader-", slot), uint64(80+slot))
		r.running.Go(func() {
			for c.step(ctx, 2*time.Second) {
				r.runMember(ctx, c, slot)
			}
		})
	}
	return r
}

// runMember runs one consumer until its lifetime ends during the faults, or until ctx is done.
func (r *readers) runMember(ctx context.Context, c *client, slot int) {
	w, link := r.w, r.w.net.Attach(clientHost)
	next := map[stele.TopicPartition]int64{} // the lowest offset that may follow without an event
	o := stele.Options{
		BootstrapServers: []string{"n1:9092", "n2:9092", "n3:9092"}, Dialer: link.Dial, ClientID: c.name,
		GroupID: "readers", Topics: r.topics, Protocol: stele.ConsumerProtocol, Reset: stele.ResetEarliest,
		Isolation: stele.ReadCommitted, CheckOnFetch: c.rng.IntN(2) == 0, FetchMaxWait: 2 * time.Second,
		RequestTimeout: 6 * time.Second, MaxPollInterval: 20 * time.Second, MetadataMaxAge: 30 * time.Second,
		Logger:     slog.New(&lineHandler{l: w.lines, who: c.name}),
		OnAssigned: func(context.Context, []stele.TopicPartition) { w.coverage.hit("Go consumer: assignments") },
		OnReset: func(e stele.ResetEvent) {
			delete(next, e.TopicPartition)
			expected := e.Cause == stele.CauseNoCommit
			movedByGroup := e.Cause == stele.CauseReassigned || e.Cause == stele.CauseSessionLost ||
				e.Cause == stele.CausePollIntervalExceeded
			w.coverage.hit("Go consumer: resets, " + string(e.Cause))
			if !expected && !movedByGroup {
				w.failUnlessLossy(resetAfterLoss,
					fmt.Errorf("P10: %s was reset although nothing was lost: %v", c.name, e))
			}
		},
	}
	if c.rng.IntN(100) < w.classicMembers {
		o.Protocol, o.SessionTimeout = stele.ClassicProtocol, 10*time.Second
		o.Assignors = []stele.Assignor{pick(c.rng, stele.RangeAssignor, stele.CooperativeStickyAssignor)}
		o.Assignors = slices.Compact(append(o.Assignors, stele.RangeAssignor))
	}
	lifetime, crash := time.Duration(20+c.rng.IntN(120))*time.Second, c.rng.IntN(2) == 0
	member, err := stele.New(o)
	if err != nil {
		w.fail(err)
		return
	}
	r.mu.Lock()
	r.members[slot] = member
	r.mu.Unlock()
	polling, end := context.WithCancel(ctx)
	defer end()
	timer := time.AfterFunc(lifetime, func() {
		if w.load.Err() == nil {
			end()
		}
	})
	defer timer.Stop()
	for record, err := range member.Records(polling) {
		if err != nil {
			w.lines.logf("%s: %v", c.name, err)
			continue
		}
		if tp := record.TopicPartition(); record.Offset < next[tp] {
			w.fail(fmt.Errorf("P10: %s got offset %d of %v after %d, with no reset", c.name, record.Offset, tp, next[tp]-1))
		} else {
			next[tp] = record.Offset + 1
		}
		r.deliver(record)
	}
	if crash && ctx.Err() == nil {
		link.Disconnect(false)
	}
	limited, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = member.Close(limited) // a failed commit only repeats records
}

func (r *readers) deliver(record *stele.Record) {
	value, tp := record.Value, topicPartition{record.Topic, record.Partition}
	if value == nil {
		value, _ = record.Header(idHeader)
	}
	id := binary.BigEndian.Uint64(value)
	r.w.coverage.hit("Go consumer: records")
	if err := r.w.history.checkVisible(id, record.Offset); err != nil {
		r.w.failUnlessLossy(visibleAfterLoss, fmt.Errorf("a Go consumer of %v: %w", tp, err))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.delivered[tp] == nil {
		r.delivered[tp] = map[int64]uint64{}
	}
	r.delivered[tp][record.Offset] = id
}

// behind describes a partition that no member has read to its last stable offset, or returns "".
func (r *readers) behind() string {
	if r == nil {
		return ""
	}
	r.mu.Lock()
	members := slices.Clone(r.members)
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	owners := map[stele.TopicPartition]int{}
	for _, member := range members {
		lags, err := member.Lag(ctx, member.Assignment()...)
		if err != nil {
			return fmt.Sprint("the lag of a Go consumer: ", err)
		}
		for tp, lag := range lags {
			if owners[tp]++; lag > 0 {
				return fmt.Sprintf("the Go consumers are %d behind in %v", lag, tp)
			}
		}
	}
	for _, topic := range r.topics {
		for partition := range int32(r.w.kindOf(topic).partitions) {
			if tp := (stele.TopicPartition{Topic: topic, Partition: partition}); owners[tp] != 1 {
				return fmt.Sprintf("%d Go consumers own %v", owners[tp], tp)
			}
		}
	}
	return ""
}

func (r *readers) close() {
	if r != nil {
		r.stop()
		r.running.Wait()
	}
}

// checkDeliveries checks that the group got every record of final, and no other unless compaction has removed it.
func (r *readers) checkDeliveries(final map[topicPartition][]visible) error {
	if r == nil {
		return nil
	}
	for tp, records := range final {
		if !slices.Contains(r.topics, tp.topic) {
			continue
		}
		for _, record := range records {
			if got := r.delivered[tp][record.offset]; got != record.id {
				return fmt.Errorf("the Go consumers got %x for offset %d of %v, which holds %x", got, record.offset, tp,
					record.id)
			}
		}
		if n := len(r.delivered[tp]); n > len(records) && tp.topic != balances.name {
			return fmt.Errorf("the Go consumers got %d records of %v, which has %d", n, tp, len(records))
		}
	}
	return nil
}
