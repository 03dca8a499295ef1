package tier_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// Special offsets and lookups by time cover both tiers, each with the epoch of its offset.
func TestOffsetLookupsCoverBothTiers(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		for ts, want := range map[int64]string{
			-1: "70:e2", -2: "20:e0", -3: "69:e2", -4: "40:e1", -5: "59:e2", -6: "60:e2",
			0: "20:e0", c.Base + 25: "25:e0", c.Base + 30: "30:e1", c.Base + 1045: "45:e1", c.Base + 9999: "-1:e-1",
		} {
			if got := c.LookUp(1, ts); got != want {
				t.Errorf("timestamp %d: got %s, want %s", ts, got, want)
			}
		}
	})
}

// The largest timestamp may be remote, and a deleted record does not count.
func TestMaxTimestampInTheRemoteTier(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(1)
		c.Must(c.Broker(1).Produce("t", tiertest.Batch(c.Base+5000, c.Base+9000, c.Base+7000, c.Base+7000)).Err)
		c.Write(1, 40)
		for _, step := range []struct {
			start int64
			want  string
		}{{0, "1:e0"}, {2, "2:e0"}, {4, "43:e0"}} {
			if c.DeleteRecords(1, step.start); c.LookUp(1, -3) != step.want {
				t.Errorf("from %d: got %s, want %s", step.start, c.LookUp(1, -3), step.want)
			}
		}
	})
}

// A consumer reads across both tiers, and a replica below the local log start gets OFFSET_MOVED_TO_TIERED_STORAGE.
func TestFetchBelowTheLocalLogStartReadsTheRemoteTier(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		c.ExpectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
		c.ExpectRecords(1, 19, "OFFSET_OUT_OF_RANGE")
		req := tiertest.Consume(20)
		req.ReplicaID = partitionstate.FutureReplicaID
		if c.Broker(1).Fetch(req) != "OFFSET_MOVED_TO_TIERED_STORAGE" {
			t.Errorf("a replica got %s", c.Broker(1).Fetch(req))
		}
	})
}

// While the store is down, remote fetches fail retriably, local ones work, and a lookup by time times out.
func TestRemoteReadsFailRetriablyWhileTheStoreIsDown(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		c.StoreDown()
		c.ExpectRecords(1, 25, "KAFKA_STORAGE_ERROR")
		c.ExpectRecords(1, 45, "45-49:e1 50-69:e2")
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.LookupTimeout = 3 * time.Second })
		tiertest.Settle(2 * time.Second)
		c.SetFault(func(r tiertest.StoreRequest, _ func() error) error { <-r.Context.Done(); return tiertest.ErrStore })
		if old, recent := c.LookUp(1, c.Base), c.LookUp(1, c.Base+2065); old != "REQUEST_TIMED_OUT" ||
			recent != "65:e2" {
			t.Errorf("lookups returned %s and %s", old, recent)
		}
	})
}

// Records stay readable while retention deletes their object, and the next fetch is out of range.
func TestRecordsStayReadableWhileRetentionDeletesTheirObject(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 40)
		held := c.Broker(1).Replicas.Fetch(t.Context(), tiertest.Consume(0))
		defer held.Release()
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "getChunk" {
				<-time.After(20 * time.Second)
			}
			return do()
		})
		var readers sync.WaitGroup
		for id := range int32(2) {
			readers.Go(func() {
				if got := c.ReadAll(id+1, 10); got != "OFFSET_OUT_OF_RANGE" || c.Positions(id+1).LogStart != 30 {
					t.Errorf("broker %d returned %q with %+v", id+1, got, c.Positions(id+1))
				}
			})
		}
		tiertest.Settle(time.Second)
		c.DeleteRecords(1, 30)
		readers.Wait()
		tiertest.Settle(time.Minute)
		if got := c.Broker(1).Format(&held.Partitions[0]); got != "[0-9 e0]" {
			t.Errorf("the earlier result has %s, want [0-9 e0]", got)
		}
		if bytes.Contains([]byte(c.Broker(1).Logs.String()), []byte("remote-object-damaged")) {
			t.Error("a deleted object was reported as missing")
		}
	})
}

// Consumers advance when downloads take longer than their fetches wait, and each chunk is downloaded once.
func TestConsumersAdvanceOnASlowStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 200)
		c.SetFault(func(_ tiertest.StoreRequest, do func() error) error { <-time.After(2 * time.Second); return do() })
		c.ResetCounts()
		var readers sync.WaitGroup
		for range 5 {
			readers.Go(func() {
				if got := c.ReadAll(1, 0); got != "0-199:e0" {
					t.Errorf("read %s, want 0-199:e0", got)
				}
			})
		}
		began := time.Now()
		readers.Wait()
		if n, took := c.Count("getChunk", ""), time.Since(began); n != 20 || took > 60*time.Second {
			t.Errorf("%d downloads of 20 chunks in %s; without read-ahead they take 80 s", n, took)
		}
	})
}

// A fetch that is cancelled while a trailer loads leaves the download running.
func TestCancelledFetchLeavesTheDownloadRunning(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.ResetCounts()
		ctx, cancel := context.WithCancel(t.Context())
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			cancel()
			<-time.After(time.Second)
			if err := r.Context.Err(); err != nil {
				return err
			}
			return do()
		})
		c.Broker(1).Replicas.Fetch(ctx, tiertest.Consume(0)).Release()
		if c.ExpectRecords(1, 0, "0-9:e0"); c.Count("getTrailer", "") != 1 {
			t.Errorf("the trailer was read %d times", c.Count("getTrailer", ""))
		}
	})
}

// A read_committed fetch reads one trailer, however many segments follow.
func TestReadCommittedReadsOneTrailer(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 3000)
		c.ResetCounts()
		if got := c.Aborted(1, 0); got != "[] 3000" || c.Count("getTrailer", "") != 1 || c.Count("list", "") > 1 {
			t.Errorf("got %s after %d trailers", got, c.Count("getTrailer", ""))
		}
	})
}

// An aborted transaction stays hidden when its marker is local, and when the marker is lost with the only disk.
func TestAbortedTransactionStaysHiddenAcrossTheTiers(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(1)
		c.Transaction(1, 7)
		c.Transaction(1, 8)
		c.Write(1, 30)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1000 })
		c.EndTransaction(1, 7, false)
		c.EndTransaction(1, 8, true)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 0, 20, 32)
		if got := c.Aborted(1, 0); got != "[{7 0}] 32" {
			t.Errorf("remote fetch: %s, want [{7 0}] 32", got)
		}
		c.Restart(1, tiertest.Wipe)
		c.ElectUncleanly(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 0, 20, 22)
		for _, offset := range []int64{0, 10, 20} {
			if got := c.Aborted(1, offset); got != "[{7 0}] 22" {
				t.Errorf("fetch at %d after the loss: %s, want [{7 0}] 22", offset, got)
			}
		}
	})
}

// Many consumers of many remote partitions all advance within a small cache, as does a local partition.
func TestManyConsumersAdvanceWithinASmallCache(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		const limit, partitions, consumers = 512 << 10, 50, 20
		b := c.Broker(1)
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.CacheBytes = limit })
		b.Create("many", partitions+1)
		b.Tier.Apply(b.Image, nil)
		fill := func(partition int32) {
			for range 3 {
				records := tiertest.TenRecords(c.Base, record.BuilderOptions{})
				response := b.Replicas.Produce(replica.ProduceRequest{
					Partitions: []replica.ProducePartition{{Topic: "many", Partition: partition, Records: records}},
				})
				<-response.Done()
				c.Must(response.Results()[0].Err)
			}
		}
		for partition := range int32(partitions) {
			fill(partition)
		}
		tiertest.Settle(5 * time.Second)
		c.KeepLocal(-1)
		fill(partitions)
		var readers sync.WaitGroup
		for reader := range consumers {
			readers.Go(func() {
				<-time.After(time.Duration(reader) * 30 * time.Millisecond)
				offsets, left := make([]int64, partitions+1), 3*(partitions+1)
				for began := time.Now(); left > 0; {
					req := tiertest.Consume(0)
					one := req.Partitions[0]
					req.Partitions = nil
					for i, offset := range offsets {
						one.Topic, one.Partition, one.FetchOffset = "many", int32(i), offset
						req.Partitions = append(req.Partitions, one)
					}
					res := b.Replicas.Fetch(t.Context(), req)
					for i, f := range res.Partitions {
						if f.Records.Length > 0 {
							offsets[i], left = offsets[i]+10, left-1
						}
					}
					size := b.Tier.Stats().CacheBytes
					if res.Release(); size > limit || time.Since(began) > 5*time.Minute {
						t.Errorf("the cache has %d bytes; consumer %d is at %v", size, reader, offsets)
						return
					}
				}
			})
		}
		readers.Wait()
		if files, _ := b.FS.ReadDir("/cache/chunks"); len(files) > 8 {
			t.Errorf("the cache has %d files", len(files))
		}
	})
}

// A damaged chunk is never served, even if only a field outside the batch's checksum has changed.
func TestDamagedChunkIsNeverServed(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		key := c.Bucket.Key(tiertest.Partition, c.Manifest().Entries[1].Object)
		data, _, err := c.Bucket.Store.Get(t.Context(), key)
		c.Must(err)
		record.Batch(data).SetPartitionLeaderEpoch(9)
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(data)))
		c.ExpectRecords(1, 0, "0-9:e0 KAFKA_STORAGE_ERROR")
		tiertest.Settle(time.Second) // the leader first looks for another copy
		c.ExpectEvent(1, "reason=remote-object-damaged")
	})
}

// A missing object fails its own offsets with a storage error and an event that names it.
func TestMissingObjectFailsOnlyItsOffsets(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		key := c.Bucket.Key(tiertest.Partition, c.Manifest().Entries[1].Object)
		c.Must(c.Bucket.Store.Delete(t.Context(), []string{key}))
		c.ExpectRecords(1, 0, "0-9:e0 KAFKA_STORAGE_ERROR")
		c.ExpectRecords(1, 20, "20-29:e0")
		tiertest.Settle(time.Second) // the leader first looks for another copy
		c.ExpectEvent(1, key)
		c.ExpectLog(1, 0, 30, 30)
	})
}

// A segment of several chunks is read at any offset, also when the cache's directory cannot be written.
func TestReadsOfALargeSegment(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1 << 30 })
		c.KeepLocal(-1)
		for i := range int64(900) {
			b := record.NewBuilder(record.BuilderOptions{})
			c.Must(b.Append(c.Base+i, nil, make([]byte, i%3*10_000), nil))
			c.Must(c.Broker(1).Produce("t", b.Bytes()).Err)
		}
		c.KeepLocal(0)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 0, 900, 900)
		trailer, err := c.Bucket.Trailer(t.Context(), tiertest.Partition, c.Manifest().Entries[0])
		if err != nil || len(trailer.Chunks) != 3 {
			t.Fatalf("%+v, %v", trailer, err)
		}
		check := func() {
			for offset := int64(0); offset < 900; offset += 13 {
				req := tiertest.Consume(offset)
				req.MaxBytes = 1
				if c.Broker(1).Fetch(req) != fmt.Sprintf("[%d-%d e0]", offset, offset) ||
					c.LookUp(1, c.Base+offset) != fmt.Sprint(offset, ":e0") {
					t.Fatalf("offset %d: %s and %s", offset, c.Broker(1).Fetch(req), c.LookUp(1, c.Base+offset))
				}
			}
		}
		check()
		c.Must(c.Broker(1).FS.RemoveAll("/cache"))
		c.Must(vfs.WriteFileAtomic(c.Broker(1).FS, "/cache", nil))
		check()
	})
}
