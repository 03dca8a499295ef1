package node

import (
	"fmt"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/wire"
)

// checkSecurityProtocols rejects TLS and SASL listeners, which are not implemented. Serving them as plaintext would
// expose a node that its operator believes is secured.
func checkSecurityProtocols(c *config.Broker) error {
	for _, l := range append(c.ClientListeners(), c.ControllerListeners()...) {
		protocol, err := c.SecurityProtocol(l.Name)
		if err != nil {
			return err
		}
		if protocol != config.Plaintext {
			return fmt.Errorf("listener %s: TLS and SASL are not supported by this version: map it to PLAINTEXT in listener.security.protocol.map and restrict access to its port", l.Name)
		}
	}
	return nil
}

// dialers holds one dialer for each listener to which a node sends requests.
type dialers struct {
	controller  wire.Dialer // controller.listener.names
	interBroker wire.Dialer // inter.broker.listener.name
}

// newDialers returns plaintext dialers; checkSecurityProtocols has rejected every other protocol.
func newDialers(transport wire.DialFunc) dialers {
	return dialers{controller: wire.Dialer{Transport: transport}, interBroker: wire.Dialer{Transport: transport}}
}
