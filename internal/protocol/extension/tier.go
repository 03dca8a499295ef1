package extension

import "github.com/stelelog/stele/internal/base/kafka"

// TierStatus is one broker's view of tiered storage.
type TierStatus struct {
	// Broker is nil unless the client has DESCRIBE on the cluster.
	Broker *TierBroker `json:"broker"`
	// Partitions has the partitions that the broker leads and the client may describe, if they are tiered, backed up or
	// being restored.
	Partitions []TierPartition `json:"partitions"`
	// Problems has what the broker's replicas have found, leaders or not, in the topics that the client may describe.
	Problems []TierProblem `json:"problems,omitempty"`
	// ApplicationsWait says why the broker serves no applications before a restore, as a clause. It is empty otherwise.
	ApplicationsWait string `json:"applicationsWait,omitempty"`
}

// TierProblem is a range of offsets [From, To) of a remote log that needs an operator.
type TierProblem struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Conflict is set if the replica has other records than the remote log. Otherwise objects are missing or corrupt.
	Conflict bool  `json:"conflict"`
	From     int64 `json:"from"`
	To       int64 `json:"to"`
	// LocalCopy is set if the replica still has some of these offsets on its disk.
	LocalCopy bool `json:"localCopy"`
	// Detail needs DESCRIBE on the cluster.
	Detail string `json:"detail,omitempty"`
}

// TierBroker is the state of a broker's connection to the store.
type TierBroker struct {
	Enabled     bool   `json:"enabled"`
	URL         string `json:"url,omitempty"`
	Incarnation int64  `json:"incarnation"`
	// RecoveryPoint is the latest time to which the whole cluster can be restored, in Unix ms, or -1 if this broker
	// knows none. It comes from the latest complete restore point or, without backup, from the latest restore point.
	RecoveryPoint int64 `json:"recoveryPoint"`
	// Obstacle says why the last attempt at a restore point was not complete. Only the broker that takes the points sets it.
	Obstacle string `json:"obstacle,omitempty"`
	// Error is why the store's probe has failed, or the last attempt to read or write the restore points.
	Error string `json:"error,omitempty"`
	// SecondWriter describes another cluster with this cluster's ID that uses the store. Fenced is set if this broker
	// changes nothing in the store because of it.
	SecondWriter string `json:"secondWriter,omitempty"`
	Fenced       bool   `json:"fenced,omitempty"`
	// Admitted is set once the store has accepted this process as one of its writers, and until it is fenced.
	Admitted bool `json:"admitted,omitempty"`
	// ReadOnly is remote.log.storage.read.only.
	ReadOnly bool `json:"readOnly,omitempty"`
	// BackupIntervalMs is 0 if backup is off. Overdue is set if RecoveryPoint is older than that.
	BackupIntervalMs int64 `json:"backupIntervalMs,omitempty"`
	Overdue          bool  `json:"overdue,omitempty"`
	// CheckedAt is when the broker last checked the contents of its partitions in the store, in Unix ms, or 0 if it never has.
	// That check has read CheckedBytes.
	CheckedAt    int64 `json:"checkedAt,omitempty"`
	CheckedBytes int64 `json:"checkedBytes,omitempty"`
	// Restore is nil until the broker has measured its speed, which needs a partition with uploaded records.
	Restore *RestoreEstimate `json:"restore,omitempty"`
}

// RestoreEstimate says how long a broker like this one would take to restore its replicas of the requested topics.
type RestoreEstimate struct {
	Ms int64 `json:"ms"`
	// Objects is about the number of objects of the partitions that the broker leads.
	Objects int64 `json:"objects"`
	RestoreSpeed
}

// RestoreSpeed is what a broker has measured on a sample of its backup.
type RestoreSpeed struct {
	// LatencyMicros is the time in which the store responds to a read of one byte.
	LatencyMicros int64 `json:"storeLatencyMicros"`
	// The rates are bytes per second: of parallel downloads, and of synced writes. DiskRate is 0 for a small backup.
	DownloadRate int64 `json:"downloadBytesPerSecond"`
	DiskRate     int64 `json:"diskBytesPerSecond,omitempty"`
}

// TierPartition is a leader's view of a partition in the store. Unknown offsets and times are -1.
type TierPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// The remote tier has the offsets [LogStart, RemoteEnd), and the leader's disk [LocalStart, HighWatermark).
	LogStart      int64 `json:"logStartOffset"`
	RemoteEnd     int64 `json:"remoteEndOffset"`
	LocalStart    int64 `json:"localLogStartOffset"`
	HighWatermark int64 `json:"highWatermark"`
	RemoteBytes   int64 `json:"remoteBytes"`
	// LagBytes and LagSegments count the closed segments that are not uploaded.
	LagBytes    int64 `json:"uploadLagBytes"`
	LagSegments int64 `json:"uploadLagSegments"`
	// OldestPending is the timestamp of the first record that is not uploaded, in Unix ms.
	OldestPending int64 `json:"oldestPendingTimestamp"`
	Tiered        bool  `json:"tiered"`
	BackedUp      bool  `json:"backedUp"`
	// RecoveryPoint is the leader's TierBroker.RecoveryPoint if the partition is backed up. Overdue is set if the backup is
	// overdue, and this partition is a cause: its uploads fail or take too long.
	RecoveryPoint int64 `json:"recoveryPoint"`
	Overdue       bool  `json:"overdue,omitempty"`
	// RateLimited is set if uploads wait for the broker's remote.log.manager.copy.max.bytes.per.second.
	RateLimited bool `json:"rateLimited,omitempty"`
	// RestoredFrom is the ID of the topic whose backup is being restored, until the restore is finished. Downloading is
	// set while the leader downloads it, and rejects requests. Waits is also set if RestoredTopic.Waits delays the download.
	RestoredFrom kafka.UUID `json:"restoredFrom,omitzero"`
	Downloading  bool       `json:"downloading,omitempty"`
	Waits        bool       `json:"waits,omitempty"`
	// Error is why the last round of uploads failed. Its details need DESCRIBE on the cluster.
	Error string `json:"error,omitempty"`
}

// Restore has the parts of a restore from the remote tier that Kafka's protocol cannot express. It requires ALTER on
// the cluster.
type Restore struct {
	// Credentials are created unless the user already has one for the mechanism.
	Credentials []StoredCredential `json:"credentials,omitempty"`
	// ReplacedKeys has the StoredKey of the existing credentials that Credentials replace nevertheless.
	ReplacedKeys [][]byte `json:"replacedKeys,omitempty"`
	// Revoked has the passwords that the old cluster had revoked.
	Revoked []RevokedPassword `json:"revoked,omitempty"`
	// Lowered is recorded as events.
	Lowered []LoweredOffset `json:"lowered,omitempty"`
	// Released has the IDs of topics that no longer have to wait; see RestoredTopic.Waits.
	Released []kafka.UUID `json:"released,omitempty"`
	// Finished has the IDs of topics whose replicas have all records of their backup.
	Finished []kafka.UUID `json:"finished,omitempty"`
}

// RestoreTopic creates one topic of a backup. The fields other than Identity are as in CreateTopics.
type RestoreTopic struct {
	Name              string            `json:"name"`
	Partitions        int32             `json:"partitions"`
	ReplicationFactor int16             `json:"replicationFactor"`
	Configs           map[string]string `json:"configs,omitempty"`
	// Identity is nil for a topic that starts empty, with a new ID.
	Identity     *RestoredTopic `json:"identity,omitempty"`
	ValidateOnly bool           `json:"validateOnly,omitempty"`
	// Replaces, unless it is zero, is the ID of the topic that has the name now. That topic is deleted in the same metadata
	// batch, so that no client can create the name in between.
	Replaces kafka.UUID `json:"replaces,omitzero"`
}

// RestoredTopic is the ID of a topic and the first leader epoch of its partitions, which must be positive.
type RestoredTopic struct {
	ID          kafka.UUID `json:"id"`
	LeaderEpoch int32      `json:"leaderEpoch"`
	// Source, unless it is zero, is the ID of the topic from whose backup the leaders restore the records.
	Source kafka.UUID `json:"source,omitzero"`
	// Point is the ID of the restore point at which the partitions end. Without it they get all records of the backup.
	Point string `json:"point,omitempty"`
	// Committed has the IDs of the producers whose open transactions at the point are committed. All others are aborted.
	Committed []int64 `json:"committed,omitempty"`
	// FirstPartition, if it is positive, adds the request's partitions to the topic, which has that many. A large
	// topic needs several requests, because the controller limits the records of each.
	FirstPartition int32 `json:"firstPartition,omitempty"`
	// GapEnds has, for each partition of the request, the lowest offset that a new record may get (P20). It is empty for a copy
	// under a new name, in which no application has a position.
	GapEnds []int64 `json:"gapEnds,omitempty"`
	// Parts, unless it is empty, has the only records that the topic gets. It is sorted by partition and offset.
	Parts []RestoredPart `json:"parts,omitempty"`
	// Waits keeps the topic unavailable until Restore.Released names it.
	Waits bool `json:"waits,omitempty"`
}

// RestoredPart is the offsets [From, To) of a partition in a backup. It is also a schema of package schema.
type RestoredPart struct {
	Partition int32 `json:"partition"`
	From      int64 `json:"from"`
	To        int64 `json:"to"`
	// The other fields are from a restore point that has these offsets: its time in Unix ms, the partition's end offset, and
	// the leader epoch of the record before that.
	PointTime  int64 `json:"pointTime"`
	PointEnd   int64 `json:"pointEnd"`
	PointEpoch int32 `json:"pointEpoch"`
}

// StoredCredential is a SCRAM credential as the controller stores it (RFC 5802).
type StoredCredential struct {
	User       string `json:"user"`
	Mechanism  int8   `json:"mechanism"`
	Iterations int32  `json:"iterations"`
	Salt       []byte `json:"salt"`
	StoredKey  []byte `json:"storedKey"`
	ServerKey  []byte `json:"serverKey"`
	// The next two are set if an old password works too.
	OldStoredKey []byte `json:"oldStoredKey,omitempty"`
	OldServerKey []byte `json:"oldServerKey,omitempty"`
}

// LoweredOffset is a committed offset that was beyond the end of its restored partition.
type LoweredOffset struct {
	Group     string `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// Restored is the response to a Restore.
type Restored struct {
	// Users has the user of each credential that was created.
	Users []string `json:"users,omitempty"`
	// ProducerIDsIssued is set if the cluster has allocated producer IDs.
	ProducerIDsIssued bool `json:"producerIdsIssued,omitempty"`
	// Unfinished has the topics that are still being restored, by name.
	Unfinished map[string]UnfinishedTopic `json:"unfinished,omitempty"`
}

// UnfinishedTopic is a topic that a restore has created and not finished. The fields are as in RestoredTopic.
type UnfinishedTopic struct {
	ID          kafka.UUID `json:"id"`
	LeaderEpoch int32      `json:"leaderEpoch"`
	Source      kafka.UUID `json:"source"`
	Point       string     `json:"point,omitempty"`
	Waits       bool       `json:"waits,omitempty"`
}
