package wire

import (
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/kafka"
)

// Stele's tagged fields (KIP-482) for monitoring. Apache Kafka ignores them.
const (
	// TagNodeStatus has any non-empty value in a DescribeCluster request, and a JSON NodeStatus in the response.
	TagNodeStatus = 32020
	// tagOffsetTimes is a field of a partition in ListOffsets. It holds big-endian int64 values: offsets in the
	// request, and an OffsetTimes in the response.
	tagOffsetTimes = 32021
)

// NodeStatusField returns the value of TagNodeStatus, or nil.
func NodeStatusField(tags *kmsg.Tags) []byte { return taggedField(tags, TagNodeStatus) }

// NodeStatus has the facts about a broker's health that Kafka's protocol does not expose.
type NodeStatus struct {
	Node int32 `json:"node"`
	// MetadataLagMs is the time since the broker's metadata was last known to be current.
	MetadataLagMs int64 `json:"metadataLagMs"`
	// KRaftVersion is the kraft.version in the control records of the metadata log, which is what Apache Kafka reads.
	KRaftVersion int16 `json:"kraftVersion,omitempty"`
	// Denied is set if the client lacks DESCRIBE on the cluster. The following fields are then unset.
	Denied bool `json:"denied,omitempty"`
	// HiddenTopics counts the topics that the client may not describe.
	HiddenTopics int `json:"hiddenTopics,omitempty"`
	// WithoutVote is the controller listener (host:port) of a node whose controller is not a voter.
	WithoutVote string `json:"withoutVote,omitempty"`
	// Expiring lists the certificates of all listeners that have expired or expire soon.
	Expiring []Certificate `json:"expiring,omitempty"`
	// OldTransactions lists led partitions with a transaction that has been idle for transaction.max.timeout.ms.
	OldTransactions []kafka.TopicPartition `json:"oldTransactions,omitempty"`
	DamagedSegments int                    `json:"damagedSegments,omitempty"`
}

// Certificate is a certificate in the key store or trust store of a listener.
type Certificate struct {
	Listener string    `json:"listener"`
	Store    string    `json:"store"`
	Subject  string    `json:"subject"`
	NotAfter time.Time `json:"notAfter"`
}

// Special values in OffsetTimes.Timestamps.
const (
	TimeUnknown = -1
	// TimeNoRecord means that there are only transaction markers, or nothing, up to the high watermark.
	TimeNoRecord = -2
)

// OffsetTimes is a leader's response to SetLagOffsets.
type OffsetTimes struct {
	LogStart, LocalStart int64
	// Timestamps has, for each requested offset, the largest timestamp (Unix ms) of the first local data batch at or
	// after it. For an offset below LocalStart, the record at that offset was older.
	Timestamps []int64
}

// SetLagOffsets asks for the timestamps at the given offsets, in addition to the partition's ordinary result.
func SetLagOffsets(p *kmsg.ListOffsetsRequestTopicPartition, offsets []int64) {
	p.UnknownTags.Set(tagOffsetTimes, appendInt64s(nil, offsets...))
}

// LagOffsets returns up to limit of the offsets that SetLagOffsets added. ok is false if it added none.
func LagOffsets(p *kmsg.ListOffsetsRequestTopicPartition, limit int) (offsets []int64, ok bool) {
	field := taggedField(&p.UnknownTags, tagOffsetTimes)
	return int64s(field[:min(len(field), 8*limit)]), len(field) > 0
}

// SetOffsetTimes adds the response to SetLagOffsets.
func SetOffsetTimes(p *kmsg.ListOffsetsResponseTopicPartition, t OffsetTimes) {
	p.UnknownTags.Set(tagOffsetTimes, appendInt64s(appendInt64s(nil, t.LogStart, t.LocalStart), t.Timestamps...))
}

// OffsetTimesOf returns what SetOffsetTimes added. ok is false if the broker added nothing.
func OffsetTimesOf(p *kmsg.ListOffsetsResponseTopicPartition) (t OffsetTimes, ok bool) {
	values := int64s(taggedField(&p.UnknownTags, tagOffsetTimes))
	if len(values) < 2 {
		return OffsetTimes{LogStart: -1, LocalStart: -1}, false
	}
	return OffsetTimes{values[0], values[1], values[2:]}, true
}

// At returns the timestamp for the i-th requested offset. A broker omits those beyond its limit per request.
func (t OffsetTimes) At(i int) int64 {
	if i >= len(t.Timestamps) {
		return TimeUnknown
	}
	return t.Timestamps[i]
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
