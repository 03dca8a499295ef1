//go:build interop

package interop

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// These tests stage ten incidents on real processes. In each, a command must print the cause and its evidence within
// two seconds. Group and topic names are shared so that they give no hint in a transcript.

const explainBilling = "group explain billing --verbose"

// incident starts a Stele cluster with the topic orders.
func incident(t *testing.T, nodes int, partitions int32, settings ...string) (s *stage) {
	if onKafka() {
		t.Skip("Apache Kafka has no ledger")
	}
	t.Parallel()
	if nodes == 3 {
		s = stageOfThree(t, false)
	} else {
		s = newStage(t, newTarget(t, settings...))
	}
	if partitions > 0 {
		s.create("orders", partitions)
	}
	return s
}

func (s *stage) billing() *application { return s.application(nil, "billing", "orders", commitsEpochs) }

// This test waits one minute, the minimum offset retention.
func TestIncident_group_emptied_by_expiry(t *testing.T) {
	s := incident(t, 1, 1, "offsets.retention.minutes=1", "offsets.retention.check.interval.ms=500")
	s.billing().readsOnce(s.write("orders", 0, 100))
	s.write("orders", 0, 20)
	s.until("the group to expire", func(ctx context.Context) error {
		groups, err := s.admin.ListGroups(ctx)
		return unless(err == nil && len(groups) == 0, groups)
	})
	s.keep("d", s.awaitOutput(explainBilling, "the committed offset 100 was removed", "it expired",
		"offsets.retention.minutes (1m0s)", "group is empty"))
}

func TestIncident_retention_overtook_a_commit(t *testing.T) {
	s := incident(t, 1, 1, promptRetention...)
	s.skew = -2 * time.Hour
	s.billing().readsOnce(s.write("orders", 0, 100))
	s.write("orders", 0, 50)
	s.retainAnHour("orders", 150)
	s.skew = 0
	s.write("orders", 0, 30)
	s.keep("g", s.awaitOutput(explainBilling, "50 records from 100 to 149 were deleted before they were consumed",
		"(cause: retention.ms)", "value=1h", "by client ops"))
}

// loseWhatWasRead has an application read 120 records, of which an unclean election then loses the last 30.
func (s *stage) loseWhatWasRead(a *application) {
	s.awaitOutput("events") // events are retained from now on
	s.write("orders", 0, 90)
	s.awaitOutput("consume __stele_events --from earliest --stop-at-end", "the partition was created")
	s.kill(2)
	a.readsOnce(s.write("orders", 0, 30))
	s.awaitOutput("consume __stele_events --from earliest --stop-at-end", "group is empty",
		`"topic":"orders","partition":0,"cause":"broker 2 was fenced"`)
	s.electUncleanly(2)
	s.write("orders", 0, 60)
	s.start(1)
}

func TestIncident_unclean_election(t *testing.T) {
	s := incident(t, 3, 1)
	s.loseWhatWasRead(s.billing())
	s.keep("b", s.awaitOutput(explainBilling, "the log differs from 90 on",
		"made broker 2 the leader, whose log ended at 90", "cost: 30 records"),
		s.awaitOutput("partition history orders 0", "[0, 90)", "[90, 100150)", "UNCLEAN", "broker 2 was fenced",
			"log truncated", "broker 1 caught up"))
}

func TestIncident_epochless_commit_and_truncation(t *testing.T) {
	s := incident(t, 3, 1)
	s.loseWhatWasRead(s.application(s.jvm(), "billing", "orders", commitsBare))
	s.keep("i", s.awaitOutput(explainBilling, "the commit is in a gap"))
}

func TestIncident_topic_recreated(t *testing.T) {
	s := incident(t, 1, 1)
	s.billing().readsOnce(s.write("orders", 0, 100))
	s.recreate("orders")
	s.write("orders", 0, 140)
	s.keep("a", s.awaitOutput(explainBilling, "the committed offset 100 was removed", "is a new one",
		"DeleteTopics request", "by client ops"))
}

func TestIncident_member_removed_for_slow_polling(t *testing.T) {
	s := incident(t, 1, 1)
	first := s.write("orders", 0, 1)
	apps := []*application{
		s.application(s.jvm(), "billing", "orders", getsStuck), s.application(nil, "shipping", "orders", getsStuck),
	}
	for _, a := range apps {
		s.commit(a.group, "orders", 0, 0)
		a.scale(1)
		a.reaches(first)
	}
	s.write("orders", 0, 99)
	s.awaitOutput("group explain shipping", "polled too slowly", "client shipping-1")
	s.keep("j", s.awaitOutput(explainBilling, "polled too slowly", "client billing-1", "maxPollIntervalMs=2000"))
}

func TestIncident_hot_partition(t *testing.T) {
	s := incident(t, 1, 4)
	// This member consumes 50 records of each partition.
	member := s.connect(kgo.ClientID("billing-1"), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit())
	for p := range int32(4) {
		s.write("orders", p, 50)
	}
	for n, ctx := 0, s.timeoutContext(); n < 200; n += member.PollFetches(ctx).NumRecords() {
		s.must(ctx.Err())
	}
	s.must(member.CommitUncommittedOffsets(s.timeoutContext()))
	s.write("orders", 2, 4950)
	s.keep("e", s.awaitOutput(explainBilling, "1 with far more writes than the others, 3 fine", "orders-2: 4950 records behind",
		"it got 5000 records", "other partitions 50 on average"))
}

func TestIncident_last_stable_offset_held_by_a_producer(t *testing.T) {
	s := incident(t, 1, 1)
	s.billing().readsOnce(s.write("orders", 0, 100))
	producer := s.connect(kgo.TransactionalID("checkout-7"), kgo.TransactionTimeout(10*time.Minute))
	s.must(producer.BeginTransaction())
	s.must(producer.ProduceSync(s.timeoutContext(), &kgo.Record{Topic: "orders"}).FirstErr())
	s.write("orders", 0, 40)
	s.connect(kgo.ClientID("billing-1"), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	s.keep("h", s.awaitOutput(explainBilling, "Stable", "41 (0 stable)",
		`is open from 100 on (transactional id "checkout-7")`))
}

// The reserve exceeds the volume's size, so the events topic is unwritable too. test/e2e/chaos fills real volumes.
func TestIncident_disk_filling(t *testing.T) {
	s := incident(t, 1, 1)
	s.billing().readsOnce(s.write("orders", 0, 100))
	s.awaitOutput("config set --broker 1 log.dir.reserve.bytes=1000000000000000")
	s.keep("c", s.awaitOutput(explainBilling, "on node 1: log directory is full", "MiB are free"),
		s.awaitOutput("events --warnings", "rejecting writes", "usableBytes="))
}

func TestIncident_unreachable_advertised_address(t *testing.T) {
	port, err := harness.ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	nowhere := fmt.Sprint("127.0.0.9:", port)
	s := incident(t, 1, 0, "advertised.listeners=PLAINTEXT://"+nowhere)
	s.keep("f", s.awaitOutput(explainBilling, "told clients to connect to "+nowhere, "advertised.listeners"),
		s.awaitOutput("events", "cannot be reached", "address="+nowhere))
}
