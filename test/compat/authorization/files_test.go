package authorization

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/test/harness/inprocess"
)

func isWorldReadable(t *testing.T, path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Mode().Perm()&0o004 != 0
}

func TestOtherUsersCannotReadFilesWithCredentials(t *testing.T) {
	t.Parallel()
	const user = "user-with-a-credential"
	dir := t.TempDir()
	options := inprocess.Options{Dir: dir, Node: node.Options{Format: datadir.FormatOptions{
		ScramCredentials: []string{"SCRAM-SHA-256=[name=" + user + ",password=p]"},
	}}}
	inprocess.Run(t, options).Stop()
	found := 0
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(user)) {
			found++
			if isWorldReadable(t, path) {
				t.Errorf("%s has a credential, and everyone can read it", path)
			}
		}
		return nil
	})
	if found < 3 {
		t.Errorf("%d files have the credential, want at least the log and both bootstrap checkpoints", found)
	}

	// Kafka leaves these open to everyone.
	inherited := []string{filepath.Join(dir, kafka.MetadataTopic+"-0"), filepath.Join(dir, "bootstrap.checkpoint")}
	for _, path := range inherited {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	inprocess.Run(t, options)
	for _, path := range inherited {
		if isWorldReadable(t, path) {
			t.Errorf("everyone can read %s after a restart", path)
		}
	}
}
