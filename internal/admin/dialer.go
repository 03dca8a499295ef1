package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// RequestTimeout bounds one command's talk with the cluster where the command
// itself has no reason to wait longer.
const RequestTimeout = 15 * time.Second

// Dialer remembers which addresses could not be reached, so that the error can
// say whether the bootstrap address is wrong or the broker handed out an address
// that this machine cannot reach: the commonest trouble with Kafka clients.
type Dialer struct {
	Bootstrap []string
	mu        sync.Mutex
	reached   map[string]bool
	failed    map[string]error
	tries     map[string]int // in vain, at addresses that never answered
	giveUp    context.CancelFunc
}

// NewDialer returns a Dialer for a client with these bootstrap addresses (host:port).
func NewDialer(bootstrap []string) *Dialer {
	return &Dialer{Bootstrap: bootstrap, reached: map[string]bool{}, failed: map[string]error{}, tries: map[string]int{}}
}

// maxDialAttempts is how many times in vain an address is tried that a broker handed out and
// that never answered. One that did may only be restarting, and is tried for longer.
const maxDialAttempts = 3

// CancelWhenUnreachable ends the context when it becomes clear that an address cannot be reached.
func (d *Dialer) CancelWhenUnreachable(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.giveUp = cancel
	return ctx, cancel
}

// connectTimeout bounds the TCP handshake, so that a host which drops packets leaves time to try the other brokers.
const connectTimeout = 2 * time.Second

// dialWithTimeout connects within connectTimeout, not counting name resolution.
func dialWithTimeout(ctx context.Context, network, addr string) (net.Conn, error) {
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(RequestTimeout, cancel)
	defer timer.Stop()
	direct := net.Dialer{Control: func(string, string, syscall.RawConn) error {
		timer.Reset(connectTimeout)
		return nil
	}}
	conn, err := direct.DialContext(limited, network, addr)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = &net.OpError{Op: "dial", Net: network, Err: syscall.ETIMEDOUT} // the client would not retry a context's error
	}
	return conn, err
}

func (d *Dialer) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := dialWithTimeout(ctx, network, addr)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		d.failed[addr] = err
		if d.tries[addr]++; d.tries[addr] >= maxDialAttempts && !d.reached[addr] && !slices.Contains(d.Bootstrap, addr) && d.giveUp != nil {
			d.giveUp()
		}
	} else {
		d.reached[addr] = true
		delete(d.failed, addr)
	}
	return conn, err
}

// Explain adds to err what is known of unreachable addresses and what to do.
func (d *Dialer) Explain(err error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	bootstrapped := slices.ContainsFunc(d.Bootstrap, func(addr string) bool { return d.reached[addr] })
	for addr, cause := range d.failed {
		switch {
		case slices.Contains(d.Bootstrap, addr) && !bootstrapped:
			return fmt.Errorf("no broker answers at %s (%s): is it running there? start one with `stele serve`, or name another with --bootstrap-server", strings.Join(d.Bootstrap, ","), describeDialError(cause))
		case !slices.Contains(d.Bootstrap, addr) && errors.Is(cause, syscall.ECONNREFUSED):
			// A broker that is down looks so too, and is the commoner case once there are several.
			return fmt.Errorf("the broker at %s told clients to connect to %s, where nothing listens (%s): start that broker; if it runs, set advertised.listeners on it to an address that clients can reach", strings.Join(d.Bootstrap, ","), addr, describeDialError(cause))
		case !slices.Contains(d.Bootstrap, addr):
			return fmt.Errorf("the broker at %s told clients to connect to %s, which cannot be reached from here (%s): set advertised.listeners on that broker to an address that clients can reach", strings.Join(d.Bootstrap, ","), addr, describeDialError(cause))
		}
	}
	var closed *kgo.ErrFirstReadEOF
	switch {
	case strings.Contains(err.Error(), "invalid large response size"), strings.Contains(err.Error(), "invalid negative response size"):
		return fmt.Errorf("what answers at %s does not speak Kafka's protocol: name a listener for clients with --bootstrap-server, 127.0.0.1:9092 by default", strings.Join(d.Bootstrap, ","))
	case strings.Contains(err.Error(), "controller broker is not available"):
		return fmt.Errorf("%w: no controller is active; a majority of the voters must run, and /readyz and the log of each say what they wait for", err)
	case errors.As(err, &closed):
		return fmt.Errorf("%s closed the connection at the first request: it may be no listener for clients (a controller's, for one), or want TLS or SASL", strings.Join(d.Bootstrap, ","))
	}
	return err
}

func describeDialError(err error) string {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "no answer in time"
	}
	var dns *net.DNSError
	if errors.As(err, &dns) {
		return "no such host: " + dns.Name
	}
	return err.Error()
}
