package extension

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Field is a tagged field (KIP-482) that Stele adds to a message or record of Apache Kafka. Kafka and its clients skip
// it: their own tags start at 0. Unlike a new API, it can be sent with any client library.
//
// A number has a meaning only together with its message, so several fields share one.
type Field struct {
	Number uint32
	// Message is the API or record, and the part of it that has the field.
	Message string
	Since   Version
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

// Fields returns all fields, in the order of their declaration.
func Fields() []*Field { return slices.Clone(fields) }

var fields []*Field

func declare(number uint32, message string, since Version, content string) *Field {
	f := &Field{number, message, since, content}
	fields = append(fields, f)
	return f
}

// Fields between nodes.
var (
	TagBrokerIdentity = declare(32001, "ApiVersions", Initial,
		"In a request, the ID (int32) and the incarnation ID (16 bytes) of the broker that opens the "+
			"connection. Empty in the response.")
	TagFullDirectories = declare(32001, "BrokerHeartbeat", Initial,
		"The IDs (16 bytes each) of the log directories that are down to the disk reserve.")
	TagSilentBrokers = declare(32002, "BrokerHeartbeat", Initial,
		"For each neighbor that does not respond: its ID (int32), its broker epoch (int64) and the "+
			"duration in milliseconds (int64).")
	TagFixedLogReports = declare(32010, "BrokerHeartbeat", Initial,
		"Log reports of 50 bytes each, for a node before version 3. A request always has the field, if "+
			"only empty, to show that the broker can report.")
	TagFixedEarlierEpochs = declare(32012, "BrokerHeartbeat", ContentIdentity,
		"For each report in tag 32010, four earlier leader epochs (int32) with their end offsets (int64).")
	TagLogReports = declare(32013, "BrokerHeartbeat", ExtensibleLogReports,
		"A list of LogReport in the flexible encoding. A request has the broker's own logs of partitions "+
			"without a leader, and the response all replicas of those that still have none.")
	TagVersion = declare(32030, "BrokerHeartbeat", ExtensibleLogReports,
		"The sender's latest version (int16).")
	TagStalledDisk = declare(32072, "BrokerHeartbeat", ExtensibleLogReports,
		"Empty. A log directory of the broker has stalled or is very slow.")
	TagFollowersSilent = declare(32073, "AlterPartition request, partition", ExtensibleLogReports,
		"Empty. No follower in the ISR fetches from the leader any more, so the controller may elect one of them "+
			"instead of shrinking the ISR.")
	TagLoadReport = declare(32083, "BrokerHeartbeat", ExtensibleLogReports,
		"A LoadReport in the flexible encoding: free space, and the sizes and rates of some replicas.")
	TagLastBatch = declare(32002, "Fetch request, partition", ContentIdentity,
		"An offset (int64) in the last batch of the follower's log, and the CRC (uint32) of that batch.")
	TagRemoval = declare(32002, "Fetch response, partition", Initial,
		"For followers: the offset (int64) below which compaction has removed tombstones and markers, and"+
			" the ID (int64) of that removal.")
	TagReliedTo = declare(32003, "Fetch response, partition", ExtensibleLogReports,
		"For followers: an offset (int64) above every record in whose favour compaction has removed another.")
	TagUnmirrored = declare(32110, "Fetch or OffsetForLeaderEpoch response, partition", ExtensibleLogReports,
		"If the reported leader epoch ends where a promoted mirror does: that offset (int64), and the source's end offset "+
			"(int64) or -1.")
	TagOffsetTimes = declare(32021, "ListOffsets, partition", Initial,
		"In a request, offsets (int64). In the response, the log start offset, the local log start offset"+
			" and a timestamp for each (int64).")
	TagMirroredOffsets = declare(32110, "OffsetCommit request", ExtensibleLogReports,
		"The name of the link that has read these offsets at its source. It needs CLUSTER_ACTION, and no other permission.")
	TagScramUser = declare(21335, "Envelope request", ExtensibleLogReports,
		"Empty. The client has logged in with a SCRAM credential of the metadata log, so it gets no delegation "+
			"token once its user is deleted.")
	TagForwarder = declare(21336, "Envelope request", ExtensibleLogReports,
		"The ID of the broker (int32), and the quorum epoch (int32) that it knew when it sent the request.")
	TagDenials = declare(21333, "Envelope response", Initial,
		"A JSON list of the operations that the forwarded request was denied.")
	TagMetadataOffset = declare(21334, "Envelope response", ContentIdentity,
		"The offset (int64) of the last metadata record that was committed when the controller responded.")
)

// Fields for the command line and the console.
var (
	TagCall = declare(32001, "DescribeCluster", ExtensibleLogReports,
		"A [private call](#private-calls), or its result.")
	TagDiskSpace = declare(21332, "DescribeLogDirs response, directory", Initial,
		"A JSON DiskSpace.")
	TagTransactionClientID = declare(10000, "DescribeTransactions response, transaction", Initial,
		"The client ID that last used the transactional ID.")
	TagTransactionClientHost = declare(10001, "DescribeTransactions response, transaction", Initial,
		"The host that last used the transactional ID.")
	TagGroupProgress = declare(32040, "OffsetFetch, group", Initial,
		"In a request, any value that is not empty. In the response, a JSON GroupProgress.")
	TagBacklog = declare(32040, "ListOffsets, partition", Initial,
		"In a request, a JSON list of BacklogPosition. In the response, a JSON Backlog.")
	TagOutOfService = declare(32090, "DescribeCluster response, broker", ExtensibleLogReports,
		"A JSON OutOfService, if the broker is in maintenance or is being removed.")
	TagDemotedBroker = declare(32071, "DescribeCluster response, broker", ExtensibleLogReports,
		"The demotion of a broker that has one, as in its RegisterBrokerRecord.")
	TagInFlight = declare(21340, "DescribeShareGroupOffsets", Initial,
		"In a request's group, any value that is not empty. In each partition of the response that the "+
			"broker leads, a JSON list of InFlight.")
)

// Fields of the share coordinator's requests.
var (
	TagShareOwner = declare(32060, "InitializeShareGroupState request, partition", ExtensibleLogReports,
		"The principal or host that is charged for the state. Earlier builds send a hash of the client in tag 32010, "+
			"which is ignored.")
	TagShareLogEpochs = declare(32010, "ReadShareGroupState request, partition", Initial,
		"The leader epochs of the partition's log, as a list of epoch (int32) and start offset (int64) in"+
			" the flexible encoding.")
	TagShareStateEpoch = declare(32010, "DeleteShareGroupState request, partition", Initial,
		"The state epoch (int32) of the deletion, so that newer state fences it.")
)

// Fields of stored records.
var (
	TagShareSnapshotEpochs = declare(32010, "Records of __share_group_state", Initial,
		"The latest leader epochs of the partition's log, as in ReadShareGroupState.")
	TagFencedTransaction = declare(32000, "Records of __transaction_state", Initial,
		"Empty. It marks an abort by the coordinator, which the next coordinator could otherwise not tell"+
			" from a retried EndTxn (KIP-915).")
	TagFollowsCrash = declare(32000, "RegisterBrokerRecord", ExtensibleLogReports,
		"Empty. It shows that the broker's previous process ended without a clean shutdown.")
	TagBrokerMode = declare(32070, "RegisterBrokerRecord and BrokerRegistrationChangeRecord", ExtensibleLogReports,
		"The broker's mode as text: maintenance, draining, or empty for a broker that is in service.")
	TagBrokerModeSince = declare(32090, "RegisterBrokerRecord and BrokerRegistrationChangeRecord", ExtensibleLogReports,
		"When the broker's mode was set, in Unix milliseconds (int64).")
	TagDemotion = declare(32071, "RegisterBrokerRecord and BrokerRegistrationChangeRecord", ExtensibleLogReports,
		"The healthy period in milliseconds (int32) and the cause as text, or empty for a broker that is not demoted.")
	TagOwner = declare(32060, "Records of the coordinators' topics, TopicRecord, PartitionRecord and ConfigRecord",
		ExtensibleLogReports,
		"The principal or host whose share of the memory the state uses, as a compact string. A PartitionRecord has "+
			"it only if the owner differs from that of the previous partition.")
	TagPlacement = declare(32081, "PartitionRecord and PartitionChangeRecord", ExtensibleLogReports,
		"One byte. Bit 0 is set if the partition was assigned by hand. Bit 1 is set if the balancer made the latest "+
			"change of its replicas, and the higher bits then have the reason.")
	TagMarksPlacements = declare(32082, "FeatureLevelRecord", ExtensibleLogReports,
		"Empty. It shows that the cluster has written tag 32081 since it was created.")
	TagDeletion = declare(32100, "RemoveTopicRecord", ExtensibleLogReports,
		"A version (int16), and a Deletion in the flexible encoding. It shows that the topic can be undeleted.")
	TagDeletedTopic = declare(32100, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a DeletedTopic in the flexible encoding. Snapshots and purges have it.")
	TagForgottenTopic = declare(32101, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and the ID of a topic that can no longer be undeleted, in the flexible encoding.")
	TagMirrorLink = declare(32110, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a MirrorLink in the flexible encoding. It has the credentials for the source.")
	TagRemovedMirrorLink = declare(32111, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and the name of a link that was deleted, in the flexible encoding.")
	TagMirroredTopic = declare(32112, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a MirroredTopic in the flexible encoding.")
	TagForgottenMirror = declare(32113, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and the ID of a deleted topic whose MirroredTopic is removed, in the flexible encoding.")
	TagProducerIDMove = declare(32114, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a ProducerIDMove in the flexible encoding.")
	TagClusterState = declare(32120, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a ClusterState in the flexible encoding.")
	TagTopicRestore = declare(32121, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and a topic's name with its RestoreSource, in the flexible encoding.")
	TagRemovedBroker = declare(32122, "NoOpRecord", ExtensibleLogReports,
		"A version (int16), and the ID and log directories of a removed broker, in the flexible encoding.")
	TagUndelete = declare(32100, "PartitionRecord", ExtensibleLogReports,
		"A version (int16), and an Undelete in the flexible encoding. It shows that the partition's topic was undeleted.")
	TagRaftPayload = declare(1000, "Control records of the metadata log", Initial,
		"The type (one byte) and the data of the raft entry.")
)
