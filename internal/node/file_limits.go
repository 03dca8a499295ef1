package node

import (
	"math"

	"golang.org/x/sys/unix"
)

const (
	// maxDefaultOpenFiles caps the default limit on open segment files.
	maxDefaultOpenFiles = 262144
	// spareHandles is the number of file descriptors reserved for listeners, checkpoints, snapshots, directory syncs
	// and index rebuilds.
	spareHandles = 128
)

// handleLimit returns RLIMIT_NOFILE, which the Go runtime has already raised to the hard limit.
func handleLimit() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil || limit.Cur > math.MaxInt32 {
		return math.MaxInt32
	}
	return int(limit.Cur)
}

// maxOpenFiles resolves log.max.open.files. A negative setting selects a quarter of the file descriptors; 0 means
// unlimited.
func maxOpenFiles(setting, handles int) int {
	if setting >= 0 {
		return setting
	}
	return min(handles/4, maxDefaultOpenFiles)
}

// maxSockets returns how many connections fit beside the segment files. Rejecting a connection is better than failing
// a write because a file cannot be opened.
func maxSockets(fileSetting, handles int) int {
	return max(16, handles-spareHandles-maxOpenFiles(fileSetting, handles))
}
