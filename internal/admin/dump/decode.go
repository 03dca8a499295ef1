package dump

import (
	"encoding/binary"
	"errors"
	"path/filepath"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// decoder returns the type name and a JSON-encodable value for a record of an internal topic. For an unreadable record
// the value is an undecoded.
type decoder func(b record.Batch, r *record.Record) (name string, value any)

// undecoded is a record that its decoder could not read.
type undecoded struct {
	Error string `json:"error"`
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

// decoderFor selects a decoder by the partition directory's name. It returns nil for user topics.
func decoderFor(path string) decoder {
	absolute, err := filepath.Abs(path)
	if err != nil {
		absolute = path
	}
	switch dir := filepath.Base(filepath.Dir(absolute)); {
	case strings.HasPrefix(dir, "__consumer_offsets-"):
		return decodeGroup
	case strings.HasPrefix(dir, "__transaction_state-"):
		return decodeTransaction
	case strings.HasPrefix(dir, "__share_group_state-"):
		return decodeShareState
	case strings.HasPrefix(dir, "__cluster_metadata-"), strings.HasSuffix(absolute, ".checkpoint"):
		return decodeMetadata
	}
	return nil
}

func decodeGroup(_ record.Batch, r *record.Record) (string, any) {
	if len(r.Key) >= 2 {
		// Decode the newer record types by schema, to print Kafka's field names.
		if typ := int16(binary.BigEndian.Uint16(r.Key)); typ > 2 {
			return decodeKeptGroup(typ, r)
		}
	}
	rec, err := group.DecodeRecord(r.Key, r.Value)
	if unknown, ok := errors.AsType[*group.UnknownRecordTypeError](err); ok {
		return decodeKeptGroup(unknown.Type, r)
	}
	if err != nil {
		return "unknown", undecoded{err.Error(), r.Key, r.Value}
	}
	if commit, ok := rec.(*group.OffsetCommitRecord); ok {
		return "OffsetCommit", shownCommit(commit)
	}
	if _, ok := rec.(*group.KeptOffsetRecord); ok {
		return "KeptOffset", rec
	}
	return "GroupMetadata", rec
}

// shownCommit returns an offset commit with its topic ID in Kafka's text form.
func shownCommit(c *group.OffsetCommitRecord) object {
	out := object{{"Group", c.Group}, {"Topic", c.Topic}, {"Partition", c.Partition}}
	if c.Value == nil {
		return append(out, member{"Value", nil})
	}
	return append(out, member{"Value", object{
		{"Offset", c.Value.Offset}, {"LeaderEpoch", c.Value.LeaderEpoch}, {"Metadata", c.Value.Metadata},
		{"CommitTimestamp", c.Value.CommitTimestamp},
		{"ExpireTimestamp", c.Value.ExpireTimestamp}, {"TopicID", kafka.UUID(c.Value.TopicID)},
	}})
}

func decodeMetadata(_ record.Batch, r *record.Record) (string, any) {
	rec, version, err := metadata.DecodeRecord(r.Value)
	if err != nil {
		return "unknown", undecoded{err.Error(), r.Key, r.Value}
	}
	if noOp, isNoOp := rec.(*metadata.NoOpRecord); isNoOp {
		// The bytes of a private record can have the credentials for another cluster. The decoded value hides them.
		switch name, value, err := noOp.Private(); {
		case err != nil:
			return metadata.RecordName(rec), object{{"version", version}, {"error", err.Error()}}
		case value != nil:
			return metadata.RecordName(rec), object{{"version", version}, {"private", name}, {"record", value}}
		}
	}
	return metadata.RecordName(rec), struct {
		Version int16           `json:"version"`
		Record  metadata.Record `json:"record"`
	}{version, rec}
}

func decodeControl(b record.Batch, r *record.Record) (string, any) {
	kind, err := record.ParseControlKey(r.Key)
	if err != nil {
		return "unknown", undecoded{err.Error(), r.Key, r.Value}
	}
	if kind == record.Abort || kind == record.Commit {
		marker, _, err := record.ParseEndTxnMarker(b)
		if err != nil {
			return kind.String(), undecoded{err.Error(), r.Key, r.Value}
		}
		return kind.String(), marker
	}
	rec, err := metadata.DecodeControl(kind, r.Value)
	if err != nil {
		return kind.String(), undecoded{err.Error(), r.Key, r.Value}
	}
	return kind.String(), rec
}
