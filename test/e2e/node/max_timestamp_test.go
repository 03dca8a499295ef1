package node

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"
)

// Concurrent max timestamp lookups never decrease and no produce
// fails while segments roll with unordered timestamps. It runs for two seconds; set E071_SECONDS=60 for the full case.
func TestMaxTimestampNeverFallsUnderARollingWriter(t *testing.T) {
	t.Parallel()
	n := shared(t)
	writer := n.dial(t)
	tp := writer.topic(1, "segment.bytes=1048576")
	length := 2 * time.Second
	if os.Getenv("E071_SECONDS") != "" {
		d, err := time.ParseDuration(os.Getenv("E071_SECONDS") + "s")
		if err != nil {
			t.Fatal(err)
		}
		length = d
	}
	const first = 1749554797191
	writer.mustProduce(tp, 0, sized(100_000, first))
	until := time.Now().Add(length)
	lasts := func(c *client) { // extend the connection's deadline
		if err := c.conn.SetDeadline(until.Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
	}
	lasts(writer)
	var asking sync.WaitGroup
	writing, done := context.WithCancel(t.Context())
	defer done()
	for range 16 {
		c := n.dial(t)
		lasts(c)
		asking.Go(func() {
			for best := int64(0); writing.Err() == nil; {
				p := c.offset(11, tp, 0, -3, -1)
				if p.ErrorCode != 0 || p.Timestamp < best {
					t.Errorf("the largest timestamp fell from %d to %d, error %d", best, p.Timestamp, p.ErrorCode)
					return
				}
				best = p.Timestamp
			}
		})
	}
	written := int64(1)
	for ; time.Now().Before(until) || written < 30; written++ { // three segments, however slow the machine
		ts := first + written
		if written%2 == 1 {
			ts -= 250
		}
		if base := writer.mustProduce(tp, 0, sized(100_000, ts)); base != written {
			t.Fatalf("batch at %d, want %d", base, written)
		}
	}
	done()
	asking.Wait()
	if end := writer.end(tp); end != written {
		t.Errorf("%d batches written, the log ends at %d", written, end)
	}
}
