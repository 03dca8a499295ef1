package memory

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/fstest"
)

func TestSystemMemoryLimitIsTheLowestThatApplies(t *testing.T) {
	t.Parallel()
	for want, files := range map[int64]map[string]string{
		math.MaxInt64: {},
		2048:          {"proc/meminfo": "MemTotal:     2 kB\nMemFree: 1 kB\n"},
		100: {
			"proc/self/cgroup": "0::/a/b\n", "sys/fs/cgroup/a/b/memory.max": "max\n",
			"sys/fs/cgroup/a/memory.max": "100\n",
		},
		200: {
			"proc/self/cgroup": "4:memory:/docker/x\n1:cpu:/\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "200\n",
		},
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

func TestTheMemoryLimitFollowsAGrowingHeapButNotABurst(t *testing.T) {
	t.Parallel()
	for live, want := range map[int64]int64{0: memoryFloor, 80 << 20: memoryFloor, 1 << 30: 2<<30 - 32<<20} {
		if got := (&memoryUse{live: live}).raisedLimit(memoryFloor); got != want {
			t.Errorf("%d bytes live: limit %d, want %d", live, got, want)
		}
	}
	collected := afterCollection()
	runtime.GC()
	<-collected
}

func TestTheMemoryLimitEndsWithTheNode(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "")
	before := debug.SetMemoryLimit(-1)
	stopped, stop := context.WithCancel(t.Context())
	stop()
	Manage(stopped, nil)
	if after := debug.SetMemoryLimit(-1); after != before {
		t.Errorf("the memory limit is %d bytes after the node has stopped, want the original %d", after, before)
	}
}
