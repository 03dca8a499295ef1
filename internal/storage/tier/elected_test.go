package tier_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// An unclean leader with a different history truncates the remote log, and serves its own records.
func TestUncleanLeaderTruncatesTheRemoteLog(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(3).Paused.Store(true)
		c.Diverge()
		c.StoreDownFor(2)
		c.CatchUp(3) // the manifest still has the old history
		if pos := c.Positions(3); pos.LocalLogStart != 20 {
			t.Errorf("the new follower has %+v", pos)
		}
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		if got := c.LookUp(2, partitionstate.LatestTieredTimestamp); got != "29:e0" {
			t.Errorf("the highest remote offset is %s, want 29:e0", got)
		}
		c.ExpectEvent(2, "reason=remote-log-truncated")
		c.Write(2, 70)
		c.CatchUp(1)
		c.ExpectNoGarbage()
		for id := int32(1); id <= 3; id++ {
			c.ExpectLog(id, 0, 60, 70)
			c.ExpectRecords(id, 0, "0-29:e0 30-69:e1")
		}
	})
}

// A replica that had deleted records which an unclean leader then removed remotely leaves a gap, and keeps the rest.
// There is no grace period here, so only the object that the unclean leader cut is left to fill it.
func TestSecondUncleanElectionLeavesAGap(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(3).Paused.Store(true)
		c.Diverge()
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.ExpectRemote(0, 30)
		c.ElectUncleanly(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectEvent(1, "reason=remote-records-lost")
		c.CatchUp(3)
		for _, id := range []int32{1, 3} {
			c.ExpectLog(id, 0, 60, 70)
			c.ExpectRecords(id, 0, "0-39:e0 60-69:e0")
		}
	})
}

// An unclean leader whose log is a prefix of the remote log continues at the remote end.
func TestUncleanLeaderContinuesAtTheRemoteEnd(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(1)
		c.Write(1, 30)
		c.Broker(2).Paused.Store(true)
		c.Write(1, 70)
		c.ElectUncleanly(2)
		tiertest.Settle(time.Second)
		c.Write(2, 80)
		c.ExpectEvent(2, "reason=remote-log-continued")
		c.ExpectRecords(1, 0, "0-59:e0 60-79:e1")
	})
}

// The logs have no offset in common to compare, so only the leader epoch shows that the local one is no prefix.
func TestRecordsAcceptedDuringAnOutageBelowTheRemoteStartAreKept(t *testing.T) {
	for name, remoteStart := range map[string]int64{"remote records remain": 70, "the remote log is empty": 100} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(1)
				c.Write(1, 30)
				c.Broker(2).Paused.Store(true)
				c.Write(1, 100)
				c.StoreDownFor(2)
				c.DeleteRecords(1, remoteStart)
				tiertest.Settle(5 * time.Second)
				c.ExpectRemote(remoteStart, max(remoteStart, 90))
				c.Broker(1).Paused.Store(true)
				c.ElectUncleanly(2)
				tiertest.Settle(32 * time.Second)
				c.Write(2, 40)
				c.SetFault(nil)
				tiertest.Settle(time.Minute)
				c.Write(2, 50)
				c.ExpectRecords(2, 30, "30-49:e1")
			})
		})
	}
}

// The most complete log after an outage may still lack uploaded records, if the replica that uploaded them is gone.
func TestLeaderElectedByItsLogContinuesAtTheRemoteEnd(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(1)
		c.Write(1, 30)
		c.Broker(2).Paused.Store(true)
		c.Write(1, 70)
		outage := c.Election(metadata.NoLeader, metadata.Recovered).(*metadata.PartitionChangeRecord)
		outage.ISR, outage.LastKnownELR = []int32{}, []int32{1, 2}
		c.Replay(outage)
		c.Restart(2, nil)
		c.Elect(2)
		tiertest.Settle(time.Second)
		c.Write(2, 80)
		c.ExpectEvent(2, "reason=remote-log-continued")
		c.ExpectEvent(2, "reason=most-complete-log")
		c.ExpectRecords(1, 0, "0-59:e0 60-79:e3")
	})
}

// A leader that finds an outdated copy of the manifest, as in a bucket that was replaced, gives up no records.
func TestOutdatedCopyOfTheStoreLosesNothing(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		key := c.Bucket.Key(tiertest.Partition, "manifest")
		exchange := func(next []byte) []byte {
			c.Elect(-1)
			previous, _, err := c.Bucket.Store.Get(t.Context(), key)
			c.Must(err)
			c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(next)))
			c.SetFault(tiertest.HideObjects)
			c.Elect(1)
			tiertest.Settle(2 * tiertest.ObjectCheckInterval)
			c.SetFault(nil)
			return previous
		}
		c.Write(1, 10)
		expired := document.Encode(c.Manifest())
		c.Write(1, 40)
		short := document.Encode(c.Manifest())
		c.Write(1, 70)
		c.DeleteRecords(1, 20)
		for _, outdated := range [][]byte{short, expired} {
			current := exchange(outdated)
			c.ExpectLog(1, 20, 70, 70)
			exchange(current)
			c.ExpectRecords(1, 20, "20-69:e0")
		}
		c.ExpectEvent(1, "is an outdated copy")
	})
}

// An empty leader that was given the wrong store restarts the log. The right store keeps its records afterwards.
func TestEmptyLeaderWithTheWrongStoreLosesNothing(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 50)
		c.Restart(1, tiertest.Wipe)
		c.UseEmptyStore()
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 10)
		c.SetFault(nil)
		for _, elect := range []func(int32){c.Elect, c.ElectUncleanly} {
			c.Restart(1, nil)
			elect(1)
			tiertest.Settle(2 * tiertest.ObjectCheckInterval)
			c.ExpectRemote(0, 50)
		}
		c.ExpectEvent(1, "restarted the log at 0")

		c.Restart(1, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectRecords(1, 0, "0-49:e0")
	})
}

// The only replica is elected cleanly after a power loss, so it must still have every record that it uploaded.
func TestUploadedRecordsSurviveAPowerLoss(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 10)
		c.Must(c.Broker(1).Log().Flush())
		var crashed *vfs.Mem
		disk := c.Broker(1).FS
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "put" && r.IsSegment() {
				crashed = disk.CrashClone(vfs.LoseUnsynced, 0)
			}
			return do()
		})
		for range 3 {
			_, err := c.Produce(1, record.BuilderOptions{})
			c.Must(err)
		}
		c.Configure(func(*replica.TopicConfig, *tier.Settings) {}) // starts a round
		tiertest.Settle(0)
		c.ExpectRemote(0, 30)
		c.SetFault(nil)
		c.Broker(1).FS = crashed
		c.Restart(1, nil)
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectRecords(1, 0, "0-29:e0")
	})
}

func TestOldDiskKeepsOnlyTheRecordsThatItCannotCompare(t *testing.T) {
	for remoteStart, wantKept := range map[int64]bool{0: false, 50: true} {
		t.Run(fmt.Sprint("remote start ", remoteStart), func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.SetGrace(tiertest.ObjectCheckInterval)
				c.KeepLocal(-1)
				c.Write(1, 30)
				old := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
				c.Write(1, 90)
				c.DeleteRecords(1, remoteStart)
				c.Stop(c.Broker(1))
				c.Broker(1).FS = old
				c.Restart(1, nil)
				c.Elect(1)
				tiertest.Settle(5 * time.Second)
				c.ExpectLog(1, remoteStart, 80, 80)
				if kept := c.Broker(1).Replicas.Discarded(); (len(kept) > 0) != wantKept {
					t.Errorf("the discarded records are %+v, want some: %t", kept, wantKept)
				}
			})
		})
	}
}

// After a rollback of the whole cluster, such records may have been acknowledged by the process that never signed.
func TestLeaderKeepsItsRecordsIfItsPreviousProcessNeverReachedTheStore(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.PreviousProcess = &tier.Writer{Broker: 2, Process: tiertest.TopicID("unsigned"), BrokerEpoch: 100}
		c.LeaveUncommittedRecords()
		c.Elect(2)
		tiertest.Settle(10 * time.Second)
		c.ExpectLog(2, 0, 0, 40)
		c.ExpectProblems(2, "conflict 30-90")
	})
}
