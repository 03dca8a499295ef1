package extension

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
)

// GroupProgress is what a coordinator knows about the progress of a group, beyond its committed offsets. All times in
// it are milliseconds before the response, so that no two clocks are compared.
type GroupProgress struct {
	// LoadedMs is when this broker became the group's coordinator. Of earlier commits it knows only those that
	// compaction has left.
	LoadedMs int64            `json:"loadedMs"`
	Offsets  []OffsetProgress `json:"offsets,omitempty"`
	// Awaited lists members for which a rebalance is waiting, at most MaxListed.
	Awaited []AwaitedMember `json:"awaited,omitempty"`
	// Silent has the members whose heartbeats have stopped, and whose session has not ended yet, at most MaxListed.
	Silent []SilentMember `json:"silent,omitempty"`
	// Uptime is nil for a consumer group without offsets.
	Uptime *Uptime `json:"uptime,omitempty"`
	// Unassigned has the partitions that were added to the group's topics, and that the group has given to no member.
	Unassigned []kafka.TopicPartition `json:"unassigned,omitempty"`
}

// MaxUnassigned limits GroupProgress.Unassigned.
const MaxUnassigned = 1000

// SteadyUptime is the net uptime from which a group's consumers are expected to run all the time.
const SteadyUptime = 3 * time.Minute

// Uptime says how steadily the consumers of a group have run. It survives restarts of the brokers.
type Uptime struct {
	// NetMs is the time for which they have run, minus the time between their runs. It is negative for a scheduled job.
	NetMs int64 `json:"netMs"`
	// AgoMs is when NetMs was measured: at the last commit, or when the epoch of a share group began.
	AgoMs int64 `json:"agoMs"`
}

// SilentMember is a member that has sent no heartbeat for SilentMs. It keeps its partitions until that reaches TimeoutMs.
type SilentMember struct {
	Member    string `json:"member"`
	SilentMs  int64  `json:"silentMs"`
	TimeoutMs int64  `json:"timeoutMs"`
}

// OffsetProgress is the recent history of one committed offset.
type OffsetProgress struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	// ChangedMs is when Offset was first committed. Further commits of the same offset do not change it.
	ChangedMs int64 `json:"changedMs"`
	// CommitsMs has the last one to four commits, newest first.
	CommitsMs []int64 `json:"commitsMs"`
	// CommitsWithoutMember counts the last commits in a row that were made while the group had no members, up to 100.
	CommitsWithoutMember int `json:"commitsWithoutMember,omitempty"`
	// First is the oldest commit since the partition had no offset.
	First PastOffset `json:"first"`
	// ResumedMs is the first commit after the last unusually long pause, or the last one that moved the offset back.
	ResumedMs int64 `json:"resumedMs"`
	// Earlier has up to three commits, newest first, which are at least 90 seconds apart.
	Earlier []PastOffset `json:"earlier,omitempty"`
}

// PastOffset is an offset that was committed AgoMs ago.
type PastOffset struct {
	AgoMs  int64 `json:"agoMs"`
	Offset int64 `json:"offset"`
}

// AwaitedMember is a member that has kept a rebalance waiting for WaitedMs.
type AwaitedMember struct {
	Member   string `json:"member"`
	ClientID string `json:"clientId"`
	Host     string `json:"host"`
	// Action is what the member has to do: AwaitedJoin, AwaitedAssignment or AwaitedRevocation.
	Action   string `json:"action"`
	WaitedMs int64  `json:"waitedMs"`
	// TimeoutMs is the rebalance timeout, after which the coordinator stops waiting.
	TimeoutMs int64 `json:"timeoutMs"`
}

// Values of AwaitedMember.Action.
const (
	AwaitedJoin       = "join"       // JoinGroup, in a classic group
	AwaitedAssignment = "assignment" // the leader's SyncGroup, in a classic group
	AwaitedRevocation = "revocation" // of partitions or tasks, in a consumer or streams group
)

// BacklogPosition is the position of a group in a partition, about which a client asks the leader.
type BacklogPosition struct {
	Offset int64 `json:"offset"`
	// ShareGroup is the ID of the share group whose start offset this is; empty for a committed offset.
	ShareGroup string `json:"shareGroup,omitempty"`
}

// Backlog tells for how long the records of a partition have been readable. The timestamps of records cannot: producers
// choose them, and a transaction hides its records until it ends.
type Backlog struct {
	// Ends has the ends of the log in the last minutes, oldest first. The last one is current. None is from before
	// this broker became the leader.
	Ends []PastEnd `json:"ends"`
	// Waiting has one entry for each requested position. A broker omits those beyond its limit per request.
	Waiting []WaitingRecord `json:"waiting"`
}

// PastEnd is the end of a log AgoMs before the response.
type PastEnd struct {
	AgoMs            int64 `json:"agoMs"`
	HighWatermark    int64 `json:"highWatermark"`
	LastStableOffset int64 `json:"lastStableOffset"`
}

// WaitingRecord is the leader's result for one BacklogPosition.
type WaitingRecord struct {
	// Offset is that of the first record at or after the position that is neither a transaction marker nor aborted. It
	// is -1 if there is none, or if that is unknown.
	Offset int64 `json:"offset"`
	// MayBeGap is set if the record may come after Offset, which is in a partly compacted batch or in the remote tier.
	MayBeGap bool `json:"mayBeGap,omitempty"`
	// AcknowledgedMs is the time since a member of the share group last acknowledged a record, or else since the first
	// fetch. It is -1 if no member fetches from the partition, and for a committed offset.
	AcknowledgedMs int64 `json:"acknowledgedMs"`
}
