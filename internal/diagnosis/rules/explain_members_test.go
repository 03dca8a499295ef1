package rules

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

var eventEpoch = time.UnixMilli(1_700_000_000_000)

// eventAt returns an event of the client "app" at a second after eventEpoch. details are names and values.
func eventAt(second int, kind events.Kind, group string, details ...any) *events.Event {
	e := &events.Event{
		Time: eventEpoch.Add(time.Duration(second) * time.Second), Kind: kind, Group: group, Topic: "t",
		Actor: events.Client("app", "10.0.0.1"), Details: map[string]string{},
	}
	if kind == events.MemberJoined || kind == events.MemberLeft {
		e.Topic, e.Partition, e.Reason, e.Cause = "", -1, events.LeaveRequested, events.LeaveRequested.Description()
	}
	for i := 0; i < len(details); i += 2 {
		e.Details[details[i].(string)] = fmt.Sprint(details[i+1])
	}
	return e
}

// explainedWith returns the diagnosis of the group g, which has committed the end of t-0 at offset 1140.
func explainedWith(epoch int32, events ...*events.Event) string {
	p := NewPartitionExplanation(kafka.TopicPartition{Topic: "t"}, 1140, epoch, "")
	p.Leader, p.LeaderEpoch, p.LogStart, p.HighWatermark, p.Lag = 1, 3, 200, 1140, 0
	x := Explanation{Group: "g", At: eventEpoch.Add(20 * time.Minute), Partitions: []PartitionExplanation{p}}
	x = (&GroupSnapshot{State: x, Progress: x.Facts(), Events: events, Since: eventEpoch.Add(-time.Hour)}).Diagnose()
	return fmt.Sprint(x.Verdict, x.Partitions[0].Verdict, x.Remarks, x.Problems)
}

func TestDiagnosesFollowTheEvidence(t *testing.T) {
	t.Parallel()
	join := func(second int, group, member string) *events.Event {
		return eventAt(second, events.MemberJoined, group, "member", member)
	}
	leave := func(second int, sinceCommit int) *events.Event {
		return eventAt(second, events.MemberLeft, "g", "member", "a", "maxPollIntervalMs", 300_000,
			"sinceCommitMs", sinceCommit*1000)
	}
	fetch := func(second, offset int) *events.Event {
		return eventAt(second, events.OutOfRange, "", "offset", offset, "logStart", 200, "logEnd", 940)
	}
	damage := eventAt(20, events.Disk, "")
	damage.Reason = events.SegmentDamaged
	for name, c := range map[string]struct{ got, want, not string }{
		"a client resets in a damaged log": {
			explainedWith(3, join(0, "g", "a"), fetch(3, 1<<60), damage), "repair the segment first", "does not validate",
		},
		"librdkafka rejoins after a slow poll": {
			explainedWith(3, join(0, "g", "a"), leave(1000, 297), join(1030, "g", "b")), "likely polled too slowly",
			"all is well",
		},
		"a KIP-848 member rejoins with its ID": {
			explainedWith(3, join(0, "g", "a"), leave(9000, 8000), join(9030, "g", "a")), "likely polled too slowly",
			"all is well",
		},
		"an idle consumer is restarted": {
			explainedWith(3, join(0, "g", "a"), leave(9000, 8000), join(9030, "g", "b")), "all is well", "polled",
		},
		"a busy consumer is restarted": {
			explainedWith(3, join(0, "g", "a"), leave(1000, 0), join(1030, "g", "b")), "all is well", "polled",
		},
		"another group resets after this one has stopped": {
			explainedWith(3, join(0, "g", "a"), leave(5, 0), join(6, "other", "b"), fetch(7, 100)), "all is well",
			"auto.offset.reset",
		},
		"another group resets when it starts": {
			explainedWith(3, join(0, "g", "a"), join(600, "other", "b"), fetch(603, 100)), "all is well",
			"auto.offset.reset",
		},
		"either group may have reset": {
			explainedWith(3, join(0, "g", "a"), join(0, "other", "b"), fetch(600, 100)),
			"may have been a consumer of other", "see what happened",
		},
		"this group resets when it starts": {
			explainedWith(3, join(0, "other", "b"), join(600, "g", "a"), fetch(603, 100)), "requested offset 100",
			"may have been",
		},
		"a client that commits epochs resets": {
			explainedWith(3, join(0, "g", "a"), fetch(3, 1000)), "does not validate", "commit with leader epochs",
		},
		"a client without epochs resets": {
			explainedWith(-1, join(0, "g", "a"), fetch(3, 1000)), "commit with leader epochs", "does not validate",
		},
		"a commit without an epoch is in a gap": {
			explainedWith(-1, eventAt(10, events.UncleanElection, "", "endOffset", 900),
				eventAt(10, events.Gap, "", "from", 900, "to", 100_900)), "the commit is in a gap", "may",
		},
		"a commit without an epoch is beyond a gap": {
			explainedWith(-1, eventAt(10, events.UncleanElection, "", "endOffset", 900),
				eventAt(10, events.Gap, "", "from", 900, "to", 1100)), "caught up", "in a gap",
		},
	} {
		if !strings.Contains(c.got, c.want) || strings.Contains(c.got, c.not) {
			t.Errorf("%s: want %q and not %q in: %s", name, c.want, c.not, c.got)
		}
	}
}
