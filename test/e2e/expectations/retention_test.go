package expectations

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

var (
	frequentRetention = []string{"log.retention.check.interval.ms=10000", "remote.log.manager.task.interval.ms=10000"}
	withBackup        = []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=30000",
	}
)

// starts returns the log start offsets of the three partitions of a topic.
func (c *cluster) starts(topic string) (offsets [3]int64) {
	c.T.Helper()
	c.Eventually(func() error {
		listed, err := c.Admin.ListStartOffsets(c.T.Context(), topic)
		listed.Each(func(o kadm.ListedOffset) { offsets[o.Partition] = o.Offset })
		return harness.Expect(err == nil && listed.Error() == nil, "listing the offsets: %v, %v", err, listed.Error())
	})
	return offsets
}

func (c *cluster) expectStarts(topic string, want int64, when string) {
	c.T.Helper()
	if got := c.starts(topic); got != [3]int64{want, want, want} {
		c.T.Fatalf("%s, %s starts at %v, want %d in each partition", when, topic, got, want)
	}
}

func (c *cluster) bucket() tier.Bucket {
	return tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(c.IDs[0]).ClusterID()}
}

func (c *cluster) restore(options restore.Options) *restore.Restore {
	c.T.Helper()
	options.Progress = func(string, int, int) {}
	planned, err := restore.Plan(c.T.Context(), c.Client, c.bucket(), options)
	c.Must(err)
	c.Must(planned.Run(c.T.Context()))
	return planned
}

func TestRetentionWaitsForADeclaredReaderOnDiskAndInTheTier(t *testing.T) {
	for name, storage := range map[string][]string{
		"on disk":     nil,
		"in the tier": {"remote.storage.enable=true", "local.retention.ms=10000"},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.declare("billing: {reads: [events]}")
				c.CreateTopic("events", 10, append(storage, "retention.ms=60000", "retention.reader.wait.ms=600000")...)
				c.Commit("billing", "events", 4)
				c.expectMessage(time.Minute+promisedTime, "WARNING: application billing has not read", "they are kept until")
				c.expectStarts("events", 0, "while the reader is away")
				waits := topics.RetentionWaits(t.Context(), c.Client)["events"]
				if len(waits) != 1 || waits[0].Application != "billing" || len(waits[0].Partitions) != 3 || waits[0].Bytes == 0 {
					t.Errorf("want the kept bytes of three partitions for billing, got %+v", waits)
				}
				c.expectMessage(4*time.Minute, "CRITICAL: application billing", "they are kept until")
				if got := c.Committed("billing", "events"); got != [3]int64{4, 4, 4} {
					t.Fatalf("the group has the offsets %v, want them to outlast offsets.retention.minutes", got)
				}

				var read atomic.Int64
				c.start(reader{group: "billing", topic: "events", handle: count(&read)})
				time.Sleep(time.Minute)
				if read.Load() != 18 {
					t.Errorf("the reader has got %d records, want all 18", read.Load())
				}
				c.expectStarts("events", 10, "once the reader has returned")
				c.expectMessage(4*time.Minute, "ENDED")
			}, slices.Concat(frequentRetention, withBackup[:2], []string{"offsets.retention.minutes=2", "offsets.retention.check.interval.ms=10000"})...)
		})
	}
}

func TestRetentionWaitsOnlyWhereItShouldAndOnlyUpToItsLimit(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {reads: [waits, tiered, opted-out, no-commits, prefix.*], commits: [waits, tiered, opted-out, prefix.*]}",
			"cache: {reads: [temporary], temporaryGroups: true}", "jobs: {kind: share, reads: [queue]}",
			"newcomer: {reads: [never-read]}")
		waiting, plain := []string{"waits", "tiered", "queue", "never-read", "prefix.read"},
			[]string{"opted-out", "no-commits", "prefix.unread", "temporary", "undeclared"}
		for _, topic := range slices.Concat(waiting, plain) {
			more := map[string][]string{
				"opted-out": {"retention.reader.wait.ms=0"}, "tiered": {"remote.storage.enable=true", "local.retention.ms=10000"},
			}
			c.CreateTopic(topic, 2, append(more[topic], "retention.ms=120000")...)
		}
		for _, topic := range []string{"waits", "tiered", "opted-out", "prefix.read"} {
			c.Commit("billing", topic, 1)
		}
		c.Commit("cache", "temporary", 1)
		c.Commit("stranger", "undeclared", 1)
		time.Sleep(3 * time.Minute)
		for _, topic := range plain {
			c.expectStarts(topic, 2, "after retention.ms")
		}
		for _, topic := range waiting {
			c.expectStarts(topic, 0, "after retention.ms")
		}
		time.Sleep(2 * time.Minute)
		for _, topic := range waiting {
			c.expectStarts(topic, 2, "after twice retention.ms")
		}
	}, slices.Concat(frequentRetention, withBackup[:2], []string{"doctor.interval.ms=0"})...)
}

func TestRetentionWaitsForAShareGroupUntilItHasAcknowledged(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("jobs: {kind: share, reads: [queue]}")
		c.CreateTopic("queue", 0, "retention.ms=60000", "retention.reader.wait.ms=3600000")
		work := func(want int) {
			worker := c.NewClient(kgo.ShareGroup("jobs"), kgo.ConsumeTopics("queue"))
			defer worker.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			got := 0
			for ctx.Err() == nil {
				worker.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got++; r.Ack(kgo.AckAccept) })
			}
			c.Must(harness.Expect(got == want, "the share group has got %d records, want %d", got, want))
		}
		work(0)
		for partition := range int32(3) {
			c.write("queue", partition, 2)
		}
		time.Sleep(2 * time.Minute)
		c.expectStarts("queue", 0, "while no worker runs")
		work(6)
		time.Sleep(30 * time.Second)
		c.expectStarts("queue", 2, "once all records are acknowledged")
	}, slices.Concat(frequentRetention, []string{"doctor.interval.ms=0"})...)
}

func TestABrokerThatDoesNotKnowThePositionsKeepsTheRecords(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {reads: [events]}")
		c.CreateTopic("events", 2, "retention.ms=60000", "retention.reader.wait.ms=3600000")
		c.Commit("billing", "events", 1)
		for _, id := range c.IDs {
			c.Kill(id)
		}
		time.Sleep(2 * time.Minute)
		c.Heal()
		time.Sleep(time.Minute)
		c.expectStarts("events", 0, "after a restart of all nodes")
	}, "doctor.interval.ms=0", "log.initial.task.delay.ms=0", "log.retention.check.interval.ms=1000")
}

// Retention deletes the first missed record before the last is written, so no single restore point has them all.
func TestTheMessageAboutALossOffersExactlyTheMissedRecords(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {reads: [events]}")
		c.CreateTopic("events", 4, "retention.ms=60000", "segment.ms=10000")
		c.Commit("billing", "events", 3)
		var want []string
		for partition := range 3 {
			want = append(want, fmt.Sprintf("%d@3", partition))
		}
		for i := range 12 {
			time.Sleep(20 * time.Second)
			value := fmt.Sprintf("later-%02d", i)
			c.Must(c.Client.ProduceSync(t.Context(), &kgo.Record{Topic: "events", Value: []byte(value)}).FirstErr())
			want = append(want, value)
		}
		const command = "stele backup restore --missed-by=billing events"
		got := c.messagesAfter(promisedTime)
		if !slices.ContainsFunc(got, func(m message) bool { return strings.Contains(m.Text, command) }) {
			t.Fatalf("want a message with %q, got %v", command, got)
		}

		// The consumer returns, resets, and commits. From then on only the events show what it has missed.
		c.write("events", 0, 1)
		var read atomic.Int64
		c.start(reader{group: "billing", topic: "events", handle: count(&read)})
		time.Sleep(time.Minute)
		group, err := snapshot.NewGroupCollector(c.Client, "billing", time.Hour).Collect(t.Context())
		c.Must(err)
		missed, _ := group.Missed()
		c.restore(restore.Options{Topics: []string{"events"}, As: "missed", Ranges: missed})
		slices.Sort(want)
		c.Must(c.ExpectValues("missed", strings.Join(want, " ")))
	}, slices.Concat(frequentRetention, withBackup)...)
}

func TestMissedRecordsEndWithTheOutcomeOfTheirTransactions(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		producers := map[string]*kgo.Client{}
		for _, id := range []string{"committed", "aborted"} {
			producers[id] = c.NewClient(kgo.TransactionalID(id))
			_, _, err := producers[id].ProducerID(t.Context())
			c.Must(err)
			c.Must(producers[id].BeginTransaction())
			c.Must(producers[id].ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(id)}).FirstErr())
		}
		// The object with the two records is uploaded before their outcomes are known.
		_, err := backup.CreateRestorePoint(t.Context(), c.Client, "open", nil)
		c.Must(err)
		c.Must(producers["committed"].EndTransaction(t.Context(), kgo.TryCommit))
		c.Must(producers["aborted"].EndTransaction(t.Context(), kgo.TryAbort))
		time.Sleep(time.Second)
		_, err = backup.CreateRestorePoint(t.Context(), c.Client, "ended", nil)
		c.Must(err)
		c.restore(restore.Options{
			Topics: []string{"orders"}, As: "missed", Ranges: map[kafka.TopicPartition]extension.OffsetRange{{Topic: "orders"}: {From: 0, To: 2}},
		})
		c.Must(c.ExpectValues("missed", "committed"))
	}, withBackup...)
}

// skewClocks restarts the nodes with clocks that the test can set.
func (c *cluster) skewClocks() map[int]*atomic.Int64 {
	skews, customize := map[int]*atomic.Int64{}, c.Customize
	for _, id := range c.IDs {
		skews[id] = &atomic.Int64{}
		c.Kill(id)
	}
	c.Customize = func(id int, n *virtual.Node, options *node.Options) error {
		options.Now = func() time.Time { return time.Now().Add(time.Duration(skews[id].Load())) }
		return customize(id, n, options)
	}
	c.Heal()
	return skews
}

func TestOneWrongClockDeletesNothingAndIsAFinding(t *testing.T) {
	const eightDays = 8 * 24 * time.Hour
	for name, wrong := range map[string]struct {
		by          time.Duration
		whileItRuns bool
		finding     string
	}{
		"ahead at its start": {eightDays, false, "8d ahead of"}, "jumps ahead": {eightDays, true, "8d ahead of"},
		"behind at its start": {-eightDays, false, "8d behind"},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				skews := c.skewClocks()
				c.CreateTopic("events", 200)
				c.CreateTopic("deleted", 1)
				c.Commit("stranger", "events", 200)
				_, err := backup.CreateRestorePoint(t.Context(), c.Client, "first", nil)
				c.Must(err)
				_, err = c.Admin.DeleteTopic(t.Context(), "deleted")
				c.Must(err)
				// Each node has its turn, because one of them takes the restore points, and one is the controller.
				for _, id := range c.IDs {
					if !wrong.whileItRuns {
						c.Kill(id)
					}
					skews[id].Store(int64(wrong.by))
					c.Heal()
					time.Sleep(30 * time.Second)
					_, _ = c.Admin.ElectLeaders(t.Context(), kadm.ElectPreferredReplica, nil) // it may lead already
					c.write("events", 0, 1)
					// At least one of these groups has its coordinator on the node.
					for group := range 6 {
						c.Commit(fmt.Sprint("recent-", group), "events", 100)
					}
					time.Sleep(time.Minute)
					for group := range 6 {
						if got := c.Committed(fmt.Sprint("recent-", group), "events"); got != [3]int64{100, 100, 100} {
							t.Errorf("a minute after its commit, a group has the offsets %v, want 100 in each partition", got)
						}
					}
					found := strings.Join(rules.Summaries(c.doctor().Findings), "; ")
					if want := fmt.Sprintf("the clock of broker %d is %s the other brokers", id, wrong.finding); !strings.Contains(found, want) {
						t.Errorf("doctor finds %q, want %q", found, want)
					}
					c.Kill(id)
					skews[id].Store(0)
					c.Heal()
					time.Sleep(10 * time.Second) // until the others have read the corrected clock, two of three would be wrong
				}
				time.Sleep(time.Minute)
				c.expectStarts("events", 0, "after the wrong clocks")
				if got := c.Committed("stranger", "events"); got != [3]int64{200, 200, 200} {
					t.Errorf("the group has the offsets %v, want 200 in each partition", got)
				}
				for _, id := range c.IDs {
					if len(c.Node(id).Replicas().Restorables()) != 3 {
						t.Errorf("node %d has lost replicas of the deleted topic, want them kept for a day", id)
					}
				}
				if deleted, err := topics.RestorableUntil(t.Context(), c.Client); len(deleted) != 1 {
					t.Errorf("the cluster can undelete %v (%v), want the deleted topic", deleted, err)
				}
				c.restore(restore.Options{Topics: []string{"events"}, As: "copy", Point: "first"})
			}, slices.Concat(frequentRetention, withBackup, []string{"doctor.interval.ms=0", "log.initial.task.delay.ms=0",
				"offsets.retention.check.interval.ms=10000"})...)
		})
	}
}
