// Package advertise turns the configured listeners into the addresses that a node gives to clients and other nodes.
package advertise

import (
	"net"
	"strconv"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// Addresses resolves the advertised listeners of one node.
type Addresses struct {
	Config *config.Broker
	// Bound returns the address to which the named listener is bound, or nil. It is nil for a node that is not running.
	Bound func(listener string) net.Addr
}

// Listener returns a listener as it is advertised: with the bound port for port 0, and the host name for a wildcard.
func (a Addresses) Listener(l config.Listener) config.Listener {
	if l.Port == 0 && a.Bound != nil {
		if addr, ok := a.Bound(l.Name).(*net.TCPAddr); ok {
			l.Port = uint16(addr.Port)
		}
	}
	if l.Wildcard() {
		l.Host = hostName()
	}
	return l
}

// ControllerEndpoints returns the advertised controller listeners.
func (a Addresses) ControllerEndpoints() []metadata.VoterEndpoint {
	var endpoints []metadata.VoterEndpoint
	for _, l := range a.Config.AdvertisedControllers() {
		l = a.Listener(l)
		endpoints = append(endpoints, metadata.VoterEndpoint{Name: l.Name, Host: l.Host, Port: l.Port})
	}
	return endpoints
}

// Controller returns the first advertised controller listener as host:port, or "" if there is none.
func (a Addresses) Controller() string {
	endpoints := a.ControllerEndpoints()
	if len(endpoints) == 0 {
		return ""
	}
	return net.JoinHostPort(endpoints[0].Host, strconv.Itoa(int(endpoints[0].Port)))
}
