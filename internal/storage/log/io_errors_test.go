package log

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// An operation that hides a failed sync or rename would claim that something is durable when it is not.
func TestNoOperationHidesAFailedSyncOrRename(t *testing.T) {
	epochs := epochsOf(t, leaderepoch.Entry{Epoch: 7, StartOffset: 20})
	for name, operation := range map[string]func(*Log, *View) error{
		"a flush":                     func(l *Log, _ *View) error { return l.Flush() },
		"a truncation under a reader": func(l *Log, _ *View) error { return l.TruncateTo(3, "test") },
		"a full truncation":           func(l *Log, _ *View) error { return l.TruncateFullyAndStartAt(50, "test") },
		"a restart of a copy":         func(l *Log, _ *View) error { return l.RestartCopy(Removal{5, 1}, 0, "test") },
		"a start after the remote log": func(l *Log, _ *View) error {
			snapshot := producer.FormatSnapshot(&producer.Table{})
			return l.StartAfterRemote(Remote{20, 30, epochs}, snapshot, "test", Delete)
		},
		"an offload, and dropping the remote records": func(l *Log, v *View) error {
			if err := l.Offload(v, 3, Delete); err != nil {
				return err
			}
			return l.DropRemote("test")
		},
	} {
		for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpSyncDir, vfs.OpRename} {
			for skip := 0; ; skip++ {
				x := newTieredReplica(t)
				fault := vfs.NewFault(x.mem)
				seen, failed := 0, ""
				armed := false
				fault.Watch(func(op vfs.Operation) *vfs.Failure {
					// Indexes are rebuilt, so a failure to write one is only reported as an event.
					if !armed || op.Kind != kind || strings.Contains(op.Name, "index") {
						return nil
					}
					seen++
					if seen != skip+1 {
						return nil
					}
					failed = op.String()
					return &vfs.Failure{Err: syscall.EIO}
				})
				x.fs = fault
				x.open().log.SetHighWatermark(9)
				armed = true
				err := operation(x.log, x.viewUntilEnd(t))
				if failed == "" {
					succeed(t, err)
					break
				}
				if !errors.Is(err, syscall.EIO) || x.log.Err() == nil {
					t.Errorf("%s returned %v after %s failed, and the log has the error %v; want EIO for both",
						name, err, failed, x.log.Err())
				}
			}
		}
	}
}
