package quorum

import (
	"encoding/binary"
	"math"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// Positions of fields in a batch header.
const (
	lastOffsetDeltaPosition = 23
	countPosition           = 57
)

// withField returns b with another value in a 32-bit field of its header, and a matching CRC.
func withField(b record.Batch, position int, value int32) record.Batch {
	b = b.Clone()
	binary.BigEndian.PutUint32(b[position:], uint32(value))
	b.SetMaxTimestamp(b.TimestampType(), b.MaxTimestamp()+1) // computes the CRC
	return b
}

// badControlKey returns a control batch whose record has no type.
func badControlKey(t *testing.T) record.Batch {
	t.Helper()
	b := record.NewBuilder(record.BuilderOptions{Control: true})
	mustSucceed(t, b.Append(0, []byte{1}, nil, nil))
	return b.Bytes()
}

var (
	// laterControl is a control record of a type that a later release has added.
	laterControl = record.ControlRecord{Type: 99}
	// badControlValue is a Voters record without content.
	badControlValue = record.ControlRecord{Type: record.KRaftVoters}
)

func TestOnlyControlBatchesThatRaftWritesAreEntries(t *testing.T) {
	t.Parallel()
	led := controlRecord(leaderChange(nil))
	one, two := record.NewControlBatch(0, led), record.NewControlBatch(0, led, led)
	twoInOneOffset := withField(two, lastOffsetDeltaPosition, 0)
	withPayload := func(payload ...byte) record.Batch { return controlBatch(0, 1, 0, leaderChange(raftTag(payload))) }
	for name, c := range map[string]struct {
		batch record.Batch
		want  string
	}{
		"two records":            {twoInOneOffset, "2 records and 1 offsets"},
		"two offsets":            {withField(one, lastOffsetDeltaPosition, 1), "1 records and 2 offsets"},
		"missing record":         {withField(record.EmptyBatch(one), countPosition, 1), "fewer records"},
		"bytes after the record": {withField(twoInOneOffset, countPosition, 1), "bytes follow"},
		"record without a type":  {badControlKey(t), "control record key"},
		"undecodable record":     {record.NewControlBatch(0, badControlValue), "Version"},
		"Voters record of Kafka": {controlBatch(0, 1, 0, &metadata.Voters{}), "not written by this quorum"},
		"empty payload":          {withPayload(), errShort.Error()},
		"payload of no change":   {withPayload(byte(pb.EntryNormal)), "raft entry type 0 in a control record"},
	} {
		_, err := decodeEntry(c.batch, 5)
		expectErrorText(t, name, err, c.want)
	}
}

func TestVoterChangesOfEachFormReadBackUnchanged(t *testing.T) {
	t.Parallel()
	voters := encodeVoters(testVoters(1, 2))
	for name, c := range map[string]struct {
		kind pb.EntryType
		data []byte
		want record.ControlType
	}{
		"older form":   {pb.EntryConfChange, marshal(t, &pb.ConfChange{Context: voters}), record.KRaftVoters},
		"newer form":   {pb.EntryConfChangeV2, marshal(t, &pb.ConfChangeV2{Context: voters}), record.KRaftVoters},
		"without data": {pb.EntryConfChangeV2, nil, record.LeaderChange},
		"without voters": {
			pb.EntryConfChangeV2, marshal(t, &pb.ConfChangeV2{Context: encodeVoters(nil)}),
			record.LeaderChange,
		},
	} {
		e := &pb.Entry{Index: new(uint64(5)), Term: new(uint64(1)), Type: &c.kind, Data: c.data}
		b, err := encodeEntry(e, 0, 0)
		mustSucceed(t, err)
		rec, err := onlyControl(b)
		mustSucceed(t, err)
		expectEqual(t, name+": control record", rec.ControlType(), c.want)
		if got, err := decodeEntry(b, 5); err != nil || !sameEntry(got, e) {
			t.Errorf("%s: expected the entry %v, got %v, %v", name, e, got, err)
		}
	}
}

func TestProposalMustTakeAValidNumberOfOffsets(t *testing.T) {
	t.Parallel()
	for _, delta := range []int32{-1, math.MaxInt32} {
		err := checkProposal(withField(batchOf(t, 1, nil), lastOffsetDeltaPosition, delta))
		expectErrorText(t, "proposal", err, "batch has last offset delta")
	}
}
