package node

import (
	"net"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Replicas returns the replica manager, or nil if the node has no broker role.
func (n *Node) Replicas() *replica.Manager { return n.broker.replicas }

// Quorum returns the quorum member, or nil if the node has no controller role.
func (n *Node) Quorum() *quorum.Host { return n.controller.host }

// BrokerEpoch returns the broker epoch, or -1 if no broker has registered.
func (n *Node) BrokerEpoch() int64 {
	if n.broker.lifecycle == nil {
		return -1
	}
	return n.broker.lifecycle.Epoch()
}

// Image returns the metadata that the broker has applied. The node must have the broker role.
func (n *Node) Image() *metadata.Image { return n.broker.lifecycle.Image() }

// ID returns node.id.
func (n *Node) ID() int32 { return n.id }

// ClusterID returns the cluster ID stored in the node's directories.
func (n *Node) ClusterID() string { return n.data.ClusterID }

// Identity returns the cluster, node and metadata directory IDs that identify this node in the quorum.
func (n *Node) Identity() quorum.Identity { return n.data.Identity() }

// Addr returns the bound address of the named listener.
func (n *Node) Addr(listener string) net.Addr { return n.server.Addr(listener) }

// HTTPAddr returns the bound address of http.listen, or nil if there is none.
func (n *Node) HTTPAddr() net.Addr {
	if n.http.endpoint == nil {
		return nil
	}
	return n.http.endpoint.Addr()
}

// Tier returns the tier manager, or nil unless the node is a broker with tiered storage.
func (n *Node) Tier() *tier.Manager { return n.broker.tier }

// RestorePoints returns the service that takes restore points, or nil unless the node is a broker that may write to a store.
func (n *Node) RestorePoints() *restorepoint.Service { return n.broker.points }

// Ledger returns the node's in-memory event history.
func (n *Node) Ledger() *events.Ledger { return n.ledger }

// Clocks returns what the node knows about the clocks of the other brokers.
func (n *Node) Clocks() *clock.Majority { return &n.clocks }

// NotReady returns the unmet conditions that /readyz reports. It is empty when the node is ready.
func (n *Node) NotReady() []string { return n.readiness.Missing() }

// Broker returns the broker lifecycle, or nil if the node has no broker role.
func (n *Node) Broker() *lifecycle.Broker { return n.broker.lifecycle }

// Incarnation returns the random ID with which this run of the node registers.
func (n *Node) Incarnation() kafka.UUID { return n.incarnation }
