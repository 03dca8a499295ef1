package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/storage/tier"
)

// The web console and the S3 client need many libraries. This package imports neither, so that a program links them
// only if it passes them in Options.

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
	// Mechanisms are the SASL mechanisms for logins. If there are none, the console is anonymous.
	Mechanisms []string
	// Hosts are the node's advertised host names.
	Hosts []string
}

// OpenS3Func returns the store that an s3:// value of remote.log.storage.url names. It sends no request.
type OpenS3Func func(*config.Broker) (tier.Store, error)

// Errors for settings that need something that Options lacks. They are wrapped in a NotLinkedError.
var (
	ErrNoConsole = errors.New("the web console is not linked: set node.Options.Console to webconsole.New")
	ErrNoS3      = errors.New("the S3 client is not linked: set node.Options.OpenS3 to s3store.Open")
)

// NotLinkedError reports a setting that needs the web console or the S3 client in a program without it.
type NotLinkedError struct {
	Setting string
	Err     error // ErrNoConsole or ErrNoS3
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
	opensStore := c.HasRole("broker") && c.Bool(config.RemoteLogStorageSystemEnable) && o.Store == nil
	if opensStore && o.OpenS3 == nil {
		if u, err := c.RemoteStorageURL(); err == nil && u.Scheme == "s3" {
			return &NotLinkedError{Setting: config.RemoteLogStorageURL.Name(), Err: ErrNoS3}
		}
	}
	return nil
}

// IsConsoleSetting reports whether name is one of the settings of the web console.
func IsConsoleSetting(name string) bool {
	_, known := config.LookupBroker(name)
	return known && strings.HasPrefix(name, "console.")
}
