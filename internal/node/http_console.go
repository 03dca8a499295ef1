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

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// hasConsole reports whether the web console is linked and enabled.
func (h *httpPart) hasConsole() bool {
	return h.opts.Console != nil && h.config.Bool(config.ConsoleEnable)
}

// mountConsole serves the web console at /, if the node has one.
func (h *httpPart) mountConsole(pages *http.ServeMux) error {
	c := h.config
	if !h.hasConsole() {
		return nil
	}
	name := c.String(config.ConsoleListenerName)
	if name != "" && c.HasRole("broker") && !slices.ContainsFunc(c.AdvertisedListeners(),
		func(l config.Listener) bool { return strings.EqualFold(l.Name, name) }) {
		return fmt.Errorf("console.listener.name: %s is not one of the client listeners in advertised.listeners", name)
	}
	handler, err := h.opts.Console(ConsoleOptions{
		Config: c, Cluster: h.consoleCluster, Dial: h.opts.Dial, Logger: h.logger,
	})
	if err != nil {
		return err
	}
	h.onStop(handler.Close)
	pages.Handle("/", handler)
	return nil
}

// localURL returns the address of an endpoint for a client on this host, without a path.
func (h *httpPart) localURL(endpoint *metrics.Endpoint) string {
	scheme := "http://"
	if h.security.secured(config.HTTPListener) != nil {
		scheme = "https://"
	}
	host, port, _ := net.SplitHostPort(endpoint.Addr().String())
	if net.ParseIP(host).IsUnspecified() {
		host = "localhost"
	}
	return scheme + net.JoinHostPort(host, port)
}

// consoleCluster returns how the console reaches the brokers, or why it cannot. It never includes the node's own
// credentials.
func (h *httpPart) consoleCluster() (ConsoleCluster, error) {
	if !h.config.HasRole("broker") {
		return ConsoleCluster{}, errors.New("this node is a dedicated controller and has no client listener; open " +
			"the console on the http.listen address of any broker. /readyz on this address reports the controller's " +
			"state")
	}
	if !chans.IsClosed(h.broker.serving) {
		return ConsoleCluster{}, fmt.Errorf("this broker does not serve clients yet (%s); try another broker's "+
			"console, or run `stele doctor`", strings.Join(h.readiness.Missing(), "; "))
	}
	l, mechanisms, err := h.consoleListener()
	if err != nil {
		return ConsoleCluster{}, err
	}
	l = h.addresses.Listener(l)
	cluster := ConsoleCluster{
		Bound: h.server.Addr(l.Name).String(), Advertised: net.JoinHostPort(l.Host, strconv.Itoa(int(l.Port))),
		Mechanisms: mechanisms, ConnectedFor: h.server.ConnectedFor, ReserveDecoding: h.server.ReserveDecoding,
		HasRegistry: h.broker.registryAddress != nil,
	}
	for _, advertised := range h.advertised() {
		cluster.Hosts = append(cluster.Hosts, advertised.Host)
	}
	cluster.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := h.opts.Dial(ctx, network, address)
		if secured := h.security.secured(l.Name); err == nil && secured != nil && secured.Server().TLS != nil {
			return secured.SecureAnonymously(ctx, conn, address)
		}
		return conn, err
	}
	return cluster, nil
}

// consoleListener selects the advertised listener of the console, and the SASL mechanisms with which a person can log
// in there. Unless console.listener.name says so, it does not bypass authentication through an open listener.
func (h *httpPart) consoleListener() (l config.Listener, mechanisms []string, err error) {
	listeners := h.config.AdvertisedListeners()
	if name := h.config.String(config.ConsoleListenerName); name != "" {
		listeners = slices.DeleteFunc(slices.Clone(listeners),
			func(l config.Listener) bool { return !strings.EqualFold(l.Name, name) })
	}
	for _, l := range listeners {
		secured := h.security.secured(l.Name)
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
		return l.Name == h.config.InterBrokerListener() && h.security.secured(l.Name) == nil
	})
	return listeners[max(at, 0)], nil, err
}
