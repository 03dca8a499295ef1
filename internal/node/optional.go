package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/schemalog"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The web console, the schema registry and the clients of the object stores need many libraries. This package imports none of
// them, so that a program links them only if it passes them in Options.

// Console is the web console of one node.
type Console interface {
	http.Handler
	// Close releases the console's resources when the node stops.
	Close()
}

// ConsoleOptions is what a node tells its console.
type ConsoleOptions struct {
	Config *config.Broker
	// Cluster returns how the console reaches the brokers, or why it cannot.
	Cluster func() (ConsoleCluster, error)
	// Dial connects to the schema registry.
	Dial   rpc.DialFunc
	Logger *slog.Logger
}

// ConsoleCluster describes the client listener through which the console reaches the brokers.
type ConsoleCluster struct {
	// Bound and Advertised are the addresses of the listener on this node.
	Bound, Advertised string
	// Dial connects to a broker, including the TLS handshake.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// ConnectedFor tells the broker for which browser the console has opened conn, and returns the connection to use.
	ConnectedFor func(conn net.Conn, browser netip.Addr) net.Conn
	// ReserveDecoding waits until an owner's share of the broker's memory has room for so many bytes.
	ReserveDecoding func(ctx context.Context, owner fair.Owner, bytes int64) (release func(), err error)
	// Mechanisms are the SASL mechanisms for logins. If there are none, the console is anonymous.
	Mechanisms []string
	// Hosts are the node's advertised host names.
	Hosts []string
	// HasRegistry is set if the node serves the built-in schema registry.
	HasRegistry bool
}

// Registry is the schema registry of one broker.
type Registry interface {
	api.SchemaRegistry
	Usage() extension.LimitUsage
}

// RegistryOptions is what a broker tells its schema registry.
type RegistryOptions struct {
	Log        *schemalog.Log
	Authorizer security.Authorizer
	Now        func() time.Time
	Logger     *slog.Logger
	Ledger     *events.Ledger
}

// Stores maps the URL scheme of an object store to the function that opens it: "s3" to s3store.Open, "azblob" to
// azurestore.Open and "gs" to gcsstore.Open. The function gets remote.log.storage.url and sends no request. The scheme
// "file" needs no entry.
type Stores map[string]func(*url.URL, *config.Broker) (tier.Store, error)

// checkLinked returns a NotLinkedError if s cannot open the URLs of a scheme.
func (s Stores) checkLinked(scheme string) error {
	if scheme == "file" || s[scheme] != nil {
		return nil
	}
	return &NotLinkedError{Setting: config.RemoteLogStorageURL.Name(), Err: &NoStoreError{Scheme: scheme}}
}

// ErrNoConsole means that a setting needs the web console, which Options lacks. It is wrapped in a NotLinkedError.
var ErrNoConsole = errors.New("the web console is not linked: set node.Options.Console to webconsole.New")

// ErrNoRegistry is like ErrNoConsole for the schema registry.
var ErrNoRegistry = errors.New("the schema registry is not linked: run `stele serve` for it")

// NoStoreError means that Options.Stores lacks the scheme of the store's URL. It is wrapped in a NotLinkedError.
type NoStoreError struct{ Scheme string }

func (e *NoStoreError) Error() string {
	return fmt.Sprintf("the client for %s:// URLs is not linked: add it to node.Options.Stores", e.Scheme)
}

// NotLinkedError reports a setting that needs the web console, the registry or the client of a store in a program without it.
type NotLinkedError struct {
	Setting string
	Err     error // ErrNoConsole, ErrNoRegistry or a *NoStoreError
}

func (e *NotLinkedError) Error() string { return e.Setting + ": " + e.Err.Error() }
func (e *NotLinkedError) Unwrap() error { return e.Err }

// CheckLinked returns a NotLinkedError if a setting in c needs something that o lacks. Start calls it first.
func (o Options) CheckLinked(c *config.Broker) error {
	// The console is enabled by default, so only a setting that was given shows that somebody expects it.
	if o.Console == nil && c.Bool(config.ConsoleEnable) {
		for _, name := range c.GivenNames() {
			if IsConsoleSetting(name) {
				return &NotLinkedError{Setting: name, Err: ErrNoConsole}
			}
		}
	}
	if o.Registry == nil && c.String(config.SchemaRegistryListen) != "" {
		return &NotLinkedError{Setting: config.SchemaRegistryListen.Name(), Err: ErrNoRegistry}
	}
	opensStore := c.HasRole("broker") && c.Bool(config.RemoteLogStorageSystemEnable) && o.Store == nil
	if u, err := c.RemoteStorageURL(); opensStore && err == nil {
		return o.Stores.checkLinked(u.Scheme)
	}
	return nil
}

// IsConsoleSetting reports whether name is one of the settings of the web console.
func IsConsoleSetting(name string) bool {
	_, known := config.LookupBroker(name)
	return known && strings.HasPrefix(name, "console.")
}
