package provision

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// AuthorityValidity is how long a generated CA is valid.
	AuthorityValidity = 3650 * 24 * time.Hour
	// nodeValidity stays below the 825 days that macOS accepts for a server's certificate.
	nodeValidity = 730 * 24 * time.Hour
	// clockTolerance backdates a certificate, so that a machine whose clock is behind accepts it at once.
	clockTolerance = time.Hour
)

// Authority is a certificate authority (CA) for the nodes' certificates.
type Authority struct {
	chain []*x509.Certificate // the issuing CA first, then any other trusted CAs
	key   crypto.Signer       // nil if somebody else signs the certificates
}

// NewAuthority generates a root CA with the given common name, which is valid for AuthorityValidity.
func NewAuthority(name string, now time.Time) (*Authority, error) {
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-clockTolerance), NotAfter: now.Add(AuthorityValidity),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	root, err := sign(template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &Authority{chain: []*x509.Certificate{root}, key: key}, nil
}

// newAuthorityFiles generates a CA, and returns it with the files for its certificate and its key.
func newAuthorityFiles(name, certificateFile, keyFile string, now time.Time) (*Authority, []file, error) {
	// Clients look for an issuer by its name, so two CAs that are trusted at the same time must have different names.
	ca, err := NewAuthority(name+" "+now.UTC().Format("20060102T150405.000"), now)
	if err != nil {
		return nil, nil, err
	}
	key, err := encodeKey(ca.key)
	return ca, []file{{certificateFile, ca.Certificates(), public}, {keyFile, key, secret}}, err
}

// loadAuthority reads a CA from PEM files. keyFile may be empty.
func loadAuthority(certificateFile, keyFile string) (*Authority, error) {
	text, err := os.ReadFile(certificateFile)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA's certificate: %w", err)
	}
	a := &Authority{}
	for _, encoded := range pemBlocks(text, "CERTIFICATE") {
		certificate, err := x509.ParseCertificate(encoded)
		if err != nil {
			return nil, fmt.Errorf("%s has a damaged certificate: %w", certificateFile, err)
		}
		a.chain = append(a.chain, certificate)
	}
	if len(a.chain) == 0 || !a.chain[0].IsCA {
		return nil, fmt.Errorf("%s does not begin with a CA's certificate in PEM format", certificateFile)
	}
	// Go and Java can trust an intermediate CA alone, but librdkafka would reject every node.
	if !slices.ContainsFunc(a.chain, isRoot) {
		return nil, fmt.Errorf("%s has no root CA: append the certificates of its issuers, up to the root", certificateFile)
	}
	if keyFile == "" {
		return a, nil
	}
	keyText, err := os.ReadFile(keyFile)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA's key: %w", err)
	}
	if bytes.Contains(keyText, []byte("ENCRYPTED")) {
		return nil, fmt.Errorf("%s is encrypted: in Bash, pass --ca-key <(openssl pkey -in %[1]s)", keyFile)
	}
	pair, err := tls.X509KeyPair(text, keyText)
	if err != nil {
		return nil, fmt.Errorf("%s is not the key of the first certificate in %s: %w", keyFile, certificateFile, err)
	}
	a.key = pair.PrivateKey.(crypto.Signer) // package tls returns no other keys
	return a, nil
}

func isRoot(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, c.RawIssuer) }

// Certificates returns the CA's certificates in PEM format, for a trust store.
func (a *Authority) Certificates() string {
	var text strings.Builder
	for _, certificate := range a.chain {
		text.WriteString(encodePEM("CERTIFICATE", certificate.Raw))
	}
	return text.String()
}

// limit returns the expiry of a certificate that should be valid until a time, but cannot outlast its CA.
func (a *Authority) limit(until time.Time) time.Time {
	if end := a.chain[0].NotAfter; end.Before(until) {
		return end
	}
	return until
}

// KeyStore returns a PEM key store with key and a new server certificate for hosts, which are names or IP addresses. It
// fails if a client that trusts the CA would reject that certificate now.
func (a *Authority) KeyStore(key crypto.Signer, commonName string, hosts []string, now, until time.Time) (string, error) {
	return a.issue(key, commonName, hosts, now, until, x509.ExtKeyUsageServerAuth)
}

// loginStore returns a PEM key store with a new key, with which a node both serves and logs in to the other nodes. It lasts as
// long as the CA: no browser limits its validity, and a node that cannot log in would stop the cluster.
func (a *Authority) loginStore(hosts []string, now time.Time) (string, error) {
	key, err := NewKey()
	if err != nil {
		return "", err
	}
	return a.issue(key, loginName, hosts, now, now.Add(AuthorityValidity), x509.ExtKeyUsageServerAuth,
		x509.ExtKeyUsageClientAuth)
}

// forBrowsers returns another certificate of a generated CA, in PEM format. It has the same name and key, but is valid only for
// the servers at hosts (RFC 5280, section 4.2.1.10). So whoever has the key cannot pose as any other web site to a browser that
// trusts this certificate. Clients keep the unlimited certificate, which is also valid for the nodes that are added later.
func (a *Authority) forBrowsers(hosts []string) (string, error) {
	root := a.chain[0]
	template := &x509.Certificate{
		RawSubject: root.RawSubject, SubjectKeyId: root.SubjectKeyId, NotBefore: root.NotBefore, NotAfter: root.NotAfter,
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, PermittedDNSDomainsCritical: true,
	}
	names, addresses := namesAndAddresses(hosts)
	// An empty list would permit everything of its type. No site has the name "invalid", or the address 0.0.0.0.
	template.PermittedDNSDomains = append(names, "invalid")
	for _, ip := range append(addresses, net.IPv4zero) {
		if v4 := ip.To4(); v4 != nil {
			ip = v4
		}
		bits := 8 * len(ip)
		template.PermittedIPRanges = append(template.PermittedIPRanges, &net.IPNet{IP: ip, Mask: net.CIDRMask(bits, bits)})
	}
	limited, err := sign(template, template, a.key.Public(), a.key)
	if err != nil {
		return "", fmt.Errorf("cannot limit the CA to the nodes' names: %w", err)
	}
	return encodePEM("CERTIFICATE", limited.Raw), nil
}

func (a *Authority) issue(
	key crypto.Signer, commonName string, hosts []string, now, until time.Time, usages ...x509.ExtKeyUsage,
) (string, error) {
	issuer := a.chain[0]
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: commonName}, NotBefore: now.Add(-clockTolerance), NotAfter: a.limit(until),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usages,
	}
	template.DNSNames, template.IPAddresses = namesAndAddresses(hosts)
	leaf, err := sign(template, issuer, key.Public(), a.key)
	if err != nil {
		return "", fmt.Errorf("the CA %s cannot sign a certificate: %w", issuer.Subject, err)
	}

	chain := encodePEM("CERTIFICATE", leaf.Raw)
	trust := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, certificate := range a.chain {
		if isRoot(certificate) {
			trust.Roots.AddCert(certificate)
		} else {
			trust.Intermediates.AddCert(certificate)
			chain += encodePEM("CERTIFICATE", certificate.Raw)
		}
	}
	// A user's CA may have expired, or be limited to other names or purposes.
	if _, err := leaf.Verify(trust); err != nil {
		return "", fmt.Errorf("clients would reject a certificate of the CA %s for %s (%w): use another CA", issuer.Subject,
			strings.Join(hosts, " and "), err)
	}
	keyText, err := encodeKey(key)
	return keyText + chain, err
}

// signingRequest returns a certificate signing request for hosts in PEM format.
func signingRequest(key crypto.Signer, commonName string, hosts []string) (string, error) {
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: commonName}}
	template.DNSNames, template.IPAddresses = namesAndAddresses(hosts)
	encoded, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	return encodePEM("CERTIFICATE REQUEST", encoded), err
}

func namesAndAddresses(hosts []string) (names []string, addresses []net.IP) {
	for _, host := range slices.Compact(slices.Sorted(slices.Values(hosts))) {
		if ip := net.ParseIP(host); ip != nil {
			addresses = append(addresses, ip)
		} else {
			names = append(names, host)
		}
	}
	return names, addresses
}

// NewKey generates a private key of a type that all Kafka clients support: EC with the curve P-256.
func NewKey() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

func sign(template, issuer *x509.Certificate, public crypto.PublicKey, issuerKey crypto.Signer) (*x509.Certificate, error) {
	encoded, err := x509.CreateCertificate(rand.Reader, template, issuer, public, issuerKey)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(encoded)
}

// parseKeyStore returns the key of a PEM key store, and the hosts of its certificate if it has one.
func parseKeyStore(text []byte) (key crypto.Signer, hosts []string, err error) {
	keys := pemBlocks(text, "PRIVATE KEY")
	if len(keys) != 1 {
		return nil, nil, errors.New("it must have one unencrypted private key in PKCS #8 format")
	}
	parsed, err := x509.ParsePKCS8PrivateKey(keys[0])
	key, canSign := parsed.(crypto.Signer)
	if err != nil || !canSign {
		return nil, nil, errors.New("its private key is damaged or unsupported")
	}
	certificates := pemBlocks(text, "CERTIFICATE")
	if len(certificates) == 0 {
		return key, nil, nil
	}
	leaf, err := x509.ParseCertificate(certificates[0])
	if err != nil {
		return nil, nil, err
	}
	hosts = leaf.DNSNames
	for _, ip := range leaf.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return key, hosts, nil
}

func encodeKey(key crypto.Signer) (string, error) {
	encoded, err := x509.MarshalPKCS8PrivateKey(key)
	return encodePEM("PRIVATE KEY", encoded), err
}

func encodePEM(kind string, content []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}))
}

// pemBlocks returns the contents of the blocks of one kind.
func pemBlocks(text []byte, kind string) (contents [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			contents = append(contents, block.Bytes)
		}
	}
	return contents
}
