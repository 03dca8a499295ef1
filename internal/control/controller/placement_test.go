package controller

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/metadata"
)

// newRackedCluster starts brokers that take turns among the racks. With 0 racks, they have none.
func newRackedCluster(t testing.TB, brokers, racks int32) *cluster {
	k := newCluster(t)
	for id := range brokers {
		req := registration(id, 1)
		if racks > 0 {
			req.Rack = new(itoa(id % racks))
		}
		k.must(k.c.RegisterBroker(k.at(), req))
		k.must(k.heartbeat(id, nil))
	}
	return k
}

// createNumbered creates equal topics in one request. Their names continue the series 0, 1, 2.
func (k *cluster) createNumbered(topics int, partitions int32, factor int16) {
	k.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	for i := range topics {
		req.Topics = append(req.Topics, createRequest(fmt.Sprint(k.c.Image().Topics().Len()+i), partitions, factor))
	}
	for _, created := range k.must(k.c.CreateTopics(k.at(), req)).Reply.(CreateTopicsReply).Topics {
		if created.Err != nil {
			k.t.Fatal(created.Err)
		}
	}
}

func (k *cluster) expectNothingToMove() {
	k.t.Helper()
	var c balance.Cluster
	for id, b := range k.c.Image().Brokers().All() {
		broker := balance.Broker{ID: id}
		if b.Rack != nil {
			broker.Rack = *b.Rack
		}
		c.Brokers = append(c.Brokers, broker)
	}
	for name, topic := range k.c.Image().Topics().All() {
		t := balance.Topic{Name: name}
		for id, p := range topic.Partitions().All() {
			t.Partitions = append(t.Partitions, balance.Partition{ID: id, Replicas: p.Replicas, ISR: p.ISR})
		}
		c.Topics = append(c.Topics, t)
	}
	if moves := balance.Plan(&c, balance.Goals{Even: true}).Moves; len(moves) > 0 {
		k.t.Fatalf("expected no moves with %d topics, got %d, the first for %s", len(c.Topics), len(moves), moves[0].Reason)
	}
}

// forEvenClusters runs a test with 3 to 30 brokers: without racks, and in two or three racks of the same size.
func forEvenClusters(t *testing.T, test func(t *testing.T, brokers, racks int32)) {
	for brokers := int32(3); brokers <= 30; brokers++ {
		for _, racks := range []int32{0, 2, 3} {
			if racks == 0 || brokers%racks == 0 {
				t.Run(fmt.Sprintf("%d brokers in %d racks", brokers, racks), func(t *testing.T) { test(t, brokers, racks) })
			}
		}
	}
}

// The clusters start with 30 replicas per broker. Below 20, the balancer tolerates a difference of only one, which not
// every series of topics allows.
func TestNewTopicsLeaveTheBalancerNothingToMove(t *testing.T) {
	t.Parallel()
	forEvenClusters(t, func(t *testing.T, brokers, racks int32) {
		k := newRackedCluster(t, brokers, racks)
		k.createNumbered(int(brokers), 10, 3)
		random := rand.New(rand.NewPCG(uint64(brokers), uint64(racks)))
		for range 20 {
			k.createNumbered(1+random.IntN(4), 1+random.Int32N(12), int16(1+random.IntN(3)))
			k.expectNothingToMove()
		}
	})
}

func TestSinglePartitionsLeaveNothingToMoveInANewCluster(t *testing.T) {
	t.Parallel()
	forEvenClusters(t, func(t *testing.T, brokers, racks int32) {
		k := newRackedCluster(t, brokers, racks)
		factor := int16(3)
		if racks == 2 {
			// With more replicas than racks, the three emptiest brokers can end up in one rack; see docs/design/balancer.md.
			factor = 2
		}
		for range 3 * brokers {
			k.createNumbered(1, 1, factor)
			k.expectNothingToMove()
		}
	})
}

func TestAddedPartitionsLeaveTheBalancerNothingToMove(t *testing.T) {
	t.Parallel()
	forEvenClusters(t, func(t *testing.T, brokers, racks int32) {
		k := newRackedCluster(t, brokers, racks)
		k.createNumbered(1, 1, 3)
		for count := int32(2); count < 60; count += 1 + count/4 {
			req := kmsg.NewPtrCreatePartitionsRequest()
			req.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "0", Count: count}}
			k.must(k.c.CreatePartitions(k.at(), req))
			k.partition("0", count-1)
			k.expectNothingToMove()
		}
	})
}

func TestReplicaCountsFollowReassignmentsAndDeletions(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.start(1, 2, 3)
	expect := func(want string) {
		t.Helper()
		img := k.c.Image()
		if got := fmt.Sprint(img.ReplicaCounts(1), img.ReplicaCounts(2), img.ReplicaCounts(3)); got != want {
			t.Fatalf("expected the replicas and leaders %s, got %s", want, got)
		}
	}
	topic := k.topic("moved", []int32{1, 2}, []int32{2, 1})
	expect("{2 1} {2 1} {0 0}")
	change := metadata.NewPartitionChange(topic.ID, 0)
	change.Replicas, change.AddingReplicas, change.RemovingReplicas = []int32{3, 2, 1}, []int32{3}, []int32{1}
	k.replay([]metadata.Record{change})
	expect("{1 0} {2 1} {1 1}")
	k.replay([]metadata.Record{&metadata.RemoveTopicRecord{TopicID: topic.ID}})
	expect("{0 0} {0 0} {0 0}")
}

func TestLeadershipsOfAFailedBrokerSpreadOverTheOthers(t *testing.T) {
	t.Parallel()
	for _, topics := range []int{1, 100, 600} {
		k := newRackedCluster(t, 6, 0)
		k.createNumbered(topics, int32(600/topics), 3)
		successions := map[[2]int32]int{}
		for _, topic := range k.c.Image().Topics().All() {
			for _, p := range topic.Partitions().All() {
				successions[[2]int32(p.Replicas)]++
			}
		}
		if len(successions) != 6*5 || slices.Max(slices.Collect(maps.Values(successions))) > 40 {
			t.Errorf("%d topics: expected about 20 partitions for each leader and successor, got %v", topics, successions)
		}
	}
}

func BenchmarkPlaceAmong100000Partitions(b *testing.B) {
	k := newRackedCluster(b, 30, 3)
	for range 20 {
		k.createNumbered(500, 10, 3)
	}
	for _, partitions := range []int{1, 10, 10_000} {
		b.Run(fmt.Sprint(partitions), func(b *testing.B) {
			for b.Loop() {
				if _, err := k.c.begin(k.at()).placeAll(nil, partitions, 3); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
