package cli

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
)

// hourly leaves it to a test when the points are taken.
const hourly = "remote.log.backup.interval.ms=3600000"

func timeNow() string { return restore.Instant(time.Now().UnixMilli()) }

func bucketIn(store string) tier.Bucket {
	return tier.Bucket{Store: tier.NewDirectory(vfs.OS(), store), ClusterID: "tiered"}
}

// printed returns the part of out that the only group of pattern matches.
func (n *tieredNode) printed(out, pattern string) string {
	n.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if match == nil {
		n.t.Fatalf("want %s in the output:\n%s", pattern, out)
	}
	return match[1]
}

func TestUntilIsTheTimeOfTheBrokersAndNotOfTheRecords(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly)
	n.expect("topic create orders", 0)
	c, txn := n.client(), n.client(kgo.TransactionalID("t"))
	n.must(c.ProduceSync(t.Context(), &kgo.Record{Key: []byte("ahead"), Timestamp: time.Now().Add(10 * time.Minute)}).FirstErr())
	n.must(txn.BeginTransaction())
	n.put(txn, "orders", "committed-later=1")
	n.put(c, "orders", "good=1")
	point := n.awaitBackup()
	mistake := timeNow()
	n.must(c.ProduceSync(t.Context(), &kgo.Record{Key: []byte("bad"), Timestamp: time.Now().Add(-time.Hour)}).FirstErr())
	n.must(txn.EndTransaction(t.Context(), kgo.TryCommit))
	n.awaitBackup()

	n.expect("backup restore orders --as before --until 1h", 1, "no complete restore point covers")
	n.expect("backup restore orders --as before --until 2999-01-01T00:00:00Z", 2, "check the time zone")
	n.expect("backup restore orders --as before --until yesterday", 1, `"yesterday" is no restore point`)
	n.expect("backup restore orders --as orders", 1, "topic orders exists")
	n.expect("backup restore orders --as before --until "+mistake, 0, "restore point "+point)
	// The running producer starts at sequence number 0 in the new topic, as it did in the restored records.
	n.put(c, "before", "new=1")
	n.expectCommitted("before", "ahead good new")
	n.expectCommitted("orders", "ahead committed-later good bad")
}

func TestRecordsThatAWrongRetentionHasDeletedAreRestored(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly, "log.retention.check.interval.ms=20", "log.initial.task.delay.ms=0")
	n.expect("topic create orders", 0)
	n.must(n.client().ProduceSync(t.Context(), &kgo.Record{Key: []byte("a"), Timestamp: time.Now().Add(-time.Hour)}).FirstErr())
	// The point has the wrong setting too, as when it falls between the mistake and the next retention check.
	pause := extension.StateChange{RetentionPausedUntil: new(time.Now().Add(time.Hour).UnixMilli())}
	n.must(topics.ChangeState(t.Context(), n.client(), "pause retention", pause))
	n.expect("config set --yes --topic orders retention.ms=604800", 0)
	point := n.awaitBackup()
	n.expect("cluster resume-retention --yes", 0)
	harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
		starts, err := kadm.NewClient(n.client()).ListStartOffsets(t.Context(), "orders")
		return errors.Join(err, harness.Expect(starts["orders"][0].Offset == 1, "want retention to delete the record"))
	})
	n.awaitBackup()

	n.expect("backup restore orders --as late", 1, "all had been deleted by then", "for the last records, pass --until")
	n.expect("backup restore orders --as before --until "+point, 0)
	n.expectCommitted("before", "a")
	n.expect("backup restore orders --replace --yes --until "+point, 0, "retention.ms=10m4.8s would delete restored records")
	n.expect("config get --topic orders retention.ms", 0, "unlimited")
	n.expectCommitted("orders", "a")
}

// book copies the next record of transfers to ledger as the group reader, and leaves the transaction open.
func (n *tieredNode) book(bank *kgo.GroupTransactSession) {
	n.t.Helper()
	fetches := bank.PollRecords(n.t.Context(), 1)
	n.must(errors.Join(fetches.Err(), bank.Begin()))
	n.must(bank.ProduceSync(n.t.Context(), &kgo.Record{Topic: "ledger", Key: fetches.Records()[0].Key}).FirstErr())
}

// bankWithPoint books the transfers a and b. It returns the running bank, and a point from within the transaction of b.
func (n *tieredNode) bankWithPoint() (bank *kgo.GroupTransactSession, point string) {
	n.expect("topic create transfers", 0)
	n.expect("topic create ledger", 0)
	n.put(n.client(), "transfers", "a=1", "b=1")
	bank, err := kgo.NewGroupTransactSession(slices.Concat(n.client().Opts(), []kgo.Opt{
		kgo.TransactionalID("bank"), kgo.ConsumerGroup("reader"), kgo.ConsumeTopics("transfers"),
	})...)
	n.must(err)
	n.t.Cleanup(bank.Close)
	n.book(bank)
	n.must(second(bank.End(n.t.Context(), kgo.TryCommit)))
	n.book(bank)
	point = n.awaitBackup()
	n.must(second(bank.End(n.t.Context(), kgo.TryCommit)))
	return bank, point
}

func TestAClusterIsRestoredToAnEarlierAndThenToALaterPoint(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store, hourly)
	old.expect(createOrders, 0)
	old.send(old.client(), "a", "b")
	bank, earlier := old.bankWithPoint()
	bank.Close()
	old.send(old.client(), "c")
	old.expect("topic create newer", 0)
	old.put(old.client(), "newer", "x=1")
	later := old.awaitBackup()
	old.Stop()

	n := startBackedUp(t, store, hourly)
	if out := n.expect("backup restore --yes --all --until "+earlier, 0, "leaves out: newer"); strings.Contains(out, "wrong") {
		t.Errorf("want no doubt about an exact restore, got:\n%s", out)
	}
	n.send(n.client(), "other")
	n.expectCommitted("orders", "a b other")
	n.expectCommitted("ledger", "a")
	n.expectOffset("transfers", 1)
	n.expect("backup restore newer --as saved", 0)
	n.expectCommitted("saved", "x")
	n.awaitBackup()
	n.Stop()

	n = startBackedUp(t, store, hourly)
	n.expect("backup restore --yes --all --until "+later, 0, "Restart the idempotent")
	n.expectCommitted("orders", "a b c")
	n.expectCommitted("ledger", "a b")
	n.expectCommitted("newer", "x")
	n.expectOffset("transfers", 2)
}

func TestADeploymentIsUndoneInPlaceAndSoIsThatRestore(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	n := startBackedUp(t, store, hourly)
	bank, point := n.bankWithPoint()
	n.commit("auditor", "ledger", 3)
	command := "backup restore ledger --replace --until " + point
	n.expect("backup restore ledger --until "+point, 1, "pass --replace")
	n.expect("backup restore ledger --replace --yes", 1, "--replace needs --until")
	n.expect(command, 2, "reader: it writes to ledger", "auditor: it had no offset", "pass --yes")
	n.expect(command+" --yes --group reder", 1, "no offset of a group reder")
	n.expect(command+" --yes --group reader", 1, "have members: reader")
	bank.Close()

	// The first attempt ends after it has rewound the group. The undo must not return to that state.
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	o := restore.Options{Topics: []string{"ledger"}, Groups: []string{"reader"}, Replace: true, Point: point}
	o.Progress = func(step string, _, _ int) {
		if step == "committing offsets" {
			interrupt()
		}
	}
	attempt, err := restore.Plan(ctx, n.client(), bucketIn(store), o)
	n.must(err)
	if attempt.Run(ctx) == nil {
		t.Fatal("the first attempt has finished, want it interrupted")
	}
	out := n.expect(command+" --yes --group reader", 1, "has finished", "these groups may be wrong: auditor")
	n.expect(n.printed(out, `stele (backup create \S+)`), 0, "is in the store")
	n.expectCommitted("ledger", "a")
	n.expectOffset("transfers", 1)

	n.expect(n.printed(out, `stele (backup restore .*)`)+" --yes", 1, "has finished", "auditor, reader")
	n.expectCommitted("ledger", "a b")
	n.expectOffset("transfers", 2)

	n.expect("backup restore transfers ledger --suffix .old --group reader --yes --until "+point, 0)
	n.expectCommitted("ledger.old", "a")
	n.expectOffset("transfers.old", 1)
	n.expectOffset("transfers", 2)
}

func TestAllTopicsOfARunningClusterGoBack(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly)
	n.expect(createOrders, 0)
	producer := n.client()
	n.send(producer, "a", "b")
	bank, point := n.bankWithPoint()
	bank.Close()
	n.send(producer, "bad")
	n.expect("topic delete --yes ledger", 0)

	n.expect("backup restore --yes --all --until "+point, 1, "pass --replace")
	n.expect("backup restore --yes --all --replace --until "+point, 0)
	n.send(n.client(), "c")
	n.awaitBackup()
	n.expect("config get --topic orders remote.storage.enable", 0, "true")
	n.expectCommitted("orders", "a b c")
	n.expectCommitted("ledger", "a")
	n.expectOffset("transfers", 1)
}

func TestThePointBeforeTheDeletionOfAllTopicsIsOffered(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store, hourly)
	// The point before this deletion lacks the other topics, and must not be offered.
	old.expect("topic create scratch", 0)
	old.put(old.client(), "scratch", "a=1")
	old.awaitBackup()
	old.expect("topic delete --yes scratch", 0)
	old.await("backup verify scratch", 1, "no records of a topic")
	topics := []string{"first", "second"}
	for _, topic := range topics {
		old.expect("topic create "+topic, 0)
		old.put(old.client(), topic, "a=1")
		old.commit("reader", topic, 1)
	}
	point := old.awaitBackup()
	for _, topic := range topics {
		old.expect("topic delete --yes "+topic, 0)
		old.await("backup verify "+topic, 1, "no records of a topic")
		old.awaitBackup()
	}
	old.expect("backup restore first --dry-run", 0, "restore point "+point, "1 group")
	old.Stop()

	n := startBackedUp(t, store, hourly)
	n.expect("backup restore --yes --all", 1, "after the deletion of first, second", "--until "+point)
	n.expect("backup restore --yes --all --until "+point, 0)
	for _, topic := range topics {
		n.expectCommitted(topic, "a")
		n.expectOffset(topic, 1)
	}
}

func TestAShareGroupDoesNotGetAcknowledgedRecordsAgainAfterARestore(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store, hourly)
	old.expect("topic create jobs", 0)
	old.put(old.client(), "jobs", "slow=1", "done=1")
	group := groups.Membership{Group: "workers", Protocol: groups.ShareProtocol}
	old.must(group.SetOffsets(t.Context(), kadm.NewClient(old.client()), kadm.Offsets{"jobs": {0: {Topic: "jobs"}}}))
	takeJobs := func(n *tieredNode) (*kgo.Client, []*kgo.Record) {
		worker := n.client(kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"))
		fetches := worker.PollFetches(t.Context())
		n.must(fetches.Err())
		return worker, fetches.Records()
	}
	worker, jobs := takeJobs(old)
	jobs[1].Ack(kgo.AckAccept)
	old.must(worker.FlushAcks(t.Context()))
	point := old.awaitBackup()
	worker.Close()
	old.Stop()

	n := startBackedUp(t, store, hourly)
	n.expect("backup restore --yes --all --until "+point, 0)
	if _, jobs = takeJobs(n); len(jobs) != 1 || string(jobs[0].Key) != "slow" {
		t.Errorf("the group got %d jobs, the first being %s; want only the job that was not acknowledged", len(jobs), jobs[0].Key)
	}
}

func TestLostOffsetsFailARestore(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store, hourly, "offsets.topic.num.partitions=1")
	old.expect("topic create orders", 0)
	old.commit("reader", "orders", 0)
	old.awaitBackup()
	offsets := old.partitionDir(store, "__consumer_offsets")
	old.Stop()
	old.must(os.RemoveAll(offsets))

	n := startBackedUp(t, store, hourly)
	n.expect("backup restore --yes --all", 1, "__consumer_offsets-0 are lost")
	n.expect("backup restore --yes --all --accept-loss", 1, "has finished", "not the state of one instant")
}

func TestThePreviewNamesAUserAndAnACLThatWereAddedInTheStore(t *testing.T) {
	t.Parallel()
	store := t.TempDir()
	old := startBackedUp(t, store, hourly)
	old.expect("topic create orders", 0)
	id := old.awaitBackup()
	old.Stop()

	bucket := bucketIn(store)
	var point tier.Point
	version, err := bucket.Read(t.Context(), bucket.ClusterKey("points/"+id), &point)
	old.must(err)
	point.Metadata.Credentials = append(point.Metadata.Credentials, &metadata.UserScramCredentialRecord{Name: "mallory"})
	point.Metadata.ACLs = append(point.Metadata.ACLs, &metadata.AccessControlEntryRecord{
		ResourceType: int8(kmsg.ACLResourceTypeCluster), ResourceName: "kafka-cluster", Principal: "User:mallory", Host: "*",
		PatternType: int8(kmsg.ACLResourcePatternTypeLiteral), Operation: int8(kmsg.ACLOperationAll),
		PermissionType: int8(kmsg.ACLPermissionTypeAllow),
	})
	old.must(second(bucket.Write(t.Context(), bucket.ClusterKey("points/"+id), point, version)))

	n := startBackedUp(t, store, hourly)
	preview := n.expect("backup restore --all --dry-run", 0, "users: mallory")
	n.printed(preview, `cluster-wide ACL: (.*User:mallory.*)`)
	n.expect("backup restore --all --yes --without-users --without-acls", 0)
	if access := n.expect("user list", 0) + n.expect("acl list", 0); strings.Contains(access, "mallory") {
		t.Errorf("want neither the user nor the ACL, got:\n%s", access)
	}
}

func TestATopicWithAnOpenTransactionIsNotReplaced(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly)
	n.expect("topic create orders", 0)
	n.expect("topic create other", 0)
	command := "backup restore orders --replace --yes --until " + n.awaitBackup()
	shop := n.client(kgo.TransactionalID("shop"))
	n.must(shop.BeginTransaction())
	n.put(shop, "orders", "a=1")
	n.expect(command, 1, "have open transactions: shop")
	n.must(shop.EndTransaction(t.Context(), kgo.TryCommit))
	n.must(shop.BeginTransaction())
	n.put(shop, "other", "a=1")
	n.expect(command, 0)
}

func TestGroupsWithLongIDsDoNotPreventAReplacement(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly)
	n.expect("topic create orders", 0)
	n.expect("topic create tenant", 0)
	for i := range 64 {
		n.commit(strings.Repeat("x", 32_000+i), "tenant", 0)
	}
	n.expect("backup restore orders --replace --yes --until "+n.awaitBackup(), 0)
}

func TestTheUndoOfAReplacedTopicWithoutBackupIsAnUndelete(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly)
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "a=1")
	point := n.awaitBackup()
	n.expect("config set --yes --topic orders remote.log.backup.enable=false", 0)
	n.await("backup verify orders", 1, "no records of a topic")
	n.put(n.client(), "orders", "b=1")
	out := n.expect("backup restore orders --replace --yes --until "+point, 0)
	n.expect(n.printed(out, `run:\s+stele (.*)`), 0)
	n.expectCommitted("orders", "a b")
}

func TestNothingIsReplacedForAUserWhoMayNotSetTheOffsets(t *testing.T) {
	t.Parallel()
	n := startBackedUp(t, t.TempDir(), hourly, "allow.everyone.if.no.acl.found=true")
	n.expect("topic create orders", 0)
	n.put(n.client(), "orders", "a=1")
	n.commit("reader", "orders", 1)
	command := "backup restore orders --replace --until " + n.awaitBackup()
	onlyDescribe := kadm.NewACLs().Allow("User:eve").AllowHosts("*").Groups("reader").Operations(kadm.OpDescribe)
	n.must(second(kadm.NewClient(n.client()).CreateACLs(t.Context(), onlyDescribe.ResourcePatternType(kadm.ACLPatternLiteral))))
	n.as("eve").await(command+" --dry-run", 1, "READ on group reader")
	n.as("eve").expect(command+" --yes", 1, "nothing was changed")
	n.expectOffset("orders", 1)
}
