package authn

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stelelog/stele/test/harness/pki"
)

func TestCADirectoryTrustsOnlyFilesWithHashedNames(t *testing.T) {
	dir := t.TempDir()
	add := func(name, subject string) (*Client, error) {
		if err := os.WriteFile(filepath.Join(dir, name), pki.NewCA(subject).CertificatePEM(), 0o600); err != nil {
			t.Fatal(err)
		}
		return NewClient(map[string]string{"security.protocol": "SSL", "ssl.ca.location": dir + " "}, Env{})
	}
	if _, err := add("retired.pem", "retired"); err == nil {
		t.Error("a directory without hashed names was accepted")
	}
	c, err := add("56c899cd.0", "current")
	if err != nil {
		t.Fatal(err)
	}
	if trusted := c.tls.trusted; len(trusted) != 1 || trusted[0].Subject.CommonName != "current" {
		t.Errorf("%d certificates are trusted, the first of %s", len(trusted), trusted[0].Subject)
	}
}

func TestLibrdkafkaPropertiesAreTrimmed(t *testing.T) {
	c, err := NewClient(map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanisms": "PLAIN ", "sasl.username": "alice\t",
		"sasl.password": "secret ",
	}, Env{})
	if err != nil {
		t.Fatal(err)
	}
	if _, failure, _ := converse(t, newServer(t, false), c.SASL); failure != nil {
		t.Error(failure)
	}
}

func TestOAuthClientSecretIsURLEncodedOnlyOnRequest(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, secret, _ := r.BasicAuth()
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"access_token":"`+id+":"+secret+`"}`)
	}))
	defer server.Close()
	for setting, want := range map[string]string{
		"": "a@b:c+d/", "sasl.oauthbearer.header.urlencode=true": "a%40b:c%2Bd%2F",
	} {
		source, err := newLoader(Env{}).tokenSource(values(t, "sasl.oauthbearer.token.endpoint.url="+server.URL, setting),
			loginModule{options: map[string]string{"clientId": "a@b", "clientSecret": "c+d/"}})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := source(t.Context()); err != nil || got != want {
			t.Errorf("with %q the server received %q, %v; want %q", setting, got, err, want)
		}
	}
}
