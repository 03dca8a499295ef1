package api

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

const recordLimitMode = 1 // ShareAcquireMode (KIP-1206)

// shareRequest checks the fields that ShareFetch and ShareAcknowledge have in common.
func (a *brokerAPI) shareRequest(r *network.Request, id, member *string) (*sharepartition.Request, error) {
	switch {
	case !a.servesShareGroups():
		return nil, kerr.UnsupportedVersion
	case id == nil:
		return nil, fmt.Errorf("%w: the group id is null", share.ErrInvalidRequest)
	case !authorizeGroup(r, security.Read, *id):
		return nil, kerr.GroupAuthorizationFailed
	case *id == "", member == nil || *member == "" || len(*member) > group.MaxShareMemberID:
		return nil, fmt.Errorf("%w: the group id or member id is empty or too long", share.ErrInvalidRequest)
	}
	image := a.image()
	var allowed kafka.UUID // the last topic that was authorized
	return &sharepartition.Request{Group: *id, Member: *member, Check: func(p kafka.TopicIDPartition) error {
		topic, ok := image.TopicByID(p.TopicID)
		switch {
		case !ok:
			return kerr.UnknownTopicID
		case p.TopicID != allowed && !authorizeConsume(r, topic.Name):
			return kerr.TopicAuthorizationFailed
		case p.Partition < 0 || int(p.Partition) >= topic.NumPartitions():
			return kerr.UnknownTopicOrPartition
		case a.mustRedirect(r, topic.Name, p.Partition):
			return errMayBeReplaced
		case a.image().WritesStopped(topic.Name):
			return errSharingStopped
		}
		allowed = p.TopicID
		return nil
	}}, nil
}

// acknowledgementBatch is the layout of acknowledgements in both requests.
type acknowledgementBatch = struct {
	FirstOffset, LastOffset int64
	AcknowledgeTypes        []int8
	UnknownTags             kmsg.Tags
}

func sharePartition[B ~acknowledgementBatch](
	topic kafka.UUID, partition int32, batches []B,
) sharepartition.RequestPartition {
	p := sharepartition.RequestPartition{TopicIDPartition: kafka.TopicIDPartition{TopicID: topic, Partition: partition}}
	for i := range batches {
		b := acknowledgementBatch(batches[i])
		p.Acknowledgements = append(p.Acknowledgements,
			share.Acknowledgement{First: b.FirstOffset, Last: b.LastOffset, Types: b.AcknowledgeTypes})
	}
	return p
}

// handleShareFetch acknowledges and acquires records (KIP-932). Like a Fetch response, the response refers to ranges of
// segment files. v2 adds acquire modes (KIP-1206) and lock renewal (KIP-1222).
func (a *brokerAPI) handleShareFetch(r *network.Request) network.Response {
	req := r.Msg.(*kmsg.ShareFetchRequest)
	result, err := a.shareFetch(r, req)
	if err != nil {
		resp := req.ResponseKind().(*kmsg.ShareFetchResponse)
		resp.ErrorCode, resp.ErrorMessage = describeError(err)
		return network.Reply(resp)
	}
	resp := a.shareFetchResponse(r, result)
	noteFailures(r, &resp.ShareFetchResponse, a.image)
	if r.Metered() {
		r.ChargeFetch(resp.Size())
	}
	resp.ThrottleMillis = r.Charge()
	if !r.TrySending(int64(resp.BufferSize())) {
		resp.NoCopy = true
		err = r.ReuseOrAwaitSending(int64(resp.BufferSize()))
	}
	var frame wire.Segments
	if err == nil {
		frame, err = resp.Append(r.CorrelationID)
	}
	if err != nil {
		result.Release()
		return network.CloseConnection(err) // which releases the member's records
	}
	return network.ReplySegments(frame, result.Release)
}

func (a *brokerAPI) shareFetch(r *network.Request, req *kmsg.ShareFetchRequest) (*sharepartition.Result, error) {
	q, err := a.shareRequest(r, req.GroupID, req.MemberID)
	switch {
	case err != nil:
		return nil, err
	case req.IsRenewAck && (req.MaxBytes != 0 || req.MinBytes != 0 || req.MaxRecords != 0 || req.MaxWaitMillis != 0):
		return nil, fmt.Errorf("%w: a request that renews locks must have 0 for MaxBytes, MinBytes, MaxRecords and "+
			"MaxWaitMs", share.ErrInvalidRequest)
	case req.ShareAcquireMode < 0 || req.ShareAcquireMode > recordLimitMode:
		return nil, fmt.Errorf("%w: unknown acquire mode %d", share.ErrInvalidRequest, req.ShareAcquireMode)
	}
	q.Epoch, q.Renew, q.Exact = req.ShareSessionEpoch, req.IsRenewAck, req.ShareAcquireMode == recordLimitMode
	q.MaxWait, q.MinBytes = time.Duration(req.MaxWaitMillis)*time.Millisecond, int(req.MinBytes)
	q.MaxRecords, q.BatchSize = int(req.MaxRecords), int(req.BatchSize)
	q.Owner, q.Connection, q.OnDisconnect = r.Owner(), r.ConnID, r.OnDisconnect
	// Doctor would otherwise blame this broker's disk for a slow share coordinator.
	q.BeforeCommit = func() { r.WaitsFor(activity.Replication) }
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			q.Partitions = append(q.Partitions, sharePartition(t.TopicID, p.Partition, p.AcknowledgementBatches))
		}
	}
	for _, t := range req.ForgottenTopicsData {
		for _, p := range t.Partitions {
			q.Forgotten = append(q.Forgotten, kafka.TopicIDPartition{TopicID: t.TopicID, Partition: p})
		}
	}
	maxBytes, withinQuota := r.AdmitFetch()
	q.MaxBytes = int(min(req.MaxBytes, maxBytes))
	if !withinQuota {
		q.MaxRecords, q.MaxWait = 0, 0 // the acknowledgements still apply, and no record is locked in vain
	}
	ctx := r.Context()
	r.StartClock()
	r.MayWait(q.MaxWait)
	result, err := a.Shares.Fetch(ctx, q)
	if errors.Is(err, sharepartition.ErrSessionLimitReached) { // clients retry at once
		r.Enter(activity.Wait)
		if !chans.Sleep(r.Context(), q.MaxWait) {
			return nil, err
		}
		// A consumer that restarts can arrive before the broker has noticed that its old connection is closed.
		r.StartClock()
		q.MaxWait = 0
		result, err = a.Shares.Fetch(ctx, q)
	}
	if err != nil {
		return nil, err
	}
	r.DiscountWait(result.Waited)
	if hasOnlyStoppedTopics(result) { // clients retry at once
		r.Enter(activity.Wait)
		chans.Sleep(r.Context(), q.MaxWait)
	}
	return result, nil
}

func hasOnlyStoppedTopics(result *sharepartition.Result) bool {
	isServed := func(p sharepartition.PartitionResult) bool { return !errors.Is(p.Err, errSharingStopped) }
	return len(result.Partitions) > 0 && !slices.ContainsFunc(result.Partitions, isServed)
}

// sortByTopic orders results so that each topic appears once in the response.
func sortByTopic(results []sharepartition.PartitionResult) []sharepartition.PartitionResult {
	slices.SortStableFunc(results, func(a, b sharepartition.PartitionResult) int { return a.TopicID.Compare(b.TopicID) })
	return results
}

func (a *brokerAPI) shareFetchResponse(r *network.Request, result *sharepartition.Result) *wire.ShareFetchResponse {
	resp := &wire.ShareFetchResponse{}
	resp.AcquisitionLockTimeoutMillis = int32(result.LockDuration.Milliseconds())
	endpoints := leaderEndpoints{image: a.image(), listener: r.Listener}
	for _, in := range sortByTopic(result.Partitions) {
		p := kmsg.ShareFetchResponseTopicPartition{Partition: in.Partition}
		p.ErrorCode, p.ErrorMessage = describeError(in.Err)
		p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage = describeError(in.AcknowledgeErr)
		p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch =
			endpoints.leaderAfter(in.TopicIDPartition, p.ErrorCode, p.AcknowledgeErrorCode)
		for _, acquired := range in.Acquired {
			p.AcquiredRecords = append(p.AcquiredRecords, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{
				FirstOffset: acquired.First, LastOffset: acquired.Last, DeliveryCount: acquired.Count,
			})
		}
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].TopicID != in.TopicID {
			resp.Topics = append(resp.Topics, kmsg.ShareFetchResponseTopic{TopicID: in.TopicID})
		}
		topic := &resp.Topics[len(resp.Topics)-1]
		topic.Partitions = append(topic.Partitions, p)
		if known, ok := endpoints.image.TopicByID(in.TopicID); ok {
			r.AddTraffic(known.Name, activity.Traffic{BytesOut: int64(in.Records.Length)})
		}
		resp.Ranges = append(resp.Ranges,
			wire.FileRange{File: in.Records.File, Position: in.Records.Position, Length: in.Records.Length})
	}
	for _, node := range endpoints.found {
		resp.NodeEndpoints = append(resp.NodeEndpoints, kmsg.ShareFetchResponseNodeEndpoint(node))
	}
	return resp
}

// leaderAfter returns a partition's leader and leader epoch, and adds its endpoint, if one of the codes reports a
// leader change. Otherwise it returns zeros, as Kafka does.
func (l *leaderEndpoints) leaderAfter(id kafka.TopicIDPartition, codes ...int16) (leader, epoch int32) {
	if !slices.Contains(codes, kerr.NotLeaderForPartition.Code) &&
		!slices.Contains(codes, kerr.FencedLeaderEpoch.Code) {
		return 0, 0
	}
	// A request that has waited since before a switchover must not reveal the new leader epoch; see turnAway.
	if topic, ok := l.image.TopicByID(id.TopicID); ok && !l.image.ClosedToApplications() {
		if state, ok := topic.Partition(id.Partition); ok {
			l.add(state.Leader)
			return state.Leader, state.LeaderEpoch
		}
	}
	return -1, -1
}

// shareAcknowledge acknowledges records without fetching. It responds once their state is committed.
func (a *brokerAPI) shareAcknowledge(
	r *network.Request, req *kmsg.ShareAcknowledgeRequest,
) *kmsg.ShareAcknowledgeResponse {
	resp := req.ResponseKind().(*kmsg.ShareAcknowledgeResponse)
	var result *sharepartition.Result
	q, err := a.shareRequest(r, req.GroupID, req.MemberID)
	if err == nil {
		q.Epoch, q.Renew = req.ShareSessionEpoch, req.IsRenewAck
		for _, t := range req.Topics {
			for _, p := range t.Partitions {
				q.Partitions = append(q.Partitions, sharePartition(t.TopicID, p.Partition, p.AcknowledgementBatches))
			}
		}
		result, err = a.Shares.Acknowledge(q)
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = describeError(err)
		return resp
	}
	r.DiscountWait(result.Waited)
	resp.AcquisitionLockTimeoutMillis = int32(result.LockDuration.Milliseconds())
	endpoints := leaderEndpoints{image: a.image(), listener: r.Listener}
	for _, in := range sortByTopic(result.Partitions) {
		p := kmsg.ShareAcknowledgeResponseTopicPartition{Partition: in.Partition}
		p.ErrorCode, p.ErrorMessage = describeError(in.AcknowledgeErr)
		p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = endpoints.leaderAfter(in.TopicIDPartition, p.ErrorCode)
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].TopicID != in.TopicID {
			resp.Topics = append(resp.Topics, kmsg.ShareAcknowledgeResponseTopic{TopicID: in.TopicID})
		}
		topic := &resp.Topics[len(resp.Topics)-1]
		topic.Partitions = append(topic.Partitions, p)
	}
	for _, node := range endpoints.found {
		resp.NodeEndpoints = append(resp.NodeEndpoints, kmsg.ShareAcknowledgeResponseNodeEndpoint(node))
	}
	return resp
}

// describeError returns the code and the message of an error, or 0 and nil.
func describeError(err error) (int16, *string) {
	if err == nil {
		return 0, nil
	}
	return errorCode(err), messageOf(err)
}

// handleShareState serves the five APIs of the share coordinator, which only brokers call.
func (a *brokerAPI) handleShareState(r *network.Request) network.Response {
	reqs := share.DecodeRequests(r.Msg)
	replies := make([]share.Reply, len(reqs))
	if authorizeNode(r) {
		replies = a.ShareCoordinator.Do(r.Context(), reqs)
	} else {
		for i := range replies {
			replies[i].Err = kerr.ClusterAuthorizationFailed
		}
	}
	return network.Reply(share.EncodeReplies(r.Msg, reqs, replies, describeError))
}
