package group

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Record types of consumer groups (KIP-848).
const (
	recordTypeConsumerMetadata          = 3
	recordTypeConsumerPartitionMetadata = 4
	recordTypeConsumerMember            = 5
	recordTypeConsumerTarget            = 6
	recordTypeConsumerTargetMember      = 7
	recordTypeConsumerCurrent           = 8
	recordTypeConsumerRegex             = 16
)

// A ConsumerGroupRecord sets, or with a nil Value removes, the epoch of a consumer group.
type ConsumerGroupRecord struct {
	Group string
	Value *ConsumerGroupValue
}

// A ConsumerGroupValue holds the group epoch and the hash of the subscribed topics' metadata.
type ConsumerGroupValue struct {
	Epoch        int32 `json:"epoch"`
	MetadataHash int64 `json:"metadataHash,omitzero" kafka:"tag=0"` // 0 without topics, or before Kafka 4.1
}

// A ConsumerPartitionsRecord is the topic metadata record of Kafka 4.0 and earlier. Stele ignores its value and writes
// only its tombstone.
type ConsumerPartitionsRecord struct {
	Group   string
	Present bool
}

// A ConsumerMemberRecord sets, or with a nil Value removes, a member's metadata.
type ConsumerMemberRecord struct {
	Group, Member string
	Value         *ConsumerMemberValue
}

// A ConsumerMemberValue holds a member's identity and subscription.
type ConsumerMemberValue struct {
	InstanceID         *string        `json:"instanceId"`
	RackID             *string        `json:"rackId"`
	ClientID           string         `json:"clientId"`
	ClientHost         string         `json:"clientHost"`
	Topics             []string       `json:"subscribedTopicNames"` // sorted, without repeats
	Regex              *string        `json:"subscribedTopicRegex"` // nil or "": none
	RebalanceTimeoutMs int32          `json:"rebalanceTimeoutMs"`
	Assignor           *string        `json:"serverAssignor"`
	Classic            *ClassicMember `json:"classicMemberMetadata" kafka:"tag=0"` // nil for a KIP-848 client
}

// A ClassicMember holds the additional metadata of a classic-protocol member in a consumer group.
type ClassicMember struct {
	SessionTimeoutMs int32             `json:"sessionTimeoutMs"`
	Protocols        []ClassicProtocol `json:"supportedProtocols"`
}

// A ClassicProtocol is a client-side assignor's name and its encoded subscription.
type ClassicProtocol struct {
	Name     string `json:"name"`
	Metadata []byte `json:"metadata"`
}

// A ConsumerTargetRecord sets, or with a nil Value removes, the epoch of a group's target assignment.
type ConsumerTargetRecord struct {
	Group string
	Value *ConsumerTargetValue
}

// A ConsumerTargetValue holds the group epoch and time at which the target was computed.
type ConsumerTargetValue struct {
	Epoch     int32 `json:"assignmentEpoch"`
	Timestamp int64 `json:"assignmentTimestamp,omitzero" kafka:"tag=0"` // Unix ms; 0 if unknown
}

// A ConsumerTargetMemberRecord sets, or with a nil Value removes, a member's target assignment.
type ConsumerTargetMemberRecord struct {
	Group, Member string
	Value         *ConsumerTargetMemberValue
}

// A ConsumerTargetMemberValue is the partitions of one member in the target assignment.
type ConsumerTargetMemberValue struct {
	Partitions []TopicPartitions `json:"topicPartitions"`
}

// A ConsumerCurrentRecord sets, or with a nil Value removes, a member's current assignment.
type ConsumerCurrentRecord struct {
	Group, Member string
	Value         *ConsumerCurrentValue
}

// A ConsumerCurrentValue holds a member's epoch, reconciliation state and partitions.
type ConsumerCurrentValue struct {
	Epoch         int32             `json:"memberEpoch"`
	PreviousEpoch int32             `json:"previousMemberEpoch"`
	State         int8              `json:"state"`
	Assigned      []TopicPartitions `json:"assignedPartitions"`
	Revoking      []TopicPartitions `json:"partitionsPendingRevocation"`
}

// Reconciliation states, with their stored values.
const (
	memberStable     int8 = 0
	memberUnrevoked  int8 = 1
	memberUnreleased int8 = 2
)

// known reports whether this version recognizes the state.
func (v *ConsumerCurrentValue) known() bool {
	return v.State >= memberStable && v.State <= memberUnreleased
}

// TopicPartitions lists sorted partitions of one topic. Epochs, if not nil, has the member epoch in which each was
// assigned.
type TopicPartitions struct {
	TopicID    kafka.UUID `json:"topicId"`
	Partitions []int32    `json:"partitions"`
	Epochs     []int32    `json:"assignmentEpochs,omitzero" kafka:"tag=0,nullable"`
}

// A ConsumerRegexRecord sets, or with a nil Value removes, the topics that a regular expression of a group matched.
type ConsumerRegexRecord struct {
	Group, Regex string
	Value        *ConsumerRegexValue
}

// A ConsumerRegexValue lists the topics that a regular expression matched.
type ConsumerRegexValue struct {
	Topics    []string `json:"topics"`    // sorted
	Version   int64    `json:"version"`   // offset of the metadata image
	Timestamp int64    `json:"timestamp"` // milliseconds
}

func appendConsumerKey(w *recordWriter, typ int16, parts ...string) {
	w.int16(typ)
	for _, part := range parts {
		w.string(part)
	}
}

func (c *ConsumerGroupRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerMetadata, c.Group)
}

func (c *ConsumerGroupRecord) appendValue(w *recordWriter) (tombstone bool) {
	return appendConsumerValue(w, c.Value)
}

func (c *ConsumerPartitionsRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerPartitionMetadata, c.Group)
}

func (c *ConsumerPartitionsRecord) appendValue(*recordWriter) (tombstone bool) { return true }

func (c *ConsumerMemberRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerMember, c.Group, c.Member)
}

func (c *ConsumerMemberRecord) appendValue(w *recordWriter) (tombstone bool) {
	if v := c.Value; v != nil { // the encoding allows longer strings, but Kafka could not read the record
		texts := append([]string{
			deref(v.InstanceID), deref(v.RackID), v.ClientID, deref(v.Regex), deref(v.Assignor),
		}, v.Topics...)
		if v.Classic != nil {
			for _, p := range v.Classic.Protocols {
				texts = append(texts, p.Name)
			}
		}
		w.tooLong = slices.ContainsFunc(texts, func(s string) bool { return len(s) > math.MaxInt16 })
	}
	return appendConsumerValue(w, c.Value)
}

func (c *ConsumerTargetRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerTarget, c.Group)
}

func (c *ConsumerTargetRecord) appendValue(w *recordWriter) (tombstone bool) {
	return appendConsumerValue(w, c.Value)
}

func (c *ConsumerTargetMemberRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerTargetMember, c.Group, c.Member)
}

func (c *ConsumerTargetMemberRecord) appendValue(w *recordWriter) (tombstone bool) {
	return appendConsumerValue(w, c.Value)
}

func (c *ConsumerCurrentRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerCurrent, c.Group, c.Member)
}

func (c *ConsumerCurrentRecord) appendValue(w *recordWriter) (tombstone bool) {
	return appendConsumerValue(w, c.Value)
}

func (c *ConsumerRegexRecord) appendKey(w *recordWriter) {
	appendConsumerKey(w, recordTypeConsumerRegex, c.Group, c.Regex)
}

func (c *ConsumerRegexRecord) appendValue(w *recordWriter) (tombstone bool) {
	return appendConsumerValue(w, c.Value)
}

// appendConsumerValue appends value in version 0, the only version of all consumer group records.
func appendConsumerValue[V any](w *recordWriter, value *V) (tombstone bool) {
	if value != nil {
		w.int16(0)
		w.buf = codec.Append(w.buf, value, 0)
	}
	return value == nil
}

// decodeConsumerValue returns nil for a tombstone.
func decodeConsumerValue[V any](typ int16, data []byte) (*V, error) {
	if data == nil {
		return nil, nil
	}
	if len(data) < 2 {
		return nil, &CorruptRecordError{Type: typ, Version: -1, Reason: "value is shorter than its version"}
	}
	if version := int16(binary.BigEndian.Uint16(data)); version != 0 {
		return nil, &CorruptRecordError{Type: typ, Version: version, Reason: "unknown version"}
	}
	value := new(V)
	if _, err := codec.Decode(data[2:], value, 0); err != nil {
		return nil, &CorruptRecordError{Type: typ, Reason: err.Error()}
	}
	return value, nil
}

// decodeConsumerRecord decodes a consumer group record; key is positioned after the type. done is false for any other
// type. Empty lists become nil, as in the records that the coordinator builds.
func decodeConsumerRecord(typ int16, key *kbin.Reader, data []byte) (rec Record, done bool, err error) {
	switch typ {
	case recordTypeConsumerMetadata:
		v, err := decodeConsumerValue[ConsumerGroupValue](typ, data)
		return &ConsumerGroupRecord{key.String(), v}, true, err
	case recordTypeConsumerPartitionMetadata:
		return &ConsumerPartitionsRecord{Group: key.String(), Present: data != nil}, true, nil
	case recordTypeConsumerMember:
		v, err := decodeConsumerValue[ConsumerMemberValue](typ, data)
		if v != nil && len(v.Topics) == 0 {
			v.Topics = nil
		}
		return &ConsumerMemberRecord{key.String(), key.String(), v}, true, err
	case recordTypeConsumerTarget:
		v, err := decodeConsumerValue[ConsumerTargetValue](typ, data)
		return &ConsumerTargetRecord{key.String(), v}, true, err
	case recordTypeConsumerTargetMember:
		v, err := decodeConsumerValue[ConsumerTargetMemberValue](typ, data)
		if v != nil {
			v.Partitions = normalizeAssignment(v.Partitions)
		}
		return &ConsumerTargetMemberRecord{key.String(), key.String(), v}, true, err
	case recordTypeConsumerCurrent:
		v, err := decodeConsumerValue[ConsumerCurrentValue](typ, data)
		if v != nil {
			v.Assigned, v.Revoking = normalizeAssignment(v.Assigned), normalizeAssignment(v.Revoking)
		}
		return &ConsumerCurrentRecord{key.String(), key.String(), v}, true, err
	case recordTypeConsumerRegex:
		v, err := decodeConsumerValue[ConsumerRegexValue](typ, data)
		if v != nil && len(v.Topics) == 0 {
			v.Topics = nil
		}
		return &ConsumerRegexRecord{key.String(), key.String(), v}, true, err
	}
	return nil, false, nil
}

// normalizeAssignment sorts topics by id and their partitions by index, and drops epochs that do not match them.
func normalizeAssignment(topics []TopicPartitions) []TopicPartitions {
	if len(topics) == 0 {
		return nil
	}
	for i := range topics {
		if len(topics[i].Epochs) != len(topics[i].Partitions) {
			topics[i].Epochs = nil
		}
		topics[i].sort()
	}
	slices.SortStableFunc(topics, func(a, b TopicPartitions) int { return a.TopicID.Compare(b.TopicID) })
	return topics
}

func (t *TopicPartitions) sort() {
	if slices.IsSorted(t.Partitions) {
		return
	}
	order := make([]int, len(t.Partitions))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(t.Partitions[a], t.Partitions[b]) })
	partitions, epochs := make([]int32, len(order)), make([]int32, len(order))
	for to, from := range order {
		partitions[to] = t.Partitions[from]
		if t.Epochs != nil {
			epochs[to] = t.Epochs[from]
		}
	}
	if t.Epochs != nil {
		t.Epochs = epochs
	}
	t.Partitions = partitions
}
