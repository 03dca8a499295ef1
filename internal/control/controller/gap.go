package controller

import (
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// maxGapEnd bounds the offset at which a request can make a log continue, and with it the size of that gap: 2^20 batches.
const maxGapEnd = 1 << 50

// gapAfterLoss returns the gap with which the leader of an unclean election continues (P20). The replica that has lost the
// records is usually down, so the gap rests on the estimates of the others.
func (b *partitionChange) gapAfterLoss() metadata.Gap {
	if _, getsGaps := b.o.topicForGap(b.topic); !getsGaps {
		return metadata.Gap{}
	}
	used, unknown := b.p.Gap.End, int64(extension.MinGap)
	for _, l := range b.candidates() {
		used = max(used, l.EndOffset, l.HighWatermark)
		unknown = max(unknown, l.Gap)
	}
	return metadata.Gap{LeaderEpoch: b.p.LeaderEpoch + 1, End: min(saturate.Add(used, unknown), maxGapEnd)}
}

// topicForGap returns a topic, and whether its partitions continue after a gap when they lose records.
func (o *op) topicForGap(id kafka.UUID) (topic *metadata.Topic, getsGaps bool) {
	topic, exists := o.img.TopicByID(id)
	// No client keeps a position in an internal topic. A mirror copies the lost records again, at their old offsets.
	return topic, exists && !kafka.OwnedByCluster(topic.Name) && !o.img.MirroredTopic(id).ReadOnly()
}

// addGaps starts a leader epoch with a gap in each partition, unless a repeated request has done that already.
func (o *op) addGaps(gaps []extension.PartitionGap) {
	isDone := map[kafka.TopicIDPartition]bool{} // two records with the same partition epoch would be invalid
	for _, requested := range gaps {
		id := kafka.TopicIDPartition{TopicID: requested.TopicID, Partition: requested.Partition}
		topic, getsGaps := o.topicForGap(id.TopicID)
		if !getsGaps || isDone[id] {
			continue
		}
		isDone[id] = true
		end := min(requested.End, maxGapEnd)
		if p, exists := topic.Partition(id.Partition); exists && end > p.Gap.End {
			gap := metadata.Gap{LeaderEpoch: p.LeaderEpoch + 1, End: end}
			o.add(inLeaderEpoch(topic.ID, p.WithGap(gap), gap.LeaderEpoch))
		}
	}
}

// requestedGap returns the gap of the partition with an index in ends, which a client has sent. A partition that ends lacks,
// or that has the end 0, gets no gap.
func requestedGap(ends []int64, index int, leaderEpoch int32) metadata.Gap {
	if index >= len(ends) || ends[index] <= 0 {
		return metadata.Gap{}
	}
	return metadata.Gap{LeaderEpoch: leaderEpoch, End: min(ends[index], maxGapEnd)}
}
