package cli

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// secured is a node with one listener for each way in which a client can be configured wrongly. On the listener OPEN,
// every client is a super user.
type secured struct {
	t   *testing.T
	n   *node.Node
	dir string
}

const annPassword = `pa"ss\ wörd`

// selfSigned writes NAME.crt, and NAME.pem with the key and the certificate, and returns the latter's path.
func (s *secured) selfSigned(name, host string, until time.Time) string {
	template := pki.Template(name, host)
	template.NotBefore, template.NotAfter = time.Unix(0, 0), until
	id := (*pki.Identity)(nil).Sign(template)
	s.write(name+".crt", string(id.CertificatePEM()))
	s.write(name+".jks", string(id.JKS("storepass", "keypass")))
	return s.write(name+".pem", string(id.PEM()))
}

func (s *secured) write(name string, lines ...string) string {
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

func startSecured(t *testing.T, sessionMillis int) *secured {
	s, loopback, tomorrow := &secured{t: t, dir: t.TempDir()}, "127.0.0.1", time.Now().AddDate(0, 0, 1)
	s.selfSigned("client", loopback, tomorrow)
	var listeners []string
	const protocols = "OPEN:PLAINTEXT,CONTROLLER:PLAINTEXT,SCRAM:SASL_SSL,TLS:SSL,MUTUAL:SSL,OLD:SSL,OTHER:SSL"
	for pair := range strings.SplitSeq(protocols, ",") {
		name, _, _ := strings.Cut(pair, ":")
		listeners = append(listeners, name+"://127.0.0.1:0")
	}
	var err error
	s.n, err = startFor(t.Context(), t.TempDir(), "listeners="+strings.Join(listeners, ","),
		"listener.security.protocol.map="+protocols, "inter.broker.listener.name=OPEN",
		"ssl.keystore.type=PEM", "ssl.keystore.location="+s.selfSigned("server", loopback, tomorrow),
		"listener.name.other.ssl.keystore.location="+s.selfSigned("other", "10.1.2.3", tomorrow),
		"listener.name.old.ssl.keystore.location="+s.selfSigned("old", loopback, time.Now().Add(-time.Hour)),
		"listener.name.mutual.ssl.client.auth=required", "ssl.truststore.type=PEM",
		"ssl.truststore.location="+filepath.Join(s.dir, "client.crt"),
		"sasl.enabled.mechanisms=SCRAM-SHA-512", fmt.Sprint("connections.max.reauth.ms=", sessionMillis),
		"delegation.token.secret.key=k",
		"listener.name.scram.scram-sha-512.sasl.jaas.config="+
			"org.apache.kafka.common.security.scram.ScramLoginModule required;",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users=User:ANONYMOUS", "group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.n.Stop)
	s.ok("", annPassword+"\n", "user", "create", "ann")
	client, err := kgo.NewClient(kgo.SeedBrokers(s.n.Addr("OPEN").String()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateACLs(t.Context(), kadm.NewACLs().Topics("ann").Groups("ann").
		ResourcePatternType(kadm.ACLPatternPrefixed).Allow("User:ann").Operations(kadm.OpAll)); err != nil {
		t.Fatal(err)
	}
	s.ok("", "", "topic", "create", "ann", "secret") // returns when the broker has applied this and the ACLs
	return s
}

// settings writes a properties file for a listener. trust names a certificate; later lines override earlier ones.
func (s *secured) client(listener, protocol, trust string, lines ...string) string {
	return s.write(rand.Text(), append([]string{
		"bootstrap.servers=" + s.n.Addr(listener).String(), "security.protocol=" + protocol, "ssl.truststore.type=PEM",
		"ssl.truststore.location=" + filepath.Join(s.dir, trust+".crt"), "sasl.mechanism=SCRAM-SHA-512",
		login("ann", annPassword),
	}, lines...)...)
}

func login(user, password string) string {
	return properties.Format(map[string]string{"sasl.jaas.config": properties.JAASConfig("SCRAM", user, password)})
}

// run runs a command with a properties file, or on the listener OPEN if file is empty.
func (s *secured) run(file, stdin string, args ...string) result {
	if file == "" {
		return runAt(s.n.Addr("OPEN").String(), stdin, args...)
	}
	return runBare(stdin, append(args, "--command-config", file)...)
}

func (s *secured) ok(file, stdin string, args ...string) string {
	s.t.Helper()
	r := s.run(file, stdin, args...)
	if r.status != 0 {
		s.t.Fatalf("%v: %+v", args, r)
	}
	return r.out
}

func (s *secured) consumer(file string, change func(*consumer.Options)) *consumer.Consumer {
	config, err := clientconfig.Load(file)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(config.Close)
	options, _, err := config.ConsumerOptions()
	if err != nil {
		s.t.Fatal(err)
	}
	options.GroupID, options.Topics, options.Logger = "ann", []string{"ann"}, slog.New(slog.DiscardHandler)
	change(&options)
	c, err := consumer.New(options)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// poll returns the result of one Poll, which must come before the retries of a request would end.
func (s *secured) poll(c *consumer.Consumer) (records int, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), admin.RequestTimeout)
	defer cancel()
	fetch, err := c.Poll(ctx)
	if err != nil {
		return 0, err
	}
	for range fetch.Records() {
		records++
	}
	return records, nil
}

func TestSecurityMistakesAreExplainedWithoutRetrying(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	s.ok(s.client("MUTUAL", "SSL", "server", "ssl.keystore.location="+filepath.Join(s.dir, "client.jks"),
		"ssl.keystore.password=storepass", "ssl.key.password=keypass"), "", "topic", "list")
	for want, file := range map[string]string{
		"requires TLS: set security.protocol=SSL":           s.client("TLS", "PLAINTEXT", "server"),
		"requires TLS: set security.protocol=SASL_SSL":      s.client("SCRAM", "SASL_PLAINTEXT", "server"),
		"requires TLS with a client certificate":            s.client("MUTUAL", "PLAINTEXT", "server"),
		"does not use TLS: set security.protocol=PLAINTEXT": s.client("OPEN", "SSL", "server"),
		"(enabled: SCRAM-SHA-512)":                          s.client("SCRAM", "SSL", "server"),
		"does not use SASL: set security.protocol=SSL":      s.client("TLS", "SASL_SSL", "server"),
		"set sasl.mechanism to one of SCRAM-SHA-512": s.client("SCRAM", "SASL_SSL", "server",
			"sasl.mechanism=SCRAM-SHA-256"),
		"check the user name and password": s.client("SCRAM", "SASL_SSL", "server", login("ann", "wrong")),
		"certificate expired at":           s.client("OLD", "SSL", "old"),
		"unknown CA (CN=server)":           s.client("TLS", "SSL", "other"),
		"valid for [10.1.2.3], not for":    s.client("OTHER", "SSL", "other"),
		"requires a client certificate":    s.client("MUTUAL", "SSL", "server"),
	} {
		for _, command := range []string{"topic list", "produce ann", "consume ann", "events", "cluster log-dirs"} {
			began, args := time.Now(), strings.Fields(command)
			check(t, s.run(file, "x\n", args...), 1, args, want)
			if took := time.Since(began); took >= admin.RequestTimeout {
				t.Errorf("%s retried for %v: %s", command, took, want)
			}
		}
		c := s.consumer(file, func(*consumer.Options) {})
		_, err := s.poll(c)
		if rejected, ok := errors.AsType[*consumer.AuthenticationError](err); !ok ||
			!strings.Contains(rejected.Problem, want) {
			t.Errorf("Poll: %v; want %q", err, want)
		}
		_ = c.Close(t.Context())
	}
}

func TestApplicationPropertiesFileWorksUnchanged(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	secrets := s.write("secrets", "password=ann's")
	s.ok("", "ann's\r\n", "user", "set-password", "ann")
	file := s.client("SCRAM", "SASL_SSL", "server", "acks=1", "key.serializer=a.B", "config.providers=file",
		"config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider",
		"bootstrap.servers=SASL_SSL://"+s.n.Addr("SCRAM").String()+", ", login("ann", "${file:"+secrets+":password}"))
	harness.Eventually(t, 10*time.Second, 10*time.Millisecond, func() error {
		if r := s.run(file, "hello\n", "produce", "ann"); r.status != 0 ||
			!strings.Contains(r.err, "not used: acks, key.serializer\n") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	if out := s.ok(file, "", "consume", "ann", "--group", "ann", "--stop-at-end"); out != "hello\n" {
		t.Error(out)
	}
}

// The controller listener of this node is plaintext, so the command must fall back from the client's TLS and SASL.
func TestCommandReachesALessSecuredControllerListener(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	client, err := kgo.NewClient(kgo.SeedBrokers(s.n.Addr("OPEN").String()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	config, err := clientconfig.Load(s.client("SCRAM", "SASL_SSL", "server"))
	if err != nil {
		t.Fatal(err)
	}
	access := brokers.ControllerAccess{TLS: config.TLSHandshake, SASL: config.SASL}
	port := uint16(s.n.Addr("CONTROLLER").(*net.TCPAddr).Port)
	if voter, err := brokers.AddVoter(t.Context(), client, access, "127.0.0.1", port); voter.VoterID != 1 {
		t.Errorf("the controller was not identified: %v", err)
	}
}

func TestUsersAndTokens(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ann := s.client("SCRAM", "SASL_SSL", "server")
	check(t, s.run("", "x", "user", "create", "ann"), 1, nil, "set-password")
	check(t, s.run("", "x", "user", "set-password", "bob"), 1, nil, "no user bob")
	check(t, s.run(ann, "x", "user", "create", "bob"), 1, nil, "CLUSTER_AUTHORIZATION_FAILED")
	s.ok("", "", "user", "create", "bob", "--password-file", s.write("bob", "b"), "--mechanism", "scram-sha-512")
	s.ok(s.client("SCRAM", "SASL_SSL", "server", login("bob", "b")), "", "topic", "list")
	s.ok("", "", "user", "delete", "--yes", "bob")
	if out := s.ok("", "", "user", "list"); strings.Count(out, "ann") != 2 || strings.Contains(out, "bob") {
		t.Error(out)
	}

	var token struct{ ID, HMAC, SASLJAASConfig string }
	if err := json.Unmarshal([]byte(s.ok(ann, "", "token", "create", "-o", "json")), &token); err != nil {
		t.Fatal(err)
	}
	withToken := s.client("SCRAM", "SASL_SSL", "server", "sasl.jaas.config="+token.SASLJAASConfig)
	exits := func(status int) {
		t.Helper()
		harness.Eventually(t, 10*time.Second, 10*time.Millisecond, func() error {
			if r := s.run(withToken, "", "topic", "describe", "ann"); r.status != status {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	exits(0)
	if out := s.ok(ann, "", "token", "list", "-o", "json"); !strings.Contains(out, token.ID) ||
		strings.Contains(out, token.HMAC) {
		t.Error(out)
	}
	s.ok(ann, "", "token", "renew", token.ID, "--for", "1h")
	s.ok(ann, "", "token", "expire", "--yes", token.ID)
	exits(1)
}

func TestQuotasApplyToTheAuthenticatedUser(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ann := s.client("SCRAM", "SASL_SSL", "server")
	s.ok("", "", "quota", "set", "--user", "ann", "consumer_byte_rate=10000", "controller_mutation_rate=0.001")
	records := strings.Repeat(rand.Text()+"\n", 1000)
	for range 4 { // a little more than the burst
		s.ok("", records, "produce", "ann", "--compression", "none")
	}
	s.ok("", "", "consume", "ann", "--stop-at-end")
	if out := s.ok("", "", "events", "--kind", "throttle"); strings.Contains(out, "client throttled") {
		t.Errorf("another user was throttled: %s", out)
	}
	if out := s.ok(ann, "", "consume", "ann", "--group", "ann", "--stop-at-end"); out != strings.Repeat(records, 4) {
		t.Errorf("read %d bytes under the quota", len(out))
	}
	if out := s.ok("", "", "group", "explain", "ann"); !strings.Contains(out, "consumer_byte_rate=10000 of user=ann") {
		t.Error(out)
	}

	config, err := clientconfig.Load(ann)
	if err != nil {
		t.Fatal(err)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(config.Properties["bootstrap.servers"]), kgo.Dialer(config.Dial),
		kgo.SASL(config.SASL...))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	created, err := kadm.NewClient(client).CreateTopics(t.Context(), 1, 1, nil, "ann-1", "ann-2")
	if err != nil || !errors.Is(created.Error(), kerr.ThrottlingQuotaExceeded) {
		t.Errorf("the forwarded request was not charged to ann: %v %v", created, err)
	}
}

// countingMechanism counts authentications.
type countingMechanism struct {
	consumer.SASLMechanism
	count *atomic.Int32
}

func (m countingMechanism) Authenticate(ctx context.Context, addr string) (consumer.SASLSession, []byte, error) {
	m.count.Add(1)
	return m.SASLMechanism.Authenticate(ctx, addr)
}

func TestConsumerReauthenticatesAndReportsRevokedAccess(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 1500)
	file := s.client("SCRAM", "SASL_SSL", "server", "auto.offset.reset=earliest", "fetch.max.wait.ms=50",
		"partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor")
	var logins, dials atomic.Int32
	c := s.consumer(file, func(o *consumer.Options) {
		o.SASL = []consumer.SASLMechanism{countingMechanism{o.SASL[0], &logins}}
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			dials.Add(1)
			return (&net.Dialer{}).DialContext(ctx, network, addr)
		}
	})
	for deadline := time.Now().Add(time.Minute); logins.Load() < dials.Load()+3; {
		s.ok("", "x\n", "produce", "ann")
		if n, err := s.poll(c); n != 1 || err != nil || time.Now().After(deadline) {
			t.Fatalf("%d records after %d logins on %d connections: %v", n, logins.Load(), dials.Load(), err)
		}
	}

	if _, err := s.poll(s.consumer(file, func(o *consumer.Options) {
		o.GroupID, o.Topics = "ann2", []string{"secret"}
	})); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		t.Errorf("a forbidden topic: %v", err)
	}
	for _, protocol := range []consumer.Protocol{consumer.ClassicProtocol, consumer.ConsumerProtocol} {
		if _, err := s.poll(s.consumer(file, func(o *consumer.Options) {
			o.GroupID, o.Protocol, o.Assignors = "secret", protocol, nil
		})); !errors.Is(err, kerr.GroupAuthorizationFailed) {
			t.Errorf("a forbidden %s group: %v", protocol, err)
		}
	}
	assigned := s.consumer(file, func(o *consumer.Options) { o.GroupID, o.Topics = "secret", nil })
	if err := assigned.Assign(consumer.TopicPartition{Topic: "ann"}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.poll(assigned); !errors.Is(err, kerr.GroupAuthorizationFailed) {
		t.Errorf("the offsets of a forbidden group: %v", err)
	}
	s.ok("", "", "user", "delete", "--yes", "ann")
	if _, err := s.poll(c); !errors.Is(err, kerr.SaslAuthenticationFailed) {
		t.Errorf("after the user was deleted: %v", err)
	}
}

func TestTheUserOfTheNodesIsNotDeletedOrChangedByMistake(t *testing.T) {
	n, err := startFor(t.Context(), t.TempDir(),
		"listeners=OPEN://127.0.0.1:0,CONTROLLER://127.0.0.1:0,NODES://127.0.0.1:0",
		"listener.security.protocol.map=OPEN:PLAINTEXT,CONTROLLER:PLAINTEXT,NODES:SASL_PLAINTEXT",
		"inter.broker.listener.name=NODES", "sasl.enabled.mechanisms=SCRAM-SHA-512",
		"sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
		"listener.name.nodes.scram-sha-512.sasl.jaas.config="+properties.JAASConfig("SCRAM", "replicator", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	s := &secured{t: t, n: n}
	s.ok("", "secret\n", "user", "create", "replicator")
	s.ok("", "secret\n", "user", "create", "ann")
	for _, flag := range []string{"--dry-run", "--yes"} {
		r := s.run("", "", "user", "delete", "replicator", flag)
		if r.status != 1 || !strings.Contains(r.err, "replication would stop") {
			t.Errorf("%s: got %+v, want a rejection that names the consequence", flag, r)
		}
	}
	r := s.run("", "other\n", "user", "set-password", "replicator")
	if r.status != 2 || !strings.Contains(r.out, "replication would stop") {
		t.Errorf("got %+v, want a preview that names the consequence, and no change", r)
	}
	s.ok("", "secret\n", "user", "set-password", "replicator", "--yes")
	s.ok("", "other\n", "user", "set-password", "ann")
	s.ok("", "", "user", "delete", "ann", "--yes")
	if users := s.ok("", "", "user", "list"); !strings.Contains(users, "replicator") {
		t.Errorf("got the users %q, want replicator to remain", users)
	}
}

func TestADenialIsNotShownAsAnOutage(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	reader := s.client("SCRAM", "SASL_SSL", "server")
	for _, line := range []string{"cluster describe", "quorum status", "doctor", "status", "broker list", "balancer status"} {
		r := s.run(reader, "", strings.Fields(line)...)
		for _, outage := range []string{"no active controller", "No leader", "last known", "needs attention", "CRITICAL"} {
			if strings.Contains(r.out+r.err, outage) {
				t.Errorf("%s has printed %q, want only a denial:\n%s%s", line, outage, r.out, r.err)
			}
		}
	}
}

func TestATenantWhoRepeatsAnUndeleteKeepsTheTopicThatCameBack(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	tenant := s.client("SCRAM", "SASL_SSL", "server")
	s.ok(tenant, "kept\n", "produce", "ann")
	s.ok(tenant, "", "topic", "delete", "ann", "--yes")
	s.ok(tenant, "", "topic", "create", "ann")
	s.ok(tenant, "", "topic", "undelete", "ann")
	if r := s.run(tenant, "", "topic", "undelete", "ann"); r.status != 1 || !strings.Contains(r.err, "has no records") {
		t.Errorf("the second undelete has given %+v, want it to be rejected", r)
	}
	if got := s.ok(tenant, "", "consume", "ann", "--from", "earliest", "--stop-at-end"); got != "kept\n" {
		t.Errorf("the topic has %q, want its record", got)
	}
}
