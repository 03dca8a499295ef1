package replica

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// newFlushingNode is a node on a disk that may fail, with a topic of two partitions and flush.messages=1.
func newFlushingNode(t *testing.T, replicas ...int32) (*node, *vfs.Fault) {
	t.Helper()
	mem := vfs.NewMem()
	f := vfs.NewFault(mem)
	n := newNodeOn(t, mem, f)
	n.configs["t"] = TopicConfig{MinISR: 1, Log: log.Config{FlushMessages: 1}}
	n.register(1, 2)
	n.create("t", 2, replicas...)
	return n, f
}

func (n *node) request(acks int16, timeout time.Duration, partition int32) *DelayedProduce {
	return n.m.Produce(ProduceRequest{Acks: acks, Timeout: timeout,
		Partitions: []ProducePartition{{Topic: "t", Partition: partition,
			Records: stamped(1, 0)}}})
}

func isDone(d *DelayedProduce) bool {
	select {
	case <-d.Done():
		return true
	default:
		return false
	}
}

// With flush.messages=1, appends proceed during a flush and the next flush acknowledges them all.
// Consumers see only flushed records, and other partitions are not delayed.
func TestOneFlushAcknowledgesManyAppends(t *testing.T) {
	t.Parallel()
	n, f := newFlushingNode(t)
	var syncs atomic.Int32
	began, goOn := make(chan struct{}), make(chan struct{})
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Before: func() { close(began); <-goOn }})
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Count: -1, Before: func() { syncs.Add(1) }})
	first := n.request(1, time.Minute, 0)
	<-began
	var others []*DelayedProduce
	for i := range 50 {
		others = append(others, n.request([]int16{1, -1}[i%2], time.Minute, 0))
	}
	pos := n.partition("t").Positions()
	if isDone(first) || isDone(others[0]) || pos.HighWatermark != 0 || pos.End != 51 || pos.AckEnd != 0 {
		t.Errorf("before the flush: done %v %v, %+v", isDone(first), isDone(others[0]), pos)
	}
	<-n.request(1, time.Minute, 1).Done()
	close(goOn)
	for _, d := range append(others, first) {
		<-d.Done()
		if r := d.Results()[0]; r.Err != nil {
			t.Fatalf("%+v, want no error", r)
		}
	}
	if got := syncs.Load(); got != 1 {
		t.Errorf("%d flushes for fifty appends, want 1", got)
	}
	if pos := n.partition("t").Positions(); pos.HighWatermark != 51 || pos.AckEnd != 51 {
		t.Errorf("the offsets are %+v, want high watermark 51 and flushed end offset 51", pos)
	}
	if n.m.purgatory.waiting.Load() != 0 || !n.partition("t").wait.empty() {
		t.Error("something still waits")
	}
}

// A failed flush is not retried: the directory goes offline and all pending produces fail.
func TestFailedFlushAcknowledgesNothing(t *testing.T) {
	t.Parallel()
	n, f := newFlushingNode(t)
	began, goOn := make(chan struct{}), make(chan struct{})
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Before: func() { close(began); <-goOn }})
	first := n.request(1, time.Minute, 0)
	<-began
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Err: syscall.EIO})
	second, third := n.request(1, time.Minute, 0), n.request(-1, time.Minute, 0)
	close(goOn)
	<-first.Done()
	if r := first.Results()[0]; r.Err != nil && kind(r.Err) != "KAFKA_STORAGE_ERROR" {
		t.Errorf("the first: %+v", r)
	}
	for _, d := range []*DelayedProduce{second, third} {
		<-d.Done()
		if r := d.Results()[0]; r.Err == nil {
			t.Errorf("acknowledged by a flush that failed: %+v", r)
		}
	}
	again := n.request(1, time.Minute, 0)
	<-again.Done()
	if r := again.Results()[0]; r.Err == nil {
		t.Errorf("written to a failed directory: %+v", r)
	}
}

// A replicated record is neither acknowledged nor visible until the leader has flushed it. A timeout takes effect only
// after the flush.
func TestLeaderFlushCountsForTheHighWatermark(t *testing.T) {
	t.Parallel()
	n, f := newFlushingNode(t, 1, 2)
	began, goOn := make(chan struct{}), make(chan struct{})
	f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Before: func() { close(began); <-goOn }})
	d := n.request(-1, 0, 0)
	<-began
	n.shadow(1, 0)
	if isDone(d) || n.partition("t").Positions().HighWatermark != 0 {
		t.Errorf("acknowledged before the leader has flushed: %+v", n.partition("t").Positions())
	}
	close(goOn)
	<-d.Done()
	if r := d.Results()[0]; r.Err != nil {
		t.Errorf("it was replicated when the flush was done: %+v, want no error", r)
	}
	late := n.request(-1, 0, 0)
	<-late.Done()
	if r := late.Results()[0]; !errors.Is(r.Err, partitionstate.ErrTimedOut) {
		t.Errorf("no follower has it: %+v, want %q", r, partitionstate.ErrTimedOut)
	}
}

// A follower does not report records to a new leader while their flush is pending.
func TestFollowerReportsOnlyFlushedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, f := newFlushingNode(t, 1, 2)
		line := &fakeLeader{leader: newNode(t)}
		n.m.o.Leader = func(int32) Leader { return line }
		goOn := make(chan struct{})
		f.Add(vfs.Rule{Kind: vfs.OpSync, Name: "t-0/00000000000000000000.log", Before: func() { <-goOn }})
		n.request(1, time.Minute, 0)
		n.elect("t", 2)
		settle(time.Second)
		before := line.exchange()
		close(goOn)
		settle(time.Second)
		if after := line.exchange(); before != "" || after != "fetch(1,0)" {
			t.Errorf("before the flush %q, after it %q", before, after)
		}
	})
}
