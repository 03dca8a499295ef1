package node

import (
	"math"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

func TestDefaultBudgetsFollowTheMemoryLimit(t *testing.T) {
	t.Parallel()
	for limit, want := range map[int64]memoryBudgets{
		256 << 20:     {32 << 20, 32 << 20, 16 << 20, 32 << 20, 8 << 20, 8 << 20},
		math.MaxInt64: {64 << 20, 128 << 20, 64 << 20, 512 << 20, 128 << 20, 48 << 20},
	} {
		if got := newMemoryBudgets(config.Defaults(), limit); got != want {
			t.Errorf("limit %d: %+v, want %+v", limit, got, want)
		}
	}
}
