package cli

import (
	"math"
	"testing"
	"testing/fstest"

	"github.com/stelelog/stele/internal/config"
)

func TestSystemMemoryLimitIsTheLowestThatApplies(t *testing.T) {
	t.Parallel()
	for want, files := range map[int64]map[string]string{
		math.MaxInt64: {},
		2048:          {"proc/meminfo": "MemTotal:     2 kB\nMemFree: 1 kB\n"},
		100: {
			"proc/self/cgroup": "0::/a/b\n", "sys/fs/cgroup/a/b/memory.max": "max\n", "sys/fs/cgroup/a/memory.max": "100\n",
		},
		200: {"proc/self/cgroup": "4:memory:/docker/x\n1:cpu:/\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "200\n"},
	} {
		root := fstest.MapFS{}
		for name, text := range files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := systemMemoryLimit(root); got != want {
			t.Errorf("%v: %d, want %d", files, got, want)
		}
	}
}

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
