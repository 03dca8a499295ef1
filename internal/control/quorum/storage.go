package quorum

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"path/filepath"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// recentBytes limits the in-memory cache of the log's tail.
	recentBytes = 4 << 20
	// scanBytes is how much of the log is read at a time.
	scanBytes = 1 << 20
	// commitCheckpointInterval is the minimum time between two writes of checkpointCommit.
	commitCheckpointInterval = 5 * time.Second
)

// TopicID is the id of the metadata topic.
var TopicID = [16]byte{15: 1}

// storage implements raft.Storage with the metadata log, one batch per entry, and the state file. One goroutine owns
// it; log views may be read by any.
//
// Invariants: runs describes exactly the batches from state.base on. A term is durable before any of its batches, and
// both are durable before messages are sent.
type storage struct {
	fs     vfs.FS
	dir    string
	log    *log.Log
	logger *slog.Logger
	ledger *events.Ledger

	state state // as on disk, except that commit may be ahead
	// durableCommit is a commit index that is known to be on disk.
	durableCommit uint64
	// commitCheckpointed is when checkpointCommit last wrote the commit index.
	commitCheckpointed time.Time
	runs               runs
	// lastTimestamp is the last batch's timestamp, which the next control batch inherits.
	lastTimestamp int64
	// highWatermark is the value last set on the log.
	highWatermark int64

	recent entryCache

	// changed is the index of the last change of the membership that was applied, 0 for none.
	changed uint64

	// waitForDiskSpace sleeps on a full disk and reports whether to retry. If nil, writes are not retried.
	waitForDiskSpace func() bool
	// onDiskSpace, if set, is called when the wait for disk space ends.
	onDiskSpace func()
}

// storageOptions configures openStorage.
type storageOptions struct {
	fs        vfs.FS
	dir       string // the partition directory
	self      Identity
	logConfig log.Config
	now       func() time.Time // nil: time.Now
	logger    *slog.Logger
	ledger    *events.Ledger // nil: events are only logged
}

// LostEntriesError means that the log ends below the commit index, so the disk lost synced data. Starting could roll
// back committed metadata.
type LostEntriesError struct {
	Dir             string
	EndOffset       int64
	LastIndex       uint64
	Commit          uint64
	SnapshotEndsAt  int64
	SnapshotAtIndex uint64
}

func (e *LostEntriesError) Error() string {
	return fmt.Sprintf("metadata log in %s ends at offset %d (index %d, 0 if below the snapshot), but index %d was committed (newest snapshot: offset %d, index %d): synced data is gone",
		e.Dir, e.EndOffset, e.LastIndex, e.Commit, e.SnapshotEndsAt, e.SnapshotAtIndex)
}

// openStorage recovers the state and log. ErrNotFormatted, *CorruptStateError, *ForeignDiskError and *LostEntriesError
// mean that the voter must not start.
func openStorage(o storageOptions) (*storage, error) {
	st, err := readState(o.fs, o.dir, o.self)
	if err != nil {
		return nil, err
	}
	if err := cleanSnapshots(o.fs, o.dir, &st); err != nil {
		return nil, err
	}
	l, err := log.Open(log.Options{
		FS: o.fs, Dir: o.dir, Topic: kafka.MetadataTopic, Partition: 0, TopicID: TopicID, Config: o.logConfig,
		// Every append is synced, so the log is durable up to the snapshot.
		RecoveryPoint: st.snapshot.EndOffset, LogStart: st.base.EndOffset, HighWatermark: -1, Now: o.now,
		Logger: o.logger, Ledger: o.ledger,
	})
	if err != nil {
		return nil, err
	}
	s := &storage{fs: o.fs, dir: o.dir, log: l, logger: o.logger, ledger: o.ledger, state: st, durableCommit: st.commit}
	if err := s.load(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return s, nil
}

// load reconciles the log with raft-state and builds the table that maps raft indexes to offsets.
func (s *storage) load() error {
	if err := s.finishReset(); err != nil {
		return err
	}
	s.runs = newRuns(s.state.base)
	s.lastTimestamp = s.state.base.Timestamp
	if err := s.scan(); err != nil {
		return err
	}
	at, ok := s.runs.indexBefore(s.state.snapshot.EndOffset)
	if !ok {
		return fmt.Errorf("snapshot at offset %d does not end between two batches of the log",
			s.state.snapshot.EndOffset)
	}
	// Indexes are not stored but counted. If the count differs, this voter would number entries unlike the others.
	if at != s.state.snapshot.Index {
		return fmt.Errorf("offset %d is after index %d, but the snapshot there is of index %d",
			s.state.snapshot.EndOffset, at, s.state.snapshot.Index)
	}
	if s.runs.lastIndex() < s.state.commit {
		// Recovery of the log has truncated damage as if it were a torn write, but those entries had been committed.
		return s.lost(s.runs.nextOffs, s.runs.lastIndex())
	}
	if s.runs.lastTerm() > s.state.term {
		// A term is stored before its entries, so raft-state is an old copy and may have forgotten a vote.
		return fmt.Errorf("metadata log has entries of epoch %d, the quorum state is of epoch %d", s.runs.lastTerm(),
			s.state.term)
	}
	if err := s.inferMembershipCommit(); err != nil {
		return err
	}
	// A killed process may have left an append or truncation unsynced. Raft assumes that the recovered log is durable.
	return s.log.Flush()
}

// finishReset restarts the log at the latest snapshot if a reset was interrupted, or if the log ends below it.
func (s *storage) finishReset() error {
	end := s.endOffset()
	belowSnapshot := end < s.state.snapshot.EndOffset
	if belowSnapshot && s.state.commit > s.state.snapshot.Index {
		// The snapshot replaces the lost records up to its end, but not the committed ones after it.
		return s.lost(end, 0)
	}
	if !s.state.reset && !belowSnapshot {
		return nil
	}
	// There is nothing to warn about if the crash came after the log had been emptied.
	if end > s.state.base.EndOffset || belowSnapshot {
		s.logger.Warn("resetting metadata log to the latest snapshot", "from", end, "to", s.state.snapshot.EndOffset)
	}
	next := s.state
	next.base = next.snapshot
	next.reset = true
	return s.startOver(next)
}

// inferMembershipCommit raises the commit index to the second-to-last voter change, since a leader appends a change
// only after the previous one commits. Otherwise a crash between save and saveMembershipCommit could leave this voter
// two changes behind, with a majority disjoint from the current one.
func (s *storage) inferMembershipCommit() error {
	index, lastChange := s.state.commit, s.state.commit
	from, _ := s.runs.offset(index + 1)
	return s.batches(from, s.runs.nextOffs, scanBytes, func(b record.Batch) (bool, error) {
		index++
		if !b.IsControl() {
			return true, nil // voter changes are control batches
		}
		e, err := decodeEntry(b, index)
		if err != nil {
			return false, err
		}
		if e.GetType() != pb.EntryNormal {
			s.state.commit = lastChange
			lastChange = index
		}
		return true, nil
	})
}

// lost returns the error for a log that ends below the commit index.
func (s *storage) lost(endOffset int64, lastIndex uint64) error {
	return &LostEntriesError{
		Dir: s.dir, EndOffset: endOffset, LastIndex: lastIndex, Commit: s.state.commit,
		SnapshotEndsAt: s.state.snapshot.EndOffset, SnapshotAtIndex: s.state.snapshot.Index,
	}
}

// startOver empties the log and restarts it at next.base. The persisted reset flag makes recovery repeat this after a
// crash.
func (s *storage) startOver(next state) error {
	if err := writeState(s.fs, s.dir, &next); err != nil {
		return err
	}
	s.state = next
	if err := s.log.TruncateFullyAndStartAt(next.base.EndOffset, "a snapshot is ahead of the log"); err != nil {
		return err
	}
	// The old segments must be gone for good before the flag is cleared, or a crash could bring them back.
	if err := s.log.Flush(); err != nil {
		return err
	}
	next.reset = false
	if err := writeState(s.fs, s.dir, &next); err != nil {
		return err
	}
	s.state = next
	s.runs = newRuns(next.base)
	s.lastTimestamp = next.base.Timestamp
	s.recent = entryCache{}
	return nil
}

func (s *storage) endOffset() int64 {
	view := s.log.View()
	defer view.Release()
	return view.EndOffset
}

// gapError means that the metadata log has no batch at an expected offset.
type gapError struct{ offset int64 }

func (e *gapError) Error() string {
	return fmt.Sprintf("no batch of the metadata log begins at offset %d", e.offset)
}

// scan rebuilds runs from the batch headers. A crash during a segment roll can leave a gap; that append was never
// acknowledged, so the log is truncated there.
func (s *storage) scan() error {
	err := s.scanBatches()
	if gap, ok := errors.AsType[*gapError](err); ok {
		return s.log.TruncateTo(gap.offset, "gap left by a crash")
	}
	return err
}

// scanBatches adds each batch from the log start on to runs.
func (s *storage) scanBatches() error {
	return s.batches(s.state.base.EndOffset, math.MaxInt64, scanBytes, func(b record.Batch) (bool, error) {
		if uint64(b.PartitionLeaderEpoch()) < s.runs.lastTerm() {
			return false, fmt.Errorf("batch at offset %d of epoch %d follows epoch %d", b.BaseOffset(),
				b.PartitionLeaderEpoch(), s.runs.lastTerm())
		}
		s.runs.append(uint64(b.PartitionLeaderEpoch()), int64(b.LastOffsetDelta())+1)
		s.lastTimestamp = b.MaxTimestamp()
		return true, nil
	})
}

// batches calls f for each batch in [from, to) until f returns false. from must be a batch boundary. The batch is valid
// only during the call.
func (s *storage) batches(from, to int64, chunk int, f func(record.Batch) (more bool, err error)) error {
	view := s.log.View()
	defer view.Release()
	to = min(to, view.EndOffset)
	for from < to {
		data, err := view.Read(from, to, chunk, true)
		if err != nil {
			return err
		}
		raw, err := readData(data)
		if err != nil {
			return err
		}
		chunkStart := from
		for len(raw) >= record.HeaderSize {
			b := record.Batch(raw)
			size := b.Length()
			if size < record.HeaderSize || size > len(raw) {
				break // the chunk ends inside this batch, and the next read starts with it
			}
			b, raw = b[:size:size], raw[size:]
			if b.NextOffset() <= from {
				continue // the read may start at an earlier batch
			}
			if b.BaseOffset() != from {
				return &gapError{from}
			}
			from = b.NextOffset()
			more, err := f(b)
			if err != nil || !more {
				return err
			}
			if from >= to {
				return nil
			}
		}
		if from == chunkStart {
			// The read returned no batch at from, and repeating it would loop for ever.
			return &gapError{from}
		}
	}
	return nil
}

// readData reads data into memory.
func readData(data log.Data) ([]byte, error) {
	if data.Length == 0 {
		return nil, nil
	}
	raw := make([]byte, data.Length)
	if n, err := data.File.ReadAt(raw, data.Position); n < len(raw) {
		return nil, errors.Join(err, io.ErrUnexpectedEOF)
	}
	return raw, nil
}

// InitialState implements raft.Storage. The membership is that of the latest snapshot.
func (s *storage) InitialState() (*pb.HardState, *pb.ConfState, error) {
	hard := &pb.HardState{Term: new(s.state.term), Vote: new(s.state.vote), Commit: new(s.state.commit)}
	return hard, proto.Clone(s.state.membership).(*pb.ConfState), nil
}

// FirstIndex implements raft.Storage.
func (s *storage) FirstIndex() (uint64, error) { return s.state.base.Index + 1, nil }

// LastIndex implements raft.Storage.
func (s *storage) LastIndex() (uint64, error) { return s.runs.lastIndex(), nil }

// Term implements raft.Storage.
func (s *storage) Term(index uint64) (uint64, error) {
	if term, ok := s.runs.term(index); ok {
		return term, nil
	}
	if index < s.state.base.Index {
		// Raft answers this error by sending a snapshot in place of the deleted entries.
		return 0, raft.ErrCompacted
	}
	return 0, raft.ErrUnavailable
}

// Entries reads the entries in [lo, hi), as many as fit into maxSize but at least one.
func (s *storage) Entries(lo, hi, maxSize uint64) ([]*pb.Entry, error) {
	if lo <= s.state.base.Index {
		return nil, raft.ErrCompacted
	}
	if hi > s.runs.lastIndex()+1 || lo >= hi {
		return nil, raft.ErrUnavailable
	}
	var found []*pb.Entry
	size := uint64(0)
	take := func(e *pb.Entry) bool {
		size += uint64(proto.Size(e))
		// The first entry is returned whatever its size, or replication could never pass it.
		if len(found) > 0 && size > maxSize {
			return false
		}
		found = append(found, e)
		return true
	}
	if first := s.firstRecent(); lo >= first {
		// The usual case: raft sends or applies entries that it has just stored.
		for _, e := range s.recent.entries[lo-first : hi-first] {
			if !take(e) {
				break
			}
		}
		return found, nil
	}
	from, _ := s.runs.offset(lo)
	to, _ := s.runs.offset(hi)
	index := lo
	err := s.batches(from, to, int(min(maxSize, scanBytes)), func(b record.Batch) (bool, error) {
		e, err := decodeEntry(b, index)
		if err != nil {
			return false, err
		}
		index++
		return take(e), nil
	})
	return found, err
}

// firstRecent returns the index of the oldest cached entry, or the next index if there is none.
func (s *storage) firstRecent() uint64 { return s.runs.next - uint64(len(s.recent.entries)) }

// Snapshot implements raft.Storage. The data holds only the position and membership; the receiver fetches the file. A
// snapshot older than the last voter change is unavailable, because a new voter would not find itself in it.
func (s *storage) Snapshot() (*pb.Snapshot, error) {
	if s.state.snapshot.Index < s.changed {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	data, err := appendMembership(appendPosition(nil, s.state.snapshot), s.state.membership, s.state.voters)
	if err != nil {
		return nil, err
	}
	return &pb.Snapshot{Data: data, Metadata: &pb.SnapshotMetadata{
		ConfState: proto.Clone(s.state.membership).(*pb.ConfState),
		Index:     new(s.state.snapshot.Index),
		Term:      new(s.state.snapshot.Term),
	}}, nil
}

// save makes raft's hard state and new entries durable. Entries replace whatever the log has from the first one's
// index on.
func (s *storage) save(hard *pb.HardState, entries []*pb.Entry) error {
	if invariant.Enabled {
		defer s.checkSaved(s.state.commit)
	}
	if hasHardState(hard) {
		if err := s.saveHardState(hard, entries); err != nil {
			return err
		}
	}
	if len(entries) == 0 {
		return nil
	}
	if err := s.truncate(entries[0].GetIndex()); err != nil {
		return err
	}
	if err := s.retryWhileFull(func() error { return s.append(entries) }); err != nil {
		return err
	}
	if err := s.log.Flush(); err != nil {
		return err
	}
	if hasHardState(hard) {
		// The new entries are durable now, so the commit index may cover them.
		s.state.commit = max(s.state.commit, min(hard.GetCommit(), s.runs.lastIndex()))
	}
	return nil
}

// hasHardState reports whether raft has handed over a changed term, vote or commit index.
func hasHardState(hard *pb.HardState) bool { return hard != nil && !raft.IsEmptyHardState(hard) }

// saveHardState stores hard before entries, the new entries that come with it, are written.
func (s *storage) saveHardState(hard *pb.HardState, entries []*pb.Entry) error {
	// Do not persist a commit index beyond the entries already on disk, or over ones that are about to be replaced.
	// After a crash, the voter would report lost entries or apply the wrong ones.
	commit := min(hard.GetCommit(), s.runs.lastIndex())
	if len(entries) > 0 {
		commit = min(commit, entries[0].GetIndex()-1)
	}
	next := s.state
	next.term, next.vote = hard.GetTerm(), hard.GetVote()
	next.commit = max(s.state.commit, commit)
	// A voter that forgot its vote could vote twice. A commit index can be learned again, and is not worth an fsync.
	if next.term != s.state.term || next.vote != s.state.vote {
		if err := s.writeState(&next); err != nil {
			return err
		}
	}
	s.state = next
	return nil
}

// checkSaved asserts the invariants that save must keep, whether or not it succeeds.
func (s *storage) checkSaved(commitBefore uint64) {
	invariant.Check(commitBefore <= s.state.commit && s.state.commit <= s.runs.lastIndex(),
		"expected a commit index between %d and the last index %d, but it is %d", commitBefore, s.runs.lastIndex(),
		s.state.commit)
	invariant.Check(s.runs.lastTerm() <= s.state.term,
		"expected no entry after the stored term %d, but one has term %d",
		s.state.term, s.runs.lastTerm())
	invariant.Check(s.state.ordered(), "expected log start %+v, snapshot %+v and commit index %d to be in order",
		s.state.base, s.state.snapshot, s.state.commit)
}

// saveMembershipCommit persists the commit index when a voter change commits. Other commits can be relearned from the
// next leader, but a voter that reverted to the old voter set could prevent any election.
func (s *storage) saveMembershipCommit(committed []*pb.Entry) error {
	for _, e := range committed {
		// A change that is replayed after a restart is covered by the stored commit index already.
		if e.GetType() != pb.EntryNormal && e.GetIndex() > s.durableCommit {
			s.durableCommit = s.state.commit
			return s.writeState(&s.state)
		}
	}
	return nil
}

// retryWhileFull retries f, which must fail atomically, while the disk is full. This blocks the event loop; brokers
// keep serving with their current metadata.
func (s *storage) retryWhileFull(f func() error) error {
	for waited := false; ; waited = true {
		err := f()
		// A log that has failed for good accepts no append, however much space is freed.
		canRetry := log.IsFull(err) && s.waitForDiskSpace != nil && s.log.Err() == nil
		if !canRetry {
			if waited && s.onDiskSpace != nil {
				s.onDiskSpace()
			}
			return err
		}
		if !s.waitForDiskSpace() {
			return err // the node is starting or stopping
		}
		if !waited {
			s.ledger.Record(s.logger, events.Entry{
				Reason: events.MetadataDiskFull, Cause: err.Error(), Info: events.DiskInfo{Dir: s.dir},
			})
		}
	}
}

// writeState stores next in raft-state, and waits for space if the disk is full.
func (s *storage) writeState(next *state) error {
	return s.retryWhileFull(func() error { return writeState(s.fs, s.dir, next) })
}

// truncate removes the uncommitted entries from index on, which a newer leader has replaced.
func (s *storage) truncate(index uint64) error {
	if index == s.runs.next {
		return nil // the usual case: the new entries follow the last one
	}
	if index <= s.state.commit || index > s.runs.next {
		// Raft never asks for this. Obeying would drop committed metadata or leave a gap.
		return fmt.Errorf("raft replaces index %d, but the log ends at %d and %d is committed", index,
			s.runs.lastIndex(), s.state.commit)
	}
	offset, _ := s.runs.offset(index)
	if err := s.log.TruncateTo(offset, "raft entries of a newer epoch"); err != nil {
		return err
	}
	s.recent.keepOldest(max(0, int(index)-int(s.firstRecent())))
	s.runs.truncate(index)
	return s.findLastTimestamp()
}

// findLastTimestamp reloads lastTimestamp from the last batch after a truncation.
func (s *storage) findLastTimestamp() error {
	s.lastTimestamp = s.state.base.Timestamp
	last := s.runs.lastIndex()
	if last == s.state.base.Index {
		return nil // the log is empty
	}
	offset, _ := s.runs.offset(last)
	return s.batches(offset, s.runs.nextOffs, record.HeaderSize, func(b record.Batch) (bool, error) {
		s.lastTimestamp = b.MaxTimestamp()
		return false, nil
	})
}

// append writes entries in a single log append.
func (s *storage) append(entries []*pb.Entry) error {
	var raw []byte
	pos := position{
		Index: s.runs.lastIndex(), Term: s.runs.lastTerm(), EndOffset: s.runs.nextOffs, Timestamp: s.lastTimestamp,
	}
	appended := make([]position, 0, len(entries))
	for _, e := range entries {
		follows := e.GetIndex() == pos.Index+1 && e.GetTerm() >= pos.Term
		if !follows || e.GetTerm() > math.MaxInt32 {
			return fmt.Errorf("entry (index %d, term %d) cannot follow (index %d, term %d)", e.GetIndex(), e.GetTerm(),
				pos.Index, pos.Term)
		}
		batch, err := encodeEntry(e, pos.EndOffset, pos.Timestamp)
		if err != nil {
			return err
		}
		pos = positionAfter(pos, batch, e.GetTerm())
		raw = append(raw, batch...)
		appended = append(appended, pos)
	}
	// Even the leader appends as a follower, because the batches have their offsets and epochs already.
	if _, err := s.log.AppendAsFollower(raw, int32(pos.Term)); err != nil {
		return err
	}
	if end := s.endOffset(); end != pos.EndOffset {
		return fmt.Errorf("metadata log ends at %d after an append that ends at %d", end, pos.EndOffset)
	}
	// Update the tables only now, so that a failed append can be retried.
	for i, p := range appended {
		s.runs.append(p.Term, p.EndOffset-s.runs.nextOffs)
		s.recent.add(entries[i])
	}
	s.lastTimestamp = pos.Timestamp
	return nil
}

// positionAfter returns the position after a batch of the given term that starts at p.
func positionAfter(p position, batch record.Batch, term uint64) position {
	return position{Index: p.Index + 1, Term: term, EndOffset: batch.NextOffset(), Timestamp: batch.MaxTimestamp()}
}

// persistCommit writes the commit index, which save persists only with a new term or vote, so that entries can be
// applied immediately after a restart.
func (s *storage) persistCommit() error { return writeState(s.fs, s.dir, &s.state) }

// checkpointCommit writes the commit index if it has advanced and commitCheckpointInterval has passed. Without it, a log
// that is damaged after a crash would be truncated like a torn write, back to the start of the term or the last snapshot,
// and the topics created since would be forgotten.
func (s *storage) checkpointCommit(now time.Time) error {
	// Abs keeps a clock that was set back from suspending the checkpoints.
	if s.state.commit <= s.durableCommit || now.Sub(s.commitCheckpointed).Abs() < commitCheckpointInterval {
		return nil
	}
	s.commitCheckpointed = now
	err := s.persistCommit()
	if log.IsFull(err) {
		return nil // the next interval tries again; waiting for space would stop the controller
	}
	if err == nil {
		s.durableCommit = s.state.commit
	}
	return err
}

// snapshotTaken records the completed snapshot at pos as the latest.
func (s *storage) snapshotTaken(pos position, membership *pb.ConfState, voters []Voter) error {
	next := s.state
	next.snapshot = pos
	next.membership = membership
	next.voters = voters
	if err := s.writeState(&next); err != nil {
		return err
	}
	s.state = next
	return nil
}

// startAt advances the log start to base, the end of a retained snapshot. It updates the state file first.
func (s *storage) startAt(base position) error {
	next := s.state
	next.base = base
	if err := s.writeState(&next); err != nil {
		return err
	}
	s.state = next
	s.runs.trim(base)
	s.recent.keepNewest(int(s.runs.lastIndex() - base.Index))
	// The snapshot is committed, but the log's high watermark may lag.
	s.setHighWatermark(base.EndOffset)
	return s.log.AdvanceLogStart(base.EndOffset, "snapshot")
}

// setHighWatermark raises the log's high watermark.
func (s *storage) setHighWatermark(hw int64) {
	if hw > s.highWatermark {
		s.highWatermark = hw
		s.log.SetHighWatermark(hw)
	}
}

// positionAt returns the position at offset, which must be a batch boundary.
func (s *storage) positionAt(offset int64) (position, error) {
	if offset == s.state.base.EndOffset {
		return s.state.base, nil // the batch before it may be deleted
	}
	index, ok := s.runs.indexBefore(offset)
	if !ok {
		return position{}, fmt.Errorf("offset %d is not between two batches of the metadata log", offset)
	}
	p := position{Index: index, EndOffset: offset}
	p.Term, _ = s.runs.term(index)
	// Only the batch itself has the timestamp.
	begin, _ := s.runs.offset(index)
	err := s.batches(begin, offset, record.HeaderSize, func(b record.Batch) (bool, error) {
		p.Timestamp = b.MaxTimestamp()
		return false, nil
	})
	return p, err
}

// close stores the commit index and closes the log.
func (s *storage) close() error { return errors.Join(s.persistCommit(), s.log.Close()) }

// partitionDir is the directory of the metadata log inside a metadata directory.
func partitionDir(metadataDir string) string {
	return filepath.Join(metadataDir, kafka.MetadataTopic+"-0")
}
