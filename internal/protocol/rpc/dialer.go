package rpc

import (
	"context"
	"net"

	"github.com/twmb/franz-go/pkg/sasl"
)

// Dialer opens connections to one listener of other nodes. Production code connects only through a Dialer, so that
// the listener's TLS and SASL are configured in one place. The zero value uses plain TCP. It is safe for concurrent use.
type Dialer struct {
	// Transport opens the underlying connection, including any TLS. If nil, the operating system's network is used.
	Transport DialFunc
	// SASL is DialOptions.SASL for all connections.
	SASL func() sasl.Mechanism
	// OnError, unless nil, is called with each error of Dial. Callers retry silently, which would hide bad credentials.
	OnError func(address string, err error)
}

// Dial connects to address (host:port), negotiates API versions and authenticates. ctx bounds only these steps.
func (d Dialer) Dial(ctx context.Context, address string, opts DialOptions) (*Conn, error) {
	if d.Transport == nil {
		d.Transport = (&net.Dialer{}).DialContext
	}
	opts.SASL = d.SASL
	conn, err := Dial(ctx, d.Transport, address, opts)
	if err != nil && d.OnError != nil && ctx.Err() == nil {
		d.OnError(address, err)
	}
	return conn, err
}
