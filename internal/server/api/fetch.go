package api

import (
	"cmp"
	"errors"
	"net/netip"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/fetchsession"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// fetchCost estimates the memory in bytes of a Fetch in progress, without the partitions that its session adds.
func fetchCost(r *network.Request) int64 {
	entries := len(r.Fetch.ForgottenTopics)
	for i := range r.Fetch.Topics {
		entries += max(1, len(r.Fetch.Topics[i].Partitions))
	}
	return int64(network.RequestCost + r.Size + entries*network.PartitionCost)
}

// handleFetch serves a Fetch request. The response refers to ranges of segment files, which stay open until it is sent.
//
// Versions: v5 log start offset; v7 sessions (KIP-227); v9 leader epoch; v10 zstd; v11 rack and preferred replica; v12
// last fetched epoch and diverging epoch; v13 topic ids; v15 replica state; v16 leader endpoints (KIP-951).
func (a *brokerAPI) handleFetch(r *network.Request) network.Response {
	req := r.Fetch
	sessions := a.sessions
	if r.FromBroker() {
		sessions = a.brokerSessions
	}
	cost := fetchCost(r) + int64(sessions.Size(req.SessionID))*network.PartitionCost
	if err := r.HoldFetch(cost); err != nil {
		return network.CloseConnection(err)
	}
	resp := &wire.FetchResponse{Version: req.Version}
	release := func() {}
	follower := req.ReplicaID >= 0 && authorizeNode(r)
	if isRepair(r, req) {
		r.ExemptFromQuotas()
	}
	maxBytes, withinQuota := r.AdmitFetch()
	req.MaxBytes = min(req.MaxBytes, maxBytes)
	if !withinQuota && req.SessionEpoch == fetchsession.InitialEpoch {
		req.SessionEpoch = fetchsession.FinalEpoch // a new session would need a response with every partition
	}
	from := fetchsession.Fetcher{Principal: r.Principal, Owner: r.Owner(), Follower: follower}
	if session, err := sessions.Begin(req, from); err != nil {
		resp.ErrorCode = sessionErrorCode(err)
		r.AddFailure(network.Failed{Code: resp.ErrorCode, Partition: -1})
	} else if withinQuota {
		release = a.fetch(r, req, resp, session)
	} else {
		resp.SessionID = session.SessionID
	}
	if r.Metered() && withinQuota {
		r.ChargeFetch(resp.Size())
	}
	resp.ThrottleMillis = r.Charge()
	// The read results, about half of the cost, stay in memory until the response is sent.
	if !r.TrySending(cost/2 + int64(resp.BufferSize())) {
		resp.NoCopy = true
		if err := r.ReuseOrAwaitSending(cost/2 + int64(resp.BufferSize())); err != nil {
			release()
			return network.CloseConnection(err)
		}
	}
	frame, err := resp.Append(r.CorrelationID)
	if err != nil {
		release()
		return network.CloseConnection(err)
	}
	return network.ReplySegments(frame, release)
}

// isRepair reports whether another broker fetches to repair a damaged segment. As for replication, CLUSTER_ACTION
// suffices.
func isRepair(r *network.Request, req *kmsg.FetchRequest) bool {
	return req.ReplicaID == partitionstate.DebugConsumerID && r.FromBroker()
}

// fetch fills resp. The segment files that it refers to stay valid until release is called.
func (a *brokerAPI) fetch(
	r *network.Request, req *kmsg.FetchRequest, resp *wire.FetchResponse, session *fetchsession.Fetch,
) (release func()) {
	query := replica.FetchRequest{
		ReplicaID: max(req.ReplicaID, partitionstate.DebugConsumerID), ReplicaEpoch: req.ReplicaState.Epoch, Version: req.Version,
		MinBytes: int(req.MinBytes), MaxBytes: int(req.MaxBytes),
		MaxWait:   time.Duration(req.MaxWaitMillis) * time.Millisecond,
		Isolation: partitionstate.Isolation(req.IsolationLevel), RackID: req.Rack, Client: r.ConnID,
		Idle: session.Idle(), SkipEmpty: req.ReplicaID < 0 && req.Version < emptyBatchFetch,
		HideFinalGap: req.ReplicaID == partitionstate.ConsumerID && isApplication(r.SoftwareName, r.ClientID),
	}
	if !r.FromBroker() {
		query.Turn = r.ReadTurn
	}
	if session.Follower {
		// A follower sends another request only to end this one, because it has other partitions to fetch by now.
		query.EndWait = r.NextWaiting()
	}
	ctx := r.Context()
	r.StartClock()
	for {
		barrier := a.newBarrier()
		var rejected map[int]error
		query.Partitions, rejected = a.admitFetch(r, req, session)
		if len(rejected) > 0 {
			query.MaxWait = 0 // return errors without waiting for other partitions
		}
		r.MayWait(time.Duration(req.MaxWaitMillis) * time.Millisecond)
		result := a.Replicas.Fetch(ctx, query)
		r.DiscountWait(result.Waited)
		if !result.Interrupted {
			if req.ReplicaID == partitionstate.ConsumerID && !r.FromBroker() {
				a.withdrawDoubtful(r, barrier, result)
			}
			a.fetchResponse(r, req, resp, session, rejected, result)
			return result.Release
		}
		query.MaxWait -= result.Waited
		session.AddActivated()
	}
}

// withdrawDoubtful replaces the results with which a replaced leader, or a follower that lags, would mislead a consumer.
func (a *brokerAPI) withdrawDoubtful(r *network.Request, b barrier, result *replica.FetchResult) {
	for i := range result.Partitions {
		f := &result.Partitions[i]
		outOfRange, isOutOfRange := errors.AsType[*partitionstate.OffsetOutOfRangeError](f.Err)
		// The consumer would wait here while the next leader gets new records. Committed records are the same there.
		mustMove := f.Records.Length == 0 && a.mustRedirect(r, f.Topic, f.Partition)
		if !isOutOfRange && !f.HasDiverging && !mustMove {
			continue
		}
		p, exists := b.image.Partition(f.Topic, f.Partition)
		isFollower := exists && p.Leader >= 0 && p.Leader != a.ID
		isDeleted := isOutOfRange && outOfRange.Requested < outOfRange.LogStart
		switch {
		case isFollower:
			// A follower can confirm no leadership. It needs none for deleted records, because a leader has set its log start.
			if mustMove || !isDeleted {
				f.Withdraw(errMayBeReplaced)
			}
			// After either error, franz-go would stay with the follower for 30 minutes, unless it is sent to another replica.
			f.PreferredReadReplica = p.Leader
		case isOutOfRange || f.HasDiverging:
			b.guard(f.Topic, f.Partition, func() { f.Withdraw(errMayBeReplaced) })
		default:
			f.Withdraw(errMayBeReplaced)
		}
	}
	b.await(r)
}

func sessionErrorCode(err error) int16 {
	switch {
	case errors.Is(err, fetchsession.ErrNotFound):
		return kerr.FetchSessionIDNotFound.Code
	case errors.Is(err, fetchsession.ErrInvalidEpoch):
		return kerr.InvalidFetchSessionEpoch.Code
	case errors.Is(err, fetchsession.ErrTopicID):
		return kerr.FetchSessionTopicIDError.Code
	}
	return kerr.UnknownServerError.Code
}

// admitFetch resolves and authorizes the fetch targets. It returns the partitions to read, and the errors of the rest
// by target index.
func (a *brokerAPI) admitFetch(
	r *network.Request, req *kmsg.FetchRequest, session *fetchsession.Fetch,
) ([]replica.FetchPartition, map[int]error) {
	image := a.image()
	clusterDenied := req.ReplicaID >= 0 && !session.Follower
	rejected := map[int]error{}
	admitted := make([]replica.FetchPartition, 0, len(session.Targets))
	for i := range session.Targets {
		t := &session.Targets[i]
		name := t.Topic
		if t.TopicID != ([16]byte{}) {
			topic, ok := image.TopicByID(t.TopicID)
			if ok && t.Name != topic.Name {
				session.SetTopicName(t, topic.Name)
			}
			name = t.Name // a session keeps the name of a deleted topic
		}
		switch {
		case a.distrusts(r), req.ReplicaID < 0 && a.withholdsRecords(r, name, t.Partition):
			rejected[i] = errMayBeReplaced
		case clusterDenied:
			rejected[i] = kerr.TopicAuthorizationFailed
		case req.Version >= 13 && name == "":
			rejected[i] = kerr.UnknownTopicID
		case req.ReplicaID < 0 && !isRepair(r, req) && !authorizeConsume(r, name):
			rejected[i] = kerr.TopicAuthorizationFailed
		default:
			if _, ok := image.Partition(name, t.Partition); !ok {
				rejected[i] = kerr.UnknownTopicOrPartition
				continue
			}
			admitted = append(admitted, replica.FetchPartition{
				Topic: name, TopicID: kafka.UUID(t.TopicID), Partition: t.Partition,
				CurrentLeaderEpoch: t.CurrentLeaderEpoch,
				FetchOffset:        t.FetchOffset, LastFetchedEpoch: t.LastFetchedEpoch,
				LogStartOffset: t.LogStartOffset,
				MaxBytes:       int(t.MaxBytes), LastBatch: t.LastBatch,
			})
		}
	}
	return admitted, rejected
}

// emptyBatchFetch is the first Fetch version whose consumers get every batch without records. KafkaJS and kafka-go, which fail
// on some such batches, use earlier versions. A mirror needs every batch, and uses a later version.
const emptyBatchFetch = 12

// fetchResponse builds the response, grouping consecutive partitions of the same topic.
func (a *brokerAPI) fetchResponse(
	r *network.Request, req *kmsg.FetchRequest, resp *wire.FetchResponse, session *fetchsession.Fetch,
	rejected map[int]error, result *replica.FetchResult,
) {
	resp.SessionID = session.SessionID
	endpoints := leaderEndpoints{image: a.image(), listener: r.Listener}
	host, _ := netip.AddrFromSlice(r.ClientAddr)
	reader := extension.ReaderID(r.ClientID, host)
	next := 0
	for i := range session.Targets {
		t := &session.Targets[i]
		p := emptyFetchPartition(t.Partition)
		err := rejected[i]
		if err != nil {
			p.ErrorCode = errorCode(err)
		} else {
			err = result.Partitions[next].Err
			fillFetchPartition(&p, &result.Partitions[next], req, &endpoints)
			if a.isTurnedAway(r.SoftwareName, r.ClientID) {
				// The request has waited since before a switchover; see turnAway.
				p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = -1, -1
			}
			if errors.Is(err, replica.ErrRecordsLost) && r.SoftwareName == "kgo" {
				// franz-go retries CORRUPT_MESSAGE in silence. No code suits all clients: after INVALID_RECORD, the Java
				// consumer would drop the records of other partitions that the same poll has collected.
				p.ErrorCode = kerr.InvalidRecord.Code
			}
			if p.DivergingEpoch.Epoch >= 0 && req.ReplicaID < 0 {
				addUnmirrored(&p.UnknownTags, endpoints.image, cmp.Or(t.Topic, t.Name), t.Partition, p.DivergingEpoch.EndOffset)
			}
			if p.ErrorCode == kerr.OffsetOutOfRange.Code && req.ReplicaID < 0 && !isRepair(r, req) {
				a.recordOutOfRange(r, result.Partitions[next].Err)
			} else if p.ErrorCode == 0 && req.ReplicaID < 0 {
				tp := kafka.TopicPartition{Topic: cmp.Or(t.Topic, t.Name), Partition: t.Partition}
				a.firstFetches.note(reader, tp, t.FetchOffset)
				if a.resets.any() {
					a.recordReset(r, tp, t.FetchOffset)
				}
			}
			next++
		}
		seen := fetchsession.Result{
			Key: t.Key, Bytes: p.Range.Length, Failed: p.ErrorCode != 0, HighWatermark: p.HighWatermark,
			LogStartOffset: p.LogStartOffset,
			Redirected:     p.PreferredReadReplica >= 0 || p.DivergingEpoch.Epoch >= 0,
		}
		if !session.Include(seen) {
			continue
		}
		noteFetched(r, cmp.Or(t.Topic, t.Name), &p, err, session.Follower)
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != t.Topic || resp.Topics[n-1].TopicID != t.TopicID {
			resp.Topics = append(resp.Topics, wire.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID})
		}
		topic := &resp.Topics[len(resp.Topics)-1]
		topic.Partitions = append(topic.Partitions, p)
	}
	if req.Version >= 16 {
		resp.Brokers = endpoints.found
	}
}

// noteFetched adds one partition of a response to the request's record. err is the cause of its error code.
func noteFetched(r *network.Request, topic string, p *wire.FetchResponsePartition, err error, follower bool) {
	if p.ErrorCode != 0 {
		f := network.Failed{Code: p.ErrorCode, Topic: topic, Partition: p.Partition}
		if _, isBareCode := err.(*kerr.Error); !isBareCode {
			f.Detail = err.Error()
		}
		r.AddFailure(f)
	}
	// Followers are no clients, and an unknown topic ID has no name.
	if !follower && topic != "" {
		traffic := activity.Traffic{BytesOut: int64(p.Range.Length)}
		if r.Fetch.IsolationLevel == 0 {
			traffic.UncommittedBytes = traffic.BytesOut
		}
		r.AddTraffic(topic, traffic)
	}
}

func emptyFetchPartition(partition int32) wire.FetchResponsePartition {
	p := wire.FetchResponsePartition{FetchResponseTopicPartition: kmsg.NewFetchResponseTopicPartition()}
	p.Partition = partition
	p.HighWatermark, p.LastStableOffset, p.LogStartOffset, p.PreferredReadReplica = -1, -1, -1, -1
	p.RecordBatches = []byte{}
	return p
}

func fillFetchPartition(
	p *wire.FetchResponsePartition, f *replica.FetchedPartition, req *kmsg.FetchRequest, endpoints *leaderEndpoints,
) {
	p.HighWatermark, p.LastStableOffset, p.LogStartOffset = f.HighWatermark, f.LastStableOffset, f.LogStartOffset
	p.PreferredReadReplica = f.PreferredReadReplica
	if f.Err != nil {
		p.ErrorCode = storageErrorBefore(6, req.Version, errorCode(f.Err))
		if current, ok := currentLeader(f.Err); ok && req.Version >= 16 {
			p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = current.Leader, current.Epoch
			endpoints.add(current.Leader)
		}
		return
	}
	if f.HasDiverging {
		p.DivergingEpoch.Epoch, p.DivergingEpoch.EndOffset = f.DivergingEpoch.Epoch, f.DivergingEpoch.Offset
	}
	if f.Removal.End > 0 {
		extension.SetRemoval(&p.FetchResponseTopicPartition, f.Removal.End, f.Removal.ID)
	}
	if f.ReliedTo > 0 {
		extension.SetReliedTo(&p.FetchResponseTopicPartition, f.ReliedTo)
	}
	if f.Records.Length > 0 {
		p.Range = wire.FileRange{File: f.Records.File, Position: f.Records.Position, Length: f.Records.Length}
	}
	if partitionstate.Isolation(req.IsolationLevel) == partitionstate.ReadCommitted {
		p.AbortedTransactions = abortedOf(f.AbortedTxns)
	}
}

func abortedOf(txns []log.AbortedTxn) []kmsg.FetchResponseTopicPartitionAbortedTransaction {
	aborted := make([]kmsg.FetchResponseTopicPartitionAbortedTransaction, 0, len(txns))
	for _, txn := range txns {
		a := kmsg.NewFetchResponseTopicPartitionAbortedTransaction()
		a.ProducerID, a.FirstOffset = txn.ProducerID, txn.FirstOffset
		aborted = append(aborted, a)
	}
	return aborted
}

// currentLeader returns the leader hint in a not-leader or fenced-epoch error.
func currentLeader(err error) (partitionstate.LeaderAndEpoch, bool) {
	var elsewhere *partitionstate.NotLeaderOrFollowerError
	var fenced *partitionstate.FencedLeaderEpochError
	switch {
	case errors.As(err, &elsewhere):
		return elsewhere.Current, true
	case errors.As(err, &fenced):
		return fenced.Current, true
	}
	return partitionstate.LeaderAndEpoch{}, false
}
