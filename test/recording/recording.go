// Package recording saves staged incidents as test data for the rules of diagnosis; see docs/design/diagnosis.md.
package recording

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
)

// Dir returns the directory that RECORD_INCIDENTS names, or "" if nothing is to be recorded.
func Dir() string { return os.Getenv("RECORD_INCIDENTS") }

// Save writes snapshots of a cluster and of some groups to a file in Dir. name consists of words and commas.
func Save(t *testing.T, client *kgo.Client, name string, groups ...string) {
	t.Helper()
	var incident struct {
		Cluster *rules.Snapshot
		Groups  []*rules.GroupSnapshot
	}
	var err error
	incident.Cluster, err = snapshot.Collect(t.Context(), client, rules.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, group := range groups {
		// In some incidents the group does not exist, or has no coordinator.
		if s, err := snapshot.NewGroupCollector(client, group, time.Hour).Collect(t.Context()); err == nil {
			incident.Groups = append(incident.Groups, s)
		}
	}
	var content bytes.Buffer
	compressor := gzip.NewWriter(&content)
	if err := errors.Join(json.NewEncoder(compressor).Encode(incident), compressor.Close()); err != nil {
		t.Fatal(err)
	}
	file := strings.NewReplacer(" ", "-", ",", "").Replace(name) + ".json.gz"
	if err := os.WriteFile(filepath.Join(Dir(), file), content.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}
