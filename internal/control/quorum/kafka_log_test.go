package quorum

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// segmentOf returns a disk whose only metadata file is a segment with the given batches.
func segmentOf(t *testing.T, batches ...record.Batch) *vfs.Mem {
	t.Helper()
	fs := vfs.NewMem()
	mustSucceed(t, fs.MkdirAll(testDir, 0o755))
	var data []byte
	for _, b := range batches {
		data = append(data, b...)
	}
	mustSucceed(t, vfs.WriteFileAtomic(fs, fmt.Sprintf("%s/%020d.log", testDir, 0), data))
	return fs
}

func TestInspectKafkaAcceptsOnlyAConsistentLogOfKafkas(t *testing.T) {
	t.Parallel()
	led := func(offset int64, epoch, leader int32) record.Batch {
		return controlBatch(offset, epoch, 0, &metadata.LeaderChange{LeaderID: leader})
	}
	registered := func(feature string) record.Batch {
		value, err := metadata.AppendRecord(nil, &metadata.RegisterControllerRecord{
			ControllerID: 1, Features: []metadata.FeatureRange{{Name: feature}},
		}, 0)
		mustSucceed(t, err)
		builder := record.NewBuilder(record.BuilderOptions{})
		mustSucceed(t, builder.Append(1, nil, value, nil))
		b := record.Batch(builder.Bytes())
		b.SetPartitionLeaderEpoch(3)
		return b
	}
	badQuorumState := segmentOf(t, led(0, 1, 1))
	mustSucceed(t, vfs.WriteFileAtomic(badQuorumState, testDir+"/"+quorumStateName, []byte("garbage")))
	const notKafkas = "not Kafka's"
	for name, c := range map[string]struct {
		fs   vfs.FS
		want string
	}{
		"no directory":                  {vfs.NewMem(), notKafkas},
		"never formatted":               {segmentOf(t), notKafkas},
		"Kafka's node 0 led":            {segmentOf(t, led(0, 2, 0)), "quorum epoch 2"},
		"Stele led last":                {segmentOf(t, led(0, 1, 1), led(1, 2, -1)), notKafkas},
		"Kafka led last":                {segmentOf(t, led(0, 1, -1), led(1, 2, 1)), "quorum epoch 2"},
		"no leader, Kafka's features":   {segmentOf(t, registered("unknown.version")), "quorum epoch 3"},
		"no leader, Stele's features":   {segmentOf(t, registered(metadata.FeatureMetadataVersion)), notKafkas},
		"no leader and no registration": {segmentOf(t, controlBatch(0, 1, 0, &metadata.KRaftVersion{})), notKafkas},
		"unknown vote":                  {badQuorumState, quorumStateName},
		"gap":                           {segmentOf(t, led(0, 1, 1), led(2, 1, 1)), "where 1 was expected"},
		"falling epoch":                 {segmentOf(t, led(0, 2, 1), led(1, 1, 1)), "follows epoch 2"},
	} {
		k, err := InspectKafka(c.fs, metaDir, 1)
		got := notKafkas
		if err != nil {
			got = err.Error()
		} else if k != nil {
			got = fmt.Sprint("quorum epoch ", k.QuorumEpoch)
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: expected %q, got %q", name, c.want, got)
		}
	}
}

func TestRejoinNeverForgetsAVoteOfTheCurrentEpoch(t *testing.T) {
	t.Parallel()
	self := identityOf(testVoter(1))
	ownVote := raftIDOf(testVoter(1)) // given in epoch 1
	for leaderEpoch, want := range map[int32][2]uint64{0: {1, ownVote}, 1: {1, ownVote}, 2: {2, 0}} {
		fs, _ := stoppedVoter(t)
		mustSucceed(t, Rejoin(fs, metaDir, self, leaderEpoch))
		if st, _ := storedState(fs, metaDir); [2]uint64{st.term, st.vote} != want {
			t.Errorf("leader epoch %d: expected term and vote %v, got %d and %d", leaderEpoch, want, st.term, st.vote)
		}
	}
}

func segmentName(offset int64) string { return fmt.Sprintf("%020d.log", offset) }

// ledByKafka returns the batch with which a Kafka leader, the first of the voters, starts its epoch.
func ledByKafka(offset int64, epoch int32, voters ...int32) record.Batch {
	change := &metadata.LeaderChange{LeaderID: voters[0]}
	for _, id := range voters {
		change.Voters = append(change.Voters, metadata.Voter{VoterID: id})
	}
	return controlBatch(offset, epoch, 0, change)
}

// recordsAt returns a batch of epoch 1 whose timestamp is 100 times its offset.
func recordsAt(t *testing.T, offset int64, records ...metadata.Record) record.Batch {
	t.Helper()
	return placed(offset, 1, batchOf(t, offset*100, encodedRecords(t, records...)...))
}

// A fileChange prepares a file of the metadata log's directory.
type fileChange func(*testing.T, vfs.FS)

func withFile(name string, data []byte) fileChange {
	return func(t *testing.T, fs vfs.FS) { putFile(t, fs, name, data) }
}

func withSegment(offset int64, batches ...record.Batch) fileChange {
	return withFile(segmentName(offset), slices.Concat(batches...))
}

func withSnapshot(id SnapshotID, timestamp int64, records ...metadata.Record) fileChange {
	return func(t *testing.T, fs vfs.FS) {
		mustSucceed(t, writeSnapshot(fs, testDir, id, timestamp, slices.Values(encodedRecords(t, records...))))
	}
}

// withQuorumState writes quorum-state. Version 1 is that of a dynamic quorum.
func withQuorumState(version int16, epoch int32, voters ...int32) fileChange {
	q := metadata.QuorumState{LeaderID: 1, LeaderEpoch: epoch, VotedID: -1, CurrentVoters: voters, DataVersion: version}
	return withFile(quorumStateName, q.Format())
}

// withRaftState writes the state of node 1 as sole voter in the given term, with any changes.
func withRaftState(term uint64, change ...func(*state)) fileChange {
	return func(t *testing.T, fs vfs.FS) {
		st := initialState(kafkaIdentity(), testVoters(1))
		st.term = term
		for _, f := range change {
			f(&st)
		}
		mustSucceed(t, writeState(fs, testDir, &st))
	}
}

func diskWith(t *testing.T, files ...fileChange) *vfs.Mem {
	t.Helper()
	fs := vfs.NewMem()
	mustSucceed(t, fs.MkdirAll(testDir, 0o755))
	for _, prepare := range files {
		prepare(t, fs)
	}
	return fs
}

// inspection is the files of a directory, and a part of the summary of what must be found in it.
type inspection struct {
	files []fileChange
	want  string
}

func finds(want string, files ...fileChange) inspection { return inspection{files, want} }

func expectInspections(t *testing.T, cases map[string]inspection) {
	t.Helper()
	for name, c := range cases {
		k, err := InspectKafka(diskWith(t, c.files...), metaDir, 1)
		got := "not Kafka's"
		if err != nil {
			got = err.Error()
		} else if k != nil {
			got = fmt.Sprintf("end %d, time %d, quorum epoch %d, voters %v, torn %t, unstarted %t", k.EndOffset,
				k.Timestamp, k.QuorumEpoch, k.Voters, k.Torn != "", k.Unstarted())
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: expected %q, got %q", name, c.want, got)
		}
	}
}

func TestLogWithRaftStateIsKafkasOnlyIfKafkaHasRunSince(t *testing.T) {
	t.Parallel()
	ledIn := func(epoch int32) fileChange { return withSegment(0, ledByKafka(0, epoch, 1)) }
	noVoters := func(s *state) { s.voters = nil }
	resetting := func(s *state) { s.reset = true }
	const stele = "not Kafka's"
	expectInspections(t, map[string]inspection{
		"Kafka led a later epoch":  finds("quorum epoch 6", ledIn(6), withRaftState(5), withQuorumState(0, 6)),
		"Kafka led the same epoch": finds(stele, ledIn(5), withRaftState(5), withQuorumState(0, 6)),
		"Kafka led epoch 0":        finds("end 1,", ledIn(0)),
		"corrupt raft-state": finds(stele, ledIn(6), withQuorumState(0, 6),
			withFile(extension.FileRaftState, []byte("garbage"))),
		"Kafka filled an empty log": finds("quorum epoch 5", ledIn(1),
			withRaftState(5, noVoters), withQuorumState(1, 1)),
		"Stele filled an empty log": finds(stele, ledIn(6), withRaftState(5, noVoters), withQuorumState(0, 1)),
		"Stele has voters":          finds(stele, ledIn(1), withRaftState(5), withQuorumState(1, 1)),
		"Stele is emptying the log": finds(stele, ledIn(1), withRaftState(5, noVoters, resetting),
			withQuorumState(1, 1)),
		"Kafka left the log empty": finds(stele, withRaftState(5, noVoters), withQuorumState(1, 1)),
	})
}

func TestKafkasVotersAndEpochComeFromTheNewestSource(t *testing.T) {
	t.Parallel()
	log := withSegment(0, ledByKafka(0, 1, 1, 2), ledByKafka(1, 3, 3, 4))
	dynamic := withSegment(2, controlBatch(2, 3, 0, &metadata.KRaftVersion{KRaftVersion: 1}),
		controlBatch(3, 3, 0, &metadata.Voters{Voters: testVoters(7)}))
	bootstrap := withFile("../"+bootstrapName, snapshotFile(t, nil))
	expectInspections(t, map[string]inspection{
		"last LeaderChange":           finds("quorum epoch 3, voters [3 4], torn false, unstarted false", log),
		"later vote":                  finds("quorum epoch 4, voters [5]", log, withQuorumState(0, 4, 5)),
		"quorum-state without voters": finds("quorum epoch 3, voters [3 4]", log, withQuorumState(0, 2)),
		"dynamic quorum":              finds("voters [7]", log, dynamic, withQuorumState(0, 4, 5)),
		"only formatted":              finds("unstarted true", bootstrap),
		"formatted, in epoch 0":       finds("unstarted false", bootstrap, withQuorumState(0, 0)),
	})
}

func TestKafkasLogIsReadFromItsNewestSnapshotOn(t *testing.T) {
	t.Parallel()
	led := ledByKafka(0, 1, 1)
	afterLed := func(b record.Batch) fileChange { return withSegment(0, led, placed(1, 1, b)) }
	log, five := withSegment(0, led), SnapshotID{5, 1}
	expectInspections(t, map[string]inspection{
		"records":  finds("end 2, time 100,", afterLed(recordsAt(t, 1, latestVersion))),
		"snapshot": finds("end 5, time 77,", log, withSnapshot(SnapshotID{}, 3), withSnapshot(five, 77)),
		"other files": finds("end 1,", log, withFile("gc.log", batchOf(t, 0, undecodable)),
			withFile(strings.Repeat("x", segmentNameLength), batchOf(t, 0, undecodable))),
		"unknown control record":        finds("end 2,", afterLed(record.NewControlBatch(0, laterControl))),
		"control record without a type": finds("offset 1: ", afterLed(badControlKey(t))),
		"undecodable control record":    finds("offset 1: ", afterLed(record.NewControlBatch(0, badControlValue))),
		"undecodable record":            finds("offset 1: ", afterLed(batchOf(t, 0, undecodable))),
		"contradictory record": finds("RemoveTopicRecord at offset 2:",
			afterLed(recordsAt(t, 1, latestVersion, contradiction))),
		"damaged bootstrap checkpoint": finds("no footer", log, withFile(SnapshotID{}.file(), nil)),
		"damaged snapshot":             finds("no footer", log, withFile(five.file(), nil)),
		"undecodable snapshot": finds(undecodableText, log,
			withFile(five.file(), snapshotFile(t, [][]byte{undecodable}))),
		"contradictory snapshot": finds("RemoveTopicRecord at offset 4:", log, withSnapshot(five, 0, contradiction)),
	})
}

func TestDamageIsATornWriteUnlessANewerIntactBatchFollows(t *testing.T) {
	t.Parallel()
	damaged := recordsAt(t, 1, latestVersion)
	damaged[len(damaged)-1]++
	followedBy := func(batches ...record.Batch) fileChange {
		return withSegment(0, append([]record.Batch{ledByKafka(0, 1, 1), damaged}, batches...)...)
	}
	const torn, rejected = "torn true", "metadata log of Apache Kafka"
	expectInspections(t, map[string]inspection{
		"nothing":                finds(torn, followedBy()),
		"another damaged batch":  finds(torn, followedBy(damaged)),
		"an older batch":         finds(torn, followedBy(ledByKafka(0, 1, 1))),
		"a batch at the log end": finds(rejected, followedBy(recordsAt(t, 1, latestVersion))),
		"a later batch":          finds(rejected, followedBy(recordsAt(t, 2, latestVersion))),
		"a later empty batch": finds(rejected,
			followedBy(record.EmptyBatch(recordsAt(t, 2, latestVersion)), damaged)),
	})
}

// firstReadOf exempts the first attempt to read a file whose errors are reported by a later one.
func firstReadOf(name string) exemption {
	return func(op vfs.Operation, repeats int) bool { return filepath.Base(op.Name) == name && repeats == 0 }
}

// returnedLog returns a directory with each kind of file, which Kafka has used after Stele.
func returnedLog(t *testing.T) *vfs.Mem {
	t.Helper()
	return diskWith(t, withSegment(0, recordsAt(t, 0, latestVersion), ledByKafka(1, 2, 1), record.Batch("torn")),
		withSnapshot(SnapshotID{}, 0), withSnapshot(SnapshotID{1, 1}, 0, latestVersion), withRaftState(1),
		withQuorumState(0, 2, 1))
}

func TestInspectKafkaReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	failEachOperationOf(t, returnedLog(t), firstReadOf(quorumStateName), func(fs vfs.FS) error {
		_, err := InspectKafka(fs, metaDir, 1)
		return err
	})
}

func TestTakeOverNeedsThisDiskAsTheOnlyVoterOfABootstrappedCluster(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		log  KafkaLog
		want string
	}{
		"this disk": {KafkaLog{VoterSet: testVoters(1)}, ""},
		"other voters": {KafkaLog{Voters: []int32{1, 2}, VoterSet: testVoters(1, 2)},
			"the quorum has the voters 1, 2:"},
		"other disk":     {KafkaLog{VoterSet: []Voter{withNewDisk(testVoter(1))}}, "this is not the disk that voted"},
		"never finished": {KafkaLog{EndOffset: 1, Image: metadata.EmptyImage()}, "first start was not finished"},
	} {
		found := c.log.Problems(kafkaIdentity())
		if len(found) != min(len(c.want), 1) || !strings.Contains(strings.Join(found, ""), c.want) {
			t.Errorf("%s: expected only the problem %q, got %q", name, c.want, found)
		}
	}
}
