package cli

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRepairHasTheLeaderUploadALostObjectAgain(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"delete", "compact"} {
		t.Run(policy, func(t *testing.T) {
			store := t.TempDir()
			n := startBackedUp(t, store)
			n.expect("topic create plain -c cleanup.policy="+policy, 0)
			n.put(n.client(), "plain", "a=1")
			n.expect("backup create first", 0)
			n.put(n.client(), "plain", "b=2")
			n.expect("backup create second", 0)
			topic, _ := n.Image().Topic("plain")
			objects, err := filepath.Glob(filepath.Join(store, "tiered", topic.ID.String(), "0", "*.segment"))
			n.must(err)
			n.must(os.Remove(objects[0]))

			n.expect("backup verify plain", 1, "stele backup repair")
			n.expect("backup repair plain --yes", 0, "gave up 0 offsets")
			n.expect("backup verify plain --data", 0)
			n.expect("backup restore plain --as copy --until second --yes", 0)
			n.expectCommitted("copy", "a b")
		})
	}
}

func TestPartitionThatARestoreHasRemovedCanBeAddedAgain(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	addPartition := func(n *tieredNode) {
		n.expect("topic alter plain --partitions 2 --yes", 0)
		n.await("produce plain --partition 1", 0)
	}
	old := startBackedUp(t, store)
	old.expect("topic create plain", 0)
	old.expect("backup create before", 0)
	addPartition(old)
	old.expect("backup create after", 0)
	old.Kill()

	n := startBackedUp(t, store)
	n.expect("backup restore --all --until before --yes", 0)
	addPartition(n)
	n.expect("backup create again", 0)
}

func TestShorteningTheHistoryOfTheBackupNeedsAConfirmation(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir())
	n.expect("topic create plain", 0)
	expectQuestion := func(change string) {
		t.Helper()
		n.expect("config set --dry-run "+change, 0, "Topic plain would lose history from its backup")
		if _, err := n.try("config set "+change, 0); err == nil {
			t.Errorf("%s was applied, want it rejected without --yes", change)
		}
	}
	expectQuestion("--topic plain remote.log.backup.retention.ms=604800")
	expectQuestion("--all-brokers remote.log.backup.retention.ms=604800")
	n.expect("config set --topic plain remote.log.backup.retention.ms=2592000000", 0)
	expectQuestion("--topic plain --delete remote.log.backup.retention.ms")
}
