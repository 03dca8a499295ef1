//go:build interop

package interop

import (
	"context"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/reference"
)

// compileJava compiles files in the java directory and returns classpath extended with the result.
func compileJava(classpath string, files ...string) (string, error) {
	dir := filepath.Join(scratch, "classes-"+strings.TrimSuffix(filepath.Base(files[0]), ".java"))
	return reference.Compile(context.Background(), classpath, dir, files...)
}

// TestAdminMethods calls every method of Kafka's Admin interface and checks the result. A method missing from the table
// in java/AdminMethods.java fails the test. Methods that need an unsupported API must throw
// UnsupportedVersionException, and are listed in the final report.
func TestAdminMethods(t *testing.T) {
	target := newTarget(t)
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	cp, err := reference.ClassPath(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if cp, err = compileJava(cp, "java/AdminMethods.java"); err != nil {
		t.Fatal(err)
	}
	served := mustCapabilities(t, target.Addr())
	var keys []string
	for _, k := range slices.Sorted(maps.Keys(served)) {
		keys = append(keys, strconv.Itoa(int(k)))
	}
	out, err := reference.Run(ctx, "java", "-cp", cp, "AdminMethods", target.Addr(), strings.Join(keys, ","))
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var unserved []string
	rows := 0
	for line := range strings.Lines(out) {
		method, rest, _ := strings.Cut(strings.TrimSpace(line), "\t")
		status, detail, _ := strings.Cut(rest, "\t")
		rows++
		switch status {
		case "ok":
			results.add("java-admin", method, true)
		case "unserved":
			unserved = append(unserved, method+": "+detail)
		default:
			t.Errorf("%s: %s", method, detail)
			results.add("java-admin", method, false)
		}
	}
	if rows < 60 {
		t.Errorf("only %d rows:\n%s", rows, out)
	}
	results.addUnserved(unserved)
}
