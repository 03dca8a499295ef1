package tier_test

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// grace is the grace period of these tests. It spans several object checks.
const grace = 5 * tiertest.ObjectCheckInterval / 2

func TestOldDiskThatLeadsDuringAnOutageIsAConflictUntilResolved(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.SetGrace(grace)
		c.RollBack(false)
		uploaded := c.SegmentObjects()
		c.StoreDown()
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 50)
		c.KeepLocal(0)
		c.SetFault(nil)
		for range 2 { // a restart must not end the conflict
			tiertest.Settle(2 * tiertest.ObjectCheckInterval)
			c.ExpectProblems(1, "conflict 30-90")
			c.ExpectRemote(0, 90)
			c.ExpectRecords(1, 0, "0-29:e0 30-49:e2")
			c.Restart(1, nil)
			c.Elect(1)
		}
		c.KeepLocalRecords()
		c.ExpectProblems(1)
		c.ExpectLog(1, 0, 50, 50)
		c.ExpectRecords(1, 0, "0-29:e0 30-49:e2")
		tiertest.Settle(grace - tiertest.ObjectCheckInterval)
		c.ExpectObjects(uploaded)
		if kept := c.Broker(1).Tier.Discarded(); len(kept) != 1 || kept[0].From != 30 || kept[0].To != 90 {
			t.Fatalf("the broker lists %+v as discarded, want offsets 30 to 89", kept)
		}
		tiertest.Settle(2 * tiertest.ObjectCheckInterval)
		if left := c.SegmentObjects(); len(left) != 5 {
			t.Errorf("after the grace period the store has %v, want the 5 objects of the current log", left)
		}
	})
}

func TestLeaderCanBeMadeToWaitForTheStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.LeaderWait = -time.Millisecond })
		c.RollBack(false)
		c.StoreDown()
		c.Elect(1)
		tiertest.Settle(tiertest.ObjectCheckInterval)
		c.ExpectNoLeader()
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 0, 90, 90)
	})
}

// Both histories have leader epoch 0 at every offset, as after a rollback of the disk together with the metadata. Only
// their content differs.
func TestEqualEpochsWithOtherRecordsAreAConflict(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 30)
		old := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.Write(1, 60)
		c.StoreDown()
		b := c.Broker(1)
		c.Stop(b)
		b.FS = old
		c.Start(b)
		c.Base += 500 // the new records get other timestamps
		c.Write(1, 80)
		c.KeepLocal(0)
		c.SetFault(nil)
		tiertest.Settle(tiertest.ObjectCheckInterval)
		c.ExpectProblems(1, "conflict 30-50")
		if got := c.FirstTimestamp(1, 30); got != 30 {
			t.Fatalf("offset 30 has timestamp %d, want 30: that of the acknowledged record", got)
		}
		c.KeepLocalRecords()
		c.ExpectLog(1, 0, 80, 80)
		if got := c.FirstTimestamp(1, 30); got != 30 {
			t.Errorf("after the upload offset 30 has timestamp %d, want 30", got)
		}
	})
}

func TestFollowerKeepsRecordsThatDifferFromTheRemoteOnes(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 20)
		c.AppendOtherRecords(20, 0)
		c.Write(1, 50)
		c.CatchUp(2)
		c.KeepLocal(0)
		tiertest.Settle(time.Minute)
		c.ExpectLog(1, 0, 50, 50)
		c.ExpectLog(2, 0, 20, 50)
		c.ExpectProblems(2, "conflict 20-50")
	})
}

// The follower's offsets 20 to 29 are other records than the leader's, as after a rollback of the controllers. They
// have
// the leader's epoch, or one that has not been issued again.
func TestRestartedFollowerReplacesTheRecordsOfAnotherHistory(t *testing.T) {
	for name, leaderEpoch := range map[string]int32{"same epoch": 0, "later epoch": 9} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(-1)
				c.Write(1, 20)
				c.AppendOtherRecords(20, leaderEpoch)
				c.Write(1, 50)
				c.Restart(2, nil)
				c.Elect(1)
				tiertest.Settle(time.Minute)
				c.ExpectLog(2, 0, 0, 50)
				c.Elect(2)
				tiertest.Settle(5 * time.Second)
				if got := c.FirstTimestamp(2, 20); got != 20 {
					t.Errorf("offset 20 of the former follower has timestamp %d, want 20: that of the leader's record",
						got)
				}
			})
		})
	}
}

func TestUncleanLeaderPrefersUploadedRecordsToItsUncommittedOnes(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.LeaveUncommittedRecords()
		c.ElectUncleanly(2)
		tiertest.Settle(time.Minute)
		c.ExpectProblems(2)
		c.ExpectRecords(2, 0, "0-29:e0 30-89:e1")
	})
}

// The old disk ends with records above its high watermark, and the store has others of a later epoch there. Only those are
// known to be committed. But after a rollback of the whole cluster and a crash, acknowledged records look just the same.
func TestOldDiskServesTheLaterRemoteRecordsAndKeepsItsOwnAsDiscarded(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.SetGrace(grace)
		c.LeaveUncommittedRecords()
		c.Elect(2)
		tiertest.Settle(time.Minute)
		c.ExpectProblems(2)
		c.ExpectRecords(2, 0, "0-29:e0 30-89:e1")
		isOwnRecords := func(d log.Discarded) bool { return d.From == 30 && d.To == 40 && !d.Requested }
		if kept := c.Broker(2).Replicas.Discarded(); !slices.ContainsFunc(kept, isOwnRecords) {
			t.Errorf("the discarded records are %+v, want offsets 30 to 39", kept)
		}
	})
}

func TestNewLeaderTakesOverTheDeletionOfAllRemoteRecords(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 100)
		c.CatchUp(2)
		tiertest.Settle(time.Minute)
		c.ExpectLog(2, 0, 100, 100)
		c.Broker(2).Paused.Store(true)
		c.Must(c.Broker(1).Log().AdvanceLogStart(100, "DeleteRecords"))
		tiertest.Settle(time.Minute)
		c.Elect(2)
		tiertest.Settle(time.Minute)
		if start := c.Positions(2).LogStart; start != 100 ||
			strings.Contains(c.Broker(2).Logs.String(), "in neither tier") {
			t.Errorf("the log starts at %d, want 100 and no report of lost records\n%s", start, c.Broker(2).Logs)
		}
	})
}

// damages are the ways in which a test harms one object.
var damages = map[string]func(c *tiertest.Cluster, key string){
	"removed": func(c *tiertest.Cluster, key string) { c.Must(c.Bucket.Store.Delete(c.T.Context(), []string{key})) },
	"emptied": func(c *tiertest.Cluster, key string) {
		c.Must(c.Bucket.Store.Put(c.T.Context(), key, tier.BodyOf(nil)))
	},
	"changed": func(c *tiertest.Cluster, key string) {
		data := c.ReadObject(key)
		data[min(len(data)-1, 100)] ^= 1
		c.Must(c.Bucket.Store.Put(c.T.Context(), key, tier.BodyOf(data)))
	},
}

func TestDamagedObjectIsUploadedAgainBeforeItsRecordsLeaveTheDisks(t *testing.T) {
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(-1)
				c.Write(1, 1400) // enough for a page
				m := c.Manifest()
				entries, err := c.Bucket.Entries(t.Context(), tiertest.Partition, m)
				c.Must(err)
				for _, e := range []tier.Entry{entries[3], entries[100], entries[101]} {
					damage(c, c.Bucket.Key(tiertest.Partition, e.Object))
				}
				c.KeepLocal(0)
				tiertest.Settle(time.Minute)
				for id := int32(1); id <= 3; id++ {
					c.ExpectLog(id, 0, 1400, 1400)
					c.ExpectRecords(id, 0, "0-1399:e0")
					c.ExpectProblems(id)
				}
				c.ExpectNoGarbage()
			})
		})
	}
}

// Whichever object is damaged after the records have left the disks, they stay readable or the leader names their
// offsets.
func TestEveryDamagedObjectIsRepairedOrReportedExactly(t *testing.T) {
	// The store has a definition, the owner document, the manifest, one page and these segment objects.
	for _, suffix := range []string{"/owner", "/manifest", ".page", "/topics/", "00000-0-", "01000-0-", "01390-0-"} {
		for name, damage := range damages {
			t.Run(suffix+" "+name, func(t *testing.T) {
				tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
					c.Write(1, 1400)
					keys := c.Objects("c/")
					key := keys[slices.IndexFunc(keys, func(key string) bool {
						return strings.Contains(key, suffix) && strings.HasSuffix(key, ".page") == (suffix == ".page")
					})]
					damage(c, key)
					c.Restart(1, nil)
					c.Elect(1)
					tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
					c.ReadAll(1, 0) // only a reader notices a changed byte
					tiertest.Settle(time.Minute)
					var from int64
					if _, err := fmt.Sscanf(suffix, "%d-0-", &from); err == nil {
						c.ExpectProblems(1, fmt.Sprintf("damage %d-%d", from, from+10))
						c.ExpectRepair(tier.Range{From: from, To: from + 10})
						tiertest.Settle(time.Minute)
						c.ExpectRecords(1, from+10, map[bool]string{true: fmt.Sprint(from+10, "-1399:e0")}[from < 1390])
					} else {
						c.ExpectRecords(1, 0, "0-1399:e0")
						if v, err := c.Bucket.Verify(t.Context(), tiertest.Partition, true,
							func(int64) {}); err != nil || len(v.Problems) > 0 {
							t.Errorf("the store was not repaired: %v, %v", v.Problems, err)
						}
					}
					c.ExpectProblems(1)
					if topics, err := c.Bucket.Topics(t.Context()); err != nil || len(topics) != 1 {
						t.Errorf("the store defines %v, want the topic: %v", topics, err)
					}
				})
			})
		}
	}
}

func TestDamageEndsWhenTheObjectIsPutBack(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 50)
		key := c.Bucket.Key(tiertest.Partition, c.Manifest().Entries[2].Object)
		saved := c.ReadObject(key)
		damages["removed"](c, key)
		tiertest.Settle(2 * tiertest.ObjectCheckInterval)
		c.Elect(2) // the manifest remembers the damage
		tiertest.Settle(time.Minute)
		c.ExpectProblems(2, "damage 20-30")
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(saved)))
		tiertest.Settle(5 * time.Second)
		c.ExpectProblems(2)
		c.ExpectRecords(2, 0, "0-49:e0")
	})
}

func TestOutdatedManifestIsCompletedFromTheObjects(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		key := c.Bucket.Key(tiertest.Partition, "manifest")
		outdated := c.ReadObject(key)
		c.Write(1, 70)
		c.Elect(-1)
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		if v, err := c.Bucket.Verify(t.Context(), tiertest.Partition, false, func(int64) {}); err != nil ||
			len(v.Problems) != 1 {
			t.Errorf("Verify found %q, want the outdated manifest: %v", v.Problems, err)
		}
		c.Elect(1)
		tiertest.Settle(2 * tiertest.ObjectCheckInterval)
		c.ExpectRecords(1, 0, "0-69:e0")
	})
}

func TestEmptyLeaderContinuesAfterTheObjectsThatAnOutdatedManifestLacks(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		key := c.Bucket.Key(tiertest.Partition, "manifest")
		outdated := c.ReadObject(key)
		c.Write(1, 50)
		c.Elect(-1)
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		c.Restart(1, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectRecords(1, 0, "0-49:e0")
	})
}

func TestRepairGivesUpOnlyTheEndThatAnOutdatedStoreLacks(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		key := c.Bucket.Key(tiertest.Partition, "manifest")
		outdated := c.ReadObject(key)
		c.Write(1, 40)
		c.Elect(-1)
		for _, e := range c.Manifest().Entries[2:] {
			c.RemoveObject(e.Object)
		}
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.ExpectProblems(1, "damage 20-40")
		_, err := c.Bucket.Repair(t.Context(), tiertest.Partition,
			tier.RepairOptions{EndOffset: 40, Progress: func(int64) {}})
		c.Must(err)
		c.Write(1, 50)
		c.ExpectProblems(1)
		c.ExpectRecords(1, 0, "0-19:e0 40-49:e2")
	})
}

func TestSecondUncleanElectionFindsTheDiscardedObjects(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.SetGrace(grace)
		c.Broker(3).Paused.Store(true)
		c.Diverge()
		c.SetFault(nil)
		tiertest.Settle(2 * tiertest.ObjectCheckInterval)
		c.ExpectRemote(0, 30)
		c.ElectUncleanly(1)
		tiertest.Settle(2 * grace)
		c.ExpectRecords(1, 0, "0-69:e0")
	})
}

func TestMissingSegmentFileIsRepairedBeforeItIsUploaded(t *testing.T) {
	for _, base := range []int64{0, 20} {
		t.Run(fmt.Sprint("segment ", base), func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(-1)
				c.Write(1, 50)
				c.Must(c.Broker(1).Dirs.CheckpointPositions())
				c.Restart(1, func(disk *vfs.Mem) { c.Must(disk.Remove(fmt.Sprintf("/data/t-0/%020d.log", base))) })
				c.Elect(1)
				tiertest.Settle(time.Minute)
				c.ExpectEvent(1, "reason=segment-repaired") // from the remote log, the only other copy here
				c.ExpectLog(1, 0, 0, 50)
				c.ExpectRecords(1, 0, "0-49:e0")
			})
		})
	}
}

func TestObjectsOfADeletedTopicAreKeptForTheGracePeriod(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.SetGrace(grace)
		c.KeepLocal(2)
		c.Write(1, 50)
		uploaded := c.SegmentObjects()
		c.Replay(&metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID})
		tiertest.Settle(grace - time.Minute)
		c.ExpectObjects(uploaded)
		b := c.Broker(1)
		if remote, local := b.Tier.Discarded(), b.Replicas.Discarded(); len(remote) != 1 || remote[0].Topic != "t" ||
			len(local) != 1 || local[0].From != 30 {
			t.Fatalf("the broker lists %+v and %+v, want the topic's objects and its local offsets 30 to 49", remote,
				local)
		}
		tiertest.Settle(2 * time.Minute)
		if left := c.SegmentObjects(); len(left) > 0 || len(b.Tier.Discarded())+len(b.Replicas.Discarded()) > 0 {
			t.Errorf("after the grace period the store has %v, want nothing", left)
		}
	})
}

func TestDisabledRemoteLogIsKeptForTheGracePeriod(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.SetGrace(grace)
		c.Write(1, 50)
		uploaded := c.SegmentObjects()
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Tier.Enabled, t.Log.Tiered = false, false })
		tiertest.Settle(grace - time.Minute)
		c.ExpectObjects(uploaded)
		tiertest.Settle(2 * time.Minute)
		c.ExpectNoGarbage()
	})
}

func TestPausedRetentionDeletesNothingUntilItsEnd(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 50)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
			t.Log.RetentionMs, t.Log.PausedUntil = 1000, time.Now().Add(grace).UnixMilli()
		})
		tiertest.Settle(grace - time.Minute)
		c.ExpectRemote(0, 50)
		tiertest.Settle(2 * time.Minute)
		c.ExpectRemote(50, 50)
	})
}

func TestObjectsWithAnotherDigestAreComparedBatchByBatch(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 30)
		c.Elect(-1)
		m := c.Manifest()
		for i, e := range m.Entries {
			trailer, err := c.Bucket.Trailer(t.Context(), tiertest.Partition, e)
			c.Must(err)
			trailer.Chunks[0].Digest = ""
			key, encoded := c.Bucket.Key(tiertest.Partition, e.Object), document.Encode(trailer)
			object, err := io.ReadAll(io.MultiReader(bytes.NewReader(c.ReadObject(key)[:e.Size]),
				bytes.NewReader(encoded),
				bytes.NewReader([]byte{0, 0, 0, 0, 0, 0, byte(len(encoded) >> 8), byte(len(encoded))})))
			c.Must(err)
			c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(object)))
			m.Entries[i].TrailerSize = int64(len(encoded))
		}
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, "manifest"),
			tier.BodyOf(document.Encode(m))))
		c.Elect(1)
		c.KeepLocal(0)
		tiertest.Settle(time.Minute)
		c.ExpectLog(2, 0, 30, 30)
		if got := c.Manifest().Entries[0].Object; got != m.Entries[0].Object {
			t.Errorf("the first object was replaced by %s, want it kept", got)
		}
	})
}

// The end of an outage needs no operator, so the first warning must not hide a cause that does.
func TestDamageThatAnOutageHadHiddenIsLogged(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		c.Elect(-1)
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, "manifest"),
			tier.BodyOf([]byte("not a manifest"))))
		c.StoreDown()
		c.Restart(1, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(time.Minute)
		c.SetFault(nil)
		tiertest.Settle(time.Minute)
		c.ExpectEvent(1, "stele backup repair")
	})
}

// The marker of an uploaded transaction is lost, and the producer has since written in its next epoch.
func TestLeaderIsElectedAlthoughAMissingMarkerHasAnOldProducerEpoch(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Transaction(1, 7)
		tiertest.Settle(time.Second)
		c.Broker(2).Paused.Store(true)
		tiertest.Settle(time.Second)
		next := record.Batch(tiertest.TenRecords(c.Base, record.BuilderOptions{
			Producer: &record.Producer{ID: 7, Epoch: 1}, Transactional: true,
		}))
		next.SetBaseOffset(10)
		next.SetPartitionLeaderEpoch(0)
		_, err := c.Broker(2).Log().AppendAsFollower(next, 0)
		c.Must(err)
		c.Elect(1)
		c.EndTransaction(1, 7, true)
		tiertest.Settle(time.Minute)
		c.ExpectRemote(0, 10)
		c.Restart(2, nil)
		c.Elect(2)
		tiertest.Settle(time.Minute)
		c.Write(2, 30)
	})
}
