package production

import (
	"fmt"
	"regexp"
	"sync/atomic"
	"testing"
)

// ExpectedFailure is a known fault of Stele that fails a test.
type ExpectedFailure struct {
	// Issue is the number of the issue that covers the fault, or 0 if the test plants the fault itself.
	Issue int
	// Message is a regular expression for the messages with which the fault fails the test.
	Message string
}

// failureFilter passes on all failures of a test except those with the expected message.
type failureFilter struct {
	testing.TB
	expected ExpectedFailure
	message  *regexp.Regexp
	occurred atomic.Bool
}

// expectFailure returns what a test reports to in place of t. The test fails if it has any other failure than the
// expected one, or if it does not have the expected one.
func expectFailure(t testing.TB, expected ExpectedFailure) testing.TB {
	f := &failureFilter{TB: t, expected: expected, message: regexp.MustCompile(expected.Message)}
	t.Cleanup(func() {
		if !f.occurred.Load() {
			t.Errorf("the test has not failed with %q. If issue %d has fixed that, remove the test from the expected "+
				"failures", expected.Message, expected.Issue)
		}
	})
	return f
}

func (f *failureFilter) Error(args ...any) {
	f.Helper()
	f.Errorf("%s", fmt.Sprint(args...))
}

func (f *failureFilter) Errorf(format string, args ...any) {
	f.Helper()
	message := fmt.Sprintf(format, args...)
	if !f.message.MatchString(message) {
		f.TB.Error(message)
		return
	}
	f.occurred.Store(true)
	f.Logf("expected failure (issue %d): %s", f.expected.Issue, message)
}

func (f *failureFilter) Fatal(args ...any) {
	f.Helper()
	f.Fatalf("%s", fmt.Sprint(args...))
}

func (f *failureFilter) Fatalf(format string, args ...any) {
	f.Helper()
	f.Errorf(format, args...)
	f.SkipNow() // a test that has failed before it is skipped still counts as failed
}
