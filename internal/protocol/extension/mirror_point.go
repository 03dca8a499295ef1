package extension

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
)

// This file has the restore points of links. See docs/design/forced-promotion.md.

// PointPosition is a partition at one instant: its log had the committed offsets [Start, End).
type PointPosition struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
	// Stable is the last stable offset. The transactions that were open begin at or above it.
	Stable int64 `json:"stable"`
	// LastEpoch is the leader epoch of the record before End, or -1.
	LastEpoch int32 `json:"lastEpoch"`
}

// PointTopic is a topic in a SourcePoint.
type PointTopic struct {
	Topic string     `json:"topic"`
	ID    kafka.UUID `json:"id"`
	// Lacking says why the point does not have the topic's state. Partitions and Committing are then empty.
	Lacking string `json:"lacking,omitempty"`
	// Partitions is indexed by partition.
	Partitions []PointPosition `json:"partitions,omitempty"`
	// Committing has the producers whose open transaction in this topic was decided to commit, sorted.
	Committing []int64 `json:"committingProducers,omitempty"`
	// StateEpoch is that of the topic's mirror when the link asked for the point, or 0. The source does not set it.
	StateEpoch int32 `json:"stateEpoch,omitempty"`
	// Ties is equal for the topics that must go back to the same instant. It is the name of one of their applications, or "" for
	// all topics whose ties are unknown.
	Ties string `json:"ties,omitempty"`
	// Time is 0, unless a StoredPoint has the topic as of a later instant than its own Time. The source does not set it.
	Time int64 `json:"timestamp,omitempty"`
}

// Position returns the position of a partition. A partition that was added after the point counts as empty.
func (t *PointTopic) Position(partition int32) PointPosition {
	if int(partition) >= len(t.Partitions) {
		return PointPosition{LastEpoch: -1}
	}
	return t.Partitions[partition]
}

// SourcePoint is the state of a cluster at one instant (P17), as far as a link may read it.
type SourcePoint struct {
	// Topics is sorted by ID, and Groups by name.
	Topics []PointTopic `json:"topics,omitempty"`
	Groups []GroupState `json:"groups,omitempty"`
}

// Topic returns the topic with an ID, or nil.
func (p *SourcePoint) Topic(id kafka.UUID) *PointTopic {
	at, found := slices.BinarySearchFunc(p.Topics, id, func(t PointTopic, id kafka.UUID) int { return t.ID.Compare(id) })
	if !found {
		return nil
	}
	return &p.Topics[at]
}

// SourcePointQuery asks a source for a point whose instant is after the request.
type SourcePointQuery struct {
	// Link tells the links of one principal apart. It has at most 512 bytes.
	Link string `json:"link"`
	// Needs has the compacted topics of the oldest point that the link relies on.
	Needs []PointNeed `json:"needs,omitempty"`
}

// PointNeed asks that compaction remove no record of a topic in favour of a record that came after a point.
type PointNeed struct {
	TopicID kafka.UUID `json:"topicId"`
	// Stable has PointPosition.Stable by partition.
	Stable []int64 `json:"stable"`
}

// SourcePointStep is a PointStep for a SourcePoint. Its actions are PreparePoint, HoldPoint and ReleasePoint.
type SourcePointStep struct {
	Attempt string      `json:"attempt"`
	Action  PointAction `json:"action"`
	// Needs comes with PreparePoint, and combines the needs of all links.
	Needs []PointNeed `json:"needs,omitempty"`
	// WaitMs is as in PointStep.
	WaitMs int64 `json:"waitMs,omitempty"`
}

// SourcePointPart is the response to a SourcePointStep. It is empty except for ReleasePoint.
type SourcePointPart struct {
	// Held is set if the high watermarks have stood still since HoldPoint.
	Held       bool            `json:"held,omitempty"`
	Partitions []HeldPartition `json:"partitions,omitempty"`
}

// HeldPartition is a partition as its leader had it during a hold.
type HeldPartition struct {
	TopicID     kafka.UUID `json:"topicId"`
	Partition   int32      `json:"partition"`
	LeaderEpoch int32      `json:"leaderEpoch"`
	PointPosition
	// Coordinator is set for a partition of a coordinator's topic, unless the coordinator was not ready.
	Coordinator *CoordinatorState `json:"coordinator,omitempty"`
}

// CoordinatorState is what applications depend on in one partition of a coordinator's topic.
type CoordinatorState struct {
	// Groups has committed offsets or share state.
	Groups []GroupState `json:"groups,omitempty"`
	// Pending has the offsets that take effect if their transactions commit, in the order of the log.
	Pending []PendingOffset `json:"pending,omitempty"`
	// Committing has, by topic name, the producers whose open transaction is decided to commit.
	Committing map[string][]int64 `json:"committingProducers,omitempty"`
	// TransactionalIDs stays in the broker, which only reports whether one of these IDs belongs to no declared application.
	TransactionalIDs []string `json:"-"`
	HasUndeclaredIDs bool     `json:"undeclaredIds,omitempty"`
}

// PendingOffset is an offset in an open transaction.
type PendingOffset struct {
	ProducerID int64  `json:"producerId"`
	Group      string `json:"group"`
	GroupOffset
}

// StoredPointInfo identifies a StoredPoint. The zero value stands for no point.
type StoredPointInfo struct {
	// ID is random. Sequence is above those of the link's earlier points.
	ID       string `json:"id"`
	Sequence int64  `json:"sequence"`
	// Time is when the source was last seen to be in this state, in Unix ms by the clock of the mirroring cluster.
	Time int64 `json:"timestamp"`
}

// StoredPoint is the latest SourcePoint whose records a link has copied. Every broker keeps it in FileMirrorPointPrefix.
type StoredPoint struct {
	StoredPointInfo
	Link      string `json:"link"`
	LinkEpoch int32  `json:"linkEpoch"`
	SourcePoint
	// Absent says why the link has no point, and SourcePoint is then empty. NotOffered is also set if the source is not
	// Stele. A forced promotion must know that when the source is gone.
	Absent     string `json:"absent,omitempty"`
	NotOffered bool   `json:"notOffered,omitempty"`
}

// StoredPointStep is a request of the broker that runs a link to every broker of its own cluster.
type StoredPointStep struct {
	Link   string `json:"link"`
	Broker int32  `json:"broker"`
	// MetadataOffset is that of the sender. The receiver first catches up with it.
	MetadataOffset int64 `json:"metadataOffset"`
	// Store replaces the stored point.
	Store *StoredPoint `json:"store,omitempty"`
	// Confirm says that all brokers have this point, so that the records of earlier points need not be kept.
	Confirm *StoredPointInfo `json:"confirm,omitempty"`
	// AllowSkips comes with Confirm. It lets partitions skip to their source's log start offset, which ruins that point.
	AllowSkips bool `json:"allowSkips,omitempty"`
	// GroupsAgeMs says how long ago the source had the offsets that the groups here have now.
	GroupsAgeMs *int64 `json:"groupsAgeMs,omitempty"`
	// WantPoint and WantLogs ask for the fields Point and Logs of the response.
	WantPoint bool `json:"wantPoint,omitempty"`
	WantLogs  bool `json:"wantLogs,omitempty"`
}

// StoredPointState is the response to a StoredPointStep.
type StoredPointState struct {
	Stored StoredPointInfo `json:"stored"`
	Point  *StoredPoint    `json:"point,omitempty"`
	// Logs has the link's read-only partitions that the broker leads.
	Logs []MirrorLog `json:"logs,omitempty"`
}

// MirrorLog describes the log of a mirror's leader, for a comparison with a PointPosition.
type MirrorLog struct {
	TopicID     kafka.UUID `json:"topicId"`
	Partition   int32      `json:"partition"`
	LeaderEpoch int32      `json:"leaderEpoch"`
	// The offsets below LocalStart are only in the remote tier.
	Start         int64 `json:"start"`
	LocalStart    int64 `json:"localStart"`
	Stable        int64 `json:"stable"`
	HighWatermark int64 `json:"highWatermark"`
	End           int64 `json:"end"`
	// ReliedTo is above every record in whose favour compaction has removed another, here or at the source.
	ReliedTo int64 `json:"reliedTo,omitempty"`
	// Epochs has the latest leader epochs, oldest first.
	Epochs []EpochStart `json:"epochs,omitempty"`
	// SourceStart is the source's log start offset as last seen, or -1. SourceEnd and LagMs are as in MirrorPartition.
	SourceStart int64 `json:"sourceStart"`
	SourceEnd   int64 `json:"sourceEnd"`
	LagMs       int64 `json:"lagMs"`
	// FirstCopy is set from when this leader has found the log empty until it has caught up.
	FirstCopy bool `json:"firstCopy,omitempty"`
}

// EpochStart is the first offset of a leader epoch.
type EpochStart struct {
	Epoch  int32 `json:"epoch"`
	Offset int64 `json:"offset"`
}

// MirrorPointStatus describes the restore point of a link.
type MirrorPointStatus struct {
	// Time is as in StoredPointInfo, and AgeMs the time since. Both are -1 if the link has no point.
	Time  int64 `json:"timestamp"`
	AgeMs int64 `json:"ageMs"`
	// NotOffered is set if the source is not Stele, and so takes no restore points.
	NotOffered bool `json:"notOffered,omitempty"`
	// Obstacle says why there is no later point, and StalledMs for how long the link has been trying in vain.
	Obstacle  string `json:"obstacle,omitempty"`
	StalledMs int64  `json:"stalledMs,omitempty"`
	// Lacks has the topics that cannot go back to the point, at most 100. Their Kind is "topic".
	Lacks []MirrorProblem `json:"lacks,omitempty"`
}

// tolerableStallMs is how long a link may go without a new point. The restart of a broker on either side takes less.
const tolerableStallMs = 60_000

// Impairments says what needs an operator's attention. It is empty for nil.
func (s *MirrorPointStatus) Impairments() (all []string) {
	if s == nil || s.NotOffered {
		return nil
	}
	if s.StalledMs > tolerableStallMs {
		all = append(all, "no new restore point is completed: "+s.Obstacle)
	}
	for _, lack := range s.Lacks {
		all = append(all, "the restore point lacks topic "+lack.Name+": "+lack.Detail)
	}
	return all
}

// PointTarget is where a forced promotion ends a topic. It is also stored in the metadata.
type PointTarget struct {
	// Point and Time are the ID and the time of the StoredPoint. Point is empty in the zero value.
	Point string `json:"point"`
	Time  int64  `json:"timestamp"`
	// Ends has the first offset to remove, by partition.
	Ends []int64 `json:"endOffsets"`
	// Committing is as in PointTopic.
	Committing []int64 `json:"committingProducers,omitempty"`
}

// Commits reports whether a producer's transaction, which is open in a partition since firstOffset, must commit.
func (t *PointTarget) Commits(partition int32, producerID, firstOffset int64) bool {
	wasOpenAtPoint := int(partition) < len(t.Ends) && firstOffset < t.Ends[partition]
	return wasOpenAtPoint && slices.Contains(t.Committing, producerID)
}

// ForcedPromotionQuery asks the broker that runs a link about a forced promotion of some of its topics.
type ForcedPromotionQuery struct {
	Link   string       `json:"link"`
	Topics []kafka.UUID `json:"topics"`
}

// ForcedPromotionPlan says how topics can go back to the restore point of their link.
type ForcedPromotionPlan struct {
	MirrorPointStatus
	// Topics has the requested topics that can.
	Topics []PlannedTopic `json:"topics,omitempty"`
}

// PlannedTopic is a topic of a ForcedPromotionPlan.
type PlannedTopic struct {
	ID     kafka.UUID  `json:"id"`
	Target PointTarget `json:"target"`
	// LogEnds has the present log end offsets, by partition.
	LogEnds []int64 `json:"logEndOffsets"`
}
