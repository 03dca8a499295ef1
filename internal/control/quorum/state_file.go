package quorum

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	quorumStateName = "quorum-state"
	stateMagic      = "STLQ"
	stateVersion    = 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// state is the voter's persistent state that cannot be rebuilt from the log. It is stored in raft-state, next to the
// segments, and replaced atomically.
//
// The format is "STLQ", a version byte, the fields in order (big-endian integers, uvarint lengths) and a CRC-32C of the
// preceding bytes.
type state struct {
	// self is the owner. A file with a different identity is rejected.
	self Identity
	// term, vote and commit are raft's hard state. The stored commit may lag safely, except across voter changes (see
	// saveMembershipCommit and inferMembershipCommit).
	term, vote, commit uint64
	// base is the log's start: the end of a snapshot, or the initial position.
	base position
	// reset is set while the log is being emptied to restart at base.
	reset bool
	// snapshot is the newest snapshot, base if there is none but the bootstrap one; its EndOffset and Term name
	// the file. Invariant: base.Index <= snapshot.Index <= commit.
	snapshot position
	// membership and voters are raft's and Kafka's view of the quorum as of snapshot.
	membership *pb.ConfState
	voters     []Voter
}

// CorruptStateError means that the quorum state is unreadable. It cannot be rebuilt.
type CorruptStateError struct {
	File string
	Err  error
}

func (e *CorruptStateError) Error() string {
	return fmt.Sprintf("quorum state %s is corrupt and cannot be rebuilt: %v; put the file back from a copy, or, where other voters have the metadata, remove this voter and add it again with an empty directory",
		e.File, e.Err)
}
func (e *CorruptStateError) Unwrap() error { return e.Err }

func appendString(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func appendPosition(b []byte, p position) []byte {
	b = binary.BigEndian.AppendUint64(b, p.Index)
	b = binary.BigEndian.AppendUint64(b, p.Term)
	b = binary.BigEndian.AppendUint64(b, uint64(p.EndOffset))
	return binary.BigEndian.AppendUint64(b, uint64(p.Timestamp))
}

// appendMembership writes the part of the state that also travels with a snapshot.
func appendMembership(b []byte, membership *pb.ConfState, voters []Voter) ([]byte, error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(membership)
	if err != nil {
		return nil, err
	}
	b = binary.AppendUvarint(b, uint64(len(raw)))
	b = append(b, raw...)
	body := encodeVoters(voters)
	b = binary.AppendUvarint(b, uint64(len(body)))
	return append(b, body...), nil
}

// encode returns the content of raft-state.
func (s *state) encode() ([]byte, error) {
	b := append([]byte(stateMagic), stateVersion)
	b = appendString(b, s.self.ClusterID)
	b = binary.BigEndian.AppendUint32(b, uint32(s.self.NodeID))
	b = append(b, s.self.DirectoryID[:]...)
	b = binary.BigEndian.AppendUint64(b, s.term)
	b = binary.BigEndian.AppendUint64(b, s.vote)
	b = binary.BigEndian.AppendUint64(b, s.commit)
	b = appendPosition(b, s.base)
	if s.reset {
		b = append(b, 1)
	} else {
		b = append(b, 0)
	}
	b = appendPosition(b, s.snapshot)
	b, err := appendMembership(b, s.membership, s.voters)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), nil
}

var errShort = errors.New("ends early")

// fields decodes the state file's fields and retains the first error.
type fields struct {
	b   []byte
	err error
}

// take returns the next n bytes, or nil after an error.
func (f *fields) take(n uint64) []byte {
	if f.err != nil || n > uint64(len(f.b)) {
		f.err = errShort
		return nil
	}
	head := f.b[:n:n]
	f.b = f.b[n:]
	return head
}

func (f *fields) u64() uint64 {
	if b := f.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// bytes returns a field that is preceded by its length.
func (f *fields) bytes() []byte {
	n, size := binary.Uvarint(f.b)
	if f.err != nil || size <= 0 {
		f.err = errShort
		return nil
	}
	f.b = f.b[size:]
	return f.take(n)
}

func (f *fields) position() position {
	return position{Index: f.u64(), Term: f.u64(), EndOffset: int64(f.u64()), Timestamp: int64(f.u64())}
}

func (f *fields) membership() (*pb.ConfState, []Voter) {
	membership := &pb.ConfState{}
	if err := proto.Unmarshal(f.bytes(), membership); err != nil && f.err == nil {
		f.err = err
	}
	body := f.bytes()
	if f.err != nil {
		return membership, nil
	}
	voters, err := decodeVoters(body)
	if err != nil {
		f.err = err
	}
	return membership, voters
}

// decodeState is the inverse of state.encode. It rejects a file that is damaged or contradicts itself.
func decodeState(data []byte) (state, error) {
	if len(data) < len(stateMagic)+1+crc32.Size || string(data[:len(stateMagic)]) != stateMagic {
		return state{}, errors.New("not a quorum state")
	}
	body := data[:len(data)-crc32.Size]
	sum := binary.BigEndian.Uint32(data[len(body):])
	if got := crc32.Checksum(body, castagnoli); got != sum {
		return state{}, fmt.Errorf("checksum %08x, computed %08x", sum, got)
	}
	// The version is checked after the CRC, so that a damaged byte is not reported as a later release.
	if v := body[len(stateMagic)]; v != stateVersion {
		return state{}, fmt.Errorf("version %d, only %d is known", v, stateVersion)
	}
	f := &fields{b: body[len(stateMagic)+1:]}
	var s state
	s.self.ClusterID = string(f.bytes())
	if b := f.take(4); b != nil {
		s.self.NodeID = int32(binary.BigEndian.Uint32(b))
	}
	copy(s.self.DirectoryID[:], f.take(16))
	s.term = f.u64()
	s.vote = f.u64()
	s.commit = f.u64()
	s.base = f.position()
	if b := f.take(1); b != nil {
		s.reset = b[0] != 0
	}
	s.snapshot = f.position()
	s.membership, s.voters = f.membership()
	if f.err != nil {
		return state{}, f.err
	}
	if len(f.b) != 0 {
		return state{}, fmt.Errorf("%d bytes left over", len(f.b))
	}
	if !s.ordered() {
		return state{}, fmt.Errorf("log start %+v, snapshot %+v and commit index %d are out of order", s.base,
			s.snapshot, s.commit)
	}
	return s, nil
}

// ordered reports whether the log start, the snapshot and the commit index are in that order.
func (s *state) ordered() bool {
	indexesOrdered := s.base.Index <= s.snapshot.Index && s.snapshot.Index <= s.commit
	offsetsOrdered := 0 <= s.base.EndOffset && s.base.EndOffset <= s.snapshot.EndOffset
	return indexesOrdered && offsetsOrdered
}

// readState reads the state in dir: ErrNotFormatted if there is none, *CorruptStateError, *ForeignDiskError if it is
// not self's.
func readState(fsys vfs.FS, dir string, self Identity) (state, error) {
	name := filepath.Join(dir, extension.FileRaftState)
	data, err := vfs.ReadFile(fsys, name)
	if errors.Is(err, fs.ErrNotExist) {
		return state{}, fmt.Errorf("%s: %w", dir, ErrNotFormatted)
	}
	if err != nil {
		return state{}, err
	}
	s, err := decodeState(data)
	if err != nil {
		return state{}, &CorruptStateError{File: name, Err: err}
	}
	if s.self != self {
		// The disk is another node's, or meta.properties was replaced. Its vote and log are not this voter's.
		return state{}, &ForeignDiskError{Dir: dir, Want: self, Got: s.self}
	}
	return s, nil
}

// StoredDirectoryID returns the directory ID in the quorum state, if readable. It lets a voter keep its identity when
// only the ID in meta.properties is lost.
func StoredDirectoryID(fsys vfs.FS, dir string) (id kafka.UUID, ok bool) {
	s, ok := storedState(fsys, dir)
	return s.self.DirectoryID, ok
}

// writeState atomically and durably replaces raft-state.
func writeState(fsys vfs.FS, dir string, s *state) error {
	data, err := s.encode()
	if err != nil {
		return err
	}
	return vfs.WriteFileAtomic(fsys, filepath.Join(dir, extension.FileRaftState), data)
}

// writeQuorumState writes the file that Kafka and its tools read. It mirrors raft-state, and raft never reads it.
func writeQuorumState(fsys vfs.FS, dir string, q metadata.QuorumState) error {
	return vfs.WriteFileAtomic(fsys, filepath.Join(dir, quorumStateName), q.Format())
}
