package api

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// descriptionNotStored is the TopologyDescriptionStatus of a group without a topology description (KIP-1331).
const descriptionNotStored = 1

// admitStreamsGroup checks that both streams.version and this broker's settings enable streams groups, and that the
// client may perform op on the group.
func (a *brokerAPI) admitStreamsGroup(r *network.Request, op security.Operation, id string) error {
	switch {
	case a.image().Feature(metadata.FeatureStreams) < 1,
		!slices.Contains(a.Config.List(config.GroupCoordinatorRebalanceProtocols), group.StreamsType):
		return kerr.UnsupportedVersion
	case !authorizeGroup(r, op, id):
		return kerr.GroupAuthorizationFailed
	}
	return nil
}

// streamsGroupHeartbeat handles a streams group member's join, heartbeat or leave (KIP-1071).
func (a *brokerAPI) streamsGroupHeartbeat(
	r *network.Request, req *kmsg.StreamsGroupHeartbeatRequest,
) *kmsg.StreamsGroupHeartbeatResponse {
	reply, err := a.heartbeatStreams(r, req)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp := kmsg.NewPtrStreamsGroupHeartbeatResponse()
		resp.Version, resp.Status = req.Version, []kmsg.StreamsGroupHeartbeatResponseStatus{}
		resp.ErrorCode, resp.ErrorMessage = describeError(err)
		return resp
	}
	resp := &reply.Response
	resp.Version = req.Version
	for i := range resp.Status {
		if status := &resp.Status[i]; status.StatusCode == group.StatusMissingInternalTopics {
			status.StatusDetail += a.createStreamsTopics(r, reply.Create)
		}
	}
	reserveEndpoints(req, resp, r.TrySending)
	return resp
}

// reserveEndpoints removes the endpoint information from a response unless its memory can be reserved at once. It lists
// the partitions of all members, which is too much to hold while waiting. A later heartbeat gets it.
func reserveEndpoints(
	req *kmsg.StreamsGroupHeartbeatRequest, resp *kmsg.StreamsGroupHeartbeatResponse, reserve func(int64) bool,
) {
	if resp.PartitionsByUserEndpoint != nil && !reserve(network.SizeOf(resp)) {
		resp.PartitionsByUserEndpoint, resp.EndpointInformationEpoch = nil, req.EndpointInformationEpoch
	}
}

func (a *brokerAPI) heartbeatStreams(
	r *network.Request, req *kmsg.StreamsGroupHeartbeatRequest,
) (*group.StreamsHeartbeatReply, error) {
	if err := a.admitStreamsGroup(r, security.Read, req.Group); err != nil {
		return nil, err
	}
	topology := group.NewStreamsTopology(req.Topology)
	topics := topology.Topics()
	for _, topic := range topics {
		if internalTopics[topic] || topic == kafka.MetadataTopic {
			return nil, fmt.Errorf("%w: it uses the broker's internal topic %s", group.ErrInvalidTopology, topic)
		}
		if reason := kafka.ValidTopicName(topic); reason != "" {
			return nil, fmt.Errorf("%w: %.400s", group.ErrInvalidTopology, reason)
		}
	}
	for _, topic := range topics {
		if !authorizeTopic(r, security.Describe, topic) {
			return nil, kerr.TopicAuthorizationFailed
		}
	}
	return a.Groups.StreamsGroupHeartbeat(r.Context(), clientOf(r), req, topology)
}

// createStreamsTopics starts creating internal topics with the member's principal. It returns text to append to the
// status if the member may not create all of them, or if a recent attempt has failed.
func (a *brokerAPI) createStreamsTopics(r *network.Request, missing []group.InternalTopic) string {
	var denied []string
	for _, t := range missing {
		if !authorizeCreate(r, t.Name) {
			denied = append(denied, t.Name)
		}
	}
	if len(denied) > 0 {
		return "; Unauthorized to CREATE on topics " + group.Summarize(denied) + "."
	}
	var topics []kmsg.CreateTopicsRequestTopic
	detail := ""
	for _, t := range missing {
		if failure := a.creating.recentFailure(t.Name); failure != "" {
			detail = cmp.Or(detail, fmt.Sprintf("; Creation failed: %s (%s).", t.Name, failure))
			continue
		}
		topic := a.creating.withDefaults(t.Name)
		topic.NumPartitions = t.Partitions
		if t.ReplicationFactor > 0 {
			topic.ReplicationFactor = t.ReplicationFactor
		}
		for _, c := range t.Configs {
			topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: c.Key, Value: &c.Value})
		}
		topics = append(topics, topic)
	}
	a.creating.asClient(r, topics)
	return detail
}

// streamsGroupDescribe describes streams groups.
func (a *brokerAPI) streamsGroupDescribe(
	r *network.Request, req *kmsg.StreamsGroupDescribeRequest,
) *kmsg.StreamsGroupDescribeResponse {
	resp := req.ResponseKind().(*kmsg.StreamsGroupDescribeResponse)
	describe := rememberFailures(func(id string) (kmsg.StreamsGroupDescribeResponseGroup, error) {
		return a.describeStreamsGroup(r, id)
	})
	for _, id := range req.Groups {
		out, err := describe(id)
		out.Group, out.AuthorizedOperations = id, operationsUnknown
		out.ErrorCode, out.ErrorMessage = describeError(err)
		if errors.Is(err, group.ErrGroupIDNotFound) {
			out.ErrorMessage = new("Streams group " + id + " not found.")
		}
		if err == nil && req.IncludeAuthorizedOperations {
			out.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Group, Name: id})
		}
		if err == nil && req.IncludeTopologyDescription {
			out.TopologyDescriptionStatus = descriptionNotStored
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Groups = append(resp.Groups, out)
	}
	return resp
}

func (a *brokerAPI) describeStreamsGroup(
	r *network.Request, id string,
) (none kmsg.StreamsGroupDescribeResponseGroup, err error) {
	if err := a.admitStreamsGroup(r, security.Describe, id); err != nil {
		return none, err
	}
	if id == "" {
		return none, group.ErrInvalidGroupID
	}
	d, err := a.Groups.DescribeStreamsGroup(r.Context(), id)
	if err = cmp.Or(err, d.Err); err != nil {
		return none, err
	}
	for _, topic := range d.Topics {
		if !authorizeTopic(r, security.Describe, topic) {
			return none, kerr.TopicAuthorizationFailed
		}
	}
	return d.Group, nil
}

// updateTopologyDescription responds like a Kafka broker without a topology description plug-in (KIP-1331). Members
// send this request only when a heartbeat response asks for it, which none does.
func (a *brokerAPI) updateTopologyDescription(
	r *network.Request, req *kmsg.StreamsGroupTopologyDescriptionUpdateRequest,
) *kmsg.StreamsGroupTopologyDescriptionUpdateResponse {
	resp := req.ResponseKind().(*kmsg.StreamsGroupTopologyDescriptionUpdateResponse)
	resp.ErrorCode, resp.ErrorMessage = kerr.UnsupportedVersion.Code, new("Stele does not store topology descriptions.")
	if err := a.admitStreamsGroup(r, security.Read, req.Group); err != nil {
		resp.ErrorCode, resp.ErrorMessage = describeError(err)
	}
	return resp
}
