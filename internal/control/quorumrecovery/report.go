// Package quorumrecovery computes the metadata of a new controller quorum after the old one has lost its majority.
//
// The input is one [Report] for each surviving node. The newest copy of the metadata among them may still be behind
// the lost quorum, so [New] trusts it for settings, but takes topics, replicas and leaders from the brokers' disks,
// and ACLs and users from the latest restore point if that is newer. It also skips ahead every counter that the lost
// quorum may have advanced. The package does no IO. docs/design/quorum-recovery.md gives the reasoning.
package quorumrecovery

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// ReportVersion is the format version of a Report.
const ReportVersion = 1

// Report describes the disks of a stopped node.
type Report struct {
	Version   int       `json:"version"`
	ClusterID string    `json:"cluster"`
	Node      int32     `json:"node"`
	Time      time.Time `json:"time"`
	// Controller is set if the node has that role.
	Controller bool `json:"controller"`
	// QuorumEpoch is the highest quorum epoch recorded on the node's disks.
	QuorumEpoch       int32      `json:"quorumEpoch"`
	MetadataDirectory kafka.UUID `json:"metadataDirectory"`
	// LogDirectories is empty if the node does not have the broker role.
	LogDirectories []kafka.UUID `json:"logDirectories"`
	Replicas       []Replica    `json:"replicas"`
	// TopicDefaults has the settings with which the broker creates each internal topic, and under "" any other topic.
	TopicDefaults map[string]TopicDefaults `json:"topicDefaults,omitempty"`
	// MetadataError is set if a copy of the metadata exists but is unreadable.
	MetadataError string `json:"metadataError,omitempty"`
	// Metadata is nil if the node has no copy. It includes credentials.
	Metadata *metadata.Copy `json:"metadata"`
}

// Replica is a partition directory.
type Replica struct {
	Topic     string     `json:"topic"`
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	Directory kafka.UUID `json:"directory"`
	EndOffset int64      `json:"endOffset"`
	// LastEpoch is the leader epoch of the last record, or -1 if unknown.
	LastEpoch int32 `json:"lastEpoch"`
	// HighWatermark is the checkpointed high watermark, at most EndOffset, or 0 if unknown.
	HighWatermark int64 `json:"highWatermark"`
	// CommittedEpoch is the leader epoch of the last record below HighWatermark, or -1 if unknown.
	CommittedEpoch int32 `json:"committedEpoch"`
	// Uncommitted lists the leader epochs that have records, but none below a known high watermark.
	Uncommitted []leaderepoch.Entry `json:"uncommitted,omitempty"`
	// Remote is set if some of the replica's records are only in remote storage.
	Remote bool `json:"remote,omitempty"`
}

// TopicDefaults are the settings for a topic that is on the disks but not in the metadata.
type TopicDefaults struct {
	Partitions        int32             `json:"partitions"`
	ReplicationFactor int               `json:"replicationFactor"`
	Configs           map[string]string `json:"configs,omitempty"`
}
