package quorum

import (
	"encoding/binary"
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/protocol/record"
)

// Raft takes two entries with the same index and term to be equal. A majority that was put back from a snapshot issues
// the same terms again, and a voter that was not put back would then keep other metadata than its leader, unnoticed. So
// a follower compares the content of the entries that both have.

// OtherHistoryError means that this voter and its leader have different committed metadata.
type OtherHistoryError struct {
	// Offset is the offset of a batch that differs. Earlier ones may differ too.
	Offset int64
}

func (e *OtherHistoryError) Error() string {
	return fmt.Sprintf("it has other records at offset %d than the leader of the quorum, as happens when most controllers "+
		"are put back from a snapshot; to give up this node's metadata and follow that leader, run `stele quorum reset` "+
		"here and start the node again", e.Offset)
}

// checksumOf returns the CRC of an entry's records. ok is false for an entry without records.
func checksumOf(e *pb.Entry) (crc uint32, ok bool) {
	if e.GetType() != pb.EntryNormal || len(e.GetData()) < record.HeaderSize {
		return 0, false
	}
	return record.Batch(e.GetData()).CRC(), true
}

// storedEntry returns the entry at index, or nil if the log does not have it.
func (s *storage) storedEntry(index uint64) (*pb.Entry, error) {
	if index <= s.state.base.Index || index > s.runs.lastIndex() {
		return nil, nil
	}
	entries, err := s.Entries(index, index+1, scanBytes)
	if err != nil || len(entries) == 0 {
		return nil, err
	}
	return entries[0], nil
}

// entryChecksum identifies an entry by content. It is the context of an append request, in this order.
type entryChecksum struct {
	Index, Term uint64
	CRC         uint32
}

// maxWithoutRecords bounds how many entries without records addChecksum skips. Each election adds one.
const maxWithoutRecords = 16

// addChecksum gives an outgoing append request the checksum of the last entry with records that precedes its entries.
func (n *node) addChecksum(m *pb.Message) error {
	if m.GetType() != pb.MsgApp {
		return nil
	}
	for back := range min(m.GetIndex(), maxWithoutRecords) {
		e, err := n.store.storedEntry(m.GetIndex() - back)
		if e == nil {
			return err // nil if the entry is below the log start: the request then has no checksum
		}
		if crc, ok := checksumOf(e); ok {
			m.Context, err = binary.Append(nil, binary.BigEndian, entryChecksum{e.GetIndex(), e.GetTerm(), crc})
			return err
		}
	}
	return nil
}

// compareWithLeader returns *OtherHistoryError if an append request contradicts this voter's log in a way that raft rules
// out: an entry has the same term but other records, or a committed one has another term.
func (n *node) compareWithLeader(m *pb.Message) error {
	if m.GetType() != pb.MsgApp || m.GetTerm() < n.term {
		return nil // a deposed leader may have entries that were replaced
	}
	var theirs []entryChecksum
	var preceding entryChecksum
	// The request has no checksum if the leader has no recent entry with records in its log.
	if _, err := binary.Decode(m.GetContext(), binary.BigEndian, &preceding); err == nil {
		theirs = append(theirs, preceding)
	}
	for _, e := range m.GetEntries() {
		// An entry beyond this log's end is new, so there is nothing to compare.
		if crc, ok := checksumOf(e); ok && e.GetIndex() <= n.store.runs.lastIndex() {
			theirs = append(theirs, entryChecksum{e.GetIndex(), e.GetTerm(), crc})
		}
	}
	for _, their := range theirs {
		ours, err := n.store.storedEntry(their.Index)
		if err != nil {
			return err
		}
		if ours == nil {
			continue // it is in this voter's snapshot, or has not arrived yet
		}
		crc, _ := checksumOf(ours)
		sameTerm := ours.GetTerm() == their.Term
		otherRecords := sameTerm && crc != their.CRC
		// Another term at an uncommitted index is normal: raft truncates there.
		replacesCommitted := !sameTerm && their.Index <= n.applied.Index
		if otherRecords || replacesCommitted {
			offset, _ := n.store.runs.offset(their.Index)
			return &OtherHistoryError{Offset: offset}
		}
	}
	return nil
}
