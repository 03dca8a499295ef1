package extension

import (
	"strings"
	"testing"
)

func TestPatternOfANameSelectsItAndNotOthers(t *testing.T) {
	for _, c := range []struct{ name, pattern, other string }{
		{"billing", "billing", "billing-2"},
		{"job-17", "job-*", "my-job-17"},
		{"run17/eu", "run*/eu", "run17/eu2"},
		{"x-0b1e6f2c-abcd-4000-a000-00000000000a", "x-*-*-*-*-*", "x-1-2"},
		{strings.Repeat("x", 300), strings.Repeat("x", 100) + "*", "x"},
	} {
		patterns := NamePatterns{}
		patterns.AddName(c.name)
		if patterns[c.pattern].Count != 1 {
			t.Errorf("%s is counted as %v, want %s", c.name, patterns, c.pattern)
		}
		if selection := (PurgeSelection{Match: c.pattern}); !selection.Matches(c.name) || selection.Matches(c.other) {
			t.Errorf("want %s to select %s and not %s", c.pattern, c.name, c.other)
		}
	}
}
