package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/admin/console"
	"github.com/stelelog/stele/internal/admin/console/payload"
	"github.com/stelelog/stele/internal/base/config"
)

// mountConsole serves the web console at /, unless it is disabled.
func (n *Node) mountConsole(pages *http.ServeMux) error {
	c := n.config
	if !c.Bool("console.enable") {
		return nil
	}
	name := c.String("console.listener.name")
	if name != "" && c.HasRole("broker") && !slices.ContainsFunc(c.AdvertisedListeners(),
		func(l config.Listener) bool { return strings.EqualFold(l.Name, name) }) {
		return fmt.Errorf("console.listener.name: %s is not one of the client listeners in advertised.listeners", name)
	}
	registry, err := payload.NewRegistry(c.List("console.schema.registry.url"),
		c.String("console.schema.registry.user.info"), n.opts.Dial)
	if err != nil {
		return fmt.Errorf("console.schema.registry.url: %w", err)
	}
	handler := console.New(console.Options{
		Node: n.id, Cluster: n.consoleCluster, Registry: registry, Hosts: c.List("console.hosts"), Logger: n.logger,
		RemoteAnonymous: c.Bool("console.remote.anonymous.enable"),
		RemotePlaintext: c.Bool("console.remote.plaintext.enable"),
	})
	n.onStop(handler.Close)
	pages.Handle("/", handler)
	return nil
}

// consoleURL returns the address of the console for a browser on this host.
func (n *Node) consoleURL() string {
	scheme := "http://"
	if n.secured(config.HTTPListener) != nil {
		scheme = "https://"
	}
	host, port, _ := net.SplitHostPort(n.HTTPAddr().String())
	if net.ParseIP(host).IsUnspecified() {
		host = "localhost"
	}
	return scheme + net.JoinHostPort(host, port) + "/"
}

// consoleCluster returns how the console reaches the brokers, or why it cannot. It never includes the node's own
// credentials.
func (n *Node) consoleCluster() (console.Cluster, error) {
	if !n.config.HasRole("broker") {
		return console.Cluster{}, errors.New("this node is a dedicated controller and has no client listener; open " +
			"the console on the http.listen address of any broker. /readyz on this address reports the controller's state")
	}
	select {
	case <-n.serving:
	default:
		return console.Cluster{}, fmt.Errorf("this broker does not serve clients yet (%s); try another broker's "+
			"console, or run `stele doctor`", strings.Join(n.readiness.Missing(), "; "))
	}
	l, mechanisms, err := n.consoleListener()
	if err != nil {
		return console.Cluster{}, err
	}
	l = n.bound(l)
	cluster := console.Cluster{
		Bound: n.server.Addr(l.Name).String(), Advertised: net.JoinHostPort(l.Host, strconv.Itoa(int(l.Port))),
		Mechanisms: mechanisms,
	}
	for _, advertised := range n.advertised() {
		cluster.Hosts = append(cluster.Hosts, advertised.Host)
	}
	cluster.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := n.opts.Dial(ctx, network, address)
		if secured := n.secured(l.Name); err == nil && secured != nil && secured.Server().TLS != nil {
			return secured.SecureAnonymously(ctx, conn, address)
		}
		return conn, err
	}
	return cluster, nil
}

// consoleListener selects the advertised listener of the console, and the SASL mechanisms with which a person can log
// in there. Unless console.listener.name says so, it does not bypass authentication through an open listener.
func (n *Node) consoleListener() (l config.Listener, mechanisms []string, err error) {
	listeners := n.config.AdvertisedListeners()
	if name := n.config.String("console.listener.name"); name != "" {
		listeners = slices.DeleteFunc(slices.Clone(listeners),
			func(l config.Listener) bool { return !strings.EqualFold(l.Name, name) })
	}
	for _, l := range listeners {
		secured := n.secured(l.Name)
		if secured == nil {
			continue
		}
		server := secured.Server()
		mechanisms := slices.DeleteFunc(slices.Clone(server.Mechanisms),
			func(m string) bool { return m == config.MechanismGSSAPI })
		const advice = "; use the command line, or add a listener with SCRAM, PLAIN or OAUTHBEARER"
		switch {
		case server.TLS != nil && server.TLS.ClientAuth == tls.RequireAnyClientCert:
			err = fmt.Errorf("listener %s requires a client certificate, and a browser cannot delegate yours to the "+
				"console%s", l.Name, advice)
		case len(mechanisms) > 0:
			return l, mechanisms, nil
		case len(server.Mechanisms) > 0:
			err = fmt.Errorf("listener %s accepts only Kerberos, which the console does not support%s", l.Name, advice)
		}
	}
	// Other listeners may advertise addresses that only clients outside a container network can reach.
	at := slices.IndexFunc(listeners, func(l config.Listener) bool {
		return l.Name == n.config.InterBrokerListener() && n.secured(l.Name) == nil
	})
	return listeners[max(at, 0)], nil, err
}
