package tier_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestMemoryCacheFreesEvictedChunks(t *testing.T) {
	tiertest.RunSerially(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.WriteChunks(10)
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.CacheBytes = 4 << 20 })
		c.Must(c.Broker(1).FS.RemoveAll("/cache"))
		c.Must(vfs.WriteFileAtomic(c.Broker(1).FS, "/cache", nil))
		heap := func() int64 {
			var s runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&s)
			return int64(s.HeapAlloc)
		}
		before := heap()
		for range 8 {
			c.ExpectRecords(1, 0, "0-19:e0")
		}
		if grown := heap() - before; grown > 32<<20 {
			t.Errorf("the heap grew by %d MiB; the cache reports %d MiB", grown>>20,
				c.Broker(1).Tier.Stats().CacheBytes>>20)
		}
	})
}

// One client keeps requesting more chunks than the cache holds, without reading any of them to its end.
func TestHostileClientDelaysAConsumerByABoundedTime(t *testing.T) {
	const chunks, hostile = 16, 12
	fetchMany := func(ctx context.Context, c *tiertest.Cluster, n int64) {
		req := tiertest.Consume(0)
		in := req.Partitions[0]
		req.Client, req.Partitions = 1, nil
		for chunk := range n {
			in.FetchOffset, in.MaxBytes = 2*chunk, 1
			req.Partitions = append(req.Partitions, in)
		}
		ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		c.Broker(1).Replicas.Fetch(ctx, req).Release()
	}
	for name, attack := range map[string]func(context.Context, *tiertest.Cluster){
		"fetches of cached chunks":   func(ctx context.Context, c *tiertest.Cluster) { fetchMany(ctx, c, 4) },
		"fetches of uncached chunks": func(ctx context.Context, c *tiertest.Cluster) { fetchMany(ctx, c, hostile) },
		"lookups by time": func(_ context.Context, c *tiertest.Cluster) {
			for chunk := range int64(4) {
				c.LookUp(1, c.Base+2*chunk)
			}
			<-time.After(500 * time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.WriteChunks(chunks)
				c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.CacheBytes = 4 << 20 })
				tiertest.Settle(5 * time.Second)
				c.SetFault(func(_ tiertest.StoreRequest, do func() error) error {
					<-time.After(13 * time.Millisecond)
					return do()
				})
				ctx, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer stop()
				running.Go(func() {
					for ctx.Err() == nil {
						attack(ctx, c)
						<-time.After(3 * time.Millisecond)
					}
				})
				tiertest.Settle(time.Second)
				for offset := int64(2 * hostile); offset < 2*chunks; offset += 2 {
					req := tiertest.Consume(offset)
					req.Client = 2
					got, began := "empty", time.Now()
					for got == "empty" && time.Since(began) < 2500*time.Millisecond {
						got = c.Broker(1).Fetch(req)
					}
					if !strings.HasPrefix(got, fmt.Sprintf("[%d", offset)) {
						t.Fatalf("offset %d: got %s after %v", offset, got, time.Since(began))
					}
					tiertest.Settle(50 * time.Millisecond) // lets the other client fill the cache again
				}
			})
		})
	}
}

func TestTrailersAreChargedWithoutTheirProducerState(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 400)
		// Give each trailer the producer state of thousands of producers.
		c.Elect(-1)
		m := c.Manifest()
		for i, e := range m.Entries {
			key := c.Bucket.Key(tiertest.Partition, e.Object)
			data, _, err := c.Bucket.Store.Get(t.Context(), key)
			c.Must(err)
			trailer, err := c.Bucket.Trailer(t.Context(), tiertest.Partition, e)
			c.Must(err)
			trailer.Producers = make([]byte, 340<<10)
			encoded := document.Encode(trailer)
			m.Entries[i].TrailerSize = int64(len(encoded))
			c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(append(data[:e.Size], encoded...))))
		}
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, "manifest"),
			tier.BodyOf(document.Encode(m))))
		c.Elect(1)
		tiertest.Settle(time.Second)
		c.ExpectRecords(1, 0, "0-399:e0")
		c.ResetCounts()
		c.ExpectRecords(1, 0, "0-399:e0")
		if n := c.Count("getTrailer", ""); n > 0 {
			t.Errorf("%d trailers were downloaded again", n)
		}
	})
}
