package log

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/storage/segment"
)

func TestCleanerThreadsBackOffWhenIdleAndRestartWithNewOptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := script{}.after(t, []string{"set compact=1", "keys a a b", "create u-0 /a", "keys u-0 a a b"}, nil)
		defer b.close()
		o := b.cleaning
		o.Threads, o.Backoff = 0, time.Hour
		c := NewCleaner(b.dirs, o)
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() { c.Run(ctx) })
		expectPasses := func(when string, want int64) {
			t.Helper()
			synctest.Wait()
			expect(t, "the number of passes "+when, c.Stats().Passes, want)
		}
		expectPasses("without a thread", 0)

		o.Threads = 1
		c.SetOptions(o)
		expectPasses("with two dirty logs", 2)

		must(b.perform("keys b c"))
		c.SetOptions(o)
		<-time.After(o.Backoff - time.Millisecond)
		expectPasses("during the backoff", 2)
		<-time.After(time.Millisecond)
		expectPasses("after the backoff", 3)
	})
}

func TestCleanerWarnsWhenAShortageStopsAPass(t *testing.T) {
	t.Parallel()
	for _, shortage := range []error{syscall.EMFILE, syscall.ENOSPC} {
		b := newBroker(t, "/a")
		disk := &failingOpens{FS: b.mem, suffix: segment.CleanedSuffix}
		b.fs = disk
		b.start()
		l := b.create("orders", 0, compact(Config{SegmentBytes: 300}))
		for range 8 {
			info, err := l.AppendAsLeader(exactlyKeyed(200, ts0, "k"), 0, AppendOptions{})
			succeed(t, err)
			l.SetHighWatermark(info.LastOffset + 1)
		}
		c := NewCleaner(b.dirs, DefaultCleanerOptions())

		disk.err = shortage
		if _, err := c.CleanOne(t.Context()); !errors.Is(err, shortage) {
			t.Fatalf("the pass returned %v, want %v", err, shortage)
		}
		expect(t, "the number of warnings after a pass that failed with "+shortage.Error(), b.warnings(), 1)

		disk.err = nil
		cleaned, err := c.CleanOne(t.Context())
		succeed(t, err)
		expect(t, "whether the retry completed", cleaned, true)
		expect(t, "the number of warnings after the retry", b.warnings(), 1)
		b.stop()
	}
}

func TestCleanerSleepsOnceItIsAheadOfItsRate(t *testing.T) {
	t.Parallel()
	b := script{}.after(t, nil, nil)
	defer b.close()
	c := NewCleaner(b.dirs, CleanerOptions{MaxBytesPerSecond: 1000})
	var slept []time.Duration
	c.sleep = func(_ context.Context, d time.Duration) error {
		slept = append(slept, d)
		return nil
	}
	for _, bytes := range []int{300, 200} {
		succeed(t, c.throttle(t.Context(), bytes))
	}
	// The debt under the old rate does not carry over.
	c.SetOptions(CleanerOptions{MaxBytesPerSecond: 100})
	succeed(t, c.throttle(t.Context(), 40))
	c.SetOptions(CleanerOptions{})
	succeed(t, c.throttle(t.Context(), 1<<30))
	if want := []time.Duration{500 * time.Millisecond, 400 * time.Millisecond}; !slices.Equal(slept, want) {
		t.Errorf("the cleaner slept for %v, want %v", slept, want)
	}
}

func TestOffsetMapGrowsWithinItsMemoryAndKnowsEveryNewerRecord(t *testing.T) {
	t.Parallel()
	const from, keys, maxSlots = 100, 5000, 200_000
	key := func(i int) []byte { return fmt.Append(nil, i%keys) }
	// The second range is too wide for the bitmap, and the third needs only a part of the memory.
	for _, c := range []struct {
		offsets, firstSlots, lastSlots int
		hasBitmap                      bool
	}{
		{1e6, firstSlots, growth * firstSlots, true},
		{1e9, firstSlots, growth * firstSlots, false},
		{5001, 10003, 10003, true},
	} {
		m := newOffsetMap(from, from+int64(c.offsets), maxSlots*offsetMapEntrySize, 0.5)
		expect(t, "the first number of slots", len(m.slots), c.firstSlots)
		expect(t, "the presence of a bitmap", m.superseded != nil, c.hasBitmap)
		for i := range keys + 1 {
			expect(t, "the room for a key", m.put(key(i), from+int64(i)), true)
		}
		expect(t, "the last number of slots", len(m.slots), c.lastSlots)
		expect(t, "the number of keys", m.size, keys)
		expect(t, "the latest offset", m.latest, from+keys)
		for i := range keys + 1 {
			expect(t, "the presence of a newer record", m.newer(key(i), from+int64(i)), i == 0)
			expect(t, "the presence of a newer record than a clean one", m.newer(key(i), from-1), true)
		}
	}
}
