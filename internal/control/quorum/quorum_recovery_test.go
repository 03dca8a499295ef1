package quorum

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestRecoveredQuorumKeepsTheMetadataUnderANewIdentity(t *testing.T) {
	t.Parallel()
	fs, before := stoppedVoter(t)
	copied, err := ReadCopy(fs, metaDir)
	mustSucceed(t, err)
	if copied.EndOffset != before.Offset()+1 || copied.Epoch != 1 || copied.Timestamp == 0 {
		t.Fatalf("expected a copy of epoch 1 that ends at %d and has a timestamp, got %+v", before.Offset()+1, copied)
	}
	copied.Epoch, copied.KRaftVersion = metadata.EpochsPerGeneration, 1
	voter := withNewDisk(testVoter(1))
	mustSucceed(t, Recover(fs, metaDir, identityOf(voter), voter, copied))

	o := hostOptions(fs, Config{})
	var foreign *ForeignDiskError
	if _, err := OpenCore(o); !errors.As(err, &foreign) {
		t.Fatalf("expected a ForeignDiskError for the old identity, got %v", err)
	}
	o.Identity = identityOf(voter)
	c, err := OpenCore(o)
	mustSucceed(t, err)
	defer c.Close(nil)
	mustSucceed(t, c.Begin())
	if s := c.Status(); !s.Active || s.LeaderEpoch != copied.Epoch+1 || c.kraftVersion.Load() != 1 {
		t.Fatalf("expected an active controller of epoch %d with kraft.version 1, got %+v", copied.Epoch+1, s)
	}
	sameImage(t, before, c.Committed())
}

func TestResetKeepsOnlyTheEpoch(t *testing.T) {
	t.Parallel()
	fs, _ := stoppedVoter(t)
	self := identityOf(withNewDisk(testVoter(1)))
	mustSucceed(t, Reset(fs, metaDir, self))
	if st, _ := storedState(fs, metaDir); st.term != 1 || st.vote != 0 || len(st.voters) > 0 || st.reset {
		t.Errorf("expected epoch 1, no vote, no voters and a finished reset, got %+v", st)
	}
	if id, ok := StoredDirectoryID(fs, metaDir); !ok || id != self.DirectoryID {
		t.Errorf("expected the directory ID %s, got %s", self.DirectoryID, id)
	}
	if copied, err := ReadCopy(fs, metaDir); copied != nil || err != nil {
		t.Errorf("expected no metadata, got %+v, %v", copied, err)
	}
}

func TestCopyIgnoresTheLogOfAnInterruptedReset(t *testing.T) {
	t.Parallel()
	fs, _ := stoppedVoter(t)
	changeState(t, fs, func(s *state) { s.reset = true })
	if copied, err := ReadCopy(fs, metaDir); copied != nil || err != nil {
		t.Errorf("expected no metadata, got %+v, %v", copied, err)
	}
}

func TestSoleVoterIsRecognizedWithAndWithoutRaftState(t *testing.T) {
	t.Parallel()
	withVoters := func(voters ...Voter) vfs.FS {
		fs, _ := stoppedVoter(t)
		changeState(t, fs, func(s *state) { s.voters = voters })
		return fs
	}
	without := func(names ...string) vfs.FS {
		fs, _ := stoppedVoter(t)
		for _, name := range names {
			mustSucceed(t, fs.Remove(filepath.Join(testDir, name)))
		}
		return fs
	}
	for name, c := range map[string]struct {
		fs   vfs.FS
		node int32
		want bool
	}{
		"only voter":                    {withVoters(testVoter(1)), 1, true},
		"one of two":                    {withVoters(testVoters(1, 2)...), 1, false},
		"another node is the voter":     {withVoters(testVoter(2)), 1, false},
		"empty disk":                    {vfs.NewMem(), 1, false},
		"quorum-state names this node":  {without(extension.FileRaftState), 1, true},
		"quorum-state names another":    {without(extension.FileRaftState), 2, false},
		"no other controller is on log": {without(extension.FileRaftState, quorumStateName), 1, true},
	} {
		if got := SoleVoter(c.fs, metaDir, c.node); got != c.want {
			t.Errorf("%s: expected %v, got %v", name, c.want, got)
		}
	}
}

func TestOnlyALaterGenerationWithOtherVotersSupersedesAQuorum(t *testing.T) {
	t.Parallel()
	m := NewPeerTransport(PeerTransportOptions{Identity: identityOf(testVoter(1))})
	defer m.Close()
	type response = extension.QuorumPeerResponse
	for name, c := range map[string]struct {
		change func(ours *Status, theirs *response)
		want   bool
	}{
		"recovered quorum":   {func(*Status, *response) {}, true},
		"another cluster":    {func(_ *Status, r *response) { r.ClusterID = "another" }, false},
		"same generation":    {func(s *Status, _ *response) { s.LeaderEpoch = metadata.EpochsPerGeneration }, false},
		"a voter in common":  {func(_ *Status, r *response) { r.Voters = encodeVoters(testVoters(2, 4)) }, false},
		"this node is empty": {func(s *Status, _ *response) { s.Voters = nil }, false},
	} {
		ours := &Status{LeaderEpoch: 7, Voters: testVoters(1, 2, 3)}
		theirs := &response{
			ClusterID: "test-cluster", LeaderEpoch: metadata.EpochsPerGeneration + 1,
			Voters: encodeVoters([]Voter{withNewDisk(testVoter(2))}),
		}
		c.change(ours, theirs)
		var superseded *SupersededError
		if err := m.checkNotSuperseded(ours, "c2:9002", theirs); errors.As(err, &superseded) != c.want {
			t.Errorf("%s: expected a SupersededError: %v, got %v", name, c.want, err)
		}
	}
}

func TestCopyEndsWhereTheNextStartWould(t *testing.T) {
	t.Parallel()
	recorded := position{Index: 2, Term: 1, EndOffset: 5}
	state := withRaftState(1, func(s *state) { s.base, s.snapshot, s.commit = recorded, recorded, 2 })
	snapshot := func(end int64) fileChange { return withSnapshot(SnapshotID{end, 1}, 0, latestVersion) }
	copied, err := ReadCopy(diskWith(t, state, snapshot(5), snapshot(9)), metaDir)
	if err != nil || copied == nil || copied.EndOffset != 5 {
		t.Errorf("expected a copy of the snapshot at 5, which raft-state names, got %+v, %v", copied, err)
	}
	if copied, err := ReadCopy(vfs.NewMem(), metaDir); copied != nil || err != nil {
		t.Errorf("expected no copy and no error without a directory, got %+v, %v", copied, err)
	}
	_, err = ReadCopy(diskWith(t, state, withFile(recorded.snapshotID().file(), nil)), metaDir)
	if text := errorText(err); !strings.Contains(text, "no footer") || strings.Contains(text, "Kafka") {
		t.Errorf("expected an error about the snapshot that does not name Kafka, got %v", err)
	}
}

func TestReadCopyReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	exempt := func(op vfs.Operation, repeats int) bool {
		// The second read of raft-state matters only if the first has found it to be current.
		secondState := filepath.Base(op.Name) == extension.FileRaftState && repeats == 1
		return secondState || firstReadOf(quorumStateName)(op, repeats)
	}
	failEachOperationOf(t, returnedLog(t), exempt, func(fs vfs.FS) error {
		_, err := ReadCopy(fs, metaDir)
		return err
	})
}

func TestRecoverReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	mem, _ := stoppedVoter(t)
	copied, err := ReadCopy(mem, metaDir)
	mustSucceed(t, err)
	voter := withNewDisk(testVoter(1))
	failEachOperationOf(t, mem, leftToTheLog, func(fs vfs.FS) error {
		return Recover(fs, metaDir, identityOf(voter), voter, copied)
	})
}

func TestNextStartCompletesAnInterruptedReset(t *testing.T) {
	t.Parallel()
	mem, _ := stoppedVoter(t)
	voter := withNewDisk(testVoter(1))
	disk := vfs.NewFault(mem, vfs.Rule{Kind: vfs.OpReadDir, Err: errPulled})
	expectErrorIs(t, "reset", Reset(disk, metaDir, identityOf(voter)), errPulled)
	s, err := openTest(mem, voter)
	mustSucceed(t, err)
	expectEqual(t, "log end", s.endOffset(), 0)
	mustSucceed(t, s.close())
}

func TestSoleVoterConsidersTheEndOfTheLog(t *testing.T) {
	t.Parallel()
	bootstrapped := recordsAt(t, 0, latestVersion)
	added := withSegment(0, bootstrapped, controlBatch(1, 1, 0, &metadata.Voters{Voters: testVoters(1, 2)}))
	registered := func(id int32) fileChange {
		return withSegment(0, bootstrapped, recordsAt(t, 1, &metadata.RegisterControllerRecord{ControllerID: id}))
	}
	for name, c := range map[string]struct {
		fs   vfs.FS
		want bool
	}{
		"voter added after the snapshot": {diskWith(t, added, withRaftState(1)), false},
		"empty log":                      {diskWith(t, withRaftState(1)), true},
		"only this node is registered":   {diskWith(t, registered(1)), true},
		"another node is registered":     {diskWith(t, registered(2)), false},
	} {
		expectEqual(t, name, SoleVoter(c.fs, metaDir, 1), c.want)
	}
}
