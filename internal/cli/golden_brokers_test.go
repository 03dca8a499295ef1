package cli

import (
	"fmt"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func brokerCases() []reportCase {
	maintenance := func(b extension.BrokerProgress, dryRun bool, risks ...string) func(*env) error {
		result := extension.BrokerChanged{Brokers: []extension.BrokerProgress{b}, Obstacles: risks}
		return func(e *env) error { return e.showMaintenance(result, dryRun) }
	}
	removal := func(b extension.BrokerProgress, o brokers.RemovalOptions, before, after []int32) func(*env) error {
		result := brokers.Resized{Brokers: []extension.BrokerProgress{b}, VotersBefore: before, Voters: after}
		return func(e *env) error { return e.showRemoval(result, o) }
	}
	three := []int32{1, 2, 3}
	running := extension.BrokerProgress{ID: 3, Registered: true, Replicas: 200, Leaders: 67}
	removed := extension.BrokerProgress{ID: 3, Removed: true}
	return []reportCase{
		{"broker maintenance 3", "it is safe", maintenance(extension.BrokerProgress{ID: 3}, false)},
		{"broker maintenance 3 --dry-run", "it is safe", maintenance(running, true)},
		{"broker maintenance 3 --force", "a topic has one replica", maintenance(extension.BrokerProgress{ID: 3, Leaders: 4}, false,
			"4 partitions of solo would have no leader, because the replication factor is too low")},
		{"broker resume 2 3", "broker 3 is still stopped", func(e *env) error {
			return e.showResumed(extension.BrokerChanged{
				Brokers: []extension.BrokerProgress{{ID: 2}, {ID: 3, Changed: true, Fenced: true}},
			})
		}},
		{"broker add 2 3", "a single node grows", func(e *env) error {
			return e.showAdded(brokers.Resized{
				Brokers: []extension.BrokerProgress{{ID: 2}, {ID: 3}}, VotersBefore: []int32{1}, Voters: three,
			})
		}},
		{"broker remove 3", "node 4 takes the vote", removal(removed, brokers.RemovalOptions{}, three, []int32{1, 2, 4})},
		{"broker remove 3 --dry-run", "no node can take the vote",
			removal(running, brokers.RemovalOptions{DryRun: true}, three, []int32{1, 2})},
		{"broker remove 3 --no-wait", "it has no vote", removal(running, brokers.RemovalOptions{NoWait: true}, []int32{1}, []int32{1})},
	}
}

// sampleBalancer has four brokers with 200 partitions of three replicas, and moves the given number of them to broker 4.
func sampleBalancer(moves int32) brokers.Balancer {
	const size = 241_000_000
	return brokers.Balancer{BalancerStatus: extension.BalancerStatus{
		Mode: extension.BalancerOn, Rate: 52_428_800, Running: int(moves), BytesLeft: int64(moves) * size / 2,
		Brokers: each(4, func(i int32) extension.BalancedBroker {
			return extension.BalancedBroker{ID: i + 1, Replicas: 150, Leaders: 50, Bytes: 150 * size, Free: 61_000_000_000}
		}),
		Moves: each(min(moves, 100), func(i int32) extension.BalancerMove {
			return extension.BalancerMove{
				Topic: "orders", Partition: i, Removing: []int32{i%3 + 1}, Adding: []int32{4},
				Reason: extension.MoveForReplicas, Size: size, BytesLeft: size / 2,
			}
		}),
	}}
}

func balancerCases() (cases []reportCase) {
	filling, blocked, paused, off, continuous := sampleBalancer(2), sampleBalancer(0), sampleBalancer(2), sampleBalancer(0),
		sampleBalancer(0)
	filling.Planned = map[extension.MoveReason]int{extension.MoveForReplicas: 58}
	filling.BytesLeft, filling.SecondsLeft = 14_400_000_000, 275
	blocked.Brokers[2].Mode, blocked.Brokers[2].Fenced, blocked.Pinned = extension.Draining, true, 12
	blocked.Blocked = []extension.BlockedMoves{{
		Reason: extension.MoveForDrain, Broker: 3, Partitions: 4, Topics: []string{"solo"},
		Obstacle: "The partitions have no leader to copy from.",
	}}
	paused.Paused, off.Mode, continuous.Mode = true, extension.BalancerOff, extension.BalancerContinuous
	for _, c := range []struct {
		situation string
		status    brokers.Balancer
	}{
		{"nothing has to move", sampleBalancer(0)}, {"broker 4 is new", filling}, {"200 partitions move", sampleBalancer(200)},
		{"a dead broker is being removed", blocked}, {"paused", paused}, {"off", off},
	} {
		cases = append(cases, reportCase{"balancer status", c.situation, func(e *env) error { return e.showBalancer(c.status) }})
	}
	switched := func(line string, status brokers.Balancer) reportCase {
		return reportCase{line, fmt.Sprint(status.Running, " moves are running"), func(e *env) error {
			return e.showBalancerSwitch(status)
		}}
	}
	return append(cases, switched("balancer pause", paused), switched("balancer resume", filling),
		switched("balancer disable", off), switched("balancer enable --continuous", continuous),
		reportCase{"balancer adopt orders", "it was reassigned by hand", func(e *env) error {
			return e.showAdopted(extension.Adopted{Partitions: 12})
		}})
}
