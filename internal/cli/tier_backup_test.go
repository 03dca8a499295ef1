package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
)

// startBackedUp starts a node with backup and quick compaction.
func startBackedUp(t *testing.T, store string, settings ...string) *tieredNode {
	return startTiered(t, store, append([]string{
		"remote.log.backup.interval.ms=1000", "log.cleaner.backoff.ms=20", "log.cleaner.min.cleanable.ratio=0",
		"log.segment.delete.delay.ms=0", "share.coordinator.state.topic.num.partitions=1",
	}, settings...)...)
}

// put writes records such as "key=value". One without a value is a tombstone.
func (n *tieredNode) put(c *kgo.Client, topic string, records ...string) {
	n.t.Helper()
	for _, text := range records {
		r := &kgo.Record{Topic: topic}
		key, value, hasValue := strings.Cut(text, "=")
		r.Key = []byte(key)
		if hasValue {
			r.Value = []byte(value)
		}
		n.must(c.ProduceSync(n.t.Context(), r).FirstErr())
	}
}

// awaitBackup takes a restore point with everything that was written so far, and returns its ID.
func (n *tieredNode) awaitBackup() string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Minute)
	defer cancel()
	id, err := backup.CreateRestorePoint(ctx, n.client(), "test-"+rand.Text(), nil)
	n.must(err)
	return id
}

// partitionDir returns the directory of a topic's partition 0 in a store.
func (n *tieredNode) partitionDir(store, topic string) string {
	topics, err := kadm.NewClient(n.client()).ListTopicsWithInternal(n.t.Context(), topic)
	n.must(err)
	return filepath.Join(store, "tiered", kafka.UUID(topics[topic].ID).String(), "0")
}

// expectCommitted checks the keys that a read_committed consumer gets.
func (n *tieredNode) expectCommitted(topic, want string) {
	n.t.Helper()
	out := n.expect("consume "+topic+" --from earliest --stop-at-end --isolation read_committed --format %k", 0)
	if got := strings.Join(strings.Fields(out), " "); got != want {
		n.t.Errorf("topic %s has the committed keys %q, want %q", topic, got, want)
	}
}

// storeFiles returns the content of each file in a store.
func storeFiles(t *testing.T, store string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(store, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		files[path] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestBackupRestoresEveryKindOfTopicAndGroup(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect(createOrders, 0)
	for _, topic := range []string{
		"plain", "payments", "scratch -c remote.log.backup.enable=false",
		"table -c cleanup.policy=compact -c internal.segment.bytes=1024 -c delete.retention.ms=0",
	} {
		old.expect("topic create "+topic, 0)
	}
	c := old.client()
	old.send(c, "a", "b")
	old.put(c, "scratch", "x=1")
	old.put(c, "plain", "deleted=1", "b=1", "c=1")
	old.must(second(kadm.NewClient(c).DeleteRecords(t.Context(), kadm.Offsets{"plain": {0: {Topic: "plain", At: 1}}})))
	old.commit("reader", "plain", 2)
	share := groups.Membership{Group: "queue", Protocol: groups.ShareProtocol}
	old.must(share.SetOffsets(t.Context(), kadm.NewClient(c), kadm.Offsets{"plain": {0: {Topic: "plain", At: 2}}}))

	// The backup has the value of a key, and then misses its tombstone.
	old.put(c, "table", "gone=1", "kept=1")
	old.awaitBackup()
	old.put(c, "table", "gone")
	harness.Eventually(t, time.Minute, time.Millisecond, func() error {
		old.put(c, "table", "filler="+strings.Repeat("x", 900))
		if out := old.expect("consume table --from earliest --stop-at-end --format %k", 0); strings.Contains(out, "gone") {
			return errors.New("want compaction to remove the tombstone")
		}
		return nil
	})

	// The last stable offset stays inside a committed and an aborted transaction.
	committing, aborting, open := old.client(kgo.TransactionalID("c")), old.client(kgo.TransactionalID("a")),
		old.client(kgo.TransactionalID("o"))
	old.must(errors.Join(committing.BeginTransaction(), aborting.BeginTransaction(), open.BeginTransaction()))
	old.awaitBackup()
	old.put(committing, "payments", "committed=1")
	old.put(aborting, "payments", "aborted=1")
	old.put(open, "payments", "open=1")
	old.must(errors.Join(committing.EndTransaction(t.Context(), kgo.TryCommit), aborting.EndTransaction(t.Context(), kgo.TryAbort)))
	old.awaitBackup()
	old.Stop()

	n := startTiered(t, store, "share.coordinator.state.topic.num.partitions=1")
	n.expect("backup restore --yes --all", 0, "Restored 5 topics and 2 groups to",
		"scratch all - - no remote records", "this cluster is not backed up")
	n.expectCommitted("orders", "a b")
	n.expectCommitted("plain", "b c")
	n.expectCommitted("payments", "committed")
	n.expectCommitted("scratch", "")
	// The backup may still have the tombstone, with or without the value. The value precedes the key kept, and the tombstone
	// follows it.
	out := n.expect("consume table --from earliest --stop-at-end --format %k", 0)
	before, after, isKept := strings.Cut(out, "kept")
	if isBack := strings.Contains(before, "gone") && !strings.Contains(after, "gone"); isBack || !isKept {
		t.Errorf("want the key kept and not the deleted one, got %s", out)
	}
	adm := kadm.NewClient(n.client())
	for _, group := range []groups.Membership{{Group: "reader"}, share} {
		if offsets, _, err := group.Offsets(t.Context(), adm); err != nil || offsets["plain"][0].At != 2 {
			t.Errorf("group %s has the offsets %+v (%v), want 2", group.Group, offsets, err)
		}
	}

	// The restored cluster continues the backup, which a third one can be restored from.
	n.expect("config set --all-brokers remote.log.backup.interval.ms=1000", 0)
	n.put(n.client(), "plain", "d=1")
	n.put(n.client(), "payments", "later=1")
	n.await("backup verify --data", 0, "plain 0 1-100003", "payments 0 0-100006")
	n.awaitBackup()
	n.await("backup status", 0)
	n.Stop()
	third := startTiered(t, store)
	third.expect("backup restore --yes --all", 0, "store epoch 2")
	third.expectCommitted("plain", "b c d")
	third.expectCommitted("payments", "committed later")
}

func second[T any](_ T, err error) error { return err }

func TestRehearsalChangesNothingInTheStore(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect(createOrders, 0)
	old.expect("topic create plain", 0)
	old.send(old.client(), "a", "b", "c")
	old.put(old.client(), "plain", "a=1")
	old.commit("reader", "orders", 2)
	old.awaitBackup()
	old.expect("backup restore --all --rehearse", 1, "remote.log.storage.read.only=true on every broker")
	old.Stop()
	before := storeFiles(t, store)

	n := startBackedUp(t, store, "remote.log.storage.read.only=true")
	n.expect("backup restore --yes --all", 1, "pass --rehearse")
	n.expect("backup restore --all --rehearse", 0, "1 committed offset", "the store is unchanged")
	// Its first producer gets the ID and the sequence numbers of the old cluster's first.
	n.send(n.client(), "d")
	n.expectCommitted("orders", "a b c d")
	n.expectCommitted("plain", "a")
	n.expect("backup restore --all --rehearse", 1, "has been restored already")
	n.expect("topic delete --yes plain", 0)
	n.Stop()
	if !maps.Equal(before, storeFiles(t, store)) {
		t.Error("the rehearsal has changed the store, want it unchanged")
	}
}

// The store knows no broker 7, and the rehearsal has higher leader epochs than the real cluster.
func TestRehearsalIsLockedOutAfterItsReadOnlySettingIsRemoved(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create plain", 0)
	old.put(old.client(), "plain", "a=1")
	old.awaitBackup()
	old.Stop()
	before := storeFiles(t, store)

	disk := "log.dirs=" + t.TempDir()
	n := startBackedUp(t, store, "node.id=7", disk, "remote.log.storage.read.only=true")
	n.expect("backup restore --all --rehearse", 0)
	n.put(n.client(), "plain", "test=1")
	n.Stop()

	n = startBackedUp(t, store, "node.id=7", disk)
	n.expectCommitted("plain", "a test")
	n.await("backup status", 1, "this cluster is a rehearsal")
	n.Stop()
	after := storeFiles(t, store)
	for name, content := range after {
		// A broker that may write probes the store at its start, with an object that nobody else reads.
		isProbe := strings.Contains(name, "/probes/")
		// The file store creates its empty lock files on demand, so a missing file counts as empty.
		if !isProbe && content != before[name] {
			t.Errorf("the rehearsal has written %s, want the store unchanged", name)
		}
	}
	for name := range before {
		if _, exists := after[name]; !exists {
			t.Errorf("the rehearsal has deleted %s, want the store unchanged", name)
		}
	}
}

func TestRestoreOnTooFewBrokersForTheOffsetsLocksNobodyOut(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create plain", 0)
	old.commit("reader", "plain", 0)
	old.awaitBackup()
	old.Stop()

	n := startTiered(t, store, "offsets.topic.replication.factor=2")
	n.expect("backup restore --yes --all", 1, "offsets.topic.replication.factor=2 but only 1 broker")
	n.expect("topic describe plain", 1)
}

// Such a setting would let the owner of any topic read the backup of any other.
func TestOnlyARestoreChoosesTheSourceOfATopic(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir())
	n.expect("topic create mine", 0)
	adm, source := kadm.NewClient(n.client()), new("AAAAAAAAAAAAAAAAAAAAAg 100000 0")
	_, err := adm.CreateTopic(t.Context(), 1, 1, map[string]*string{"remote.log.restore.source": source}, "theirs")
	altered, alterErr := adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "remote.log.restore.source", Value: source}}, "mine")
	n.must(alterErr)
	if !errors.Is(err, kerr.InvalidConfig) || !errors.Is(altered[0].Err, kerr.InvalidConfig) {
		t.Errorf("got %v and %v, want INVALID_CONFIG for both the creation and the change", err, altered[0].Err)
	}
}

const eveReadsGood = "--allow-principal User:eve --operation read --topic good"

// lostWithTwoTopics returns the store of a lost cluster with the topics bad and good, each with a committed offset. It
// also returns the directory of the partition bad-0, which has one object for each of its records a, b and c, and that
// partition's manifest as it was after the first.
func lostWithTwoTopics(t *testing.T) (store, partition string, firstManifest []byte) {
	store = t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create bad", 0)
	for _, record := range []string{"a=1", "b=1", "c=1"} {
		old.put(old.client(), "bad", record)
		old.awaitBackup()
		if firstManifest == nil {
			partition = old.partitionDir(store, "bad")
			firstManifest, _ = os.ReadFile(filepath.Join(partition, "manifest"))
		}
	}
	old.expect("topic create good", 0)
	old.put(old.client(), "good", "a=1")
	old.expect("acl add "+eveReadsGood, 0)
	old.commit("reader", "bad", 2)
	old.commit("reader", "good", 1)
	old.awaitBackup()
	old.Stop()
	return store, partition, firstManifest
}

func (n *tieredNode) expectOffset(topic string, want int64) {
	n.t.Helper()
	offsets, err := kadm.NewClient(n.client()).FetchOffsets(n.t.Context(), "reader")
	if got, ok := offsets.Lookup(topic, 0); err != nil || !ok || got.At != want {
		n.t.Errorf("the group has the offsets %+v (%v), want %d in topic %s", offsets, err, want, topic)
	}
}

func TestRestoreFromAnOutdatedManifestIncludesTheLaterObjects(t *testing.T) {
	t.Parallel()
	store, partition, firstManifest := lostWithTwoTopics(t)
	n := startBackedUp(t, store)
	n.must(os.WriteFile(filepath.Join(partition, "manifest"), firstManifest, 0o600))
	n.expect("backup restore --yes --all", 1, "bad-0 cannot be restored", "stele backup repair bad --partition 0")
	n.expect("backup repair --yes bad --partition 0", 0)
	n.expect("backup restore --yes --all", 0)
	n.expectCommitted("bad", "a b c")
	n.expectOffset("bad", 2)
}

func TestARestoreWithAHoleNamesItAndFails(t *testing.T) {
	t.Parallel()
	store, partition, _ := lostWithTwoTopics(t)
	n := startBackedUp(t, store)
	objects, err := filepath.Glob(filepath.Join(partition, "*.segment"))
	n.must(errors.Join(err, os.Remove(objects[1])))
	n.expect("backup restore --yes --all", 1, "bad-0 cannot be restored", "stele backup repair bad --partition 0")
	n.expect("backup repair --yes bad --partition 0", 0, "1-1")
	n.expect("backup restore --yes --all", 1, "bad-0 has a hole: the backup lacks offset 1", "nothing was changed")
	n.expect("topic describe good", 1)

	n.expect("backup restore --yes --all --accept-loss", 1, "has finished", "lacks offset 1", "reader: it reads bad", "store epoch 1")
	n.put(n.client(), "bad", "d=1")
	n.expectCommitted("bad", "a c d")
	n.awaitBackup()
}

// failedRestore returns a cluster whose restore has met a corrupt record of bad-0, and a function that puts the record back.
func failedRestore(t *testing.T) (n *tieredNode, store string, putBack func()) {
	store, partition, _ := lostWithTwoTopics(t)
	n = startBackedUp(t, store)
	objects, _ := filepath.Glob(filepath.Join(partition, "*.segment"))
	intact, err := os.ReadFile(objects[1])
	n.must(err)
	corrupt := slices.Clone(intact)
	copy(corrupt[30:], "damage")
	n.must(os.WriteFile(objects[1], corrupt, 0o600))
	n.expect("backup restore --yes --all", 1, "bad-0 cannot be restored: offsets 1 to 1",
		"stele backup repair bad --partition 0 --data")
	return n, store, func() { n.must(os.WriteFile(objects[1], intact, 0o600)) }
}

func TestApplicationsWaitUntilAFailedRestoreIsCompleted(t *testing.T) {
	t.Parallel()
	n, _, _ := failedRestore(t)
	if status, err := backup.DescribeTier(t.Context(), n.client()); err != nil || status.ApplicationsWait == "" {
		t.Errorf("got %+v (%v), want the applications to wait", status, err)
	}
	replace := []kadm.AlterConfig{{Name: "retention.ms", Value: new("1000000")}}
	if altered, err := kadm.NewClient(n.client()).AlterTopicConfigsState(t.Context(), replace, "bad"); err != nil ||
		altered[0].Err != nil {
		t.Errorf("got %+v (%v), want AlterConfigs to succeed, and the restore to continue", altered, err)
	}
	n.await("backup repair --yes bad --partition 0 --data", 0, "1-1")
	n.expect("backup restore --yes --all", 1, "bad-0 has a hole")
	n.await("backup restore --yes --all --accept-loss", 1, "has finished", "store epoch 1")
	n.expectCommitted("bad", "a c")
	n.expectOffset("good", 1)
}

func TestACorruptObjectThatWasGivenUpDoesNotFillItsOwnHole(t *testing.T) {
	t.Parallel()
	partly, store, _ := failedRestore(t)
	partly.Stop()
	n := startBackedUp(t, store)
	n.expect("backup repair --yes bad --partition 0 --data", 0, "1-1")
	n.expect("backup restore --all --dry-run", 1, "bad-0 has a hole")
}

func TestContinuedRestoreDoesNotUndoLaterChanges(t *testing.T) {
	t.Parallel()
	n, _, putBack := failedRestore(t)
	n.expect("acl remove --yes "+eveReadsGood, 0)
	n.commit("reader", "bad", 3)
	putBack()
	n.await("backup restore --yes --all", 1, "has finished", "0 ACLs", "reader: it has committed in bad before the restore was finished")
	n.as("eve").expect("topic describe good", 1)
	n.expectOffset("bad", 3)
}

func TestOffsetsAndACLsOutlastTheLossOfAPartlyRestoredCluster(t *testing.T) {
	t.Parallel()
	partly, store, putBack := failedRestore(t)
	partly.Stop()
	putBack()
	n := startBackedUp(t, store)
	n.expect("backup restore --yes --all", 0, "restore point 0-", "1 ACL", "store epoch 2")
	n.expectCommitted("bad", "a b c")
	n.expectOffset("bad", 2)
	n.expectOffset("good", 1)
}

func TestTopicThatHasVanishedFromTheStoreIsRestoredEmptyOnlyOnRequest(t *testing.T) {
	t.Parallel()
	store, partition, _ := lostWithTwoTopics(t)
	n, topic := startBackedUp(t, store), filepath.Dir(partition)
	n.must(errors.Join(os.RemoveAll(topic), os.Remove(filepath.Join(store, "tiered", "cluster", "topics", filepath.Base(topic)))))
	n.expect("backup verify", 1, "bad-0 cannot be restored")
	n.expect("backup restore --yes --all --accept-loss", 1, "bad-0 cannot be restored", "--without-records bad")
	n.expect("topic describe bad", 1)
	n.expect("backup restore --yes --all --without-records bad", 1, "has finished", "reader: it reads bad")
	n.expectCommitted("good", "a")
	n.expectOffset("bad", 0)
}
