package node

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/advertise"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/storage/diskwatch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// shared is what all parts of a node use: its settings and identity, its disks and listeners, and its state of health.
type shared struct {
	config      *config.Broker
	fs          vfs.FS
	opts        Options
	logger      *slog.Logger
	ledger      *events.Ledger
	id          int32
	incarnation kafka.UUID
	// clocks has the times of the other brokers, by which all that deletes by age corrects this node's time.
	clocks clock.Majority

	data *datadir.Directories
	dirs *log.Dirs // the logs in data
	// watchdog sees the file operations of dirs and of the metadata log.
	watchdog *diskwatch.Watchdog
	logFS    *timedFS // fs, as dirs uses it

	server     *network.Server // all Kafka listeners, of both roles
	addresses  advertise.Addresses
	quotaHosts quotaHosts
	// image supplies the finalized features to ApiVersions, which is served during startup. It is nil until a role has
	// started.
	image atomic.Pointer[func() *metadata.Image]

	readiness *metrics.Readiness
	running   atomic.Bool // set once all components are assigned
	failed    chan error  // holds the first error that ends the node
	closers   []func()
}

// onStop registers the cleanup for a startup step. Kill runs the cleanups in reverse order.
func (n *shared) onStop(f func()) { n.closers = append(n.closers, f) }

func (n *shared) fail(err error) {
	select {
	case n.failed <- err:
	default:
	}
}

// boundAddr returns the address of the named listener, or nil if the listeners are not bound yet.
func (n *shared) boundAddr(listener string) net.Addr {
	if n.server == nil {
		return nil
	}
	return n.server.Addr(listener)
}

// advertised returns the endpoints that the broker registers.
func (n *shared) advertised() []metadata.Endpoint {
	var endpoints []metadata.Endpoint
	for _, l := range n.config.AdvertisedListeners() {
		l = n.addresses.Listener(l)
		protocol, _ := n.config.SecurityProtocol(l.Name)
		endpoints = append(endpoints, metadata.Endpoint{
			Name: l.Name, Host: l.Host, Port: l.Port, SecurityProtocol: int16(protocol),
		})
	}
	return endpoints
}

// runUntilStop runs each task in a goroutine. When the node stops, it cancels their context and waits for them. The
// returned function does the same earlier.
func (n *shared) runUntilStop(tasks ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	n.onStop(stop)
	return stop
}

// ownTime is the clock of this node.
func (s *shared) ownTime() time.Time {
	if s.opts.Now == nil {
		return time.Now()
	}
	return s.opts.Now()
}

// agreedTime is the time of most brokers; see clock.Majority.Agree.
func (s *shared) agreedTime() time.Time { return s.clocks.Agree(s.ownTime()) }

// coordinatorTime is the clock of the coordinators. If it were behind the others, a new commit would look old enough to expire.
func (s *shared) coordinatorTime() time.Time { return s.clocks.Stamp(s.ownTime()) }
