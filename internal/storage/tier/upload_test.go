package tier_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// A leader that is paused before its manifest write cannot move the remote end back, and its object is collected.
func TestZombieLeaderIsFenced(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		paused, resume := context.WithCancel(t.Context())
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Broker == 1 && r.Op == "putIf" {
				<-paused.Done()
			}
			return do()
		})
		c.Write(1, 30)
		c.Broker(2).Apply(c.Election(2, metadata.Recovered)) // broker 1 does not learn of it
		c.Write(2, 60)
		c.ExpectRemote(0, 60)
		resume()
		// So far the deposed leader's log agrees with the remote log, so only its epoch keeps it from claiming.
		tiertest.Settle(10 * time.Second)
		if owner := c.Manifest().Owner.LeaderEpoch; owner != 1 {
			t.Errorf("expected epoch 1 to keep the manifest, but epoch %d owns it", owner)
		}
		c.Write(1, 50)
		c.ExpectRemote(0, 60)
		c.ExpectLog(1, 0, 20, 50)
		if owner := c.Manifest().Owner.LeaderEpoch; owner != 1 || c.Broker(1).Tier.Stats().Failing != 1 {
			t.Errorf("epoch %d owns the manifest; %+v", owner, c.Broker(1).Tier.Stats())
		}
		c.ExpectNoGarbage()
		c.ExpectRecords(2, 0, "0-29:e0 30-59:e1")
	})
}

// A leader that cannot read the manifest writes and deletes nothing, and retries.
func TestUnreadableManifestChangesNothing(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		key := c.Bucket.Key(tiertest.Partition, "manifest")
		good, _, err := c.Bucket.Store.Get(t.Context(), key)
		c.Must(err)
		end := int64(30)
		for name, breakStore := range map[string]func(){
			"denied": func() {
				c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
					if r.Op == "get" && r.Name == "manifest" {
						return tiertest.ErrStore
					}
					return do()
				})
			},
			"in an empty store": c.UseEmptyStore,
		} {
			breakStore()
			c.ResetCounts()
			c.Restart(1, nil)
			c.Elect(1)
			tiertest.Settle(3 * time.Second)
			end += 20
			c.Write(1, end)
			tiertest.Settle(2 * tiertest.ObjectCheckInterval)
			if n := c.Count("putIf", "manifest") + c.Count("put", "") + c.Count("delete", ".segment"); n > 0 {
				t.Fatalf("%s manifest: %d writes", name, n)
			}
			c.ExpectLog(1, 0, 30, end)
			c.StoreDown()
			c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf(good)))
			c.Elect(-1)
			c.SetFault(nil)
		}
		c.ExpectEvent(1, "are only in the remote tier, but c/")
		c.Elect(1)
		tiertest.Settle(time.Minute)
		c.ExpectLog(1, 0, 70, 70)
	})
}

// Failed and interrupted uploads count for no retention and are collected.
func TestUncommittedObjectsAreCollected(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 10 * tiertest.SegmentSize })
		c.Write(1, 20)
		var failures atomic.Int32
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if err := do(); !r.IsSegment() || r.Op != "put" || failures.Add(1) > 100 {
				return err
			}
			return tiertest.ErrStore
		})
		c.Write(1, 40)
		c.ExpectLog(1, 0, 20, 40)
		tiertest.Settle(3 * time.Minute)
		c.ExpectLog(1, 0, 40, 40)
		for step := range int32(4) { // killed before and after the upload and the commit
			var steps atomic.Int32
			c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
				if r.Op != "put" && r.Op != "putIf" {
					return do()
				}
				if steps.Add(1) <= step {
					if err := do(); steps.Add(1) <= step {
						return err
					}
				}
				<-r.Context.Done()
				return tiertest.ErrStore
			})
			c.Write(1, 50+10*int64(step))
			c.Restart(1, nil)
			c.SetFault(nil)
			c.Elect(1)
			tiertest.Settle(5 * time.Second)
		}
		c.ExpectNoGarbage()
		c.ExpectRecords(1, 0, "0-49:e0 50-59:e2 60-69:e4 70-79:e6")
	})
}

// Records that are in both tiers count once for retention.bytes, also after a leader change.
func TestEachOffsetCountsOnce(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 10 * tiertest.SegmentSize })
		c.Write(1, 80)
		c.Elect(2)
		tiertest.Settle(time.Minute)
		c.ExpectLog(2, 0, 0, 80)
		c.Write(2, 130)
		c.ExpectRemote(30, 120)
		c.ExpectLog(1, 30, 30, 130)
		c.ExpectNoGarbage()
	})
}

// A new leader whose segment begins below the remote end resumes at the next batch, and retention removes everything.
func TestUploadResumesInsideASegment(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Broker(2).Paused.Store(true)
		c.Write(1, 30)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
			t.Log.SegmentBytes = int32(4 * tiertest.SegmentSize)
		})
		c.Broker(2).Paused.Store(false)
		tiertest.Settle(5 * time.Second)
		c.Elect(2)
		c.Write(2, 40)
		c.Write(2, 50)
		if e := c.Manifest().Entries; len(e) != 3 || e[2].Start != 20 || e[2].End != 40 ||
			e[2].Size != 2*tiertest.SegmentSize {
			t.Fatalf("entries %+v", e)
		}
		c.KeepLocal(0)
		tiertest.Settle(5 * time.Second)
		c.ExpectRecords(1, 0, "0-29:e0 30-49:e1")
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.RetentionMs = 1000 })
		c.ExpectNoGarbage()
		c.ExpectRemote(50, 50)
		c.ExpectLog(1, 50, 50, 50)
		c.ExpectLog(2, 50, 50, 50)
	})
}

// An upload that never gets a response times out and is retried, and the lag is visible meanwhile.
func TestHangingUploadIsRetried(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		var hung atomic.Bool
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "put" && !hung.Swap(true) {
				<-r.Context.Done()
				return r.Context.Err()
			}
			return do()
		})
		c.Write(1, 30)
		b := c.Broker(1)
		b.Create("other", 1)
		b.Tier.Apply(b.Image, nil)
		c.Must(b.Produce("other", tiertest.Batch(1000, 2000, 3000, 4000, 5000, 6000, 7000, 8000, 9000, 10000)).Err)
		tiertest.Settle(5 * time.Second)
		if s := b.Tier.Stats(); s.LagSegments != 3 || s.LagBytes != 3*tiertest.SegmentSize || s.RemoteBytes == 0 {
			t.Errorf("%+v", s)
		}
		tiertest.Settle(30 * time.Second)
		c.ExpectRemote(0, 30)
		c.ExpectEvent(1, "the store did not respond in time")
	})
}

// Segments without a producer snapshot are uploaded with the state that replay yields.
func TestSegmentsWithoutSnapshotsAreUploaded(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.StoreDown()
		c.Broker(2).Paused.Store(true)
		for i := range int32(4) {
			_, err := c.Produce(1, record.BuilderOptions{Producer: &record.Producer{ID: 7 + int64(i)}})
			c.Must(err)
		}
		c.Restart(1, func(disk *vfs.Mem) {
			for _, offset := range []int{10, 20, 30} {
				c.Must(disk.Remove(fmt.Sprintf("/data/t-0/%020d.snapshot", offset)))
			}
		})
		c.SetFault(nil)
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.Broker(2).Paused.Store(false)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(2, 0, 40, 40)
		states, _ := c.Broker(2).Partition("t").ProducerStates()
		if len(states) != 4 || c.Manifest().MaxProducerID != 10 {
			t.Errorf("producers %+v, highest ID %d", states, c.Manifest().MaxProducerID)
		}
	})
}

// During a long outage the broker restarts and serves local data, deletes nothing, and then catches up by itself.
func TestStoreOutageDeletesNothingAndCatchesUp(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		c.StoreDown()
		c.Write(1, 40)
		c.Restart(1, nil)
		c.Elect(1)
		tiertest.Settle(3 * time.Second)
		c.Write(1, 60)
		tiertest.Settle(tiertest.ObjectCheckInterval)
		c.ExpectLog(1, 0, 20, 60)
		c.ExpectRecords(1, 20, "20-39:e0 40-59:e2")
		c.ExpectEvent(1, "reason=remote-store-failed")
		c.SetFault(nil)
		tiertest.Settle(time.Minute)
		c.ExpectLog(1, 0, 60, 60)
		c.ExpectEvent(1, "reason=remote-store-recovered")
	})
}

// A deleted topic's objects go in bounded batches despite failures and a restart, and its successor is untouched.
func TestObjectsOfADeletedTopicAreRemovedDespiteFailures(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		for i := range 2500 {
			c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, fmt.Sprint(i, ".segment")),
				tier.BodyOf(nil)))
		}
		c.StoreDown()
		c.Stop(c.Broker(1)) // the leader
		b, successor := c.Broker(2), tiertest.TopicID("t2")
		b.Apply(&metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID})
		b.CreateWithID("t", successor, 1, 2)
		tiertest.Settle(time.Second)
		c.Stop(b)
		c.Start(b)
		var requests atomic.Int32
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Op == "delete" && r.IsSegment() && requests.Add(1)%2 == 1 {
				return tiertest.ErrStore
			}
			return do()
		})
		c.Write(2, 20)
		tiertest.Settle(time.Minute)
		topics, err := c.Bucket.Topics(t.Context())
		if left := c.Objects("c/"); err != nil || len(left) != 5 || len(topics) != 1 || topics[0].ID != successor {
			t.Errorf("%d objects are left; topics %+v, %v", len(left), topics, err)
		}
		c.ExpectRecords(2, 0, "0-19:e0")
	})
}

// A cluster that has lost its metadata, or that a restore has replaced, deletes no topic from the store.
func TestOnlyTheCurrentClusterDeletesTopics(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		b, before := c.Broker(1), len(c.Objects("c/"))
		known := b.Image
		c.Stop(b)
		b.Image, b.FS = metadata.EmptyImage(), vfs.NewMem()
		c.Start(b)
		b.Offset += 1000
		b.Apply(&metadata.TopicRecord{Name: "new", TopicID: tiertest.TopicID("new")})
		tiertest.Settle(3 * tiertest.ObjectCheckInterval)
		if now := len(c.Objects("c/")); now != before {
			t.Fatalf("an empty cluster left %d of %d objects", now, before)
		}
		c.Stop(b)
		b.Image = known
		c.Start(b)
		_, err := c.Bucket.RaiseIncarnation(t.Context())
		c.Must(err)
		c.Replay(&metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID})
		tiertest.Settle(3 * tiertest.ObjectCheckInterval)
		c.ExpectRemote(0, 30)
		c.ExpectEvent(1, "taken over by a cluster of store epoch 1")
	})
}

// After copying was disabled and the log start passed the remote end, uploads resume at the log start.
func TestUploadResumesAtTheLogStart(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 20)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Tier.CopyDisabled = true })
		c.Write(1, 60)
		c.ExpectRemote(0, 20)
		c.ExpectRecords(1, 0, "0-59:e0")
		c.DeleteRecords(1, 35)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Tier.CopyDisabled = false })
		tiertest.Settle(5 * time.Second)
		c.ExpectRemote(35, 60)
		c.ExpectLog(1, 35, 60, 60)
		c.ExpectRecords(1, 35, "35-59:e0")
		c.ExpectNoGarbage()
	})
}

// A manifest write whose response is lost is not repeated, and its object stays.
func TestManifestWriteWithALostResponseIsNotRepeated(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		var lost atomic.Bool
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if err := do(); r.Op != "putIf" || lost.Swap(true) {
				return err
			}
			return tiertest.ErrStore
		})
		c.ResetCounts()
		c.Write(1, 20)
		if uploads, m := c.Count("put", ".segment"), c.Manifest(); uploads != 1 || len(m.Entries) != 2 || !lost.Load() {
			t.Errorf("%d uploads, entries %+v", uploads, m.Entries)
		}
		c.ExpectNoGarbage()
		c.ExpectRecords(1, 0, "0-19:e0")
	})
}

// Disabling with remote.log.delete.on.disable deletes the remote log, and the topic can be tiered again (KIP-950).
func TestDisablingDeletesTheRemoteLog(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(2)
		c.Write(1, 60)
		enable := func(on bool) {
			c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
				t.Log.Tiered, t.Tier.Enabled, t.Tier.DeleteOnDisable = on, on, true
			})
		}
		enable(false)
		c.Write(1, 80)
		c.ExpectLog(1, 40, 40, 80)
		c.ExpectLog(2, 40, 40, 80)
		tiertest.Settle(10 * time.Second)
		if left := c.Objects(c.Bucket.Key(tiertest.Partition, "")); len(left) != 1 || c.LookUp(1, -5) != "-1:e-1" {
			t.Errorf("objects %v, latest tiered offset %s", left, c.LookUp(1, -5))
		}
		enable(true)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(2, 40, 60, 80)
		c.ExpectRecords(2, 40, "40-79:e0")
	})
}

// Records of an open transaction are not uploaded, and a fenced broker writes nothing.
func TestUploadsWaitForStabilityAndASession(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.Transaction(1, 7)
		c.Write(1, 40)
		c.ExpectRemote(0, 10)
		c.Broker(1).Fenced.Store(true)
		c.EndTransaction(1, 7, true)
		tiertest.Settle(time.Minute)
		c.ExpectRemote(0, 10)
		c.Broker(1).Fenced.Store(false)
		tiertest.Settle(5 * time.Second)
		c.ExpectRemote(0, 41)
	})
}

// A segment with a damaged batch is not uploaded, and awaits repair.
func TestCorruptSegmentIsNotUploaded(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 10)
		tiertest.Overwrite(c.T, c.Broker(1).FS, "/data/t-0/00000000000000000000.log", 100)
		p := c.Broker(1).Partition("t")
		_, err := c.Produce(1, record.BuilderOptions{})
		c.Must(err)
		tiertest.Settle(5 * time.Second)
		if c.ExpectRemote(0, 0); p.Err() != nil || len(c.Broker(1).Log().Damaged()) != 1 {
			t.Errorf("the replica's state: %v, damage %v", p.Err(), c.Broker(1).Log().Damaged())
		}
	})
}

// The number of requests is bounded per segment and per leader change, and an idle partition only lists.
func TestRequestBudget(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 10)
		expect := func(what, want string) {
			t.Helper()
			got := ""
			for _, op := range []string{"put", "putIf", "get", "getTrailer", "getChunk", "list", "delete"} {
				if n := c.Count(op, ""); n > 0 {
					got += fmt.Sprint(op, "=", n, " ")
				}
			}
			if c.ResetCounts(); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		}
		c.Elect(2) // each broker reads the topic's definition once
		tiertest.Settle(time.Second)
		c.ResetCounts()
		c.Write(2, 40)
		expect("three segments", "put=3 putIf=3 ")
		c.Elect(1)
		tiertest.Settle(time.Minute)
		expect("leader change", "putIf=1 get=1 getTrailer=1 ")
		tiertest.Settle(tiertest.ObjectCheckInterval - 2*time.Minute)
		if n := c.Count("get", "owner"); n > int(tiertest.ObjectCheckInterval.Seconds())-2*60 {
			t.Errorf("the owner document was read %d times, want at most once per interval", n)
		}
		expect("idle", "")
		c.Broker(2).Paused.Store(true)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
			t.Tier.LocalRetentionBytes = tiertest.SegmentSize
		})
		tiertest.Settle(500 * time.Millisecond)
		c.ResetCounts()
		c.ExpectRecords(1, 0, "0-9:e0 10-39:e1")
		expect("cold read", "getTrailer=3 getChunk=3 ")
	})
}

// Pages keep the manifest small, and reads, lookups and retention work across them.
func TestPagedManifest(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(2).Paused.Store(true)
		c.Write(1, 6000)
		if m := c.Manifest(); len(m.Pages) != 8 || len(m.Entries) > 128 || m.Size() != 600*tiertest.SegmentSize {
			t.Fatalf("%d pages, %d entries, %d bytes", len(m.Pages), len(m.Entries), m.Size())
		}
		c.ExpectRecords(1, 0, "0-5999:e0")
		if got := c.LookUp(1, c.Base+1777); got != "1777:e0" {
			t.Errorf("lookup by time: %s, want 1777:e0", got)
		}
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
			t.Log.RetentionBytes = 400 * tiertest.SegmentSize
		})
		tiertest.Settle(10 * time.Second)
		if n := len(c.Objects(c.Bucket.Key(tiertest.Partition, ""))); n != 400+5+1 {
			t.Errorf("%d objects are left", n)
		}
		c.ExpectRecords(1, 2000, "2000-5999:e0")
		c.Broker(2).Paused.Store(false)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(2, 2000, 6000, 6000)
		_, err := c.Bucket.Entries(context.Background(), tiertest.Partition, c.Manifest())
		c.Must(err)
	})
}

// A round that is under way when tiering is disabled deletes no local segment, since the remote copy is about to go.
func TestDisablingDuringARoundKeepsTheLocalLog(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 30)
		paused, resume := context.WithCancel(t.Context())
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Name == "manifest" {
				<-paused.Done()
			}
			return do()
		})
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 2 * tiertest.SegmentSize })
		tiertest.Settle(time.Second) // the commit of the new log start offset is in flight
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
			t.Log.Tiered, t.Tier = false, tier.TopicConfig{DeleteOnDisable: true}
		})
		resume()
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 10, 10, 30)
	})
}

// During an outage, replicas still free the disk space of segments that they know to be uploaded.
func TestLocalRetentionWaitsDuringAnOutage(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 50)
		c.KeepLocal(4)
		tiertest.Settle(time.Second) // the follower reads the manifest for its first segment
		c.StoreDown()
		c.Write(1, 100)
		c.ExpectLog(1, 0, 10, 100)
		c.ExpectLog(2, 0, 10, 100)
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(1, 0, 60, 100)
		c.ExpectLog(2, 0, 60, 100)
	})
}

func TestHungStoreDoesNotBlockShutdown(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		mounted := make(chan struct{})
		c.SetFault(func(_ tiertest.StoreRequest, do func() error) error {
			<-mounted
			return do()
		})
		c.Write(1, 30)
		c.Restart(1, nil)
		close(mounted)
		c.Elect(1)
		c.ExpectNoGarbage()
		c.ExpectRecords(1, 0, "0-29:e0")
	})
}

func TestRetentionBytesCountsSegmentsThatAreNotUploaded(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Tier.CopyDisabled = true
			topic.Log.RetentionBytes = 2 * tiertest.SegmentSize
		})
		c.Write(1, 50)
		c.ExpectLog(1, 30, 30, 50)
	})
}
