package api

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// salvage serves call.Salvage.
func (a *brokerAPI) salvage(r *network.Request, asked extension.Salvage) (extension.Salvaged, error) {
	if kafka.ValidTopicName(asked.Topic) != "" {
		return extension.Salvaged{}, kerr.InvalidRequest
	}
	if !authorizeTopic(r, security.Delete, asked.Topic) {
		return extension.Salvaged{}, kerr.TopicAuthorizationFailed
	}
	tp := kafka.TopicPartition{Topic: asked.Topic, Partition: asked.Partition}
	lost, err := a.Replicas.Salvage(r.Context(), tp, asked.Execute)
	result := extension.Salvaged{Lost: append([]extension.LostOffsets{}, lost...)}
	if err != nil {
		result.Error = err.Error()
	}
	if asked.Execute && len(lost) > 0 {
		var info events.AdminInfo
		for _, offsets := range lost {
			info.LostOffsets = append(info.LostOffsets, fmt.Sprintf("%d to %d", offsets.From, offsets.To-1))
		}
		recordEvent(r, events.Entry{
			Reason: events.PartitionSalvaged, Topic: tp.Topic, Partition: &tp.Partition, Info: info,
		})
	}
	return result, nil
}
