package api

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
)

// A pattern must match the whole id, and must be valid without the parentheses added for anchoring.
func TestWholePattern(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]bool{"a|bc": true, "b": false, "bc.*": true} {
		if pattern, err := group.CompileRegex(text); err != nil || pattern.MatchString("bc") != want {
			t.Errorf("%s: %v, %v", text, pattern, err)
		}
	}
	for _, text := range []string{"(", "a)|(b", strings.Repeat("a{1000}", 1000)} {
		if pattern, err := group.CompileRegex(text); err == nil {
			t.Errorf("%s: %v", text, pattern)
		}
	}
}

func TestPatternMatchingFiltersAndCanBeInterrupted(t *testing.T) {
	t.Parallel()
	pattern, err := group.CompileRegex("o.*|" + strings.Repeat("(?:.*n){1000}", 15) + "x")
	if err != nil {
		t.Fatal(err)
	}
	got, err := matchingIDs(t.Context(), []txn.Listed{{ID: "empty"}, {ID: "open"}}, pattern)
	if err != nil || len(got) != 1 || got[0].ID != "open" {
		t.Errorf("%v, %v", got, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	start := time.Now()
	_, err = matchingIDs(ctx, []txn.Listed{{ID: strings.Repeat("n", 100_000)}}, pattern)
	if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) > 5*time.Second {
		t.Errorf("%v after %v", err, time.Since(start))
	}
}
