package invariant

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestViolationEndsTheProcessEvenIfPanicsAreRecovered(t *testing.T) {
	const childVariable = "STELE_INVARIANT_CHILD"
	if os.Getenv(childVariable) != "" {
		defer func() { _ = recover() }()
		Check(true, "this one holds")
		Check(false, "offset %d is assigned twice", 7)
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=1")
	output, err := child.CombinedOutput()
	const want = "fatal error: invariant violated: offset 7 is assigned twice"
	if err == nil || !strings.HasPrefix(string(output), want) {
		t.Errorf("the process ended with %v and printed %q, want a failure that starts with %q", err, output, want)
	}
}
