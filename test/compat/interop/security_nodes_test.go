//go:build interop

package interop

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// interNodeProperties secures both listeners of a node with $MECHANISM. Sessions are short, so nodes re-authenticate.
const interNodeProperties = `
	listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL
	inter.broker.listener.name=SASL_SSL
	authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
	super.users=User:kafka;User:carol
	ssl.keystore.type=PEM
	ssl.key.password=key-secret
	ssl.truststore.type=PEM
	ssl.truststore.location=$DIR/ca.pem
	connections.max.reauth.ms=2000
	sasl.enabled.mechanisms=$MECHANISM
	sasl.mechanism.inter.broker.protocol=$MECHANISM
	sasl.mechanism.controller.protocol=$MECHANISM
	sasl.kerberos.service.name=kafka
	sasl.oauthbearer.jwks.endpoint.url=$OIDC/default/jwks
	sasl.oauthbearer.token.endpoint.url=$OIDC/default/token
	sasl.oauthbearer.expected.audience=kafka
	sasl.oauthbearer.expected.issuer=$OIDC/default
	listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=$MODULES.oauthbearer.OAuthBearerLoginModule required \
		clientId="kafka" clientSecret="any" scope="kafka";
	listener.name.controller.oauthbearer.sasl.jaas.config=$MODULES.oauthbearer.OAuthBearerLoginModule required \
		clientId="kafka" clientSecret="any" scope="kafka";`

// TestSecuredNodes runs two voters that authenticate each other with Kerberos, and two with OAUTHBEARER. A Kafka broker
// joins the first pair, and testssl.sh scans a listener of the second.
func TestSecuredNodes(t *testing.T) {
	s := newSite(t)
	s.write("jaas.conf", securedJAAS)
	for _, mechanism := range []string{"GSSAPI", "OAUTHBEARER"} {
		t.Run(mechanism, func(t *testing.T) {
			s := *s
			s.T = t
			s.securedPair(mechanism)
		})
	}
}

func (s *site) securedPair(mechanism string) {
	nodes := []*stele{newStele(s.T, nil), newStele(s.T, nil)}
	voters := harness.Voters(fmt.Sprint("localhost:", nodes[0].controllerPort()),
		fmt.Sprint("localhost:", nodes[1].controllerPort()))
	properties := func(id, port int, more ...string) []string {
		return append(append(s.settings(strings.ReplaceAll(interNodeProperties, "$MECHANISM", mechanism)),
			fmt.Sprint("node.id=", id), fmt.Sprint("advertised.listeners=SASL_SSL://localhost:", port), voters),
			more...)
	}
	for i, n := range nodes {
		name := fmt.Sprint(mechanism, "-", i+1)
		s.write(name+".properties", strings.Join(properties(i+1, n.port(), "cluster.id=pair", "log.dirs="+n.Data(),
			"listeners=SASL_SSL://"+n.Addr()+",CONTROLLER://"+n.ControllerAddr(),
			"ssl.keystore.location=$DIR/"+[]string{"aes.pem", "3des.pem"}[i]), "\n"))
		n.server.ConfigFile, n.server.LogFile = s.path(name+".properties"), s.path(name+".log")
		s.Cleanup(n.Kill)
	}
	s.must(harness.Each(nodes, func(_ int, n *stele) error {
		ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		return n.Start(ctx)
	}))
	brokers := []int32{1, 2}
	if mechanism == "GSSAPI" {
		kafka, err := reference.Reserve(s.path("kafka"))
		s.must(err)
		s.must(kafka.Format(s.ctx, "pair", properties(3, kafka.Port, "process.roles=broker",
			"listeners=SASL_SSL://"+kafka.Addr(), "ssl.keystore.location="+s.path("3des.pem"))...))
		s.Cleanup(kafka.Kill)
		s.must(kafka.Start(s.ctx))
		brokers = append(brokers, 3)
	}
	user := func(name string) *kgo.Client {
		return s.franz(login{addr: fmt.Sprint("localhost:", nodes[0].port()), protocol: "SASL_SSL",
			mechanism: mechanism, user: name, issuer: "default", audience: "kafka"})
	}
	s.replicates(user("carol"), user("App/host.example"), brokers)
	if mechanism == "OAUTHBEARER" {
		s.scanTLS(nodes[0].Addr())
	}
}

// replicates creates a topic through each broker, which forwards the request with the caller's principal, and writes to
// all replicas of a partition that each broker leads, for longer than a session.
func (s *site) replicates(admin, other *kgo.Client, brokers []int32) {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	s.must(eventually(ctx, func() error {
		if listed, err := kadm.NewClient(admin).ListBrokers(ctx); err != nil || len(listed) < len(brokers) {
			return fmt.Errorf("brokers %v: %v", listed, err)
		}
		return nil
	}))
	var topics []string
	for i, id := range brokers {
		topic := kmsg.NewCreateTopicsRequestTopic()
		topic.Topic, topic.NumPartitions, topic.ReplicationFactor = fmt.Sprint("led-by-", id), -1, -1
		topic.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{
			{Replicas: append(append([]int32{}, brokers[i:]...), brokers[:i]...)},
		}
		topic.Configs = []kmsg.CreateTopicsRequestTopicConfig{
			{Name: "min.insync.replicas", Value: new(fmt.Sprint(len(brokers)))},
		}
		for client, want := range map[*kgo.Client]int16{other: kerr.TopicAuthorizationFailed.Code, admin: 0} {
			req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}, TimeoutMillis: 30_000}
			resp, err := req.RequestWith(ctx, client.Broker(int(id)))
			s.must(err)
			if got := resp.Topics[0].ErrorCode; got != want {
				s.Fatalf("CreateTopics at broker %d: error %d, want %d", id, got, want)
			}
		}
		topics = append(topics, topic.Topic)
	}
	for end, tick := time.Now().Add(3*time.Second), time.Tick(50*time.Millisecond); time.Now().Before(end); <-tick {
		for _, topic := range topics {
			s.must(admin.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
		}
	}
}

// scanTLS expects testssl.sh to find only TLS 1.2 and 1.3, and only AEAD ciphers.
func (s *site) scanTLS(addr string) {
	_, port, _ := net.SplitHostPort(addr)
	out, err := exec.CommandContext(s.ctx, "testssl", "--quiet", "--color", "0", "--warnings", "off", "--nodns", "none",
		"--protocols", "--standard", "127.0.0.1:"+port).CombinedOutput()
	s.Logf("testssl: %v\n%s", err, out)
	for _, want := range []string{
		`SSLv2 +not offered`, `SSLv3 +not offered`, `TLS 1 +not offered`, `TLS 1\.1 +not offered`, `TLS 1\.2 +offered`,
		`TLS 1\.3 +offered`, `NULL ciphers.* not offered`, `Anonymous NULL.* not offered`,
		`Export ciphers.* not offered`, `LOW:.* not offered`, `Triple DES.* not offered`,
		`Obsolete.* not offered`, `Strong encryption.*\) +offered`,
	} {
		if !regexp.MustCompile(want).Match(out) {
			s.Errorf("testssl does not report %q", want)
		}
	}
}
