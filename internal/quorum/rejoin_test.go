package quorum

import (
	"path/filepath"
	"testing"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/vfs"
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
		t.Fatalf("%+v", st)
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
		t.Errorf("%+v", again)
	}
}
