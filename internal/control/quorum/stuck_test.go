package quorum

import (
	"errors"
	"testing"
	"time"
)

func TestLeaderWhoseEventLoopIsStuckSendsBrokersAwayUnlessItIsTheOnlyVoter(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		voters    int
		sinceTurn time.Duration
		repeat    time.Duration // of the heartbeats, after the turn
		want      error
	}{
		"a slow turn":             {3, time.Second, 0, nil},
		"stuck":                   {3, time.Second + 1, 0, ErrNotLeaderOrFollower},
		"heartbeats repeated":     {3, 2 * time.Second, time.Second, nil},
		"stuck after the repeats": {3, 2*time.Second + 1, time.Second, ErrNotLeaderOrFollower},
		"the only voter":          {1, time.Hour, 0, nil},
	} {
		turn := time.Unix(1_700_000_000, 0)
		core := &Core{
			o:          Options{Now: func() time.Time { return turn.Add(c.sinceTurn) }, Config: Config{ElectionTimeout: time.Second}},
			board:      newStatusBoard(Status{LeaderID: 1, LeaderEpoch: 4, Leading: true, Voters: make([]Voter, c.voters)}),
			heartbeats: &heartbeatRepeater{repeatedAt: turn.Add(c.repeat)},
		}
		core.lastTurn.Store(&turn)
		shown := core.trustedStatus()
		if err := shown.checkEpoch(4); !errors.Is(err, c.want) || (shown.LeaderID == 1) != (c.want == nil) {
			t.Errorf("%s: a fetch gets %v and leader %d, want %v and a leader only without an error", name, err,
				shown.LeaderID, c.want)
		}
	}
}

// Raft steps down only after up to two election timeouts, and the others may elect a successor after one.
func TestLeaderSendsBrokersAwayWhileNoMajorityHasRespondedForAnElectionTimeout(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	for range ticksPerElection {
		v.advance(v.tickInterval())
	}
	if !v.trustedStatus().Leading {
		t.Error("it has resigned within an election timeout, want it to lead")
	}
	v.advance(v.tickInterval())
	if !v.Status().Leading || v.trustedStatus().Leading {
		t.Errorf("raft's role is leader: %v, and brokers see a leader: %v; want true and false", v.Status().Leading,
			v.trustedStatus().Leading)
	}
	v.acknowledge(2)
	v.advance(0)
	if !v.trustedStatus().Leading {
		t.Error("it stays resigned after a majority has responded, want it to lead again")
	}
}
