package extension

import "github.com/stelelog/stele/internal/base/kafka"

// TierStatus is one broker's view of tiered storage.
type TierStatus struct {
	// Broker is nil unless the client has DESCRIBE on the cluster.
	Broker *TierBroker `json:"broker"`
	// Partitions has the tiered partitions that the broker leads and the client may describe.
	Partitions []TierPartition `json:"partitions"`
	// Problems has what the broker's replicas have found, leaders or not, in the topics that the client may describe.
	Problems []TierProblem `json:"problems,omitempty"`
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
	// Snapshot is when this broker last brought its part of the cluster snapshot up to date, in Unix ms, or -1.
	Snapshot int64 `json:"snapshotTimestamp"`
	// Error is why the store's probe or the last snapshot failed.
	Error string `json:"error,omitempty"`
	// SecondWriter describes another cluster with this cluster's ID that uses the store. Fenced is set if this broker
	// changes nothing in the store because of it.
	SecondWriter string `json:"secondWriter,omitempty"`
	Fenced       bool   `json:"fenced,omitempty"`
}

// TierPartition is a leader's view of a tiered partition. Unknown offsets and times are -1.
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
	// OldestPending is the timestamp of the first record that is not uploaded, in Unix ms: the recovery point.
	OldestPending int64 `json:"oldestPendingTimestamp"`
	// Error is why the last round of uploads failed. Its details need DESCRIBE on the cluster.
	Error string `json:"error,omitempty"`
}

// Restore has the parts of a restore from the remote tier that Kafka's protocol cannot express. It requires ALTER on
// the cluster.
type Restore struct {
	// Topics has the identity of topics in the request, by name.
	Topics map[string]RestoredTopic `json:"topics,omitempty"`
	// Credentials are created unless the user already has one for the mechanism.
	Credentials []StoredCredential `json:"credentials,omitempty"`
	// Lowered is recorded as events.
	Lowered []LoweredOffset `json:"lowered,omitempty"`
}

// RestoredTopic is the ID of a topic and the first leader epoch of its partitions, which must be positive.
type RestoredTopic struct {
	ID          kafka.UUID `json:"id"`
	LeaderEpoch int32      `json:"leaderEpoch"`
}

// StoredCredential is a SCRAM credential as the controller stores it (RFC 5802).
type StoredCredential struct {
	User       string `json:"user"`
	Mechanism  int8   `json:"mechanism"`
	Iterations int32  `json:"iterations"`
	Salt       []byte `json:"salt"`
	StoredKey  []byte `json:"storedKey"`
	ServerKey  []byte `json:"serverKey"`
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
	// Code and Message are the error of the whole request, if any.
	Code    int16  `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
	// Users has the user of each credential that was created.
	Users []string `json:"users,omitempty"`
	// ProducerIDsIssued is set if the cluster has allocated producer IDs.
	ProducerIDsIssued bool `json:"producerIdsIssued,omitempty"`
}
