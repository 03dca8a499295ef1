package network

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/pki"
)

func TestAClientCertificateThatOnlyJavaAcceptsIsRejectedWithARemedy(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 1024) // small, so that the length of the longest salt fits into one byte
	if err != nil {
		t.Fatal(err)
	}
	const longestSalt = 1024/8 - sha256.Size - 2
	saltField := func(length byte) string { return string([]byte{0xa2, 3, 2, 1, length}) }

	// Go does not issue such certificates, so each case edits a valid certificate and signs it again.
	for remedy, c := range map[string]struct {
		from, to string
		salt     int
		caUsage  []x509.ExtKeyUsage
	}{
		"reissue it with the name as a UTF8String": {from: "my-app", to: "my_app", salt: sha256.Size},
		"rsa_pss_saltlen:digest":                   {from: saltField(sha256.Size), to: saltField(longestSalt), salt: longestSalt},
		"the CA CN=clients lacks clientAuth: reissue that CA": {
			salt: sha256.Size, caUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			root := pki.Template("clients")
			root.IsCA, root.BasicConstraintsValid, root.ExtKeyUsage = true, true, c.caUsage
			root.Raw, err = x509.CreateCertificate(rand.Reader, root, root, key.Public(), key)
			if err != nil {
				t.Fatal(err)
			}
			ca := &pki.Identity{Key: key, Certificate: root}
			template := pki.Template("my-app")
			template.SignatureAlgorithm = x509.SHA256WithRSAPSS
			client := ca.Sign(template)

			edit := func(encoded []byte) []byte { return bytes.ReplaceAll(encoded, []byte(c.from), []byte(c.to)) }
			digest := sha256.Sum256(edit(client.Certificate.RawTBSCertificate))
			signature, err := rsa.SignPSS(rand.Reader, key, crypto.SHA256, digest[:], &rsa.PSSOptions{SaltLength: c.salt})
			if err != nil {
				t.Fatal(err)
			}
			client.Certificate.Raw = bytes.Replace(edit(client.Certificate.Raw), client.Certificate.Signature, signature, 1)

			s := startSecured(t, config.SSL, Options{}, "ssl.client.auth=required",
				"ssl.truststore.certificates="+string(ca.CertificatePEM()))
			io.ReadAll(s.connect(2, s.ca.ClientConfig("server", client)))
			s.wantFailure(remedy)
		})
	}
}
