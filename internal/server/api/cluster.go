package api

import (
	"encoding/json"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// Endpoint types of DescribeCluster.
const (
	brokerEndpoints     int8 = 1
	controllerEndpoints int8 = 2
)

// describeCluster lists brokers. v1 adds the endpoint type and v2 fenced brokers. Stele also returns events in the
// tagged field extension.TagEvents, the state of tiered storage in extension.TagTier, why partitions have no leader in
// extension.TagLeaderless, its clients in extension.TagActivity, a group's past lag in extension.TagLagHistory, and
// the node's health in extension.TagNodeStatus. With extension.TagDisconnect, it closes the connections of clients.
// extension.TagMirrorStatus returns the state of mirroring, and extension.TagMirrorProbe contacts the source of a link.
// extension.TagSalvage gives up the damaged records of a replica.
func (a *brokerAPI) describeCluster(
	r *network.Request, req *kmsg.DescribeClusterRequest,
) *kmsg.DescribeClusterResponse {
	resp := req.ResponseKind().(*kmsg.DescribeClusterResponse)
	resp.ControllerID, resp.ClusterAuthorizedOperations = -1, operationsUnknown
	resp.EndpointType = brokerEndpoints
	if req.Version >= 1 && req.EndpointType != brokerEndpoints {
		err := kerr.UnsupportedEndpointType
		if req.EndpointType == controllerEndpoints {
			err = kerr.MismatchedEndpointType
		}
		resp.ErrorCode, resp.ErrorMessage = err.Code, &err.Description
		return resp
	}
	if reported := extension.TagBrokerFailure.Get(&req.UnknownTags); reported != nil {
		resp.ErrorCode = errorCode(a.recordBrokerFailure(r, reported))
		return resp
	}
	if requested := extension.TagEvents.Get(&req.UnknownTags); requested != nil {
		page, err := a.readLedger(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagEvents.Set(&resp.UnknownTags, page)
	}
	if extension.TagGroupEvents.Get(&req.UnknownTags) != nil {
		recorded, err := a.groupEvents(r)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagGroupEvents.Set(&resp.UnknownTags, recorded)
	}
	if extension.TagRecentEvents.Get(&req.UnknownTags) != nil {
		recorded, err := a.recentEvents(r)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagRecentEvents.Set(&resp.UnknownTags, recorded)
	}
	if requested := extension.TagDeletedTopics.Get(&req.UnknownTags); requested != nil {
		topics, err := a.describeDeletedTopics(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagDeletedTopics.Set(&resp.UnknownTags, topics)
	}
	if requested := extension.TagTier.Get(&req.UnknownTags); requested != nil {
		status, err := a.describeTier(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagTier.Set(&resp.UnknownTags, status)
	}
	if requested := extension.TagMirrorStatus.Get(&req.UnknownTags); requested != nil {
		status, err := a.describeMirrors(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagMirrorStatus.Set(&resp.UnknownTags, status)
	}
	if requested := extension.TagMirrorProbe.Get(&req.UnknownTags); requested != nil {
		source, err := a.probeMirrorSource(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagMirrorProbe.Set(&resp.UnknownTags, source)
	}
	if topic := string(extension.TagLeaderless.Get(&req.UnknownTags)); topic != "" {
		if kafka.ValidTopicName(topic) != "" {
			resp.ErrorCode = kerr.InvalidRequest.Code
			return resp
		}
		if !authorizeTopic(r, security.Describe, topic) {
			resp.ErrorCode = kerr.TopicAuthorizationFailed.Code
			return resp
		}
		status, _ := json.Marshal(a.Replicas.RecoveryStatus(topic)) // cannot fail
		extension.TagLeaderless.Set(&resp.UnknownTags, status)
	}
	if requested := extension.TagActivity.Get(&req.UnknownTags); requested != nil {
		report, err := a.describeActivity(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagActivity.Set(&resp.UnknownTags, report)
	}
	if group, requested := extension.TagLagHistory.Lookup(&req.UnknownTags); requested {
		history, err := a.describeLagHistory(r, string(group))
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagLagHistory.Set(&resp.UnknownTags, history)
	}
	if requested := extension.TagDisconnect.Get(&req.UnknownTags); requested != nil {
		result, err := disconnectClients(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagDisconnect.Set(&resp.UnknownTags, result)
	}
	if requested := extension.TagSalvage.Get(&req.UnknownTags); requested != nil {
		result, err := a.salvage(r, requested)
		resp.ErrorCode = errorCode(err)
		if err != nil {
			return resp
		}
		extension.TagSalvage.Set(&resp.UnknownTags, result)
	}
	if extension.TagNodeStatus.Get(&req.UnknownTags) != nil {
		extension.TagNodeStatus.Set(&resp.UnknownTags, a.nodeStatus(r))
	}
	image := a.image()
	resp.ClusterID = a.ClusterID
	if req.IncludeClusterAuthorizedOperations {
		resp.ClusterAuthorizedOperations = 0
		if permitsCluster(r, security.Describe) {
			resp.ClusterAuthorizedOperations = authorizedOperations(r, security.TheCluster)
		}
	}
	var alive []int32
	for id, registration := range image.Brokers().All() {
		endpoint, ok := registration.Endpoint(r.Listener)
		if !ok || (registration.Fenced && !req.IncludeFencedBrokers) {
			continue
		}
		b := kmsg.NewDescribeClusterResponseBroker()
		b.NodeID, b.Host, b.Port, b.Rack, b.IsFenced =
			id, endpoint.Host, int32(endpoint.Port), registration.Rack, registration.Fenced
		state := extension.OutOfService{Mode: registration.Mode, Demotion: registration.Demotion}
		if registration.Mode != extension.InService {
			state.Since = time.UnixMilli(registration.ModeSinceMs).UTC()
		}
		if !registration.ShouldLead() {
			extension.SetOutOfService(&b, state)
		}
		resp.Brokers = append(resp.Brokers, b)
		if !registration.Fenced {
			alive = append(alive, id)
		}
	}
	if len(alive) > 0 {
		resp.ControllerID = alive[rand.IntN(len(alive))]
	}
	return resp
}
