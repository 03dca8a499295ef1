package node

import (
	"context"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// isolationChanged tells the operator that the broker turns applications away, or no longer does.
func (b *brokerPart) isolationChanged(standing *lifecycle.Standing) {
	entry := events.Entry{Reason: events.BrokerIsolationEnded, Info: events.BrokerInfo{Broker: b.id}}
	if !standing.Isolated {
		if standing.Overruled {
			entry.Cause = "an operator has declared the other nodes down"
		}
		b.readiness.Met(readyCluster)
		b.ledger.Record(b.logger, entry)
		return
	}
	entry.Reason, entry.Cause = events.BrokerIsolated, "it "+standing.Problem()
	b.readiness.NotMet(readyCluster, "this broker "+standing.Problem())
	b.ledger.Record(b.logger, entry)
	// A write or a JoinGroup would wait for up to minutes for brokers that no longer follow this one. A Fetch ends by itself,
	// and its connection may still read committed records.
	b.server.CloseBusyConnections(api.ErrIsolated, func(key int16) bool { return key != wire.KeyFetch })
}

// coordinatorBroker implements coordinator.Broker. The coordinators are created before the lifecycle.
type coordinatorBroker struct{ *brokerPart }

func (b coordinatorBroker) IsIsolated() bool { return b.lifecycle.Standing().Isolated }

func (b coordinatorBroker) LatestConnection() uint64 { return b.server.LatestConnection() }

func (b coordinatorBroker) ConfirmLeadership(ctx context.Context, claims []kafka.Leadership) []bool {
	return b.lifecycle.ConfirmLeadership(ctx, claims)
}
