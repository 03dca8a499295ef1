package main

import (
	"fmt"
	"testing"
)

func TestShardsRunEveryPatchOnceAndShareTheSlowOnes(t *testing.T) {
	const patches, shards = 20, 4
	var all []mutant
	for i := range patches {
		suite := "./internal/storage/log"
		if i%shards == 0 {
			suite = clusterSim
		}
		all = append(all, mutant{name: fmt.Sprint(i), packages: []string{suite}})
	}
	runs := map[string]int{}
	for shard := 1; shard <= shards; shard++ {
		share, err := shareOf(all, shard, shards)
		if err != nil {
			t.Fatal(err)
		}
		slow := 0
		for _, m := range share {
			runs[m.name]++
			if m.packages[0] == clusterSim {
				slow++
			}
		}
		if slow > 2 {
			t.Errorf("shard %d has %d of the 5 mutants of the cluster simulator, want at most 2", shard, slow)
		}
	}
	for _, m := range all {
		if runs[m.name] != 1 {
			t.Errorf("mutant %s runs %d times, want once", m.name, runs[m.name])
		}
	}
}
