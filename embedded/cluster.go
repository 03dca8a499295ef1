package embedded

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Options configures a cluster. The zero value gives one broker with temporary storage.
type Options struct {
	// Brokers is the number of brokers, 1 to 32; 0 means 1. Their IDs start at 1.
	Brokers int
	// Topics are created, unless they exist, before Start returns.
	Topics []Topic
	// Settings are broker settings by their Kafka names, for all nodes. Unknown names are rejected, and so are those
	// that define nodes, listeners and directories. Unlike in `stele serve`, a new group does not wait for more
	// members, the internal topics have one partition, and topics get up to three replicas.
	Settings map[string]string
	// Dir keeps the data after Close, for a later Start with the same number of brokers. If it is empty, the data is in
	// a temporary directory, is never synced to disk, and is removed by Close.
	Dir string
	// Logger receives the log of all nodes, with the attribute "node". If it is nil, the log is discarded.
	Logger *slog.Logger
	// Parts adds the web console or the client of an object store. Settings that need a part are rejected without it.
	Parts []Part
}

const maxBrokers = 32

// ErrClosed is returned by the methods of a closed Cluster.
var ErrClosed = errors.New("embedded: the cluster is closed")

// Cluster is a running controller and its brokers. It is safe for concurrent use; operations run one at a time.
type Cluster struct {
	members []*member // by node ID; the first is the controller
	temp    string    // the directory to remove, if any

	mu     sync.Mutex
	closed bool
}

// TB is the part of testing.TB that ForTest uses.
type TB interface {
	Helper()
	Context() context.Context
	Cleanup(func())
	Error(args ...any)
	Fatal(args ...any)
}

// ForTest starts a cluster and closes it when the test ends. An error of either step fails the test.
func ForTest(t TB, o Options) *Cluster {
	t.Helper()
	c, err := Start(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// Start starts a cluster and returns when all brokers serve clients and the topics have leaders. ctx bounds only the
// startup. The caller must call Close.
func Start(ctx context.Context, o Options) (*Cluster, error) {
	c := &Cluster{}
	if err := c.start(ctx, o); err != nil {
		return nil, errors.Join(fmt.Errorf("embedded: %w", err), c.Close())
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, o Options) (err error) {
	o.Brokers = cmp.Or(o.Brokers, 1)
	if o.Brokers < 1 || o.Brokers > maxBrokers {
		return fmt.Errorf("Options.Brokers is %d; expected 1 to %d", o.Brokers, maxBrokers)
	}
	options, err := nodeOptions(o.Parts)
	if err != nil {
		return err
	}
	options.FS = vfs.OS()
	if o.Dir == "" {
		c.temp, err = os.MkdirTemp("", "stele-embedded-")
		if err != nil {
			return err
		}
		o.Dir, options.FS = c.temp, unsyncedFS{options.FS}
	} else if _, err := os.Stat(nodeDir(o.Dir, o.Brokers+1)); err == nil {
		return fmt.Errorf("%s holds the data of more than %d brokers; set Options.Brokers as before", o.Dir, o.Brokers)
	}
	logger := cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	for id := range o.Brokers + 1 {
		m := &member{id: int32(id), dir: nodeDir(o.Dir, id), options: options, logger: logger.With("node", id)}
		m.port, err = newPort()
		if err != nil {
			return err
		}
		c.members = append(c.members, m)
		if isBroker := id > 0; isBroker && options.Console != nil {
			m.httpPort, err = newPort()
			if err != nil {
				return err
			}
		}
		m.config, err = nodeConfig(o, m, c.members[0].port.addr)
		if err != nil {
			return err
		}
		if err := checkParts(options, m.config); err != nil {
			return err
		}
	}
	if err := c.members[0].start(ctx); err != nil {
		return err
	}
	if err := each(c.brokers(), func(m *member) error { return m.start(ctx) }); err != nil {
		return err
	}
	if err := c.awaitBrokers(ctx); err != nil {
		return err
	}
	if err := c.createInternalTopics(ctx); err != nil {
		return err
	}
	for _, t := range o.Topics {
		if _, exists := c.members[1].node.Image().Topic(t.Name); exists {
			err = c.awaitLeaders(ctx, t.Name)
		} else {
			err = c.createTopic(ctx, t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func nodeDir(root string, id int) string { return filepath.Join(root, fmt.Sprint("node-", id)) }

// nodeConfig returns the settings of m.
func nodeConfig(o Options, m *member, controller string) (*config.Broker, error) {
	replicas := fmt.Sprint(min(o.Brokers, 3))
	settings := map[string]string{
		"default.replication.factor": replicas, "group.initial.rebalance.delay.ms": "0",
		"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": replicas,
		"transaction.state.log.num.partitions": "1", "transaction.state.log.replication.factor": replicas,
		"transaction.state.log.min.isr": "1", "share.coordinator.state.topic.min.isr": "1",
		"share.coordinator.state.topic.num.partitions": "1", "share.coordinator.state.topic.replication.factor": replicas,
		// A test must not fail because the disk of the machine that runs it is nearly full.
		"log.dir.reserve.bytes": "0", "log.dir.soft.limit.bytes": "0",
		// Only MoveLeader and stopping a broker change leaders.
		"auto.leader.rebalance.enable": "false",
	}
	fixed := map[string]string{
		"node.id": fmt.Sprint(m.id), "cluster.id": "embedded", "log.dirs": m.dir, "http.listen": "",
		"process.roles": "broker", "listeners": "PLAINTEXT://" + m.port.addr,
		"controller.quorum.voters": "0@" + controller,
	}
	if m.id == 0 {
		fixed["process.roles"], fixed["listeners"] = "controller", "CONTROLLER://"+controller
	}
	if m.httpPort != nil {
		fixed["http.listen"] = m.httpPort.addr
	}
	for name := range o.Settings {
		if _, ok := fixed[name]; ok || slices.Contains(derivedSettings, name) {
			return nil, fmt.Errorf("Options.Settings: %s cannot be set, because the package chooses it", name)
		}
	}
	maps.Copy(settings, o.Settings)
	maps.Copy(settings, fixed)
	var set []string
	for name, value := range settings {
		set = append(set, name+"="+value)
	}
	c, warnings, err := config.Parse(config.Sources{Set: set, ReadFile: os.ReadFile})
	if source, ok := errors.AsType[*config.SourceError](err); ok {
		err = source.Err
	}
	if err == nil && len(warnings) > 0 {
		err = fmt.Errorf("%s: %s", warnings[0].Name, warnings[0].Message)
	}
	if err != nil {
		return nil, fmt.Errorf("Options.Settings: %w", err)
	}
	return c, nil
}

// derivedSettings must follow from the settings that nodeConfig fixes.
var derivedSettings = []string{
	"broker.id", "log.dir", "metadata.log.dir", "advertised.listeners", "listener.security.protocol.map",
	"controller.listener.names", "controller.quorum.bootstrap.servers",
}

func (c *Cluster) brokers() []*member { return c.members[min(1, len(c.members)):] }

func (c *Cluster) running() []*member {
	return slices.DeleteFunc(slices.Clone(c.brokers()), func(m *member) bool { return m.node == nil })
}

// each calls f for all members concurrently.
func each(members []*member, f func(*member) error) error {
	errs := make([]error, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() { errs[i] = f(m) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// Addrs returns the host:port addresses of the brokers, in the order of their IDs. A restart keeps the address.
func (c *Cluster) Addrs() []string {
	var addrs []string
	for _, m := range c.brokers() {
		addrs = append(addrs, m.port.addr)
	}
	return addrs
}

// BootstrapServers returns Addrs as a value for the client setting bootstrap.servers.
func (c *Cluster) BootstrapServers() string { return strings.Join(c.Addrs(), ",") }

// Close stops all nodes, waits for their goroutines, and removes temporary data. It returns the errors of nodes that
// failed while they ran. Further calls do nothing.
func (c *Cluster) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}
	c.closed = true
	errs := []error{each(c.brokers(), (*member).close)}
	if len(c.members) > 0 {
		errs = append(errs, c.members[0].close())
	}
	if c.temp != "" {
		errs = append(errs, os.RemoveAll(c.temp))
	}
	return errors.Join(errs...)
}

// do runs one operation.
func (c *Cluster) do(operation func() error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
	if err := operation(); err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	return nil
}

// withClient calls f with a client of the running brokers.
func (c *Cluster) withClient(f func(*kgo.Client) error, options ...kgo.Opt) error {
	var seeds []string
	for _, m := range c.running() {
		seeds = append(seeds, m.port.addr)
	}
	if len(seeds) == 0 {
		return errNoBroker
	}
	// An empty cluster turns applications away while it awaits a restore or cannot read its store. It must still start.
	asAdmin := kgo.SoftwareNameAndVersion(extension.AdminSoftware, "1")
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(seeds...), kgo.ClientID("stele-embedded"), asAdmin,
		kgo.DisableClientMetrics())...)
	if err != nil {
		return err
	}
	defer client.Close()
	return f(client)
}

var errNoBroker = errors.New("no broker is running; call Restart")
