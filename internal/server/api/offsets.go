package api

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// listOffsets looks up offsets by timestamp, including special timestamps such as earliest and latest.
//
// Versions: v2 isolation level; v4 leader epochs; v5 OFFSET_NOT_AVAILABLE instead of LEADER_NOT_AVAILABLE; v7, v8, v9
// and v11 add special timestamps. From v6, Stele also returns the timestamps at given offsets; see extension.LagQuery.
func (a *brokerAPI) listOffsets(r *network.Request, req *kmsg.ListOffsetsRequest) *kmsg.ListOffsetsResponse {
	query := replica.ListOffsetsRequest{
		ReplicaID: req.ReplicaID, Isolation: partitionstate.Isolation(req.IsolationLevel), Version: req.Version, Client: r.ConnID,
		Scheduler: r.CPU(), HideFinalGap: isApplication(r.SoftwareName, r.ClientID),
	}
	// Other replica ids reveal offsets above the high watermark and those of followers, as DescribeLogDirs does.
	if req.ReplicaID != partitionstate.ConsumerID && !permitsCluster(r, security.ClusterAction) &&
		!permitsCluster(r, security.Describe) {
		query.ReplicaID = partitionstate.ConsumerID
	}
	allowed := make([]bool, len(req.Topics))
	for i := range req.Topics {
		topic := &req.Topics[i]
		if allowed[i] = r.FromBroker() || measuresLag(r, topic) ||
			authorizeTopic(r, security.Describe, topic.Topic); !allowed[i] {
			continue
		}
		for k := range topic.Partitions {
			p := &topic.Partitions[k]
			query.Partitions = append(query.Partitions, replica.ListOffsetsPartition{
				Topic: topic.Topic, Partition: p.Partition, CurrentLeaderEpoch: p.CurrentLeaderEpoch,
				Timestamp: p.Timestamp,
			})
		}
	}
	ctx := r.Context()
	if req.Version >= 10 && req.TimeoutMillis > 0 { // limits lookups in the remote tier (KIP-1075)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(req.TimeoutMillis)*time.Millisecond)
		defer cancel()
	}
	barrier := a.newBarrier()
	listed := a.Replicas.ListOffsets(ctx, query)
	for i := range listed {
		found := &listed[i]
		withdraw := func() { found.TimestampAndOffset, found.Err = partitionstate.NoTimestampAndOffset, errMayBeReplaced }
		// Reading from the start skips nothing, and must work on a sole survivor. Every other answer can be behind the log.
		isEarliest := query.Partitions[i].Timestamp == partitionstate.EarliestTimestamp
		isForConsumer := query.ReplicaID == partitionstate.ConsumerID && !r.FromBroker()
		if a.distrusts(r) && isForConsumer {
			withdraw()
		} else if found.Err == nil && isForConsumer && !isEarliest {
			barrier.guard(found.Topic, found.Partition, withdraw)
		}
	}
	barrier.await(r)

	resp, lookups := req.ResponseKind().(*kmsg.ListOffsetsResponse), maxLagLookups
	for i := range req.Topics {
		topic := &req.Topics[i]
		out := kmsg.NewListOffsetsResponseTopic()
		out.Topic = topic.Topic
		for k := range topic.Partitions {
			p := kmsg.NewListOffsetsResponseTopicPartition()
			p.Partition, p.Timestamp, p.Offset, p.LeaderEpoch = topic.Partitions[k].Partition, -1, -1, -1
			if !allowed[i] {
				p.ErrorCode = kerr.TopicAuthorizationFailed.Code
			} else {
				found := listed[0]
				listed = listed[1:]
				p.Timestamp, p.Offset, p.LeaderEpoch = found.Timestamp, found.Offset, found.Epoch
				p.ErrorCode = errorCode(found.Err)
				if p.ErrorCode == kerr.OffsetNotAvailable.Code && req.Version < 5 {
					p.ErrorCode = kerr.LeaderNotAvailable.Code
				}
				a.addOffsetTimes(topic.Topic, &topic.Partitions[k], &p, &lookups)
				a.addBacklog(r, topic.Topic, &topic.Partitions[k], &p, &lookups)
			}
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

// offsetForLeaderEpoch returns the end offset of a leader epoch (KIP-101, KIP-320). It requires CLUSTER_ACTION, or
// DESCRIBE on the topic.
func (a *brokerAPI) offsetForLeaderEpoch(
	r *network.Request, req *kmsg.OffsetForLeaderEpochRequest,
) *kmsg.OffsetForLeaderEpochResponse {
	clusterAllowed := permitsCluster(r, security.ClusterAction)
	allowed := make([]bool, len(req.Topics))
	// The request has a replica ID only since version 3. librdkafka sends version 2, and no broker of a KRaft cluster does.
	fromConsumer := req.ReplicaID == partitionstate.ConsumerID || req.Version < 3
	var queries []replica.EpochQuery
	for i := range req.Topics {
		topic := &req.Topics[i]
		if allowed[i] = clusterAllowed || authorizeTopic(r, security.Describe, topic.Topic); !allowed[i] {
			continue
		}
		for k := range topic.Partitions {
			p := &topic.Partitions[k]
			queries = append(queries, replica.EpochQuery{
				Topic: topic.Topic, Partition: p.Partition, CurrentLeaderEpoch: p.CurrentLeaderEpoch,
				LeaderEpoch: p.LeaderEpoch, FromConsumer: fromConsumer,
			})
		}
	}
	barrier := a.newBarrier()
	ends := a.Replicas.OffsetForLeaderEpoch(queries)
	for i := range ends {
		// A follower may have more records of an earlier epoch than this leader, and may since have been elected and have
		// committed them. Their consumers would be sent back.
		if end := &ends[i]; fromConsumer && end.Err == nil {
			barrier.guard(end.Topic, end.Partition, func() {
				end.Offset, end.Epoch, end.Err = partitionstate.NoOffset, partitionstate.NoEpoch, errMayBeReplaced
			})
		}
	}
	barrier.await(r)

	resp := req.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
	for i := range req.Topics {
		topic := &req.Topics[i]
		out := kmsg.NewOffsetForLeaderEpochResponseTopic()
		out.Topic = topic.Topic
		for k := range topic.Partitions {
			p := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			p.Partition, p.LeaderEpoch, p.EndOffset = topic.Partitions[k].Partition, -1, -1
			if !allowed[i] {
				p.ErrorCode = kerr.TopicAuthorizationFailed.Code
			} else {
				end := ends[0]
				ends = ends[1:]
				p.LeaderEpoch, p.EndOffset, p.ErrorCode = end.Epoch, end.Offset, errorCode(end.Err)
				addUnmirrored(&p.UnknownTags, a.image(), topic.Topic, p.Partition, p.EndOffset)
			}
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

// deleteRecords advances log start offsets. Offset -1 means the high watermark.
func (a *brokerAPI) deleteRecords(r *network.Request, req *kmsg.DeleteRecordsRequest) *kmsg.DeleteRecordsResponse {
	image := a.image()
	rejected := func(topic string, partition int32) error {
		switch _, known := image.Partition(topic, partition); {
		case !authorizeTopic(r, security.Delete, topic):
			return kerr.TopicAuthorizationFailed
		case !known:
			return kerr.UnknownTopicOrPartition
		case internalTopics[topic]:
			return kerr.InvalidTopicException
		}
		return nil
	}
	var wanted []replica.DeleteRecordsPartition
	var rejections []error // one per partition; nil if accepted
	for i := range req.Topics {
		for _, p := range req.Topics[i].Partitions {
			err := rejected(req.Topics[i].Topic, p.Partition)
			if err == nil {
				wanted = append(wanted, replica.DeleteRecordsPartition{
					Topic: req.Topics[i].Topic, Partition: p.Partition, Offset: p.Offset,
				})
			}
			rejections = append(rejections, err)
		}
	}
	barrier := a.newBarrier()
	deleted := a.Replicas.DeleteRecords(r.Context(), time.Duration(req.TimeoutMillis)*time.Millisecond, wanted)
	for i := range deleted {
		// A replaced leader would call an offset out of range that its successor has committed.
		if result := &deleted[i]; errors.Is(result.Err, partitionstate.ErrOffsetOutOfRange) {
			barrier.guard(result.Topic, result.Partition, func() { result.Err = errMayBeReplaced })
		}
	}
	barrier.await(r)
	resp := req.ResponseKind().(*kmsg.DeleteRecordsResponse)
	for i := range req.Topics {
		out := kmsg.NewDeleteRecordsResponseTopic()
		out.Topic = req.Topics[i].Topic
		for _, requested := range req.Topics[i].Partitions {
			p := kmsg.NewDeleteRecordsResponseTopicPartition()
			p.Partition, p.LowWatermark = requested.Partition, -1
			if err := rejections[0]; err != nil {
				p.ErrorCode = errorCode(err)
			} else {
				p.LowWatermark, p.ErrorCode = deleted[0].LowWatermark, errorCode(deleted[0].Err)
				recordDeletedRecords(r, deleted[0])
				deleted = deleted[1:]
			}
			rejections = rejections[1:]
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}
