package replica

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
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// grace is the grace period of these tests. It spans several audits, which are hourly.
const grace = 150 * time.Minute

func (c *tiers) setGrace(d time.Duration) {
	c.configure(func(_ *TopicConfig, s *tier.Settings) { s.Grace = log.Grace{Ms: d.Milliseconds()} })
}

// expectProblems checks what a broker reports to doctor, as "conflict 30-90" or "damage 10-20", in order.
func (c *tiers) expectProblems(id int32, want ...string) {
	c.t.Helper()
	var got []string
	for _, p := range c.broker(id).tier.Problems(func(string) bool { return true }) {
		kind := map[bool]string{true: "conflict", false: "damage"}[p.Conflict]
		got = append(got, fmt.Sprintf("%s %d-%d", kind, p.From, p.To))
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("broker %d reports %q, want %q\n%s", id, got, want, c.broker(id).logs)
	}
}

// keepLocalRecords does what `stele tier resolve --keep local` does.
func (c *tiers) keepLocalRecords() {
	c.t.Helper()
	incarnation, err := c.bucket.RaiseIncarnation(c.t.Context())
	c.must(err)
	c.must(c.bucket.KeepLocal(c.t.Context(), tp0, incarnation))
	c.configure(func(_ *TopicConfig, s *tier.Settings) { s.Incarnation = incarnation })
	settle(time.Minute)
}

// firstTimestamp returns the first timestamp of the batch at offset, relative to the base of the test.
func (c *tiers) firstTimestamp(id int32, offset int64) int64 {
	c.t.Helper()
	for range 100 {
		res := c.broker(id).m.Fetch(c.t.Context(), consume(offset, -1, -1))
		raw, err := res.Partitions[0].Records.ReadAll(nil)
		res.Release()
		if c.must(err); len(raw) > 0 {
			return record.Batch(raw).BaseTimestamp() - c.base
		}
	}
	c.t.Fatalf("broker %d does not return offset %d", id, offset)
	return 0
}

func (c *tiers) readObject(key string) []byte {
	c.t.Helper()
	data, _, err := c.bucket.Store.Get(c.t.Context(), key)
	c.must(err)
	return data
}

func TestOldDiskThatLeadsDuringAnOutageIsAConflictUntilResolved(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.setGrace(grace)
		c.rollBack(false)
		uploaded := c.segmentObjects()
		c.storeDown()
		c.elect(1)
		settle(5 * time.Second)
		c.write(1, 50)
		c.keepLocal(0)
		c.setFault(nil)
		for range 2 { // a restart must not end the conflict
			settle(2 * time.Hour)
			c.expectProblems(1, "conflict 30-90")
			c.expectRemote(0, 90)
			c.expectRecords(1, 0, "0-29:e0 30-49:e2")
			c.restart(1, nil)
			c.elect(1)
		}
		c.keepLocalRecords()
		c.expectProblems(1)
		c.expectLog(1, 0, 50, 50)
		c.expectRecords(1, 0, "0-29:e0 30-49:e2")
		settle(grace - time.Hour)
		c.expectObjects(uploaded)
		if kept := c.broker(1).tier.Discarded(); len(kept) != 1 || kept[0].From != 30 || kept[0].To != 90 {
			t.Fatalf("the broker lists %+v as discarded, want offsets 30 to 89", kept)
		}
		settle(2 * time.Hour)
		if left := c.segmentObjects(); len(left) != 5 {
			t.Errorf("after the grace period the store has %v, want the 5 objects of the current log", left)
		}
	})
}

func TestLeaderCanBeMadeToWaitForTheStore(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.configure(func(_ *TopicConfig, s *tier.Settings) { s.LeaderWait = -time.Millisecond })
		c.rollBack(false)
		c.storeDown()
		c.elect(1)
		settle(time.Hour)
		c.expectNoLeader()
		c.setFault(nil)
		settle(5 * time.Second)
		c.expectLog(1, 0, 90, 90)
	})
}

// Both histories have leader epoch 0 at every offset, as after a rollback of the disk together with the metadata. Only
// their content differs.
func TestEqualEpochsWithOtherRecordsAreAConflict(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		old := c.broker(1).fs.CrashClone(vfs.LoseNothing, 0)
		c.write(1, 60)
		c.storeDown()
		b := c.broker(1)
		c.stop(b)
		b.fs = old
		c.start(b)
		c.base += 500 // the new records get other timestamps
		c.write(1, 80)
		c.keepLocal(0)
		c.setFault(nil)
		settle(time.Hour)
		c.expectProblems(1, "conflict 30-50")
		if got := c.firstTimestamp(1, 30); got != 30 {
			t.Fatalf("offset 30 has timestamp %d, want 30: that of the acknowledged record", got)
		}
		c.keepLocalRecords()
		c.expectLog(1, 0, 80, 80)
		if got := c.firstTimestamp(1, 30); got != 30 {
			t.Errorf("after the upload offset 30 has timestamp %d, want 30", got)
		}
	})
}

// appendOtherRecords pauses broker 2, and gives it ten records that the leader does not have.
func (c *tiers) appendOtherRecords(offset int64, leaderEpoch int32) {
	c.broker(2).paused.Store(true)
	other := record.Batch(tenRecords(c.base+500, record.BuilderOptions{}))
	other.SetBaseOffset(offset)
	other.SetPartitionLeaderEpoch(leaderEpoch)
	_, err := c.broker(2).partition("t").log().AppendAsFollower(other, leaderEpoch)
	c.must(err)
}

func TestFollowerKeepsRecordsThatDifferFromTheRemoteOnes(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 20)
		c.appendOtherRecords(20, 0)
		c.write(1, 50)
		c.catchUp(2)
		c.keepLocal(0)
		settle(time.Minute)
		c.expectLog(1, 0, 50, 50)
		c.expectLog(2, 0, 20, 50)
		c.expectProblems(2, "conflict 20-50")
	})
}

// The follower's offsets 20 to 29 are other records than the leader's, as after a rollback of the controllers. They have
// the leader's epoch, or one that has not been issued again.
func TestRestartedFollowerReplacesTheRecordsOfAnotherHistory(t *testing.T) {
	for name, leaderEpoch := range map[string]int32{"same epoch": 0, "later epoch": 9} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 2, func(t *testing.T, c *tiers) {
				c.keepLocal(-1)
				c.write(1, 20)
				c.appendOtherRecords(20, leaderEpoch)
				c.write(1, 50)
				c.restart(2, nil)
				c.elect(1)
				settle(time.Minute)
				c.expectLog(2, 0, 0, 50)
				c.elect(2)
				settle(5 * time.Second)
				if got := c.firstTimestamp(2, 20); got != 20 {
					t.Errorf("offset 20 of the former follower has timestamp %d, want 20: that of the leader's record", got)
				}
			})
		})
	}
}

// leaveUncommittedRecords gives broker 2 the offsets 30-39 in epoch 0, above its high watermark. Broker 1 then writes and
// uploads others in epoch 1.
func (c *tiers) leaveUncommittedRecords() {
	c.keepLocal(-1)
	c.write(1, 30)
	c.appendOtherRecords(30, 0)
	c.elect(1)
	c.write(1, 100)
	c.expectRemote(0, 90)
	c.restart(2, nil)
}

func TestUncleanLeaderPrefersUploadedRecordsToItsUncommittedOnes(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.leaveUncommittedRecords()
		c.electUncleanly(2)
		settle(time.Minute)
		c.expectProblems(2)
		c.expectRecords(2, 0, "0-29:e0 30-89:e1")
	})
}

// The old disk ends with records above its high watermark, and the store has others of a later epoch there. They may be
// uncommitted, but after a rollback of the whole cluster and a crash, acknowledged records look just the same.
func TestOldDiskKeepsRecordsAboveItsHighWatermarkThatDifferFromLaterRemoteOnes(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.leaveUncommittedRecords()
		c.elect(2)
		settle(time.Minute)
		c.expectProblems(2, "conflict 30-90")
		c.expectRemote(0, 90)
		c.expectRecords(2, 0, "0-39:e0")
	})
}

func TestNewLeaderTakesOverTheDeletionOfAllRemoteRecords(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.write(1, 100)
		c.catchUp(2)
		settle(time.Minute)
		c.expectLog(2, 0, 100, 100)
		c.broker(2).paused.Store(true)
		c.must(c.broker(1).partition("t").log().AdvanceLogStart(100, "DeleteRecords"))
		settle(time.Minute)
		c.elect(2)
		settle(time.Minute)
		if start := c.positions(2).LogStart; start != 100 || strings.Contains(c.broker(2).logs.String(), "in neither tier") {
			t.Errorf("the log starts at %d, want 100 and no report of lost records\n%s", start, c.broker(2).logs)
		}
	})
}

// damages are the ways in which a test harms one object.
var damages = map[string]func(c *tiers, key string){
	"removed": func(c *tiers, key string) { c.must(c.bucket.Store.Delete(c.t.Context(), []string{key})) },
	"emptied": func(c *tiers, key string) { c.must(c.bucket.Store.Put(c.t.Context(), key, tier.BodyOf(nil))) },
	"changed": func(c *tiers, key string) {
		data := c.readObject(key)
		data[min(len(data)-1, 100)] ^= 1
		c.must(c.bucket.Store.Put(c.t.Context(), key, tier.BodyOf(data)))
	},
}

func TestDamagedObjectIsUploadedAgainBeforeItsRecordsLeaveTheDisks(t *testing.T) {
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 3, func(t *testing.T, c *tiers) {
				c.keepLocal(-1)
				c.write(1, 1400) // enough for a page
				m := c.manifest()
				entries, err := c.bucket.Entries(t.Context(), tp0, m)
				c.must(err)
				for _, e := range []tier.Entry{entries[3], entries[100], entries[101]} {
					damage(c, c.bucket.Key(tp0, e.Object))
				}
				c.keepLocal(0)
				settle(time.Minute)
				for id := int32(1); id <= 3; id++ {
					c.expectLog(id, 0, 1400, 1400)
					c.expectRecords(id, 0, "0-1399:e0")
					c.expectProblems(id)
				}
				c.expectNoGarbage()
			})
		})
	}
}

// Whichever object is damaged after the records have left the disks, they stay readable or the leader names their offsets.
func TestEveryDamagedObjectIsRepairedOrReportedExactly(t *testing.T) {
	// The store has a definition, the owner document, the manifest, one page and these segment objects.
	for _, suffix := range []string{"/owner", "/manifest", ".page", "/topics/", "00000-0-", "01000-0-", "01390-0-"} {
		for name, damage := range damages {
			t.Run(suffix+" "+name, func(t *testing.T) {
				withTiers(t, 1, func(t *testing.T, c *tiers) {
					c.write(1, 1400)
					keys := c.objects("c/")
					key := keys[slices.IndexFunc(keys, func(key string) bool {
						return strings.Contains(key, suffix) && strings.HasSuffix(key, ".page") == (suffix == ".page")
					})]
					damage(c, key)
					c.restart(1, nil)
					c.elect(1)
					settle(61 * time.Minute)
					c.readAll(1, 0) // only a reader notices a changed byte
					settle(time.Minute)
					var from int64
					if _, err := fmt.Sscanf(suffix, "%d-0-", &from); err == nil {
						c.expectProblems(1, fmt.Sprintf("damage %d-%d", from, from+10))
						c.expectRepair(tier.Range{From: from, To: from + 10})
						settle(time.Minute)
						c.expectRecords(1, from+10, map[bool]string{true: fmt.Sprint(from+10, "-1399:e0")}[from < 1390])
					} else {
						c.expectRecords(1, 0, "0-1399:e0")
						if v, err := c.bucket.Verify(t.Context(), tp0, true, func(int64) {}); err != nil || len(v.Problems) > 0 {
							t.Errorf("the store was not repaired: %v, %v", v.Problems, err)
						}
					}
					c.expectProblems(1)
					if topics, err := c.bucket.Topics(t.Context()); err != nil || len(topics) != 1 {
						t.Errorf("the store defines %v, want the topic: %v", topics, err)
					}
				})
			})
		}
	}
}

func TestDamageEndsWhenTheObjectIsPutBack(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.write(1, 50)
		key := c.bucket.Key(tp0, c.manifest().Entries[2].Object)
		saved := c.readObject(key)
		damages["removed"](c, key)
		settle(2 * time.Hour)
		c.elect(2) // the manifest remembers the damage
		settle(time.Minute)
		c.expectProblems(2, "damage 20-30")
		c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(saved)))
		settle(5 * time.Second)
		c.expectProblems(2)
		c.expectRecords(2, 0, "0-49:e0")
	})
}

func TestOutdatedManifestIsCompletedFromTheObjects(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		key := c.bucket.Key(tp0, "manifest")
		outdated := c.readObject(key)
		c.write(1, 70)
		c.elect(-1)
		c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		if v, err := c.bucket.Verify(t.Context(), tp0, false, func(int64) {}); err != nil || len(v.Problems) != 1 {
			t.Errorf("Verify found %q, want the outdated manifest: %v", v.Problems, err)
		}
		c.elect(1)
		settle(2 * time.Hour)
		c.expectRecords(1, 0, "0-69:e0")
	})
}

func TestEmptyLeaderContinuesAfterTheObjectsThatAnOutdatedManifestLacks(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		key := c.bucket.Key(tp0, "manifest")
		outdated := c.readObject(key)
		c.write(1, 50)
		c.elect(-1)
		c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		c.restart(1, wipe)
		c.elect(1)
		settle(5 * time.Second)
		c.expectRecords(1, 0, "0-49:e0")
	})
}

func TestRepairGivesUpOnlyTheEndThatAnOutdatedStoreLacks(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		key := c.bucket.Key(tp0, "manifest")
		outdated := c.readObject(key)
		c.write(1, 40)
		c.elect(-1)
		for _, e := range c.manifest().Entries[2:] {
			c.removeObject(e.Object)
		}
		c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(outdated)))
		c.elect(1)
		settle(5 * time.Second)
		c.expectProblems(1, "damage 20-40")
		_, err := c.bucket.Repair(t.Context(), tp0, tier.RepairOptions{EndOffset: 40, Progress: func(int64) {}})
		c.must(err)
		c.write(1, 50)
		c.expectProblems(1)
		c.expectRecords(1, 0, "0-19:e0 40-49:e2")
	})
}

func TestSecondUncleanElectionFindsTheDiscardedObjects(t *testing.T) {
	withTiers(t, 3, func(t *testing.T, c *tiers) {
		c.setGrace(grace)
		c.broker(3).paused.Store(true)
		c.diverge()
		c.setFault(nil)
		settle(2 * time.Hour)
		c.expectRemote(0, 30)
		c.electUncleanly(1)
		settle(2 * grace)
		c.expectRecords(1, 0, "0-69:e0")
	})
}

func TestMissingSegmentFileIsRepairedBeforeItIsUploaded(t *testing.T) {
	for _, base := range []int64{0, 20} {
		t.Run(fmt.Sprint("segment ", base), func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.keepLocal(-1)
				c.write(1, 50)
				c.must(c.broker(1).m.o.Dirs.CheckpointPositions())
				c.restart(1, func(disk *vfs.Mem) { c.must(disk.Remove(fmt.Sprintf("/data/t-0/%020d.log", base))) })
				c.elect(1)
				settle(time.Minute)
				c.expectEvent(1, "reason=segment-repaired") // from the remote log, the only other copy here
				c.expectLog(1, 0, 0, 50)
				c.expectRecords(1, 0, "0-49:e0")
			})
		})
	}
}

func TestObjectsOfADeletedTopicAreKeptForTheGracePeriod(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.setGrace(grace)
		c.keepLocal(2)
		c.write(1, 50)
		uploaded := c.segmentObjects()
		c.replay(&metadata.RemoveTopicRecord{TopicID: tp0.TopicID})
		settle(grace - time.Minute)
		c.expectObjects(uploaded)
		b := c.broker(1)
		if remote, local := b.tier.Discarded(), b.m.Discarded(); len(remote) != 1 || remote[0].Topic != "t" ||
			len(local) != 1 || local[0].From != 30 {
			t.Fatalf("the broker lists %+v and %+v, want the topic's objects and its local offsets 30 to 49", remote, local)
		}
		settle(2 * time.Minute)
		if left := c.segmentObjects(); len(left) > 0 || len(b.tier.Discarded())+len(b.m.Discarded()) > 0 {
			t.Errorf("after the grace period the store has %v, want nothing", left)
		}
	})
}

func TestDisabledRemoteLogIsKeptForTheGracePeriod(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.setGrace(grace)
		c.write(1, 50)
		uploaded := c.segmentObjects()
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Tier.Enabled, t.Log.Tiered = false, false })
		settle(grace - time.Minute)
		c.expectObjects(uploaded)
		settle(2 * time.Minute)
		c.expectNoGarbage()
	})
}

func TestPausedRetentionDeletesNothingUntilItsEnd(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 50)
		c.configure(func(t *TopicConfig, _ *tier.Settings) {
			t.Log.RetentionMs, t.Log.PausedUntil = 1000, time.Now().Add(grace).UnixMilli()
		})
		settle(grace - time.Minute)
		c.expectRemote(0, 50)
		settle(2 * time.Minute)
		c.expectRemote(50, 50)
	})
}

// Before, objects had no digests. Their records are then compared after a download.
func TestObjectsOfAnEarlierReleaseAreComparedBatchByBatch(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		c.elect(-1)
		m := c.manifest()
		for i, e := range m.Entries {
			trailer, err := c.bucket.Trailer(t.Context(), tp0, e)
			c.must(err)
			trailer.Chunks[0].Digest = ""
			key, encoded := c.bucket.Key(tp0, e.Object), tier.Encode(trailer)
			object, err := io.ReadAll(io.MultiReader(bytes.NewReader(c.readObject(key)[:e.Size]), bytes.NewReader(encoded),
				bytes.NewReader([]byte{0, 0, 0, 0, 0, 0, byte(len(encoded) >> 8), byte(len(encoded))})))
			c.must(err)
			c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(object)))
			m.Entries[i].TrailerSize = int64(len(encoded))
		}
		c.must(c.bucket.Store.Put(t.Context(), c.bucket.Key(tp0, "manifest"), tier.BodyOf(tier.Encode(m))))
		c.elect(1)
		c.keepLocal(0)
		settle(time.Minute)
		c.expectLog(2, 0, 30, 30)
		if got := c.manifest().Entries[0].Object; got != m.Entries[0].Object {
			t.Errorf("the first object was replaced by %s, want it kept", got)
		}
	})
}

// The end of an outage needs no operator, so the first warning must not hide a cause that does.
func TestDamageThatAnOutageHadHiddenIsLogged(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		c.elect(-1)
		c.must(c.bucket.Store.Put(t.Context(), c.bucket.Key(tp0, "manifest"), tier.BodyOf([]byte("not a manifest"))))
		c.storeDown()
		c.restart(1, wipe)
		c.elect(1)
		settle(time.Minute)
		c.setFault(nil)
		settle(time.Minute)
		c.expectEvent(1, "stele tier repair")
	})
}

// The marker of an uploaded transaction is lost, and the producer has since written in its next epoch.
func TestLeaderIsElectedAlthoughAMissingMarkerHasAnOldProducerEpoch(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.transaction(1, 7)
		settle(time.Second)
		c.broker(2).paused.Store(true)
		settle(time.Second)
		next := record.Batch(tenRecords(c.base, record.BuilderOptions{
			Producer: &record.Producer{ID: 7, Epoch: 1}, Transactional: true,
		}))
		next.SetBaseOffset(10)
		next.SetPartitionLeaderEpoch(0)
		_, err := c.broker(2).partition("t").log().AppendAsFollower(next, 0)
		c.must(err)
		c.elect(1)
		c.endTransaction(1, 7, true)
		settle(time.Minute)
		c.expectRemote(0, 10)
		c.restart(2, nil)
		c.elect(2)
		settle(time.Minute)
		c.write(2, 30)
	})
}
