package node

import (
	"context"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/server/fetchsession"
	"github.com/stelelog/stele/internal/server/network"
)

// connectionMemory is the part of the memory limit, in bytes, for which one connection is accepted. An idle connection
// takes about a sixth of it.
const connectionMemory = 64 << 10

// guaranteedConnectionMemory is the part of the memory limit, in bytes, for which an owner keeps one connection even when
// memory is short. At their worst, those connections take a seventh of the limit.
const guaranteedConnectionMemory = 1 << 20

// requestLimits returns the configured limits on requests. Defaults are lowered to fit a process limited to limit bytes.
func requestLimits(settings config.BrokerValues, limit int64) network.RequestLimits {
	limits := network.RequestLimits{
		MaxRequest:    settings.Int(config.SocketRequestMaxBytes),
		RequestMemory: settings.Long(config.QueuedMaxRequestBytes),
		MaxResponse:   min(2*network.DefaultRequestMemory, limit/8),
	}
	limits.BudgetSize = limits.RequestMemory
	if limits.RequestMemory <= 0 {
		limits.BudgetSize = min(network.DefaultRequestMemory, limit/16)
		limits.RequestMemory = min(network.DefaultRequestMemory, limit/8)
	}
	return limits
}

// sessionLimits returns the configured limits on fetch sessions, for a process limited to limit bytes.
func sessionLimits(settings config.BrokerValues, limit int64) fetchsession.Limits {
	return fetchsession.Limits{
		Slots: settings.Int(config.MaxIncrementalFetchSessionCacheSlots),
		Bytes: int(settings.LongOrAtMost(config.MaxIncrementalFetchSessionCacheBytes, limit/32)),
	}
}

// watchMemory tells the server about each shortage of memory, until the node stops.
func (n *Node) watchMemory() {
	n.runUntilStop(func(ctx context.Context) {
		for {
			select {
			case <-ctx.Done():
				return
			case <-n.opts.MemoryShortages:
				n.server.MemoryIsShort()
			}
		}
	})
}

// producerMemory is the part of the memory limit, in bytes, for which one producer state is allowed by default. A state
// takes about 250 bytes. With 1 GiB, 1,000 producers on 256 partitions fit twice, as they must after a restart of all of
// them.
const producerMemory = 1536

// smallSegmentMemory is the part of the memory limit, in bytes, for which one small segment is allowed by default. A
// segment takes about 600 bytes, and four files.
const smallSegmentMemory = 8 << 10
