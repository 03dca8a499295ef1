package dialcheck

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
)

const (
	probeTimeout     = 2 * time.Second
	maxProbeResponse = 64 << 10
)

// listener is what a probe has learned about a listener.
type listener struct {
	tls        bool
	mechanisms []string // nil without SASL
}

func (l listener) protocol() string {
	switch {
	case l.mechanisms != nil && l.tls:
		return "SASL_SSL"
	case l.mechanisms != nil:
		return "SASL_PLAINTEXT"
	case l.tls:
		return "SSL"
	}
	return "PLAINTEXT"
}

// probe compares what the listener at addr expects with the client's settings. It returns "" if it finds no mismatch.
func (c *Connector) probe(addr string) string {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	found, err := c.inspect(ctx, addr, c.TLS)
	if err != nil {
		// With TLS 1.3, the alert about a client certificate can be lost when the server resets the first connection.
		if problem := c.explain(err); problem != "" {
			return problem
		}
		return c.probeOtherTransport(ctx, addr)
	}
	enabled := strings.Join(found.mechanisms, ", ")
	accepted := func(m sasl.Mechanism) bool { return slices.Contains(found.mechanisms, m.Name()) }
	switch {
	case found.mechanisms == nil && len(c.SASL) > 0:
		return "the listener does not use SASL: set security.protocol=" + found.protocol() + ", or use another port"
	case found.mechanisms != nil && len(c.SASL) == 0:
		return fmt.Sprintf("the listener requires SASL authentication: set security.protocol=%s, "+
			"sasl.mechanism (enabled: %s) and sasl.jaas.config", found.protocol(), enabled)
	case found.mechanisms != nil && !slices.ContainsFunc(c.SASL, accepted):
		return fmt.Sprintf("the listener does not accept the SASL mechanism %s: set sasl.mechanism to one of %s",
			c.mechanisms(), enabled)
	}
	return ""
}

// probeOtherTransport tries plaintext if the client uses TLS, and TLS otherwise.
func (c *Connector) probeOtherTransport(ctx context.Context, addr string) string {
	if c.TLS != nil {
		found, err := c.inspect(ctx, addr, nil)
		if err != nil {
			return ""
		}
		return "the listener does not use TLS: set security.protocol=" + found.protocol() + ", or use another port"
	}
	asked := false
	found, err := c.inspect(ctx, addr, HandshakeWith(&tls.Config{
		InsecureSkipVerify: true, // the connection carries nothing but the probe
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			asked = true
			return &tls.Certificate{}, nil
		},
	}))
	switch {
	case err == nil:
		return "the listener requires TLS: set security.protocol=" + found.protocol() + " and ssl.truststore.location"
	case asked:
		return "the listener requires TLS with a client certificate: set security.protocol=SSL (or SASL_SSL), " +
			"ssl.truststore.location and ssl.keystore.location"
	}
	return ""
}

// inspect asks a listener for its SASL mechanisms, by requesting one that does not exist.
func (c *Connector) inspect(ctx context.Context, addr string, secure Handshake) (listener, error) {
	found := listener{tls: secure != nil}
	conn, err := c.dialWith(ctx, addr, secure)
	if err != nil {
		return found, err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline) // fails only on a closed socket, as the exchange will
	versions := kmsg.NewPtrApiVersionsResponse()
	if err := exchange(conn, kmsg.NewPtrApiVersionsRequest(), versions); err != nil {
		return found, err
	}
	if !slices.ContainsFunc(versions.ApiKeys, func(api kmsg.ApiVersionsResponseApiKey) bool {
		return api.ApiKey == kmsg.SASLHandshake.Int16()
	}) {
		return found, nil
	}
	handshake := kmsg.SASLHandshakeResponse{Version: 1}
	err = exchange(conn, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "LIST-MECHANISMS"}, &handshake)
	if err == nil && handshake.ErrorCode == kerr.UnsupportedSaslMechanism.Code {
		found.mechanisms = append([]string{}, handshake.SupportedMechanisms...)
	}
	return found, err
}

// exchange sends a request of a version without tagged fields and decodes its response.
func exchange(conn net.Conn, req kmsg.Request, resp kmsg.Response) error {
	const correlationID = 1
	formatter := kmsg.NewRequestFormatter(kmsg.FormatterClientID("stele-probe"))
	// A TLS alert may be waiting even if the write fails, and it says more.
	_, writeErr := conn.Write(formatter.AppendRequest(nil, req, correlationID))
	var header [8]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return errors.Join(err, writeErr)
	}
	size := binary.BigEndian.Uint32(header[:])
	if size < 4 || size > maxProbeResponse || binary.BigEndian.Uint32(header[4:]) != correlationID {
		return errors.New("not a Kafka response")
	}
	body := make([]byte, size-4)
	if _, err := io.ReadFull(conn, body); err != nil {
		return err
	}
	return resp.ReadFrom(body)
}
