package extension

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/schema"
)

// Field is a tagged field (KIP-482) that Stele adds to a message or record of Apache Kafka. Kafka and its clients skip
// it: their own tags start at 0. Unlike a new API, it can be sent with any client library.
//
// A number has a meaning only together with its message, so several fields share one.
type Field struct {
	Number uint32
	// Message is the API or record, and the part of it that has the field.
	Message string
	// Content describes the value. All numbers in it are big-endian.
	Content string
}

// Set adds the field to tags, or replaces its value.
func (f *Field) Set(tags *kmsg.Tags, value []byte) { tags.Set(f.Number, value) }

// Lookup returns the value of the field. present distinguishes an empty field from none.
func (f *Field) Lookup(tags *kmsg.Tags) (value []byte, present bool) {
	tags.Each(func(number uint32, found []byte) {
		if number == f.Number {
			value = found
			present = true
		}
	})
	return value, present
}

// Get returns the value of the field, or nil if tags lacks it.
func (f *Field) Get(tags *kmsg.Tags) []byte {
	value, _ := f.Lookup(tags)
	return value
}

// SetStruct sets the field to the flexible encoding of the struct that value points to; see package schema.
func (f *Field) SetStruct(tags *kmsg.Tags, value any) { f.Set(tags, schema.Append(nil, value, 0)) }

// ReadStruct is the inverse of SetStruct. It returns false if the field is malformed, or is absent as in a message of
// Apache Kafka. The struct must not be used then.
func (f *Field) ReadStruct(tags *kmsg.Tags, value any) bool {
	_, err := schema.Decode(f.Get(tags), value, 0)
	return err == nil
}

// Fields returns all fields, in the order of their declaration.
func Fields() []*Field { return slices.Clone(fields) }

var fields []*Field

func declare(number uint32, message, content string) *Field {
	f := &Field{number, message, content}
	fields = append(fields, f)
	return f
}

// Fields between nodes.
var (
	TagBrokerIdentity = declare(32001, "ApiVersions",
		"In a request, the ID (int32) and the incarnation ID (16 bytes) of the broker that opens the "+
			"connection. Empty in the response.")
	TagHeartbeat = declare(32000, "BrokerHeartbeat",
		"In a request, a HeartbeatReport: full and stalled disks, silent brokers, the logs of partitions without a "+
			"leader, and load. In the response, a HeartbeatReply. Both are in the flexible encoding.")
	TagPingReply = declare(32002, "ApiVersions response",
		"For a broker that has sent its identity: a PingReply in the flexible encoding.")
	TagClock = declare(32003, "ApiVersions response",
		"For a broker that has sent its identity: the time of the responding broker in Unix ms (int64).")
	TagCommittedOffset = declare(32001, "BrokerHeartbeat response",
		"The last committed offset (int64) of the metadata log, after a majority has confirmed the controller.")
	TagFollowersSilent = declare(32073, "AlterPartition request, partition",
		"Empty. No follower in the ISR fetches from the leader any more, so the controller may elect one of them "+
			"instead of shrinking the ISR.")
	TagLastBatch = declare(32002, "Fetch request, partition",
		"An offset (int64) in the last batch of the follower's log, and the CRC (uint32) of that batch.")
	TagRemoval = declare(32002, "Fetch response, partition",
		"For followers: the offset (int64) below which compaction has removed tombstones and markers, and"+
			" the ID (int64) of that removal.")
	TagReliedTo = declare(32003, "Fetch response, partition",
		"For followers: an offset (int64) above every record in whose favour compaction has removed another.")
	TagUnmirrored = declare(32110, "Fetch or OffsetForLeaderEpoch response, partition",
		"If the reported leader epoch ends where a promoted mirror does: that offset (int64), and the source's end offset "+
			"(int64) or -1.")
	TagOffsetTimes = declare(32021, "ListOffsets, partition",
		"In a request, offsets (int64). In the response, the log start offset, the local log start offset"+
			" and a timestamp for each (int64).")
	TagNextRecords = declare(32022, "ListOffsets, partition",
		"Beside tag 32021, for each of its offsets. In a request, the ReaderID (int64) of the consumer. In the response, the "+
			"offset of the first unread record, the milliseconds since that record has arrived, and the number of later "+
			"offsets that are in gaps (int64).")
	TagForwarding = declare(32000, "Envelope",
		"In a request, a Forwarder: the broker, its quorum epoch, and how the client has logged in. In the response, a "+
			"ForwardOutcome: the metadata offset and the denied operations. Both are in the flexible encoding.")
)

// Fields for the command line, the console and the Go consumer.
var (
	TagCurrentMetadata = declare(32000, "Metadata",
		"Empty. In a request, it asks the broker to catch up with the active controller first. In the response, it "+
			"shows that the broker had every change that was committed before the request.")
	TagOutdatedMetadata = declare(32001, "Metadata response",
		"Empty. For Stele's tools: the broker has lost the controller, and other brokers may have newer metadata.")
	TagCall = declare(32001, "DescribeCluster",
		"A [private call](#private-calls), or its result.")
	TagDiskSpace = declare(21332, "DescribeLogDirs response, directory",
		"A JSON DiskSpace.")
	TagTransactionClient = declare(32000, "DescribeTransactions response, transaction",
		"The client ID and the host that last used the transactional ID, in the flexible encoding.")
	TagCoverage = declare(32140, "ListGroups and ListTransactions",
		"Empty in a request. In the response, a Coverage in the flexible encoding: the coordinators whose state is listed.")
	TagGroupProgress = declare(32040, "OffsetFetch, group",
		"In a request, any value that is not empty. In the response, a JSON GroupProgress.")
	TagGroupReading = declare(32041, "OffsetFetch, group",
		"In a request, any value that is not empty. In the response, a JSON GroupReading, unless that is empty.")
	TagBacklog = declare(32040, "ListOffsets, partition",
		"In a request, a JSON list of BacklogPosition. In the response, a JSON Backlog.")
	TagOutOfService = declare(32090, "DescribeCluster response, broker",
		"A JSON OutOfService, if the broker is in maintenance, is being removed or is demoted.")
	TagInFlight = declare(21340, "DescribeShareGroupOffsets",
		"In a request's group, any value that is not empty. In each partition of the response that the "+
			"broker leads, a JSON list of InFlight.")
)

// Fields of the share coordinator's requests.
var (
	TagShareOwner = declare(32060, "InitializeShareGroupState request, partition",
		"The principal or host that is charged for the state.")
	TagShareCopy = declare(32110, "InitializeShareGroupState request, partition",
		"The name of the mirror link that has read the state at its source, and the state batches, in the flexible encoding.")
	TagShareOrigin = declare(32110, "ReadShareGroupStateSummary response, partition",
		"If a mirror link has copied the state or it was changed on a mirror: its tags 32060 and 32110, in the flexible encoding.")
	TagShareLogEpochs = declare(32010, "ReadShareGroupState request, partition",
		"The leader epochs of the partition's log, as a list of epoch (int32) and start offset (int64) in"+
			" the flexible encoding.")
	TagShareStateEpoch = declare(32010, "DeleteShareGroupState request, partition",
		"The state epoch (int32) of the deletion, so that newer state fences it.")
)

// Fields of stored records.
var (
	TagShareSnapshotEpochs = declare(32010, "Records of __share_group_state",
		"The latest leader epochs of the partition's log, as in ReadShareGroupState.")
	TagMirrorPeriod = declare(32110, "Committed offsets, and snapshots in __share_group_state",
		"A number (int32) that shows that a client has set the offset since its topic became a mirror. Each reversal of the "+
			"topic changes the number.")
	TagNetUptime = declare(32120, "Committed offsets, and the metadata record of a share group",
		"For how many milliseconds (int32) the group's consumers have run, minus those for which they have not.")
	TagEpochTimestamp = declare(32121, "The metadata record of a share group",
		"When the group epoch began, in Unix milliseconds (int64).")
	TagFencedTransaction = declare(32000, "Records of __transaction_state",
		"Empty. It marks an abort by the coordinator, which the next coordinator could otherwise not tell"+
			" from a retried EndTxn (KIP-915).")
	TagFollowsCrash = declare(32000, "RegisterBrokerRecord",
		"Empty. It shows that the broker's previous process ended without a clean shutdown.")
	TagBrokerMode = declare(32070, "RegisterBrokerRecord and BrokerRegistrationChangeRecord",
		"The broker's mode as text: maintenance, draining, or empty for a broker that is in service.")
	TagBrokerModeSince = declare(32090, "RegisterBrokerRecord and BrokerRegistrationChangeRecord",
		"When the broker's mode was set, in Unix milliseconds (int64).")
	TagDemotion = declare(32071, "RegisterBrokerRecord and BrokerRegistrationChangeRecord",
		"The healthy period in milliseconds (int32) and the cause as text, or empty for a broker that is not demoted.")
	TagOwner = declare(32060, "Records of the coordinators' topics, TopicRecord, PartitionRecord and ConfigRecord",
		"The principal or host whose share of the memory the state uses, as a compact string. A PartitionRecord has "+
			"it only if the owner differs from that of the previous partition.")
	TagPlacement = declare(32081, "PartitionRecord and PartitionChangeRecord",
		"One byte. Bit 0 is set if the partition was assigned by hand. Bit 1 is set if the balancer made the latest "+
			"change of its replicas, and the higher bits then have the reason.")
	TagMarksPlacements = declare(32082, "FeatureLevelRecord",
		"Empty. It shows that the cluster has written tag 32081 since it was created.")
	TagGap = declare(32083, "PartitionRecord and PartitionChangeRecord",
		"A version (int16), and a Gap in the flexible encoding. It shows that the partition's log continues after a gap.")
	TagDeletion = declare(32100, "RemoveTopicRecord",
		"A version (int16), and a Deletion in the flexible encoding. It shows that the topic can be undeleted.")
	TagRotation = declare(32130, "UserScramCredentialRecord",
		"A version (int16), and a Rotation in the flexible encoding: the keys of an old password that still works. It shows "+
			"that the connections with any other password must be closed.")
	TagPrivateRecord = declare(32000, "NoOpRecord",
		"A type (int16), and a metadata record that Kafka does not have in the flexible encoding, such as a deleted "+
			"topic or a mirror link with its credentials. The table privateTypes of package metadata lists the types.")
	TagUndelete = declare(32100, "PartitionRecord",
		"A version (int16), and an Undelete in the flexible encoding. It shows that the partition's topic was undeleted.")
	TagRaftPayload = declare(1000, "Control records of the metadata log",
		"The type (one byte) and the data of the raft entry.")
)
