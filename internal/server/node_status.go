package server

import (
	"encoding/json"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/network"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/wire"
)

// nodeStatus serves the tagged field wire.TagNodeStatus. Its details require DESCRIBE on the cluster.
func (a *brokerAPI) nodeStatus(r *network.Request) []byte {
	status := wire.NodeStatus{Node: a.ID, MetadataLagMs: a.Broker.MetadataLag().Milliseconds()}
	if status.Denied = !permitsCluster(r, security.Describe); !status.Denied {
		for name := range a.image().Topics().All() {
			if !permitsTopic(r, security.Describe, name) {
				status.HiddenTopics++
			}
		}
		status.OldTransactions = slices.DeleteFunc(a.Replicas.OldTransactions(), func(tp kafka.TopicPartition) bool {
			return !permitsTopic(r, security.Describe, tp.Topic)
		})
		status.DamagedSegments = int(a.Replicas.ScrubStats().Damaged)
		if a.Status != nil {
			a.Status(&status)
		}
	}
	encoded, _ := json.Marshal(status) // cannot fail
	return encoded
}

// maxLagLookups limits the offsets of one ListOffsets request whose timestamps are read from disk.
const maxLagLookups = 20_000

// addOffsetTimes serves wire.SetLagOffsets for a partition whose high watermark is in result. It returns how many of
// the allowed lookups it made.
func (a *brokerAPI) addOffsetTimes(
	topic string, requested *kmsg.ListOffsetsRequestTopicPartition, result *kmsg.ListOffsetsResponseTopicPartition,
	allowed int,
) int {
	offsets, ok := wire.LagOffsets(requested, allowed)
	if !ok || result.ErrorCode != 0 {
		return 0
	}
	p, err := a.Replicas.Partition(topic, requested.Partition)
	if err != nil {
		return 0
	}
	var times wire.OffsetTimes
	times.LogStart, times.LocalStart = p.NextTimestamps(offsets, result.Offset, func(timestamp int64, found bool) {
		if !found {
			timestamp = wire.TimeNoRecord
		}
		times.Timestamps = append(times.Timestamps, timestamp)
	})
	wire.SetOffsetTimes(result, times)
	return len(offsets)
}

// measuresLag reports whether a broker sent this topic for its lag metrics. Brokers need only CLUSTER_ACTION.
func measuresLag(r *network.Request, topic *kmsg.ListOffsetsRequestTopic) bool {
	if len(topic.Partitions) == 0 {
		return false
	}
	_, ok := wire.LagOffsets(&topic.Partitions[0], 0)
	return ok && permitsCluster(r, security.ClusterAction)
}
