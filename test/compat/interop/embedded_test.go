//go:build interop

package interop

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// A module of its own gets the package with the guide's commands, and tests with sarama and franz-go.
func TestAnotherModuleEmbedsACluster(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	repository, err := filepath.Abs("../../..")
	if err == nil {
		err = os.CopyFS(dir, os.DirFS("testdata/embedding"))
	}
	if err != nil {
		t.Fatal(err)
	}
	guide := harness.CodeBlocks(t, "../../../docs/how-to/embed.md", "Add it to your module")[0].Text
	cmd := exec.Command("sh", "-ec", "go mod init example.com/embedding\n"+
		"go mod edit -require github.com/IBM/sarama@v1.63.0\n"+
		strings.ReplaceAll(guide, "../stele", repository)+"\ngo test -vet=off -timeout 5m")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
