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

// describeCluster lists brokers. v1 adds the endpoint type and v2 fenced brokers.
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

// describeLeaderless serves call.Leaderless. It encodes the result itself, because package call is below package election.
func (a *brokerAPI) describeLeaderless(r *network.Request, topic string) (json.RawMessage, error) {
	if kafka.ValidTopicName(topic) != "" {
		return nil, kerr.InvalidRequest
	}
	if !authorizeTopic(r, security.Describe, topic) {
		return nil, kerr.TopicAuthorizationFailed
	}
	return json.Marshal(a.Replicas.RecoveryStatus(topic))
}
