package node

import (
	"net"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Replicas returns the replica manager, or nil if the node has no broker role.
func (n *Node) Replicas() *replica.Manager { return n.replicas }

// Quorum returns the quorum member, or nil if the node has no controller role.
func (n *Node) Quorum() *quorum.Host { return n.host }

// BrokerEpoch returns the broker epoch, or -1 if no broker has registered.
func (n *Node) BrokerEpoch() int64 {
	if n.broker == nil {
		return -1
	}
	return n.broker.Epoch()
}

// Image returns the metadata that the broker has applied. The node must have the broker role.
func (n *Node) Image() *metadata.Image { return n.broker.Image() }

// ID returns node.id.
func (n *Node) ID() int32 { return n.id }

// ClusterID returns the cluster ID stored in the node's directories.
func (n *Node) ClusterID() string { return n.plan.ClusterID }

// Addr returns the bound address of the named listener.
func (n *Node) Addr(listener string) net.Addr { return n.server.Addr(listener) }

// Ledger returns the node's in-memory event history.
func (n *Node) Ledger() *ledger.Ledger { return n.ledger }

// NotReady returns the unmet conditions that /readyz reports. It is empty when the node is ready.
func (n *Node) NotReady() []string { return n.readiness.Missing() }

// Broker returns the broker lifecycle, or nil if the node has no broker role.
func (n *Node) Broker() *broker.Broker { return n.broker }

// Incarnation returns the random ID with which this run of the node registers.
func (n *Node) Incarnation() kafka.UUID { return n.incarnation }
