package group

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"unique"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Record types of __consumer_offsets, stored as the first field of the key.
const (
	recordTypeOffsetCommitLegacy = 0
	recordTypeOffsetCommit       = 1
	recordTypeGroupMetadata      = 2
)

// The versions of the values.
var (
	offsetCommitVersions  = schema.Versions{Newest: 4, FirstFlexible: 4}
	groupMetadataVersions = schema.Versions{Newest: 4, FirstFlexible: 4}
	onlyVersion0          = schema.Versions{} // all records of consumer, share and streams groups
)

// The keys of the records. They have no version, and use the encoding before KIP-482.
type (
	groupKey struct {
		Type  int16
		Group string
	}
	// A memberKey also serves the record of a regular expression, which takes the place of the member id.
	memberKey struct {
		Type          int16
		Group, Member string
	}
	offsetCommitKey struct {
		Type         int16
		Group, Topic string
		Partition    int32
	}
)

// A Record is one record of __consumer_offsets: an OffsetCommitRecord, a KeptOffsetRecord, a GroupMetadataRecord, or a
// record of a consumer, share or streams group. Records are immutable once made.
type Record interface {
	// key returns a pointer to one of the key structs.
	key() any
	// encodeValue returns nil for a tombstone. The only error is schema.ErrStringTooLong.
	encodeValue() ([]byte, error)
}

// An OffsetCommitRecord sets, or with a nil Value removes, one committed offset.
type OffsetCommitRecord struct {
	Group     string
	Topic     string
	Partition int32
	Value     *OffsetCommitValue
}

// An OffsetCommitValue is a committed offset. The leader epoch is stored as sent, without validation (P9).
type OffsetCommitValue struct {
	Offset      int64
	LeaderEpoch int32 `kafka:"since=3,default=-1"` // -1 if the client sent none
	// MirrorPeriod is extension.TagMirrorPeriod. Here it fills padding, and takes no memory.
	MirrorPeriod    int32 `kafka:"since=4,tag=32110"`
	Metadata        string
	CommitTimestamp int64    // Unix ms
	ExpireTimestamp int64    `kafka:"since=1,until=1,default=-1"` // Unix ms; -1 to use offsets.retention.minutes
	TopicID         [16]byte `kafka:"since=4,tag=0"`              // zero if unknown
	// Owner is extension.TagOwner. Many offsets share one string, so its length is not counted as their memory.
	Owner fair.Owner `kafka:"since=4,tag=32060"`
	// NetUptimeMs is extension.TagNetUptime, as of CommitTimestamp.
	NetUptimeMs int32 `kafka:"since=4,tag=32120"`
}

// A GroupMetadataRecord sets, or with a nil Value removes, a classic group.
type GroupMetadataRecord struct {
	Group string
	Value *GroupMetadataValue
}

// A GroupMetadataValue is the stored form of a classic group. It is written at creation, at the leader's SyncGroup,
// when a static member is replaced, and when the group becomes Empty.
type GroupMetadataValue struct {
	ProtocolType          string // empty for a group with only offsets
	Generation            int32
	Protocol              *string
	Leader                *string
	CurrentStateTimestamp int64 `kafka:"since=2,default=-1"` // Unix ms
	Members               []GroupMetadataMember
}

// A GroupMetadataMember is a stored member. Subscription is its metadata for the selected protocol.
type GroupMetadataMember struct {
	MemberID           string
	InstanceID         *string `kafka:"since=3"`
	ClientID           string
	ClientHost         string
	RebalanceTimeoutMs int32 `kafka:"since=1,default=-1"`
	SessionTimeoutMs   int32
	Subscription       []byte
	Assignment         []byte
}

// An UnknownRecordTypeError reports an unsupported record type. Loading skips such records.
type UnknownRecordTypeError struct{ Type int16 }

func (e *UnknownRecordTypeError) Error() string {
	return fmt.Sprintf("unknown record type %d in __consumer_offsets", e.Type)
}

// A CorruptRecordError reports an unreadable record of a known type. Its partition must not be served, because offsets
// could be missing.
type CorruptRecordError struct {
	Type    int16 // -1 if unreadable
	Version int16 // value version; -1 if unknown
	Reason  string
}

func (e *CorruptRecordError) Error() string {
	return fmt.Sprintf("record of type %d, value version %d, in __consumer_offsets: %s", e.Type, e.Version, e.Reason)
}

// ErrRecordField is returned for a record with a string above the format's limit of 32767 bytes.
var ErrRecordField = errors.New("a string is too long for a record of __consumer_offsets")

// EncodeRecord returns a record's key and value; a nil value is a tombstone. Group metadata uses version 3. An offset
// uses version 1 if it has an expiry, 4 if it has a topic id, and otherwise 3. The only error is ErrRecordField.
func EncodeRecord(rec Record) (key, value []byte, err error) {
	key, err = schema.AppendLegacy(newRecordBuffer(), rec.key(), 0)
	if err != nil {
		return nil, nil, ErrRecordField
	}
	value, err = rec.encodeValue()
	if err != nil {
		return nil, nil, ErrRecordField
	}
	return key, value, nil
}

// newRecordBuffer returns a buffer that holds the key or the value of a typical offset commit without growing.
func newRecordBuffer() []byte { return make([]byte, 0, 48) }

// tooLongForKafka reports whether Kafka could not read a record with s. The flexible encoding itself has no such limit.
func tooLongForKafka(s string) bool { return len(s) > math.MaxInt16 }

// DecodeRecord reads one record; a nil value is a tombstone. The result shares no memory with key and
// value. Errors are *UnknownRecordTypeError and *CorruptRecordError.
func DecodeRecord(key, value []byte) (Record, error) {
	if len(key) < 2 {
		return nil, &CorruptRecordError{Type: -1, Version: -1, Reason: "key is shorter than its type"}
	}
	d := recordDecoder{typ: int16(binary.BigEndian.Uint16(key)), key: key, value: value}
	rec := d.record()
	if rec == nil {
		return nil, &UnknownRecordTypeError{Type: d.typ}
	}
	if d.err != nil {
		return nil, d.err
	}
	return rec, nil
}

// A recordDecoder decodes one record. It keeps the first error, after which its results are meaningless.
type recordDecoder struct {
	typ        int16
	key, value []byte
	err        error
}

// record returns nil for an unknown type.
func (d *recordDecoder) record() Record {
	switch d.typ {
	case recordTypeOffsetCommitLegacy, recordTypeOffsetCommit:
		key := decodeKey[offsetCommitKey](d)
		value := decodeValue[OffsetCommitValue](d, offsetCommitVersions)
		if value != nil {
			value.Owner = unique.Make(value.Owner).Value()
		}
		return &OffsetCommitRecord{Group: key.Group, Topic: key.Topic, Partition: key.Partition, Value: value}
	case extension.RecordTypeKeptOffset:
		key := decodeKey[keptOffsetKey](d)
		return key.record(decodeValue[OffsetCommitValue](d, offsetCommitVersions))
	case recordTypeGroupMetadata:
		key := decodeKey[groupKey](d)
		value := decodeValue[GroupMetadataValue](d, groupMetadataVersions)
		if value != nil && len(value.Members) == 0 {
			value.Members = nil // as in the records that the coordinator builds
		}
		return &GroupMetadataRecord{Group: key.Group, Value: value}
	}
	if rec := d.consumerRecord(); rec != nil {
		return rec
	}
	if rec := d.shareRecord(); rec != nil {
		return rec
	}
	return d.streamsRecord()
}

func decodeKey[K any](d *recordDecoder) *K {
	key := new(K)
	if _, err := schema.DecodeLegacy(d.key, key, 0); err != nil {
		d.err = &CorruptRecordError{Type: d.typ, Version: -1, Reason: "key ends early"}
	}
	return key
}

// decodeValue returns nil for a tombstone, and after an error. The key must be decoded first.
func decodeValue[V any](d *recordDecoder, versions schema.Versions) *V {
	if d.value == nil || d.err != nil {
		return nil
	}
	value := new(V)
	if version, err := versions.Decode(d.value, value); err != nil {
		d.err = &CorruptRecordError{Type: d.typ, Version: version, Reason: err.Error()}
		return nil
	}
	return value
}

func (o *OffsetCommitRecord) key() any {
	return &offsetCommitKey{recordTypeOffsetCommit, o.Group, o.Topic, o.Partition}
}

func (o *OffsetCommitRecord) encodeValue() ([]byte, error) {
	v := o.Value
	if v == nil {
		return nil, nil
	}
	version := int16(3)
	switch {
	case v.ExpireTimestamp >= 0:
		version = 1 // no other version has an expiry
	case v.TopicID != [16]byte{}:
		version = 4
	}
	return offsetCommitVersions.Append(newRecordBuffer(), v, version)
}

func (g *GroupMetadataRecord) key() any { return &groupKey{recordTypeGroupMetadata, g.Group} }

func (g *GroupMetadataRecord) encodeValue() ([]byte, error) {
	if g.Value == nil {
		return nil, nil
	}
	return groupMetadataVersions.Append(nil, g.Value, 3)
}

// A GroupRecord sets, or with a nil Value removes, a value whose key is a record type and a group id.
type GroupRecord[V any] struct {
	Type  int16
	Group string
	Value *V
}

func (r *GroupRecord[V]) key() any                     { return &groupKey{r.Type, r.Group} }
func (r *GroupRecord[V]) encodeValue() ([]byte, error) { return encodeVersion0(r.Value) }

func decodeGroupRecord[V any](d *recordDecoder) *GroupRecord[V] {
	key := decodeKey[groupKey](d)
	return &GroupRecord[V]{key.Type, key.Group, decodeValue[V](d, onlyVersion0)}
}

// A MemberRecord is like a GroupRecord, with a member id in its key.
type MemberRecord[V any] struct {
	Type          int16
	Group, Member string
	Value         *V
}

func (r *MemberRecord[V]) key() any                     { return &memberKey{r.Type, r.Group, r.Member} }
func (r *MemberRecord[V]) encodeValue() ([]byte, error) { return encodeVersion0(r.Value) }

func decodeMemberRecord[V any](d *recordDecoder) *MemberRecord[V] {
	key := decodeKey[memberKey](d)
	return &MemberRecord[V]{key.Type, key.Group, key.Member, decodeValue[V](d, onlyVersion0)}
}

// encodeVersion0 encodes the value of a consumer, share or streams group record. It returns nil for a tombstone.
func encodeVersion0[V any](value *V) ([]byte, error) {
	if value == nil {
		return nil, nil
	}
	return onlyVersion0.Append(nil, value, 0)
}
