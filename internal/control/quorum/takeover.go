package quorum

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
)

// KeptQuorumState is the name of the backup of Kafka's quorum-state that TakeOver makes.
const KeptQuorumState = "quorum-state.kafka"

// TakeOver adopts a metadata log written by Apache Kafka, with self as the only voter. It leaves the segments
// unchanged, writes a snapshot at the log end, and starts the quorum state in Kafka's last epoch so that the next
// leader's epoch is higher. Writing the state is the commit point: after an earlier crash the takeover is repeated. k
// must come from InspectKafka, with the directory locked since.
func TakeOver(fsys vfs.FS, k *KafkaLog, self Identity, voter Voter) error {
	// Stele overwrites quorum-state with its own election state, so keep Kafka's.
	keep, err := vfs.ReadFile(fsys, filepath.Join(k.Dir, quorumStateName))
	if err == nil {
		err = vfs.WriteFileAtomic(fsys, filepath.Join(k.Dir, KeptQuorumState), keep)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	vfs.Failpoint("takeover-kept")
	if k.EndOffset == 0 {
		// Kafka only formatted the directory. The first leader bootstraps the cluster, as after Format.
		st := initialState(self, []Voter{voter})
		st.term = uint64(max(k.QuorumEpoch, 0))
		return writeState(fsys, k.Dir, &st)
	}
	// Kafka's batches are not raft entries. The snapshot stands for all of them, as index 1.
	pos := position{Index: 1, Term: uint64(k.Epoch), EndOffset: k.EndOffset, Timestamp: k.Timestamp}
	values, err := k.Image.Encoded()
	if err != nil {
		return err
	}
	head := soleVoterHead(k.KRaftVersion, voter)
	if err := writeSnapshot(fsys, k.Dir, pos.snapshotID(), pos.Timestamp, slices.Values(values), head...); err != nil {
		return err
	}
	vfs.Failpoint("takeover-snapshot")
	st := initialState(self, []Voter{voter})
	st.term = uint64(k.QuorumEpoch)
	st.base, st.snapshot = pos, pos
	return writeState(fsys, k.Dir, &st)
}

// Rejoin discards a metadata log that Apache Kafka wrote as an observer or a removed voter, and leaves a controller
// without a vote. It keeps the directory ID, to which replicas may be assigned. The caller must therefore have confirmed
// that a majority of the voters has a log in which self is not a voter; leaderEpoch is the epoch of their leader.
// Writing the state is the commit point.
func Rejoin(fsys vfs.FS, metadataDir string, self Identity, leaderEpoch int32) error {
	// Kafka would read the initial voters from the bootstrap checkpoint, and vote with an empty log.
	err := fsys.Remove(filepath.Join(partitionDir(metadataDir), SnapshotID{}.file()))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	st := state{self: self, term: uint64(leaderEpoch), membership: &pb.ConfState{}}
	if old, ok := storedState(fsys, metadataDir); ok && old.term >= st.term {
		// The directory ID stays the same, so this voter must not forget a vote that it gave under Stele.
		st.term, st.vote = old.term, old.vote
	}
	return replaceState(fsys, metadataDir, st)
}

// soleVoterHead returns the control records of a snapshot that starts a quorum of one voter.
func soleVoterHead(kraftVersion int16, voter Voter) []metadata.ControlRecord {
	if kraftVersion == 0 {
		return nil // Kafka takes a static quorum's voters from its settings
	}
	return []metadata.ControlRecord{
		&metadata.KRaftVersion{KRaftVersion: kraftVersion}, &metadata.Voters{Voters: []Voter{voter}},
	}
}
