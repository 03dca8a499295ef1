package command

import (
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

func TestAnErrorOfAFileGetsAdviceUnlessItHasSome(t *testing.T) {
	t.Parallel()
	missing := &fs.PathError{Op: "open", Path: "cluster.yaml", Err: syscall.ENOENT}
	forbidden := &fs.PathError{Op: "open", Path: "cluster.yaml", Err: syscall.EACCES}
	if got := adviceOnFile(fmt.Errorf("read the plan: %w", missing)); got != "; check that path" {
		t.Errorf("a missing file: got %q, want advice to check the path", got)
	}
	if got := adviceOnFile(forbidden); !strings.Contains(got, "permissions") {
		t.Errorf("a forbidden file: got %q, want advice on permissions", got)
	}
	if got := adviceOnFile(fmt.Errorf("%w; create it with stele init", missing)); got != "" {
		t.Errorf("an error with advice: got %q, want no more", got)
	}
}
