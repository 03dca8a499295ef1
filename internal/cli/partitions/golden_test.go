package partitions

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, partitionCases, NewCommand)
}

// samplePlan moves the replicas of n partitions off broker 3. The first done of them have finished.
func samplePlan(n, done int32) reassign.PlanStatus {
	const size = 24_100_000
	before := reassign.BrokerShare{Replicas: int(n), Bytes: int64(n) * size}
	return reassign.PlanStatus{
		Done: int(done), ToCopy: int64(n-done) * size, Throttle: 3_000_000, Seconds: int64(n-done) * 8,
		Brokers: []*reassign.BrokerEffect{
			{Broker: 3, Before: before, Sends: before.Bytes}, {Broker: 4, After: before, Receives: before.Bytes},
		},
		Partitions: transcript.Each(n, func(i int32) reassign.MoveStatus {
			move := reassign.Move{Topic: "big", Partition: i, Before: []int32{3, 1}, Replicas: []int32{4, 1}}
			switch {
			case i < done:
				return reassign.MoveStatus{Move: move, State: "done", Size: size}
			case done == 0:
				return reassign.MoveStatus{Move: move, State: "not started", Size: size, ToCopy: size}
			}
			return reassign.MoveStatus{Move: move, State: "copying", Size: size, ToCopy: size}
		}),
	}
}

func partitionCases() []transcript.Case {
	progress := func(n, done int32) func(*command.Env) error {
		return func(e *command.Env) error { return showProgress(e, samplePlan(n, done)) }
	}
	elections := transcript.Each(200, func(i int32) topics.ElectionResult {
		outcome := []string{"elected", "elected", "PREFERRED_LEADER_NOT_AVAILABLE"}[i%3]
		return topics.ElectionResult{Topic: "big", Partition: i, Outcome: outcome}
	})
	unclean := transcript.Each(200, func(i int32) uncleanElection {
		return uncleanElection{LeaderlessPartition: topics.LeaderlessPartition{
			Topic: "big", Partition: i, WaitingFor: []int32{3},
			Forced: election.Forced{Risk: election.RiskOutOfSync, Leader: 1, LostFrom: int64(1000 + i)},
		}}
	})
	now := time.Now()
	shrunk := transcript.Each(1, func(i int32) *events.Event {
		return &events.Event{
			Time: now, Node: 1, Kind: "isr", Message: "a replica is no longer in sync", Topic: "big", Partition: i, Actor: "node 1",
			Cause: "broker 3 is shutting down", Details: map[string]string{"to": "[1 2]"},
		}
	})
	history := &topics.PartitionHistory{
		Topic: "big", Leader: 1, Replicas: []int32{1, 2, 3}, ISR: []int32{1, 2}, Events: shrunk,
		Epochs: []topics.LeaderEpoch{
			{EndOffset: 1500, FirstRecord: &now, Leader: 1, Elected: &now, Cause: "the partition was created"},
		},
	}
	return []transcript.Case{
		transcript.Of("partition elect --all", "broker 3 is stopped",
			func(e *command.Env) error { return showElections(e, elections) }),
		transcript.Of("partition elect --unclean --all --dry-run", "200 partitions have no leader",
			func(e *command.Env) error { return showUncleanElections(e, unclean, true) }),
		transcript.Of("partition history big 0", "broker 3 is stopped",
			func(e *command.Env) error { return showHistory(e, history) }),
		transcript.Of("partition reassign plan --drain 3", "two partitions",
			func(e *command.Env) error { return showPlan(e, samplePlan(2, 0)) }),
		transcript.Of("partition reassign plan --drain 3", "200 partitions",
			func(e *command.Env) error { return showPlan(e, samplePlan(200, 0)) }),
		transcript.Of("partition reassign list", "200 partitions", progress(200, 120)),
		transcript.Of("partition reassign execute drain.json", "200 partitions, before the closing line",
			progress(200, 200)),
		transcript.Of("partition reassign undo drain.json", "two partitions, before the closing line", progress(2, 2)),
		transcript.Of("partition reassign pause drain.json", "200 partitions, before the closing line",
			progress(200, 1)),
		transcript.Of("partition reassign cancel drain.json", "200 partitions, before the closing line",
			progress(200, 0)),
		transcript.Of("partition reassign verify drain.json", "one of 200 moves has not finished", progress(200, 199)),
	}
}
