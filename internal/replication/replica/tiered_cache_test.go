package replica

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/tier"
)

// writeChunks writes n remote segments of one chunk of 1 MB and two batches each.
func (c *tiers) writeChunks(n int64) {
	c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1_100_000 })
	settle(100 * time.Millisecond) // a round between two batches would roll the segment
	for i := range 2 * n {
		b := record.NewBuilder(record.BuilderOptions{})
		c.must(b.Append(c.base+i, nil, make([]byte, 500_000), nil))
		c.must(c.broker(1).produce("t", b.Bytes()).Err)
	}
	settle(5 * time.Second)
	c.expectLog(1, 0, 2*n, 2*n)
}

func TestMemoryCacheFreesEvictedChunks(t *testing.T) {
	withTiersSerially(t, 1, func(t *testing.T, c *tiers) {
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
		for range 8 {
			c.expectRecords(1, 0, "0-19:e0")
		}
		if grown := heap() - before; grown > 32<<20 {
			t.Errorf("the heap grew by %d MiB; the cache reports %d MiB", grown>>20,
				c.broker(1).tier.Stats().CacheBytes>>20)
		}
	})
}

// One client keeps requesting more chunks than the cache holds, without reading any of them to its end.
func TestHostileClientDelaysAConsumerByABoundedTime(t *testing.T) {
	const chunks, hostile = 16, 12
	fetchMany := func(ctx context.Context, c *tiers, n int64) {
		req := consume(0, -1, -1)
		in := req.Partitions[0]
		req.Client, req.Partitions = 1, nil
		for chunk := range n {
			in.FetchOffset, in.MaxBytes = 2*chunk, 1
			req.Partitions = append(req.Partitions, in)
		}
		ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		c.broker(1).m.Fetch(ctx, req).Release()
	}
	for name, attack := range map[string]func(context.Context, *tiers){
		"fetches of cached chunks":   func(ctx context.Context, c *tiers) { fetchMany(ctx, c, 4) },
		"fetches of uncached chunks": func(ctx context.Context, c *tiers) { fetchMany(ctx, c, hostile) },
		"lookups by time": func(_ context.Context, c *tiers) {
			for chunk := range int64(4) {
				c.lookUp(1, c.base+2*chunk)
			}
			<-time.After(500 * time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.writeChunks(chunks)
				c.configure(func(_ *TopicConfig, s *tier.Settings) { s.CacheBytes = 4 << 20 })
				settle(5 * time.Second)
				c.setFault(func(_ storeRequest, do func() error) error {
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
				settle(time.Second)
				for offset := int64(2 * hostile); offset < 2*chunks; offset += 2 {
					req := consume(offset, -1, -1)
					req.Client = 2
					got, began := "empty", time.Now()
					for got == "empty" && time.Since(began) < 2500*time.Millisecond {
						got = c.broker(1).fetch(req)
					}
					if !strings.HasPrefix(got, fmt.Sprintf("[%d", offset)) {
						t.Fatalf("offset %d: got %s after %v", offset, got, time.Since(began))
					}
					settle(50 * time.Millisecond) // lets the other client fill the cache again
				}
			})
		})
	}
}

func TestTrailersAreChargedWithoutTheirProducerState(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 400)
		// Give each trailer the producer state of thousands of producers.
		c.elect(-1)
		m := c.manifest()
		for i, e := range m.Entries {
			key := c.bucket.Key(tp0, e.Object)
			data, _, err := c.bucket.Store.Get(t.Context(), key)
			c.must(err)
			trailer, err := c.bucket.Trailer(t.Context(), tp0, e)
			c.must(err)
			trailer.Producers = make([]byte, 340<<10)
			encoded := tier.Encode(trailer)
			m.Entries[i].TrailerSize = int64(len(encoded))
			c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(append(data[:e.Size], encoded...))))
		}
		c.must(c.bucket.Store.Put(t.Context(), c.bucket.Key(tp0, "manifest"), tier.BodyOf(tier.Encode(m))))
		c.elect(1)
		settle(time.Second)
		c.expectRecords(1, 0, "0-399:e0")
		c.resetCounts()
		c.expectRecords(1, 0, "0-399:e0")
		if n := c.count("getTrailer", ""); n > 0 {
			t.Errorf("%d trailers were downloaded again", n)
		}
	})
}
