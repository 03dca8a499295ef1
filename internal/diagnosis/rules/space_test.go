package rules

import (
	"testing"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// withDisks returns brokers with three replicas of each partition, and disks of 1 TB with logs and other bytes.
func withDisks(brokerCount int32, logs, other int64) *Snapshot {
	s := healthySnapshot()
	s.Balancer = &brokers.Balancer{}
	s.Balancer.Mode = extension.BalancerOn
	s.Brokers = nil
	for id := int32(1); id <= brokerCount; id++ {
		s.Brokers = append(s.Brokers,
			admin.Probe{Broker: admin.Broker{Broker: id}, Status: &extension.NodeStatus{Node: id}})
		s.Dirs[id] = []brokers.LogDir{{Broker: id, State: "online", Total: 1e12, Usable: 1e12 - logs - other, Size: logs}}
	}
	size := logs * int64(brokerCount) / int64(3*len(s.Partitions))
	for p := range int32(len(s.Partitions)) {
		replicas := []int32{p%brokerCount + 1, (p+1)%brokerCount + 1, (p+2)%brokerCount + 1}
		s.Partitions[p] = PartitionState{partitionID("t", p), replicas[0], replicas, replicas, nil}
		for _, id := range replicas {
			dir := &s.Dirs[id][0]
			dir.Replicas = append(dir.Replicas, brokers.Replica{Topic: "t", Partition: p, Size: size})
		}
	}
	return s
}

func TestDoctorSaysBeforehandThatTheLossOfABrokerWouldNotFit(t *testing.T) {
	t.Parallel()
	wantFindings(t, withDisks(4, 68e10, 0), NoSpareSpace, "broker 4: no room for 33 of its 45 replicas")
	wantFindings(t, withDisks(4, 55e10, 0), "")
	wantFindings(t, withDisks(3, 68e10, 0), "") // every broker has every partition
}

func TestAFewRecordsAreHealthyHoweverFullTheHostIs(t *testing.T) {
	t.Parallel()
	for percent := range int64(100) {
		wantFindings(t, withDisks(4, 1e8, percent*1e10), "")
	}
}

func TestDiscardedRecordsCountAsFreeAndAreNamed(t *testing.T) {
	t.Parallel()
	withDiscarded := func(brokers int32, logs, discarded int64) *Snapshot {
		s := withDisks(brokers, logs, discarded)
		for _, dirs := range s.Dirs {
			dirs[0].DiskSpace = &extension.DiskSpace{Level: "plenty", Discarded: discarded}
		}
		return s
	}
	wantFindings(t, withDiscarded(4, 44e10, 43e10), "")
	wantFindings(t, withDiscarded(3, 82e10, 5e10), "disk-filling disk-filling disk-filling", "50.0 GB of discarded records")
}

func TestCompactionThatWaitsForSpaceIsReported(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.Brokers[0].Status.Uncleanable = []extension.Uncleanable{{Topic: "t", NeededBytes: 1e9}}
	wantFindings(t, s, CompactionStopped, "waits for disk space", "t-0 on broker 1")
}

func TestTwoOfThreeReplicasInOneOfThreeRacksAreReported(t *testing.T) {
	t.Parallel()
	s := withDisks(4, 0, 0)
	s.setRacks("a", "b", "c", "a")
	wantFindings(t, s, SingleRack, "30 partitions have several replicas in one rack")
	s.setRacks("a", "b", "b", "a")
	wantFindings(t, s, "")
}
