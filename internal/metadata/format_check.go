package metadata

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// FormatCheck finds out whether this release can run on a metadata log. Unlike a Delta, it passes over records that
// this release cannot decode, which the log of a later release may have. The zero value is ready to use.
type FormatCheck struct {
	features           map[string]int16
	ofDevelopmentBuild bool
}

// formerStateSettings held state in development builds. A node that ignored them would end a retention pause or a restore.
var formerStateSettings = []string{
	"remote.log.restore.source", "remote.log.storage.incarnation", "log.retention.paused.until.ms",
	"stele.removed.log.directories",
}

// Add takes the next encoded record of a snapshot or of the log.
func (c *FormatCheck) Add(value []byte) {
	// The check runs at every start, so the many other records are not even decoded.
	if !isEncoded[*FeatureLevelRecord](value) && !isEncoded[*NoOpRecord](value) && !isEncoded[*ConfigRecord](value) {
		return
	}
	rec, _, _ := DecodeRecord(value) // the replay reports a malformed record
	switch r := rec.(type) {
	case *NoOpRecord:
		if _, _, err := r.private(); errors.Is(err, errDevelopmentBuild) {
			c.ofDevelopmentBuild = true
		}
	case *ConfigRecord:
		if r.Value != nil && slices.Contains(formerStateSettings, r.Name) {
			c.ofDevelopmentBuild = true
		}
	case *FeatureLevelRecord:
		if c.features == nil {
			c.features = map[string]int16{}
		}
		c.features[r.Name] = r.FeatureLevel
	}
}

// isEncoded reports whether value is the encoding of a record of type R. All record keys take one byte.
func isEncoded[R Record](value []byte) bool {
	var rec R
	return len(value) >= 2 && value[0] == frameVersion && int16(value[1]) == rec.RecordKey()
}

// Err returns an error that names the format or the finalized level which this release does not support, or nil.
func (c *FormatCheck) Err() error {
	if c.ofDevelopmentBuild {
		return errDevelopmentBuild
	}
	if err := extension.FormatLevel(c.features[extension.FormatLevelName]).Check(); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(c.features)) {
		supported, _ := SupportedFeature(name)
		if level := c.features[name]; level > supported.Max && name != extension.FormatLevelName {
			return fmt.Errorf("the feature %s is finalized at level %d, and this release supports it up to level %d; "+
				"upgrade Stele, or start the release that last ran here and downgrade the feature",
				name, level, supported.Max)
		}
	}
	return nil
}
