package quorum

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
)

// Rejoin leaves an empty controller in the leader's epoch. If Kafka then fills the log again in the same epoch, as
// after an abandoned migration, the log is recognized as Kafka's.
func TestRejoinAndReturnToKafkaInTheSameEpoch(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	k := inspect(t, fs)
	segment := filepath.Join(testDir, "00000000000000000000.log")
	batches, err := vfs.ReadFile(fs, segment)
	if err != nil {
		t.Fatal(err)
	}
	if err := Rejoin(fs, metaDir, kafkaIdentity(), k.QuorumEpoch); err != nil {
		t.Fatal(err)
	}
	if st, ok := storedState(fs, metaDir); !ok || len(st.voters) > 0 || st.term != uint64(k.QuorumEpoch) {
		t.Fatalf("expected a state without voters in Kafka's epoch, got %+v", st)
	}
	if _, err := fs.Stat(filepath.Join(testDir, SnapshotID{}.file())); err == nil {
		t.Error("the checkpoint with the initial voters remains")
	}
	if found, err := InspectKafka(fs, metaDir, 1); found != nil || err != nil {
		t.Fatalf("after Rejoin: %+v, %v", found, err)
	}

	if err := vfs.WriteFileAtomic(fs, segment, batches); err != nil {
		t.Fatal(err)
	}
	kafkaState := metadata.QuorumState{LeaderID: 2, LeaderEpoch: k.QuorumEpoch, VotedID: -1, DataVersion: 1}
	if err := writeQuorumState(fs, testDir, kafkaState); err != nil {
		t.Fatal(err)
	}
	if again := inspect(t, fs); !again.Returned || again.EndOffset != k.EndOffset {
		t.Errorf("expected a returned log with the same end offset, got %+v", again)
	}
}

// writeKafkaSnapshot adds a snapshot of a dynamic quorum of nodes 1 and 2 to Kafka's log.
func writeKafkaSnapshot(t *testing.T, fs vfs.FS, k *KafkaLog, id SnapshotID) {
	t.Helper()
	values, err := k.Image.Encoded()
	if err == nil {
		err = writeSnapshot(fs, testDir, id, k.Timestamp, slices.Values(values), &metadata.KRaftVersion{KRaftVersion: 1},
			&metadata.Voters{Voters: []Voter{testVoter(1), testVoter(2)}})
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Operators delete quorum-state to repair a Kafka controller. Its node must not then pass for the only voter.
func TestTheVotersOfADynamicQuorumAreKnownWithoutQuorumState(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	k := inspect(t, fs)
	writeKafkaSnapshot(t, fs, k, SnapshotID{EndOffset: k.EndOffset, Epoch: k.Epoch})
	if err := fs.Remove(filepath.Join(testDir, quorumStateName)); err != nil {
		t.Fatal(err)
	}
	if k = inspect(t, fs); !slices.Equal(k.Voters, []int32{1, 2}) || len(k.Problems(kafkaIdentity())) == 0 {
		t.Errorf("voters %v, problems %q", k.Voters, k.Problems(kafkaIdentity()))
	}
}

// After the way back, raft-state remains in the directory, and does not know the snapshots that Kafka writes.
func TestReadCopyIgnoresAnObsoleteRaftState(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	k := inspect(t, fs)
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	later := SnapshotID{EndOffset: k.EndOffset + 100, Epoch: k.QuorumEpoch + 2}
	writeKafkaSnapshot(t, fs, k, later)
	kafkaState := metadata.QuorumState{LeaderID: 1, LeaderEpoch: later.Epoch, VotedID: -1, DataVersion: 1}
	if err := writeQuorumState(fs, testDir, kafkaState); err != nil {
		t.Fatal(err)
	}
	c, err := ReadCopy(fs, metaDir)
	if err != nil {
		t.Fatal(err)
	}
	if c.EndOffset != later.EndOffset {
		t.Errorf("the copy ends at %d, want %d", c.EndOffset, later.EndOffset)
	}
}
