package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// Whoever controls an action can move its tags, and would then run code with the permission to publish releases.
func TestWorkflowsNameEachActionByItsCommit(t *testing.T) {
	paths, err := filepath.Glob("../../.github/workflows/*.yml")
	if err != nil || len(paths) == 0 {
		t.Fatalf("got the workflows %v and %v, want some", paths, err)
	}
	foreignAction, pinned := regexp.MustCompile(`uses: [^.].*`), regexp.MustCompile(`@[0-9a-f]{40} # v`)
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, use := range foreignAction.FindAll(text, -1) {
			if !pinned.Match(use) {
				t.Errorf("%s has %q, want a full commit hash and the version in a comment", path, use)
			}
		}
	}
}
