package harness

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
)

// Listeners is a node in the test process. It is an interface because the tests of package node import this package.
type Listeners interface {
	Addr(listener string) net.Addr
}

// AtMost limits the version at which req is sent.
func AtMost(req kmsg.Request, version int16) kmsg.Request { return atMost{req, version} }

// Connect opens a connection of the client that nodes use among themselves. Unlike [Conn], it negotiates versions and
// is safe for concurrent use. ctx limits the dialling. The connection is closed when the test ends.
func Connect(ctx context.Context, t testing.TB, addr, clientID string) *rpc.Conn {
	t.Helper()
	conn, err := rpc.Dial(ctx, (&net.Dialer{}).DialContext, addr, rpc.DialOptions{ClientID: clientID})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return conn
}

// Request sends one request to a listener over a new connection, at the highest version that req allows.
func Request[T kmsg.Response](t *testing.T, n Listeners, listener string, req kmsg.Request) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	conn := Connect(ctx, t, n.Addr(listener).String(), "test")
	defer conn.Close()
	resp, err := conn.Request(ctx, req)
	if err != nil {
		t.Fatalf("%T: %v", req, err)
	}
	return resp.(T)
}

type atMost struct {
	kmsg.Request
	max int16
}

func (a atMost) MaxVersion() int16 { return a.max }

// Client returns a client of the PLAINTEXT listener that is closed when the test ends.
func Client(t *testing.T, n Listeners) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(n.Addr("PLAINTEXT").String()), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.UnknownTopicRetries(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cl.Close)
	return cl
}
