package record

import (
	"encoding/binary"
	"fmt"
)

// ControlType is the type field of a control record's key.
type ControlType int16

const (
	Abort          ControlType = 0
	Commit         ControlType = 1
	LeaderChange   ControlType = 2
	SnapshotHeader ControlType = 3
	SnapshotFooter ControlType = 4
	KRaftVersion   ControlType = 5
	KRaftVoters    ControlType = 6
)

var controlNames = [...]string{
	"ABORT", "COMMIT", "LEADER_CHANGE", "SNAPSHOT_HEADER", "SNAPSHOT_FOOTER", "KRAFT_VERSION", "KRAFT_VOTERS",
}

// Known reports whether t is a defined type. Control records of unknown types are stored but ignored.
func (t ControlType) Known() bool { return t >= Abort && t <= KRaftVoters }

func (t ControlType) String() string {
	if !t.Known() {
		return fmt.Sprintf("UNKNOWN(%d)", int16(t))
	}
	return controlNames[t]
}

// ControlRecord is a record of a control batch. The caller encodes Value.
type ControlRecord struct {
	Type  ControlType
	Value []byte
}

// ControlKey returns the encoded key of a control record.
func ControlKey(t ControlType) []byte {
	return binary.BigEndian.AppendUint16([]byte{0, 0}, uint16(t))
}

// ParseControlKey decodes a control record key, treating later versions like version 0. The type may be unknown. A
// malformed key returns *InvalidRecordError.
func ParseControlKey(key []byte) (ControlType, error) {
	if len(key) < 4 {
		return 0, invalidBatch("control record key of %d bytes", len(key))
	}
	if v := int16(binary.BigEndian.Uint16(key)); v < 0 {
		return 0, invalidBatch("control record key version %d", v)
	}
	return ControlType(binary.BigEndian.Uint16(key[2:])), nil
}

// NewControlBatch builds a batch of one or more control records without a producer, for the metadata log and its
// snapshots. The caller sets the base offset and leader epoch.
func NewControlBatch(timestamp int64, records ...ControlRecord) Batch {
	b := NewBuilder(BuilderOptions{Control: true})
	for _, r := range records {
		if err := b.Append(timestamp, ControlKey(r.Type), r.Value, nil); err != nil {
			panic(fmt.Sprintf("record: control record %v of %d bytes: %v", r.Type, len(r.Value), err))
		}
	}
	return b.Bytes()
}

// EndTxnMarker ends a producer's transaction in one partition.
type EndTxnMarker struct {
	Commit           bool
	ProducerID       int64
	ProducerEpoch    int16
	CoordinatorEpoch int32
}

// Type returns Commit or Abort.
func (m EndTxnMarker) Type() ControlType {
	if m.Commit {
		return Commit
	}
	return Abort
}

// NewEndTxnBatch builds the control batch for m. timestamp is in Unix ms.
func NewEndTxnBatch(m EndTxnMarker, timestamp int64) Batch {
	b := NewBuilder(BuilderOptions{
		Control:       true,
		Transactional: true,
		Producer:      &Producer{ID: m.ProducerID, Epoch: m.ProducerEpoch, BaseSequence: NoSequence},
	})
	value := binary.BigEndian.AppendUint32([]byte{0, 0}, uint32(m.CoordinatorEpoch))
	if err := b.Append(timestamp, ControlKey(m.Type()), value, nil); err != nil {
		panic(fmt.Sprintf("record: marker: %v", err)) // a marker always fits
	}
	return b.Bytes()
}

// ParseEndTxnMarker decodes the marker in b. It returns false for a data batch, an empty batch or another control type,
// and *InvalidRecordError for a malformed marker.
func ParseEndTxnMarker(b Batch) (m EndTxnMarker, ok bool, err error) {
	if !b.IsControl() || b.Count() == 0 {
		return m, false, nil
	}
	it := NewRecordIterator(b, Limits{MaxDecompressed: maxControlBytes})
	defer it.Close()
	if !it.Next() {
		return m, false, it.Err()
	}
	r := it.Record()
	t, err := ParseControlKey(r.Key)
	if err != nil {
		return m, false, err
	}
	if t != Abort && t != Commit {
		return m, false, nil
	}
	if len(r.Value) < 6 {
		return m, false, invalidBatch("transaction marker of %d bytes", len(r.Value))
	}
	if v := int16(binary.BigEndian.Uint16(r.Value)); v < 0 {
		return m, false, invalidBatch("transaction marker version %d", v)
	}
	return EndTxnMarker{
		Commit:           t == Commit,
		ProducerID:       b.ProducerID(),
		ProducerEpoch:    b.ProducerEpoch(),
		CoordinatorEpoch: int32(binary.BigEndian.Uint32(r.Value[2:])),
	}, true, nil
}

// maxControlBytes limits the decompressed size of a control batch. These are normally uncompressed.
const maxControlBytes = 1 << 20
