package replica

import (
	"errors"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// catchUp lets a paused follower fetch.
func (c *tiers) catchUp(id int32) {
	c.broker(id).paused.Store(false)
	settle(5 * time.Second)
}

// A new follower starts after the remote records with the leader's epochs and producer state, and keeps them.
func TestE086_R06_follower_rebuilds_from_the_remote_tier(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.broker(2).paused.Store(true)
		c.write(1, 20)
		idempotent := record.BuilderOptions{Producer: &record.Producer{ID: 7}}
		_, err := c.produce(1, idempotent)
		c.must(err)
		c.elect(1)
		c.write(1, 60)
		c.deleteRecords(1, 10)
		before := c.manifest().Entries
		c.catchUp(2)
		c.restart(2, nil)
		c.elect(2)
		settle(5 * time.Second)
		c.expectLog(2, 10, 60, 60)
		if info, err := c.produce(2, idempotent); err != nil || !info.Duplicate || info.BaseOffset != 20 {
			t.Errorf("the retry returned %+v, %v", info, err)
		}
		c.expectNoGarbage()
		after := c.manifest().Entries
		if c.epochs(2) != "{0:10, 1:30, 3:60}" || len(after) != 5 || after[0] != before[0] {
			t.Errorf("epochs %s, entries %+v", c.epochs(2), after)
		}
		c.expectRecords(2, 10, "10-29:e0 30-59:e1")
	})
}

// With follower.fetch.last.tiered.offset.enable a new follower copies only what is not uploaded (KIP-1023).
func TestE087_follower_skips_uploaded_records(t *testing.T) {
	withTiers(t, 4, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		for id := int32(2); id <= 4; id++ {
			c.broker(id).paused.Store(true)
		}
		c.write(1, 160)
		c.catchUp(2)
		c.expectLog(2, 0, 0, 160)
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.SkipUploaded = true })
		c.catchUp(3)
		c.expectLog(3, 0, 150, 160)
		c.storeDown() // the leader has everything, so the store is not needed
		c.catchUp(4)
		c.expectLog(4, 0, 0, 160)
	})
}

// A follower whose first local offset begins an epoch takes its state from the segment of the previous epoch.
func TestE088_rebuild_at_an_epoch_boundary(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.broker(2).paused.Store(true)
		c.keepLocal(2)
		c.write(1, 80)
		c.elect(1)
		c.write(1, 90)
		c.elect(-1)
		c.elect(1)
		c.write(1, 100)
		c.elect(1)
		c.write(1, 110)
		c.catchUp(2)
		if c.expectLog(2, 0, 90, 110); c.epochs(2) != "{0:0, 1:80, 3:90, 4:100}" {
			t.Errorf("epochs %s", c.epochs(2))
		}
	})
}

// While the source does not know its epochs, it reports -1, and neither a follower nor a move guesses (KAFKA-20770).
func TestE089_unknown_epoch_delays_a_rebuild(t *testing.T) {
	for name, damage := range map[string]func(*vfs.Mem) error{
		"missing": func(disk *vfs.Mem) error { return disk.Remove("/data/t-0/" + epoch.CheckpointName) },
		"truncated": func(disk *vfs.Mem) error {
			return vfs.WriteFileAtomic(disk, "/data/t-0/"+epoch.CheckpointName, []byte("0\n1\n2 30\n"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 2, func(t *testing.T, c *tiers) {
				c.broker(2).paused.Store(true)
				c.keepLocal(1)
				for end := int64(10); end < 40; end += 10 {
					c.write(1, end)
					c.elect(1)
				}
				c.write(1, 40)
				c.setFault(func(r storeRequest, do func() error) error {
					if r.broker == 1 {
						return errStore
					}
					return do()
				})
				c.restart(1, func(disk *vfs.Mem) { c.must(damage(disk)) })
				c.elect(1)
				c.broker(1).move("/other")
				c.catchUp(2)
				if got := c.lookUp(1, core.EarliestTimestamp); got != "0:e-1" ||
					c.broker(1).partition("t").directory() != "/data" {
					t.Errorf("the earliest offset is %s; replicas %v", got, c.broker(1).replicas())
				}
				c.expectLog(2, 0, 0, 0)
				c.expectEvent(1, errEpochUnknown.Error())
				c.expectEvent(2, errEpochUnknown.Error())
				c.setFault(nil)
				settle(time.Minute)
				for id := int32(1); id <= 2; id++ {
					c.expectLog(id, 0, 30, 40)
					c.expectRecords(id, 0, "0-9:e0 10-19:e1 20-29:e2 30-39:e3")
				}
				if got := c.epochs(1); got != "{0:0, 1:10, 2:20, 3:30, 5:40}" ||
					c.broker(1).partition("t").directory() != "/other" {
					t.Errorf("epochs %s; replicas %v", got, c.broker(1).replicas())
				}
			})
		})
	}
}

// A directory move copies only the local records, and keeps the epochs and producer state of the remote ones.
func TestMoveRebuildsFromTheRemoteTier(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(1)
		_, err := c.produce(1, record.BuilderOptions{Producer: &record.Producer{ID: 7}})
		c.must(err)
		c.elect(1)
		c.write(1, 50)
		for id := int32(1); id <= 2; id++ {
			c.broker(id).move("/other")
			settle(5 * time.Second)
			p := c.broker(id).partition("t")
			states, _ := p.ProducerStates()
			c.expectLog(id, 0, 40, 50)
			if p.directory() != "/other" || len(states) != 1 || c.epochs(id) != "{0:0, 1:10}" {
				t.Errorf("broker %d in %s: producers %+v, epochs %s", id, p.directory(), states, c.epochs(id))
			}
		}
	})
}

// A lost log start checkpoint does not raise the log start offset; the manifest restores it.
func TestLostCheckpointKeepsTheRemoteRecords(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		c.restart(1, func(disk *vfs.Mem) { c.must(disk.Remove("/data/" + log.LogStartCheckpoint)) })
		c.elect(1)
		c.expectNoGarbage()
		c.expectLog(1, 20, 40, 70)
		c.expectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
	})
}

// Segments that were copied without the marker and the checkpoint do not raise the log start offset either.
func TestCopiedSegmentsKeepTheRemoteRecords(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		c.restart(1, func(disk *vfs.Mem) {
			c.must(errors.Join(disk.Remove("/data/"+log.LogStartCheckpoint), disk.Remove("/data/t-0/remote-tier")))
		})
		c.elect(1)
		c.expectNoGarbage()
		c.expectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
	})
}

// A log whose first segments expired before it was tiered has no checkpoint either, and starts at its first segment.
func TestTieringIsEnabledWhileTheBrokerIsDown(t *testing.T) {
	for name, tieredBefore := range map[string]int64{"for the first time": 0, "again": 10} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				enable := func(on bool) { c.config.Log.Tiered, c.config.Tier.Enabled = on, on }
				c.write(1, tieredBefore)
				c.configure(func(*TopicConfig, *tier.Settings) { enable(false) })
				c.write(1, 50)
				if tieredBefore == 0 {
					c.must(c.bucket.Store.Delete(t.Context(), []string{c.bucket.Key(tp0, "manifest")}))
				}
				c.deleteRecords(1, 30)
				_, err := c.broker(1).partition("t").log().Retain(time.Now())
				c.must(err)
				c.restart(1, func(disk *vfs.Mem) {
					c.must(disk.Remove("/data/" + log.LogStartCheckpoint))
					enable(true)
				})
				c.elect(1)
				settle(5 * time.Second)
				c.expectRemote(30, 50)
				c.expectLog(1, 30, 50, 50)
			})
		})
	}
}

// diverge makes broker 2 the leader of a history that differs from offset 30 on. Broker 1 has uploaded 60 records in
// segments of 20.
func (c *tiers) diverge() {
	c.configure(func(t *TopicConfig, _ *tier.Settings) {
		t.Log.SegmentBytes, t.Tier.LocalRetentionBytes = int32(2*segmentSize), segmentSize
	})
	c.write(1, 30)
	c.broker(2).paused.Store(true)
	c.write(1, 70)
	c.expectRemote(0, 60)
	c.broker(1).paused.Store(true)
	c.storeDown()
	c.electUncleanly(2)
	settle(29 * time.Second)
	if _, err := c.produce(2, record.BuilderOptions{}); !errors.Is(err, core.ErrNotLeaderOrFollower) {
		c.t.Fatalf("produce while the leader waits for the store: %v", err)
	}
	settle(3 * time.Second)
	c.write(2, 40)
}

// An unclean leader with a different history truncates the remote log, and serves its own records.
func TestE090_unclean_leader_truncates_the_remote_log(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.broker(3).paused.Store(true)
		c.diverge()
		c.storeDownFor(2)
		c.catchUp(3) // the manifest still has the old history
		if pos := c.positions(3); pos.LocalLogStart != 20 {
			t.Errorf("the new follower has %+v", pos)
		}
		c.setFault(nil)
		settle(5 * time.Second)
		if got := c.lookUp(2, core.LatestTieredTimestamp); got != "29:e0" {
			t.Errorf("the highest remote offset is %s", got)
		}
		c.expectEvent(2, "reason=remote-log-truncated")
		c.write(2, 70)
		c.catchUp(1)
		c.expectNoGarbage()
		for id := int32(1); id <= 3; id++ {
			c.expectLog(id, 0, 60, 70)
			c.expectRecords(id, 0, "0-29:e0 30-69:e1")
		}
	})
}

// A follower neither deletes its own records nor rebuilds on the strength of another history's manifest.
func TestStaleManifestIsNotTrusted(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.broker(3).paused.Store(true)
		c.diverge()
		c.write(2, 90)
		c.catchUp(3)
		c.storeDown()
		c.write(2, 100)
		c.storeDownFor(2)
		c.catchUp(3)
		c.expectLog(3, 0, 20, 100)
		c.expectRecords(3, 0, "0-29:e0 30-99:e1")
		q := FollowQuery{Topic: "t", FollowPosition: core.FollowPosition{CurrentLeaderEpoch: 1}}
		source := laterLocalStart{c.broker(2).m.Local()}
		if state, err := c.broker(3).partition("t").remoteState(t.Context(), source, q, false); err == nil {
			t.Errorf("a rebuild would adopt %+v", state.Remote)
		}
	})
}

// A replica that had deleted records which an unclean leader then removed remotely leaves a gap, and keeps the rest.
// There is no grace period here, so only the object that the unclean leader cut is left to fill it.
func TestSecondUncleanElectionLeavesAGap(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.broker(3).paused.Store(true)
		c.diverge()
		c.setFault(nil)
		settle(5 * time.Second)
		c.expectRemote(0, 30)
		c.electUncleanly(1)
		settle(5 * time.Second)
		c.expectEvent(1, "reason=remote-records-lost")
		c.catchUp(3)
		for _, id := range []int32{1, 3} {
			c.expectLog(id, 0, 60, 70)
			c.expectRecords(id, 0, "0-39:e0 60-69:e0")
		}
	})
}

// An unclean leader whose log is a prefix of the remote log continues at the remote end.
func TestUncleanLeaderContinuesAtTheRemoteEnd(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(1)
		c.write(1, 30)
		c.broker(2).paused.Store(true)
		c.write(1, 70)
		c.electUncleanly(2)
		settle(time.Second)
		c.write(2, 80)
		c.expectEvent(2, "reason=remote-log-continued")
		c.expectRecords(1, 0, "0-59:e0 60-79:e1")
	})
}

// The logs have no offset in common to compare, so only the leader epoch shows that the local one is no prefix.
func TestRecordsAcceptedDuringAnOutageBelowTheRemoteStartAreKept(t *testing.T) {
	for name, remoteStart := range map[string]int64{"remote records remain": 70, "the remote log is empty": 100} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 2, func(t *testing.T, c *tiers) {
				c.keepLocal(1)
				c.write(1, 30)
				c.broker(2).paused.Store(true)
				c.write(1, 100)
				c.storeDownFor(2)
				c.deleteRecords(1, remoteStart)
				settle(5 * time.Second)
				c.expectRemote(remoteStart, max(remoteStart, 90))
				c.broker(1).paused.Store(true)
				c.electUncleanly(2)
				settle(32 * time.Second)
				c.write(2, 40)
				c.setFault(nil)
				settle(time.Minute)
				c.write(2, 50)
				c.expectRecords(2, 30, "30-49:e1")
			})
		})
	}
}

// The most complete log after an outage may still lack uploaded records, if the replica that uploaded them is gone.
func TestLeaderElectedByItsLogContinuesAtTheRemoteEnd(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(1)
		c.write(1, 30)
		c.broker(2).paused.Store(true)
		c.write(1, 70)
		outage := c.election(metadata.NoLeader, metadata.Recovered).(*metadata.PartitionChangeRecord)
		outage.ISR, outage.LastKnownELR = []int32{}, []int32{1, 2}
		c.replay(outage)
		c.restart(2, nil)
		c.elect(2)
		settle(time.Second)
		c.write(2, 80)
		c.expectEvent(2, "reason=remote-log-continued")
		c.expectEvent(2, "reason=most-complete-log")
		c.expectRecords(1, 0, "0-59:e0 60-79:e3")
	})
}

// The only replica returns with an empty disk, waits for the store however long it takes, and continues at its end.
func TestR24_empty_leader_waits_for_the_store(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.threeEpochs()
		c.storeDown()
		c.restart(1, wipe)
		c.elect(1)
		settle(time.Hour)
		_, err := c.produce(1, record.BuilderOptions{})
		if got := c.broker(1).fetch(consume(25, -1, -1)); !errors.Is(err, core.ErrNotLeaderOrFollower) || got != "6" {
			t.Fatalf("produce returned %v, and fetch %s", err, got)
		}
		c.setFault(nil)
		settle(5 * time.Second)
		c.write(1, 70)
		c.expectRecords(1, 20, "20-29:e0 30-49:e1 50-59:e2 60-69:e4")
	})
}

func TestEmptyPartitionFailsOverWhileTheStoreIsDown(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.storeDown()
		c.elect(2)
		c.elect(3)
		settle(time.Second)
		if _, err := c.produce(3, record.BuilderOptions{}); err != nil {
			t.Error(err)
		}
	})
}

func TestReplicaIsKnownToBeInSyncOnlyFromEvidence(t *testing.T) {
	state := func(leader, epoch int32, isr ...int32) core.LeaderAndISR {
		return core.LeaderAndISR{Leader: leader, LeaderEpoch: epoch, ISR: isr}
	}
	for name, c := range map[string]struct {
		states []core.LeaderAndISR
		want   bool
	}{
		"created with the partition": {[]core.LeaderAndISR{state(2, 0, 1, 2)}, true},
		"has led":                    {[]core.LeaderAndISR{state(1, 5, 1)}, true},
		"added by the leader":        {[]core.LeaderAndISR{state(2, 5, 2), state(2, 5, 1, 2)}, true},
		"restored":                   {[]core.LeaderAndISR{state(2, 5, 1, 2), state(2, 6, 1, 2)}, false},
		"elected after a wipe":       {[]core.LeaderAndISR{state(-1, 5), state(-1, 6, 1)}, false},
	} {
		var h syncHistory
		for _, l := range c.states {
			h.observe(1, l)
		}
		if h.once != c.want {
			t.Errorf("%s: in sync is %t", name, h.once)
		}
	}
}

// A consumer of remote records is never out of range while leaders change and local segments are deleted.
func TestB125_no_reset_during_leader_changes(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		for round := range int32(12) {
			leader := round%3 + 1
			c.elect(leader)
			for range 3 {
				for id := int32(1); id <= 3; id++ {
					if got := c.broker(id).fetch(consume(5, -1, -1)); got != "[0-9 e0]" {
						t.Fatalf("round %d, broker %d: %s", round, id, got)
					}
				}
				_, err := c.produce(leader, record.BuilderOptions{})
				c.must(err)
				settle(700 * time.Millisecond)
			}
		}
	})
}

// A leader that finds an outdated copy of the manifest, as in a bucket that was replaced, gives up no records.
func TestOutdatedCopyOfTheStoreLosesNothing(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		key := c.bucket.Key(tp0, "manifest")
		exchange := func(next []byte) []byte {
			c.elect(-1)
			previous, _, err := c.bucket.Store.Get(t.Context(), key)
			c.must(err)
			c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(next)))
			c.setFault(hideObjects)
			c.elect(1)
			settle(2 * time.Hour)
			c.setFault(nil)
			return previous
		}
		c.write(1, 10)
		expired := tier.Encode(c.manifest())
		c.write(1, 40)
		short := tier.Encode(c.manifest())
		c.write(1, 70)
		c.deleteRecords(1, 20)
		for _, outdated := range [][]byte{short, expired} {
			current := exchange(outdated)
			c.expectLog(1, 20, 70, 70)
			exchange(current)
			c.expectRecords(1, 20, "20-69:e0")
		}
		c.expectEvent(1, "is an outdated copy")
	})
}

// An empty leader that was given the wrong store restarts the log. The right store keeps its records afterwards.
func TestEmptyLeaderWithTheWrongStoreLosesNothing(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 50)
		c.restart(1, wipe)
		c.useEmptyStore()
		c.elect(1)
		settle(5 * time.Second)
		c.write(1, 10)
		c.setFault(nil)
		for _, elect := range []func(int32){c.elect, c.electUncleanly} {
			c.restart(1, nil)
			elect(1)
			settle(2 * time.Hour)
			c.expectRemote(0, 50)
		}
		c.expectEvent(1, "restarted the log at 0")

		c.restart(1, wipe)
		c.elect(1)
		settle(5 * time.Second)
		c.expectRecords(1, 0, "0-49:e0")
	})
}

// The only replica is elected cleanly after a power loss, so it must still have every record that it uploaded.
func TestUploadedRecordsSurviveAPowerLoss(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 10)
		c.must(c.broker(1).partition("t").log().Flush())
		var crashed *vfs.Mem
		disk := c.broker(1).fs
		c.setFault(func(r storeRequest, do func() error) error {
			if r.op == "put" && r.isSegment() {
				crashed = disk.CrashClone(vfs.LoseUnsynced, 0)
			}
			return do()
		})
		for range 3 {
			_, err := c.produce(1, record.BuilderOptions{})
			c.must(err)
		}
		c.broker(1).partition("t").pokeTier()
		settle(0)
		c.expectRemote(0, 30)
		c.setFault(nil)
		c.broker(1).fs = crashed
		c.restart(1, nil)
		c.elect(1)
		settle(5 * time.Second)
		c.expectRecords(1, 0, "0-29:e0")
	})
}

// A leader that has lost the epochs of its remote records must not guess where an earlier epoch ends.
func TestLostEpochsDoNotHideADivergence(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		c.broker(2).paused.Store(true)
		c.broker(1).fenced.Store(true) // uploads nothing more
		c.write(1, 70)
		c.broker(1).paused.Store(true)
		c.elect(2)
		c.write(2, 80)
		c.keepLocal(2)
		settle(5 * time.Second)
		c.expectLog(2, 0, 60, 80)
		c.keepLocal(-1)
		c.storeDown()
		c.restart(2, func(disk *vfs.Mem) { c.must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
		c.elect(2)
		settle(3 * time.Second)
		query := []EpochQuery{{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: 0}}
		if end := c.broker(2).m.OffsetForLeaderEpoch(query)[0]; !errors.Is(end.Err, core.ErrEpochsLost) {
			t.Errorf("OffsetForLeaderEpoch(0) = %+v, but epoch 0 ends at 30", end)
		}
		q := FollowQuery{Topic: "t", FollowPosition: core.FollowPosition{CurrentLeaderEpoch: core.NoEpoch}}
		if end, err := c.broker(2).m.Local().EndOffset(t.Context(), q, 0); !errors.Is(err, core.ErrEpochsLost) {
			t.Errorf("a directory move got %+v, %v", end, err)
		}
		c.broker(1).paused.Store(false)
		c.broker(1).fenced.Store(false)
		settle(10 * time.Second)
		c.setFault(nil)
		settle(time.Minute)
		c.expectRecords(2, 0, "0-29:e0 30-79:e1")
		c.elect(1)
		c.write(1, 100)
		if got := c.readAll(1, 0); got != "0-29:e0 30-79:e1 80-99:e4" {
			t.Errorf("after failover: %s; the manifest has the epochs %v", got, c.manifest().Epochs)
		}
	})
}

// A follower that has lost the epochs of its remote records neither truncates nor appends until it has restored them.
func TestFollowerWithLostEpochsWaitsForTheManifest(t *testing.T) {
	for name, localSegments := range map[string]int64{"local records": 2, "no local records": 0} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 2, func(t *testing.T, c *tiers) {
				c.keepLocal(-1)
				c.write(1, 30)
				c.broker(1).paused.Store(true)
				c.elect(2)
				c.write(2, 80)
				c.keepLocal(localSegments)
				c.broker(1).fenced.Store(true)
				settle(5 * time.Second)
				c.keepLocal(-1)
				c.storeDown()
				c.restart(2, func(disk *vfs.Mem) { c.must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
				c.broker(2).paused.Store(true)
				c.electUncleanly(1)
				settle(time.Minute)
				c.write(1, 100)
				before := c.positions(2)
				c.catchUp(2)
				c.expectLog(2, 0, before.LocalLogStart, 80)
				c.setFault(nil)
				settle(time.Minute)
				if got, want := c.epochs(2), c.epochs(1); got != want || c.positions(2).End != 100 {
					t.Errorf("the follower has %s and %+v, the leader %s", got, c.positions(2), want)
				}
			})
		})
	}
}
