package partitionstate

import (
	"errors"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

func TestEpochIsLostOnlyIfRemoteRecordsPrecedeTheKnownEpochs(t *testing.T) {
	t.Parallel()
	remote := Positions{LogStart: 10, LocalLogStart: 50, End: 100}
	verified := remote
	verified.EpochsVerified = true
	for name, c := range map[string]struct {
		epoch  int32
		pos    Positions
		epochs leaderepoch.Cache
		want   bool
	}{
		"no epochs":                 {3, remote, caches(), true},
		"before the first epoch":    {3, remote, caches(4, 50), true},
		"the first epoch":           {4, remote, caches(4, 50), false},
		"epochs cover the log":      {3, remote, caches(4, 10), false},
		"verified against the tier": {3, verified, caches(4, 50), false},
		"no remote records":         {3, Positions{LogStart: 10, LocalLogStart: 10, End: 100}, caches(), false},
	} {
		if got := EpochLost(c.epoch, c.pos, c.epochs); got != c.want {
			t.Errorf("%s: EpochLost is %t, want %t", name, got, c.want)
		}
	}
}

func TestOnlyAnEmptyFollowerThatCannotBeElectedIsSentBackToTheLogStart(t *testing.T) {
	t.Parallel()
	role := &Role{Kind: RoleLeader, LeaderAndISR: LeaderAndISR{ISR: []int32{1, 2}, ELR: []int32{3}}}
	for name, c := range map[string]struct {
		replica, lastEpoch int32
		logStart, offset   int64
		want               bool
	}{
		"out of sync":             {4, NoEpoch, 40, 40, true},
		"in the ISR":              {2, NoEpoch, 40, 40, false},
		"eligible leader":         {3, NoEpoch, 40, 40, false},
		"consumer":                {ConsumerID, NoEpoch, 40, 40, false},
		"has an epoch":            {4, 3, 40, 40, false},
		"has records":             {4, NoEpoch, 30, 40, false},
		"at the log start offset": {4, NoEpoch, 20, 20, false},
	} {
		q := FetchQuery{ReplicaID: c.replica, LastFetchedEpoch: c.lastEpoch, LogStart: c.logStart, FetchOffset: c.offset}
		got, err := role.CheckFetchOffset(q, vectorPositions, vectorEpochs())
		if err != nil || got.Diverging != c.want {
			t.Errorf("%s: the decision is %+v with error %v, want Diverging to be %t", name, got, err, c.want)
		}
	}
}

func TestPendingExpansionCountsTowardsMinISRAfterAnAppend(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 2)
	s.BecomeLeader(ledBy(1, 0, 1), 10, t0)
	if _, err := s.AckedAll(10, 10); !errors.Is(err, ErrNotEnoughReplicasAfterAppend) {
		t.Errorf("alone in the ISR, the append ends with %v, want NOT_ENOUGH_REPLICAS_AFTER_APPEND", err)
	}
	if _, ok := s.ProposeExpand(9, 10, allAlive); ok {
		t.Error("broker 9 was proposed for the ISR, want only replicas")
	}
	fetchAt(t, s, 2, 10, 10, t0)
	s.ProposeExpand(2, 10, allAlive)
	if done, err := s.AckedAll(10, 10); !done || err != nil {
		t.Errorf("with a joining replica, the append is done: %t, with %v; want success", done, err)
	}
}

func TestProgressSurvivesOnlyTheNextEpochOfTheSameLeader(t *testing.T) {
	t.Parallel()
	elected := t0.Add(time.Minute)
	for name, c := range map[string]struct {
		next     LeaderAndISR
		end      int64
		caughtUp time.Time
	}{
		"same epoch":                    {ledBy(1, 5, 1, 2), 10, t0},
		"next epoch":                    {ledBy(1, 6, 1, 2), 10, elected},
		"next epoch, outside the ISR":   {ledBy(1, 6, 1), 10, time.Time{}},
		"skipped epoch":                 {ledBy(1, 7, 1, 2), NoOffset, elected},
		"skipped epoch, outside of ISR": {ledBy(1, 7, 1), NoOffset, time.Time{}},
	} {
		s := leaderState(t, 5, 1, 10, 1, 2)
		fetchAt(t, s, 2, 10, 10, t0)
		s.BecomeLeader(c.next, 10, elected)
		if got := s.Followers()[0]; got.End != c.end || !got.LastCaughtUp.Equal(c.caughtUp) {
			t.Errorf("%s: the follower ends at %d and was caught up at %v, want %d and %v",
				name, got.End, got.LastCaughtUp, c.end, c.caughtUp)
		}
	}
}

func TestFutureReplicaOfAFollowerGetsTheEpochOfTheLastRecord(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	s.BecomeFollower(ledBy(2, 9, 1, 2), vectorPositions, 7, true)
	q := OffsetQuery{Timestamp: LatestTimestamp, ReplicaID: FutureReplicaID, CurrentLeaderEpoch: 9}
	got, err := s.Role().ListOffset(q, OffsetSource{Positions: vectorPositions, Epochs: vectorEpochs()})
	if want := (TimestampAndOffset{Offset: 100, Timestamp: -1, Epoch: 7}); got != want || err != nil {
		t.Errorf("the latest offset is %+v with error %v, want %+v", got, err, want)
	}
}

func TestOutOfRangeErrorNamesTheBoundThatWasCrossed(t *testing.T) {
	t.Parallel()
	for want, err := range map[string]*OffsetOutOfRangeError{
		"offset 9 of t-0 is out of range: log start 0, end 5":            {LogEnd: 5},
		"offset 9 of t-0 is out of range: log start 0, high watermark 5": {LogEnd: 5, HighWatermarkBound: true},
		"last fetched epoch 3 at offset 9 of t-0 is above every known epoch (latest 2)": {
			LastFetchedEpoch: 3, LatestEpoch: 2,
		},
	} {
		err.Topic, err.Requested = "t", 9
		if got := err.Error(); got != want {
			t.Errorf("the message is %q, want %q", got, want)
		}
	}
}

func TestLeaderResignsOnlyIfAFollowerIsKnownToBeStuckAtUncommittedDamage(t *testing.T) {
	t.Parallel()
	const unreadableEnd = 20
	for name, c := range map[string]struct {
		followerEnd, hw int64
		want            bool
	}{
		"the follower is stuck":        {10, 10, true},
		"the follower has the records": {20, 10, false},
		"the follower has not fetched": {NoOffset, 10, false},
		"the records are committed":    {10, 20, false},
	} {
		s := leaderState(t, 5, 1, 30, 1, 2)
		if c.followerEnd != NoOffset {
			fetchAt(t, s, 2, c.followerEnd, 30, t0)
		}
		change, got := s.ProposeResign(unreadableEnd, c.hw, allAlive)
		if got != c.want {
			t.Errorf("%s: the leader resigns: %t, want %t", name, got, c.want)
		}
		if !got {
			continue
		}
		if len(change.NewISR) != 1 || change.NewISR[0].ID != 2 {
			t.Errorf("%s: the proposed ISR is %v, want only broker 2", name, change.NewISR)
		}
		if reaction := s.AlterPartitionDone(change, AlterSuperseded, LeaderAndISR{}); reaction != AlterDropped {
			t.Errorf("%s: a refused resignation has reaction %d, want it to be dropped", name, reaction)
		}
	}
}
