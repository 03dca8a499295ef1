package replica

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// If a full disk prevents checkpointing the new log start offset, a retry succeeds only after writing it.
func TestARetriedDeleteRecordsIsDurable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	var full atomic.Bool
	fault := vfs.NewFault(n.fs)
	fault.Watch(func(op vfs.Operation) *vfs.Failure {
		if full.Load() && op.Kind == vfs.OpRename && strings.Contains(op.Name, log.LogStartCheckpoint) {
			return &vfs.Failure{Err: syscall.ENOSPC}
		}
		return nil
	})
	n.reopen(func() { n.files = fault })
	full.Store(true)
	if r := n.deleteTo(3); !log.IsFull(r.Err) {
		t.Fatalf("on a full disk: %+v", r)
	}
	full.Store(false)
	if r := n.deleteTo(3); r.Err != nil {
		t.Fatal(r.Err)
	}
	left := n.fs.CrashClone(vfs.LoseNothing, 1)
	n.reopen(func() { n.fs, n.files = left, left })
	if pos := n.partition("t").Positions(); pos.LogStart != 3 {
		t.Errorf("the offsets are %+v, want log start offset 3", pos)
	}
}

// The follower has deleted offsets 0 to 9 and lost their leader epoch in a restart. The leader, elected uncleanly with
// four records, has since written others at those offsets.
func TestALateFollowerFetchesTheOffsetsThatAnUncleanLeaderRewrote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.line.setDown(errors.New("unreachable"))
		p.l.history(1, 0, 15, epochEntry{0, 0}, epochEntry{1, 4})
		p.l.setISR("t", 1)
		p.f.history(2, 0, 10, epochEntry{0, 0})
		p.f.partition("t").log().SetHighWatermark(10)
		if _, err := p.f.partition("t").deleteRecords(10); err != nil {
			t.Fatal(err)
		}
		p.f.elect("t", 1)
		p.f.setISR("t", 1)
		p.f.reopen(nil, func(o *Options) { o.BrokerID, o.Leader = 2, func(int32) Leader { return p.line } })
		p.line.setDown(nil)
		settle(5 * time.Second)
		if pos := p.f.partition("t").Positions(); pos.LogStart > 4 || pos.End != 15 {
			t.Fatalf("the follower has offsets %d to %d; exchange: %s", pos.LogStart, pos.End, p.line.exchange())
		}
		p.same(t)
	})
}

// startDeletion starts to delete the records below offset 3 of partition 0 of each topic, and returns once that waits.
func (n *node) startDeletion(ctx context.Context, topics ...string) <-chan []DeletedRecords {
	var req []DeleteRecordsPartition
	for _, topic := range topics {
		req = append(req, DeleteRecordsPartition{Topic: topic, Offset: 3})
	}
	result := make(chan []DeletedRecords, 1)
	go func() { result <- n.m.DeleteRecords(ctx, time.Hour, req) }()
	synctest.Wait()
	return result
}

func TestWaitingDeleteRecordsEndsAtOnceWhenItsOutcomeIsKnown(t *testing.T) {
	for want, event := range map[string]func(n *node, cancel func()){
		"NONE": func(n *node, _ func()) {
			req := replicate(2, 5)
			req.Partitions[0].LogStartOffset = 3
			n.fetch(req)
		},
		"NOT_LEADER_OR_FOLLOWER":     func(n *node, _ func()) { n.elect("t", 2) },
		"UNKNOWN_TOPIC_OR_PARTITION": func(n *node, _ func()) { n.deleteTopic("t") },
		"REQUEST_TIMED_OUT":          func(_ *node, cancel func()) { cancel() },
	} {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.register(1, 2)
				n.create("alone", 1)
				n.mustProduce("alone", 5)
				n.create("t", 1, 1, 2)
				n.produceAcks("t", 1, recent(5))
				n.fetch(replicate(2, 5))
				p, began := n.partition("t"), time.Now()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				result := n.startDeletion(ctx, "alone", "t")
				n.deleteTopic("alone") // its result is final already
				event(n, cancel)
				got := <-result
				if got[0].Err != nil || kind(got[1].Err) != want || time.Since(began) != 0 {
					t.Errorf("the results are %+v after %v, want NONE and %s at once", got, time.Since(began), want)
				}
				if !p.wait.empty() {
					t.Error("the request still watches the partition, want no watch")
				}
			})
		})
	}
}

func TestDeleteRecordsNeedsAnOnlineLeaderOfATopicThatIsNotOnlyCompacted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cleanup log.Cleanup
		before  func(*node)
		want    error
		start   int64
	}{
		"compact and delete": {cleanup: log.CleanupCompactDelete, start: 3},
		"no cleanup":         {cleanup: log.CleanupNone, start: 3},
		"compact":            {cleanup: log.CleanupCompact, want: partitionstate.ErrPolicyViolation},
		"follower":           {before: func(n *node) { n.elect("t", 2) }, want: partitionstate.ErrNotLeaderOrFollower},
		"stopped":            {before: func(n *node) { n.partition("t").stop(errOffline) }, want: errOffline},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			n.create("t", 1, 1, 2)
			n.setISR("t", 1)
			n.mustProduce("t", 5)
			n.reconfigureTopic("t", TopicConfig{MinISR: 1, Log: log.Config{Cleanup: c.cleanup}})
			p := n.partition("t")
			if c.before != nil {
				c.before(n)
			}
			if _, err := p.deleteRecords(3); !errors.Is(err, c.want) {
				t.Errorf("the deletion returns %v, want %v", err, c.want)
			}
			n.wantOffsets(p.log(), c.start, 5)
		})
	}
}

func TestDeleteRecordsWaitsForAFutureReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		n.mustProduce("t", 5)
		mv, future := n.manualMove()
		result := n.startDeletion(t.Context(), "t")
		if len(result) > 0 {
			t.Fatalf("the result is %+v, want none while the future replica starts at offset 0", <-result)
		}
		mv.mustRound(t, future) // is out of range, and starts again
		mv.mustRound(t, future)
		synctest.Wait()
		if len(result) == 0 {
			t.Fatal("the request waits although the future replica has caught up, want a result")
		}
		if got := (<-result)[0]; got.Err != nil || got.LowWatermark != 3 {
			t.Errorf("the result is %+v, want the low watermark 3", got)
		}
	})
}
