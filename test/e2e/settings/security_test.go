package settings

import (
	"context"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/virtual"
)

// A proxy or Kerberos configuration of the host would redirect the simulated nodes.
func init() {
	os.Setenv("NO_PROXY", "*")
	os.Unsetenv("KRB5_CONFIG")
}

// withCluster runs test against started nodes with the given settings, in the syntax of probe.given.
func withCluster(t *testing.T, given string, nodes int, test func(c *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, splitGiven(given)...)
		c.Must(c.startWithTopic(nodes))
		test(c)
	})
}

// A renewed certificate is used without a restart, a bad one leaves the old one in use, and connections stay open.
func TestCertificatesAreReloaded(t *testing.T) {
	withCluster(t, withTLS+internal+"ssl.client.auth=required", 2, func(c *cluster) {
		advance(3)
		dials := c.count("n2 dial n1:9095")
		var open []*rpc.Conn
		for range 50 {
			conn, err := c.connect(client{tls: ca.ClientConfig("n1", alice)})
			c.Must(err)
			open = append(open, conn)
		}
		expired, future := pki.Template("node", "n1", "n2"), pki.Template("node", "n1", "n2")
		expired.NotBefore, expired.NotAfter = bubbleStart.Add(-time.Hour), bubbleStart
		future.NotBefore = bubbleStart.Add(time.Minute)
		late := ca.Sign(future)
		for _, bad := range []struct {
			content []byte
			cause   string
		}{
			{[]byte("garbage"), "no private key"},
			{renewedKey.PEM()[:400], "incomplete"},
			{append(renewedKey.KeyPEM(), nodeKey.CertificatePEM()...), "no certificate matches"},
			{ca.Sign(expired).PEM(), "new certificate expired"},
			{issue(otherCA, "node", "n1", "n2").PEM(), "other nodes would reject"},
			{late.PEM(), "not valid before"},
		} {
			c.replaceFile("/etc/node.pem", bad.content)
			advance(3)
			if !serves(nodeKey)(c) || c.count("ERROR.*"+bad.cause+".*reload-rejected") != 1 {
				c.t.Errorf("%s: the old certificate is not in use, or the event is missing", bad.cause)
			}
		}
		if advance(60); !serves(late)(c) || !reloads(renewedKey)(c) {
			c.t.Error("a valid certificate is not in use")
		}
		for _, conn := range open {
			_, err := conn.Request(c.t.Context(), kmsg.NewPtrApiVersionsRequest())
			c.Must(err)
		}
		if c.write(1, message{}); c.count("n2 dial n1:9095") != dials {
			c.t.Error("the follower had to reconnect")
		}
	})
}

func TestCertificateExpiryIsAMetricAndAWarning(t *testing.T) {
	withCluster(t, withTLS+"http.listen=n1:9644", 1, func(c *cluster) {
		template := pki.Template("node", "n1", "n2")
		template.NotBefore, template.NotAfter = bubbleStart, bubbleStart.Add(100*time.Second)
		reloads(ca.Sign(template))(c)
		metric := fmt.Sprintf(`{listener="SECURE",store="keystore",subject="CN=node"} %g`, float64(template.NotAfter.Unix()))
		if !strings.Contains(c.get("/metrics"), "stele_certificate_expiry_timestamp_seconds"+metric) {
			c.t.Errorf("no metric %s", metric)
		}
		for _, want := range [][2]int{{0, 0}, {1, 0}, {1, 1}} {
			time.Sleep(time.Until(bubbleStart.Add(time.Duration(70+20*(want[0]+want[1])) * time.Second)))
			if got := [2]int{c.count("WARN.*certificate-expiring"), c.count("ERROR.*certificate-expired")}; got != want {
				c.t.Errorf("at %v: warnings and errors %v, want %v", time.Now(), got, want)
			}
		}
	})
}

func TestUnusableDynamicSecuritySettingIsRejected(t *testing.T) {
	withCluster(t, withTLS, 1, func(c *cluster) {
		for _, setting := range []string{
			secure + "ssl.keystore.location=/etc/missing", secure + "ssl.keystore.location=/etc",
			secure + "ssl.keystore.location=/etc/unnamed.pem", secure + "ssl.enabled.protocols=TLSv1",
			"ssl.keystore.location=/etc/renewed.pem", "listener.name.plaintext.ssl.keystore.location=/etc/renewed.pem",
		} {
			for _, addr := range []string{"n1:9092", "n1:9093"} {
				_, err := c.send(addr, alterRequest(kmsg.ConfigResourceTypeBroker, "1", setting), time.Minute)
				if !errors.Is(err, kerr.InvalidRequest) {
					c.t.Errorf("%s at %s: %v", setting, addr, err)
				}
			}
		}
		c.Must(c.alter(kmsg.ConfigResourceTypeBroker, "1", secure+"ssl.keystore.location=/etc/renewed.pem"))
		c.Kill(1)
		if c.Must(c.Start(1)); !serves(renewedKey)(c) {
			c.t.Error("the dynamic key store is not in use after a restart")
		}
	})
}

func TestDynamicSecuritySettingResolvesConfigProviders(t *testing.T) {
	providers := "config.providers=env " +
		"config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider"
	withCluster(t, withPlain+providers, 1, func(c *cluster) {
		const setting = secure + "plain.sasl.jaas.config=" + plainModule + `user_bob="${env:%s}";`
		if err := c.alter(kmsg.ConfigResourceTypeBroker, "1", fmt.Sprintf(setting, "UNSET")); err == nil {
			c.t.Error("a reference that cannot be resolved was accepted")
		}
		c.Must(c.alter(kmsg.ConfigResourceTypeBroker, "1", fmt.Sprintf(setting, "RACK")))
		if !logsIn("bob", password("bob", "east"))(c) {
			c.t.Error("the password from the environment is not in use")
		}
	})
}

func TestFollowerWithWrongCredentialsExplainsItself(t *testing.T) {
	wrong := spaced("2:sasl.jaas.config=" + plainModule + "username=alice password=wrong user_alice=a;")
	withCluster(t, withPlain+internal+"sasl.mechanism.inter.broker.protocol=PLAIN "+wrong, 2, func(c *cluster) {
		if advance(30); c.count("ERROR.*address=n1:9095.*Invalid username or password.*peer-rejected") != 1 {
			c.t.Error("the follower did not report the rejection once")
		}
	})
}

func TestDelegationTokenCannotCreateTokens(t *testing.T) {
	withCluster(t, withTokens, 1, func(c *cluster) {
		resp, err := c.createToken(c.delegate())
		if c.Must(err); resp.PrincipalName != "alice" || resp.ErrorCode != kerr.DelegationTokenRequestNotAllowed.Code {
			c.t.Errorf("%+v", resp)
		}
	})
}

func TestSigningKeysRotateAndSurviveAnOutage(t *testing.T) {
	withCluster(t, withOAuth+"sasl.oauthbearer.jwks.endpoint.refresh.ms=60000", 1, func(c *cluster) {
		signer := c.serveOAuth(0)
		accepts := func(id *pki.Identity) bool { return logsIn("alice", bearer(signedToken(id, nil)))(c) }
		if advance(2); !accepts(ca) || accepts(otherCA) {
			c.t.Fatal("the first key set is not in use")
		}
		signer.Store(otherCA)
		if name, err := c.principal(bearer(signedToken(otherCA, nil))); name != "alice" || accepts(ca) {
			c.t.Errorf("the rotated key set is not in use at once: %v", err)
		}
		began, before := time.Now(), c.count("GET /jwks")
		for range 20 {
			_, _ = c.principal(bearer(signedToken(ca, nil)))
		}
		if n := c.count("GET /jwks") - before; n > int(time.Since(began).Seconds())+1 {
			c.t.Errorf("unknown keys caused %d downloads in %v", n, time.Since(began))
		}
		c.Network.Attach(9).Disconnect(false)
		if advance(120); !accepts(otherCA) || c.count("WARN.*signing-keys-unavailable") == 0 {
			c.t.Error("the keys were dropped during the outage, or it was not reported")
		}
	})
}

func TestProfilesNeedAnAdministrator(t *testing.T) {
	given := withTLS + "http.listen=n1:9644 http.security.protocol=SSL listener.name.http.ssl.client.auth=requested " +
		"authorizer.class.name=" + config.StandardAuthorizer + " super.users=User:ANONYMOUS;User:CN=root;User:admin"
	withCluster(t, given, 1, func(c *cluster) {
		c.Must(c.do(scramUser("admin", "right")))
		advance(1)
		const path = "n1:9644/debug/pprof/goroutine"
		for _, request := range []struct {
			url  string
			as   *pki.Identity
			want int
		}{
			{"https://n1:9644/metrics", nil, http.StatusOK},
			{"https://" + path, nil, http.StatusUnauthorized},
			{"https://" + path, alice, http.StatusForbidden},
			{"https://" + path, issue(ca, "root"), http.StatusOK},
			{"https://admin:wrong@" + path, nil, http.StatusUnauthorized},
			{"https://admin:right@" + path, nil, http.StatusOK},
		} {
			if got := c.httpStatus(request.url, request.as); got != request.want {
				c.t.Errorf("%s: status %d, want %d", request.url, got, request.want)
			}
		}
	})
}

func TestProfilesAreNotServedOverPlaintextToOtherHosts(t *testing.T) {
	withCluster(t, "http.listen=n1:9644", 1, func(c *cluster) {
		if got := c.httpStatus("http://n1:9644/debug/pprof/goroutine", nil); got != http.StatusForbidden {
			c.t.Errorf("status %d", got)
		}
	})
}

// Every password setting is given a value with the word "hush", in each way that it can be set.
func TestSecretsAreNotDisclosed(t *testing.T) {
	jaas := plainModule + `user_alice="hush";`
	given := withPlain + "http.listen=n1:9644 ledger.topic.enable=true custom.password=hush " +
		spaced(secure+"plain.sasl.jaas.config="+jaas) + "MIIEvQIBADANBgkqhkiG9w0BAQEFAAhush= "
	for _, d := range config.BrokerDefs() {
		if d.Sensitive() && d.Support.Level != config.Unsupported {
			value := "hush=hush" // also a valid list of HTTP headers
			if strings.HasSuffix(d.Name, ".url") {
				value = "http://hush:hush@n9:80/hush"
			}
			if d.Name == config.ReceiverSetting("mail") {
				value = "smtp://hush:hush@n9?from=hush@a&to=hush@b"
			}
			if d.Name == config.InitialScramCredentials.Name() {
				value = "SCRAM-SHA-256=[name=ann,password=hush]"
			}
			given += d.Name + "=" + value + " "
		}
	}
	withCluster(t, given, 1, func(c *cluster) {
		var seen []any
		for _, setting := range []string{jaas + " ", plainModule + `user_bob=hush!`, `hush`} {
			resp, _ := c.send(virtual.Address(1), alterRequest(kmsg.ConfigResourceTypeBroker, "1",
				secure+"plain.sasl.jaas.config="+setting), time.Minute)
			seen = append(seen, resp)
		}
		for _, as := range []client{password("alice", "hush2"), password("hush", "alice")} {
			_, err := c.principal(as)
			seen = append(seen, fmt.Sprint(err))
		}
		advance(2)
		described, err := call[*kmsg.DescribeConfigsResponse](c, &kmsg.DescribeConfigsRequest{
			Version: 4, IncludeSynonyms: true, Resources: []kmsg.DescribeConfigsRequestResource{
				{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1"},
			},
		})
		c.Must(err)
		_, warnings, _ := c.config(1)
		seen = append(seen, described, warnings, c.get("/metrics"), c.Node(1).Ledger().Read(time.Now(), events.ID{}, 1000))
		if at := slices.IndexFunc(seen, func(v any) bool { return strings.Contains(asJSON(v), "hush") }); at >= 0 {
			c.t.Errorf("a secret is in output %d: %.300s", at, asJSON(seen[at]))
		}
		if c.count("hush") > 0 || c.count("credentials-reloaded") != 1 {
			c.t.Error("a secret is in the log, or the valid change was not applied")
		}
	})
}

func asJSON(v any) string {
	text, err := json.Marshal(v)
	return fmt.Sprint(string(text), err)
}

func scramUser(name, password string) kmsg.Request {
	salted, _ := pbkdf2.Key(sha256.New, password, []byte("salt"), 4096, sha256.Size)
	return &kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
		{Name: name, Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: salted},
	}}
}

func TestNodesLogInByCertificateOnAControllerListenerThatWantsPasswords(t *testing.T) {
	for name, roles := range map[string][]string{
		"a combined node":        nil,
		"a dedicated controller": {"1:process.roles=controller", "1:listeners=CONTROLLER://n1:9093"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				settings := strings.Fields(withNodeCertificates + "controller.certificate.listener.name=SECURE " +
					"listener.name.controller.ssl.truststore.location=/etc/other.pem")
				c := newCluster(t, append(settings, roles...)...)
				c.Must(errors.Join(c.Start(1), c.Start(2)))
				for _, attempt := range []struct {
					who       string
					identity  *pki.Identity
					protocols []string
					isServed  bool
				}{
					{"a node", nodeKey, []string{"stele-node"}, true},
					{"a client with a certificate of another CA", issue(otherCA, "node"), []string{"stele-node"}, false},
					{"a client that does not ask for the login of nodes", nodeKey, nil, false},
				} {
					config := ca.ClientConfig("n1", attempt.identity)
					config.NextProtos = attempt.protocols
					dialer := rpc.Dialer{Transport: func(ctx context.Context, network, address string) (net.Conn, error) {
						conn, err := c.Network.Attach(0).Dial(ctx, network, address)
						c.Must(err)
						secured := tls.Client(conn, config)
						return secured, secured.HandshakeContext(ctx)
					}}
					conn, err := dialer.Dial(t.Context(), "n1:9093", rpc.DialOptions{})
					if err == nil {
						_, err = conn.Request(t.Context(), kmsg.NewPtrDescribeClusterRequest())
						conn.Close()
					}
					if (err == nil) != attempt.isServed {
						t.Errorf("%s has got the error %v, want served=%t", attempt.who, err, attempt.isServed)
					}
				}
			})
		})
	}
}
