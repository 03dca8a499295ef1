package api

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// Coordinator types of FindCoordinator.
const (
	groupCoordinator       int8 = 0
	transactionCoordinator int8 = 1
	shareCoordinator       int8 = 2 // from v6
)

// findCoordinator returns the leader of the key's internal topic partition, and triggers creation of a missing topic.
// v1 adds key types; v4 adds multiple keys (KIP-699).
func (a *brokerAPI) findCoordinator(
	r *network.Request, req *kmsg.FindCoordinatorRequest,
) *kmsg.FindCoordinatorResponse {
	resp := req.ResponseKind().(*kmsg.FindCoordinatorResponse)
	if req.Version >= 4 {
		for _, key := range req.CoordinatorKeys {
			resp.Coordinators = append(resp.Coordinators, a.coordinatorOf(r, req.CoordinatorType, key))
		}
		return resp
	}
	found := a.coordinatorOf(r, req.CoordinatorType, req.CoordinatorKey)
	resp.ErrorCode = found.ErrorCode
	if text := "NONE"; req.Version >= 1 {
		if found.ErrorCode != 0 {
			text = kerr.TypedErrorForCode(found.ErrorCode).Description
		}
		resp.ErrorMessage = &text
	}
	resp.NodeID, resp.Host, resp.Port = found.NodeID, found.Host, found.Port
	return resp
}

func (a *brokerAPI) coordinatorOf(r *network.Request, kind int8, key string) kmsg.FindCoordinatorResponseCoordinator {
	out := kmsg.NewFindCoordinatorResponseCoordinator()
	out.Key, out.NodeID, out.Port, out.ErrorMessage = key, -1, -1, new(string) // Kafka leaves the message empty here
	fail := func(err *kerr.Error) kmsg.FindCoordinatorResponseCoordinator {
		out.ErrorCode = err.Code
		return out
	}
	if a.Broker.Standing().Isolated {
		return fail(kerr.CoordinatorNotAvailable)
	}
	topic, partitionFor := kafka.GroupTopic, a.Groups.PartitionFor
	switch kind {
	case groupCoordinator:
		if !authorizeGroup(r, security.Describe, key) {
			return fail(kerr.GroupAuthorizationFailed)
		}
	case transactionCoordinator:
		if !r.Authorize(security.Describe, security.Resource{Type: security.TransactionalID, Name: key}) {
			return fail(kerr.TransactionalIDAuthorizationFailed)
		}
		topic, partitionFor = kafka.TransactionTopic, a.Txns.PartitionFor
	case shareCoordinator:
		if r.Version < 6 {
			return fail(kerr.InvalidRequest)
		}
		if !authorizeNode(r) {
			return fail(kerr.ClusterAuthorizationFailed)
		}
		if _, err := share.ParseKey(key); err != nil {
			return fail(kerr.InvalidRequest)
		}
		topic, partitionFor = kafka.ShareTopic, a.ShareCoordinator.PartitionFor
	default:
		return fail(kerr.InvalidRequest)
	}
	image := a.image()
	partition, ok := partitionFor(key)
	if !ok {
		a.creating.internal(topic)
		return fail(kerr.CoordinatorNotAvailable)
	}
	state, ok := image.Partition(topic, partition)
	if !ok {
		return fail(kerr.CoordinatorNotAvailable)
	}
	leader, ok := image.Broker(state.Leader)
	if !ok || leader.Fenced {
		return fail(kerr.CoordinatorNotAvailable)
	}
	endpoint, ok := leader.Endpoint(r.Listener)
	if !ok {
		return fail(kerr.CoordinatorNotAvailable)
	}
	out.NodeID, out.Host, out.Port = state.Leader, endpoint.Host, int32(endpoint.Port)
	return out
}

// joinGroup blocks until the join phase of the rebalance completes.
//
// Versions: v4 MEMBER_ID_REQUIRED (KIP-394); v5 static members (KIP-345); v7 protocol type and nullable protocol; v8
// reason; v9 skip assignment.
func (a *brokerAPI) joinGroup(r *network.Request, req *kmsg.JoinGroupRequest) *kmsg.JoinGroupResponse {
	resp := req.ResponseKind().(*kmsg.JoinGroupResponse)
	resp.Generation = -1
	var reply *group.JoinReply
	var err error = kerr.GroupAuthorizationFailed
	version, memberID := req.Version, req.MemberID // the rest of the request is not kept while it waits
	if authorizeGroup(r, security.Read, req.Group) {
		client := clientOf(r)
		client.Connection = connectionOf(r)
		reply, err = a.Groups.JoinGroup(r.Context(), client, req, r.ReleaseRequest)
		closeIfLate(r, err)
	}
	if err != nil {
		reply = &group.JoinReply{Err: err, Generation: -1, MemberID: memberID}
	}
	resp.ErrorCode, resp.Generation, resp.LeaderID, resp.MemberID =
		errorCode(reply.Err), reply.Generation, reply.Leader, reply.MemberID
	resp.SkipAssignment = reply.SkipAssignment
	resp.ProtocolType, resp.Protocol = reply.ProtocolType, reply.Protocol
	if version < 7 && resp.Protocol == nil {
		none := ""
		resp.Protocol = &none
	}
	resp.Members = make([]kmsg.JoinGroupResponseMember, 0, len(reply.Members))
	for _, m := range reply.Members {
		member := kmsg.NewJoinGroupResponseMember()
		member.MemberID, member.InstanceID, member.ProtocolMetadata = m.MemberID, m.InstanceID, m.Metadata
		resp.Members = append(resp.Members, member)
	}
	return resp
}

// syncGroup returns a member's assignment once the group leader has sent it. v5 also validates the protocol.
func (a *brokerAPI) syncGroup(r *network.Request, req *kmsg.SyncGroupRequest) *kmsg.SyncGroupResponse {
	resp := req.ResponseKind().(*kmsg.SyncGroupResponse)
	resp.MemberAssignment = []byte{}
	var reply *group.SyncReply
	err := group.ValidateSync(req)
	if err == nil && !authorizeGroup(r, security.Read, req.Group) {
		err = kerr.GroupAuthorizationFailed
	}
	if err == nil && req.Group == "" {
		err = group.ErrInvalidGroupID
	}
	if err == nil {
		reply, err = a.Groups.SyncGroup(r.Context(), req, r.ReleaseRequest)
	}
	if err != nil {
		resp.ErrorCode = errorCode(err)
		return resp
	}
	resp.ErrorCode, resp.ProtocolType, resp.Protocol, resp.MemberAssignment =
		errorCode(reply.Err), reply.ProtocolType, reply.Protocol, reply.Assignment
	return resp
}

// heartbeat renews a member's session. While the coordinator is loading it returns no error, as Kafka does, to avoid
// needless rejoins.
func (a *brokerAPI) heartbeat(r *network.Request, req *kmsg.HeartbeatRequest) *kmsg.HeartbeatResponse {
	resp := req.ResponseKind().(*kmsg.HeartbeatResponse)
	switch {
	case !authorizeGroup(r, security.Read, req.Group):
		resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
	case req.Group == "":
		resp.ErrorCode = kerr.InvalidGroupID.Code
	default:
		reply, err := a.Groups.Heartbeat(r.Context(), req)
		switch {
		case errors.Is(err, coordinator.ErrLoading):
		case err != nil:
			resp.ErrorCode = errorCode(err)
		default:
			resp.ErrorCode = errorCode(reply.Err)
		}
	}
	return resp
}

// leaveGroup removes members. v3 adds batches and removal by instance id (KIP-345).
func (a *brokerAPI) leaveGroup(r *network.Request, req *kmsg.LeaveGroupRequest) *kmsg.LeaveGroupResponse {
	resp := req.ResponseKind().(*kmsg.LeaveGroupResponse)
	switch {
	case !authorizeGroup(r, security.Read, req.Group):
		resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
		return resp
	case req.Group == "":
		resp.ErrorCode = kerr.InvalidGroupID.Code
		return resp
	}
	reply, err := a.Groups.LeaveGroup(r.Context(), req)
	if err != nil {
		resp.ErrorCode = errorCode(err)
		return resp
	}
	resp.ErrorCode = errorCode(reply.Err)
	for _, m := range reply.Members {
		member := kmsg.NewLeaveGroupResponseMember()
		member.MemberID, member.InstanceID, member.ErrorCode = m.MemberID, m.InstanceID, errorCode(m.Err)
		resp.Members = append(resp.Members, member)
	}
	return resp
}

// describeGroups describes classic groups. v3 adds authorized operations, v4 instance ids and v6 GROUP_ID_NOT_FOUND.
func (a *brokerAPI) describeGroups(r *network.Request, req *kmsg.DescribeGroupsRequest) *kmsg.DescribeGroupsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
	for _, id := range req.Groups {
		out := kmsg.NewDescribeGroupsResponseGroup()
		out.Group, out.AuthorizedOperations = id, operationsUnknown
		out.Members = []kmsg.DescribeGroupsResponseGroupMember{}
		if !authorizeGroup(r, security.Describe, id) {
			out.ErrorCode = kerr.GroupAuthorizationFailed.Code
			if !r.Reserve(&out) {
				return resp
			}
			resp.Groups = append(resp.Groups, out)
			continue
		}
		described, err := a.Groups.DescribeGroup(r.Context(), id)
		if err == nil {
			err = described.Err
		}
		out.State, out.ProtocolType, out.Protocol = described.State, described.ProtocolType, described.Protocol
		switch {
		case errors.Is(err, group.ErrGroupIDNotFound) && req.Version < 6:
		case err != nil:
			out.ErrorCode = errorCode(err)
			message := "Group " + id + " not found."
			if errors.Is(err, group.ErrGroupIDNotFound) {
				out.ErrorMessage = &message
			}
		}
		for _, m := range described.Members {
			member := kmsg.NewDescribeGroupsResponseGroupMember()
			member.MemberID, member.InstanceID, member.ClientID, member.ClientHost =
				m.MemberID, m.InstanceID, m.ClientID, m.ClientHost
			member.ProtocolMetadata, member.MemberAssignment = m.Metadata, m.Assignment
			out.Members = append(out.Members, member)
		}
		if req.Version >= 3 && req.IncludeAuthorizedOperations && out.ErrorCode == 0 {
			out.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Group, Name: id})
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Groups = append(resp.Groups, out)
	}
	return resp
}

// listGroups lists the groups that this broker coordinates. Without DESCRIBE on the cluster, it lists only the groups
// that the client may describe.
func (a *brokerAPI) listGroups(r *network.Request, req *kmsg.ListGroupsRequest) *kmsg.ListGroupsResponse {
	resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
	resp.Groups = []kmsg.ListGroupsResponseGroup{}
	listed, coverage, err := a.Groups.ListGroups(r.Context(), req.StatesFilter, req.TypesFilter)
	r.StartClock()
	if err != nil {
		resp.ErrorCode = errorCode(err)
		return resp
	}
	coverage.AddTo(&resp.UnknownTags, &req.UnknownTags)
	all := permitsCluster(r, security.Describe)
	for _, g := range listed {
		if !all && !permitsGroup(r, security.Describe, g.Group) {
			continue
		}
		out := kmsg.NewListGroupsResponseGroup()
		out.Group, out.ProtocolType, out.GroupState, out.GroupType = g.Group, g.ProtocolType, g.State, g.Type
		resp.Groups = append(resp.Groups, out)
	}
	if r.ClientID == extension.WatcherClientID {
		a.limitWatchedGroups(resp)
	}
	return resp
}

// deleteGroups deletes empty groups and their offsets.
func (a *brokerAPI) deleteGroups(r *network.Request, req *kmsg.DeleteGroupsRequest) *kmsg.DeleteGroupsResponse {
	resp := req.ResponseKind().(*kmsg.DeleteGroupsResponse)
	seen := map[string]bool{}
	for _, id := range req.Groups {
		if seen[id] {
			continue
		}
		seen[id] = true
		out := kmsg.NewDeleteGroupsResponseGroup()
		out.Group = id
		if !authorizeGroup(r, security.Delete, id) {
			out.ErrorCode = kerr.GroupAuthorizationFailed.Code
		} else {
			out.ErrorCode = errorCode(a.deleteGroup(r.DetachedContext(), id))
		}
		resp.Groups = append(resp.Groups, out)
	}
	recordClusterChanges(r, resp)
	return resp
}

// topicByIDOrName looks up a topic by id if byID is set, and by name otherwise.
func topicByIDOrName(image *metadata.Image, byID bool, id [16]byte, name string) (*metadata.Topic, bool) {
	if byID {
		return image.TopicByID(id)
	}
	return image.Topic(name)
}
