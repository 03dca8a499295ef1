package log

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
)

// Rollbacks on a full disk are logged once a second with a suppressed count, and each emits an event.
func TestRollbackMessagesAreRateLimited(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{})
	disk := x.onFault()
	var lines bytes.Buffer
	x.open(func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&lines, nil)) })
	x.append(batch(1, 200, ts0))
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1})
	for range 100 {
		if _, err := x.try(batch(1, 200, ts0), 0, AppendOptions{}); !IsFull(err) {
			t.Fatalf("append on a full disk: %v", err)
		}
	}
	x.now = x.now.Add(time.Second)
	if _, err := x.try(batch(1, 200, ts0), 0, AppendOptions{}); !IsFull(err) {
		t.Fatalf("append on a full disk: %v", err)
	}
	if reported := strings.Count(lines.String(), "reason=append-rolled-back"); reported != 2 ||
		!strings.Contains(lines.String(), "suppressed=99") {
		t.Errorf("%d lines:\n%s", reported, lines.String())
	}
	if counted := x.count(EventAppendRolledBack); counted != 101 {
		t.Errorf("%d events, want 101", counted)
	}
}
