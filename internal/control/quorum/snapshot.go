package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	snapshotSuffix = ".checkpoint"
	partSuffix     = ".checkpoint.part"
	deletedSuffix  = ".checkpoint.deleted"

	// snapshotBatchRecords and snapshotBatchBytes bound the data batches of a snapshot.
	snapshotBatchRecords = 1024
	snapshotBatchBytes   = 1 << 20
)

// SnapshotID identifies a snapshot by its exclusive end offset and last epoch. The zero ID is the bootstrap checkpoint,
// which is never served.
type SnapshotID struct {
	EndOffset int64
	Epoch     int32
}

func (id SnapshotID) String() string { return fmt.Sprintf("%020d-%010d", id.EndOffset, id.Epoch) }

func (id SnapshotID) file() string { return id.String() + snapshotSuffix }

func (p position) snapshotID() SnapshotID {
	return SnapshotID{EndOffset: p.EndOffset, Epoch: int32(p.Term)}
}

func compareSnapshots(a, b SnapshotID) int {
	return cmp.Or(cmp.Compare(a.EndOffset, b.EndOffset), cmp.Compare(a.Epoch, b.Epoch))
}

// parseSnapshotName reads the id out of the name of a finished snapshot.
func parseSnapshotName(name string) (SnapshotID, bool) {
	// The stem is 20 digits of offset, a dash and 10 digits of epoch; see SnapshotID.String.
	stem, ok := strings.CutSuffix(name, snapshotSuffix)
	if !ok || len(stem) != 31 || stem[20] != '-' {
		return SnapshotID{}, false
	}
	offset, err1 := strconv.ParseInt(stem[:20], 10, 64)
	epoch, err2 := strconv.ParseInt(stem[21:], 10, 32)
	if err1 != nil || err2 != nil || offset < 0 || epoch < 0 {
		return SnapshotID{}, false
	}
	return SnapshotID{EndOffset: offset, Epoch: int32(epoch)}, true
}

// listSnapshots returns the complete snapshots in dir, oldest first, excluding the bootstrap checkpoint.
func listSnapshots(fsys vfs.FS, dir string) ([]SnapshotID, error) {
	entries, err := fsys.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var found []SnapshotID
	for _, e := range entries {
		if id, ok := parseSnapshotName(e.Name()); ok && id != (SnapshotID{}) {
			found = append(found, id)
		}
	}
	slices.SortFunc(found, compareSnapshots)
	return found, nil
}

// cleanSnapshots removes snapshots that are partial, marked deleted, below the log start, or newer than the one in st
// (the log still has their records). It fails if st's snapshot is missing.
func cleanSnapshots(fsys vfs.FS, dir string, st *state) error {
	entries, err := fsys.ReadDir(dir)
	if err != nil {
		return err
	}
	newest := st.snapshot.snapshotID()
	present := false
	for _, e := range entries {
		id, finished := parseSnapshotName(e.Name())
		var remove bool
		switch {
		case !finished:
			// A crash interrupted a write, or came before a delayed deletion.
			remove = strings.HasSuffix(e.Name(), partSuffix) || strings.HasSuffix(e.Name(), deletedSuffix)
		case id == newest:
			present = true
		case id == SnapshotID{}:
		// The bootstrap checkpoint is below every log start, but is not subject to retention.
		default:
			// A crash came after the log start moved, or before raft-state named the new snapshot.
			remove = id.EndOffset < st.base.EndOffset || compareSnapshots(id, newest) > 0
		}
		if remove {
			if err := fsys.Remove(filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
	}
	if newest.EndOffset > 0 && !present {
		// The log below the snapshot may be deleted, so the metadata cannot be rebuilt without it.
		return &CorruptStateError{File: filepath.Join(dir, newest.file()), Err: fs.ErrNotExist}
	}
	return fsys.SyncDir(dir)
}

// writeSnapshot atomically and durably writes a snapshot of the encoded records. timestamp is that of the last included
// batch, in milliseconds. head is written in the header's batch.
func writeSnapshot(
	fsys vfs.FS, dir string, id SnapshotID, timestamp int64, records iter.Seq[[]byte], head ...metadata.ControlRecord,
) error {
	return writePart(fsys, dir, id, func(write func([]byte) error) error {
		// A snapshot's batches are numbered from 0, independently of the log (KIP-630).
		offset := int64(0)
		put := func(b record.Batch) error {
			b.SetBaseOffset(offset)
			b.SetPartitionLeaderEpoch(id.Epoch)
			offset = b.NextOffset()
			return write(b)
		}
		header := []record.ControlRecord{controlRecord(&metadata.SnapshotHeader{LastContainedLogTimestamp: timestamp})}
		for _, rec := range head {
			header = append(header, controlRecord(rec))
		}
		if err := put(record.NewControlBatch(timestamp, header...)); err != nil {
			return err
		}
		b := record.NewBuilder(record.BuilderOptions{})
		flush := func() error {
			if b.Count() == 0 {
				// The snapshot has no records, and a batch must not be empty.
				return nil
			}
			batch := b.Bytes()
			b = record.NewBuilder(record.BuilderOptions{})
			return put(batch)
		}
		for r := range records {
			tooLarge := b.Count() > 0 && b.SizeWith(nil, r, nil) > snapshotBatchBytes
			if tooLarge || b.Count() == snapshotBatchRecords {
				if err := flush(); err != nil {
					return err
				}
			}
			if err := b.Append(timestamp, nil, r, nil); err != nil {
				return err
			}
		}
		if err := flush(); err != nil {
			return err
		}
		return put(record.NewControlBatch(timestamp, controlRecord(&metadata.SnapshotFooter{})))
	})
}

// writePart calls fill to write a .part file, then syncs it and renames it to the snapshot's name.
func writePart(fsys vfs.FS, dir string, id SnapshotID, fill func(write func([]byte) error) error) (err error) {
	// The random name keeps a background write apart from an install of the same snapshot.
	part := filepath.Join(dir, fmt.Sprintf("%s-%d%s", id, rand.Uint64(), partSuffix))
	// Create the file read-only, so that only this handle can write it.
	f, err := fsys.OpenFile(part, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o444)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), fsys.Remove(part))
		}
	}()
	at := int64(0)
	err = fill(func(b []byte) error {
		n, err := f.WriteAt(b, at)
		at += int64(n)
		return err
	})
	if err != nil {
		return err
	}
	vfs.Failpoint("metadata-snapshot-part")
	// Sync before the rename, so that a file with a snapshot's name is always complete.
	if err := f.Sync(); err != nil {
		return err
	}
	if err := fsys.Rename(part, filepath.Join(dir, id.file())); err != nil {
		return err
	}
	vfs.Failpoint("metadata-snapshot-renamed")
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	return f.Close()
}

// SnapshotError means that a snapshot file is corrupt or incomplete.
type SnapshotError struct {
	File string
	Err  error
}

func (e *SnapshotError) Error() string { return fmt.Sprintf("snapshot %s: %v", e.File, e.Err) }
func (e *SnapshotError) Unwrap() error { return e.Err }

// readSnapshot reads a snapshot whole and checks it as it goes: every CRC, the header first, the footer last. f gets
// the value of each data record in order, valid during the call.
func readSnapshot(fsys vfs.FS, name string, f func(value []byte) error) error {
	return readSnapshotWith(fsys, name, f, func(metadata.ControlRecord) {})
}

// readSnapshotWith is like readSnapshot but also passes control records of known types to control.
func readSnapshotWith(
	fsys vfs.FS, name string, f func(value []byte) error, control func(metadata.ControlRecord),
) error {
	data, err := vfs.ReadFile(fsys, name)
	if err != nil {
		return err
	}
	if err := walkSnapshotWith(data, f, control); err != nil {
		return &SnapshotError{File: name, Err: err}
	}
	return nil
}

// walkSnapshot is readSnapshot for a file in memory.
func walkSnapshot(data []byte, f func(value []byte) error) error {
	return walkSnapshotWith(data, f, func(metadata.ControlRecord) {})
}

// walkSnapshotWith is readSnapshotWith for a file in memory.
func walkSnapshotWith(data []byte, f func(value []byte) error, control func(metadata.ControlRecord)) error {
	next := int64(0)
	footer := false
	for len(data) > 0 {
		if len(data) < record.HeaderSize {
			return record.ErrShort
		}
		size := record.Batch(data).Length()
		if size < record.HeaderSize || size > len(data) {
			return record.ErrShort
		}
		b := record.Batch(data[:size:size])
		data = data[size:]
		err := b.VerifyCRC()
		if err != nil {
			return err
		}
		if footer {
			return errors.New("a batch follows the footer")
		}
		if b.BaseOffset() != next {
			// The CRC does not cover the base offset, and says nothing about a missing batch.
			return fmt.Errorf("batch at offset %d where %d was expected", b.BaseOffset(), next)
		}
		footer, err = walkSnapshotBatch(b, f, control)
		if err != nil {
			return err
		}
		next = b.NextOffset()
	}
	if !footer {
		// A file that was cut off between two batches has only valid CRCs.
		return errors.New("no footer")
	}
	return nil
}

// walkSnapshotBatch passes the records of one batch to f and control, and reports whether it has the footer.
func walkSnapshotBatch(
	b record.Batch, f func(value []byte) error, control func(metadata.ControlRecord),
) (footer bool, err error) {
	firstBatch := b.BaseOffset() == 0
	it := record.NewRecordIterator(b, record.Limits{})
	defer it.Close()
	for i := 0; it.Next(); i++ {
		if !b.IsControl() {
			if firstBatch {
				return false, errors.New("no header")
			}
			if err := f(it.Record().Value); err != nil {
				return false, err
			}
			continue
		}
		kind, err := record.ParseControlKey(it.Record().Key)
		if err != nil {
			return false, err
		}
		// The first batch starts with the header, and has no second one.
		wantHeader, isHeader := i == 0, kind == record.SnapshotHeader
		if firstBatch && wantHeader != isHeader {
			return false, fmt.Errorf("control record %v at the start", kind)
		}
		if kind == record.SnapshotFooter {
			footer = true
		}
		rec, err := metadata.DecodeControl(kind, it.Record().Value)
		if _, ok := errors.AsType[*metadata.UnknownControlTypeError](err); ok {
			continue // a later release may have written it, and it holds no metadata
		}
		if err != nil {
			return false, err
		}
		control(rec)
	}
	return footer, it.Err()
}

// receivedSnapshot is a decoded snapshot from the leader.
type receivedSnapshot struct {
	pos    position
	voters []Voter
	file   []byte // empty if the leader's log starts at offset 0
}

// snapshotPosition returns the end position of a MsgSnap. If its EndOffset is positive, the file must be fetched and
// appended to the message before raft sees it.
func snapshotPosition(m *pb.Message) (pos position, err error) {
	f := &fields{b: m.GetSnapshot().GetData()}
	pos = f.position()
	return pos, f.err
}

// checkSnapshot decodes and fully validates a peer's snapshot.
func checkSnapshot(snapshot *pb.Snapshot) (receivedSnapshot, error) {
	f := &fields{b: snapshot.GetData()}
	r := receivedSnapshot{pos: f.position()}
	_, r.voters = f.membership()
	r.file = f.b
	m := snapshot.GetMetadata()
	// Raft goes by the metadata and the storage by the position, so they must agree.
	consistent := m.GetIndex() == r.pos.Index && m.GetTerm() == r.pos.Term
	inRange := r.pos.Term <= math.MaxInt32 && r.pos.EndOffset >= 0
	switch {
	case f.err != nil:
		return r, f.err
	case !consistent || !inRange:
		return r, fmt.Errorf("snapshot of index %d, term %d holds %+v", m.GetIndex(), m.GetTerm(), r.pos)
	case r.pos.EndOffset == 0:
		return r, nil // it carries only the voters, and has no file
	}
	return r, walkSnapshot(r.file, func([]byte) error { return nil })
}

// install replaces the storage with a leader's snapshot. It persists the file, the state and the emptied log, in that
// order.
func (s *storage) install(snapshot *pb.Snapshot, hard *pb.HardState) (position, []Voter, error) {
	r, err := checkSnapshot(snapshot)
	if err != nil {
		return position{}, nil, err
	}
	pos, voters := r.pos, r.voters
	// A snapshot at offset 0 carries only the voters, and has no file.
	if pos.EndOffset > 0 {
		err := writePart(s.fs, s.dir, pos.snapshotID(), func(write func([]byte) error) error { return write(r.file) })
		if err != nil {
			return position{}, nil, err
		}
	}
	next := s.state
	if hard != nil && hard.GetTerm() > 0 {
		// The snapshot may be of a newer term, and a term must be durable no later than its records.
		next.term, next.vote = hard.GetTerm(), hard.GetVote()
	}
	next.commit = max(next.commit, pos.Index)
	next.base, next.snapshot = pos, pos
	next.reset = true
	next.membership = proto.Clone(snapshot.GetMetadata().GetConfState()).(*pb.ConfState)
	next.voters = voters
	if err := s.startOver(next); err != nil {
		return position{}, nil, err
	}
	return pos, voters, nil
}
