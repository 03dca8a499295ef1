package command

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

// A --data-dir that log.dirs overrides produces a warning.
func TestIgnoredDataDirWarns(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "server.properties")
	for text, warned := range map[string]bool{
		"log.dirs=/elsewhere\n": true, "log.dir=/elsewhere\n": true, "num.partitions=2\n": false,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, warnings, err := NodeSettings{ConfigFile: file, dataDir: "/mine", DirGiven: true}.Parse()
		logged := slices.ContainsFunc(warnings, func(w config.Warning) bool {
			return w.Source == "--data-dir" && w.Name == "log.dirs"
		})
		if err != nil || logged != warned {
			t.Errorf("%q: %v %v", text, warnings, err)
		}
	}
	if _, warnings, err := (NodeSettings{
		ConfigFile: file, dataDir: "./stele-data", Set: []string{"log.dirs=/x"},
	}).Parse(); err != nil || len(warnings) != 0 {
		t.Errorf("nobody asked for the default: %v %v", warnings, err)
	}
	if _, warnings, err := (NodeSettings{
		dataDir: "/mine", DirGiven: true, Set: []string{"log.dirs=/x"},
	}).Parse(); err != nil || len(warnings) != 0 {
		t.Errorf("both stand side by side: %v %v", warnings, err)
	}
}
