package extension

import "github.com/stelelog/stele/internal/base/kafka"

// PointAction is a step of an attempt to take a restore point. See docs/design/backup.md.
type PointAction string

// The steps of an attempt, in their order.
const (
	// PreparePoint begins an attempt, and abandons the previous attempt.
	PreparePoint PointAction = "prepare"
	// HoldPoint stops the high watermarks of the broker's leaders, and notes their positions.
	HoldPoint PointAction = "hold"
	// ReleasePoint lets the high watermarks advance again, and returns the positions.
	ReleasePoint PointAction = "release"
	// UploadPoint uploads the records up to the positions. It is repeated while PointStepResult.Uploading is set.
	UploadPoint PointAction = "upload"
	// FinishPoint ends the attempt.
	FinishPoint PointAction = "finish"
)

// PointStep is a request of the broker that takes a restore point to a broker that takes part.
type PointStep struct {
	// Attempt is a random ID, which all steps of an attempt share.
	Attempt string      `json:"attempt"`
	Action  PointAction `json:"action"`
	// RecoveryPoint is TierBroker.RecoveryPoint of the sender.
	RecoveryPoint int64 `json:"recoveryPoint"`
	// WaitMs is the longest time for which the sender waits for all brokers to hold.
	WaitMs int64 `json:"waitMs,omitempty"`
}

// PointStepResult is the response to a PointStep.
type PointStepResult struct {
	// Held answers ReleasePoint. It is set if the high watermarks have stood still since HoldPoint.
	Held bool `json:"held,omitempty"`
	// Partitions answers ReleasePoint with the partitions whose positions were noted, and UploadPoint with those whose
	// records are in the store by now.
	Partitions []PointPartition `json:"partitions,omitempty"`
	// Uploading answers UploadPoint. It is set while some uploads have neither succeeded nor failed.
	Uploading bool `json:"uploading,omitempty"`
}

// PointPartition is the position of a partition in a restore point: its log had the committed offsets [Start, End).
type PointPartition struct {
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
	// LeaderEpoch is the epoch in which the broker led the partition.
	LeaderEpoch int32 `json:"leaderEpoch"`
	Start       int64 `json:"start"`
	End         int64 `json:"end"`
	// LastEpoch is the leader epoch of the record before End, or -1.
	LastEpoch int32 `json:"lastEpoch"`
	// ReliedTo is as in MirrorLog. Only the response to UploadPoint has it.
	ReliedTo int64 `json:"reliedTo,omitempty"`
}

// CreatePoint asks for a complete restore point with a name. A client repeats it until the response has an ID.
type CreatePoint struct {
	Name string `json:"name"`
	// Token is a random text of at most 64 bytes. It tells a repeated request from another request for the same name.
	Token string `json:"token"`
}

// CreatedPoint is the response to a CreatePoint.
type CreatedPoint struct {
	// ID is empty until the point is in the store. Until then, Obstacle says why the last attempt has failed, if one has.
	ID       string `json:"id,omitempty"`
	Obstacle string `json:"obstacle,omitempty"`
	// StoreFails is set if this broker cannot use the store. The client then asks the broker with the next higher ID.
	StoreFails bool `json:"storeFails,omitempty"`
}
