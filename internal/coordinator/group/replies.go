package group

import (
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// Aliases of the reply types in package shard.
type (
	ReplyTo = timeline.ReplyTo
	Reply   = timeline.Reply
	// A Response is *JoinReply, *SyncReply, *HeartbeatReply, *LeaveReply, *CommitReply, *FetchReply,
	// *OffsetDeleteReply or *DeleteReply.
	Response = timeline.Response
)

// A JoinReply is the result of JoinGroup. On error, Generation is -1 and only MemberID may be set.
type JoinReply struct {
	Err            error
	Generation     int32
	ProtocolType   *string
	Protocol       *string // nil is sent as "" before v7
	Leader         string
	SkipAssignment bool
	MemberID       string
	Members        []JoinedMember // for the leader only, in join order
}

// A JoinedMember describes one member to the group leader.
type JoinedMember struct {
	MemberID   string
	InstanceID *string
	Metadata   []byte // for the chosen protocol
}

// Rejection implements timeline.Rejecting.
func (r *JoinReply) Rejection() error { return r.Err }

// Failed returns err without a member id, because a generated id was not stored.
func (*JoinReply) Failed(err error) Response { return joinError(err, "") }

func joinError(err error, memberID string) *JoinReply {
	return &JoinReply{Err: err, Generation: -1, MemberID: memberID}
}

// A SyncReply is the result of SyncGroup. Assignment is never nil.
type SyncReply struct {
	Err          error
	ProtocolType *string
	Protocol     *string
	Assignment   []byte
}

// Rejection implements timeline.Rejecting.
func (r *SyncReply) Rejection() error { return r.Err }

// Failed returns err with an empty assignment.
func (*SyncReply) Failed(err error) Response { return syncError(err) }

func syncError(err error) *SyncReply { return &SyncReply{Err: err, Assignment: []byte{}} }

// A HeartbeatReply is the result of Heartbeat.
type HeartbeatReply struct{ Err error }

// Rejection implements timeline.Rejecting.
func (r *HeartbeatReply) Rejection() error { return r.Err }

// Failed implements Response.
func (*HeartbeatReply) Failed(err error) Response { return &HeartbeatReply{Err: err} }

// A LeaveReply is the result of LeaveGroup. From v3, Members has one entry per requested member, in order.
type LeaveReply struct {
	Err     error
	Members []LeftMember
}

// A LeftMember is the outcome for one member of a LeaveGroup.
type LeftMember struct {
	MemberID   string
	InstanceID *string
	Err        error
}

// Rejection implements timeline.Rejecting.
func (r *LeaveReply) Rejection() error {
	for _, member := range r.Members {
		if member.Err != nil {
			return member.Err
		}
	}
	return r.Err
}

// Failed returns err as the top-level error.
func (*LeaveReply) Failed(err error) Response { return &LeaveReply{Err: err} }

// A CommitReply is the result of OffsetCommit or TxnOffsetCommit, in request order.
type CommitReply struct{ Topics []CommittedTopic }

// A CommittedTopic is the outcome for one topic of a commit.
type CommittedTopic struct {
	Topic      string
	TopicID    [16]byte
	Partitions []PartitionResult
}

// A PartitionResult is the outcome for one partition.
type PartitionResult struct {
	Partition int32
	Err       error
}

// Rejection implements timeline.Rejecting.
func (r *CommitReply) Rejection() error {
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			if p.Err != nil {
				return p.Err
			}
		}
	}
	return nil
}

// Failed sets err on every partition that has no error yet.
func (r *CommitReply) Failed(err error) Response {
	failed := &CommitReply{Topics: make([]CommittedTopic, len(r.Topics))}
	for i, t := range r.Topics {
		t.Partitions = failedPartitions(t.Partitions, err)
		failed.Topics[i] = t
	}
	return failed
}

func failedPartitions(partitions []PartitionResult, err error) []PartitionResult {
	failed := make([]PartitionResult, len(partitions))
	for i, p := range partitions {
		if p.Err == nil {
			p.Err = err
		}
		failed[i] = p
	}
	return failed
}

// A FetchReply is the OffsetFetch result for one group.
type FetchReply struct {
	Group  string
	Err    error
	Topics []FetchedTopic
}

// A FetchedTopic holds the offsets of one topic.
type FetchedTopic struct {
	Topic      string
	TopicID    [16]byte // as requested; the stored id if all topics were requested
	Partitions []FetchedPartition
}

// A FetchedPartition is one committed offset. Offset and LeaderEpoch are -1 if there is none.
type FetchedPartition struct {
	Partition   int32
	Err         error
	Offset      int64
	LeaderEpoch int32
	Metadata    string
}

// Failed returns err as the group's error, without topics.
func (r *FetchReply) Failed(err error) Response { return &FetchReply{Group: r.Group, Err: err} }

// An OffsetDeleteReply is the result of OffsetDelete. Topics is empty if Err is set.
type OffsetDeleteReply struct {
	Err    error
	Topics []CommittedTopic
	// ChangedTopics has the topics of which an offset was removed. Deleting an offset that does not exist succeeds too.
	ChangedTopics []string
}

// Failed returns err as the top-level error.
func (*OffsetDeleteReply) Failed(err error) Response { return &OffsetDeleteReply{Err: err} }

// A DeleteReply is the DeleteGroups result for one group.
type DeleteReply struct {
	Group string
	Err   error
	// ShareState, if not empty, means that a share group has not been deleted yet. The caller must delete the state of
	// these partitions, report that with ShareGroups.Deleted, and try again.
	ShareState ShareWork
}

// Failed returns err as the group's error.
func (r *DeleteReply) Failed(err error) Response { return &DeleteReply{Group: r.Group, Err: err} }
