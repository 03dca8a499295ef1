package quorum

import (
	"fmt"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// maxControlBytes limits the decompressed size of a control batch, which is normally uncompressed.
const maxControlBytes = 8 << 20

// controlRecord is rec with its type, for record.NewControlBatch.
func controlRecord(rec metadata.ControlRecord) record.ControlRecord {
	return record.ControlRecord{Type: rec.ControlType(), Value: metadata.AppendControl(nil, rec)}
}

// controlBatch returns a batch of one control record at the given offset and epoch.
func controlBatch(offset int64, epoch int32, timestamp int64, rec metadata.ControlRecord) record.Batch {
	b := record.NewControlBatch(timestamp, controlRecord(rec))
	b.SetBaseOffset(offset)
	b.SetPartitionLeaderEpoch(epoch)
	return b
}

// onlyControl reads a control batch that must hold exactly one record and take one offset.
func onlyControl(b record.Batch) (metadata.ControlRecord, error) {
	if b.Count() != 1 || b.LastOffsetDelta() != 0 {
		return nil, fmt.Errorf("control batch of %d records and %d offsets, raft writes one", b.Count(),
			b.LastOffsetDelta()+1)
	}
	it := record.NewRecordIterator(b, record.Limits{MaxDecompressed: maxControlBytes})
	defer it.Close()
	if !it.Next() {
		return nil, it.Err()
	}
	kind, err := record.ParseControlKey(it.Record().Key)
	if err != nil {
		return nil, err
	}
	found, err := metadata.DecodeControl(kind, it.Record().Value)
	if err != nil {
		return nil, err
	}
	// The iterator reports trailing bytes only when it is asked for another record.
	it.Next()
	return found, it.Err()
}

// leaderChange returns a LeaderChange with leader ID -1. The record must be identical on every voter, and raft's empty
// entry does not identify the leader.
func leaderChange(unknown schema.Tags) *metadata.LeaderChange {
	return &metadata.LeaderChange{LeaderID: -1, Unknown: unknown}
}

// raftTag wraps a raft payload in a tagged field.
func raftTag(payload []byte) schema.Tags {
	return schema.Tags{{Number: extension.TagRaftPayload.Number, Value: payload}}
}

// raftPayload returns the raft payload in a control record's tagged fields, if any.
func raftPayload(tags schema.Tags) (payload []byte, ok bool) {
	return tags.Lookup(extension.TagRaftPayload.Number)
}

// encodeVoters returns the body of a Voters control record, also used as the context of a raft configuration change.
func encodeVoters(voters []Voter) []byte {
	return metadata.AppendControl(nil, &metadata.Voters{Voters: voters})
}

// decodeVoters is the inverse of encodeVoters.
func decodeVoters(body []byte) ([]Voter, error) {
	rec, err := metadata.DecodeControl(record.KRaftVoters, body)
	if err != nil {
		return nil, err
	}
	return rec.(*metadata.Voters).Voters, nil
}
