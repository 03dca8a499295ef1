package group

import (
	"errors"
	"testing"
	"time"
)

func TestAHeartbeatNeedsTheCurrentEpochOrALostResponse(t *testing.T) {
	t.Parallel()
	running := memberEpochs{current: 5, previous: 3}
	left := memberEpochs{current: staticLeaveEpoch, previous: 5}
	for _, c := range []struct {
		name             string
		member           memberEpochs
		epoch            int32
		ownsOnlyAssigned bool
		want             error
	}{
		{"a join", running, joinEpoch, false, nil},
		{"the current epoch", running, 5, false, nil},
		{"the previous epoch", running, 3, true, nil},
		{"the previous epoch with lost partitions", running, 3, false, ErrFencedMemberEpoch},
		{"an epoch that the member skipped", running, 4, true, ErrFencedMemberEpoch},
		{"a later epoch", running, 6, true, ErrFencedMemberEpoch},
		{"the last epoch of a static member that has left", left, 5, true, ErrFencedMemberEpoch},
	} {
		if err := c.member.checkHeartbeat(c.epoch, func() bool { return c.ownsOnlyAssigned }); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}

func TestTheAssignmentIntervalCountsFromTheLastTarget(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name      string
		timestamp int64
		want      time.Duration
	}{
		{"a target without a time", 0, 0},
		{"a target of this instant", exampleTime, time.Second},
		{"a target within the interval", exampleTime - 999, time.Millisecond},
		{"a target at the end of the interval", exampleTime - 1000, 0},
		{"an older target", exampleTime - 5000, 0},
		{"a target from a clock that was ahead", exampleTime + 1, 0},
	} {
		epochs := newGroupEpochs(ConsumerGroupValue{})
		epochs.target.Set(struct{}{}, &ConsumerTargetValue{Timestamp: c.timestamp})
		if got := epochs.assignmentWait(time.UnixMilli(exampleTime), time.Second); got != c.want {
			t.Errorf("%s: waits %v, want %v", c.name, got, c.want)
		}
	}
}
