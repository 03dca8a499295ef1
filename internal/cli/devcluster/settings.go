package devcluster

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/stelelog/stele/internal/cli/provision"
)

// enableTiering adds the settings of --tiered, before those of --set. A cluster that has a store keeps using it without
// the flag, because its tiered partitions would otherwise be offline.
func (o *Options) enableTiering() error {
	store := url.URL{Scheme: "file", Path: filepath.Join(o.DataDir, "remote")}
	if _, err := os.Stat(store.Path); err != nil && !o.Tiered {
		return nil
	}
	o.Set = append([]string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=" + store.String(),
		"remote.log.manager.task.interval.ms=1000", "remote.log.storage.snapshot.interval.ms=5000",
	}, o.Set...)
	return os.MkdirAll(store.Path, 0o755)
}

// prepare writes the settings of nodes that have none yet.
func (c *cluster) prepare() error {
	if err := os.MkdirAll(c.o.DataDir, 0o755); err != nil {
		return err
	}
	_, settingsErr := os.Stat(c.nodes[0].settings())
	_, secretsErr := os.Stat(c.file("secrets.json"))
	clusterExists, isSecure := settingsErr == nil, secretsErr == nil
	// The settings files are kept, so the flag cannot change the listeners of an existing cluster.
	if clusterExists && isSecure != c.o.Secure {
		return fmt.Errorf("%s belongs to a cluster with --secure=%t: use that, or another --data-dir", c.o.DataDir,
			!c.o.Secure)
	}
	listener, extra := "PLAINTEXT", ""
	if c.o.Secure {
		if err := c.prepareSecrets(); err != nil {
			return err
		}
		listener = provision.ClientListener
		extra = "delegation.token.secret.key=" + c.secrets.TokenKey + "\n" + provision.SecuritySettings(c.secrets.Passwords)
	}
	var voters []string
	for _, n := range c.nodes {
		voters = append(voters, fmt.Sprintf("%d@127.0.0.1:%d", n.id, n.port+1))
	}
	copies := min(c.o.Nodes, 3)
	for _, n := range c.nodes {
		text := fmt.Sprintf(`# Node %d of a cluster on one machine; kept, and read at each start.
node.id=%d
cluster.id=dev
listeners=%s://127.0.0.1:%d,CONTROLLER://127.0.0.1:%d
controller.quorum.voters=%s
http.listen=127.0.0.1:%d
schema.registry.listen=%s
log.dirs=%s
default.replication.factor=%d
offsets.topic.replication.factor=%d
transaction.state.log.replication.factor=%d
share.coordinator.state.topic.replication.factor=%d
transaction.state.log.min.isr=%d
share.coordinator.state.topic.min.isr=%d
min.insync.replicas=%d
group.initial.rebalance.delay.ms=0
`, n.id, n.id, listener, n.port, n.port+1, strings.Join(voters, ","), n.port+httpPortOffset, registryAddress(n.port),
			filepath.Join(c.o.DataDir, fmt.Sprintf("node-%d", n.id)),
			copies, copies, copies, copies, max(1, copies-1), max(1, copies-1), max(1, copies-1))
		have, err := os.ReadFile(n.settings())
		switch {
		case errors.Is(err, os.ErrNotExist):
			if err := os.WriteFile(n.settings(), []byte(text+extra), 0o600); err != nil {
				return err
			}
		case err != nil:
			return err
		case !strings.Contains(string(have), "controller.quorum.voters="+strings.Join(voters, ",")):
			return fmt.Errorf("%s belongs to a cluster with other nodes or ports: use the original --nodes and "+
				"--port, or another --data-dir",
				n.settings())
		}
	}
	return nil
}

// registryAddress returns the schema.registry.listen of a new node. Many programs use port 8081, so the node takes any free port if its
// own is in use, and logs that port.
func registryAddress(clientPort int) string {
	address := provision.RegistryAddress(provision.Address{Host: "127.0.0.1", Port: clientPort}).String()
	probe, err := net.Listen("tcp", address)
	if err != nil {
		return "127.0.0.1:0"
	}
	_ = probe.Close() // nothing was written
	return address
}
