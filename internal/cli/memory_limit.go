package cli

import (
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/network"
)

// memoryLimit returns the bytes that this process may use: the lowest of GOMEMLIMIT and, on Linux, its cgroups' limits
// and the physical memory. It is math.MaxInt64 if none of them is known.
var memoryLimit = sync.OnceValue(func() int64 {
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

// connectionMemory is the part of the memory limit, in bytes, for which one connection is accepted. An idle connection
// takes about a third of it.
const connectionMemory = 64 << 10

// memoryBudgets are the bounds, in bytes, of the memory that clients can make a node use.
type memoryBudgets struct {
	requests, response             int64 // for a single one
	stage                          int64 // for all requests in one stage of processing
	groups, transactions, sessions int64
}

// newMemoryBudgets returns the configured bounds. Defaults are lowered to fit a process limited to limit bytes.
func newMemoryBudgets(c *config.Broker, limit int64) memoryBudgets {
	setting := func(name string, share int64) int64 {
		if c.IsSet(name) {
			return c.Long(name)
		}
		return min(c.Long(name), share)
	}
	b := memoryBudgets{
		requests: c.Long("queued.max.request.bytes"),
		response: min(2*network.DefaultRequestMemory, limit/8),
		groups:   setting("group.coordinator.max.bytes", limit/8),
		sessions: setting("max.incremental.fetch.session.cache.bytes", limit/32),
	}
	if b.stage = b.requests; b.requests <= 0 {
		b.stage = min(network.DefaultRequestMemory, limit/16)
		b.requests = min(network.DefaultRequestMemory, limit/8)
	}
	b.transactions = b.groups / 4
	return b
}

func (n *node) memory() memoryBudgets { return newMemoryBudgets(n.config, memoryLimit()) }

// producerMemory is the part of the memory limit, in bytes, for which one producer state is allowed by default. A state
// takes about 300 bytes.
const producerMemory = 4 << 10
