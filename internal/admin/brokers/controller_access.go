package brokers

import (
	"cmp"
	"context"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/protocol/rpc"
)

// ControllerAccess holds a client's credentials for its direct connections to controller listeners. The zero value
// connects without TLS and SASL.
type ControllerAccess struct {
	TLS  func(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) // nil for plaintext
	SASL []sasl.Mechanism
}

// request sends req to a controller listener. That often requires less than the client listeners do, so after a failure
// it tries without SASL, and then also without TLS. A password is never sent with less protection than the client
// asked for. The error is that of the first attempt.
func (a ControllerAccess) request(ctx context.Context, addr string, req kmsg.Request) (kmsg.Response, error) {
	dialers := []rpc.Dialer{{Transport: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
		if err != nil || a.TLS == nil {
			return conn, err
		}
		return a.TLS(ctx, conn, addr)
	}}}
	if len(a.SASL) > 0 {
		dialers = append(dialers, dialers[0])
		dialers[0].SASL = func() sasl.Mechanism { return a.SASL[0] }
	}
	if a.TLS != nil {
		dialers = append(dialers, rpc.Dialer{})
	}
	var first error
	for _, d := range dialers {
		conn, err := d.Dial(ctx, addr, rpc.DialOptions{ClientID: "stele"})
		if err == nil {
			var resp kmsg.Response
			resp, err = conn.Request(ctx, req)
			if conn.Close(); err == nil {
				return resp, nil
			}
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}
