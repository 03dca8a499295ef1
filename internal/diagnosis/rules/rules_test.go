package rules

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// healthySnapshot has three combined nodes, and the topic t with 60 partitions of three replicas.
func healthySnapshot() *Snapshot {
	s := &Snapshot{
		Now: time.UnixMilli(1_700_000_000_000), Quorum: &kmsg.DescribeQuorumResponseTopicPartition{LeaderID: 1},
		Dirs: map[int32][]brokers.LogDir{}, Configs: map[string]map[string]string{"t": {
			"min.insync.replicas": "2", "cleanup.policy": "delete", "retention.ms": "86400000", "retention.bytes": "1000",
		}},
	}
	for id := int32(1); id <= 3; id++ {
		s.Brokers = append(s.Brokers, admin.Probe{Broker: admin.Broker{Broker: id}, Status: &extension.NodeStatus{Node: id}})
		s.Dirs[id] = []brokers.LogDir{{Broker: id, Dir: "/d", State: "online", Total: 1e12, Usable: 3e10}}
		s.Quorum.CurrentVoters = append(s.Quorum.CurrentVoters,
			kmsg.DescribeQuorumResponseTopicPartitionReplicaState{ReplicaID: id, LastFetchTimestamp: 100_000})
	}
	for p := range int32(60) {
		replicas := []int32{p%3 + 1, (p+1)%3 + 1, (p+2)%3 + 1}
		s.Partitions = append(s.Partitions, PartitionState{partitionID("t", p), replicas[0], replicas, replicas, nil})
	}
	return s
}

// These are the cases that are slow or unreliable to stage; test/e2e/doctor stages the others on real nodes.
func TestRules(t *testing.T) {
	t.Parallel()
	filling := func(other, observed int64) func(*Snapshot) {
		return func(s *Snapshot) {
			s.Dirs[2][0].DiskSpace = &extension.DiskSpace{
				Level: "filling", BytesPerSec: 1e7, OtherBytesPerSec: other, ObservedSeconds: observed,
				SecondsLeft: new(int64(3000)),
			}
		}
	}
	lagging := func(groupCount int, lag groups.PartitionLag, size int64) func(*Snapshot) {
		return func(s *Snapshot) {
			lag.Topic, lag.HighWatermark = "t", 100
			s.Dirs[1][0].Replicas = []brokers.Replica{{Topic: "t", Size: size}}
			s.ExpiringBelow = map[kafka.TopicPartition]int64{}
			if !lag.Exact {
				s.ExpiringBelow[lag.TopicPartition()] = -1
			}
			for g := range groupCount {
				s.Groups = append(s.Groups, groups.GroupLag{Group: fmt.Sprint("-g", g), Partitions: []groups.PartitionLag{lag}})
			}
		}
	}
	for name, c := range map[string]struct {
		change        func(*Snapshot)
		checks, words string
	}{
		"a fairly full disk":              {func(*Snapshot) {}, "", ""},
		"topics fill a disk":              {filling(0, 30), DiskFilling, "full in about 50m"},
		"another process writes a little": {filling(1e7, 30), "", ""},
		"another process keeps writing":   {filling(1e7, 600), DiskFilling, "are not the main cause"},
		"another process writes a little to a disk that logs have nearly filled": {func(s *Snapshot) {
			filling(1e7, 30)(s)
			dir := &s.Dirs[2][0]
			dir.Total, dir.Usable, dir.Size = 100<<20, 10<<20, 85<<20
		}, "disk-filling skew", "shorten the retention"},
		"a directory fails": {func(s *Snapshot) {
			s.Dirs[1][0].State, s.Partitions[0].Leader, s.Partitions[0].Offline = "offline", -1, []int32{1}
		}, "disk-offline leaderless", "stele log salvage"},
		"a reassignment adds a replica": {func(s *Snapshot) {
			s.Partitions[0].ISR, s.Adding = []int32{1, 2}, map[kafka.TopicPartition][]int32{{Topic: "t"}: {3}}
		}, "", ""},
		"a voter is silent": {
			func(s *Snapshot) { s.Quorum.CurrentVoters[2].LastFetchTimestamp = 1 }, VoterDown, "2 of 3 voting controllers",
		},
		"a broker is cut off": {
			func(s *Snapshot) { s.Brokers[2].Status.MetadataLagMs = 60_000 }, BrokerIsolated, "for 1m",
		},
		"two brokers advertise one address": {
			func(s *Snapshot) { s.Brokers[2].Failure = admin.NewContactFailure(admin.ErrWrongBroker) }, AddressUnreachable, "another broker",
		},
		"a broker has just been killed": {
			func(s *Snapshot) { s.Brokers[2].Failure = admin.NewContactFailure(syscall.ECONNREFUSED) }, BrokerDown, "connection refused",
		},
		"a stop while a hung broker is still in the ISR": {func(s *Snapshot) {
			s.Brokers[2].Failure, s.Options.CanStop = admin.NewContactFailure(context.DeadlineExceeded), new(int32(2))
		}, UnsafeToStop, "60 partitions would have too few copies"},
		"a stop while a broker without a controller is still in the ISR": {func(s *Snapshot) {
			s.Brokers[2].Status.MetadataLagMs, s.Options.CanStop = 6000, new(int32(2))
		}, UnsafeToStop, "60 partitions would have too few copies"},
		"a stop while another broker's disk is full": {func(s *Snapshot) {
			s.Dirs = map[int32][]brokers.LogDir{3: {{DiskSpace: &extension.DiskSpace{Level: levelReserve}}}}
			s.Options.CanStop = new(int32(2))
		}, UnsafeToStop, "60 partitions would have too few copies"},
		"a stop of an unknown node": {
			func(s *Snapshot) { s.Options.CanStop = new(int32(9)) }, UnsafeToStop, "neither a broker nor a voter",
		},
		"one broker leads everything after a rolling restart": {func(s *Snapshot) {
			for i := range s.Partitions {
				s.Partitions[i].Leader = 1
			}
		}, "", ""},
		"active segments fill a disk": {func(s *Snapshot) {
			dir := &s.Dirs[1][0]
			dir.Total, dir.Usable, dir.Size, dir.Replicas = 1e8, 1e7, 8e7, []brokers.Replica{{Topic: "t", Size: 8e7}}
			s.Configs["t"]["segment.bytes"] = "1073741824"
		}, "disk-filling skew", "--topic=t segment.bytes=20MB retention.ms=1ms`"},
		"an unused group is close to retention.bytes": {func(s *Snapshot) {
			lagging(1, groups.PartitionLag{Lag: 90, Exact: true}, 1000)(s)
			s.UnusedGroups = map[string]bool{"-g0": true}
		}, "", ""},
		"one broker leads everything, and the controller leaves it so": {func(s *Snapshot) {
			s.BrokerSettings = map[int32][]brokers.Setting{1: {{Name: "auto.leader.rebalance.enable", Value: new("false")}}}
			for i := range s.Partitions {
				s.Partitions[i].Leader = 1
			}
		}, Skew, "stele partition elect --all"},
		"one broker stores most": {func(s *Snapshot) { s.Dirs[3][0].Size, s.Dirs[3][0].Usable = 5e11, 5e11 }, Skew, "broker 3 stores 500.0 GB"},
		"uploads are slow": {func(s *Snapshot) {
			s.Tier = map[int32]extension.TierStatus{1: {Partitions: []extension.TierPartition{{Topic: "t", Tiered: true, LagSegments: 9}}}}
		}, UploadLag, "are behind"},
		"an old segment has just been closed": {func(s *Snapshot) {
			s.Tier = map[int32]extension.TierStatus{1: {Partitions: []extension.TierPartition{{Topic: "t", Tiered: true, LagSegments: 1}}}}
		}, "", ""},
		"a group is far from retention.bytes": {lagging(1, groups.PartitionLag{Lag: 50, Exact: true}, 1000), "", ""},
		"many groups are close to retention.bytes": {
			lagging(500, groups.PartitionLag{Lag: 90, Exact: true}, 1000),
			strings.Repeat(RetentionRisk+" ", MaxPerCheck) + RetentionRisk, "retention.bytes=3kB",
		},
		"remote records expire":             {lagging(1, groups.PartitionLag{Lag: 9}, 0), RetentionRisk, "retention.ms="},
		"one offset may be a commit marker": {lagging(1, groups.PartitionLag{Lag: 1}, 0), "", ""},
		"only a gap precedes the records that retention spares": {func(s *Snapshot) {
			lagging(1, groups.PartitionLag{Lag: 90}, 0)(s)
			s.ExpiringBelow = map[kafka.TopicPartition]int64{{Topic: "t"}: 50}
			s.FirstRecord = s.ExpiringBelow
		}, "", ""},
		"the next record after a gap is known to be new": {func(s *Snapshot) {
			lagging(1, groups.PartitionLag{Lag: 90, Exact: true, LagTime: new(groups.Seconds(0))}, 0)(s)
			s.ExpiringBelow = map[kafka.TopicPartition]int64{{Topic: "t"}: 50} // looked up for another group
		}, "", ""},
		"records have expired": {
			lagging(1, groups.PartitionLag{LogStart: 5, Lag: 95}, 0), RecordsExpired, "group explain -- -g0",
		},
	} {
		s := healthySnapshot()
		c.change(s)
		var checks []string
		found := s.Diagnose().Findings
		for _, f := range found {
			if checks = append(checks, f.Check); len(f.Evidence) > maxEvidence+1 || len(f.Groups) > maxListed {
				t.Errorf("%s: the finding is not bounded", name)
			}
		}
		if strings.Join(checks, " ") != c.checks || !strings.Contains(fmt.Sprint(found), c.words) {
			t.Errorf("%s: want %q with %q, got %+v", name, c.checks, c.words, found)
		}
	}
}

func TestANodeCannotBeStoppedIfTheQuorumNeedsItsVote(t *testing.T) {
	t.Parallel()
	for voters, isNeeded := range map[int]bool{1: true, 2: true, 3: false} {
		s := healthySnapshot()
		s.Quorum.CurrentVoters = s.Quorum.CurrentVoters[:voters]
		s.Options.CanStop = new(int32(1))
		found := Summaries(s.Diagnose().Findings)
		if slices.Contains(found, "without node 1 the quorum would have no majority") != isNeeded {
			t.Errorf("with %d voters: got %q, want a finding about the majority: %t", voters, found, isNeeded)
		}
	}
}
