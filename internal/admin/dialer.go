package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// RequestTimeout is the default time limit for a request, including retries.
const RequestTimeout = 15 * time.Second

// Software returns the option with which a client gets one of the spare connections of a broker that is at a connection
// limit; see extension.AdminSoftware.
func Software() kgo.Opt { return kgo.SoftwareNameAndVersion(extension.AdminSoftware, "1") }

// Options returns the options that every client of an operator's command has, whatever its address and credentials.
func Options() []kgo.Opt {
	// With the default age of five seconds, a retry would see the leaders from before a failover.
	return []kgo.Opt{kgo.RetryTimeout(RequestTimeout), kgo.MetadataMinAge(20 * time.Millisecond), Software()}
}

// Dialer opens client connections and records failures, so that an error can distinguish a wrong bootstrap address from
// an unreachable advertised address. It is safe for concurrent use.
type Dialer struct {
	Bootstrap []string
	mu        sync.Mutex
	reached   map[string]bool
	failed    map[string]error
	tries     map[string]int // failed attempts by address
	giveUp    context.CancelFunc
	rejected  error // the latest TLS or SASL failure

	closed map[string]int // by address, how many connections in a row the server closed before it had responded
	served bool           // some server has completed the setup of a connection
}

// NewDialer returns a Dialer for a client with these bootstrap addresses (host:port).
func NewDialer(bootstrap []string) *Dialer {
	return &Dialer{
		Bootstrap: bootstrap, reached: map[string]bool{}, failed: map[string]error{}, tries: map[string]int{},
		closed: map[string]int{},
	}
}

// maxDialAttempts limits the attempts for an advertised address that was never reached. An address that was reached
// before may be restarting, and has no such limit.
const maxDialAttempts = 3

// CancelWhenUnreachable returns a context that is cancelled when an advertised address has failed maxDialAttempts
// times.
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
		// the client would not retry a context's error
		err = &net.OpError{Op: "dial", Net: network, Err: syscall.ETIMEDOUT}
	}
	return conn, err
}

// Dial connects to addr and records the result. Pass it to kgo.Dialer.
func (d *Dialer) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := dialWithTimeout(ctx, network, addr)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		d.failed[addr] = err
		d.tries[addr]++
		if d.tries[addr] >= maxDialAttempts && !d.reached[addr] &&
			!slices.Contains(d.Bootstrap, addr) && d.giveUp != nil {
			d.giveUp()
		}
	} else {
		d.reached[addr] = true
		delete(d.failed, addr)
	}
	return conn, err
}

// OnBrokerConnect records whether a server closed a new connection before it had responded. The client calls it after
// the TLS, ApiVersions and SASL exchanges; pass the Dialer to kgo.WithHooks.
func (d *Dialer) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	addr := net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port)))
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		d.served = true
		delete(d.closed, addr)
	} else if dialcheck.ClosedByPeer(err) {
		d.closed[addr]++
	}
	// The client retries a connection that was reset until its timeout.
	if !d.served && d.closed[addr] >= maxDialAttempts && d.giveUp != nil {
		d.giveUp()
	}
}

// Rejected records a TLS or SASL failure for Explain, and cancels the context of CancelWhenUnreachable.
func (d *Dialer) Rejected(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rejected = err
	if d.giveUp != nil {
		d.giveUp()
	}
}

// Closed returns an error that names the servers whose latest connection was closed before a response, or nil.
func (d *Dialer) Closed() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.closedLocked()
}

func (d *Dialer) closedLocked() error {
	if len(d.closed) == 0 {
		return nil
	}
	return fmt.Errorf("%s %s", strings.Join(slices.Sorted(maps.Keys(d.closed)), ","), dialcheck.ClosedAtOnce)
}

// Explain replaces the non-nil err with a diagnosis and advice if it was caused by a connection problem.
// It returns nil for nil.
func (d *Dialer) Explain(err error) error {
	if err == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.rejected != nil {
		return d.rejected
	}
	// A starting node refuses connections at first, and then accepts them without responding.
	if hasTried := len(d.reached)+len(d.failed) > 0; hasTried && !d.served && !IsRejection(err) {
		if starting := ExplainStart(d.Bootstrap); starting != nil {
			return withDiagnosis(err, "%w", starting)
		}
	}
	// A server that closed connections explains only an error without a response: another may have responded since.
	unanswered := dialcheck.ClosedByPeer(err) || !d.served
	if unanswered && len(d.closed) > 0 {
		return d.closedLocked()
	}
	bootstrapped := slices.ContainsFunc(d.Bootstrap, func(addr string) bool { return d.reached[addr] })
	for addr, cause := range d.failed {
		switch {
		case slices.Contains(d.Bootstrap, addr) && !bootstrapped:
			return fmt.Errorf("no broker is reachable at %s (%s): %s",
				strings.Join(d.Bootstrap, ","), describeDialError(cause), adviseOnUnreachable(addr))
		case !slices.Contains(d.Bootstrap, addr) && errors.Is(cause, syscall.ECONNREFUSED):
			// In a cluster, a stopped broker is more likely than a wrong advertised address.
			return withDiagnosis(err, "the broker at %s told clients to connect to %s, where nothing listens (%s): start that broker; if it runs, set advertised.listeners on it to an address that clients can reach",
				strings.Join(d.Bootstrap, ","), addr, describeDialError(cause))
		case !slices.Contains(d.Bootstrap, addr):
			return withDiagnosis(err, "the broker at %s told clients to connect to %s, which cannot be reached from here (%s): set advertised.listeners on that broker to an address that clients can reach",
				strings.Join(d.Bootstrap, ","), addr, describeDialError(cause))
		}
	}
	switch {
	case strings.Contains(err.Error(), "invalid large response size"),
		strings.Contains(err.Error(), "invalid negative response size"):
		return fmt.Errorf("the server at %s does not speak Kafka's protocol: set --bootstrap-server to a client listener (default 127.0.0.1:9092)",
			strings.Join(d.Bootstrap, ","))
	case strings.Contains(err.Error(), "controller broker is not available"):
		return fmt.Errorf(
			"%w: no controller is active; a majority of the voters must be running: check their /readyz and logs", err)
	}
	return withoutGuess(err)
}

// adviseOnUnreachable says what to do about a bootstrap server that accepts no connection.
func adviseOnUnreachable(address string) string {
	host, _, _ := net.SplitHostPort(address)
	if host == "localhost" || net.ParseIP(host).IsLoopback() {
		return "start one with `stele serve`, or set --bootstrap-server"
	}
	// On the operator's computer, `stele serve` would start an unrelated cluster.
	return "check the address (--bootstrap-server or the profile), that the nodes run, and that no firewall blocks the port"
}

// withDiagnosis returns the diagnosis of an unreachable broker, which replaces err if err is only its symptom.
func withDiagnosis(err error, format string, args ...any) error {
	diagnosis := fmt.Errorf(format, args...)
	_, connectionFailed := errors.AsType[*net.OpError](err)
	if connectionFailed || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return diagnosis
	}
	// Commands go on while one broker is down, and may then fail for another reason, such as a missing permission.
	return fmt.Errorf("%w; also, %w", err, diagnosis)
}

// closedError replaces the text of a kgo.ErrFirstReadEOF, which blames TLS or SASL although a connection limit is as
// likely.
type closedError struct{ error }

func (closedError) Error() string { return "the broker " + dialcheck.ClosedAtOnce }

func (e closedError) Unwrap() error { return e.error }

// withoutGuess returns err, with a text that names every likely cause if the server closed the connection at once.
func withoutGuess(err error) error {
	_, replaced := errors.AsType[closedError](err)
	if closedAtOnce(err) && !replaced {
		return closedError{err}
	}
	return err
}

// closedAtOnce reports whether a server accepted a connection, and closed it without a response.
func closedAtOnce(err error) bool {
	_, closed := errors.AsType[*kgo.ErrFirstReadEOF](err)
	return closed
}

func describeDialError(err error) string {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "timed out"
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return "no such host: " + dns.Name
	}
	return withoutGuess(err).Error()
}
