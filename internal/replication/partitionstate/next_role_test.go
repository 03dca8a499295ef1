package partitionstate

import (
	"errors"
	"testing"
)

// Logs of broker 1 in the tests of the roles.
var (
	emptyLog     = Positions{}
	expiredLog   = Positions{LogStart: 50, LocalLogStart: 50, HighWatermark: 50, LastStable: 50, End: 50}
	logOfRecords = Positions{HighWatermark: 50, LastStable: 50, End: 50}
	// rebuiltLog has only remote records, among them an open transaction.
	rebuiltLog = Positions{LocalLogStart: 50, HighWatermark: 50, LastStable: 40, End: 50}
)

// ledBy returns a state of a partition on brokers 1 and 2.
func ledBy(leader, epoch int32, isr ...int32) LeaderAndISR {
	return LeaderAndISR{Leader: leader, LeaderEpoch: epoch, PartitionEpoch: epoch, Replicas: []int32{1, 2}, ISR: isr}
}

func uncleanly(p LeaderAndISR) LeaderAndISR {
	p.Recovering = true
	return p
}

// enter applies p to a tiered partition as package replica does, and returns the role that results.
func enter(s *State, p LeaderAndISR, pos Positions) RoleKind {
	switch s.NextRole(p, pos, true) {
	case RoleLeader:
		s.BecomeLeader(p, pos.End, t0)
	case RoleElected:
		s.BecomeElected(p, pos, 0, true)
	default:
		s.BecomeFollower(p, pos, 0, true)
	}
	return s.Role().Kind
}

func expectRole(t *testing.T, when string, got, want RoleKind) {
	t.Helper()
	if got != want {
		t.Fatalf("%s, the role is %v, want %v", when, got, want)
	}
}

func TestNewLeaderWaitsOnlyIfItMayLackUploadedRecords(t *testing.T) {
	t.Parallel()
	type step struct {
		state LeaderAndISR
		log   Positions
	}
	created := []step{{ledBy(2, 0, 1, 2), emptyLog}}
	loadedInEpochZero := []step{{ledBy(2, 0, 1, 2), logOfRecords}}
	added := []step{{ledBy(2, 5, 2), emptyLog}, {ledBy(2, 5, 1, 2), logOfRecords}}
	restored := []step{{ledBy(2, 5, 1, 2), emptyLog}, {ledBy(2, 6, 1, 2), emptyLog}}
	addedWithoutLeader := []step{{ledBy(-1, 5), emptyLog}, {ledBy(-1, 6, 1), emptyLog}}
	ledEpochZero := []step{{ledBy(1, 0, 1), logOfRecords}}
	elected := ledBy(1, 7, 1)
	for name, c := range map[string]struct {
		before   []step
		election step
		want     RoleKind
	}{
		"first leader":                       {nil, step{ledBy(1, 0, 1), logOfRecords}, RoleLeader},
		"restarted with records":             {nil, step{elected, logOfRecords}, RoleElected},
		"restarted without records":          {nil, step{elected, emptyLog}, RoleElected},
		"created with the partition":         {created, step{elected, logOfRecords}, RoleLeader},
		"created with it, and still empty":   {created, step{elected, emptyLog}, RoleLeader},
		"loaded in epoch 0":                  {loadedInEpochZero, step{elected, logOfRecords}, RoleElected},
		"loaded in epoch 0, and now empty":   {loadedInEpochZero, step{elected, expiredLog}, RoleLeader},
		"added by the leader":                {added, step{elected, logOfRecords}, RoleLeader},
		"added by the leader, and empty":     {added, step{elected, emptyLog}, RoleLeader},
		"added by the leader, then unclean":  {added, step{uncleanly(elected), logOfRecords}, RoleElected},
		"added, but lacks a marker":          {added, step{elected, rebuiltLog}, RoleElected},
		"restored":                           {restored, step{elected, emptyLog}, RoleElected},
		"added while there was no leader":    {addedWithoutLeader, step{elected, emptyLog}, RoleElected},
		"leads again in the next epoch":      {ledEpochZero, step{ledBy(1, 1, 1), logOfRecords}, RoleLeader},
		"leads again after a skipped epoch":  {ledEpochZero, step{ledBy(1, 2, 1), logOfRecords}, RoleElected},
		"another broker is elected":          {nil, step{ledBy(2, 7, 2), emptyLog}, RoleFollower},
		"the partition has lost its leaders": {nil, step{ledBy(-1, 7), emptyLog}, RoleFollower},
	} {
		s := NewState(1, "t", 0, 1)
		for _, earlier := range c.before {
			enter(s, earlier.state, earlier.log)
		}
		if got := enter(s, c.election.state, c.election.log); got != c.want {
			t.Errorf("%s: the role is %v, want %v", name, got, c.want)
		}
	}
}

func TestLeaderOfTopicWithoutRemoteTierNeverWaits(t *testing.T) {
	t.Parallel()
	got := NewState(1, "t", 0, 1).NextRole(uncleanly(ledBy(1, 7, 1)), emptyLog, false)
	expectRole(t, "after an unclean election", got, RoleLeader)
}

func TestElectedReplicaLeadsOnlyAfterTheWaitOfItsEpochHasEnded(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	enter(s, ledBy(2, 0, 1, 2), emptyLog)
	expectRole(t, "after an unclean election", enter(s, uncleanly(ledBy(1, 5, 1)), logOfRecords), RoleElected)
	expectRole(t, "after a further, clean one", enter(s, ledBy(1, 6, 1), logOfRecords), RoleElected)
	if !s.Role().Unclean {
		t.Error("the clean election cleared Unclean, want it to last as long as the wait")
	}
	s.EndTierWait()
	expectRole(t, "after the wait", enter(s, ledBy(1, 6, 1), logOfRecords), RoleLeader)
	if role := s.Role(); role.Unclean || role.EpochStart != logOfRecords.End {
		t.Errorf("the leader's role is %+v, want a clean one whose epoch starts at the log end offset", role)
	}
	enter(s, ledBy(2, 7, 2), logOfRecords)
	expectRole(t, "after another unclean election", enter(s, uncleanly(ledBy(1, 8, 1)), logOfRecords), RoleElected)
}

func TestReplicaThatHasLedDoesNotWaitAgain(t *testing.T) {
	t.Parallel()
	for name, pos := range map[string]Positions{"empty": emptyLog, "with records": logOfRecords} {
		s := NewState(1, "t", 0, 1)
		expectRole(t, name+", after a restart", enter(s, ledBy(1, 5, 1, 2), pos), RoleElected)
		s.EndTierWait()
		enter(s, ledBy(1, 5, 1, 2), pos)
		enter(s, ledBy(2, 6, 1, 2), pos)
		expectRole(t, name+", after its second election", enter(s, ledBy(1, 7, 1, 2), pos), RoleLeader)
	}
}

func TestSuspensionLastsUntilTheWaitEndsOrAnotherBrokerLeads(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	current := ledBy(1, 0, 1, 2)
	current.PartitionEpoch = 1
	enter(s, current, emptyLog)
	s.Suspend()
	expectRole(t, "after a stale state", enter(s, ledBy(1, 0, 1), logOfRecords), RoleLeader)
	expectRole(t, "after the current state", enter(s, current, logOfRecords), RoleElected)
	s.EndTierWait()
	expectRole(t, "after the wait", enter(s, current, logOfRecords), RoleLeader)
	s.Suspend()
	expectRole(t, "under another leader", enter(s, ledBy(2, 2, 1, 2), logOfRecords), RoleFollower)
	expectRole(t, "after the next election", enter(s, ledBy(1, 3, 1, 2), logOfRecords), RoleLeader)
}

func TestElectedReplicaServesNoFetchAndNamesNoLeader(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	enter(s, ledBy(1, 5, 1, 2), logOfRecords)
	role := s.Role()
	fetch := func(replica int32) error {
		return role.CheckFetchRole(FetchQuery{ReplicaID: replica, CurrentLeaderEpoch: 5, MayReadFollower: true})
	}
	want := LeaderAndEpoch{Leader: NoLeader, Epoch: 5}
	for name, err := range map[string]error{
		"an append": role.CheckLeader(5), "a consumer's fetch": fetch(ConsumerID), "a follower's fetch": fetch(2),
		"a future replica's fetch": fetch(FutureReplicaID),
	} {
		if rejected, ok := errors.AsType[*NotLeaderOrFollowerError](err); !ok || rejected.Current != want {
			t.Errorf("%s failed with %v, want NOT_LEADER_OR_FOLLOWER with %+v", name, err, want)
		}
	}
	if next, advanced := s.NextHighWatermark(0, 50, t0, lag, allAlive); advanced {
		t.Errorf("the high watermark advanced to %d, want it to stay until the replica leads", next)
	}
}

func TestElectedReplicaWithoutEpochsTruncatesOnce(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	pos := Positions{HighWatermark: 40, LastStable: 40, End: 50}
	if start, _ := s.BecomeElected(ledBy(1, 5, 1, 2), pos, 0, false); !start.Truncate || start.FetchOffset != 40 {
		t.Errorf("the election gave %+v, want a truncation to the high watermark 40", start)
	}
	if start, _ := s.BecomeElected(ledBy(1, 5, 1), pos, 0, false); start.Truncate {
		t.Errorf("an ISR change gave %+v, want no truncation", start)
	}
}
