package lifecycle

import (
	"context"
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// pingLink carries the pings to one broker, and tells a process that has exited from a firewall. Both refuse new connections.
// But the kernel closes the connections of a dead process in order, whereas a firewall resets them or lets them hang.
//
// The kernel also resets a connection with unread data, such as a ping that arrives while the process exits. So the pings
// alternate between two connections, of which one is always idle. A pingLink belongs to one goroutine.
type pingLink struct {
	endpoint metadata.Endpoint // zero if the broker lacks the inter-broker listener
	links    *rpc.Pool[int]
	latest   [2]*rpc.Conn // of each link, even if it has ended; nil before the first
	turn     int
}

func newPingLink(b *Broker, endpoint metadata.Endpoint) *pingLink {
	return &pingLink{endpoint: endpoint, links: rpc.NewPool[int](b.LinkOptions("broker-ping"))}
}

func (l *pingLink) send(ctx context.Context, ping kmsg.Request) (kmsg.Response, error) {
	if l.endpoint.Port == 0 {
		return nil, ErrBrokerUnknown
	}
	l.turn = (l.turn + 1) % len(l.latest)
	link := l.links.Link(l.turn)
	conn, err := link.Connect(ctx, net.JoinHostPort(l.endpoint.Host, strconv.Itoa(int(l.endpoint.Port))))
	if err != nil {
		return nil, err
	}
	l.latest[l.turn] = conn
	resp, err := conn.Request(ctx, ping)
	if err != nil {
		link.Drop(conn)
	}
	return resp, err
}

// wasInterrupted reports whether there were connections, and the broker has closed none of them in order.
func (l *pingLink) wasInterrupted() (interrupted bool) {
	for _, conn := range l.latest {
		if conn == nil {
			continue
		}
		if conn.ClosedByPeer() {
			return false
		}
		interrupted = true
	}
	return interrupted
}

func (l *pingLink) close() { l.links.Close() }
