package production

import (
	"fmt"
	"strings"
	"testing"
)

// recordingTest is a test whose failures are only recorded.
type recordingTest struct {
	testing.TB
	failures []string
	cleanup  func()
}

func (r *recordingTest) Error(args ...any)      { r.failures = append(r.failures, fmt.Sprint(args...)) }
func (r *recordingTest) Cleanup(cleanup func()) { r.cleanup = cleanup }
func (r *recordingTest) SkipNow()               {}

func (r *recordingTest) Errorf(format string, args ...any) { r.Error(fmt.Sprintf(format, args...)) }

func TestAnExpectedFailureExcusesOnlyItsOwnMessage(t *testing.T) {
	for _, c := range []struct {
		name string
		test func(t testing.TB)
		want string // in the failures; empty for none
	}{
		{"the expected error", func(t testing.TB) { t.Error("lost 3 records") }, ""},
		{"the expected fatal error", func(t testing.TB) { t.Fatalf("lost %d records", 3) }, ""},
		{"another error too", func(t testing.TB) { t.Error("lost 3 records"); t.Error("paused") }, "paused"},
		{"another fatal error", func(t testing.TB) { t.Fatal("no leader") }, "no leader"},
		{"no failure", func(testing.TB) {}, "If issue 7 has fixed that"},
	} {
		recorded := &recordingTest{TB: t}
		c.test(expectFailure(recorded, ExpectedFailure{Issue: 7, Message: `lost \d+ records`}))
		recorded.cleanup()
		got := strings.Join(recorded.failures, "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("with %s, the test has the failures %q, want %q", c.name, got, c.want)
		}
	}
}
