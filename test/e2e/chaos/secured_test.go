//go:build chaos

package chaos

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// securedCluster has mutual TLS, SCRAM and ACLs on both listeners. Nodes are the super user "node"; clients are the
// user "app", which may do anything but CLUSTER_ACTION.
type securedCluster struct {
	*cluster
	authorities int
	ca          *pki.Identity
	client      atomic.Pointer[tls.Config]
}

// TestSecuredReplicationUnderFire is TestReplicationUnderFire on a secured cluster with sessions of 3 s. After every
// round the CA and all certificates are replaced under load. Before that, intruders try to act as nodes.
func TestSecuredReplicationUnderFire(t *testing.T) {
	c := newSecuredCluster(t)
	c.rejectsIntruders()
	c.underFire(faultDuration(t, 15*time.Second), c.replaceCA)
	t.Logf("the CA was replaced %d times", c.authorities-1)
}

func scramOf(user string) sasl.Mechanism {
	return scram.Auth{User: user, Pass: user + "-secret"}.AsSha256Mechanism()
}

func newSecuredCluster(t *testing.T) *securedCluster {
	c := &securedCluster{cluster: newBusyCluster(t)}
	c.ca = c.nextCA()
	c.trust(c.ca, c.ca)
	c.issue(c.ca)
	const jaas = `org.apache.kafka.common.security.scram.ScramLoginModule required ` +
		`username="node" password="node-secret";`
	shared := "ssl.keystore.type=PEM\nssl.truststore.type=PEM\nssl.truststore.location=" + c.file("trust.pem") + "\n"
	c.replace("node.properties", fmt.Append(nil, shared, "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\n",
		"ssl.keystore.location=", c.file("0.pem"), "\nsasl.jaas.config=", jaas))
	for i, n := range c.nodes {
		n.settings = append(n.settings,
			"listeners=SASL_SSL://:9092,CONTROLLER://:9093", "inter.broker.listener.name=SASL_SSL",
			"listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
			"ssl.keystore.type=PEM", "ssl.keystore.location="+c.file(fmt.Sprint(i+1, ".pem")),
			"ssl.truststore.type=PEM", "ssl.truststore.location="+c.file("trust.pem"),
			"listener.name.sasl_ssl.ssl.client.auth=required", "listener.name.controller.ssl.client.auth=required",
			"listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config="+jaas,
			"listener.name.controller.scram-sha-256.sasl.jaas.config="+jaas,
			"sasl.enabled.mechanisms=SCRAM-SHA-256", "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256",
			"sasl.mechanism.controller.protocol=SCRAM-SHA-256", "connections.max.reauth.ms=3000",
			"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:node")
		n.format("--add-scram", "SCRAM-SHA-256=[name=node,password=node-secret]",
			"--add-scram", "SCRAM-SHA-256=[name=app,password=app-secret]")
	}
	c.front.flags = []string{"--command-config", c.file("node.properties")}
	c.front.access = []kgo.Opt{kgo.Dialer(c.dial), kgo.SASL(scramOf("node"))}
	c.start()
	admin := kadm.NewClient(c.front.client())
	app := func() *kadm.ACLBuilder {
		return kadm.NewACLs().Allow("User:app").AllowHosts().ResourcePatternType(kadm.ACLPatternLiteral)
	}
	for _, acls := range []*kadm.ACLBuilder{
		app().Clusters().Operations(kadm.OpAlter, kadm.OpAlterConfigs, kadm.OpCreate, kadm.OpIdempotentWrite),
		app().Topics("*").Groups("*").TransactionalIDs("*").Operations(kadm.OpAll),
	} {
		_, err := admin.CreateACLs(t.Context(), acls)
		must(t, err)
	}
	c.front.access = []kgo.Opt{kgo.Dialer(c.dial), kgo.SASL(scramOf("app"))}
	createTopics(t, c.front, 3, 3, "replicated")
	c.settled("with ACLs", "replicated")
	return c
}

func (c *securedCluster) file(name string) string { return filepath.Join(c.front.dir, name) }

func (c *securedCluster) replace(name string, content []byte) {
	must(c.t, os.WriteFile(c.file("next"), content, 0o600))
	must(c.t, os.Rename(c.file("next"), c.file(name)))
}

func (c *securedCluster) nextCA() *pki.Identity {
	c.authorities++
	return pki.NewCA(fmt.Sprint("CA ", c.authorities))
}

// trust makes nodes and clients trust two authorities. Clients get a certificate of the first.
func (c *securedCluster) trust(first, second *pki.Identity) {
	c.replace("trust.pem", slices.Concat(first.CertificatePEM(), second.CertificatePEM()))
	config := first.ClientConfig("", first.Issue("client"))
	config.RootCAs.AddCert(second.Certificate)
	c.client.Store(config)
}

// issue replaces the key store of each host.
func (c *securedCluster) issue(ca *pki.Identity) {
	for h := range len(c.nodes) + 1 {
		c.replace(fmt.Sprint(h, ".pem"), ca.Issue("host", c.network.name(h)).PEM())
	}
}

func (c *securedCluster) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return (&tls.Dialer{NetDialer: &net.Dialer{Timeout: 10 * time.Second}, Config: c.client.Load()}).
		DialContext(ctx, network, addr)
}

// replaceCA goes through the three steps of a CA change, and waits after each until every listener has applied it.
func (c *securedCluster) replaceCA() {
	old, next := c.ca, c.nextCA()
	await := func(step string, clientCA *pki.Identity, done func(server *x509.Certificate) bool) {
		config := clientCA.ClientConfig("", clientCA.Issue("probe"))
		// With TLS 1.2 the handshake itself reports a rejected client certificate.
		config.MaxVersion, config.InsecureSkipVerify = tls.VersionTLS12, true
		for _, n := range c.nodes {
			for _, addr := range []string{n.host + ":9092", n.host + ":9093"} {
				harness.Eventually(c.t, time.Minute, 50*time.Millisecond, func() error {
					var server *x509.Certificate
					conn, err := tls.Dial("tcp", addr, config)
					if err == nil {
						server = conn.ConnectionState().PeerCertificates[0]
						conn.Close()
					}
					if !done(server) {
						return fmt.Errorf("%s %s: %v\n%s", addr, step, err, n.log())
					}
					return nil
				})
			}
		}
	}
	c.trust(old, next)
	await("does not trust the new CA", next, func(server *x509.Certificate) bool { return server != nil })
	c.trust(next, old)
	c.issue(next)
	await("has its old certificate", next, func(server *x509.Certificate) bool {
		return server != nil && server.CheckSignatureFrom(next.Certificate) == nil
	})
	c.trust(next, next)
	await("still trusts the old CA", old, func(server *x509.Certificate) bool { return server == nil })
	c.ca = next
}

// send sends one request over a new connection. An error code anywhere in the response is returned as an error.
func (c *securedCluster) send(d rpc.Dialer, addr string, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	defer cancel()
	conn, err := d.Dial(ctx, addr, rpc.DialOptions{ClientID: "controller-1"})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := conn.Request(ctx, req)
	if err != nil {
		return nil, err
	}
	return resp, kerr.ErrorForCode(firstErrorCode(reflect.ValueOf(resp)))
}

// rejectsIntruders sends the requests of nodes with every kind of insufficient credentials. The raft messages carry the
// identities of real voters, so only security keeps them from starting a new epoch.
func (c *securedCluster) rejectsIntruders() {
	t := c.t
	as := func(user string) func() sasl.Mechanism { return func() sasl.Mechanism { return scramOf(user) } }
	node, app := rpc.Dialer{Transport: c.dial, SASL: as("node")}, rpc.Dialer{Transport: c.dial, SASL: as("app")}
	foreign := &tls.Dialer{Config: c.ca.ClientConfig("", pki.NewCA("CA 1").Issue("host"))}
	intruders := map[string]rpc.Dialer{
		"plaintext": {Transport: new(net.Dialer).DialContext}, "without SASL": {Transport: c.dial},
		"unknown user":        {Transport: c.dial, SASL: as("nobody")},
		"foreign certificate": {Transport: foreign.DialContext, SASL: as("node")},
		"client":              app,
	}
	var voters []*extension.QuorumPeerResponse
	for _, n := range c.nodes {
		resp, err := c.send(node, n.host+":9093", &extension.QuorumPeerRequest{ClusterID: "chaos"})
		must(t, err)
		voters = append(voters, resp.(*extension.QuorumPeerResponse))
	}
	const forgedEpoch = 1000
	forged := func(i int, kind pb.MessageType) kmsg.Request {
		from, to := voters[(i+1)%len(voters)], voters[i]
		message, err := proto.Marshal(&pb.Message{
			Type: kind.Enum(), Term: new(uint64(forgedEpoch)), From: new(quorum.RaftID(from.NodeID, from.DirectoryID)),
			To: new(quorum.RaftID(to.NodeID, to.DirectoryID)),
		})
		must(t, err)
		return &extension.QuorumPeerRequest{
			ClusterID: "chaos", NodeID: from.NodeID, DirectoryID: from.DirectoryID, Messages: [][]byte{message},
		}
	}
	topics, err := kadm.NewClient(c.front.client()).ListTopics(t.Context(), "replicated")
	must(t, err)
	fetch := func(topic string, id [16]byte) kmsg.Request {
		req := fetchOf(topic, 0, 1<<20, 0, 0)
		req.Topics[0].TopicID, req.ReplicaID, req.ReplicaState.ID, req.ReplicaState.Epoch = id, 2, 2, -1
		return req
	}
	for i, n := range c.nodes {
		for _, r := range []struct {
			port string
			req  kmsg.Request
		}{
			{":9093", forged(i, pb.MsgVote)}, {":9093", forged(i, pb.MsgHeartbeat)},
			{":9093", fetch(kafka.MetadataTopic, [16]byte{15: 1})}, {":9093", kmsg.NewPtrFetchSnapshotRequest()},
			{":9093", &kmsg.BrokerRegistrationRequest{BrokerID: 9, ClusterID: "chaos"}},
			{":9093", &kmsg.ControllerRegistrationRequest{ControllerID: 9}},
			{":9092", fetch("replicated", topics["replicated"].ID)},
		} {
			for name, d := range intruders {
				resp, err := c.send(d, n.host+r.port, r.req)
				denied := errors.Is(err, kerr.ClusterAuthorizationFailed) ||
					errors.Is(err, kerr.TopicAuthorizationFailed)
				if (name == "client" && !denied) || (name != "client" && resp != nil) {
					t.Errorf("%T of the intruder %q at %s: %v, %+v", r.req, name, n.host+r.port, err, resp)
				}
			}
		}
	}
	epoch := func() int32 {
		req := kmsg.NewPtrDescribeQuorumRequest()
		req.Topics = []kmsg.DescribeQuorumRequestTopic{
			{Topic: kafka.MetadataTopic, Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
		}
		if resp, err := c.send(node, c.nodes[0].addr(), req); err == nil {
			return resp.(*kmsg.DescribeQuorumResponse).Topics[0].Partitions[0].LeaderEpoch
		}
		return -1
	}
	await := func(problem string, ok func(int32) bool) {
		harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
			if now := epoch(); now < 0 || !ok(now) {
				return fmt.Errorf("%s: the quorum is in epoch %d", problem, now)
			}
			return nil
		})
	}
	await("a forged message took effect", func(now int32) bool { return now < forgedEpoch })
	_, err = c.send(node, c.nodes[0].host+":9093", forged(0, pb.MsgHeartbeat))
	must(t, err)
	await("the forged message has no effect even from a node", func(now int32) bool { return now > forgedEpoch })
}
