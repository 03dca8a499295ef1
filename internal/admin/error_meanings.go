package admin

// ErrorMeaning says in plain words why a broker responds with the error of this name, such as MESSAGE_TOO_LARGE. The
// result is a clause that can follow "because". It is "" for an error without one usual meaning.
func ErrorMeaning(name string) string { return errorMeanings[name] }

const (
	notAllowed       = "the user lacks permission"
	notAMember       = "the consumer is no longer a member of its group"
	replacedProducer = "another producer has replaced this one, or its transaction has timed out"
	tooFewCopies     = "too few brokers have an up-to-date copy of the partition"
)

var errorMeanings = map[string]string{
	"LEADER_NOT_AVAILABLE":             "no broker is serving the partition",
	"NOT_LEADER_OR_FOLLOWER":           "the broker that was asked does not serve the partition",
	"NOT_ENOUGH_REPLICAS":              tooFewCopies,
	"NOT_ENOUGH_REPLICAS_AFTER_APPEND": tooFewCopies,
	"REQUEST_TIMED_OUT":                "the cluster did not finish the request in time",
	"KAFKA_STORAGE_ERROR":              "a disk of the broker is full or has failed",
	"COORDINATOR_NOT_AVAILABLE":        "no broker can manage the group or transaction at present",
	"COORDINATOR_LOAD_IN_PROGRESS":     "the broker is still loading its groups or transactions",
	"NOT_COORDINATOR":                  "the broker that was asked does not manage the group or transaction",
	"NOT_CONTROLLER":                   "the node that was asked is not the active controller",
	"UNKNOWN_TOPIC_OR_PARTITION":       "the topic or partition does not exist",
	"UNKNOWN_TOPIC_ID":                 "the broker does not know the topic",
	"INVALID_TOPIC_EXCEPTION":          "the topic's name is not allowed",
	"POLICY_VIOLATION":                 "a limit or protection of the cluster forbids it",
	"UNSUPPORTED_VERSION":              "the broker does not support that request",

	"MESSAGE_TOO_LARGE":            "a batch of records is larger than the topic allows",
	"RECORD_LIST_TOO_LARGE":        "a batch of records is larger than a file of the topic may be",
	"INVALID_RECORD":               "the topic does not accept one of the records",
	"INVALID_TIMESTAMP":            "a record's timestamp is too far from the broker's clock",
	"CORRUPT_MESSAGE":              "a batch of records is damaged",
	"UNSUPPORTED_COMPRESSION_TYPE": "the client cannot use this compression",
	"OUT_OF_ORDER_SEQUENCE_NUMBER": "earlier records of the producer are missing",
	"OFFSET_OUT_OF_RANGE":          "the partition has no record at the requested offset",

	"PRODUCER_FENCED":             replacedProducer,
	"INVALID_PRODUCER_EPOCH":      replacedProducer,
	"INVALID_PRODUCER_ID_MAPPING": "the cluster no longer knows the producer",
	"INVALID_TXN_STATE":           "the producer's transaction is not open",
	"INVALID_TRANSACTION_TIMEOUT": "the producer's transaction timeout is longer than the brokers allow",
	"UNSTABLE_OFFSET_COMMIT":      "an open transaction is changing the group's position",

	"UNKNOWN_MEMBER_ID":           notAMember,
	"ILLEGAL_GENERATION":          notAMember,
	"FENCED_MEMBER_EPOCH":         notAMember,
	"FENCED_INSTANCE_ID":          "another consumer has taken this consumer's instance id",
	"UNRELEASED_INSTANCE_ID":      "another consumer still has this consumer's instance id",
	"INVALID_SESSION_TIMEOUT":     "the consumer's session timeout is outside the range that the brokers allow",
	"INCONSISTENT_GROUP_PROTOCOL": "the consumer's settings do not fit those of the other members",
	"GROUP_MAX_SIZE_REACHED":      "the group, or the broker's memory for groups, is full",
	"OFFSET_METADATA_TOO_LARGE":   "a commit has more metadata than the brokers allow",

	"TOPIC_AUTHORIZATION_FAILED":            notAllowed,
	"GROUP_AUTHORIZATION_FAILED":            notAllowed,
	"CLUSTER_AUTHORIZATION_FAILED":          notAllowed,
	"TRANSACTIONAL_ID_AUTHORIZATION_FAILED": notAllowed,

	"DUPLICATE_BROKER_REGISTRATION": "a running broker has the same node id",
	"INVALID_REGISTRATION":          "the node was removed, or has another node's disk",
	"INCONSISTENT_CLUSTER_ID":       "the node belongs to another cluster",
}
