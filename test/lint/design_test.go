package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The folders of internal/ are layers, so the code of one feature is spread over many packages.
func TestEveryDesignPageSaysWhereItsCodeIs(t *testing.T) {
	t.Parallel()
	aboutNoFeature := []string{"architecture.md", "testing.md"}
	firstCell, quoted := regexp.MustCompile("(?m)^\\| `[^|]*"), regexp.MustCompile("`[^`]+`")
	pages, _ := filepath.Glob(filepath.Join(root(t), "docs", "design", "*.md")) // the pattern is valid
	for _, page := range pages {
		name := filepath.Base(page)
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		_, table, _ := strings.Cut(string(text), "\n## Where the code is\n")
		cells := strings.Join(firstCell.FindAllString(table, -1), "")
		if cells == "" && !slices.Contains(aboutNoFeature, name) {
			t.Errorf(`want %s to end with a section "Where the code is", with a table of packages`, name)
		}
		for _, path := range quoted.FindAllString(cells, -1) {
			if found, _ := filepath.Glob(filepath.Join(root(t), "internal", strings.Trim(path, "`"))); len(found) == 0 {
				t.Errorf("%s names %s, want a directory or a file in internal/", name, path)
			}
		}
	}
}
