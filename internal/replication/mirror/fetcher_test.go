package mirror

import (
	"slices"
	"testing"
)

func TestPartitionsThatAreBehindShareAResponse(t *testing.T) {
	idle := slices.Repeat([]*task{{caughtUp: true}}, 100)
	for behind, want := range map[int]int32{0: 32 << 20, 1: 32 << 20, 4: 8 << 20, 200: 4 << 20} {
		members := slices.Concat(idle, slices.Repeat([]*task{{}}, behind))
		if got := partitionLimit(members); got != want {
			t.Errorf("with %d partitions behind, each may have %d bytes, want %d", behind, got, want)
		}
	}
}
