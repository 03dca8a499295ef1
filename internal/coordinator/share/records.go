package share

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/stelelog/stele/internal/protocol/schema"
)

// Record types of __share_group_state, stored as the first field of the key.
const (
	recordTypeSnapshot = 0
	recordTypeUpdate   = 1
)

// A Record is one record of __share_group_state. At most one of Snapshot and Update is set; with neither, it is a
// tombstone.
type Record struct {
	Key      Key
	Snapshot *State
	Update   *Update
}

// An Update is a change since the last snapshot, in the layout of Kafka's ShareUpdateValue.
type Update struct {
	SnapshotEpoch int32   `json:"snapshotEpoch"`
	LeaderEpoch   int32   `json:"leaderEpoch"` // Unset: unchanged
	StartOffset   int64   `json:"startOffset"` // Unset: unchanged
	Complete      int32   `json:"deliveryCompleteCount" kafka:"tag=0,default=-1"`
	Ranges        []Range `json:"stateBatches"`
}

// apply returns the state after an update.
func (s State) apply(u *Update) *State {
	if u.LeaderEpoch != Unset {
		s.LeaderEpoch = u.LeaderEpoch
	}
	if u.StartOffset != Unset {
		s.StartOffset = u.StartOffset
	}
	s.Complete, s.Ranges = u.Complete, merge(s.Ranges, u.Ranges, s.StartOffset)
	return &s
}

// EncodeRecord returns a record's key and value; a nil value is a tombstone. It fails if the group id is longer than
// 32767 bytes.
func EncodeRecord(rec *Record) (key, value []byte, err error) {
	if len(rec.Key.Group) > math.MaxInt16 {
		return nil, nil, fmt.Errorf("%w: the group id is too long", ErrInvalidRequest)
	}
	typ := int16(recordTypeSnapshot)
	switch {
	case rec.Update != nil:
		typ, value = recordTypeUpdate, schema.Append(make([]byte, 2, 32+20*len(rec.Update.Ranges)), rec.Update, 0)
	case rec.Snapshot != nil:
		value = schema.Append(make([]byte, 2), rec.Snapshot, 0)
	}
	key = kbin.AppendString(kbin.AppendInt16(make([]byte, 0, 24+len(rec.Key.Group)), typ), rec.Key.Group)
	return kbin.AppendInt32(kbin.AppendUuid(key, rec.Key.TopicID), rec.Key.Partition), value, nil
}

// DecodeRecord reads one record. known is false for a type that loading must skip.
func DecodeRecord(key, value []byte) (rec *Record, known bool, err error) {
	if len(key) < 2 {
		return nil, true, fmt.Errorf("key of %d bytes in __share_group_state", len(key))
	}
	typ := binary.BigEndian.Uint16(key)
	if typ != recordTypeSnapshot && typ != recordTypeUpdate {
		return nil, false, nil
	}
	rec = &Record{}
	_, err = schema.DecodeLegacy(key[2:], &rec.Key, 0)
	switch {
	case err != nil, value == nil:
	case len(value) < 2 || binary.BigEndian.Uint16(value) != 0:
		err = fmt.Errorf("unknown value version %x", value[:min(2, len(value))])
	case typ == recordTypeSnapshot:
		rec.Snapshot = &State{}
		_, err = schema.Decode(value[2:], rec.Snapshot, 0)
		rec.Snapshot.Ranges = merge(nil, rec.Snapshot.Ranges, rec.Snapshot.StartOffset)
	default:
		rec.Update = &Update{}
		_, err = schema.Decode(value[2:], rec.Update, 0)
	}
	if err != nil {
		return nil, true, fmt.Errorf("record of type %d in __share_group_state: %w", typ, err)
	}
	return rec, true, nil
}
