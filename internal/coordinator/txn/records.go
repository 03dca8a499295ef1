package txn

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// A Record sets, or with a nil Value removes, one transactional id. Records are immutable once made.
type Record struct {
	ID    string
	Value *Metadata
	// Version is the value's schema version. Version 1 requires transaction.version 1 or higher.
	Version int16
}

// A CorruptRecordError reports an unreadable __transaction_state record. Its partition must not be served, because a
// transaction could be missing.
type CorruptRecordError struct {
	Version int16 // value version; -1 if unknown
	Reason  string
}

func (e *CorruptRecordError) Error() string {
	return fmt.Sprintf("record of __transaction_state, value version %d: %s", e.Version, e.Reason)
}

// ErrRecordField is returned for a record with a string above the format's limit of 32767 bytes.
var ErrRecordField = errors.New("a string is too long for a record of __transaction_state")

const maxValueVersion = 1

// tagFenced is an empty tagged field (KIP-915) that marks an abort by the coordinator. The next coordinator could
// otherwise not tell the fenced producer's EndTxn from a retry. Apache Kafka skips it.
const tagFenced = 32000

// EncodeRecord returns a record's key and value; a nil value is a tombstone. The only error is ErrRecordField.
func EncodeRecord(rec *Record) (key, value []byte, err error) {
	if len(rec.ID) > math.MaxInt16 {
		return nil, nil, ErrRecordField
	}
	k := kmsg.NewTxnMetadataKey()
	k.TransactionalID = rec.ID
	key = k.AppendTo(nil)
	m := rec.Value
	if m == nil {
		return key, nil, nil
	}
	v := kmsg.NewTxnMetadataValue()
	v.Version = rec.Version
	v.ProducerID, v.ProducerEpoch, v.TimeoutMillis, v.State =
		m.ProducerID, m.ProducerEpoch, m.TimeoutMs, kmsg.TransactionState(m.State)
	v.LastUpdateTimestamp, v.StartTimestamp = m.LastUpdate, m.Start
	v.PreviousProducerID, v.NextProducerID, v.NextProducerEpoch, v.ClientTransactionVersion =
		m.PreviousProducerID, m.NextProducerID, m.NextProducerEpoch, m.ClientVersion
	if m.fenced {
		v.UnknownTags.Set(tagFenced, nil)
	}
	if m.State != Empty { // Kafka writes null for Empty
		v.Topics = []kmsg.TxnMetadataValueTopic{}
	}
	for _, tp := range m.Partitions {
		if n := len(v.Topics); n == 0 || v.Topics[n-1].Topic != tp.Topic {
			if len(tp.Topic) > math.MaxInt16 {
				return nil, nil, ErrRecordField
			}
			t := kmsg.NewTxnMetadataValueTopic()
			t.Topic = tp.Topic
			v.Topics = append(v.Topics, t)
		}
		t := &v.Topics[len(v.Topics)-1]
		t.Partitions = append(t.Partitions, tp.Partition)
	}
	return key, v.AppendTo(nil), nil
}

// DecodeRecord decodes one record; a nil value is a tombstone. known is false for an unknown key type, which the caller
// should skip. The result shares no memory with key and value. The error is a *CorruptRecordError.
func DecodeRecord(key, value []byte) (rec *Record, known bool, err error) {
	if len(key) < 2 {
		return nil, false, &CorruptRecordError{-1, "key is shorter than its type"}
	}
	if binary.BigEndian.Uint16(key) != 0 {
		return nil, false, nil
	}
	k := kmsg.NewTxnMetadataKey()
	if err := k.ReadFrom(key); err != nil {
		return nil, false, &CorruptRecordError{-1, "key: " + err.Error()}
	}
	rec = &Record{ID: k.TransactionalID}
	if value == nil {
		return rec, true, nil
	}
	if len(value) < 2 {
		return nil, false, &CorruptRecordError{-1, "value is shorter than its version"}
	}
	rec.Version = int16(binary.BigEndian.Uint16(value))
	if rec.Version < 0 || rec.Version > maxValueVersion {
		return nil, false, &CorruptRecordError{rec.Version, "unknown version"}
	}
	v := kmsg.NewTxnMetadataValue()
	if err := v.ReadFrom(value); err != nil {
		return nil, false, &CorruptRecordError{rec.Version, err.Error()}
	}
	state := State(v.State)
	if v.State < 0 || int(v.State) >= len(stateNames) {
		return nil, false, &CorruptRecordError{rec.Version, fmt.Sprintf("state %d", v.State)}
	}
	m := &Metadata{
		ProducerID: v.ProducerID, PreviousProducerID: v.PreviousProducerID, NextProducerID: v.NextProducerID,
		ProducerEpoch: v.ProducerEpoch, NextProducerEpoch: v.NextProducerEpoch,
		ClientVersion: v.ClientTransactionVersion,
		TimeoutMs:     v.TimeoutMillis, State: state, LastUpdate: v.LastUpdateTimestamp, Start: v.StartTimestamp,
		lastProducerEpoch: NoEpoch,
	}
	v.UnknownTags.Each(func(tag uint32, _ []byte) { m.fenced = m.fenced || tag == tagFenced })
	for i := range v.Topics {
		for _, p := range v.Topics[i].Partitions {
			m.Partitions = append(m.Partitions, kafka.TopicPartition{Topic: v.Topics[i].Topic, Partition: p})
		}
	}
	slices.SortFunc(m.Partitions, kafka.TopicPartition.Compare)
	rec.Value = m
	return rec, true, nil
}
