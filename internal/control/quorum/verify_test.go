package quorum

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// stoppedVoter returns the disk of a sole voter that has bootstrapped a cluster and has stopped, and its metadata.
func stoppedVoter(t *testing.T) (*vfs.Mem, *metadata.Image) {
	t.Helper()
	fs := vfs.NewMem()
	formatHost(t, fs)
	c, err := OpenCore(hostOptions(fs, Config{}))
	mustSucceed(t, err)
	mustSucceed(t, c.Begin())
	mustSucceed(t, c.Close(nil))
	return fs, c.Committed()
}

func TestVerifyNamesEachKindOfDamage(t *testing.T) {
	t.Parallel()
	type damage func(t *testing.T, fs vfs.FS, img *metadata.Image)
	// snapshot writes the image without its last records, at an offset relative to the log end.
	snapshot := func(offset int64, lacks int) damage {
		return func(t *testing.T, fs vfs.FS, img *metadata.Image) {
			values, err := img.Encoded()
			mustSucceed(t, err)
			id := SnapshotID{EndOffset: img.Offset() + 1 + offset, Epoch: 1}
			mustSucceed(t, writeSnapshot(fs, testDir, id, 0, slices.Values(values[:len(values)-lacks])))
		}
	}
	garbage := func(name string) damage {
		return func(t *testing.T, fs vfs.FS, _ *metadata.Image) {
			mustSucceed(t, vfs.WriteFileAtomic(fs, filepath.Join(testDir, name), []byte("garbage")))
		}
	}
	inState := func(change func(*state)) damage {
		return func(t *testing.T, fs vfs.FS, _ *metadata.Image) { changeState(t, fs, change) }
	}
	// appended adds a batch with a valid CRC and one record.
	appended := func(value []byte) damage {
		return func(t *testing.T, fs vfs.FS, _ *metadata.Image) {
			s, err := openTest(fs, testVoter(1))
			mustSucceed(t, err)
			b := record.NewBuilder(record.BuilderOptions{})
			mustSucceed(t, b.Append(1, nil, value, nil))
			mustSucceed(t, s.save(nil, []*pb.Entry{{Index: new(s.runs.next), Term: new(uint64(1)), Data: b.Bytes()}}))
			mustSucceed(t, s.close())
		}
	}
	unknownTopic, err := metadata.AppendRecord(nil, &metadata.RemoveTopicRecord{}, 0)
	mustSucceed(t, err)
	badSnapshot := SnapshotID{EndOffset: 1, Epoch: 1}.file()
	for name, c := range map[string]struct {
		damage  []damage
		want    string // part of the only problem's file and text, or "" for none
		noImage bool
	}{
		"intact log":              {},
		"snapshot of the log":     {damage: []damage{snapshot(0, 0)}},
		"snapshot beyond the log": {damage: []damage{snapshot(5, 0)}},
		"snapshot that differs":   {damage: []damage{snapshot(0, 1)}, want: "the log up to there comes to"},
		"snapshot inside a batch": {damage: []damage{snapshot(-1, 0)}, want: "does not end between two batches"},
		"corrupt snapshot":        {damage: []damage{garbage(badSnapshot)}, want: badSnapshot},
		"corrupt raft-state":      {damage: []damage{garbage(extension.FileRaftState)}, want: "not a quorum state"},
		"corrupt quorum-state":    {damage: []damage{garbage(quorumStateName)}, want: quorumStateName},
		"undecodable record":      {damage: []damage{appended([]byte{0xff})}, want: "batch", noImage: true},
		"contradictory record":    {damage: []damage{appended(unknownTopic)}, want: "batch", noImage: true},
		"only the first bad record is reported": {
			damage: []damage{appended(unknownTopic), appended(unknownTopic)}, want: "batch", noImage: true,
		},
		"snapshot after a bad record": {damage: []damage{appended(unknownTopic), snapshot(1, 0)}, want: "batch"},
		"missing snapshot": {
			damage: []damage{inState(func(s *state) { s.snapshot = position{Index: 2, Term: 1, EndOffset: 1} })},
			want:   "is not there",
		},
		"log ends below the snapshot": {
			damage: []damage{inState(func(s *state) { s.snapshot.EndOffset = 1000 })},
			want:   "below the newest snapshot",
		},
		"raft-state of an earlier epoch": {
			damage: []damage{inState(func(s *state) { s.term = 0 })}, want: "it is of epoch 0, the log of 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			fs, written := stoppedVoter(t)
			for _, apply := range c.damage {
				apply(t, fs, written)
			}
			img, problems, err := Verify(fs, testDir)
			mustSucceed(t, err)
			switch {
			case c.want == "" && len(problems) > 0:
				t.Errorf("expected no problem, got %+v", problems)
			case c.want != "" && (len(problems) != 1 || !strings.Contains(problems[0].File+problems[0].Text, c.want)):
				t.Errorf("expected one problem with %q, got %+v", c.want, problems)
			}
			if (img == nil) != c.noImage {
				t.Fatalf("expected the image to be missing: %v, but it is missing: %v", c.noImage, img == nil)
			}
			if img != nil {
				sameImage(t, written, img)
			}
		})
	}
}

func TestVerifySnapshotRejectsUndecodableRecords(t *testing.T) {
	t.Parallel()
	fs, _ := stoppedVoter(t)
	mustSucceed(t, VerifySnapshot(fs, filepath.Join(metaDir, bootstrapName)))
	id := SnapshotID{EndOffset: 1, Epoch: 1}
	mustSucceed(t, writeSnapshot(fs, testDir, id, 0, slices.Values([][]byte{{0xff}})))
	if err := VerifySnapshot(fs, filepath.Join(testDir, id.file())); err == nil {
		t.Fatal("expected an error for a snapshot with an undecodable record")
	}
}

func TestSnapshotNeedsAHeaderFirstAndAFooterLast(t *testing.T) {
	t.Parallel()
	header := record.NewControlBatch(0, controlRecord(&metadata.SnapshotHeader{}))
	footer := record.NewControlBatch(0, controlRecord(&metadata.SnapshotFooter{}))
	data := record.Batch(dataEntry(t, 1, 1).GetData())
	for want, batches := range map[string][]record.Batch{
		"no error":           {header, data, footer},
		"no header":          {data, footer},
		"at the start":       {footer},
		"no footer":          {header, data},
		"follows the footer": {header, footer, data},
	} {
		var file []byte
		for offset, b := range batches {
			b.SetBaseOffset(int64(offset))
			file = append(file, b...)
		}
		if err := walkSnapshot(file, func([]byte) error { return nil }); !strings.Contains(errorText(err), want) {
			t.Errorf("expected %q, got %v", want, err)
		}
	}
}

func TestSnapshotOfSeveralBatchesReadsBackUnchanged(t *testing.T) {
	t.Parallel()
	_, fs := newStorage(t)
	var written, read [][]byte
	for i := range 2*snapshotBatchRecords + 1 {
		written = append(written, []byte{byte(i), byte(i >> 8)})
	}
	written = append(written, make([]byte, snapshotBatchBytes), []byte{1})
	id := SnapshotID{EndOffset: 1, Epoch: 1}
	mustSucceed(t, writeSnapshot(fs, testDir, id, 0, slices.Values(written)))
	mustSucceed(t, readSnapshot(fs, filepath.Join(testDir, id.file()), func(value []byte) error {
		read = append(read, slices.Clone(value))
		return nil
	}))
	if !slices.EqualFunc(written, read, slices.Equal) {
		t.Fatalf("expected the %d records that were written, got %d that differ", len(written), len(read))
	}
}

func TestFailedSnapshotWriteLeavesNoFile(t *testing.T) {
	t.Parallel()
	_, fs := newStorage(t)
	before := len(entriesOf(t, fs))
	err := writePart(fs, testDir, SnapshotID{EndOffset: 1}, func(func([]byte) error) error { return errShort })
	if after := len(entriesOf(t, fs)); err == nil || after != before {
		t.Fatalf("expected an error and still %d files, got %v and %d", before, err, after)
	}
}

// expectVerifications compares the start of a summary of what Verify finds in each directory.
func expectVerifications(t *testing.T, cases map[string]inspection) {
	t.Helper()
	for name, c := range cases {
		img, problems, err := Verify(diskWith(t, c.files...), testDir)
		mustSucceed(t, err)
		got := "no image"
		if img != nil {
			got = "a=" + configOf(img, "a")
		}
		got += fmt.Sprintf(", %d problems", len(problems))
		for _, p := range problems {
			got += fmt.Sprintf(", at %d: %s", p.Offset, p.Text)
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: expected %q, got %q", name, c.want, got)
		}
	}
}

// snapshotWithValue writes a snapshot of epoch 1 in which the topic a has the value.
func snapshotWithValue(end int64, value string) fileChange {
	return withSnapshot(SnapshotID{end, 1}, 0, topicConfig("a", value))
}

func TestVerifyContinuesFromASnapshotWhereTheLogCannotBeReplayed(t *testing.T) {
	t.Parallel()
	set := func(offset int64, value string) record.Batch { return recordsAt(t, offset, topicConfig("a", value)) }
	bad := func(offset int64) record.Batch { return placed(offset, 1, batchOf(t, 0, undecodable, undecodable)) }
	expectVerifications(t, map[string]inspection{
		"log from 0": finds("a=2, 0 problems", withSegment(0, set(0, "1"), set(1, "2"))),
		"no start":   finds("no image, 0 problems", withSegment(5, set(5, "1"))),
		"log from a snapshot": finds("a=3, 0 problems", withSegment(5, set(5, "1"), set(6, "3")),
			snapshotWithValue(6, "2")),
		"retired snapshot below the log": finds("a=3, 0 problems", withSegment(5, set(5, "3")),
			snapshotWithValue(2, "1"), withSnapshot(SnapshotID{5, 1}, 0, topicConfig("a", "2"), topicConfig("b", "1")),
			withSnapshot(SnapshotID{6, 1}, 0, topicConfig("a", "3"), topicConfig("b", "1"))),
		"snapshot after a gap": finds("a=2, 0 problems", withSegment(0, set(0, "1")), snapshotWithValue(9, "2")),
		"open transaction": finds("a=1, 0 problems",
			withSegment(0, set(0, "1"), recordsAt(t, 1, &metadata.BeginTransactionRecord{}), set(2, "2"))),
		"two bad records in one batch": finds("no image, 1 problems, at 2: RemoveTopicRecord at offset 2:",
			withSegment(0, set(0, "1"), recordsAt(t, 1, latestVersion, contradiction, contradiction))),
		"snapshot after damage":         finds("a=2, 1 problems", withSegment(0, bad(0)), snapshotWithValue(2, "2")),
		"snapshot after damage and gap": finds("a=2, 1 problems", withSegment(0, bad(0)), snapshotWithValue(9, "2")),
		"first snapshot after damage":   finds("a=2, 1 problems", withSegment(5, bad(5)), snapshotWithValue(7, "2")),
		"first snapshot inside damage": finds("no image, 1 problems",
			withSegment(5, bad(5)), snapshotWithValue(6, "2")),
		"snapshot inside the first batch": finds("a=1, 1 problems, at 1: it does not end between two batches",
			withSegment(0, recordsAt(t, 0, latestVersion, latestVersion), set(2, "1")), snapshotWithValue(1, "1")),
	})
}

func TestVerifyComparesRaftStateWithTheLogUnlessKafkaHasLedSince(t *testing.T) {
	t.Parallel()
	log := withSegment(0, recordsAt(t, 0, topicConfig("a", "1")))
	names := func(end int64, commit uint64) fileChange {
		return withRaftState(1, func(s *state) {
			s.snapshot, s.commit = position{Index: 2, Term: 1, EndOffset: end}, commit
		})
	}
	const missing = "a=, 1 problems, at 9: the snapshot"
	expectVerifications(t, map[string]inspection{
		"log ends at the snapshot":     finds("a=1, 0 problems", log, names(1, 3), snapshotWithValue(1, "1")),
		"snapshot beyond the log":      finds("a=2, 0 problems", log, names(9, 3), snapshotWithValue(9, "2")),
		"Kafka led the same epoch":     finds(missing, withSegment(0, ledByKafka(0, 1, 1)), names(9, 2)),
		"Kafka's node 0 has led since": finds("a=, 0 problems", withSegment(0, ledByKafka(0, 2, 0)), names(9, 2)),
		"snapshot of a later epoch": finds("a=, 1 problems, at -1: it is of epoch 1, the log of 5", log,
			withRaftState(1), withSnapshot(SnapshotID{9, 5}, 0)),
	})
}

func TestVerifyReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	mem := returnedLog(t)
	withSnapshot(SnapshotID{2, 2}, 0, latestVersion)(t, mem)
	failEachOperationOf(t, mem, nil, func(fs vfs.FS) error {
		_, _, err := Verify(fs, testDir)
		return err
	})
}

func TestVerifySnapshotLeavesTheFileNameToItsCaller(t *testing.T) {
	t.Parallel()
	err := VerifySnapshot(diskWith(t, withFile("empty", nil)), filepath.Join(testDir, "empty"))
	expectEqual(t, "error", errorText(err), "no footer")
}
