package sim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

const (
	sessionTimeout    = 6 * time.Second
	rebalanceTimeout  = 8 * time.Second
	heartbeatInterval = 500 * time.Millisecond
)

// A membership is a worker's group state under either protocol.
type membership struct {
	classic    bool
	regex      bool // it subscribes by a regular expression
	instanceID *string
	memberID   string
	generation int32   // or member epoch
	owned      []int32 // current partitions
	assigned   []int32 // partitions as of the next poll
	inSync     bool    // last heartbeat succeeded; classic: no rejoin needed
	lost       bool    // fenced; drops its partitions at the next poll
	leaving    bool
}

// callGroup sends a request to the group coordinator. A timeout yields errRetry.
func callGroup[T any, P interface {
	*T
	timeline.Response
}](k *worker, timeout time.Duration, request func(*group.Shard, timeline.ReplyTo) group.Effects, then func(P)) {
	rpc(k.w, route{timeout: timeout}, P(new(T)).Failed(errRetry), func(reply func(timeline.Response)) {
		if !k.w.groups.active {
			reply(P(new(T)).Failed(errRetry))
		}
		k.w.groups.submit(reply, request)
	}, func(r timeline.Response) { k.run(func() { then(r.(P)) }) })
}

func (k *worker) own(partitions []int32) {
	k.owned, k.assigned = partitions, partitions
	maps.DeleteFunc(k.positions, func(p int32, _ int64) bool { return !slices.Contains(partitions, p) })
}

// rebalance applies pending assignment changes and reports whether the poll may continue.
func (k *worker) rebalance() bool {
	if k.lost {
		k.lost, k.inSync, k.generation, k.assigned = false, false, 0, nil
	}
	k.own(k.assigned)
	switch {
	case k.leaving:
		k.leave()
	case k.classic && !k.inSync:
		k.join()
	default:
		return true
	}
	return false
}

func (k *worker) leave() {
	beat := &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: pipelineGroup, MemberID: k.memberID, InstanceID: k.instanceID, MemberEpoch: -1,
	}
	if k.instanceID != nil {
		beat.MemberEpoch = -2
	}
	if !k.classic {
		k.sendBeat(beat, func(*group.ConsumerHeartbeatReply) {})
	} else if k.instanceID == nil {
		req := &kmsg.LeaveGroupRequest{Version: 2, Group: pipelineGroup, MemberID: k.memberID}
		callGroup(k, requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
			return s.LeaveGroup(k.w.now, to, req)
		}, func(*group.LeaveReply) {})
	}
	k.exit("left")
}

// handleError handles an error from the group coordinator.
func (k *worker) handleError(err error) {
	k.w.note("%s/%d gets %v", k.memberID, k.generation, err)
	k.inSync = false
	switch {
	case errors.Is(err, errRetry), errors.Is(err, group.ErrRebalanceInProgress),
		errors.Is(err, group.ErrMemberIDRequired), errors.Is(err, group.ErrUnreleasedInstanceID):
	case errors.Is(err, group.ErrFencedInstanceID):
		k.exit("instance fenced")
	case errors.Is(err, group.ErrUnknownMemberID) && k.classic:
		k.memberID = ""
		fallthrough
	case errors.Is(err, group.ErrUnknownMemberID), errors.Is(err, group.ErrFencedMemberEpoch),
		errors.Is(err, group.ErrIllegalGeneration),
		errors.Is(err, group.ErrGroupIDNotFound) && k.generation > 0:
		k.w.count("group: member lost its partitions")
		k.lost = true
	default:
		k.w.fail("member %s in generation %d gets %v", k.memberID, k.generation, err)
	}
}

func (k *worker) sendBeat(req *kmsg.ConsumerGroupHeartbeatRequest, then func(*group.ConsumerHeartbeatReply)) {
	w := k.w
	callGroup(k, requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
		fx := s.ConsumerGroupHeartbeat(w.now, to, group.RequestContext{ClientID: k.txnProducer.name}, req)
		if fx.Background != nil {
			w.groups.later(w.between(0, 300*time.Millisecond), func() {
				w.count("group: regular expressions resolved")
				w.groups.apply(s.RegexesResolved(w.now, fx.Background(context.Background()).(*group.RegexResult)))
			})
		}
		return fx
	}, then)
}

// heartbeat sends heartbeats while the process lives.
func (k *worker) heartbeat() {
	switch {
	case k.lost, k.classic && !k.inSync:
		k.after(heartbeatInterval, k.heartbeat)
	case k.classic:
		req := &kmsg.HeartbeatRequest{
			Version: 4, Group: pipelineGroup, Generation: k.generation, MemberID: k.memberID, InstanceID: k.instanceID,
		}
		callGroup(k, requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
			return s.Heartbeat(k.w.now, to, req)
		}, func(r *group.HeartbeatReply) {
			if r.Err != nil && !errors.Is(r.Err, errRetry) && k.inSync {
				k.handleError(r.Err)
			}
			k.after(heartbeatInterval, k.heartbeat)
		})
	default:
		k.sendBeat(k.consumerHeartbeat(), func(r *group.ConsumerHeartbeatReply) {
			if r.Err != nil {
				k.handleError(r.Err)
				k.soon(k.heartbeat)
				return
			}
			k.generation, k.inSync = r.Epoch, true
			if r.HasAssignment {
				k.assigned = numbers(r.Assignment)
			}
			k.after(r.Interval, k.heartbeat)
		})
	}
}

func (k *worker) consumerHeartbeat() *kmsg.ConsumerGroupHeartbeatRequest {
	req := &kmsg.ConsumerGroupHeartbeatRequest{
		Version: 1, Group: pipelineGroup, MemberID: k.memberID, InstanceID: k.instanceID, MemberEpoch: k.generation,
		RebalanceTimeoutMillis: -1, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	if held := slices.Concat(k.owned, k.assigned); len(held) > 0 {
		req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: inputID, Partitions: held})
	}
	if !k.inSync {
		req.RebalanceTimeoutMillis, req.ServerAssignor = int32(rebalanceTimeout.Milliseconds()), &k.w.assignor
		req.SubscribedTopicNames, req.SubscribedTopicRegex = []string{topic}, new("")
		if k.regex {
			req.SubscribedTopicNames, req.SubscribedTopicRegex = []string{}, new(topic+".*")
		}
	}
	return req
}

// numbers returns the partition numbers in lists. There is only one topic.
func numbers(lists ...[]group.TopicPartitions) (partitions []int32) {
	for _, t := range slices.Concat(lists...) {
		partitions = append(partitions, t.Partitions...)
	}
	return partitions
}

func (k *worker) join() {
	if !k.w.cooperative {
		k.own(nil)
	}
	subscription := kmsg.ConsumerMemberMetadata{
		Version: 2, Topics: []string{topic}, Generation: k.generation,
		OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: topic, Partitions: k.owned}},
	}
	req := &kmsg.JoinGroupRequest{
		Version: 9, Group: pipelineGroup, MemberID: k.memberID, InstanceID: k.instanceID, ProtocolType: "consumer",
		SessionTimeoutMillis:   int32(sessionTimeout.Milliseconds()),
		RebalanceTimeoutMillis: int32(rebalanceTimeout.Milliseconds()),
		Protocols: []kmsg.JoinGroupRequestProtocol{
			{Name: "in-turn", Metadata: subscription.AppendTo(nil)},
		},
	}
	callGroup(k, rebalanceTimeout+requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
		return s.JoinGroup(k.w.now, to, group.RequestContext{ClientID: k.txnProducer.name}, req)
	}, func(r *group.JoinReply) {
		if r.Err == nil || errors.Is(r.Err, group.ErrMemberIDRequired) {
			k.memberID = r.MemberID
		}
		if r.Err != nil {
			k.handleError(r.Err)
			k.soon(k.poll)
			return
		}
		k.generation = r.Generation
		k.w.note("%s has joined generation %d with %v", k.memberID, k.generation, k.owned)
		k.sync(r)
	})
}

func (k *worker) sync(joined *group.JoinReply) {
	req := &kmsg.SyncGroupRequest{
		Version: 5, Group: pipelineGroup, Generation: k.generation, MemberID: k.memberID, InstanceID: k.instanceID,
		ProtocolType: joined.ProtocolType, Protocol: joined.Protocol,
	}
	partitions, withheld := k.w.inputs, false
	if !joined.SkipAssignment {
		req.GroupAssignment, withheld = assignCooperatively(joined.Members, partitions)
	}
	callGroup(k, rebalanceTimeout+requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
		return s.SyncGroup(k.w.now, to, req)
	}, func(r *group.SyncReply) {
		defer k.soon(k.poll)
		if r.Err != nil {
			k.handleError(r.Err)
			return
		}
		assigned := assignedIn(r.Assignment)
		k.w.note("%s has %v in generation %d", k.memberID, assigned, k.generation)
		revoked := slices.ContainsFunc(k.owned, func(p int32) bool { return !slices.Contains(assigned, p) })
		k.inSync = !revoked && !withheld && !joined.SkipAssignment && partitions == k.w.inputs
		clear(k.positions) // it may have missed a generation
		k.own(assigned)
	})
}

// assignCooperatively is the leader's assignor. What another member still owns is withheld until the next rebalance
// (KIP-429).
func assignCooperatively(
	members []group.JoinedMember, partitions int32,
) (all []kmsg.SyncGroupRequestGroupAssignment, withheld bool) {
	claims := map[int32][]int{}
	for i, m := range members {
		var subscription kmsg.ConsumerMemberMetadata
		if err := subscription.ReadFrom(m.Metadata); err != nil {
			panic(err)
		}
		for _, p := range subscription.OwnedPartitions[0].Partitions {
			claims[p] = append(claims[p], i)
		}
	}
	for i, m := range members {
		share := kmsg.ConsumerMemberAssignmentTopic{Topic: topic}
		for p := int32(i); p < partitions; p += int32(len(members)) {
			if slices.ContainsFunc(claims[p], func(other int) bool { return other != i }) {
				withheld = true
			} else {
				share.Partitions = append(share.Partitions, p)
			}
		}
		assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{share}}
		all = append(all, kmsg.SyncGroupRequestGroupAssignment{
			MemberID: m.MemberID, MemberAssignment: assignment.AppendTo(nil),
		})
	}
	return all, withheld
}

func assignedIn(assignment []byte) []int32 {
	var a kmsg.ConsumerMemberAssignment
	if a.ReadFrom(assignment) != nil || len(a.Topics) == 0 {
		return nil
	}
	return a.Topics[0].Partitions
}
