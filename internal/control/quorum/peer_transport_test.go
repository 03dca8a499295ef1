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

	"github.com/stelelog/stele/internal/protocol/wire"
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
			Dialer: wire.Dialer{Transport: func(context.Context, string, string) (net.Conn, error) {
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
