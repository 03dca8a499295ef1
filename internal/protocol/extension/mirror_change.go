package extension

import "github.com/stelelog/stele/internal/base/kafka"

// This file has the requests that change links and mirrored topics, and the one that makes a broker contact a source.

// MirrorAction is what a MirrorChange does.
type MirrorAction string

// The actions on a link.
const (
	MirrorCreate MirrorAction = "create"
	MirrorUpdate MirrorAction = "update"
	MirrorDelete MirrorAction = "delete"
	// MirrorNewAttempt begins an attempt to promote or demote. The requests of all earlier attempts are rejected from then
	// on, so it also cancels them.
	MirrorNewAttempt MirrorAction = "prepare"
)

// The actions on topics.
const (
	MirrorPause  MirrorAction = "pause"
	MirrorResume MirrorAction = "resume"
	// MirrorTruncate is MirrorResume, except that failed topics rewind first. A topic that the source has created again is deleted.
	MirrorTruncate MirrorAction = "truncate"
	// MirrorPromote is a planned promotion, for which the client has done the checks.
	MirrorPromote MirrorAction = "promote"
	MirrorForce   MirrorAction = "force"
	// MirrorGoBack precedes a MirrorForce that goes back to a restore point. Without MirrorTarget.Point it stops the
	// copying, so that the point no longer changes. With it, the leaders then truncate their logs.
	MirrorGoBack MirrorAction = "go-back"
	// MirrorReverse turns writable topics into mirrors of the link's source.
	MirrorReverse MirrorAction = "reverse"
	// MirrorDemote makes promoted topics follow again. The client has stopped their writes, and found no local record.
	MirrorDemote MirrorAction = "demote"
)

// MirrorChange is an operator's request to the controller. It is applied completely or not at all, and repeating it
// succeeds, except for MirrorDelete. It requires ALTER on the cluster.
type MirrorChange struct {
	Link   string       `json:"link"`
	Action MirrorAction `json:"action"`
	// Definition is required by MirrorCreate and MirrorUpdate. MirrorReverse may have one, to create or update the
	// link.
	Definition *MirrorDefinition `json:"definition,omitempty"`
	Topics     []MirrorTarget    `json:"topics,omitempty"`
	// WholeLink makes an action on topics change the state of the link too.
	WholeLink bool `json:"wholeLink,omitempty"`
	// Attempt is required by MirrorPromote and MirrorDemote, and must be the link's latest.
	Attempt int64 `json:"attempt,omitempty"`
	// Switchover is set for a MirrorPromote after which the source's producers continue here. CoordinatorEpoch is then the
	// highest epoch of the source's transaction coordinators.
	Switchover       bool  `json:"switchover,omitempty"`
	CoordinatorEpoch int32 `json:"coordinatorEpoch,omitempty"`
}

// MirrorDefinition is what an operator specifies about a link.
type MirrorDefinition struct {
	MirrorSettings
	SourceClusterID string `json:"sourceClusterId,omitempty"`
	// Properties are the client properties, with the content of their files. If it is nil, an existing link keeps its
	// own, and then accepts no new address.
	Properties map[string]string `json:"properties"`
}

// MirrorTarget is a topic of a MirrorChange.
type MirrorTarget struct {
	ID kafka.UUID `json:"id"`
	// StateEpoch is the one that the client has seen, or 0 for a topic that was never mirrored.
	StateEpoch int32 `json:"stateEpoch"`
	// Point is for MirrorGoBack. With MirrorForce, it says that the groups have been set to that point.
	Point *PointTarget `json:"restorePoint,omitempty"`
	// SourceEpoch is the highest leader epoch of the source's partitions. Only MirrorReverse uses it.
	SourceEpoch int32 `json:"sourceLeaderEpoch,omitempty"`
	// SharedEnds has, by partition, the first offset that the source has not mirrored from this cluster, or -1. Only
	// MirrorReverse uses it.
	SharedEnds []int64 `json:"sharedEndOffsets,omitempty"`
	// SourceEnds has, by partition, the end offsets of a source whose writes are stopped. Only MirrorPromote uses it.
	SourceEnds []int64 `json:"sourceEndOffsets,omitempty"`
	// GapEnds has, by partition, the lowest offset that a new record may get (P20). Only MirrorForce uses it.
	GapEnds []int64 `json:"gapEnds,omitempty"`
}

// MirrorReport is what a broker has found at a source or in its partitions. The controller ignores the parts that are
// out of date. It requires CLUSTER_ACTION.
type MirrorReport struct {
	Broker int32 `json:"broker"`
	// Link and LinkEpoch are those from which Sources and the ACLs were computed.
	Link      string             `json:"link,omitempty"`
	LinkEpoch int32              `json:"linkEpoch,omitempty"`
	Sources   []MirrorSourceNews `json:"sources,omitempty"`
	// AddACLs has ACLs of the source, and RemoveACLs the IDs of their copies that the source no longer has.
	AddACLs    []MirrorACL  `json:"addAcls,omitempty"`
	RemoveACLs []kafka.UUID `json:"removeAcls,omitempty"`
	// Access is that of a standby's source.
	Access *Access `json:"access,omitempty"`
	// Principal is that of the broker. The controller sets it.
	Principal string `json:"-"`
	// GroupSettings has, by group, all settings that the group should have.
	GroupSettings map[string]map[string]string `json:"groupSettings,omitempty"`
	// Leaders has partitions that the broker leads, sorted by topic.
	Leaders []MirrorPartition `json:"leaders,omitempty"`
}

// MirrorSourceNews says how a topic of the source differs from what the metadata has. Zero values mean no difference.
type MirrorSourceNews struct {
	Topic string     `json:"topic"`
	ID    kafka.UUID `json:"id"`
	// StateEpoch is 0 for a topic that is to be created.
	StateEpoch int32 `json:"stateEpoch"`
	// Partitions is the number that the mirror should have, and SourceEpoch the highest leader epoch at the source.
	Partitions        int32 `json:"partitions,omitempty"`
	ReplicationFactor int16 `json:"replicationFactor,omitempty"`
	SourceEpoch       int32 `json:"sourceLeaderEpoch,omitempty"`
	// Settings has the overrides to set, and nil for those to remove.
	Settings map[string]*string `json:"settings,omitempty"`
	Failure  *MirrorFailure     `json:"failure,omitempty"`
	// CompactionConfirmed is set if the source still has the settings for which the mirror's compaction waits.
	CompactionConfirmed bool `json:"compactionConfirmed,omitempty"`
	// SourceEnds has the end offsets of a promoted topic's source, by partition.
	SourceEnds []int64 `json:"sourceEndOffsets,omitempty"`
}

// MirrorACL is an ACL, with the codes of the protocol.
type MirrorACL struct {
	ResourceType   int8   `json:"resourceType"`
	ResourceName   string `json:"resourceName"`
	PatternType    int8   `json:"patternType"`
	Principal      string `json:"principal"`
	Host           string `json:"host"`
	Operation      int8   `json:"operation"`
	PermissionType int8   `json:"permissionType"`
}

// MirrorChanged is the response to a MirrorChange or a MirrorReport.
type MirrorChanged struct {
	// MetadataOffset is an offset of the metadata log at which the changes are included.
	MetadataOffset int64 `json:"metadataOffset"`
	// After MirrorNewAttempt, Attempt is the new attempt, and Unpromoted has the link's topics that are read-only.
	Attempt    int64        `json:"attempt,omitempty"`
	Unpromoted []kafka.UUID `json:"unpromoted,omitempty"`
	// Notes has what has changed. The broker that receives the response records an event for each.
	Notes []MirrorNote `json:"notes,omitempty"`
	// Problems has the parts of a MirrorReport that were rejected.
	Problems []MirrorProblem `json:"problems,omitempty"`
}

// MirrorNote is one change of a link or of a mirrored topic.
type MirrorNote struct {
	// Reason is that of the event.
	Reason    string `json:"reason"`
	Link      string `json:"link"`
	Topic     string `json:"topic,omitempty"`
	Partition *int32 `json:"partition,omitempty"`
	Detail    string `json:"detail,omitempty"`
	// Group is the group whose settings have changed, and ACL the ACL that was created or deleted.
	Group string     `json:"group,omitempty"`
	ACL   *MirrorACL `json:"acl,omitempty"`
	// User is the user whose password was set or deleted, and Quota the quota that has changed; its value is 0 after a removal.
	User  string `json:"user,omitempty"`
	Quota *Quota `json:"quota,omitempty"`
	// From and To are the offsets of records that were not mirrored.
	From int64 `json:"from,omitempty"`
	To   int64 `json:"to,omitempty"`
}

// MirrorProbe asks a broker to contact a source now. It requires ALTER on the cluster.
type MirrorProbe struct {
	Link string `json:"link"`
	// Definition, unless it is nil, is used instead of the link's, which need not exist.
	Definition *MirrorDefinition `json:"definition,omitempty"`
	// Sync first copies topics, settings, group offsets and ACLs. Only the broker that runs the link can do that.
	Sync bool `json:"sync,omitempty"`
	// Ends asks for the offsets of the link's topics, and Promotions for the source's own promoted topics.
	Ends       bool `json:"ends,omitempty"`
	Promotions bool `json:"promotions,omitempty"`
	// Compare names mirrored topics whose groups and settings are to be compared with the source's. Only the broker that
	// runs the link can do that.
	Compare []kafka.UUID `json:"compare,omitempty"`
}

// MirrorSource is the response to a MirrorProbe.
type MirrorSource struct {
	// Error is why the source could not be used. Nothing else is set then.
	Error     string `json:"error,omitempty"`
	ClusterID string `json:"clusterId,omitempty"`
	// Topics has the source's topics that the link selects or has mirrored, sorted by name.
	Topics []SourceTopic `json:"topics,omitempty"`
	// After a sync, Problems has what was not copied. OffsetsPending says why some group offsets may be out of date,
	// and ActiveGroups names the groups with mirrored offsets that still have members at the source.
	Problems       []MirrorProblem `json:"problems,omitempty"`
	OffsetsPending string          `json:"offsetsPending,omitempty"`
	ActiveGroups   []string        `json:"activeGroups,omitempty"`
	// Differences is the result of MirrorProbe.Compare.
	Differences []MirrorDifference `json:"differences,omitempty"`
	// With MirrorProbe.Ends, IsStele is set if the source serves Stele's own calls, and HasHandover if it shows the link a
	// handover that is in effect.
	IsStele     bool `json:"isStele,omitempty"`
	HasHandover bool `json:"hasHandover,omitempty"`
}

// SourceTopic is a topic at the source.
type SourceTopic struct {
	Topic      string     `json:"topic"`
	ID         kafka.UUID `json:"id"`
	Partitions int32      `json:"partitions"`
	// LeaderEpoch is the highest one of the partitions.
	LeaderEpoch int32 `json:"leaderEpoch"`
	// Ends and StableEnds have the high watermarks and the last stable offsets by partition, if they were requested.
	Ends       []int64 `json:"endOffsets,omitempty"`
	StableEnds []int64 `json:"stableEndOffsets,omitempty"`
	// LogEnds has the leaders' log end offsets in the same way. Each is -1 if the source has not returned it.
	LogEnds []int64 `json:"logEndOffsets,omitempty"`
	// Starts has the log start offsets in the same way.
	Starts []int64 `json:"startOffsets,omitempty"`
	// Mirror is set if it was requested, the source is Stele, and the topic is or was a mirror there.
	Mirror *MirrorTopic `json:"mirror,omitempty"`
}
