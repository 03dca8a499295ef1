package node

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
)

const (
	// leastWorkingMemory keeps existing producers and groups working if the limit of their coordinator is set very low.
	leastWorkingMemory = 4 << 20
	// rejectionLogInterval is the least time between two warnings about the same limit.
	rejectionLogInterval = 10 * time.Second
)

// coordinatorMemory holds the limits on the state of a broker's coordinators.
type coordinatorMemory struct {
	groups, existingGroups             timeline.Memory
	shareState, shareSessions          timeline.Memory
	transactionalIDs, openTransactions timeline.Memory

	groupSizes       atomic.Pointer[group.MaxSizes]
	maxShareSessions atomic.Int64
}

// configure sets the limits from the broker's settings. Defaults are lowered to fit a process limited to limit bytes.
func (m *coordinatorMemory) configure(settings config.BrokerValues, limit int64) {
	groups := settings.LongOrAtMost(config.GroupCoordinatorMaxBytes, limit/4)
	m.groups.SetMax(groups)
	m.existingGroups.SetMax(max(groups/8, leastWorkingMemory))
	// Share groups have no offsets that wait a week to expire, so their default is lower.
	shares := settings.LongOrAtMost(config.GroupCoordinatorMaxBytes, limit/8) / 2
	m.shareState.SetMax(shares)
	m.shareSessions.SetMax(shares)
	ids := settings.LongOrAtMost(config.TransactionCoordinatorMaxBytes, txn.DefaultMemory(limit))
	m.transactionalIDs.SetMax(ids)
	m.openTransactions.SetMax(max(ids/8, leastWorkingMemory))
	m.groupSizes.Store(new(group.NewMaxSizes(settings)))
	m.maxShareSessions.Store(int64(settings.Int(config.GroupShareMaxShareSessions)))
}

// logRejections makes each limit warn when it rejects an owner. It must be called before the coordinators start.
func (m *coordinatorMemory) logRejections(logger *slog.Logger) {
	const forGroups, forTransactions = "group.coordinator.max.bytes", "transaction.coordinator.max.bytes"
	m.groups.OnReject = rejectionLogger(logger, "groups and offsets", forGroups)
	m.existingGroups.OnReject = rejectionLogger(logger, "growth of existing groups", forGroups)
	m.shareState.OnReject = rejectionLogger(logger, "share partitions", forGroups)
	m.shareSessions.OnReject = rejectionLogger(logger, "share sessions", forGroups)
	m.transactionalIDs.OnReject = rejectionLogger(logger, "transactional ids", forTransactions)
	m.openTransactions.OnReject = rejectionLogger(logger, "open transactions", forTransactions)
}

func rejectionLogger(logger *slog.Logger, resource, setting string) func(owner fair.Owner, held, limit int64) {
	var mu sync.Mutex
	var logged time.Time
	return func(owner fair.Owner, held, limit int64) {
		mu.Lock()
		due := time.Since(logged) >= rejectionLogInterval
		if due {
			logged = time.Now()
		}
		mu.Unlock()
		if due {
			logger.Warn("request rejected: its owner has used up its share of the memory; remove what the owner no "+
				"longer needs, or raise the setting", "resource", resource, "owner", string(owner), "heldBytes", held,
				"limitBytes", limit, "setting", setting)
		}
	}
}
