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

	"github.com/stelelog/stele/internal/config"
)

// tlsMaterial holds the ssl.* settings and the stores that they name. It serves both ends of a connection.
type tlsMaterial struct {
	pairs      []tls.Certificate
	trusted    []*x509.Certificate
	base       *tls.Config // versions, cipher suites and roots
	verifyHost bool
}

// defaultSuites are the TLS 1.2 suites with forward secrecy and authenticated encryption.
var defaultSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

func (l *loader) tls(v config.Values) (m *tlsMaterial, err error) {
	m = &tlsMaterial{verifyHost: v.String("ssl.endpoint.identification.algorithm") != ""}
	if m.pairs, err = l.keyPairs(v); err != nil {
		return nil, err
	}
	if m.trusted, err = l.trusted(v); err != nil {
		return nil, err
	}
	// Kafka connections last long and carry bulk data, so neither resumption nor small first records pay.
	m.base = &tls.Config{SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true}
	if len(m.trusted) > 0 {
		m.base.RootCAs = x509.NewCertPool()
		for _, c := range m.trusted {
			m.base.RootCAs.AddCert(c)
		}
	}
	return m, l.negotiable(v, m.base)
}

// negotiable sets the versions and cipher suites of c.
func (l *loader) negotiable(v config.Values, c *tls.Config) error {
	protocols := v.List("ssl.enabled.protocols")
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
	if names := v.List("ssl.cipher.suites"); len(names) > 0 {
		var modern []uint16
		c.CipherSuites, modern = l.cipherSuites(names)
		// Go prefers this suite and cannot disable it, so without it most TLS 1.3 handshakes would have to be rejected.
		preferred := slices.Contains(modern, tls.TLS_AES_128_GCM_SHA256)
		if v13 && len(modern) > 0 && !preferred {
			l.warnings = append(l.warnings, "ssl.cipher.suites lacks TLS_AES_128_GCM_SHA256, so TLS 1.3 is disabled")
		}
		if v12, v13 = v12 && len(c.CipherSuites) > 0, v13 && preferred; !v12 && !v13 {
			return errors.New("ssl.cipher.suites has no usable suite for the versions in ssl.enabled.protocols; " +
				"add TLS_AES_128_GCM_SHA256 for TLS 1.3, or an ECDHE suite for TLS 1.2")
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
	c := m.base.Clone()
	c.Certificates, c.ClientCAs = m.pairs, c.RootCAs
	switch strings.ToLower(strings.TrimSpace(clientAuth)) {
	case "required":
		c.ClientAuth = tls.RequireAndVerifyClientCert
	case "requested":
		c.ClientAuth = tls.VerifyClientCertIfGiven
	}
	return c, nil
}

// clientConfig returns the configuration for a connection to host.
func (m *tlsMaterial) clientConfig(host string) *tls.Config {
	c := m.base.Clone()
	c.ServerName, c.Certificates = host, m.pairs
	// Go's own verification can neither omit the host name nor match it as Java does, so VerifyConnection replaces it.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(s tls.ConnectionState) error {
		err := m.verifyChain(s.PeerCertificates, x509.ExtKeyUsageServerAuth)
		if err == nil && m.verifyHost {
			err = verifyHost(s.PeerCertificates[0], host)
		}
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		if m.base.VerifyConnection != nil {
			return m.base.VerifyConnection(s)
		}
		return nil
	}
	return c
}

// verifyChain verifies a chain, which must not be empty, against the trust store.
func (m *tlsMaterial) verifyChain(chain []*x509.Certificate, usage x509.ExtKeyUsage) error {
	options := x509.VerifyOptions{
		Roots: m.base.RootCAs, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage},
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(options)
	return err
}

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
		err = secured.HandshakeContext(ctx)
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
	c.Certificates, c.VerifyConnection = nil, func(s tls.ConnectionState) error {
		byIssuers := *m
		byIssuers.base = m.base.Clone()
		byIssuers.base.RootCAs = x509.NewCertPool()
		for _, pair := range m.pairs {
			chain := chainOf(pair)
			if chain[0].Equal(s.PeerCertificates[0]) {
				return nil
			}
			for _, issuer := range chain[1:] {
				byIssuers.base.RootCAs.AddCert(issuer)
			}
		}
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
	op, _ := errors.AsType[*net.OpError](err)
	return unverified || notTLS || op != nil && (op.Op == "remote error" || op.Op == "local error")
}

// chainOf parses the certificates of a key pair, all of which have been parsed before.
func chainOf(pair tls.Certificate) (chain []*x509.Certificate) {
	for _, raw := range pair.Certificate {
		c, _ := x509.ParseCertificate(raw)
		chain = append(chain, c)
	}
	return chain
}

// checkReplacement returns an error if m must not replace old on a running listener. mutual is set if other nodes verify
// the certificate with what is presumably the same trust store.
func (m *tlsMaterial) checkReplacement(old *tlsMaterial, v config.Values, mutual bool) error {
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
	if from, to := subjectName(previous), subjectName(leaf); from != to && !v.Bool("ssl.allow.dn.changes") {
		return fmt.Errorf("the subject changes from %s to %s; restart the node, or set ssl.allow.dn.changes", from, to)
	}
	for _, name := range alternativeNames(previous) {
		if !slices.Contains(alternativeNames(leaf), name) && !v.Bool("ssl.allow.san.changes") {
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
