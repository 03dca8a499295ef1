package replica

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// fetchAs fetches partition 0 of topic t as a follower.
func (n *node) fetchAs(follower int32, offset int64) {
	req := consume(offset, partitionstate.NoEpoch, partitionstate.NoEpoch)
	req.ReplicaID = follower
	n.fetch(req)
}

func TestSupersededLeaderRefersClientsToItsSuccessor(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1, 2)
	n.create("t", 2, 1, 2)
	change := metadata.NewPartitionChange(topicID("t"), 0)
	change.Leader = 2
	delta := metadata.NewDelta(n.img)
	if err := delta.Replay(change, n.offset); err != nil {
		t.Fatal(err)
	}
	newer := delta.Apply(n.offset, 0)
	n.m.Supersede(newer)

	err := n.produceAcks("t", acksLeader, batch(1)).Err
	if moved, ok := errors.AsType[*partitionstate.NotLeaderOrFollowerError](err); !ok || moved.Current.Leader != 2 {
		t.Errorf("a write got %v, want an error that names broker 2", err)
	}
	if _, err := n.m.Partition("t", 1); err != nil {
		t.Errorf("a partition whose leader has not changed got %v, want no error", err)
	}
	n.m.Apply(newer, nil)
	if _, err := n.m.Partition("t", 0); err != nil || n.m.health.superseding.Load() != nil {
		t.Errorf("after the image was applied: got %v, want a usable follower and no superseding image", err)
	}
}

func TestHighWatermarkDoesNotWaitForAStalledReplicaThatHasLeftTheISR(t *testing.T) {
	t.Parallel()
	// A healthy follower outside the ISR holds the high watermark back while it keeps up, so that it can join again.
	for isStalled, want := range map[bool]int64{false: 2, true: 3} {
		n := newNode(t, func(o *Options) { o.ReplicaLagMax = time.Hour })
		n.register(1, 2)
		n.create("t", 1, 1, 2)
		if isStalled {
			demotion := &metadata.BrokerRegistrationChangeRecord{BrokerID: 2, BrokerEpoch: 20}
			demotion.Unknown = metadata.DemotionTags(extension.Demotion{Cause: extension.CauseDiskStalled})
			n.replay(demotion)
		}
		n.setISR("t", 1)
		// The follower stays one record behind, so it keeps up but is not yet proposed for the ISR.
		for offset := range int64(2) {
			n.produceAcks("t", acksLeader, batch(1))
			n.fetchAs(2, offset)
		}
		n.produceAcks("t", acksLeader, batch(1))
		if got := n.partition("t").Positions().HighWatermark; got != want {
			t.Errorf("with a stalled follower: %v; the high watermark is %d, want %d", isStalled, got, want)
		}
	}
}

func TestShrinkTellsTheControllerOnlyOfFollowersThatHaveAllStoppedFetching(t *testing.T) {
	t.Parallel()
	for _, oneIsMerelySlow := range []bool{false, true} {
		var elapsed atomic.Int64
		now := func() time.Time { return time.Unix(1_700_000_000, elapsed.Load()) }
		n := newNode(t, func(o *Options) { o.Now, o.ReplicaLagMax = now, time.Hour })
		n.register(1, 2, 3)
		n.create("t", 1, 1, 2, 3)
		n.fetchAs(2, 0)
		n.fetchAs(3, 0)
		n.produceAcks("t", acksLeader, batch(1))
		elapsed.Store(int64(2 * time.Hour))
		if oneIsMerelySlow {
			n.fetchAs(3, 0)
		}
		n.partition("t").shrinkISR(now())
		if change := (<-n.altered).change; len(change.Leaving) != 2 || change.FollowersSilent == oneIsMerelySlow {
			t.Errorf("with a slow follower: %v; got %+v, want both to leave, and silence only without one",
				oneIsMerelySlow, change)
		}
	}
}

func TestSupersededLeaderOfADeletedTopicRejectsWritesToItsSuccessor(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1)
	n.create("t", 1, 1)
	successor := topicID("successor")
	delta := metadata.NewDelta(n.img)
	for _, rec := range []metadata.Record{
		&metadata.RemoveTopicRecord{TopicID: topicID("t")},
		&metadata.TopicRecord{Name: "t", TopicID: successor},
		&metadata.PartitionRecord{TopicID: successor, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1},
	} {
		if err := delta.Replay(rec, n.offset); err != nil {
			t.Fatal(err)
		}
	}
	n.m.Supersede(delta.Apply(n.offset, 0))
	if err := n.produceAcks("t", acksLeader, batch(1)).Err; !errors.Is(err, partitionstate.ErrUnknownTopicOrPartition) {
		t.Errorf("a write got %v, want an error, because the log that would take it is about to be deleted", err)
	}
}

func TestWritesDoNotWaitForAFollowerWhoseDirectoryHasFailed(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1, 2)
	n.create("t", 1, 1, 2)
	n.fetchAs(2, 0)
	failure := metadata.NewPartitionChange(topicID("t"), 0)
	failure.ISR, failure.Directories = []int32{1}, []kafka.UUID{kafka.DirUnassigned, kafka.DirLost}
	n.replay(failure)
	n.mustProduce("t", 3)
	if got := n.partition("t").Positions().HighWatermark; got != 3 {
		t.Errorf("the high watermark is %d, want 3", got)
	}
}
