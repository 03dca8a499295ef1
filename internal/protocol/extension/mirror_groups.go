package extension

import "github.com/stelelog/stele/internal/base/kafka"

// This file has the state of the groups that a link copies. See "Groups" in docs/design/mirroring.md.

// GroupsState is the progress of a source's groups in some topics. It is also a schema of package schema.
type GroupsState struct {
	// Topics has the IDs of the topics that the state describes. Offsets in other topics are ignored.
	Topics []kafka.UUID `json:"topics"`
	Groups []GroupState `json:"groups"`
	// Complete is set if a group that Groups lacks has no offset in Topics. Otherwise nothing is known about such a group.
	Complete bool `json:"complete,omitempty"`
	// Point is the ID of the restore point to which a forced promotion takes Topics, or empty.
	Point string `json:"point,omitempty"`
}

// GroupState is the progress of one group.
type GroupState struct {
	Group string `json:"group"`
	// Share is set for a share group (KIP-932).
	Share bool `json:"share,omitempty"`
	// Offsets omits the partitions in which the group has no offset.
	Offsets []GroupOffset `json:"offsets"`
}

// GroupOffset is a group's committed offset in a partition, or the start offset of a share group.
type GroupOffset struct {
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	// Offset is -1 if the source has not returned it.
	Offset int64 `json:"offset"`
	// LeaderEpoch and Metadata are as committed. A share group has neither.
	LeaderEpoch int32  `json:"leaderEpoch"`
	Metadata    string `json:"metadata,omitempty"`
	// Deliveries has a share group's acknowledgements and delivery counts from Offset on, sorted. Kafka's APIs for
	// clients do not return them.
	Deliveries []DeliveryRange `json:"deliveries,omitempty"`
}

// DeliveryRange has the offsets from First to Last, inclusive, with the same delivery state and delivery count.
type DeliveryRange struct {
	First int64 `json:"firstOffset"`
	Last  int64 `json:"lastOffset"`
	// State has the values of WriteShareGroupState.
	State int8  `json:"deliveryState"`
	Count int16 `json:"deliveryCount"`
}

// CopyOffsets asks a broker to store offsets of a link's source in the groups that the broker coordinates. An offset
// of -1 removes an earlier copy. It requires CLUSTER_ACTION, so that the brokers need no ACLs on the groups.
type CopyOffsets struct {
	// Point is GroupsState.Point. A topic in the state promoting accepts only the offsets of its own restore point.
	Point  string       `json:"point,omitempty"`
	Link   string       `json:"link"`
	Groups []GroupState `json:"groups"`
}

// RejectedCopy is a group of a CopyOffsets request whose offsets were not all accepted.
type RejectedCopy struct {
	Group     string `json:"group"`
	Error     string `json:"error"`
	Retriable bool   `json:"retriable,omitempty"`
}

// OffsetOrigin says who has last changed a group's offset in a mirror.
type OffsetOrigin string

// The origins.
const (
	// OffsetCopied is an offset that a link has stored.
	OffsetCopied OffsetOrigin = "copied"
	// OffsetSetOnMirror is an offset that a consumer or a person has set since the topic became a mirror. No link
	// changes it.
	OffsetSetOnMirror OffsetOrigin = "mirror"
	// OffsetSetBeforeReversal is an offset that was set before the topic was last reversed. The link replaces it.
	OffsetSetBeforeReversal OffsetOrigin = "before-reversal"
)

// LocalGroups has the groups that one broker coordinates, with their offsets in the topics of a link.
type LocalGroups struct {
	// Coordinators counts the partitions of __consumer_offsets that the broker has read.
	Coordinators int          `json:"coordinators"`
	Groups       []LocalGroup `json:"groups"`
}

// LocalGroup is a group in the cluster that has the link.
type LocalGroup struct {
	Group      string        `json:"group"`
	Share      bool          `json:"share,omitempty"`
	HasMembers bool          `json:"hasMembers,omitempty"`
	Offsets    []LocalOffset `json:"offsets"`
}

// LocalOffset is an offset of a LocalGroup. It has no Deliveries.
type LocalOffset struct {
	GroupOffset
	Origin OffsetOrigin `json:"origin"`
	// Finished counts the records from Offset on that a share group has acknowledged or archived.
	Finished int32 `json:"finished,omitempty"`
}

// MirrorDifference is something in which this cluster differs from a link's source.
type MirrorDifference struct {
	// Kind and Name are as in a MirrorProblem.
	Kind string `json:"kind"`
	Name string `json:"name,omitempty"`
	// Detail names its subject, and says what to do.
	Detail string `json:"detail"`
	// Blocks is set if a planned promotion must not go ahead.
	Blocks bool `json:"blocks"`
	// Passes is set if the link removes the difference by itself, once nothing changes at the source.
	Passes bool `json:"passes,omitempty"`
}
