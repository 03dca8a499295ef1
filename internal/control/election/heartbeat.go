package election

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// SetReports adds reports, which may be empty, to the tags of a BrokerHeartbeat request or response.
func SetReports(tags *kmsg.Tags, reports []Report) {
	encoded := make([]extension.LogReport, len(reports))
	for i, r := range reports {
		encoded[i] = extension.LogReport{
			TopicID: r.Partition.TopicID, Partition: r.Partition.Partition, LeaderEpoch: r.LeaderEpoch,
			Broker: r.Broker, State: int8(r.State), Required: r.Required, LastEpoch: r.LastEpoch,
			EndOffset: r.EndOffset, HighWatermark: r.HighWatermark, Earlier: r.Earlier[:],
			SyncedBy: r.SyncedBy,
		}
	}
	extension.SetLogReports(tags, encoded)
}

// Reports returns what SetReports added; present is false if the sender cannot report. It fails if the field is malformed
// or has more than limit reports.
func Reports(tags *kmsg.Tags, limit int) (reports []Report, present bool, err error) {
	decoded, present, err := extension.LogReports(tags, limit)
	for _, r := range decoded {
		log := Log{
			Broker: r.Broker, State: State(r.State), Required: r.Required, LastEpoch: r.LastEpoch,
			EndOffset: r.EndOffset, HighWatermark: r.HighWatermark, SyncedBy: r.SyncedBy,
		}
		log.FromLastLeader = log.State == HasLog && r.LastEpoch >= 0 && r.LastEpoch == r.LeaderEpoch-1
		copy(log.Earlier[:], r.Earlier)
		partition := kafka.TopicIDPartition{TopicID: r.TopicID, Partition: r.Partition}
		reports = append(reports, Report{Partition: partition, LeaderEpoch: r.LeaderEpoch, Log: log})
	}
	return reports, present, err
}
