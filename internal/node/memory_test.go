package node

import (
	"math"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

func TestDefaultBudgetsFollowTheMemoryLimit(t *testing.T) {
	t.Parallel()
	for limit, want := range map[int64][4]int64{
		256 << 20:     {32 << 20, 32 << 20, 16 << 20, 8 << 20},
		math.MaxInt64: {64 << 20, 128 << 20, 64 << 20, 48 << 20},
	} {
		requests, sessions := requestLimits(config.Defaults().Values(), limit), sessionLimits(config.Defaults().Values(), limit)
		got := [4]int64{requests.RequestMemory, requests.MaxResponse, requests.BudgetSize, int64(sessions.Bytes)}
		if got != want {
			t.Errorf("limit %d: %+v, want %+v", limit, got, want)
		}
	}
}

func TestDefaultMemoryOfCoordinatorsFollowsTheMemoryLimit(t *testing.T) {
	t.Parallel()
	for limit, want := range map[int64][4]int64{
		64 << 20:      {16 << 20, 4 << 20, 2 << 20, 4 << 20},
		1 << 30:       {256 << 20, 64 << 20, 256 << 20, 32 << 20},
		math.MaxInt64: {512 << 20, 256 << 20, 1 << 30, 128 << 20},
	} {
		var m coordinatorMemory
		m.configure(config.Defaults().Values(), limit)
		if got := [4]int64{m.groups.Max, m.shareState.Max, m.transactionalIDs.Max, m.openTransactions.Max}; got != want {
			t.Errorf("limit %d: %v, want %v", limit, got, want)
		}
	}
}
