package extension

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
)

// DeletedTopicsQuery selects deleted topics.
type DeletedTopicsQuery struct {
	// Name selects the topics that had this name. If it is empty, all are selected.
	Name string `json:"name,omitempty"`
}

// NamedTopic identifies a deleted topic. ACLs need the name, and several deleted topics can have the same name.
type NamedTopic struct {
	Name string     `json:"name"`
	ID   kafka.UUID `json:"id"`
}

// NameReservation is how long Undelete.ReserveOnly lasts.
const NameReservation = time.Minute

// Undelete asks for a deleted topic. Name and ID are as in NamedTopic.
type Undelete struct {
	Name string     `json:"name"`
	ID   kafka.UUID `json:"id"`
	// As is another name under which the topic comes back, or is empty.
	As string `json:"as,omitempty"`
	// ReserveOnly does not bring the topic back yet. For NameReservation, no topic can be created with its name, and the
	// brokers do not give up its records for space. As is then the name to which the client will move the topic that has
	// taken the name, and is only checked.
	ReserveOnly bool `json:"reserveOnly,omitempty"`
	// GapEnds has, by partition, the offset at which the log continues (P20), or 0 if the partition needs no gap.
	GapEnds []int64 `json:"gapEnds,omitempty"`
}

// DeletedTopic is one broker's view of a topic that can be undeleted.
type DeletedTopic struct {
	Name       string     `json:"name"`
	ID         kafka.UUID `json:"id"`
	Partitions int32      `json:"partitions"`
	// Time is when the topic was deleted, and Until when its grace period ends. Both are in Unix ms.
	Time  int64 `json:"time"`
	Until int64 `json:"until"`
	// Copies has the replicas whose records the broker keeps.
	Copies []KeptCopy `json:"copies,omitempty"`
}

// KeptCopy is the log of one replica of a deleted topic.
type KeptCopy struct {
	Partition int32 `json:"partition"`
	// Complete is set if the replica had every committed record: it was in the ISR, the ELR or the last known ELR.
	Complete      bool  `json:"complete,omitempty"`
	HighWatermark int64 `json:"highWatermark"`
	Bytes         int64 `json:"bytes"`
	// OpenTransactions counts the transactions that had no marker in the log.
	OpenTransactions int `json:"openTransactions,omitempty"`
}

// RecordTypeKeptOffset is the type of the records of __consumer_offsets that keep the committed offsets of a deleted topic.
// The key has the group, the topic ID and the partition, and the value is that of an offset commit. Apache Kafka
// skips a record of unknown type.
const RecordTypeKeptOffset = 32100
