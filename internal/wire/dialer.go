package wire

import (
	"context"
	"net"
)

// Dialer opens connections to one listener of other nodes. Production code connects only through a Dialer, so that
// the listener's transport is configured in one place. The zero value uses plain TCP. It is safe for concurrent use.
type Dialer struct {
	// Transport opens the underlying connection. If nil, the operating system's network is used.
	Transport DialFunc
}

// Dial connects to address (host:port) and negotiates API versions. ctx bounds only these two steps.
func (d Dialer) Dial(ctx context.Context, address string, opts DialOptions) (*Conn, error) {
	if d.Transport == nil {
		d.Transport = (&net.Dialer{}).DialContext
	}
	return Dial(ctx, d.Transport, address, opts)
}
