package quorum

import (
	"errors"
	"fmt"
	"math"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Each raft entry is stored as one batch of the metadata log, with identical bytes and offsets on every voter.
//
//	raft                          metadata log
//	index                         ordinal of the batch
//	term                          leader epoch of the batch
//	normal entry                  data batch (proposed with base offset 0 and epoch -1)
//	empty normal entry            LeaderChange with leader -1 and no voters
//	conf change with a voter set  Voters record; raft type and data in a tagged field
//	any other conf change         LeaderChange with leader -1; raft type and data in a tagged field
//
// The CRC does not cover the base offset and epoch, so they can be set on append. To be deterministic, a control batch
// takes one offset and the previous batch's timestamp (0 if none). The entry with which raft leaves a joint
// configuration has no voter set, and Kafka rejects an empty Voters record, hence the last row.

// EntryError means that a raft entry cannot be converted to or from a batch.
type EntryError struct {
	Index uint64
	Err   error
}

func (e *EntryError) Error() string { return fmt.Sprintf("raft entry %d: %v", e.Index, e.Err) }
func (e *EntryError) Unwrap() error { return e.Err }

// encodeEntry returns the batch for e at offset. timestamp is that of the previous batch.
func encodeEntry(e *pb.Entry, offset, timestamp int64) (record.Batch, error) {
	b, err := encodeAt(e, offset, timestamp)
	if err != nil {
		return nil, &EntryError{Index: e.GetIndex(), Err: err}
	}
	return b, nil
}

// checkEntry verifies that e can be encoded as a batch.
func checkEntry(e *pb.Entry) error {
	switch {
	case e.GetTerm() > math.MaxInt32:
		return fmt.Errorf("term %d is larger than any leader epoch", e.GetTerm())
	case e.GetType() == pb.EntryNormal && len(e.GetData()) > 0:
		return checkProposal(e.GetData())
	case e.GetType() == pb.EntryNormal:
		return nil // the empty entry that starts a term
	case e.GetType() != pb.EntryConfChange && e.GetType() != pb.EntryConfChangeV2:
		return fmt.Errorf("entry type %d", e.GetType())
	}
	_, err := change(e)
	return err
}

// encodeAt is encodeEntry without the index in its errors.
func encodeAt(e *pb.Entry, offset, timestamp int64) (record.Batch, error) {
	if err := checkEntry(e); err != nil {
		return nil, err
	}
	epoch := int32(e.GetTerm())
	if e.GetType() == pb.EntryNormal {
		if len(e.GetData()) == 0 {
			// Raft's empty entry at the start of a term corresponds to KRaft's LeaderChange.
			return controlBatch(offset, epoch, timestamp, leaderChange(nil)), nil
		}
		// Raft still holds the entry, and may be sending it to other voters.
		b := record.Batch(e.GetData()).Clone()
		b.SetBaseOffset(offset)
		b.SetPartitionLeaderEpoch(epoch)
		return b, nil
	}
	raft := raftTag(append([]byte{byte(e.GetType())}, e.GetData()...))
	if voters, ok := outcome(e); ok {
		// Kafka's observers and tools read the Voters record. Raft's own data travels in a field that they ignore.
		return controlBatch(offset, epoch, timestamp, &metadata.Voters{Voters: voters, Unknown: raft}), nil
	}
	return controlBatch(offset, epoch, timestamp, leaderChange(raft)), nil
}

// checkProposal verifies that data is one valid data batch with no offset or epoch assigned.
func checkProposal(data []byte) error {
	b := record.Batch(data)
	if err := b.VerifyCRC(); err != nil {
		return err
	}
	switch {
	case b.IsControl():
		// decodeEntry would take it for one of raft's own entries.
		return errors.New("a control batch cannot be proposed")
	case b.BaseOffset() != 0 || b.PartitionLeaderEpoch() != record.NoLeaderEpoch:
		// decodeEntry resets both fields, so the entry would not read back as it was proposed.
		return fmt.Errorf("batch is already assigned offset %d, epoch %d", b.BaseOffset(), b.PartitionLeaderEpoch())
	case b.LastOffsetDelta() < 0 || b.LastOffsetDelta() == math.MaxInt32:
		// Every entry must take at least one offset, and its count must fit into an int32.
		return fmt.Errorf("batch has last offset delta %d", b.LastOffsetDelta())
	}
	return nil
}

// change reads the membership change in an entry.
func change(e *pb.Entry) (pb.ConfChangeI, error) {
	if e.GetType() == pb.EntryConfChange {
		c := &pb.ConfChange{}
		return c, proto.Unmarshal(e.GetData(), c)
	}
	c := &pb.ConfChangeV2{}
	return c, proto.Unmarshal(e.GetData(), c)
}

// outcome returns the new voter set in a configuration change's context, if any.
func outcome(e *pb.Entry) ([]Voter, bool) {
	c, err := change(e)
	if err != nil || len(c.AsV2().GetContext()) == 0 {
		return nil, false
	}
	voters, err := decodeVoters(c.AsV2().GetContext())
	return voters, err == nil && len(voters) > 0
}

// decodeEntry is the inverse of encodeEntry. It does not retain b.
func decodeEntry(b record.Batch, index uint64) (*pb.Entry, error) {
	e, err := decodeBatch(b, index)
	if err != nil {
		return nil, &EntryError{Index: index, Err: err}
	}
	return e, nil
}

// decodeBatch is decodeEntry without the index in its errors.
func decodeBatch(b record.Batch, index uint64) (*pb.Entry, error) {
	if err := b.VerifyCRC(); err != nil {
		return nil, err
	}
	e := &pb.Entry{Term: new(uint64(b.PartitionLeaderEpoch())), Index: new(index), Type: pb.EntryNormal.Enum()}
	if !b.IsControl() {
		// Undo the assignment of offset and epoch, so that the entry is equal to the proposal on every voter.
		data := b.Clone()
		data.SetBaseOffset(0)
		data.SetPartitionLeaderEpoch(record.NoLeaderEpoch)
		e.Data = data
		return e, nil
	}
	c, err := onlyControl(b)
	if err != nil {
		return nil, err
	}
	var tags schema.Tags
	switch c := c.(type) {
	case *metadata.LeaderChange:
		tags = c.Unknown
	case *metadata.Voters:
		tags = c.Unknown
	default:
		return nil, fmt.Errorf("control record of type %d is not a raft entry", c.ControlType())
	}
	payload, ok := raftPayload(tags)
	if !ok {
		if c.ControlType() == record.KRaftVoters {
			// Apache Kafka wrote it. A takeover starts the raft log after all such batches.
			return nil, errors.New("a Voters record without a raft payload was not written by this quorum")
		}
		return e, nil // a LeaderChange without a payload is an empty normal entry
	}
	if len(payload) == 0 {
		return nil, errShort
	}
	kind := pb.EntryType(payload[0])
	if kind != pb.EntryConfChange && kind != pb.EntryConfChangeV2 {
		return nil, fmt.Errorf("raft entry type %d in a control record", kind)
	}
	e.Type = kind.Enum()
	// The entry that leaves a joint configuration has no data.
	if len(payload) > 1 {
		e.Data = append([]byte(nil), payload[1:]...)
	}
	return e, nil
}
