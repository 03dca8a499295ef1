package authn

import (
	"crypto/tls"
	"slices"
)

// A controller listener has two kinds of client. Administrators log in with a password, and trust the CA of all clients. Nodes
// log in with a certificate, and trust only a CA of their own; see controller.certificate.listener.name. A node identifies
// itself as such in its first TLS message, so both kinds share the port.

// nodeProtocol is the application protocol (RFC 7301) that a node names.
const nodeProtocol = "stele-node"

// IsFromNode reports whether a TLS handshake was begun by the result of [Client.AsNode]. The claim proves nothing.
func IsFromNode(hello *tls.ClientHelloInfo) bool {
	return slices.Contains(hello.SupportedProtos, nodeProtocol)
}

// AsNode returns a client that asks a controller listener for the login of nodes. c must use TLS without SASL.
func (c *Client) AsNode() *Client {
	material := *c.tls
	material.base = material.base.Clone()
	material.base.NextProtos = []string{nodeProtocol}
	return &Client{Protocol: c.Protocol, tls: &material}
}

// LogsInByCertificate reports whether the server requires a certificate from every client, and no SASL.
func (s *Server) LogsInByCertificate() bool {
	return s.TLS != nil && s.TLS.ClientAuth == tls.RequireAnyClientCert && len(s.Mechanisms) == 0
}

// TLSFor returns the configuration for one handshake, for use in [tls.Config.GetConfigForClient].
func (s *Server) TLSFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if s.TLS.GetConfigForClient != nil {
		if special, err := s.TLS.GetConfigForClient(hello); special != nil || err != nil {
			return special, err
		}
	}
	return s.TLS, nil
}

// TrustedSubjects returns the subjects of the certificates in the trust store of a listener with TLS.
func (l *Listener) TrustedSubjects() (subjects []string) {
	for _, c := range l.current.Load().tls.trusted {
		subjects = append(subjects, c.Subject.String())
	}
	return subjects
}
