//go:build interop

package interop

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/oauth2/clientcredentials"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

// site is the infrastructure of a secured cluster: key stores, an MIT KDC and an OpenID Connect server.
type site struct {
	*testing.T
	ctx  context.Context
	dir  string
	ca   *pki.Identity
	oidc string // base URL; each path below it is an issuer
}

// newSite starts the servers, and sets KAFKA_OPTS for all processes that the test starts.
func newSite(t *testing.T) *site {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	t.Cleanup(cancel)
	s := &site{T: t, ctx: ctx, dir: filepath.Join(scratch, "site-of-"+t.Name()), ca: pki.NewCA("test CA")}
	s.must(os.Mkdir(s.dir, 0o700))
	harness.MustBinary(t)
	s.startOIDC()
	s.makeStores()
	s.startKDC()
	s.must(eventually(ctx, func() error {
		_, err := s.token("default", "probe", "kafka")
		return err
	}))
	s.write("jaas.conf", "")
	t.Setenv("KAFKA_OPTS", s.expand("-Djava.security.auth.login.config=$DIR/jaas.conf "+
		"-Djava.security.krb5.conf=$DIR/krb5.conf -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls="+
		"$OIDC/default/jwks,$OIDC/default/token,$OIDC/other/token"))
	return s
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

// expand replaces $DIR, $OIDC, and $MODULES, the package of Kafka's login modules.
func (s *site) expand(text string) string {
	return strings.NewReplacer("$DIR", s.dir, "$OIDC", s.oidc, "$MODULES", "org.apache.kafka.common.security").
		Replace(text)
}

// settings expands text and returns its lines.
func (s *site) settings(text string) []string {
	return strings.Split(strings.ReplaceAll(strings.TrimSpace(s.expand(text)), "\t", ""), "\n")
}

func (s *site) write(name, text string) {
	s.Helper()
	s.must(os.WriteFile(s.path(name), []byte(s.expand(text)), 0o600))
}

func (s *site) shell(script string) *exec.Cmd {
	cmd := exec.CommandContext(s.ctx, "bash", "-ec", script)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin", "KRB5_CONFIG="+s.path("krb5.conf"),
		"KRB5_KDC_PROFILE="+s.path("kdc.conf"))
	return cmd
}

func (s *site) run(script string) {
	s.Helper()
	if out, err := s.shell(script).CombinedOutput(); err != nil {
		s.Fatalf("%v\n%s", err, out)
	}
}

func (s *site) serve(name string, cmd *exec.Cmd) {
	s.Helper()
	process, err := harness.StartProcess(cmd, s.path(name+".log"))
	s.must(err)
	s.Cleanup(process.Kill)
}

// makeStores stores the RSA key of CN=broker in every format that keytool and openssl write. renewed.p12 has another
// certificate with serial number 2.
func (s *site) makeStores() {
	s.write("ca.pem", string(s.ca.CertificatePEM()))
	s.write("ca.key", string(s.ca.KeyPEM()))
	s.run(`
		keytool() { command keytool -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -noprompt "$@"; }
		openssl genrsa -out broker.key 2048
		for serial in 1 2; do
			openssl req -x509 -key broker.key -subj /CN=broker -CA ca.pem -CAkey ca.key -set_serial $serial \
				-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1 -out $serial.pem
		done
		openssl pkcs12 -export -inkey broker.key -in 1.pem -certfile ca.pem -passout pass:store-secret -out openssl.p12
		openssl pkcs12 -export -legacy -inkey broker.key -in 2.pem -passout pass:renewed-secret -out renewed.p12
		openssl pkcs8 -topk8 -in broker.key -passout pass:key-secret -v1 PBE-SHA1-3DES | cat - 1.pem >3des.pem
		openssl pkcs8 -topk8 -in broker.key -passout pass:key-secret | cat - 1.pem ca.pem >aes.pem
		from="-importkeystore -srckeystore openssl.p12 -srcstorepass store-secret"
		from="$from -srcalias 1 -deststorepass store-secret"
		keytool $from -destkeystore keytool.jks -deststoretype JKS -destkeypass key-secret
		keytool $from -destkeystore keytool.p12 -deststoretype PKCS12
		trust="-importcert -alias CARoot -file ca.pem -storepass store-secret"
		keytool $trust -keystore keytool.p12
		keytool $trust -keystore trust.jks -storetype JKS
		keytool $trust -keystore trust.p12 -storetype PKCS12`)
}

// startKDC starts a KDC for STELE.TEST with the principals kafka/localhost, App/host.example and carol, whose keytabs
// are named after their first component. krb5-sha2.conf restricts a client to the encryption type of RFC 8009.
func (s *site) startKDC() {
	addr := harness.FreeAddr(s)
	const client = `[libdefaults]
		default_realm = STELE.TEST
		dns_lookup_kdc = false
		dns_canonicalize_hostname = false
		qualify_shortname = ""
		rdns = false
		%s
		[realms]
		STELE.TEST = {
			kdc = %s
		}
		`
	unindented := strings.ReplaceAll(client, "\t", "")
	s.write("krb5.conf", fmt.Sprintf(unindented, "", addr))
	s.write("krb5-sha2.conf", fmt.Sprintf(unindented, "permitted_enctypes = aes256-cts-hmac-sha384-192", addr))
	s.write("kdc.conf", fmt.Sprintf(`[realms]
		STELE.TEST = {
			kdc_listen = %s
			kdc_tcp_listen = %[1]s
			database_name = $DIR/principals
			key_stash_file = $DIR/stash
			supported_enctypes = aes256-cts-hmac-sha384-192:normal aes256-cts-hmac-sha1-96:normal
			default_principal_flags = +preauth
		}
		`, addr))
	s.run(`
		kdb5_util create -s -P master-secret
		for name in kafka/localhost App/host.example carol; do
			kadmin.local addprinc -randkey $name
			kadmin.local ktadd -k ${name%/*}.keytab $name
		done`)
	s.serve("kdc", s.shell("exec krb5kdc -n"))
	s.must(eventually(s.ctx, func() error { return s.shell("kinit -c ./probe.ccache -kt carol.keytab carol").Run() }))
}

func (s *site) startOIDC() {
	classes, err := reference.Programs(s.ctx, "apps/oidc/pom.xml", "")
	s.must(err)
	addr := harness.FreeAddr(s)
	host, port, _ := net.SplitHostPort(addr)
	s.oidc = "http://" + addr
	cmd := exec.Command("java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", classes,
		"no.nav.security.mock.oauth2.StandaloneMockOAuth2ServerKt")
	cmd.Env = append(os.Environ(), "SERVER_HOSTNAME="+host, "SERVER_PORT="+port)
	s.serve("oidc", cmd)
}

// token obtains a signed token. The server makes the client ID its subject, and the scope its audience.
func (s *site) token(issuer, user, audience string) (string, error) {
	token, err := (&clientcredentials.Config{
		TokenURL: s.oidc + "/" + issuer + "/token", ClientID: user, ClientSecret: "any", Scopes: []string{audience},
	}).Token(s.ctx)
	if err != nil {
		return "", err
	}
	return token.AccessToken, nil
}

// clientTLS returns the configuration of a client. self is its certificate, or nil.
func (s *site) clientTLS(self *pki.Identity) *tls.Config { return s.ca.ClientConfig("localhost", self) }
