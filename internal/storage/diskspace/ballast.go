package diskspace

import (
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// BallastName is the reserve file, which preallocates part of the reserve. Shrinking it lets the node start or write
// metadata on a completely full disk.
const BallastName = extension.FileReserve

const (
	// MaxBallast is the maximum size of the reserve file in bytes.
	MaxBallast = 1 << 20
	// BallastSlice is the number of bytes released at a time.
	BallastSlice = 128 << 10
)

// ensureBallast writes the reserve file if there is space above the reserve. The caller holds r.mu.
func (r *Monitor) ensureBallast() {
	size := min(MaxBallast, r.policy.limits.Reserve)
	if r.ballast || !r.known || size <= 0 || r.usable < r.policy.limits.Reserve+2*size {
		return
	}
	r.ballast = true // also on failure, to avoid retrying every second
	if Ballast(r.fs, r.path) >= size {
		return
	}
	name := filepath.Join(r.path, BallastName)
	if err := vfs.ReplaceFile(r.fs, name, make([]byte, size)); err != nil {
		_ = r.fs.Remove(name)
	}
}

// Ballast returns the size of the reserve file in dir, or 0 if there is none.
func Ballast(fsys vfs.FS, dir string) int64 {
	info, err := fsys.Stat(filepath.Join(dir, BallastName))
	if err != nil {
		return 0
	}
	return info.Size()
}

// ReleaseBallast shrinks the reserve file in dir by BallastSlice and reports whether it succeeded.
func ReleaseBallast(fsys vfs.FS, dir string) bool {
	name := filepath.Join(dir, BallastName)
	f, err := fsys.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil || size <= BallastSlice {
		return fsys.Remove(name) == nil
	}
	return f.Truncate(size-BallastSlice) == nil
}

// Release frees one slice of the reserve file and reports whether there was one.
func (r *Monitor) Release() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ballast = false
	return ReleaseBallast(r.fs, r.path)
}
