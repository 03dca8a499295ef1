//go:build interop

package production

import (
	"testing"

	"github.com/stelelog/stele/test/harness/production"
)

// expectedFailures lists the tests that a known fault of Stele fails. Such a test must fail with the given message, and
// with no other. Remove an entry together with its fault: the test fails as soon as it would pass.
var expectedFailures = map[string]production.ExpectedFailure{}

// run is [production.Run] with the test's entry in expectedFailures.
func run(t *testing.T, options production.Options, test func(c *production.Cluster)) {
	t.Helper()
	if failure, ok := expectedFailures[t.Name()]; ok {
		options.ExpectedFailure = &failure
	}
	production.Run(t, options, test)
}
