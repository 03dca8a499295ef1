//go:build failpoints

package vfs

import (
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
)

type failpoint struct {
	name string
	at   int64  // 1-based number of the fatal hit
	file string // hits count once this file exists; "" counts all
}

var (
	chosen = parseFailpoint(os.Getenv("STELE_FAILPOINT"))
	hits   atomic.Int64
)

func parseFailpoint(v string) failpoint {
	v, file, _ := strings.Cut(v, "@")
	name, count, _ := strings.Cut(v, ":")
	n, err := strconv.ParseInt(count, 10, 64)
	if err != nil || n < 1 {
		n = 1
	}
	return failpoint{name: name, at: n, file: file}
}

// Failpoint sends SIGKILL to this process at the n-th hit of the point selected by STELE_FAILPOINT=name[:n][@file]. If
// file is given, hits count only once it exists, which lets a test skip startup.
func Failpoint(name string) {
	if chosen.name == "" || name != chosen.name {
		return
	}
	if chosen.file != "" {
		if _, err := os.Stat(chosen.file); err != nil {
			return
		}
	}
	if hits.Add(1) != chosen.at {
		return
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {} // block until the signal arrives
}
