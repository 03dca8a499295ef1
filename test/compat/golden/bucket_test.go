package golden

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const clusterID = "golden"

// startOnBucket starts a node whose store is the directory bucket.
func startOnBucket(t *testing.T, dir, bucket string, set ...string) *node {
	t.Helper()
	return start(t, dir, append([]string{
		"cluster.id=" + clusterID, "remote.log.storage.system.enable=true", "remote.log.storage.url=file://" + bucket,
		"remote.log.manager.task.interval.ms=100", oneTransactionPartition,
	}, set...)...)
}

// command runs the CLI against the node. The error includes its output.
func (n *node) command(t *testing.T, args ...string) error {
	t.Helper()
	output, err := exec.CommandContext(t.Context(), harness.MustBinary(t), append(args, "-b", n.Addr)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("stele %v: %w\n%s", args, err, output)
	}
	return nil
}

// restoreCopy restores a copy of bucket on a new node, because a restore writes to the store.
func restoreCopy(t *testing.T, bucket string) *node {
	t.Helper()
	copied := filepath.Join(t.TempDir(), "bucket")
	if err := os.CopyFS(copied, os.DirFS(bucket)); err != nil {
		t.Fatal(err)
	}
	n := startOnBucket(t, filepath.Join(t.TempDir(), "data"), copied)
	for _, args := range [][]string{{"backup", "verify", "--data"}, {"backup", "restore", "--yes", "--all"}} {
		if err := n.command(t, args...); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func TestTheBucketOfEveryVersionIsRestored(t *testing.T) {
	t.Parallel()
	versions, err := filepath.Glob("testdata/buckets/v*")
	if err != nil || len(versions) == 0 {
		t.Fatal("no golden bucket", err)
	}
	for _, version := range versions {
		t.Run(filepath.Base(version), func(t *testing.T) {
			t.Parallel()
			want, err := os.ReadFile(filepath.Join(version, "state.json"))
			if err != nil {
				t.Fatal(err)
			}
			var expected state
			if err := json.Unmarshal(want, &expected); err != nil {
				t.Fatal(err)
			}
			n := restoreCopy(t, filepath.Join(version, "objects"))
			if got := encode(t, observe(t, n, slices.Sorted(maps.Keys(expected.Topics))...)); got != string(want) {
				t.Errorf("the restored cluster has\n%s\nwant\n%s", got, want)
			}
			for topic, state := range expected.Topics {
				later := &kgo.Record{Topic: topic, Key: []byte("k"), Value: []byte("from a later version")}
				if r, err := n.client(t).ProduceSync(t.Context(), later).First(); err != nil || r.Offset <= state.End {
					t.Errorf("%s: an append got offset %d, want a gap after %d: %v", topic, r.Offset, state.End, err)
				}
			}
		})
	}
}

// TestWriteBucket records the golden bucket named by -update. It has a tiered, a compacted and an ordinary topic, each
// with two leader epochs, an aborted and a committed transaction, and a committed offset. The expected state is that of
// the cluster that wrote it.
func TestWriteBucket(t *testing.T) {
	if *update == "" {
		t.Skip("-update=VERSION writes a version's bucket")
	}
	target := filepath.Join("testdata", "buckets", *update)
	if _, err := os.Stat(target); err == nil {
		t.Fatalf("%s is there: a version's bucket is never written again", target)
	}
	dir, bucket := filepath.Join(t.TempDir(), "data"), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 2*timeout)
	defer cancel()
	const interval = 2 * time.Second
	backup := fmt.Sprint("remote.log.backup.interval.ms=", interval.Milliseconds())
	configs := map[string]map[string]*string{
		"compacted": {"cleanup.policy": new("compact"), "min.compaction.lag.ms": new("9000000000000")},
		"ordinary":  {},
		"tiered":    {"remote.storage.enable": new("true")},
	}
	topics := slices.Sorted(maps.Keys(configs))

	n := startOnBucket(t, dir, bucket, backup)
	for _, topic := range topics {
		if _, err := kadm.NewClient(n.client(t)).CreateTopic(ctx, 1, 1, configs[topic], topic); err != nil {
			t.Fatal(err)
		}
	}
	writeTransactions(ctx, t, n, topics)
	n.Shutdown(t)

	n = startOnBucket(t, dir, bucket, backup)
	commits := kadm.Offsets{}
	for _, topic := range topics {
		r := &kgo.Record{Topic: topic, Key: []byte("last"), Value: []byte("after a restart")}
		if err := n.client(t).ProduceSync(ctx, r).FirstErr(); err != nil {
			t.Fatal(err)
		}
		commits.Add(kadm.Offset{Topic: topic, At: r.Offset, LeaderEpoch: 0, Metadata: "by hand"})
	}
	if err := kadm.NewClient(n.client(t)).CommitAllOffsets(ctx, goldenGroup, commits); err != nil {
		t.Fatal(err)
	}
	want := encode(t, observe(t, n, topics...))
	if err := n.command(t, "backup", "create", "golden"); err != nil {
		t.Fatal(err)
	}
	n.Shutdown(t)

	if got := encode(t, observe(t, restoreCopy(t, bucket), topics...)); got != want {
		t.Fatalf("the restored cluster has\n%s\nwant\n%s", got, want)
	}
	objects := filepath.Join(bucket, clusterID) // without the lock files of the store
	if err := os.CopyFS(filepath.Join(target, "objects", clusterID), os.DirFS(objects)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(target, "state.json"), []byte(want), 0o600); err != nil {
		t.Fatal(err)
	}
}

// writeTransactions writes one record to each topic in an aborted transaction, and one in a committed transaction.
func writeTransactions(ctx context.Context, t *testing.T, n *node, topics []string) {
	t.Helper()
	client := n.client(t, kgo.TransactionalID("golden"))
	for _, outcome := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		if err := client.BeginTransaction(); err != nil {
			t.Fatal(err)
		}
		for _, topic := range topics {
			text := fmt.Append(nil, "committed: ", outcome)
			if err := client.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: text, Value: text}).FirstErr(); err != nil {
				t.Fatal(err)
			}
		}
		if err := client.EndTransaction(ctx, outcome); err != nil {
			t.Fatal(err)
		}
	}
}
