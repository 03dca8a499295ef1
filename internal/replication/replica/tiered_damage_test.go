package replica

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/tier"
)

func TestDamagedPageStopsNeitherUploadsNorDeleteRecords(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.RetentionMs = 7 * 24 * 3600_000 })
		c.write(1, 1300)
		page := c.manifest().Pages[0]
		c.removeObject(page.Object)
		c.restart(1, nil)
		c.elect(1)
		settle(5 * time.Second)
		c.write(1, 1350)
		c.expectRemote(0, 1350)
		c.deleteRecords(1, 100) // inside the page
		c.write(1, 1400)
		c.expectRemote(100, 1400)
		segments := c.segmentObjects()
		settle(time.Hour + time.Minute)
		c.expectObjects(segments)
		c.deleteRecords(1, page.End+100)
		c.expectRemote(page.End+100, 1400)
		c.expectNoGarbage()
	})
}

func (c *tiers) segmentObjects() []string {
	return slices.DeleteFunc(c.objects(c.bucket.Key(tp0, "")), func(key string) bool {
		return !strings.HasSuffix(key, ".segment")
	})
}

func (c *tiers) expectObjects(keys []string) {
	c.t.Helper()
	have := c.segmentObjects()
	for _, key := range keys {
		if !slices.Contains(have, key) {
			c.t.Fatalf("%s was deleted", key)
		}
	}
}

func (c *tiers) expectNoLeader() {
	c.t.Helper()
	if _, err := c.produce(1, record.BuilderOptions{}); !errors.Is(err, core.ErrNotLeaderOrFollower) {
		c.t.Fatalf("produce returned %v", err)
	}
}

// rollBack uploads offsets 0 to 89, then restarts the only replica with a copy of its disk from offset 30.
func (c *tiers) rollBack(cleanShutdown bool) {
	c.keepLocal(-1)
	c.write(1, 30)
	old := c.broker(1).fs.CrashClone(vfs.LoseNothing, 0)
	if cleanShutdown {
		c.stop(c.broker(1))
		old = c.broker(1).fs.CrashClone(vfs.LoseNothing, 0)
		c.restart(1, nil)
		c.elect(1)
		settle(time.Second)
	}
	c.write(1, 100)
	c.expectRemote(0, 90)
	c.broker(1).fs = old
	c.restart(1, nil)
}

func TestSoleReplicaWithAnOlderDiskContinuesAtTheRemoteEnd(t *testing.T) {
	for name, cleanShutdown := range map[string]bool{"crash": false, "clean shutdown": true} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.rollBack(cleanShutdown)
				c.setFault(func(_ storeRequest, do func() error) error {
					<-time.After(100 * time.Millisecond)
					return do()
				})
				c.elect(1)
				c.expectNoLeader()
				settle(time.Minute)
				c.expectRemote(0, 90)
				c.expectLog(1, 0, 90, 90)
			})
		})
	}
}

func TestRestartedLeaderWaitsOnlyBrieflyForTheStore(t *testing.T) {
	for name, fault := range map[string]func(storeRequest, func() error) error{
		"errors":      func(storeRequest, func() error) error { return errStore },
		"no response": func(r storeRequest, _ func() error) error { <-r.ctx.Done(); return r.ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.write(1, 30)
				c.setFault(fault)
				c.restart(1, nil)
				c.elect(1)
				settle(3 * time.Second)
				c.write(1, 40)
			})
		})
	}
}

func TestLeaderThatFindsALongerRemoteLogLaterContinuesAtItsEnd(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.rollBack(false)
		c.storeDown()
		c.elect(1)
		settle(5 * time.Second)
		c.setFault(nil)
		settle(5 * time.Second)
		c.write(1, 110)
		c.expectRecords(1, 0, "0-89:e0 90-109:e2")
	})
}

func TestNewManifestDoesNotCollectEarlierObjects(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.write(1, 50)
		c.keepLocal(-1)
		c.write(1, 70)
		segments := c.segmentObjects()
		c.elect(-1)
		c.removeObject("manifest")
		c.elect(1)
		c.deleteRecords(1, 50)
		settle(time.Hour + time.Minute)
		c.expectRemote(50, 60)
		c.expectObjects(segments)
	})
}

// A wiped replica waits for a repair, and then continues after the uploaded offsets.
func TestRepairLetsAnEmptyLeaderContinue(t *testing.T) {
	for name, test := range map[string]struct {
		damage  func(*tiers)
		givenUp []tier.Range
		want    string
	}{
		"last object": {
			func(c *tiers) { c.removeObject(c.manifest().Entries[4].Object) }, []tier.Range{{From: 40, To: 50}},
			"0-39:e0 50-59:e3",
		},
		"no manifest": {func(c *tiers) { c.removeObject("manifest") }, nil, "0-49:e0 50-59:e3"},
		"corrupt manifest": {func(c *tiers) {
			c.must(c.bucket.Store.Put(c.t.Context(), c.bucket.Key(tp0, "manifest"), tier.BodyOf([]byte("x"))))
		}, nil, "0-49:e0 50-59:e3"},
	} {
		t.Run(name, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.write(1, 50)
				c.elect(-1)
				test.damage(c)
				segments := c.segmentObjects()
				c.restart(1, wipe)
				c.elect(1)
				settle(time.Minute)
				c.expectNoLeader()
				c.expectEvent(1, "stele tier repair t --partition 0")
				c.expectRepair(test.givenUp...)
				settle(5 * time.Second)
				c.write(1, 60)
				settle(time.Hour + time.Minute)
				c.expectRecords(1, 0, test.want)
				c.expectObjects(segments)
			})
		})
	}
}

func TestMarkersAreCompletedAfterACrashBetweenThem(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.keepLocal(-1)
		c.transaction(1, 7)
		c.transaction(1, 8)
		c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = int32(segmentSize) })
		c.endTransaction(1, 7, true)
		c.endTransaction(1, 8, false)
		settle(5 * time.Second)
		c.expectRemote(0, 20)
		c.elect(-1)
		c.restart(1, wipe)
		c.elect(1)
		settle(time.Second)
		c.expectLog(1, 0, 20, 22)
		c.elect(-1)
		c.must(c.broker(1).partition("t").log().TruncateTo(21, "the second marker was not written"))
		c.storeDown()
		c.restart(1, nil)
		c.elect(1)
		settle(time.Minute)
		c.setFault(nil)
		settle(5 * time.Second)
		if pos := c.positions(1); pos.End != 22 || pos.LastStable != 22 {
			t.Errorf("the leader has %+v", pos)
		}
	})
}

// A system call on a hung mount ignores cancellation. The follower's read of the manifest begins before the election.
func TestHungMountDoesNotBlockARestartedLeader(t *testing.T) {
	for _, op := range []string{"get", "putIf"} {
		t.Run(op, func(t *testing.T) {
			withTiers(t, 1, func(t *testing.T, c *tiers) {
				c.write(1, 30)
				c.storeDown()
				c.write(1, 50)
				mounted := make(chan struct{})
				defer close(mounted)
				c.setFault(func(r storeRequest, do func() error) error {
					if r.op == op && r.name == "manifest" {
						<-mounted
					}
					return do()
				})
				c.restart(1, nil)
				settle(5 * time.Second)
				c.elect(1)
				settle(3 * time.Second)
				c.write(1, 60)
			})
		})
	}
}

func TestSuspendedLeaderWaitsForASlowStore(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.rollBack(false)
		c.setFault(func(r storeRequest, do func() error) error {
			select {
			case <-time.After(3 * time.Second):
				return do()
			case <-r.ctx.Done():
				return r.ctx.Err()
			}
		})
		c.elect(1)
		settle(5 * time.Minute)
		c.expectLog(1, 0, 90, 90)
	})
}

// A replica that copied a compacted log has no leader epoch below its first batch. Those epochs are not lost.
func TestFormerlyCompactedLogHasAllItsEpochs(t *testing.T) {
	withTiers(t, 2, func(t *testing.T, c *tiers) {
		c.broker(2).paused.Store(true)
		c.elect(-1)
		c.must(c.broker(1).partition("t").log().TruncateTo(0, "a new replica has no epochs"))
		batch := record.Batch(tenRecords(c.base, record.BuilderOptions{}))
		batch.SetBaseOffset(50)
		batch.SetPartitionLeaderEpoch(1)
		_, err := c.broker(1).partition("t").log().AppendAsFollower(batch, 1)
		c.must(err)
		c.elect(1)
		settle(time.Second)
		c.write(1, 100)
		for range 2 {
			query := []EpochQuery{{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: 0}}
			if end := c.broker(1).m.OffsetForLeaderEpoch(query)[0]; end.Err != nil || end.Offset != 50 {
				t.Errorf("OffsetForLeaderEpoch(0) = %+v", end)
			}
			c.restart(1, nil)
			c.elect(1)
			settle(5 * time.Second)
		}
		c.catchUp(2)
		c.expectRecords(2, 50, "50-59:e1 60-99:e2")
		settle(time.Minute)
		for id := int32(1); id <= 2; id++ {
			if strings.Contains(c.broker(id).logs.String(), "restored from the manifest") {
				t.Errorf("broker %d restored epochs that it never lost", id)
			}
		}
	})
}

// expectRepair runs `stele tier repair`, and checks which offsets it gives up.
func (c *tiers) expectRepair(givenUp ...tier.Range) {
	c.t.Helper()
	result, err := c.bucket.Repair(c.t.Context(), tp0, tier.RepairOptions{Progress: func(int64) {}})
	if err != nil || !slices.Equal(result.GivenUp, givenUp) {
		c.t.Fatalf("the repair gave up %v, want %v: %v", result.GivenUp, givenUp, err)
	}
}
