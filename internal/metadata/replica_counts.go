package metadata

import "slices"

// ReplicaCounts is the number of replicas on a broker, and how many of them are preferred leaders.
type ReplicaCounts struct{ Replicas, Leaders int }

// ReplicaCounts returns what a broker will have when the running reassignments have ended. It scans no partitions.
func (i *Image) ReplicaCounts(broker int32) ReplicaCounts {
	counts, _ := i.replicaCounts.Get(broker)
	return counts
}

// TargetReplicas returns the replicas without those that are being removed. The caller must not modify the slice.
func (p *Partition) TargetReplicas() []int32 {
	if len(p.RemovingReplicas) == 0 {
		return p.Replicas
	}
	return slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return slices.Contains(p.RemovingReplicas, id) })
}

// recountReplicas updates the counts for a change of a partition. before is nil for a new partition.
func (i *Image) recountReplicas(before, after *Partition) {
	if before != nil {
		if slices.Equal(before.TargetReplicas(), after.TargetReplicas()) {
			return // a failover changes the leaders and ISRs of many partitions, and should not pay for the counts
		}
		i.countReplicas(before, -1)
	}
	i.countReplicas(after, +1)
}

// countReplicas adds (+1) or subtracts (-1) the replicas of p.
func (i *Image) countReplicas(p *Partition, sign int) {
	for at, broker := range p.TargetReplicas() {
		counts := i.ReplicaCounts(broker)
		counts.Replicas += sign
		if at == 0 {
			counts.Leaders += sign
		}
		if counts.Replicas == 0 {
			i.replicaCounts = i.replicaCounts.Delete(broker)
		} else {
			i.replicaCounts = i.replicaCounts.Set(broker, counts)
		}
	}
}
