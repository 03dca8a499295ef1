package replica

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
)

// wantCheckpoint checks whether a checkpoint has the offset 3 for t-0.
func (n *node) wantCheckpoint(name string, want bool) {
	n.t.Helper()
	data, _ := vfs.ReadFile(n.fs, "/data/"+name) // a missing file has no entry either
	if got := strings.Contains(string(data), "t 0 3\n"); got != want {
		n.t.Errorf("%s is %q, want the offset 3 in it: %t", name, data, want)
	}
}

func TestCheckpointsAreWrittenOnTheirSchedules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, func(o *Options) { o.InitialDelay, o.CheckpointInterval = 6*time.Second, 2*time.Second })
		n.create("t", 1)
		n.produce("t", recent(3))
		n.must(n.partition("t").log().Flush())
		settle(5 * time.Second)
		n.wantCheckpoint(log.HighWatermarkCheckpoint, true)
		settle(2 * time.Second)
		n.wantCheckpoint(log.RecoveryPointCheckpoint, false)
		settle(time.Second)
		n.wantCheckpoint(log.RecoveryPointCheckpoint, true)
	})
}

// withExpiredRecords creates topic t with three records that retention will delete.
func (n *node) withExpiredRecords() *Partition {
	n.configs["t"] = TopicConfig{MinISR: 1, Log: log.Config{RetentionMs: 1}}
	n.create("t", 1)
	n.mustProduce("t", 3)
	return n.partition("t")
}

func TestRetentionFirstRunsAfterTheInitialDelayAndWakesWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, func(o *Options) { o.InitialDelay, o.RetentionInterval = 2*time.Second, time.Second })
		p := n.withExpiredRecords()
		var wakeups atomic.Int64
		defer p.WatchHighWatermark(func(int64) { wakeups.Add(1) })()
		settle(time.Second)
		n.wantOffsets(p.log(), 0, 3)
		settle(time.Second)
		n.wantOffsets(p.log(), 3, 3)
		settle(time.Second) // this run deletes nothing
		if got := wakeups.Load(); got != 1 {
			t.Errorf("the waiter was woken %d times, want once", got)
		}
	})
}

func TestRetentionRunsEveryFewSecondsWhileADiskIsNearlyFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, nil)
		p := n.withExpiredRecords()
		fault.SetUsage("/data", 1<<40, 1<<35)
		n.m.o.Dirs.SetDiskLimits(diskspace.Limits{Soft: 1 << 36, Reserve: 1})
		settle(time.Second)
		n.wantOffsets(p.log(), 3, 3)
		n.mustProduce("t", 3)
		settle(shortRetention - time.Second)
		n.wantOffsets(p.log(), 3, 6)
		settle(time.Second)
		n.wantOffsets(p.log(), 6, 6)
	})
}

func TestRetentionSkipsStoppedPartitionsAndReportsOnlyFailures(t *testing.T) {
	for name, c := range map[string]struct {
		before   func(*Partition, *vfs.Fault)
		failures int
	}{
		"stopped": {func(p *Partition, _ *vfs.Fault) { p.stop(errOffline) }, 0},
		"closed":  {func(p *Partition, _ *vfs.Fault) { _ = p.log().Close() }, 0},
		"failing": {func(_ *Partition, f *vfs.Fault) { f.Add(vfs.Rule{Name: "t-0", Count: -1, Err: syscall.EIO}) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, fault := newNodeWithFaults(t, nil)
				p := n.withExpiredRecords()
				c.before(p, fault)
				n.m.retain()
				n.wantOffsets(p.log(), 0, 3)
				n.wantLogged(c.failures, "task=retention")
			})
		})
	}
}

func TestIdleProducersExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, func(o *Options) { o.ProducerExpiryInterval = 2 * time.Second })
		n.configs["t"] = TopicConfig{MinISR: 1, Log: log.Config{ProducerExpirationMs: 1000}}
		n.create("t", 1)
		n.must(n.produce("t", idempotent(7)).Err)
		settle(2 * time.Second)
		if got := n.m.Stats().Producers; got != 0 {
			t.Errorf("%d producers are known, want 0", got)
		}
	})
}
