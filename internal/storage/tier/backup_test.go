package tier_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

const backupInterval = 20 * time.Second

// runBackedUp runs a test with a topic that is backed up and not tiered. Its segments are large, unless the test says
// otherwise.
func runBackedUp(t *testing.T, brokers int32, test func(*testing.T, *tiertest.Cluster)) {
	tiertest.Run(t, brokers, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(topic *replica.TopicConfig, s *tier.Settings) {
			topic.Log.Tiered, topic.Log.SegmentBytes = false, 1<<20
			topic.Tier = tier.TopicConfig{BackupInterval: backupInterval}
			s.BackupInterval = backupInterval
		})
		tiertest.Settle(5 * time.Second)
		test(t, c)
	})
}

func report(c *tiertest.Cluster, broker int32) extension.TierPartition {
	return c.Broker(broker).Tier.Report(func(string) bool { return true })[0]
}

// expectCurrent checks that the store has the whole log of a leader, so that a restore point needs no upload.
func expectCurrent(t *testing.T, c *tiertest.Cluster, broker int32) {
	t.Helper()
	if r, m := report(c, broker), c.Manifest(); m.End() != r.HighWatermark || m.Outdated || r.Error != "" {
		t.Fatalf("got the report %+v and the manifest %+v, want a valid copy up to the high watermark", r, m)
	}
}

func TestLeaderWithoutRestorePointsUploadsOncePerIntervalAndRollsNoSegment(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ResetCounts()
		written := map[int64]time.Time{} // by the end offset after the write
		for range 100 {
			_, err := c.Produce(1, record.BuilderOptions{})
			c.Must(err)
			written[c.Positions(1).End] = time.Now()
			tiertest.Settle(time.Second)
			if at, ok := written[c.Manifest().End()+10]; ok && time.Since(at) > backupInterval {
				t.Fatalf("the store lacks a batch from %v ago, want all that are older than the interval", time.Since(at))
			}
		}
		if uploads, segments := c.Count("put", ".segment"), c.Broker(1).Log().SegmentCount(); uploads > 7 || segments != 1 {
			t.Errorf("got %d uploads in five intervals and %d segments, want at most 7 and 1", uploads, segments)
		}

		tiertest.Settle(backupInterval)
		c.ExpectRemote(0, 1000)
		c.ResetCounts()
		tiertest.Settle(10 * backupInterval)
		expectCurrent(t, c, 1)
		if requests := c.Count("put", "") + c.Count("putIf", "") + c.Count("get", ""); requests > 0 {
			t.Errorf("the idle partition has cost %d requests, want none", requests)
		}
		c.ExpectLog(1, 0, 0, 1000)
	})
}

func TestTieredTopicIsBackedUpBeforeItsSegmentCloses(t *testing.T) {
	runBackedUp(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Log.Tiered, topic.Log.SegmentBytes = true, int32(3*tiertest.SegmentSize)
			topic.Tier.Enabled, topic.Tier.LocalRetentionMs, topic.Tier.LocalRetentionBytes = true, -1, 1
		})
		for end := int64(10); end <= 50; end += 10 {
			c.Write(1, end)
			tiertest.Settle(backupInterval)
			c.ExpectRemote(0, end)
		}
		// Both replicas delete a segment that the store has in three objects.
		c.ExpectLog(1, 0, 30, 50)
		c.ExpectLog(2, 0, 30, 50)
		c.ExpectRecords(2, 0, "0-49:e0")
	})
}

func TestOutageOfTheStoreIsReportedAndBlocksNoBackedUpLeader(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.StoreDown()
		// An empty tiered partition would now wait for the store without limit.
		c.Restart(1, nil)
		c.Elect(1)
		c.Write(1, 20)
		tiertest.Settle(backupInterval)
		if r := report(c, 1); r.Error == "" {
			t.Errorf("got %+v, want the store's error", r)
		}
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.ExpectRemote(0, 20)
		expectCurrent(t, c, 1)
	})
}

func TestBackupFollowsDeleteRecords(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		tiertest.Settle(backupInterval)
		c.Write(1, 50)
		c.DeleteRecords(1, 35) // beyond the remote end, and inside a batch
		tiertest.Settle(backupInterval)
		c.ExpectRemote(35, 50)
		c.ExpectNoGarbage()
	})
}

func TestRebuiltBackupHasTheWholeBatchThatAForgottenDeletionHadSplit(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		tiertest.Settle(backupInterval)
		c.Write(1, 50)
		beforeDeletion := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.DeleteRecords(1, 35)
		tiertest.Settle(backupInterval)
		c.RemoveObject("manifest")
		c.Broker(1).FS = beforeDeletion
		c.Restart(1, nil)
		c.Elect(1)
		tiertest.Settle(backupInterval)
		c.ExpectProblems(1)
		c.ExpectRemote(0, 50)
		for _, e := range c.Manifest().Entries {
			if e.End%10 != 0 {
				t.Errorf("the entry %+v ends inside a batch, want whole batches of ten records", e)
			}
		}
	})
}

func TestWipedLeaderLeavesTheBackupToTheOperator(t *testing.T) {
	for _, unclean := range []bool{false, true} {
		t.Run(fmt.Sprint("unclean ", unclean), func(t *testing.T) {
			runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.Write(1, 30)
				tiertest.Settle(backupInterval)
				objects := c.SegmentObjects()
				c.Restart(1, tiertest.Wipe)
				if unclean {
					c.ElectUncleanly(1)
				} else {
					c.Elect(1)
				}
				c.Write(1, 50)
				tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
				c.ExpectProblems(1, "conflict 0-30")
				c.ExpectObjects(objects)
				c.KeepLocalRecords()
				c.ExpectProblems(1)
				c.ExpectRemote(0, 50)
			})
		})
	}
}

func TestAGapConflictsWithUploadedRecordsOfItsOwnLeaderEpoch(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		old := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.Write(1, 30)
		tiertest.Settle(backupInterval)
		c.Broker(1).FS = old
		c.Restart(1, nil)
		const gapEnd = 10 + extension.MinGap
		_, err := c.Broker(1).Log().AppendAsFollower(record.NewGapBatch(10, gapEnd-1, 0), 0)
		c.Must(err)
		c.Elect(1)
		tiertest.Settle(backupInterval)
		c.ExpectProblems(1, "conflict 10-30")
		c.KeepLocalRecords()
		c.ExpectProblems(1)
		c.ExpectRemote(0, gapEnd)
	})
}

func TestOnlyAnUncleanElectionShortensTheBackup(t *testing.T) {
	for _, unclean := range []bool{false, true} {
		t.Run(fmt.Sprint("unclean ", unclean), func(t *testing.T) {
			runBackedUp(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.SetGrace(time.Hour)
				c.Write(1, 20)
				c.Broker(2).Paused.Store(true)
				tiertest.Settle(time.Second)
				c.Write(1, 60)
				tiertest.Settle(backupInterval)
				objects, kept := c.SegmentObjects(), c.Positions(2).End
				if !unclean {
					c.Elect(2)
					tiertest.Settle(backupInterval)
					c.ExpectProblems(2, fmt.Sprintf("conflict %d-60", kept))
					c.ExpectRemote(0, 60)
					return
				}
				c.ElectUncleanly(2)
				tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
				c.ExpectRemote(0, kept)
				c.ExpectEvent(2, "reason=remote-log-truncated")
				c.ExpectObjects(objects)
			})
		})
	}
}

func TestOptingOutDiscardsTheBackupAndTurningItOffDoesNot(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		tiertest.Settle(backupInterval)
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier = tier.TopicConfig{} })
		c.Write(1, 30)
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		c.ExpectRemote(0, 20)

		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.BackupDeclined = true })
		tiertest.Settle(time.Minute)
		c.ExpectRemote(0, 0)
		c.ExpectNoGarbage()
		c.ExpectLog(1, 0, 0, 30)
	})
}

// table is a compacted topic that broker 1 leads.
type table struct{ *tiertest.Cluster }

func compact(c *tiertest.Cluster) table {
	c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
		topic.Log.Cleanup, topic.Log.SegmentBytes = log.CleanupCompact, 1000
		topic.Log.DeleteRetentionMs, topic.Log.MinCleanableRatio = 0, 0
	})
	return table{c}
}

// put writes a record of 200 bytes, or a tombstone.
func (c table) put(key string, hasValue bool) {
	b := record.NewBuilder(record.BuilderOptions{})
	var value []byte
	if hasValue {
		value = make([]byte, 200)
	}
	c.Must(b.Append(time.Now().UnixMilli(), []byte(key), value, nil))
	c.Must(c.Broker(1).Produce("t", b.Bytes()).Err)
}

// putInTransaction writes a record in a transaction, which stays open.
func (c table) putInTransaction(producer record.Producer, leaderEpoch int32) {
	b := record.NewBuilder(record.BuilderOptions{Producer: &producer, Transactional: true})
	c.Must(b.Append(time.Now().UnixMilli(), []byte("open"), []byte("value"), nil))
	_, err := c.Broker(1).Log().AppendAsLeader(b.Bytes(), leaderEpoch, log.AppendOptions{TxnVerified: true})
	c.Must(err)
}

// clean closes the active segment, and compacts until the tombstones are gone.
func (c table) clean() {
	for range 2 {
		for range 5 {
			c.put("filler", true)
		}
		tiertest.Settle(10 * time.Millisecond)
		_, err := log.NewCleaner(c.Broker(1).Dirs, log.DefaultCleanerOptions()).CleanOne(c.T.Context())
		c.Must(err)
	}
}

// backedUpKeys returns the keys that a consumer of the backup would end up with.
func (c table) backedUpKeys() map[string]bool {
	ctx, keys := c.T.Context(), map[string]bool{}
	entries, err := c.Bucket.Entries(ctx, tiertest.Partition, c.Manifest())
	c.Must(err)
	for _, e := range entries {
		for b, err := range record.Batches(c.ReadObject(c.Bucket.Key(tiertest.Partition, e.Object))[:e.Size]) {
			c.Must(err)
			for r, err := range b.Records(record.Limits{}) {
				c.Must(err)
				keys[string(r.Key)] = r.Value != nil
			}
		}
	}
	return keys
}

func TestBackupThatMissedATombstoneIsReplacedAtOnce(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		// The many keys keep the copy from being rewritten for its size.
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		c.StoreDown()
		c.put("key0", false)
		c.clean()

		// The new copy fails halfway. The old one must stay whole, and must not be continued.
		end, uploads := c.Manifest().End(), 0
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "put" && r.IsSegment() {
				if uploads++; uploads > 3 {
					return tiertest.ErrStore
				}
			}
			return do()
		})
		tiertest.Settle(2 * backupInterval)
		if keys := c.backedUpKeys(); c.Manifest().End() != end || len(keys) != 50 {
			t.Errorf("the backup ends at %d with %d keys, want the earlier %d and 50", c.Manifest().End(), len(keys), end)
		}

		c.SetFault(nil)
		tiertest.Settle(backupInterval)
		if keys := c.backedUpKeys(); keys["key0"] || !keys["key1"] || !keys["filler"] {
			t.Errorf("the backup has the keys %v, want all but key0", keys)
		}
		expectCurrent(t, cluster, 1)
		c.ExpectNoGarbage()
	})
}

func TestRebuiltManifestOfACompactedLogLeavesOutAnInterruptedUpload(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		end := c.Manifest().End()
		c.StoreDown()
		c.put("key0", false) // the copy misses this tombstone, and so is rewritten
		c.put("key1", true)
		c.clean()

		// Only the first new object arrives. It lacks the old value of key1, and ends before the new one.
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "put" && r.IsSegment() && !strings.Contains(r.Name, "00000000000000000000-") {
				return tiertest.ErrStore
			}
			return do()
		})
		tiertest.Settle(2 * backupInterval)
		c.StoreDown() // for the broker
		c.RemoveObject("manifest")
		_, err := c.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{Progress: func(int64) {}})
		c.Must(err)
		if keys := c.backedUpKeys(); c.Manifest().End() != end || !keys["key1"] {
			t.Errorf("the rebuilt backup ends at %d, and has key1: %v; want the earlier copy, which ends at %d and has it",
				c.Manifest().End(), keys["key1"], end)
		}
	})
}

func TestNewLeaderBacksUpACompactedLogWithItsOpenTransaction(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.StoreDown()
		c.put("before", true)
		c.putInTransaction(record.Producer{ID: 7}, 0)
		c.Elect(1)
		c.SetFault(nil)
		tiertest.Settle(backupInterval)
		c.ExpectRemote(0, 2)
	})
}

func TestCompactedBackupThatIsCutKnowsItsOpenTransaction(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.put("before", true)
		c.putInTransaction(record.Producer{ID: 7}, 0)
		c.StoreDown()
		withoutMarker := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.EndTransaction(1, 7, true)
		c.SetFault(nil)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 3)

		// The leader loses the marker, aborts the transaction, and compacts its record away.
		c.StoreDown()
		c.Broker(1).FS = withoutMarker
		c.Restart(1, nil)
		c.ElectUncleanly(1)
		c.EndTransaction(1, 7, false)
		c.putInTransaction(record.Producer{ID: 7, BaseSequence: 1}, 2) // a producer's last batch is never removed
		c.EndTransaction(1, 7, true)
		c.clean()

		// The backup is cut, but cannot be rewritten yet.
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "put" && r.IsSegment() {
				return tiertest.ErrStore
			}
			return do()
		})
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 2)
		open, err := c.Bucket.OpenTransactions(t.Context(), tiertest.Partition, c.Manifest(), 2)
		if err != nil || len(open) != 1 || open[0].ProducerID != 7 {
			t.Errorf("the open transactions are %+v (%v), want that of producer 7, whose record the backup has", open, err)
		}
	})
}

func TestCompactedBackupThatIsCutInsideADamagedObjectIsUploadedAgain(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.StoreDown() // so that one object gets both records
		c.put("kept", true)
		withOneRecord := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.put("lost", true)
		c.SetFault(nil)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 2)

		// The leader loses the second record. The object is gone, so it cannot give the producer state at the cut.
		c.StoreDown()
		c.RemoveObject(c.Manifest().Entries[0].Object)
		c.Broker(1).FS = withOneRecord
		c.Restart(1, nil)
		c.ElectUncleanly(1)
		c.put("later", true)
		c.put("latest", true)
		c.SetFault(nil)
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		c.ExpectRemote(0, 3)
		if keys := c.backedUpKeys(); len(keys) != 3 || !keys["kept"] || !keys["later"] || !keys["latest"] {
			t.Errorf("the backup has the keys %v, want the leader's: kept, later and latest", keys)
		}
		expectCurrent(t, cluster, 1)
	})
}

func TestCompactionDoesNotHideThatTheBackupEndsInAnotherHistory(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.SetGrace(time.Hour)
		c.put("kept", true)
		oldDisk := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.put("lost", true)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 2)

		// The next leader gives offset 1 to another record, which compaction then removes.
		c.Broker(1).FS = oldDisk
		c.Restart(1, nil)
		c.Elect(1)
		c.put("replaced", true)
		c.put("replaced", true)
		c.clean()
		c.ExpectProblems(1, "conflict 1-2")

		// Like a new replica, this one knows only the epochs of its batches.
		c.Restart(1, func(disk *vfs.Mem) { c.Must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
		c.Elect(1)
		tiertest.Settle(2 * backupInterval)
		c.ExpectProblems(1, "conflict 1-2")
	})
}

func TestStoreHoldsAtMostThreeTimesACompactedLog(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		cleaner := log.NewCleaner(c.Broker(1).Dirs, log.DefaultCleanerOptions())
		for round := range 40 {
			for i := range 10 {
				c.put(fmt.Sprint("key", (10*round+i)%60), true)
			}
			tiertest.Settle(backupInterval)
			_, err := cleaner.CleanOne(t.Context())
			c.Must(err)
			tiertest.Settle(2 * time.Second) // the rewrite is committed, and the old objects are not deleted yet
			stored := int64(0)
			for _, key := range c.SegmentObjects() {
				data := c.ReadObject(key)
				size, err := tier.BatchBytes(strings.NewReader(string(data)), int64(len(data)))
				c.Must(err)
				stored += size
			}
			if limit := 3 * c.Broker(1).Log().Size(); stored > limit {
				t.Fatalf("after round %d the store has %d bytes of batches, want at most %d", round, stored, limit)
			}
		}
		if keys := c.backedUpKeys(); len(keys) != 60 {
			t.Errorf("the backup has %d keys, want 60", len(keys))
		}
	})
}

func TestDamagedBackupOfACompactedLogIsUploadedAgainAsAWhole(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		// After this first rewrite, the long retention keeps the next compaction from causing another before the object check.
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.BackupRetention = 100 * time.Hour })
		c.put("filler", true)
		tiertest.Settle(backupInterval)
		c.clean()
		tiertest.Settle(backupInterval)
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		c.put("key0", false)
		tiertest.Settle(backupInterval)
		entries := c.Manifest().Entries
		c.clean()
		c.RemoveObject(entries[len(entries)-1].Object) // it has the tombstone
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		if keys := c.backedUpKeys(); keys["key0"] || !keys["key49"] {
			t.Errorf("the backup has the keys %v, want all but key0", keys)
		}
		c.ExpectEvent(1, "reason=remote-object-damaged")
		c.ExpectProblems(1)
	})
}

func TestCompactedBackupIsNotServedOnceTheTopicIsTiered(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		c.StoreDown()
		c.put("key0", false)
		c.clean()
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Log.Tiered, topic.Log.Cleanup = true, log.CleanupDelete
			topic.Tier.Enabled, topic.Tier.LocalRetentionMs, topic.Tier.LocalRetentionBytes = true, -1, 1
		})
		c.SetFault(nil)
		tiertest.Settle(2 * backupInterval)
		if keys := c.backedUpKeys(); keys["key0"] || !keys["key1"] || c.Positions(1).LocalLogStart == 0 {
			t.Errorf("the remote tier has the keys %v and the log %+v, want all but key0, and no old segment", keys,
				c.Positions(1))
		}
	})
}

func TestIdlePartitionIsUploadedAgainOnceTheStoreWasEmptied(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		tiertest.Settle(backupInterval)
		c.Must(c.Bucket.Store.Delete(t.Context(), c.Objects("")))
		tiertest.Settle(backupInterval)
		c.ExpectRemote(0, 20)
		if topics, err := c.Bucket.Topics(t.Context()); err != nil || len(topics) != 1 {
			t.Errorf("the store has the topics %v (%v), want the definition of t again", topics, err)
		}
	})
}

// Only the claim shows a conflict or discarded records, and the next restore point may be minutes away.
func TestNewCoordinatorOfAClusterWithTieredTopicsClaimsItsManifestBeforeAnyCapture(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		compact(c).put("key", true)
		tiertest.Settle(backupInterval)
		c.Replay(&metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: new("true"),
		})
		c.Configure(func(topic *replica.TopicConfig, s *tier.Settings) {
			topic.Tier, s.BackupInterval = tier.TopicConfig{OnlyForPoints: true}, 0
		})
		c.Elect(-1)
		c.Elect(1)
		tiertest.Settle(time.Second)
		if got, want := c.Manifest().Owner.LeaderEpoch, c.Broker(1).Partition("t").Role().LeaderEpoch; got != want {
			t.Errorf("the manifest belongs to leader epoch %d, want %d", got, want)
		}
	})
}
