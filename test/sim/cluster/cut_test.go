package cluster

import (
	"fmt"
	"slices"
	"time"
)

const (
	// longCutTime is longer than every timeout of the clients, which the random faults are not.
	longCutTime = 2 * time.Minute
	// cutRecoveryTime is how long a partition may commit nothing during that cut.
	cutRecoveryTime = 20 * time.Second
)

// checkProgressDuringCut cuts a leader off from some or all other nodes of a healthy cluster under load. The clients still reach
// it. Their records must be committed throughout the cut, and not only after it.
func (w *world) checkProgressDuringCut() error {
	time.Sleep(10 * time.Second) // until the producers are writing, and the brokers have reached each other
	w.check(false)
	topic := w.kinds[orders].name
	replicas, victim := w.replicasOf(topic, 0)
	var others []int
	for _, h := range w.hosts {
		if h.id != int(victim) {
			others = append(others, h.id)
		}
	}
	if cutsOneLink := w.seed%16 >= 8; cutsOneLink {
		others = []int{int(replicas[(slices.Index(replicas, victim)+1)%len(replicas)])}
	}
	w.lines.logf("fault: node %d is cut off from the nodes %v, in a healthy cluster", victim, others)
	for _, other := range others {
		defer w.net.Block(w.machine(int(victim)), w.machine(other))()
		defer w.net.Block(w.machine(other), w.machine(int(victim)))()
	}

	before := w.highWatermarks(w.kinds[orders])
	for elapsed := cutRecoveryTime; elapsed <= longCutTime; elapsed += cutRecoveryTime {
		time.Sleep(cutRecoveryTime)
		w.check(false)
		now := w.highWatermarks(w.kinds[orders])
		for partition := range now {
			if now[partition] <= before[partition] {
				return fmt.Errorf("%s after node %d was cut off from %v, %s-%d has committed nothing for %s", elapsed, victim,
					others, topic, partition, cutRecoveryTime)
			}
		}
		before = now
	}
	w.coverage.hit("health: records were committed throughout a long cut")
	return nil
}

// highWatermarks returns the highest high watermark on any replica, for each partition of a topic.
func (w *world) highWatermarks(k *topicKind) []int64 {
	highest := make([]int64, k.partitions)
	for _, h := range w.hosts {
		for partition := range highest {
			if replica, err := h.node().Replicas().Partition(k.name, int32(partition)); err == nil {
				highest[partition] = max(highest[partition], replica.Positions().HighWatermark)
			}
		}
	}
	return highest
}
