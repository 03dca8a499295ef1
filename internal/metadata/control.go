package metadata

import (
	"encoding/binary"
	"fmt"
	"reflect"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// ControlType is the type in the key of a control record.
type ControlType int16

// Control record types of the metadata log. Types 0 and 1 are transaction markers.
const (
	ControlLeaderChange   ControlType = 2
	ControlSnapshotHeader ControlType = 3
	ControlSnapshotFooter ControlType = 4
	ControlKRaftVersion   ControlType = 5
	ControlVoters         ControlType = 6
)

// ControlRecord is a pointer to one of the control record structs below. Their Unknown field preserves tagged fields
// that Kafka does not define.
type ControlRecord interface {
	ControlType() ControlType
}

// Voter names a voter in a LeaderChange.
type Voter struct {
	VoterID          int32
	VoterDirectoryID kafka.UUID `kafka:"since=1"`
	Unknown          schema.Tags
}

// LeaderChange is the first record of a leader epoch.
type LeaderChange struct {
	Version        int16
	LeaderID       int32
	Voters         []Voter
	GrantingVoters []Voter
	Unknown        schema.Tags
}

// SnapshotHeader is the first record of a snapshot (KIP-630).
type SnapshotHeader struct {
	Version int16
	// LastContainedLogTimestamp is the append time of the last contained record, in ms.
	LastContainedLogTimestamp int64
	Unknown                   schema.Tags
}

// SnapshotFooter is the last record of a snapshot. A file without it is incomplete.
type SnapshotFooter struct {
	Version int16
	Unknown schema.Tags
}

// KRaftVersion finalizes kraft.version.
type KRaftVersion struct {
	Version      int16
	KRaftVersion int16
	Unknown      schema.Tags
}

// VoterEndpoint is one address of a voter.
type VoterEndpoint struct {
	Name    string
	Host    string
	Port    uint16
	Unknown schema.Tags
}

// VersionRange is a range of kraft.version.
type VersionRange struct {
	Min     int16
	Max     int16
	Unknown schema.Tags
}

// VotersEntry holds a voter's identity, endpoints and supported kraft.version range.
type VotersEntry struct {
	VoterID             int32
	VoterDirectoryID    kafka.UUID
	Endpoints           []VoterEndpoint
	KRaftVersionFeature VersionRange
	Unknown             schema.Tags
}

// Voters is the complete voter set (KIP-853).
type Voters struct {
	Version int16
	Voters  []VotersEntry
	Unknown schema.Tags
}

// ControlType implements ControlRecord.
func (*LeaderChange) ControlType() ControlType   { return ControlLeaderChange }
func (*SnapshotHeader) ControlType() ControlType { return ControlSnapshotHeader }
func (*SnapshotFooter) ControlType() ControlType { return ControlSnapshotFooter }
func (*KRaftVersion) ControlType() ControlType   { return ControlKRaftVersion }
func (*Voters) ControlType() ControlType         { return ControlVoters }

var controlSchemas = func() map[ControlType]*recordLayout {
	out := map[ControlType]*recordLayout{}
	for _, s := range []struct {
		rec ControlRecord
		max int16
	}{{&LeaderChange{}, 1}, {&SnapshotHeader{}, 0}, {&SnapshotFooter{}, 0}, {&KRaftVersion{}, 0}, {&Voters{}, 0}} {
		t := reflect.TypeOf(s.rec).Elem()
		out[s.rec.ControlType()] = &recordLayout{name: t.Name(), maxVersion: s.max, typ: t}
	}
	return out
}()

// UnknownControlTypeError reports an unknown control record type. Observers skip such records.
type UnknownControlTypeError struct{ Type ControlType }

func (e *UnknownControlTypeError) Error() string {
	return fmt.Sprintf("control record of unknown type %d", e.Type)
}

// ControlKey returns the encoded key of a control record.
func ControlKey(t ControlType) []byte {
	return binary.BigEndian.AppendUint16([]byte{0, 0}, uint16(t))
}

// ParseControlKey reads the key of a control record. Versions above 0 may be longer.
func ParseControlKey(key []byte) (ControlType, error) {
	if len(key) < 4 || int16(binary.BigEndian.Uint16(key)) < 0 {
		return 0, &schema.MalformedError{What: "control record key", Offset: len(key)}
	}
	return ControlType(binary.BigEndian.Uint16(key[2:])), nil
}

// AppendControl appends the encoded value of rec, at the version in its Version field.
func AppendControl(dst []byte, rec ControlRecord) []byte {
	v := reflect.ValueOf(rec).Elem()
	return schema.Append(dst, rec, int16(v.FieldByName("Version").Int()))
}

// DecodeControl decodes a control record value of type t. The result does not alias value.
func DecodeControl(t ControlType, value []byte) (ControlRecord, error) {
	s, ok := controlSchemas[t]
	if !ok {
		return nil, &UnknownControlTypeError{t}
	}
	if len(value) < 2 {
		return nil, fmt.Errorf("%s: %w", s.name, &schema.MalformedError{What: "Version", Offset: 0})
	}
	version := int16(binary.BigEndian.Uint16(value))
	if version < 0 || version > s.maxVersion {
		return nil, &RecordVersionError{s.name, uint32(uint16(version)), s.maxVersion}
	}
	p := reflect.New(s.typ)
	rest, err := schema.Decode(value, p.Interface(), version)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	if len(rest) > 0 {
		return nil, &TrailingBytesError{s.name, len(rest)}
	}
	return p.Interface().(ControlRecord), nil
}
