//go:build interop

package interop

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

// securedProperties is the server.properties of both Kafka and Stele, without the addresses.
const securedProperties = `
	inter.broker.listener.name=SSL
	authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
	super.users=User:CN=broker;User:CN=admin;User:node
	delegation.token.secret.key=token-secret
	ssl.client.auth=required
	ssl.keystore.location=$DIR/keytool.jks
	ssl.keystore.password=store-secret
	ssl.key.password=key-secret
	ssl.truststore.location=$DIR/trust.jks
	ssl.truststore.password=store-secret
	sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER,GSSAPI
	sasl.kerberos.service.name=kafka
	sasl.kerberos.principal.to.local.rules=RULE:[2:$1-$2](App-.*)s/\\..*///L,DEFAULT
	sasl.mechanism.controller.protocol=PLAIN
	sasl.oauthbearer.expected.audience=kafka
	sasl.oauthbearer.expected.issuer=$OIDC/default
	listener.name.controller.sasl.enabled.mechanisms=PLAIN
	listener.name.controller.plain.sasl.jaas.config=$MODULES.plain.PlainLoginModule required \
		username="node" password="node-secret" user_node="node-secret";
	listener.name.rules.ssl.client.auth=requested
	listener.name.rules.ssl.keystore.type=PKCS12
	listener.name.rules.ssl.keystore.location=$DIR/keytool.p12
	listener.name.rules.ssl.key.password=store-secret
	listener.name.rules.ssl.truststore.type=PKCS12
	listener.name.rules.ssl.truststore.location=$DIR/keytool.p12
	listener.name.rules.ssl.principal.mapping.rules=RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, \
		RULE:^CN=(.*?),OU=(.*?),O=(.*?),C=(.*?)$/$1@$2/L,RULE:^.*[Cc][Nn]=(?!Last)([a-zA-Z0-9.]*)\\/(.*)$/$2\\/$1/U, \
		RULE:^1\\.2\\.840\\.113549\\.1\\.9\\.1=#\\p{XDigit}+,CN=(?<name>\\p{Alpha}+).*/${name}/, \
		RULE:^CN=\\Q*.\\E([\\p{Lower}-]+).*/$1$3/,RULE:CN=(.*),O=.*/$1/U,RULE:(.*Last.*)/<$1>/,RULE:(.*)/[$1]/
	listener.name.sasl_ssl.ssl.keystore.type=PKCS12
	listener.name.sasl_ssl.ssl.keystore.location=$DIR/openssl.p12
	listener.name.sasl_ssl.ssl.key.password=store-secret
	listener.name.sasl_ssl.ssl.truststore.location=$DIR/trust.p12
	listener.name.sasl_ssl.connections.max.reauth.ms=1200000
	listener.name.sasl_ssl.scram-sha-512.connections.max.reauth.ms=600000
	listener.name.sasl_ssl.oauthbearer.sasl.oauthbearer.jwks.endpoint.url=$OIDC/default/jwks
	listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=$MODULES.oauthbearer.OAuthBearerLoginModule required;
	listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class=\
		$MODULES.oauthbearer.OAuthBearerValidatorCallbackHandler
	listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=$MODULES.oauthbearer.OAuthBearerLoginModule required \
		unsecuredLoginStringClaim_sub="node";
	listener.name.renewing.oauthbearer.sasl.jaas.config=$MODULES.oauthbearer.OAuthBearerLoginModule required \
		unsecuredLoginStringClaim_sub="node";
	listener.name.renewing.ssl.enabled.protocols=TLSv1.2
	listener.name.renewing.connections.max.reauth.ms=1500`

const securedJAAS = `KafkaServer {
	$MODULES.plain.PlainLoginModule required user_alice="alice-secret" user_mallory="mallory-secret";
	$MODULES.scram.ScramLoginModule required; // users are in the metadata log
	com.sun.security.auth.module.Krb5LoginModule required
		useKeyTab=true storeKey=true keyTab="$DIR/kafka.keytab" principal="kafka/localhost@STELE.TEST";
};`

var securedListeners = map[string]string{
	"PLAINTEXT": "PLAINTEXT", "SSL": "SSL", "RULES": "SSL", "SASL_PLAINTEXT": "SASL_PLAINTEXT", "SASL_SSL": "SASL_SSL",
	"RENEWING": "SASL_SSL",
}

// securedNode is a node with securedProperties.
type securedNode struct {
	*site
	addrs map[string]string // by listener name
	admin *kadm.Client
	token kadm.DelegationToken // of the user bob
}

// at returns l with the address and protocol of a listener.
func (n *securedNode) at(listener string, l login) login {
	l.addr, l.protocol = n.addrs[listener], securedListeners[listener]
	return l
}

// TestSecuredKafkaIsTakenOver configures Apache Kafka with TLS, every SASL mechanism, ACLs, a quota, a delegation token
// and a dynamically altered key store. Stele then starts on the same directory, server.properties and KAFKA_OPTS. Both
// must accept, reject and deny the same clients, derive the same principals and hold the same SASL conversations.
func TestSecuredKafkaIsTakenOver(t *testing.T) {
	n := &securedNode{site: newSite(t), addrs: map[string]string{}}
	n.write("jaas.conf", securedJAAS)
	kafka, err := reference.Reserve(n.path("kafka"))
	n.must(err)
	var bound, advertised, protocols []string
	for name, protocol := range securedListeners {
		port := harness.FreePort(t)
		n.addrs[name] = fmt.Sprint("localhost:", port)
		bound = append(bound, fmt.Sprint(name, "://127.0.0.1:", port))
		advertised = append(advertised, name+"://"+n.addrs[name])
		protocols = append(protocols, name+":"+protocol)
	}
	n.must(kafka.Format(n.ctx, "", append(n.settings(securedProperties),
		"listeners="+strings.Join(bound, ",")+",CONTROLLER://"+kafka.ControllerAddr(),
		"advertised.listeners="+strings.Join(advertised, ","),
		"listener.security.protocol.map="+strings.Join(protocols, ",")+",CONTROLLER:SASL_SSL")...))
	t.Cleanup(kafka.Kill)
	n.must(kafka.Start(n.ctx))
	n.admin = kadm.NewClient(n.franz(n.at("SSL", login{certificate: n.ca.Issue("admin")})))
	n.provision()
	// The re-authentication attempts take seconds, and test only the server.
	n.checkClients("Kafka", slices.DeleteFunc(n.attempts(), func(a attempt) bool { return a.Renewals > 0 }))
	want := n.observe()
	survivor := n.franz(n.at("SASL_SSL", n.delegated("SCRAM-SHA-256")), kgo.DefaultProduceTopic("of-bob"))
	n.must(survivor.ProduceSync(n.ctx, kgo.StringRecord("before")).FirstErr())
	n.must(kafka.Stop())

	node := newStele(t, nil)
	node.server.ConfigFile = n.path("kafka/server.properties")
	t.Cleanup(node.Kill)
	n.must(node.Start(n.ctx))
	n.must(survivor.ProduceSync(n.ctx, kgo.StringRecord("after")).FirstErr())
	n.checkClients("Stele", n.attempts())
	got := n.observe()
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if own, deliberate := securityDifferences[name]; deliberate && own == want[name] {
			t.Errorf("%s is no longer a difference", name)
		} else if (deliberate && got[name] != own) || (!deliberate && got[name] != want[name]) {
			t.Errorf("%s:\nKafka: %s\nStele: %s", name, want[name], got[name])
		}
	}
	t.Logf("%d observations compared, %d of them deliberate differences", len(want), len(securityDifferences))
	text, err := json.MarshalIndent(map[string]any{"Kafka": want, "Stele": got}, "", " ")
	n.must(err)
	n.write("observations.json", string(text))

	log, err := os.ReadFile(node.server.LogFile)
	n.must(err)
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, "does not support") || strings.Contains(line, "-secret") {
			t.Errorf("the log has a secret, or reports lost functionality: %s", line)
		}
	}
}

// securedUsers are the principals that have a topic "of-NAME", and access to nothing else.
var securedUsers = []string{"alice", "bob", "carol", "dave", "erin", "app-host", "CN=frank"}

func topicOf(user string) string { return "of-" + strings.TrimPrefix(user, "CN=") }

// provision creates the state that the takeover must preserve.
func (n *securedNode) provision() {
	for _, user := range securedUsers {
		_, err := n.admin.CreateTopic(n.ctx, 1, 1, nil, topicOf(user))
		n.must(err)
		_, err = n.admin.CreateACLs(n.ctx,
			kadm.NewACLs().Allow("User:"+user).AllowHosts().Topics(topicOf(user)).Groups("unused").
				ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpRead, kadm.OpWrite))
		n.must(err)
	}
	for _, mechanism := range []kadm.ScramMechanism{kadm.ScramSha256, kadm.ScramSha512} {
		users := []kadm.UpsertSCRAM{{User: "bob", Mechanism: mechanism, Iterations: 8192, Password: "bob-secret"}}
		if mechanism == kadm.ScramSha256 {
			users = append(users,
				kadm.UpsertSCRAM{User: "only256", Mechanism: mechanism, Iterations: 4096, Password: "p"},
				kadm.UpsertSCRAM{User: "a,b=c", Mechanism: mechanism, Iterations: 4096, Password: "p"})
		}
		altered, err := n.admin.AlterUserSCRAMs(n.ctx, nil, users)
		n.must(err)
		n.must(altered.Error())
	}
	var err error
	n.token, err = n.admin.CreateDelegationToken(n.ctx,
		kadm.CreateDelegationToken{Owner: &kadm.Principal{Type: "User", Name: "bob"}})
	n.must(err)
	_, err = n.admin.AlterClientQuotas(n.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("only256")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 1000}},
	}})
	n.must(err)
	var changes []kadm.AlterConfig
	for name, value := range map[string]string{
		"keystore.location": n.path("renewed.p12"), "keystore.password": "renewed-secret",
		"key.password": "renewed-secret",
	} {
		changes = append(changes, kadm.AlterConfig{Name: "listener.name.sasl_ssl.ssl." + name, Value: &value})
	}
	altered, err := n.admin.AlterBrokerConfigs(n.ctx, changes, 1)
	n.must(err)
	n.must(altered[0].Err)
	ctx, cancel := context.WithTimeout(n.ctx, time.Minute)
	defer cancel()
	n.must(eventually(ctx, func() error { // the last change, so the broker has all others too
		if got := n.certificateAt("SASL_SSL"); got != "TLS 1.3, serial number 2" {
			return fmt.Errorf("the altered key store is not in use: %s", got)
		}
		return nil
	}))
}

func (n *securedNode) certificateAt(listener string) string {
	conn, err := tls.Dial("tcp", n.addrs[listener], n.clientTLS(n.ca.Issue("frank")))
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	state := conn.ConnectionState()
	return fmt.Sprint(tls.VersionName(state.Version), ", serial number ", state.PeerCertificates[0].SerialNumber)
}

func (n *securedNode) delegated(mechanism string) login {
	return login{mechanism: mechanism, user: n.token.TokenID, password: base64.StdEncoding.EncodeToString(n.token.HMAC),
		delegated: true}
}

// attempts returns a login with each mechanism on each listener, to the user's own topic and to another user's, and
// logins with wrong credentials.
func (n *securedNode) attempts() (all []attempt) {
	add := func(name, listener string, l login, user, want string) {
		a := attempt{Name: listener + " " + name, Topic: topicOf(user), login: n.at(listener, l), want: want}
		if listener == "RENEWING" {
			a.Renewals = 2
		}
		all = append(all, a)
	}
	signed := func(issuer, audience string) login {
		return login{mechanism: "OAUTHBEARER", user: "erin", issuer: issuer, audience: audience}
	}
	valid := map[string]struct {
		login
		principal string
	}{
		"PLAIN":            {login{mechanism: "PLAIN", user: "alice", password: "alice-secret"}, "alice"},
		"SCRAM-SHA-256":    {login{mechanism: "SCRAM-SHA-256", user: "bob", password: "bob-secret"}, "bob"},
		"SCRAM-SHA-512":    {login{mechanism: "SCRAM-SHA-512", user: "bob", password: "bob-secret"}, "bob"},
		"delegation token": {n.delegated("SCRAM-SHA-512"), "bob"},
		"GSSAPI":           {login{mechanism: "GSSAPI", user: "carol"}, "carol"},
		"GSSAPI rule":      {login{mechanism: "GSSAPI", user: "App/host.example"}, "app-host"},
		"OAUTHBEARER":      {login{mechanism: "OAUTHBEARER", user: "dave"}, "dave"},
	}
	for _, listener := range []string{"RENEWING", "SASL_PLAINTEXT", "SASL_SSL"} {
		for name, v := range valid {
			if name == "OAUTHBEARER" && listener == "SASL_SSL" {
				add("unsigned token", listener, v.login, v.principal, "rejected")
				v.login, v.principal = signed("default", "kafka"), "erin"
			}
			add(name, listener, v.login, v.principal, "ok")
			if listener == "SASL_SSL" {
				add(name+" to another topic", listener, v.login, "CN=frank", "denied")
			}
			if v.password != "" && listener == "SASL_PLAINTEXT" {
				v.password = "wrong"
				add(name+" with a wrong password", listener, v.login, v.principal, "rejected")
			}
		}
	}
	add("token of another issuer", "SASL_SSL", signed("other", "kafka"), "erin", "rejected")
	add("token for another audience", "SASL_SSL", signed("default", "other"), "erin", "rejected")
	add("anonymous", "PLAINTEXT", login{}, "alice", "denied")
	add("anonymous", "RULES", login{}, "alice", "denied")
	add("certificate", "SSL", login{certificate: n.ca.Issue("frank")}, "CN=frank", "ok")
	add("certificate to another topic", "SSL", login{certificate: n.ca.Issue("frank")}, "alice", "denied")
	return all
}

func (n *securedNode) checkClients(server string, attempts []attempt) {
	for _, client := range n.securedClients() {
		began := time.Now()
		supported := slices.DeleteFunc(slices.Clone(attempts), func(a attempt) bool { return !client.supports(a) })
		outcomes := client.outcomes(supported)
		for _, a := range supported {
			if server == "Kafka" && client.name == "confluent-kafka" && strings.HasPrefix(a.login.mechanism, "SCRAM") {
				a.want = "rejected" // librdkafka before 2.6.1 repeats its nonce
			}
			if outcomes[a.Name] != a.want {
				n.Errorf("%s, %s, %s: %s, want %s", server, client.name, a.Name, outcomes[a.Name], a.want)
			}
			if server == "Stele" {
				results.add(client.name, a.Name, outcomes[a.Name] == a.want)
			}
		}
		n.Logf("%s, %s: %d attempts in %v", server, client.name, len(supported),
			time.Since(began).Round(time.Millisecond))
	}
}

// observe returns, by name, everything that must be the same for Kafka and Stele.
func (n *securedNode) observe() map[string]string {
	seen := n.conversations()
	for _, listener := range []string{"SSL", "RULES", "SASL_SSL", "RENEWING"} {
		seen["certificate of "+listener] = n.certificateAt(listener)
	}
	for name, subject := range awkwardSubjects() {
		template := pki.Template("")
		template.RawSubject = subject
		l := login{certificate: n.ca.Sign(template)}
		for _, listener := range []string{"SSL", "RULES"} {
			seen["principal on "+listener+": "+name] = n.converse(listener, l.certificate, (*conversation).whoAmI)
		}
	}
	expired := pki.Template("frank")
	expired.NotAfter = time.Now().Add(-time.Minute)
	for name, certificate := range map[string]*pki.Identity{
		"none": nil, "expired": n.ca.Sign(expired), "untrusted": pki.NewCA("test CA").Issue("frank"),
	} {
		for _, listener := range []string{"SSL", "RULES"} {
			seen["client certificate on "+listener+": "+name] = n.converse(listener, certificate, (*conversation).whoAmI)
		}
	}
	quotas, err := n.admin.DescribeClientQuotas(n.ctx, false, nil)
	n.must(err)
	seen["quotas"] = fmt.Sprint(quotas[0].Entity, quotas[0].Values)
	configs, err := n.admin.DescribeBrokerConfigs(n.ctx, 1)
	n.must(err)
	for _, c := range configs[0].Configs {
		if strings.HasPrefix(c.Key, "listener.name.sasl_ssl.ssl.key") {
			seen["setting "+c.Key] = fmt.Sprint(c.MaybeValue(), " ", c.Sensitive, " ", c.Source)
		}
	}
	return seen
}
