package settings

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/pki"
)

// The probes in this file use the listener SECURE on port 9095, beside the PLAINTEXT one.

// bubbleStart is the time at which every synctest bubble begins.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// issue returns a certificate that is valid inside a bubble. Without an issuer it is a CA.
func issue(issuer *pki.Identity, name string, hosts ...string) *pki.Identity {
	template := pki.Template(name, hosts...)
	template.NotBefore = bubbleStart.Add(-time.Hour)
	template.IsCA, template.BasicConstraintsValid = issuer == nil, true
	return issuer.Sign(template)
}

const kerberosService = "kafka/n1@HOME"

var (
	ca, otherCA = issue(nil, "ca"), issue(nil, "other")
	nodeKey     = issue(ca, "node", "n1", "n2")
	renewedKey  = issue(ca, "node", "n1", "n2")
	alice       = issue(ca, "alice")
	keytab      = pki.NewKeytab("password", kerberosService)

	// credentialFiles are on the disk of every node.
	credentialFiles = map[string][]byte{
		"/etc/node.pem": nodeKey.PEM(), "/etc/renewed.pem": renewedKey.PEM(), "/etc/node.p12": nodeKey.PKCS12("store"),
		"/etc/node.jks": nodeKey.JKS("store", "keypass"), "/etc/unnamed.pem": issue(ca, "node").PEM(),
		"/etc/ca.pem": ca.CertificatePEM(), "/etc/ca.p12": ca.TrustPKCS12("store"), "/etc/other.pem": otherCA.CertificatePEM(),
		"/etc/keytab": keytab.File(), "/etc/other.conf": []byte("[libdefaults]\ndefault_realm = OTHER\n"),
		"/etc/jaas.conf": []byte("KafkaServer { " + plainModule + "user_filed=p; };"),
	}
)

const (
	plainModule    = "org.apache.kafka.common.security.plain.PlainLoginModule required "
	oauthModule    = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "
	kerberosModule = "com.sun.security.auth.module.Krb5LoginModule required "
	secure         = "listener.name.secure."
	secureAddress  = "n1:9095"
	internal       = "inter.broker.listener.name=SECURE "
)

// spaced protects the spaces of a value in probe.given.
func spaced(value string) string {
	return strings.NewReplacer(" ", "\x00", "\n", "\x00").Replace(value) + " "
}

func secured(protocol string) string {
	return "1:listeners=PLAINTEXT://n1:9092,SECURE://n1:9095,CONTROLLER://n1:9093 " +
		"2:listeners=PLAINTEXT://n2:9092,SECURE://n2:9095 " +
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:" + protocol + " "
}

var (
	withTLS = secured("SSL") + "ssl.keystore.type=PEM ssl.keystore.location=/etc/node.pem " +
		"ssl.truststore.type=PEM ssl.truststore.location=/etc/ca.pem "
	// The controller listener has no user, and the nodes have no password.
	withNodeCertificates = withTLS + internal + secure + "ssl.client.auth=required sasl.enabled.mechanisms=SCRAM-SHA-256 " +
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL,SECURE:SSL "
	withPlain = secured("SASL_PLAINTEXT") + "sasl.enabled.mechanisms=PLAIN " +
		spaced("sasl.jaas.config="+plainModule+"username=alice password=a user_alice=a;")
	withTokens   = withPlain + "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256 delegation.token.secret.key=k "
	withKerberos = secured("SASL_PLAINTEXT") +
		spaced("sasl.jaas.config="+kerberosModule+`keyTab="/etc/keytab" principal="`+kerberosService+`";`)
	withOAuth = secured("SASL_PLAINTEXT") + "sasl.enabled.mechanisms=OAUTHBEARER " +
		"sasl.oauthbearer.jwks.endpoint.url=http://n9:80/jwks sasl.oauthbearer.expected.issuer=idp " +
		"sasl.oauthbearer.expected.audience=stele "
	withOAuthLogin = withOAuth + internal + "sasl.mechanism.inter.broker.protocol=OAUTHBEARER " +
		"sasl.oauthbearer.token.endpoint.url=http://n9:80/token " +
		spaced("sasl.jaas.config="+oauthModule+"clientId=id clientSecret=secret unsecuredLoginStringClaim_sub=s;")
)

var securityProbes = []probe{
	{secure + "ssl.keystore.location=/etc/renewed.pem", withTLS, 1, serves(renewedKey)},
	{"ssl.keystore.type=PKCS12", withTLS + "ssl.keystore.location=/etc/node.p12 ssl.keystore.password=store", 0, starts},
	{"ssl.keystore.password=store", withTLS + "ssl.keystore.type=JKS ssl.keystore.location=/etc/node.p12", 0, starts},
	{"ssl.key.password=keypass", withTLS + "ssl.keystore.type=JKS ssl.keystore.location=/etc/node.jks", 0, starts},
	{secure + "ssl.keystore.key=" + string(renewedKey.PEM()), withTLS, 1, serves(renewedKey)},
	{
		"ssl.keystore.certificate.chain=" + string(nodeKey.CertificatePEM()),
		withTLS + spaced("ssl.keystore.key="+string(nodeKey.KeyPEM())), 0, starts,
	},
	{secure + "ssl.truststore.location=/etc/other.pem", withTLS + "ssl.client.auth=required", 1, trusts(otherCA)},
	{
		secure + "ssl.truststore.certificates=" + string(otherCA.CertificatePEM()), withTLS + "ssl.client.auth=required", 1,
		trusts(otherCA),
	},
	{"ssl.truststore.type=PKCS12", withTLS + "ssl.truststore.location=/etc/ca.p12 ssl.truststore.password=store", 0, starts},
	{"ssl.truststore.password=store", withTLS + "ssl.truststore.type=JKS ssl.truststore.location=/etc/ca.p12", 0, starts},
	{secure + "ssl.client.auth=requested", withTLS, 1, logsIn("CN=alice", client{tls: ca.ClientConfig("n1", alice)})},
	{
		"ssl.principal.mapping.rules=RULE:CN=(.*)/$1/U", withTLS + "ssl.client.auth=required", 1,
		logsIn("ALICE", client{tls: ca.ClientConfig("n1", alice)}),
	},
	{secure + "ssl.enabled.protocols=TLSv1.2", withTLS, 1, func(c *cluster) bool {
		return c.handshake().Version == tls.VersionTLS12
	}},
	{secure + "ssl.cipher.suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", withTLS, 1, func(c *cluster) bool {
		return c.handshake().CipherSuite == tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
	}},
	{"ssl.endpoint.identification.algorithm=", withTLS + internal + "ssl.keystore.location=/etc/unnamed.pem", 2,
		func(c *cluster) bool {
			c.Must(c.create("u", []int32{2, 1})) // node 1 verifies host names only as a follower
			advance(60)
			return len(c.partitions("u")[0].ISR) == 2
		}},
	{
		"initial.scram.credentials=SCRAM-SHA-512=[name=ann,password=a];SCRAM-SHA-256=[name=bob,password=b;c]", withTokens, 1,
		logsIn("bob", client{sasl: scram.Auth{User: "bob", Pass: "b;c"}.AsSha256Mechanism()}),
	},
	{"controller.certificate.listener.name=SECURE", withNodeCertificates, 0, starts},
	{"ssl.allow.dn.changes=true", withTLS, 1, reloads(issue(ca, "renamed", "n1", "n2"))},
	{"ssl.allow.san.changes=true", withTLS, 1, reloads(issue(ca, "node", "n1"))},
	{"security.inter.broker.protocol=SSL", withTLS, 2, traces("n2 dial n1:9095")},
	{"http.security.protocol=SSL", withTLS + "http.listen=n1:9644", 1, func(c *cluster) bool {
		return c.httpStatus("https://n1:9644/livez", nil) == http.StatusOK
	}},
	{"connection.authentication.timeout.ms=2000", withTLS, 1, func(c *cluster) bool {
		conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", secureAddress)
		c.Must(err)
		defer conn.Close()
		return elapsed(func() { _, _ = conn.Read(make([]byte, 1)) }) < 3
	}},

	{secure + "sasl.enabled.mechanisms=SCRAM-SHA-512", withPlain, 1, func(c *cluster) bool {
		advance(1)
		_, err := c.principal(asAlice)
		return err != nil && strings.Contains(err.Error(), "has only the mechanisms SCRAM-SHA-512")
	}},
	{secure + "plain.sasl.jaas.config=" + plainModule + "user_bob=b;", withPlain, 1, logsIn("bob", password("bob", "b"))},
	{"java.security.auth.login.config=/etc/jaas.conf", withPlain, 1, logsIn("filed", password("filed", "p"))},
	{"sasl.server.max.receive.size=10", withPlain, 1, not(logsIn("alice", asAlice))},
	{"connection.failed.authentication.delay.ms=3000", withPlain, 1, func(c *cluster) bool {
		return elapsed(func() { _, _ = c.principal(password("alice", "wrong")) }) >= 3
	}},
	{
		"connections.max.reauth.ms=1000", withPlain + internal + "sasl.mechanism.inter.broker.protocol=PLAIN", 2,
		func(c *cluster) bool {
			const dials = 4 // one for fetches, two for pings, and one that reads the clock at the start
			return repeats("n2>n1:9095 SASLHandshake", 2)(c) && c.count("n2 dial n1:9095") <= dials
		},
	},
	{"sasl.mechanism.inter.broker.protocol=PLAIN", withPlain + internal, 0, starts},
	{
		"sasl.mechanism.controller.protocol=PLAIN",
		withPlain + "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SECURE:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT", 0, starts,
	},

	{"delegation.token.secret.key=k", withTokens + "delegation.token.secret.key=", 1, func(c *cluster) bool {
		return logsIn("alice", c.delegate())(c)
	}},
	{"controller.tokens.max.bytes=1", withTokens, 1, func(c *cluster) bool {
		resp, err := c.createToken(asAlice)
		return err == nil && resp.ErrorCode == kerr.PolicyViolation.Code
	}},
	{"delegation.token.expiry.time.ms=5000", withTokens, 1, tokenExpires},
	{"delegation.token.max.lifetime.ms=5000", withTokens, 1, tokenExpires},
	{
		"delegation.token.expiry.check.interval.ms=1000", withTokens + "delegation.token.expiry.time.ms=2000", 1,
		func(c *cluster) bool {
			c.delegate()
			advance(5)
			return c.Node(1).Image().DelegationTokens().Len() == 0
		},
	},

	{
		secure + "sasl.kerberos.principal.to.local.rules=RULE:[1:$1]/U", withKerberos, 1,
		logsIn("ALICE", ticket("alice@HOME")),
	},
	{"java.security.krb5.conf=/etc/other.conf", withKerberos, 1, logsIn("alice", ticket("alice@OTHER"))},
	{"sasl.kerberos.service.name=kafka", withKerberos + internal, 0, starts},

	{"sasl.oauthbearer.jwks.endpoint.url=http://n9:80/jwks", withOAuth + "sasl.oauthbearer.jwks.endpoint.url=", 0, starts},
	{
		"sasl.server.callback.handler.class=" + config.UnsecuredValidatorHandler,
		withOAuth + "sasl.oauthbearer.jwks.endpoint.url=", 0, starts,
	},
	{"sasl.oauthbearer.expected.issuer=other", withOAuth, 1, acceptsToken("alice", "iss", "other")},
	{"sasl.oauthbearer.expected.audience=a,b", withOAuth, 1, acceptsToken("alice", "aud", "b")},
	{"sasl.oauthbearer.allow.unverified.issuer=true", withOAuth + "sasl.oauthbearer.expected.issuer=", 0, starts},
	{"sasl.oauthbearer.allow.unverified.audience=true", withOAuth + "sasl.oauthbearer.expected.audience=", 0, starts},
	{"sasl.oauthbearer.clock.skew.seconds=600", withOAuth, 1, acceptsToken("alice", "exp", bubbleStart.Unix()-100)},
	{"sasl.oauthbearer.sub.claim.name=email", withOAuth, 1, acceptsToken("a@b", "email", "a@b")},
	{"sasl.oauthbearer.jwks.endpoint.refresh.ms=2000", withOAuth, 1, func(c *cluster) bool {
		c.serveOAuth(0)
		return c.countDuring("GET /jwks", 20, func() {}) >= 5
	}},
	{"sasl.oauthbearer.jwks.endpoint.retry.backoff.ms=10000", withOAuth, 1, not(repeats("n1 dial n9:80", 1))},
	{"sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=100", withOAuth, 1, func(c *cluster) bool {
		return c.countDuring("n1 dial n9:80", 60, func() {}) >= 50
	}},
	{"sasl.login.read.timeout.ms=30000", withOAuth, 0, downloadsKeys(15 * time.Second)},
	{"sasl.login.connect.timeout.ms=30000", withOAuth + "sasl.login.read.timeout.ms=1000", 0, func(c *cluster) bool {
		c.dialDelay = map[string]time.Duration{"n9:80": 15 * time.Second}
		return downloadsKeys(0)(c)
	}},
	{"sasl.oauthbearer.token.endpoint.url=http://n9:80/other", withOAuthLogin, 0, requestsToken("POST /other")},
	{"sasl.oauthbearer.client.credentials.client.id=own", withOAuthLogin, 0, requestsToken("POST /token own:secret")},
	{"sasl.oauthbearer.client.credentials.client.secret=own", withOAuthLogin, 0, requestsToken("POST /token id:own")},
	{
		"sasl.oauthbearer.header.urlencode=true",
		withOAuthLogin + " sasl.oauthbearer.client.credentials.client.secret=a+b",
		0, requestsToken("POST /token id:a%2Bb"),
	},
	{"sasl.oauthbearer.scope=logs", withOAuthLogin, 0, requestsToken("POST /token id:secret logs")},
	{"sasl.login.callback.handler.class=" + config.UnsecuredLoginHandler, withOAuthLogin, 0, func(c *cluster) bool {
		c.serveOAuth(0)
		c.Must(c.startWithTopic(2))
		return c.count("signing method none") > 0
	}},
}

// client describes how to connect to the listener SECURE.
type client struct {
	tls  *tls.Config
	sasl sasl.Mechanism
}

func password(user, password string) client {
	return client{sasl: plain.Auth{User: user, Pass: password}.AsMechanism()}
}

func ticket(principal string) client {
	return client{sasl: pki.Ticket{Keytab: keytab, Client: principal, Service: kerberosService}}
}

var asAlice = password("alice", "a")

func (c *cluster) connect(as client) (*rpc.Conn, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	defer cancel()
	d := rpc.Dialer{Transport: c.Network.Attach(0).Dial}
	if as.tls != nil {
		d.Transport = func(ctx context.Context, network, address string) (conn net.Conn, err error) {
			if conn, err = c.Network.Attach(0).Dial(ctx, network, address); err != nil {
				return nil, err
			}
			secured := tls.Client(conn, as.tls)
			return secured, secured.HandshakeContext(ctx)
		}
	}
	if as.sasl != nil {
		d.SASL = func() sasl.Mechanism { return as.sasl }
	}
	conn, err := d.Dial(ctx, secureAddress, rpc.DialOptions{})
	if err == nil {
		c.t.Cleanup(conn.Close)
	}
	return conn, err
}

// createToken requests a delegation token. Even an error response names the principal that the controller saw.
func (c *cluster) createToken(as client) (*kmsg.CreateDelegationTokenResponse, error) {
	conn, err := c.connect(as)
	if err != nil {
		return &kmsg.CreateDelegationTokenResponse{}, err
	}
	resp, err := conn.Request(c.t.Context(), kmsg.NewPtrCreateDelegationTokenRequest())
	if err != nil {
		return &kmsg.CreateDelegationTokenResponse{}, err
	}
	return resp.(*kmsg.CreateDelegationTokenResponse), nil
}

func (c *cluster) principal(as client) (string, error) {
	resp, err := c.createToken(as)
	return resp.PrincipalName, err
}

// delegate returns a client with a new delegation token of alice.
func (c *cluster) delegate() client {
	resp, err := c.createToken(asAlice)
	c.Must(err)
	advance(0.5)
	auth := scram.Auth{User: cmp.Or(resp.TokenID, "-"), Pass: base64.StdEncoding.EncodeToString(resp.HMAC), IsToken: true}
	return client{sasl: auth.AsSha256Mechanism()}
}

func tokenExpires(c *cluster) bool {
	token := c.delegate()
	valid := logsIn("alice", token)(c)
	advance(5)
	return valid && !logsIn("alice", token)(c)
}

// logsIn observes the principal of a client, after the time that a dynamic change takes.
func logsIn(want string, as client) func(*cluster) bool {
	return func(c *cluster) bool {
		advance(1)
		got, _ := c.principal(as)
		return got == want
	}
}

func trusts(issuer *pki.Identity) func(*cluster) bool {
	return logsIn("CN=bob", client{tls: ca.ClientConfig("n1", issue(issuer, "bob"))})
}

// handshake returns the state of a new TLS connection, after the time that a reload takes.
func (c *cluster) handshake() tls.ConnectionState {
	advance(1)
	conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", secureAddress)
	c.Must(err)
	defer conn.Close()
	secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
	c.Must(secured.Handshake())
	return secured.ConnectionState()
}

func serves(id *pki.Identity) func(*cluster) bool {
	return func(c *cluster) bool { return c.handshake().PeerCertificates[0].Equal(id.Certificate) }
}

func (c *cluster) replaceFile(name string, content []byte) {
	c.Must(vfs.WriteFileAtomic(c.Node(1).Disk, name, content))
}

func reloads(id *pki.Identity) func(*cluster) bool {
	return func(c *cluster) bool {
		c.replaceFile("/etc/node.pem", id.PEM())
		return serves(id)(c)
	}
}

func replicates(c *cluster) bool { return c.produce(message{}) == nil }

// httpStatus returns the status of a GET request from another host, or 0.
func (c *cluster) httpStatus(url string, as *pki.Identity) int {
	client := http.Client{Transport: &http.Transport{
		DialContext: c.Network.Attach(0).Dial, TLSClientConfig: ca.ClientConfig("n1", as), DisableKeepAlives: true,
	}}
	resp, err := client.Get(url)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

func signedToken(signer *pki.Identity, changes map[string]any) string {
	claims := map[string]any{"sub": "alice", "iss": "idp", "aud": "stele", "exp": time.Now().Unix() + 3600}
	maps.Copy(claims, changes)
	return signer.Token(claims)
}

func bearer(token string) client { return client{sasl: oauth.Auth{Token: token}.AsMechanism()} }

// serveOAuth runs an OAuth server on n9 that responds after a delay. It returns the signing key, which may be replaced.
func (c *cluster) serveOAuth(delay time.Duration) *atomic.Pointer[pki.Identity] {
	var signer atomic.Pointer[pki.Identity]
	signer.Store(ca)
	l, err := c.Network.Attach(9).Listen("tcp", "n9:80")
	c.Must(err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, secret, _ := r.BasicAuth()
		c.record("%s %s %s:%s %s", r.Method, r.URL.Path, id, secret, r.FormValue("scope"))
		select {
		case <-time.After(delay):
		case <-r.Context().Done():
		}
		w.Header().Set("Content-Type", "application/json")
		if r.Method == http.MethodPost {
			_ = json.NewEncoder(w).Encode(map[string]string{"access_token": signedToken(signer.Load(), nil)})
			return
		}
		_, _ = w.Write(pki.JWKS(signer.Load()))
	})}
	go server.Serve(l)
	c.t.Cleanup(func() { server.Close() })
	return &signer
}

func acceptsToken(user, claim string, value any) func(*cluster) bool {
	return func(c *cluster) bool {
		c.serveOAuth(0)
		advance(2)
		return logsIn(user, bearer(signedToken(ca, map[string]any{claim: value})))(c)
	}
}

func downloadsKeys(delay time.Duration) func(*cluster) bool {
	return func(c *cluster) bool {
		c.serveOAuth(delay)
		c.Must(c.Start(1))
		advance(20)
		return c.count("signing-keys-unavailable") == 0
	}
}

func requestsToken(request string) func(*cluster) bool {
	return func(c *cluster) bool {
		c.serveOAuth(0)
		c.Must(c.startWithTopic(2))
		return replicates(c) && c.count(request) > 0
	}
}

// installCredentials writes credentialFiles, unless the disk has them.
func installCredentials(disk *vfs.Mem) error {
	if _, err := disk.Stat("/etc"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	err := disk.MkdirAll("/etc", 0o755)
	for name, content := range credentialFiles {
		err = cmp.Or(err, vfs.WriteFileAtomic(disk, name, content))
	}
	if err != nil {
		return fmt.Errorf("installing credentials: %w", err)
	}
	return nil
}
