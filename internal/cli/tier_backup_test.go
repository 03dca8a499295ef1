package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/restore"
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

// awaitBackup returns once a restore would have everything that was written so far.
func (n *tieredNode) awaitBackup() {
	n.t.Helper()
	now, client := time.Now().UnixMilli(), n.client()
	for _, offset := range []string{"the records", "the snapshot after them"} {
		harness.Eventually(n.t, time.Minute, 20*time.Millisecond, func() error {
			status, err := admin.DescribeTier(n.t.Context(), client)
			if err != nil {
				return err
			}
			oldest := status.Brokers[0].Snapshot
			for _, p := range status.Partitions {
				oldest = min(oldest, p.RecoveryPoint)
			}
			if oldest <= now {
				return fmt.Errorf("want a recovery point after %d for %s, got %+v", now, offset, status)
			}
			return nil
		})
		now = time.Now().UnixMilli()
	}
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
	share := admin.Membership{Group: "queue", Protocol: admin.ShareProtocol}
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

	// The last stable offset stays inside a committed and an aborted transaction, whose markers are not uploaded.
	committing, aborting, open := old.client(kgo.TransactionalID("c")), old.client(kgo.TransactionalID("a")),
		old.client(kgo.TransactionalID("o"))
	old.must(errors.Join(committing.BeginTransaction(), aborting.BeginTransaction(), open.BeginTransaction()))
	old.awaitBackup()
	old.put(committing, "payments", "committed=1")
	old.put(aborting, "payments", "aborted=1")
	old.put(open, "payments", "open=1")
	old.must(errors.Join(committing.EndTransaction(t.Context(), kgo.TryCommit), aborting.EndTransaction(t.Context(), kgo.TryAbort)))
	old.await("backup verify --data", 0, "payments 0 0-1")
	old.Stop()

	n := startTiered(t, store, "share.coordinator.state.topic.num.partitions=1")
	n.expect("backup restore --yes --all", 0, "The recovery point is", "payments-0: a committed transaction",
		"scratch all - - no remote records", "this cluster is not backed up")
	n.expectCommitted("orders", "a b")
	n.expectCommitted("plain", "b c")
	n.expectCommitted("payments", "committed")
	n.expectCommitted("scratch", "")
	// If the cleaner was slow, the backup has the tombstone after the value, and so has the key twice.
	if out := n.expect("consume table --from earliest --stop-at-end --format %k", 0); strings.Count(out, "gone") == 1 ||
		!strings.Contains(out, "kept") {
		t.Errorf("want the key kept and not the deleted one, got %s", out)
	}
	adm := kadm.NewClient(n.client())
	for _, group := range []admin.Membership{{Group: "reader"}, share} {
		if offsets, _, err := group.Offsets(t.Context(), adm); err != nil || offsets["plain"][0].At != 2 {
			t.Errorf("group %s has the offsets %+v (%v), want 2", group.Group, offsets, err)
		}
	}

	// The restored cluster continues the backup, which a third one can be restored from.
	n.expect("config set --all-brokers remote.log.backup.interval.ms=1000", 0)
	n.put(n.client(), "plain", "d=1")
	n.put(n.client(), "payments", "later=1")
	n.await("backup verify --data", 0, "plain 0 1-3", "payments 0 0-4")
	n.awaitBackup()
	n.await("backup status", 0)
	n.Stop()
	third := startTiered(t, store)
	third.expect("backup restore --yes --all", 0, "incarnation 2")
	third.expectCommitted("plain", "b c d")
	third.expectCommitted("payments", "committed later")
}

func second[T any](_ T, err error) error { return err }

func TestRepeatedRestoreReportsTheRecoveryPointOfTheLostCluster(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create plain", 0)
	old.put(old.client(), "plain", "a=1")
	old.awaitBackup()
	old.Stop()
	lost := time.Now().UnixMilli()

	n := startBackedUp(t, store)
	n.expect("backup restore --yes --all", 0)
	n.put(n.client(), "plain", "b=1")
	n.await("backup verify", 0, "plain 0 0-1")
	var restored restore.Restore
	n.must(json.Unmarshal([]byte(n.expect("backup restore --yes --all -o json", 0)), &restored))
	if point := restored.Topics[0].Partitions[0].RecoveryPoint; point <= 0 || point > lost {
		t.Errorf("got the recovery point %d, want one before the cluster was lost at %d", point, lost)
	}
}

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
	n.expect("backup restore --all --rehearse", 0, "already exists")
	n.expect("topic delete --yes plain", 0)
	n.Stop()
	if !maps.Equal(before, storeFiles(t, store)) {
		t.Error("the rehearsal has changed the store, want it unchanged")
	}
}

func TestOneTopicIsRestoredUnderAnotherNameUpToATime(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir())
	n.expect("topic create orders", 0)
	mistake := time.Now().Add(-time.Minute).Truncate(time.Second)
	c, txn := n.client(), n.client(kgo.TransactionalID("t"))
	write := func(c *kgo.Client, key string, at time.Time) {
		n.must(c.ProduceSync(t.Context(), &kgo.Record{Key: []byte(key), Timestamp: at}).FirstErr())
	}
	write(c, "good", mistake)
	n.must(txn.BeginTransaction())
	write(txn, "committed-later", mistake)
	write(c, "bad", mistake.Add(time.Millisecond))
	n.must(txn.EndTransaction(t.Context(), kgo.TryCommit))
	n.awaitBackup()

	n.expect("backup restore --yes orders --until 1h", 2, "need --as")
	n.expect("backup restore orders --as orders", 1, "topic orders exists")
	n.expect("backup restore orders --as before --until "+mistake.Format(time.RFC3339), 0, "as requested")
	// The running producer starts at sequence number 0 in the new topic, as it did in the restored records.
	n.put(c, "before", "new=1")
	n.expectCommitted("before", "good new")
	n.expectCommitted("orders", "good committed-later bad")

	n.expect("topic delete --yes orders", 0)
	var restored restore.Restore
	n.must(json.Unmarshal([]byte(n.expect("backup restore orders --as orders -o json", 0)), &restored))
	n.expectCommitted("orders", "good committed-later bad")
	if restored.Incarnation != 0 || restored.RecoveryPoint < mistake.UnixMilli() {
		t.Errorf("got %+v, want no new incarnation, and a recent recovery point", restored)
	}
	if end := restored.Topics[0].Partitions[0].End; end != 4 {
		t.Errorf("the restore reports the end offset %d, want 4", end)
	}
	n.awaitBackup()
	n.await("backup status", 0)
}

func TestRestoreOnTooFewBrokersForTheOffsetsFencesNothing(t *testing.T) {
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

func TestDamagedBackupIsRestoredAfterItsRepair(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create plain", 0)
	for _, record := range []string{"a=1", "b=1", "c=1"} {
		old.put(old.client(), "plain", record)
		old.awaitBackup()
	}
	old.Stop()
	objects, err := filepath.Glob(filepath.Join(store, "tiered", "*", "0", "*.segment"))
	old.must(errors.Join(err, os.Remove(objects[1])))

	n := startBackedUp(t, store)
	n.expect("backup restore --yes --all", 1, "plain-0 cannot be restored", "stele tier repair plain --partition 0")
	replace := []kadm.AlterConfig{{Name: "retention.ms", Value: new("1000000")}}
	if altered, err := kadm.NewClient(n.client()).AlterTopicConfigsState(t.Context(), replace, "plain"); err != nil ||
		altered[0].Err != nil {
		t.Errorf("got %+v (%v), want AlterConfigs to succeed, and the restore to continue", altered, err)
	}
	n.await("tier repair --yes plain --partition 0", 0, "1-1")
	n.expect("backup restore --yes --all", 0)
	n.put(n.client(), "plain", "d=1")
	n.expectCommitted("plain", "a c d")
	n.awaitBackup()
}

// lostWithTwoTopics returns the store of a lost cluster with the topics bad and good, each with a committed offset. It
// also returns the directory of the partition bad-0, which has one object for each of its records a, b and c, and that
// partition's manifest as it was after the first.
func lostWithTwoTopics(t *testing.T) (store, partition string, firstManifest []byte) {
	store = t.TempDir()
	old := startBackedUp(t, store)
	old.expect("topic create bad", 0)
	for _, record := range []string{"a=1", "b=1", "c=1"} {
		old.put(old.client(), "bad", record)
		old.await("backup verify", 0, fmt.Sprint("bad 0 0-", record[0]-'a'))
		if firstManifest == nil {
			manifests, _ := filepath.Glob(filepath.Join(store, "tiered", "*", "0", "manifest"))
			partition = filepath.Dir(manifests[0])
			firstManifest, _ = os.ReadFile(manifests[0])
		}
	}
	old.expect("topic create good", 0)
	old.put(old.client(), "good", "a=1")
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
	n.expect("backup restore --yes --all", 0)
	n.expectCommitted("bad", "a b c")
	n.expectOffset("bad", 2)
}

func TestCorruptRecordsDoNotHoldUpTheRestOfARestore(t *testing.T) {
	t.Parallel()
	store, partition, _ := lostWithTwoTopics(t)
	n := startBackedUp(t, store)
	objects, _ := filepath.Glob(filepath.Join(partition, "*.segment"))
	file, err := os.OpenFile(objects[1], os.O_WRONLY, 0)
	n.must(err)
	n.must(errors.Join(second(file.WriteAt([]byte("damage"), 30)), file.Close()))
	n.expect("backup restore --yes --all", 1, "bad-0 cannot be restored: offsets 1 to 1",
		"stele tier repair bad --partition 0 --data")
	n.expectOffset("good", 1)
	n.await("tier repair --yes bad --partition 0 --data", 0, "1-1")
	n.await("backup restore --yes --all", 0)
	n.expectCommitted("bad", "a c")
}

func TestTopicThatHasVanishedFromTheStoreIsNotRestoredEmpty(t *testing.T) {
	t.Parallel()
	store, partition, _ := lostWithTwoTopics(t)
	n, topic := startBackedUp(t, store), filepath.Dir(partition)
	n.must(errors.Join(os.RemoveAll(topic), os.Remove(filepath.Join(store, "tiered", "cluster", "topics", filepath.Base(topic)))))
	n.expect("backup verify", 1, "topic bad cannot be restored")
	n.expect("backup restore --yes --all", 1, "topic bad cannot be restored")
	n.expect("topic describe bad", 1)
	n.expectCommitted("good", "a")
}

func TestOffsetsOutlastTheLossOfAPartlyRestoredCluster(t *testing.T) {
	t.Parallel()
	store, _, _ := lostWithTwoTopics(t)
	partly := startBackedUp(t, store)
	partly.expect("backup restore --yes good", 0)
	partly.awaitBackup()
	partly.Stop()
	n := startBackedUp(t, store)
	n.expect("backup restore --yes --all", 0, "from the earlier snapshot")
	n.expectOffset("bad", 2)
	n.expectOffset("good", 1)
}
