//go:build interop

package migration

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/migrate"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
	"github.com/stelelog/stele/test/harness/reference"
)

const (
	clusterID = "bWlncmF0aW9uLXRlc3QtMQ"
	runbook   = "../../../../docs/how-to/migrate.md"
)

// TestCombinedPlaintext migrates three combined Kafka nodes with a static quorum to Stele and back.
func TestCombinedPlaintext(t *testing.T) {
	c := newCluster(t, "broker,controller", "broker,controller", "broker,controller")
	c.configure("PLAINTEXT", c.staticQuorum())
	c.startKafkaCluster(func(*node) []string { return nil })
	seeds := kgo.SeedBrokers(c.brokers()...)
	c.roundTrip(c.client(seeds), startLoad(t, c.dir, seeds))
}

// TestDedicatedSecured migrates three Kafka controllers with a dynamic quorum and three brokers to Stele and back. All
// listeners use SASL_SSL. The load authenticates with SCRAM and depends on ACLs.
func TestDedicatedSecured(t *testing.T) {
	c := newCluster(t, "controller", "controller", "controller", "broker", "broker", "broker")
	ca := pki.NewCA("migration")
	write := func(name string, content []byte) string {
		must(t, os.WriteFile(filepath.Join(c.dir, name), content, 0o600))
		return filepath.Join(c.dir, name)
	}
	const modules = "org.apache.kafka.common.security."
	const login = modules + `plain.PlainLoginModule required username="admin" password="secret"`
	trust := "ssl.truststore.type=PEM\nssl.truststore.location=" + write("ca.pem", ca.CertificatePEM())
	c.configure("CLIENT", c.dynamicQuorum(), trust,
		"listener.security.protocol.map=CLIENT:SASL_SSL,CONTROLLER:SASL_SSL", "inter.broker.listener.name=CLIENT",
		"ssl.keystore.type=PKCS12", "ssl.keystore.password=secret",
		"ssl.keystore.location="+write("node.p12", ca.Issue("node", "127.0.0.1").PKCS12("secret")),
		"sasl.enabled.mechanisms=PLAIN", "listener.name.client.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		"sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		"listener.name.controller.plain.sasl.jaas.config="+login+` user_admin="secret";`,
		"listener.name.client.plain.sasl.jaas.config="+login+` user_admin="secret";`,
		"listener.name.client.scram-sha-256.sasl.jaas.config="+modules+"scram.ScramLoginModule required;",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:admin")
	c.flags = append(c.flags, "--command-config", write("admin.properties",
		[]byte("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.jaas.config="+login+";\n"+trust)))
	voters := c.controllers(func(n *node) string {
		return fmt.Sprintf("%d@%s:%s", n.id, n.controller, kafka.UUID{0: 8, 15: byte(n.id)})
	})
	c.startKafkaCluster(func(n *node) []string {
		if n.controller == "" {
			return nil
		}
		return []string{"--initial-controllers", voters, "--add-scram", "SCRAM-SHA-256=[name=app,password=secret]"}
	})

	seeds := kgo.SeedBrokers(c.brokers()...)
	dialer := kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dialRetriable(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, ca.ClientConfig("127.0.0.1", nil)), nil
	})
	superuser := c.client(seeds, dialer, kgo.SASL(plain.Auth{User: "admin", Pass: "secret"}.AsMechanism()))
	_, err := kadm.NewClient(superuser).CreateACLs(t.Context(), kadm.NewACLs().Allow("User:app").AllowHosts("*").
		Topics("input", "output").Groups("copier", "reader").TransactionalIDs("copier").
		ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAll))
	must(t, err)
	c.await("migrate", "status")
	c.roundTrip(superuser,
		startLoad(t, c.dir, seeds, dialer, kgo.SASL(scram.Auth{User: "app", Pass: "secret"}.AsSha256Mechanism())))
}

func (c *cluster) client(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(options...)
	must(c.T, err)
	c.Cleanup(client.Close)
	return client
}

// startKafkaCluster formats and starts all nodes, and waits until they are in sync.
func (c *cluster) startKafkaCluster(formatArgs func(*node) []string) {
	must(c.T, harness.Each(c.nodes, func(_ int, n *node) error {
		_, err := reference.Run(c.Context(), append([]string{
			"tool", "StorageTool", "format", "-t", clusterID, "-c", n.path("server.properties"),
		}, formatArgs(n)...)...)
		return err
	}))
	// Kafka brokers that see the first elections of a dynamic quorum sometimes fail to reach its leader afterwards.
	for _, n := range c.nodes {
		if n.controller != "" {
			c.startKafka(n)
		}
	}
	for _, n := range c.nodes {
		if n.controller == "" {
			c.awaitKafkaControllers()
			c.startKafka(n)
		}
	}
	c.await("doctor", "--in-sync", "--wait", "5s", "--timeout", "10s", "--brokers", "3")
}

func (c *cluster) awaitKafkaControllers() {
	harness.Eventually(c.T, stepTimeout, pollInterval, func() error {
		for _, n := range c.nodes {
			log, _ := os.ReadFile(n.path("server.log"))
			if n.controller != "" && !strings.Contains(string(log), reference.StartedLine) {
				return fmt.Errorf("controller %d has not started", n.id)
			}
		}
		return nil
	})
}

// roundTrip follows the runbook in both directions.
func (c *cluster) roundTrip(superuser *kgo.Client, l *load) {
	for _, to := range []migrate.Software{migrate.Stele, migrate.Kafka} {
		out := c.await("migrate", "check", "--to", string(to))
		c.Logf("stele migrate check --to %s\n%s", to, out)
		if !strings.Contains(string(out), "becomes the only voter") {
			c.Error("check does not name the risk of the single voter")
		}
		for taken := 0; ; taken++ {
			var r migrate.Report
			status := c.await("migrate", "status", "--to", string(to), "--wait", "5s", "--output", "json")
			must(c.T, json.Unmarshal(status, &r))
			l.flows()
			if len(r.Steps) == 0 {
				c.checkComplete(r, superuser)
				break
			}
			if taken > 4*len(c.nodes) {
				c.Fatalf("the migration does not end: %+v", r)
			}
			for _, task := range r.Steps[0].Tasks {
				l.enter(task.Summary)
				c.tryWrongOrder(r, task, superuser)
				c.perform(task)
			}
		}
	}
	l.finish()
}

// checkComplete expects every node to run the new software and every controller to vote, and the quorum to commit.
func (c *cluster) checkComplete(r migrate.Report, superuser *kgo.Client) {
	if len(r.Nodes) != len(c.nodes) {
		c.Fatalf("status has the nodes %+v", r.Nodes)
	}
	for i, n := range r.Nodes {
		if n.Software != r.To || n.Voter != (c.nodes[i].controller != "") {
			c.Fatalf("after the migration to %s: %+v", r.To, n)
		}
	}
	_, err := kadm.NewClient(superuser).CreateTopic(c.Context(), 1, 3, nil, "created-on-"+string(r.To))
	must(c.T, err)
}

// perform runs the command that status printed, which the runbook must also have.
func (c *cluster) perform(task migrate.Task) {
	words := strings.Fields(task.Command)
	documented := strings.NewReplacer(" "+strings.Join(c.flags, " "), "").Replace(task.Command)
	if task.Action == migrate.AddVoter || task.Action == migrate.RemoveVoter {
		documented = documented[:strings.LastIndex(documented, " ")]
	}
	if !slices.ContainsFunc(harness.CodeBlocks(c.T, runbook, ""), func(b harness.CodeBlock) bool {
		return strings.Contains(b.Text, documented)
	}) {
		c.Errorf("the runbook lacks the command %q", documented)
	}
	switch task.Action {
	case migrate.Switch:
		n := c.nodes[task.Node-1]
		c.stop(n)
		if strings.Contains(task.Summary, "instead of controller.quorum.voters") {
			text, err := os.ReadFile(n.path("server.properties"))
			must(c.T, err)
			text = []byte(strings.Replace(string(text), c.staticQuorum(), c.dynamicQuorum(), 1))
			must(c.T, os.WriteFile(n.path("server.properties"), text, 0o600))
		}
		if task.Software == migrate.Kafka {
			c.startKafka(n)
		} else {
			c.startStele(n, harness.MustBinary(c.T), words[1:]...)
		}
	case migrate.BackUp:
		n := c.nodes[task.Node-1]
		out, err := c.stele(n.dir, append(words[1:], "--output", "json")...)
		must(c.T, err)
		var written struct{ Backup string }
		must(c.T, json.Unmarshal(out, &written))
		restored := c.TempDir()
		must(c.T, exec.Command("tar", "-xf", n.path(written.Backup), "-C", restored).Run())
		report, err := c.stele(n.dir, "quorum", "report", "--config", "server.properties",
			"--set", "log.dirs="+restored)
		if must(c.T, err); !strings.Contains(string(report), `"records"`) {
			c.Fatalf("quorum recovery finds no metadata in the backup: %s", report)
		}
	case migrate.UpgradeQuorum, migrate.RemoveVoter:
		_, err := c.stele(c.dir, append(words[1:], "--yes")...) // an operator would answer the question
		must(c.T, err)
	default:
		_, err := c.stele(c.dir, words[1:]...)
		must(c.T, err)
	}
}

// tryWrongOrder takes the steps that must not come before task, and expects each to be rejected with nothing changed.
func (c *cluster) tryWrongOrder(r migrate.Report, task migrate.Task, superuser *kgo.Client) {
	leader := r.Nodes[slices.IndexFunc(r.Nodes, func(n migrate.Node) bool { return n.Leader })]
	switch {
	case r.To == migrate.Stele && (task.Action == migrate.UpgradeQuorum || task.Action == migrate.RemoveVoter):
		for _, n := range r.Nodes {
			if n.Voter {
				c.expectVoterRejected(c.nodes[n.ID-1])
			}
		}
	case task.Action == migrate.Switch && task.Node == leader.ID:
		other := r.Nodes[slices.IndexFunc(r.Nodes, func(n migrate.Node) bool { return n.Controller != "" && !n.Voter })]
		_, err := c.admin("quorum", "add", other.Controller)
		if err == nil || !strings.Contains(err.Error(), "cannot vote together") {
			c.Fatalf("adding a voter of the other software: %v", err)
		}
		if _, err := c.admin("quorum", "remove", "--yes", fmt.Sprint(leader.ID)); err == nil {
			c.Fatal("the last voter was removed")
		}
		// kafka-metadata-quorum.sh has no check of its own.
		q, err := brokers.RequestQuorum(c.Context(), superuser)
		must(c.T, err)
		req := kmsg.NewPtrAddRaftVoterRequest()
		req.VoterID, req.TimeoutMillis = other.ID, 5000
		meta, err := os.ReadFile(c.nodes[other.ID-1].path("data/meta.properties"))
		must(c.T, err)
		_, id, _ := strings.Cut(string(meta), "directory.id=")
		req.VoterDirectoryID, err = kafka.ParseUUID(strings.Fields(id)[0])
		must(c.T, err)
		addr, err := net.ResolveTCPAddr("tcp", other.Controller)
		must(c.T, err)
		req.Listeners = []kmsg.AddRaftVoterRequestListener{
			{Name: "CONTROLLER", Host: "127.0.0.1", Port: uint16(addr.Port)},
		}
		resp, err := req.RequestWith(c.Context(), superuser)
		if must(c.T, err); resp.ErrorCode == 0 || len(q.CurrentVoters) != 1 {
			c.Fatalf("AddRaftVoter for the other software: %v; voters %+v", kerr.ErrorForCode(resp.ErrorCode),
				q.CurrentVoters)
		}
	}
}

// expectVoterRejected starts Stele on a copy of a Kafka voter's metadata, which saves a restart of Kafka.
func (c *cluster) expectVoterRejected(n *node) {
	copied := c.TempDir()
	cp := exec.Command("cp", "-r", n.path("data/meta.properties"), n.path("data/__cluster_metadata-0"), copied)
	must(c.T, cp.Run())
	list := func() (files []string) {
		must(c.T, filepath.WalkDir(copied, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || d.Name() == ".lock" {
				return err
			}
			info, err := d.Info()
			if err == nil {
				files = append(files, fmt.Sprint(path, info.Size(), info.ModTime()))
			}
			return err
		}))
		return files
	}
	before, variants := list(), [][]string{nil}
	if n.broker != "" {
		variants = append(variants, []string{"process.roles=broker", "listeners=PLAINTEXT://" + n.broker})
	}
	for _, settings := range variants {
		_, err := c.stele(n.dir, append([]string{"serve", "--config", "server.properties"},
			harness.SetFlags(append(settings, "log.dirs="+copied)...)...)...)
		// A broker's configuration may not name itself as a static voter, which also rejects the start.
		if err == nil || (!strings.Contains(err.Error(), "still a voter") &&
			(settings == nil || !strings.Contains(err.Error(), "controller.quorum.voters"))) {
			c.Fatalf("starting Stele on voter %d with %v: %v", n.id, settings, err)
		}
	}
	if after := list(); !slices.Equal(before, after) {
		c.Fatalf("a rejected start changed the files from\n%q\nto\n%q", before, after)
	}
}
