package balance

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	mib = 1 << 20
	gib = 1 << 30
)

var everything = Goals{RelieveDisks: true, Even: true}

// clusterOf returns a cluster with one broker for each rack name, numbered from 1.
func clusterOf(racks ...string) *Cluster {
	c := &Cluster{}
	for i, rack := range racks {
		c.Brokers = append(c.Brokers, Broker{ID: int32(i + 1), Rack: rack})
	}
	return c
}

func plainCluster(brokers int) *Cluster { return clusterOf(make([]string, brokers)...) }

func dirID(broker int32, index int) kafka.UUID {
	return kafka.UUID{0: 1, 1: byte(broker), 2: byte(index)}
}

// addDisk gives a broker a directory of 100 GiB. New topics use a broker's first directory.
func (c *Cluster) addDisk(broker int32, usedGiB int64) {
	b := &c.Brokers[broker-1]
	b.Directories = append(b.Directories,
		Directory{ID: dirID(broker, len(b.Directories)), Capacity: 100 * gib, Used: usedGiB * gib})
}

// addTopic adds a topic whose partitions are in sync and have the same size.
func (c *Cluster) addTopic(name string, size int64, assignment ...[]int32) *Topic {
	t := Topic{Name: name}
	for i, replicas := range assignment {
		p := Partition{ID: int32(i), Replicas: replicas, ISR: replicas, Size: size}
		for _, id := range replicas {
			p.Directories = append(p.Directories, dirID(id, 0))
		}
		t.Partitions = append(t.Partitions, p)
	}
	c.Topics = append(c.Topics, t)
	return &c.Topics[len(c.Topics)-1]
}

// striped assigns partitions round-robin, beginning with broker first+1.
func striped(partitions, factor, brokers, first int) (assignment [][]int32) {
	for i := range partitions {
		var replicas []int32
		for r := range factor {
			replicas = append(replicas, int32((first+i+r)%brokers+1))
		}
		assignment = append(assignment, replicas)
	}
	return assignment
}

func (c *Cluster) partition(m Move) *Partition {
	at := slices.IndexFunc(c.Topics, func(t Topic) bool { return t.Name == m.Topic })
	return &c.Topics[at].Partitions[m.Partition]
}

func (c *Cluster) use(p *Partition, sign int64) {
	for i, id := range p.Replicas {
		for k := range c.Brokers[id-1].Directories {
			if d := &c.Brokers[id-1].Directories[k]; d.ID == p.Directories[i] {
				d.Used += sign * p.Size
			}
		}
	}
}

// carryOut completes moves, and returns the bytes that they have copied.
func (c *Cluster) carryOut(moves []Move) (copied int64) {
	for _, m := range moves {
		p := c.partition(m)
		c.use(p, -1)
		stillInSync := slices.DeleteFunc(slices.Clone(p.ISR), func(id int32) bool { return !slices.Contains(m.To, id) })
		p.Replicas, p.Directories, p.ISR = m.To, m.Directories, append(stillInSync, m.Added()...)
		c.use(p, +1)
		copied += m.Size * int64(len(m.Added()))
	}
	return copied
}

// totals sums a value over the replicas of the topics, for each available broker.
func (c *Cluster) totals(topics []Topic, value func(p *Partition, position int) int64) []int64 {
	sums := map[int32]int64{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			for position, id := range p.Replicas {
				sums[id] += value(&p, position)
			}
		}
	}
	var all []int64
	for _, b := range c.Brokers {
		if b.State == Available {
			all = append(all, sums[b.ID])
		}
	}
	return all
}

func replicas(*Partition, int) int64  { return 1 }
func bytes(p *Partition, _ int) int64 { return p.Size }
func leaders(_ *Partition, position int) int64 {
	return int64(1 - min(position, 1))
}

func difference(values []int64) int64 { return slices.Max(values) - slices.Min(values) }

func (c *Cluster) checkTopicsAreEven(t rapid.TB) {
	t.Helper()
	for i, topic := range c.Topics {
		held, led := c.totals(c.Topics[i:i+1], replicas), c.totals(c.Topics[i:i+1], leaders)
		if difference(held) > 1 || difference(led) > 1 {
			t.Fatalf("%s has replicas %v and leaders %v by broker, want each within one", topic.Name, held, led)
		}
	}
}

func summary(moves []Move) string {
	var all []string
	for _, m := range moves {
		all = append(all, fmt.Sprintf("%s-%d %v %s", m.Topic, m.Partition, m.To, m.Reason))
	}
	return strings.Join(all, "; ")
}

func expectMoves(t *testing.T, c *Cluster, goals Goals, want string) Result {
	t.Helper()
	plan := Plan(c, goals)
	if got := summary(plan.Moves); got != want {
		t.Fatalf("the plan is %q, want %q", got, want)
	}
	return plan
}

func TestAFourthBrokerGetsItsShareOfEachTopicAndOfTheBytes(t *testing.T) {
	t.Parallel()
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := plainCluster(4)
		c.addTopic(kafka.GroupTopic, 0, striped(50, 3, 3, 0)...)
		var total int64
		for i := range 1 + random.IntN(4) {
			factor := 1 + random.IntN(3)
			size := int64(1+random.IntN(1000)) * mib
			topic := c.addTopic(fmt.Sprint("t", i), 0, striped(12*(1+random.IntN(3)), factor, 3, i)...)
			for k := range topic.Partitions {
				topic.Partitions[k].Size = size + random.Int64N(size/2)
				total += topic.Partitions[k].Size * int64(factor)
			}
		}
		copied := c.carryOut(Plan(c, everything).Moves)
		c.checkTopicsAreEven(t)
		if held := c.totals(c.Topics, bytes); difference(held) > total/4/10 {
			t.Errorf("seed %d: the brokers have %v bytes, want them within 10%%", seed, held)
		}
		if necessary := total / 4; copied > necessary*12/10 {
			t.Errorf("seed %d: copied %d bytes, want at most 1.2 times %d", seed, copied, necessary)
		}
	}
}

func TestTopicsWithOnePartitionEvenOutOverTheCluster(t *testing.T) {
	t.Parallel()
	c := plainCluster(4)
	for i := range 40 {
		c.addTopic(fmt.Sprint("t", i), mib, []int32{1, 2, 3})
	}
	copied := c.carryOut(Plan(c, everything).Moves)
	held, led := c.totals(c.Topics, replicas), c.totals(c.Topics, leaders)
	if difference(held) != 0 || difference(led) != 0 || copied != 30*mib {
		t.Errorf("replicas %v, leaders %v, %d MiB copied; want them even after 30 MiB", held, led, copied/mib)
	}
}

func TestLeadershipPassesAlongAChainOfBrokers(t *testing.T) {
	t.Parallel()
	c := plainCluster(3)
	// Broker 1 leads two and broker 3 none, and they have no partition in common.
	c.addTopic("t", 0, []int32{1, 2}, []int32{1, 2}, []int32{2, 3}).MinISR = 3
	expectMoves(t, c, everything, "t-0 [2 1] leader-balance; t-2 [3 2] leader-balance")
}

func TestSmallDifferencesInBytesMoveNothing(t *testing.T) {
	t.Parallel()
	for size, wantMoves := range map[int64]bool{100 << 10: false, gib: true} {
		c := plainCluster(2)
		topic := c.addTopic("t", 0, striped(4, 1, 2, 0)...)
		topic.Partitions[0].Size, topic.Partitions[2].Size = size, size
		if moves := Plan(c, everything).Moves; (len(moves) > 0) != wantMoves {
			t.Errorf("with two partitions of %d bytes on one broker, the plan is %q", size, summary(moves))
		}
	}
}

func TestTrafficIsEvenedOutOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for factor := 1; factor <= 2; factor++ {
		c := plainCluster(2)
		topic := c.addTopic("t", mib, striped(4, factor, 2, 0)...)
		topic.Partitions[0].WriteRate, topic.Partitions[2].WriteRate = 10*mib, 10*mib
		expectMoves(t, c, everything, "")
		c.carryOut(Plan(c, Goals{Even: true, Traffic: true}).Moves)
		c.checkTopicsAreEven(t)
		led := c.totals(c.Topics, func(p *Partition, position int) int64 { return leaders(p, position) * p.WriteRate })
		if difference(led) != 0 {
			t.Errorf("with %d replicas, the leaders take %v bytes a second, want the same", factor, led)
		}
	}
}

func TestAPartitionLeavesARackThatHasTwoOfItsReplicas(t *testing.T) {
	t.Parallel()
	c := clusterOf("a", "a", "b")
	c.addTopic("t", mib, []int32{1, 2})
	expectMoves(t, c, everything, "t-0 [1 3] rack-placement")
}

func TestADrainKeepsTheReplicaOnACordonedBroker(t *testing.T) {
	t.Parallel()
	c := plainCluster(5)
	c.Brokers[1].State, c.Brokers[4].State = Unavailable, Draining
	c.addTopic("t", mib, []int32{1, 2, 5})
	expectMoves(t, c, Goals{}, "t-0 [1 2 3] broker-draining")
}

// Redpanda issue 11899.
func TestADrainIsImpossibleWithAsManyReplicasAsBrokers(t *testing.T) {
	t.Parallel()
	c := plainCluster(3)
	c.addTopic("orders", mib, striped(2, 3, 3, 0)...)
	c.addTopic("small", mib, []int32{3, 1})
	c.addTopic("payments", mib, []int32{1, 2, 3}).Partitions[0].Reassigning = true
	err := CheckDrain(c, 3)
	if want := "3 partitions of orders, payments cannot leave broker 3"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
	c.Brokers = append(c.Brokers, Broker{ID: 4})
	if err := CheckDrain(c, 3); err != nil {
		t.Errorf("with a fourth broker: %v, want no error", err)
	}
	c.Brokers[1].State = Draining
	if err := CheckDrain(c, 3); err == nil {
		t.Error("the drain is accepted, although another one needs the fourth broker")
	}
}

func TestBlockedMovesNameTheirObstacle(t *testing.T) {
	t.Parallel()
	for obstacle, prepare := range map[string]func(*Cluster){
		obstacleNoBroker:      func(c *Cluster) { c.Brokers[2].State = Unavailable },
		obstacleNoEmptierDisk: func(c *Cluster) { c.addDisk(3, 90) },
		ObstacleNoLeader:      func(c *Cluster) { c.Topics[0].Partitions[0].Leaderless = true },
		obstacleExcluded:      func(c *Cluster) { c.Topics[0].Excluded = true },
	} {
		c := plainCluster(3)
		c.Brokers[1].State = Gone
		c.addTopic("t", 10*gib, []int32{1, 2})
		prepare(c)
		want := []extension.BlockedMoves{
			{Reason: extension.MoveForDeadBroker, Broker: 2, Obstacle: obstacle, Partitions: 1, Topics: []string{"t"}},
		}
		if got := expectMoves(t, c, everything, "").Blocked; !reflect.DeepEqual(got, want) {
			t.Errorf("blocked: %+v, want %+v", got, want)
		}
	}
}

// Redpanda issue 15270.
func TestRackRepairAndTheReliefOfADiskDoNotUndoEachOther(t *testing.T) {
	t.Parallel()
	for _, replicas := range [][]int32{{1, 3, 4}, {1, 3, 2}} {
		c := clusterOf("a", "a", "b", "c")
		for id, used := range []int64{10, 10, 10, 85} {
			c.addDisk(int32(id+1), used)
		}
		c.addTopic("t", 10*gib, replicas)
		expectMoves(t, c, everything, "")
	}
}

// Cruise Control issue 1590.
func TestSpaceIsCheckedForEachDirectory(t *testing.T) {
	t.Parallel()
	c := plainCluster(2)
	c.Brokers[0].State = Draining
	c.addDisk(2, 90)
	c.addDisk(2, 70)
	// The broker has 40 GiB free, but neither directory has room for the second partition.
	c.addTopic("t", 15*gib, []int32{1}, []int32{1})
	plan := expectMoves(t, c, Goals{}, "t-0 [2] broker-draining")
	if plan.Moves[0].Directories[0] != dirID(2, 1) || len(plan.Blocked) != 1 {
		t.Errorf("got %+v, want one move to the emptier directory and one blocked", plan)
	}
}

func TestBrokersOnOneFullVolumeAreStillBalanced(t *testing.T) {
	t.Parallel()
	c := plainCluster(2)
	c.addDisk(1, 88)
	c.addDisk(2, 88)
	c.addTopic("t", mib, []int32{1}, []int32{1})
	if plan := expectMoves(t, c, everything, "t-0 [2] replica-balance"); len(plan.Blocked) > 0 {
		t.Errorf("blocked: %+v, want nothing, because the replicas are not what fills the volume", plan.Blocked)
	}
}

func TestSomePartitionsMoveOnlyIfTheyMust(t *testing.T) {
	t.Parallel()
	for name, restrict := range map[string]func(*Topic, *Partition){
		"pinned":                      func(_ *Topic, p *Partition) { p.Pinned = true },
		"excluded":                    func(t *Topic, _ *Partition) { t.Excluded = true },
		"lagging":                     func(_ *Topic, p *Partition) { p.ISR = p.ISR[:1] },
		"fewer replicas than min ISR": func(t *Topic, _ *Partition) { t.MinISR = 3 },
	} {
		t.Run(name, func(t *testing.T) {
			c := plainCluster(3)
			topic := c.addTopic("t", mib, []int32{1, 2}, []int32{2, 1})
			restrict(topic, &topic.Partitions[0])
			restrict(topic, &topic.Partitions[1])
			expectMoves(t, c, everything, "")
			c.Brokers[0].State = Draining
			expectMoves(t, c, Goals{}, "t-0 [3 2] broker-draining; t-1 [2 3] broker-draining")
		})
	}
}

func drawCluster(t *rapid.T) *Cluster {
	racks := rapid.SampledFrom([][]string{{""}, {"a", "b"}, {"a", "b", "c"}}).Draw(t, "racks")
	c := clusterOf(rapid.SliceOfN(rapid.SampledFrom(racks), 2, 7).Draw(t, "brokers")...)
	states := []BrokerState{Available, Available, Available, Available, Available, Unavailable, Gone, Draining}
	for i := range c.Brokers {
		c.Brokers[i].State = rapid.SampledFrom(states).Draw(t, "state")
		c.addDisk(int32(i+1), rapid.Int64Range(0, 70).Draw(t, "other files"))
	}
	anyBroker := rapid.Int32Range(1, int32(len(c.Brokers)))
	for i := range rapid.IntRange(1, 5).Draw(t, "topics") {
		factor := rapid.IntRange(1, min(3, len(c.Brokers))).Draw(t, "factor")
		assignment := rapid.SliceOfN(rapid.SliceOfNDistinct(anyBroker, factor, factor, rapid.ID), 1, 12).Draw(t, "replicas")
		topic := c.addTopic(fmt.Sprint("t", i), 0, assignment...)
		for k := range topic.Partitions {
			p := &topic.Partitions[k]
			p.Size = rapid.Int64Range(0, 60).Draw(t, "size") * 100 * mib
			p.WriteRate = rapid.Int64Range(0, 20).Draw(t, "writes") * mib
			p.Pinned = rapid.IntRange(0, 9).Draw(t, "pinned") == 9
			p.ISR = slices.DeleteFunc(slices.Clone(p.ISR), func(id int32) bool { return c.Brokers[id-1].State == Gone })
			p.Leaderless = len(p.ISR) == 0
			c.use(p, +1)
		}
	}
	return c
}

func (c *Cluster) racksOf(replicas []int32) int {
	racks := map[string]bool{}
	for _, id := range replicas {
		racks[c.Brokers[id-1].Rack] = true
	}
	return len(racks)
}

// checkMove verifies that a move lowers no availability, and that it has one of the reasons that excuse less rack
// diversity or a changed assignment of an operator.
func (c *Cluster) checkMove(t *rapid.T, m Move) {
	p := c.partition(m)
	if distinct := slices.Compact(slices.Sorted(slices.Values(m.To))); len(distinct) != len(p.Replicas) || p.Leaderless {
		t.Fatalf("%+v, want a partition with a leader, and as many distinct replicas as before", m)
	}
	for _, id := range m.Added() {
		if c.Brokers[id-1].State != Available {
			t.Fatalf("%+v, want new replicas only on available brokers", m)
		}
	}
	isForced := m.Reason.Rank() <= extension.MoveForDisk.Rank()
	losesBroker := m.Reason.Rank() <= extension.MoveForDeadBroker.Rank()
	if (p.Pinned && !isForced) || (c.racksOf(m.To) < c.racksOf(m.From) && !losesBroker) {
		t.Fatalf("%+v changes a pinned partition or lowers rack diversity, and nothing forces it to", m)
	}
}

func TestPlansAreSafeAndFinal(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawCluster(t)
		goals := Goals{RelieveDisks: true, Even: true, Traffic: rapid.Bool().Draw(t, "traffic")}
		plan := Plan(c, goals)
		if again := Plan(c, goals); !reflect.DeepEqual(plan, again) {
			t.Fatalf("the same cluster gets the plans %q and %q", summary(plan.Moves), summary(again.Moves))
		}
		moved := map[*Partition]bool{}
		for _, m := range plan.Moves {
			c.checkMove(t, m)
			moved[c.partition(m)] = true
		}
		if len(moved) != len(plan.Moves) {
			t.Fatalf("the plan %q moves a partition twice", summary(plan.Moves))
		}
		c.carryOut(plan.Moves)
		// So no replica ever moves back.
		if next := Plan(c, goals); len(next.Moves) > 0 {
			t.Fatalf("after the plan %q comes %q, want none", summary(plan.Moves), summary(next.Moves))
		}
	})
}

// A new active controller has no plan, and makes one from whatever the moves so far have left.
func TestInterruptedPlansComeToRest(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawCluster(t)
		for range 3 {
			moves := Plan(c, everything).Moves
			done := moves[:rapid.IntRange(0, len(moves)).Draw(t, "moves before the interruption")]
			for _, m := range done {
				c.checkMove(t, m)
			}
			c.carryOut(done)
		}
		c.carryOut(Plan(c, everything).Moves)
		if next := Plan(c, everything); len(next.Moves) > 0 {
			t.Fatalf("after a complete plan comes %q, want none", summary(next.Moves))
		}
	})
}

func TestWithoutObstaclesEveryTopicEndsWithinOneOfEven(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		c := drawCluster(t)
		c.Brokers = plainCluster(len(c.Brokers)).Brokers
		for _, topic := range c.Topics {
			for i := range topic.Partitions {
				p := &topic.Partitions[i]
				p.Pinned, p.Leaderless, p.ISR = false, false, p.Replicas
			}
		}
		c.carryOut(Plan(c, everything).Moves)
		c.checkTopicsAreEven(t)
	})
}

func TestTheDrainOfSeveralBrokersGivesEachAdviceOnce(t *testing.T) {
	t.Parallel()
	c := plainCluster(3)
	c.addTopic("orders", mib, []int32{1, 2, 3})
	err := CheckDrain(c, 1, 2, 3)
	if err == nil || strings.Count(err.Error(), "cannot leave") != 3 || strings.Count(err.Error(), "add a broker") != 1 {
		t.Errorf("got %v, want an error that names the three brokers, and gives its advice once", err)
	}
}
