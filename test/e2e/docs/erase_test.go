package docs

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// filesWith returns the files below dir that contain text. It fails if a file disappears during the search.
func filesWith(dir, text string) (found []string, err error) {
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || entry.Name() == ".stele-reserve" {
			return err
		}
		data, err := os.ReadFile(path)
		if bytes.Contains(data, []byte(text)) {
			found = append(found, path)
		}
		return err
	})
	return found, err
}

// erasure follows docs/how-to/erase.md, and searches the disk and the bucket for the bytes of each erased value. The topics
// get no other records meanwhile.
func erasure(t *testing.T) {
	g := newBackupGuide(t)
	h := newHosts(t, 1, 1)
	h.configure(1, combined, g.settings(), "remote.log.backup.interval.ms=1000", "log.cleaner.backoff.ms=100",
		"log.retention.check.interval.ms=100", "log.segment.delete.delay.ms=0")
	h.start(1)
	disk, bucket := h.translate(1, "/var/lib/stele"), strings.TrimPrefix(g.store, "file://")
	await := func(present bool, text string, dirs ...string) {
		t.Helper()
		for _, dir := range dirs {
			harness.Eventually(t, waitTimeout, 200*time.Millisecond, func() error {
				found, err := filesWith(dir, text)
				if err != nil {
					return err
				}
				isPresent := len(found) > 0
				return harness.Expect(isPresent == present, "%q is in %v, want present=%t in %s", text, found, present, dir)
			})
		}
	}
	follow := func(heading string) {
		t.Helper()
		for _, block := range harness.CodeBlocks(t, filepath.Join(root, "docs", "how-to", "erase.md"), heading) {
			h.sh(strings.ReplaceAll(block.Text, "lag.ms=1d", "lag.ms=2s"))
		}
	}
	h.sh(`stele doctor --in-sync --wait 2m
stele topic create customers -c cleanup.policy=compact -c remote.log.backup.retention.ms=2000
stele topic create clicks
stele topic create leaked
echo ann:secret-address | stele produce customers --key-separator :
seq 100 | sed 's/$/:kept-address/' | stele produce customers --key-separator :
echo secret-click | stele produce clicks
echo secret-password | stele produce leaked`)
	for _, text := range []string{"secret-address", "secret-click", "secret-password"} {
		await(true, text, disk, bucket)
	}

	follow("Erase the records of a topic")
	await(false, "secret-click", disk)
	follow("Erase one key")
	await(false, "secret-address", disk, bucket)
	await(true, "kept-address", disk, bucket)

	await(true, "secret-click", bucket)
	follow("Shorten the backup's history")
	await(false, "secret-click", bucket)

	follow("Erase a whole topic")
	await(false, "secret-password", disk, bucket)
}
