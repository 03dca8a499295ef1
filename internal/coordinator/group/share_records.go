package group

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"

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

// A GroupRecord sets, or with a nil Value removes, a value whose key is a record type and a group id.
type GroupRecord[V any] struct {
	Type  int16
	Group string
	Value *V
}

func (r *GroupRecord[V]) appendKey(w *recordWriter)        { appendConsumerKey(w, r.Type, r.Group) }
func (r *GroupRecord[V]) appendValue(w *recordWriter) bool { return appendConsumerValue(w, r.Value) }

func decodeGroupRecord[V any](typ int16, key *kbin.Reader, data []byte) (*GroupRecord[V], error) {
	v, err := decodeConsumerValue[V](typ, data)
	return &GroupRecord[V]{typ, key.String(), v}, err
}

// A MemberRecord is like a GroupRecord, with a member id in its key.
type MemberRecord[V any] struct {
	Type          int16
	Group, Member string
	Value         *V
}

func (r *MemberRecord[V]) appendKey(w *recordWriter)        { appendConsumerKey(w, r.Type, r.Group, r.Member) }
func (r *MemberRecord[V]) appendValue(w *recordWriter) bool { return appendConsumerValue(w, r.Value) }

func decodeMemberRecord[V any](typ int16, key *kbin.Reader, data []byte) (*MemberRecord[V], error) {
	v, err := decodeConsumerValue[V](typ, data)
	return &MemberRecord[V]{typ, key.String(), key.String(), v}, err
}

// A ShareGroupValue holds the group epoch and a hash of the partitions that can be assigned.
type ShareGroupValue struct {
	Epoch        int32 `json:"epoch"`
	MetadataHash int64 `json:"metadataHash"`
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
	long := func(s string) bool { return len(s) > math.MaxInt16 }
	return !long(deref(v.RackID)) && !slices.ContainsFunc(v.Topics, long)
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

// decodeShareRecord is like decodeConsumerRecord, for share groups.
func decodeShareRecord(typ int16, key *kbin.Reader, data []byte) (rec Record, done bool, err error) {
	switch typ {
	case recordTypeShareMetadata:
		rec, err = decodeGroupRecord[ShareGroupValue](typ, key, data)
	case recordTypeShareTarget:
		rec, err = decodeGroupRecord[ShareTargetValue](typ, key, data)
	case recordTypeShareState:
		rec, err = decodeGroupRecord[ShareStateValue](typ, key, data)
	case recordTypeShareMember:
		r, err := decodeMemberRecord[ShareMemberValue](typ, key, data)
		if r.Value != nil {
			r.Value.Topics = sortedNames(r.Value.Topics)
		}
		return r, true, err
	case recordTypeShareTargetMember:
		r, err := decodeMemberRecord[ShareTargetMemberValue](typ, key, data)
		if r.Value != nil {
			r.Value.Partitions = normalizeAssignment(r.Value.Partitions)
		}
		return r, true, err
	case recordTypeShareCurrent:
		r, err := decodeMemberRecord[ShareCurrentValue](typ, key, data)
		if r.Value != nil {
			r.Value.Assigned = normalizeAssignment(r.Value.Assigned)
		}
		return r, true, err
	}
	return rec, rec != nil, err
}
