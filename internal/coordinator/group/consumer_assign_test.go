package group

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// checkAssigned verifies that want partitions are assigned, each exactly once.
func checkAssigned(t *rapid.T, sets []ownedSet, want int32) {
	all, dealt := ownedSet{}, 0
	for _, set := range sets {
		for p := range set {
			all[p] = struct{}{}
			dealt++
		}
	}
	if dealt != int(want) || len(all) != dealt {
		t.Fatalf("%v are not %d partitions, each once", setWords(sets), want)
	}
}

func TestUniformAssignorIsBalancedAndSticky(t *testing.T) {
	// Under random joins and leaves, the uniform assignor keeps sizes within one, assigns no partition twice, and lets
	// members keep their partitions up to their quota.
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		T, U := idOf("T"), idOf("U")
		partitions := map[[16]byte]int32{
			T: rapid.Int32Range(1, 20).Draw(t, "T"), U: rapid.Int32Range(1, 20).Draw(t, "U"),
		}
		var members []assignee
		for n := range 20 {
			if i := rapid.IntRange(0, 2*len(members)).Draw(t, "leaves"); i < len(members) && len(members) > 1 {
				members = slices.Delete(members, i, i+1)
			} else {
				members = append(members, assignee{id: fmt.Sprint(i, "-", n), topics: [][16]byte{T, U}})
			}
			sets, total := assignUniform(members, partitions), partitions[T]+partitions[U]
			checkAssigned(t, sets, total)
			for i, set := range sets {
				had, kept := ownershipOf(members[i].previous, 0), 0
				for p := range had {
					if _, ok := set[p]; ok {
						kept++
					}
				}
				if quota := int(total) / len(members); len(set) < quota || len(set) > quota+1 ||
					kept != min(len(had), len(set)) {
					t.Fatalf("member %d had %s: %v", i, partitionWords(members[i].previous), setWords(sets))
				}
				members[i].previous = listOf(set)
			}
		}
	})
}

// Rack-aware assignment preserves sizes and range co-partitioning, never reduces rack locality, and is stable when
// recomputed.
func TestRacksDisturbNothingElse(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		T, U, n := idOf("T"), idOf("U"), rapid.Int32Range(1, 12).Draw(t, "partitions")
		assignor, names := rapid.SampledFrom(Assignors()).Draw(t, "assignor"), []string{"a", "b", "c", ""}
		replicas := rapid.SliceOfN(rapid.SliceOfN(rapid.SampledFrom(names[:3]), 0, 2), int(n), int(n)).Draw(t,
			"replicas")
		var members []assignee
		for i, rack := range rapid.SliceOfN(rapid.SampledFrom(names), 1, 6).Draw(t, "members") {
			members = append(members, assignee{id: fmt.Sprint(i), rack: rack, topics: [][16]byte{T, U}})
		}
		plain := func() []ownedSet { return assignors[assignor](members, map[[16]byte]int32{T: n, U: n}) }
		aligned := func() []ownedSet {
			sets := plain()
			alignRacks(members, sets, assignor == assignorRange, func(p kafka.TopicIDPartition) []string {
				return replicas[p.Partition]
			})
			return sets
		}
		near := func(i int, set ownedSet) (n int) {
			for p := range set {
				if slices.Contains(replicas[p.Partition], members[i].rack) {
					n++
				}
			}
			return n
		}
		before, after := plain(), aligned()
		checkAssigned(t, after, 2*n)
		for i, set := range after {
			list := listOf(set)
			apart := assignor == assignorRange && list != nil && !slices.Equal(list[0].Partitions, list[1].Partitions)
			if len(set) != len(before[i]) || near(i, set) < near(i, before[i]) || apart {
				t.Fatalf("%v became %v", setWords(before), setWords(after))
			}
			members[i].previous = list
		}
		if again := aligned(); !slices.Equal(setWords(again), setWords(after)) {
			t.Fatalf("%v, then %v", setWords(after), setWords(again))
		}
	})
}

// Both assignors give each of three members the partitions that have a replica in its rack.
func TestMembersGetPartitionsOfTheirRack(t *testing.T) {
	t.Parallel()
	records := []metadata.Record{&metadata.TopicRecord{Name: "T", TopicID: idOf("T")}}
	for id, rack := range []string{"c", "a", "b"} {
		records = append(records, &metadata.RegisterBrokerRecord{BrokerID: int32(id), Rack: &rack})
	}
	for p := range int32(6) {
		records = append(records, &metadata.PartitionRecord{
			PartitionID: p, TopicID: idOf("T"), Replicas: []int32{p % 3}, ISR: []int32{p % 3}, Leader: p % 3,
		})
	}
	delta := metadata.NewDelta(metadata.EmptyImage())
	for _, rec := range records {
		if err := delta.Replay(rec, 0); err != nil {
			t.Fatal(err)
		}
	}
	image := delta.Apply(0, 0)
	for _, assignor := range Assignors() {
		r := newRig(Config{ConsumerSettings: consumerConfig(step{}), ConsumerAssignors: []string{assignor}})
		r.s.SetImage(image)
		r.steps(t, "hb a epoch=0 names=T rack=a", "hb b epoch=0 names=T rack=b", "hb c epoch=0 names=T rack=c")
		for i, want := range []string{"T:1,4", "T:2,5", "T:0,3"} {
			if m := r.s.DescribeConsumerGroup("g").Members[i]; describedWords(m.Target) != want {
				t.Errorf("%s: %s is to get %s, want %s", assignor, m.ID, describedWords(m.Target), want)
			}
		}
	}
}
