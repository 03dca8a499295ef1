package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// tieredNode is a node with SASL and ACLs whose store is a directory. The user admin is a super user.
type tieredNode struct {
	*node.Node
	t          *testing.T
	addr, user string // user is the path of a client configuration
}

func startTiered(t *testing.T, store string, settings ...string) *tieredNode {
	t.Helper()
	n, err := startFor(t.Context(), t.TempDir(), append([]string{
		"cluster.id=tiered", "remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + store,
		"remote.log.manager.task.interval.ms=20", "remote.log.storage.snapshot.interval.ms=100",
		"remote.log.storage.snapshot.credentials.enable=true", "offsets.topic.num.partitions=2",
		"transaction.state.log.num.partitions=1", "group.initial.rebalance.delay.ms=0",
		"listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256", "inter.broker.listener.name=PLAINTEXT",
		"sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" ` +
			`password="pw" user_admin="pw" user_eve="pw";`,
		"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:admin",
	}, settings...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	return (&tieredNode{Node: n, t: t, addr: n.Addr("PLAINTEXT").String()}).as("admin")
}

func (n tieredNode) as(user string) *tieredNode {
	n.user = filepath.Join(n.t.TempDir(), "client.properties")
	text := "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.password=pw\nsasl.username=" + user
	n.must(os.WriteFile(n.user, []byte(text), 0o600))
	return &n
}

func (n *tieredNode) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// try runs a command, and checks its exit status and that its output has all the words.
func (n *tieredNode) try(line string, status int, words ...string) (string, error) {
	r := runAt(n.addr, "x\n", append(strings.Fields(line), "--command-config", n.user)...)
	matches, text := r.status == status, strings.Join(strings.Fields(r.out+r.err), " ")
	for _, word := range words {
		matches = matches && strings.Contains(text, word)
	}
	if !matches {
		return "", fmt.Errorf("stele %s: status %d, want %d and %q:\n%s%s", line, r.status, status, words, r.out, r.err)
	}
	return r.out, nil
}

func (n *tieredNode) expect(line string, status int, words ...string) string {
	n.t.Helper()
	out, err := n.try(line, status, words...)
	n.must(err)
	return out
}

func (n *tieredNode) await(line string, status int, words ...string) {
	n.t.Helper()
	harness.Eventually(n.t, time.Minute, 20*time.Millisecond, func() error {
		_, err := n.try(line, status, words...)
		return err
	})
}

func (n *tieredNode) client(options ...kgo.Opt) *kgo.Client {
	e := &command.Env{Bootstrap: []string{n.addr}, CommandConfig: n.user}
	c, _, err := e.Connect(newRoot(&command.Env{}).Flags(), append(options, kgo.DefaultProduceTopic("orders"),
		kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	n.must(err)
	n.t.Cleanup(c.Close)
	return c
}

// send writes records that fill one segment each, and returns the last.
func (n *tieredNode) send(c *kgo.Client, keys ...string) (last *kgo.Record) {
	for _, key := range keys {
		last = &kgo.Record{Key: []byte(key), Value: make([]byte, 900)}
		n.must(c.ProduceSync(n.t.Context(), last).FirstErr())
	}
	return last
}

func (n *tieredNode) commit(group, topic string, offset int64) {
	offsets := kadm.Offsets{}
	offsets.Add(kadm.Offset{Topic: topic, At: offset, Metadata: "note"})
	n.must(kadm.NewClient(n.client()).CommitAllOffsets(n.t.Context(), group, offsets))
}

const createOrders = "topic create orders -c remote.storage.enable=true -c internal.segment.bytes=1024 " +
	"-c local.retention.bytes=1"

// lostCluster returns a store and the running cluster that wrote it. The topic orders has the records a to e, of which
// the last is not uploaded.
func lostCluster(t *testing.T, settings ...string) (store string, old *tieredNode) {
	store = t.TempDir()
	old = startTiered(t, store, settings...)
	old.expect(createOrders, 0)
	old.expect("topic create plain -p 2 -c cleanup.policy=compact", 0)
	old.send(old.client(), "a", "b", "c", "d", "e")
	old.commit("behind", "orders", 2)
	old.commit("ahead", "orders", 5)
	old.commit("behind", "plain", 7)
	adm := kadm.NewClient(old.client())
	_, err := adm.CreateACLs(t.Context(), kadm.NewACLs().Allow("User:alice", "User:eve").Topics("orders").
		ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpRead, kadm.OpDescribeConfigs))
	old.must(err)
	_, err = adm.AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: "alice", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "wonder"}})
	old.must(err)
	_, err = adm.AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("alice")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: 1 << 20}},
	}})
	old.must(err)
	_, err = adm.AlterBrokerConfigs(t.Context(), []kadm.AlterConfig{{Name: "log.retention.ms", Value: new("99999999")}})
	old.must(err)
	old.expect("topic create last", 0)
	old.await("backup verify", 0, "orders 0 0-3 4", "3 topics, 4 ACLs, 3 committed offsets")
	return store, old
}

func TestTierStatusVerifyAndDescribe(t *testing.T) {
	t.Parallel()
	store, n := lostCluster(t)
	n.await("backup status", 0, "file://"+store, "orders 0 0-3 4-4", "ago ok")
	n.expect("backup status plain", 1, "plain is not tiered")
	n.expect("group explain behind", 0, "the records below 4 are read from the remote tier")
	eve := n.as("eve")
	eve.expect("topic describe orders", 0, "BACKED UP UNTIL", "0-3 4-4")
	eve.expect("backup status", 1, "CLUSTER_AUTHORIZATION_FAILED")
	if out := eve.expect("backup status orders -o json", 0, "remoteEndOffset"); strings.Contains(out, store) {
		t.Errorf("a client without DESCRIBE on the cluster sees the store's URL:\n%s", out)
	}

	offline := "backup verify --url file://" + store
	n.expect(offline, 2, "--cluster-id", "[tiered]")
	n.expect(offline+" --cluster-id other", 1, "it has objects of cluster tiered")
	segments, _ := filepath.Glob(filepath.Join(n.partitionDir(store, "orders"), "*.segment"))
	file, err := os.OpenFile(segments[1], os.O_WRONLY, 0)
	n.must(err)
	_, err = file.WriteAt([]byte("damage"), 100)
	n.must(errors.Join(err, file.Close()))
	n.expect("backup verify orders", 0)
	n.expect("backup verify orders --data", 1, "offsets 1 to 1", "checksum")
	n.must(errors.Join(os.Remove(segments[2]), os.Truncate(segments[3], 10)))
	n.expect(offline+" --cluster-id tiered", 1, "offsets 2 to 2", filepath.Base(segments[2]), "has 10 bytes",
		"2 problems")
}

func TestSecuredClusterIsRestored(t *testing.T) {
	t.Parallel()
	oldDisk := "log.dirs=" + t.TempDir()
	store, old := lostCluster(t, oldDisk)
	old.expect("backup restore --yes --all", 1, "has not lost its metadata")
	startTiered(t, store, "cluster.id=other").expect("backup restore --yes --all", 1, "needs the same cluster.id")
	startTiered(t, store, "authorizer.class.name=", "super.users=").expect("backup restore --yes --all", 1, "--without-acls")

	// Clients are admitted to the new cluster too early. The store refuses it, and the old cluster is not disturbed.
	n := startTiered(t, store)
	n.expect("cluster admit-applications --yes", 0)
	n.expect(createOrders, 0)
	early := n.send(n.client(), "early")
	n.commit("early", "orders", 1)
	n.await("backup status", 1, "locked out", "which this cluster does not know")
	n.expect("backup restore --yes --all", 1, "another topic named orders exists")
	n.expect("topic delete --yes orders", 0)
	n.as("eve").expect("backup restore --yes --all --cluster-id tiered --url file://"+store, 1, "CLUSTER_AUTHORIZATION_FAILED")
	n.expect("backup restore --yes --all -r 2", 1, "--replication-factor")
	n.await("backup restore --yes --all", 1, "is still running", "--rehearse")
	old.expect("backup status", 0)
	old.Stop()
	n.await("backup restore --all --dry-run", 0, "orders 0 0-3", "group ahead had committed 5", "nothing was changed",
		"producers have already connected")
	n.expect("topic describe orders", 1)

	n.expect("backup restore --yes --all", 1, "has finished", "3 committed offsets", "4 ACLs, 1 quota, 1 credential", "store epoch 1")
	n.expect("topic describe plain", 0, "cleanup.policy=compact")
	n.expect("config get --topic last retention.ms --output json", 0, "99999999")
	n.expect("quota list", 0, "alice")
	n.await("group explain ahead", 0, "a restore lowered the committed offset from 5 to 4")
	n.await("events --kind tier", 0, "topic restored")
	committed, err := kadm.NewClient(n.client()).FetchOffsets(t.Context(), "behind")
	if o := committed["orders"][0]; err != nil || o.At != 2 || o.Metadata != "note" || committed["plain"][0].At != 0 {
		t.Errorf("committed offsets %+v: %v", committed, err)
	}
	// The old cluster issued IDs from the same block as the early producer's.
	if r := n.send(n.client(), "f", "g"); r.Offset != 5+extension.MinGap || r.ProducerID < early.ProducerID+1<<30 {
		t.Errorf("a new record has offset %d and producer ID %d", r.Offset, r.ProducerID)
	}
	alice := n.client(kgo.SASL(scram.Auth{User: "alice", Pass: "wonder"}.AsSha256Mechanism()))
	if ends, err := kadm.NewClient(alice).ListEndOffsets(t.Context(), "orders"); err != nil ||
		ends["orders"][0].Offset != 6+extension.MinGap {
		t.Errorf("the restored user sees %+v: %v", ends, err)
	}

	old = startTiered(t, store, oldDisk)
	old.send(old.client(), "zombie", "zombie")
	old.await("backup status", 1, "taken over by a cluster of store epoch 1")
	old.expect("topic delete --yes orders", 0)
	old.Stop()
	n.await("backup verify orders --data", 0, "orders 0 0-100004")
	n.expect("consume orders --from earliest --stop-at-end --format %k", 0, "a b c d f g")
}

func TestRestoreOfATieredTopicCompletesItsTransactions(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startTiered(t, store)
	old.expect(createOrders, 0)
	old.expect("topic create other -c remote.storage.enable=true", 0)
	committing, aborting := old.client(kgo.TransactionalID("c")), old.client(kgo.TransactionalID("a"))
	old.must(errors.Join(committing.BeginTransaction(), aborting.BeginTransaction()))
	old.send(committing, "c")
	old.send(aborting, "a")
	// The markers share the active segment with this record, so they are not uploaded.
	old.must(committing.ProduceSync(t.Context(), &kgo.Record{Key: []byte("lost"), Value: make([]byte, 500)}).FirstErr())
	old.must(errors.Join(committing.EndTransaction(t.Context(), kgo.TryCommit),
		aborting.EndTransaction(t.Context(), kgo.TryAbort)))
	old.await("backup verify", 0, "orders 0 0-1", "other 0")
	old.Stop()

	n := startTiered(t, store)
	n.expect("backup restore --yes", 2, "--all")
	n.expect("backup restore --yes orders", 1, "first run `stele backup restore --all`")
	n.expect("backup restore --yes --all", 1, "has finished", "up to the last upload", "may lack its records from offset 2 on")
	out := n.expect("consume orders --from earliest --stop-at-end --isolation read_committed --format %k", 0)
	if out != "c\n" {
		t.Errorf("read_committed returned %q", out)
	}
	n.expect("backup restore --yes missing", 1, "no records of a topic missing")
}

// A topic that inherited its retention keeps it in a cluster with other defaults, which would delete its records.
func TestRestoreKeepsInheritedRetention(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startTiered(t, store, "log.retention.hours=-1")
	old.expect(createOrders, 0)
	lastYear := &kgo.Record{Key: []byte("a"), Value: make([]byte, 900), Timestamp: time.Now().AddDate(-1, 0, 0)}
	old.must(old.client().ProduceSync(t.Context(), lastYear).FirstErr())
	old.send(old.client(), "b", "c")
	old.await("backup verify", 0, "orders 0 0-1")
	old.Stop()

	n := startTiered(t, store)
	out := n.expect("backup restore --yes --all", 1, "has finished")
	n.send(n.client(), "d", "e")
	n.await("backup verify", 0, "-2 ") // retention precedes this upload
	n.expect("consume orders --from earliest --stop-at-end --format %k", 0, "a b d e")
	if !strings.Contains(out, "retention.ms=unlimited") || strings.Contains(out, "retention.bytes") {
		t.Errorf("the restore printed:\n%s", out)
	}
}

// forgetWriters removes the owner document, so that the store admits a cluster that has lost its disks.
func (n *tieredNode) forgetWriters(store string) {
	n.must(os.Remove(filepath.Join(store, "tiered", "cluster", "owner")))
}

func TestRepeatedRestoreDoesNotUndoLaterChanges(t *testing.T) {
	t.Parallel()
	store, old := lostCluster(t)
	old.Stop()
	n := startTiered(t, store)
	n.expect("backup restore --yes --all", 1, "has finished", "4 ACLs, 1 quota, 1 credential")
	adm := kadm.NewClient(n.client())
	_, err := adm.DeleteACLs(t.Context(), kadm.NewACLs().Allow("User:eve").AllowHosts().Topics("orders").
		ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAny))
	n.must(err)
	n.expect("user delete --yes alice", 0)
	n.as("eve").await("topic describe orders", 1)

	n.expect("backup restore --yes --all", 1, "has been restored already")
	n.as("eve").expect("topic describe orders", 1)
	if users := n.expect("user list", 0); strings.Contains(users, "alice") {
		t.Errorf("the deleted user is back:\n%s", users)
	}
}

func TestRestoreReportsADamagedPartitionAndSucceedsAfterItsRepair(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ object, lost, keys string }{
		"missing manifest":    {"manifest", "orders 0 rebuilt - -", "a b d"},
		"missing last object": {"*1-0-*.segment", "orders 0 kept - 1-1", "a d"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			store := t.TempDir()
			old := startTiered(t, store)
			old.expect(createOrders, 0)
			old.send(old.client(), "a", "b", "c")
			old.await("backup verify", 0, "orders 0 0-1")
			objects, err := filepath.Glob(filepath.Join(store, "tiered", "*", "0", c.object))
			old.must(err)
			old.expect("topic create other -c remote.storage.enable=true", 0)
			old.await("backup verify", 0, "other 0")
			old.Stop()
			old.must(os.Remove(objects[0]))

			n := startTiered(t, store)
			n.expect("backup restore --all --dry-run", 1, "orders-0 cannot be restored")
			n.expect("backup restore --yes --all", 1, "stele backup repair orders --partition 0")
			n.expect("topic describe other", 1)
			n.expect("backup repair --yes orders --partition 1", 1, "no partition orders-1")
			n.expect("backup repair orders --partition 0 --dry-run", 0, c.lost)
			n.expect("backup repair --yes orders --partition 0", 0, c.lost)
			n.expect("backup restore --yes --all --accept-loss", 1, "has finished")
			if r := n.send(n.client(), "d"); r.Offset != 2+extension.MinGap {
				t.Errorf("the next record got offset %d", r.Offset)
			}
			out := n.expect("consume orders --from earliest --stop-at-end --format %k", 0)
			if got := strings.Join(strings.Fields(out), " "); got != c.keys {
				t.Errorf("consumed %q, want %q", got, c.keys)
			}
		})
	}
}

func TestRepairRejectsANameThatSeveralTopicsHave(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	var n *tieredNode
	var first string
	for i := range 2 { // a cluster that lost its disks creates the topic again
		n = startTiered(t, store)
		n.expect("cluster admit-applications --yes", 0)
		n.expect(createOrders, 0)
		n.send(n.client(), "a", "b", "c")
		var manifests []string
		harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
			if manifests, _ = filepath.Glob(filepath.Join(store, "tiered", "*", "0", "manifest")); len(manifests) <= i {
				return errors.New("the topic has no manifest")
			}
			return nil
		})
		if i == 0 {
			n.await("backup verify", 0, "orders 0 0-1")
			n.Stop()
			n.forgetWriters(store)
			first = filepath.Base(filepath.Dir(filepath.Dir(manifests[0])))
			n.must(os.WriteFile(manifests[0], []byte("corrupt"), 0o600))
		}
	}
	n.await("backup repair orders --partition 0 --dry-run", 2, "--topic-id", first)
	n.expect("backup repair --yes orders --partition 0 --topic-id unknown", 1, "no topic orders with the id unknown")
	n.expect("backup repair --yes orders --partition 0 --topic-id="+first, 0, "orders 0 rebuilt")
}
