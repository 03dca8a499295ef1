package quorum

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

// withoutTicks leaves only the early campaigns and the controller's timers.
func withoutTicks(o *Options) { o.Config.ElectionTimeout = 10 * time.Hour }

func TestUnsetOptionsTakeTheirDefaults(t *testing.T) {
	t.Parallel()
	v := openScripted(t, newTestDisk(formattedDisk(t, 1)), func(o *Options) { o.Logger, o.ErrorCode = nil, nil })
	expectEqual(t, "logger", v.log, slog.Default())
	expectEqual(t, "error code", v.o.ErrorCode(ErrInvalidRequest), -1)
	const week = 7 * 24 * time.Hour
	expectEqual(t, "settings", v.o.Config, Config{
		SegmentBytes: 1 << 30, SegmentMs: week.Milliseconds(), ElectionTimeout: time.Second,
		Snapshots: SnapshotRules{
			BytesBetween: 20 << 20, MaxInterval: time.Hour, RetentionBytes: 100 << 20, Retention: week,
			DeleteDelay: time.Minute,
		},
	})
}

func TestMetadataLogTakesEveryEntryAndDeletesNoneByItself(t *testing.T) {
	t.Parallel()
	v := scriptedSoleVoter(t, func(o *Options) { o.Config.SegmentBytes, o.Config.SegmentMs = 4096, 1234 })
	c := v.Log().Config()
	expectEqual(t, "segment bytes", c.SegmentBytes, 4096)
	expectEqual(t, "segment age", c.SegmentMs, 1234)
	expectEqual(t, "cleanup policy", c.Cleanup, log.CleanupNone)
	expectEqual(t, "batch limit", c.MaxMessageBytes, math.MaxInt32)
}

// diskWithSnapshot returns the disk of a stopped sole voter whose only snapshot has the value 1 for the topic a.
func diskWithSnapshot(t *testing.T) (*vfs.Mem, SnapshotID) {
	t.Helper()
	v := scriptedSoleVoter(t, withSnapshotRules(SnapshotRules{BytesBetween: 1}))
	v.write(topicConfig("a", "1"))
	mustSucceed(t, v.stop(nil))
	return v.disk.mem, v.Status().snapshots[0]
}

func TestOpenPublishesTheSnapshotsMetadata(t *testing.T) {
	t.Parallel()
	mem, _ := diskWithSnapshot(t)
	expectEqual(t, "value", configOf(openScripted(t, newTestDisk(mem)).Committed(), "a"), "1")
}

func TestOpenRejectsASnapshotThatCannotBeLoaded(t *testing.T) {
	t.Parallel()
	mem, id := diskWithSnapshot(t)
	for want, file := range map[string][]byte{
		"no footer":     nil,
		undecodableText: snapshotFile(t, [][]byte{undecodable}),
		fmt.Sprintf("RemoveTopicRecord at offset %d:", id.EndOffset-1): snapshotFile(t,
			encodedRecords(t, contradiction)),
	} {
		putFile(t, mem, id.file(), file)
		_, err := OpenCore(hostOptions(mem, Config{}))
		expectErrorText(t, "open", err, want)
	}
}

func TestOpenReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	mem, _ := diskWithSnapshot(t)
	putFile(t, mem, "interrupted"+partSuffix, nil)
	failEachOperation(t, mem, leftToTheLog, func(disk *testDisk) error {
		disk.armed = true
		c, err := OpenCore(hostOptions(disk, Config{}))
		if err != nil {
			return err
		}
		disk.armed = false
		return c.Close(nil)
	})
}

// exceptDirectoryCheck also exempts the periodic check of the directory, which acts only on its absence.
func exceptDirectoryCheck(op vfs.Operation, repeats int) bool {
	return leftToTheLog(op, repeats) || op == vfs.Operation{Kind: vfs.OpStat, Name: testDir}
}

// failEachOperationOfVoter runs prepare on an open voter, and then fails each file operation of act.
func failEachOperationOfVoter(
	t *testing.T, base *vfs.Mem, change func(*Options), prepare func(*scriptedVoter), act func(*scriptedVoter) error,
) {
	t.Helper()
	failEachOperation(t, base, exceptDirectoryCheck, func(disk *testDisk) error {
		v := openScripted(t, disk, change)
		prepare(v)
		disk.armed = true
		err := act(v)
		disk.armed = false
		_ = v.stop(err) // returns err again
		return err
	})
}

func begin(v *scriptedVoter) { mustSucceed(v.t, v.Begin()) }

func TestStartReturnsEachDiskError(t *testing.T) {
	t.Parallel()
	mem, _ := stoppedVoter(t)
	failEachOperationOfVoter(t, mem, withoutTicks, func(*scriptedVoter) {}, (*scriptedVoter).Begin)
}

func TestLeaderReturnsEachDiskErrorOfAWrite(t *testing.T) {
	t.Parallel()
	failEachOperationOfVoter(t, formattedDisk(t, 1), withoutTicks, begin, func(v *scriptedVoter) error {
		return v.tryWrite(topicConfig("a", "1"))
	})
}

func TestFollowerReturnsEachDiskErrorOfAnAppend(t *testing.T) {
	t.Parallel()
	prepare := func(v *scriptedVoter) {
		begin(v)
		v.receive(2, appendRequest(1, logStart, 1, emptyEntry(2, 1), emptyEntry(3, 1)))
	}
	// The voter change causes a snapshot, whose failure is not fatal.
	untilTheSnapshot := func(o *Options) {
		disk := o.FS.(*testDisk)
		o.Background = func(work func()) {
			disk.armed = false
			work()
		}
	}
	failEachOperationOfVoter(t, formattedDisk(t, 1, 2, 3), untilTheSnapshot, prepare, func(v *scriptedVoter) error {
		return v.tryReceive(3, appendRequest(2, mappingEntry{2, 1}, 3, addVoterEntry(t, 3, 2, 1, 2, 3, 4)))
	})
}

// installedAt is the position of the snapshots that the tests' leaders send.
var installedAt = position{Index: 9, Term: 2, EndOffset: 30, Timestamp: 77}

func TestFollowerReturnsEachDiskErrorOfASnapshotInstall(t *testing.T) {
	t.Parallel()
	mem, _ := diskWithSnapshot(t)
	changeState(t, mem, func(s *state) {
		three := initialState(s.self, testVoters(1, 2, 3))
		s.membership, s.voters = three.membership, three.voters
	})
	file := snapshotFile(t, encodedRecords(t, latestVersion))
	failEachOperationOfVoter(t, mem, withoutTicks, begin, func(v *scriptedVoter) error {
		return v.tryReceive(2, snapshotRequest(t, installedAt, file))
	})
}

func TestJoiningControllerTakesEverythingFromTheLeadersSnapshot(t *testing.T) {
	t.Parallel()
	v := startScripted(t, nil)
	file := snapshotFile(t, encodedRecords(t, latestVersion, topicConfig("a", "1")),
		&metadata.KRaftVersion{KRaftVersion: 1})
	v.receive(2, snapshotRequest(t, installedAt, file))
	s := v.Status()
	if !s.Voting || s.LeaderID != 2 || s.HighWatermark != 30 || members(s.Voters) != members(testVoters(1, 2, 3)) {
		t.Errorf("expected one of three voters that follows node 2 at offset 30, got %+v", s)
	}
	expectList(t, "snapshots", s.snapshots, installedAt.snapshotID())
	expectEqual(t, "kraft.version", v.kraftVersion.Load(), 1)
	expectEqual(t, "value", configOf(v.Committed(), "a"), "1")

	restarted := openScripted(t, newTestDisk(v.disk.mem.CrashClone(vfs.LoseUnsynced, 0)))
	begin(restarted)
	if s := restarted.Status(); !s.Voting || len(s.Voters) != 3 {
		t.Errorf("expected one of three voters after a power loss, got %+v", s)
	}
}

func TestSnapshotAtOffsetZeroBringsOnlyTheVoters(t *testing.T) {
	t.Parallel()
	v := startScripted(t, nil)
	v.receive(2, raftMessage(pb.MsgHeartbeat, 1))
	v.receive(2, snapshotRequest(t, position{Index: 1}, nil))
	expectEqual(t, "voting", v.Status().Voting, true)
	expectErrorIs(t, "bootstrap checkpoint", VerifySnapshot(v.disk, filepath.Join(testDir, SnapshotID{}.file())), nil)
}

func TestDeposedLeaderThatInstallsASnapshotKeepsItsMetadata(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	write := v.submit(topicConfig("a", "lost"))
	v.receive(2, snapshotRequest(t, installedAt, snapshotFile(t, encodedRecords(t, topicConfig("a", "1")))))
	expectList(t, "results of the write", write.results, ErrNotController)
	expectEqual(t, "value", configOf(v.Committed(), "a"), "1")
}

func TestVoterStopsAtASnapshotThatItCannotReplay(t *testing.T) {
	t.Parallel()
	m := snapshotRequest(t, installedAt, snapshotFile(t, encodedRecords(t, contradiction)))
	expectErrorText(t, "install", scriptedFollower(t).tryReceive(2, m), "snapshot from the leader")
}

func TestDeadlineIsTheEarliestOfTickTimerAndCampaign(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		v    *scriptedVoter
		want time.Duration
	}{
		"raft's tick":          {scriptedSoleVoter(t), 100 * time.Millisecond},
		"the next NoOpRecord":  {scriptedSoleVoter(t, withoutTicks), 500 * time.Millisecond},
		"lowest node ID":       {scriptedFollower(t), campaignStagger},
		"two lower node IDs":   {startScripted(t, []int32{-1, 0, 1}, withoutTicks), 3 * campaignStagger},
		"tick before campaign": {startScripted(t, []int32{-1, 0, 1}), 100 * time.Millisecond},
		"not a voter":          {startScripted(t, nil), 100 * time.Millisecond},
	} {
		expectEqual(t, name, c.v.Deadline().Sub(scriptStart), c.want)
	}
}

func TestEarlyCampaignsTakeTurnsAndAreLimited(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t, withoutTicks)
	v.advance(campaignStagger)
	for try := range campaignTries {
		expectList(t, fmt.Sprint("pre-votes of try ", try), v.takeSent(pb.MsgPreVote), 2, 3)
		v.advance(3*campaignStagger - 1)
		expectList(t, "pre-votes during the others' turns", v.takeSent(pb.MsgPreVote))
		v.advance(1)
	}
	expectList(t, "pre-votes after the last try", v.takeSent(pb.MsgPreVote))
}

func TestEarlyCampaignDisturbsNeitherALeaderNorAnElection(t *testing.T) {
	t.Parallel()
	follower := scriptedFollower(t, withoutTicks)
	follower.receive(2, raftMessage(pb.MsgHeartbeat, 1))
	follower.advance(campaignStagger)
	expectList(t, "pre-votes of a follower", follower.takeSent(pb.MsgPreVote))
	expectEqual(t, "deadline of a follower", follower.Deadline(), scriptStart.Add(time.Hour))

	candidate := scriptedFollower(t, withoutTicks)
	candidate.advance(campaignStagger)
	candidate.receive(2, raftMessage(pb.MsgPreVoteResp, 1))
	expectList(t, "vote requests", candidate.takeSent(pb.MsgVote), 2, 3)
	candidate.advance(3 * campaignStagger)
	expectList(t, "pre-votes of a candidate", candidate.takeSent(pb.MsgPreVote))
}

func TestAbandonFailsEverythingPending(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	write := v.submit(topicConfig("a", "1"))
	var change trackedRequest
	v.AddVoter(testVoter(4), change.done)
	v.Abandon()
	expectList(t, "results of the write", write.results, ErrNotController)
	expectList(t, "results of the voter change", change.results, ErrNotController)
	expectEqual(t, "active", v.Status().Active, false)
}

func TestOnlyACleanCloseStoresTheCommitIndex(t *testing.T) {
	t.Parallel()
	for failure, want := range map[error]uint64{nil: 3, errPulled: 1} {
		v := scriptedLeader(t)
		v.advance(0)
		expectErrorIs(t, "close", v.stop(failure), failure)
		st, _ := storedState(v.disk, metaDir)
		expectEqual(t, fmt.Sprint("commit index after the failure ", failure), st.commit, want)
	}
}

func TestCloseWaitsForASnapshotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedSoleVoter(t, withSnapshotRules(SnapshotRules{BytesBetween: 1}), func(o *Options) {
			o.Background = func(work func()) { time.AfterFunc(time.Second, work) }
		})
		v.advance(0)
		mustSucceed(t, v.stop(nil))
		list, err := listSnapshots(v.disk, testDir)
		if len(list) != 1 || err != nil {
			t.Errorf("expected the snapshot to be complete, got %v, %v", list, err)
		}
		v.snapshotter.wait() // would block if the write still counted as running
	})
}

func TestStatusAndQuorumStateFollowEachStepOfAnElection(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	vote := raftMessage(pb.MsgVote, 1)
	vote.Index = new(uint64(1))
	change := appendRequest(2, logStart, 2, addVoterEntry(t, 2, 2, 1, 2, 3, 4))
	for _, step := range []struct {
		name          string
		from          int32
		message       *pb.Message
		want          string
		leaderChanges int
	}{
		{"new epoch", 2, raftMessage(pb.MsgVote, 1), "leader -1, epoch 1, vote -1, voters [1 2 3]", 1},
		{"vote", 3, vote, "leader -1, epoch 1, vote 3, voters [1 2 3]", 1},
		{"leader", 3, raftMessage(pb.MsgHeartbeat, 1), "leader 3, epoch 1, vote 3, voters [1 2 3]", 2},
		{"re-election", 3, raftMessage(pb.MsgHeartbeat, 2), "leader 3, epoch 2, vote -1, voters [1 2 3]", 3},
		{"new voter", 3, change, "leader 3, epoch 2, vote -1, voters [1 2 3 4]", 3},
	} {
		v.receive(step.from, step.message)
		text, err := vfs.ReadFile(v.disk, filepath.Join(testDir, quorumStateName))
		mustSucceed(t, err)
		q, err := metadata.ParseQuorumState(text)
		mustSucceed(t, err)
		got := fmt.Sprintf("leader %d, epoch %d, vote %d, voters %v", q.LeaderID, q.LeaderEpoch, q.VotedID,
			q.CurrentVoters)
		expectEqual(t, "quorum-state after "+step.name, got, step.want)
		if s := v.Status(); s.LeaderID != q.LeaderID || s.LeaderEpoch != q.LeaderEpoch {
			t.Errorf("after %s, expected a status with %s, got %+v", step.name, step.want, s)
		}
		v.logs.expect(t, step.leaderChanges, "leader of the metadata log changed")
	}
}

func TestIdleTurnWritesNothingAndWakesNobody(t *testing.T) {
	t.Parallel()
	for name, v := range map[string]*scriptedVoter{"leader": scriptedLeader(t), "follower": scriptedFollower(t)} {
		before := v.Status()
		v.disk.Trace()
		v.advance(0)
		expectList(t, name+": file operations", v.disk.Operations())
		expectEqual(t, name+": status", v.Status(), before)
	}
}

func TestQuorumStateFileIsWrittenLaterOnAFullDisk(t *testing.T) {
	t.Parallel()
	v := scriptedFollower(t)
	v.disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: quorumStateName, Count: -1})
	v.receive(2, raftMessage(pb.MsgHeartbeat, 7))
	v.disk.Clear()
	v.advance(0)
	text, err := vfs.ReadFile(v.disk, filepath.Join(testDir, quorumStateName))
	if !strings.Contains(string(text), `"leaderEpoch":7`) {
		t.Errorf("expected epoch 7 once there is space, got %s, %v", text, err)
	}
}

func TestVoterWaitsForDiskSpaceOnlyAfterItsStartUp(t *testing.T) {
	t.Parallel()
	follow := func(v *scriptedVoter) { v.receive(0, raftMessage(pb.MsgHeartbeat, 1)) }
	for name, c := range map[string]struct {
		startUp func(*scriptedVoter)
		waits   bool
	}{
		"no leader":         {func(v *scriptedVoter) { v.receive(2, raftMessage(pb.MsgVote, 1)) }, false},
		"not active yet":    {(*scriptedVoter).elect, false},
		"active controller": {(*scriptedVoter).activate, true},
		"follows node 0":    {follow, true},
	} {
		pauses, notices := 0, 0
		v := startScripted(t, []int32{0, 1, 2}, func(o *Options) {
			o.OnDiskFull = func() { notices++ }
			o.Pause = func(time.Duration) bool {
				pauses++
				return true
			}
		})
		c.startUp(v)
		for round := 1; round <= 2; round++ {
			v.disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: "raft-state", Count: 3})
			err := v.tryReceive(2, raftMessage(pb.MsgHeartbeat, uint64(1+round)))
			if !c.waits {
				expectEqual(t, name+": stops on the full disk", log.IsFull(err), true)
				break
			}
			expectErrorIs(t, name, err, nil)
			expectEqual(t, name+": pauses", pauses, 3*round)
			expectEqual(t, name+": calls of OnDiskFull", notices, round)
			v.logs.expect(t, round, "no space left")
		}
	}
}

func TestFullDiskStopsAVoterThatCannotOrWillNotPause(t *testing.T) {
	t.Parallel()
	for name, pause := range map[string]func(time.Duration) bool{
		"no Pause": nil, "Pause gives up": func(time.Duration) bool { return false },
	} {
		v := scriptedLeader(t, func(o *Options) { o.Pause = pause })
		v.disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log"})
		expectEqual(t, name+": stops on the full disk", log.IsFull(v.tryWrite(topicConfig("a", "1"))), true)
	}
}

func TestStatusShowsThisNodesCurrentEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := scriptedFollower(t).host()
		moved := metadata.VoterEndpoint{Name: "CONTROLLER", Host: "moved", Port: 1}
		mustSucceed(t, h.SetEndpoints([]metadata.VoterEndpoint{moved}))
		synctest.Wait()
		voters := h.Status().Voters
		expectList(t, "own endpoints", voters[0].Endpoints, moved)
		expectList(t, "endpoints of voter 2", voters[1].Endpoints, testVoter(2).Endpoints...)
		expectErrorIs(t, "event loop", errors.Join(h.results...), nil)
	})
}
