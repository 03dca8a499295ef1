package authn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
)

// tlsMaterial holds the ssl.* settings and the stores that they name. It serves both ends of a connection.
type tlsMaterial struct {
	pairs      []tls.Certificate
	trusted    []*x509.Certificate
	anchors    *x509.CertPool // trusted, as made by newAnchors; nil for the CAs of the operating system
	base       *tls.Config    // versions, cipher suites and roots
	verifyHost bool
	// restrictedSuites holds the allowed TLS 1.3 suites if base disables TLS 1.3 only because they lack Go's favourite.
	restrictedSuites []uint16
	// lacksPreferredSuite is set if ssl.cipher.suites excludes that favourite, TLS_AES_128_GCM_SHA256.
	lacksPreferredSuite bool
}

// defaultSuites are the TLS 1.2 suites with forward secrecy and authenticated encryption.
var defaultSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

func (l *loader) tls(v config.BrokerValues) (m *tlsMaterial, err error) {
	m = &tlsMaterial{verifyHost: v.String(config.SSLEndpointIdentificationAlgorithm) != ""}
	m.pairs, err = l.keyPairs(v)
	if err != nil {
		return nil, err
	}
	m.trusted, err = l.trusted(v)
	if err != nil {
		return nil, err
	}
	// Kafka connections last long and carry bulk data, so neither resumption nor small first records pay.
	m.base = &tls.Config{SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true}
	if len(m.trusted) > 0 {
		m.base.RootCAs = x509.NewCertPool()
		for _, c := range m.trusted {
			m.base.RootCAs.AddCert(c)
		}
		m.anchors = newAnchors(m.trusted)
	}
	return m, l.negotiable(v, m)
}

// negotiable sets the versions and cipher suites of m.
func (l *loader) negotiable(v config.BrokerValues, m *tlsMaterial) error {
	c := m.base
	protocols := v.List(config.SSLEnabledProtocols)
	if len(protocols) == 0 {
		protocols = []string{"TLSv1.2", "TLSv1.3"}
	}
	for _, name := range protocols {
		if name != "TLSv1.2" && name != "TLSv1.3" {
			l.warnings = append(l.warnings, "ssl.enabled.protocols: "+name+" is not supported and stays disabled")
		}
	}
	v12, v13 := slices.Contains(protocols, "TLSv1.2"), slices.Contains(protocols, "TLSv1.3")
	if !v12 && !v13 {
		return errors.New("ssl.enabled.protocols must contain TLSv1.2 or TLSv1.3")
	}
	c.CipherSuites = defaultSuites
	if names := v.List(config.SSLCipherSuites); len(names) > 0 {
		var modern []uint16
		c.CipherSuites, modern = l.cipherSuites(names)
		v12, v13 = v12 && len(c.CipherSuites) > 0, v13 && len(modern) > 0
		if !v12 && !v13 {
			return errors.New("ssl.cipher.suites has no usable suite for the versions in ssl.enabled.protocols; " +
				"add TLS_AES_128_GCM_SHA256 for TLS 1.3, or an ECDHE suite for TLS 1.2")
		}
		// Go cannot disable a suite of TLS 1.3, and as a server it selects this one whenever the client offers it. Such a
		// handshake has to be rejected, so TLS 1.2 is the better choice where it is available.
		m.lacksPreferredSuite = !slices.Contains(modern, tls.TLS_AES_128_GCM_SHA256)
		if v12 && v13 && m.lacksPreferredSuite {
			v13, m.restrictedSuites = false, modern
			l.warnings = append(l.warnings, "ssl.cipher.suites lacks TLS_AES_128_GCM_SHA256, so TLS 1.3 is disabled "+
				"except for clients that offer only the listed suites; other connections use TLS 1.2. Add that suite "+
				"to use TLS 1.3 everywhere")
		}
		c.VerifyConnection = func(s tls.ConnectionState) error {
			if s.Version == tls.VersionTLS13 && !slices.Contains(modern, s.CipherSuite) {
				return fmt.Errorf("the peer prefers %s, which is not in ssl.cipher.suites",
					tls.CipherSuiteName(s.CipherSuite))
			}
			return nil
		}
	}
	c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS13
	if !v12 {
		c.MinVersion = tls.VersionTLS13
	} else if !v13 {
		c.MaxVersion = tls.VersionTLS12
	}
	return nil
}

// cipherSuites returns the named suites of TLS 1.2 and of TLS 1.3.
func (l *loader) cipherSuites(names []string) (v12, v13 []uint16) {
	known := slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites())
	for _, name := range names {
		at := slices.IndexFunc(known, func(s *tls.CipherSuite) bool { return s.Name == name })
		switch {
		case at < 0 || strings.Contains(name, "RC4") || strings.Contains(name, "3DES"):
			l.warnings = append(l.warnings, "ssl.cipher.suites: "+name+" is not supported and stays disabled")
		case slices.Contains(known[at].SupportedVersions, tls.VersionTLS13):
			v13 = append(v13, known[at].ID)
		default:
			v12 = append(v12, known[at].ID)
		}
	}
	return v12, v13
}

// serverConfig returns the configuration of a listener. clientAuth is a value of ssl.client.auth.
func (m *tlsMaterial) serverConfig(clientAuth string) (*tls.Config, error) {
	if len(m.pairs) == 0 {
		return nil, errors.New("TLS needs a certificate; set ssl.keystore.location, or ssl.keystore.key and " +
			"ssl.keystore.certificate.chain")
	}
	if m.lacksPreferredSuite && m.base.MinVersion == tls.VersionTLS13 {
		return nil, errors.New("ssl.cipher.suites has no usable suite for most clients and for other nodes, because " +
			"Stele selects TLS_AES_128_GCM_SHA256 whenever a TLS 1.3 client offers it; add that suite, or enable " +
			"TLSv1.2 with a suite such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 (ECDSA for an EC key)")
	}
	c := m.base.Clone()
	c.Certificates, c.ClientCAs = m.pairs, c.RootCAs
	// Go's own verification cannot match the names of issuers as Java does, so VerifyConnection replaces it. ClientCAs
	// only tells clients which certificate to send.
	switch strings.ToLower(strings.TrimSpace(clientAuth)) {
	case "required":
		c.ClientAuth = tls.RequireAnyClientCert
	case "requested":
		c.ClientAuth = tls.RequestClientCert
	}
	c.VerifyConnection = m.verifyPeer(func(chain []*x509.Certificate) error {
		if len(chain) == 0 { // Go has already rejected the client if ClientAuth requires a certificate
			return nil
		}
		return m.verifyChain(chain, x509.ExtKeyUsageClientAuth)
	})
	if len(m.restrictedSuites) > 0 {
		withTLS13 := c.Clone()
		withTLS13.MaxVersion = tls.VersionTLS13
		c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if offersOnly(hello, m.restrictedSuites) {
				return withTLS13, nil
			}
			return nil, nil
		}
	}
	return c, nil
}

// offersOnly reports whether a client offers TLS 1.3, and Go can select only one of the allowed suites for it.
func offersOnly(hello *tls.ClientHelloInfo, allowed []uint16) bool {
	offered := slices.DeleteFunc(
		[]uint16{tls.TLS_AES_128_GCM_SHA256, tls.TLS_AES_256_GCM_SHA384, tls.TLS_CHACHA20_POLY1305_SHA256},
		func(suite uint16) bool { return !slices.Contains(hello.CipherSuites, suite) })
	forbidden := func(suite uint16) bool { return !slices.Contains(allowed, suite) }
	return len(offered) > 0 && !slices.ContainsFunc(offered, forbidden)
}

// clientConfig returns the configuration for a connection to host.
func (m *tlsMaterial) clientConfig(host string) *tls.Config {
	c := m.base.Clone()
	c.ServerName, c.GetClientCertificate = host, m.clientCertificate
	// Go's own verification can neither omit the host name nor match it as Java does, so VerifyConnection replaces it.
	c.InsecureSkipVerify = true
	c.VerifyConnection = m.verifyPeer(func(chain []*x509.Certificate) error {
		if err := m.verifyChain(chain, x509.ExtKeyUsageServerAuth); err != nil || !m.verifyHost {
			return err
		}
		return verifyHost(chain[0], host)
	})
	return c
}

// verifyPeer returns a VerifyConnection function that checks the peer's certificates and then the cipher suite.
func (m *tlsMaterial) verifyPeer(check func(chain []*x509.Certificate) error) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if err := check(s.PeerCertificates); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		if m.base.VerifyConnection != nil {
			return m.base.VerifyConnection(s)
		}
		return nil
	}
}

// clientCertificate selects the key pair that a server asks for. Go's own selection compares the names of issuers byte
// by byte.
func (m *tlsMaterial) clientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	anyIssuer := *request
	anyIssuer.AcceptableCAs = nil
	issuedByAcceptableCA := func(c *x509.Certificate) bool {
		return slices.ContainsFunc(request.AcceptableCAs, func(name []byte) bool { return sameName(name, c.RawIssuer) })
	}
	var expired error
	for i, pair := range m.pairs {
		acceptable := len(request.AcceptableCAs) == 0 || slices.ContainsFunc(chainOf(pair), issuedByAcceptableCA)
		switch {
		case !acceptable || anyIssuer.SupportsCertificate(&pair) != nil:
		case time.Now().After(pair.Leaf.NotAfter):
			expired = &expiredError{pair.Leaf.NotAfter}
		default:
			return &m.pairs[i], nil
		}
	}
	return &tls.Certificate{}, expired // the server decides whether it accepts a client without a certificate
}

// expiredError ends a handshake in which the client could only send an expired certificate. The server would reject
// that with an alert that does not say why.
type expiredError struct{ at time.Time }

func (e *expiredError) Error() string {
	return fmt.Sprintf("the client certificate expired at %s: renew the one in ssl.keystore.location",
		e.at.UTC().Format(time.RFC3339))
}

// Explanation makes package diagnose show the error as it is.
func (e *expiredError) Explanation() string { return e.Error() }

// verifyHost falls back to the common name if the certificate has no DNS names. Java does, and key stores that were
// made with keytool's defaults depend on it.
func verifyHost(c *x509.Certificate, host string) error {
	if len(c.DNSNames) == 0 && net.ParseIP(host) == nil {
		named := *c
		named.DNSNames = []string{c.Subject.CommonName}
		c = &named
	}
	return c.VerifyHostname(host)
}

// handshake secures conn, which is connected to address (host:port). On failure it closes conn.
func (m *tlsMaterial) handshake(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(address)
	secured := tls.Client(conn, m.clientConfig(host))
	if err == nil {
		err = WithRemedy(secured.HandshakeContext(ctx))
	}
	if err != nil {
		_ = conn.Close() // the handshake error is the one to report
		return nil, &HandshakeError{Address: address, Err: err}
	}
	return secured, nil
}

// SecureAnonymously performs a TLS handshake with this listener on any node, at address (host:port), without a client
// certificate. The trust store of a listener is often only for its clients, so this also accepts the listener's own
// certificate and those of its issuers. On failure it closes conn and returns a *HandshakeError.
func (l *Listener) SecureAnonymously(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	m := l.current.Load().tls
	host, _, _ := net.SplitHostPort(address) // the dial has accepted it
	c := m.clientConfig(host)
	verify := c.VerifyConnection
	c.GetClientCertificate, c.VerifyConnection = nil, func(s tls.ConnectionState) error {
		var issuers []*x509.Certificate
		for _, pair := range m.pairs {
			chain := chainOf(pair)
			if chain[0].Equal(s.PeerCertificates[0]) {
				return nil
			}
			issuers = append(issuers, chain[1:]...)
		}
		byIssuers := *m
		byIssuers.anchors = newAnchors(issuers)
		if byIssuers.clientConfig(host).VerifyConnection(s) == nil {
			return nil
		}
		return verify(s)
	}
	secured := tls.Client(conn, c)
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = conn.Close() // the handshake error is the one to report
		return nil, &HandshakeError{Address: address, Err: err}
	}
	return secured, nil
}

// HandshakeError reports a failed TLS handshake with a server.
type HandshakeError struct {
	Address string
	Err     error
}

func (e *HandshakeError) Error() string {
	return fmt.Sprintf("TLS handshake with %s failed: %v", e.Address, e.Err)
}

func (e *HandshakeError) Unwrap() error { return e.Err }

// RejectedByTLS reports whether err means that one end of a TLS connection rejected the other, as opposed to a failure
// of the network. With TLS 1.3 a rejected client certificate surfaces in the first read, after the handshake.
func RejectedByTLS(err error) bool {
	_, unverified := errors.AsType[*tls.CertificateVerificationError](err)
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, expired := errors.AsType[*expiredError](err)
	return unverified || notTLS || expired || isTLSAlert(err)
}

// isTLSAlert reports whether one end has sent an alert to abort the connection. Package tls has no error type for that:
// it returns a net.OpError, as for a network failure, and only the name of the operation differs.
func isTLSAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	if !ok {
		return false
	}
	sentByPeer := op.Op == "remote error"
	sentByThisEnd := op.Op == "local error"
	return sentByPeer || sentByThisEnd
}

// chainOf parses the certificates of a key pair, all of which have been parsed before.
func chainOf(pair tls.Certificate) (chain []*x509.Certificate) {
	for _, raw := range pair.Certificate {
		c, _ := parseCertificate(raw)
		chain = append(chain, c)
	}
	return chain
}

// checkReplacement returns an error if m must not replace old on a running listener. mutual is set if other nodes verify
// the certificate with what is presumably the same trust store.
func (m *tlsMaterial) checkReplacement(old *tlsMaterial, v config.BrokerValues, mutual bool) error {
	if len(m.pairs) == 0 {
		return nil
	}
	leaf, now := m.pairs[0].Leaf, time.Now()
	changed := len(old.pairs) == 0 || !leaf.Equal(old.pairs[0].Leaf)
	switch {
	case changed && now.After(leaf.NotAfter):
		return fmt.Errorf("the new certificate expired at %s", leaf.NotAfter.Format(time.RFC3339))
	case changed && now.Before(leaf.NotBefore):
		return fmt.Errorf("the new certificate is not valid before %s", leaf.NotBefore.Format(time.RFC3339))
	case len(old.pairs) == 0:
		return nil
	}
	previous := old.pairs[0].Leaf
	if from, to := subjectName(previous), subjectName(leaf); from != to && !v.Bool(config.SSLAllowDNChanges) {
		return fmt.Errorf("the subject changes from %s to %s; restart the node, or set ssl.allow.dn.changes", from, to)
	}
	for _, name := range alternativeNames(previous) {
		if !slices.Contains(alternativeNames(leaf), name) && !v.Bool(config.SSLAllowSanChanges) {
			return fmt.Errorf("the new certificate lacks the name %s; restart the node, or set ssl.allow.san.changes",
				name)
		}
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if mutual && old.verifyChain(chainOf(old.pairs[0]), usage) == nil {
			if err := m.verifyChain(chainOf(m.pairs[0]), usage); err != nil {
				return fmt.Errorf("other nodes would reject the certificate: %w; to change the CA, first add it to "+
					"the trust store of every node", err)
			}
		}
	}
	return nil
}

func alternativeNames(c *x509.Certificate) []string {
	names := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}
