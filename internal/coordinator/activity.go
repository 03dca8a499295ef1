package coordinator

import (
	"errors"
	"sync/atomic"
	"time"
)

// counts is what the shards of one kind have done together.
type counts struct{ loads, loadTime, batches, records, failed atomic.Int64 }

// Activity is what the shards of one internal topic are doing, and have done since the process began.
type Activity struct {
	Loading  int // shards that read their log, or wait for it to be replicated
	Failed   int // shards whose log could not be read
	Queued   int // events that wait for their shard
	Loads    int64
	LoadTime time.Duration // of all loads together
	// Batches and Records were appended; FailedBatches could not be, or were not replicated in time.
	Batches, Records, FailedBatches int64
}

// Activity waits for no shard, so it also tells of one that is stuck.
func (h *host[S, R]) Activity() Activity {
	c := &h.counts
	a := Activity{
		Loads: c.loads.Load(), LoadTime: time.Duration(c.loadTime.Load()),
		Batches: c.batches.Load(), Records: c.records.Load(), FailedBatches: c.failed.Load(),
	}
	for _, one := range h.all() {
		a.Queued += len(one.events)
		if err := one.unavailable(); errors.Is(err, ErrLoading) {
			a.Loading++
		} else if err != nil {
			a.Failed++
		}
	}
	return a
}
