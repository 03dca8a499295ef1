package quorum

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// reportDisk tells the leader that an empty controller with the disk of found responds at the address of old.
func (v *scriptedVoter) reportDisk(old, found Voter) {
	v.OtherDirectory(old, identityOf(found), Statement{Voters: encodeVoters(nil), Formed: true})
}

// waitForReplacement lets replaceAfterTicks pass, during which only voter 2 responds.
func (v *scriptedVoter) waitForReplacement() {
	for range replaceAfterTicks {
		v.advance(v.tickInterval())
		v.acknowledge(2)
	}
}

func TestWaitForAReplacementStartsAgainAfterASignOfLifeOrAnotherDisk(t *testing.T) {
	t.Parallel()
	old, fresh := testVoter(3), withNewDisk(testVoter(3))
	for name, c := range map[string]struct {
		meanwhile func(*scriptedVoter)
		replaces  bool
	}{
		"nothing happens":      {func(*scriptedVoter) {}, true},
		"the voter responds":   {func(v *scriptedVoter) { v.receive(3, raftMessage(pb.MsgHeartbeatResp, 1)) }, false},
		"a third disk appears": {func(v *scriptedVoter) { v.reportDisk(old, withNewDisk(fresh)) }, false},
	} {
		v := scriptedLeader(t)
		v.reportDisk(old, fresh)
		c.meanwhile(v)
		v.waitForReplacement()
		v.reportDisk(old, fresh)
		expectEqual(t, name+": a replacement is proposed", v.change != nil, c.replaces)
	}
}

func TestReplacementIsRecordedOnlyWhenItCommits(t *testing.T) {
	t.Parallel()
	old, fresh := testVoter(3), withNewDisk(testVoter(3))
	v := openScripted(t, newTestDisk(formattedDisk(t, 3, 1, 2)))
	mustSucceed(t, v.Begin())
	v.activate()
	v.reportDisk(old, fresh)
	v.waitForReplacement()
	v.reportDisk(old, fresh)
	v.reportDisk(old, fresh) // fails, because the first is pending
	event := "toDirectory=" + fresh.VoterDirectoryID.String()
	v.logs.expect(t, 0, event)
	v.advance(0)
	v.acknowledge(2)
	v.acknowledge(2) // the entry that leaves the joint configuration
	v.logs.expect(t, 1, event)
	expectEqual(t, "voters", members(v.Status().Voters), members([]Voter{testVoter(1), testVoter(2), fresh}))

	v.reportDisk(old, fresh) // a late response
	expectEqual(t, "awaited replacements", len(v.followers.successors), 0)
}
