package node

import (
	"errors"
	"net"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// connectionLimit keeps HTTP clients, which need no credentials, from taking the file descriptors of the logs. Above
// its limit, it closes the oldest connection of the address with the most. If it stopped accepting instead, anyone could
// make the node fail its liveness probe.
type connectionLimit struct {
	limit int // of open connections

	mu   sync.Mutex       // a leaf
	open []*evictableConn // oldest first
}

type evictableConn struct {
	net.Conn
	owner *connectionLimit
	host  string
}

// temporaryError makes http.Server retry a failed accept. It would otherwise stop serving for good, for example after the
// kernel was short of memory, and the node would fail its liveness probe.
type temporaryError struct{ error }

func (temporaryError) Temporary() bool { return true }
func (temporaryError) Timeout() bool   { return false }

// limitedListener is a socket whose connections count against a connectionLimit.
type limitedListener struct {
	net.Listener
	connections *connectionLimit
}

func (l limitedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if errors.Is(err, net.ErrClosed) {
		return nil, err
	}
	if err != nil {
		return nil, temporaryError{err}
	}
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	c := &evictableConn{Conn: conn, owner: l.connections, host: host}
	if victim := l.connections.add(c); victim != nil {
		_ = victim.Close() // its server goroutine sees the error
	}
	return c, nil
}

// add registers c, and returns the connection to close if there are too many.
func (l *connectionLimit) add(c *evictableConn) *evictableConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = append(l.open, c)
	if len(l.open) <= l.limit {
		return nil
	}
	counts := map[string]int{}
	for _, c := range l.open {
		counts[c.host]++
	}
	return slices.MaxFunc(l.open, func(a, b *evictableConn) int { return counts[a.host] - counts[b.host] })
}

func (l *connectionLimit) usage() extension.LimitUsage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return extension.LimitUsage{
		Name: "http-connections", Unit: "connection", WhenFull: extension.Evicts,
		Used: int64(len(l.open)), Limit: int64(l.limit),
	}
}

func (c *evictableConn) Close() error {
	c.owner.mu.Lock()
	c.owner.open = slices.DeleteFunc(c.owner.open, func(other *evictableConn) bool { return other == c })
	c.owner.mu.Unlock()
	return c.Conn.Close()
}
