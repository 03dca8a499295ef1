package quorum

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// A killed leader may briefly accept new connections. Followers keep probing until they get ECONNREFUSED, and skip the
// election timeout.
func TestExitingLeaderIsProbedUntilConnectionRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		id, _ := tc.leader()
		follower := tc.network.hosts[id%3+1]
		tc.network.setCut(id, true)
		answers := []error{syscall.ECONNRESET, syscall.ECONNRESET, syscall.ECONNREFUSED}
		dials := 0
		m := NewPeerTransport(PeerTransportOptions{
			Identity: identityOf(testVoter(id%3 + 1)), Addresses: map[int32]string{id: "leader:1"},
			Timeout: follower.core.o.Config.ElectionTimeout,
			Dialer: rpc.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
				dials++
				return nil, answers[min(dials, len(answers))-1]
			}},
			ErrorCode: func(error) int16 { return -1 }, Logger: slog.New(slog.DiscardHandler),
		})
		defer m.Close()
		m.Attach(follower)
		i := slices.IndexFunc(follower.Status().Voters, func(v Voter) bool { return v.VoterID == id })
		sendQueue := newSendQueue(&peer{transport: m, voter: follower.Status().Voters[i]}, false)
		sendQueue.probe()
		synctest.Wait()
		if leader := follower.Status().LeaderID; leader == id || dials != len(answers) {
			t.Errorf("after %d looks the leader is %d", dials, leader)
		}
		tc.network.setCut(id, false)
	})
}

// A controller belongs to another quorum only if its voter set is disjoint by node and directory ID.
func TestCheckSameQuorum(t *testing.T) {
	t.Parallel()
	namesake := testVoter(1)
	namesake.VoterDirectoryID[1]++
	for _, c := range []struct {
		name   string
		stated []byte
		want   error
	}{
		{"has not heard of the others", nil, nil},
		{"waits for a vote", encodeVoters(nil), nil},
		{"was removed, and lags", encodeVoters(testVoters(2, 3, 4)), nil},
		{"founded its own", encodeVoters(testVoters(3)), ErrOtherQuorum},
		{"knows a node by another directory", encodeVoters([]Voter{namesake, testVoter(3)}), ErrOtherQuorum},
	} {
		if err := checkSameQuorum(&Status{Voters: testVoters(1, 2)}, c.stated); !errors.Is(err, c.want) {
			t.Errorf("one that %s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestUnreachableVoterWarnsOnlyAfterStartupGrace(t *testing.T) {
	var logs strings.Builder
	m := NewPeerTransport(PeerTransportOptions{Logger: slog.New(slog.NewTextHandler(&logs, nil))})
	defer m.Close()
	start := time.Now()
	q := &sendQueue{peer: &peer{transport: m}, graceEnd: start.Add(peerStartupGrace)}
	expect := func(err error, after time.Duration, level string) {
		t.Helper()
		logs.Reset()
		q.logFailure(err, start.Add(after))
		if !strings.Contains(logs.String(), "level="+level) {
			t.Errorf("%v after %s: logged %q, want level %s", err, after, logs.String(), level)
		}
	}
	expect(errIdentityMismatch, 0, "WARN")
	expect(ErrBrokerNotAvailable, 0, "INFO")
	expect(ErrBrokerNotAvailable, peerStartupGrace, "WARN")
	q.reached()
	expect(ErrBrokerNotAvailable, 0, "WARN")
}

func TestFormationLogsEachProblemOfAPeerOnce(t *testing.T) {
	const clusterAuthorizationFailed = 31
	for name, c := range map[string]struct {
		change func(*peerScript)
		want   string
	}{
		"not started":   {func(s *peerScript) { s.dialErr = syscall.ECONNREFUSED }, "level=DEBUG"},
		"denies access": {func(s *peerScript) { s.response.ErrorCode = clusterAuthorizationFailed }, "level=WARN"},
		"other node":    {func(s *peerScript) { s.response.NodeID = 3 }, "unexpected peer: node 3"},
		"other cluster": {func(s *peerScript) { s.response.ClusterID = "another" }, "unexpected peer: node 2"},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newScriptedLink(t)
			l.change(c.change)
			_, err := l.Form(within(t, 5*formInterval/2), []int32{1, 2}, func(string) {})
			expectErrorText(t, name, err, "voter 2 has not responded yet")
			l.logs.expect(t, 1, "voter unreachable")
			l.logs.expect(t, 1, c.want)
			expectList(t, name+": dials", l.after(0).dials, "configured:2", "configured:2", "configured:2")
		})
	}
}

func TestFormationReportsOnlyChangesAndStopsPollingWhenItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newScriptedLink(t)
		l.change(func(s *peerScript) { s.delay = time.Millisecond })
		time.AfterFunc(5*formInterval/2, func() { l.change(func(s *peerScript) { s.delay = time.Hour }) })
		// The peer's own request completes the formation, while the poll waits for a response.
		time.AfterFunc(5*formInterval, func() {
			peer := responseOf(testVoter(2), testVoters(1, 2)...)
			l.Serve(t.Context(), &extension.QuorumPeerRequest{
				ClusterID: peer.ClusterID, NodeID: 2, DirectoryID: peer.DirectoryID, Self: peer.Self,
				Voters: peer.Voters,
			})
		})
		var waits []string
		voters, err := l.Form(within(t, time.Minute), []int32{1, 2}, func(text string) { waits = append(waits, text) })
		mustSucceed(t, err)
		l.lock.Lock()
		expectEqual(t, "open connections when Form returns", l.traffic.open, 0)
		l.lock.Unlock()
		expectEqual(t, "voters", members(voters), members(testVoters(1, 2)))
		expectList(t, "reports", waits, "voter 2 has not responded yet", "voter 2 has not reached all voters yet")
		l.logs.expect(t, 0, "voter unreachable")
	})
}

func TestOnlyTheExpectedVoterCanTellThatAQuorumExists(t *testing.T) {
	otherCluster := responseOf(testVoter(2), testVoter(2))
	otherCluster.ClusterID = "another"
	for want, response := range map[string]extension.QuorumPeerResponse{
		"that is node 3 of cluster test-cluster": responseOf(testVoter(3), testVoter(3)),
		"that is node 2 of cluster another":      otherCluster,
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newScriptedLink(t)
			l.change(func(s *peerScript) { s.response = response })
			exists, err := l.QuorumExists(within(t, formInterval/2), []int32{1, 2}, func(string) {})
			if exists || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("expected to wait for voter 2, got %v, %v", exists, err)
			}
			l.logs.expect(t, 1, want)
		})
	}
}

func TestStartUpChecksJudgeThePeersResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, ctx := newScriptedLink(t), t.Context()
		respond := func(r extension.QuorumPeerResponse) { l.change(func(s *peerScript) { s.response = r }) }
		two := &Status{Voters: testVoters(1, 2)}

		respond(recoveredQuorum())
		expectErrorText(t, "recovered quorum", l.CheckNotSuperseded(ctx, two), "the controller at configured:2")
		expectList(t, "dials", l.after(0).dials, "configured:2")

		respond(responseOf(testVoter(1))) // not formed, like this process, but with other endpoints
		expectErrorText(t, "starting twin", l.CheckNoTwin(ctx, two), "is a copy")
		expectErrorIs(t, "twin of a sole voter", l.CheckNoTwin(ctx, &Status{Voters: testVoters(1)}), nil)

		otherCluster := responseOf(testVoter(2), withNewDisk(testVoter(1)))
		otherCluster.ClusterID = "another"
		respond(otherCluster)
		expectErrorIs(t, "quorum of another cluster", l.CheckNoOtherQuorum(ctx, []string{"a:1"}), nil)

		expectErrorIs(t, "undecodable voters", checkSameQuorum(two, []byte{1}), ErrVoterUnreachable)
	})
}

// requestFrom returns the request in which v sends a raft message to node 1.
func requestFrom(t *testing.T, v Voter, m *pb.Message) *extension.QuorumPeerRequest {
	m.From, m.To = new(raftIDOf(v)), new(raftIDOf(testVoter(1)))
	return &extension.QuorumPeerRequest{
		ClusterID: "test-cluster", NodeID: v.VoterID, DirectoryID: v.VoterDirectoryID, Self: encodeVoters([]Voter{v}),
		Messages: [][]byte{marshal(t, m)},
	}
}

func TestPeerIsAdmittedBeforeAnythingReachesTheEventLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, h := linkOf(scriptedLeader(t))
		resp := l.Serve(t.Context(), requestFrom(t, testVoter(4), appendResponse(1, 1)))
		synctest.Wait()
		expectErrorText(t, "stranger", l.check(testVoter(1), resp), "is not a voter")
		expectEqual(t, "epoch in the response", resp.LeaderEpoch, 1)
		expectList(t, "events for a stranger", h.results)

		l.Serve(t.Context(), requestFrom(t, testVoter(2), appendResponse(1, 1)))
		synctest.Wait()
		expectList(t, "events for a voter", h.results, nil)
	})
}
