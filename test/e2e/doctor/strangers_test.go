package doctor

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// The clients in this file are at the wrong address, so none of them gets as far as a request that the broker serves.

// namesWhileRepeating calls attempt before each run of doctor, until doctor fails and prints all words.
func (c *cluster) namesWhileRepeating(attempt func(), words ...string) {
	c.t.Helper()
	c.eventually(func() error {
		attempt()
		out, _ := c.try("stele doctor | tr -s ' \n' ' '") // joins the lines that doctor has wrapped
		return contains(out, append(words, "connections-failing")...)
	})
}

func TestDoctorNamesAClientOnTheControllerListener(t *testing.T) {
	c := newCluster(t, 1)
	c.namesWhileRepeating(func() {
		client, err := kgo.NewClient(kgo.SeedBrokers(c.nodes[0].ControllerAddr))
		c.must(err)
		defer client.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if client.Ping(ctx) == nil {
			t.Fatal("the controller listener has served Metadata, want it to close the connection")
		}
	}, "CONTROLLER is a controller listener")
}

func TestDoctorNamesAnHTTPClientOnTheKafkaListener(t *testing.T) {
	c := newCluster(t, 1)
	c.namesWhileRepeating(func() {
		if resp, err := http.Get("http://" + c.nodes[0].Addr); err == nil {
			resp.Body.Close()
			t.Fatalf("the Kafka listener has answered HTTP with %s, want it to close the connection", resp.Status)
		}
	}, "the client speaks HTTP")
}

func TestDoctorNamesTheHostThatACertificateLacks(t *testing.T) {
	c, ca, file := newCluster(t, 1), pki.NewCA("ca"), filepath.Join(t.TempDir(), "node.pem")
	c.must(os.WriteFile(file, ca.Issue("node", "old.example.com").PEM(), 0o600))
	c.nodes[0].Shutdown(t)
	addr := c.startWithTLS(1, file)
	c.namesWhileRepeating(func() {
		if conn, err := tls.Dial("tcp", addr, ca.ClientConfig("new.example.com", nil)); err == nil {
			conn.Close()
			t.Fatal("the client has accepted the certificate of another host, want it to end the handshake")
		}
	}, `connected to new.example.com, and the certificate is valid only for ["old.example.com"]`)
	c.record("a client rejects the certificate")
}

func TestDoctorNamesANodeOfAnotherCluster(t *testing.T) {
	c := newCluster(t, 1)
	var stranger harness.Node
	c.must(stranger.Start(t.TempDir(), "cluster.id=another", "node.id=2", "process.roles=broker",
		"listeners=PLAINTEXT://"+harness.FreeAddr(t), "controller.listener.names=CONTROLLER",
		harness.Voters(c.nodes[0].ControllerAddr)))
	t.Cleanup(stranger.Kill)
	c.prints("stele doctor", "INCONSISTENT_CLUSTER_ID")
}
