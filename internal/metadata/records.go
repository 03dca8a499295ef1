// Package metadata defines the KRaft metadata records (KIP-631) and control records, the cluster image built from them,
// feature levels, and the meta.properties and quorum-state formats.
//
// Start with [Image] and [Delta.Replay]. An image and everything reachable from it is immutable and may be shared
// without locks. A Delta belongs to one goroutine. The package does no I/O.
package metadata

import (
	"encoding/binary"
	"fmt"
	"math"
	"reflect"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Record is one record of the metadata log, a pointer to one of the structs below.
type Record interface {
	// RecordKey returns the record's API key.
	RecordKey() int16
}

// Endpoint is one advertised address of a broker or controller.
type Endpoint struct {
	Name             string
	Host             string
	Port             uint16
	SecurityProtocol int16
	Unknown          schema.Tags
}

// FeatureRange is the range of a feature's levels that a node supports.
type FeatureRange struct {
	Name                string
	MinSupportedVersion int16
	MaxSupportedVersion int16
	Unknown             schema.Tags
}

// RegisterBrokerRecord replaces the registration of a broker.
type RegisterBrokerRecord struct {
	BrokerID             int32
	IsMigratingZkBroker  bool `kafka:"since=2"`
	IncarnationID        kafka.UUID
	BrokerEpoch          int64
	EndPoints            []Endpoint
	Features             []FeatureRange
	Rack                 *string
	Fenced               bool         `kafka:"default=true"`
	InControlledShutdown bool         `kafka:"since=1"`
	LogDirs              []kafka.UUID `kafka:"since=3,tag=0"`
	CordonedLogDirs      []kafka.UUID `kafka:"since=4,tag=1,nullable"`
	Unknown              schema.Tags
}

// MarkFollowsCrash records that the broker's previous process ended without a clean shutdown. The mark is not part of
// the image, so a snapshot does not have it.
func (r *RegisterBrokerRecord) MarkFollowsCrash() {
	r.Unknown = append(r.Unknown, schema.Tag{Number: extension.TagFollowsCrash.Number})
}

// FollowsCrash reports whether MarkFollowsCrash has marked the record. Apache Kafka's controllers never do.
func (r *RegisterBrokerRecord) FollowsCrash() bool {
	return slices.ContainsFunc(r.Unknown, func(tag schema.Tag) bool { return tag.Number == extension.TagFollowsCrash.Number })
}

// UnregisterBrokerRecord removes a broker.
type UnregisterBrokerRecord struct {
	BrokerID    int32
	BrokerEpoch int64
	Unknown     schema.Tags
}

// TopicRecord adds a topic without partitions.
type TopicRecord struct {
	Name    string
	TopicID kafka.UUID
	Unknown schema.Tags
}

// PartitionRecord adds or replaces a partition.
type PartitionRecord struct {
	PartitionID            int32 `kafka:"default=-1"`
	TopicID                kafka.UUID
	Replicas               []int32
	ISR                    []int32
	RemovingReplicas       []int32
	AddingReplicas         []int32
	Leader                 int32        `kafka:"default=-1"`
	LeaderRecoveryState    int8         `kafka:"tag=0"`
	LeaderEpoch            int32        `kafka:"default=-1"`
	PartitionEpoch         int32        `kafka:"default=-1"`
	Directories            []kafka.UUID `kafka:"since=1"`
	EligibleLeaderReplicas []int32      `kafka:"since=2,tag=1,nullable"`
	LastKnownELR           []int32      `kafka:"since=2,tag=2,nullable"`
	Unknown                schema.Tags
}

// ConfigRecord sets one configuration value, or removes it when Value is nil.
type ConfigRecord struct {
	ResourceType int8
	ResourceName string
	Name         string
	Value        *string
	Unknown      schema.Tags
}

// LeaderUnchanged in a PartitionChangeRecord keeps the current leader and leader epoch.
const LeaderUnchanged int32 = -2

// PartitionChangeRecord updates a partition. nil slices, LeaderUnchanged and recovery state -1 mean no change.
type PartitionChangeRecord struct {
	PartitionID            int32 `kafka:"default=-1"`
	TopicID                kafka.UUID
	ISR                    []int32      `kafka:"tag=0,nullable"`
	Leader                 int32        `kafka:"tag=1,default=-2"`
	Replicas               []int32      `kafka:"tag=2,nullable"`
	RemovingReplicas       []int32      `kafka:"tag=3,nullable"`
	AddingReplicas         []int32      `kafka:"tag=4,nullable"`
	LeaderRecoveryState    int8         `kafka:"tag=5,default=-1"`
	EligibleLeaderReplicas []int32      `kafka:"since=2,tag=6,nullable"`
	LastKnownELR           []int32      `kafka:"since=2,tag=7,nullable"`
	Directories            []kafka.UUID `kafka:"since=1,tag=8,nullable"`
	Unknown                schema.Tags
}

// FenceBrokerRecord fences a broker. It is not written since metadata.version 3.3-IV2.
type FenceBrokerRecord struct {
	ID      int32
	Epoch   int64
	Unknown schema.Tags
}

// UnfenceBrokerRecord unfences a broker. It is not written since metadata.version 3.3-IV2.
type UnfenceBrokerRecord struct {
	ID      int32
	Epoch   int64
	Unknown schema.Tags
}

// RemoveTopicRecord removes a topic with its partitions and settings.
type RemoveTopicRecord struct {
	TopicID kafka.UUID
	Unknown schema.Tags
}

// DelegationTokenRecord adds or replaces a token.
type DelegationTokenRecord struct {
	Owner               string
	Requester           string
	Renewers            []string
	IssueTimestamp      int64
	MaxTimestamp        int64
	ExpirationTimestamp int64
	TokenID             string
	Unknown             schema.Tags
}

// UserScramCredentialRecord adds or replaces a credential.
type UserScramCredentialRecord struct {
	Name       string
	Mechanism  int8
	Salt       []byte
	StoredKey  []byte
	ServerKey  []byte
	Iterations int32
	Unknown    schema.Tags
}

// FeatureLevelRecord finalizes a feature at a level; level 0 removes it.
type FeatureLevelRecord struct {
	Name         string
	FeatureLevel int16
	Unknown      schema.Tags
}

// QuotaEntity is one component of a quota entity. A nil name means the default entity.
type QuotaEntity struct {
	EntityType string
	EntityName *string
	Unknown    schema.Tags
}

// ClientQuotaRecord sets or removes one quota of an entity.
type ClientQuotaRecord struct {
	Entity  []QuotaEntity
	Key     string
	Value   float64
	Remove  bool
	Unknown schema.Tags
}

// ProducerIDsRecord allocates the producer IDs below NextProducerID.
type ProducerIDsRecord struct {
	BrokerID       int32
	BrokerEpoch    int64 `kafka:"default=-1"`
	NextProducerID int64
	Unknown        schema.Tags
}

// BrokerRegistrationChangeRecord changes parts of a registration.
type BrokerRegistrationChangeRecord struct {
	BrokerID             int32
	BrokerEpoch          int64
	Fenced               int8         `kafka:"tag=0"`
	InControlledShutdown int8         `kafka:"since=1,tag=1"`
	LogDirs              []kafka.UUID `kafka:"since=2,tag=2"`
	CordonedLogDirs      []kafka.UUID `kafka:"since=3,tag=3,nullable"`
	Unknown              schema.Tags
}

// AccessControlEntryRecord adds an ACL.
type AccessControlEntryRecord struct {
	ID             kafka.UUID
	ResourceType   int8
	ResourceName   string
	PatternType    int8
	Principal      string
	Host           string
	Operation      int8
	PermissionType int8
	Unknown        schema.Tags
}

// RemoveAccessControlEntryRecord removes an ACL.
type RemoveAccessControlEntryRecord struct {
	ID      kafka.UUID
	Unknown schema.Tags
}

// NoOpRecord advances the offset (KIP-835). It can also carry a private record; see privateTypes.
type NoOpRecord struct{ Unknown schema.Tags }

// ZkMigrationStateRecord is left by a ZooKeeper migration and is ignored.
type ZkMigrationStateRecord struct {
	ZkMigrationState int8
	Unknown          schema.Tags
}

// RemoveUserScramCredentialRecord removes a credential.
type RemoveUserScramCredentialRecord struct {
	Name      string
	Mechanism int8
	Unknown   schema.Tags
}

// BeginTransactionRecord starts a metadata transaction (KIP-868).
type BeginTransactionRecord struct {
	Name    *string `kafka:"tag=0"`
	Unknown schema.Tags
}

// EndTransactionRecord commits the open metadata transaction.
type EndTransactionRecord struct{ Unknown schema.Tags }

// AbortTransactionRecord rolls back the open metadata transaction.
type AbortTransactionRecord struct {
	Reason  *string `kafka:"tag=0"`
	Unknown schema.Tags
}

// RemoveDelegationTokenRecord removes a token.
type RemoveDelegationTokenRecord struct {
	TokenID string
	Unknown schema.Tags
}

// RegisterControllerRecord replaces the registration of a controller.
type RegisterControllerRecord struct {
	ControllerID     int32
	IncarnationID    kafka.UUID
	ZkMigrationReady bool
	EndPoints        []Endpoint
	Features         []FeatureRange
	Unknown          schema.Tags
}

// ClearELRRecord empties the eligible leader replicas of a topic, or of all topics when the name is empty.
type ClearELRRecord struct {
	TopicName string
	Unknown   schema.Tags
}

// UnregisterControllerRecord removes a controller.
type UnregisterControllerRecord struct {
	ControllerID int32
	Unknown      schema.Tags
}

// RecordKey implements Record.
func (*RegisterBrokerRecord) RecordKey() int16            { return 0 }
func (*UnregisterBrokerRecord) RecordKey() int16          { return 1 }
func (*TopicRecord) RecordKey() int16                     { return 2 }
func (*PartitionRecord) RecordKey() int16                 { return 3 }
func (*ConfigRecord) RecordKey() int16                    { return 4 }
func (*PartitionChangeRecord) RecordKey() int16           { return 5 }
func (*FenceBrokerRecord) RecordKey() int16               { return 7 }
func (*UnfenceBrokerRecord) RecordKey() int16             { return 8 }
func (*RemoveTopicRecord) RecordKey() int16               { return 9 }
func (*DelegationTokenRecord) RecordKey() int16           { return 10 }
func (*UserScramCredentialRecord) RecordKey() int16       { return 11 }
func (*FeatureLevelRecord) RecordKey() int16              { return 12 }
func (*ClientQuotaRecord) RecordKey() int16               { return 14 }
func (*ProducerIDsRecord) RecordKey() int16               { return 15 }
func (*BrokerRegistrationChangeRecord) RecordKey() int16  { return 17 }
func (*AccessControlEntryRecord) RecordKey() int16        { return 18 }
func (*RemoveAccessControlEntryRecord) RecordKey() int16  { return 19 }
func (*NoOpRecord) RecordKey() int16                      { return 20 }
func (*ZkMigrationStateRecord) RecordKey() int16          { return 21 }
func (*RemoveUserScramCredentialRecord) RecordKey() int16 { return 22 }
func (*BeginTransactionRecord) RecordKey() int16          { return 23 }
func (*EndTransactionRecord) RecordKey() int16            { return 24 }
func (*AbortTransactionRecord) RecordKey() int16          { return 25 }
func (*RemoveDelegationTokenRecord) RecordKey() int16     { return 26 }
func (*RegisterControllerRecord) RecordKey() int16        { return 27 }
func (*ClearELRRecord) RecordKey() int16                  { return 28 }
func (*UnregisterControllerRecord) RecordKey() int16      { return 29 }

// recordLayout describes a record type.
type recordLayout struct {
	name       string
	maxVersion int16
	typ        reflect.Type
}

var schemas = func() map[int16]*recordLayout {
	out := map[int16]*recordLayout{}
	for _, s := range []struct {
		rec Record
		max int16
	}{
		{&RegisterBrokerRecord{}, 4}, {&UnregisterBrokerRecord{}, 0}, {&TopicRecord{}, 0}, {&PartitionRecord{}, 2},
		{&ConfigRecord{}, 0}, {&PartitionChangeRecord{}, 2}, {&FenceBrokerRecord{}, 0}, {&UnfenceBrokerRecord{}, 0},
		{&RemoveTopicRecord{}, 0}, {&DelegationTokenRecord{}, 0}, {&UserScramCredentialRecord{}, 0},
		{&FeatureLevelRecord{}, 0},
		{&ClientQuotaRecord{}, 0}, {&ProducerIDsRecord{}, 0}, {&BrokerRegistrationChangeRecord{}, 3},
		{&AccessControlEntryRecord{}, 0},
		{&RemoveAccessControlEntryRecord{}, 0}, {&NoOpRecord{}, 0}, {&ZkMigrationStateRecord{}, 0},
		{&RemoveUserScramCredentialRecord{}, 0},
		{&BeginTransactionRecord{}, 0}, {&EndTransactionRecord{}, 0}, {&AbortTransactionRecord{}, 0},
		{&RemoveDelegationTokenRecord{}, 0},
		{&RegisterControllerRecord{}, 0}, {&ClearELRRecord{}, 0}, {&UnregisterControllerRecord{}, 0},
	} {
		t := reflect.TypeOf(s.rec).Elem()
		out[s.rec.RecordKey()] = &recordLayout{name: t.Name(), maxVersion: s.max, typ: t}
	}
	return out
}()

// frameVersion is the version of the record framing: frame version, API key, record version, body.
const frameVersion = 1

// FrameVersionError reports an unsupported frame version.
type FrameVersionError struct{ Version uint32 }

func (e *FrameVersionError) Error() string {
	return fmt.Sprintf("metadata record has frame version %d, want %d", e.Version, frameVersion)
}

// UnknownRecordError reports an unknown record type.
type UnknownRecordError struct{ Key uint32 }

func (e *UnknownRecordError) Error() string {
	return fmt.Sprintf("metadata record of unknown kind %d", e.Key)
}

// RecordVersionError reports an unsupported record version.
type RecordVersionError struct {
	Name    string
	Version uint32
	Max     int16
}

func (e *RecordVersionError) Error() string {
	return fmt.Sprintf("%s at version %d, newest known is %d", e.Name, e.Version, e.Max)
}

// TrailingBytesError reports extra bytes after a record.
type TrailingBytesError struct {
	Name  string
	Count int
}

func (e *TrailingBytesError) Error() string {
	return fmt.Sprintf("%s has %d trailing bytes", e.Name, e.Count)
}

// AppendRecord appends the framed encoding of rec, omitting fields that version lacks; see Level.RecordVersion. An
// unsupported version returns *RecordVersionError, and a record that Kafka could not read schema.ErrStringTooLong.
func AppendRecord(dst []byte, rec Record, version int16) ([]byte, error) {
	s := schemas[rec.RecordKey()]
	if version < 0 || version > s.maxVersion {
		return dst, &RecordVersionError{s.name, uint32(version), s.maxVersion}
	}
	dst = binary.AppendUvarint(dst, frameVersion)
	dst = binary.AppendUvarint(dst, uint64(rec.RecordKey()))
	dst = binary.AppendUvarint(dst, uint64(version))
	return schema.AppendRecord(dst, rec, version)
}

// DecodeRecord decodes a framed record. The result does not alias b. It returns *FrameVersionError,
// *UnknownRecordError, *RecordVersionError, *TrailingBytesError or *schema.MalformedError.
func DecodeRecord(b []byte) (rec Record, version int16, err error) {
	var header [3]uint64
	rest := b
	for i, field := range []string{"frame version", "record kind", "record version"} {
		value, n := binary.Uvarint(rest)
		if n <= 0 || value > math.MaxUint32 {
			return nil, 0, &schema.MalformedError{What: field, Offset: len(b) - len(rest)}
		}
		if header[i], rest = value, rest[n:]; header[0] != frameVersion {
			return nil, 0, &FrameVersionError{uint32(value)}
		}
	}
	key, v := header[1], header[2]
	s, ok := schemas[int16(min(key, 1<<15-1))]
	if !ok {
		return nil, 0, &UnknownRecordError{uint32(key)}
	}
	if v > uint64(s.maxVersion) {
		return nil, 0, &RecordVersionError{s.name, uint32(v), s.maxVersion}
	}
	p := reflect.New(s.typ)
	rest, err = schema.Decode(rest, p.Interface(), int16(v))
	if err != nil {
		return nil, 0, fmt.Errorf("%s version %d: %w", s.name, v, err)
	}
	if len(rest) > 0 {
		return nil, 0, &TrailingBytesError{s.name, len(rest)}
	}
	return p.Interface().(Record), int16(v), nil
}

// RecordName returns the name of the record's type.
func RecordName(rec Record) string { return schemas[rec.RecordKey()].name }
