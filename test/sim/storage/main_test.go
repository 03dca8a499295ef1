package storage

import (
	"os"
	"runtime/debug"
	"testing"
)

// The tests discard thousands of small file systems, so collect garbage less often.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	os.Exit(m.Run())
}
