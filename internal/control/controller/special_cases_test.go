package controller

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
)

func TestReplicaThatCannotBeElectedDoesNotJoinTheISR(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*cluster){
		"unregistered": func(k *cluster) { k.must(k.c.UnregisterBroker(k.at(), 2)) },
		"shutting down": func(k *cluster) {
			k.must(k.heartbeat(2, func(h *kmsg.BrokerHeartbeatRequest) { h.WantShutdown = true }))
		},
	} {
		k := newCluster(t)
		k.start(1, 2)
		topic := k.topic("t", []int32{1, 2}, []int32{2, 1}) // a broker that leads nothing would be fenced at once
		change(k)
		r := k.c.AlterPartition(k.at(), alterRequest(k, 1, topic.ID, k.partition("t", 0), 1, 2))
		err := r.Reply.(AlterPartitionReply).Partitions[0].Err
		if err == nil || !errors.Is(err, ErrIneligibleReplica) || len(r.Records) > 0 {
			t.Errorf("%s: expected INELIGIBLE_REPLICA and no records, got %v, %s", name, err, kinds(r.Records))
		}
	}
}

// A broker that reports the clean shutdown of an earlier epoch runs on an old copy of its disks.
func TestElectionOfAnOldCopyIsUncleanUnlessThePartitionIsTiered(t *testing.T) {
	t.Parallel()
	for tiered, want := range map[string]string{"false": "1 unclean", "true": "1"} {
		k := &outage{cluster: newCluster(t), incarnation: 1}
		k.start(1)
		k.topic("t", []int32{1})
		k.replay([]metadata.Record{&metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: &tiered,
		}})
		k.fence(1)
		k.c.BrokerConnectionLost(k.now, 1)
		req := registration(1, 2)
		req.PreviousBrokerEpoch = k.broker(1).Epoch - 1
		k.must(k.c.RegisterBroker(k.at(), req))
		k.unfence(1)
		k.expect(want)
	}
}

func TestOpenMetadataTransactionIsNotPartOfTheCommittedImage(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.replay([]metadata.Record{
		&metadata.BeginTransactionRecord{}, &metadata.FeatureLevelRecord{Name: "future.version", FeatureLevel: 1},
	})
	state := func() []any { return []any{k.c.CommittedInTransaction(), k.c.Committed().Feature("future.version")} }
	k.want("transaction open, and the level", state(), "[true 0]")
	k.replay([]metadata.Record{&metadata.EndTransactionRecord{}})
	k.want("transaction open, and the level", state(), "[false 1]")
}

func TestCreatePartitionsRejectsDuplicatesLastAndNeedsEnoughBrokers(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.start(1, 2)
	k.topic("t", []int32{1, 2})
	k.must(k.c.UnregisterBroker(k.at(), 2))
	var req kmsg.CreatePartitionsRequest
	for _, name := range []string{"b", "a", "t", "b", "a"} {
		req.Topics = append(req.Topics, kmsg.CreatePartitionsRequestTopic{Topic: name, Count: 2})
	}
	var got []any
	for _, topic := range k.c.CreatePartitions(k.at(), &req).Reply.(CreatePartitionsReply).Topics {
		got = append(got, topic.Name, topic.Err.Err)
	}
	k.want("results", got, "[t INVALID_REPLICATION_FACTOR a INVALID_REQUEST b INVALID_REQUEST]")
}
