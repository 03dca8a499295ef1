package group

import (
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Record types of share groups (KIP-932).
const (
	recordTypeShareMember       = 10
	recordTypeShareMetadata     = 11
	recordTypeShareTarget       = 12
	recordTypeShareTargetMember = 13
	recordTypeShareCurrent      = 14
	recordTypeShareState        = 15
)

// A ShareGroupValue holds the group epoch and a hash of the partitions that can be assigned.
type ShareGroupValue struct {
	Epoch        int32      `json:"epoch"`
	MetadataHash int64      `json:"metadataHash"`
	Owner        fair.Owner `json:"steleOwner,omitempty" kafka:"tag=32060"` // extension.TagOwner
	// NetUptimeMs is extension.TagNetUptime, as of EpochTimestamp, which is extension.TagEpochTimestamp.
	NetUptimeMs    int32 `json:"steleNetUptimeMs,omitempty" kafka:"tag=32120"`
	EpochTimestamp int64 `json:"steleEpochTimestamp,omitempty" kafka:"tag=32121"`
}

// A ShareMemberValue holds a member's identity and subscription.
type ShareMemberValue struct {
	RackID     *string  `json:"rackId"`
	ClientID   string   `json:"clientId"`
	ClientHost string   `json:"clientHost"`
	Topics     []string `json:"subscribedTopicNames"` // sorted, without repeats
}

// fits reports whether Kafka could read the value. The encoding itself allows longer strings.
func (v *ShareMemberValue) fits() bool {
	return !tooLongForKafka(deref(v.RackID)) && !slices.ContainsFunc(v.Topics, tooLongForKafka)
}

// A ShareTargetValue holds the epoch of the target assignment and its time in Unix ms, or 0.
type ShareTargetValue ConsumerTargetValue

// A ShareTargetMemberValue holds a member's target assignment.
type ShareTargetMemberValue ConsumerTargetMemberValue

// A ShareCurrentValue holds a member's epoch and assignment. State is always stable: nothing has to be revoked.
type ShareCurrentValue struct {
	Epoch         int32             `json:"memberEpoch"`
	PreviousEpoch int32             `json:"previousMemberEpoch"`
	State         int8              `json:"state"`
	Assigned      []TopicPartitions `json:"assignedPartitions"`
}

// A ShareStateValue lists the partitions for which the share coordinators may have state of the group.
type ShareStateValue struct {
	Initializing []ShareTopic   `json:"initializingTopics"`
	Initialized  []ShareTopic   `json:"initializedTopics"`
	Deleting     []ShareTopicID `json:"deletingTopics"`
}

// A ShareTopic lists partitions of one topic, in ascending order.
type ShareTopic struct {
	ID         kafka.UUID `json:"topicId"`
	Name       string     `json:"topicName"`
	Partitions []int32    `json:"partitions"`
}

// A ShareTopicID identifies a topic.
type ShareTopicID struct {
	ID   kafka.UUID `json:"topicId"`
	Name string     `json:"topicName"`
}

// shareRecord is like consumerRecord, for share groups.
func (d *recordDecoder) shareRecord() Record {
	switch d.typ {
	case recordTypeShareMetadata:
		return decodeGroupRecord[ShareGroupValue](d)
	case recordTypeShareTarget:
		return decodeGroupRecord[ShareTargetValue](d)
	case recordTypeShareState:
		return decodeGroupRecord[ShareStateValue](d)
	case recordTypeShareMember:
		r := decodeMemberRecord[ShareMemberValue](d)
		if r.Value != nil {
			r.Value.Topics = sortedNames(r.Value.Topics)
		}
		return r
	case recordTypeShareTargetMember:
		r := decodeMemberRecord[ShareTargetMemberValue](d)
		if r.Value != nil {
			r.Value.Partitions = normalizeAssignment(r.Value.Partitions)
		}
		return r
	case recordTypeShareCurrent:
		r := decodeMemberRecord[ShareCurrentValue](d)
		if r.Value != nil {
			r.Value.Assigned = normalizeAssignment(r.Value.Assigned)
		}
		return r
	}
	return nil
}
