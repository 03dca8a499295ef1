package consumer

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// ErrorCode is an error code of Kafka's protocol, returned by a broker. Test for one with errors.Is, or extract it
// with errors.As. Any code of the protocol can occur; the constants name those that programs commonly act on.
type ErrorCode int16

// Error codes, with Kafka's names.
const (
	CodeUnknownTopicOrPartition   ErrorCode = 3
	CodeLeaderNotAvailable        ErrorCode = 5
	CodeOffsetMetadataTooLarge    ErrorCode = 12
	CodeIllegalGeneration         ErrorCode = 22
	CodeInconsistentGroupProtocol ErrorCode = 23
	CodeInvalidGroupID            ErrorCode = 24
	CodeUnknownMemberID           ErrorCode = 25
	CodeInvalidSessionTimeout     ErrorCode = 26
	CodeRebalanceInProgress       ErrorCode = 27
	CodeTopicAuthorizationFailed  ErrorCode = 29
	CodeGroupAuthorizationFailed  ErrorCode = 30
	CodeUnsupportedVersion        ErrorCode = 35
	CodeInvalidRequest            ErrorCode = 42
	CodeSASLAuthenticationFailed  ErrorCode = 58
	CodeGroupIDNotFound           ErrorCode = 69
	CodeGroupMaxSizeReached       ErrorCode = 81
	CodeFencedInstanceID          ErrorCode = 82
	CodeUnreleasedInstanceID      ErrorCode = 111
	CodeUnsupportedAssignor       ErrorCode = 112
)

// Error returns Kafka's name and description of the code.
func (c ErrorCode) Error() string {
	if known := kerr.TypedErrorForCode(int16(c)); known != nil && known.Code == int16(c) {
		return known.Error()
	}
	return fmt.Sprintf("error code %d", int16(c))
}

// Unwrap returns the equivalent error of the franz-go client, for programs that also use that client.
func (c ErrorCode) Unwrap() error { return kerr.ErrorForCode(int16(c)) }

// codedError is an error of the underlying client that was caused by an error code. It keeps the client's text.
type codedError struct {
	error
	code ErrorCode
}

func (e codedError) Unwrap() []error { return []error{e.code, e.error} }

// ownError makes an error code that the underlying client has returned visible as an ErrorCode.
func ownError(err error) error {
	if foreign, ok := errors.AsType[*kerr.Error](err); ok && !errors.As(err, new(ErrorCode)) {
		return codedError{err, ErrorCode(foreign.Code)}
	}
	return err
}

// fatalRemedies has the errors of JoinGroup, SyncGroup and heartbeats after which a member must not join again, as in
// Kafka's Java consumer. Two members with one instance ID would fence each other forever, and the other errors recur
// until the program is changed. Missing ACLs and a full group are not fatal: an operator can correct them meanwhile.
var fatalRemedies = map[ErrorCode]string{
	CodeFencedInstanceID:          "another member with the same group.instance.id has taken over; give each its own",
	CodeUnreleasedInstanceID:      "another member has the same group.instance.id; give each its own, or start again once its session has expired",
	CodeInconsistentGroupProtocol: "the group's other members use another protocol; match their partition.assignment.strategy, or use another group.id",
	CodeGroupIDNotFound:           "the group is of a type that this consumer cannot join; use another group.id",
	CodeInvalidGroupID:            "the coordinator does not accept the group.id; choose another",
	CodeInvalidSessionTimeout:     "session.timeout.ms must be between the broker's group.min.session.timeout.ms and group.max.session.timeout.ms",
	CodeUnsupportedAssignor:       "group.remote.assignor must be one of the broker's group.consumer.assignors",
	CodeUnsupportedVersion:        "the cluster does not support this group protocol; set group.protocol=classic",
	CodeInvalidRequest:            "the coordinator rejects this member's settings; check its group options",
}

// fatalRemedy returns what to do about an error that ends the membership for good, or "" for any other error.
func fatalRemedy(err error) string {
	code, _ := errors.AsType[ErrorCode](err)
	return fatalRemedies[code]
}

// causedByRebalance reports whether a commit failed because the group has moved on to another generation.
func causedByRebalance(err error) bool {
	return errors.Is(err, CodeRebalanceInProgress) || errors.Is(err, CodeIllegalGeneration) ||
		errors.Is(err, CodeUnknownMemberID) || errors.Is(err, CodeGroupIDNotFound) ||
		errors.As(err, new(*NotAssignedError))
}

// outdatedMembership reports whether OffsetFetch has failed only because the member is about to get a new epoch, or to
// join again.
func outdatedMembership(code int16) bool {
	switch code {
	case codeUnknownMemberID, codeIllegalGeneration, codeStaleMemberEpoch, codeFencedMemberEpoch, codeGroupIDNotFound:
		return true
	}
	return false
}

// Kafka error codes that the consumer handles explicitly.
const (
	codeNone                    int16 = 0
	codeOffsetOutOfRange        int16 = 1
	codeCorruptMessage          int16 = 2
	codeLeaderNotAvailable      int16 = 5
	codeNetworkException        int16 = 13
	codeUnknownTopicID          int16 = 100
	codeFetchSessionNotFound    int16 = 70
	codeInvalidFetchSession     int16 = 71
	codeFetchSessionTopicID     int16 = 106
	codeUnknownMemberID         int16 = 25
	codeIllegalGeneration       int16 = 22
	codeRebalanceInProgress     int16 = 27
	codeGroupIDNotFound         int16 = 69
	codeMemberIDRequired        int16 = 79
	codeFencedMemberEpoch       int16 = 110
	codeStaleMemberEpoch        int16 = 113
	codeUnstableOffsetCommit    int16 = 88
	codeUnknownTopicOrPartition int16 = 3
)

// retriable reports whether a request that failed with code may succeed later, possibly after a metadata refresh.
func retriable(code int16) bool {
	switch code {
	case kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code, kerr.InconsistentTopicID.Code:
		return true // the broker's or the consumer's metadata lags
	case kerr.LeaderNotAvailable.Code, kerr.NotLeaderForPartition.Code, kerr.ReplicaNotAvailable.Code,
		kerr.FencedLeaderEpoch.Code, kerr.UnknownLeaderEpoch.Code, kerr.OffsetNotAvailable.Code,
		kerr.KafkaStorageError.Code:
		return true // the leader changes
	case kerr.CoordinatorLoadInProgress.Code, kerr.CoordinatorNotAvailable.Code, kerr.NotCoordinator.Code:
		return true // the coordinator changes
	case kerr.RequestTimedOut.Code, codeNetworkException, codeUnstableOffsetCommit:
		return true
	}
	return false
}

// transientCode is like retriable, for commits and queries. Their member epoch is stale while a heartbeat response is on
// its way.
func transientCode(code int16) bool { return retriable(code) || code == codeStaleMemberEpoch }

// groupDenied reports whether a request failed because FindCoordinator was denied. The client returns that like a
// network error, which would be retried without a report.
func groupDenied(err error) bool { return errors.Is(err, kerr.GroupAuthorizationFailed) }
