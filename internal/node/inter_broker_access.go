package node

import "github.com/stelelog/stele/internal/security/authn"

// InterBrokerAccess lets a client in a broker's process connect to the cluster as the broker itself does.
type InterBrokerAccess struct {
	// Advertised and Bound are the addresses (host:port) of the inter-broker listener. Behind a port mapping, as in a
	// container, the broker can reach only Bound.
	Advertised, Bound string
	// Credentials is nil for a plaintext listener. The node closes it.
	Credentials *authn.Client
}

// InterBrokerAccess describes the inter-broker listener of a node that is ready.
func (n *Node) InterBrokerAccess() (access InterBrokerAccess, isBroker bool) {
	b := n.broker
	if b.lifecycle == nil {
		return access, false
	}
	listener := b.config.InterBrokerListener()
	access = InterBrokerAccess{Advertised: b.interBrokerAddress(b.id), Bound: b.server.Addr(listener).String()}
	if secured := b.security.secured(listener); secured != nil {
		access.Credentials = secured.Client()
	}
	return access, true
}
