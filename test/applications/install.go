package applications

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness/reference"
)

// inTests returns the absolute path of a file in the repository's directory test.
func inTests(t testing.TB, path string) string {
	script, err := reference.Script()
	if err != nil {
		t.Fatalf("finding the sources: %v", err)
	}
	return filepath.Join(filepath.Dir(script), "..", "..", path)
}

// Install downloads the client libraries and compiles the Java applications, unless the user's cache has them. It
// returns the class path and the Python interpreter. A suite calls it when it starts; call it earlier if the suite will
// have no network.
func Install(t testing.TB) (classPath, interpreter string) {
	jars, err := reference.Programs(t.Context(), inTests(t, "compat/interop/apps/streams/pom.xml"), "")
	if err != nil {
		t.Fatalf("installing the Java clients: %v", err)
	}
	sources, _ := filepath.Glob(inTests(t, "applications/java/*.java")) // the pattern is valid
	classes, err := compileOnce(t.Context(), jars, sources)
	if err != nil {
		t.Fatalf("compiling the Java applications: %v", err)
	}
	environment, err := exec.Command(inTests(t, "compat/interop/python/venv.sh")).Output()
	if err != nil {
		t.Fatalf("installing the Python client: %v", err)
	}
	return jars + ":" + classes, filepath.Join(strings.TrimSpace(string(environment)), "bin", "python")
}

// compileOnce returns a directory in the user's cache with the classes of exactly these sources and libraries.
func compileOnce(ctx context.Context, jars string, sources []string) (string, error) {
	inputs := []byte(jars)
	for _, source := range sources {
		text, err := os.ReadFile(source)
		if err != nil {
			return "", err
		}
		inputs = append(inputs, text...)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	classes := filepath.Join(cache, "stele-interop", fmt.Sprintf("applications-%.8x", sha256.Sum256(inputs)))
	if _, err := os.Stat(classes); err == nil {
		return classes, nil
	}
	// The directory is renamed into place, so that no test uses half of the classes.
	partial := fmt.Sprint(classes, ".", os.Getpid())
	defer os.RemoveAll(partial)
	if _, err := reference.Compile(ctx, jars, partial, sources...); err != nil {
		return "", err
	}
	if err := os.Rename(partial, classes); err != nil && !os.IsExist(err) { // it exists if another test was faster
		return "", err
	}
	return classes, nil
}
