package api

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// servesConsumerGroups reports whether both group.version and this broker's settings enable KIP-848 groups.
func (a *brokerAPI) servesConsumerGroups() bool {
	return a.image().Feature(metadata.FeatureGroup) >= 1 &&
		slices.Contains(a.Config.List(config.GroupCoordinatorRebalanceProtocols), group.ConsumerType)
}

// consumerGroupHeartbeat handles a KIP-848 member's join, heartbeat or leave. v1 adds regular expressions and
// client-generated member ids.
func (a *brokerAPI) consumerGroupHeartbeat(
	r *network.Request, req *kmsg.ConsumerGroupHeartbeatRequest,
) *kmsg.ConsumerGroupHeartbeatResponse {
	resp := req.ResponseKind().(*kmsg.ConsumerGroupHeartbeatResponse)
	reply, err := a.heartbeatConsumer(r, req)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = errorCode(err), messageOf(err)
		return resp
	}
	resp.MemberID, resp.MemberEpoch, resp.HeartbeatIntervalMillis =
		&reply.MemberID, reply.Epoch, int32(reply.Interval.Milliseconds())
	if reply.HasAssignment {
		assignment := kmsg.NewConsumerGroupHeartbeatResponseAssignment()
		assignment.Topics = []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{}
		for _, t := range reply.Assignment {
			topic := kmsg.NewConsumerGroupHeartbeatResponseAssignmentTopic()
			topic.TopicID, topic.Partitions = t.TopicID, t.Partitions
			assignment.Topics = append(assignment.Topics, topic)
		}
		resp.Assignment = &assignment
	}
	return resp
}

func (a *brokerAPI) heartbeatConsumer(
	r *network.Request, req *kmsg.ConsumerGroupHeartbeatRequest,
) (*group.ConsumerHeartbeatReply, error) {
	if !a.servesConsumerGroups() {
		return nil, kerr.UnsupportedVersion
	}
	if !authorizeGroup(r, security.Read, req.Group) {
		return nil, kerr.GroupAuthorizationFailed
	}
	for _, topic := range req.SubscribedTopicNames {
		if !authorizeTopic(r, security.Describe, topic) {
			return nil, kerr.TopicAuthorizationFailed
		}
	}
	mayDescribe := func(topic string) bool { return permitsTopic(r, security.Describe, topic) }
	return a.Groups.ConsumerGroupHeartbeat(r.Context(), group.RequestContext{
		ClientID: r.ClientID, ClientHost: hostText(r.ClientAddr), Owner: r.Owner(), MayDescribe: mayDescribe,
	}, req)
}

// messageOf returns the error message to send with err's code.
func messageOf(err error) *string {
	text := err.Error()
	if known, ok := errors.AsType[*kerr.Error](err); ok {
		text = known.Description
	}
	return &text
}

// rememberFailures wraps describe so that it is not called again for a group that has failed. The size of the response
// limits how often a request can repeat a group, but a denied topic is found only after the group has been read.
func rememberFailures[G any](describe func(id string) (G, error)) func(id string) (G, error) {
	failed := map[string]error{}
	return func(id string) (out G, err error) {
		if err = failed[id]; err == nil {
			if out, err = describe(id); err != nil {
				failed[id] = err
			}
		}
		return out, err
	}
}

// consumerGroupDescribe describes KIP-848 groups. v1 adds the member type.
func (a *brokerAPI) consumerGroupDescribe(
	r *network.Request, req *kmsg.ConsumerGroupDescribeRequest,
) *kmsg.ConsumerGroupDescribeResponse {
	resp := req.ResponseKind().(*kmsg.ConsumerGroupDescribeResponse)
	describe := rememberFailures(func(id string) (kmsg.ConsumerGroupDescribeResponseGroup, error) {
		out := kmsg.NewConsumerGroupDescribeResponseGroup()
		out.Group, out.AuthorizedOperations = id, operationsUnknown
		out.Members = []kmsg.ConsumerGroupDescribeResponseGroupMember{}
		err := a.describeConsumerGroup(r, req, &out)
		return out, err
	})
	for _, id := range req.Groups {
		out, err := describe(id)
		if err != nil {
			out = kmsg.NewConsumerGroupDescribeResponseGroup()
			out.Group, out.AuthorizedOperations = id, operationsUnknown
			out.Members = []kmsg.ConsumerGroupDescribeResponseGroupMember{}
			out.ErrorCode, out.ErrorMessage = errorCode(err), messageOf(err)
			if errors.Is(err, group.ErrGroupIDNotFound) {
				out.ErrorMessage = new("Group " + id + " not found.")
			}
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Groups = append(resp.Groups, out)
	}
	return resp
}

func (a *brokerAPI) describeConsumerGroup(
	r *network.Request, req *kmsg.ConsumerGroupDescribeRequest, out *kmsg.ConsumerGroupDescribeResponseGroup,
) error {
	switch {
	case !a.servesConsumerGroups():
		return kerr.UnsupportedVersion
	case !authorizeGroup(r, security.Describe, out.Group):
		return kerr.GroupAuthorizationFailed
	case out.Group == "":
		return group.ErrInvalidGroupID
	}
	described, err := a.Groups.DescribeConsumerGroup(r.Context(), out.Group)
	if err == nil {
		err = described.Err
	}
	if err != nil {
		return err
	}
	out.State, out.Epoch, out.AssignmentEpoch, out.AssignorName =
		described.State, described.Epoch, described.TargetEpoch, described.Assignor
	for _, m := range described.Members {
		for _, list := range [][]group.DescribedTopic{m.Assigned, m.Target} {
			for _, t := range list {
				if !authorizeTopic(r, security.Describe, t.Topic) {
					return kerr.TopicAuthorizationFailed
				}
			}
		}
		member := kmsg.NewConsumerGroupDescribeResponseGroupMember()
		member.MemberID, member.InstanceID, member.RackID, member.MemberEpoch = m.ID, m.InstanceID, m.RackID, m.Epoch
		member.ClientID, member.ClientHost = m.ClientID, m.ClientHost
		member.SubscribedTopics = append([]string{}, m.Topics...)
		member.SubscribedTopicRegex = &m.Regex
		member.Assignment.TopicPartitions, member.TargetAssignment.TopicPartitions =
			describedPartitions(m.Assigned), describedPartitions(m.Target)
		member.MemberType = 1
		if m.SpeaksClassic {
			member.MemberType = 0
		}
		out.Members = append(out.Members, member)
	}
	if req.IncludeAuthorizedOperations {
		out.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Group, Name: out.Group})
	}
	return nil
}

func describedPartitions(topics []group.DescribedTopic) []kmsg.AssignmentTopicPartition {
	out := []kmsg.AssignmentTopicPartition{}
	for _, t := range topics {
		topic := kmsg.NewAssignmentTopicPartition()
		topic.TopicID, topic.Topic, topic.Partitions = t.TopicID, t.Topic, t.Partitions
		out = append(out, topic)
	}
	return out
}
