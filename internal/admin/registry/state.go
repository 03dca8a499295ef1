package registry

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/admin/schemas"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the records of _schemas, in the format that Confluent's registry and Karapace use, and the state that they give.

// The types of keys.
const (
	keySchema        = "SCHEMA"
	keyConfig        = "CONFIG"
	keyMode          = "MODE"
	keyDeleteSubject = "DELETE_SUBJECT"
	keyClearSubject  = "CLEAR_SUBJECT"
	keyNoop          = "NOOP"
)

// recordKey is the key of a record. Compaction compares bytes, so the order of the fields must not change.
type recordKey struct {
	Type    string  `json:"keytype"`
	Subject *string `json:"subject"` // nil for a setting of the whole registry
	Version int     `json:"version,omitempty"`
	Magic   int     `json:"magic"`
}

// newRecord returns a record. A nil value gives a tombstone.
func newRecord(keyType, subject string, version int, value any) extension.SchemaRecord {
	key := recordKey{Type: keyType, Version: version}
	if subject != "" {
		key.Subject = &subject
	}
	if keyType == keySchema {
		key.Magic = 1
	}
	var r extension.SchemaRecord
	r.Key, _ = json.Marshal(key) // cannot fail, and neither can the values of this package
	if value != nil {
		r.Value, _ = json.Marshal(value)
	}
	return r
}

// reference names a version of another subject.
type reference struct {
	Name    string `json:"name"`
	Subject string `json:"subject"`
	Version int    `json:"version"`
}

// definition is a schema as the API and the records have it.
type definition struct {
	Type       schemas.Type `json:"schemaType,omitempty"` // empty for Avro
	References []reference  `json:"references,omitempty"`
	Text       string       `json:"schema"`
	// Only another registry can have stored these two. Clients act on them, for example by encrypting fields, so they are served.
	Metadata json.RawMessage `json:"metadata,omitempty"`
	RuleSet  json.RawMessage `json:"ruleSet,omitempty"`
}

func (d *definition) format() schemas.Type { return cmp.Or(d.Type, schemas.Avro) }

func (d *definition) equals(other *definition) bool {
	hasSameRules := bytes.Equal(d.Metadata, other.Metadata) && bytes.Equal(d.RuleSet, other.RuleSet)
	return d.format() == other.format() && d.Text == other.Text && slices.Equal(d.References, other.References) && hasSameRules
}

// guid returns the ID that newer clients put in a record's header.
func (d *definition) guid() (guid [16]byte) {
	hash := md5.New()
	hash.Write([]byte(d.Text))
	for _, ref := range d.References {
		hash.Write(binary.BigEndian.AppendUint32([]byte(ref.Name+ref.Subject), uint32(ref.Version)))
	}
	return [16]byte(hash.Sum(nil))
}

func parseGUID(text string) (guid [16]byte, isValid bool) {
	decoded, err := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	copy(guid[:], decoded)
	return guid, err == nil && len(decoded) == len(guid)
}

// schemaValue is the value of a record with keySchema.
type schemaValue struct {
	Subject string `json:"subject"`
	Version int    `json:"version"`
	ID      int    `json:"id"`
	GUID    string `json:"guid,omitempty"` // only from another registry
	definition
	Deleted bool       `json:"deleted"`
	Owner   fair.Owner `json:"steleOwner,omitempty"`
}

// ownerMember is the member of a record's value that names who is charged for the record. Other registries ignore it.
const ownerMember = "steleOwner"

// settingValue is a level or a mode.
type settingValue struct {
	text  string
	owner fair.Owner
}

// version is one version of a subject. It is immutable, except for the cache.
type version struct {
	schemaValue
	guid [16]byte
	// foreign has the members of the record's value that schemaValue lacks, which a soft deletion must write again.
	foreign map[string]json.RawMessage
	size    int
	// identities caches schemas.Form.Identity of the printed and of the normalized form. It is shared with soft-deleted copies.
	identities *atomic.Pointer[[2][sha256.Size]byte]
}

// softDeletion returns the record that marks v as deleted.
func (v *version) softDeletion() extension.SchemaRecord {
	value := v.schemaValue
	value.Deleted = true
	r := newRecord(keySchema, v.Subject, v.Version, value)
	if len(v.foreign) > 0 {
		more, _ := json.Marshal(v.foreign) // it was parsed from JSON
		r.Value = slices.Concat(r.Value[:len(r.Value)-1], []byte(","), more[1:])
	}
	return r
}

// idsSubject is the subject of the NOOP record whose value is an idMark. Other registries skip that record.
const idsSubject = "stele-ids"

// idMark keeps IDs from being issued again after their versions have been deleted for good, or lost.
type idMark struct {
	// Highest is the highest ID that any version has had.
	Highest int `json:"highestId"`
	// IssuedAt is the log's end when an ID was last issued, or nil if Stele has stored no ID. It is negative after an import.
	IssuedAt *int64 `json:"issuedAtOffset,omitempty"`
	// IssuedIn is the ID of the topic to which IssuedAt refers.
	IssuedIn string `json:"issuedInTopic,omitempty"`
}

const (
	// maxBytes limits the memory of the state. bytesPerEntry is what a version or a setting takes besides its texts.
	maxBytes, bytesPerEntry = 64 << 20, 1 << 10
	// maxVersions limits the versions of a subject, all of which one request may compare or delete.
	maxVersions = 1000
	// maxAppendBytes leaves room for the batch's overhead within the topic's max.message.bytes.
	maxAppendBytes = 1_000_000
)

// state is the result of the records before a position. Once it is published, it is immutable. A clone shares the slices, so apply
// may append to them, but must copy them for any other change.
type state struct {
	position extension.SchemaLogPosition
	// subjects has the versions of each subject in ascending order, including the soft-deleted ones. No slice is empty.
	subjects map[string][]*version
	byID     map[int][]*version
	byGUID   map[[16]byte][]*version
	// levels and modes are by subject. The subject "" stands for the whole registry.
	levels, modes map[string]settingValue
	ids           idMark

	bytes       fair.Ledger // what another registry has written has no owner
	skipped     int         // records that were not understood
	lastSkipped string
}

func newState() *state {
	return &state{
		subjects: map[string][]*version{}, byID: map[int][]*version{}, byGUID: map[[16]byte][]*version{},
		levels: map[string]settingValue{}, modes: map[string]settingValue{},
	}
}

func (s *state) clone() *state {
	c := *s
	c.subjects, c.byID, c.byGUID = maps.Clone(s.subjects), maps.Clone(s.byID), maps.Clone(s.byGUID)
	c.levels, c.modes = maps.Clone(s.levels), maps.Clone(s.modes)
	c.bytes = fair.Ledger{}
	for owner, held := range s.bytes.All() {
		c.bytes.Add(owner, held)
	}
	return &c
}

func (s *state) apply(page extension.SchemaLogPage) {
	for _, r := range page.Records {
		if isUnderstood := s.applyRecord(r); !isUnderstood {
			s.skipped++
			s.lastSkipped = fmt.Sprintf("%.200s", r.Key)
		}
	}
	s.position = page.Next
}

// contextPrefix starts the subjects of Confluent's contexts, each of which has IDs of its own.
const contextPrefix = ":."

func (s *state) applyRecord(r extension.SchemaRecord) (isUnderstood bool) {
	var key struct {
		Type    string `json:"keytype"`
		Subject string `json:"subject"`
		Version int    `json:"version"`
	}
	if json.Unmarshal(r.Key, &key) != nil || strings.HasPrefix(key.Subject, contextPrefix) {
		return false
	}
	if key.Type == keySchema {
		return s.applySchema(key.Subject, key.Version, r.Value)
	}
	var value struct {
		Level   string     `json:"compatibilityLevel"`
		Mode    string     `json:"mode"`
		Version int        `json:"version"`
		Owner   fair.Owner `json:"steleOwner"`
		idMark
	}
	if len(r.Value) > 0 && json.Unmarshal(r.Value, &value) != nil {
		return false
	}
	switch key.Type {
	case keyConfig:
		s.set(s.levels, key.Subject, settingValue{value.Level, value.Owner})
	case keyMode:
		s.set(s.modes, key.Subject, settingValue{value.Mode, value.Owner})
	case keyDeleteSubject:
		for _, v := range s.subjects[key.Subject] {
			if v.Version <= value.Version && !v.Deleted {
				deleted := *v
				deleted.Deleted = true
				s.put(&deleted)
			}
		}
	case keyClearSubject:
		for _, v := range s.subjects[key.Subject] {
			if v.Deleted && len(r.Value) > 0 {
				s.remove(v.Subject, v.Version)
			}
		}
	case keyNoop:
		if key.Subject == idsSubject {
			s.ids = idMark{max(s.ids.Highest, value.Highest), value.IssuedAt, value.IssuedIn}
		}
	default:
		return false
	}
	return true
}

// set changes a level or a mode. An empty text removes it.
func (s *state) set(settings map[string]settingValue, subject string, value settingValue) {
	if old, exists := settings[subject]; exists {
		s.bytes.Add(old.owner, -int64(bytesPerEntry+len(subject)+len(old.text)))
		delete(settings, subject)
	}
	if value.text != "" {
		s.bytes.Add(value.owner, int64(bytesPerEntry+len(subject)+len(value.text)))
		settings[subject] = value
	}
}

func (s *state) applySchema(subject string, number int, value []byte) (isUnderstood bool) {
	if len(value) == 0 {
		s.remove(subject, number)
		return true
	}
	v := &version{size: bytesPerEntry + len(value), identities: new(atomic.Pointer[[2][sha256.Size]byte])}
	if json.Unmarshal(value, &v.schemaValue) != nil || json.Unmarshal(value, &v.foreign) != nil {
		return false
	}
	if subject == "" || number < 1 || v.ID < 0 || v.ID > math.MaxInt32 {
		return false
	}
	for _, known := range []string{
		"subject", "version", "id", "guid", "schemaType", "references", "schema", "metadata", "ruleSet", "deleted", ownerMember,
	} {
		delete(v.foreign, known)
	}
	if len(v.foreign) == 0 {
		v.foreign = nil // an emptied map keeps its memory
	}
	v.Subject, v.Version = subject, number
	if v.Type == schemas.Avro {
		v.Type = ""
	}
	guid, isGiven := parseGUID(v.GUID)
	if !isGiven {
		guid = v.definition.guid()
	}
	v.guid = guid
	s.put(v)
	return true
}

func findVersion(versions []*version, number int) (at int, found bool) {
	return slices.BinarySearchFunc(versions, number, func(v *version, number int) int { return cmp.Compare(v.Version, number) })
}

// put adds or replaces a version.
func (s *state) put(v *version) {
	s.remove(v.Subject, v.Version)
	versions := s.subjects[v.Subject]
	at, _ := findVersion(versions, v.Version)
	if at < len(versions) {
		versions = slices.Clone(versions)
	}
	s.subjects[v.Subject] = slices.Insert(versions, at, v)
	s.byID[v.ID] = append(s.byID[v.ID], v)
	s.byGUID[v.guid] = append(s.byGUID[v.guid], v)
	s.ids.Highest = max(s.ids.Highest, v.ID)
	s.bytes.Add(v.Owner, int64(v.size))
}

func (s *state) remove(subject string, number int) {
	if v := s.version(subject, number); v != nil {
		removeFrom(s.subjects, subject, v)
		removeFrom(s.byID, v.ID, v)
		removeFrom(s.byGUID, v.guid, v)
		s.bytes.Add(v.Owner, -int64(v.size))
	}
}

func removeFrom[K comparable](index map[K][]*version, key K, v *version) {
	index[key] = slices.DeleteFunc(slices.Clone(index[key]), func(other *version) bool { return other == v })
	if len(index[key]) == 0 {
		delete(index, key)
	}
}

// version returns a version, even if it is soft-deleted, or nil.
func (s *state) version(subject string, number int) *version {
	if at, found := findVersion(s.subjects[subject], number); found {
		return s.subjects[subject][at]
	}
	return nil
}

// versions returns those of a subject in ascending order. The caller must not modify them.
func (s *state) versions(subject string, withDeleted bool) []*version {
	if withDeleted {
		return s.subjects[subject]
	}
	return slices.DeleteFunc(slices.Clone(s.subjects[subject]), func(v *version) bool { return v.Deleted })
}

// referrers returns the versions that refer to target directly.
func (s *state) referrers(isTarget func(reference) bool, withDeleted bool) (referrers []*version) {
	for _, versions := range s.subjects {
		for _, v := range versions {
			if (withDeleted || !v.Deleted) && slices.ContainsFunc(v.References, isTarget) {
				referrers = append(referrers, v)
			}
		}
	}
	slices.SortFunc(referrers, func(a, b *version) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Subject, b.Subject)) })
	return referrers
}

// The IDs that follow a loss start at firstIDAfterLoss plus the seconds since idEpoch. They fit into 31 bits until the year 2090.
const firstIDAfterLoss = 1_000_000

var idEpoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// nextID returns an ID that no client can know with another meaning. losses is Log.Losses.
//
// A log that has lost its end continues after a gap in its offsets (P20). The lost records may have issued the IDs after the highest
// known one, and may themselves have followed an earlier loss. So the next ID is then derived from the time, the offset and the
// number of losses, all of which are higher after each loss than after the one before.
func (s *state) nextID(now time.Time, losses int64) (int, error) {
	sinceLastID, mayHaveLostTopic := s.position.Offset, losses > 0
	if s.ids.IssuedAt != nil {
		// A copy of the topic need not have a gap, and its original may have issued more IDs since the copy was made.
		isCopy := s.ids.IssuedIn != s.position.TopicID
		sinceLastID, mayHaveLostTopic = s.position.Offset-*s.ids.IssuedAt, isCopy
	}
	id := int64(s.ids.Highest) + 1
	if sinceLastID >= extension.MinGap || mayHaveLostTopic {
		seconds := max(0, int64(now.Sub(idEpoch)/time.Second))
		derived := firstIDAfterLoss + seconds + s.position.Offset + losses*extension.MinGap
		// Imported IDs can be higher still. Two losses must then not lead to the same ID either.
		if derived < id+extension.MinGap {
			derived = id + extension.MinGap + derived%firstIDAfterLoss
		}
		id = derived
	}
	if id > math.MaxInt32 {
		return 0, reject(codeNotPermitted, "all schema IDs up to %d are used up", math.MaxInt32)
	}
	return int(id), nil
}
