package metadata

import (
	"encoding/json"
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// MetaProperties is the content of a directory's meta.properties file. Absent keys have zero values.
type MetaProperties struct {
	// Version is 1, or 0 for directories of a cluster that once had ZooKeeper.
	Version     int
	ClusterID   string
	NodeID      *int32
	DirectoryID kafka.UUID
}

// MetaPropertiesError reports an invalid or missing key in meta.properties.
type MetaPropertiesError struct {
	Key    string
	Value  string
	Reason string
}

func (e *MetaPropertiesError) Error() string {
	return fmt.Sprintf("meta.properties: %s=%q: %s", e.Key, e.Value, e.Reason)
}

// ParseMetaProperties decodes meta.properties of version 0 or 1. Invalid values, including a reserved directory.id
// and the format level of a later release, return *MetaPropertiesError.
func ParseMetaProperties(text []byte) (MetaProperties, error) {
	values := map[string]string{}
	for _, p := range config.ParseProperties(string(text)) {
		values[p.Key] = p.Value
	}
	var m MetaProperties
	// The level comes first, because a later level may have changed the other keys.
	if text, ok := values[extension.FormatLevelName]; ok {
		level, err := strconv.Atoi(text)
		if err != nil || level < 1 {
			return m, &MetaPropertiesError{extension.FormatLevelName, text, "must be a number of 1 or more"}
		}
		if err := extension.FormatLevel(level).Check(); err != nil {
			return m, &MetaPropertiesError{extension.FormatLevelName, text, err.Error()}
		}
	}
	switch v := values["version"]; v {
	case "", "0":
	case "1":
		m.Version = 1
	default:
		return m, &MetaPropertiesError{"version", v, "must be 0 or 1"}
	}
	m.ClusterID = values["cluster.id"]
	if !utf8.ValidString(m.ClusterID) {
		return m, &MetaPropertiesError{"cluster.id", m.ClusterID, "is not valid UTF-8"}
	}
	nodeKey := [...]string{"broker.id", "node.id"}[m.Version]
	if text, ok := values[nodeKey]; ok {
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil || n < 0 {
			return m, &MetaPropertiesError{nodeKey, text, "must be a number of 0 or more"}
		}
		m.NodeID = new(int32(n))
	}
	if m.Version == 1 && m.ClusterID == "" {
		return m, &MetaPropertiesError{"cluster.id", "", "is required"}
	}
	if m.Version == 1 && m.NodeID == nil {
		return m, &MetaPropertiesError{"node.id", "", "is required"}
	}
	if text, ok := values["directory.id"]; ok {
		id, err := kafka.ParseUUID(text)
		if err != nil {
			return m, &MetaPropertiesError{"directory.id", text, err.Error()}
		}
		if id.Reserved() {
			return m, &MetaPropertiesError{"directory.id", text, "is a reserved id"}
		}
		m.DirectoryID = id
	}
	return m, nil
}

// Format encodes the file at m.Version.
func (m MetaProperties) Format() []byte {
	props := []config.Property{{Key: "version", Value: strconv.Itoa(m.Version)}}
	if m.ClusterID != "" {
		props = append(props, config.Property{Key: "cluster.id", Value: m.ClusterID})
	}
	if m.NodeID != nil {
		key := [...]string{"broker.id", "node.id"}[m.Version]
		props = append(props, config.Property{Key: key, Value: strconv.Itoa(int(*m.NodeID))})
	}
	if m.DirectoryID != kafka.ZeroUUID {
		props = append(props, config.Property{Key: "directory.id", Value: m.DirectoryID.String()})
	}
	return []byte(config.FormatProperties(props))
}

// QuorumState is the content of the quorum-state file: a member's epoch, vote and leader. An ID of -1 means none.
type QuorumState struct {
	LeaderID    int32
	LeaderEpoch int32
	VotedID     int32
	// VotedDirectoryID is kept at version 1 only.
	VotedDirectoryID kafka.UUID
	// CurrentVoters is kept at version 0 only.
	CurrentVoters []int32
	DataVersion   int16
}

type quorumStateV0 struct {
	ClusterID     string        `json:"clusterId"`
	LeaderID      int32         `json:"leaderId"`
	LeaderEpoch   int32         `json:"leaderEpoch"`
	VotedID       int32         `json:"votedId"`
	AppliedOffset int64         `json:"appliedOffset"`
	CurrentVoters []quorumVoter `json:"currentVoters"`
	DataVersion   int16         `json:"data_version"`
}

type quorumVoter struct {
	VoterID int32 `json:"voterId"`
}

type quorumStateV1 struct {
	LeaderID         int32      `json:"leaderId"`
	LeaderEpoch      int32      `json:"leaderEpoch"`
	VotedID          int32      `json:"votedId"`
	VotedDirectoryID kafka.UUID `json:"votedDirectoryId"`
	DataVersion      int16      `json:"data_version"`
}

// QuorumStateError reports an invalid quorum-state file.
type QuorumStateError struct{ Reason string }

func (e *QuorumStateError) Error() string { return "quorum-state: " + e.Reason }

// ParseQuorumState reads the file at data_version 0 or 1.
func ParseQuorumState(text []byte) (QuorumState, error) {
	var version struct {
		DataVersion *int16 `json:"data_version"`
	}
	if err := json.Unmarshal(text, &version); err != nil {
		return QuorumState{}, &QuorumStateError{err.Error()}
	}
	if version.DataVersion == nil {
		return QuorumState{}, &QuorumStateError{"data_version is missing"}
	}
	switch *version.DataVersion {
	case 0:
		v := quorumStateV0{LeaderID: -1, VotedID: -1}
		if err := json.Unmarshal(text, &v); err != nil {
			return QuorumState{}, &QuorumStateError{err.Error()}
		}
		q := QuorumState{LeaderID: v.LeaderID, LeaderEpoch: v.LeaderEpoch, VotedID: v.VotedID}
		for _, voter := range v.CurrentVoters {
			q.CurrentVoters = append(q.CurrentVoters, voter.VoterID)
		}
		return q, nil
	case 1:
		v := quorumStateV1{LeaderID: -1, VotedID: -1}
		if err := json.Unmarshal(text, &v); err != nil {
			return QuorumState{}, &QuorumStateError{err.Error()}
		}
		return QuorumState{
			LeaderID: v.LeaderID, LeaderEpoch: v.LeaderEpoch, VotedID: v.VotedID, VotedDirectoryID: v.VotedDirectoryID,
			DataVersion: 1,
		}, nil
	}
	return QuorumState{}, &QuorumStateError{fmt.Sprintf("data_version is %d, must be 0 or 1", *version.DataVersion)}
}

// Format encodes the file as one line of JSON, at q.DataVersion.
func (q QuorumState) Format() []byte {
	var v any
	if q.DataVersion == 0 {
		voters := make([]quorumVoter, 0, len(q.CurrentVoters))
		for _, id := range q.CurrentVoters {
			voters = append(voters, quorumVoter{id})
		}
		v = quorumStateV0{LeaderID: q.LeaderID, LeaderEpoch: q.LeaderEpoch, VotedID: q.VotedID, CurrentVoters: voters}
	} else {
		v = quorumStateV1{q.LeaderID, q.LeaderEpoch, q.VotedID, q.VotedDirectoryID, q.DataVersion}
	}
	out, err := json.Marshal(v)
	if err != nil {
		panic("metadata: quorum-state: " + err.Error()) // plain fields always marshal
	}
	return out
}

// BootstrapRecords returns the initial feature levels of a cluster formatted at level, with metadata.version first.
func BootstrapRecords(level Level) []Record {
	out := []Record{&FeatureLevelRecord{Name: FeatureMetadataVersion, FeatureLevel: int16(level)}}
	for _, f := range features {
		if f.Name != FeatureMetadataVersion && f.Name != FeatureKRaftVersion && f.Default > 0 && level >= f.From {
			if f.Name == FeatureShare && level < LevelDeadLetters {
				f.Default = 1
			}
			out = append(out, &FeatureLevelRecord{Name: f.Name, FeatureLevel: f.Default})
		}
	}
	return out
}
