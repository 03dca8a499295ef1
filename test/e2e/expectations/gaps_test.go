package expectations

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// ledger is partition 0 of a topic that has 1000 records which survive a rewind, and then 300 which do not.
const ledger = "ledger"

func writeLedger(c *virtual.Trio, value string, count int) (last *kgo.Record) {
	c.T.Helper()
	var records []*kgo.Record
	for range count {
		records = append(records, &kgo.Record{Topic: ledger, Value: []byte(value)})
	}
	// A client of its own has not cached a topic that was replaced since.
	client := c.NewClient(kgo.DisableIdempotentWrite())
	defer client.Close()
	c.Must(client.ProduceSync(c.T.Context(), records...).FirstErr())
	return records[count-1]
}

// readLedger returns the values that a consumer gets from a position on, and whether it has reported a truncation.
func readLedger(c *virtual.Trio, position kgo.Offset) (values map[string]int, isTruncated bool) {
	client := c.NewClient(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{ledger: {0: position}}),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	defer client.Close()
	ctx, cancel := context.WithTimeout(c.T.Context(), 15*time.Second)
	defer cancel()
	values = map[string]int{}
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		fetches.EachRecord(func(r *kgo.Record) { values[string(r.Value)]++ })
		fetches.EachError(func(_ string, _ int32, err error) {
			_, isLoss := errors.AsType[*kgo.ErrDataLoss](err)
			isTruncated = isTruncated || isLoss
		})
	}
	return values, isTruncated
}

// A rewind loses the records that lose writes, and returns the cluster that goes on.
type rewind func(c *cluster, lose func()) *virtual.Trio

func restoring(isLost bool, options restore.Options) rewind {
	return func(c *cluster, lose func()) *virtual.Trio {
		_, err := backup.CreateRestorePoint(c.T.Context(), c.Client, "before", nil)
		c.Must(err)
		lose()
		if isLost {
			c.LoseAllDisks()
		}
		options.Point = "before"
		if advice := c.restore(options).StateAdvice; !strings.Contains(advice, "instance of counter") {
			c.T.Errorf("the restore advises %q, want it to name the Streams application", advice)
		}
		return c.Trio
	}
}

// standBy creates a second cluster that mirrors the ledger.
func standBy(c *cluster) *virtual.Trio {
	standby := c.SecondCluster()
	link := extension.MirrorSettings{Bootstrap: c.Bootstrap(), Topics: ledger}
	_, err := mirror.Create(c.T.Context(), standby.Client, mirror.MirrorSpec{Name: "link", MirrorSettings: link})
	c.Must(err)
	time.Sleep(30 * time.Second)
	return standby
}

func promoteByForce(c *cluster, lose func()) *virtual.Trio {
	standby := standBy(c)
	for _, source := range c.IDs {
		for _, id := range standby.IDs {
			defer c.Network.Block(source, id)()
			defer c.Network.Block(id, source)()
		}
	}
	lose()
	_, err := mirror.ForcePromotion(c.T.Context(), standby.Client, "link", mirror.ForceOptions{})
	c.Must(err)
	return standby
}

// electUncleanly leaves the ledger with two replicas, and elects the one that was away.
func electUncleanly(c *cluster, lose func()) *virtual.Trio {
	var assignment kadm.AlterPartitionAssignmentsReq
	assignment.Assign(ledger, 0, []int32{1, 2})
	_, err := c.Admin.AlterPartitionAssignments(c.T.Context(), assignment)
	c.Must(err)
	time.Sleep(10 * time.Second)
	c.Kill(2)
	time.Sleep(20 * time.Second)
	lose()
	c.Kill(1)
	c.Must(c.Start(2))
	time.Sleep(30 * time.Second)
	_, err = topics.ElectLeaders(c.T.Context(), c.Client, map[string][]int32{ledger: {0}}, true)
	c.Must(err)
	c.Heal()
	return c.Trio
}

// undeleteInPlace deletes the ledger, and undeletes it after another topic with its name has become longer.
func undeleteInPlace(c *cluster, lose func()) *virtual.Trio {
	_, err := c.Admin.DeleteTopic(c.T.Context(), ledger)
	c.Must(err)
	time.Sleep(10 * time.Second)
	c.CreateTopic(ledger, 0)
	writeLedger(c.Trio, "lost", 1000)
	lose()
	deleted, err := topics.ListDeleted(c.T.Context(), c.Client, ledger)
	c.Must(err)
	_, err = topics.UndeleteInPlace(c.T.Context(), c.Client, deleted.Topics[0])
	c.Must(err)
	c.Client.PurgeTopicsFromClient(ledger)
	return c.Trio
}

func TestAnApplicationWithItsOwnPositionMissesNothingAfterARewind(t *testing.T) {
	for name, rewind := range map[string]rewind{
		"the restore of a lost cluster": restoring(true, restore.Options{}),
		"a replaced topic":              restoring(false, restore.Options{Topics: []string{ledger}, Replace: true}),
		"a forced promotion":            promoteByForce,
		"an unclean election":           electUncleanly,
		"an undelete":                   undeleteInPlace,
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.declare("counter: {kind: streams, reads: [ledger]}")
				c.CreateTopic(ledger, 0, "min.insync.replicas=1")
				writeLedger(c.Trio, "kept", 1000)
				var lostEpoch int32
				after := rewind(c, func() {
					writeLedger(c.Trio, "lost", 300)
					ends, err := c.Admin.ListEndOffsets(t.Context(), ledger)
					c.Must(err)
					lostEpoch = ends[ledger][0].LeaderEpoch
				})
				writeLedger(after, "new", 500)

				if got, _ := readLedger(after, kgo.NewOffset().At(1300)); got["new"] != 500 || len(got) != 1 {
					t.Errorf("from the position 1300 a consumer has got %v, want all 500 new records", got)
				}
				got, isTruncated := readLedger(after, kgo.NewOffset().At(1300).WithEpoch(lostEpoch))
				if !isTruncated {
					t.Errorf("a consumer with the leader epoch has got %v, want it to report the truncation", got)
				}
				after.Commit("audit", ledger, 0)
				lags, missing, err := groups.Lags(t.Context(), after.Client, admin.RequestTimeout, "audit")
				if err = errors.Join(missing, err); err != nil || lags[0].Lag != 1500 {
					t.Errorf("got the lags %+v and the error %v, want 1500 records, without the gap", lags, err)
				}
			}, slices.Concat(withBackup[:2], []string{"remote.log.backup.interval.ms=300000", "doctor.interval.ms=0"})...)
		})
	}
}

// The backup has no trace of the first gap, and of the records after it.
func TestASecondRestoreContinuesBeyondTheFirst(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic(ledger, 0)
		writeLedger(c.Trio, "kept", 10)
		_, err := backup.CreateRestorePoint(t.Context(), c.Client, "before", nil)
		c.Must(err)
		highest := int64(0)
		for range 3 {
			c.LoseAllDisks()
			c.restore(restore.Options{Point: "before"})
			written := writeLedger(c.Trio, "new", 10)
			if written.Offset-9 <= highest {
				t.Fatalf("new records begin at %d, want them above %d", written.Offset-9, highest)
			}
			highest = written.Offset
		}
	}, slices.Concat(withBackup[:2], []string{"remote.log.backup.interval.ms=300000", "doctor.interval.ms=0"})...)
}

func TestTheGapGrowsWithTheTrafficThatMayBeLost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic(ledger, 0, "min.insync.replicas=1")
		writeFor := func(period time.Duration) (last *kgo.Record) {
			for range period / (10 * time.Second) {
				last = writeLedger(c.Trio, "", 10_000)
				time.Sleep(10 * time.Second)
			}
			return last
		}
		writeFor(30 * time.Second)
		var lost *kgo.Record
		electUncleanly(c, func() { lost = writeFor(2 * time.Minute) })
		if first := writeLedger(c.Trio, "new", 1); first.Offset <= lost.Offset || first.Offset > 50*lost.Offset {
			t.Errorf("the log continues at %d, want an offset above the lost %d, but not enormous", first.Offset, lost.Offset)
		}
	}, "doctor.interval.ms=0")
}

func TestAFailbackWorksAcrossAGap(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic(ledger, 0)
		writeLedger(c.Trio, "kept", 1000)
		standby := promoteByForce(c, func() { writeLedger(c.Trio, "lost", 300) })
		writeLedger(standby, "new", 500)

		link := extension.MirrorSettings{Bootstrap: standby.Bootstrap(), Topics: ledger}
		_, err := mirror.Reverse(t.Context(), c.Client, mirror.MirrorSpec{Name: "back", MirrorSettings: link})
		c.Must(err)
		time.Sleep(30 * time.Second)
		connect := func([]string) (*kgo.Client, error) { return standby.NewClient(), nil }
		_, err = mirror.Promote(t.Context(), c.Client, "back", mirror.PromoteOptions{Source: connect})
		c.Must(err)
		last := writeLedger(c.Trio, "back", 5)

		got, _ := readLedger(c.Trio, kgo.NewOffset().At(1300))
		c.Must(harness.Expect(fmt.Sprint(got) == "map[back:5 new:500]", "from 1300 on the ledger has %v, want the 505 later records", got))
		if want := int64(1000 + 2*extension.MinGap); last.Offset > want {
			t.Errorf("the last record has the offset %d, want no second gap after a planned promotion", last.Offset)
		}
	}, "doctor.interval.ms=0")
}

func TestAShareGroupReadsAcrossAGap(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic(ledger, 0, "min.insync.replicas=1")
		worker := c.NewClient(kgo.ShareGroup("jobs"), kgo.ConsumeTopics(ledger))
		got := make(chan string, 1000)
		c.background(func(ctx context.Context) {
			for ctx.Err() == nil {
				worker.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got <- string(r.Value); r.Ack(kgo.AckAccept) })
			}
		})
		time.Sleep(30 * time.Second)
		electUncleanly(c, func() { writeLedger(c.Trio, "lost", 3); time.Sleep(30 * time.Second) })
		writeLedger(c.Trio, "new", 5)
		time.Sleep(time.Minute)
		values := map[string]int{}
		for len(got) > 0 {
			values[<-got]++
		}
		if values["new"] != 5 {
			t.Errorf("the share group has got %v, want the 5 new records once", values)
		}
	}, "doctor.interval.ms=0")
}

func TestAStoredPositionStaysValidWhileATieredTopicIsIdleAfterARewind(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.CreateTopic(ledger, 0, "min.insync.replicas=1", "remote.storage.enable=true", "retention.ms=600000")
		writeLedger(c.Trio, "kept", 1000)
		electUncleanly(c, func() {})
		time.Sleep(15 * time.Minute)
		if start := c.starts(ledger)[0]; start != 1000 {
			t.Errorf("the log starts at %d, want the gap to stay when the 1000 records expire", start)
		}
	}, slices.Concat(frequentRetention, withBackup, []string{"doctor.interval.ms=0"})...)
}

func TestALossAcrossAGapCountsOnlyRecords(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.declare("billing: {reads: [ledger]}")
		c.CreateTopic(ledger, 0, "min.insync.replicas=1")
		writeLedger(c.Trio, "kept", 10)
		c.Commit("billing", ledger, 0)
		electUncleanly(c, func() {})
		last := writeLedger(c.Trio, "new", 3)
		trim, err := topics.PlanTrim(t.Context(), c.Client, admin.Selection{Topic: ledger, Partitions: []int32{0}},
			admin.Position{Kind: admin.FromOffset, Value: last.Offset})
		c.Must(err)
		if trim.Records != 12 || trim.Partitions[0].Remaining != 1 || len(trim.Groups) != 1 || trim.Groups[0].Records != 12 {
			t.Errorf("the preview of a trim is %+v, want billing to lose all 12 deleted records, and 1 to remain", trim)
		}
		_, err = c.Admin.DeleteRecords(t.Context(), kadm.Offsets{ledger: {0: {Topic: ledger, At: last.Offset}}})
		c.Must(err)
		found := strings.Join(rules.Summaries(c.doctor().Findings), "; ")
		if want := "group billing has lost 12 records"; !strings.Contains(found, want) {
			t.Errorf("doctor finds %q, want %q", found, want)
		}
	}, "doctor.interval.ms=0")
}
