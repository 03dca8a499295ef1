package quorum

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// formers returns an unconnected Formation for each ID.
func formers(ids ...int32) map[int32]*Formation {
	all := map[int32]*Formation{}
	for _, id := range ids {
		all[id] = former(testVoter(id), ids...)
	}
	return all
}

func former(self Voter, ids ...int32) *Formation {
	return NewFormation(func() Voter { return self }, ids)
}

// deliver passes one Formation's current statement to another.
func deliver(to, from *Formation) {
	self := from.self()
	to.Observe(identityOf(self), from.Statement())
}

// A voter agrees only when all others report the same complete voter set.
func TestFormationWaitsForAllStatements(t *testing.T) {
	t.Parallel()
	f := formers(1, 2, 3)
	deliver(f[1], f[2])
	if f[1].agreed() != nil {
		t.Error("two of three are enough")
	}
	deliver(f[1], f[3])
	if f[1].agreed() != nil {
		t.Error("nobody has stated the whole set yet")
	}
	for _, from := range []int32{1, 3} {
		deliver(f[2], f[from])
	}
	deliver(f[1], f[2])
	if f[1].agreed() != nil {
		t.Error("voter 3 has not stated the whole set yet")
	}
	for _, from := range []int32{1, 2} {
		deliver(f[3], f[from])
	}
	deliver(f[1], f[3])
	if got := members(f[1].agreed()); got != members(testVoters(1, 2, 3)) {
		t.Errorf("agreed on %s", got)
	}
}

// A persisted voter set is adopted even if the third voter is down.
func TestFormationAdoptsPersistedSet(t *testing.T) {
	t.Parallel()
	f := formers(1, 2, 3)
	f[1].result, f[1].written = testVoters(1, 2, 3), true
	deliver(f[2], f[1])
	if got := members(f[2].agreed()); got != members(testVoters(1, 2, 3)) {
		t.Errorf("agreed on %q", got)
	}
}

// Wiping a disk during formation cannot produce two voter sets, because a voter that has agreed keeps reporting its
// set.
func TestFormationNeverAgreesOnTwoSets(t *testing.T) {
	t.Parallel()
	f := formers(1, 2, 3)
	for a := range f {
		for b := range f {
			if a != b {
				deliver(f[a], f[b])
			}
		}
	}
	for b := range f {
		if b != 1 {
			deliver(f[1], f[b])
		}
	}
	f[1].result = f[1].agreed()
	if f[1].result == nil {
		t.Fatal("all have heard all, and no set is agreed on")
	}
	emptied := testVoter(3)
	emptied.VoterDirectoryID = kafka.UUID{15: 99}
	late := f[3]
	f[3] = former(emptied, 1, 2, 3)
	for range 3 {
		for a := range f {
			for b := range f {
				if a != b {
					deliver(f[a], f[b])
				}
			}
		}
	}
	if f[2].agreed() != nil || f[3].agreed() != nil {
		t.Errorf("voter 2 agrees on %q, voter 3 on %q, voter 1 has %q", members(f[2].agreed()), members(f[3].agreed()),
			members(f[1].result))
	}
	// A delayed statement from the old directory is ignored.
	deliver(f[2], late)
	if got := f[2].voters[3].voter.VoterDirectoryID; got != emptied.VoterDirectoryID {
		t.Errorf("voter 2 believes in directory %s of voter 3 again", got)
	}
	// Once voter 1 has persisted its set, the new directory is rejected.
	f[1].written = true
	deliver(f[3], f[1])
	var rejected *EmptiedDiskError
	if !errors.As(f[3].rejected, &rejected) || rejected.Voter != 1 {
		t.Errorf("the emptied disk: %v", f[3].rejected)
	}
}

// Statements from unlisted nodes, or with a mismatched identity, are ignored.
func TestFormationIgnoresUnlistedNodes(t *testing.T) {
	t.Parallel()
	f := formers(1, 2, 3)
	stranger := former(testVoter(4), 4)
	deliver(f[1], stranger)
	f[1].Observe(identityOf(testVoter(2)), Statement{Self: encodeVoters(testVoters(3))})
	f[1].Observe(identityOf(testVoter(2)), Statement{Self: []byte{1, 2, 3}})
	if len(f[1].voters) != 0 {
		t.Errorf("heard: %v", f[1].voters)
	}
}

// The marker exists only until the quorum is formed. A directory with neither marker nor state does not form again.
func TestFormingMark(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	if err := fs.MkdirAll(metaDir, 0o755); err != nil {
		t.Fatal(err)
	}
	state := func(want bool) {
		t.Helper()
		if got, err := Forming(fs, metaDir); err != nil || got != want {
			t.Errorf("forming: %v %v, want %v", got, err, want)
		}
	}
	state(false)
	if err := MarkForming(fs, metaDir); err != nil {
		t.Fatal(err)
	}
	state(true)
	self := testVoter(1)
	err := Format(FormatOptions{
		FS: fs, Dir: metaDir, Identity: identityOf(self), Voters: testVoters(1, 2, 3),
		Bootstrap: metadata.BootstrapRecords(metadata.LevelLatest),
	})
	if err != nil {
		t.Fatal(err)
	}
	// After a crash here, the next start removes the marker.
	state(false)
	if _, err := fs.Stat(partitionDir(metaDir) + "/" + extension.FileQuorumForming); err == nil {
		t.Error("the mark is still there")
	}
}

// An empty or undecodable voter set makes a peer wait instead of failing, since a rejection would permanently cost it
// its vote.
func TestFormationIgnoresEmptyVoterSet(t *testing.T) {
	t.Parallel()
	for _, stated := range [][]byte{nil, encodeVoters(nil), {1, 2, 3}} {
		f := formers(1, 2)[1]
		two := testVoter(2)
		f.Observe(identityOf(two), Statement{Voters: stated, Formed: true, Self: encodeVoters([]Voter{two})})
		if f.rejected != nil || f.agreed() != nil {
			t.Errorf("stated %x: rejected %v, agreed on %q", stated, f.rejected, members(f.agreed()))
		}
	}
}

// Two of three voters never form a quorum without the third.
func TestFormationRequiresAllVoters(t *testing.T) {
	t.Parallel()
	f := formers(1, 2, 3)
	for range 3 {
		deliver(f[1], f[2])
		deliver(f[2], f[1])
	}
	if f[1].agreed() != nil || f[2].agreed() != nil || f[1].candidate() != nil {
		t.Errorf("two of three agree on %q and %q, and state %x", members(f[1].agreed()), members(f[2].agreed()),
			f[1].candidate())
	}
}

func TestEmptiedDiskIsRejectedByAFormedQuorum(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		from     int32
		voters   []int32
		formed   bool
		rejected bool
	}{
		"initial voter knows the old disk": {2, []int32{1, 2, 3}, true, true},
		"initial voter has only proposed":  {2, []int32{1, 2, 3}, false, false},
		"later voter knows the old disk":   {4, []int32{1, 4}, true, true},
		"later voter has only proposed":    {4, []int32{1, 4}, false, false},
		"later voter never knew this node": {4, []int32{4}, true, false},
	} {
		f := former(withNewDisk(testVoter(1)), 1, 2, 3)
		f.Observe(identityOf(testVoter(c.from)), Statement{
			Voters: encodeVoters(testVoters(c.voters...)), Formed: c.formed, Self: encodeVoters(testVoters(c.from)),
		})
		var emptied *EmptiedDiskError
		if voters, _, err := f.Decide(); voters != nil || errors.As(err, &emptied) != c.rejected {
			t.Errorf("%s: expected no voters and a rejection: %v, got %v, %v", name, c.rejected, voters, err)
		}
	}
}

func TestFormationSaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	f := formers(1, 2)
	expect := func(want string) {
		t.Helper()
		if _, got, _ := f[1].Decide(); !strings.HasPrefix(got, want) || (got == "") != (want == "") {
			t.Fatalf("expected to wait for %q, got %q", want, got)
		}
	}
	expect("voter 2 has not responded yet")
	deliver(f[1], f[2])
	expect("voter 2 has not reached all voters yet")
	deliver(f[2], former(withNewDisk(testVoter(1)), 1, 2))
	deliver(f[1], f[2])
	expect("voter 2 would form the quorum of")
	deliver(f[2], f[1])
	deliver(f[1], f[2])
	expect("")
	f[1].MarkWritten()
	if !f[1].Statement().Formed {
		t.Fatal("expected the statement to say that the voters are stored")
	}
}

func TestFormingMarkerKeepsTheInitialVoters(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	expect := func(when string, want ...Voter) {
		t.Helper()
		if got, err := FormingVoters(fs, metaDir); err != nil || members(got) != members(want) {
			t.Fatalf("%s, expected the voters %q, got %q, %v", when, members(want), members(got), err)
		}
	}
	expect("without a marker")
	mustSucceed(t, MarkForming(fs, metaDir))
	expect("with a marker without voters")
	mustSucceed(t, MarkFormingWith(fs, metaDir, testVoters(1, 2)))
	expect("with a marker with voters", testVoters(1, 2)...)
	for _, digits := range []string{"not hexadecimal", "01"} {
		marker := testDir + "/" + extension.FileQuorumForming
		mustSucceed(t, vfs.WriteFileAtomic(fs, marker, []byte(formingVotersPrefix+digits)))
		var corrupt *CorruptStateError
		if _, err := FormingVoters(fs, metaDir); !errors.As(err, &corrupt) {
			t.Errorf("expected a CorruptStateError for the voters %q, got %v", digits, err)
		}
	}
}

func TestFormingMarkerReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	// If raft-state cannot be found, the directory is still forming; Format then reports the error.
	exceptState := func(op vfs.Operation, _ int) bool { return strings.HasSuffix(op.Name, extension.FileRaftState) }
	failEachOperationOf(t, formattedDisk(t, 1), exceptState, func(fs vfs.FS) error {
		if err := MarkForming(fs, metaDir); err != nil {
			return err
		}
		forming, err := Forming(fs, metaDir)
		expectEqual(t, "a formatted directory is forming", forming, false)
		return err
	})
}

func TestFormingMarkerWithDigitsAfterTheVotersIsCorrupt(t *testing.T) {
	t.Parallel()
	fs := vfs.NewMem()
	mustSucceed(t, MarkForming(fs, metaDir))
	putFile(t, fs, extension.FileQuorumForming, fmt.Appendf(nil, "voters=%x0", encodeVoters(testVoters(1))))
	_, err := FormingVoters(fs, metaDir)
	expectErrorText(t, "voters", err, "is corrupt")
}

func TestOrderOfTheConfiguredVotersDoesNotMatter(t *testing.T) {
	t.Parallel()
	ids := []int32{2, 1}
	one, two := former(testVoter(1), ids...), former(testVoter(2), 1, 2)
	expectList(t, "the caller's list", ids, 2, 1)
	deliver(one, two)
	deliver(two, one)
	expectList(t, "proposed voters", one.Statement().Voters, two.Statement().Voters...)
	expectEqual(t, "voters for comparison", members(testVoters(2, 1)), members(testVoters(1, 2)))
}

func TestFormationIgnoresStatementsInItsOwnName(t *testing.T) {
	t.Parallel()
	f := former(testVoter(1), 1, 2)
	twin := withNewDisk(testVoter(1))
	f.Observe(identityOf(twin), Statement{
		Voters: encodeVoters([]Voter{twin, testVoter(2)}), Formed: true, Self: encodeVoters([]Voter{twin}),
	})
	if voters, _, err := f.Decide(); voters != nil || err != nil {
		t.Errorf("expected to go on waiting, got %v, %v", voters, err)
	}
}

func TestStatementMustDescribeExactlyItsSender(t *testing.T) {
	t.Parallel()
	for name, voters := range map[string][]Voter{
		"two voters": testVoters(1, 2), "another disk": {withNewDisk(testVoter(1))}, "nobody": nil,
	} {
		_, ok := Statement{Self: encodeVoters(voters)}.Sender(identityOf(testVoter(1)))
		expectEqual(t, name+" is accepted", ok, false)
	}
}
