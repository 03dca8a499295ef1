package tier_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// writePoints writes one batch before each of count points, so that each batch has an object of its own.
func (a *archive) writePoints(count int) (points []takenPoint) {
	for range count {
		a.Write(1, a.Positions(1).End+10)
		points = append(points, a.takePoint())
	}
	return points
}

// deleteAll deletes all records, and takes a point without them.
func (a *archive) deleteAll() {
	a.DeleteRecords(1, a.Positions(1).End)
	a.takePoint()
}

func (a *archive) expectExpired(p takenPoint) {
	a.T.Helper()
	if _, err := a.manifestAt(p); !errors.Is(err, tier.ErrExpired) {
		a.T.Fatalf("got %v for %+v, want ErrExpired", err, p)
	}
}

func (a *archive) storeHas(text []byte) bool {
	return slices.ContainsFunc(a.Objects(""), func(key string) bool { return bytes.Contains(a.ReadObject(key), text) })
}

func (a *archive) savedManifests() []string {
	return slices.DeleteFunc(a.Objects(""), func(key string) bool { return !strings.HasSuffix(key, ".saved") })
}

func TestDroppedRecordsStayForTheRetentionAndNoLonger(t *testing.T) {
	for name, drop := range map[string]func(*archive){
		"DeleteRecords": (*archive).deleteAll,
		"opting out": func(a *archive) {
			a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
				topic.Tier.BackupInterval, topic.Tier.BackupDeclined = 0, true
			})
		},
		"deleting the topic": func(a *archive) {
			a.Replay(&metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID})
			a.storePoint("0-99", time.Now().UnixMilli(), nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				points := a.writePoints(2)
				drop(a)
				tiertest.Settle(backupRetention - time.Second)
				a.expectRestorable(points...)
				tiertest.Settle(2 * backupInterval)
				if left := slices.Concat(a.SegmentObjects(), a.savedManifests()); len(left) > 0 {
					t.Errorf("the store still has %v, want nothing after the retention", left)
				}
			})
		})
	}
}

func TestLatestPointStaysRestorableWithoutAnyRetention(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.setRetention(0)
		point := a.writePoints(1)[0]
		a.DeleteRecords(1, 10)
		tiertest.Settle(5 * backupInterval)
		a.ExpectRemote(10, 10)
		a.expectRestorable(point)

		latest := a.writePoints(1)[0]
		tiertest.Settle(3 * backupInterval)
		a.expectExpired(point)

		a.Replay(&metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID})
		tiertest.Settle(3 * backupInterval)
		a.expectRestorable(latest)
	})
}

func TestIncompletePointsExpireWhileTheLastCompletePointStays(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.setRetention(0)
		complete := a.writePoints(1)[0]
		a.incomplete = true
		a.deleteAll()
		between := a.writePoints(1)[0]
		a.deleteAll()
		latest := a.writePoints(1)[0]
		a.DeleteRecords(1, latest.End)
		tiertest.Settle(5 * backupInterval)
		a.expectRestorable(complete, latest)
		a.expectExpired(between)

		a.incomplete = false
		a.takePoint()
		a.ExpectNoGarbage()
	})
}

func TestHistoryDoesNotExpireDuringARestoreOrThePauseAfterIt(t *testing.T) {
	for name, records := range map[string][2]metadata.Record{
		"pause": {metadata.ClusterState{RetentionPausedUntil: 1 << 60}.Record(), metadata.ClusterState{}.Record()},
		"copy":  {metadata.RestoreSource{Topic: tiertest.Partition.TopicID}.Record("u"), metadata.RestoreSource{}.Record("u")},
	} {
		t.Run(name, func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				a.setRetention(0)
				point := a.writePoints(1)[0]
				a.Replay(records[0])
				a.deleteAll()
				tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
				a.expectRestorable(point)
				a.Replay(records[1])
				tiertest.Settle(3 * backupInterval)
				a.expectExpired(point)
			})
		})
	}
}

func TestObjectCheckReadsManySavedManifestsOnlyOnceAndSurvivesADamagedIndex(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.setRetention(time.Hour)
		points := a.writePoints(130) // some of them are in a page
		for i := range int64(20) {
			a.DeleteRecords(1, 50*(i+1))
			points = append(points, a.takePoint())
		}
		tiertest.Settle(tiertest.ObjectCheckInterval)
		a.ResetCounts()
		tiertest.Settle(tiertest.ObjectCheckInterval)
		if reads := a.Count("get", ".saved"); reads > 0 {
			t.Errorf("the second object check has read %d saved manifests, want none", reads)
		}
		a.Must(a.Bucket.Store.Put(t.Context(), a.Bucket.Key(tiertest.Partition, "history-index"), tier.BodyOf([]byte("?"))))
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		a.expectRestorable(points[0], points[129], points[140])

		usage, err := a.Bucket.Usage(t.Context(), tier.TopicDefinition{ID: tiertest.Partition.TopicID, Partitions: 1})
		if err != nil || usage.LiveBytes < 30*tiertest.SegmentSize || usage.HistoryBytes < 3*usage.LiveBytes {
			t.Errorf("got %+v (%v), want 30 live objects and 100 in the history", usage, err)
		}
		a.setRetention(0)
		a.ExpectNoGarbage()
	})
}

func TestDamagedSavedManifestKeepsItsObjects(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		points := a.writePoints(2)
		a.deleteAll()
		key := a.savedManifests()[0]
		intact := a.ReadObject(key)
		a.Must(a.Bucket.Store.Put(t.Context(), key, tier.BodyOf([]byte("?"))))
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		if got := problemsInStore(a.Cluster); !strings.Contains(got, key) {
			t.Errorf("got the problems %q, want %s named", got, key)
		}
		a.Must(a.Bucket.Store.Put(t.Context(), key, tier.BodyOf(intact)))
		a.expectRestorable(points...)
	})
}

func TestRebuiltManifestKeepsTheHistoryAndDoesNotBringItBack(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		points := a.writePoints(3)
		a.DeleteRecords(1, 20)
		a.takePoint()
		a.RemoveObject("manifest")
		a.ExpectRepair()
		a.ExpectRemote(20, 30)
		tiertest.Settle(time.Minute)
		a.expectRestorable(points...)
	})
}

func TestLeaderThatRebuildsAManifestKeepsTheRecordsThatItHasJustDeleted(t *testing.T) {
	for name, logStart := range map[string]int64{"some records": 20, "all records": 30} {
		t.Run(name, func(t *testing.T) {
			runWithHistory(t, func(_ *testing.T, a *archive) {
				points := a.writePoints(3)
				a.RemoveObject("manifest")
				a.DeleteRecords(1, logStart)
				a.Elect(1)
				tiertest.Settle(backupRetention * 3 / 4)
				a.expectRestorable(points...)
			})
		})
	}
}

func TestDamagedObjectIsUploadedAgainForAllPoints(t *testing.T) {
	for name, onBrokers := range map[string]tier.Range{"the leader is asked": {From: 10, To: 30}, "it is not asked": {}} {
		t.Run(name, func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				points := a.writePoints(3)
				a.DeleteRecords(1, 10) // so that only a saved manifest, which names the damaged object, serves the points
				points = append(points, a.takePoint())
				key := a.Bucket.Key(tiertest.Partition, a.Manifest().Entries[0].Object)
				data := a.ReadObject(key)
				data[100]++
				a.Must(a.Bucket.Store.Put(t.Context(), key, tier.BodyOf(data)))

				options := tier.RepairOptions{Data: true, OnBrokers: onBrokers, Progress: func(int64) {}}
				result, err := a.Bucket.Repair(t.Context(), tiertest.Partition, options)
				if err != nil || (onBrokers.To > 0 && len(result.GivenUp) > 0) {
					t.Fatalf("got %+v (%v), want nothing given up that the leader has", result, err)
				}
				tiertest.Settle(5 * time.Second)
				a.expectRestorable(points...)
				if got := problemsInStore(a.Cluster); got != "" {
					t.Errorf("got the problems %q, want none", got)
				}

				// The history still has the corrupt object, which must not pass for a copy of its replacement.
				a.StoreDown() // for the broker
				a.RemoveObject(a.Manifest().Entries[0].Object)
				a.ExpectRepair(tier.Range{From: 10, To: 20})
			})
		})
	}
}

func TestHoleInTheHistoryIsNamedAndBlocksARestoreUntilItIsGivenUp(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		point := a.writePoints(3)[2]
		lost := a.Manifest().Entries[1].Object
		a.deleteAll()
		a.RemoveObject(lost)
		expectHole := func(object string) {
			t.Helper()
			m, err := a.manifestAt(point)
			a.Must(err)
			holes, err := a.Bucket.Holes(t.Context(), tiertest.Partition, m)
			if err != nil || len(holes) != 1 || holes[0].From != 10 || holes[0].To != 20 || holes[0].Object != object {
				t.Fatalf("got the holes %+v (%v), want offsets 10 to 19 with the object %q", holes, err, object)
			}
		}
		expectHole(lost)
		if got := problemsInStore(a.Cluster); !strings.Contains(got, lost) {
			t.Errorf("got the problems %q, want %s named", got, lost)
		}
		a.ExpectRepair()
		expectHole("")
		a.restore(point)
		a.ExpectLog(1, 0, 0, 30)
	})
}

func TestValueOfATombstoneLeavesTheBackupOfAnIdleTopic(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		compact(a.Cluster)
		a.setRetention(time.Minute)
		a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Log.MaxCompactionLagMs, topic.Log.DeleteRetentionMs, topic.Log.MinCleanableRatio = 10_000, 1<<40, 1
		})
		secret := record.NewBuilder(record.BuilderOptions{})
		a.Must(secret.Append(time.Now().UnixMilli(), []byte("ann"), []byte("a secret"), nil))
		a.Must(a.Broker(1).Produce("t", secret.Bytes()).Err)
		for i := range 50 { // they keep the copy from being rewritten for its size
			a.put(fmt.Sprint("key", i), true)
		}
		before := a.takePoint()
		a.put("ann", false)
		after := a.takePoint()

		tiertest.Settle(11 * time.Second)
		_, err := log.NewCleaner(a.Broker(1).Dirs, log.DefaultCleanerOptions()).CleanOne(t.Context())
		a.Must(err)
		tiertest.Settle(time.Minute - time.Second)
		a.expectRestorable(before)
		tiertest.Settle(10 * time.Second)
		if a.storeHas([]byte("a secret")) {
			t.Error("the store still has the value, want it gone one retention period after its compaction")
		}
		a.expectExpired(before)
		if _, values := a.readAt(after); len(values) != 50 {
			t.Errorf("the latest point has the values %v, want the 50 other keys", values)
		}
		a.ResetCounts()
		tiertest.Settle(3 * backupInterval)
		if uploads := a.Count("put", ""); uploads > 0 {
			t.Errorf("got %d further uploads, want none", uploads)
		}
	})
}

func TestDeletedRecordsLeaveAnObjectThatAlsoHasLiveRecords(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.setRetention(time.Minute)
		a.put("a secret", true)
		a.put("kept", true)
		a.takePoint()
		a.DeleteRecords(1, 1)
		point := a.takePoint()
		tiertest.Settle(time.Minute + 2*backupInterval)
		if a.storeHas([]byte("a secret")) {
			t.Error("the store still has the deleted record, want it gone after the retention")
		}
		a.expectRestorable(point)
	})
}

func TestRestoreEndsOpenTransactionsAsThePointSaysAndKeepsLaterPoints(t *testing.T) {
	for _, tiered := range []bool{false, true} {
		t.Run(fmt.Sprint("tiered ", tiered), func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				if tiered {
					a.tier()
				}
				a.Transaction(1, 7)
				a.Transaction(1, 8)
				open := a.takePoint()
				a.EndTransaction(1, 7, true)
				a.EndTransaction(1, 8, true)
				// The object is uploaded again, with a trailer by which both transactions are committed.
				a.RemoveObject(a.Manifest().Entries[0].Object)
				tiertest.Settle(tiertest.ObjectCheckInterval)
				a.Write(1, 72)
				later := a.takePoint()

				for _, step := range []struct {
					point     takenPoint
					committed []int64
					want      string // the aborted transactions, and the last stable offset
				}{
					{open, []int64{7}, "[{8 10}] 22"},
					{open, []int64{7, 8}, "[] 22"},
					{later, nil, "[] 72"},
				} {
					a.restore(step.point, step.committed...)
					if got := a.Aborted(1, 0); got != step.want {
						t.Errorf("got %s after the restore %+v", got, step)
					}
					a.ExpectProblems(1)
				}
			})
		})
	}
}

func TestLaterLeaderOfARestoredTopicDoesNotRewindItAgain(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		points := a.writePoints(3)
		// The response to the rewind, which is the second write, is lost.
		writes := 0
		a.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "putIf" && r.Name == "manifest" {
				if writes++; writes == 2 {
					return errors.Join(do(), tiertest.ErrStore)
				}
			}
			return do()
		})
		a.beginRestore(points[0])
		a.ExpectRemote(0, 10)
		a.writePoints(1)
		a.Elect(-1)
		a.Restart(1, tiertest.Wipe)
		a.Elect(1)
		tiertest.Settle(5 * time.Second)
		a.ExpectRecords(1, 0, "0-9:e0 10-19:e3")
		a.expectRestorable(points...)
	})
}
