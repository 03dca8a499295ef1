package cli

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// followFirstWay runs the first command that `stele recover` offers.
func (n *tieredNode) followFirstWay(arguments, command string) {
	n.t.Helper()
	n.await("recover "+arguments, 0, command)
	offered := regexp.MustCompile(`(?m)^ +stele .*?((topic|backup) [a-z]+ .*)$`).FindStringSubmatch(n.expect("recover "+arguments, 0))
	if offered == nil || !strings.HasPrefix(offered[1], command) {
		n.t.Fatalf("got the first way %q, want %q", offered, command)
	}
	n.expect(offered[1], 0)
}

func TestTheCommandsThatRecoverOffersBringTheRecordsBack(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	n := startBackedUp(t, store)
	n.expect("topic create deleted purged trimmed", 0)
	for _, topic := range []string{"deleted", "purged", "trimmed"} {
		n.put(n.client(), topic, "a=1", "b=1")
	}
	n.awaitBackup()
	n.expect("recover", 0, "Nothing seems to be lost", "Nothing was changed")

	n.expect("topic delete --yes deleted", 0)
	n.followFirstWay("", "topic undelete deleted")
	n.expectCommitted("deleted", "a b")

	n.expect("topic delete --yes purged", 0)
	n.expect("topic purge --yes purged", 0, "The backup keeps", "--erase-backup")
	n.followFirstWay("purged", "backup restore purged")
	n.expectCommitted("purged", "a b")

	n.expect("topic trim trimmed --all --yes", 0)
	n.followFirstWay("trimmed", "backup restore trimmed")
	n.expectCommitted("trimmed.restored", "a b")

	n.Stop()
	before := storeFiles(t, store)
	n.expect("recover --cluster-id tiered --url file://"+store, 0, "The cluster does not respond", "backup restore --all")
	if !maps.Equal(before, storeFiles(t, store)) {
		t.Error("the command has changed the store, want it unchanged")
	}
}

func TestRecoverFindsTheBucketAndTheStandbyOfAStoppedClusterInItsDirectory(t *testing.T) {
	t.Parallel()
	store, dir := t.TempDir(), t.TempDir()
	n := startBackedUp(t, store)
	n.expect("topic create orders", 0)
	n.awaitBackup()
	n.Stop()
	east, west := filepath.Join(dir, "east"), filepath.Join(dir, "west")
	for _, arguments := range [][]string{
		{"--dir", east, "--nodes", harness.FreeAddr(t), "--set", "cluster.id=tiered", "--backup-url", "file://" + store},
		{"--dir", west, "--nodes", harness.FreeAddr(t), "--standby-of", east, "--shared-name", "kafka.example.com"},
	} {
		var out strings.Builder
		if status := execute(t.Context(), append([]string{"init"}, arguments...), nil, &out, &out); status != 0 {
			t.Fatalf("stele init %v: status %d, want 0:\n%s", arguments, status, &out)
		}
	}
	var out strings.Builder
	execute(t.Context(), []string{"recover", "--command-config", filepath.Join(east, "admin.properties")}, nil, &out, &out)
	for _, want := range []string{"backup restore --all", "Did not look at the standby: no broker is reachable"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("got:\n%s\nwant %q", &out, want)
		}
	}
}

func TestAPurgedTopicCanStillBeErasedFromTheBackup(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	n := startBackedUp(t, store)
	n.expect("topic create leaked kept", 0)
	n.put(n.client(), "leaked", "password=1")
	point, objects := n.awaitBackup(), n.partitionDir(store, "leaked")
	n.expect("topic purge leaked --erase-backup --yes", 1, "delete it first")
	n.expect("topic delete --yes leaked", 0)
	n.expect("topic purge --yes leaked", 0)
	n.expect("topic purge leaked --erase-backup --dry-run", 0, "Would erase the topic leaked")
	n.expect("topic purge leaked --erase-backup --yes", 0, "is erased from the backup")
	if left, _ := os.ReadDir(objects); len(left) > 0 {
		t.Errorf("the store still has %v, want the topic erased", left)
	}
	n.expectPointState(point, "lacks an erased topic")
}

func TestAPointIsNotCalledCompleteAfterATopicsHistoryWasShortened(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir())
	n.expect("topic create clicks", 0)
	n.put(n.client(), "clicks", "a=1")
	earlier := n.awaitBackup()
	n.expect("topic trim clicks --all --yes", 0)
	n.expect("config set --topic clicks remote.log.backup.retention.ms=0 --yes", 0)
	n.expectPointState(n.awaitBackup(), "complete")
	n.expect("config set --topic clicks remote.log.backup.retention.ms=604800000", 0)
	n.awaitBackup()
	n.expectPointState(earlier, "may lack expired history")
}

func (n *tieredNode) expectPointState(id, want string) {
	n.t.Helper()
	out := n.expect("backup list --verbose", 0)
	if !regexp.MustCompile(`(?m)^` + id + ` .*  ` + want + `$`).MatchString(out) {
		n.t.Errorf("got:\n%s\nwant point %s in the state %q", out, id, want)
	}
}
