package kafkatests

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// An entry is a line of classes.txt or expected-failures.txt, with the [section] in which it stands.
type entry struct{ section, text string }

func readEntries(t *testing.T, path string) (entries []entry) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	section := ""
	for line := range strings.SplitSeq(string(text), "\n") {
		switch {
		case line == "", strings.HasPrefix(line, "#"):
		case strings.HasPrefix(line, "["):
			section = strings.Trim(line, "[]")
		default:
			entries = append(entries, entry{section, line})
		}
	}
	return entries
}

func simpleName(class string) string { return class[strings.LastIndex(class, ".")+1:] }

// The sections of expected-failures.txt.
const (
	internals  = "needs Kafka's internals"
	wording    = "compares wording"
	difference = "documented difference"
	chance     = "depends on chance" // such a test may also pass
)

// An expectedFailure excuses the runs of one test whose failure contains symptom.
type expectedFailure struct{ section, test, symptom, reason string }

func readExpectedFailures(t *testing.T) (failures []expectedFailure) {
	for _, e := range readEntries(t, "expected-failures.txt") {
		fields := strings.Split(e.text, " | ")
		if len(fields) != 3 || slices.Contains(fields, "") {
			t.Fatalf("expected-failures.txt has the line %q, want CLASS.METHOD | SYMPTOM | REASON", e.text)
		}
		failures = append(failures, expectedFailure{e.section, fields[0], fields[1], fields[2]})
	}
	return failures
}

func TestEveryExpectedFailureHasAReasonAndBelongsToAClassThatRuns(t *testing.T) {
	runs := map[string]bool{}
	for _, class := range readEntries(t, "classes.txt") {
		runs[simpleName(class.text)] = true
	}
	for _, f := range readExpectedFailures(t) {
		class, _, _ := strings.Cut(f.test, ".")
		if !runs[class] {
			t.Errorf("%s is an expected failure, but classes.txt lacks its class", f.test)
		}
		if !slices.Contains([]string{internals, wording, difference, chance}, f.section) {
			t.Errorf("%s is in the unknown section %q", f.test, f.section)
		}
	}
}
