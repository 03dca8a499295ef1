package replica_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// A new follower starts after the remote records with the leader's epochs and producer state, and keeps them.
func TestFollowerRebuildsFromTheRemoteTier(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(2).Paused.Store(true)
		c.Write(1, 20)
		idempotent := record.BuilderOptions{Producer: &record.Producer{ID: 7}}
		_, err := c.Produce(1, idempotent)
		c.Must(err)
		c.Elect(1)
		c.Write(1, 60)
		c.DeleteRecords(1, 10)
		before := c.Manifest().Entries
		c.CatchUp(2)
		c.Restart(2, nil)
		c.Elect(2)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(2, 10, 60, 60)
		if info, err := c.Produce(2, idempotent); err != nil || info.BaseOffset != 20 || c.Positions(2).End != 60 {
			t.Errorf("the retry returned %+v, %v; want the first offset 20, and no new append", info, err)
		}
		c.ExpectNoGarbage()
		after := c.Manifest().Entries
		if c.Epochs(2) != "{0:10, 1:30, 3:60}" || len(after) != 5 || after[0] != before[0] {
			t.Errorf("epochs %s, entries %+v", c.Epochs(2), after)
		}
		c.ExpectRecords(2, 10, "10-29:e0 30-59:e1")
	})
}

// With follower.fetch.last.tiered.offset.enable a new follower copies only what is not uploaded (KIP-1023).
func TestFollowerSkipsUploadedRecords(t *testing.T) {
	tiertest.Run(t, 4, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		for id := int32(2); id <= 4; id++ {
			c.Broker(id).Paused.Store(true)
		}
		c.Write(1, 160)
		c.CatchUp(2)
		c.ExpectLog(2, 0, 0, 160)
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.SkipUploaded = true })
		c.CatchUp(3)
		c.ExpectLog(3, 0, 150, 160)
		c.StoreDown() // the leader has everything, so the store is not needed
		c.CatchUp(4)
		c.ExpectLog(4, 0, 0, 160)
	})
}

// A follower whose first local offset begins an epoch takes its state from the segment of the previous epoch.
func TestRebuildAtAnEpochBoundaryUsesThePreviousSegment(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(2).Paused.Store(true)
		c.KeepLocal(2)
		c.Write(1, 80)
		c.Elect(1)
		c.Write(1, 90)
		c.Elect(-1)
		c.Elect(1)
		c.Write(1, 100)
		c.Elect(1)
		c.Write(1, 110)
		c.CatchUp(2)
		if c.ExpectLog(2, 0, 90, 110); c.Epochs(2) != "{0:0, 1:80, 3:90, 4:100}" {
			t.Errorf("epochs %s", c.Epochs(2))
		}
	})
}

// While the source does not know its epochs, it reports -1, and neither a follower nor a move guesses (KAFKA-20770).
func TestUnknownEpochDelaysARebuild(t *testing.T) {
	for name, damage := range map[string]func(*vfs.Mem) error{
		"missing": func(disk *vfs.Mem) error { return disk.Remove("/data/t-0/" + leaderepoch.CheckpointName) },
		"truncated": func(disk *vfs.Mem) error {
			return vfs.WriteFileAtomic(disk, "/data/t-0/"+leaderepoch.CheckpointName, []byte("0\n1\n2 30\n"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.Broker(2).Paused.Store(true)
				c.KeepLocal(1)
				for end := int64(10); end < 40; end += 10 {
					c.Write(1, end)
					c.Elect(1)
				}
				c.Write(1, 40)
				c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
					if r.Broker == 1 {
						return tiertest.ErrStore
					}
					return do()
				})
				c.Restart(1, func(disk *vfs.Mem) { c.Must(damage(disk)) })
				c.Elect(1)
				c.Broker(1).Move("/other")
				c.CatchUp(2)
				if got := c.LookUp(1, partitionstate.EarliestTimestamp); got != "0:e-1" ||
					c.Broker(1).Partition("t").Directory() != "/data" {
					t.Errorf("the earliest offset is %s; replicas %v", got, c.Broker(1).Replicas.DescribeLogDirs())
				}
				c.ExpectLog(2, 0, 0, 0)
				c.ExpectEvent(1, replica.ErrEpochUnknown.Error())
				c.ExpectEvent(2, replica.ErrEpochUnknown.Error())
				c.SetFault(nil)
				tiertest.Settle(time.Minute)
				for id := int32(1); id <= 2; id++ {
					c.ExpectLog(id, 0, 30, 40)
					c.ExpectRecords(id, 0, "0-9:e0 10-19:e1 20-29:e2 30-39:e3")
				}
				if got := c.Epochs(1); got != "{0:0, 1:10, 2:20, 3:30, 5:40}" ||
					c.Broker(1).Partition("t").Directory() != "/other" {
					t.Errorf("epochs %s; replicas %v", got, c.Broker(1).Replicas.DescribeLogDirs())
				}
			})
		})
	}
}

// A directory move copies only the local records, and keeps the epochs and producer state of the remote ones.
func TestMoveRebuildsFromTheRemoteTier(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(1)
		_, err := c.Produce(1, record.BuilderOptions{Producer: &record.Producer{ID: 7}})
		c.Must(err)
		c.Elect(1)
		c.Write(1, 50)
		for id := int32(1); id <= 2; id++ {
			c.Broker(id).Move("/other")
			tiertest.Settle(5 * time.Second)
			p := c.Broker(id).Partition("t")
			states, _ := p.ProducerStates()
			c.ExpectLog(id, 0, 40, 50)
			if p.Directory() != "/other" || len(states) != 1 || c.Epochs(id) != "{0:0, 1:10}" {
				t.Errorf("broker %d in %s: producers %+v, epochs %s", id, p.Directory(), states, c.Epochs(id))
			}
		}
	})
}

// A lost log start checkpoint does not raise the log start offset; the manifest restores it.
func TestLostCheckpointKeepsTheRemoteRecords(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		c.Restart(1, func(disk *vfs.Mem) { c.Must(disk.Remove("/data/" + log.LogStartCheckpoint)) })
		c.Elect(1)
		c.ExpectNoGarbage()
		c.ExpectLog(1, 20, 40, 70)
		c.ExpectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
	})
}

// Segments that were copied without the marker and the checkpoint do not raise the log start offset either.
func TestCopiedSegmentsKeepTheRemoteRecords(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		c.Restart(1, func(disk *vfs.Mem) {
			c.Must(errors.Join(disk.Remove("/data/"+log.LogStartCheckpoint), disk.Remove("/data/t-0/remote-tier")))
		})
		c.Elect(1)
		c.ExpectNoGarbage()
		c.ExpectRecords(1, 20, "20-29:e0 30-49:e1 50-69:e2")
	})
}

// A log whose first segments expired before it was tiered has no checkpoint either, and starts at its first segment.
func TestTieringIsEnabledWhileTheBrokerIsDown(t *testing.T) {
	for name, tieredBefore := range map[string]int64{"for the first time": 0, "again": 10} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				enable := func(on bool) { c.Config.Log.Tiered, c.Config.Tier.Enabled = on, on }
				c.Write(1, tieredBefore)
				c.Configure(func(*replica.TopicConfig, *tier.Settings) { enable(false) })
				c.Write(1, 50)
				if tieredBefore == 0 {
					c.Must(c.Bucket.Store.Delete(t.Context(), []string{c.Bucket.Key(tiertest.Partition, "manifest")}))
				}
				c.DeleteRecords(1, 30)
				_, err := c.Broker(1).Log().Retain(time.Now())
				c.Must(err)
				c.Restart(1, func(disk *vfs.Mem) {
					c.Must(disk.Remove("/data/" + log.LogStartCheckpoint))
					enable(true)
				})
				c.Elect(1)
				tiertest.Settle(5 * time.Second)
				c.ExpectRemote(30, 50)
				c.ExpectLog(1, 30, 50, 50)
			})
		})
	}
}

// A follower neither deletes its own records nor rebuilds on the strength of another history's manifest.
func TestStaleManifestIsNotTrusted(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(3).Paused.Store(true)
		c.Diverge()
		c.Write(2, 90)
		c.CatchUp(3)
		c.StoreDown()
		c.Write(2, 100)
		c.StoreDownFor(2)
		c.CatchUp(3)
		c.ExpectLog(3, 0, 20, 100)
		c.ExpectRecords(3, 0, "0-29:e0 30-99:e1")
		q := replica.FollowQuery{Topic: "t", FollowPosition: partitionstate.FollowPosition{CurrentLeaderEpoch: 1}}
		source := laterLocalStart{c.Broker(2).Replicas.Local()}
		if state, err := replica.RemoteState(c.Broker(3).Partition("t"), t.Context(), source, q, false); err == nil {
			t.Errorf("a rebuild would adopt %+v", state.Remote)
		}
	})
}

// The only replica returns with an empty disk, waits for the store however long it takes, and continues at its end.
func TestEmptyLeaderWaitsForTheStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.ThreeEpochs()
		c.StoreDown()
		c.Restart(1, tiertest.Wipe)
		c.Elect(1)
		tiertest.Settle(tiertest.ObjectCheckInterval)
		_, err := c.Produce(1, record.BuilderOptions{})
		if got := c.Broker(1).Fetch(tiertest.Consume(25)); !errors.Is(err, partitionstate.ErrNotLeaderOrFollower) ||
			got != "NOT_LEADER_OR_FOLLOWER" {
			t.Fatalf("produce returned %v, and fetch %s", err, got)
		}
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 70)
		c.ExpectRecords(1, 20, "20-29:e0 30-49:e1 50-59:e2 60-69:e4")
	})
}

func TestEmptyPartitionFailsOverWhileTheStoreIsDown(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.StoreDown()
		c.Elect(2)
		c.Elect(3)
		tiertest.Settle(time.Second)
		if _, err := c.Produce(3, record.BuilderOptions{}); err != nil {
			t.Error(err)
		}
	})
}

// An elected replica that waits for the store says so, and refers clients to no leader.
func TestElectedReplicaReportsThatItWaitsForTheRemoteTier(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		c.StoreDown()
		c.ElectUncleanly(2)
		b := c.Broker(2)
		role := b.Partition("t").Role()
		want := tier.Role{Duty: tier.Elected, LeaderEpoch: role.LeaderEpoch, Unclean: true}
		if got := replica.TierRole(role); got != want {
			t.Errorf("the tier sees the role %+v, want %+v", got, want)
		}
		_, err := c.Produce(2, record.BuilderOptions{})
		rejected, ok := errors.AsType[*partitionstate.NotLeaderOrFollowerError](err)
		if !ok || rejected.Current.Leader != partitionstate.NoLeader {
			t.Errorf("an append failed with %v, want NOT_LEADER_OR_FOLLOWER without a leader", err)
		}
		const line = "elected as leader; waiting for the remote tier"
		logs := b.Logs.String()
		if !strings.Contains(logs, line) || strings.Contains(logs, "partition has no leader") {
			t.Errorf("the broker logged the following, want %q and no claim that there is no leader:\n%s", line, logs)
		}
		if _, counted := b.Counters.Counts().RoleChanges[partitionstate.RoleElected]; counted {
			t.Error("role changes are counted for the elected role, want no new metric label")
		}
	})
}

// A consumer of remote records is never out of range while leaders change and local segments are deleted.
func TestNoResetDuringLeaderChanges(t *testing.T) {
	tiertest.Run(t, 3, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		for round := range int32(12) {
			leader := round%3 + 1
			c.Elect(leader)
			for range 3 {
				for id := int32(1); id <= 3; id++ {
					if got := c.Broker(id).Fetch(tiertest.Consume(5)); got != "[0-9 e0]" {
						t.Fatalf("round %d, broker %d: %s, want [0-9 e0]", round, id, got)
					}
				}
				_, err := c.Produce(leader, record.BuilderOptions{})
				c.Must(err)
				tiertest.Settle(700 * time.Millisecond)
			}
		}
	})
}

// A leader that has lost the epochs of its remote records must not guess where an earlier epoch ends.
func TestLostEpochsDoNotHideADivergence(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 30)
		c.Broker(2).Paused.Store(true)
		c.Broker(1).Fenced.Store(true) // uploads nothing more
		c.Write(1, 70)
		c.Broker(1).Paused.Store(true)
		c.Elect(2)
		c.Write(2, 80)
		c.KeepLocal(2)
		tiertest.Settle(5 * time.Second)
		c.ExpectLog(2, 0, 60, 80)
		c.KeepLocal(-1)
		c.StoreDown()
		c.Restart(2, func(disk *vfs.Mem) { c.Must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
		c.Elect(2)
		tiertest.Settle(3 * time.Second)
		query := []replica.EpochQuery{{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: 0}}
		if end := c.Broker(2).Replicas.OffsetForLeaderEpoch(query)[0]; !errors.Is(end.Err,
			partitionstate.ErrEpochsLost) {
			t.Errorf("OffsetForLeaderEpoch(0) = %+v, but epoch 0 ends at 30, want %q",
				end, partitionstate.ErrEpochsLost)
		}
		q := replica.FollowQuery{Topic: "t",
			FollowPosition: partitionstate.FollowPosition{CurrentLeaderEpoch: partitionstate.NoEpoch}}
		if end, err := c.Broker(2).Replicas.Local().EndOffset(t.Context(), q, 0); !errors.Is(err,
			partitionstate.ErrEpochsLost) {
			t.Errorf("a directory move got %+v, %v, want %q", end, err, partitionstate.ErrEpochsLost)
		}
		c.Broker(1).Paused.Store(false)
		c.Broker(1).Fenced.Store(false)
		tiertest.Settle(10 * time.Second)
		c.SetFault(nil)
		tiertest.Settle(time.Minute)
		c.ExpectRecords(2, 0, "0-29:e0 30-79:e1")
		c.Elect(1)
		c.Write(1, 100)
		if got := c.ReadAll(1, 0); got != "0-29:e0 30-79:e1 80-99:e4" {
			t.Errorf("after failover: %s; the manifest has the epochs %v, want 0-29:e0 30-79:e1 80-99:e4",
				got, c.Manifest().Epochs)
		}
	})
}

// A follower that has lost the epochs of its remote records neither truncates nor appends until it has restored them.
func TestFollowerWithLostEpochsWaitsForTheManifest(t *testing.T) {
	for name, localSegments := range map[string]int64{"local records": 2, "no local records": 0} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(-1)
				c.Write(1, 30)
				c.Broker(1).Paused.Store(true)
				c.Elect(2)
				c.Write(2, 80)
				c.KeepLocal(localSegments)
				c.Broker(1).Fenced.Store(true)
				tiertest.Settle(5 * time.Second)
				c.KeepLocal(-1)
				c.StoreDown()
				c.Restart(2, func(disk *vfs.Mem) { c.Must(disk.Remove("/data/t-0/leader-epoch-checkpoint")) })
				c.Broker(2).Paused.Store(true)
				c.ElectUncleanly(1)
				tiertest.Settle(time.Minute)
				c.Write(1, 100)
				before := c.Positions(2)
				c.CatchUp(2)
				c.ExpectLog(2, 0, before.LocalLogStart, 80)
				c.SetFault(nil)
				tiertest.Settle(time.Minute)
				if got, want := c.Epochs(2), c.Epochs(1); got != want || c.Positions(2).End != 100 {
					t.Errorf("the follower has %s and %+v, the leader %s", got, c.Positions(2), want)
				}
			})
		})
	}
}

func TestComparisonFromAnEarlierEpochDoesNotEndTheWait(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		c.StoreDown()
		c.ElectUncleanly(2)
		p := c.Broker(2).Partition("t")
		earlier := replica.TierRole(p.Role())
		c.ElectUncleanly(2)
		p.AsTierReplica().Lead(earlier)
		if got := p.Role().Kind; got != partitionstate.RoleElected {
			t.Errorf("the role is %v, want the replica to keep waiting as elected", got)
		}
	})
}

// laterLocalStart is a source that reports local log start offset 40, in epoch 1.
type laterLocalStart struct{ replica.Leader }

func (l laterLocalStart) Offset(
	ctx context.Context, q replica.FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	if timestamp == partitionstate.EarliestLocalTimestamp {
		return partitionstate.OffsetAndEpoch{Offset: 40, Epoch: 1}, nil
	}
	return l.Leader.Offset(ctx, q, timestamp)
}

// A broker with a store of its own still refuses a replica in a cluster in which Apache Kafka tiers.
func TestKafkasRemoteTierIsNotShared(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Replay(&metadata.TopicRecord{Name: replica.KafkaTierTopic, TopicID: tiertest.TopicID("remote")},
			&metadata.ConfigRecord{
				ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: new("true"),
			})
		if _, err := c.Broker(1).Replicas.Partition("t", 0); !errors.Is(err, replica.ErrTiered) {
			t.Errorf("got %v, want %q", err, replica.ErrTiered)
		}
	})
}

func TestOnlyASearchAmongRemoteRecordsWaitsForTheStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		p := c.Broker(1).Partition("t")
		if p.SearchesRemote(0) {
			t.Error("a lookup in an empty log waits for the store, want it to be local")
		}
		c.KeepLocal(1)
		c.Write(1, 60)
		tiertest.Settle(10 * time.Second)
		for timestamp, want := range map[int64]bool{
			0: true, partitionstate.MaxTimestamp: true, partitionstate.EarliestTimestamp: false,
		} {
			if got := p.SearchesRemote(timestamp); got != want {
				t.Errorf("a lookup of timestamp %d waits for the store: %t, want %t", timestamp, got, want)
			}
		}
		if got := p.TierStatus(); got.RemoteBytes == 0 {
			t.Errorf("the status is %+v, want uploaded bytes", got)
		}
	})
}
