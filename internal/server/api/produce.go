package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// produceSlot maps one partition of a Produce request to its result.
type produceSlot struct {
	topic     string // empty if the topic id is unknown
	partition int32
	size      int // of its batch, in bytes
	// These describe a valid batch. Its bytes are released before the response.
	isSequenced, isTransactional, isCompressed bool
	timestamp                                  int64 // the largest in its batch, in Unix ms; 0 if the batch is invalid
	records                                    int32
	err                                        error
	pending                                    int // index in the replica manager's results; -1 if rejected earlier
}

// handleProduce appends the request's batches in order and returns a response that completes when acks is satisfied. It
// blocks only to verify a transaction's first batch in a partition with the coordinator, or to look up an unknown schema ID,
// so that later requests cannot overtake that batch.
//
// Versions: v3 record batch v2; v7 zstd; v8 per-record errors; v10 leader hints (KIP-951); v12 KIP-890; v13 topic ids.
func (a *brokerAPI) handleProduce(r *network.Request) network.Response {
	req := r.Produce
	cost, responseSize := produceCost(r)
	if err := r.HoldProduce(cost); err != nil {
		return network.CloseConnection(err)
	}
	barrier := a.newBarrier()
	slots, partitions := a.admitProduce(r, req)
	appends := replica.ProduceRequest{
		Acks: req.Acks, Timeout: time.Duration(req.TimeoutMillis) * time.Millisecond, Origin: log.OriginClient,
		Version: req.Version, Partitions: partitions, Scheduler: r.CPU(),
	}
	if req.TransactionID != nil {
		r.Enter(activity.Replication) // the coordinator may have to add the partitions to the transaction
		if err := a.admitTransaction(r, &appends, *req.TransactionID); err != nil {
			for i := range slots {
				slots[i].err, slots[i].pending = err, -1
			}
			appends.Partitions = nil
		}
		r.StartClock()
		r.Enter(activity.Disk)
	}
	delayed := a.Replicas.Produce(appends)
	if delayed.AwaitsFollowers() {
		r.Enter(activity.Replication)
	}
	return network.Later(delayed.Done(), func() network.Response {
		results := delayed.Results()
		a.confirmFatalErrors(r, barrier, slots, results)
		resp := a.produceResponse(r, req, slots, results)
		throttle := delayed.Throttle().Truncate(time.Millisecond)
		resp.ThrottleMillis = int32(throttle / time.Millisecond)
		switch {
		case req.Acks != 0 && produceFailed(resp):
			return network.ReplySized(resp, network.SizeOf(resp)).Muting(throttle)
		case req.Acks != 0:
			return network.ReplySized(resp, responseSize).Muting(throttle)
		case produceFailed(resp):
			return network.CloseConnection(errUnacknowledged)
		}
		return network.NoReply().Muting(throttle)
	})
}

// confirmFatalErrors keeps a broker with outdated metadata from ending a producer. A replaced leader would report a gap in the
// sequence that its successor has filled, and a broker that has missed a promotion would call the topic read-only.
func (a *brokerAPI) confirmFatalErrors(r *network.Request, b barrier, slots []produceSlot, results []replica.ProduceResult) {
	mirrors := a.Broker.NewMirrorCheck()
	for i := range slots {
		slot := &slots[i]
		if slot.pending < 0 || results[slot.pending].Err == nil {
			continue
		}
		err := results[slot.pending].Err
		withdraw := func() { slot.err, slot.pending = errMayBeReplaced, -1 }
		switch code := errorCode(err); {
		case code == kerr.OutOfOrderSequenceNumber.Code, code == kerr.UnknownProducerID.Code:
			b.guard(slot.topic, slot.partition, withdraw)
		case errors.Is(err, partitionstate.ErrReadOnlyMirror) && !mirrors.Confirms(r.Context(), slot.topic):
			withdraw()
		}
	}
	b.await(r)
}

// produceCost estimates, in bytes, the memory of a waiting Produce request and its encoded response without errors.
func produceCost(r *network.Request) (cost, responseSize int64) {
	const encodedEntry = 40
	entries, names := 0, 0
	for i := range r.Produce.Topics {
		entries += 1 + len(r.Produce.Topics[i].Partitions)
		names += len(r.Produce.Topics[i].Topic)
	}
	cost = int64(network.RequestCost + len(r.ClientID) + names + entries*network.PartitionCost)
	return cost, int64(names + (1+entries)*encodedEntry)
}

// errUnacknowledged closes the connection, which is the only way to report an error with acks=0.
var errUnacknowledged = errors.New("a produce with acks=0 failed")

// admitProduce runs the checks that do not need the log. Their order determines which error the client sees.
func (a *brokerAPI) admitProduce(
	r *network.Request, req *kmsg.ProduceRequest,
) ([]produceSlot, []replica.ProducePartition) {
	image := a.image()
	count := 0
	for i := range req.Topics {
		count += len(req.Topics[i].Partitions)
	}
	slots := make([]produceSlot, 0, count)
	partitions := make([]replica.ProducePartition, 0, count)
	unauthorizedID := a.transactionUnauthorized(r, req)
	for i := range req.Topics {
		topic := &req.Topics[i]
		name, topicErr := topic.Topic, error(nil)
		if req.Version >= 13 {
			if found, ok := image.TopicByID(topic.TopicID); ok {
				name = found.Name
			} else {
				name, topicErr = "", kerr.UnknownTopicID
			}
		}
		switch {
		case unauthorizedID:
			topicErr = kerr.TransactionalIDAuthorizationFailed
		case topicErr == nil && !authorizeProduce(r, name):
			topicErr = kerr.TopicAuthorizationFailed
		}
		for k := range topic.Partitions {
			p := &topic.Partitions[k]
			slot := produceSlot{topic: name, partition: p.Partition, size: len(p.Records), err: topicErr, pending: -1}
			if a.mustRedirect(r, name, p.Partition) {
				slot.err = errMayBeReplaced // even in place of a denial, which may be outdated
			}
			if slot.err == nil {
				slot.err = a.admitPartition(r, req, &slot, p)
			}
			if slot.err == nil {
				slot.pending = len(partitions)
				partitions = append(partitions, replica.ProducePartition{
					Topic: name, TopicID: topic.TopicID, Partition: p.Partition, Records: p.Records,
				})
			}
			slots = append(slots, slot)
		}
	}
	return slots, partitions
}

// transactionUnauthorized reports whether the request has transactional records without an authorized transactional id.
// Control batches are skipped here, because batch validation rejects them.
func (a *brokerAPI) transactionUnauthorized(r *network.Request, req *kmsg.ProduceRequest) bool {
	for i := range req.Topics {
		for k := range req.Topics[i].Partitions {
			batch, err := record.SplitProduce(req.Topics[i].Partitions[k].Records)
			if err == nil && batch.IsTransactional() && !batch.IsControl() {
				return req.TransactionID == nil ||
					!authorizeTransactionalID(r, security.Write, *req.TransactionID)
			}
		}
	}
	return false
}

// admitTransaction verifies transactional batches with the transaction coordinator (KIP-890).
func (a *brokerAPI) admitTransaction(
	r *network.Request, appends *replica.ProduceRequest, transactionalID string,
) error {
	ctx, cancel := context.WithTimeout(r.Context(), a.Config.Duration(config.RequestTimeoutMs))
	defer cancel()
	return a.Replicas.AdmitTransaction(ctx, appends, transactionalID)
}

func (a *brokerAPI) admitPartition(
	r *network.Request, req *kmsg.ProduceRequest, slot *produceSlot, p *kmsg.ProduceRequestTopicPartition,
) error {
	topic := slot.topic
	if _, ok := a.image().Partition(topic, p.Partition); !ok {
		return kerr.UnknownTopicOrPartition
	}
	batch, err := record.SplitProduce(p.Records)
	if err != nil {
		return err
	}
	// A shorter batch lacks these fields. Validation rejects it later, with the error that Kafka returns.
	if len(batch) >= record.HeaderSize {
		slot.timestamp, slot.records, slot.isCompressed = batch.MaxTimestamp(), batch.Count(), batch.Codec() != record.None
		slot.isSequenced, slot.isTransactional = batch.HasProducerID(), batch.IsTransactional()
	}
	switch {
	case batch.Codec() == record.Zstd && req.Version < 7:
		return kerr.UnsupportedCompressionType
	case req.Acks < -1 || req.Acks > 1:
		return kerr.InvalidRequiredAcks
	case internalTopics[topic]:
		return checkInternalProduce(r)
	}
	return a.checkSchemaIDs(r, topic, batch)
}

func (a *brokerAPI) produceResponse(
	r *network.Request, req *kmsg.ProduceRequest, slots []produceSlot, results []replica.ProduceResult,
) *kmsg.ProduceResponse {
	resp := req.ResponseKind().(*kmsg.ProduceResponse)
	endpoints := leaderEndpoints{image: a.image(), listener: r.Listener}
	next := 0
	for i := range req.Topics {
		topic := &req.Topics[i]
		out := kmsg.NewProduceResponseTopic()
		out.Topic, out.TopicID = topic.Topic, topic.TopicID
		out.Partitions = make([]kmsg.ProduceResponseTopicPartition, 0, len(topic.Partitions))
		for range topic.Partitions {
			slot := &slots[next]
			next++
			p := kmsg.NewProduceResponseTopicPartition()
			p.Partition, p.BaseOffset, p.LogAppendTime, p.LogStartOffset = slot.partition, -1, -1, -1
			err := slot.err
			if slot.pending >= 0 {
				result := &results[slot.pending]
				p.BaseOffset, p.LogAppendTime, p.LogStartOffset, err =
					result.BaseOffset, result.LogAppendTime, result.LogStartOffset, result.Err
			}
			if err != nil {
				describeProduceError(&p, err)
				p.ErrorCode = storageErrorBefore(4, req.Version, p.ErrorCode)
				p.ErrorCode = transactionErrorBefore(req.Version, p.ErrorCode)
				if p.LogStartOffset < 0 && !(slot.pending >= 0 && results[slot.pending].Rejected) {
					p.LogStartOffset = a.logStartForError(p.ErrorCode, slot)
				}
				var elsewhere *partitionstate.NotLeaderOrFollowerError
				if errors.As(err, &elsewhere) && req.Version >= 10 {
					p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch =
						elsewhere.Current.Leader, elsewhere.Current.Epoch
					endpoints.add(elsewhere.Current.Leader)
				}
			}
			noteProduced(r, req, slot, &p)
			if p.ErrorCode == 0 && p.LogAppendTime < 0 { // otherwise the broker has replaced the timestamps
				a.noteTimestamp(r, slot)
			}
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	if req.Version >= 10 {
		for _, node := range endpoints.found {
			resp.Brokers = append(resp.Brokers, kmsg.ProduceResponseBroker(node))
		}
	}
	return resp
}

// noteProduced adds the result of one partition to the request's record.
func noteProduced(r *network.Request, req *kmsg.ProduceRequest, slot *produceSlot, p *kmsg.ProduceResponseTopicPartition) {
	traffic := activity.Traffic{LargestBatch: int64(slot.size)}
	// Such a batch is in the log although the producer gets an error. One that retries for ever can fill a disk this way.
	isUnacknowledged := slot.pending >= 0 &&
		(p.ErrorCode == kerr.RequestTimedOut.Code || p.ErrorCode == kerr.NotEnoughReplicasAfterAppend.Code)
	if p.ErrorCode == 0 || isUnacknowledged {
		traffic.BytesIn, traffic.Batches, traffic.Records = int64(slot.size), 1, int64(slot.records)
		if req.Acks != -1 {
			traffic.UnreplicatedBatches = 1
		}
		if !slot.isSequenced {
			traffic.UnsequencedBatches = 1
		}
		if slot.isTransactional {
			traffic.TransactionalBatches = 1
		}
		if !slot.isCompressed {
			traffic.UncompressedBytes = traffic.BytesIn
		}
	}
	if p.ErrorCode != 0 {
		f := network.Failed{Code: p.ErrorCode, Topic: slot.topic, Partition: slot.partition}
		if p.ErrorMessage != nil {
			f.Detail = *p.ErrorMessage
		}
		if p.ErrorCode == kerr.InvalidTimestamp.Code {
			f.Detail = describeTimestamp(slot.timestamp, r.Received)
		}
		if req.TransactionID != nil {
			f.TransactionalID = *req.TransactionID
		}
		r.AddFailure(f)
	}
	if slot.topic != "" { // an unknown topic ID has no name
		r.AddTraffic(slot.topic, traffic)
	}
}

// describeTimestamp says how far a rejected batch's largest timestamp, in Unix ms, is from the broker's clock.
func describeTimestamp(timestamp int64, now time.Time) string {
	ahead := time.UnixMilli(timestamp).Sub(now)
	if ahead > 0 {
		return fmt.Sprintf("the timestamp %d is %s in the future, beyond message.timestamp.after.max.ms", timestamp,
			humanize.Duration(ahead))
	}
	return fmt.Sprintf("the newest timestamp of the batch, %d, is %s in the past; see message.timestamp.before.max.ms", timestamp,
		humanize.Duration(ahead.Abs()))
}

// noteTimestamp notes a stored batch whose timestamp defeats its topic's retention.ms. The producer gets no error for it.
func (a *brokerAPI) noteTimestamp(r *network.Request, slot *produceSlot) {
	ahead := time.UnixMilli(slot.timestamp).Sub(r.Received)
	// Almost all batches are recent, and need no lookup of the setting. A timestamp of 0 or -1 means that there is none.
	if ahead.Abs() < time.Minute || slot.timestamp <= 0 {
		return
	}
	hosted, err := a.Replicas.Partition(slot.topic, slot.partition)
	if err != nil {
		return
	}
	retention, expires := hosted.Retention()
	isExpired := -ahead >= retention
	// A clock that is a few minutes fast matters only if that at least doubles the time for which records are kept.
	isKeptLonger := ahead >= min(time.Hour, retention)
	if !expires || (!isExpired && !isKeptLonger) {
		return
	}
	name := activity.TimestampExpired
	if ahead > 0 {
		name = activity.TimestampInFuture
	}
	r.AddNotice(name, slot.topic, fmt.Sprintf("the timestamp %d is %s, and retention.ms is %d", slot.timestamp,
		time.UnixMilli(slot.timestamp).UTC().Format(time.RFC3339), retention.Milliseconds()))
}

// logStartForError returns the log start offset to report with a rejected batch, or -1 for errors that do not carry
// one.
func (a *brokerAPI) logStartForError(code int16, slot *produceSlot) int64 {
	if slot.pending < 0 {
		return -1
	}
	switch code {
	case kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code, kerr.NotLeaderForPartition.Code,
		kerr.KafkaStorageError.Code,
		kerr.CorruptMessage.Code, kerr.MessageTooLarge.Code, kerr.RecordListTooLarge.Code:
		return -1
	}
	hosted, err := a.Replicas.Partition(slot.topic, slot.partition)
	if err != nil {
		return -1
	}
	return hosted.Positions().LogStart
}

// describeProduceError sets the error code, the message and the per-record errors (KIP-467).
func describeProduceError(p *kmsg.ProduceResponseTopicPartition, err error) {
	p.ErrorCode = errorCode(err)
	if p.ErrorCode == kerr.InconsistentTopicID.Code {
		// The topic was created again, and this broker still has the old log. Kafka has that code only for fetches, so a
		// producer may not know that it can retry.
		p.ErrorCode = kerr.UnknownTopicID.Code
	}
	var invalid *record.InvalidRecordError
	var timestamp *record.InvalidTimestampError
	var records []record.RecordError
	switch {
	case errors.As(err, &timestamp):
		records = timestamp.Records
	case errors.As(err, &invalid):
		records = invalid.Records
	}
	for _, bad := range records {
		e := kmsg.NewProduceResponseTopicPartitionErrorRecord()
		e.RelativeOffset, e.ErrorMessage = bad.Index, textOrNil(bad.Message)
		p.ErrorRecords = append(p.ErrorRecords, e)
	}
	if _, ok := errors.AsType[*kerr.Error](err); !ok {
		message := err.Error()
		p.ErrorMessage = &message
	}
}

// produceFailed reports whether any partition in the response has an error.
func produceFailed(resp *kmsg.ProduceResponse) bool {
	for i := range resp.Topics {
		for k := range resp.Topics[i].Partitions {
			if resp.Topics[i].Partitions[k].ErrorCode != 0 {
				return true
			}
		}
	}
	return false
}

// initProducerID allocates a producer id. A producer without a transactional id always gets a new id, even if it
// requests an epoch bump (v3, KIP-360).
func (a *brokerAPI) initProducerID(r *network.Request, req *kmsg.InitProducerIDRequest) *kmsg.InitProducerIDResponse {
	resp := req.ResponseKind().(*kmsg.InitProducerIDResponse)
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	if req.TransactionalID != nil {
		return a.initTransactional(r, req)
	}
	if a.Broker.Standing().Isolated {
		// The producer would wait here for a block of IDs from the controller, while any other broker can give it an ID.
		resp.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		return resp
	}
	// WRITE on any topic permits idempotence (KIP-679).
	if !r.PermitsAny(security.Write, security.Topic) && !authorizeCluster(r, security.IdempotentWrite) {
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		return resp
	}
	if (req.ProducerID == -1) != (req.ProducerEpoch == -1) {
		resp.ErrorCode = kerr.InvalidRequest.Code
		return resp
	}
	ctx, cancel := context.WithTimeout(r.Context(), 30*time.Second)
	defer cancel()
	id, err := a.Broker.NextProducerID(ctx)
	if err != nil {
		resp.ErrorCode = kerr.CoordinatorLoadInProgress.Code // retriable: the controller timed out
		return resp
	}
	resp.ProducerID, resp.ProducerEpoch = id, 0
	return resp
}
