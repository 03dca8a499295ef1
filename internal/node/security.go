package node

import (
	"fmt"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/wire"
)

// checkSecurityProtocols refuses a configuration that asks for protection which this version does not give: a node
// that came up all the same would let anybody in where its owner believes it guarded.
func checkSecurityProtocols(c *config.Broker) error {
	for _, l := range append(c.ClientListeners(), c.ControllerListeners()...) {
		protocol, err := c.SecurityProtocol(l.Name)
		if err != nil {
			return err
		}
		if protocol != config.Plaintext {
			return fmt.Errorf("listener %s: TLS and SASL are not served by this version: map it to PLAINTEXT in listener.security.protocol.map and guard its port by other means", l.Name)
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
