package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Listener is one endpoint of listeners or advertised.listeners. An empty host means every address.
type Listener struct {
	Name string
	Host string
	Port uint16
}

// Address returns host:port, with IPv6 hosts in brackets.
func (l Listener) Address() string {
	host := l.Host
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + strconv.Itoa(int(l.Port))
}

// Wildcard reports whether the listener binds all interfaces, so that its host cannot be advertised.
func (l Listener) Wildcard() bool {
	addr, err := netip.ParseAddr(l.Host)
	return l.Host == "" || (err == nil && addr.IsUnspecified())
}

// ParseListeners reads a list of NAME://host:port. Names are compared in upper case and must be unique.
func ParseListeners(text string) ([]Listener, error) {
	var out []Listener
	for _, part := range SplitList(text) {
		name, address, ok := strings.Cut(part, "://")
		if !ok {
			return nil, fmt.Errorf("%q is not of the form NAME://host:port", part)
		}
		l := Listener{Name: trimmedUpper(name)}
		if l.Name == "" {
			return nil, fmt.Errorf("%q has no listener name", part)
		}
		host, portText, hasPort := strings.CutLast(address, ":")
		if !hasPort {
			return nil, fmt.Errorf("%q has no port", part)
		}
		port, err := strconv.ParseUint(portText, 10, 16)
		if err != nil {
			return nil, fmt.Errorf("%q: port must be 0 to 65535", part)
		}
		l.Port = uint16(port)
		l.Host = host
		if h, ok := strings.CutPrefix(l.Host, "["); ok {
			h, closed := strings.CutSuffix(h, "]")
			if _, err := netip.ParseAddr(h); err != nil || !closed {
				return nil, fmt.Errorf("%q: invalid IP address in brackets", part)
			}
			l.Host = h
		} else if _, err := netip.ParseAddr(l.Host); err != nil && strings.ContainsAny(l.Host, ":/") {
			return nil, fmt.Errorf("%q: the host is neither a name nor an IP address", part)
		}
		if slices.ContainsFunc(out, func(o Listener) bool { return o.Name == l.Name }) {
			return nil, fmt.Errorf("listener name %s is given twice", l.Name)
		}
		out = append(out, l)
	}
	return out, nil
}

// SecurityProtocol is a listener's security protocol, numbered as in broker registrations.
type SecurityProtocol int16

// Kafka's security protocols.
const (
	Plaintext     SecurityProtocol = 0
	SSL           SecurityProtocol = 1
	SASLPlaintext SecurityProtocol = 2
	SASLSSL       SecurityProtocol = 3
)

var securityProtocols = map[string]SecurityProtocol{
	"PLAINTEXT": Plaintext, "SSL": SSL, "SASL_PLAINTEXT": SASLPlaintext, "SASL_SSL": SASLSSL,
}

// ParseSecurityProtocol returns the protocol with the given name, in any case.
func ParseSecurityProtocol(name string) (SecurityProtocol, bool) {
	p, ok := securityProtocols[trimmedUpper(name)]
	return p, ok
}

func (p SecurityProtocol) String() string {
	return [...]string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}[p]
}

// TLS reports whether connections are encrypted.
func (p SecurityProtocol) TLS() bool { return p == SSL || p == SASLSSL }

// SASL reports whether clients must authenticate with SASL.
func (p SecurityProtocol) SASL() bool { return p == SASLPlaintext || p == SASLSSL }

// ErrNoSecurityProtocol means that listener.security.protocol.map has no valid entry for a listener.
var ErrNoSecurityProtocol = errors.New("no security protocol is configured for this listener; " +
	"add NAME:PROTOCOL with PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")

// SecurityProtocol looks up a listener in listener.security.protocol.map. If the map is not set, controller listeners
// default to PLAINTEXT, unless another listener is secured: the omission is then more likely a mistake.
func (b *Broker) SecurityProtocol(listener string) (SecurityProtocol, error) {
	for _, pair := range SplitList(b.String(ListenerSecurityProtocolMap)) {
		name, protocol, _ := strings.Cut(pair, ":")
		if trimmedUpper(name) == trimmedUpper(listener) {
			if p, ok := securityProtocols[trimmedUpper(protocol)]; ok {
				return p, nil
			}
			return 0, fmt.Errorf("listener %s, protocol %q: %w", listener, protocol, ErrNoSecurityProtocol)
		}
	}
	secured := func(l Listener) bool { return securityProtocols[l.Name] != Plaintext }
	if !b.IsSet(ListenerSecurityProtocolMap) && b.isControllerListener(listener) &&
		!slices.ContainsFunc(b.ClientListeners(), secured) {
		return Plaintext, nil
	}
	return 0, fmt.Errorf("listener %s: %w", listener, ErrNoSecurityProtocol)
}

func (b *Broker) isControllerListener(name string) bool {
	return slices.ContainsFunc(b.List(ControllerListenerNames), func(n string) bool {
		return trimmedUpper(n) == name
	})
}

// ClientListeners returns the endpoints that clients and brokers connect to.
func (b *Broker) ClientListeners() []Listener { return b.listeners(false) }

// ControllerListeners returns the endpoints of the controller in the order of controller.listener.names. Other nodes
// connect to the first.
func (b *Broker) ControllerListeners() []Listener {
	listeners, names := b.listeners(true), SplitList(trimmedUpper(b.String(ControllerListenerNames)))
	slices.SortFunc(listeners, func(x, y Listener) int {
		return slices.Index(names, x.Name) - slices.Index(names, y.Name)
	})
	return listeners
}

func (b *Broker) listeners(controller bool) []Listener {
	all, _ := ParseListeners(b.String(Listeners))
	return slices.DeleteFunc(all, func(l Listener) bool { return b.isControllerListener(l.Name) != controller })
}

// AdvertisedListeners returns the non-controller entries of advertised.listeners, or the client listeners if it is not
// set. The caller replaces port 0 by the bound port, and a wildcard by the host name.
func (b *Broker) AdvertisedListeners() []Listener {
	text, ok := b.Values().Text(AdvertisedListeners)
	if !ok {
		return b.ClientListeners()
	}
	all, _ := ParseListeners(text)
	return slices.DeleteFunc(all, func(l Listener) bool { return b.isControllerListener(l.Name) })
}

// AdvertisedControllers returns the endpoints at which other nodes reach this controller: each controller listener as
// advertised.listeners has it, or else as it is bound. A wildcard becomes this node's address in
// controller.quorum.voters. The caller replaces port 0 by the bound port, and a remaining wildcard by the host name.
func (b *Broker) AdvertisedControllers() []Listener {
	listeners := b.ControllerListeners()
	text, _ := b.Values().Text(AdvertisedListeners)
	advertised, _ := ParseListeners(text)
	voters, _ := b.QuorumVoters()
	self := slices.IndexFunc(voters, func(v QuorumVoter) bool { return int(v.ID) == b.Int(NodeID) })
	for i, l := range listeners {
		if at := slices.IndexFunc(advertised, func(a Listener) bool { return a.Name == l.Name }); at >= 0 {
			listeners[i] = advertised[at]
		}
		if self >= 0 && listeners[i].Wildcard() {
			listeners[i].Host = voters[self].Host
			if i == 0 {
				listeners[i].Port = voters[self].Port
			}
		}
	}
	return listeners
}

func hasListener(listeners []Listener, name string) bool {
	return slices.ContainsFunc(listeners, func(l Listener) bool { return l.Name == name })
}

// InterBrokerListener returns inter.broker.listener.name. If that is not set, it returns the advertised listener named
// after security.inter.broker.protocol, or else the first with that protocol.
func (b *Broker) InterBrokerListener() string {
	if name := b.String(InterBrokerListenerName); name != "" {
		return trimmedUpper(name)
	}
	protocol := trimmedUpper(b.String(SecurityInterBrokerProtocol))
	clients := b.AdvertisedListeners()
	if hasListener(clients, protocol) {
		return protocol
	}
	want := securityProtocols[protocol]
	for _, l := range clients {
		if p, err := b.SecurityProtocol(l.Name); err == nil && p == want {
			return l.Name
		}
	}
	if len(clients) > 0 {
		return clients[0].Name
	}
	return ""
}

// QuorumVoter is one entry of controller.quorum.voters.
type QuorumVoter struct {
	ID   int32
	Host string
	Port uint16
}

// QuorumVoters parses controller.quorum.voters (id@host:port). It returns *ValueError for a malformed or duplicate
// entry.
func (b *Broker) QuorumVoters() ([]QuorumVoter, error) {
	var out []QuorumVoter
	for _, part := range b.List(ControllerQuorumVoters) {
		voter, ok := parseQuorumVoter(part)
		if !ok {
			return nil, &ValueError{"controller.quorum.voters", part, "id@host:port"}
		}
		if slices.ContainsFunc(out, func(v QuorumVoter) bool { return v.ID == voter.ID }) {
			return nil, &ValueError{"controller.quorum.voters", part, "a list of distinct ids"}
		}
		out = append(out, voter)
	}
	return out, nil
}

// QuorumBootstrapServers returns controller.quorum.bootstrap.servers as host:port. As in Kafka, an entry may begin with
// a listener name, which is ignored.
func (b *Broker) QuorumBootstrapServers() ([]string, error) {
	var out []string
	for _, part := range b.List(ControllerQuorumBootstrapServers) {
		named := part
		if !strings.Contains(part, "://") {
			named = "V://" + part
		}
		listeners, err := ParseListeners(named)
		if err != nil {
			return nil, &ValueError{"controller.quorum.bootstrap.servers", part, "host:port"}
		}
		out = append(out, listeners[0].Address())
	}
	return out, nil
}

// Duration returns a time setting; see Values.Duration.
func (b *Broker) Duration(key BrokerNumber) time.Duration { return b.Values().Duration(key) }
