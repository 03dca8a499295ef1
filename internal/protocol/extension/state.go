package extension

import "github.com/stelelog/stele/internal/base/kafka"

// StateChange changes the parts of metadata.ClusterState that are not nil, all in one record. No time may be negative.
type StateChange struct {
	// Incarnation is the one in which the cluster owns the remote store. It cannot be lowered, except from 0 to
	// metadata.RehearsalStoreEpoch together with BeginRestore.
	Incarnation *int64 `json:"incarnation,omitempty"`
	// RetentionPausedUntil is in Unix ms. 0 ends the pause.
	RetentionPausedUntil *int64 `json:"retentionPausedUntil,omitempty"`
	// PurgeBefore is in Unix ms. Records that were discarded earlier are deleted without waiting for the grace period.
	PurgeBefore *int64 `json:"purgeBefore,omitempty"`
	// Acknowledged replaces the findings that do not fail `stele doctor`. An entry is the finding's ID, a colon and the time
	// (Unix ms) at which the acknowledgement ends. An empty list that is not nil ends all acknowledgements.
	Acknowledged []string `json:"acknowledged,omitzero"`
	// BeginRestore keeps the applications of an empty cluster waiting, although the restore creates topics. It has no effect
	// on a cluster that is in use.
	BeginRestore bool `json:"beginRestore,omitempty"`
	// AdmitApplications ends the wait of an empty cluster that has found its backup, and the wait that BeginRestore began.
	AdmitApplications bool `json:"admitApplications,omitempty"`
	// Gaps has the partitions whose later records in the remote store are given up.
	Gaps []PartitionGap `json:"gaps,omitempty"`
}

// PartitionGap makes a partition continue at the offset End or later, in a new leader epoch (P20).
type PartitionGap struct {
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	End       int64      `json:"end"`
}
