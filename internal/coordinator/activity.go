package coordinator

import (
	"errors"
	"sync/atomic"
	"time"
)

// counts holds the counters shared by all shards of a host.
type counts struct{ loads, loadTime, batches, records, failed atomic.Int64 }

// Activity holds one coordinator's gauges, and its counters since process start.
type Activity struct {
	Loading  int // shards that read their log, or wait for it to be replicated
	Failed   int // shards whose log could not be read
	Queued   int // events that wait for their shard
	Loads    int64
	LoadTime time.Duration // total of all loads
	// Batches and Records count successful appends. FailedBatches counts failed appends and replication timeouts.
	Batches, Records, FailedBatches int64
}

// Activity returns the current values without waiting for any shard, so it works even if one is stuck.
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
