package log

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/internal/base/vfs"
)

// writeRange writes the bytes [from, to) of a file from the page cache to the disk, and waits for that. Unlike a sync, it
// neither commits the file system's journal nor flushes the disk's cache.
func writeRange(file vfs.File, from, to int64) error {
	f, hasPageCache := file.OSFile()
	if !hasPageCache {
		return nil
	}
	err := unix.SyncFileRange(int(f.Fd()), from, to-from, unix.SYNC_FILE_RANGE_WRITE|unix.SYNC_FILE_RANGE_WAIT_AFTER)
	// Some sandboxes and file systems lack this system call. The kernel then writes the bytes in its own time.
	isUnavailable := errors.Is(err, errors.ErrUnsupported) || err == unix.EPERM || err == unix.EINVAL
	if err == nil || isUnavailable || err == unix.EINTR {
		return nil
	}
	return &os.PathError{Op: "write back", Path: f.Name(), Err: err}
}
