// Package invariant asserts properties that hold in every correct run, such as the guarantees P1, P2 and P7 of
// docs/design/architecture.md.
//
// The assertions exist only in a build with the tag "invariants", which every test suite uses. A release is built
// without it. Guard each use with [Enabled], so that the compiler also removes the work of computing the condition:
//
//	if invariant.Enabled {
//		invariant.Check(highWatermark <= end, "P2: the high watermark %d is above the log end %d", highWatermark, end)
//	}
//
// An assertion is for mistakes in Stele's code. Bad input and damaged files can occur in a release, and need an error.
package invariant

import (
	"fmt"
	"os"
	"runtime/debug"
)

// Check ends the process unless holds is true. The message says what was expected, with the values that were found.
//
// It does not panic, because request handlers and appends recover from panics, and the test would then pass.
func Check(holds bool, format string, args ...any) {
	if holds {
		return
	}
	fmt.Fprintf(os.Stderr, "fatal error: invariant violated: %s\n\n%s", fmt.Sprintf(format, args...), debug.Stack())
	os.Exit(2)
}
