package quorum

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// kafkaOnDisk is a disk with the metadata log that Apache Kafka wrote, all of it synced.
func kafkaOnDisk(t *testing.T) *vfs.Mem {
	t.Helper()
	fs := vfs.NewMem()
	if err := fs.MkdirAll(testDir, 0o755); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(kafkaLog)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		data, err := os.ReadFile(filepath.Join(kafkaLog, e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		if err := vfs.WriteFileAtomic(fs, filepath.Join(testDir, e.Name()), data); err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range []string{"/", metaDir} {
		if err := fs.SyncDir(dir); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

func inspect(t *testing.T, fs vfs.FS) *KafkaLog {
	t.Helper()
	k, err := InspectKafka(fs, metaDir, 1)
	if err != nil || k == nil {
		t.Fatalf("expected a log of Kafka's, got %+v %v", k, err)
	}
	return k
}

func kafkaIdentity() Identity { return identityOf(testVoter(1)) }

// A takeover preserves the image, end offset, epoch and Kafka's files, and the image survives a restart from the latest
// snapshot.
func TestTakeOver(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	k := inspect(t, fs)
	if !slices.Equal(k.Voters, []int32{1}) || k.KRaftVersion != 0 || k.Torn != "" || k.Returned ||
		len(k.Problems(kafkaIdentity())) != 0 {
		t.Fatalf("expected an intact static quorum of node 1, got %+v, %v", k, k.Problems(kafkaIdentity()))
	}
	if k.Image.ACLs().Len() != 1 || k.Image.ScramCredentials().Len() != 1 || k.Image.Feature("group.version") != 1 ||
		k.Epoch != 1 || k.QuorumEpoch != 1 {
		t.Fatalf("expected one ACL, one credential, group.version 1 and epoch 1, got %+v", k)
	}
	before, _ := vfs.ReadFile(fs, filepath.Join(testDir, "00000000000000000000.log"))
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	var last *metadata.Image
	for range 3 {
		if again, err := InspectKafka(fs, metaDir, 1); again != nil || err != nil {
			t.Fatalf("it is Kafka's still: %+v %v", again, err)
		}
		h := startHost(t, fs, Config{})
		img := h.Committed()
		if last == nil && h.Status().LeaderEpoch <= k.QuorumEpoch {
			t.Errorf("epoch %d is not above Kafka's %d", h.Status().LeaderEpoch, k.QuorumEpoch)
		}
		sameImage(t, k.Image, img)
		last = img
		if err := h.Close(); err != nil {
			t.Fatal(err)
		}
	}
	after, _ := vfs.ReadFile(fs, filepath.Join(testDir, "00000000000000000000.log"))
	if !bytes.HasPrefix(after, before) || len(after) == len(before) {
		t.Errorf("the log of %d bytes has %d now, and should begin with them", len(before), len(after))
	}
	kept, err := vfs.ReadFile(fs, filepath.Join(testDir, KeptQuorumState))
	if q, parseErr := metadata.ParseQuorumState(kept); err != nil || parseErr != nil || q.LeaderEpoch != 1 {
		t.Errorf("expected a copy of Kafka's quorum-state of epoch 1, got %q %v %v", kept, err, parseErr)
	}
}

// After a crash or error at any operation of a takeover, the next start recovers the same image.
func TestTakeOverAtEveryOperation(t *testing.T) {
	t.Parallel()
	points := 0
	for skip := 0; ; skip++ {
		disk := kafkaOnDisk(t)
		k := inspect(t, disk)
		failure := errors.New("injected")
		fault := vfs.NewFault(disk, vfs.Rule{Kind: vfs.OpAny, Skip: skip, Count: -1, Err: failure})
		err := TakeOver(fault, k, kafkaIdentity(), testVoter(1))
		if err == nil {
			break
		}
		for _, loss := range []vfs.Loss{vfs.LoseNothing, vfs.LoseUnsynced, vfs.LoseSome} {
			points++
			fs := disk.CrashClone(loss, uint64(skip))
			again, err := InspectKafka(fs, metaDir, 1)
			if err != nil {
				t.Fatalf("after operation %d: %v", skip, err)
			}
			if again != nil {
				if err := TakeOver(fs, again, kafkaIdentity(), testVoter(1)); err != nil {
					t.Fatalf("after operation %d: %v", skip, err)
				}
			}
			h := startHost(t, fs, Config{})
			sameImage(t, k.Image, h.Committed())
			if err := h.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if points < 20 {
		t.Errorf("%d points visited", points)
	}
}

// A torn tail is truncated. Corruption followed by a valid batch may have been acknowledged, and is rejected.
func TestTakeOverOfATornLog(t *testing.T) {
	t.Parallel()
	name := filepath.Join(testDir, "00000000000000000000.log")
	fs := kafkaOnDisk(t)
	whole := inspect(t, fs)
	data, _ := vfs.ReadFile(fs, name)
	torn := append(slices.Clone(data), data[len(data)-90:len(data)-20]...)
	if err := vfs.WriteFileAtomic(fs, name, torn); err != nil {
		t.Fatal(err)
	}
	k := inspect(t, fs)
	if k.Torn == "" || k.EndOffset != whole.EndOffset {
		t.Fatalf("torn %q, end %d instead of %d", k.Torn, k.EndOffset, whole.EndOffset)
	}
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	h := startHost(t, fs, Config{})
	sameImage(t, whole.Image, h.Committed())
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}

	damaged := slices.Clone(data)
	damaged[len(damaged)/2] ^= 1
	fs = kafkaOnDisk(t)
	if err := vfs.WriteFileAtomic(fs, name, damaged); err != nil {
		t.Fatal(err)
	}
	var rejected *KafkaLogError
	if _, err := InspectKafka(fs, metaDir, 1); !errors.As(err, &rejected) || !strings.Contains(err.Error(), name) {
		t.Errorf("expected a KafkaLogError that names the segment, got %v", err)
	}
}

// A Stele log that lost raft-state is not mistaken for Kafka's, and Open rejects it.
func TestLostStateIsNoTakeOver(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	if err := TakeOver(fs, inspect(t, fs), kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	if err := startHost(t, fs, Config{}).Close(); err != nil {
		t.Fatal(err)
	}
	if err := fs.Remove(filepath.Join(testDir, extension.FileRaftState)); err != nil {
		t.Fatal(err)
	}
	if k, err := InspectKafka(fs, metaDir, 1); k != nil || err != nil {
		t.Errorf("expected no log of Kafka's, got %+v %v", k, err)
	}
	if _, err := Open(hostOptions(fs, Config{})); !errors.Is(err, ErrNotFormatted) {
		t.Errorf("expected ErrNotFormatted, got %v", err)
	}
}

// If Kafka wrote the log after Stele, it is taken over again with an epoch above both.
func TestTakeOverAfterReturn(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	if err := TakeOver(fs, inspect(t, fs), kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	h := startHost(t, fs, Config{})
	was := h.Status().LeaderEpoch
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	// Simulate Kafka leading the next epoch, with a LeaderChange and a checkpoint entry.
	name := filepath.Join(testDir, "00000000000000000000.log")
	data, _ := vfs.ReadFile(fs, name)
	end := int64(0)
	for at := 0; at < len(data); at += record.Batch(data[at:]).Length() {
		end = record.Batch(data[at:]).NextOffset()
	}
	led := controlBatch(end, was+1, 1, &metadata.LeaderChange{
		LeaderID: 1, Voters: []metadata.Voter{{VoterID: 1}}, GrantingVoters: []metadata.Voter{{VoterID: 1}},
	})
	if err := vfs.WriteFileAtomic(fs, name, append(data, led...)); err != nil {
		t.Fatal(err)
	}
	// Either file suffices, since a crash may have prevented writing the other.
	checkpoint := filepath.Join(testDir, leaderepoch.CheckpointName)
	text, _ := vfs.ReadFile(fs, checkpoint)
	cache, err := leaderepoch.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	if cache, _, err = cache.Assign(was+1, end); err != nil {
		t.Fatal(err)
	}
	byEpochs := fs.CrashClone(vfs.LoseNothing, 0)
	if err := vfs.WriteFileAtomic(byEpochs, checkpoint, leaderepoch.Format(cache)); err != nil {
		t.Fatal(err)
	}
	if k := inspect(t, byEpochs); !k.Returned || k.EndOffset != end+1 {
		t.Fatalf("expected a returned log with one more offset, got %+v", k)
	}
	if err := writeQuorumState(fs, testDir, metadata.QuorumState{
		LeaderID: 1, LeaderEpoch: was + 1, VotedID: 1, CurrentVoters: []int32{1},
	}); err != nil {
		t.Fatal(err)
	}
	k := inspect(t, fs)
	if !k.Returned || k.EndOffset != end+1 {
		t.Fatalf("expected a returned log with one more offset, got %+v", k)
	}
	if img, problems, err := Verify(fs, testDir); err != nil || len(problems) > 0 || img == nil {
		t.Errorf("what Kafka left does not verify: %v %v", problems, err)
	}
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	h = startHost(t, fs, Config{})
	defer h.Close()
	if h.Status().LeaderEpoch != was+2 {
		t.Errorf("epoch %d", h.Status().LeaderEpoch)
	}
	sameImage(t, k.Image, h.Committed())
}

// With kraft.version 1, every new snapshot keeps the Voters record for Kafka. Other voters or a different directory ID
// block the takeover.
func TestTakeOverKeepsVotersInTheLog(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	k := inspect(t, fs)
	k.KRaftVersion, k.VoterSet = 1, testVoters(1)
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	h := startHost(t, fs, Config{Snapshots: SnapshotRules{BytesBetween: 1}})
	waitFor(t, h, func(s *Status) bool { return len(s.snapshots) > 1 })
	if h.KRaftVersion() != 1 {
		t.Errorf("kraft.version %d", h.KRaftVersion())
	}
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	list, err := listSnapshots(fs, testDir)
	if err != nil || len(list) < 2 {
		t.Fatalf("expected at least two snapshots, got %v, %v", list, err)
	}
	for _, id := range list {
		head, err := snapshotHead(fs, filepath.Join(testDir, id.file()))
		if err != nil || len(head) != 2 || head[0].(*metadata.KRaftVersion).KRaftVersion != 1 ||
			head[1].(*metadata.Voters).Voters[0].VoterID != 1 {
			t.Errorf("%s: expected kraft.version 1 and voter 1 in each snapshot, got %v %v", id, head, err)
		}
	}

	k.Voters = []int32{1, 2, 3}
	k.VoterSet[0].VoterDirectoryID = kafka.UUID{1: 9}
	if found := k.Problems(kafkaIdentity()); len(found) != 2 || !strings.Contains(found[0], "1, 2, 3") ||
		!strings.Contains(found[1], "directory id") {
		t.Errorf("expected problems with the voters and the directory id, got %q", found)
	}
}

// A directory that Kafka formatted but never started is taken over at offset 0, unless bootstrap credentials would be
// lost.
func TestTakeOverOfAFormattedDirectory(t *testing.T) {
	t.Parallel()
	fs := kafkaOnDisk(t)
	for _, name := range []string{
		"00000000000000000000.log", "00000000000000000064-0000000001.checkpoint", "leader-epoch-checkpoint",
		"quorum-state",
	} {
		if err := fs.Remove(filepath.Join(testDir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
	}
	entries, _ := fs.ReadDir(testDir)
	for _, e := range entries {
		if id, ok := parseSnapshotName(e.Name()); ok && id != (SnapshotID{}) {
			if err := fs.Remove(filepath.Join(testDir, e.Name())); err != nil {
				t.Fatal(err)
			}
		}
	}
	k := inspect(t, fs)
	if k.EndOffset != 0 || len(k.Problems(kafkaIdentity())) != 0 {
		t.Fatalf("expected an empty log without problems, got %+v %v", k, k.Problems(kafkaIdentity()))
	}
	if err := TakeOver(fs, k, kafkaIdentity(), testVoter(1)); err != nil {
		t.Fatal(err)
	}
	h := startHost(t, fs, Config{})
	defer h.Close()
	if h.Committed().MetadataVersion() != metadata.LevelLatest {
		t.Errorf("expected the latest metadata.version, got %v", h.Committed().MetadataVersion())
	}
	forming := kafkaOnDisk(t)
	for _, e := range entries {
		if e.Name() != (SnapshotID{}).file() {
			if err := forming.Remove(filepath.Join(testDir, e.Name())); err != nil && !errors.Is(err, os.ErrNotExist) {
				t.Fatal(err)
			}
		}
	}
	for _, name := range []string{
		"00000000000000000000.log", "00000000000000000064-0000000001.checkpoint", "leader-epoch-checkpoint",
		"quorum-state",
	} {
		_ = forming.Remove(filepath.Join(testDir, name))
	}
	if err := MarkForming(forming, metaDir); err != nil {
		t.Fatal(err)
	}
	if k, err := InspectKafka(forming, metaDir, 1); k != nil || err != nil {
		t.Errorf("a quorum that forms here is taken for Kafka's: %+v %v", k, err)
	}
}

func TestTakeOverReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	mem := returnedLog(t)
	k := inspect(t, mem)
	failEachOperationOf(t, mem, nil, func(fs vfs.FS) error { return TakeOver(fs, k, kafkaIdentity(), testVoter(1)) })
}

func TestTakeOverStartsAtKafkasLogEndAndInItsLastEpoch(t *testing.T) {
	t.Parallel()
	for end, fs := range map[position]vfs.FS{
		{Index: 1}:                        diskWith(t, withSnapshot(SnapshotID{}, 0), withQuorumState(0, 2)),
		{Index: 1, Term: 2, EndOffset: 2}: returnedLog(t),
	} {
		mustSucceed(t, TakeOver(fs, inspect(t, fs), kafkaIdentity(), testVoter(1)))
		st, _ := storedState(fs, metaDir)
		expectEqual(t, "term", st.term, 2)
		expectList(t, "log start and snapshot", []position{st.base, st.snapshot}, end, end)
		head, err := snapshotHead(fs, filepath.Join(testDir, end.snapshotID().file()))
		if len(head) > 0 || err != nil {
			t.Errorf("expected no voters in the snapshot of a static quorum, got %v, %v", head, err)
		}
	}
}

func TestRejoinNeedsTheBootstrapCheckpointToBeGone(t *testing.T) {
	t.Parallel()
	disk := vfs.NewFault(returnedLog(t), vfs.Rule{Kind: vfs.OpRemove, Name: SnapshotID{}.file(), Err: errPulled})
	expectErrorIs(t, "failed removal", Rejoin(disk, metaDir, kafkaIdentity(), 2), errPulled)
	for range 2 { // the second finds no checkpoint
		mustSucceed(t, Rejoin(disk, metaDir, kafkaIdentity(), 2))
	}
}
