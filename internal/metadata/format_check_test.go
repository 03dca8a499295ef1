package metadata

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// checkFormat returns the verdict on a new cluster's records, one record of an unknown type, and recs.
func checkFormat(t *testing.T, recs ...Record) error {
	t.Helper()
	var check FormatCheck
	check.Add([]byte{frameVersion, 99, 0})
	for _, rec := range append(BootstrapRecords(LevelLatest), recs...) {
		value, err := AppendRecord(nil, rec, 0)
		if err != nil {
			t.Fatal(err)
		}
		check.Add(value)
	}
	return check.Err()
}

func TestFormatCheckNamesAnUnsupportedLevel(t *testing.T) {
	t.Parallel()
	for name, highest := range map[string]int16{
		"future.version": 0, FeatureGroup: 1, FeatureMetadataVersion: int16(LevelLatest),
		extension.FormatLevelName: int16(extension.LatestFormatLevel),
	} {
		upgrade := &FeatureLevelRecord{Name: name, FeatureLevel: highest + 1}
		want := fmt.Sprint("level ", highest+1)
		if err := checkFormat(t, upgrade); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error that names %s", name, err, want)
		}
		if err := checkFormat(t, upgrade, &FeatureLevelRecord{Name: name, FeatureLevel: highest}); err != nil {
			t.Errorf("%s: got %v after the downgrade, want no error", name, err)
		}
	}
}

func TestMetaPropertiesOfALaterFormatLevelAreRejected(t *testing.T) {
	t.Parallel()
	for level, wantAccepted := range map[string]bool{"1": true, "2": false, "0": false, "x": false} {
		_, err := ParseMetaProperties([]byte("version=1\ncluster.id=c\nnode.id=1\nstele.format.level=" + level))
		if accepted := err == nil; accepted != wantAccepted {
			t.Errorf("level %s: error %v, want accepted: %v", level, err, wantAccepted)
		}
	}
}
