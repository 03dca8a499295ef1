// Package pki creates certificates, key stores, signed tokens and Kerberos tickets for tests. Its functions panic on
// errors, which only wrong arguments can cause.
package pki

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
	"net"
	"time"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"software.sslmate.com/src/go-pkcs12"
)

// Identity is a private key and its certificate.
type Identity struct {
	Key         crypto.Signer
	Certificate *x509.Certificate
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// NewCA returns a self-signed authority that is valid for ten years.
func NewCA(name string) *Identity {
	return (*Identity)(nil).Sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		NotAfter: time.Now().AddDate(10, 0, 0),
	})
}

// Issue returns an identity with the subject CN=name for the given DNS names and IP addresses. It is valid for a year,
// for clients and servers.
func (ca *Identity) Issue(name string, hosts ...string) *Identity {
	return ca.Sign(Template(name, hosts...))
}

// Template returns the certificate that Issue would sign.
func Template(name string, hosts ...string) *x509.Certificate {
	c := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().AddDate(1, 0, 0)}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}
	return c
}

// Sign returns an identity with a new key and the given certificate, which is self-signed if ca is nil. NotBefore
// defaults to an hour ago.
func (ca *Identity) Sign(template *x509.Certificate) *Identity {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	if template.NotBefore.IsZero() {
		template.NotBefore = time.Now().Add(-time.Hour)
	}
	if ca == nil {
		ca = &Identity{key, template}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, ca.Certificate, key.Public(), ca.Key))
	return &Identity{key, must(x509.ParseCertificate(der))}
}

// CertificatePEM returns the certificate, which is also a PEM trust store.
func (id *Identity) CertificatePEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: id.Certificate.Raw})
}

// KeyPEM returns the unencrypted private key.
func (id *Identity) KeyPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(id.Key))})
}

// PEM returns a PEM key store.
func (id *Identity) PEM() []byte { return append(id.KeyPEM(), id.CertificatePEM()...) }

// PKCS12 returns a PKCS12 key store.
func (id *Identity) PKCS12(password string) []byte {
	return must(pkcs12.Modern.Encode(id.Key, id.Certificate, nil, password))
}

// TrustPKCS12 returns a PKCS12 trust store with the certificate.
func (id *Identity) TrustPKCS12(password string) []byte {
	return must(pkcs12.Modern.EncodeTrustStore([]*x509.Certificate{id.Certificate}, password))
}

// JKS returns a JKS key store.
func (id *Identity) JKS(password, keyPassword string) []byte {
	store := keystore.New()
	must(0, store.SetPrivateKeyEntry("key", keystore.PrivateKeyEntry{
		CreationTime: time.Now(), PrivateKey: must(x509.MarshalPKCS8PrivateKey(id.Key)),
		CertificateChain: []keystore.Certificate{{Type: "X.509", Content: id.Certificate.Raw}},
	}, []byte(keyPassword)))
	var file bytes.Buffer
	must(0, store.Store(&file, []byte(password)))
	return file.Bytes()
}

// ClientConfig returns the configuration of a client that trusts ca. self is its certificate, or nil.
func (ca *Identity) ClientConfig(host string, self *Identity) *tls.Config {
	c := &tls.Config{ServerName: host, RootCAs: x509.NewCertPool()}
	c.RootCAs.AddCert(ca.Certificate)
	if self != nil {
		// Sent even if the server does not list its issuer, so that tests can present an untrusted one.
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: [][]byte{self.Certificate.Raw}, PrivateKey: self.Key}, nil
		}
	}
	return c
}
