package controller

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// actWithPoint is act with a restore point of the time 1000.
func (k mirrorCluster) actWithPoint(action extension.MirrorAction, id string, want error) {
	k.t.Helper()
	point := &extension.PointTarget{Point: id, Time: 1000, Ends: []int64{5, 7}, Committing: []int64{3}}
	target := extension.MirrorTarget{ID: mirrorID, StateEpoch: k.state().StateEpoch, Point: point}
	k.change(extension.MirrorChange{Action: action, Topics: []extension.MirrorTarget{target}}, want)
}

func TestATopicGoesBackToOnePointAfterItHasStoppedAndThenWaitsForTheCommand(t *testing.T) {
	k := newMirrorCluster(t)
	k.actWithPoint(extension.MirrorGoBack, "first", ErrInvalidUpdateVersion)
	k.act(extension.MirrorGoBack, nil)
	k.actWithPoint(extension.MirrorGoBack, "first", nil)
	k.actWithPoint(extension.MirrorGoBack, "first", nil)
	k.actWithPoint(extension.MirrorGoBack, "second", ErrInvalidUpdateVersion)
	for partition := range int32(2) {
		k.report(k.leaderReport(extension.MirrorPartition{Partition: partition, Rewound: true}))
	}
	k.expectState(extension.MirrorPromoting)
	k.actWithPoint(extension.MirrorForce, "first", nil)
	if got := k.state().Promotion.PointTime; got != 1000 {
		t.Errorf("the promotion has the point of the time %d, want 1000", got)
	}
	k.actWithPoint(extension.MirrorGoBack, "first", ErrInvalidUpdateVersion)
}

func TestAPromotionBeforeAllPartitionsAreTruncatedClaimsNoPointButCommitsWhatWasDecided(t *testing.T) {
	k := newMirrorCluster(t)
	k.act(extension.MirrorGoBack, nil)
	k.actWithPoint(extension.MirrorGoBack, "first", nil)
	k.actWithPoint(extension.MirrorForce, "first", nil)
	state := k.state()
	if state.Promotion.PointTime != 0 || !state.Target.Commits(0, 3, 4) || state.Target.Commits(0, 3, 5) {
		t.Errorf("the state is %+v, want no point time, and a commit of only the transaction that was open at the point", state)
	}
}

func TestAPointFromBeforeAFailoverIsNotUsedAfterTheFailback(t *testing.T) {
	k := newMirrorCluster(t)
	old := &extension.PointTopic{StateEpoch: k.state().StateEpoch}
	k.act(extension.MirrorForce, nil)
	k.act(extension.MirrorReverse, nil)
	for partition := range int32(2) {
		k.report(k.leaderReport(extension.MirrorPartition{Partition: partition, Rewound: true}))
	}
	k.expectState(extension.MirrorFollowing)
	if k.state().HasHistoryOf(old) {
		t.Error("the topic may go back to the point from before its promotion, want that point to be unusable")
	}
}
