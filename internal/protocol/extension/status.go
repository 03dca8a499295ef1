package extension

import (
	"encoding/binary"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// NodeStatus has the facts about a broker's health that Kafka's protocol does not expose.
type NodeStatus struct {
	Node int32 `json:"node"`
	// MetadataLagMs is the time since the broker's metadata was last known to be current.
	MetadataLagMs int64 `json:"metadataLagMs"`
	// TimeMs is the broker's clock in Unix milliseconds, or 0 if its version does not report it.
	TimeMs int64 `json:"timeMs,omitempty"`
	// Release is the version of the broker's program. It is empty if Denied is set, and for release 0.1.0.
	Release string `json:"release,omitempty"`
	// KRaftVersion is the kraft.version in the control records of the metadata log, which is what Apache Kafka reads.
	KRaftVersion int16 `json:"kraftVersion,omitempty"`
	// Denied is set if the client lacks DESCRIBE on the cluster. The following fields are then unset.
	Denied bool `json:"denied,omitempty"`
	// HiddenTopics counts the topics that the client may not describe.
	HiddenTopics int `json:"hiddenTopics,omitempty"`
	// MirrorLinks counts the cluster's links and handovers, whose state is in a MirrorStatus.
	MirrorLinks int `json:"mirrorLinks,omitempty"`
	// WithoutVote is the controller listener (host:port) of a node whose controller is not a voter.
	WithoutVote string `json:"withoutVote,omitempty"`
	// Controller is the controller listener (host:port) of a node with the controller role. A voter that was removed while
	// it was down does not know that, and so has no WithoutVote.
	Controller string `json:"controller,omitempty"`
	// SCRAMUsers has the users as which the node logs in to brokers and controllers with SCRAM.
	SCRAMUsers []string `json:"scramUsers,omitempty"`
	// NodeLogin is nil unless the node has controller.certificate.listener.name.
	NodeLogin *NodeLogin `json:"nodeLogin,omitempty"`
	// Expiring lists the certificates of all listeners that have expired or expire soon.
	Expiring []Certificate `json:"expiring,omitempty"`
	// OldTransactions lists led partitions with a transaction that has been idle for transaction.max.timeout.ms.
	OldTransactions []kafka.TopicPartition `json:"oldTransactions,omitempty"`
	DamagedSegments int                    `json:"damagedSegments,omitempty"`
	// Damaged has the offsets of the first MaxListed damaged segments.
	Damaged []DamagedRange `json:"damaged,omitempty"`
	// Discarded has the first MaxListed sets of records that are kept for the grace period, on this broker's disks or in
	// the store: first those whose removal nobody requested, then the newest. MoreDiscarded counts the others.
	Discarded     []Discarded `json:"discarded,omitempty"`
	MoreDiscarded int         `json:"moreDiscarded,omitempty"`
	// StuckMoves has the first MaxListed reassigned replicas whose logs cannot be compared with their leader's.
	StuckMoves []StuckMove `json:"stuckMoves,omitempty"`
	// CorruptLogStarts has the paths of the log start offset checkpoints that were set aside as corrupt, and still exist.
	CorruptLogStarts []string `json:"corruptLogStarts,omitempty"`
	// DamagedJournals is the same for the journal files that could not be replayed completely.
	DamagedJournals []string `json:"damagedJournals,omitempty"`
	// RetentionPausedUntil is the end of the retention pause (Unix ms) if that time has not come yet, and otherwise 0.
	RetentionPausedUntil int64 `json:"retentionPausedUntil,omitempty"`
	// Limits has the usage of the node's limits.
	Limits []LimitUsage `json:"limits,omitempty"`
	// Clients is what fails or delays the broker's clients. It is nil for a broker of a version that does not record it.
	Clients *activity.Health `json:"clients,omitempty"`
	// Interruptions has those of all brokers in the last InterruptionMemory that this broker knows of, oldest first.
	Interruptions []Interruption `json:"interruptions,omitempty"`
	// SickDirectories has the log and metadata directories whose disk has stalled or is very slow.
	SickDirectories []SickDirectory `json:"sickDirectories,omitempty"`
	// Links has the leaders from which this broker's replication does not work as it should.
	Links []Link `json:"links,omitempty"`
	// LeaderThrottle and FollowerThrottle are the replication quotas in bytes per second (KIP-73), or nil if unlimited.
	LeaderThrottle   *int64 `json:"leaderThrottle,omitempty"`
	FollowerThrottle *int64 `json:"followerThrottle,omitempty"`
	// Uncleanable has the first MaxListed replicas whose compaction has stopped.
	Uncleanable []Uncleanable `json:"uncleanable,omitempty"`
	// HeldByFuture has the first MaxListed replicas whose retention or compaction waits for a timestamp in the future.
	HeldByFuture []HeldByFuture `json:"heldByFuture,omitempty"`
	// RetentionWaits has the first MaxListed readers for which retention waits in the partitions that the broker leads.
	RetentionWaits []RetentionWait `json:"retentionWaits,omitempty"`
	// ClockErrorMs is by how much the broker's clock is ahead of the time of most brokers. It is negative if the clock is
	// behind, and 0 within a few seconds.
	ClockErrorMs int64 `json:"clockErrorMs,omitempty"`
	// CleanerDisabled is set if the broker compacts nothing, as with log.cleaner.enable=false.
	CleanerDisabled bool `json:"cleanerDisabled,omitempty"`
	// UnreachableControllers describes the configured controllers that accept no connection from this broker. They are tried
	// only while its metadata is stale.
	UnreachableControllers []string `json:"unreachableControllers,omitempty"`
	// SilentBrokers has the unfenced brokers that do not respond to this broker's pings, with the milliseconds since they did.
	SilentBrokers map[int32]int64 `json:"silentBrokers,omitempty"`
	// TurnsApplicationsAway is set if the broker has lost the controller, and may have been replaced.
	TurnsApplicationsAway bool `json:"turnsApplicationsAway,omitempty"`
	// ServesAlone is set if an operator has told the broker that the nodes it cannot reach are down; see call.ServeAlone.
	ServesAlone bool `json:"servesAlone,omitempty"`
	// Acknowledged has the findings that do not fail `stele doctor`; see StateChange.
	Acknowledged []string `json:"acknowledged,omitempty"`
}

// NodeLogin says with which CAs, named by their subjects, a node logs in to other nodes and accepts their logins.
type NodeLogin struct {
	Trusted []string `json:"trusted"`
	// Issuer has signed the node's certificate. It is empty while the node does not log in with that certificate.
	Issuer string `json:"issuer,omitempty"`
	// HasPassword is set if the node's settings have a password for its logins too.
	HasPassword bool `json:"hasPassword,omitempty"`
}

// StuckMove is a reassigned replica whose log has stayed on the disk for minutes, because its leader does not answer.
type StuckMove struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Leader is the broker that was asked last, and Cause the error.
	Leader int32  `json:"leader"`
	Cause  string `json:"cause"`
}

// RecentEventTime is how far back the events of call.RecentEvents reach.
const RecentEventTime = time.Hour

// StaleMetadata is the metadata lag above which a broker counts as cut off from the controller.
const StaleMetadata = 5 * time.Second

// InterruptionMemory is how long a broker reports an Interruption.
const InterruptionMemory = 10 * time.Minute

// Interruption is a time at which a broker came back after it had been out of service without a shutdown.
type Interruption struct {
	Broker int32 `json:"broker"`
	AgeMs  int64 `json:"ageMs"`
	// Crashed is set if it came back as a new process. Otherwise the controller had fenced a process that kept running.
	Crashed bool `json:"crashed,omitempty"`
}

// Link is the state of a broker's replication from one leader.
type Link struct {
	Leader int32 `json:"leader"`
	// OverdueMs is the time without a response to a fetch, beyond replica.fetch.wait.max.ms.
	OverdueMs int64 `json:"overdueMs,omitempty"`
	// WritingMs is the time for which the last response has been waiting to be written to the follower's disk.
	WritingMs int64 `json:"writingMs,omitempty"`
	// Error is why the last fetch failed as a whole.
	Error string `json:"error,omitempty"`
	// FailingPartitions counts the partitions whose last fetch had an error, and PartitionError is that of one of them.
	FailingPartitions int    `json:"failingPartitions,omitempty"`
	PartitionError    string `json:"partitionError,omitempty"`
}

// Uncleanable is a replica whose compaction has stopped at an offset that cannot be read, or for lack of space.
type Uncleanable struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	Cause     string `json:"cause"`
	// NeededBytes is the disk space that the cleaner waits for, or 0 if the cause is another.
	NeededBytes int64 `json:"neededBytes,omitempty"`
}

// HeldByFuture is a replica with a segment that would be deleted or compacted, but for a Timestamp (Unix ms).
type HeldByFuture struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Timestamp int64  `json:"timestamp"`
}

// MaxListed bounds the lists of a NodeStatus that grow with the number of partitions.
const MaxListed = 1000

// DamagedRange is the offsets [From, To) of a replica, which include all damaged batches of one segment.
type DamagedRange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	// Unrepaired is set if several attempts have found no other copy.
	Unrepaired bool `json:"unrepaired,omitempty"`
}

// Discarded is the committed records [From, To) of a partition that were removed from its log, and are still kept.
type Discarded struct {
	Topic string `json:"topic"`
	// Partition and Bytes are -1 for the objects of a whole topic, which have no offsets either.
	Partition int32 `json:"partition"`
	From      int64 `json:"from"`
	To        int64 `json:"to"`
	Bytes     int64 `json:"bytes"`
	// Time is when they were removed, and Until when they will be deleted, in Unix ms.
	Time  int64  `json:"timestamp"`
	Until int64  `json:"keptUntil"`
	Cause string `json:"cause"`
	// Requested is set if a user asked for the removal, by deleting the topic or disabling its remote storage.
	Requested bool `json:"requested"`
	// Lost is set if the records were gone before they could be kept. Only this description of them is kept.
	Lost bool `json:"lost,omitempty"`
	// Location is a directory of the broker or, with Remote, a key or a prefix in the store.
	Remote   bool   `json:"remote"`
	Location string `json:"location"`
}

// DiscardedRead asks a broker for a part of the records that are Discarded on its disks.
type DiscardedRead struct {
	Topic    string `json:"topic"`
	Location string `json:"location"`
	// Position counts the bytes of all segment files in Location, in the order of their offsets. The response has at most Bytes,
	// and ends with a file. It is empty after the last file.
	Position int64 `json:"position"`
	Bytes    int   `json:"bytes"`
}

// Certificate is a certificate in the key store or trust store of a listener.
type Certificate struct {
	Listener string    `json:"listener"`
	Store    string    `json:"store"`
	Subject  string    `json:"subject"`
	NotAfter time.Time `json:"notAfter"`
}

func appendInt64s(field []byte, values ...int64) []byte {
	for _, v := range values {
		field = binary.BigEndian.AppendUint64(field, uint64(v))
	}
	return field
}

func int64s(field []byte) (values []int64) {
	for ; len(field) >= 8; field = field[8:] {
		values = append(values, int64(binary.BigEndian.Uint64(field)))
	}
	return values
}
