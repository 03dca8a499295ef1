package coordinator

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// limitsTimeout bounds how long Limits waits for busy shards. It is short because doctor takes a broker whose status is
// late for a hung one.
const limitsTimeout = 200 * time.Millisecond

// Limits returns the usage of the memory for groups, and of the limits on their size. The groups of shards that are
// loading or busy count towards the memory, but are not considered for the largest group.
func (r *Runtime) Limits() []extension.LimitUsage {
	ctx, cancel := context.WithTimeout(context.Background(), limitsTimeout)
	defer cancel()
	usage := group.NewUsage(r.config)
	for _, one := range r.all() {
		before := usage // a shard may still read it after the timeout
		after, err := read(ctx, one, func(s *group.Shard, _ time.Time) group.Usage { return s.AddUsage(before) })
		if err == nil {
			usage = after
		}
	}
	return usage.Limits()
}

// MemoryLimit returns the effective group.coordinator.max.bytes. The runtime's configuration must have a Memory.
func (r *Runtime) MemoryLimit() int64 { return r.config.Memory.Limit() }

// Limits returns the usage of the memory for transactional ids and for open transactions. The ids of shards that are
// loading or busy count towards the use, but not towards its growth.
func (t *Transactions) Limits() []extension.LimitUsage {
	ctx, cancel := context.WithTimeout(context.Background(), limitsTimeout)
	defer cancel()
	var growth txn.Growth
	for _, one := range t.all() {
		part, _ := read(ctx, one, func(s *txn.Shard, _ time.Time) txn.Growth { return s.Growth() })
		growth.Add(part)
	}
	ids := t.opts.Config.Memory.Usage("transaction.coordinator.max.bytes")
	ids.GrowthPerHour = growth.PerHour()
	ids.Projected = int64(float64(ids.GrowthPerHour) * t.opts.Config.IDExpiration.Hours())
	return []extension.LimitUsage{ids, t.opts.Config.ActiveMemory.Usage("open-transaction-memory")}
}

// Limits returns the usage of the memory for the state of share partitions.
func (c *Shares) Limits() []extension.LimitUsage {
	return []extension.LimitUsage{c.memory.Usage("share-state-memory")}
}
