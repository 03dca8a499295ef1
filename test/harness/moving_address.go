package harness

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// MovingAddress is a bootstrap address that a test can point at another cluster. As with a name in DNS, that affects only
// new connections.
type MovingAddress struct {
	Addr     string
	target   atomic.Pointer[string]
	accepted atomic.Int64
}

// NewMovingAddress forwards connections to target until the test ends.
func NewMovingAddress(t testing.TB, target string) *MovingAddress {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a := &MovingAddress{Addr: listener.Addr().String()}
	a.MoveTo(target)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			target := *a.target.Load()
			a.accepted.Add(1)
			running.Go(func() { forward(t.Context(), client, target) })
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	return a
}

// MoveTo sets the target of later connections.
func (a *MovingAddress) MoveTo(target string) { a.target.Store(&target) }

// AwaitConnection waits until a client opens another connection.
func (a *MovingAddress) AwaitConnection(t testing.TB) {
	t.Helper()
	before := a.accepted.Load()
	Eventually(t, time.Minute, 10*time.Millisecond, func() error {
		return Expect(a.accepted.Load() > before, "no client has returned to its bootstrap address")
	})
}

// forward copies in both directions until either side closes its connection, or ctx ends.
func forward(ctx context.Context, client net.Conn, target string) {
	server, err := new(net.Dialer).DialContext(ctx, "tcp", target)
	if err != nil {
		_ = client.Close()
		return
	}
	closeBoth := func() { _, _ = client.Close(), server.Close() }
	defer context.AfterFunc(ctx, closeBoth)()
	var directions sync.WaitGroup
	for _, ends := range [][2]net.Conn{{client, server}, {server, client}} {
		directions.Go(func() {
			_, _ = io.Copy(ends[0], ends[1])
			closeBoth()
		})
	}
	directions.Wait()
}
