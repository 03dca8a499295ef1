package tier_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestDamagedPageStopsNeitherUploadsNorDeleteRecords(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.RetentionMs = 7 * 24 * 3600_000 })
		c.Write(1, 1300)
		page := c.Manifest().Pages[0]
		c.RemoveObject(page.Object)
		c.Restart(1, nil)
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 1350)
		c.ExpectRemote(0, 1350)
		c.DeleteRecords(1, 100) // inside the page
		c.Write(1, 1400)
		c.ExpectRemote(100, 1400)
		segments := c.SegmentObjects()
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		c.ExpectObjects(segments)
		c.DeleteRecords(1, page.End+100)
		c.ExpectRemote(page.End+100, 1400)
		c.ExpectNoGarbage()
	})
}

func TestSoleReplicaWithAnOlderDiskContinuesAtTheRemoteEnd(t *testing.T) {
	for name, cleanShutdown := range map[string]bool{"crash": false, "clean shutdown": true} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.RollBack(cleanShutdown)
				c.SetFault(func(_ tiertest.StoreRequest, do func() error) error {
					<-time.After(100 * time.Millisecond)
					return do()
				})
				c.Elect(1)
				c.ExpectNoLeader()
				tiertest.Settle(time.Minute)
				c.ExpectRemote(0, 90)
				c.ExpectLog(1, 0, 90, 90)
			})
		})
	}
}

func TestRestartedLeaderWaitsOnlyBrieflyForTheStore(t *testing.T) {
	for name, fault := range map[string]func(tiertest.StoreRequest, func() error) error{
		"errors": func(tiertest.StoreRequest, func() error) error { return tiertest.ErrStore },
		"no response": func(r tiertest.StoreRequest,
			_ func() error) error {
			<-r.Context.Done()
			return r.Context.Err()
		},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.Write(1, 30)
				c.SetFault(fault)
				c.Restart(1, nil)
				c.Elect(1)
				tiertest.Settle(3 * time.Second)
				c.Write(1, 40)
			})
		})
	}
}

func TestLeaderThatFindsALongerRemoteLogLaterContinuesAtItsEnd(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.RollBack(false)
		c.StoreDown()
		c.Elect(1)
		tiertest.Settle(5 * time.Second)
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 110)
		c.ExpectRecords(1, 0, "0-89:e0 90-109:e2")
	})
}

func TestNewManifestDoesNotCollectEarlierObjects(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 50)
		c.KeepLocal(-1)
		c.Write(1, 70)
		segments := c.SegmentObjects()
		c.Elect(-1)
		c.RemoveObject("manifest")
		// The log start offset must rise before the manifest is rebuilt. Afterwards DeleteRecords would rightly delete
		// the objects below it.
		c.StoreDown()
		c.Elect(1)
		c.DeleteRecords(1, 50)
		c.SetFault(nil)
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		c.ExpectRemote(50, 60)
		c.ExpectObjects(segments)
	})
}

// A wiped replica waits for a repair, and then continues after the uploaded offsets.
func TestRepairLetsAnEmptyLeaderContinue(t *testing.T) {
	for name, test := range map[string]struct {
		damage  func(*tiertest.Cluster)
		givenUp []tier.Range
		want    string
	}{
		"last object": {
			func(c *tiertest.Cluster) { c.RemoveObject(c.Manifest().Entries[4].Object) }, []tier.Range{{From: 40,
				To: 50}},
			"0-39:e0 50-59:e3",
		},
		"no manifest": {func(c *tiertest.Cluster) { c.RemoveObject("manifest") }, nil, "0-49:e0 50-59:e3"},
		"corrupt manifest": {func(c *tiertest.Cluster) {
			c.Must(c.Bucket.Store.Put(c.T.Context(), c.Bucket.Key(tiertest.Partition, "manifest"),
				tier.BodyOf([]byte("x"))))
		}, nil, "0-49:e0 50-59:e3"},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.Write(1, 50)
				c.Elect(-1)
				test.damage(c)
				segments := c.SegmentObjects()
				c.Restart(1, tiertest.Wipe)
				c.Elect(1)
				tiertest.Settle(time.Minute)
				c.ExpectNoLeader()
				c.ExpectEvent(1, "stele backup repair t --partition 0")
				c.ExpectRepair(test.givenUp...)
				tiertest.Settle(5 * time.Second)
				c.Write(1, 60)
				tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
				c.ExpectRecords(1, 0, test.want)
				c.ExpectObjects(segments)
			})
		})
	}
}

func TestMarkersAreCompletedAfterACrashBetweenThem(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Transaction(1, 7)
		c.Transaction(1, 8)
		c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = int32(tiertest.SegmentSize) })
		c.EndTransaction(1, 7, true)
		c.EndTransaction(1, 8, false)
		tiertest.Settle(5 * time.Second)
		c.ExpectRemote(0, 20)
		c.Elect(-1)
		c.Restart(1, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(time.Second)
		c.ExpectLog(1, 0, 20, 22)
		c.Elect(-1)
		c.Must(c.Broker(1).Log().TruncateTo(21, "the second marker was not written"))
		c.StoreDown()
		c.Restart(1, nil)
		c.Elect(1)
		tiertest.Settle(time.Minute)
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		if pos := c.Positions(1); pos.End != 22 || pos.LastStable != 22 {
			t.Errorf("the leader has %+v", pos)
		}
	})
}

// A system call on a hung mount ignores cancellation. The follower's read of the manifest begins before the election.
func TestHungMountDoesNotBlockARestartedLeader(t *testing.T) {
	for _, op := range []string{"get", "putIf"} {
		t.Run(op, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.Write(1, 30)
				c.StoreDown()
				c.Write(1, 50)
				mounted := make(chan struct{})
				defer close(mounted)
				c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
					if r.Op == op && r.Name == "manifest" {
						<-mounted
					}
					return do()
				})
				c.Restart(1, nil)
				tiertest.Settle(5 * time.Second)
				c.Elect(1)
				tiertest.Settle(3 * time.Second)
				c.Write(1, 60)
			})
		})
	}
}

func TestSuspendedLeaderWaitsForASlowStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.RollBack(false)
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			select {
			case <-time.After(3 * time.Second):
				return do()
			case <-r.Context.Done():
				return r.Context.Err()
			}
		})
		c.Elect(1)
		tiertest.Settle(5 * time.Minute)
		c.ExpectLog(1, 0, 90, 90)
	})
}

// A replica that copied a compacted log has no leader epoch below its first batch. Those epochs are not lost.
func TestFormerlyCompactedLogHasAllItsEpochs(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(2).Paused.Store(true)
		c.Elect(-1)
		c.Must(c.Broker(1).Log().TruncateTo(0, "a new replica has no epochs"))
		batch := record.Batch(tiertest.TenRecords(c.Base, record.BuilderOptions{}))
		batch.SetBaseOffset(50)
		batch.SetPartitionLeaderEpoch(1)
		_, err := c.Broker(1).Log().AppendAsFollower(batch, 1)
		c.Must(err)
		c.Elect(1)
		tiertest.Settle(time.Second)
		c.Write(1, 100)
		for range 2 {
			query := []replica.EpochQuery{{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: 0}}
			if end := c.Broker(1).Replicas.OffsetForLeaderEpoch(query)[0]; end.Err != nil || end.Offset != 50 {
				t.Errorf("OffsetForLeaderEpoch(0) = %+v", end)
			}
			c.Restart(1, nil)
			c.Elect(1)
			tiertest.Settle(5 * time.Second)
		}
		c.CatchUp(2)
		c.ExpectRecords(2, 50, "50-59:e1 60-99:e2")
		tiertest.Settle(time.Minute)
		for id := int32(1); id <= 2; id++ {
			if strings.Contains(c.Broker(id).Logs.String(), "restored from the manifest") {
				t.Errorf("broker %d restored epochs that it never lost", id)
			}
		}
	})
}

// The rebuilt manifest uses only the end of its object, whose trailer still has the producer state at that end.
func TestFollowerIsRebuiltFromAManifestThatStartsInsideItsOnlyObject(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.DeleteRecords(1, 5)
		c.ExpectLog(1, 5, 10, 10)
		c.RemoveObject("manifest")
		c.Restart(2, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(time.Minute)
		c.ExpectLog(2, 5, 10, 10)
	})
}
