package replica_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// offloaded gives broker 1 the remote offsets 0 to 19 and the local offsets 20 to 29.
func offloaded(c *tiertest.Cluster) *tiertest.Broker {
	c.KeepLocal(1)
	c.Write(1, 30)
	c.ExpectLog(1, 0, 20, 30)
	return c.Broker(1)
}

// slowStore makes every read of a segment object take d.
func slowStore(c *tiertest.Cluster, d time.Duration) {
	c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
		if r.IsSegment() {
			select {
			case <-time.After(d):
			case <-r.Context.Done():
				return r.Context.Err()
			}
		}
		return do()
	})
}

func TestFetchOfRemoteRecordsWaitsForThemEvenWithoutAMinimum(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		b := offloaded(c)
		slowStore(c, 10*time.Millisecond)
		req := tiertest.Consume(0)
		req.MinBytes = 0
		res := b.Replicas.Fetch(t.Context(), req)
		if got := b.Format(&res.Partitions[0]); got != "[0-9 e0]" || res.Waited > 100*time.Millisecond {
			t.Errorf("the response is %s after %v, want [0-9 e0] as soon as it is downloaded", got, res.Waited)
		}
		res.Release()
		if got := res.Partitions[0].Records.Length; got != 0 {
			t.Errorf("a released result has %d bytes, want 0", got)
		}
		req = tiertest.Consume(30)
		req.MinBytes, req.MaxWait = 0, time.Minute
		if res := b.Replicas.Fetch(t.Context(), req); res.Waited != 0 {
			t.Errorf("a fetch at the log end waited %v without a minimum, want 0", res.Waited)
		}
	})
}

func TestFetchFailsWhileTheStoreIsDown(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		offloaded(c)
		c.StoreDown()
		if got := c.ReadAll(1, 0); got != "KAFKA_STORAGE_ERROR" {
			t.Errorf("the response is %q, want KAFKA_STORAGE_ERROR", got)
		}
	})
}

func TestSlowRemoteLookupDoesNotUseUpTheTimeOfOthers(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		b := offloaded(c)
		b.Create("other", 1)
		for range 3 {
			c.Must(b.Produce("other", tiertest.TenRecords(c.Base, record.BuilderOptions{})).Err)
		}
		b.Apply()
		tiertest.Settle(5 * time.Second)
		slowStore(c, time.Second)
		lookUp := func(topics ...string) time.Duration {
			req := replica.ListOffsetsRequest{ReplicaID: partitionstate.ConsumerID, Version: 11}
			for _, topic := range topics {
				req.Partitions = append(req.Partitions,
					replica.ListOffsetsPartition{Topic: topic, CurrentLeaderEpoch: -1, Timestamp: c.Base + 1})
			}
			began := time.Now()
			for _, result := range b.Replicas.ListOffsets(t.Context(), req) {
				c.Must(result.Err)
			}
			return time.Since(began)
		}
		if took := lookUp("t", "other"); took == 0 || took > 2*time.Second {
			t.Errorf("two lookups took %v, want the time of one, which reads the store twice at most", took)
		}
	})
}

func TestLookupsIgnoreTheRemoteTierOnceItIsDisabled(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		offloaded(c)
		want := func(when string, timestamp int64, want string) {
			t.Helper()
			if got := c.LookUp(1, timestamp); got != want {
				t.Errorf("%s the lookup of %d gives %s, want %s", when, timestamp, got, want)
			}
		}
		want("at first", partitionstate.LatestTieredTimestamp, "19:e0")
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Log.Tiered = false })
		want("while the log has remote records", c.Base, "0:e0")
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.Enabled = false })
		tiertest.Settle(5 * time.Second)
		want("after their deletion", partitionstate.EarliestPendingUploadTimestamp, "-1:e-1")
		if got := c.Broker(1).Partition("t").TierStatus(); got.RemoteBytes != 0 {
			t.Errorf("the status is %+v, want none", got)
		}
	})
}

func TestRemoteRecordsAreDeletedIfTieringWasDisabledWhileTheBrokerWasDown(t *testing.T) {
	for name, deleteOnDisable := range map[string]bool{"the log has remote records": false, "by the setting": true} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				if deleteOnDisable {
					c.KeepLocal(-1)
				}
				c.Write(1, 30)
				c.Restart(1, func(*vfs.Mem) {
					c.Config.Log.Tiered, c.Config.Tier = false, tier.TopicConfig{DeleteOnDisable: deleteOnDisable}
				})
				c.Elect(1)
				tiertest.Settle(time.Minute)
				if got := c.SegmentObjects(); len(got) > 0 {
					t.Errorf("the store has %v, want no segments", got)
				}
			})
		})
	}
}

func TestTopicThatWasNeverTieredDoesNotUseTheStore(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		b := c.Broker(1)
		c.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
			topic.Log.Tiered, topic.Tier.Enabled = false, false
		})
		b.Create("local", 1)
		_, err := replica.RemoteState(b.Partition("local"), t.Context(), nil, replica.FollowQuery{}, false)
		if err != partitionstate.ErrOffsetMovedToTieredStorage {
			t.Errorf("a rebuild fails with %v, want OFFSET_MOVED_TO_TIERED_STORAGE for lack of a remote tier", err)
		}
	})
}

func TestTierChangesALogOnlyInTheRoleThatItKnows(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		b := c.Broker(1)
		p := b.Partition("t")
		tiertest.Settle(time.Second)
		var wakeups atomic.Int64
		defer p.WatchHighWatermark(func(int64) { wakeups.Add(1) })()
		update := func(role tier.Role) error {
			return p.AsTierReplica().Update(role, func(*log.Log) error { return nil })
		}
		role := replica.TierRole(p.Role())
		p.AsTierReplica().Wake()
		if err := update(role); err != nil || wakeups.Load() != 2 {
			t.Errorf("the update returns %v, with %d wakeups; want no error and 2", err, wakeups.Load())
		}
		if err := update(tier.Role{}); err != tier.ErrRoleChanged {
			t.Errorf("an update in another role returns %v, want %q", err, tier.ErrRoleChanged)
		}
		c.Stop(b)
		if err := update(role); err != tier.ErrRoleChanged {
			t.Errorf("an update of a stopped partition returns %v, want %q", err, tier.ErrRoleChanged)
		}
		p.AsTierReplica().Suspend(role)
	})
}

func TestLeaderThatWaitedForTheTierLogsTheCauseOfItsElection(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.StoreDown()
		c.ElectUncleanly(2)
		change := metadata.NewPartitionChange(tiertest.Partition.TopicID, 0)
		change.ISR = []int32{2}
		c.Replay(change) // a later image no longer shows the election
		c.SetFault(nil)
		tiertest.Settle(5 * time.Second)
		_, line, _ := strings.Cut(c.Broker(2).Logs.String(), "role=leader")
		line, _, _ = strings.Cut(line, "\n")
		if !strings.Contains(line, "reason=leader-unavailable") {
			t.Errorf("the leader change is logged with %q, want the reason leader-unavailable", line)
		}
	})
}

// rebuildSource answers the lookups of a rebuild.
type rebuildSource struct {
	replica.Leader
	offsets map[int64]partitionstate.OffsetAndEpoch // by timestamp; a lookup of any other fails
	ends    []partitionstate.OffsetAndEpoch         // for the calls of EndOffset in turn; a further one fails
}

func (s *rebuildSource) Offset(
	_ context.Context, _ replica.FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	if offset, ok := s.offsets[timestamp]; ok {
		return offset, nil
	}
	return partitionstate.OffsetAndEpoch{Offset: -1}, partitionstate.ErrLeaderFailed
}

func (s *rebuildSource) EndOffset(context.Context, replica.FollowQuery, int32) (partitionstate.OffsetAndEpoch, error) {
	if len(s.ends) == 0 {
		return partitionstate.OffsetAndEpoch{}, partitionstate.ErrLeaderFailed
	}
	end := s.ends[0]
	s.ends = s.ends[1:]
	return end, nil
}

func TestRebuildTakesItsStateOnlyFromASourceThatConfirmsTheManifest(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.KeepLocal(-1)
		c.Write(1, 20)
		c.Elect(1)
		c.Write(1, 40)
		type (
			at      = partitionstate.OffsetAndEpoch
			offsets = map[int64]at
		)
		const (
			start, local = partitionstate.EarliestTimestamp, partitionstate.EarliestLocalTimestamp
			pending      = partitionstate.EarliestPendingUploadTimestamp
			adopted      = "[5, 20) {0:5}"
		)
		five, twenty, unknown := at{Offset: 5}, at{Offset: 20, Epoch: 1}, at{Offset: -1, Epoch: -1}
		usual, noEpoch := offsets{start: five, local: twenty}, offsets{start: {Offset: 5, Epoch: -1}, local: twenty}
		confirms := at{Offset: 20}
		failed, nothing := partitionstate.ErrLeaderFailed.Error(), replica.ErrNothingRemote.Error()
		for name, s := range map[string]struct {
			offsets     offsets
			ends        []at
			fetchOffset int64
			skip        bool
			want        string
		}{
			"confirmed":                 {offsets: usual, ends: []at{confirms}, want: adopted},
			"no log start":              {offsets: offsets{local: twenty}, ends: []at{confirms}, want: failed},
			"no end of the epoch":       {offsets: usual, want: failed},
			"no end of the uploads":     {offsets: usual, ends: []at{confirms}, skip: true, want: failed},
			"the replica is not behind": {offsets: usual, fetchOffset: 20, want: nothing},
			"everything is local":       {offsets: offsets{start: twenty, local: twenty}, want: nothing},
			"a compacted copy":          {offsets: noEpoch, ends: []at{confirms, confirms}, want: adopted},
			"lost epochs":               {offsets: noEpoch, ends: []at{unknown}, want: replica.ErrEpochUnknown.Error()},
			"unknown epochs":            {offsets: noEpoch, want: replica.ErrEpochUnknown.Error()},
			"skipping the uploads": {
				offsets: offsets{start: five, pending: twenty}, ends: []at{confirms}, skip: true, want: adopted,
			},
		} {
			var q replica.FollowQuery
			q.FetchOffset = s.fetchOffset
			source := &rebuildSource{offsets: s.offsets, ends: s.ends}
			state, err := replica.RemoteState(c.Broker(1).Partition("t"), t.Context(), source, q, s.skip)
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprintf("[%d, %d) %v", state.Remote.Start, state.Remote.End, state.Remote.Epochs)
			}
			if got != s.want {
				t.Errorf("%s: the result is %q, want %q", name, got, s.want)
			}
		}
	})
}

func TestOnlyAnEmptyFollowerOutsideTheISRSkipsUploadedRecords(t *testing.T) {
	for name, s := range map[string]struct {
		has, localStart int64
		isr             []int32
	}{
		"empty":        {isr: []int32{1}, localStart: 20},
		"with records": {isr: []int32{1}, has: 10},
		"in the ISR":   {isr: []int32{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
				c.KeepLocal(-1)
				c.Write(1, s.has)
				c.Broker(2).Paused.Store(true)
				c.Write(1, 30)
				c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.SkipUploaded = true })
				change := metadata.NewPartitionChange(tiertest.Partition.TopicID, 0)
				change.ISR = s.isr
				c.Replay(change)
				c.CatchUp(2)
				c.ExpectLog(2, 0, s.localStart, 30)
			})
		})
	}
}
