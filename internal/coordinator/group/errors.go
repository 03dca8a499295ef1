package group

import (
	"errors"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// Errors in replies, named after Kafka's error codes. Compare them with errors.Is; package server maps them to codes.
var (
	ErrCoordinatorNotAvailable  = timeline.ErrCoordinatorNotAvailable
	ErrFencedMemberEpoch        = errors.New("fenced member epoch: the member must rejoin")
	ErrInvalidRequest           = errors.New("invalid request")
	ErrInvalidRegularExpression = errors.New("invalid regular expression")
	ErrStaleMemberEpoch         = errors.New("stale member epoch")
	ErrUnreleasedInstanceID     = errors.New(
		"unreleased instance id: the group.instance.id is in use by another process")
	ErrUnsupportedAssignor = errors.New("unsupported assignor")
	ErrUnsupportedVersion  = errors.New(
		"unsupported version: members of the consumer protocol commit with version 9 and up")
	ErrFencedInstanceID          = errors.New("fenced instance id: the group.instance.id belongs to another member id")
	ErrGroupIDNotFound           = errors.New("group id not found")
	ErrGroupMaxSizeReached       = errors.New("group max size reached")
	ErrGroupSubscribedToTopic    = errors.New("group subscribed to topic")
	ErrIllegalGeneration         = errors.New("illegal generation")
	ErrInconsistentGroupProtocol = errors.New("inconsistent group protocol")
	ErrInvalidGroupID            = errors.New("invalid group id")
	ErrInvalidSessionTimeout     = errors.New("invalid session timeout")
	ErrInvalidTopology           = errors.New("invalid topology")
	ErrMemberIDRequired          = errors.New("member id required")
	ErrNonEmptyGroup             = errors.New("non empty group")
	ErrNotCoordinator            = timeline.ErrNotCoordinator
	ErrNotMirrored               = errors.New("the topic does not follow this mirror link")
	ErrCommitsStopped            = errors.New("the topic is moving to another cluster")
	ErrPromotionPending          = errors.New("a leader has yet to say where the mirrored records of a promoted topic end")
	ErrInvalidCommitOffsetSize   = errors.New("the memory for committed offsets is full")
	ErrOffsetMetadataTooLarge    = errors.New("offset metadata too large")
	ErrRebalanceInProgress       = errors.New("rebalance in progress")
	ErrUnknownMemberID           = errors.New("unknown member id")
	ErrUnknownServer             = timeline.ErrUnknownServer
	ErrUnstableOffsetCommit      = errors.New("unstable offset commit: a transaction holds offsets of this partition")
)
