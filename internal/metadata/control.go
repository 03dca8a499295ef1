package metadata

import (
	"encoding/binary"
	"fmt"
	"reflect"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// ControlRecord is a pointer to one of the control record structs below. Their Unknown field preserves tagged fields
// that Kafka does not define.
type ControlRecord interface {
	ControlType() record.ControlType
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
func (*LeaderChange) ControlType() record.ControlType   { return record.LeaderChange }
func (*SnapshotHeader) ControlType() record.ControlType { return record.SnapshotHeader }
func (*SnapshotFooter) ControlType() record.ControlType { return record.SnapshotFooter }
func (*KRaftVersion) ControlType() record.ControlType   { return record.KRaftVersion }
func (*Voters) ControlType() record.ControlType         { return record.KRaftVoters }

var controlSchemas = func() map[record.ControlType]*recordLayout {
	out := map[record.ControlType]*recordLayout{}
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
type UnknownControlTypeError struct{ Type record.ControlType }

func (e *UnknownControlTypeError) Error() string {
	return fmt.Sprintf("control record of unknown type %d", e.Type)
}

// AppendControl appends the encoded value of rec, at the version in its Version field.
func AppendControl(dst []byte, rec ControlRecord) []byte {
	v := reflect.ValueOf(rec).Elem()
	return schema.Append(dst, rec, int16(v.FieldByName("Version").Int()))
}

// DecodeControl decodes a control record value of type t. The result does not alias value.
func DecodeControl(t record.ControlType, value []byte) (ControlRecord, error) {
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
