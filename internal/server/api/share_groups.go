package api

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// heartbeatStateTimeout bounds the initialization of partitions within a heartbeat, so that the member's session does
// not expire while a share coordinator is unavailable.
const heartbeatStateTimeout = 2 * time.Second

func (a *brokerAPI) servesShareGroups() bool { return a.image().Feature(metadata.FeatureShare) >= 1 }

func clientOf(r *network.Request) group.RequestContext {
	return group.RequestContext{ClientID: r.ClientID, ClientHost: hostText(r.ClientAddr), Owner: r.Owner()}
}

// shareGroupHeartbeat handles a share group member's join, heartbeat or leave (KIP-932).
func (a *brokerAPI) shareGroupHeartbeat(
	r *network.Request, req *kmsg.ShareGroupHeartbeatRequest,
) *kmsg.ShareGroupHeartbeatResponse {
	resp := req.ResponseKind().(*kmsg.ShareGroupHeartbeatResponse)
	reply, err := a.heartbeatShare(r, req)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = describeError(err)
		return resp
	}
	if work := reply.Initialize; len(work.Partitions) > 0 {
		reqs := shareRequests(share.Initialize, req.GroupID, work, clientOf(r))
		for i, p := range work.Partitions {
			if reply.Added[p] {
				reqs[i].StartOffset = 0
			}
		}
		// A later heartbeat retries the partitions that fail.
		_, _ = a.initializeShares(r.Context(), heartbeatStateTimeout, req.GroupID, reqs, share.ErrFencedStateEpoch)
	}
	a.initializeLostShares(r, req.GroupID, reply.Verify)
	resp.MemberID, resp.MemberEpoch, resp.HeartbeatIntervalMillis =
		&reply.MemberID, reply.Epoch, int32(reply.Interval.Milliseconds())
	if reply.HasAssignment {
		resp.Assignment = &kmsg.ShareGroupHeartbeatResponseAssignment{}
		for _, t := range reply.Assignment {
			resp.Assignment.TopicPartitions = append(resp.Assignment.TopicPartitions,
				kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
	return resp
}

// initializeLostShares initializes those of the partitions that have no state, for example after an unclean election of
// their share coordinator. A later heartbeat retries failures.
func (a *brokerAPI) initializeLostShares(r *network.Request, id string, partitions []kafka.TopicIDPartition) {
	if len(partitions) == 0 {
		return
	}
	ctx := r.DetachedContext()
	restored := restoreShares(partitions, func(op share.Op, work group.ShareWork) []share.Reply {
		return a.shareState(ctx, heartbeatStateTimeout/2, shareRequests(op, id, work, clientOf(r)))
	}, func() ([]kafka.TopicIDPartition, error) { return a.sharePartitions(ctx, id) })
	for _, p := range restored {
		if topic, ok := a.image().TopicByID(p.TopicID); ok {
			r.RecordEvent(events.Entry{
				Group: id, Topic: topic.Name, Partition: new(p.Partition), Reason: events.ShareStateLost,
				Info: events.OffsetRemovedInfo{Offset: share.Unset},
			})
		}
	}
}

// restoreShares returns the partitions that it has restored. send calls the share coordinators, and listed returns the
// group's initialized partitions.
//
// State is restored with epoch 0, which any existing state fences. It may be missing because it has just been deleted,
// so it is removed again if the group no longer lists the partition.
func restoreShares(
	partitions []kafka.TopicIDPartition, send func(share.Op, group.ShareWork) []share.Reply,
	listed func() ([]kafka.TopicIDPartition, error),
) (restored []kafka.TopicIDPartition) {
	var lost group.ShareWork
	for i, s := range send(share.Summarize, group.ShareWork{Partitions: partitions}) {
		if s.Err == nil && s.StateEpoch == 0 && s.LeaderEpoch == 0 && s.StartOffset == share.Unset {
			lost.Partitions = append(lost.Partitions, partitions[i])
		}
	}
	if len(lost.Partitions) == 0 {
		return nil
	}
	replies := send(share.Initialize, lost)
	current, err := listed()
	inGroup := map[kafka.TopicIDPartition]bool{}
	for _, p := range current {
		inGroup[p] = true
	}
	orphans := group.ShareWork{StateEpoch: share.Unset} // fenced by all state that a group has initialized
	for i, p := range lost.Partitions {
		if err == nil && !inGroup[p] {
			orphans.Partitions = append(orphans.Partitions, p)
		} else if replies[i].Err == nil {
			restored = append(restored, p)
		}
	}
	send(share.Delete, orphans)
	return restored
}

// sharePartitions returns the initialized partitions of a share group, or none if the group does not exist.
func (a *brokerAPI) sharePartitions(ctx context.Context, id string) ([]kafka.TopicIDPartition, error) {
	work, err := a.shareStep(ctx, id, func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects {
		return groups.Partitions(now, to, id)
	})
	if errors.Is(err, group.ErrGroupIDNotFound) {
		return nil, nil
	}
	return work.Partitions, err
}

func (a *brokerAPI) heartbeatShare(
	r *network.Request, req *kmsg.ShareGroupHeartbeatRequest,
) (*group.ShareHeartbeatReply, error) {
	if err := a.admitShareGroup(r, security.Read, req.GroupID); err != nil {
		return nil, err
	}
	for _, topic := range req.SubscribedTopicNames {
		if !authorizeTopic(r, security.Describe, topic) {
			return nil, kerr.TopicAuthorizationFailed
		}
	}
	if err := group.ValidateShareHeartbeat(req); err != nil {
		return nil, err
	}
	client := clientOf(r)
	return coordinator.CallShareGroups[*group.ShareHeartbeatReply](r.Context(), a.Groups, req.GroupID,
		func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects {
			return groups.Heartbeat(now, to, client, req)
		})
}

// admitShareGroup checks that share groups are enabled and that the client may perform op on the group.
func (a *brokerAPI) admitShareGroup(r *network.Request, op security.Operation, id string) error {
	switch {
	case !a.servesShareGroups():
		return kerr.UnsupportedVersion
	case !authorizeGroup(r, op, id):
		return kerr.GroupAuthorizationFailed
	}
	return nil
}

// shareStep runs one step of an administrative request in the group coordinator.
func (a *brokerAPI) shareStep(
	ctx context.Context, id string, step func(group.ShareGroups, time.Time, group.ReplyTo) group.Effects,
) (group.ShareWork, error) {
	if id == "" || len(id) > math.MaxInt16 {
		return group.ShareWork{}, group.ErrInvalidGroupID
	}
	reply, err := coordinator.CallShareGroups[*group.ShareReply](ctx, a.Groups, id, step)
	if err != nil {
		return group.ShareWork{}, err
	}
	return reply.ShareWork, reply.Err
}

func shareRequests(op share.Op, id string, work group.ShareWork, client group.RequestContext) []share.Request {
	reqs := make([]share.Request, len(work.Partitions))
	for i, p := range work.Partitions {
		reqs[i] = share.Request{
			Op: op, Key: share.Key{Group: id, TopicID: p.TopicID, Partition: p.Partition},
			StateEpoch: work.StateEpoch, StartOffset: share.Unset, Owner: client.Owner,
		}
	}
	return reqs
}

func (a *brokerAPI) shareState(ctx context.Context, timeout time.Duration, reqs []share.Request) []share.Reply {
	if len(reqs) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return a.ShareChannel.State(ctx, reqs)
}

// initializeShares initializes share partitions, and reports those that have state to the group coordinator. A reply
// with the error tolerated, which may be nil, counts as a success.
func (a *brokerAPI) initializeShares(
	ctx context.Context, timeout time.Duration, id string, reqs []share.Request, tolerated error,
) ([]share.Reply, error) {
	replies := a.shareState(ctx, timeout, reqs)
	var done []kafka.TopicIDPartition
	for i, req := range reqs {
		if err := replies[i].Err; err == nil || errors.Is(err, tolerated) {
			done = append(done, kafka.TopicIDPartition{TopicID: req.Key.TopicID, Partition: req.Key.Partition})
		}
	}
	_, err := a.shareStep(ctx, id, func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects {
		return groups.Initialized(now, to, id, done, len(done) == len(reqs))
	})
	return replies, err
}

// deleteShares deletes the state of share partitions, and reports the topics that have none left to the group
// coordinator. It returns the outcome for each topic.
func (a *brokerAPI) deleteShares(
	ctx context.Context, id string, work group.ShareWork,
) (map[kafka.UUID]error, error) {
	reqs := shareRequests(share.Delete, id, work, group.RequestContext{})
	outcomes, deleted := map[kafka.UUID]error{}, map[kafka.UUID]bool{}
	var fenced []share.Request
	for i, reply := range a.shareState(ctx, group.ShareWorkTimeout, reqs) {
		if errors.Is(reply.Err, share.ErrFencedStateEpoch) {
			fenced = append(fenced, share.Request{Op: share.Summarize, Key: reqs[i].Key})
		}
		if topic := work.Partitions[i].TopicID; outcomes[topic] == nil {
			outcomes[topic], deleted[topic] = reply.Err, reply.Err == nil
		}
	}
	all, fencedBy := true, int32(0)
	for _, reply := range a.shareState(ctx, group.ShareWorkTimeout, fenced) {
		fencedBy = max(fencedBy, reply.StateEpoch)
	}
	for _, done := range deleted {
		all = all && done
	}
	_, err := a.shareStep(ctx, id, func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects {
		return groups.Deleted(now, to, id, deleted, all, fencedBy)
	})
	return outcomes, err
}

// deleteGroup deletes a group of any type. A share group's state is deleted first.
func (a *brokerAPI) deleteGroup(ctx context.Context, id string) error {
	for attempt := 0; ; attempt++ {
		reply, err := a.Groups.DeleteGroup(ctx, id)
		switch {
		case err != nil:
			return err
		case len(reply.ShareState.Partitions) == 0:
			return reply.Err
		case attempt > 0:
			return group.ErrCoordinatorNotAvailable // some state is left; the client retries
		}
		if _, err := a.deleteShares(ctx, id, reply.ShareState); err != nil {
			return err
		}
	}
}

// shareGroupDescribe describes share groups.
func (a *brokerAPI) shareGroupDescribe(
	r *network.Request, req *kmsg.ShareGroupDescribeRequest,
) *kmsg.ShareGroupDescribeResponse {
	resp := req.ResponseKind().(*kmsg.ShareGroupDescribeResponse)
	describe := rememberFailures(func(id string) (kmsg.ShareGroupDescribeResponseGroup, error) {
		return a.describeShareGroup(r, id)
	})
	for _, id := range req.GroupIDs {
		out, err := describe(id)
		out.GroupID, out.AuthorizedOperations = id, operationsUnknown
		out.ErrorCode, out.ErrorMessage = describeError(err)
		if errors.Is(err, group.ErrGroupIDNotFound) {
			out.ErrorMessage = new("Group " + id + " not found.")
		}
		if err == nil && req.IncludeAuthorizedOperations {
			out.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Group, Name: id})
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Groups = append(resp.Groups, out)
	}
	return resp
}

func (a *brokerAPI) describeShareGroup(
	r *network.Request, id string,
) (none kmsg.ShareGroupDescribeResponseGroup, err error) {
	if err := a.admitShareGroup(r, security.Describe, id); err != nil {
		return none, err
	}
	if id == "" {
		return none, group.ErrInvalidGroupID
	}
	d, err := a.Groups.DescribeShareGroup(r.Context(), id)
	if err == nil {
		err = d.Err
	}
	if err != nil {
		return none, err
	}
	out := kmsg.ShareGroupDescribeResponseGroup{
		GroupState: d.State, GroupEpoch: d.Epoch, AssignmentEpoch: d.TargetEpoch, Assignor: d.Assignor,
	}
	for _, m := range d.Members {
		member := kmsg.ShareGroupDescribeResponseGroupMember{
			MemberID: m.ID, RackID: m.RackID, MemberEpoch: m.Epoch, ClientID: m.ClientID, ClientHost: m.ClientHost,
			SubscribedTopicNames: m.Topics,
		}
		for _, t := range m.Assigned {
			if !authorizeTopic(r, security.Describe, t.Topic) {
				return none, kerr.TopicAuthorizationFailed
			}
			member.Assignment.TopicPartitions = append(member.Assignment.TopicPartitions,
				kmsg.ShareGroupDescribeResponseGroupMemberAssignmentTopicPartition{
					TopicID: t.TopicID, Topic: t.Topic, Partitions: t.Partitions,
				})
		}
		out.Members = append(out.Members, member)
	}
	return out, nil
}
