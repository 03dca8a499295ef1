package activity

import "strings"

// Values of Failure.Error for what has no error code.
const (
	// Slow means that requests spend too long in one phase, or are never answered; see Phase.IsSlow.
	Slow = "SLOW"
	// Throttled means that a quota keeps the broker from reading the client's next request.
	Throttled = "THROTTLED"

	// TimestampExpired means that a batch was stored, but is already older than its topic's retention.ms.
	TimestampExpired = "TIMESTAMP_EXPIRED"
	// TimestampInFuture means that a batch was stored with a timestamp that will keep retention.ms from deleting it.
	TimestampInFuture = "TIMESTAMP_IN_FUTURE"

	// The reasons for which a broker closes a connection. Their API is Connection.
	AuthenticationFailed = "AUTHENTICATION_FAILED"
	ConnectionLimit      = "CONNECTION_LIMIT"
	RequestRejected      = "REQUEST_REJECTED" // malformed, too large, or of a version that the broker does not serve
	ConnectionAborted    = "CONNECTION_ABORTED"

	// PacketsMissing means that a later part of a request has arrived, but an earlier one does not. Its API is Connection.
	PacketsMissing = "PACKETS_MISSING"
)

// SocketLimit starts the detail of a ConnectionLimit that no setting has caused.
const SocketLimit = "the number of connections that the broker's limit on open files and its memory allow"

// ThrottledForSpace is the detail of a Throttled that no quota has caused.
const ThrottledForSpace = "a disk is nearly full"

// Cause tells apart failures that have the same error, but need different remedies. Most failures have no Cause.
type Cause string

// The values of Failure.Cause.
const (
	LowDiskSpace        Cause = "low-disk-space"        // Throttled, and not by a quota
	CommitWithoutMember Cause = "commit-without-member" // UNKNOWN_MEMBER_ID for a commit that names no member
	ConnectionRate      Cause = "connection-rate"       // ConnectionLimit by the quota connection_creation_rate
	CertificateRejected Cause = "certificate-rejected"  // AuthenticationFailed: the client ended the TLS handshake
	HandshakeFailed     Cause = "handshake-failed"      // AuthenticationFailed: any other failure of the TLS handshake
)

const produce = "Produce"

// class says when an error is a symptom. An error that is not listed is transient, so that one which nobody has thought
// of is reported too.
type class int8

const (
	// transient errors occur during every leader change, and clients retry. They matter if they go on.
	transient class = iota
	// answer is no error for the client: it has asked whether something exists, for example.
	answer
	// notice is no error for the client either, but the broker sees that the request will not have the effect that it wants.
	notice
	// expected errors are steps of the protocol, which a busy client gets all the time. They matter only if the client
	// gets nothing else.
	expected
	// repeated errors are normal once, as when a new instance of an application fences the old one, but not several times.
	repeated
	// final errors are not retried: the application loses a record, or stops. One is enough.
	final
)

var classes = map[string]class{
	"TOPIC_ALREADY_EXISTS": answer, "ELECTION_NOT_NEEDED": answer, "NO_REASSIGNMENT_IN_PROGRESS": answer,
	"RESOURCE_NOT_FOUND": answer, "SECURITY_DISABLED": answer, "DELEGATION_TOKEN_AUTH_DISABLED": answer,

	TimestampExpired: notice, TimestampInFuture: notice,

	"MEMBER_ID_REQUIRED": expected, "REBALANCE_IN_PROGRESS": expected, "STALE_MEMBER_EPOCH": expected,
	"CONCURRENT_TRANSACTIONS": expected, "UNSTABLE_OFFSET_COMMIT": expected, "UNKNOWN_SUBSCRIPTION_ID": expected,
	"FETCH_SESSION_ID_NOT_FOUND": expected, "INVALID_FETCH_SESSION_EPOCH": expected,

	"PRODUCER_FENCED": repeated, "INVALID_PRODUCER_EPOCH": repeated, "INVALID_TXN_STATE": repeated,
	"INVALID_PRODUCER_ID_MAPPING": repeated, "UNRELEASED_INSTANCE_ID": repeated, "FENCED_INSTANCE_ID": repeated,
	AuthenticationFailed: repeated, ConnectionLimit: repeated, RequestRejected: repeated, ConnectionAborted: repeated,
	PacketsMissing: repeated,

	"MESSAGE_TOO_LARGE": final, "RECORD_LIST_TOO_LARGE": final, "INVALID_RECORD": final, "INVALID_TIMESTAMP": final,
	"CORRUPT_MESSAGE": final, "UNSUPPORTED_COMPRESSION_TYPE": final, "INVALID_REQUIRED_ACKS": final,
	"INVALID_TOPIC_EXCEPTION": final, "INVALID_SESSION_TIMEOUT": final, "INVALID_TRANSACTION_TIMEOUT": final,
	"INCONSISTENT_GROUP_PROTOCOL": final, "UNSUPPORTED_ASSIGNOR": final, "GROUP_MAX_SIZE_REACHED": final,
	"OFFSET_METADATA_TOO_LARGE": final, "INVALID_COMMIT_OFFSET_SIZE": final, "INVALID_GROUP_ID": final,
	"INVALID_REGULAR_EXPRESSION": final, "POLICY_VIOLATION": final, "UNSUPPORTED_VERSION": final,
	"TOPIC_AUTHORIZATION_FAILED": final, "GROUP_AUTHORIZATION_FAILED": final,
	"TRANSACTIONAL_ID_AUTHORIZATION_FAILED": final, "CLUSTER_AUTHORIZATION_FAILED": final,
}

// applicationAPIs are those on which producers and consumers depend.
var applicationAPIs = map[string]bool{
	Connection: true, produce: true, "Fetch": true, "Metadata": true, "ListOffsets": true, "OffsetForLeaderEpoch": true,
	"FindCoordinator": true, "JoinGroup": true, "SyncGroup": true, "Heartbeat": true, "OffsetCommit": true,
	"OffsetFetch": true, "ConsumerGroupHeartbeat": true, "StreamsGroupHeartbeat": true, "ShareGroupHeartbeat": true,
	"ShareFetch": true, "ShareAcknowledge": true, "InitProducerId": true, "AddPartitionsToTxn": true,
	"AddOffsetsToTxn": true, "EndTxn": true, "TxnOffsetCommit": true,
}

// IsNotice reports whether the client got no error: the broker has only noticed something about its request.
func (f *Failure) IsNotice() bool { return classes[f.Error] == notice }

// IsGroupOfAnotherType reports whether a member could not join because a group of another type has its group id, as when
// a share consumer uses the id of a consumer group. A heartbeat gets GROUP_ID_NOT_FOUND for no other reason.
func (f *Failure) IsGroupOfAnotherType(api string) bool {
	return f.Error == "GROUP_ID_NOT_FOUND" && strings.HasSuffix(api, "GroupHeartbeat")
}

func classify(api string, f *Failure) class {
	isNotFound := strings.HasPrefix(f.Error, "UNKNOWN_TOPIC") || strings.HasSuffix(f.Error, "_NOT_FOUND")
	isLookup := !applicationAPIs[api] || api == "OffsetFetch"
	listed := classes[f.Error]
	switch {
	case api == "ApiVersions":
		// A client that is newer than the broker learns from the error which version to use.
		return answer
	case api == "Metadata" && strings.HasPrefix(f.Topic, "__"):
		// Tools look for the internal topics, which are created on first use and which they need not be allowed to see.
		return answer
	case api == "DescribeLogDirs" && f.Error == "KAFKA_STORAGE_ERROR":
		// This is how the response describes a directory that is offline.
		return answer
	case f.IsGroupOfAnotherType(api):
		// The client stops at once, so there is no second failure to wait for.
		return final
	case isLookup && isNotFound:
		return answer
	case !applicationAPIs[api] && listed > expected:
		// Whoever has sent an administrative request has also seen its error. It matters if a program keeps sending it.
		return transient
	}
	return listed
}
