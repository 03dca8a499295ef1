package cli

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/skip"
	"github.com/stelelog/stele/test/harness"
)

// startWithOrders starts a node with the topics orders and dead. Each partition of orders has three records, which are
// 3, 2 and 1 hours old and have values such as "p1-2" for offset 2 of partition 1. Group billing is at their start.
func startWithOrders(t *testing.T, partitions int32, settings ...string) (*tieredNode, *kgo.Client) {
	t.Helper()
	n := startTiered(t, t.TempDir(), append(settings, "share.coordinator.state.topic.num.partitions=1")...)
	n.expect(fmt.Sprint("topic create orders --partitions ", partitions), 0)
	n.expect("topic create dead", 0)
	client := n.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var records []*kgo.Record
	for partition := range partitions {
		for offset := range 3 {
			records = append(records, &kgo.Record{
				Partition: partition, Value: fmt.Appendf(nil, "p%d-%d", partition, offset),
				Timestamp: time.Now().Add(time.Duration(offset-3) * time.Hour),
				Headers:   []kgo.RecordHeader{{Key: "trace", Value: []byte("7")}},
			})
		}
	}
	n.must(client.ProduceSync(t.Context(), records...).FirstErr())
	n.await("group reset-offsets billing --topic orders --to earliest --yes", 0)
	return n, client
}

// expectOffsets checks the offsets that a group has, in the order of their partitions.
func (n *tieredNode) expectOffsets(group string, want ...int64) {
	n.t.Helper()
	view, err := groups.Describe(n.t.Context(), n.client(), group)
	n.must(err)
	var got []int64
	for _, o := range view.Offsets {
		if o.CommittedOffset >= 0 {
			got = append(got, o.CommittedOffset)
		}
	}
	if !slices.Equal(got, want) {
		n.t.Fatalf("group %s has the offsets %v, want %v", group, got, want)
	}
}

// undo runs the command in the last line of a report, with no flag for the connection but its own.
func (n *tieredNode) undo(report string) {
	n.t.Helper()
	_, command, _ := strings.Cut(report, "are stopped:\n  stele ")
	if r := runBare("", append(strings.Fields(command), "--yes")...); r.status != 0 {
		n.t.Fatalf("want a working command at the end of\n%s\ngot %+v", report, r)
	}
}

func TestAResetMovesOnlyTheNamedPartitionsAndCanBeUndone(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 3)
	n.expect("group reset-offsets billing --topic orders:1 --to +1 --yes", 0)
	n.expectOffsets("billing", 0, 1, 0)
	report := n.expect("group reset-offsets billing --topic orders:0,2 --to -90m --yes", 0)
	n.expectOffsets("billing", 2, 1, 2)
	n.undo(report)
	n.expectOffsets("billing", 0, 1, 0)

	n.expect("group reset-offsets billing --topic orders:3 --to 0 --yes", 1, "no partition 3")
	for _, flags := range []string{"-t orders: --to 0", "-t orders:-1 --to 0", "--offsets orders", "--offsets orders:0=1,0=2"} {
		n.expect("group reset-offsets billing --yes "+flags, 2)
	}
	for group, flag := range map[string]string{"fresh": "", "workers": " --share"} {
		n.await("group reset-offsets "+group+" --topic orders:1 --to 1 --yes"+flag, 0)
		n.undo(n.expect("group reset-offsets "+group+" --topic orders --to latest --yes", 0, "0=none,1=1,2=none"))
		n.expectOffsets(group, 1)
	}
	n.expect("group skip workers", 1, "share.delivery.count.limit")
}

func TestAResetThatFailsInOneTopicCanBeUndoneInTheOthers(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	n.commit("billing", "dead", 0)
	n.expect("acl add --allow-principal User:eve --operation read --topic orders --group billing", 0)
	n.expect("acl add --allow-principal User:eve --operation describe --topic dead", 0)
	report := n.as("eve").expect("group reset-offsets billing -t orders -t dead --to latest --yes", 1, "may have been reset")
	n.expectOffsets("billing", 0, 3)
	n.undo(report)
	n.expectOffsets("billing", 0, 0)
}

func TestAnUndoRestoresTheMetadataThatAResetClears(t *testing.T) {
	t.Parallel()
	n, client := startWithOrders(t, 1)
	expectMetadata := func(after, want string) {
		t.Helper()
		commits, err := kadm.NewClient(client).FetchOffsets(t.Context(), "billing")
		n.must(err)
		if got := commits["orders"][0].Metadata; got != want {
			t.Errorf("after %s: got the metadata %q, want %q", after, got, want)
		}
	}
	n.commit("billing", "orders", 1)
	n.expect("group reset-offsets billing -t orders --to 1 --yes", 0)
	expectMetadata("a reset to the same offset", "note")
	for command, want := range map[string]string{
		"group reset-offsets billing -t orders --to 0 --yes":        "",
		"group skip billing -t orders:0 --offset 1 --watch 0 --yes": "note",
	} {
		report := n.expect(command, 0)
		expectMetadata(command, want)
		n.undo(report)
		expectMetadata("the undo of "+command, "note")
	}
	for _, item := range []string{"orders=YQ==", "orders:0=?", "orders:1=YQ=="} {
		n.expect("group reset-offsets billing --yes --offsets orders:0=1 --metadata "+item, 2, "--metadata")
	}
}

func TestAResetOfTwoHundredPartitionsCanBeUndone(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 200)
	n.expect("group reset-offsets billing --offsets orders:7=1,199=2 --yes", 0)
	n.undo(n.expect("group reset-offsets billing --topic orders --to latest --yes", 0))
	want := make([]int64, 200)
	want[7], want[199] = 1, 2
	n.expectOffsets("billing", want...)
}

func TestASkipPassesOneRecordHoweverOftenItRuns(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 3)
	n.expect("group skip billing", 1, "orders:0, orders:1, orders:2")
	n.expect("group skip billing --topic orders:1", 2, "value p1-0", "may be a good one",
		"--topic orders:1 --offset 0 --copy-to orders.dead")
	n.expect("group skip billing --topic orders:1 --yes", 2, "--offset")
	n.expect("group skip billing --topic orders:1 --offset 3 --yes", 1, "no offset 3")
	const command = "group skip billing --topic orders:1 --offset 0 --copy-to dead --watch 0 --yes"
	report := n.expect(command, 0, "has skipped the record at offset 0 of orders-1")
	n.expect(command, 0, "already past")
	n.expectOffsets("billing", 0, 1, 0)
	copies := n.expect("consume dead --from earliest --stop-at-end --format %v;%h", 0)
	want := "p1-0;trace=7,__dlq.errors.topic=orders,__dlq.errors.partition=1,__dlq.errors.offset=0," +
		"__dlq.errors.group=billing,__dlq.errors.message=skipped"
	if strings.TrimSpace(copies) != want {
		t.Errorf("got the copies %q, want only %q", copies, want)
	}
	n.undo(report)
	n.expectOffsets("billing", 0, 0, 0)
}

func TestASkipPassesEarlierRecordsOnlyIfTheyAreCopiedOrGivenUp(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 2)
	const command = "group skip billing --offset 2 --watch 0 --yes "
	n.expect(command+"-t orders:0", 1, "2 earlier records", "--copy-to", "--skip-earlier")
	n.expect(command+"-t orders:0 --copy-to missing", 1, "stele topic create missing")
	n.expect("topic create tiny --config max.message.bytes=100", 0)
	n.expect(command+"-t orders:0 --copy-to tiny", 1, "MESSAGE_TOO_LARGE", "--topic tiny")
	n.expect("topic create table --config cleanup.policy=compact,delete", 0)
	n.expect(command+"-t orders:0 --copy-to table", 1, "topic table is compacted")
	n.expectOffsets("billing", 0, 0)
	n.expect(command+"-t orders:0 --copy-to dead --output json", 0, `"copiedRecords": 3`, `"undo"`, "p0-2")
	n.expect(command+"-t orders:1 --skip-earlier", 0, "and 2 earlier records")
	n.expectOffsets("billing", 3, 3)
	n.await("consume dead --from earliest --stop-at-end", 0, "p0-0 p0-1 p0-2")
}

func TestASkipFindsTheRecordBehindMarkersAndAbortedRecords(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	n.expect("group reset-offsets billing --topic orders --to latest --yes", 0)
	producer := n.client(kgo.TransactionalID("shop"))
	write := func(value string) {
		n.must(producer.BeginTransaction())
		n.must(producer.ProduceSync(t.Context(), kgo.StringRecord(value)).FirstErr())
	}
	write("withdrawn") // offset 3, and its marker is 4
	n.must(producer.EndTransaction(t.Context(), kgo.TryAbort))
	write("bad\x1b") // offset 5
	n.expect("group skip billing -t orders:0", 1, "a transaction is open")
	n.must(producer.EndTransaction(t.Context(), kgo.TryCommit))
	n.await("group skip billing --dry-run", 0, "offset 5 of orders-0", `"bad\x1b"`)
	n.expect("group skip billing -t orders:0 --offset 3 --dry-run", 0, "withdrawn", "was aborted")
	n.expect("group skip billing -t orders:0 --offset 4 --yes", 1, "no record at offset 4", "next record is at offset 5")
	n.expectOffsets("billing", 3)
	n.expect("group skip billing -t orders:0 --offset 5 --copy-to dead --watch 0 --yes -o json", 0, `"copiedRecords": 1`)
	n.expect("group describe billing -o json", 0, `"committedOffset": 6`, `"committedLeaderEpoch": 0`)
	n.expect("group skip billing -t orders:0", 1, "no record is waiting")
}

func TestASkipFindsTheRecordBehindAGapFromCompaction(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir(), "log.cleaner.backoff.ms=20")
	n.expect("topic create orders -c cleanup.policy=compact -c min.cleanable.dirty.ratio=0 -c max.compaction.lag.ms=1", 0)
	n.await("group reset-offsets billing --topic orders --to earliest --yes", 0)
	producer := n.client()
	n.send(producer, "a", "a", "a")
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		n.send(producer, "rolls the segment")
		_, err := n.try("group skip billing -t orders:0 --dry-run", 0, "offset 2 of orders-0", "compaction")
		return err
	})
	n.expect("group skip billing -t orders:0 --offset 0 --yes", 1, "no record at offset 0", "next record is at offset 2")
}

func TestASkipRespectsCommitsThatFollowItsPreview(t *testing.T) {
	t.Parallel()
	n, client := startWithOrders(t, 1)
	commit := func(offset int64) {
		offsets := kadm.Offsets{}
		offsets.AddOffset("orders", 0, offset, -1)
		n.must(kadm.NewClient(client).CommitAllOffsets(t.Context(), "billing", offsets))
	}
	// skipWhile skips offset 1, and commits another offset whenever the skip reports a certain step.
	skipWhile := func(step string, offset int64) (skip.Result, error) {
		commit(1)
		plan, err := skip.Prepare(t.Context(), client, skip.Request{Group: "billing", Offset: -1, CopyTo: "dead"})
		n.must(err)
		return plan.Execute(t.Context(), client, time.Millisecond, func(line string) {
			if strings.Contains(line, step) {
				commit(offset)
			}
		})
	}
	if result, err := skipWhile("copying", 3); err != nil || result.Skipped {
		t.Errorf("the group has moved on: got %+v and %v, want no skip and no error", result, err)
	}
	n.expectOffsets("billing", 3)
	if _, err := skipWhile("copying", 0); err == nil {
		t.Error("the group has moved back: want an error, because offset 0 was not in the preview")
	}
	n.expectOffsets("billing", 0)
	if result, err := skipWhile("watching", 1); err == nil || result.Copied != 1 {
		t.Errorf("the old offset keeps coming back: got %+v and %v, want one copy and an error", result, err)
	}
}

func TestARunningConsumerContinuesAfterTheSkippedRecord(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	member := n.client(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(100*time.Millisecond), kgo.FetchMaxWait(100*time.Millisecond))
	n.must(member.PollFetches(ctx).Err())
	n.expect("group skip billing -t orders:0 --offset 0 --watch 0 --yes", 0, "was removed from the group")
	var records []*kgo.Record
	for len(records) == 0 && ctx.Err() == nil {
		records = member.PollFetches(ctx).Records()
	}
	if len(records) == 0 || records[0].Offset != 1 {
		t.Errorf("got the records %v, want those from offset 1 on", records)
	}
}

func TestSkipAndTrimNameThePermissionsThatTheyNeed(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	eve := n.as("eve")
	const command = "group skip billing -t orders:0 --offset 0 --watch 0 --yes"
	n.expect("acl add --allow-principal User:eve --operation read --topic orders --group billing", 0)
	eve.await(command, 1, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", "start with stele-skip-", "--topic orders:0 --to 1")
	n.expect("acl add --allow-principal User:eve --operation write --transactional-id stele-skip- "+
		"--resource-pattern-type prefixed", 0)
	eve.await(command, 0, "has skipped")
	eve.expect("topic trim orders --all --yes", 1, "DELETE on the topic")
}

// A killed broker stays the coordinator until it is fenced.
func TestASkipWaitsWhileTheCoordinatorRefusesConnections(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	refuser := &coordinatorRefuser{}
	client := n.client(kgo.Dialer(refuser.dial), kgo.WithHooks(refuser))
	plan, err := skip.Prepare(t.Context(), client, skip.Request{Group: "billing", Offset: -1, CopyTo: "dead"})
	n.must(err)
	refuser.armed.Store(true)
	if _, err := plan.Execute(t.Context(), client, time.Millisecond, func(string) {}); err != nil {
		t.Fatalf("got %v, want the skip to wait for the coordinator", err)
	}
	if refuser.refused.Load() == 0 {
		t.Error("no connection was refused, want at least one")
	}
	n.expectOffsets("billing", 1)
}

// coordinatorRefuser refuses the first connections of a transactional client that has looked up its coordinator.
type coordinatorRefuser struct {
	armed, refusing atomic.Bool
	refused         atomic.Int32
}

func (r *coordinatorRefuser) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, _ kgo.BrokerE2E) {
	if r.armed.Load() && key == kmsg.FindCoordinator.Int16() {
		r.refusing.Store(true)
	}
}

func (r *coordinatorRefuser) dial(ctx context.Context, network, address string) (net.Conn, error) {
	const refusals = 8
	if r.refusing.Load() && r.refused.Add(1) <= refusals {
		return nil, &net.OpError{Op: "dial", Net: network, Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}
