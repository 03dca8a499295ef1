package extension

import "fmt"

// FormatLevel numbers the states of all private formats together: those of the data directories, the metadata, the
// bucket, and the fields between nodes. A release reads every level up to LatestFormatLevel, and rejects a higher level
// before it changes anything.
type FormatLevel int

// The format levels. A number is never reused.
const (
	// FirstFormatLevel has the formats of the first release. A cluster or a directory that names no level is at this
	// level, so Apache Kafka's nodes and tools never see FormatLevelName.
	FirstFormatLevel FormatLevel = 1

	// LatestFormatLevel is the highest level that this release can read.
	LatestFormatLevel = FirstFormatLevel
)

// FormatLevelName is the feature (KIP-584) that holds a cluster's level, and the key of meta.properties that holds a
// directory's level.
const FormatLevelName = "stele.format.level"

// Check returns an error that names the level if this release cannot read it.
func (l FormatLevel) Check() error {
	if l > LatestFormatLevel {
		return fmt.Errorf("format level %d is from a later release of Stele, and this release reads up to level %d; "+
			"upgrade Stele", l, LatestFormatLevel)
	}
	return nil
}
