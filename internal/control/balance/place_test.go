package balance

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

func TestPlacementKeepsItsGuaranteesInUnevenClusters(t *testing.T) {
	t.Parallel()
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		hosts := make([]Host, 1+random.IntN(12))
		racks := 1 + random.IntN(5)
		for i := range hosts {
			hosts[i] = Host{
				ID: int32(i), Rack: fmt.Sprint(random.IntN(racks)), Down: i > 0 && random.IntN(4) == 0,
				Cluster: Counts{Replicas: random.IntN(30), Leaders: random.IntN(10)},
			}
		}
		partitions, factor := 1+random.IntN(20), 1+random.IntN(len(hosts))
		placed := Place(hosts, partitions, factor, rand.New(rand.NewPCG(seed, 1)))
		if again := Place(hosts, partitions, factor, rand.New(rand.NewPCG(seed, 1))); !reflect.DeepEqual(placed, again) {
			t.Fatalf("seed %d: expected the same result twice, got %v and %v", seed, placed, again)
		}
		leaders := make([]int, len(hosts))
		for _, replicas := range placed {
			leaders[replicas[0]]++
			if want := brokenGuarantee(hosts, replicas, factor); want != "" {
				t.Fatalf("seed %d: expected %s, got %v on %+v", seed, want, replicas, hosts)
			}
		}
		for _, h := range hosts {
			if !h.Down && leaders[h.ID] < slices.Max(leaders)-1 {
				t.Fatalf("seed %d: expected even leaders, got %v on %+v", seed, leaders, hosts)
			}
		}
	}
}

// brokenGuarantee returns what the replicas of a partition lack, or "". A host's ID is its index.
func brokenGuarantee(hosts []Host, replicas []int32, factor int) string {
	if distinct := slices.Compact(slices.Sorted(slices.Values(replicas))); len(distinct) != factor {
		return fmt.Sprintf("%d distinct replicas", factor)
	}
	if hosts[replicas[0]].Down {
		return "a running leader"
	}
	inRack := map[string]int{}
	for _, id := range replicas {
		inRack[hosts[id].Rack]++
	}
	for _, unused := range hosts {
		if slices.Contains(replicas, unused.ID) {
			continue
		}
		for _, id := range replicas {
			used := hosts[id]
			if inRack[used.Rack] > inRack[unused.Rack]+1 {
				return "an even spread over the racks"
			}
			if used.Down && !unused.Down && used.Rack == unused.Rack {
				return "the running hosts of a rack to be used first"
			}
		}
	}
	return ""
}
