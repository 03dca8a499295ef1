package golden

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// declarations is the cluster.yaml of the primary.
const declarations = `
topics:
  orders: {partitions: 1}
  mistake: {partitions: 1}
applications:
  billing: {reads: [orders], maxDelay: 5m, passwordFile: billing.password}
quotas:
  - {user: billing, limits: {consumer_byte_rate: 1MB}}
`

const orderSchema = `{"type":"record","name":"Order","fields":[{"name":"amount","type":"long"}]}`

// startSite starts a node with ACLs and a schema registry.
func startSite(t *testing.T, dir string) *node {
	t.Helper()
	return start(t, dir, oneTransactionPartition, "share.coordinator.state.topic.num.partitions=1",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
		"schema.registry.listen=127.0.0.1:0")
}

// try runs the CLI with some standard input. The error is set unless the command succeeds and prints all texts.
func try(t *testing.T, input, command string, texts ...string) (string, error) {
	t.Helper()
	process := exec.CommandContext(t.Context(), harness.MustBinary(t), strings.Fields(command)...)
	process.Stdin = strings.NewReader(input)
	bytes, err := process.CombinedOutput()
	output := string(bytes)
	isComplete := true
	for _, text := range texts {
		isComplete = isComplete && strings.Contains(output, text)
	}
	return output, harness.Expect(err == nil && isComplete, "stele %s ended with %v, and printed:\n%s\nwant success and %q",
		command, err, output, texts)
}

func run(t *testing.T, input, command string, texts ...string) string {
	t.Helper()
	output, err := try(t, input, command, texts...)
	if err != nil {
		t.Fatal(err)
	}
	return output
}

func (n *node) expect(t *testing.T, command string, texts ...string) {
	t.Helper()
	run(t, "", command+" -b "+n.Addr, texts...)
}

func (n *node) await(t *testing.T, command string, texts ...string) {
	t.Helper()
	harness.Eventually(t, timeout, 100*time.Millisecond, func() error {
		_, err := try(t, "", command+" -b "+n.Addr, texts...)
		return err
	})
}

func (n *node) produce(t *testing.T, topic, lines string) {
	t.Helper()
	run(t, lines, "produce "+topic+" -b "+n.Addr)
}

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// forEachSite runs a test with a copy of each version's sites.
func forEachSite(t *testing.T, test func(t *testing.T, dir string)) {
	t.Helper()
	versions, err := filepath.Glob("testdata/sites/v*")
	if err != nil || len(versions) == 0 {
		t.Fatal("no golden sites", err)
	}
	for _, version := range versions {
		t.Run(filepath.Base(version), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(version)); err != nil {
				t.Fatal(err)
			}
			test(t, dir)
		})
	}
}

func TestThePrimaryOfEveryVersionKeepsItsAccessSchemasAndShareGroups(t *testing.T) {
	t.Parallel()
	forEachSite(t, func(t *testing.T, dir string) {
		primary := startSite(t, filepath.Join(dir, "primary"))
		primary.expect(t, "user list", "billing")
		primary.expect(t, "acl list", "User:billing", "orders")
		primary.expect(t, "quota list", "billing", "consumer_byte_rate")
		primary.expect(t, "apply --export", "maxDelay: 5m")
		primary.expect(t, "schema show orders-value", "amount")
		primary.expect(t, "consume orders --from earliest --stop-at-end --format %o:%v", "0:one\n1:two\n2:three\n100003:four")
		primary.expect(t, "consume orders --share-group workers --count 1", "four")
	})
}

func TestTheQuorumReportOfEveryVersionCanBeRecoveredFrom(t *testing.T) {
	t.Parallel()
	forEachSite(t, func(t *testing.T, dir string) {
		data := filepath.Join(dir, "primary")
		run(t, "", "quorum recover --yes --data-dir "+data+" "+filepath.Join(dir, "report.json"))
		startSite(t, data).expect(t, "consume orders --from earliest --stop-at-end", "one\ntwo\nthree\nfour")
	})
}

// The primary does not run, so the promotion has only the restore point that the standby has stored.
func TestTheStandbyOfEveryVersionCanBePromotedByForce(t *testing.T) {
	t.Parallel()
	forEachSite(t, func(t *testing.T, dir string) {
		standby := startSite(t, filepath.Join(dir, "standby"))
		standby.expect(t, "mirror promote east --force --exact --yes", "restore point")
		standby.produce(t, "orders", "promoted\n")
		standby.expect(t, "consume orders --group billing --count 2", "three\npromoted")
	})
}

// TestWriteSites records a primary and its standby for the version named by -update. The primary has an application, a
// schema, a share group, a deleted topic, and the gap of a quorum recovery. The standby has a link with a restore point.
func TestWriteSites(t *testing.T) {
	if *update == "" {
		t.Skip("-update=VERSION writes a version's sites")
	}
	target := filepath.Join("testdata", "sites", *update)
	if _, err := os.Stat(target); err == nil {
		t.Fatalf("%s is there: a version's sites are never written again", target)
	}
	kept, scratch := t.TempDir(), t.TempDir()
	primary, standby := startSite(t, filepath.Join(kept, "primary")), startSite(t, filepath.Join(kept, "standby"))
	writeFile(t, filepath.Join(scratch, "billing.password"), "only for this test")
	primary.expect(t, "apply "+writeFile(t, filepath.Join(scratch, "cluster.yaml"), declarations))
	primary.expect(t, "schema register orders-value "+writeFile(t, filepath.Join(scratch, "order.avsc"), orderSchema))
	primary.expect(t, "topic delete mistake --yes")
	primary.produce(t, "orders", "one\ntwo\nthree\n")
	primary.expect(t, "consume orders --group billing --from earliest --count 2", "two")
	primary.expect(t, "config set --group workers share.auto.offset.reset=earliest")
	primary.expect(t, "consume orders --share-group workers --count 3", "three")

	standby.expect(t, "mirror create east --acls --source "+primary.Addr)
	standby.await(t, "consume orders --from earliest --stop-at-end", "three")
	standby.await(t, "mirror promote east --force --exact --dry-run", "restore point")
	standby.await(t, "group describe billing", "orders")
	standby.Shutdown(t)
	primary.Shutdown(t)

	report := "quorum report --data-dir " + primary.Dir
	run(t, run(t, "", report), "quorum recover --yes --data-dir "+primary.Dir+" -")
	primary.Run(t)
	primary.produce(t, "orders", "four\n")
	primary.Shutdown(t)
	writeFile(t, filepath.Join(kept, "report.json"), run(t, "", report))

	for _, site := range []*node{primary, standby} {
		verify(t, site.Dir)
		removeEmptyFiles(site.Dir)
	}
	for _, pattern := range []string{"primary/" + extension.FileMinQuorumEpoch, "standby/" + extension.FileMirrorPointPrefix + "*"} {
		if found, _ := filepath.Glob(filepath.Join(kept, pattern)); len(found) == 0 {
			t.Fatalf("found no %s, want that file to be recorded", pattern)
		}
	}
	if err := os.CopyFS(target, os.DirFS(kept)); err != nil {
		t.Fatal(err)
	}
}
