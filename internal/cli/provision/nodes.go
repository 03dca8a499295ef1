package provision

import (
	"errors"
	"fmt"
	"math"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A node's other ports follow from its client port: 9092 gives 9093, 9094, 9095, 9644 and 8081.
const (
	defaultPort          = 9092
	controllerPortOffset = 1
	publicPortOffset     = 2
	brokersPortOffset    = 3
	httpPortOffset       = 552
	registryPortOffset   = -1011
)

// redundancy is the number of voters and of replicas in a cluster of several nodes. It tolerates the loss of one node.
const redundancy = 3

// Placement says where new nodes run.
type Placement struct {
	// Hosts has a HOST or HOST:PORT for each node, at which the other nodes reach it. The default port is 9092.
	Hosts []string
	// Racks is empty, or has the rack or availability zone of each node.
	Racks []string
	// PublicNames is empty, or has a HOST or HOST:PORT for each node, at which clients in another network reach it.
	PublicNames []string
}

// Address is a host name or an IP address, with a port.
type Address struct {
	Host string `json:"host"`
	Port int    `json:"port"`
}

func (a Address) String() string { return net.JoinHostPort(a.Host, strconv.Itoa(a.Port)) }

func (a Address) plus(portOffset int) Address { return Address{a.Host, a.Port + portOffset} }

// IsLoopback reports whether only the same machine can reach the address.
func (a Address) IsLoopback() bool { return a.Host == "localhost" || net.ParseIP(a.Host).IsLoopback() }

// hostName requires a letter in the last label, so that a mistyped IP address is no name.
var hostName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]*[a-z0-9])?\.)*([0-9][0-9-]*)?[a-z]([a-z0-9-]*[a-z0-9])?$`)

func parseAddress(text string, portIfNone int) (Address, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	host, portText, err := net.SplitHostPort(text)
	if err != nil {
		host, portText = strings.Trim(text, "[]"), strconv.Itoa(portIfNone)
	}
	ip := net.ParseIP(host)
	port, err := strconv.Atoi(portText)
	switch {
	case ip == nil && !hostName.MatchString(host), err != nil:
		return Address{}, fmt.Errorf("%q is not a host name or an IP address, with an optional :PORT", text)
	case ip.IsUnspecified():
		return Address{}, fmt.Errorf("nobody can connect to %s: use the machine's name or its own address", host)
	case port < 1 || port > math.MaxUint16-httpPortOffset:
		return Address{}, fmt.Errorf("the port of %s must be between 1 and %d", text, math.MaxUint16-httpPortOffset)
	case ip != nil:
		host = ip.String()
	}
	return Address{host, port}, nil
}

// Node describes one node of a cluster directory.
type Node struct {
	ID      int     `json:"id"`
	Address Address `json:"address"`
	// Public is the address for clients in another network. It must lead to PublicPort.
	Public Address `json:"public,omitzero"`
	Rack   string  `json:"rack,omitempty"`
	// Voter is set if the node is a controller as well as a broker.
	Voter bool `json:"voter"`

	// hasNoBrokersListener is set in a directory of release 0.1.0, whose nodes log in with a password on the client listener.
	hasNoBrokersListener bool
	// hasNoRegistry is set if the schema registry is off, as it is in a directory of release 0.1.0.
	hasNoRegistry bool
	// brokersHost and voterHost are the hosts at which the other nodes reach this one. They are empty before its settings exist.
	brokersHost, voterHost string
	// sharedHost is the host of Site.SharedName, or empty.
	sharedHost string
}

// Dir returns the name of the node's directory.
func (n Node) Dir() string { return fmt.Sprint("node-", n.ID) }

// HasPublicName reports whether the node has a listener for clients in another network.
func (n Node) HasPublicName() bool { return n.Public.Host != "" }

// PublicPort returns the port on which the node listens for the clients of its public name.
func (n Node) PublicPort() int { return n.Address.Port + publicPortOffset }

// BrokersAddress returns the address at which the other nodes replicate from this one.
func (n Node) BrokersAddress() Address { return n.Address.plus(brokersPortOffset) }

// ConsoleURL returns the address of the node's console.
func (n Node) ConsoleURL() string { return "https://" + n.Address.plus(httpPortOffset).String() }

func (n Node) commonName() string { return "stele-" + n.Dir() }

// hosts returns the names and IP addresses that the node's certificate needs.
func (n Node) hosts() []string {
	return slices.DeleteFunc([]string{n.Address.Host, n.Public.Host, n.sharedHost}, func(host string) bool { return host == "" })
}

// loginHosts returns the names and IP addresses that the certificate in the node's loginFile needs.
func (n Node) loginHosts() []string {
	return slices.DeleteFunc([]string{n.Address.Host, n.brokersHost, n.voterHost}, func(host string) bool { return host == "" })
}

// addresses returns all addresses that must lead to this node and to no other.
func (n Node) addresses() []Address {
	all := []Address{n.Address, n.Address.plus(controllerPortOffset), n.Address.plus(httpPortOffset)}
	if !n.hasNoBrokersListener {
		all = append(all, n.BrokersAddress())
	}
	if !n.hasNoRegistry {
		all = append(all, RegistryAddress(n.Address))
	}
	if n.HasPublicName() {
		all = append(all, n.Address.plus(publicPortOffset), n.Public)
	}
	return slices.Compact(all) // the public name may be the node's own host
}

// RegistryAddress returns the address of the schema registry that belongs to a client listener.
func RegistryAddress(client Address) Address {
	const firstUnprivilegedPort, nextFreeOffset = 1024, brokersPortOffset + 1
	if client.Port+registryPortOffset < firstUnprivilegedPort {
		return client.plus(nextFreeOffset)
	}
	return client.plus(registryPortOffset)
}

// bound returns the address of the node's client listener on its machine. A machine may not own the address by which others reach
// it, or may resolve its own name to loopback. So a node listens on all addresses, unless it is meant only for its own machine.
func (n Node) bound() Address {
	if n.Address.IsLoopback() {
		return n.Address
	}
	return Address{Port: n.Address.Port}
}

// brokersEntries returns what the listener between the brokers adds to listeners and to advertised.listeners.
func (n Node) brokersEntries() (listener, advertised string) {
	const start = "," + brokersListener + "://"
	return start + n.bound().plus(brokersPortOffset).String(), start + n.BrokersAddress().String()
}

// ownSettings returns the settings in which the nodes of a cluster differ.
func (n Node) ownSettings() map[string]string {
	bound := n.bound()
	roles := "broker"
	listeners := ClientListener + "://" + bound.String()
	advertised := ClientListener + "://" + n.Address.String()
	if n.Voter {
		roles += ",controller"
		listeners += "," + controllerListener + "://" + bound.plus(controllerPortOffset).String()
	}
	if n.HasPublicName() {
		listeners += "," + publicListener + "://" + bound.plus(publicPortOffset).String()
		advertised += "," + publicListener + "://" + n.Public.String()
	}
	if !n.hasNoBrokersListener {
		listener, advertisedListener := n.brokersEntries()
		listeners += listener
		advertised += advertisedListener
	}
	settings := map[string]string{
		"node.id": strconv.Itoa(n.ID), "process.roles": roles, "listeners": listeners, "advertised.listeners": advertised,
		"http.listen": bound.plus(httpPortOffset).String(),
	}
	if !n.hasNoRegistry {
		settings[registrySetting] = RegistryAddress(bound).String()
	}
	if n.Rack != "" {
		settings["broker.rack"] = n.Rack
	}
	return settings
}

// sizeSettings returns the settings that depend on whether the cluster has one node or several.
func sizeSettings(nodes []Node) map[string]string {
	var voters []string
	for _, n := range nodes {
		if n.Voter {
			voters = append(voters, fmt.Sprintf("%d@%s", n.ID, n.Address.plus(controllerPortOffset)))
		}
	}
	replicas := min(len(nodes), redundancy)
	return map[string]string{
		"controller.quorum.voters":   strings.Join(voters, ","),
		"default.replication.factor": strconv.Itoa(replicas),
		"min.insync.replicas":        strconv.Itoa(max(1, replicas-1)),
	}
}

// extend returns the existing nodes, which are sorted by ID, followed by the new nodes. No new node is a voter yet.
func (p Placement) extend(existing []Node) ([]Node, error) {
	switch count := len(p.Hosts); {
	case count == 0:
		return nil, errors.New("--nodes is missing: list the host names or IP addresses of the machines")
	case len(p.Racks) > 0 && len(p.Racks) != count:
		return nil, fmt.Errorf("--racks needs one rack for each node, but has %d for %d", len(p.Racks), count)
	case len(p.PublicNames) > 0 && len(p.PublicNames) != count:
		return nil, fmt.Errorf("--public-names needs one address for each node, but has %d for %d: clients connect to "+
			"every node, so give each its own name, or its own port as in NAME:19092,NAME:19093", len(p.PublicNames), count)
	}
	nodes := slices.Clone(existing)
	for i, host := range p.Hosts {
		address, err := parseAddress(host, defaultPort)
		if err != nil {
			return nil, fmt.Errorf("--nodes: %w", err)
		}
		n := Node{ID: 1, Address: address}
		if len(nodes) > 0 {
			n.ID = nodes[len(nodes)-1].ID + 1
			n.hasNoBrokersListener, n.sharedHost = nodes[0].hasNoBrokersListener, nodes[0].sharedHost
			n.hasNoRegistry = nodes[0].hasNoRegistry
		}
		if len(p.Racks) > 0 {
			n.Rack = strings.TrimSpace(p.Racks[i])
		}
		if len(p.PublicNames) > 0 {
			n.Public, err = parseAddress(p.PublicNames[i], n.PublicPort())
			if err != nil {
				return nil, fmt.Errorf("--public-names: %w", err)
			}
		}
		nodes = append(nodes, n)
	}
	return nodes, checkNodes(nodes)
}

// checkNodes returns an error unless the nodes can form a cluster.
func checkNodes(nodes []Node) error {
	first := nodes[0]
	owners := map[Address]int{}
	for _, n := range nodes {
		switch {
		case n.Address.IsLoopback() != first.Address.IsLoopback():
			return fmt.Errorf("%s and %s cannot reach each other, because one is a loopback address: use the machines' names",
				first.Address.Host, n.Address.Host)
		case (n.Rack == "") != (first.Rack == ""):
			return fmt.Errorf("only one of the nodes %d and %d has a rack: use --racks for all nodes or for none", first.ID, n.ID)
		case n.HasPublicName() != first.HasPublicName():
			return fmt.Errorf("only one of the nodes %d and %d has a public name: use --public-names for all nodes or for none",
				first.ID, n.ID)
		}
		for _, address := range n.addresses() {
			if owner, isTaken := owners[address]; isTaken {
				return fmt.Errorf("node %d cannot use %s, which node %d already uses: name another host, or another port as in %s",
					n.ID, address, owner, unusedAddress(address, n, nodes))
			}
			owners[address] = n.ID
		}
	}
	if len(nodes) == 2 {
		return errors.New("a cluster of two nodes stops when either fails: use one node, or at least three in total")
	}
	return nil
}

// unusedAddress returns what n could be given on the command line to avoid the address taken, so that none of its ports
// collides with a port of the nodes.
func unusedAddress(taken Address, n Node, nodes []Node) Address {
	const step = 10
	var used []Address
	for _, other := range nodes {
		used = append(used, other.addresses()...)
	}
	given, offsets := n.Address, []int{0, controllerPortOffset, publicPortOffset, brokersPortOffset, httpPortOffset, registryPortOffset}
	if taken == n.Public {
		given, offsets = n.Public, []int{0}
	}
	isUsed := func(offset int) bool { return slices.Contains(used, given.plus(offset)) }
	for slices.ContainsFunc(offsets, isUsed) {
		given = given.plus(step)
	}
	return given
}

// chooseVoters makes nodes voters until there are three. It prefers racks without a voter: with the racks a, a, b, b, c, c,
// the first three nodes would lose their majority with rack a.
func chooseVoters(nodes []Node) {
	var racksOfVoters []string
	for _, n := range nodes {
		if n.Voter {
			racksOfVoters = append(racksOfVoters, n.Rack)
		}
	}
	for len(racksOfVoters) < min(len(nodes), redundancy) {
		next := slices.IndexFunc(nodes, func(n Node) bool { return !slices.Contains(racksOfVoters, n.Rack) })
		if next < 0 {
			next = slices.IndexFunc(nodes, func(n Node) bool { return !n.Voter })
		}
		nodes[next].Voter = true
		racksOfVoters = append(racksOfVoters, nodes[next].Rack)
	}
}

// placementWarnings returns the single failures that would stop a cluster of these nodes.
func placementWarnings(nodes []Node) (warnings []string) {
	if len(nodes) == 1 {
		return []string{"a single node has the only copy of each record, and applications wait whenever it is down"}
	}
	racks, hosts := map[string]bool{}, map[string]bool{}
	for _, n := range nodes {
		racks[n.Rack] = true
		hosts[n.Address.Host] = true
	}
	if len(hosts) < len(nodes) || nodes[0].Address.IsLoopback() {
		warnings = append(warnings, "several nodes share a machine, so the loss of that machine can stop the cluster")
	}
	if nodes[0].Rack != "" && len(racks) < redundancy {
		warnings = append(warnings, "there are fewer than three racks, so the loss of one rack can stop the cluster")
	}
	return warnings
}
