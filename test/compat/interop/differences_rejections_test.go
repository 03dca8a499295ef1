//go:build interop

package interop

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

// The applications of java/Rejections.java meet full limits, deleted credentials, missing ACLs, lost responses and damaged
// files. franz-go logs in with unusual certificates.
func TestApplicationsMeetOnlyTheListedRejections(t *testing.T) {
	dir := t.TempDir()
	certificates := writeUnusualCertificates(t, dir)
	onBothBrokers(t, func(t *testing.T, broker string) {
		lossy := must(net.Listen("tcp", "127.0.0.1:0"))
		t.Cleanup(func() { _ = lossy.Close() })
		relay := &assignmentRelay{broker: harness.FreeAddr(t)}
		go serveEach(lossy, relay.forward)
		sasl, ssl, controller := harness.FreeAddr(t), harness.FreeAddr(t), harness.FreeAddr(t)
		settings := func(node target) []string {
			direct := fmt.Sprintf("PLAINTEXT://%s,SASL_PLAINTEXT://%s,SSL://%s", node.Addr(), sasl, ssl)
			return append([]string{
				"listeners=" + direct + ",LOSSY://" + relay.broker + ",CONTROLLER://" + controller,
				"advertised.listeners=" + direct + ",LOSSY://" + lossy.Addr().String(),
				"controller.quorum.voters=1@" + controller, "controller.listener.names=CONTROLLER",
				"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,SSL:SSL," +
					"LOSSY:PLAINTEXT,CONTROLLER:PLAINTEXT",
				"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
				"super.users=User:ANONYMOUS;User:root", "delegation.token.secret.key=secret",
				"sasl.enabled.mechanisms=SCRAM-SHA-256", "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config=" +
					"org.apache.kafka.common.security.scram.ScramLoginModule required;",
				"ssl.client.auth=required", "ssl.keystore.type=PEM", "ssl.keystore.location=" + dir + "/broker.pem",
				"ssl.truststore.type=PEM", "ssl.truststore.location=" + dir + "/trusted.pem",
				"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
				"share.coordinator.state.topic.num.partitions=1", "group.initial.rebalance.delay.ms=0",
				"group.consumer.min.session.timeout.ms=6000", "remote.log.manager.task.interval.ms=200",
				"log.cleaner.dedupe.buffer.size=8000000", "log.cleaner.backoff.ms=200", "queued.max.request.bytes=4000000",
				"socket.request.max.bytes=4000000",
			}, promptRetention...)
		}
		store := t.TempDir()
		s := newStage(t, startWithTiers(t, broker, store, settings))
		for name, config := range certificates {
			client := must(kgo.NewClient(kgo.SeedBrokers(ssl), kgo.DialTLSConfig(config)))
			result := "ok"
			if err := client.Ping(s.timeoutContext()); err != nil {
				result = "login failed: " + err.Error()
			}
			client.Close()
			s.checkResult(broker, name, result)
		}
		s.checkResult(broker, "limitOfJoinProtocols", resultOf(s.consumeWithALongProtocolType()))
		s.checkResult(broker, "emptyBatchesWithAnOldFetch", resultOf(s.readEmptyBatchesWithKafkaGo()))
		s.runJavaScenarios(broker, "Rejections", s.bootstrap, t.TempDir(), sasl, lossy.Addr().String(),
			s.nodes[0].Data(), store)
		for _, key := range []kmsg.Key{kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat} {
			if _, dropped := relay.dropped.Load(key.Int16()); !dropped {
				t.Errorf("want the relay to drop a response to %s", key.Name())
			}
		}
	})
}

// startWithTiers starts a single node that has a directory as its remote store.
func startWithTiers(t *testing.T, broker, store string, settings func(target) []string) (node target) {
	if broker == "kafka" {
		kafka := must(reference.Reserve(filepath.Join(scratch, "kafka-of-"+fileName(t))))
		tiers := must(reference.TieredSettings(t.Context(), store))
		if err := kafka.Format(t.Context(), "", append(tiers, settings(kafka)...)...); err != nil {
			t.Fatal(err)
		}
		node = kafka
	} else {
		own := newStele(t, []string{"remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + store})
		own.set(settings(own)...)
		node = own
	}
	t.Cleanup(node.Kill)
	if err := node.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	return node
}

func (s *stage) consumeWithALongProtocolType() error {
	const name = "long-protocol-type"
	s.create(name, 1)
	s.write(name, 0, 1)
	s.commit("probe", name, 0, -1) // waits for the coordinator
	client := s.connect(kgo.ConsumeTopics(name), kgo.ConsumerGroup(name), kgo.GroupProtocol(strings.Repeat("p", 256)))
	defer client.Close()
	return client.PollFetches(s.timeoutContext()).Err()
}

func (s *stage) readEmptyBatchesWithKafkaGo() error {
	const topic = "emptied"
	want := writeAndCompact(s.timeoutContext(), s.t, s.nodes[0], topic, "b................c.defghijklmn")
	client := must(newGoClient(s.bootstrap, "kafka-go", "kafka-go"))
	defer client.close()
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	got, err := client.consume(ctx, query{topic: topic, count: len(want)})
	if err != nil {
		return fmt.Errorf("reading failed: %w", err)
	}
	return differ(topic, compare(want, got, false))
}

// writeUnusualCertificates writes the stores broker.pem and trusted.pem, and returns a client's settings for each scenario.
func writeUnusualCertificates(t *testing.T, dir string) map[string]*tls.Config {
	authority := func(name string) *x509.Certificate {
		template := pki.Template(name)
		template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
		return template
	}
	var selfSigned *pki.Identity
	root := pki.NewCA("root")
	template := authority("expired")
	template.NotAfter = time.Now().Add(-time.Minute)
	expired := selfSigned.Sign(template)
	template = authority("for servers")
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	forServers := selfSigned.Sign(template)

	// Go does not create the other certificates, so OpenSSL signs them.
	openssl := func(args string) []byte {
		cmd := exec.CommandContext(t.Context(), "openssl", strings.Fields(args)...)
		cmd.Dir = dir
		return must(run(cmd))
	}
	write := func(name string, content []byte) {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rsaRoot := openssl("req -x509 -newkey rsa:2048 -nodes -keyout rsa.key -subj /CN=rsa")
	write("rsa.pem", rsaRoot)
	write("trusted.pem", slices.Concat(root.CertificatePEM(), expired.CertificatePEM(), forServers.CertificatePEM(), rsaRoot))
	write("broker.pem", root.Issue("broker", "127.0.0.1").PEM())
	signed := func(encoding int, text, options string) *pki.Identity {
		key := root.Issue("any").Key
		name := asn1.RawValue{Tag: encoding, Bytes: []byte(text)}
		commonName := asn1.ObjectIdentifier{2, 5, 4, 3}
		subject := must(asn1.Marshal(pkix.RDNSequence{{{Type: commonName, Value: name}}}))
		request := must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{RawSubject: subject}, key))
		write("request.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: request}))
		raw := openssl("x509 -req -in request.pem -CA rsa.pem -CAkey rsa.key -set_serial 1 -outform DER " + options)
		return &pki.Identity{Key: key, Certificate: &x509.Certificate{Raw: raw}}
	}
	client := func(self *pki.Identity) *tls.Config { return root.ClientConfig("127.0.0.1", self) }
	const printable = asn1.TagPrintableString
	return map[string]*tls.Config{
		"certificateWithABMPString":    client(signed(asn1.TagBMPString, "\x00J\x00\xfc", "")),
		"certificateThatIsOrdinary":    client(signed(printable, "app", "")),
		"certificateWithSHA1":          client(signed(printable, "app", "-sha1")),
		"certificateWithAnUnderscore":  client(signed(printable, "my_app", "")),
		"certificateWithALongSalt":     client(signed(printable, "app", "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max")),
		"certificateFromACAForServers": client(forServers.Issue("app")),
		"certificateFromAnExpiredRoot": client(expired.Issue("app")),
	}
}

// assignmentRelay forwards connections to a broker. It closes the connection in place of the first response that gives a share
// group's member a partition, and of the first that gives a streams group's member a task.
type assignmentRelay struct {
	broker  string
	dropped sync.Map // has the API keys as keys
}

func (r *assignmentRelay) forward(client net.Conn) {
	defer client.Close()
	broker, err := net.Dial("tcp", r.broker)
	if err != nil {
		return
	}
	defer broker.Close()
	for {
		request, err := readWithSize(client)
		if err != nil {
			return
		}
		_, _ = broker.Write(request) // after an error, the next read fails too
		response, err := readWithSize(broker)
		if err != nil || r.drops(request, response) {
			return
		}
		_, _ = client.Write(response)
	}
}

func (r *assignmentRelay) drops(request, response []byte) bool {
	header, _, err := wire.DecodeRequestHeader(request[4:], new(wire.Names))
	if err != nil {
		return false
	}
	const bodyStart = 9 // after the size, the correlation ID and the empty tagged fields
	assigns := false
	switch header.Key {
	case kmsg.ShareGroupHeartbeat.Int16():
		resp := kmsg.ShareGroupHeartbeatResponse{Version: header.Version}
		assigns = resp.ReadFrom(response[bodyStart:]) == nil && resp.Assignment != nil && len(resp.Assignment.TopicPartitions) > 0
	case kmsg.StreamsGroupHeartbeat.Int16():
		resp := kmsg.StreamsGroupHeartbeatResponse{Version: header.Version}
		assigns = resp.ReadFrom(response[bodyStart:]) == nil && len(resp.ActiveTasks) > 0
	}
	if !assigns {
		return false
	}
	_, hasEarlier := r.dropped.LoadOrStore(header.Key, true)
	return !hasEarlier
}
