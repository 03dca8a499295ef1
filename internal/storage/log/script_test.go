package log

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// The files in testdata/scripts describe what a broker's log directories do in many situations. script_steps_test.go
// has the steps. After a change of behaviour, run the tests with -rewrite and read the difference.
//
// In a "case", the steps up to the line "when" prepare the situation. For each later step, the expected output has its
// result, its changes to the disk in their order, its events, and the parts of the state that it has changed.
//
// "failures" repeats the preceding case with an I/O error in each file operation of its last step. It lists the
// different outcomes, and the operations whose failure is not reported. With "full", each write finds the disk full.
// With "in-log", only the operations on the files of t-0 fail.
func runScripts(t *testing.T, name string) {
	t.Parallel()
	var last script
	datadriven.RunTest(t, "testdata/scripts/"+name+".txt", func(t *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "failures" {
			if !repeatsWithFailures {
				return d.Expected
			}
			return last.failEachOperation(t, d.HasArg("full"), d.HasArg("in-log"))
		}
		lines := strings.Split(d.Input, "\n")
		when := slices.Index(lines, "when")
		if when < 0 {
			t.Fatalf("%s: the case has no line \"when\"", d.Pos)
		}
		last = script{position: d.Pos, given: lines[:when], when: lines[when+1:]}
		return last.transcript(t)
	})
}

func TestRecoveryScripts(t *testing.T)   { runScripts(t, "recovery") }
func TestLostFileScripts(t *testing.T)   { runScripts(t, "lost_files") }
func TestScrubScripts(t *testing.T)      { runScripts(t, "scrub") }
func TestRepairScripts(t *testing.T)     { runScripts(t, "repair") }
func TestCompactionScripts(t *testing.T) { runScripts(t, "compaction") }
func TestRetentionScripts(t *testing.T)  { runScripts(t, "retention") }
func TestDirectoryScripts(t *testing.T)  { runScripts(t, "directories") }
func TestMoveScripts(t *testing.T)       { runScripts(t, "moves") }

// script is one case.
type script struct {
	position    string
	given, when []string
}

// after returns a new broker that has performed the steps. One that begins with "try" may fail.
func (s script) after(t *testing.T, steps []string, othersMayFail []string) *scriptedBroker {
	b := newScriptedBroker(t, s.position)
	for _, line := range steps {
		step, mayFail := strings.CutPrefix(line, "try ")
		if _, err := b.perform(step); err != nil && !mayFail {
			t.Fatalf("%s: %q failed, want it to succeed: %v", s.position, line, err)
		}
	}
	for _, line := range othersMayFail {
		b.perform(line)
	}
	return b
}

func (s script) transcript(t *testing.T) (text string) {
	b := s.after(t, s.given, nil)
	defer b.close()
	for _, line := range s.when {
		before := b.describe()
		result, err := b.perform(line)
		if err != nil {
			result += " error: " + strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		heading := strings.TrimSuffix("> "+line+": "+strings.TrimSpace(result), ": ")
		changed := slices.DeleteFunc(b.describe(), func(part string) bool { return slices.Contains(before, part) })
		lines := slices.Concat([]string{heading}, b.describeChanges(), b.sortedEvents(), changed)
		text += shorten(strings.Join(lines, "\n  ")) + "\n"
	}
	return text
}

// failEachOperation returns the output of the directive "failures".
func (s script) failEachOperation(t *testing.T, fullDisk, onlyInLog bool) string {
	cause := syscall.EIO
	if fullDisk {
		cause = syscall.ENOSPC
	}
	earlier, last := s.when[:len(s.when)-1], s.when[len(s.when)-1]
	intact := s.after(t, s.given, earlier)
	intact.perform(last)
	operations := intact.sortedOperations()
	intact.close()

	restart := "start"
	if strings.HasPrefix(last, "start") {
		restart = last // the metadata is still the same
	}
	outcomes := map[string]int{}
	var unreported []string
	for i, operation := range operations {
		inOtherDirectory := onlyInLog && filepath.IsAbs(operation.path) && !strings.HasPrefix(operation.path, "/a/t-0")
		if inOtherDirectory || (fullDisk && !operation.needsSpace()) {
			continue
		}
		b := s.after(t, s.given, earlier)
		// The directories work concurrently, so only an operation's own repetitions have a fixed order.
		isOther := func(o diskOperation) bool { return o != operation }
		repetition := len(slices.DeleteFunc(slices.Clone(operations[:i]), isOther))
		b.next = injectedFailure{operation: operation, skip: repetition, cause: cause}
		result, err := b.perform(last)
		if !strings.Contains(fmt.Sprint(result, err, b.sortedEvents()), cause.Error()) {
			unreported = append(unreported, operation.String())
		}
		outcome := b.summary()
		b.perform("kill")
		b.perform(restart)
		outcomes[outcome+"; after a restart "+b.summary()]++
		b.close()
	}
	text := ""
	for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
		text += fmt.Sprintf("%d times: %s\n", outcomes[outcome], outcome)
	}
	if len(unreported) > 0 {
		text += "not reported: " + strings.Join(unreported, ", ") + "\n"
	}
	return shorten(text)
}
