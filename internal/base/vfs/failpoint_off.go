//go:build !failpoints

package vfs

// Failpoint marks a crash injection point. It is a no-op without the build tag failpoints.
func Failpoint(string) {}
