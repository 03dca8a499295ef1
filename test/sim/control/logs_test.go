package control

import (
	"math/rand/v2"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

// kafkaBroker is the broker that never reports its logs.
const kafkaBroker = 105

// modelEndOffset is the log end offset of a replica while its partition has no leader. It changes with each broker
// epoch and leader epoch, so a decision from a stale report is likely to be wrong.
func modelEndOffset(brokerEpoch int64, p *metadata.Partition) int64 {
	return 1 + rand.New(rand.NewPCG(uint64(brokerEpoch), uint64(p.ID)<<32|uint64(p.LeaderEpoch))).Int64N(1000)
}

// leaderlessLogs returns the broker's reports according to its copy of the metadata.
func (b *broker) leaderlessLogs() (reports []election.Report) {
	for _, topic := range b.image.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader == metadata.NoLeader && slices.Contains(p.Replicas, b.id) {
				reports = append(reports, election.Report{
					Partition: kafka.TopicIDPartition{TopicID: topic.ID, Partition: p.ID}, LeaderEpoch: p.LeaderEpoch,
					Log: election.Log{EndOffset: modelEndOffset(b.epoch, p)},
				})
			}
		}
	}
	return reports
}

// electedByLog checks a clean election from outside the ISR and the ELR: no replica that was in sync has a longer log.
func (k *checker) electedByLog(img *metadata.Image, topic *metadata.Topic, was *metadata.Partition, leader int32) {
	k.w.counts["elections by log"]++
	// A partition that lost its leader before the ELR was enabled keeps its last ISR member until this change.
	if was.Leader != metadata.NoLeader || len(was.ISR)+len(was.LastKnownELR) == 0 {
		k.w.fail("%s-%d: %d is elected cleanly from outside the ISR %v", topic.Name, was.ID, leader, was.ISR)
	}
	winner, _ := img.Broker(leader)
	for _, id := range slices.Concat(was.ISR, was.ELR, was.LastKnownELR) {
		if b, ok := img.Broker(id); ok && slices.Contains(was.Replicas, id) &&
			(id == kafkaBroker || modelEndOffset(b.Epoch, was) > modelEndOffset(winner.Epoch, was)) {
			k.w.fail("%s-%d: %d is elected cleanly, but %d may have a longer log", topic.Name, was.ID, leader, id)
		}
	}
}
