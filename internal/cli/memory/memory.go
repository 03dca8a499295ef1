// Package memory sets the Go runtime's memory limit for a process that runs a node. Start reading at [Manage].
package memory

import (
	"context"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync"
	"time"
)

const (
	// memoryFloor is the soft memory limit while the live heap is small. queued.max.request.bytes bounds live request
	// memory, but without a limit the collector would allow as much garbage on top.
	memoryFloor = 128 << 20
	// memoryInterval is how often the limit is recomputed, and the node is checked for being idle.
	memoryInterval = 5 * time.Second

	// A node is idle if it allocates less than quietBytes per memoryInterval. An idle node returns unused heap to the
	// operating system if that exceeds both wasteFloor and half the live heap, at most once per releaseInterval.
	quietBytes      = 4 << 20
	wasteFloor      = 8 << 20
	releaseInterval = 30 * time.Second
)

// Manage keeps the Go runtime's soft memory limit at about twice the live heap and stacks, and at most at two thirds of
// Limit, until ctx ends, and then restores the original limit. It returns unused memory to the system when the node is
// idle. GOMEMLIMIT, if set, is left unchanged. It sends to shortages, without waiting, after each collection that leaves
// the process short of memory.
func Manage(ctx context.Context, shortages chan<- struct{}) {
	limited := os.Getenv("GOMEMLIMIT") != ""
	// A process can outlive its node. A limit that no longer follows the heap would then keep the collector running.
	originalLimit := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(originalLimit)
	ticker := time.NewTicker(memoryInterval)
	defer ticker.Stop()
	var m memoryUse
	var allocated int64
	var released time.Time
	limit := int64(memoryFloor)
	for collected := afterCollection(); ; {
		if !limited {
			debug.SetMemoryLimit(min(max(memoryFloor, limit), Limit()/3*2))
		}
		select {
		case <-ctx.Done():
			return
		case <-collected:
			collected = afterCollection()
			m.read()
			limit = m.raisedLimit(limit)
			if m.isShort(Limit()) {
				select {
				case shortages <- struct{}{}:
				default: // the node has yet to handle the previous one
				}
			}
		case now := <-ticker.C:
			m.read()
			limit = m.limit()
			if m.allocated-allocated < quietBytes && m.wasteful() && now.Sub(released) >= releaseInterval {
				debug.FreeOSMemory()
				released = now
			}
			allocated = m.allocated
		}
	}
}

// afterCollection returns a channel that is closed after the next garbage collection.
func afterCollection() <-chan struct{} {
	done := make(chan struct{})
	runtime.AddCleanup(new(*int), func(done chan struct{}) { close(done) }, done)
	return done
}

// memoryUse holds the runtime's heap statistics, in bytes.
type memoryUse struct {
	live      int64 // after the last collection
	stacks    int64 // of goroutines, which count towards the limit
	held      int64 // live and dead objects, plus free spans
	allocated int64 // cumulative
}

func (m *memoryUse) read() {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"}, {Name: "/gc/heap/allocs:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(s)
	value := func(i int) int64 { return int64(s[i].Value.Uint64()) }
	m.live, m.held, m.allocated, m.stacks = value(0), value(1)+value(2)+value(3), value(4), value(5)
}

// limit returns the soft memory limit for this use.
func (m *memoryUse) limit() int64 { return 2*(m.live+m.stacks) + 64<<20 }

// raisedLimit returns the limit after a collection. One that lagged behind a growing heap would keep the collector
// running. The margin is smaller than that of limit, so that a burst of requests stays within memoryFloor.
func (m *memoryUse) raisedLimit(current int64) int64 { return max(current, m.limit()-96<<20) }

// isShort reports whether so much of limit is in use that the collector would soon run all the time, which it does at two
// thirds.
func (m *memoryUse) isShort(limit int64) bool { return m.live+m.stacks > limit/5*3 }

func (m *memoryUse) wasteful() bool { return m.held-m.live > max(wasteFloor, m.live/2) }

// Limit returns the bytes that this process may use: the lowest of GOMEMLIMIT and, on Linux, its cgroups' limits
// and the physical memory. It is math.MaxInt64 if none of them is known.
var Limit = sync.OnceValue(func() int64 {
	limit := systemMemoryLimit(os.DirFS("/"))
	if os.Getenv("GOMEMLIMIT") != "" {
		limit = min(limit, debug.SetMemoryLimit(-1))
	}
	return limit
})

// systemMemoryLimit reads the limits of cgroup v1 and v2 and the physical memory from the root file system.
func systemMemoryLimit(root fs.FS) int64 {
	limit := int64(math.MaxInt64)
	read := func(name, format string, unit int64) {
		text, _ := fs.ReadFile(root, name) // a missing file is no limit, like the value "max"
		var n int64
		if _, err := fmt.Sscanf(string(text), format, &n); err == nil && n > 0 {
			limit = min(limit, n*unit)
		}
	}
	read("proc/meminfo", "MemTotal: %d kB", 1<<10)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // missing on other systems
	for line := range strings.Lines(string(groups)) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		mount, file := "sys/fs/cgroup", "memory.max"
		if controllers == "memory" {
			mount, file = "sys/fs/cgroup/memory", "memory.limit_in_bytes"
		} else if controllers != "" {
			continue
		}
		// The limits of ancestors apply too, and a container may have its own group mounted as the root.
		for dir := path.Join("/", group); dir != "/"; dir = path.Dir(dir) {
			read(path.Join(mount, dir, file), "%d", 1)
		}
		read(path.Join(mount, file), "%d", 1)
	}
	return limit
}
