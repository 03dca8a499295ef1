package cli

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

func TestUndeletedTieredTopicContinuesItsRemoteLogUntilItIsPurged(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	n := startTiered(t, store)
	files := func(pattern string) int {
		found, _ := filepath.Glob(filepath.Join(store, pattern)) // the patterns are valid
		return len(found)
	}
	const segments, markers = "*/*/*/*.segment", "*/*/deleted*/*"
	n.expect(createOrders, 0)
	n.send(n.client(), "a", "b", "c")
	harness.Until(t, "two uploaded segments", func() bool { return files(segments) >= 2 })
	n.expect("topic delete --yes orders", 0, "stele topic undelete orders")
	harness.Until(t, "a deletion marker", func() bool { return files(markers) == 1 })

	n.expect("topic undelete orders", 0, "is back")
	harness.Until(t, "no deletion marker", func() bool { return files(markers) == 0 })
	n.send(n.client(), "d", "e")
	n.await("backup verify orders --data", 0, "orders 0 0-3")
	n.expect("consume orders --from earliest --stop-at-end --format %k", 0, "a b c d e")

	n.expect("topic delete --yes orders", 0)
	n.expect("topic purge --yes orders", 0, "is purged")
	n.expect("topic undelete orders", 1, "no deleted topic orders")
	harness.Until(t, "no objects", func() bool { return files(segments)+files(markers) == 0 })
	n.await("discarded list", 0, "No discarded records")
}

func TestUndeleteNamesThePartitionsThatHaveNoCopy(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir(), "log.discarded.max.bytes=1")
	n.expect("topic create orders --partitions 2", 0)
	n.expect("produce orders --partition 1", 0)
	n.expect("topic delete --yes orders", 0)
	n.await("topic list --deleted", 0, "no running broker has partition 1")
	n.expect("topic undelete orders", 1, "was not undeleted", "partition 1", "--partial")
	n.expect("topic undelete orders --partial", 1, "only 1 of its 2 partitions", "No leader serves partition 1")
	n.await("partition elect --yes --unclean orders-1", 0)
	n.expect("produce orders --partition 1", 0)
}

func TestShareGroupContinuesInAnUndeletedTopic(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir(), "share.coordinator.state.topic.num.partitions=1")
	n.expect("topic create orders other", 0)
	n.expect("config set --group workers share.auto.offset.reset=earliest", 0)
	n.send(n.client(), "first")
	n.expect("consume orders --share-group workers --count 1 --format %k", 0, "first")
	n.send(n.client(), "second")
	n.expect("topic delete --yes orders", 0)
	// The group rewrites its list of initialized partitions while the topic is deleted.
	n.expect("produce other", 0)
	n.expect("consume other --share-group workers --count 1", 0)
	n.expect("topic undelete orders", 0)
	n.expect("consume orders --share-group workers --count 1 --format %k", 0, "second")
}

func TestUndeleteKeepsTheOffsetOfATransactionThatCommitsAfterTheDeletion(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders invoices", 0)
	n.put(n.client(), "orders", "billed=1", "next=2")
	biller := n.client(kgo.TransactionalID("biller"))
	n.must(biller.BeginTransaction())
	n.put(biller, "invoices", "billed=1")
	producerID, epoch, err := biller.ProducerID(t.Context())
	n.must(err)
	listed, err := kadm.NewClient(biller).ListTopics(t.Context(), "orders")
	n.must(err)
	request := kmsg.NewPtrTxnOffsetCommitRequest()
	request.TransactionalID, request.ProducerID, request.ProducerEpoch = "biller", producerID, epoch
	request.Group = "billing"
	request.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
		Topic: "orders", TopicID: listed["orders"].ID,
		Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 1, LeaderEpoch: -1}},
	}}
	response, err := request.RequestWith(t.Context(), biller)
	n.must(err)
	n.must(kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode))

	n.expect("topic delete --yes orders", 0)
	n.must(biller.EndTransaction(t.Context(), kgo.TryCommit))
	// The offset of the deleted topic was all that the group had.
	n.await("group describe billing", 1)
	n.expect("topic undelete orders", 0)
	n.expect("consume orders --group billing --from earliest --count 1 --format %k", 0, "next")
}

func TestDeleteWarnsOfATopicThatIsTooLargeToKeep(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir(), "log.discarded.max.bytes=1")
	n.expect("topic create orders", 0)
	n.expect("produce orders", 0)
	n.expect("topic delete orders --dry-run", 0, "gone for good", "log.discarded.max.bytes")
	if out := n.expect("topic delete orders --yes", 0, "gone for good"); strings.Contains(out, "brings it back") {
		t.Errorf("got %q, want no promise of a grace period", out)
	}
	n.await("events --topic orders --output json", 0, "purged-early")
}

func TestUndeleteKeepsTheRecordsOfTheTopicThatHasTakenTheName(t *testing.T) {
	t.Parallel()
	// The limit has room for either topic, but not for both.
	n := startTiered(t, t.TempDir(), "log.discarded.max.bytes=100")
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "before=1")
	n.expect("topic delete --yes orders", 0)
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "meanwhile=1")

	out := n.expect("topic undelete orders", 0, "is back", "stele redrive orders-interim-")
	n.expectCommitted("orders", "before")
	n.expectCommitted(regexp.MustCompile(`orders-interim-\w+`).FindString(out), "meanwhile")
}

func TestUndeleteLeavesAProtectedTopicWithTheSameNameAlone(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "before=1")
	n.expect("topic delete --yes orders", 0)
	n.expect("topic create orders -c deletion.protection.enable=true", 0)

	n.expect("topic undelete orders", 1, "was not undeleted", "protected against deletion")
	n.expect("topic undelete orders --as old-orders", 0, "old-orders is back")
	n.expectCommitted("old-orders", "before")
}

func TestARepeatedUndeleteDoesNotBringTheEmptyInterimTopicBack(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "before=1")
	n.expect("topic delete --yes orders", 0)
	n.expect("topic create orders", 0)
	n.expect("topic undelete orders", 0, "had no records")
	n.expect("topic undelete orders", 1, "no deleted topic orders")
	n.expectCommitted("orders", "before")
}

func TestUndeleteFallsBackToTheBackup(t *testing.T) {
	t.Parallel()
	// No periodic point has the records, so they come back only if the deletion takes a point.
	n := startBackedUp(t, t.TempDir(), "log.discarded.max.bytes=1", "remote.log.backup.interval.ms=3600000")
	n.expect("topic create orders", 0)
	n.expect("backup create empty", 0)
	n.put(n.client(), "orders", "a=1", "b=1")
	n.expect("group reset-offsets billing --topic orders --to 1 --yes", 0)
	n.expect("topic delete --yes orders", 0, "Restore point before-deletion-")
	n.await("topic list --deleted", 0, "no running broker has partition 0")

	n.await("topic undelete orders", 1, "the backup is used", "has finished", "may be wrong: billing")
	n.expectCommitted("orders", "a b")
	n.expectOffsets("billing", 1)

	// The name is taken now, and the advice must work as printed.
	_, rejection := n.try("topic undelete orders", 0)
	advice := regexp.MustCompile(`backup restore \S+ \S+ --replace`).FindString(fmt.Sprint(rejection))
	n.expect(advice+" --yes", 1, "Restored", "has finished")
	n.expectCommitted("orders", "a b")
}

func TestUndeleteReportsATransactionThatItAbortsInTheInterimTopic(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "a=1")
	n.expect("topic delete --yes orders", 0)
	n.expect("topic create orders", 0)
	biller := n.client(kgo.TransactionalID("biller"))
	n.must(biller.BeginTransaction())
	n.put(biller, "orders", "open=1")
	n.expect("topic undelete orders", 1, "is back", "open transactions were aborted in orders-interim-")
}
