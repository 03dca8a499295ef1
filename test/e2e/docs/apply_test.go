package docs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheFilesOfTheApplyGuideCanBeApplied(t *testing.T) {
	dir := startNode(t)
	for _, block := range strings.Split(read(t, filepath.Join(root, "docs/how-to/apply.md")), "```yaml")[1:] {
		text, _, _ := strings.Cut(block, "```")
		if err := os.WriteFile(filepath.Join(dir, "cluster.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		const step = "MONITOR_PASSWORD=secret stele apply cluster.yaml\nThe cluster at ... matches cluster.yaml..."
		if err := runConsoleStep(t, dir, step, 0); err != nil {
			t.Errorf("%v\nfor\n%s", err, text)
		}
	}
}
