package replica

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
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
		t.Errorf("%+v", pos)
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
