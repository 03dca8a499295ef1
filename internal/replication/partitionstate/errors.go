package partitionstate

import (
	"errors"
	"fmt"
)

// These errors are named after Kafka's; package api maps them to protocol codes.
var (
	// ErrUnknownTopicOrPartition: not hosted here, and unknown to the cluster metadata too.
	ErrUnknownTopicOrPartition = errors.New("unknown topic or partition")
	// ErrUnknownTopicID: no topic with this id in the cluster metadata.
	ErrUnknownTopicID = errors.New("unknown topic id")
	// ErrNotEnoughReplicas: acks=all, and the committed ISR is smaller than min.insync.replicas. Nothing was written.
	ErrNotEnoughReplicas = errors.New("fewer in-sync replicas than min.insync.replicas")
	// ErrNotEnoughReplicasAfterAppend: the record was replicated, but the ISR has since shrunk below
	// min.insync.replicas. The record remains in the log.
	ErrNotEnoughReplicasAfterAppend = errors.New("in-sync replicas fell below min.insync.replicas after the append")
	// ErrInvalidRequiredAcks: acks is none of -1, 0, 1.
	ErrInvalidRequiredAcks = errors.New("required acks must be -1, 0 or 1")
	// ErrTimedOut: the acknowledgement did not come in time; the record may or may not survive.
	ErrTimedOut = errors.New("timed out waiting for replication")
	// ErrOffsetNotAvailable: a new leader's high watermark is below its epoch start offset, so ListOffsets could go
	// backwards (KIP-207).
	ErrOffsetNotAvailable = errors.New(
		"offset not available: the high watermark has not reached the start of the leader epoch")
	// ErrUnsupportedTimestamp: a negative timestamp that this version of ListOffsets does not define.
	ErrUnsupportedTimestamp = errors.New("timestamp has no meaning in this version")
	// ErrDuplicatePartition: one request names the same partition twice.
	ErrDuplicatePartition = errors.New("partition named more than once in the request")
	// ErrOffsetMovedToTieredStorage: a replica fetched below the local log start offset.
	ErrOffsetMovedToTieredStorage = errors.New("offset moved to tiered storage")
	// ErrEpochsLost: the result depends on leader epochs that the replica has not restored from the remote tier yet.
	ErrEpochsLost = errors.New("the leader epochs of remote records are unknown until the manifest has been read")
	// ErrPolicyViolation: the topic's cleanup.policy does not permit the operation.
	ErrPolicyViolation = errors.New("cleanup.policy does not contain delete")
	// ErrTxnUnverified: the transaction coordinator was unavailable to verify the partition. Nothing was written; the
	// producer retries.
	ErrTxnUnverified = errors.New(
		"unable to verify that the partition is part of the transaction: its coordinator is not available")
	// ErrSeveralProducers: the transactional batches of one request are of more than one producer.
	ErrSeveralProducers = errors.New("transactional records of more than one producer id or epoch in one request")
	// ErrClosed: the manager has been closed.
	ErrClosed = errors.New("replica manager is closed")
)

// LeaderAndEpoch is a leader's broker ID (-1 if none) and leader epoch.
type LeaderAndEpoch struct {
	Leader int32
	Epoch  int32
}

// OffsetAndEpoch is an offset with its leader epoch. Either may be -1 (unknown).
type OffsetAndEpoch struct {
	Offset int64
	Epoch  int32
}

// NotLeaderOrFollowerError means that this broker lacks the role that the request requires. Current is the known
// leader, or (-1, -1).
type NotLeaderOrFollowerError struct {
	Topic     string
	Partition int32
	Current   LeaderAndEpoch
}

// ErrNotLeaderOrFollower matches every *NotLeaderOrFollowerError under errors.Is.
var ErrNotLeaderOrFollower = errors.New("not leader or follower")

func (e *NotLeaderOrFollowerError) Error() string {
	return fmt.Sprintf("not leader or follower of %s-%d: leader is %d in epoch %d", e.Topic, e.Partition,
		e.Current.Leader, e.Current.Epoch)
}

// Is makes errors.Is(err, ErrNotLeaderOrFollower) true.
func (e *NotLeaderOrFollowerError) Is(target error) bool { return target == ErrNotLeaderOrFollower }

// ErrDirectoryMissing means that a replica's assigned log directory is no longer on this broker.
var ErrDirectoryMissing = errors.New("the replica's log directory is missing")

// FencedLeaderEpochError means that the request's leader epoch is older than the broker's.
type FencedLeaderEpochError struct {
	Topic     string
	Partition int32
	Requested int32
	Current   LeaderAndEpoch
}

// ErrFencedLeaderEpoch matches every *FencedLeaderEpochError under errors.Is.
var ErrFencedLeaderEpoch = errors.New("fenced leader epoch")

func (e *FencedLeaderEpochError) Error() string {
	return fmt.Sprintf("leader epoch %d of %s-%d is fenced: current epoch is %d", e.Requested, e.Topic, e.Partition,
		e.Current.Epoch)
}

// Is makes errors.Is(err, ErrFencedLeaderEpoch) true.
func (e *FencedLeaderEpochError) Is(target error) bool { return target == ErrFencedLeaderEpoch }

// UnknownLeaderEpochError means that the request's leader epoch is newer than the broker's.
type UnknownLeaderEpochError struct {
	Topic     string
	Partition int32
	Requested int32
	Current   LeaderAndEpoch
}

// ErrUnknownLeaderEpoch matches every *UnknownLeaderEpochError under errors.Is.
var ErrUnknownLeaderEpoch = errors.New("unknown leader epoch")

func (e *UnknownLeaderEpochError) Error() string {
	return fmt.Sprintf("leader epoch %d of %s-%d is not known yet: current epoch is %d", e.Requested, e.Topic,
		e.Partition, e.Current.Epoch)
}

// Is makes errors.Is(err, ErrUnknownLeaderEpoch) true.
func (e *UnknownLeaderEpochError) Is(target error) bool { return target == ErrUnknownLeaderEpoch }

// InconsistentTopicIDError means that the request's topic ID differs from the log's.
type InconsistentTopicIDError struct {
	Topic           string
	Partition       int32
	Requested, Have [16]byte
}

// ErrInconsistentTopicID matches every *InconsistentTopicIDError under errors.Is.
var ErrInconsistentTopicID = errors.New("inconsistent topic id")

func (e *InconsistentTopicIDError) Error() string {
	return fmt.Sprintf("topic id %x of %s-%d is not the one stored: %x", e.Requested, e.Topic, e.Partition, e.Have)
}

// Is makes errors.Is(err, ErrInconsistentTopicID) true.
func (e *InconsistentTopicIDError) Is(target error) bool { return target == ErrInconsistentTopicID }

// OffsetOutOfRangeError means that an offset is outside the log, or that the last fetched epoch is newer than all local
// epochs.
type OffsetOutOfRangeError struct {
	Topic              string
	Partition          int32
	Requested          int64
	LogStart, LogEnd   int64
	LastFetchedEpoch   int32 // -1 when the fetcher gave none
	LatestEpoch        int32 // -1 when no epoch is known here
	HighWatermarkBound bool  // LogEnd holds the high watermark (DeleteRecords)
}

// ErrOffsetOutOfRange matches every *OffsetOutOfRangeError under errors.Is.
var ErrOffsetOutOfRange = errors.New("offset out of range")

func (e *OffsetOutOfRangeError) Error() string {
	if e.LastFetchedEpoch > e.LatestEpoch {
		// The offset itself may be within the log, so a message about the range would mislead.
		return fmt.Sprintf("last fetched epoch %d at offset %d of %s-%d is above every known epoch (latest %d)",
			e.LastFetchedEpoch, e.Requested, e.Topic, e.Partition, e.LatestEpoch)
	}
	bound := "end"
	if e.HighWatermarkBound {
		bound = "high watermark"
	}
	return fmt.Sprintf("offset %d of %s-%d is out of range: log start %d, %s %d", e.Requested, e.Topic, e.Partition,
		e.LogStart, bound, e.LogEnd)
}

// Is makes errors.Is(err, ErrOffsetOutOfRange) true.
func (e *OffsetOutOfRangeError) Is(target error) bool { return target == ErrOffsetOutOfRange }

// ErrLeaderFailed matches retriable leader-side errors that are unrelated to the follower's log.
var ErrLeaderFailed = errors.New("the leader failed")
