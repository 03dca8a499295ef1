package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// ErrBrokerUnknown means that the metadata has no usable address for a broker.
var ErrBrokerUnknown = errors.New("broker is unregistered, fenced or has no inter-broker listener")

// Peers holds one lazily dialed connection per broker. Responses from a broker arrive in request order. It is safe for
// concurrent use.
type Peers struct {
	// IncludeFenced lets requests go to fenced brokers too. Set it before the first request.
	IncludeFenced bool

	broker   *Broker
	listener string // inter-broker listener name
	links    *rpc.Pool[int32]
	denied   DenialLog
}

// NewPeers returns a set without connections, for the named listener. The caller must Close it.
func NewPeers(b *Broker, listener, clientID string) *Peers {
	return &Peers{broker: b, listener: listener, links: rpc.NewPool[int32](b.LinkOptions(clientID))}
}

// LinkOptions returns the options for a connection to another broker's inter-broker listener.
func (b *Broker) LinkOptions(clientID string) rpc.LinkOptions {
	return rpc.LinkOptions{
		Dialer:         b.opts.BrokerDialer,
		Dial:           rpc.DialOptions{ClientID: clientID, Broker: b.identity()},
		ConnectTimeout: connectTimeout,
	}
}

// Do sends req to a broker and waits for the response. An error drops the connection. It returns
// *rpc.UnsupportedVersionError without sending if the broker's highest version is below version. The wait ends
// early if the broker has not responded to pings for two seconds, or is fenced.
func (p *Peers) Do(ctx context.Context, id int32, req kmsg.Request, version int16) (kmsg.Response, error) {
	waiting, release := p.broker.pinger.untilSilent(ctx, id)
	defer release()
	resp, err := p.send(waiting, id, req, version)
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		return nil, fmt.Errorf("broker %d does not respond", id)
	}
	return resp, err
}

func (p *Peers) send(ctx context.Context, id int32, req kmsg.Request, version int16) (kmsg.Response, error) {
	addr, err := p.address(id)
	if err != nil {
		return nil, err
	}
	link := p.links.Link(id)
	conn, err := link.Connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	if from, to, ok := conn.PeerVersions(req.Key()); ok && to < version {
		return nil, &rpc.UnsupportedVersionError{
			Key: req.Key(), PeerMin: from, PeerMax: to, OurMin: version, OurMax: req.MaxVersion(), Want: -1,
		}
	}
	resp, err := conn.Request(ctx, req)
	if err != nil {
		link.Drop(conn)
		return nil, err
	}
	p.denied.Check(p.broker.opts.Logger, id, resp)
	return resp, nil
}

// address returns the address of a broker that may get requests.
func (p *Peers) address(id int32) (string, error) {
	registration, ok := p.broker.Image().Broker(id)
	if !ok || (registration.Fenced && !p.IncludeFenced) {
		return "", ErrBrokerUnknown
	}
	endpoint, ok := registration.Endpoint(p.listener)
	if !ok {
		return "", ErrBrokerUnknown
	}
	return net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port))), nil
}

// Close closes the connections, which fails the requests in flight and all later ones.
func (p *Peers) Close() { p.links.Close() }

// identity lets other brokers serve this broker's connections outside their clients' memory budgets.
func (b *Broker) identity() *extension.BrokerIdentity {
	return &extension.BrokerIdentity{ID: b.opts.NodeID, Incarnation: b.opts.IncarnationID}
}
