package replica

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/log"
	"github.com/stelelog/stele/internal/vfs"
)

// If a full disk prevents checkpointing the new log start offset, a retry succeeds only after writing it.
func TestARetriedDeleteRecordsIsDurable(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	var full atomic.Bool
	fault := vfs.NewFault(n.fs)
	fault.Watch(func(op vfs.Operation) *vfs.Failure {
		if full.Load() && op.Kind == vfs.OpRename && strings.Contains(op.Name, log.LogStartCheckpoint) {
			return &vfs.Failure{Err: syscall.ENOSPC}
		}
		return nil
	})
	n.reopen(func() { n.files = fault })
	full.Store(true)
	if r := n.deleteTo(3); !log.IsFull(r.Err) {
		t.Fatalf("on a full disk: %+v", r)
	}
	full.Store(false)
	if r := n.deleteTo(3); r.Err != nil {
		t.Fatal(r.Err)
	}
	left := n.fs.CrashClone(vfs.LoseNothing, 1)
	n.reopen(func() { n.fs, n.files = left, left })
	if pos := n.partition("t").Positions(); pos.LogStart != 3 {
		t.Errorf("%+v", pos)
	}
}
