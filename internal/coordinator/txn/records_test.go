package txn

import (
	"bytes"
	"encoding/hex"
	"errors"
	"os"
	"reflect"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
)

func unhex(t *testing.T, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestValuesOfBothVersionsRoundTrip(t *testing.T) {
	// Values of versions 0 and 1 round-trip; unknown tags and key types are skipped; unknown versions and states, and
	// truncated values, are errors.
	t.Parallel()
	key := unhex(t, "000000047478"+"2d31")
	for name, row := range map[string]struct {
		value string
		want  Metadata
	}{
		"v0 Ongoing": {"0000" + "0000000000000fa0" + "0003" + "0000ea60" + "01" + "00000001" + "000161" + "00000002" +
			"00000000" + "00000005" + "00000000000003e8" + "00000000000003e7",
			Metadata{ProducerID: 4000, PreviousProducerID: -1, NextProducerID: -1, ProducerEpoch: 3,
				NextProducerEpoch: -1, TimeoutMs: 60000, State: Ongoing,
				Partitions: []kafka.TopicPartition{{Topic: "a", Partition: 0}, {Topic: "a", Partition: 5}},
				LastUpdate: 1000, Start: 999, lastProducerEpoch: -1}},
		"v0 Empty": {"0000" + "0000000000000fa0" + "0000" + "0000ea60" + "00" + "ffffffff" + "00000000000003e8" +
			"ffffffffffffffff",
			Metadata{
				ProducerID: 4000, PreviousProducerID: -1, NextProducerID: -1, NextProducerEpoch: -1, TimeoutMs: 60000,
				LastUpdate: 1000, Start: -1, lastProducerEpoch: -1,
			}},
		"v1 PrepareCommit, with all tags": {"0001" + "0000000000000fa0" + "7fff" + "0000ea60" + "02" + "02" + "0261" +
			"02" + "00000005" + "00" + "00000000000003e8" + "00000000000003e7" +
			"04" + "0008" + "0000000000000fa0" + "0108" + "0000000000001388" + "0202" + "0002" + "0302" + "0007",
			Metadata{ProducerID: 4000, PreviousProducerID: 4000, NextProducerID: 5000, ProducerEpoch: 32767,
				NextProducerEpoch: 7, ClientVersion: 2, TimeoutMs: 60000, State: PrepareCommit,
				Partitions: []kafka.TopicPartition{{Topic: "a", Partition: 5}}, LastUpdate: 1000, Start: 999,
				lastProducerEpoch: -1}},
	} {
		rec, known, err := DecodeRecord(key, unhex(t, row.value))
		if err != nil || !known || rec.ID != "tx-1" || !reflect.DeepEqual(*rec.Value, row.want) {
			t.Errorf("%s: %+v, known %t, %v", name, rec, known, err)
			continue
		}
		k, v, err := EncodeRecord(rec)
		if err != nil || !bytes.Equal(k, key) || hex.EncodeToString(v) != row.value {
			t.Errorf("%s: encoded to %x %x, %v", name, k, v, err)
		}
	}
	extra := "0001" + "0000000000000fa0" + "0000" + "0000ea60" + "00" + "00" + "00000000000003e8" + "ffffffffffffffff" +
		"02" + "0202" + "0002" + "0903" + "010203"
	if rec, _, err := DecodeRecord(key, unhex(t, extra)); err != nil || rec.Value.ClientVersion != 2 {
		t.Errorf("a tag that is not known: %+v, %v", rec, err)
	}
	for name, value := range map[string]string{
		"version 2":  "0002" + "0000000000000fa0",
		"ends early": "0001" + "0000000000000fa0" + "0000",
		"state 9": "0000" + "0000000000000fa0" + "0000" + "0000ea60" + "09" + "ffffffff" + "00000000000003e8" +
			"ffffffffffffffff",
		"no version": "00",
	} {
		var corrupt *CorruptRecordError
		if _, _, err := DecodeRecord(key, unhex(t, value)); !errors.As(err, &corrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, known, err := DecodeRecord(unhex(t, "000100026464"), nil); known || err != nil {
		t.Errorf("a key of type 1: known %t, %v", known, err)
	}
	if rec, known, err := DecodeRecord(key, nil); err != nil || !known || rec.Value != nil {
		t.Errorf("a tombstone: %+v, known %t, %v", rec, known, err)
	}
	long := &Record{ID: string(make([]byte, 40000)), Value: &Metadata{}}
	if _, _, err := EncodeRecord(long); !errors.Is(err, ErrRecordField) {
		t.Errorf("an id of 40000 bytes: %v", err)
	}
}

// Any input is either rejected, or can be replayed and survives a round trip.
func FuzzDecodeRecord(f *testing.F) {
	for _, r := range kafkaRecords(f, kafkasSegment(f)) {
		f.Add(r.key, r.value)
	}
	f.Fuzz(func(t *testing.T, key, value []byte) {
		rec, known, err := DecodeRecord(key, value)
		if err != nil || !known {
			return
		}
		NewShard(Config{}).Replay(0, -1, rec)
		key, value, err = EncodeRecord(rec)
		if errors.Is(err, ErrRecordField) {
			return
		}
		if again, _, err2 := DecodeRecord(key, value); err != nil || err2 != nil || !reflect.DeepEqual(rec, again) {
			t.Fatalf("%+v is read again as %+v: %v, %v", rec, again, err, err2)
		}
	})
}

func kafkasSegment(t testing.TB) []byte {
	segment, err := os.ReadFile(
		"../../../test/harness/reference/testdata/kafka-4.4.0/datadir/__transaction_state-0/00000000000000000000.log")
	if err != nil {
		t.Fatal(err)
	}
	return segment
}

func TestKafkasSegment(t *testing.T) {
	// Every record in a __transaction_state segment from Kafka 4.4 re-encodes to the same bytes, or to the same length
	// where Kafka's topic order is arbitrary.
	t.Parallel()
	states := map[State]int{}
	records := kafkaRecords(t, kafkasSegment(t))
	for i, r := range records {
		rec, known, err := DecodeRecord(r.key, r.value)
		if err != nil || !known {
			t.Fatalf("record %d: known %t, %v", i, known, err)
		}
		key, value, err := EncodeRecord(rec)
		same := bytes.Equal(value, r.value)
		if n := len(rec.Value.Partitions); n > 1 && rec.Value.Partitions[0].Topic != rec.Value.Partitions[n-1].Topic {
			again, _, err := DecodeRecord(key, value)
			same = err == nil && len(value) == len(r.value) && reflect.DeepEqual(again, rec)
		}
		if err != nil || !bytes.Equal(key, r.key) || !same {
			t.Errorf("record %d: %x %x, at Kafka %x %x; %v", i, key, value, r.key, r.value, err)
		}
		states[rec.Value.State]++
	}
	for _, state := range []State{Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort} {
		if states[state] == 0 {
			t.Errorf("the segment has no record in state %s: %v", state, states)
		}
	}
}
