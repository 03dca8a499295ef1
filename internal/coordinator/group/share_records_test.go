package group

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
)

// The bytes follow the schemas of Kafka's share group records. Lists are sorted when they are read.
func TestShareRecordsAreKafkasBytes(t *testing.T) {
	t.Parallel()
	const g, m, id = " 000167", " 000167 00016d", " 0102030405060708090a0b0c0d0e0f10 "
	member := &MemberRecord[ShareMemberValue]{10, "g", "m", &ShareMemberValue{new("r"), "c", "h", []string{"a", "b"}}}
	partitions := []TopicPartitions{{TopicID: topicID, Partitions: []int32{0, 1}}}
	target := &MemberRecord[ShareTargetMemberValue]{13, "g", "m", &ShareTargetMemberValue{partitions}}
	current := &MemberRecord[ShareCurrentValue]{14, "g", "m", &ShareCurrentValue{5, 4, 0, partitions}}
	for _, c := range []struct {
		key, value string
		rec        Record
		readOnly   bool
	}{
		{"000a" + m, "0000 0272 0263 0268 03 0261 0262 00", member, false},
		{"000a" + m, "0000 0272 0263 0268 04 0262 0261 0262 00", member, true},
		{
			"000b" + g, "0000 00000005 0000000000000007 00",
			&GroupRecord[ShareGroupValue]{11, "g", &ShareGroupValue{Epoch: 5, MetadataHash: 7}}, false,
		},
		{
			"000c" + g, "0000 00000005 01 00 08 0000018bcfe56800",
			&GroupRecord[ShareTargetValue]{12, "g", &ShareTargetValue{5, exampleTime}}, false,
		},
		{"000d" + m, "0000 02" + id + "03 00000000 00000001 00 00", target, false},
		{"000d" + m, "0000 02" + id + "03 00000001 00000000 00 00", target, true},
		{"000e" + m, "0000 00000005 00000004 00 02" + id + "03 00000000 00000001 00 00", current, false},
		{"000e" + m, "0000 00000005 00000004 00 02" + id + "03 00000001 00000000 00 00", current, true},
		{
			"000f" + g, "0000 02" + id + "0261 02 00000001 00 02" + id + "0262 02 00000002 00 02" + id + "0263 00 00",
			&GroupRecord[ShareStateValue]{15, "g", &ShareStateValue{
				[]ShareTopic{{topicID, "a", []int32{1}}}, []ShareTopic{{topicID, "b", []int32{2}}},
				[]ShareTopicID{{topicID, "c"}},
			}}, false,
		},
	} {
		key, value := unhex(t, c.key), unhex(t, c.value)
		if got, err := DecodeRecord(key, value); err != nil || !reflect.DeepEqual(got, c.rec) {
			t.Errorf("%s is read as %s, %v", c.value, describeShareRecord(got), err)
		}
		if k, v, err := EncodeRecord(c.rec); !c.readOnly &&
			(err != nil || !bytes.Equal(k, key) || !bytes.Equal(v, value)) {
			t.Errorf("%s is written as %x %x, %v", c.value, k, v, err)
		}
		if _, err := DecodeRecord(key, value[:len(value)-1]); !errors.As(err, new(*CorruptRecordError)) {
			t.Errorf("%s without its last byte: %v", c.value, err)
		}
	}
}
