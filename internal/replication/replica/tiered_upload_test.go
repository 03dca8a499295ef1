package replica

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/tier"
)

// A leader that is paused before its manifest write cannot move the remote end back, and its object is collected.
func TestR01_zombie_leader_is_fenced(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		paused, resume := context.WithCancel(t.Context())
		c.setFault(func(r storeRequest, do func() error) error {
			if r.broker == 1 && r.op == "putIf" {
				<-paused.Done()
			}
			return do()
		})
		c.write(1, 30)
		c.broker(2).apply(c.election(2, metadata.Recovered)) // broker 1 does not learn of it
		c.write(2, 60)
		c.expectRemote(0, 60)
		resume()
		// So far the deposed leader's log agrees with the remote log, so only its epoch keeps it from claiming.
		settle(10 * time.Second)
		if owner := c.manifest().Owner.LeaderEpoch; owner != 1 {
			t.Errorf("expected epoch 1 to keep the manifest, but epoch %d owns it", owner)
		}
		c.write(1, 50)
		c.expectRemote(0, 60)
		c.expectLog(1, 0, 20, 50)
		if owner := c.manifest().Owner.LeaderEpoch; owner != 1 || c.broker(1).tier.Stats().Failing != 1 {
			t.Errorf("epoch %d owns the manifest; %+v", owner, c.broker(1).tier.Stats())
		}
		c.expectNoGarbage()
		c.expectRecords(2, 0, "0-29:e0 30-59:e1")
	})
}

// A leader that cannot read the manifest writes and deletes nothing, and retries.
func TestR02_unreadable_manifest_changes_nothing(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		key := c.bucket.Key(tp0, "manifest")
		good, _, err := c.bucket.Store.Get(t.Context(), key)
		c.must(err)
		end := int64(30)
		for name, breakStore := range map[string]func(){
			"denied": func() {
				c.setFault(func(r storeRequest, do func() error) error {
					if r.op == "get" && r.name == "manifest" {
						return errStore
					}
					return do()
				})
			},
			"in an empty store": c.useEmptyStore,
		} {
			breakStore()
			c.resetCounts()
			c.restart(1, nil)
			c.elect(1)
			settle(3 * time.Second)
			end += 20
			c.write(1, end)
			settle(2 * time.Hour)
			if n := c.count("putIf", "manifest") + c.count("put", "") + c.count("delete", ".segment"); n > 0 {
				t.Fatalf("%s manifest: %d writes", name, n)
			}
			c.expectLog(1, 0, 30, end)
			c.storeDown()
			c.must(c.bucket.Store.Put(t.Context(), key, tier.BodyOf(good)))
			c.elect(-1)
			c.setFault(nil)
		}
		c.expectEvent(1, "are only in the remote tier, but c/")
		c.elect(1)
		settle(time.Minute)
		c.expectLog(1, 0, 70, 70)
	})
}

// Failed and interrupted uploads count for no retention and are collected.
func TestR03_E091_uncommitted_objects_are_collected(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 10 * segmentSize })
		c.write(1, 20)
		var failures atomic.Int32
		c.setFault(func(r storeRequest, do func() error) error {
			if err := do(); !r.isSegment() || r.op != "put" || failures.Add(1) > 100 {
				return err
			}
			return errStore
		})
		c.write(1, 40)
		c.expectLog(1, 0, 20, 40)
		settle(3 * time.Minute)
		c.expectLog(1, 0, 40, 40)
		for step := range int32(4) { // killed before and after the upload and the commit
			var steps atomic.Int32
			c.setFault(func(r storeRequest, do func() error) error {
				if r.op != "put" && r.op != "putIf" {
					return do()
				}
				if steps.Add(1) <= step {
					if err := do(); steps.Add(1) <= step {
						return err
					}
				}
				<-r.ctx.Done()
				return errStore
			})
			c.write(1, 50+10*int64(step))
			c.restart(1, nil)
			c.setFault(nil)
			c.elect(1)
			settle(5 * time.Second)
		}
		c.expectNoGarbage()
		c.expectRecords(1, 0, "0-49:e0 50-59:e2 60-69:e4 70-79:e6")
	})
}

// Records that are in both tiers count once for retention.bytes, also after a leader change.
func TestR04_B140_each_offset_counts_once(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 10 * segmentSize })
		c.write(1, 80)
		c.elect(2)
		settle(time.Minute)
		c.expectLog(2, 0, 0, 80)
		c.write(2, 130)
		c.expectRemote(30, 120)
		c.expectLog(1, 30, 30, 130)
		c.expectNoGarbage()
	})
}

// A new leader whose segment begins below the remote end resumes at the next batch, and retention removes everything.
func TestR05_B140_upload_resumes_inside_a_segment(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.broker(2).paused.Store(true)
		c.write(1, 30)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = int32(4 * segmentSize) })
		c.broker(2).paused.Store(false)
		settle(5 * time.Second)
		c.elect(2)
		c.write(2, 40)
		c.write(2, 50)
		if e := c.manifest().Entries; len(e) != 3 || e[2].Start != 20 || e[2].End != 40 || e[2].Size != 2*segmentSize {
			t.Fatalf("entries %+v", e)
		}
		c.keepLocal(0)
		settle(5 * time.Second)
		c.expectRecords(1, 0, "0-29:e0 30-49:e1")
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionMs = 1000 })
		c.expectNoGarbage()
		c.expectRemote(50, 50)
		c.expectLog(1, 50, 50, 50)
		c.expectLog(2, 50, 50, 50)
	})
}

// An upload that never gets a response times out and is retried, and the lag is visible meanwhile.
func TestR08_hanging_upload_is_retried(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		var hung atomic.Bool
		c.setFault(func(r storeRequest, do func() error) error {
			if r.op == "put" && !hung.Swap(true) {
				<-r.ctx.Done()
				return r.ctx.Err()
			}
			return do()
		})
		c.write(1, 30)
		b := c.broker(1)
		b.create("other", 1)
		b.tier.Apply(b.img, nil)
		b.mustProduce("other", 10)
		settle(5 * time.Second)
		if s := b.tier.Stats(); s.LagSegments != 3 || s.LagBytes != 3*segmentSize || s.RemoteBytes == 0 {
			t.Errorf("%+v", s)
		}
		settle(30 * time.Second)
		c.expectRemote(0, 30)
		c.expectEvent(1, "the store did not respond in time")
	})
}

// Segments without a producer snapshot are uploaded with the state that replay yields.
func TestR13_segments_without_snapshots(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.storeDown()
		c.broker(2).paused.Store(true)
		for i := range int32(4) {
			_, err := c.produce(1, record.BuilderOptions{Producer: &record.Producer{ID: 7 + int64(i)}})
			c.must(err)
		}
		c.restart(1, func(disk *vfs.Mem) {
			for _, offset := range []int{10, 20, 30} {
				c.must(disk.Remove(fmt.Sprintf("/data/t-0/%020d.snapshot", offset)))
			}
		})
		c.setFault(nil)
		c.elect(1)
		settle(5 * time.Second)
		c.broker(2).paused.Store(false)
		settle(5 * time.Second)
		c.expectLog(2, 0, 40, 40)
		states, _ := c.broker(2).partition("t").ProducerStates()
		if len(states) != 4 || c.manifest().MaxProducerID != 10 {
			t.Errorf("producers %+v, highest ID %d", states, c.manifest().MaxProducerID)
		}
	})
}

// During a long outage the broker restarts and serves local data, deletes nothing, and then catches up by itself.
func TestR16_store_outage(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		c.storeDown()
		c.write(1, 40)
		c.restart(1, nil)
		c.elect(1)
		settle(3 * time.Second)
		c.write(1, 60)
		settle(time.Hour)
		c.expectLog(1, 0, 20, 60)
		c.expectRecords(1, 20, "20-39:e0 40-59:e2")
		c.expectEvent(1, "reason=remote-store-failed")
		c.setFault(nil)
		settle(time.Minute)
		c.expectLog(1, 0, 60, 60)
		c.expectEvent(1, "reason=remote-store-recovered")
	})
}

// A deleted topic's objects go in bounded batches despite failures and a restart, and its successor is untouched.
func TestR19_topic_deletion(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		for i := range 2500 {
			c.must(c.bucket.Store.Put(t.Context(), c.bucket.Key(tp0, fmt.Sprint(i, ".segment")), tier.BodyOf(nil)))
		}
		c.storeDown()
		c.stop(c.broker(1)) // the leader
		b, successor := c.broker(2), topicID("t2")
		b.apply(&metadata.RemoveTopicRecord{TopicID: tp0.TopicID})
		b.createWithID("t", successor, 1, 2)
		settle(time.Second)
		c.stop(b)
		c.start(b)
		var requests atomic.Int32
		c.setFault(func(r storeRequest, do func() error) error {
			if r.op == "delete" && r.isSegment() && requests.Add(1)%2 == 1 {
				return errStore
			}
			return do()
		})
		c.write(2, 20)
		settle(time.Minute)
		topics, err := c.bucket.Topics(t.Context())
		if left := c.objects("c/"); err != nil || len(left) != 5 || len(topics) != 1 || topics[0].ID != successor {
			t.Errorf("%d objects are left; topics %+v, %v", len(left), topics, err)
		}
		c.expectRecords(2, 0, "0-19:e0")
	})
}

// A cluster that has lost its metadata, or that a restore has replaced, deletes no topic from the store.
func TestOnlyTheCurrentClusterDeletesTopics(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 30)
		b, before := c.broker(1), len(c.objects("c/"))
		known := b.img
		c.stop(b)
		b.img, b.fs = metadata.EmptyImage(), vfs.NewMem()
		c.start(b)
		b.offset += 1000
		b.apply(&metadata.TopicRecord{Name: "new", TopicID: topicID("new")})
		settle(3 * time.Hour)
		if now := len(c.objects("c/")); now != before {
			t.Fatalf("an empty cluster left %d of %d objects", now, before)
		}
		c.stop(b)
		b.img = known
		c.start(b)
		_, err := c.bucket.RaiseIncarnation(t.Context())
		c.must(err)
		c.replay(&metadata.RemoveTopicRecord{TopicID: tp0.TopicID})
		settle(3 * time.Hour)
		c.expectRemote(0, 30)
		c.expectEvent(1, "taken over by a cluster of incarnation 1")
	})
}

// After copying was disabled and the log start passed the remote end, uploads resume at the log start.
func TestR22_upload_resumes_at_the_log_start(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 20)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Tier.CopyDisabled = true })
		c.write(1, 60)
		c.expectRemote(0, 20)
		c.expectRecords(1, 0, "0-59:e0")
		c.deleteRecords(1, 35)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Tier.CopyDisabled = false })
		settle(5 * time.Second)
		c.expectRemote(35, 60)
		c.expectLog(1, 35, 60, 60)
		c.expectRecords(1, 35, "35-59:e0")
		c.expectNoGarbage()
	})
}

// A manifest write whose response is lost is not repeated, and its object stays.
func TestR23_lost_response_to_a_commit(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 10)
		var lost atomic.Bool
		c.setFault(func(r storeRequest, do func() error) error {
			if err := do(); r.op != "putIf" || lost.Swap(true) {
				return err
			}
			return errStore
		})
		c.resetCounts()
		c.write(1, 20)
		if uploads, m := c.count("put", ".segment"), c.manifest(); uploads != 1 || len(m.Entries) != 2 || !lost.Load() {
			t.Errorf("%d uploads, entries %+v", uploads, m.Entries)
		}
		c.expectNoGarbage()
		c.expectRecords(1, 0, "0-19:e0")
	})
}

// Disabling with remote.log.delete.on.disable deletes the remote log, and the topic can be tiered again (KIP-950).
func TestDisablingDeletesTheRemoteLog(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(2)
		c.write(1, 60)
		enable := func(on bool) {
			c.configure(func(t *TopicConfig, _ *tier.Settings) {
				t.Log.Tiered, t.Tier.Enabled, t.Tier.DeleteOnDisable = on, on, true
			})
		}
		enable(false)
		c.write(1, 80)
		c.expectLog(1, 40, 40, 80)
		c.expectLog(2, 40, 40, 80)
		settle(10 * time.Second)
		if left := c.objects(c.bucket.Key(tp0, "")); len(left) != 1 || c.lookUp(1, -5) != "-1:e-1" {
			t.Errorf("objects %v, latest tiered offset %s", left, c.lookUp(1, -5))
		}
		enable(true)
		settle(5 * time.Second)
		c.expectLog(2, 40, 60, 80)
		c.expectRecords(2, 40, "40-79:e0")
	})
}

// Records of an open transaction are not uploaded, and a fenced broker writes nothing.
func TestUploadsWaitForStabilityAndASession(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 10)
		c.transaction(1, 7)
		c.write(1, 40)
		c.expectRemote(0, 10)
		c.broker(1).fenced.Store(true)
		c.endTransaction(1, 7, true)
		settle(time.Minute)
		c.expectRemote(0, 10)
		c.broker(1).fenced.Store(false)
		settle(5 * time.Second)
		c.expectRemote(0, 41)
	})
}

// A segment with a damaged batch is not uploaded, and awaits repair.
func TestCorruptSegmentIsNotUploaded(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 10)
		overwrite(c.t, c.broker(1).fs, "/data/t-0/00000000000000000000.log", 100)
		p := c.broker(1).partition("t")
		_, err := c.produce(1, record.BuilderOptions{})
		c.must(err)
		settle(5 * time.Second)
		if c.expectRemote(0, 0); p.Err() != nil || len(p.log().Damaged()) != 1 {
			t.Errorf("the replica's state: %v, damage %v", p.Err(), p.log().Damaged())
		}
	})
}

// The number of requests is bounded per segment and per leader change, and an idle partition only lists.
func TestRequestBudget(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 10)
		expect := func(what, want string) {
			t.Helper()
			got := ""
			for _, op := range []string{"put", "putIf", "get", "getTrailer", "getChunk", "list", "delete"} {
				if n := c.count(op, ""); n > 0 {
					got += fmt.Sprint(op, "=", n, " ")
				}
			}
			if c.resetCounts(); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		}
		c.elect(2) // each broker reads the topic's definition once
		settle(time.Second)
		c.resetCounts()
		c.write(2, 40)
		expect("three segments", "put=3 putIf=3 ")
		c.elect(1)
		settle(time.Minute)
		expect("leader change", "putIf=1 get=1 getTrailer=1 ")
		settle(50 * time.Minute)
		if n := c.count("get", "owner"); n > 50*60 {
			t.Errorf("the owner document was read %d times, want at most once per interval", n)
		}
		expect("idle", "")
		c.broker(2).paused.Store(true)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Tier.LocalRetentionBytes = segmentSize })
		settle(500 * time.Millisecond)
		c.resetCounts()
		c.expectRecords(1, 0, "0-9:e0 10-39:e1")
		expect("cold read", "getTrailer=3 getChunk=3 ")
	})
}

// Pages keep the manifest small, and reads, lookups and retention work across them.
func TestPagedManifest(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.broker(2).paused.Store(true)
		c.write(1, 6000)
		if m := c.manifest(); len(m.Pages) != 8 || len(m.Entries) > 128 || m.Size() != 600*segmentSize {
			t.Fatalf("%d pages, %d entries, %d bytes", len(m.Pages), len(m.Entries), m.Size())
		}
		c.expectRecords(1, 0, "0-5999:e0")
		if got := c.lookUp(1, c.base+1777); got != "1777:e0" {
			t.Errorf("lookup by time: %s", got)
		}
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 400 * segmentSize })
		settle(10 * time.Second)
		if n := len(c.objects(c.bucket.Key(tp0, ""))); n != 400+5+1 {
			t.Errorf("%d objects are left", n)
		}
		c.expectRecords(1, 2000, "2000-5999:e0")
		c.broker(2).paused.Store(false)
		settle(5 * time.Second)
		c.expectLog(2, 2000, 6000, 6000)
		_, err := c.bucket.Entries(context.Background(), tp0, c.manifest())
		c.must(err)
	})
}

// A round that is under way when tiering is disabled deletes no local segment, since the remote copy is about to go.
func TestDisablingDuringARoundKeepsTheLocalLog(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 30)
		paused, resume := context.WithCancel(t.Context())
		c.setFault(func(r storeRequest, do func() error) error {
			if r.name == "manifest" {
				<-paused.Done()
			}
			return do()
		})
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionBytes = 2 * segmentSize })
		settle(time.Second) // the commit of the new log start offset is in flight
		c.configure(func(t *TopicConfig, _ *tier.Settings) {
			t.Log.Tiered, t.Tier = false, tier.TopicConfig{DeleteOnDisable: true}
		})
		resume()
		settle(5 * time.Second)
		c.expectLog(1, 10, 10, 30)
	})
}

// During an outage, replicas still free the disk space of segments that they know to be uploaded.
func TestLocalRetentionWaitsDuringAnOutage(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.write(1, 50)
		c.keepLocal(4)
		settle(time.Second) // the follower reads the manifest for its first segment
		c.storeDown()
		c.write(1, 100)
		c.expectLog(1, 0, 10, 100)
		c.expectLog(2, 0, 10, 100)
		c.setFault(nil)
		settle(5 * time.Second)
		c.expectLog(1, 0, 60, 100)
		c.expectLog(2, 0, 60, 100)
	})
}

func TestHungStoreDoesNotBlockShutdown(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 10)
		mounted := make(chan struct{})
		c.setFault(func(_ storeRequest, do func() error) error {
			<-mounted
			return do()
		})
		c.write(1, 30)
		c.restart(1, nil)
		close(mounted)
		c.elect(1)
		c.expectNoGarbage()
		c.expectRecords(1, 0, "0-29:e0")
	})
}
