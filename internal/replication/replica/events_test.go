package replica

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

func TestRoleChangesAreRecordedByTheLeaderAndLoggedByAll(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1, 2)
	n.takeEvents()
	n.create("t", 1, 1, 2)
	n.wantEvents("partition-created t-0")
	n.wantLogged(0, `msg="partition created"`)
	n.wantLogged(1, `msg="partitions created" partitions=1 `)
	n.elect("t", 1)
	n.wantEvents("replicas-changed t-0")
	n.elect("t", 2)
	n.wantEvents()
	n.wantLogged(1, "role=follower fromLeader=1 toLeader=2")
	n.setISR("t", 2, 1) // no role change
	n.elect("t", 1)
	n.wantEvents("preferred-election t-0")
	n.wantLogged(3, `msg="leader change"`)
	n.restart()
	n.wantEvents("broker-started t-0")
	counts := n.counters.Counts()
	want := map[partitionstate.RoleKind]int64{
		partitionstate.RoleNone: 0, partitionstate.RoleLeader: 4, partitionstate.RoleFollower: 1,
	}
	if !maps.Equal(counts.RoleChanges, want) || counts.RecoveryElections != 0 {
		t.Errorf("the counts are %+v, want the role changes %v and no recovery election", counts, want)
	}
}

func TestElectedRoleIsCountedAsFollower(t *testing.T) {
	t.Parallel()
	var counters Counters
	counters.roleChanged(partitionstate.RoleElected)
	if got := counters.Counts().RoleChanges[partitionstate.RoleFollower]; got != 1 {
		t.Errorf("%d changes to follower are counted, want 1", got)
	}
}

func TestElectionByTheMostCompleteLogIsCounted(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	n.loseLeader("t", 1, 2)
	n.takeEvents()
	change := metadata.NewPartitionChange(topicID("t"), 0)
	change.Leader, change.ISR = 1, []int32{1}
	n.replay(change)
	n.wantEvents("most-complete-log t-0")
	if got := n.counters.Counts().RecoveryElections; got != 1 {
		t.Errorf("%d recovery elections are counted, want 1", got)
	}
}

func TestElectionIsByTheMostCompleteLogOnlyIfNoReplicaWasEligible(t *testing.T) {
	t.Parallel()
	type state = metadata.PartitionRecord
	after := imageWith(t, metadata.RegisterBrokerRecord{}, state{Leader: 2, ISR: []int32{2}})
	a, _ := assignmentOf(after, kafka.TopicPartition{Topic: "t"})
	for name, before := range map[string]state{
		"there was a leader":          {Leader: 1},
		"the leader was eligible":     {Leader: -1, EligibleLeaderReplicas: []int32{2}},
		"another replica was in sync": {Leader: -1, ISR: []int32{1}},
	} {
		if electedByLog(imageWith(t, metadata.RegisterBrokerRecord{}, before), a) {
			t.Errorf("%s: the election counts as one by the most complete log, want an ordinary one", name)
		}
	}
	if electedByLog(nil, a) {
		t.Error("the first state counts as an election by the most complete log, want an ordinary one")
	}
}

func TestUncleanElectionIsRecordedOnlyAtTheStartOfItsEpoch(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	n.setISR("t", 1)
	n.takeEvents()
	// The node sees only the end of a series of elections, so it leads before and after.
	unclean := metadata.NewPartitionChange(topicID("t"), 0)
	unclean.Leader, unclean.LeaderRecoveryState = 1, metadata.Recovering
	n.replay(unclean)
	n.wantEvents("no-replica-in-sync t-0!", "replicas-changed t-0")
	a, _ := assignmentOf(n.img, kafka.TopicPartition{Topic: "t"})
	n.m.applyRole(a, time.Now(), n.m.newRoleChangeLogger(nil, n.img))
	n.wantEvents()
	n.restart()
	n.wantEvents("no-replica-in-sync t-0!", "broker-started t-0")
}

func TestRoleChangesOfOneDeltaAreOrderedAndOnlyTheFirstAreLogged(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.register(1)
	const partitions = applyLines + 7
	n.create("t", partitions)
	n.takeEvents()
	n.electAll(partitions, 1)
	var want []string
	for p := range partitions {
		want = append(want, fmt.Sprintf("replicas-changed t-%d", p))
	}
	n.wantEvents(want...)
	n.wantLogged(applyLines, `msg="leader change"`)
	n.wantLogged(1, `"partition state messages suppressed" partitions=7 `)
}

func TestISRChangesAreRecordedWithTheirCauses(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.configs["t"] = TopicConfig{MinISR: 2}
	n.register(1, 2)
	n.create("t", 1, 1, 2, 3)
	n.takeEvents()
	const lagged = "broker 2 did not catch up within replica.lag.time.max.ms, or its disk is full"
	for _, c := range []struct {
		isr              []int32
		event, cause     string
		shrinks, expands int64
	}{
		{[]int32{1, 2}, "isr-shrunk t-0", "broker 3 was unregistered", 1, 0},
		{[]int32{1, 3}, "isr-expanded t-0", lagged + "; broker 3 caught up", 1, 1},
		{[]int32{1}, "below-min-isr t-0!", "broker 3 was unregistered", 2, 1},
		{[]int32{1, 2}, "isr-expanded t-0", "broker 2 caught up", 2, 2},
	} {
		n.setISR("t", c.isr...)
		if got := n.wantEvents(c.event)[0].Cause; got != c.cause {
			t.Errorf("the cause of the ISR %v is %q, want %q", c.isr, got, c.cause)
		}
		if got := n.counters.Counts(); got.ISRShrinks != c.shrinks || got.ISRExpands != c.expands {
			t.Errorf("%d shrinks and %d expansions are counted, want %d and %d",
				got.ISRShrinks, got.ISRExpands, c.shrinks, c.expands)
		}
	}
}

func TestNewLeaderRecordsItsISROnlyIfThatIsTooSmall(t *testing.T) {
	t.Parallel()
	for minISR, want := range map[int][]string{
		1: {"leader-unavailable t-0"},
		2: {"leader-unavailable t-0", "below-min-isr t-0!"},
	} {
		n := newNode(t)
		n.configs["t"] = TopicConfig{MinISR: minISR}
		n.create("t", 1, 2, 1)
		change := metadata.NewPartitionChange(topicID("t"), 0)
		change.Leader, change.ISR = 1, []int32{1}
		n.replay(change)
		n.wantEvents(want...)
		if got := n.counters.Counts().ISRShrinks; got != 0 {
			t.Errorf("%d shrinks are counted for an election, want 0", got)
		}
	}
}

func TestAcceptedExpansionIsRecordedAndCommitsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.level.Set(slog.LevelDebug)
		n.configs["t"] = TopicConfig{MinISR: 2}
		n.register(0, 1)
		n.create("t", 1, 1, 0)
		n.partition("t").shrinkISR(time.Now().Add(time.Hour))
		n.wantProposal(1)
		n.wantLogged(1, "change=shrink")
		n.setISR("t", 1)
		n.produceAcks("t", 1, recent(1))
		n.fetch(replicate(0, 1))
		n.wantLogged(1, "change=expand")
		consumer := n.startFetch(consume(0, -1, -1))
		n.takeEvents()
		accepted := partitionstate.LeaderAndISR{Leader: 1, PartitionEpoch: 2, ISR: []int32{1, 0}}
		n.wantProposal(1, 0).done(partitionstate.AlterAccepted, accepted)
		n.wantEvents("isr-expanded t-0")
		n.wantFetched(consumer, "[0-0 e0]")
		if got := n.partition("t").Role().ISR; !slices.Equal(got, accepted.ISR) {
			t.Errorf("the ISR is %v, want %v", got, accepted.ISR)
		}
	})
}

func TestRejectedEpochsAreLoggedUpToALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fixtureF1(t)
		n.list(-1, epochC+1)
		const unknown = `"unknown leader epoch" topic=t partition=0 requested=6 leaderEpoch=5 leader=1 cause=`
		n.wantLogged(1, unknown+"ListOffsets")
		n.m.OffsetForLeaderEpoch([]EpochQuery{{Topic: "t", CurrentLeaderEpoch: epochC + 1}})
		n.wantLogged(1, unknown+"OffsetForLeaderEpoch")
		for range fullLines {
			n.fetch(consume(0, -1, epochC+1))
		}
		n.wantLogged(fullLines, unknown)
		settle(time.Second)
		n.fetch(consume(0, -1, epochC+1))
		n.wantLogged(1, `leader epoch messages suppressed" partitions=2`)
	})
}

func TestTruncationIsCountedOnEachSideOfTheHighWatermark(t *testing.T) {
	t.Parallel()
	for to, want := range map[int64][2]int64{10: {0, 0}, 8: {2, 0}, 6: {4, 0}, 1: {4, 5}} {
		var counters Counters
		counters.countTruncation(partitionstate.Positions{HighWatermark: 6, End: 10}, to)
		counts := counters.Counts()
		if got := [2]int64{counts.TruncatedUncommitted, counts.TruncatedCommitted}; got != want {
			t.Errorf("a truncation to %d counts %v uncommitted and committed offsets, want %v", to, got, want)
		}
	}
}
