package authn

import (
	"bytes"
	"crypto/x509"
	"os"
	"strings"
	"testing"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/pki"
)

func fixture(t testing.TB, name string) string {
	t.Helper()
	data, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func values(t testing.TB, settings ...string) config.BrokerValues {
	t.Helper()
	properties := map[string]string{}
	for _, s := range settings {
		name, value, _ := strings.Cut(s, "=")
		properties[name] = value
	}
	v, err := config.ClientValues(properties)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if (part == "" && err != nil) || (part != "" && (err == nil || !strings.Contains(err.Error(), part))) {
		t.Errorf("error %v, want %q", err, part)
	}
	if err != nil && strings.Contains(err.Error(), "secret") {
		t.Errorf("the error contains a secret: %v", err)
	}
}

func TestStoresOfKeytoolAndOpenSSL(t *testing.T) {
	const (
		store, trust = "ssl.keystore.location=testdata/", "ssl.truststore.location=testdata/"
		password     = "ssl.keystore.password=store-secret"
		keyPassword  = "ssl.key.password=key-secret"
	)
	chain := "ssl.keystore.certificate.chain=" + fixture(t, "certificate.pem")
	key := func(name string) string { return "ssl.keystore.key=" + fixture(t, name) }
	for name, c := range map[string]struct {
		settings []string
		err      string
	}{
		"JKS":                        {[]string{store + "keytool.jks", password, keyPassword}, ""},
		"PKCS12 of OpenSSL":          {[]string{store + "openssl.p12", password, "ssl.keystore.type=pkcs12"}, ""},
		"PKCS12 declared as JKS":     {[]string{store + "keytool.p12", password}, ""},
		"PKCS12 of BouncyCastle":     {[]string{store + "bouncycastle.p12", password}, ""},
		"BouncyCastle trust":         {[]string{trust + "bouncycastle-trust.p12", "ssl.truststore.password=store-secret"}, ""},
		"wrong BER password":         {[]string{store + "bouncycastle.p12", password + "!"}, "ssl.keystore.password is missing"},
		"JCEKS":                      {[]string{store + "keytool.jceks", password}, "keytool -importkeystore"},
		"PKCS12 with two keys":       {[]string{store + "two-keys.p12", password}, ""},
		"two keys as trust store":    {[]string{trust + "two-keys.p12", "ssl.truststore.password=store-secret"}, ""},
		"PEM":                        {[]string{key("key.pem"), chain}, ""},
		"PEM on one line":            {[]string{strings.ReplaceAll(key("key.pem"), "\n", " "), chain}, ""},
		"PEM with a PKCS #1 key":     {[]string{key("key-pkcs1.pem"), chain}, ""},
		"PEM with PBES2":             {[]string{key("key-aes.pem"), chain, keyPassword}, ""},
		"PEM with 3DES":              {[]string{key("key-3des.pem"), chain, keyPassword}, ""},
		"JKS trust without password": {[]string{trust + "trust.jks"}, ""},
		"PKCS12 trust":               {[]string{trust + "trust.p12", "ssl.truststore.password=store-secret"}, ""},
		"key store as trust store":   {[]string{trust + "keytool.p12", "ssl.truststore.password=store-secret"}, ""},

		"wrong JKS password":    {[]string{store + "keytool.jks", password + "!"}, "ssl.keystore.password is missing"},
		"wrong JKS key":         {[]string{store + "keytool.jks", password}, "ssl.key.password is missing"},
		"wrong PKCS12 password": {[]string{store + "keytool.p12", password + "!"}, "ssl.keystore.password is missing"},
		"wrong trust password":  {[]string{trust + "trust.p12"}, "ssl.truststore.password is missing"},
		"wrong PBES2 password":  {[]string{key("key-aes.pem"), chain, keyPassword + "!"}, "ssl.key.password"},
		"wrong 3DES password":   {[]string{key("key-3des.pem"), chain, keyPassword + "!"}, "ssl.key.password"},
		"legacy encryption":     {[]string{key("key-legacy.pem"), chain, keyPassword}, "openssl pkcs8"},
		"PEM declared as JKS":   {[]string{store + "key.pem"}, "set ssl.keystore.type=PEM"},
		"no certificate":        {[]string{store + "key.pem", "ssl.keystore.type=PEM"}, "no certificate matches"},
		"no key":                {[]string{store + "trust.jks"}, "no private key"},
		"half-written PEM":      {[]string{key("key.pem"), chain + "-----BEGIN CERTIFICATE-----\nMII"}, "incomplete"},
		"two keys and a CA":     {[]string{store + "two-keys-and-ca.p12", password}, "keytool -importkeystore"},
		"missing file":          {[]string{store + "none"}, "no such file"},
		"not a store":           {[]string{store + "make.sh"}, "not a usable JKS or PKCS12 file"},
	} {
		t.Run(name, func(t *testing.T) {
			m, err := newLoader(Env{}).tls(values(t, c.settings...))
			if wantError(t, err, c.err); err != nil {
				return
			}
			certificates := m.trusted
			if len(m.pairs) > 0 {
				certificates = chainOf(m.pairs[0])
			}
			// subject.txt holds the result of Java's X500Principal.getName.
			if got, want := subjectName(certificates[0]), strings.TrimSpace(fixture(t, "subject.txt")); got != want {
				t.Errorf("subject\n%s, want\n%s", got, want)
			}
		})
	}
}

func TestChainIsOrderedFromTheKey(t *testing.T) {
	root := pki.NewCA("root")
	template := pki.Template("intermediate")
	template.IsCA, template.BasicConstraintsValid = true, true
	intermediate := root.Sign(template)
	leaf := intermediate.Issue("leaf")
	file := bytes.Join([][]byte{
		root.CertificatePEM(), pki.NewCA("other").CertificatePEM(), leaf.PEM(), intermediate.CertificatePEM(),
	}, nil)
	m, err := newLoader(Env{}).tls(values(t, "ssl.keystore.key="+string(file)))
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, c := range chainOf(m.pairs[0]) {
		names = append(names, c.Subject.CommonName)
	}
	if got := strings.Join(names, " "); got != "leaf intermediate root" {
		t.Errorf("chain %s", got)
	}
}

func TestKeyStoreAsTrustStoreDoesNotTrustItsIssuers(t *testing.T) {
	ca := pki.NewCA("ca")
	leaf := ca.Issue("leaf")
	file, err := pkcs12.Modern.Encode(leaf.Key, leaf.Certificate, []*x509.Certificate{ca.Certificate}, "p")
	if err != nil {
		t.Fatal(err)
	}
	if s, err := parsePKCS12(file, "p", false); err != nil || len(s.certificates) != 1 {
		t.Errorf("%d certificates are trusted, %v", len(s.certificates), err)
	}
	// This file has the key's certificate and a trusted entry.
	if s, err := parsePKCS12([]byte(fixture(t, "keytool.p12")), "store-secret", false); len(s.certificates) != 2 {
		t.Errorf("%d certificates of keytool's file are trusted, %v", len(s.certificates), err)
	}
}

func TestHostNameFallsBackToTheCommonName(t *testing.T) {
	ca := pki.NewCA("ca")
	for _, c := range []struct {
		certificate *x509.Certificate
		host        string
		ok          bool
	}{
		{ca.Issue("a.example.com").Certificate, "a.example.com", true},
		{ca.Issue("*.example.com").Certificate, "a.example.com", true},
		{ca.Issue("a.example.com").Certificate, "b.example.com", false},
		{ca.Issue("a.example.com", "b.example.com").Certificate, "a.example.com", false},
		{ca.Issue("10.0.0.1").Certificate, "10.0.0.1", false},
		{ca.Issue("a", "10.0.0.1").Certificate, "10.0.0.1", true},
	} {
		if err := verifyHost(c.certificate, c.host); (err == nil) != c.ok {
			t.Errorf("%s %v for %s: %v", c.certificate.Subject, c.certificate.DNSNames, c.host, err)
		}
	}
}

// Key stores are replaced in place, so a reload may see any prefix of one.
func TestCertificateFileMayHaveItsKeyBesideIt(t *testing.T) {
	identity := pki.NewCA("ca").Issue("node")
	dir, l := t.TempDir(), newLoader(Env{})
	write := func(name string, data []byte) {
		if err := os.WriteFile(dir+"/"+name, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("tls.crt", identity.CertificatePEM())
	v := values(t, "ssl.keystore.type=PEM", "ssl.keystore.location="+dir+"/tls.crt")
	_, err := l.keyPairs(v)
	wantError(t, err, "it has no private key")
	write("tls.key", bytes.Replace(identity.PEM(), identity.CertificatePEM(), nil, 1))
	if pairs, err := l.keyPairs(v); err != nil || len(pairs) != 1 {
		t.Errorf("%d key pairs: %v", len(pairs), err)
	}
}

func TestTruncatedStoreIsAnError(t *testing.T) {
	for _, name := range []string{"keytool.jks", "keytool.p12"} {
		whole := fixture(t, name)
		for n := 0; n < len(whole); n += 7 {
			l := newLoader(Env{ReadFile: func(string) ([]byte, error) { return []byte(whole[:n]), nil }})
			v := values(t, "ssl.keystore.location=x", "ssl.keystore.password=store-secret", "ssl.key.password=key-secret")
			if _, err := l.keyPairs(v); err == nil {
				t.Fatalf("%d bytes of %s were loaded", n, name)
			}
		}
	}
}

// Since Java 18, cacerts is a PKCS12 file without a password, and Java ignores the customary "changeit".
func TestPasswordlessTrustStoreIgnoresThePassword(t *testing.T) {
	file, err := pkcs12.Passwordless.EncodeTrustStore([]*x509.Certificate{pki.NewCA("ca").Certificate}, "")
	if err != nil {
		t.Fatal(err)
	}
	l := newLoader(Env{ReadFile: func(string) ([]byte, error) { return file, nil }})
	trusted, err := l.trusted(values(t, "ssl.truststore.location=cacerts", "ssl.truststore.password=changeit"))
	if len(trusted) != 1 {
		t.Errorf("%d certificates: %v", len(trusted), err)
	}
}

// A listener that is restricted to its own CA must not trust the CAs of the other listeners instead.
func TestListenersStoreFileOverridesGlobalInlineStore(t *testing.T) {
	global, own := pki.NewCA("global"), pki.NewCA("own")
	static, _, err := config.Parse(config.Sources{Set: []string{
		"ssl.keystore.type=PEM", "ssl.keystore.key=" + string(global.KeyPEM()),
		"ssl.keystore.certificate.chain=" + string(global.CertificatePEM()), "listener.name.l.ssl.keystore.location=own",
		"ssl.truststore.type=PEM", "ssl.truststore.certificates=" + string(global.CertificatePEM()),
		"listener.name.l.ssl.truststore.location=own",
	}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := NewListener(ListenerOptions{
		Name: "L", Protocol: config.SSL, Accept: true,
		Env: Env{ReadFile: func(string) ([]byte, error) { return own.PEM(), nil }},
	}, static)
	if err != nil {
		t.Fatal(err)
	}
	if m := l.current.Load().tls; !m.trusted[0].Equal(own.Certificate) || !m.pairs[0].Leaf.Equal(own.Certificate) {
		t.Errorf("the listener trusts %s and is %s", m.trusted[0].Subject, m.pairs[0].Leaf.Subject)
	}
}

func TestNegativeSerialNeedsNoGodebugSetting(t *testing.T) {
	t.Setenv("GODEBUG", "x509negativeserial=0")
	m, err := newLoader(Env{}).tls(values(t, "ssl.truststore.location=testdata/negative.jks"))
	if err != nil {
		t.Fatal(err)
	}
	client, _ := parsePEM(fixture(t, "negative-client.pem"), "", false)
	wantError(t, m.verifyChain(client.certificates, x509.ExtKeyUsageClientAuth), "")
	_, err = parsePKCS12([]byte(fixture(t, "negative.p12")), "store-secret", false)
	wantError(t, err, "godebug x509negativeserial=1")
}

func TestTrustStoreOfTheJVMAndIssuerInAnotherEncoding(t *testing.T) {
	ca := pki.NewCA("ca")
	renamed := *ca.Certificate
	renamed.RawSubject = bytes.Replace(renamed.RawSubject, []byte("\x13\x02ca"), []byte("\x0c\x02CA"), 1)
	m, err := newLoader(Env{
		ReadFile: func(string) ([]byte, error) { return ca.TrustPKCS12("p"), nil },
		Getenv: config.Sources{
			Env: []string{"KAFKA_OPTS=-Djavax.net.ssl.trustStore=f -Djavax.net.ssl.trustStorePassword=p"},
		}.Getenv,
	}).tls(values(t))
	if err != nil {
		t.Fatal(err)
	}
	verify := func(issuer *pki.Identity) error {
		return m.verifyChain([]*x509.Certificate{issuer.Issue("client").Certificate}, x509.ExtKeyUsageClientAuth)
	}
	wantError(t, verify(&pki.Identity{Key: ca.Key, Certificate: &renamed}), "")
	wantError(t, verify(pki.NewCA("ca")), "unknown authority")
}
