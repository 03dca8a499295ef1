package rpc

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// LinkOptions configures a Link.
type LinkOptions struct {
	Dialer Dialer
	Dial   DialOptions
	// ConnectTimeout limits one dial, including version negotiation and authentication. It must be positive.
	ConnectTimeout time.Duration

	// KeepFailed makes Connect return a connection that has failed, until the caller drops it. By default, Connect
	// replaces such a connection silently. Set it if the caller must notice each lost connection: for example, to look
	// for another leader, or to start a new fetch session.
	KeepFailed bool
	// CloseCancelsDial makes Close interrupt a dial in progress. Set it if callers' contexts can outlive the link. By
	// default, the dial continues until its own context ends, and its connection is then closed.
	CloseCancelsDial bool
}

// A Link is a connection that is dialed on demand, and again after it has been dropped. It never drops a connection
// because a request failed: the caller knows whether other requests share it, and calls Drop. It is safe for concurrent
// use.
type Link struct {
	opts LinkOptions

	life    context.Context // ends when the link is closed
	end     context.CancelFunc
	dialing chan struct{} // a lock that allows one dial at a time, and that a waiting caller can give up on
	conn    atomic.Pointer[Conn]
}

// NewLink returns a link without a connection.
func NewLink(opts LinkOptions) *Link {
	l := &Link{opts: opts, dialing: make(chan struct{}, 1)}
	l.life, l.end = context.WithCancel(context.Background())
	return l
}

// Connect returns the connection to address (host:port), dialing if there is none. A connection to another address is
// closed first. The error is that of ctx or of the dial, or net.ErrClosed if the link is closed.
func (l *Link) Connect(ctx context.Context, address string) (*Conn, error) {
	return l.ConnectResolving(ctx, func() (string, error) { return address, nil })
}

// ConnectResolving is Connect for a destination that moves, such as the active controller. It calls resolve only after
// any other caller's dial has ended, so that an address from before that wait cannot replace a newer connection. An
// error of resolve is returned unchanged.
func (l *Link) ConnectResolving(ctx context.Context, resolve func() (address string, err error)) (*Conn, error) {
	select {
	case l.dialing <- struct{}{}:
		defer func() { <-l.dialing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	address, err := resolve()
	if err != nil {
		return nil, err
	}
	if conn := l.Current(); conn != nil {
		usable := l.opts.KeepFailed || !conn.Failed()
		if usable && conn.address == address {
			return conn, nil
		}
		l.Drop(conn)
	}
	return l.dial(ctx, address)
}

// dial opens the link's connection. The caller holds l.dialing.
func (l *Link) dial(ctx context.Context, address string) (*Conn, error) {
	limited, cancel := context.WithTimeout(ctx, l.opts.ConnectTimeout)
	defer cancel()
	if l.opts.CloseCancelsDial {
		stop := context.AfterFunc(l.life, cancel)
		defer stop()
	}
	conn, err := l.opts.Dialer.Dial(limited, address, l.opts.Dial)
	if err != nil {
		return nil, err
	}
	// Close ends l.life and then looks for a connection. With the opposite order here, one of the two closes conn.
	l.conn.Store(conn)
	if l.life.Err() != nil {
		l.Drop(conn)
		return nil, net.ErrClosed
	}
	return conn, nil
}

// Current returns the link's connection without dialing or locking, or nil if it has none. The connection may have
// failed.
func (l *Link) Current() *Conn { return l.conn.Load() }

// Drop closes conn, which Connect has returned. If another caller has already replaced it, the new connection stays.
func (l *Link) Drop(conn *Conn) {
	l.conn.CompareAndSwap(conn, nil)
	conn.Close()
}

// Disconnect closes the current connection, if there is one. The next Connect dials again.
func (l *Link) Disconnect() {
	if conn := l.conn.Swap(nil); conn != nil {
		conn.Close()
	}
}

// Close closes the current connection, which fails its requests, and makes every later Connect fail. It is idempotent.
func (l *Link) Close() {
	l.end()
	l.Disconnect()
}
