//go:build !linux

package log

import "github.com/stelelog/stele/internal/base/vfs"

// writeRange does nothing, because only Linux can write a part of a file back.
func writeRange(vfs.File, int64, int64) error { return nil }
