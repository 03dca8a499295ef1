package replica

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

func overwrite(t *testing.T, disk vfs.FS, name string, position int64) {
	f, err := disk.OpenFile(name, os.O_RDWR, 0)
	if err == nil {
		_, err = f.WriteAt([]byte("damage"), position)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (c *tiers) transaction(id int32, producer int64) {
	c.t.Helper()
	_, err := c.produce(id, record.BuilderOptions{Producer: &record.Producer{ID: producer}, Transactional: true})
	c.must(err)
}

func (c *tiers) endTransaction(id int32, producer int64, commit bool) {
	c.t.Helper()
	marker := record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: producer}, c.base)
	_, _, err := c.broker(id).partition("t").append(marker, false, core.NoEpoch, log.AppendOptions{
		Origin: log.OriginCoordinator,
	})
	c.must(err)
}

// aborted returns the aborted transactions of a read_committed fetch, and the last stable offset.
func (c *tiers) aborted(id int32, offset int64) string {
	req := consume(offset, -1, -1)
	req.Isolation = core.ReadCommitted
	res := c.broker(id).m.Fetch(context.Background(), req)
	defer res.Release()
	f := res.Partitions[0]
	if f.Err != nil || f.Records.Length == 0 || f.AbortedTxns == nil {
		c.t.Fatalf("fetch at %d: %+v", offset, f)
	}
	return fmt.Sprint(f.AbortedTxns, " ", f.LastStableOffset)
}

// threeEpochs has log start 20, local log start 40, remote end 60 and log end 70.
func (c *tiers) threeEpochs() {
	c.keepLocal(3)
	c.write(1, 30)
	c.elect(1)
	c.write(1, 50)
	c.elect(1)
	c.write(1, 70)
	c.deleteRecords(1, 20)
	c.expectLog(1, 20, 40, 70)
}

// Special offsets and lookups by time cover both tiers, each with the epoch of its offset.
func TestE083_offsets_of_a_tiered_log(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		for ts, want := range map[int64]string{
			-1: "70:e2", -2: "20:e0", -3: "69:e2", -4: "40:e1", -5: "59:e2", -6: "60:e2",
			0: "20:e0", c.base + 25: "25:e0", c.base + 30: "30:e1", c.base + 1045: "45:e1", c.base + 9999: "-1:e-1",
		} {
			if got := c.lookUp(1, ts); got != want {
				t.Errorf("timestamp %d: got %s, want %s", ts, got, want)
			}
		}
	})
}

// The largest timestamp may be remote, and a deleted record does not count.
func TestMaxTimestampInTheRemoteTier(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(1)
		c.must(c.broker(1).produce("t", batch(c.base+5000, c.base+9000, c.base+7000, c.base+7000)).Err)
		c.write(1, 40)
		for _, step := range []struct {
			start int64
			want  string
		}{{0, "1:e0"}, {2, "2:e0"}, {4, "43:e0"}} {
			if c.deleteRecords(1, step.start); c.lookUp(1, -3) != step.want {
				t.Errorf("from %d: got %s, want %s", step.start, c.lookUp(1, -3), step.want)
			}
		}
	})
}

// A consumer reads across both tiers, and a replica below the local log start gets OFFSET_MOVED_TO_TIERED_STORAGE.
func TestE084_fetch_below_the_local_log_start(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		c.expectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
		c.expectRecords(1, 19, "1")
		req := consume(20, -1, -1)
		if req.ReplicaID = core.FutureReplicaID; c.broker(1).fetch(req) != "109" {
			t.Errorf("a replica got %s", c.broker(1).fetch(req))
		}
	})
}

// While the store is down, remote fetches fail retriably, local ones work, and a lookup by time times out.
func TestE085_reads_while_the_store_is_down(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		c.storeDown()
		c.expectRecords(1, 25, "56")
		c.expectRecords(1, 45, "45-49:e1 50-69:e2")
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.LookupTimeout = 3 * time.Second })
		settle(2 * time.Second)
		c.setFault(func(r storeRequest, _ func() error) error { <-r.ctx.Done(); return errStore })
		if old, recent := c.lookUp(1, c.base), c.lookUp(1, c.base+2065); old != "7" || recent != "65:e2" {
			t.Errorf("lookups returned %s and %s", old, recent)
		}
	})
}

// Records stay readable while retention deletes their object, and the next fetch is out of range.
func TestR07_retention_during_a_read(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.write(1, 40)
		held := c.broker(1).m.Fetch(t.Context(), consume(0, -1, -1))
		defer held.Release()
		c.setFault(func(r storeRequest, do func() error) error {
			if r.op == "getChunk" {
				<-time.After(20 * time.Second)
			}
			return do()
		})
		var readers sync.WaitGroup
		for id := range int32(2) {
			readers.Go(func() {
				if got := c.readAll(id+1, 10); got != "1" || c.positions(id+1).LogStart != 30 {
					t.Errorf("broker %d returned %q with %+v", id+1, got, c.positions(id+1))
				}
			})
		}
		settle(time.Second)
		c.deleteRecords(1, 30)
		readers.Wait()
		settle(time.Minute)
		if got := c.broker(1).format(&held.Partitions[0]); got != "[0-9 e0]" {
			t.Errorf("the earlier result has %s", got)
		}
		if bytes.Contains([]byte(c.broker(1).logs.String()), []byte("remote-object-damaged")) {
			t.Error("a deleted object was reported as missing")
		}
	})
}

// Consumers advance when downloads take longer than their fetches wait, and each chunk is downloaded once.
func TestR09_slow_store(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 200)
		c.setFault(func(_ storeRequest, do func() error) error { <-time.After(2 * time.Second); return do() })
		c.resetCounts()
		var readers sync.WaitGroup
		for range 5 {
			readers.Go(func() {
				if got := c.readAll(1, 0); got != "0-199:e0" {
					t.Errorf("read %s", got)
				}
			})
		}
		began := time.Now()
		readers.Wait()
		if n, took := c.count("getChunk", ""), time.Since(began); n != 20 || took > 60*time.Second {
			t.Errorf("%d downloads of 20 chunks in %s; without read-ahead they take 80 s", n, took)
		}
	})
}

// A fetch that is cancelled while a trailer loads leaves the download running.
func TestR10_cancelled_fetch(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 10)
		c.resetCounts()
		ctx, cancel := context.WithCancel(t.Context())
		c.setFault(func(r storeRequest, do func() error) error {
			cancel()
			<-time.After(time.Second)
			if err := r.ctx.Err(); err != nil {
				return err
			}
			return do()
		})
		c.broker(1).m.Fetch(ctx, consume(0, -1, -1)).Release()
		if c.expectRecords(1, 0, "0-9:e0"); c.count("getTrailer", "") != 1 {
			t.Errorf("the trailer was read %d times", c.count("getTrailer", ""))
		}
	})
}

// A read_committed fetch reads one trailer, however many segments follow.
func TestR11_read_committed_reads_one_trailer(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 3000)
		c.resetCounts()
		if got := c.aborted(1, 0); got != "[] 3000" || c.count("getTrailer", "") != 1 || c.count("list", "") > 1 {
			t.Errorf("got %s after %d trailers", got, c.count("getTrailer", ""))
		}
	})
}

// An aborted transaction stays hidden when its marker is local, and when the marker is lost with the only disk.
func TestR12_transaction_across_the_tiers(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(1)
		c.transaction(1, 7)
		c.transaction(1, 8)
		c.write(1, 30)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1000 })
		c.endTransaction(1, 7, false)
		c.endTransaction(1, 8, true)
		settle(5 * time.Second)
		c.expectLog(1, 0, 20, 32)
		if got := c.aborted(1, 0); got != "[{7 0}] 32" {
			t.Errorf("remote fetch: %s", got)
		}
		c.restart(1, wipe)
		c.electUncleanly(1)
		settle(5 * time.Second)
		c.expectLog(1, 0, 20, 22)
		for _, offset := range []int64{0, 10, 20} {
			if got := c.aborted(1, offset); got != "[{7 0}] 22" {
				t.Errorf("fetch at %d after the loss: %s", offset, got)
			}
		}
	})
}

// Many consumers of many remote partitions all advance within a small cache, as does a local partition.
func TestR14_small_cache(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		const limit, partitions, consumers = 512 << 10, 50, 20
		b := c.broker(1)
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.CacheBytes = limit })
		b.create("many", partitions+1)
		b.tier.Apply(b.img, nil)
		fill := func(partition int32) {
			p, err := b.m.Partition("many", partition)
			c.must(err)
			for range 3 {
				_, _, err := p.append(tenRecords(c.base, record.BuilderOptions{}), false, -1, log.AppendOptions{})
				c.must(err)
			}
		}
		for partition := range int32(partitions) {
			fill(partition)
		}
		settle(5 * time.Second)
		c.keepLocal(-1)
		fill(partitions)
		var readers sync.WaitGroup
		for reader := range consumers {
			readers.Go(func() {
				<-time.After(time.Duration(reader) * 30 * time.Millisecond)
				offsets, left := make([]int64, partitions+1), 3*(partitions+1)
				for began := time.Now(); left > 0; {
					req := consume(0, -1, -1)
					one := req.Partitions[0]
					req.Partitions = nil
					for i, offset := range offsets {
						one.Topic, one.Partition, one.FetchOffset = "many", int32(i), offset
						req.Partitions = append(req.Partitions, one)
					}
					res := b.m.Fetch(t.Context(), req)
					for i, f := range res.Partitions {
						if f.Records.Length > 0 {
							offsets[i], left = offsets[i]+10, left-1
						}
					}
					size := b.tier.Stats().CacheBytes
					if res.Release(); size > limit || time.Since(began) > 5*time.Minute {
						t.Errorf("the cache has %d bytes; consumer %d is at %v", size, reader, offsets)
						return
					}
				}
			})
		}
		readers.Wait()
		if files, _ := b.fs.ReadDir("/cache/chunks"); len(files) > 8 {
			t.Errorf("the cache has %d files", len(files))
		}
	})
}

// A damaged chunk is never served, even if only a field outside the batch's checksum has changed.
func TestR15_damaged_chunk(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		key := c.bucket.Key(tp0, c.manifest().Entries[1].Object)
		data, _, err := c.bucket.Store.Get(t.Context(), key)
		c.must(err)
		record.Batch(data).SetPartitionLeaderEpoch(9)
		c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(data)))
		c.expectRecords(1, 0, "0-9:e0 56")
		settle(time.Second) // the leader first looks for another copy
		c.expectEvent(1, "reason=remote-object-damaged")
	})
}

// A missing object fails its own offsets with a storage error and an event that names it.
func TestR20_missing_object(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		key := c.bucket.Key(tp0, c.manifest().Entries[1].Object)
		c.must(c.bucket.Store.Delete(t.Context(), []string{key}))
		c.expectRecords(1, 0, "0-9:e0 56")
		c.expectRecords(1, 20, "20-29:e0")
		settle(time.Second) // the leader first looks for another copy
		c.expectEvent(1, key)
		c.expectLog(1, 0, 30, 30)
	})
}

// A segment of several chunks is read at any offset, also when the cache's directory cannot be written.
func TestReadsOfALargeSegment(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1 << 30 })
		c.keepLocal(-1)
		for i := range int64(900) {
			b := record.NewBuilder(record.BuilderOptions{})
			c.must(b.Append(c.base+i, nil, make([]byte, i%3*10_000), nil))
			c.must(c.broker(1).produce("t", b.Bytes()).Err)
		}
		c.keepLocal(0)
		settle(5 * time.Second)
		c.expectLog(1, 0, 900, 900)
		trailer, err := c.bucket.Trailer(t.Context(), tp0, c.manifest().Entries[0])
		if err != nil || len(trailer.Chunks) != 3 {
			t.Fatalf("%+v, %v", trailer, err)
		}
		check := func() {
			for offset := int64(0); offset < 900; offset += 13 {
				req := consume(offset, -1, -1)
				if req.MaxBytes = 1; c.broker(1).fetch(req) != fmt.Sprintf("[%d-%d e0]", offset, offset) ||
					c.lookUp(1, c.base+offset) != fmt.Sprint(offset, ":e0") {
					t.Fatalf("offset %d: %s and %s", offset, c.broker(1).fetch(req), c.lookUp(1, c.base+offset))
				}
			}
		}
		check()
		c.must(c.broker(1).fs.RemoveAll("/cache"))
		c.must(vfs.WriteFileAtomic(c.broker(1).fs, "/cache", nil))
		check()
	})
}
