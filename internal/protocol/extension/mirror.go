package extension

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
)

// This file has the requests and responses of mirroring. See docs/design/mirroring.md. Unknown offsets, epochs and
// times are -1, and times are in Unix ms.

// MirrorState is the state of a mirrored topic or of a link.
type MirrorState string

// The states. A link is only ever following, paused or promoted.
const (
	// MirrorFollowing topics are read-only, and their leaders copy the source's records.
	MirrorFollowing MirrorState = "following"
	// MirrorPaused topics are read-only, and nothing is copied.
	MirrorPaused MirrorState = "paused"
	// MirrorFailed topics are read-only, keep their records, and need an operator.
	MirrorFailed MirrorState = "failed"
	// MirrorRewinding topics are read-only, and their leaders may truncate to the source's history.
	MirrorRewinding MirrorState = "rewinding"
	// MirrorPromoting topics are in a forced promotion that goes back to a restore point. They can be neither read nor
	// written, and nothing is copied.
	MirrorPromoting MirrorState = "promoting"
	// MirrorPromoted topics accept writes, and nothing is copied.
	MirrorPromoted MirrorState = "promoted"
)

// MirrorCause says why a topic cannot be mirrored any further.
type MirrorCause string

// The causes.
const (
	// MirrorSourceTruncated means that the source no longer has records that were mirrored, or has others at their
	// offsets.
	MirrorSourceTruncated MirrorCause = "source-truncated"
	// MirrorSourceRestored means that the source has other records in the same leader epoch, as after a restore.
	MirrorSourceRestored MirrorCause = "source-restored"
	// MirrorSourceRecreated means that the source's topic of this name has another ID now.
	MirrorSourceRecreated MirrorCause = "source-recreated"
	// MirrorSourceDeleted means that the source no longer has the topic.
	MirrorSourceDeleted MirrorCause = "source-deleted"
	// MirrorSourceFollows means that the source's topic is itself a mirror of this one.
	MirrorSourceFollows MirrorCause = "source-follows"
	// MirrorInvalidRecords means that the source has sent a batch that cannot be appended.
	MirrorInvalidRecords MirrorCause = "invalid-records"
)

// MirrorFailure is the reason for MirrorFailed. It is also stored in the metadata.
type MirrorFailure struct {
	Cause MirrorCause `json:"cause"`
	// Partition is -1 if the cause concerns the whole topic.
	Partition int32 `json:"partition"`
	// Detail is a sentence for the operator, with the offsets or IDs.
	Detail string `json:"detail"`
}

// SourceIsGone reports whether the source no longer has a topic with the mirror's ID. It is false for nil.
func (f *MirrorFailure) SourceIsGone() bool {
	return f != nil && (f.Cause == MirrorSourceDeleted || f.Cause == MirrorSourceRecreated)
}

// MissedRange has the offsets [From, To) that the source removed before they were copied. It is also stored in the
// metadata.
type MissedRange struct {
	Partition int32 `json:"partition"`
	From      int64 `json:"from"`
	To        int64 `json:"to"`
}

// AbortedTransaction is a transaction of the source that was open in a partition at its promotion. It is also stored in
// the metadata.
type AbortedTransaction struct {
	ProducerID  int64 `json:"producerId"`
	FirstOffset int64 `json:"firstOffset"`
}

// PromotedPartition says where the mirrored records of a partition end. It is also stored in the metadata.
type PromotedPartition struct {
	Partition int32 `json:"partition"`
	// End is the first offset that was not mirrored. It is -1 until the partition's leader has reported it.
	End int64 `json:"endOffset"`
	// SourceEnd is the highest end offset that the source has shown since the promotion, or -1. The source's records at
	// [End, SourceEnd) are not in this cluster.
	SourceEnd int64                `json:"sourceEndOffset"`
	Aborted   []AbortedTransaction `json:"abortedTransactions,omitempty"`
}

// Unmirrored returns the number of offsets that the source is known to have beyond the mirrored records.
func (p PromotedPartition) Unmirrored() int64 {
	if p.End < 0 {
		return 0
	}
	return max(p.SourceEnd-p.End, 0)
}

// MirrorPromotion describes the promotion of a topic. It is also stored in the metadata.
type MirrorPromotion struct {
	// Time is by the controller's clock.
	Time   int64 `json:"timestamp"`
	Forced bool  `json:"forced"`
	// PointTime is the time of the restore point to which a forced promotion has gone back, or 0.
	PointTime int64 `json:"restorePointTimestamp,omitempty" kafka:"tag=30"`
	// LeaderEpoch is the epoch that every partition got at the promotion. Mirrored records have lower ones.
	LeaderEpoch int32 `json:"leaderEpoch"`
	// Partitions is indexed by partition. It lacks those that were added here after the promotion. It also has those
	// that only the source had, once the source has shown them; their End is 0.
	Partitions []PromotedPartition `json:"partitions"`
	// Switchover is set if the source's producers continue in this cluster.
	Switchover bool `json:"switchover,omitempty" kafka:"tag=20"`
	// StoppedSource is set if the source was made read-only first.
	StoppedSource bool `json:"stoppedSource,omitempty" kafka:"tag=21"`
}

// Complete reports whether the end of every partition is known. It is false for nil.
func (p *MirrorPromotion) Complete() bool {
	return p != nil && !slices.ContainsFunc(p.Partitions, func(p PromotedPartition) bool { return p.End < 0 })
}

// MirrorQuery selects what a MirrorStatus has.
type MirrorQuery struct {
	// Link selects one link, and Topics some topics by name. If they are empty, all are selected.
	Link   string   `json:"link,omitempty"`
	Topics []string `json:"topics,omitempty"`
}

// MirrorStatus is one broker's view of mirroring.
type MirrorStatus struct {
	// MetadataOffset is the offset of the broker's metadata, from which Links and Topics are.
	MetadataOffset int64 `json:"metadataOffset"`
	// Links is empty unless the client has DESCRIBE on the cluster.
	Links []MirrorLinkStatus `json:"links,omitempty"`
	// Handovers needs that too. It has the writes that this cluster has stopped for the links of other clusters.
	Handovers []HandoverStatus `json:"handovers,omitempty"`
	// Topics has the mirrored and promoted topics that the client may describe, and Partitions those of their
	// partitions that the broker leads.
	Topics     []MirrorTopic     `json:"topics,omitempty"`
	Partitions []MirrorPartition `json:"partitions,omitempty"`
}

// MirrorSettings are the settings of a link that are no secret.
type MirrorSettings struct {
	// Bootstrap has the source's bootstrap servers as HOST:PORT.
	Bootstrap []string `json:"bootstrapServers"`
	// Topics and Groups are regular expressions (RE2) that must match a whole name. An empty one matches every name.
	Topics string `json:"topics,omitempty"`
	Groups string `json:"groups,omitempty"`
	// ACLs is set if the ACLs of the mirrored topics and groups are copied.
	ACLs bool `json:"acls,omitempty"`
	// BytesPerSecond limits what all brokers together fetch from the source. 0 means no limit.
	BytesPerSecond int64 `json:"bytesPerSecond,omitempty"`
	// RetentionMs is the age at which a mirror with cleanup.policy=delete removes records that the source still has. 0
	// means never.
	RetentionMs int64 `json:"retentionMs,omitempty" kafka:"tag=0"`
	// Standby is set if the link also keeps the cluster's Access equal to that of its source, which must be Stele. Topics, Groups
	// and ACLs are then empty.
	Standby bool `json:"standby,omitempty" kafka:"tag=1"`
}

// MirrorLinkStatus describes a link, without its client properties.
type MirrorLinkStatus struct {
	Name  string      `json:"name"`
	State MirrorState `json:"state"`
	MirrorSettings
	SourceClusterID string `json:"sourceClusterId"`
	// Broker runs the link, and is -1 if no broker is unfenced. Only that broker sets Sync.
	Broker int32       `json:"broker"`
	Sync   *MirrorSync `json:"sync,omitempty"`
	// Point is set by the same broker, while the link has read-only topics.
	Point *MirrorPointStatus `json:"restorePoint,omitempty"`
}

// MirrorSync is the result of the latest attempt to copy topics, settings, group offsets and ACLs from the source.
type MirrorSync struct {
	// LastContact is when the source last responded, or -1.
	LastContact int64 `json:"lastContactTimestamp"`
	// Error is why the source cannot be used now. It is empty if the latest attempt reached it.
	Error string `json:"error,omitempty"`
	// Problems has what was not copied although the source responded.
	Problems []MirrorProblem `json:"problems,omitempty"`
	// Omissions has a sentence for each thing that the source has and that a link does not copy by design, such as a
	// setting that Stele lacks.
	Omissions []string `json:"omissions,omitempty"`
	// Groups counts the groups whose offsets follow the source's.
	Groups int `json:"groups"`
	// PromotedAndGone counts the promoted topics that the source no longer has.
	PromotedAndGone int `json:"promotedTopicsGone,omitempty"`
	// SourceFollows is set if the source has become a mirror of the promoted topics. It has then discarded its later records.
	SourceFollows bool `json:"sourceFollows,omitempty"`
}

// MirrorProblem is something at the source that a link has selected and does not copy.
type MirrorProblem struct {
	// Kind is "topic", "settings", "group", "group-settings", "acls" or "access". Name is that of the topic or group, if it
	// concerns only one.
	Kind   string `json:"kind"`
	Name   string `json:"name,omitempty"`
	Detail string `json:"detail"`
}

// MirrorTopic is what the metadata has about a mirrored or promoted topic.
type MirrorTopic struct {
	Topic           string      `json:"topic"`
	ID              kafka.UUID  `json:"topicId"`
	Partitions      int32       `json:"partitionCount"`
	Link            string      `json:"link"`
	SourceClusterID string      `json:"sourceClusterId"`
	State           MirrorState `json:"state"`
	// AtPoint is set in MirrorPromoting once all partitions are truncated to the restore point.
	AtPoint bool `json:"atRestorePoint,omitempty"`
	// StateEpoch increases with every change of State.
	StateEpoch int32            `json:"stateEpoch"`
	Failure    *MirrorFailure   `json:"failure,omitempty"`
	Missed     []MissedRange    `json:"missed,omitempty"`
	Promotion  *MirrorPromotion `json:"promotion,omitempty"`
	// WasReversed is set if the topic has accepted writes in this cluster before it became a mirror.
	WasReversed bool `json:"wasReversed,omitempty"`
}

// Kept reports whether the source has deleted the topic, and this cluster keeps its read-only copy. That is no fault.
func (t MirrorTopic) Kept() bool { return t.Failure != nil && t.Failure.Cause == MirrorSourceDeleted }

// MirrorPartition is a leader's view of a partition of a mirrored or promoted topic. The broker also passes on to the
// controller what the metadata lacks of it: Failure, Missed, Rewound, Promoted, and a SourceEpoch that has come near.
type MirrorPartition struct {
	Topic     string     `json:"topic"`
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	// State and StateEpoch are those of the topic in the metadata on which the leader has acted.
	State      MirrorState `json:"state"`
	StateEpoch int32       `json:"stateEpoch"`
	// HighWatermark is the end of the records that consumers can read here.
	HighWatermark int64 `json:"highWatermark"`
	// SourceEnd is the source's high watermark, as of SourceSeen. SourceEpoch is the highest leader epoch seen there.
	SourceEnd   int64 `json:"sourceEndOffset"`
	SourceSeen  int64 `json:"sourceSeenTimestamp"`
	SourceEpoch int32 `json:"sourceLeaderEpoch"`
	// LagRecords and LagMs are -1 unless the leader is in contact with the source and has verified its log against it.
	// In MirrorPaused, only the end offsets are compared.
	LagRecords int64 `json:"lagRecords"`
	LagMs      int64 `json:"lagMs"`
	// Error is why the last attempt to copy failed. The leader tries again.
	Error string `json:"error,omitempty"`
	// Failure is set if the leader has stopped copying for good.
	Failure *MirrorFailure `json:"failure,omitempty"`
	// Missed has the ranges that this leader has skipped.
	Missed []MissedRange `json:"missed,omitempty"`
	// Rewound is set in MirrorRewinding once the log has only records that the source has too, and in
	// MirrorPromoting once it ends at the restore point.
	Rewound bool `json:"rewound,omitempty"`
	// Gap is how many offsets the source may have used beyond those that this leader knows of, or 0 if that is unknown; see
	// EstimateGap.
	Gap int64 `json:"gap,omitempty"`
	// Promoted is set in MirrorPromoted once the end of the mirrored records is final. Its SourceEnd is ignored.
	Promoted *PromotedPartition `json:"promoted,omitempty"`
}
