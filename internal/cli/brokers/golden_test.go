package brokers

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	cases := func() []transcript.Case {
		return slices.Concat(clusterCases(), recoveryCases(), brokerCases(), balancerCases())
	}
	transcript.Check(t, cases, NewCommand, NewBalancerCommand, NewClusterCommand, NewQuorumCommand)
}

func brokerCases() []transcript.Case {
	maintenance := func(b extension.BrokerProgress, dryRun bool, risks ...string) func(*command.Env) error {
		result := extension.BrokerChanged{Brokers: []extension.BrokerProgress{b}, Obstacles: risks}
		return func(e *command.Env) error { return showMaintenance(e, result, dryRun) }
	}
	removal := func(b extension.BrokerProgress, o brokers.RemovalOptions, before,
		after []int32) func(*command.Env) error {
		result := brokers.Resized{Brokers: []extension.BrokerProgress{b}, VotersBefore: before, Voters: after}
		return func(e *command.Env) error { return showRemoval(e, result, o) }
	}
	three := []int32{1, 2, 3}
	running := extension.BrokerProgress{ID: 3, Registered: true, Replicas: 200, Leaders: 67}
	removed := extension.BrokerProgress{ID: 3, Removed: true}
	return []transcript.Case{
		transcript.Of("broker maintenance 3", "it is safe", maintenance(extension.BrokerProgress{ID: 3}, false)),
		transcript.Of("broker maintenance 3 --dry-run", "it is safe", maintenance(running, true)),
		transcript.Of("broker maintenance 3 --force", "a topic has one replica",
			maintenance(extension.BrokerProgress{ID: 3, Leaders: 4}, false,
				"4 partitions of solo would have no leader, because the replication factor is too low")),
		transcript.Of("broker resume 2 3", "broker 3 is still stopped", func(e *command.Env) error {
			return showResumed(e, extension.BrokerChanged{
				Brokers: []extension.BrokerProgress{{ID: 2}, {ID: 3, Changed: true, Fenced: true}},
			})
		}),
		transcript.Of("broker add 2 3", "a single node grows", func(e *command.Env) error {
			return showAdded(e, brokers.Resized{
				Brokers: []extension.BrokerProgress{{ID: 2}, {ID: 3}}, VotersBefore: []int32{1}, Voters: three,
			})
		}),
		transcript.Of("broker remove 3", "node 4 takes the vote",
			removal(removed, brokers.RemovalOptions{}, three, []int32{1, 2, 4})),
		transcript.Of("broker remove 3 --dry-run", "no node can take the vote",
			removal(running, brokers.RemovalOptions{DryRun: true}, three, []int32{1, 2})),
		transcript.Of("broker remove 3 --no-wait", "it has no vote",
			removal(running, brokers.RemovalOptions{NoWait: true}, []int32{1}, []int32{1})),
	}
}

// sampleBalancer has four brokers with 200 partitions of three replicas, and moves the given number of them to broker 4.
func sampleBalancer(moves int32) brokers.Balancer {
	const size = 241_000_000
	return brokers.Balancer{BalancerStatus: extension.BalancerStatus{
		Mode: extension.BalancerOn, Rate: 52_428_800, Running: int(moves), BytesLeft: int64(moves) * size / 2,
		Brokers: transcript.Each(4, func(i int32) extension.BalancedBroker {
			return extension.BalancedBroker{ID: i + 1, Replicas: 150, Leaders: 50, Bytes: 150 * size, Free: 61_000_000_000}
		}),
		Moves: transcript.Each(min(moves, 100), func(i int32) extension.BalancerMove {
			return extension.BalancerMove{
				Topic: "orders", Partition: i, Removing: []int32{i%3 + 1}, Adding: []int32{4},
				Reason: extension.MoveForReplicas, Size: size, BytesLeft: size / 2,
			}
		}),
	}}
}

func balancerCases() (cases []transcript.Case) {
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
		cases = append(cases, transcript.Of("balancer status", c.situation, func(e *command.Env) error {
			return showBalancer(e, c.status)
		}))
	}
	switched := func(line string, status brokers.Balancer) transcript.Case {
		return transcript.Of(line, fmt.Sprint(status.Running, " moves are running"), func(e *command.Env) error {
			return showBalancerSwitch(e, status)
		})
	}
	return append(cases, switched("balancer pause", paused), switched("balancer resume", filling),
		switched("balancer disable", off), switched("balancer enable --continuous", continuous),
		transcript.Of("balancer adopt orders", "it was reassigned by hand", func(e *command.Env) error {
			return showAdopted(e, extension.Adopted{Partitions: 12})
		}))
}

func sampleCluster() brokers.Cluster {
	return brokers.Cluster{
		ClusterID: "production", QuorumLeader: 1, QuorumEpoch: 4, HighWatermark: 805, Topics: 32, Partitions: 290,
		Features: []brokers.Feature{{Name: "metadata.version", Level: 33, Min: 7, Max: 33}},
		Brokers: transcript.Each(3, func(i int32) admin.Broker {
			return admin.Broker{Broker: i + 1, Host: fmt.Sprint("10.0.0.", i+1), Port: 9092}
		}),
		Quorum: transcript.Each(3, func(i int32) brokers.QuorumMember {
			return brokers.QuorumMember{
				Node: i + 1, Role: []string{"leader", "voter", "voter"}[i], LogEndOffset: 805,
				LastFetch: humanize.Timestamp(transcript.Ago(0)),
			}
		}),
		LogDirs: transcript.Each(3, func(i int32) brokers.LogDir {
			return brokers.LogDir{
				Broker: i + 1, Dir: "/var/lib/stele", State: "online", Total: 270_553_174_016, Usable: 59_837_440_000,
				Size: 198_000_099_038, Replicas: []brokers.Replica{{Topic: "orders", Size: 198_000_099_038}},
			}
		}),
	}
}

func clusterCases() []transcript.Case {
	healthy, degraded, headless := sampleCluster(), sampleCluster(), sampleCluster()
	degraded.Brokers[2].Fenced = true
	degraded.Quorum[2].LastFetch = humanize.Timestamp(transcript.Ago(time.Minute))
	degraded.Leaderless, degraded.UnderISR = 10, 270
	degraded.LeaderlessNames = transcript.Each(10, func(i int32) string { return fmt.Sprint("solo-", 3*i) })
	degraded.LogDirs = degraded.LogDirs[:2]
	degraded.LogDirs[1].DiskSpace = &extension.DiskSpace{
		Level: "filling", BytesPerSec: 11_000_000, SecondsLeft: new(int64(5430)),
		Growing: []extension.TopicGrowth{{Topic: "orders", BytesPerSec: 11_000_000}},
	}
	headless.QuorumLeader, headless.QuorumEpoch, headless.HighWatermark = -1, -1, -1
	headless.Quorum = transcript.Each(3, func(i int32) brokers.QuorumMember {
		return brokers.QuorumMember{
			Node: i + 1, Role: []string{"reachable", "missing", "missing"}[i], LogEndOffset: -1, Lag: -1,
		}
	})
	loads := []*brokers.BrokerLoad{
		{Broker: degraded.Brokers[0], Leads: 145, Replicas: 270},
		{Broker: degraded.Brokers[1], Leads: 135, Replicas: 270},
		{Broker: degraded.Brokers[2], Replicas: 270, OutOfSync: 270},
	}
	const faults = "broker 3 is stopped, and a disk is filling"
	return []transcript.Case{
		transcript.Of("cluster describe", "three healthy nodes",
			func(e *command.Env) error { return showCluster(e, healthy) }),
		transcript.Of("cluster describe", faults, func(e *command.Env) error { return showCluster(e, degraded) }),
		transcript.Of("cluster describe", "two of three controllers are stopped",
			func(e *command.Env) error { return showCluster(e, headless) }),
		transcript.Of("broker list", faults, func(e *command.Env) error { return showBrokers(e, loads) }),
		transcript.Of("quorum status", faults, func(e *command.Env) error { return showQuorum(e, degraded) }),
		transcript.Of("cluster log-dirs", faults,
			func(e *command.Env) error { return showLogDirs(e, degraded.LogDirs, false) }),
		transcript.Of("cluster log-dirs --replicas", faults,
			func(e *command.Env) error { return showLogDirs(e, degraded.LogDirs, true) }),
	}
}

func recoveryCases() []transcript.Case {
	plan := &quorumrecovery.Plan{
		Nodes:  []quorumrecovery.NodeSummary{{Node: 1, MetadataEpoch: 4, MetadataEndOffset: 805, Replicas: 200}},
		Source: 1, QuorumEpoch: 1005, NextProducerID: 1_000_000,
		Partitions: slices.Repeat([]quorumrecovery.Partition{{Leader: 1, State: quorumrecovery.Recovered}}, 200),
	}
	return []transcript.Case{
		transcript.Of("quorum recover --lost 2,3 --dry-run node1.json", "200 partitions",
			func(e *command.Env) error { return showRecovery(e, plan, "") }),
	}
}
