package metadata

import "slices"

// Names of features.
const (
	FeatureMetadataVersion = "metadata.version"
	FeatureKRaftVersion    = "kraft.version"
	FeatureTransaction     = "transaction.version"
	FeatureGroup           = "group.version"
	FeatureELR             = "eligible.leader.replicas.version"
	FeatureShare           = "share.version"
	FeatureStreams         = "streams.version"
)

// Level is a level of metadata.version. The zero Level means that none is finalized yet.
type Level int16

// The metadata.version levels that introduce behavior. New clusters use LevelLatest.
const (
	LevelMin               Level = 7
	LevelScram             Level = 11
	LevelSkipISREpochBump  Level = 12
	LevelTransactions      Level = 13
	LevelDelegationTokens  Level = 14
	LevelControllerRecords Level = 15
	LevelDirectories       Level = 17
	LevelELR               Level = 23
	LevelELRByDefault      Level = 26
	LevelCordonedDirs      Level = 30
	LevelDeadLetters       Level = 31
	LevelCIDR              Level = 32
	LevelUnregisterCtl     Level = 33
	LevelLatest            Level = 33
)

// levels lists each metadata.version and whether it changed the metadata format, which prevents a downgrade across it.
var levels = []struct {
	level   Level
	name    string
	changed bool
}{
	{1, "3.0-IV1", true}, {2, "3.1-IV0", true}, {3, "3.2-IV0", true}, {4, "3.3-IV0", false}, {5, "3.3-IV1", true},
	{6, "3.3-IV2", true}, {7, "3.3-IV3", true}, {8, "3.4-IV0", true}, {9, "3.5-IV0", false}, {10, "3.5-IV1", false},
	{11, "3.5-IV2", true}, {12, "3.6-IV0", false}, {13, "3.6-IV1", true}, {14, "3.6-IV2", true}, {15, "3.7-IV0", true},
	{16, "3.7-IV1", false}, {17, "3.7-IV2", true}, {18, "3.7-IV3", false}, {19, "3.7-IV4", false},
	{20, "3.8-IV0", false},
	{21, "3.9-IV0", false}, {22, "4.0-IV0", false}, {23, "4.0-IV1", true}, {24, "4.0-IV2", false},
	{25, "4.0-IV3", false},
	{26, "4.1-IV0", false}, {27, "4.1-IV1", false}, {28, "4.2-IV0", false}, {29, "4.2-IV1", false},
	{30, "4.3-IV0", true},
	{31, "4.4-IV0", false}, {32, "4.4-IV1", true}, {33, "4.4-IV2", true},
}

// String returns the level's release name, such as "4.0-IV1", or "unknown".
func (l Level) String() string {
	if l < 1 || int(l) > len(levels) {
		return "unknown"
	}
	return levels[l-1].name
}

// Supported reports whether this release can run at the level.
func (l Level) Supported() bool { return l >= LevelMin && l <= LevelLatest }

// DowngradeLosesMetadata reports whether a level in (to, from] changed the metadata format.
func DowngradeLosesMetadata(from, to Level) bool {
	for _, l := range levels {
		if l.level > to && l.level <= from && l.changed {
			return true
		}
	}
	return false
}

// RecordVersion returns the version at which to write rec: the highest that the level allows or, for a
// BrokerRegistrationChangeRecord, the lowest that can express it.
func (l Level) RecordVersion(rec Record) int16 {
	switch r := rec.(type) {
	case *RegisterBrokerRecord:
		switch {
		case l >= LevelCordonedDirs:
			return 4
		case l >= LevelDirectories:
			return 3
		case l >= 8:
			return 2
		}
		return 1
	case *PartitionRecord, *PartitionChangeRecord:
		switch {
		case l >= LevelELR:
			return 2
		case l >= LevelDirectories:
			return 1
		}
		return 0
	case *BrokerRegistrationChangeRecord:
		switch {
		case r.CordonedLogDirs != nil:
			return 3
		case len(r.LogDirs) > 0:
			return 2
		case r.InControlledShutdown != 0:
			return 1
		}
		return 0
	}
	return 0
}

// Feature describes a feature's supported levels and its default for new clusters (KIP-584).
type Feature struct {
	Name     string
	Min, Max int16
	Default  int16
	// From is the lowest metadata.version at which a new cluster uses Default.
	From Level
}

// SupportedFeatures returns the features that this release advertises, sorted by name.
// Stele can change voters at either kraft.version, so it stores an upgrade of that feature as a FeatureLevelRecord,
// which Kafka nodes skip.
func SupportedFeatures() []Feature { return slices.Clone(features) }

var features = []Feature{
	{FeatureELR, 0, 1, 1, LevelELRByDefault},
	{FeatureGroup, 0, 1, 1, 22},
	{FeatureKRaftVersion, 0, 1, 0, LevelMin},
	{FeatureMetadataVersion, int16(LevelMin), int16(LevelLatest), int16(LevelLatest), LevelMin},
	{FeatureShare, 0, 2, 2, 28},
	{FeatureStreams, 0, 1, 1, 29},
	{FeatureTransaction, 0, 2, 2, 24},
}

// SupportedFeature returns a feature by name, or the range 0 to 0 and false if it is not advertised.
func SupportedFeature(name string) (Feature, bool) {
	for _, f := range features {
		if f.Name == name {
			return f, true
		}
	}
	return Feature{Name: name}, false
}
