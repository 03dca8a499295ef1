package restore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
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
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

const allOrders = "0@0 0@1 1@0 1@1 2@0 2@1"

// withBackedUpOrders runs a test on a cluster that has the topic, the group and the restore point orders.
func withBackedUpOrders(t *testing.T, test func(t *testing.T, c *virtual.Trio), settings ...string) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t, slices.Concat(backupSettings, settings)...)
		backUp(c, "orders")
		test(t, c)
	})
}

func bucketOf(c *virtual.Trio) tier.Bucket {
	return tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(c.IDs[0]).ClusterID()}
}

func runRestore(c *virtual.Trio, options restore.Options) error {
	options.Progress = func(string, int, int) {}
	planned, err := restore.Plan(c.T.Context(), c.Client, bucketOf(c), options)
	if err != nil {
		return err
	}
	return planned.Run(c.T.Context())
}

func resolve(c *virtual.Trio) error {
	options := restore.ResolveOptions{KeepLocal: true, Progress: func(int, int) {}}
	planned, err := restore.PlanResolution(c.T.Context(), c.Client, bucketOf(c), options)
	if err != nil {
		return err
	}
	return planned.Run(c.T.Context())
}

func takePoint(c *virtual.Trio, name string) {
	c.T.Helper()
	_, err := backup.CreateRestorePoint(c.T.Context(), c.Client, name, nil)
	c.Must(err)
}

// findings returns what doctor says about the cluster.
func findings(c *virtual.Trio) (text string) {
	collected, err := snapshot.Collect(c.T.Context(), c.Client, rules.Options{})
	c.Must(err)
	for _, f := range collected.Diagnose().Findings {
		text += fmt.Sprintf("[%s] %s %q: %s\n", f.Check, f.Summary, f.Evidence, f.Advice)
	}
	return text
}

func expectError(t *testing.T, err error, words ...string) {
	t.Helper()
	for _, word := range words {
		if err == nil || !strings.Contains(err.Error(), word) {
			t.Fatalf("got the error %v, want one with %q", err, word)
		}
	}
}

func topicID(c *virtual.Trio, name string) kafka.UUID {
	listed, err := c.Admin.ListTopics(c.T.Context(), name)
	c.Must(err)
	return kafka.UUID(listed[name].ID)
}

// objectsOf returns the sorted keys below a prefix that have a suffix.
func objectsOf(c *virtual.Trio, prefix, suffix string) (keys []string) {
	c.Must(bucketOf(c).Store.List(c.T.Context(), prefix, func(o tier.Object) error {
		if strings.HasSuffix(o.Key, suffix) {
			keys = append(keys, o.Key)
		}
		return nil
	}))
	slices.Sort(keys)
	return keys
}

func TestATestClusterCannotTakeTheBucketOfARunningCluster(t *testing.T) {
	for _, firstID := range []int{1, 11} {
		t.Run(fmt.Sprint("from node ", firstID), func(t *testing.T) {
			withBackedUpOrders(t, func(t *testing.T, production *virtual.Trio) {
				test := production.TestCluster(firstID, backupSettings...)
				expectError(t, runRestore(test, restore.Options{}), "still running", "--rehearse")

				// The operator tries the other advice of doctor.
				test.Must(topics.AdmitApplications(t.Context(), test.Client))
				test.CreateTopic("experiment", 1)
				<-time.After(time.Minute)
				expectError(t, resolve(test), "still running")

				stored, err := bucketOf(production).Topics(t.Context())
				production.Must(err)
				if slices.ContainsFunc(stored, func(d tier.TopicDefinition) bool { return d.Name == "experiment" }) {
					t.Error("the test cluster has written to the bucket, want it locked out")
				}
				takePoint(production, "afterwards")
			})
		})
	}
}

// withoutHeartbeats is the store of an owner of release 0.1.0.
type withoutHeartbeats struct{ tier.Store }

func (s withoutHeartbeats) Get(ctx context.Context, key string) ([]byte, tier.Version, error) {
	if strings.HasSuffix(key, "/heartbeat") {
		return nil, tier.Absent, tier.ErrNotFound
	}
	return s.Store.Get(ctx, key)
}

func TestTheRestorePointsOfAnOwnerWithoutHeartbeatsShowThatItRuns(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, production *virtual.Trio) {
		test, bucket := production.TestCluster(1, backupSettings...), bucketOf(production)
		bucket.Store = withoutHeartbeats{bucket.Store}
		_, err := restore.Plan(t.Context(), test.Client, bucket, restore.Options{Progress: func(string, int, int) {}})
		expectError(t, err, "still running", "took restore point")
	}, "remote.log.backup.interval.ms=30000")
}

func TestARestoreWaitsOnlyBrieflyForALostCluster(t *testing.T) {
	for lostFor, maxWait := range map[time.Duration]time.Duration{0: 30 * time.Second, 6 * time.Minute: 10 * time.Second} {
		t.Run(fmt.Sprint("lost for ", lostFor), func(t *testing.T) {
			withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
				<-time.After(time.Minute)
				c.LoseAllDisks()
				<-time.After(lostFor)
				began := time.Now()
				c.Must(runRestore(c, restore.Options{}))
				if took := time.Since(began); took > maxWait {
					t.Errorf("the restore took %v, want at most %v", took, maxWait)
				}
				c.Must(c.ExpectValues("orders", allOrders))
			})
		})
	}
}

func TestARestoreDoesNotTakeItsOwnHeartbeatsForThoseOfTheOldCluster(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		c.LoseAllDisks()
		// Without the owner document, the store admits the empty cluster.
		c.Must(bucketOf(c).Store.Delete(t.Context(), []string{bucketOf(c).ClusterKey("owner")}))
		c.Must(topics.AdmitApplications(t.Context(), c.Client))
		<-time.After(15 * time.Second)
		c.Must(runRestore(c, restore.Options{Point: "orders"}))
		c.Must(c.ExpectValues("orders", allOrders))
	})
}

func TestAClusterThatHasLostItsBucketSaysSoAndCanTakeItBack(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, production *virtual.Trio) {
		test := production.TestCluster(1, backupSettings...)
		planned, err := restore.Plan(t.Context(), test.Client, withoutSignsOfLife(bucketOf(test)),
			restore.Options{Progress: func(string, int, int) {}})
		test.Must(err)
		test.Must(planned.Run(t.Context()))

		said := ""
		for range 30 {
			production.Must(production.Client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
			_, _ = createPointWithin(production, time.Second) // the uploads meet the new owner before the periodic check does
			if said = findings(production); strings.Contains(said, "permissions") {
				t.Fatalf("doctor blames permissions, want it to name the other cluster:\n%s", said)
			}
		}
		if !strings.Contains(said, "[second-writer]") || strings.Contains(said, "restore --all") {
			t.Errorf("want doctor to name the other cluster, and not to advise a restore of this one, got:\n%s", said)
		}
		expectError(t, resolve(production), "still running")
		for _, id := range test.IDs {
			test.Kill(id)
		}
		production.Must(resolve(production))
		takePoint(production, "owner-again")
	})
}

func TestAPurgeFreesTheDisksAndLeavesTheBackupAlone(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		id := topicID(c, "orders")
		_, err := topics.Delete(t.Context(), c.Client, "orders")
		c.Must(err)
		c.Must(topics.PurgeDeleted(t.Context(), c.Client, "orders", id))
		<-time.After(time.Minute)
		c.Must(runRestore(c, restore.Options{Topics: []string{"orders"}, Point: "orders"}))
		c.Must(c.ExpectValues("orders", allOrders))
	})
}

func TestPointsThatLackAnErasedTopicAreNotCompleteAndStillServeTheRest(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		ctx, bucket := t.Context(), bucketOf(c)
		backUp(c, "leaked")
		beforeErasure, id := time.Now(), topicID(c, "leaked")
		if erasable, err := restore.FindErasable(ctx, c.Client, bucket, "leaked"); err != nil || len(erasable) > 0 {
			t.Fatalf("got %v (%v), want a topic that exists not to be erasable", erasable, err)
		}
		_, err := topics.Delete(ctx, c.Client, "leaked")
		c.Must(err)
		c.Must(topics.PurgeDeleted(ctx, c.Client, "leaked", id))
		rehearsal := c.TestCluster(1, append(slices.Clone(backupSettings), "remote.log.storage.read.only=true")...)
		_, err = restore.FindErasable(ctx, rehearsal.Client, bucket, "orders")
		expectError(t, err, "does not own the store")

		erasable, err := restore.FindErasable(ctx, c.Client, bucket, "leaked")
		c.Must(err)
		c.Must(restore.Erase(ctx, c.Client, bucket, erasable, func(int, int) {}))
		takePoint(c, "later") // the taker must not write its old index again
		if left := objectsOf(c, bucket.TopicPrefix(id), ""); len(left) > 0 {
			t.Errorf("the bucket still has %v, want the topic erased", left)
		}
		points, err := bucket.Points(ctx)
		c.Must(err)
		for _, point := range points {
			if want := point.Name != "leaked"; point.Name != "" && point.Complete != want {
				t.Errorf("point %s is complete: %t, want %t", point.Name, point.Complete, want)
			}
		}
		expectError(t, runRestore(c, restore.Options{Topics: []string{"leaked"}, Point: "leaked"}), "erased from the backup")
		c.Must(runRestore(c, restore.Options{Topics: []string{"orders"}, As: "copy", UntilMs: beforeErasure.UnixMilli()}))
		c.Must(c.ExpectValues("copy", allOrders))

		c.LoseAllDisks()
		expectError(t, runRestore(c, restore.Options{Point: "leaked"}), "leaked were erased", "--accept-loss")
		c.Must(runRestore(c, restore.Options{Point: "leaked", AcceptLoss: true}))
		c.Must(errors.Join(c.ExpectValues("orders", allOrders), c.ExpectValues("leaked", "")))
	})
}

// corrupt changes a record in an object, which keeps its size and its trailer.
func corrupt(c *virtual.Trio, key string) {
	store := bucketOf(c).Store
	data, _, err := store.Get(c.T.Context(), key)
	c.Must(err)
	c.Must(store.Put(c.T.Context(), key, tier.BodyOf(bytes.Replace(data, []byte("0@0"), []byte("0@9"), 1))))
}

const checksEveryMinute = "remote.log.manager.orphan.check.interval.ms=60000"

func TestTheBrokersFindACorruptRecordInTheBackupAndUploadItAgain(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		partition := kafka.TopicIDPartition{TopicID: topicID(c, "orders")}
		corrupt(c, objectsOf(c, bucketOf(c).Key(partition, ""), ".segment")[0])
		<-time.After(90 * time.Second)
		verified, err := bucketOf(c).Verify(t.Context(), partition, true, func(int64) {})
		if err != nil || len(verified.Problems) > 0 {
			t.Errorf("the backup has the problems %q (%v), want it repaired", verified.Problems, err)
		}
		status, err := backup.DescribeTier(t.Context(), c.Client)
		c.Must(err)
		for _, b := range status.Brokers {
			if age := time.Since(time.UnixMilli(b.CheckedAt)); age > 90*time.Second || b.CheckedBytes == 0 {
				t.Errorf("broker %d has checked %d bytes %v ago, want a recent check", b.Broker, b.CheckedBytes, age)
			}
		}
	}, checksEveryMinute)
}

func TestACorruptRecordThatOnlyTheHistoryHasIsAFindingUntilItIsGivenUp(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		partition := kafka.TopicIDPartition{TopicID: topicID(c, "orders")}
		_, err := c.Admin.DeleteRecords(t.Context(), kadm.Offsets{"orders": {0: {Topic: "orders", At: 2}}})
		c.Must(err)
		takePoint(c, "trimmed")
		corrupt(c, objectsOf(c, bucketOf(c).Key(partition, ""), ".segment")[0])
		<-time.After(90 * time.Second)
		expectFinding := func(want bool) {
			t.Helper()
			c.Eventually(func() error {
				said := findings(c)
				return harness.Expect(strings.Contains(said, "[remote-damaged]") == want, "want a finding: %t, got:\n%s", want, said)
			})
		}
		expectFinding(true)
		_, err = bucketOf(c).Repair(t.Context(), partition, tier.RepairOptions{Data: true, Progress: func(int64) {}})
		c.Must(err)
		expectFinding(false)
	}, checksEveryMinute)
}

func TestTheBackupOfACopyNamesTheHoleOfItsSource(t *testing.T) {
	for name, options := range map[string]restore.Options{"orders-copy": {As: "orders-copy"}, "orders": {Replace: true}} {
		t.Run(name, func(t *testing.T) {
			withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
				partition := kafka.TopicIDPartition{TopicID: topicID(c, "orders")}
				_, err := c.Admin.DeleteRecords(t.Context(), kadm.Offsets{"orders": {0: {Topic: "orders", At: 2}}})
				c.Must(err)
				takePoint(c, "trimmed")
				c.Must(bucketOf(c).Store.Delete(t.Context(), objectsOf(c, bucketOf(c).Key(partition, ""), ".segment")))
				_, err = bucketOf(c).Repair(t.Context(), partition, tier.RepairOptions{Progress: func(int64) {}})
				c.Must(err)
				options.Topics, options.Point, options.AcceptLoss = []string{"orders"}, "orders", true
				c.Must(runRestore(c, options))

				takePoint(c, "with-copy")
				err = runRestore(c, restore.Options{Topics: []string{name}, As: "again", Point: "with-copy"})
				expectError(t, err, name+"-0 has a hole")
			})
		})
	}
}

func TestATransactionThatBeginsAfterTheLastCheckCannotCommitWithoutItsRecords(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		c.CreateTopic("audit", 0)
		planned, err := restore.Plan(t.Context(), c.Client, bucketOf(c), restore.Options{
			Topics: []string{"orders"}, Point: "orders", Replace: true, WithoutUndo: true, Progress: func(string, int, int) {},
		})
		c.Must(err)
		producer := c.NewClient(kgo.TransactionalID("late"))
		c.Must(producer.BeginTransaction())
		c.Must(producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "audit"}).FirstErr())
		c.Must(errors.Join(planned.Run(t.Context()), errors.Join(planned.Failed...)))
		if producer.EndTransaction(t.Context(), kgo.TryCommit) == nil {
			t.Error("the transaction has committed only its record in audit, want it aborted")
		}
		expectError(t, errors.New(strings.Join(planned.Warnings, "; ")), "the transaction of late")
	})
}

// archivingStore has moved the records to a storage class from which they cannot be read.
type archivingStore struct {
	tier.Store
	from time.Time
}

func (s archivingStore) GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error) {
	if time.Now().Before(s.from) {
		return s.Store.GetRange(ctx, key, position, length)
	}
	return nil, errors.New("InvalidObjectState")
}

func TestACheckThatCannotReadTheBackupIsAFinding(t *testing.T) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		customize := c.Customize
		c.Customize = func(id int, n *virtual.Node, options *node.Options) error {
			err := customize(id, n, options)
			options.Store = archivingStore{options.Store, time.Now().Add(50 * time.Second)} // after the claims of the new leaders
			return err
		}
		for _, id := range c.IDs {
			c.Kill(id)
		}
		c.Heal()
		<-time.After(90 * time.Second)
		if said := findings(c); !strings.Contains(said, "check the contents of the store") || !strings.Contains(said, "InvalidObjectState") {
			t.Errorf("want a finding with the failure of the check, got:\n%s", said)
		}
	}, checksEveryMinute)
}

func createPointWithin(c *virtual.Trio, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), timeout)
	defer cancel()
	return backup.CreateRestorePoint(ctx, c.Client, fmt.Sprint("at-", time.Now().UnixMilli()), nil)
}

// withoutSignsOfLife returns the bucket as it looks if its owner cannot reach it for a while.
func withoutSignsOfLife(b tier.Bucket) tier.Bucket {
	b.Store = &staleHeartbeat{Store: b.Store}
	return b
}

type staleHeartbeat struct {
	tier.Store
	first []byte
}

func (s *staleHeartbeat) Get(ctx context.Context, key string) ([]byte, tier.Version, error) {
	data, version, err := s.Store.Get(ctx, key)
	if !strings.HasSuffix(key, "/heartbeat") {
		return data, version, err
	}
	if s.first == nil {
		s.first = data
	}
	return s.first, "stale", err
}
