package replica

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/record"
	"github.com/stelelog/stele/internal/tier"
	"github.com/stelelog/stele/internal/vfs"
)

// writeChunks writes n remote segments of one chunk of 1 MB and two batches each.
func (c *tiers) writeChunks(n int64) {
	c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1_100_000 })
	for i := range 2 * n {
		b := record.NewBuilder(record.BuilderOptions{})
		c.must(b.Append(c.base+i, nil, make([]byte, 500_000), nil))
		c.must(c.broker(1).produce("t", b.Bytes()).Err)
	}
	settle(5 * time.Second)
	c.expectLog(1, 0, 2*n, 2*n)
}

func TestReviewMemoryCacheFreesEvictedChunks(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.writeChunks(10)
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.CacheBytes = 4 << 20 })
		c.must(c.broker(1).fs.RemoveAll("/cache"))
		c.must(vfs.WriteFileAtomic(c.broker(1).fs, "/cache", nil))
		heap := func() int64 {
			var s runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&s)
			return int64(s.HeapAlloc)
		}
		before := heap()
		for range 20 {
			c.expectRecords(1, 0, "0-19:e0")
		}
		if grown := heap() - before; grown > 64<<20 {
			t.Errorf("the heap grew by %d MiB; the cache reports %d MiB", grown>>20,
				c.broker(1).tier.Stats().CacheBytes>>20)
		}
	})
}

// One client repeats a lookup by time once a second for each chunk that fits into the cache.
func TestReviewOneClientCannotHoldTheCache(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.writeChunks(10)
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.CacheBytes = 4 << 20 })
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			for ctx.Err() == nil {
				for chunk := range int64(4) {
					c.lookUp(1, c.base+2*chunk)
				}
				<-time.After(time.Second)
			}
		}()
		settle(2 * time.Second)
		got := "empty"
		for began := time.Now(); got == "empty" && time.Since(began) < 2*time.Minute; {
			got = c.broker(1).fetch(consume(16, -1, -1))
		}
		stop()
		if <-stopped; got == "empty" {
			t.Errorf("a consumer got no record in 2 minutes; 3 s after the other client stopped it got %s", func() string {
				settle(3 * time.Second)
				return c.readAll(1, 16)
			}())
		}
	})
}

func TestReviewDamagedPageDoesNotStopUploads(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionMs = 7 * 24 * 3600_000 })
		c.write(1, 2000)
		page := c.manifest().Pages[0]
		c.must(c.bucket.Store.Delete(t.Context(), []string{c.bucket.Key(tp0, page.Object)}))
		c.restart(1, nil)
		c.elect(1)
		settle(5 * time.Second)
		c.write(1, 2100)
		settle(time.Minute)
		if end := c.manifest().End(); end != 2100 {
			t.Errorf("uploads stopped at %d of 2100; %+v", end, c.positions(1))
		}
		c.deleteRecords(1, page.End+100)
		settle(time.Minute)
		if m := c.manifest(); m.End() != 2100 || m.LogStart != page.End+100 {
			t.Errorf("after DeleteRecords(%d) beyond the page, the remote log is still [%d, %d)", page.End+100,
				m.LogStart, m.End())
		}
	})
}

// The only replica returns with an older copy of its directory, and is elected cleanly.
func TestReviewSoleReplicaWithAShorterLogKeepsUploadedRecords(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		old := c.broker(1).fs.CrashClone(vfs.LoseNothing, 0)
		c.write(1, 100)
		c.expectRemote(0, 90)
		c.broker(1).fs = old
		c.restart(1, nil)
		c.elect(1)
		settle(time.Minute)
		c.expectRemote(0, 90)
	})
}

// A leader that has lost the epochs of its remote records must not guess where an earlier epoch ends.
func TestReviewLostEpochsDoNotHideADivergence(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		c.broker(2).paused.Store(true)
		c.broker(1).fenced.Store(true) // uploads nothing more
		c.write(1, 70)
		c.broker(1).paused.Store(true)
		c.elect(2)
		c.write(2, 80)
		c.keepLocal(2)
		settle(5 * time.Second)
		c.expectLog(2, 0, 60, 80)
		c.keepLocal(-1)
		c.storeDown()
		c.restart(2, func(disk *vfs.Mem) { c.must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
		c.elect(2)
		settle(time.Second)
		query := []EpochQuery{{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: 0}}
		if end := c.broker(2).m.OffsetForLeaderEpoch(query)[0]; end.Err == nil && end.Offset > 30 {
			t.Errorf("OffsetForLeaderEpoch(0) = %+v, but epoch 0 ends at 30", end.OffsetAndEpoch)
		}
		c.broker(1).paused.Store(false)
		c.broker(1).fenced.Store(false)
		settle(10 * time.Second)
		c.setFault(nil)
		settle(time.Minute)
		c.expectRecords(2, 0, "0-29:e0 30-79:e1")
		t.Logf("epochs: leader %s, follower %s %+v", c.epochs(2), c.epochs(1), c.positions(1))
		c.elect(1)
		c.write(1, 100)
		if got := c.readAll(1, 0); got != "0-29:e0 30-79:e1 80-99:e4" {
			t.Errorf("after failover: %s; the manifest has the epochs %v", got, c.manifest().Epochs)
		}
	})
}

// The empty leader of a restored partition whose last object is damaged.
func TestReviewDamagedLastObjectLeavesThePartitionUsable(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 50)
		c.must(c.bucket.Store.Delete(t.Context(), []string{c.bucket.Key(tp0, c.manifest().Entries[4].Object)}))
		c.restart(1, wipe)
		c.elect(1)
		settle(time.Hour)
		if got := c.readAll(1, 0); got != "0-39:e0 56" && got != "0-39:e0" {
			_, err := c.broker(1).partition("t").deleteRecords(50)
			t.Errorf("read %q; DeleteRecords: %v", got, err)
		}
	})
}
