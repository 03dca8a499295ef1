package node

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/node/advertise"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Node is a running broker, controller or both. It connects its parts and orders their startup and shutdown.
//
// All parts exist on every node. The components of a role that the node does not have are nil.
type Node struct {
	*shared
	// Each part uses only shared and the parts above it.
	security   *securityPart
	controller *controllerPart
	broker     *brokerPart
	http       *httpPart

	isShuttingDown atomic.Bool           // tells the history that Stop, and not only Kill, is ending the node
	failure        atomic.Pointer[error] // what Ready or Wait has returned, if the node has failed
}

// newNode connects the parts of a node, and starts nothing.
func newNode(c *config.Broker, logger *slog.Logger, opts Options) *Node {
	opts = opts.withDefaults()
	id := int32(c.Int(config.NodeID))
	incarnation := kafka.NewUUID(rand.Reader)
	// Clients read the ledger's ID in every event, so it must not be the incarnation ID; see extension.BrokerIdentity.
	ledger := events.New(id, kafka.NewUUID(rand.Reader).String())
	n := &Node{shared: &shared{
		config: c, fs: opts.FS, opts: opts, logger: logger, ledger: ledger, id: id, incarnation: incarnation,
		failed: make(chan error, 1),
	}}
	n.addresses = advertise.Addresses{Config: c, Bound: n.boundAddr}

	n.security = &securityPart{shared: n.shared}
	n.controller = &controllerPart{shared: n.shared, security: n.security, joined: make(chan struct{})}
	n.broker = &brokerPart{
		shared: n.shared, security: n.security, controller: n.controller, serving: make(chan struct{}),
		nodeLimits: n.limits,
	}
	n.http = &httpPart{
		shared: n.shared, security: n.security, broker: n.broker, checkingPassword: make(chan struct{}, 1),
		waitingForLogin: newAddressLocks(),
		connections:     connectionLimit{limit: maxHTTPConnections(handleLimit())},
	}
	return n
}

// Start binds the listeners, opens or formats the directories, and starts the configured roles. Errors in ports,
// directories and settings are detected before anything changes on disk. ctx bounds only the startup. Call Ready to
// begin serving clients, and Stop or Kill to release the node.
func Start(ctx context.Context, c *config.Broker, logger *slog.Logger, opts Options) (*Node, error) {
	n := newNode(c, logger, opts)
	if err := n.start(ctx); err != nil {
		n.Kill()
		if errors.Is(err, datadir.ErrNewDirectoryID) { // at most once, because the directory now has quorum state
			return Start(ctx, c, logger, opts)
		}
		return nil, err
	}
	return n, nil
}

func (n *Node) start(ctx context.Context) (err error) {
	c := n.config
	if err := n.opts.CheckLinked(c); err != nil {
		return err
	}
	if err := n.security.configureAuthorizer(); err != nil {
		return err
	}
	n.data, err = datadir.Inspect(datadir.Options{
		FS: n.fs, Config: c, Logger: n.logger, Ledger: n.ledger, Addresses: n.addresses, Format: n.opts.Format,
	})
	if err != nil {
		return err
	}
	if err := n.security.load(); err != nil {
		return err
	}
	takeover, err := n.data.CheckTakeover(ctx, n.security.requestController)
	if err != nil {
		return err
	}
	defer takeover.Release()
	if err := n.listen(); err != nil {
		return err
	}
	if err := n.http.start(n.collect); err != nil {
		return err
	}
	if err := n.http.startRegistry(); err != nil {
		return err
	}
	if err := n.data.TakeOver(takeover); err != nil {
		return err
	}
	if err := n.openDirectories(); err != nil {
		return err
	}
	if c.HasRole("controller") {
		if err := n.controller.start(ctx); err != nil {
			return err
		}
	} else {
		close(n.controller.joined)
	}
	if c.HasRole("broker") {
		if err := n.broker.start(); err != nil {
			return err
		}
	}
	n.watchDisks()
	n.runUntilStop(n.keepHistory)
	n.running.Store(true)
	return nil
}

// Kill closes all components in reverse order of startup, without a controlled shutdown. It still flushes the logs; to
// simulate a crash, disconnect Options.FS and the network first.
func (n *Node) Kill() {
	for i := len(n.closers) - 1; i >= 0; i-- {
		n.closers[i]()
	}
	n.closers = nil
}

// openDirectories locks the data directories, then formats those that are new.
func (n *Node) openDirectories() error {
	n.watchdog = n.newWatchdog()
	n.logFS = newTimedFS(n.watchdog.FS(), n.config.LogDirs())
	dirs, err := n.data.Open(datadir.OpenOptions{
		FS: n.logFS, Clocks: &n.clocks, OnEvent: n.broker.counters.LogEvent, OnOffline: n.broker.directoryOffline,
		MaxOpenFiles: maxOpenFiles(n.config.Int(config.LogMaxOpenFiles), handleLimit()),
	})
	if err != nil {
		return err
	}
	n.dirs = dirs
	n.onStop(func() { n.data.Close(dirs) })
	// A node that is only a broker has a metadata log too, if Kafka has run on its directory.
	if err := quorum.DenyOthers(n.fs, n.data.MetadataDir); err != nil {
		n.logger.Warn("other users of this host may be able to read the credentials in the metadata log; run chmod o-rwx "+
			"on the metadata directory", "dir", n.data.MetadataDir, "cause", err)
	}
	return n.data.FormatNew(dirs)
}

// Ready waits until the broker is unfenced, then starts serving client requests. A controller-only node waits for a
// quorum leader. Call it once; after an error the node must still be stopped.
func (n *Node) Ready(ctx context.Context) (err error) {
	defer func() { n.noteFailure(ctx, err) }()
	if n.broker.lifecycle == nil {
		if err := n.controller.host.WaitLed(ctx); err != nil {
			return err
		}
		n.readiness.Met(readyStarted)
		return nil
	}
	if err := n.awaitQuorum(ctx); err != nil {
		return err
	}
	if err := n.broker.lifecycle.Ready(ctx); err != nil {
		return err
	}
	n.broker.serveClients()
	n.readiness.Met(readyStarted)
	return nil
}

// Stop performs a controlled shutdown, if enabled, and then closes all components. Client connections stay open until
// the replicas have closed, so that clients are redirected to the new leaders.
func (n *Node) Stop() {
	n.readiness.NotMet(readyStarted, "the node is stopping")
	if n.broker.stopWatching != nil {
		n.broker.stopWatching() // a check would mistake the shutdown for an outage
	}
	if n.broker.stopLedgerWriter != nil {
		n.broker.stopLedgerWriter() // flush events while their topic still has a leader
	}
	if n.broker.lifecycle != nil && n.config.Bool(config.ControlledShutdownEnable) {
		if err := n.broker.lifecycle.ControlledShutdown(context.Background()); err != nil {
			n.logger.Warn("controlled shutdown failed; stopping anyway", "cause", err)
		}
		n.controller.awaitBrokersAsOnlyVoter()
	}
	n.broker.saveMetadata()
	n.isShuttingDown.Store(true)
	n.Kill()
}

// zeroAsDisabled maps a configured 0 to -1, because component options treat 0 as their default.
func zeroAsDisabled[T int | time.Duration](n T) T {
	if n == 0 {
		return -1
	}
	return n
}

// Wait blocks until the node fails and returns the cause, or returns nil when ctx is done. It does not stop the node.
func (n *Node) Wait(ctx context.Context) (err error) {
	defer func() { n.noteFailure(ctx, err) }()
	var failed <-chan error
	if n.broker.lifecycle != nil {
		failed = n.broker.lifecycle.Failed()
	}
	select {
	case err := <-n.failed:
		return err
	case err := <-failed:
		return err
	case <-ctx.Done():
		return nil
	}
}

// awaitQuorum waits, on a node with both roles, until the quorum has a leader. The registration timeout must not end
// the process before that: voters that start later need this one for a majority.
func (n *Node) awaitQuorum(ctx context.Context) error {
	for n.controller.host != nil {
		known, changed := n.broker.lifecycle.ControllerKnown()
		if known || n.controller.host.Status().LeaderID >= 0 {
			break
		}
		select {
		case <-changed:
		case <-n.controller.host.Status().Changed():
		case err := <-n.failed:
			return err
		case err := <-n.broker.lifecycle.Failed():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
