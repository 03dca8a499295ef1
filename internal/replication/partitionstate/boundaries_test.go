package partitionstate

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestPreferredReadReplicaIsTheMostCaughtUpInTheRack(t *testing.T) {
	t.Parallel()
	s := NewState(1, "t", 0, 1)
	s.BecomeLeader(LeaderAndISR{Leader: 1, Replicas: []int32{1, 2, 3, 4, 5, 6, 7, 8},
		ISR: []int32{1, 2, 3, 4, 5, 7, 8}},
		20, time.Time{})
	racks := map[int32]string{1: "leader", 2: "a", 3: "a", 4: "a", 5: "fenced", 6: "behind", 7: "leader", 8: "silent"}
	brokers := func(id int32) (BrokerStatus, bool) { return BrokerStatus{Rack: racks[id], Fenced: id == 5}, true }
	for id, log := range map[int32][2]int64{2: {0, 15}, 3: {5, 20}, 4: {5, 20}, 5: {0, 20}, 6: {0, 20}, 7: {0, 20}} {
		_ = s.UpdateFollower(FollowerFetch{ReplicaID: id, LogStart: log[0], FetchOffset: log[1], LeaderEnd: 20},
			brokers)
	}
	for _, c := range []struct {
		rack   string
		offset int64
		want   int32 // 0 for the leader
	}{
		{"a", 1, 0}, {"a", 2, 2}, {"a", 4, 2}, {"a", 5, 3}, {"a", 20, 3}, {"a", 21, 0}, {"", 5, 0}, {"leader", 5, 0},
		{"fenced", 5, 0}, {"behind", 5, 0}, {"silent", 5, 0},
	} {
		if id, ok := s.PreferredReadReplica(c.rack, c.offset, Positions{LogStart: 2, End: 20}, brokers); id != c.want ||
			ok != (c.want != 0) {
			t.Errorf("%+v: got %d, %t", c, id, ok)
		}
	}
}

// The special offsets of tiered storage (KIP-405, KIP-1005, KIP-1023), in a log [10, 50) whose epoch 3 starts at 10.
func TestListOffsetsAcrossTiers(t *testing.T) {
	t.Parallel()
	role := &Role{Kind: RoleLeader}
	for _, c := range []struct {
		tiered        bool
		local, remote int64
		want          string // earliest local, latest tiered, earliest pending upload
	}{
		{false, 10, 29, "10@3 -1@-1 -1@-1 "}, {true, 10, -1, "10@3 -1@-1 10@3 "}, {true, 20, -1, "20@3 -1@-1 -1@-1 "},
		{true, 20, 29, "20@3 29@3 30@3 "}, {true, 12, 0, "12@3 0@-1 10@3 "},
	} {
		src := OffsetSource{
			Positions: Positions{LogStart: 10, LocalLogStart: c.local, HighWatermark: 50, End: 50},
			Epochs:    caches(3, 10), Tiered: c.tiered, HighestRemote: c.remote,
		}
		got := ""
		for _, at := range []int64{EarliestLocalTimestamp, LatestTieredTimestamp, EarliestPendingUploadTimestamp} {
			found, _ := role.ListOffset(OffsetQuery{Timestamp: at, ReplicaID: ConsumerID, CurrentLeaderEpoch: NoEpoch},
				src)
			got += fmt.Sprintf("%d@%d ", found.Offset, found.Epoch)
		}
		if got != c.want {
			t.Errorf("%+v: got %s, want %v", c, got, c.want)
		}
	}
}

func TestTypedErrorsMatchOnlyTheirSentinel(t *testing.T) {
	t.Parallel()
	pairs := map[error]error{
		&NotLeaderOrFollowerError{}: ErrNotLeaderOrFollower, &FencedLeaderEpochError{}: ErrFencedLeaderEpoch,
		&UnknownLeaderEpochError{}: ErrUnknownLeaderEpoch, &InconsistentTopicIDError{}: ErrInconsistentTopicID,
		&OffsetOutOfRangeError{}: ErrOffsetOutOfRange,
	}
	for err, own := range pairs {
		for _, sentinel := range pairs {
			if errors.Is(err, sentinel) != (sentinel == own) {
				t.Errorf("%T and %v", err, sentinel)
			}
		}
	}
}
