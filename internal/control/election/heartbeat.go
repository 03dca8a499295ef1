package election

import (
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ToHeartbeat converts reports for a BrokerHeartbeat request or response.
func ToHeartbeat(reports []Report) []extension.LogReport {
	encoded := make([]extension.LogReport, len(reports))
	for i, r := range reports {
		encoded[i] = extension.LogReport{
			TopicID: r.Partition.TopicID, Partition: r.Partition.Partition, LeaderEpoch: r.LeaderEpoch,
			Broker: r.Broker, State: int8(r.State), Required: r.Required, LastEpoch: r.LastEpoch,
			EndOffset: r.EndOffset, HighWatermark: r.HighWatermark, Earlier: r.Earlier[:],
			SyncedBy: r.SyncedBy, Gap: r.Gap,
		}
	}
	return encoded
}

// FromHeartbeat is the inverse of ToHeartbeat.
func FromHeartbeat(decoded []extension.LogReport) (reports []Report) {
	for _, r := range decoded {
		log := Log{
			Broker: r.Broker, State: State(r.State), Required: r.Required, LastEpoch: r.LastEpoch,
			EndOffset: r.EndOffset, HighWatermark: r.HighWatermark, SyncedBy: r.SyncedBy, Gap: r.Gap,
		}
		log.FromLastLeader = log.State == HasLog && r.LastEpoch >= 0 && r.LastEpoch == r.LeaderEpoch-1
		copy(log.Earlier[:], r.Earlier)
		partition := kafka.TopicIDPartition{TopicID: r.TopicID, Partition: r.Partition}
		reports = append(reports, Report{Partition: partition, LeaderEpoch: r.LeaderEpoch, Log: log})
	}
	return reports
}
