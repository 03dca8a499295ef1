package api

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/schema"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/tier"
)

// sentinels maps sentinel errors to protocol errors. The first match wins.
var sentinels = []struct {
	err  error
	code *kerr.Error
}{
	{partitionstate.ErrUnknownTopicOrPartition, kerr.UnknownTopicOrPartition},
	{partitionstate.ErrUnknownTopicID, kerr.UnknownTopicID},
	{partitionstate.ErrNotEnoughReplicas, kerr.NotEnoughReplicas},
	{partitionstate.ErrNotEnoughReplicasAfterAppend, kerr.NotEnoughReplicasAfterAppend},
	{partitionstate.ErrInvalidRequiredAcks, kerr.InvalidRequiredAcks},
	{partitionstate.ErrTimedOut, kerr.RequestTimedOut},
	{partitionstate.ErrOffsetNotAvailable, kerr.OffsetNotAvailable},
	{partitionstate.ErrEpochsLost, kerr.KafkaStorageError},
	{partitionstate.ErrUnsupportedTimestamp, kerr.UnsupportedVersion},
	{partitionstate.ErrDuplicatePartition, kerr.InvalidRequest},
	{partitionstate.ErrOffsetMovedToTieredStorage, kerr.OffsetMovedToTieredStorage},
	{replica.ErrRecordsLost, kerr.CorruptMessage}, // consumers would retry KAFKA_STORAGE_ERROR for ever, in silence
	{tier.ErrUnavailable, kerr.KafkaStorageError},
	{partitionstate.ErrPolicyViolation, kerr.PolicyViolation},
	{partitionstate.ErrReadOnlyMirror, kerr.PolicyViolation},
	{partitionstate.ErrAheadOfMirror, kerr.OffsetNotAvailable},
	{partitionstate.ErrRewinding, kerr.OffsetNotAvailable},
	{partitionstate.ErrTxnUnverified, kerr.NotEnoughReplicas}, // as in Kafka: all clients retry it
	{replica.ErrWritesStopped, kerr.NotEnoughReplicas},
	{partitionstate.ErrSeveralProducers, kerr.InvalidProducerIDMapping},
	{partitionstate.ErrClosed, kerr.NotLeaderForPartition},
	{replica.ErrReplicaNotHere, kerr.ReplicaNotAvailable},
	{replica.ErrUnknownLogDir, kerr.LogDirNotFound},
	{replica.ErrCordonedLogDir, kerr.InvalidReplicaAssignment},
	{replica.ErrTopicNameTooLong, kerr.InvalidTopicException},
	{partitionstate.ErrNotLeaderOrFollower, kerr.NotLeaderForPartition},
	{partitionstate.ErrFencedLeaderEpoch, kerr.FencedLeaderEpoch},
	{partitionstate.ErrUnknownLeaderEpoch, kerr.UnknownLeaderEpoch},
	{partitionstate.ErrInconsistentTopicID, kerr.InconsistentTopicID},
	{partitionstate.ErrOffsetOutOfRange, kerr.OffsetOutOfRange},

	{producer.ErrMayHaveOvertaken, kerr.NotLeaderForPartition}, // which every producer retries
	{producer.ErrOutOfOrderSequence, kerr.OutOfOrderSequenceNumber},
	{producer.ErrInvalidProducerEpoch, kerr.InvalidProducerEpoch},
	{producer.ErrInvalidTxnState, kerr.InvalidTxnState},
	{producer.ErrCoordinatorFenced, kerr.TransactionCoordinatorFenced},
	{log.ErrTooManyProducers, kerr.ThrottlingQuotaExceeded},
	{log.ErrRecordListTooLarge, kerr.RecordListTooLarge},
	{log.ErrClosed, kerr.NotLeaderForPartition},

	{coordinator.ErrLoading, kerr.CoordinatorLoadInProgress},
	{group.ErrCoordinatorNotAvailable, kerr.CoordinatorNotAvailable},
	{group.ErrFencedInstanceID, kerr.FencedInstanceID},
	{group.ErrFencedMemberEpoch, kerr.FencedMemberEpoch},
	{group.ErrInvalidRequest, kerr.InvalidRequest},
	{group.ErrInvalidRegularExpression, kerr.InvalidRegularExpression},
	{group.ErrStaleMemberEpoch, kerr.StaleMemberEpoch},
	{group.ErrUnreleasedInstanceID, kerr.UnreleasedInstanceID},
	{group.ErrUnsupportedAssignor, kerr.UnsupportedAssignor},
	{group.ErrUnsupportedVersion, kerr.UnsupportedVersion},
	{group.ErrGroupIDNotFound, kerr.GroupIDNotFound},
	{group.ErrGroupMaxSizeReached, kerr.GroupMaxSizeReached},
	{group.ErrGroupSubscribedToTopic, kerr.GroupSubscribedToTopic},
	{group.ErrIllegalGeneration, kerr.IllegalGeneration},
	{group.ErrInconsistentGroupProtocol, kerr.InconsistentGroupProtocol},
	{group.ErrInvalidGroupID, kerr.InvalidGroupID},
	{group.ErrInvalidSessionTimeout, kerr.InvalidSessionTimeout},
	{group.ErrInvalidTopology, kerr.StreamsInvalidTopology},
	{group.ErrMemberIDRequired, kerr.MemberIDRequired},
	{group.ErrNonEmptyGroup, kerr.NonEmptyGroup},
	{group.ErrNotMirrored, kerr.UnknownTopicOrPartition},
	{group.ErrPromotionPending, kerr.CoordinatorLoadInProgress}, // which every consumer retries
	{group.ErrCommitsStopped, kerr.CoordinatorLoadInProgress},
	{group.ErrNotCoordinator, kerr.NotCoordinator},
	{group.ErrOffsetMetadataTooLarge, kerr.OffsetMetadataTooLarge},
	{group.ErrInvalidCommitOffsetSize, kerr.InvalidCommitOffsetSize},
	{group.ErrRebalanceInProgress, kerr.RebalanceInProgress},
	{group.ErrUnknownMemberID, kerr.UnknownMemberID},
	{group.ErrUnknownServer, kerr.UnknownServerError},
	{group.ErrUnstableOffsetCommit, kerr.UnstableOffsetCommit},

	{share.ErrInvalidRequest, kerr.InvalidRequest},
	{share.ErrInvalidRecordState, kerr.InvalidRecordState},
	{share.ErrFencedLeaderEpoch, kerr.FencedLeaderEpoch},
	{share.ErrFencedStateEpoch, kerr.FencedStateEpoch},
	{share.ErrUnknownPartition, kerr.UnknownTopicOrPartition},
	{share.ErrUninitialized, kerr.InvalidRequest},
	{share.ErrStateLimit, kerr.GroupMaxSizeReached},
	{sharepartition.ErrSessionNotFound, kerr.ShareSessionNotFound},
	{sharepartition.ErrInvalidSessionEpoch, kerr.InvalidShareSessionEpoch},
	{sharepartition.ErrSessionLimitReached, kerr.ShareSessionLimitReached},
	{sharepartition.ErrUnreadable, kerr.KafkaStorageError},

	{clientmetrics.ErrInvalidInstance, kerr.InvalidRequest},
	{clientmetrics.ErrThrottled, kerr.ThrottlingQuotaExceeded},
	{clientmetrics.ErrUnknownSubscription, kerr.UnknownSubscriptionID},
	{clientmetrics.ErrUnknownCompression, kerr.UnsupportedCompressionType},
	{clientmetrics.ErrTooLarge, kerr.TelemetryTooLarge},
	{clientmetrics.ErrMalformed, kerr.InvalidRecord},

	{txn.ErrConcurrentTransactions, kerr.ConcurrentTransactions},
	{txn.ErrInvalidProducerIDMapping, kerr.InvalidProducerIDMapping},
	{txn.ErrInvalidRegularExpression, kerr.InvalidRegularExpression},
	{txn.ErrInvalidRequest, kerr.InvalidRequest},
	{txn.ErrInvalidTransactionTimeout, kerr.InvalidTransactionTimeout},
	{txn.ErrInvalidTxnState, kerr.InvalidTxnState},
	{txn.ErrNoProducerID, kerr.CoordinatorLoadInProgress}, // retriable: the controller timed out
	{txn.ErrProducerFenced, kerr.ProducerFenced},
	{txn.ErrTooManyIDs, kerr.PolicyViolation},
	{txn.ErrTransactionAbortable, kerr.TransactionAbortable},
	{txn.ErrTransactionalIDNotFound, kerr.TransactionalIDNotFound},
	{interbroker.ErrTxnNetwork, kerr.NetworkException},

	{lifecycle.ErrNoController, kerr.RequestTimedOut},

	{controller.ErrTopicAlreadyExists, kerr.TopicAlreadyExists},
	{controller.ErrInvalidTopic, kerr.InvalidTopicException},
	{controller.ErrInvalidPartitions, kerr.InvalidPartitions},
	{controller.ErrInvalidReplicationFactor, kerr.InvalidReplicationFactor},
	{controller.ErrInvalidReplicaAssignment, kerr.InvalidReplicaAssignment},
	{controller.ErrInvalidConfig, kerr.InvalidConfig},
	{controller.ErrInvalidRequest, kerr.InvalidRequest},
	{controller.ErrPolicyViolation, kerr.PolicyViolation},
	{controller.ErrUnknownTopicOrPartition, kerr.UnknownTopicOrPartition},
	{controller.ErrUnknownTopicID, kerr.UnknownTopicID},
	{controller.ErrNoReassignmentInProgress, kerr.NoReassignmentInProgress},
	{controller.ErrNotLeaderOrFollower, kerr.NotLeaderForPartition},
	{controller.ErrControllerIDNotRegistered, kerr.ControllerIDNotRegistered},
	{controller.ErrThrottlingQuotaExceeded, kerr.ThrottlingQuotaExceeded},
	{controller.ErrResourceNotFound, kerr.ResourceNotFound},
	{controller.ErrDuplicateResource, kerr.DuplicateResource},
	{controller.ErrUnacceptableCredential, kerr.UnacceptableCredential},
	{schema.ErrStringTooLong, kerr.InvalidRequest},
	{controller.ErrUnsupportedSASLMechanism, kerr.UnsupportedSaslMechanism},
	{controller.ErrTokenAuthDisabled, kerr.DelegationTokenAuthDisabled},
	{controller.ErrTokenNotFound, kerr.DelegationTokenNotFound},
	{controller.ErrTokenOwnerMismatch, kerr.DelegationTokenOwnerMismatch},
	{controller.ErrTokenExpired, kerr.DelegationTokenExpired},
	{controller.ErrClusterAuthorizationFailed, kerr.ClusterAuthorizationFailed},
	{controller.ErrInvalidPrincipalType, kerr.InvalidPrincipalType},
	{controller.ErrTopicDeletionDisabled, kerr.TopicDeletionDisabled},
	{controller.ErrNotController, kerr.NotController},
	{controller.ErrFencedLeaderEpoch, kerr.FencedLeaderEpoch},
	{controller.ErrInvalidUpdateVersion, kerr.InvalidUpdateVersion},
	{controller.ErrIneligibleReplica, kerr.IneligibleReplica},
	{controller.ErrNewLeaderElected, kerr.NewLeaderElected},
	{controller.ErrStaleBrokerEpoch, kerr.StaleBrokerEpoch},
	{controller.ErrBrokerIDNotRegistered, kerr.BrokerIDNotRegistered},
	{controller.ErrDuplicateBrokerRegistration, kerr.DuplicateBrokerRegistration},
	{controller.ErrInconsistentClusterID, kerr.InconsistentClusterID},
	{controller.ErrInvalidRegistration, kerr.InvalidRegistration},
	{controller.ErrUnsupportedVersion, kerr.UnsupportedVersion},
	{controller.ErrElectionNotNeeded, kerr.ElectionNotNeeded},
	{controller.ErrPreferredLeaderNotAvailable, kerr.PreferredLeaderNotAvailable},
	{controller.ErrEligibleLeadersNotAvailable, kerr.EligibleLeadersNotAvailable},

	{quorum.ErrNotLeaderOrFollower, kerr.NotLeaderForPartition},
	{quorum.ErrBrokerNotAvailable, kerr.BrokerNotAvailable},
	{quorum.ErrInconsistentClusterID, kerr.InconsistentClusterID},
	{quorum.ErrInvalidRequest, kerr.InvalidRequest},
	{quorum.ErrUnknownTopicOrPartition, kerr.UnknownTopicOrPartition},
	{quorum.ErrSnapshotNotFound, kerr.SnapshotNotFound},
	{quorum.ErrPositionOutOfRange, kerr.PositionOutOfRange},
	{quorum.ErrClosed, kerr.NotController},
	{quorum.ErrDuplicateVoter, kerr.DuplicateVoter},
	{quorum.ErrVoterNotFound, kerr.VoterNotFound},
	{quorum.ErrVoterUnreachable, kerr.RequestTimedOut},
	{quorum.ErrOtherQuorum, kerr.InvalidRequest},
	{quorum.ErrChangePending, kerr.RequestTimedOut},
	{quorum.ErrLastVoter, kerr.VoterNotFound},
	{context.DeadlineExceeded, kerr.RequestTimedOut},
	// The client has given up waiting and disconnected, or the node is stopping. Either way it may try again.
	{context.Canceled, kerr.RequestTimedOut},
}

// protocolError maps an internal error to a Kafka error. It returns nil for nil, and UNKNOWN_SERVER_ERROR for an
// unmapped error.
func protocolError(err error) *kerr.Error {
	if err == nil {
		return nil
	}
	if already, ok := errors.AsType[*kerr.Error](err); ok {
		return already
	}
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			return s.code
		}
	}
	var (
		corrupt   *record.CorruptError
		invalid   *record.InvalidRecordError
		timestamp *record.InvalidTimestampError
		large     *record.TooLargeError
		codec     *record.UnsupportedCodecError
		storage   *log.StorageError
		broken    *log.CorruptError
		beyond    *log.OffsetOutOfRangeError
		fenced    *quorum.FencedLeaderEpochError
		unknown   *quorum.UnknownLeaderEpochError
	)
	switch {
	case errors.As(err, &corrupt):
		return kerr.CorruptMessage
	case errors.As(err, &timestamp):
		return kerr.InvalidTimestamp
	case errors.As(err, &large):
		return kerr.MessageTooLarge
	case errors.As(err, &codec):
		return kerr.UnsupportedCompressionType
	case errors.As(err, &invalid):
		return kerr.InvalidRecord
	case errors.As(err, &storage), errors.As(err, &broken):
		return kerr.KafkaStorageError
	case errors.As(err, &beyond):
		return kerr.OffsetOutOfRange
	case errors.As(err, &fenced):
		return kerr.FencedLeaderEpoch
	case errors.As(err, &unknown):
		return kerr.UnknownLeaderEpoch
	}
	return kerr.UnknownServerError
}

// errorCode returns the code of protocolError(err), or 0 for nil.
func errorCode(err error) int16 {
	if e := protocolError(err); e != nil {
		return e.Code
	}
	return 0
}

// ErrorCode returns the Kafka error code for err, or 0 for nil. It is passed to packages that build responses
// themselves.
func ErrorCode(err error) int16 { return errorCode(err) }

// storageErrorBefore replaces KAFKA_STORAGE_ERROR with the retriable NOT_LEADER_OR_FOLLOWER for request versions below
// known (KIP-112).
func storageErrorBefore(known, version int16, code int16) int16 {
	if code == kerr.KafkaStorageError.Code && version < known {
		return kerr.NotLeaderForPartition.Code
	}
	return code
}
