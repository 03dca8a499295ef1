package group

import (
	"bytes"
	"reflect"
	"testing"
)

func TestRecordsOfConsumerGroupsAreKafkasBytes(t *testing.T) {
	// Every consumer group record encodes to Kafka's bytes and round-trips; unknown tags are skipped.
	t.Parallel()
	const g1, m1, id = " 00026731", " 00026731 00026d31", " 0102030405060708090a0b0c0d0e0f10 "
	const member = "0000 00 00 0263 0a2f31302e302e302e31 02 076f7264657273 01 000493e0 00 "
	memberOf := func(classic *ClassicMember) Record {
		return &ConsumerMemberRecord{
			"g1", "m1", &ConsumerMemberValue{
				ClientID: "c", ClientHost: "/10.0.0.1", Topics: []string{"orders"}, Regex: new(""),
				RebalanceTimeoutMs: 300000, Classic: classic,
			},
		}
	}
	currentOf := func(epoch, previous int32, partitions, epochs []int32) Record {
		return &ConsumerCurrentRecord{
			"g1", "m1", &ConsumerCurrentValue{
				Epoch: epoch, PreviousEpoch: previous, Assigned: []TopicPartitions{{topicID, partitions, epochs}},
			},
		}
	}
	for _, c := range []struct {
		key, value string
		rec        Record
		readOnly   bool
	}{
		{"0003" + g1, "0000 00000005 00", &ConsumerGroupRecord{"g1", &ConsumerGroupValue{Epoch: 5}}, false},
		{
			"0003" + g1, "0000 00000005 01 00 08 1122334455667788",
			&ConsumerGroupRecord{"g1", &ConsumerGroupValue{Epoch: 5, MetadataHash: 0x1122334455667788}}, false,
		},
		{"0003" + g1, "0000 00000005 01 09 02 abcd", &ConsumerGroupRecord{"g1", &ConsumerGroupValue{Epoch: 5}}, true},
		{
			"0004" + g1, "0000 02" + id + "07 6f7264657273 00000003 01 00 00", &ConsumerPartitionsRecord{"g1", true},
			true,
		},
		{"0005" + m1, member + "00", memberOf(nil), true},
		{"0005" + m1, member + "01 00 01 00", memberOf(nil), false}, // Kafka 4.4 writes the null struct out
		{
			"0005" + m1, member + "01 00 10 01 0000afc8 02 06 72616e6765 02aa 00 00",
			memberOf(&ClassicMember{45000, []ClassicProtocol{{"range", []byte{0xaa}}}}), false,
		},
		{"0006" + g1, "0000 00000005 00", &ConsumerTargetRecord{"g1", &ConsumerTargetValue{5, 0}}, false},
		{
			"0006" + g1, "0000 00000005 01 00 08 0000018bcfe56800",
			&ConsumerTargetRecord{"g1", &ConsumerTargetValue{5, exampleTime}}, false,
		},
		{
			"0007" + m1, "0000 02" + id + "03 00000000 00000001 00 00",
			&ConsumerTargetMemberRecord{
				"g1", "m1", &ConsumerTargetMemberValue{[]TopicPartitions{{topicID, []int32{0, 1}, nil}}},
			}, false,
		},
		{
			"0008" + m1, "0000 00000005 00000004 00 02" + id + "03 00000000 00000001 00 01 00",
			currentOf(5, 4, []int32{0, 1}, nil), false,
		},
		{
			"0008" + m1,
			"0000 00000005 00000004 00 02" + id + "03 00000000 00000001 01 00 09 03 00000003 00000005 01 00",
			currentOf(5, 4, []int32{0, 1}, []int32{3, 5}), false,
		},
		{
			"0008" + m1, "0000 fffffffe 00000005 00 02" + id + "02 00000000 01 00 05 02 00000000 01 00",
			currentOf(-2, 5, []int32{0}, []int32{0}), false,
		},
		{
			"0010" + g1 + "0005 6f72642e2a", "0000 02 076f7264657273 00000000000004d2 0000018bcfe56800 00",
			&ConsumerRegexRecord{"g1", "ord.*", &ConsumerRegexValue{[]string{"orders"}, 1234, exampleTime}}, false,
		},
	} {
		if got, err := DecodeRecord(unhex(t, c.key), unhex(t, c.value)); err != nil || !reflect.DeepEqual(got, c.rec) {
			t.Errorf("%s is read as %s, %v", c.value, describeConsumerRecord(got), err)
		}
		if key, value, err := EncodeRecord(c.rec); !c.readOnly &&
			(err != nil || !bytes.Equal(key, unhex(t, c.key)) || !bytes.Equal(value, unhex(t, c.value))) {
			t.Errorf("%s is written as %x %x, %v", c.value, key, value, err)
		}
	}
}

func TestCompactedLogLoads(t *testing.T) {
	// A compacted log that holds only tombstones for a member loads to the same state as the full log.
	t.Parallel()
	r := newRig(Config{ConsumerSettings: consumerConfig(step{})})
	r.steps(t, "topics T:4", "hb gone epoch=0 names=T", "hb stays epoch=0 names=T", "hb gone epoch=-1",
		"hb stays epoch=3")
	want := r.s.DescribeConsumerGroup("g")
	var compacted []rigRecord
	seen := map[string]bool{}
	for i := len(r.log) - 1; i >= 0; i-- {
		if key, _, _ := EncodeRecord(r.log[i].rec); !seen[string(key)] {
			seen[string(key)], compacted = true, append([]rigRecord{r.log[i]}, compacted...)
		}
	}
	r.log, r.hw = compacted, len(compacted)
	r.load()
	if got := r.s.DescribeConsumerGroup("g"); len(got.Members) != 1 || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
