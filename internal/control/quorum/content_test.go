package quorum

import (
	"encoding/binary"
	"errors"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
)

func checksumContext(t *testing.T, e *pb.Entry) []byte {
	t.Helper()
	crc, ok := checksumOf(e)
	if !ok {
		t.Fatalf("expected a checksum for entry %d", e.GetIndex())
	}
	context, err := binary.Append(nil, binary.BigEndian, entryChecksum{e.GetIndex(), e.GetTerm(), crc})
	mustSucceed(t, err)
	return context
}

func TestAppendRequestCarriesTheChecksumOfTheLastRecordsBeforeIt(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	first, second := recordsEntry(t, 3, 1, topicConfig("a", "1")), recordsEntry(t, 4, 1, topicConfig("a", "2"))
	entries := []*pb.Entry{emptyEntry(2, 1), first, second, addVoterEntry(t, 5, 1, 1, 2, 3, 4)}
	for index := uint64(6); index <= 4+maxWithoutRecords; index++ {
		entries = append(entries, emptyEntry(index, 1))
	}
	v.receive(2, appendRequest(1, logStart, 1, entries...))
	for name, c := range map[string]struct {
		kind  pb.MessageType
		after uint64
		want  []byte
	}{
		"after records":                {pb.MsgApp, 3, checksumContext(t, first)},
		"after a voter change":         {pb.MsgApp, 5, checksumContext(t, second)},
		"after the most empty entries": {pb.MsgApp, 3 + maxWithoutRecords, checksumContext(t, second)},
		"after one more":               {pb.MsgApp, 4 + maxWithoutRecords, nil},
		"before the first records":     {pb.MsgApp, 2, nil},
		"a response":                   {pb.MsgAppResp, 3, nil},
	} {
		m := &pb.Message{Type: c.kind.Enum(), Index: &c.after}
		mustSucceed(t, v.node.addChecksum(m))
		expectList(t, name, m.GetContext(), c.want...)
	}
}

func TestFollowerStopsOnlyAtAHistoryThatRaftRulesOut(t *testing.T) {
	t.Parallel()
	ours := func(index, term uint64) *pb.Entry { return recordsEntry(t, index, term, topicConfig("a", "ours")) }
	other := func(index, term uint64) *pb.Entry { return recordsEntry(t, index, term, topicConfig("a", "other")) }
	sends := func(term uint64, e *pb.Entry) *pb.Message { return appendRequest(term, logStart, 1, e) }
	refersTo := func(kind pb.MessageType, e *pb.Entry) *pb.Message {
		m := raftMessage(kind, 2)
		m.Context = checksumContext(t, e)
		return m
	}
	v := scriptedFollower(t)
	v.receive(2, appendRequest(2, logStart, 3, ours(2, 2), ours(3, 2), ours(4, 2)))
	const agrees = -1
	for name, c := range map[string]struct {
		message *pb.Message
		offset  int64
	}{
		"same entry":                          {sends(2, ours(4, 2)), agrees},
		"new entry":                           {sends(2, other(5, 2)), agrees},
		"other records in the last entry":     {sends(2, other(4, 2)), 2},
		"other records in an earlier entry":   {sends(3, other(2, 2)), 0},
		"other term in an uncommitted entry":  {sends(3, other(4, 3)), agrees},
		"other term in the last committed":    {sends(3, ours(3, 3)), 1},
		"deposed leader":                      {sends(1, other(2, 1)), agrees},
		"same preceding entry":                {refersTo(pb.MsgApp, ours(4, 2)), agrees},
		"other preceding entry":               {refersTo(pb.MsgApp, other(4, 2)), 2},
		"preceding entry has not arrived":     {refersTo(pb.MsgApp, other(5, 2)), agrees},
		"preceding entry is in the snapshot":  {refersTo(pb.MsgApp, other(1, 2)), agrees},
		"context of another kind of messages": {refersTo(pb.MsgHeartbeat, other(4, 2)), agrees},
	} {
		offset := int64(agrees)
		err := v.node.compareWithLeader(c.message)
		if differs, ok := errors.AsType[*OtherHistoryError](err); ok {
			offset, err = differs.Offset, nil
		}
		expectErrorIs(t, name, err, nil)
		expectEqual(t, name+": offset that differs", offset, c.offset)
	}
}

func TestEntriesThatCannotBeReadAreNotTakenToAgree(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	e := recordsEntry(t, 2, 1, topicConfig("a", "1"))
	v.receive(2, appendRequest(1, logStart, 1, e))
	v.node.store.recent = entryCache{}
	v.disk.Add(vfs.Rule{Kind: vfs.OpRead, Count: -1, Err: errPulled})
	expectErrorIs(t, "receiving", v.step(2, appendRequest(1, logStart, 1, e)), errPulled)
	expectErrorIs(t, "sending", v.node.addChecksum(appendRequest(1, mappingEntry{2, 1}, 1)), errPulled)
}

func TestLeaderStopsIfItCannotReadTheEntryBeforeAnAppend(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	v.receive(2, appendRequest(1, logStart, 1, recordsEntry(t, 2, 1, topicConfig("a", "1"))))
	mustSucceed(t, v.node.campaign())
	v.advance(0)
	v.receive(2, raftMessage(pb.MsgPreVoteResp, 2))
	v.node.store.recent = entryCache{}
	v.disk.Add(vfs.Rule{Kind: vfs.OpRead, Name: ".log", Err: errPulled})
	expectErrorIs(t, "first append", v.tryReceive(2, raftMessage(pb.MsgVoteResp, 2)), errPulled)
}
