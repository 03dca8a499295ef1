package balance

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// fourBrokers returns brokers whose disks are 68% full with 24 partitions of three replicas.
func fourBrokers() *Cluster {
	c := plainCluster(4)
	for id := range int32(4) {
		c.addDisk(id+1, 68)
	}
	c.addTopic("t", 68*gib/18, striped(24, 3, 4, 0)...)
	return c
}

func TestRestoringTheReplicasOfADeadBrokerLeavesHeadroom(t *testing.T) {
	t.Parallel()
	c := fourBrokers()
	c.Brokers[3].State = Gone
	plan := Plan(c, everything)
	c.carryOut(plan.Moves)
	for _, b := range c.Brokers {
		if used := b.Directories[0].Used; used > 75*gib {
			t.Errorf("broker %d is %d%% full, want at most 75%%", b.ID, used/gib)
		}
	}
	if len(plan.Moves) != 3 || len(plan.Blocked) != 1 {
		t.Errorf("%d moves, and blocked: %+v; want 3 moves, and the others blocked", len(plan.Moves), plan.Blocked)
	}
}

func TestScarceSpaceGoesToThePartitionWithTheFewestCopies(t *testing.T) {
	t.Parallel()
	c := plainCluster(4)
	c.Brokers[0].State = Gone
	c.addDisk(3, 90)
	c.addDisk(4, 60)
	c.addTopic("three", 10*gib, []int32{1, 2, 3}).Partitions[0].ISR = []int32{2, 3}
	c.addTopic("two", 10*gib, []int32{1, 2}).Partitions[0].ISR = []int32{2}
	expectMoves(t, c, Goals{}, "two-0 [4 2] broker-gone")
}

func TestADiskLimitNeverCostsARack(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		state      BrokerState // of broker 3
		sameRackAt int64       // percent used on broker 5, the other one in its rack
		want       string
	}{
		"a filling disk stays":          {Available, 70, ""},
		"a filling disk is relieved":    {Available, 60, "t-0 [1 2 5] disk-filling"},
		"a dead broker is not replaced": {Gone, 70, ""},
		"a drain takes the fuller disk": {Draining, 80, "t-0 [1 2 5] broker-draining"},
		"a drain waits for space":       {Draining, 90, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := clusterOf("a", "b", "c", "a", "c")
			for i, used := range []int64{10, 10, 85, 0, test.sameRackAt} {
				c.addDisk(int32(i+1), used)
			}
			c.Brokers[2].State = test.state
			c.addTopic("t", 10*gib, []int32{1, 2, 3})
			if plan := expectMoves(t, c, everything, test.want); len(plan.Moves)+len(plan.Blocked) == 0 {
				t.Error("nothing is blocked, want the obstacle reported")
			}
		})
	}
}

func TestAFewRecordsMoveHoweverFullTheSharedVolumeIs(t *testing.T) {
	t.Parallel()
	for used := range int64(100) {
		for _, state := range []BrokerState{Available, Gone, Draining} {
			c := plainCluster(2)
			c.addDisk(1, used)
			c.addDisk(2, used)
			c.Brokers[0].State = state
			c.addTopic("t", mib, []int32{1}, []int32{1})
			if plan := Plan(c, everything); len(plan.Moves) == 0 || len(plan.Blocked) > 0 {
				t.Errorf("at %d%% and in state %d the plan is %+v, want moves and no obstacle", used, state, plan)
			}
		}
	}
}

// survivors returns how many of the replicas are left after the failure of the rack that has most of them.
func (c *Cluster) survivors(replicas []int32) int {
	inRack, most := map[string]int{}, 0
	for _, id := range replicas {
		rack := c.Brokers[id-1].Rack
		inRack[rack]++
		most = max(most, inRack[rack])
	}
	return len(replicas) - most
}

// P18: nothing that Stele does unasked leaves the cluster less available than doing nothing would.
func TestUnaskedMovesNeverLowerAvailability(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawCluster(t)
		usedBefore := map[int32]int64{}
		for i, b := range c.Brokers {
			usedBefore[b.ID] = b.Directories[0].Used
			if b.State == Draining {
				c.Brokers[i].State = Available // only an operator drains a broker
			}
		}
		minISR := rapid.IntRange(1, 3).Draw(t, "min.insync.replicas")
		for i := range c.Topics {
			c.Topics[i].MinISR = minISR
		}
		goals := Goals{RelieveDisks: true, Even: rapid.Bool().Draw(t, "even"), Traffic: rapid.Bool().Draw(t, "traffic")}
		for _, m := range Plan(c, goals).Moves {
			p := c.partition(m)
			before := slices.Clone(p.ISR)
			acceptsWrites := func(replicas int) bool { return len(before) >= min(minISR, replicas) }
			if acceptsWrites(len(m.From)) && !acceptsWrites(len(m.From)+len(m.Added())) {
				t.Fatalf("%+v stops writes with acks=all while it copies", m)
			}
			c.carryOut([]Move{m})
			losesRack := c.racksOf(p.ISR) < c.racksOf(before) || c.survivors(p.ISR) < c.survivors(before)
			if len(p.ISR) < len(before) || losesRack {
				t.Fatalf("%+v changes the ISR from %v to %v, which survives fewer failures", m, before, p.ISR)
			}
		}
		held := c.totals(c.Topics, bytes)
		available := slices.DeleteFunc(slices.Clone(c.Brokers), func(b Broker) bool { return b.State != Available })
		for i, b := range available {
			used := b.Directories[0].Used
			canGrowTenfold := used+10*held[i] <= 100*gib
			if used > max(usedBefore[b.ID], 75*gib) && !canGrowTenfold {
				t.Fatalf("broker %d is filled from %d to %d MiB, want headroom", b.ID, usedBefore[b.ID]/mib, used/mib)
			}
		}
	})
}
