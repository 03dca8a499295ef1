package quorum

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// newStorage returns the storage of a newly formatted sole voter. Its first entry gets index 2.
func newStorage(t *testing.T) (*storage, *vfs.Mem) {
	t.Helper()
	fs := vfs.NewMem()
	formatTest(t, fs, testVoter(1), testVoters(1))
	s, err := openTest(fs, testVoter(1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.log.Close() })
	return s, fs
}

// dataEntry returns an entry of term 1 with one record of the given size.
func dataEntry(t *testing.T, index uint64, size int) *pb.Entry {
	t.Helper()
	b := record.NewBuilder(record.BuilderOptions{})
	if err := b.Append(1, nil, make([]byte, size), nil); err != nil {
		t.Fatal(err)
	}
	return &pb.Entry{Index: &index, Term: new(uint64(1)), Data: b.Bytes()}
}

func TestEntriesBelowTheLogStartFreeTheirShareOfTheCache(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	entries := []*pb.Entry{dataEntry(t, 2, 500), dataEntry(t, 3, 100)}
	if err := s.save(&pb.HardState{Term: new(uint64(1)), Commit: new(uint64(3))}, entries); err != nil {
		t.Fatal(err)
	}
	base, err := s.positionAt(1)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.snapshotTaken(base, s.state.membership, s.state.voters); err != nil {
		t.Fatal(err)
	}
	if err := s.startAt(base); err != nil {
		t.Fatal(err)
	}
	if want := len(entries[1].GetData()); s.recent.bytes != want {
		t.Fatalf("expected the cache to count the %d bytes of the remaining entry, but it counts %d", want,
			s.recent.bytes)
	}
}

func TestEntryCacheStaysWithinItsLimit(t *testing.T) {
	t.Parallel()
	var c entryCache
	add := func(size int) func() { return func() { c.add(&pb.Entry{Data: make([]byte, size)}) } }
	for _, step := range []struct {
		name           string
		do             func()
		entries, bytes int
	}{
		{"a first entry", add(recentBytes - 1), 1, recentBytes - 1},
		{"reaching the limit", add(1), 2, recentBytes},
		{"exceeding it", add(2), 2, 3},
		{"a truncation", func() { c.keepOldest(1) }, 1, 1},
		{"an entry above the limit", add(recentBytes + 1), 1, recentBytes + 1},
		{"moving the log start to the end", func() { c.keepNewest(0) }, 0, 0},
	} {
		step.do()
		if len(c.entries) != step.entries || c.bytes != step.bytes {
			t.Fatalf("after %s, expected %d entries of %d bytes, got %d of %d", step.name, step.entries, step.bytes,
				len(c.entries), c.bytes)
		}
	}
}

// changeState rewrites raft-state.
func changeState(t *testing.T, fs vfs.FS, change func(*state)) {
	t.Helper()
	st, ok := storedState(fs, metaDir)
	if !ok {
		t.Fatal("expected a readable raft-state")
	}
	change(&st)
	mustSucceed(t, writeState(fs, testDir, &st))
}

// errorText returns the text of err, or "no error".
func errorText(err error) string {
	if err == nil {
		return "no error"
	}
	return err.Error()
}

func TestVoterDoesNotStartIfItsStateContradictsItsLog(t *testing.T) {
	t.Parallel()
	at := func(index uint64, offset int64) position { return position{Index: index, Term: 2, EndOffset: offset} }
	for name, c := range map[string]struct {
		change     func(*state)
		noSnapshot bool
		want       string
	}{
		"commit at the log end":     {change: func(s *state) { s.commit = 4 }, want: "no error"},
		"commit beyond the log end": {change: func(s *state) { s.commit = 5 }, want: "synced data is gone"},
		"term below the log's":      {change: func(s *state) { s.term = 1 }, want: "has entries of epoch 2"},
		"snapshot in the log":       {change: func(s *state) { s.snapshot, s.commit = at(3, 2), 3 }, want: "no error"},
		"snapshot with another index": {
			change: func(s *state) { s.snapshot, s.commit = at(4, 2), 4 }, want: "the snapshot there is of index 4",
		},
		"snapshot file missing": {
			change: func(s *state) { s.snapshot, s.commit = at(3, 2), 3 }, noSnapshot: true, want: "cannot be rebuilt",
		},
		"log ends below the snapshot": {
			change: func(s *state) { s.snapshot, s.commit = at(9, 8), 9 }, want: "no error",
		},
		"commit beyond a snapshot that the log ends below": {
			change: func(s *state) { s.snapshot, s.commit = at(9, 8), 10 }, want: "synced data is gone",
		},
		"snapshot beyond the commit":    {change: func(s *state) { s.snapshot = at(3, 2) }, want: "out of order"},
		"start index beyond snapshot":   {change: func(s *state) { s.base.Index = 2 }, want: "out of order"},
		"start offset beyond snapshot":  {change: func(s *state) { s.base.EndOffset = 1 }, want: "out of order"},
		"negative start offset":         {change: func(s *state) { s.base.EndOffset = -1 }, want: "out of order"},
		"state of another node or disk": {change: func(s *state) { s.self.NodeID = 2 }, want: "belongs to node 2"},
	} {
		t.Run(name, func(t *testing.T) {
			s, fs := newStorage(t)
			saveEntries(t, s, 2, mappingEntry{2, 2}, mappingEntry{3, 2}, mappingEntry{4, 2})
			mustSucceed(t, s.close())
			changeState(t, fs, func(st *state) {
				c.change(st)
				if !c.noSnapshot {
					mustSucceed(t, writeSnapshot(fs, testDir, st.snapshot.snapshotID(), 0, slices.Values([][]byte{})))
				}
			})
			opened, err := openTest(fs, testVoter(1))
			if err == nil {
				mustSucceed(t, opened.close())
			}
			if !strings.Contains(errorText(err), c.want) {
				t.Fatalf("expected %q, got %v", c.want, err)
			}
		})
	}
}

func TestStateFileWithAValidChecksumIsStillChecked(t *testing.T) {
	t.Parallel()
	st := initialState(identityOf(testVoter(1)), testVoters(1, 2))
	st.term, st.vote, st.reset = 3, 0xab, true
	data, err := st.encode()
	mustSucceed(t, err)
	shown, err := ParseState(data)
	mustSucceed(t, err)
	if shown.Term != 3 || shown.Vote != "00000000000000ab" || !shown.Reset ||
		!slices.Equal(shown.Voters, []int32{1, 2}) {
		t.Errorf("expected term 3, vote ab, the reset flag and voters 1 and 2, got %+v", shown)
	}
	body := data[:len(data)-crc32.Size]
	decode := func(b []byte) error {
		_, err := decodeState(binary.BigEndian.AppendUint32(slices.Clone(b), crc32.Checksum(b, castagnoli)))
		return err
	}
	for size := range len(body) {
		if decode(body[:size]) == nil {
			t.Errorf("expected an error for a file that ends after %d of %d bytes", size, len(body))
		}
	}
	laterVersion := slices.Clone(body)
	laterVersion[len(stateMagic)]++
	for want, b := range map[string][]byte{"left over": append(slices.Clone(body), 0), "version 2": laterVersion} {
		if err := decode(b); !strings.Contains(errorText(err), want) {
			t.Errorf("expected %q, got %v", want, err)
		}
	}
}

func TestStorageTellsRaftWhyAnEntryIsMissing(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	saveEntries(t, s, 1, mappingEntry{2, 1}, mappingEntry{3, 1})
	for index, want := range map[uint64]error{0: raft.ErrCompacted, 1: nil, 3: nil, 4: raft.ErrUnavailable} {
		if _, err := s.Term(index); !errors.Is(err, want) {
			t.Errorf("term of index %d: expected %v, got %v", index, want, err)
		}
	}
	for span, want := range map[[2]uint64]error{
		{1, 3}: raft.ErrCompacted, {2, 4}: nil, {2, 5}: raft.ErrUnavailable, {3, 3}: raft.ErrUnavailable,
	} {
		if _, err := s.Entries(span[0], span[1], scanBytes); !errors.Is(err, want) {
			t.Errorf("entries %v: expected %v, got %v", span, want, err)
		}
	}
}

func TestSoleVoterStoresItsCommitIndexAtIntervals(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	start := time.Unix(1_700_000_000, 0)
	for i, step := range []struct {
		at   time.Duration
		want uint64
	}{{0, 2}, {commitCheckpointInterval - 1, 2}, {commitCheckpointInterval, 4}, {-time.Hour, 5}} {
		index := uint64(i + 2)
		mustSucceed(t, s.save(&pb.HardState{Term: new(uint64(1)), Commit: &index}, []*pb.Entry{dataEntry(t, index, 1)}))
		mustSucceed(t, s.checkpointCommit(start.Add(step.at)))
		if st, _ := storedState(fs, metaDir); st.commit != step.want {
			t.Errorf("at %v, expected the stored commit index %d, got %d", step.at, step.want, st.commit)
		}
	}
}

func TestEntriesFillTheSizeLimitButAreNeverNone(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	entries := []*pb.Entry{dataEntry(t, 2, 10), dataEntry(t, 3, 10), dataEntry(t, 4, 10)}
	mustSucceed(t, s.save(&pb.HardState{Term: new(uint64(1))}, entries))
	size := uint64(proto.Size(entries[0]))
	for limit, want := range map[uint64]int{0: 1, 2*size - 1: 1, 2 * size: 2, 3 * size: 3} {
		if got, err := s.Entries(2, 5, limit); len(got) != want || err != nil {
			t.Errorf("limit %d: expected %d entries, got %d, %v", limit, want, len(got), err)
		}
	}
}

func hardState(term, commit uint64) *pb.HardState { return &pb.HardState{Term: &term, Commit: &commit} }

// storedTimestamps returns the timestamp of each batch from the log start on.
func storedTimestamps(t *testing.T, s *storage) (timestamps []int64) {
	t.Helper()
	mustSucceed(t, s.batches(s.state.base.EndOffset, math.MaxInt64, scanBytes, func(b record.Batch) (bool, error) {
		timestamps = append(timestamps, b.MaxTimestamp())
		return true, nil
	}))
	return timestamps
}

// reopen closes the storage and opens it again.
func reopen(t *testing.T, s *storage) *storage {
	t.Helper()
	mustSucceed(t, s.close())
	s, err := openTest(s.fs, testVoter(1))
	mustSucceed(t, err)
	t.Cleanup(func() { _ = s.log.Close() })
	return s
}

// Otherwise the voters' logs would differ, depending on their restarts and truncations.
func TestControlBatchAlwaysTakesTheTimestampOfTheBatchBeforeIt(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	save := func(when string, e *pb.Entry, want ...int64) {
		t.Helper()
		mustSucceed(t, s.save(hardState(e.GetTerm(), 1), []*pb.Entry{e}))
		expectList(t, "timestamps "+when, storedTimestamps(t, s), want...)
		got, err := s.Entries(e.GetIndex(), e.GetIndex()+1, scanBytes)
		if err != nil || !sameEntry(got[0], e) {
			t.Fatalf("%s, expected to read the entry %v, got %v, %v", when, e, got, err)
		}
	}
	save("of the first records", recordsEntry(t, 2, 1, latestVersion), 200)
	_, _, err := s.install(snapshotRequest(t, installedAt, snapshotFile(t, nil)).GetSnapshot(), hardState(2, 9))
	mustSucceed(t, err)
	expectEqual(t, "cached entries after a snapshot", len(s.recent.entries), 0)
	save("after a snapshot", emptyEntry(10, 2), 77)
	save("of records", recordsEntry(t, 10, 3, latestVersion), 1000)
	save("after an append", emptyEntry(11, 3), 1000, 1000)
	save("of more records", recordsEntry(t, 12, 3, latestVersion), 1000, 1000, 1200)
	save("after a truncation", emptyEntry(12, 4), 1000, 1000, 1000)
	s = reopen(t, s)
	save("after a restart", emptyEntry(13, 4), 1000, 1000, 1000, 1000)
	save("after a truncation to the snapshot", emptyEntry(10, 5), 77)
	mustSucceed(t, s.truncate(10))
	s = reopen(t, s)
	save("after a restart with an empty log", emptyEntry(10, 6), 77)
}

func TestStorageRejectsEntriesThatDoNotContinueTheLog(t *testing.T) {
	t.Parallel()
	garbled := emptyEntry(3, 2)
	garbled.Data = []byte("text")
	for name, c := range map[string]struct {
		entries []*pb.Entry
		want    string
	}{
		"gap before them":   {[]*pb.Entry{emptyEntry(4, 2)}, "raft replaces index 4, but the log ends at 2"},
		"gap between them":  {[]*pb.Entry{emptyEntry(3, 2), emptyEntry(5, 2)}, "(index 5, term 2) cannot follow"},
		"earlier term":      {[]*pb.Entry{emptyEntry(3, 1)}, "(index 3, term 1) cannot follow (index 2, term 2)"},
		"largest epoch":     {[]*pb.Entry{emptyEntry(3, math.MaxInt32)}, "no error"},
		"beyond all epochs": {[]*pb.Entry{emptyEntry(3, math.MaxInt32+1)}, "cannot follow"},
		"not a batch":       {[]*pb.Entry{garbled}, "raft entry 3: "},
	} {
		s, _ := newStorage(t)
		saveEntries(t, s, math.MaxInt32, mappingEntry{2, 2})
		expectErrorText(t, name, s.save(nil, c.entries), c.want)
	}
}

func TestEmptyHardStateKeepsTheTermAndVote(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	mustSucceed(t, s.save(&pb.HardState{Term: new(uint64(3)), Vote: new(uint64(7))}, nil))
	mustSucceed(t, s.save(&pb.HardState{}, nil))
	_, _, err := s.install(snapshotRequest(t, installedAt, snapshotFile(t, nil)).GetSnapshot(), &pb.HardState{})
	mustSucceed(t, err)
	expectList(t, "term and vote", []uint64{s.state.term, s.state.vote}, 3, 7)
}

func TestCommitIndexIsWrittenOnceForEachVoterChange(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	disk := vfs.NewFault(fs)
	s.fs = disk
	entries := []*pb.Entry{emptyEntry(2, 1), addVoterEntry(t, 3, 1, 1, 2)}
	mustSucceed(t, s.save(hardState(1, 3), entries))
	for _, step := range []struct {
		name      string
		committed []*pb.Entry
		writes    bool
	}{{"normal entry", entries[:1], false}, {"voter change", entries, true}, {"same change again", entries, false}} {
		disk.Trace()
		mustSucceed(t, s.saveMembershipCommit(step.committed))
		expectEqual(t, step.name+": raft-state is written", disk.Changes() > 0, step.writes)
	}
	st, _ := storedState(fs, metaDir)
	expectEqual(t, "stored commit index", st.commit, 3)
}

func TestCommitCheckpointIsRepeatedOnlyUntilItSucceeds(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	mustSucceed(t, s.save(hardState(1, 2), []*pb.Entry{emptyEntry(2, 1)}))
	disk := vfs.NewFault(fs)
	s.fs = disk
	now := scriptStart
	checkpoint := func() error {
		disk.Trace()
		now = now.Add(commitCheckpointInterval)
		return s.checkpointCommit(now)
	}
	disk.Add(vfs.Rule{Kind: vfs.OpWrite})
	expectErrorIs(t, "full disk", checkpoint(), nil)
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Err: errPulled})
	expectErrorIs(t, "failed disk", checkpoint(), errPulled)
	for _, want := range []bool{true, false} {
		mustSucceed(t, checkpoint())
		expectEqual(t, "raft-state is written", disk.Changes() > 0, want)
	}
}

func TestEntriesEndAtTheFirstThatExceedsTheSizeLimit(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	entries := []*pb.Entry{dataEntry(t, 2, 10), dataEntry(t, 3, 10), dataEntry(t, 4, 500), dataEntry(t, 5, 10)}
	mustSucceed(t, s.save(hardState(1, 1), entries))
	for _, source := range []string{"cache", "log"} {
		for limit, want := range map[uint64]int{0: 1, 300: 2, math.MaxUint64: 4} {
			got, err := s.Entries(2, 6, limit)
			if err != nil || !slices.EqualFunc(got, entries[:want], sameEntry) {
				t.Errorf("%s, limit %d: expected the first %d entries, got %d, %v", source, limit, want, len(got), err)
			}
		}
		s = reopen(t, s)
	}
}

func TestBatchesAreReadOnlyFromABoundary(t *testing.T) {
	t.Parallel()
	s, _ := newStorage(t)
	mustSucceed(t, s.save(hardState(1, 1), []*pb.Entry{
		recordsEntry(t, 2, 1, latestVersion, latestVersion), recordsEntry(t, 3, 1, latestVersion), emptyEntry(4, 1),
	}))
	read := func(from, to int64, more bool) (offsets []int64, err error) {
		err = s.batches(from, to, scanBytes, func(b record.Batch) (bool, error) {
			offsets = append(offsets, b.BaseOffset())
			return more, nil
		})
		return offsets, err
	}
	offsets, _ := read(0, 3, true)
	expectList(t, "batches below offset 3", offsets, 0, 2)
	offsets, _ = read(0, 4, false)
	expectList(t, "batches until the callback stops", offsets, 0)
	_, err := read(1, 4, true)
	expectErrorText(t, "read inside a batch", err, "no batch of the metadata log begins at offset 1")

	_, err = s.positionAt(1)
	expectErrorText(t, "position inside a batch", err, "offset 1 is not between two batches")
	at, _ := s.positionAt(3)
	expectEqual(t, "position after a batch", at, position{Index: 3, Term: 1, EndOffset: 3, Timestamp: 300})
}

func TestOpenChecksEachBatchOfTheLog(t *testing.T) {
	t.Parallel()
	data := func(offset int64, epoch int32) record.Batch {
		return placed(offset, epoch, batchOf(t, 1, []byte("a"), []byte("b")))
	}
	ofKafka := controlBatch(2, 1, 0, &metadata.Voters{Voters: testVoters(1)})
	for name, c := range map[string]struct {
		batches  []record.Batch
		snapshot int64
		want     string
	}{
		"gap":                     {[]record.Batch{data(0, 1), data(3, 1)}, 0, "log ends at 2"},
		"Voters record of Kafka":  {[]record.Batch{data(0, 1), ofKafka}, 0, "was not written by this quorum"},
		"snapshot inside a batch": {[]record.Batch{data(0, 1)}, 1, "snapshot at offset 1 does not end between"},
		"snapshot at the log end": {[]record.Batch{data(0, 1)}, 2, "log ends at 2 and starts at 0"},
		"snapshot after the log":  {[]record.Batch{data(0, 1)}, 5, "log ends at 5 and starts at 5"},
	} {
		fs := segmentOf(t, c.batches...)
		st := initialState(kafkaIdentity(), testVoters(1))
		st.term = 2
		if c.snapshot > 0 {
			st.snapshot, st.commit = position{Index: 2, Term: 1, EndOffset: c.snapshot}, 2
			putFile(t, fs, st.snapshot.snapshotID().file(), snapshotFile(t, nil))
		}
		mustSucceed(t, writeState(fs, testDir, &st))
		s, err := openTest(fs, testVoter(1))
		if err == nil {
			err = fmt.Errorf("log ends at %d and starts at %d", s.endOffset(), s.state.base.EndOffset)
			mustSucceed(t, s.close())
		}
		expectErrorText(t, name, err, c.want)
	}
}

func TestLogThatLostCommittedEntriesIsLeftAsItIs(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	saveEntries(t, s, 1, mappingEntry{2, 1})
	mustSucceed(t, s.close())
	at := position{Index: 9, Term: 1, EndOffset: 8}
	putFile(t, fs, at.snapshotID().file(), snapshotFile(t, nil))
	changeState(t, fs, func(st *state) { st.snapshot, st.commit = at, 10 })
	_, err := openTest(fs, testVoter(1))
	expectErrorText(t, "open", err, "ends at offset 1 (index 0,")
	expectList(t, "segments", filesWith(t, fs, ".log"), segmentName(0))
}

func TestLogStartMovesOnlyAfterRaftStateHasIt(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	mustSucceed(t, s.save(hardState(1, 3), []*pb.Entry{emptyEntry(2, 1), emptyEntry(3, 1)}))
	base, err := s.positionAt(1)
	mustSucceed(t, err)
	mustSucceed(t, s.snapshotTaken(base, s.state.membership, s.state.voters))
	s.fs = vfs.NewFault(fs, vfs.Rule{Kind: vfs.OpWrite, Err: errPulled})
	expectErrorIs(t, "first attempt", s.startAt(base), errPulled)
	_, err = s.Term(1)
	expectErrorIs(t, "term of the old start after the failure", err, nil)

	s.setHighWatermark(2)
	mustSucceed(t, s.startAt(base))
	_, err = s.Term(1)
	expectErrorIs(t, "term of the old start", err, raft.ErrCompacted)
	view := s.log.View()
	defer view.Release()
	expectList(t, "log start and high watermark", []int64{view.LogStartOffset, view.HighWatermark}, 1, 2)
}

func TestDamagedBatchIsNotHandedToRaft(t *testing.T) {
	t.Parallel()
	s, fs := newStorage(t)
	mustSucceed(t, s.save(hardState(1, 1), []*pb.Entry{dataEntry(t, 2, 10)}))
	s = reopen(t, s)
	f, err := fs.OpenFile(filepath.Join(testDir, segmentName(0)), os.O_RDWR, 0)
	mustSucceed(t, err)
	_, err = f.WriteAt([]byte{1}, record.HeaderSize+10)
	mustSucceed(t, errors.Join(err, f.Close()))
	_, err = s.Entries(2, 3, scanBytes)
	expectErrorText(t, "read", err, "CRC")
}

func TestMembershipThatCannotBeDecodedIsAnError(t *testing.T) {
	t.Parallel()
	field := func(content []byte) []byte { return appendString(nil, string(content)) }
	voters := field(encodeVoters(testVoters(1)))
	for name, c := range map[string]struct {
		data []byte
		want string
	}{
		"intact":         {slices.Concat(field(nil), voters), "no error"},
		"garbled voters": {slices.Concat(field(nil), field([]byte{1})), "Version"},
		"no voters":      {field(nil), errShort.Error()},
		"endless length": {bytes.Repeat([]byte{0xff}, 11), errShort.Error()},
	} {
		f := &fields{b: c.data}
		f.membership()
		expectErrorText(t, name, f.err, c.want)
	}
	garbled := &fields{b: slices.Concat(field([]byte{0xff}), voters)}
	garbled.membership()
	expectEqual(t, "garbled raft configuration is an error", garbled.err != nil, true)
	_, err := ParseState([]byte("garbage"))
	expectErrorText(t, "state file", err, "not a quorum state")
	_, err = ParseState([]byte(stateMagic + "\x01abcd"))
	expectErrorText(t, "state file without fields", err, "checksum")
}

func TestShownStateListsTheVotersDirectories(t *testing.T) {
	t.Parallel()
	st := initialState(kafkaIdentity(), testVoters(1, 2))
	data, err := st.encode()
	mustSucceed(t, err)
	shown, err := ParseState(data)
	mustSucceed(t, err)
	expectList(t, "directories", shown.VoterDirectory,
		testVoter(1).VoterDirectoryID.String(), testVoter(2).VoterDirectoryID.String())
}
