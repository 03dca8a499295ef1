package authn

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/cryptobyte"
	der "golang.org/x/crypto/cryptobyte/asn1"
)

// This file makes package x509 accept what Java accepts. It changes only the parsed fields of certificates. Signatures
// are always verified by package x509, over the original bytes.

const (
	supportedKeys = "use a key of type RSA (not RSASSA-PSS), Ed25519, or EC with the curve P-256, P-384 or P-521"
	// allowNegativeSerials is the remedy in a program that imports clientconfig. Stele's own go.mod has that line.
	allowNegativeSerials = "add the line `godebug x509negativeserial=1` to this program's go.mod"
)

// isNegativeSerial reports whether package x509 rejected a serial number. It has no type for that error.
func isNegativeSerial(err error) bool {
	return err != nil && strings.Contains(err.Error(), "x509: negative serial number")
}

// remediableError is an error of package x509 or tls about a certificate that Java accepts, with what to do about it.
type remediableError struct {
	error
	remedy string
}

// Error begins with the remedy, because an event keeps only the start of a long cause.
func (e *remediableError) Error() string { return fmt.Sprintf("%s (%v)", e.remedy, e.error) }
func (e *remediableError) Unwrap() error { return e.error }

// Explanation makes package diagnose show the error as it is.
func (e *remediableError) Explanation() string { return e.Error() }

// WithRemedy adds what to do to an error that is about a certificate which Go cannot parse, although Java can. It returns
// other errors and nil unchanged. Package tls passes such an error on only as text.
func WithRemedy(err error) error {
	switch {
	case isNegativeSerial(err):
		return &remediableError{err, allowNegativeSerials}
	case err != nil && strings.Contains(err.Error(), "invalid PrintableString"):
		return &remediableError{err, "the certificate's subject or issuer has a character such as _ or @, which that type of " +
			"string forbids: reissue it with the name as a UTF8String (in OpenSSL, string_mask=utf8only)"}
	}
	return err
}

// parseCertificate is x509.ParseCertificate that also accepts a negative serial number, whatever the GODEBUG settings
// of the program are. Some old CAs have one, and it would make a whole trust store unreadable.
func parseCertificate(encoded []byte) (*x509.Certificate, error) {
	c, err := x509.ParseCertificate(encoded)
	if isNegativeSerial(err) {
		c, err = parseWithNegativeSerial(encoded)
	}
	if err != nil {
		return nil, fmt.Errorf("a certificate is damaged or unsupported (%w); reissue it, or remove it from the store",
			WithRemedy(err))
	}
	return c, nil
}

// parseWithNegativeSerial parses a copy with a positive serial number, and then restores the number in that copy, of
// which the Raw fields of the result are parts.
func parseWithNegativeSerial(encoded []byte) (*x509.Certificate, error) {
	input := cryptobyte.String(slices.Clone(encoded))
	whole := []byte(input)
	var certificate, signed, serial cryptobyte.String
	found := input.ReadASN1(&certificate, der.SEQUENCE) && certificate.ReadASN1(&signed, der.SEQUENCE) &&
		signed.SkipOptionalASN1(explicitTag)
	number := signed
	if !found || !signed.ReadASN1(&serial, der.INTEGER) || len(serial) == 0 {
		return nil, errors.New("its serial number is malformed")
	}
	first := serial[0]
	serial[0] = 1
	c, err := x509.ParseCertificate(whole)
	serial[0] = first
	if err == nil {
		number.ReadASN1Integer(c.SerialNumber) // package x509 has read the same integer before
	}
	return c, err
}

// canonicalName returns a form of an encoded distinguished name in which the type of a string, its case and repeated
// spaces do not count (RFC 5280, section 7.1). Java compares names in this way, and package x509 byte by byte. The two
// differ where a CA was renewed, or where different tools made a CA and its certificates.
func canonicalName(encoded []byte) []byte {
	var sets []attributeSET
	if _, err := asn1.Unmarshal(encoded, &sets); err != nil {
		return encoded
	}
	var name []byte
	for _, set := range sets {
		var attributes []string
		for _, a := range set {
			var text string
			if _, err := asn1.Unmarshal(a.Value.FullBytes, &text); err == nil {
				text = strings.ToLower(strings.Join(strings.Fields(text), " "))
				attributes = append(attributes, fmt.Sprintf("%v=%q", a.Type, text))
			} else {
				attributes = append(attributes, fmt.Sprintf("%v=#%x", a.Type, a.Value.FullBytes))
			}
		}
		slices.Sort(attributes)
		name = fmt.Append(name, attributes)
	}
	return name
}

func sameName(a, b []byte) bool {
	return bytes.Equal(a, b) || bytes.Equal(canonicalName(a), canonicalName(b))
}

// withCanonicalNames returns a copy of c for building chains.
func withCanonicalNames(c *x509.Certificate) *x509.Certificate {
	canonical := *c
	canonical.RawSubject, canonical.RawIssuer = canonicalName(c.RawSubject), canonicalName(c.RawIssuer)
	return &canonical
}

// newAnchors returns the pool with which verifyChain trusts the given certificates.
func newAnchors(trusted []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range trusted {
		pool.AddCert(withCanonicalNames(c))
	}
	return pool
}

// verifyChain verifies a chain, which must not be empty, against the trust store.
func (m *tlsMaterial) verifyChain(chain []*x509.Certificate, usage x509.ExtKeyUsage) error {
	if m.anchors != nil { // the operating system's CAs keep their names, so the chain must too
		chain = slices.Clone(chain)
		for i, c := range chain {
			chain[i] = withCanonicalNames(c)
		}
	}
	options := x509.VerifyOptions{
		Roots: m.anchors, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage},
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(options)
	if err == nil {
		return nil
	}
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	if isInvalid && invalid.Reason == x509.Expired && invalid.Cert == chain[0] {
		return err // no change to the trust store helps while the peer's own certificate has expired
	}
	// Package x509 reports these as an unknown authority, which sends the operator to the wrong file.
	problems := m.problemsOf(chain)
	if isInvalid && invalid.Reason == x509.IncompatibleUsage {
		// The error does not say which certificate lacks the usage, and that may be a CA that the peer has not sent.
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageAny}
		complete, _ := chain[0].Verify(options) // without a chain, the first error is reported as it is
		problems = usageProblems(slices.Concat(complete...), usage)
	}
	if len(problems) > 0 {
		return &remediableError{err, problems[0].Cause + ": " + problems[0].Remedy}
	}
	return err
}

// usageProblems returns a problem for each certificate whose extended key usage excludes usage. Go applies a CA's extended key
// usage to all that the CA has issued, and Java does not.
func usageProblems(certificates []*x509.Certificate, usage x509.ExtKeyUsage) (problems []Incompatibility) {
	for _, c := range certificates {
		isLimited := len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) > 0 && !slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
		if !isLimited || slices.Contains(c.ExtKeyUsage, usage) {
			continue
		}
		kind := "certificate"
		if c.IsCA {
			kind = "CA"
		}
		problems = append(problems, Incompatibility{
			fmt.Sprintf("the extended key usage of the %s %s lacks %v", kind, c.Subject, usage),
			fmt.Sprintf("reissue that %s with %v or without that extension, or use another %[1]s", kind, usage),
		})
	}
	return problems
}

// Incompatibility is something in a key store, a trust store or the TLS settings that works with Java but not here.
type Incompatibility struct{ Cause, Remedy string }

// problemsOf returns the reasons why Go rejects a chain that Java accepts.
func (m *tlsMaterial) problemsOf(chain []*x509.Certificate) (problems []Incompatibility) {
	for _, c := range chain {
		isRoot := sameName(c.RawSubject, c.RawIssuer) // nobody verifies its signature
		if !isRoot && slices.Contains(unverifiableSignatures, c.SignatureAlgorithm) {
			problems = append(problems, Incompatibility{
				fmt.Sprintf("the certificate %s is signed with %v, which Stele does not accept", c.Subject,
					c.SignatureAlgorithm),
				"reissue it with SHA-256 and an RSA or EC key",
			})
		}
		if !isRoot && c.SignatureAlgorithm == x509.UnknownSignatureAlgorithm {
			problems = append(problems, Incompatibility{
				fmt.Sprintf("the certificate %s has an unsupported signature, such as RSA-PSS with the longest salt", c.Subject),
				"reissue it with SHA-256, and for RSA-PSS with OpenSSL's -sigopt rsa_pss_saltlen:digest",
			})
		}
		if c.PublicKey == nil || c.PublicKeyAlgorithm == x509.DSA {
			problems = append(problems, Incompatibility{
				fmt.Sprintf("the certificate %s has an unsupported type of key", c.Subject), supportedKeys,
			})
		}
		if len(c.UnhandledCriticalExtensions) > 0 {
			problems = append(problems, Incompatibility{
				fmt.Sprintf("the certificate %s has the critical extension %v in a form that Stele cannot enforce",
					c.Subject, c.UnhandledCriticalExtensions[0]),
				"reissue it without that extension",
			})
		}
	}
	if root := m.expiredRoot(chain[len(chain)-1]); root != nil {
		problems = append(problems, expiredRootProblem(root))
	}
	return problems
}

var unverifiableSignatures = []x509.SignatureAlgorithm{
	x509.SHA1WithRSA, x509.ECDSAWithSHA1, x509.DSAWithSHA1, x509.DSAWithSHA256,
}

// expiredRoot returns the trusted issuer of c if that has expired and the trust store has no renewed one, or else nil.
func (m *tlsMaterial) expiredRoot(c *x509.Certificate) (expired *x509.Certificate) {
	for _, root := range m.trusted {
		// c may have canonical names, so only the parsed ones are comparable.
		if !strings.EqualFold(root.Subject.String(), c.Issuer.String()) {
			continue
		}
		if time.Now().Before(root.NotAfter) {
			return nil
		}
		expired = root
	}
	return expired
}

func expiredRootProblem(root *x509.Certificate) Incompatibility {
	return Incompatibility{
		fmt.Sprintf("the trusted CA %s expired at %s, which Java ignores", root.Subject,
			root.NotAfter.UTC().Format(time.RFC3339)),
		"put a renewed certificate of that CA into the trust store",
	}
}

// Incompatibilities examines the listener's stores. own concerns its own chains, which other nodes would reject. clients
// concerns other trusted CAs, and matters only if a client has a certificate from one of them.
func (l *Listener) Incompatibilities() (own, clients []Incompatibility) {
	m := l.current.Load().tls
	if m == nil {
		return nil, nil
	}
	for _, pair := range m.pairs {
		own = append(own, m.problemsOf(chainOf(pair))...)
	}
	for _, root := range m.trusted {
		anchor := *root // only as an issuer: its own signature and issuer do not matter
		anchor.Issuer, anchor.RawIssuer = root.Subject, root.RawSubject
		for _, problem := range m.problemsOf([]*x509.Certificate{&anchor}) {
			if !slices.Contains(own, problem) {
				clients = append(clients, problem)
			}
		}
	}
	if server := l.Server(); server != nil && server.TLS.ClientAuth != tls.NoClientCert {
		clients = append(clients, usageProblems(m.trusted, x509.ExtKeyUsageClientAuth)...)
	}
	return own, clients
}
