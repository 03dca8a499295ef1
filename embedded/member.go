package embedded

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
)

// member is a node that can be restarted. Cluster.mu guards it.
type member struct {
	id       int32
	dir      string
	port     *port
	config   *config.Broker
	httpPort *port // nil without the console
	options  node.Options
	logger   *slog.Logger

	node      *node.Node // nil while stopped
	stopWatch context.CancelFunc
	watching  sync.WaitGroup
	failure   atomic.Pointer[error] // why the node stopped by itself
}

func (m *member) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	options := m.options
	options.Listen = m.listen
	n, err := node.Start(ctx, m.config, m.logger, options)
	if err == nil {
		if err = n.Ready(ctx); err != nil {
			n.Kill()
		}
	}
	if err != nil {
		m.reservePorts()
		return fmt.Errorf("start node %d: %w", m.id, err)
	}
	watch, stop := context.WithCancel(context.Background())
	m.node, m.stopWatch = n, stop
	m.watching.Go(func() {
		if err := n.Wait(watch); err != nil {
			m.failure.Store(new(fmt.Errorf("node %d has failed: %w", m.id, err)))
			n.Kill()
		}
	})
	return nil
}

// stop ends the node with the given method, and returns its error if it had failed.
func (m *member) stop(how func(*node.Node)) error {
	if m.node == nil {
		return nil
	}
	m.stopWatch()
	m.watching.Wait()
	n := m.node
	m.node = nil
	defer m.reservePorts()
	if err := m.failure.Swap(nil); err != nil {
		return *err
	}
	how(n)
	return nil
}

// listen returns a listener on the reserved port that has the address.
func (m *member) listen(_, address string) (net.Listener, error) {
	if m.httpPort != nil && address == m.httpPort.addr {
		return m.httpPort.listen()
	}
	return m.port.listen()
}

func (m *member) reservePorts() {
	m.port.reserve()
	if m.httpPort != nil {
		m.httpPort.reserve()
	}
}

func (m *member) close() error {
	err := errors.Join(m.stop((*node.Node).Kill), m.port.release())
	if m.httpPort != nil {
		err = errors.Join(err, m.httpPort.release())
	}
	return err
}

// unsyncedFS skips syncs. Temporary data does not outlive the process, so they would only cost time.
type unsyncedFS struct{ vfs.FS }

func (unsyncedFS) SyncDir(string) error { return nil }

func (fs unsyncedFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := fs.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return unsyncedFile{f}, nil
}

type unsyncedFile struct{ vfs.File }

func (unsyncedFile) Sync() error { return nil }
