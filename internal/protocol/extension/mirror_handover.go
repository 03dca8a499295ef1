package extension

import "github.com/stelelog/stele/internal/base/kafka"

// This file has the requests with which a planned promotion stops the writes at a Stele source. That is a handover; see
// docs/design/switchover.md.

// HandoverStep is what a HandoverChange does.
type HandoverStep string

// The steps of an attempt to promote.
const (
	// HandoverDrain lets no transaction begin in the topics. All other writes go on, so open transactions can end.
	HandoverDrain HandoverStep = "drain"
	// HandoverStop rejects records, offset commits and share acknowledgements with retriable errors.
	HandoverStop HandoverStep = "stop"
	// HandoverCancel undoes both. The client must first have made sure that the topics can no longer be promoted.
	HandoverCancel HandoverStep = "cancel"
)

// The steps that belong to no attempt.
const (
	// HandoverReturn admits applications again, after a switchover has brought them back from the cluster To.
	HandoverReturn HandoverStep = "return"
	// HandoverAbandon ends all handovers of the cluster, whatever the other clusters have done.
	HandoverAbandon HandoverStep = "abandon"
)

// HandoverID identifies a handover by the cluster that takes the topics over, and the name of its link.
type HandoverID struct {
	To   string `json:"toClusterId"`
	Link string `json:"link"`
	// Demotes is set if the topics go back to their source. Link is then a link of this cluster.
	Demotes bool `json:"demotes,omitempty"`
}

// HandoverChange is a request to the controller of a source. Repeating it succeeds.
type HandoverChange struct {
	HandoverID
	Step HandoverStep `json:"step"`
	// Attempt is from MirrorChanged. The controller rejects a request of an earlier attempt than it has seen.
	Attempt int64        `json:"attempt,omitempty"`
	Topics  []kafka.UUID `json:"topics,omitempty"`
	// WholeCluster is set for a switchover. The step then also concerns all other topics, and the applications'
	// connections.
	WholeCluster bool `json:"wholeCluster,omitempty"`
}

// HandoverStatus describes a handover that is in effect.
type HandoverStatus struct {
	HandoverID
	// Time is that of its latest step, in Unix ms.
	Time int64 `json:"timestamp"`
	// Topics has the draining and the stopped topics that the client may describe, sorted.
	Topics []string `json:"topics"`
	// Closed is set if the cluster turns applications away.
	Closed bool `json:"closedToApplications"`
}

// StandstillQuery asks a broker whether the latest step of a handover has taken effect.
type StandstillQuery struct {
	HandoverID
	// MetadataOffset is from the response to that step.
	MetadataOffset int64 `json:"metadataOffset"`
}

// Standstill is the response to a StandstillQuery.
type Standstill struct {
	// Obstacle says what may still change on this broker. Nothing else is set then.
	Obstacle string `json:"obstacle,omitempty"`
	// Brokers has the unfenced brokers, all of which the client must ask.
	Brokers []int32 `json:"brokers,omitempty"`
	// LeaderEpochs is the sum over all partitions. Brokers with the same sum agree on the leaders.
	LeaderEpochs int64 `json:"leaderEpochs,omitempty"`
	// Partitions has the stopped partitions that the broker leads.
	Partitions []StoppedPartition `json:"partitions,omitempty"`
	// In a cluster that is closed to applications, Transactions has the transactional IDs that the broker coordinates.
	// CoordinatorEpoch is the highest leader epoch of __transaction_state.
	Transactions     []TransactionalID `json:"transactions,omitempty"`
	CoordinatorEpoch int32             `json:"coordinatorEpoch,omitempty"`
}

// StoppedPartition is a partition whose records are all committed, and that gets no more.
type StoppedPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	End       int64  `json:"endOffset"`
	// WrittenSincePromotion is set if the partition is a promoted mirror, and may have got records in this cluster.
	WrittenSincePromotion bool `json:"writtenSincePromotion,omitempty"`
}

// TransactionalID is the coordinator's state of a transactional ID without an open transaction. The members are those
// of txn.Metadata.
type TransactionalID struct {
	ID                 string `json:"id"`
	Owner              string `json:"owner,omitempty"`
	ProducerID         int64  `json:"producerId"`
	PreviousProducerID int64  `json:"previousProducerId"`
	ProducerEpoch      int16  `json:"producerEpoch"`
	LastProducerEpoch  int16  `json:"lastProducerEpoch"`
	TimeoutMs          int32  `json:"timeoutMs"`
	State              int8   `json:"state"`
	Fenced             bool   `json:"fenced,omitempty"`
	LastUpdate         int64  `json:"lastUpdateTimestamp"`
}

// TransactionMove adds transactional IDs to a cluster, or removes them. A broker skips those that it does not
// coordinate, and responds with the IDs that are done.
type TransactionMove struct {
	IDs    []TransactionalID `json:"ids"`
	Remove bool              `json:"remove,omitempty"`
}
