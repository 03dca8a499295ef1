package cli

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
)

// edit replaces matches of pattern in a directory's meta.properties.
func edit(t *testing.T, dir, pattern, with string) {
	t.Helper()
	path := filepath.Join(dir, "meta.properties")
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	text = regexp.MustCompile("(?m)"+pattern).ReplaceAll(text, []byte(with))
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// format starts a node on fresh directories and stops it again.
func format(t *testing.T, dir string, set ...string) {
	t.Helper()
	n, err := startFor(t.Context(), dir, set...)
	if err != nil {
		t.Fatal(err)
	}
	n.Stop()
}

// snapshotDir returns the names, types and content hashes of all files in dir.
func snapshotDir(t *testing.T, dir string) string {
	t.Helper()
	var b strings.Builder
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		fmt.Fprintf(&b, "%s %v", path, entry.Type())
		if entry.Type().IsRegular() {
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			fmt.Fprintf(&b, " %x", sha256.Sum256(data))
		}
		b.WriteByte('\n')
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// expectRejectedStart checks that serve exits with status 1, prints one line containing words, and leaves dir
// unchanged.
func expectRejectedStart(t *testing.T, dir string, set []string, words ...string) {
	t.Helper()
	before := snapshotDir(t, dir)
	args := []string{
		"serve", "--data-dir", dir, "--set", "http.listen=", "--set",
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
	}
	for _, s := range set {
		args = append(args, "--set", s)
	}
	var out, errs bytes.Buffer
	status := Execute(args, strings.NewReader(""), &out, &errs)
	check(t, result{status, out.String(), errs.String()}, 1, args, words...)
	if after := snapshotDir(t, dir); after != before {
		t.Errorf("the disk was changed:\n%s\nwas\n%s", after, before)
	}
}

// A first start writes meta.properties version 1 with three IDs, and a restart keeps them. A missing
// directory.id is generated; a reserved one is rejected.
func TestDirectoryIDsSurviveARestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	format(t, dir)
	first := harness.MetaProperties(t, dir)
	if first.Version != 1 || first.ClusterID == "" || first.NodeID == nil || *first.NodeID != 1 ||
		first.DirectoryID == kafka.ZeroUUID {
		t.Fatalf("%+v", first)
	}
	format(t, dir)
	if again := harness.MetaProperties(t, dir); again.ClusterID != first.ClusterID ||
		again.DirectoryID != first.DirectoryID {
		t.Errorf("a restart made %+v of %+v", again, first)
	}
	edit(t, dir, `^directory\.id=.*$`, "directory.id=AAAAAAAAAAAAAAAAAAAAAw")
	expectRejectedStart(t, dir, nil, "meta.properties", "AAAAAAAAAAAAAAAAAAAAAw", "reserved")
}

// If only meta.properties is lost, the error advises restoring it rather than emptying the directory.
func TestLostMetaPropertiesAdvisesRestore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	format(t, dir)
	if err := os.Remove(filepath.Join(dir, "meta.properties")); err != nil {
		t.Fatal(err)
	}
	expectRejectedStart(t, dir, nil, "do not empty it", "restore that file")
	for _, damaged := range []string{"", strings.Repeat("\x00", 100)} {
		if err := os.WriteFile(filepath.Join(dir, "meta.properties"), []byte(damaged), 0o644); err != nil {
			t.Fatal(err)
		}
		expectRejectedStart(t, dir, nil, "meta.properties is damaged", "restore it")
	}
}

// A voter whose meta.properties lost directory.id recovers the original ID from its quorum state and starts.
func TestVoterRecoversItsLostDirectoryID(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	format(t, dir)
	first := harness.MetaProperties(t, dir)
	edit(t, dir, `^directory\.id=.*\n?`, "")
	format(t, dir)
	if again := harness.MetaProperties(t, dir); again.DirectoryID != first.DirectoryID {
		t.Errorf("a lost id made %+v of %+v", again, first)
	}
}

// A second log directory that lost its directory.id gets a new one.
func TestSecondDirectoryGetsANewIDIfItLostItsOwn(t *testing.T) {
	t.Parallel()
	dir, second := t.TempDir(), t.TempDir()
	dirs := "log.dirs=" + dir + "," + second
	format(t, dir, dirs)
	first := harness.MetaProperties(t, second)
	edit(t, second, `^directory\.id=.*\n?`, "")
	format(t, dir, dirs)
	if again := harness.MetaProperties(t, second); again.DirectoryID == kafka.ZeroUUID ||
		again.DirectoryID == first.DirectoryID || again.ClusterID != first.ClusterID {
		t.Errorf("a lost id made %+v of %+v", again, first)
	}
}

// Startup fails if one of two directories belongs to another cluster or node, and the error names the file and
// both values.
func TestDirectoryOfAnotherClusterOrNodeFailsTheStart(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	a, b := filepath.Join(parent, "a"), filepath.Join(parent, "b")
	dirs := []string{"log.dirs=" + a + "," + b}
	format(t, a, dirs...)
	cluster := harness.MetaProperties(t, a).ClusterID
	expectRejectedStart(t, parent, []string{dirs[0], "node.id=7"}, filepath.Join(a, "meta.properties"), "node.id=1",
		"7", "set node.id=1")
	expectRejectedStart(t, parent, []string{dirs[0], "cluster.id=AAAAAAAAAAAAAAAAAAAAQQ"}, cluster,
		"AAAAAAAAAAAAAAAAAAAAQQ", "another cluster")
	edit(t, b, `^cluster\.id=.*$`, "cluster.id=AAAAAAAAAAAAAAAAAAAAQQ")
	expectRejectedStart(t, parent, dirs, filepath.Join(a, "meta.properties"), filepath.Join(b, "meta.properties"),
		cluster, "AAAAAAAAAAAAAAAAAAAAQQ")
}

// A newer, foreign, unreadable or locked directory is rejected with one line and left unchanged.
func TestUnusableDirectoriesAreRejected(t *testing.T) {
	t.Parallel()
	t.Run("newer", func(t *testing.T) {
		t.Parallel()
		dir := t.TempDir()
		format(t, dir)
		edit(t, dir, `^version=.*$`, "version=2")
		expectRejectedStart(t, dir, nil, dir, "version", "2")
	})
	t.Run("something else", func(t *testing.T) {
		t.Parallel()
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "thesis"), 0o700); err != nil {
			t.Fatal(err)
		}
		expectRejectedStart(t, dir, nil, dir, "thesis", "meta.properties", "name another directory")
	})
	t.Run("unreadable", func(t *testing.T) {
		t.Parallel()
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "meta.properties"), 0o700); err != nil {
			t.Fatal(err)
		}
		expectRejectedStart(t, dir, nil, dir, "cannot be read")
	})
	t.Run("a file", func(t *testing.T) {
		t.Parallel()
		file := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		expectRejectedStart(t, file, nil, file, "not a directory")
	})
	t.Run("in use", func(t *testing.T) {
		t.Parallel()
		dir := t.TempDir()
		n, err := startFor(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		defer n.Stop()
		args := []string{
			"serve", "--data-dir", dir, "--set", "http.listen=", "--set",
			"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		}
		var out, errs bytes.Buffer
		status := Execute(args, strings.NewReader(""), &out, &errs)
		check(t, result{status, out.String(), errs.String()}, 1, args, dir, "in use")
	})
	t.Run("http port in use", func(t *testing.T) {
		t.Parallel()
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		expectRejectedStart(t, t.TempDir(), []string{"http.listen=" + l.Addr().String()}, "http.listen",
			l.Addr().String(), "in use")
	})
}

// The volume with the only voter's metadata log is not mounted. A new log would make strays of all other partitions.
func TestEmptyMetadataDirectoryBesidePartitionsIsRejected(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, second := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	dirs := "log.dirs=" + first + "," + second
	format(t, dir, dirs)
	if err := os.Mkdir(filepath.Join(second, "orders-0"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(first); err != nil {
		t.Fatal(err)
	}
	n, err := startFor(t.Context(), dir, dirs)
	if err == nil {
		n.Stop()
	}
	if err == nil || !strings.Contains(err.Error(), "holds partitions") {
		t.Errorf("start: %v", err)
	}
}
