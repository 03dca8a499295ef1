package controller

import (
	"errors"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// handOver sends a step for t, and checks that it fails with want, which may be nil.
func (k mirrorCluster) handOver(to string, step extension.HandoverStep, attempt int64, want error) {
	k.t.Helper()
	change := extension.HandoverChange{
		HandoverID: extension.HandoverID{To: to, Link: "west"}, Step: step, Attempt: attempt, Topics: []kafka.UUID{mirrorID},
		WholeCluster: true,
	}
	if got := k.apply(k.c.ChangeHandover(k.at(), change)).Err; !errors.Is(got, want) {
		k.t.Fatalf("%s in attempt %d: got %v, want %v", step, attempt, got, want)
	}
}

func (k mirrorCluster) expectStopped(want bool) {
	k.t.Helper()
	if got := k.c.Image().WritesStopped("t"); got != want {
		k.t.Fatalf("the writes are stopped: %t, want %t", got, want)
	}
}

func TestADelayedPromotionIsRejectedOnceItsAttemptIsCancelled(t *testing.T) {
	k := newMirrorCluster(t)
	begin := func() int64 {
		change := extension.MirrorChange{Link: "east", Action: extension.MirrorNewAttempt}
		return k.must(k.c.ChangeMirror(k.at(), change)).Reply.(extension.MirrorChanged).Attempt
	}
	cancelled, latest := begin(), begin()
	targets := []extension.MirrorTarget{{ID: mirrorID, StateEpoch: k.state().StateEpoch}}
	k.change(extension.MirrorChange{Action: extension.MirrorPromote, Topics: targets, Attempt: cancelled}, ErrInvalidUpdateVersion)
	k.expectState(extension.MirrorFollowing)
	k.change(extension.MirrorChange{Action: extension.MirrorPromote, Topics: targets, Attempt: latest}, nil)
	k.expectState(extension.MirrorPromoted)
}

func TestADelayedStepOfAnEarlierAttemptNeitherStopsNorReopensASource(t *testing.T) {
	k := newMirrorCluster(t)
	k.act(extension.MirrorPromote, nil)
	k.handOver("source", extension.HandoverCancel, 2, nil)
	k.handOver("source", extension.HandoverStop, 1, ErrInvalidUpdateVersion)
	k.expectStopped(false)
	k.handOver("source", extension.HandoverStop, 3, nil)
	k.handOver("source", extension.HandoverCancel, 2, ErrInvalidUpdateVersion)
	k.handOver("source", extension.HandoverDrain, 3, nil)
	k.expectStopped(true)
}

func TestATopicThatAnotherClusterMayWriteIsNotHandedOver(t *testing.T) {
	k := newMirrorCluster(t)
	k.handOver("second", extension.HandoverStop, 1, ErrInvalidRequest) // it is a mirror
	k.act(extension.MirrorPromote, nil)
	k.handOver("second", extension.HandoverStop, 1, nil)
	k.handOver("third", extension.HandoverStop, 1, ErrInvalidRequest)
}

func TestAnOldSiteStaysClosedUntilItIsPromotedAgain(t *testing.T) {
	k := newMirrorCluster(t)
	k.act(extension.MirrorPromote, nil)
	k.handOver("source", extension.HandoverStop, 1, nil)
	k.act(extension.MirrorReverse, nil)
	k.expectStopped(true)
	k.act(extension.MirrorForce, nil)
	k.expectStopped(false)
}

func TestOnlyATopicWhoseWritesAreStoppedIsDemoted(t *testing.T) {
	k := newMirrorCluster(t)
	k.act(extension.MirrorPromote, nil)
	k.act(extension.MirrorDemote, ErrInvalidUpdateVersion)
	k.handOver("source", extension.HandoverStop, 1, nil)
	k.act(extension.MirrorDemote, nil)
	k.expectState(extension.MirrorRewinding)
}
