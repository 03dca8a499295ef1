package node

import (
	"errors"
	"net"
	"net/http"
	"syscall"
	"testing"
)

// failingListener fails with each of its errors in turn.
type failingListener struct {
	net.Listener
	failures []error
}

func (l *failingListener) Accept() (net.Conn, error) {
	err := l.failures[0]
	l.failures = l.failures[1:]
	return nil, err
}

func (*failingListener) Close() error { return nil }

func TestHTTPIsStillServedAfterAFailedAccept(t *testing.T) {
	t.Parallel()
	listener := limitedListener{Listener: &failingListener{failures: []error{syscall.ENOMEM, net.ErrClosed}}}
	if err := new(http.Server).Serve(listener); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the server stopped with %v, want it to run until its listener is closed", err)
	}
}
