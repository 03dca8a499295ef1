package network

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
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/server/network/budget"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The reader of a connection runs the TLS handshake and SASL itself, before the responder exists or while nothing is in
// flight. These messages therefore never reach a handler. Only those of a re-authentication use a memory budget.

const (
	keySaslHandshake    = int16(kmsg.SASLHandshake)
	keySaslAuthenticate = int16(kmsg.SASLAuthenticate)
	// maxHandshakeRequest limits ApiVersions and SaslHandshake before authentication, in bytes.
	maxHandshakeRequest = 4 << 10
	// maxRenewalMessage limits a SASL message during re-authentication, in bytes. The largest OAuth token and the
	// largest ticket of Active Directory fit.
	maxRenewalMessage = 72 << 10
	// saslAmplification is the memory for each byte of a SASL message: the buffer while it grows, and the copies that
	// a mechanism keeps for its next step and puts in its reply.
	saslAmplification = 4
)

var (
	errAuthenticationTimeout = errors.New("the client did not authenticate within connection.authentication.timeout.ms")
	errSessionExpired        = errors.New("the SASL session expired and the client did not re-authenticate")
	errPlaintextClient       = errors.New("the client sent plaintext to a TLS listener; set security.protocol to SSL " +
		"or SASL_SSL on the client")
	errTLSClient = errors.New("the client started a TLS handshake on a listener without TLS; set security.protocol to " +
		"PLAINTEXT or SASL_PLAINTEXT on the client")
	errCertificateRejected = errors.New("the client ended the TLS handshake, probably because it does not accept this node's certificate")
	errHandshakeFailed     = errors.New("TLS handshake")
)

// saslHandlers serve the SASL requests that arrive when no authentication is in progress.
func saslHandlers() []Handler {
	const both = wire.ScopeBroker | wire.ScopeController
	return []Handler{
		{Key: keySaslHandshake, Scopes: both, Handle: func(*Request) Response {
			return Reply(&kmsg.SASLHandshakeResponse{ErrorCode: kerr.IllegalSaslState.Code})
		}},
		{Key: keySaslAuthenticate, Scopes: both, Handle: func(*Request) Response {
			return Reply(&kmsg.SASLAuthenticateResponse{
				ErrorCode:    kerr.IllegalSaslState.Code,
				ErrorMessage: new("SaslAuthenticate request received after successful authentication"),
			})
		}},
	}
}

// authenticate establishes the identity of a new connection.
func (c *conn) authenticate() error {
	if c.ln.security == nil {
		return nil
	}
	// The static settings may contain a password or a CA that dynamic ones have replaced.
	if c.ln.configured != nil {
		select {
		case <-c.ln.configured:
		case <-c.handling.Done():
			c.pending.release()
			return context.Cause(c.handling)
		}
	}
	server := c.ln.security.Server()
	c.socket = &socket{Conn: c.nc, meter: c.pending.charge, replied: c.pending.renew}
	c.r.Reset(c.socket)
	err := c.withAuthenticationTimeout(func(ctx context.Context) (err error) {
		if server.TLS != nil {
			if server, err = c.startTLS(server); err != nil {
				return err
			}
		}
		if len(server.Mechanisms) > 0 {
			return c.login(ctx, server)
		}
		c.identity.Principal, err = server.CertificatePrincipal(c.tls.ConnectionState())
		return err
	})
	c.socket.meter, c.socket.replied = nil, nil
	c.pending.release()
	c.owner = ownerOf(c.identity.Principal, c.ip)
	return err
}

// reauthenticate renews the SASL session, after the responses to all earlier requests have been sent (KIP-368).
func (c *conn) reauthenticate() error {
	if err := c.await(keySaslHandshake); err != nil {
		return err
	}
	defer c.leave(0)
	c.renewal = &renewal{memory: c.budgetsFor(keySaslAuthenticate).receiving.Grant(c.owner, maxRenewalMessage)}
	defer func() {
		c.renewal.memory.Release()
		c.renewal = nil
	}()
	c.readUntil = time.Time{}
	_ = c.nc.SetReadDeadline(c.readUntil) // fails only on a closed socket, as the read will
	return c.withAuthenticationTimeout(func(ctx context.Context) error { return c.login(ctx, c.ln.security.Server()) })
}

// renewal is the memory of a re-authentication in progress.
type renewal struct {
	memory *budget.Grant
	cost   int64 // of the messages so far, in bytes
}

// chargeRenewal waits for the memory of a message of size bytes, if the connection is re-authenticating. The memory is
// kept until the end of the exchange, because a client can also stop between two messages.
func (c *conn) chargeRenewal(size int64) error {
	if c.renewal == nil {
		return nil
	}
	c.renewal.cost += size * saslAmplification
	if c.renewal.cost <= requestAllowance {
		return nil // an ordinary renewal must not wait behind the large requests of its own principal
	}
	return c.renewal.memory.Take(c.ctx, c.renewal.cost, c.checkPeer)
}

// withAuthenticationTimeout closes the connection if f takes too long, and records the result.
func (c *conn) withAuthenticationTimeout(f func(context.Context) error) (err error) {
	ctx, cancel := context.WithTimeoutCause(c.handling, c.srv.opts.AuthenticationTimeout, errAuthenticationTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { c.kill(context.Cause(ctx)) })
	defer func() {
		if p := recover(); p != nil { // the input comes from anyone who can reach the port
			c.srv.metrics.panics.Add(1)
			err = fmt.Errorf("authentication panicked: %v", p)
		}
		if !stop() {
			err = context.Cause(ctx)
		}
		c.recordAuthentication(err)
	}()
	return f(ctx)
}

func (c *conn) recordAuthentication(err error) {
	result := "failed"
	switch {
	case err == nil:
		result = "succeeded"
		c.recordLogin()
	case errors.Is(err, errShutdown), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF),
		errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE), errors.Is(err, net.ErrClosed),
		errors.Is(err, errPeerReset):
		return // such as a health check that only opens the port
	case errors.Is(err, errAboveLimit):
		return // it is counted as a rejected connection, and says nothing about the client's credentials
	case errors.Is(err, errAuthenticationTimeout), errors.Is(err, errEvicted):
		result = "stalled"
	}
	c.srv.metrics.authentication(c.ln.name, c.mechanism, result)
	if err != nil {
		client := activity.Client{Principal: authn.ClaimedPrincipal(err), Host: c.ip.String()}
		actor := "client at " + client.Host
		if c.browser.IsValid() {
			// No application uses the console. With the name that was typed, a guess would pass for a failing application.
			client = activity.Client{Host: c.browser.String()}
			actor = "browser at " + client.Host
		}
		c.srv.recordRefusal(client, activity.AuthenticationFailed, authenticationCause(err), fmt.Sprintf("listener %s: %v", c.ln.name, err))
		c.srv.opts.Ledger.Record(c.srv.log, events.Entry{
			Reason: events.AuthenticationFailed, Cause: err.Error(), Actor: actor,
			Info: events.AuthenticationInfo{Host: client.Host, Listener: c.ln.name, Mechanism: c.mechanism},
		})
	}
}

func authenticationCause(err error) activity.Cause {
	switch {
	case errors.Is(err, errCertificateRejected):
		return activity.CertificateRejected
	case errors.Is(err, errHandshakeFailed):
		return activity.HandshakeFailed
	}
	return ""
}

// startTLS runs the handshake, and returns the server that authenticates the client: server, or that for nodes.
func (c *conn) startTLS(server *authn.Server) (*authn.Server, error) {
	secured := tls.Server(c.socket, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if c.ln.nodeSecurity != nil && authn.IsFromNode(hello) {
			server = c.ln.nodeSecurity.Server()
		}
		return server.TLSFor(hello)
	}})
	err := c.socket.shakeHands(secured, c.pending)
	// No alert is sent for plaintext. A Java client would take it for the size of a 352 MB response.
	if header, ok := errors.AsType[tls.RecordHeaderError](err); ok && header.Conn != nil {
		return nil, errPlaintextClient
	}
	if isAlertOfClient(err) {
		return nil, fmt.Errorf("%w; %s: %w", errCertificateRejected,
			c.faultOfCertificate(server.TLS, secured.ConnectionState().ServerName), err)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errHandshakeFailed, authn.WithRemedy(err))
	}
	c.tls = secured
	c.r.Reset(secured)
	return server, nil
}

// faultOfCertificate says what a client most likely dislikes about this node's certificate. serverName is the host name that it
// has asked for; a client that connects to an IP address sends none.
func (c *conn) faultOfCertificate(config *tls.Config, serverName string) string {
	if len(config.Certificates) != 1 || config.Certificates[0].Leaf == nil {
		return "its trust store must have the CA, and the certificate the host name that it connects to"
	}
	leaf := config.Certificates[0].Leaf
	if time.Now().After(leaf.NotAfter) {
		return "the certificate expired at " + leaf.NotAfter.UTC().Format(time.RFC3339)
	}
	if serverName == "" {
		serverName, _, _ = net.SplitHostPort(c.nc.LocalAddr().String()) // a listener's address has a port
	}
	// Java accepts the common name of a certificate that has no other name.
	if leaf.VerifyHostname(serverName) != nil && leaf.Subject.CommonName != serverName {
		names := slices.Clone(leaf.DNSNames)
		for _, ip := range leaf.IPAddresses {
			names = append(names, ip.String())
		}
		return fmt.Sprintf("it has connected to %s, and the certificate is valid only for %q", serverName, names)
	}
	return fmt.Sprintf("check that its trust store has the issuer %s", leaf.Issuer)
}

// isAlertOfClient reports whether a TLS handshake has failed because the client sent an alert.
func isAlertOfClient(err error) bool {
	failure, ok := errors.AsType[*net.OpError](err)
	if !ok {
		return false
	}
	// In TLS 1.3, OpenSSL does not encrypt the alert with which it rejects a certificate. Go expects that it does, and reports
	// a record that it cannot decrypt.
	isUnencrypted := failure.Op == "local error" && strings.Contains(failure.Err.Error(), "bad record MAC")
	return failure.Op == "remote error" || isUnencrypted
}

// frameSize is wire.ParseFrameSize with an explanation for a client that speaks TLS.
func frameSize(head []byte, limit int) (int, error) {
	const tlsHandshakeRecord, tlsMajorVersion = 22, 3
	size, err := wire.ParseFrameSize(head, limit)
	if err != nil && head[0] == tlsHandshakeRecord && head[1] == tlsMajorVersion {
		return 0, errTLSClient
	}
	if err != nil && slices.Contains([]string{"GET ", "HEAD", "POST", "PROX"}, string(head[:wire.FrameSizeBytes])) {
		return 0, fmt.Errorf("the client speaks HTTP or the PROXY protocol, as a load balancer does, and not Kafka's: %w", err)
	}
	return size, err
}

// readMessage reads a size-prefixed message. Its memory grows only with the bytes that arrive.
func (c *conn) readMessage(limit int) ([]byte, error) {
	var head [wire.FrameSizeBytes]byte
	if _, err := io.ReadFull(c.r, head[:]); err != nil {
		return nil, err
	}
	size := int64(binary.BigEndian.Uint32(head[:]))
	if size > int64(limit) {
		if _, err := frameSize(head[:], limit); errors.Is(err, errTLSClient) {
			return nil, err
		}
		return nil, fmt.Errorf("the client sent a message of %d bytes before authentication, and the limit is %d; "+
			"it may not be configured for SASL", size, limit)
	}
	if err := c.chargeRenewal(size); err != nil {
		return nil, err
	}
	message, err := io.ReadAll(io.LimitReader(c.r, size))
	if err == nil && int64(len(message)) < size {
		err = io.ErrUnexpectedEOF
	}
	return message, err
}

// readSASLRequest reads a request, and returns it with its undecoded body.
func (c *conn) readSASLRequest(limit int) (*Request, []byte, error) {
	frame, err := c.readMessage(limit)
	if err != nil {
		return nil, nil, err
	}
	h, body, err := wire.DecodeRequestHeader(frame, nil)
	if err == nil && h.Key != wire.KeyApiVersions && !c.ln.handlers.supports(h.Key, h.Version) {
		err = &UnsupportedError{Key: h.Key, Version: h.Version}
	}
	return &Request{Key: h.Key, Version: h.Version, CorrelationID: h.CorrelationID, Scope: c.ln.scope, conn: c}, body, err
}

func (c *conn) reply(r *Request, msg kmsg.Response) error {
	c.pending.renew()
	frame, err := appendResponse(nil, r, msg)
	if err != nil {
		return err
	}
	return c.writeBytes(frame)
}

// reject sends the last response of a failed authentication, and returns cause. The delay slows password guessing.
func (c *conn) reject(ctx context.Context, r *Request, msg kmsg.Response, cause error) error {
	chans.Sleep(ctx, c.srv.opts.FailedAuthenticationDelay)
	if r != nil {
		_ = c.reply(r, msg) // the connection closes in any case
	}
	return cause
}

// awaitHandshake serves ApiVersions until the client sends SaslHandshake.
func (c *conn) awaitHandshake(server *authn.Server) (*Request, error) {
	for {
		r, body, err := c.readSASLRequest(maxHandshakeRequest)
		switch {
		case err != nil:
			return nil, err
		case r.Key == keySaslHandshake:
			return r, c.decodeAndScreen(r, body)
		case r.Key != wire.KeyApiVersions:
			return nil, fmt.Errorf("the client sent %s without authenticating; configure it for SASL with one of "+
				"the mechanisms %s", kmsg.NameForKey(r.Key), strings.Join(server.Mechanisms, ", "))
		case !c.ln.handlers.supports(r.Key, r.Version):
			err = c.reply(r, unsupportedApiVersions(c.ln.handlers))
		default:
			if err = c.decodeAndScreen(r, body); err == nil {
				err = c.replyToApiVersions(r)
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

func (c *conn) replyToApiVersions(r *Request) error {
	resp := c.srv.handleApiVersions(r)
	if resp.closing != nil {
		// Its credentials were not checked, so this must not count as a failed authentication.
		return fmt.Errorf("%w: %w", net.ErrClosed, resp.closing)
	}
	return c.reply(r, resp.msg)
}

func (c *conn) decodeAndScreen(r *Request, body []byte) error {
	if err := c.decode(r, body); err != nil {
		return err
	}
	return c.screen(r)
}

// login runs SaslHandshake (KIP-43) and the exchange that follows, and sets c.identity.
func (c *conn) login(ctx context.Context, server *authn.Server) error {
	r, err := c.awaitHandshake(server)
	if err != nil {
		return err
	}
	if c.identity.Expires.IsZero() { // other goroutines read it during a re-authentication
		c.browser = c.srv.browserBehind(c.nc)
	}
	mechanism := r.Msg.(*kmsg.SASLHandshakeRequest).Mechanism
	resp := &kmsg.SASLHandshakeResponse{SupportedMechanisms: server.Mechanisms}
	exchange := server.Begin(mechanism, c.ip)
	if exchange == nil {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		return c.reject(ctx, r, resp, fmt.Errorf("the client requested the SASL mechanism %.32q, but the listener "+
			"has only %s", mechanism, strings.Join(server.Mechanisms, ", ")))
	}
	if err := c.reply(r, resp); err != nil {
		return err
	}
	// After version 0 of the handshake, the SASL messages are not wrapped in SaslAuthenticate (KIP-152).
	for bare := r.Version == 0; ; {
		if done, err := c.saslStep(ctx, exchange, mechanism, bare, server.MaxMessage); done || err != nil {
			return err
		}
	}
}

// saslStep passes one message to the exchange and sends its reply.
func (c *conn) saslStep(
	ctx context.Context, exchange *authn.Exchange, mechanism string, bare bool, limit int,
) (done bool, err error) {
	renewing := !c.identity.Expires.IsZero()
	if renewing {
		limit = min(limit, maxRenewalMessage)
	} else {
		c.mechanism = mechanism
	}
	r, message, err := c.readSASLMessage(bare, limit)
	if err != nil {
		return false, err
	}
	reply, identity, failure := exchange.Step(ctx, message)
	if renewing && (mechanism != c.mechanism || (identity != nil && (identity.Principal != c.identity.Principal ||
		identity.DelegationToken != c.identity.DelegationToken))) {
		cause := errors.New("the principal and the SASL mechanism cannot change during re-authentication")
		failure = &authn.Failure{Message: "Authentication failed: " + cause.Error(), Cause: cause}
	}
	if failure != nil && c.mayLogInLater() {
		return false, c.reject(ctx, nil, nil, failure)
	}
	if failure != nil {
		return false, c.reject(ctx, r, &kmsg.SASLAuthenticateResponse{
			ErrorCode: kerr.SaslAuthenticationFailed.Code, ErrorMessage: &failure.Message,
		}, failure)
	}
	resp := &kmsg.SASLAuthenticateResponse{ErrorMessage: new(""), SASLAuthBytes: reply}
	if done = identity != nil; done {
		c.identity = *identity
		c.credential.Store(identity.Stored)
		if !identity.Expires.IsZero() {
			resp.SessionLifetimeMillis = max(1, time.Until(identity.Expires).Milliseconds())
		}
	}
	switch {
	case !bare:
		return done, c.reply(r, resp)
	case done && mechanism == "GSSAPI": // the client does not expect a reply to its last message
		return true, nil
	}
	return done, c.writeBytes(kbin.AppendBytes(nil, reply))
}

func (c *conn) mayLogInLater() bool {
	ask := c.srv.opts.MayLogInLater
	return ask != nil && c.ln.scope == wire.ScopeBroker && ask(c.software)
}

// readSASLMessage returns the next message of a mechanism, and its request unless it is bare.
func (c *conn) readSASLMessage(bare bool, limit int) (r *Request, message []byte, err error) {
	if bare {
		message, err = c.readMessage(limit)
		return nil, message, err
	}
	r, body, err := c.readSASLRequest(limit)
	if err != nil {
		return nil, nil, err
	}
	if r.Key != keySaslAuthenticate {
		return nil, nil, fmt.Errorf("the client sent %s before it had completed authentication", kmsg.NameForKey(r.Key))
	}
	// Decoded by hand, because kmsg allocates much memory for tagged fields.
	reader := kbin.Reader{Src: body}
	if api, _ := wire.Lookup(r.Key); api.Flexible(r.Version) {
		message = reader.CompactBytes()
	} else {
		message = reader.Bytes()
	}
	if !reader.Ok() {
		return nil, nil, fmt.Errorf("%w: SaslAuthenticate is truncated", wire.ErrMalformed)
	}
	return r, message, nil
}

// checkSession returns an error if the connection's SASL session has expired, or its credential has been revoked.
func (c *conn) checkSession() error {
	if c.identity.Expires.IsZero() || time.Now().Before(c.identity.Expires) {
		return c.checkCredential()
	}
	c.srv.metrics.authentication(c.ln.name, c.mechanism, "expired")
	return errSessionExpired
}
