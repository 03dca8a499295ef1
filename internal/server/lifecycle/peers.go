package broker

import (
	"context"
	"net"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// peers holds one lazily dialed connection per broker. Responses from a broker arrive in request order. It is safe for
// concurrent use.
type peers struct {
	broker   *Broker
	listener string // inter-broker listener name
	clientID string
	denied   denialLog

	mu     sync.Mutex
	byID   map[int32]*peer
	closed bool
}

type peer struct {
	dialing chan struct{} // semaphore that allows one dial at a time
	conn    *wire.Conn    // guarded by peers.mu
	addr    string
}

func newPeers(b *Broker, listener, clientID string) *peers {
	return &peers{broker: b, listener: listener, clientID: clientID, byID: map[int32]*peer{}}
}

// do sends req to a broker and waits for the response. An error drops the connection. It returns
// *wire.UnsupportedVersionError without sending if the broker's highest version is below version.
func (p *peers) do(ctx context.Context, id int32, req kmsg.Request, version int16) (kmsg.Response, error) {
	conn, err := p.connection(ctx, id)
	if err != nil {
		return nil, err
	}
	if from, to, ok := conn.PeerVersions(req.Key()); ok && to < version {
		return nil, &wire.UnsupportedVersionError{
			Key: req.Key(), PeerMin: from, PeerMax: to, OurMin: version, OurMax: req.MaxVersion(), Want: -1,
		}
	}
	resp, err := conn.Request(ctx, req)
	if err != nil {
		p.drop(id, conn)
		return nil, err
	}
	p.denied.check(p.broker.opts.Logger, id, resp)
	return resp, nil
}

func (p *peers) connection(ctx context.Context, id int32) (*wire.Conn, error) {
	registration, ok := p.broker.Image().Broker(id)
	if !ok || registration.Fenced {
		return nil, errLeaderUnknown
	}
	endpoint, ok := registration.Endpoint(p.listener)
	if !ok {
		return nil, errLeaderUnknown
	}
	addr := net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port)))
	p.mu.Lock()
	one := p.byID[id]
	if one == nil {
		one = &peer{dialing: make(chan struct{}, 1)}
		p.byID[id] = one
	}
	p.mu.Unlock()
	select {
	case one.dialing <- struct{}{}:
		defer func() { <-one.dialing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if conn := p.cached(one, addr); conn != nil {
		return conn, nil
	}
	limited, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	options := wire.DialOptions{ClientID: p.clientID, Broker: p.broker.identity()}
	conn, err := p.broker.opts.BrokerDialer.Dial(limited, addr, options)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		conn.Close()
		return nil, net.ErrClosed
	}
	one.conn, one.addr = conn, addr
	return conn, nil
}

// cached returns the peer's open connection to addr, or nil.
func (p *peers) cached(one *peer, addr string) *wire.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if one.conn == nil {
		return nil
	}
	select {
	case <-one.conn.Done():
		one.conn = nil
	default:
		if one.addr != addr {
			one.conn.Close()
			one.conn = nil
		}
	}
	return one.conn
}

func (p *peers) drop(id int32, conn *wire.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if one := p.byID[id]; one != nil && one.conn == conn {
		one.conn = nil
	}
	conn.Close()
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, one := range p.byID {
		if one.conn != nil {
			one.conn.Close()
		}
	}
}

// identity lets other brokers serve this broker's connections outside their clients' memory budgets.
func (b *Broker) identity() *wire.BrokerIdentity {
	return &wire.BrokerIdentity{ID: b.opts.NodeID, Incarnation: b.opts.IncarnationID}
}
