package replication

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
)

// reassign reassigns partition 0, or cancels its reassignment if replicas is empty.
func (c *cluster) reassign(topic string, replicas ...int32) error {
	answers, err := kadm.NewClient(c.client).AlterPartitionAssignments(c.t.Context(),
		kadm.AlterPartitionAssignmentsReq{topic: {0: replicas}})
	return errors.Join(err, answers[topic][0].Err)
}

// A reassignment to a stopped broker can be listed, canceled (NO_REASSIGNMENT_IN_PROGRESS
// the second time) and replaced. It completes when the new replicas catch up. Only removing a replica bumps the leader
// epoch.
func TestReassignmentToAStoppedBrokerCanBeCanceled(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 5)
	c.create("t", []int32{1, 2, 3})
	c.mustProduce(1, "t", -1, "a", 0, 500)
	comesTo := func(replicas, isr []int32, listing string) state {
		t.Helper()
		s := c.state("t", func(s state) bool { return slices.Equal(s.replicas, replicas) && sameMembers(s.isr, isr) })
		listed, err := kadm.NewClient(c.client).ListPartitionReassignments(t.Context(), kadm.TopicsSet{"t": {0: {}}})
		if got := fmt.Sprint(listed["t"][0].AddingReplicas, listed["t"][0].RemovingReplicas); err != nil ||
			got != listing {
			t.Fatalf("adding and removing %s, want %s: %v", got, listing, err)
		}
		c.equal("t", 500, isr...)
		return s
	}
	move := func(replicas ...int32) {
		t.Helper()
		if err := c.reassign("t", replicas...); err != nil {
			t.Fatal(err)
		}
	}
	c.brokers[5].stop()
	move(3, 4, 5)
	if s := comesTo([]int32{3, 4, 5, 1, 2}, []int32{1, 2, 3, 4}, "[4 5] [1 2]"); s.leader != 1 || s.epoch != 0 {
		t.Errorf("while it moves: %+v", s)
	}
	move()
	comesTo([]int32{3, 1, 2}, []int32{1, 2, 3}, "[] []")
	if err := c.reassign("t"); !errors.Is(err, kerr.NoReassignmentInProgress) {
		t.Errorf("the second cancellation: %v", err)
	}
	move(1, 2, 5)
	move(3, 4, 5)
	before := comesTo([]int32{3, 4, 5, 1, 2}, []int32{1, 2, 3, 4}, "[4 5] [1 2]")
	c.brokers[5].Run(t)
	moved := comesTo([]int32{3, 4, 5}, []int32{3, 4, 5}, "[] []")
	move(5, 4, 3)
	reordered := comesTo([]int32{5, 4, 3}, []int32{3, 4, 5}, "[] []")
	move(4, 3)
	shrunk := comesTo([]int32{4, 3}, []int32{3, 4}, "[] []")
	if moved.leader != 3 || moved.epoch != before.epoch+1 || reordered.epoch != moved.epoch || shrunk.leader != 3 ||
		shrunk.epoch != moved.epoch+1 {
		t.Errorf("before %+v, moved %+v, reordered %+v, shrunk %+v", before, moved, reordered, shrunk)
	}
}

// With a retained replica down, a reassignment completes without it, unless it lowers the replication factor.
func TestReassignmentCompletesWhileARetainedReplicaIsDown(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 5, "broker.session.timeout.ms=300000")
	for _, topic := range []string{"same", "fewer"} {
		c.create(topic, []int32{1, 2, 3})
		c.mustProduce(1, topic, -1, "a", 0, 50)
	}
	c.brokers[3].stop()
	c.led("fewer", 1, 1, 2)
	if err := errors.Join(c.reassign("same", 3, 4, 5), c.reassign("fewer", 3, 4)); err != nil {
		t.Fatal(err)
	}
	c.led("same", 4, 4, 5)
	if s := c.led("fewer", 1, 1, 2, 4); !slices.Equal(s.replicas, []int32{3, 4, 1, 2}) {
		t.Errorf("while it waits: %+v", s)
	}
	c.brokers[3].Run(t)
	c.led("fewer", 3, 3, 4)
	c.equal("fewer", 50, 3, 4)
	c.equal("same", 50, 3, 4, 5)
}
