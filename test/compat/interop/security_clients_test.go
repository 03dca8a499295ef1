//go:build interop

package interop

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	krbclient "github.com/jcmturner/gokrb5/v8/client"
	krbconfig "github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

// login describes a client's credentials, independently of the client library.
type login struct {
	addr, protocol string
	mechanism      string // empty without SASL
	user, password string
	delegated      bool          // user and password are a delegation token
	issuer         string        // of a signed token; empty for an unsigned one
	audience       string        // of a signed token
	certificate    *pki.Identity // may be nil
}

// attempt is a login that writes records to a topic and reads them back, for as long as it takes to re-authenticate
// Renewals times. Its outcome is "ok", "rejected" (authentication), "denied" (authorization) or another error.
type attempt struct {
	Name       string            `json:"name"`
	Topic      string            `json:"topic"`
	Renewals   int               `json:"renewals"`
	Properties map[string]string `json:"properties"`

	login login
	want  string
}

func (s *site) keytab(principal string) string {
	name, _, _ := strings.Cut(principal, "/")
	return s.path(name + ".keytab")
}

func (s *site) javaProperties(l login) map[string]string {
	p := map[string]string{
		"bootstrap.servers": l.addr, "security.protocol": l.protocol,
		"ssl.truststore.location": s.path("trust.jks"), "ssl.truststore.password": "store-secret",
	}
	if l.certificate != nil {
		p["ssl.keystore.type"], p["ssl.keystore.key"] = "PEM", string(l.certificate.KeyPEM())
		p["ssl.keystore.certificate.chain"] = string(l.certificate.CertificatePEM())
	}
	var module string
	switch {
	case l.mechanism == "":
		return p
	case l.mechanism == "GSSAPI":
		p["sasl.kerberos.service.name"] = "kafka"
		module = fmt.Sprintf("com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true "+
			"keyTab=%q principal=%q",
			s.keytab(l.user), l.user)
	case l.mechanism == "OAUTHBEARER" && l.issuer == "":
		module = fmt.Sprintf("$MODULES.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=%q",
			l.user)
	case l.mechanism == "OAUTHBEARER":
		p["sasl.login.callback.handler.class"] = s.expand("$MODULES.oauthbearer.OAuthBearerLoginCallbackHandler")
		p["sasl.oauthbearer.token.endpoint.url"] = s.oidc + "/" + l.issuer + "/token"
		// Java shares a login among clients with equal options, so the issuer must be among them.
		module = fmt.Sprintf(`$MODULES.oauthbearer.OAuthBearerLoginModule required clientId=%q clientSecret="any" `+
			`scope=%q extension_logicalCluster="one" issuer=%q`, l.user, l.audience, l.issuer)
	case l.mechanism == "PLAIN":
		module = fmt.Sprintf("$MODULES.plain.PlainLoginModule required username=%q password=%q", l.user, l.password)
	default:
		module = fmt.Sprintf("$MODULES.scram.ScramLoginModule required username=%q password=%q tokenauth=%t", l.user,
			l.password, l.delegated)
	}
	p["sasl.mechanism"], p["sasl.jaas.config"] = l.mechanism, s.expand(module+";")
	return p
}

func (s *site) librdkafkaProperties(l login) map[string]string {
	p := map[string]string{"bootstrap.servers": l.addr, "security.protocol": l.protocol,
		"ssl.ca.location": s.path("ca.pem"), "broker.address.family": "v4"}
	if l.certificate != nil {
		p["ssl.key.pem"] = string(l.certificate.KeyPEM())
		p["ssl.certificate.pem"] = string(l.certificate.CertificatePEM())
	}
	switch {
	case l.mechanism == "":
		return p
	case l.mechanism == "GSSAPI":
		p["sasl.kerberos.min.time.before.relogin"] = "0" // uses the ticket cache
	case l.mechanism == "OAUTHBEARER" && l.issuer == "":
		p["enable.sasl.oauthbearer.unsecure.jwt"], p["sasl.oauthbearer.config"] = "true", "principal="+l.user
	case l.mechanism == "OAUTHBEARER":
		p["sasl.oauthbearer.method"], p["sasl.oauthbearer.scope"] = "oidc", l.audience
		p["sasl.oauthbearer.client.id"], p["sasl.oauthbearer.client.secret"] = l.user, "any"
		p["sasl.oauthbearer.token.endpoint.url"] = s.oidc + "/" + l.issuer + "/token"
	default:
		p["sasl.username"], p["sasl.password"] = l.user, l.password
	}
	p["sasl.mechanism"] = l.mechanism
	return p
}

// unsignedToken returns a JSON web token with the algorithm none.
func unsignedToken(user string, lifetime time.Duration) string {
	encode := base64.RawURLEncoding.EncodeToString
	return encode([]byte(`{"alg":"none"}`)) + "." +
		encode(fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, user, time.Now().Add(lifetime).Unix())) + "."
}

// mechanism returns franz-go's implementation of l.mechanism.
func (s *site) mechanism(l login) sasl.Mechanism {
	secret := scram.Auth{User: l.user, Pass: l.password, IsToken: l.delegated}
	switch l.mechanism {
	case "PLAIN":
		return plain.Auth{User: l.user, Pass: l.password}.AsMechanism()
	case "SCRAM-SHA-256":
		return secret.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		return secret.AsSha512Mechanism()
	case "OAUTHBEARER":
		return oauth.Oauth(func(context.Context) (a oauth.Auth, err error) {
			a.Token = unsignedToken(l.user, time.Hour)
			if l.issuer != "" {
				a.Token, err = s.token(l.issuer, l.user, l.audience)
			}
			return a, err
		})
	}
	return kerberos.Kerberos(func(context.Context) (kerberos.Auth, error) {
		keys, err := keytab.Load(s.keytab(l.user))
		settings, configErr := krbconfig.Load(s.path("krb5.conf"))
		return kerberos.Auth{Client: krbclient.NewWithKeytab(l.user, "STELE.TEST", keys, settings), Service: "kafka"},
			cmp.Or(err, configErr)
	})
}

// franz returns a client that is closed when the test ends.
func (s *site) franz(l login, more ...kgo.Opt) *kgo.Client {
	options := []kgo.Opt{kgo.SeedBrokers(l.addr), kgo.MetadataMinAge(50 * time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.FetchMaxWait(50 * time.Millisecond)}
	if strings.HasSuffix(l.protocol, "SSL") {
		options = append(options, kgo.DialTLSConfig(s.clientTLS(l.certificate)))
	}
	if l.mechanism != "" {
		options = append(options, kgo.SASL(s.mechanism(l)))
	}
	cl, err := kgo.NewClient(append(options, more...)...)
	s.must(err)
	s.Cleanup(cl.Close)
	return cl
}

// renewalCounter is a franz-go logger that counts re-authentications.
type renewalCounter struct{ atomic.Int64 }

func (*renewalCounter) Level() kgo.LogLevel { return kgo.LogLevelDebug }

func (c *renewalCounter) Log(_ kgo.LogLevel, message string, _ ...any) {
	if strings.Contains(message, "reauthenticating") {
		c.Add(1)
	}
}

func (s *site) franzRoundTrip(a attempt) error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	var renewals renewalCounter
	cl := s.franz(a.login, kgo.WithLogger(&renewals))
	defer cl.Close()
	if err := cl.Ping(ctx); err != nil {
		return err
	}
	key := []byte("franz-go " + a.Name)
	// The client has one connection for Produce and one for Fetch.
	for i := 0; i == 0 || renewals.Load() < int64(2*a.Renewals); i++ {
		sent, err := cl.ProduceSync(ctx, &kgo.Record{Topic: a.Topic, Key: key, Value: fmt.Append(nil, i)}).First()
		if err != nil {
			return err
		}
		if i == 0 {
			cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{a.Topic: {0: kgo.NewOffset().At(sent.Offset)}})
		}
		for found := false; !found; {
			fetches := cl.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			fetches.EachRecord(func(r *kgo.Record) {
				found = found || (bytes.Equal(r.Key, key) && bytes.Equal(r.Value, sent.Value))
			})
		}
	}
	return nil
}

func (s *site) franzOutcomes(attempts []attempt) map[string]string {
	outcomes := map[string]string{}
	var mu sync.Mutex
	var running sync.WaitGroup
	for _, a := range attempts {
		running.Go(func() {
			err := s.franzRoundTrip(a)
			mu.Lock()
			defer mu.Unlock()
			switch text := fmt.Sprint(err); {
			case err == nil:
				outcomes[a.Name] = "ok"
			case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
				outcomes[a.Name] = "denied"
			case errors.Is(err, kerr.SaslAuthenticationFailed), strings.Contains(text, "remote error: tls"),
				strings.Contains(text, "unexpected data in oauth response"):
				outcomes[a.Name] = "rejected"
			default:
				outcomes[a.Name] = text
			}
		})
	}
	running.Wait()
	return outcomes
}

// outcomesOf passes the attempts to a program, with the properties of its library.
func (s *site) outcomesOf(
	cmd *exec.Cmd, properties func(login) map[string]string, attempts []attempt,
) (outcomes map[string]string) {
	for i, a := range attempts {
		attempts[i].Properties = properties(a.login)
	}
	input, err := json.Marshal(attempts)
	s.must(err)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(input), clientLog("secured-clients")
	out, err := cmd.Output()
	if err = cmp.Or(err, json.Unmarshal([]byte(tail(string(out), 1)), &outcomes)); err != nil {
		s.Fatalf("%s: %v; see secured-clients.log\n%s", cmd.Path, err, out)
	}
	return outcomes
}

var securedClasses = sync.OnceValues(func() (string, error) {
	cp, err := reference.ClassPath(context.Background())
	if err != nil {
		return "", err
	}
	return compileJava(cp, "java/Secured.java")
})

// securedClient is a client library, and the attempts that it can make.
type securedClient struct {
	name     string
	supports func(attempt) bool
	outcomes func([]attempt) map[string]string
}

func (s *site) securedClients() []securedClient {
	classes, err := securedClasses()
	s.must(err)
	script, err := reference.Script()
	s.must(err)
	venv, err := pythonEnv()
	s.must(err)
	s.run("KRB5_CONFIG=krb5-sha2.conf kinit -c ./carol.ccache -kt carol.keytab carol")
	librdkafka := func(python string) func([]attempt) map[string]string {
		return func(attempts []attempt) map[string]string {
			cmd := exec.CommandContext(s.ctx, python, "-B", "python/secured.py")
			cmd.Env = append(os.Environ(), "KRB5_CONFIG="+s.path("krb5-sha2.conf"), "KRB5CCNAME="+s.path("carol.ccache"))
			return s.outcomesOf(cmd, s.librdkafkaProperties, attempts)
		}
	}
	all := func(attempt) bool { return true }
	return []securedClient{
		{"java", all, func(attempts []attempt) map[string]string {
			return s.outcomesOf(exec.CommandContext(s.ctx, script, "java", "-cp", classes, "Secured"), s.javaProperties,
				attempts)
		}},
		{"franz-go", all, s.franzOutcomes},
		// No librdkafka has delegation tokens. Debian's lacks OIDC and re-authentication, and a process has one
		// Kerberos principal. The build on PyPI lacks GSSAPI.
		{"confluent-kafka", func(a attempt) bool {
			l := a.login
			return !l.delegated && l.issuer == "" && a.Renewals == 0 && (l.mechanism != "GSSAPI" || l.user == "carol")
		}, librdkafka("/usr/bin/python3")},
		{"confluent-kafka-pypi", func(a attempt) bool { return !a.login.delegated && a.login.mechanism != "GSSAPI" },
			librdkafka(venv + "/bin/python")},
	}
}
