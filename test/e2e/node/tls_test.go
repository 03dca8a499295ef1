package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// tempFile returns the path of a new file with the given content.
func tempFile(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startServe starts `stele serve` with additional environment variables. The function that it returns waits until the
// node is ready.
func startServe(t *testing.T, env []string, settings ...string) (waitReady func()) {
	t.Helper()
	httpAddr := harness.FreeAddr(t)
	n := &harness.Node{Binary: harness.MustBinary(t), LogFile: filepath.Join(t.TempDir(), "log")}
	n.Env = append(os.Environ(), env...)
	if err := n.Start("", append([]string{"http.listen=" + httpAddr}, settings...)...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	return func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		if err := n.WaitReadyz(ctx, httpAddr); err != nil {
			t.Fatalf("expected the node to become ready, got %v:\n%s", err, n.Log())
		}
	}
}

// tlsSettings configures a single node whose listener at addr has a certificate from ca.
func tlsSettings(t *testing.T, ca *pki.Identity, addr string) []string {
	return []string{
		"log.dirs=" + t.TempDir(), "inter.broker.listener.name=PLAINTEXT",
		"listeners=SSL://" + addr + ",PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		"listener.security.protocol.map=SSL:SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + tempFile(t, ca.Issue("node", "127.0.0.1").PEM()),
	}
}

// requestOverTLS waits for a response, because with TLS 1.3 a client learns only then whether it was accepted.
func requestOverTLS(addr string, c *tls.Config) (tls.ConnectionState, error) {
	conn, err := tls.Dial("tcp", addr, c)
	if err != nil {
		return tls.ConnectionState{}, err
	}
	defer conn.Close()
	_, writeErr := conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, kmsg.NewPtrApiVersionsRequest(), 1))
	_, readErr := io.ReadFull(conn, make([]byte, 4))
	return conn.ConnectionState(), errors.Join(writeErr, readErr)
}

func TestTrustStoreInKafkaOptsDecidesWhichClientsAreAccepted(t *testing.T) {
	t.Parallel()
	private, public, addr := pki.NewCA("private"), pki.NewCA("public"), harness.FreeAddr(t)
	startServe(t, []string{
		"SSL_CERT_FILE=" + tempFile(t, public.CertificatePEM()), // the CAs of the operating system
		"KAFKA_OPTS=-Djavax.net.ssl.trustStorePassword=secret -Djavax.net.ssl.trustStore=" +
			tempFile(t, private.TrustPKCS12("secret")),
	}, append(tlsSettings(t, private, addr), "ssl.client.auth=required")...)()

	printable, utf8 := []byte("\x13\x07private"), []byte("\x0c\x07private")
	if !bytes.Contains(private.Certificate.RawSubject, printable) {
		t.Fatal("expected the CA's name to be a PrintableString")
	}
	reencoded := *private.Certificate
	reencoded.RawSubject = bytes.Replace(reencoded.RawSubject, printable, utf8, 1)
	for name, c := range map[string]struct {
		issuer   *pki.Identity
		accepted bool
	}{
		"the private CA":                     {private, true},
		"its name in another type of string": {&pki.Identity{Key: private.Key, Certificate: &reencoded}, true},
		"its name with another key":          {pki.NewCA("private"), false},
		"a public CA":                        {public, false},
	} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			client, config := c.issuer.Issue("client"), private.ClientConfig("127.0.0.1", nil)
			config.MaxVersion = version
			// By itself, Go would not send a certificate whose issuer the server has not named.
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return &tls.Certificate{Certificate: [][]byte{client.Certificate.Raw}, PrivateKey: client.Key}, nil
			}
			if _, err := requestOverTLS(addr, config); (err == nil) != c.accepted {
				t.Errorf("%s, %s: expected accepted=%t, got %v", name, tls.VersionName(version), c.accepted, err)
			}
		}
	}
	if _, err := requestOverTLS(addr, private.ClientConfig("127.0.0.1", nil)); err == nil {
		t.Error("expected a client without a certificate to be rejected")
	}
}

func TestListOfOnlyAES256SuitesServesClientsWithAES256(t *testing.T) {
	t.Parallel()
	ca, addr := pki.NewCA("ca"), harness.FreeAddr(t)
	startServe(t, nil, append(tlsSettings(t, ca, addr), "ssl.cipher.suites=TLS_AES_256_GCM_SHA384,"+
		"TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384")...)()
	state, err := requestOverTLS(addr, ca.ClientConfig("127.0.0.1", nil))
	if suite := tls.CipherSuiteName(state.CipherSuite); err != nil || !strings.Contains(suite, "AES_256") {
		t.Errorf("expected a client that offers every suite to get AES-256, got %s, %v", suite, err)
	}
	// Go's client cannot restrict the suites of TLS 1.3.
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("the client with only AES-256 needs openssl")
	}
	out, err := exec.CommandContext(t.Context(), "openssl", "s_client", "-connect", addr, "-tls1_3",
		"-ciphersuites", "TLS_AES_256_GCM_SHA384").CombinedOutput()
	if want := "TLSv1.3, Cipher is TLS_AES_256_GCM_SHA384"; !strings.Contains(string(out), want) {
		t.Errorf("expected %q, got %v:\n%s", want, err, out)
	}
}

func TestMigrateCheckFindsProblemsInTheFilesOfANode(t *testing.T) {
	t.Parallel()
	const stores = "../../../internal/security/authn/testdata/"
	key, keyErr := os.ReadFile(stores + "key.pem")
	signedWithSHA1, certificateErr := os.ReadFile(stores + "sha1.pem")
	if err := errors.Join(keyErr, certificateErr); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		settings, options, want string
		status                  int
	}{
		"nothing": {want: "Stele can start"},
		"JCEKS": {
			settings: "ssl.keystore.type=JCEKS\nssl.keystore.password=store-secret\nssl.keystore.location=" + stores +
				"keytool.jceks",
			want: "keytool -importkeystore", status: 1,
		},
		"BouncyCastle's key store and a CA with a negative serial number": {
			settings: "ssl.keystore.type=PKCS12\nssl.keystore.password=store-secret\nssl.truststore.password=store-secret\n" +
				"ssl.keystore.location=" + stores + "bouncycastle.p12\nssl.truststore.location=" + stores + "negative.p12",
			want: "Stele can start",
		},
		"SHA-1": {
			settings: "ssl.keystore.location=" + tempFile(t, append(key, signedWithSHA1...)),
			want:     "reissue it with SHA-256", status: 1,
		},
		"only TLS 1.3 with AES-256": {
			settings: "ssl.cipher.suites=TLS_AES_256_GCM_SHA384", want: "TLS_AES_128_GCM_SHA256", status: 1,
		},
		"revocation": {options: "-Dcom.sun.net.ssl.checkRevocation=true", want: "neither CRLs nor OCSP", status: 1},
		"an agent":   {options: "-javaagent:exporter.jar", want: "cannot load Java agents"},
	} {
		file := strings.Join(append(tlsSettings(t, pki.NewCA("ca"), "127.0.0.1:9092"), c.settings), "\n")
		cmd := exec.Command(harness.MustBinary(t), "migrate", "check", "--config", tempFile(t, []byte(file)))
		cmd.Env = append(os.Environ(), "KAFKA_OPTS="+c.options)
		out, _ := cmd.CombinedOutput()
		if status := cmd.ProcessState.ExitCode(); status != c.status || !strings.Contains(string(out), c.want) {
			t.Errorf("%s: expected status %d and %q, got %d:\n%s", name, c.status, c.want, status, out)
		}
	}
}
