package api

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

type (
	shareOffsetsWanted    = kmsg.DescribeShareGroupOffsetsRequestGroupTopic
	shareOffsetsTopic     = kmsg.DescribeShareGroupOffsetsResponseGroupTopic
	shareOffsetsPartition = kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition
)

// describeShareGroupOffsets returns the start offsets of share partitions. v1 adds the lag (KIP-1226).
func (a *brokerAPI) describeShareGroupOffsets(
	r *network.Request, req *kmsg.DescribeShareGroupOffsetsRequest,
) *kmsg.DescribeShareGroupOffsetsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeShareGroupOffsetsResponse)
	listed := map[string][]shareOffsetsWanted{}
	for i := range req.Groups {
		in := &req.Groups[i]
		out := kmsg.DescribeShareGroupOffsetsResponseGroup{GroupID: in.GroupID}
		var err error
		out.Topics, err = a.shareOffsetTopics(r, in, listed)
		out.ErrorCode, out.ErrorMessage = describeError(err)
		if extension.TagInFlight.Get(&in.UnknownTags) != nil {
			a.addInFlight(in.GroupID, out.Topics)
		}
		if !r.Reserve(&out) {
			return resp
		}
		resp.Groups = append(resp.Groups, out)
	}
	r.LeaveBuilders()
	ctx, cancel := context.WithTimeout(r.Context(), 2*group.ShareWorkTimeout)
	defer cancel()
	for i, g := range resp.Groups {
		if extension.TagInFlight.Get(&req.Groups[i].UnknownTags) == nil {
			a.addShareOffsets(ctx, g.GroupID, g.Topics, req.Version >= 1)
		}
	}
	return resp
}

// shareOffsetTopics returns the partitions to describe, with unknown offsets. Without a list of topics, these are the
// initialized partitions that the client may describe; listed caches them for groups that a request repeats.
func (a *brokerAPI) shareOffsetTopics(
	r *network.Request, in *kmsg.DescribeShareGroupOffsetsRequestGroup, listed map[string][]shareOffsetsWanted,
) (topics []shareOffsetsTopic, err error) {
	if err := a.admitShareGroup(r, security.Describe, in.GroupID); err != nil {
		return nil, err
	}
	if in.GroupID == "" {
		return nil, group.ErrInvalidGroupID
	}
	image, wanted := a.image(), in.Topics
	if wanted == nil {
		var known bool
		if wanted, known = listed[in.GroupID]; !known {
			if wanted, err = a.permittedSharePartitions(r, in.GroupID); err != nil {
				return nil, err
			}
			listed[in.GroupID] = wanted
		}
	}
	for _, t := range wanted {
		out, blank := shareOffsetsTopic{Topic: t.Topic}, shareOffsetsPartition{StartOffset: -1, Lag: -1}
		if !authorizeTopic(r, security.Describe, t.Topic) {
			blank.ErrorCode, blank.ErrorMessage = describeError(kerr.TopicAuthorizationFailed)
		} else if topic, ok := image.Topic(t.Topic); ok {
			out.TopicID = topic.ID
		}
		for _, blank.Partition = range t.Partitions {
			out.Partitions = append(out.Partitions, blank)
		}
		topics = append(topics, out)
	}
	return topics, nil
}

func (a *brokerAPI) permittedSharePartitions(r *network.Request, id string) (wanted []shareOffsetsWanted, err error) {
	image := a.image()
	partitions, err := a.sharePartitions(r.Context(), id)
	for _, p := range partitions {
		topic, ok := image.TopicByID(p.TopicID)
		if !ok || !permitsTopic(r, security.Describe, topic.Name) {
			continue
		}
		if n := len(wanted); n == 0 || wanted[n-1].Topic != topic.Name {
			wanted = append(wanted, shareOffsetsWanted{Topic: topic.Name})
		}
		wanted[len(wanted)-1].Partitions = append(wanted[len(wanted)-1].Partitions, p.Partition)
	}
	return wanted, err
}

// addShareOffsets fills in the start offsets and, if lag is set, the lag.
func (a *brokerAPI) addShareOffsets(ctx context.Context, id string, topics []shareOffsetsTopic, lag bool) {
	image := a.image()
	if _, ok := image.Topic(kafka.ShareTopic); !ok {
		return // no partition has state, and describing must not create the topic
	}
	var reqs []share.Request
	var names []kafka.TopicPartition
	var outs []*shareOffsetsPartition
	for _, t := range topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if _, ok := image.Partition(t.Topic, p.Partition); ok && t.TopicID != kafka.ZeroUUID {
				key := share.Key{Group: id, TopicID: t.TopicID, Partition: p.Partition}
				reqs, outs = append(reqs, share.Request{Op: share.Summarize, Key: key}), append(outs, p)
				names = append(names, kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition})
			}
		}
	}
	replies := a.shareState(ctx, group.ShareWorkTimeout, reqs)
	var ends map[kafka.TopicPartition]int64
	if lag {
		ends = a.ShareChannel.EndOffsets(ctx, slices.Compact(slices.SortedFunc(slices.Values(names),
			kafka.TopicPartition.Compare)))
	}
	for i, reply := range replies {
		p := outs[i]
		p.ErrorCode, p.ErrorMessage = describeError(reply.Err)
		if reply.Err != nil {
			continue
		}
		p.StartOffset, p.LeaderEpoch = reply.StartOffset, reply.LeaderEpoch
		if end, ok := ends[names[i]]; ok && reply.StartOffset >= 0 && reply.Complete >= 0 {
			p.Lag = max(0, end-reply.StartOffset-int64(reply.Complete))
		}
	}
}

// maxInFlightRuns limits the entries of extension.TagInFlight for one partition. The oldest ones hold up the start offset.
const maxInFlightRuns = 100

// addInFlight adds extension.TagInFlight to the partitions that this broker has in memory.
func (a *brokerAPI) addInFlight(id string, topics []shareOffsetsTopic) {
	seen := map[kafka.TopicIDPartition]bool{}
	for _, t := range topics {
		for i := range t.Partitions {
			p := kafka.TopicIDPartition{TopicID: t.TopicID, Partition: t.Partitions[i].Partition}
			if seen[p] {
				continue
			}
			seen[p] = true
			var list []extension.InFlight
			for _, run := range a.Shares.InFlight(id, p) {
				if run.Count > 0 && run.State != share.Acknowledged && run.State != share.Archived &&
					len(list) < maxInFlightRuns {
					list = append(list, extension.InFlight{
						FirstOffset: run.First, LastOffset: run.Last, State: run.State.String(),
						DeliveryCount: run.Count, Member: run.Member, LockExpiresMs: run.Expires,
					})
				}
			}
			if field, err := json.Marshal(list); err == nil && list != nil {
				extension.TagInFlight.Set(&t.Partitions[i].UnknownTags, field)
			}
		}
	}
}

// alterShareGroupOffsets sets the start offsets of an empty share group, and discards its in-flight state.
func (a *brokerAPI) alterShareGroupOffsets(
	r *network.Request, req *kmsg.AlterShareGroupOffsetsRequest,
) *kmsg.AlterShareGroupOffsetsResponse {
	resp := req.ResponseKind().(*kmsg.AlterShareGroupOffsetsResponse)
	err := a.admitShareGroup(r, security.Read, req.GroupID)
	if err == nil {
		resp.Topics, err = a.resetShares(r, req)
	}
	resp.ErrorCode, resp.ErrorMessage = describeError(err)
	return resp
}

func (a *brokerAPI) resetShares(
	r *network.Request, req *kmsg.AlterShareGroupOffsetsRequest,
) ([]kmsg.AlterShareGroupOffsetsResponseTopic, error) {
	image := a.image()
	topics := make([]kmsg.AlterShareGroupOffsetsResponseTopic, len(req.Topics))
	var partitions []kafka.TopicIDPartition
	var outs []*kmsg.AlterShareGroupOffsetsResponseTopicPartition
	var offsets []int64
	var names []string
	for i, t := range req.Topics {
		out := &topics[i]
		out.Topic = t.Topic
		out.Partitions = make([]kmsg.AlterShareGroupOffsetsResponseTopicPartition, len(t.Partitions))
		allowed := authorizeTopic(r, security.Read, t.Topic)
		if topic, ok := image.Topic(t.Topic); ok && allowed {
			out.TopicID = topic.ID
		}
		for k, p := range t.Partitions {
			var err error
			if _, ok := image.Partition(t.Topic, p.Partition); !allowed {
				err = kerr.TopicAuthorizationFailed
			} else if !ok {
				err = kerr.UnknownTopicOrPartition
			} else {
				partitions = append(partitions, kafka.TopicIDPartition{TopicID: out.TopicID, Partition: p.Partition})
				outs, offsets = append(outs, &out.Partitions[k]), append(offsets, p.StartOffset)
				names = append(names, t.Topic)
			}
			out.Partitions[k].Partition = p.Partition
			out.Partitions[k].ErrorCode, out.Partitions[k].ErrorMessage = describeError(err)
		}
	}
	ctx, client := r.DetachedContext(), clientOf(r)
	work, err := a.shareStep(ctx, req.GroupID, func(g group.ShareGroups, at time.Time, to group.ReplyTo) group.Effects {
		return g.BeginReset(at, to, client, req.GroupID, partitions)
	})
	if err != nil {
		return nil, err
	}
	if len(partitions) == 0 {
		return topics, nil
	}
	work.Partitions = partitions
	reqs := shareRequests(share.Initialize, req.GroupID, work, client)
	last := map[kafka.TopicIDPartition]int{} // of a repeated partition, the last entry applies
	for i := range reqs {
		reqs[i].StartOffset, last[partitions[i]] = offsets[i], i
	}
	replies, err := a.initializeShares(ctx, group.ShareWorkTimeout, req.GroupID, reqs, nil)
	for i, reply := range replies {
		outs[i].ErrorCode, outs[i].ErrorMessage = describeError(reply.Err)
		if reply.Err == nil && last[partitions[i]] == i {
			recordEvent(r, events.Entry{
				Group: req.GroupID, Topic: names[i], Partition: new(outs[i].Partition), Info: events.AdminInfo{},
				Reason: events.ShareOffsetsReset, Cause: fmt.Sprintf("the start offset was set to %d", offsets[i]),
			})
		}
	}
	if err != nil {
		return nil, err
	}
	return topics, nil
}

// deleteShareGroupOffsets deletes the state of topics in an empty share group.
func (a *brokerAPI) deleteShareGroupOffsets(
	r *network.Request, req *kmsg.DeleteShareGroupOffsetsRequest,
) *kmsg.DeleteShareGroupOffsetsResponse {
	resp := req.ResponseKind().(*kmsg.DeleteShareGroupOffsetsResponse)
	err := a.admitShareGroup(r, security.Delete, req.GroupID)
	if err == nil {
		resp.Topics, err = a.deleteShareTopics(r, req)
	}
	resp.ErrorCode, resp.ErrorMessage = describeError(err)
	return resp
}

var errNoShareOffsets = fmt.Errorf("the group has no offsets of the topic: %w", share.ErrUnknownPartition)

func (a *brokerAPI) deleteShareTopics(
	r *network.Request, req *kmsg.DeleteShareGroupOffsetsRequest,
) ([]kmsg.DeleteShareGroupOffsetsResponseTopic, error) {
	image, ids := a.image(), map[kafka.UUID]bool{}
	topics := make([]kmsg.DeleteShareGroupOffsetsResponseTopic, len(req.Topics))
	for i, t := range req.Topics {
		out := &topics[i]
		out.Topic = t.Topic
		if topic, ok := image.Topic(t.Topic); !authorizeTopic(r, security.Read, t.Topic) {
			out.ErrorCode, out.ErrorMessage = describeError(kerr.TopicAuthorizationFailed)
		} else if !ok {
			out.ErrorCode, out.ErrorMessage = describeError(kerr.UnknownTopicOrPartition)
		} else {
			out.TopicID, ids[topic.ID] = topic.ID, true
		}
	}
	ctx := r.DetachedContext()
	work, err := a.shareStep(ctx, req.GroupID, func(g group.ShareGroups, at time.Time, to group.ReplyTo) group.Effects {
		return g.BeginDelete(at, to, req.GroupID, ids)
	})
	if err != nil {
		return nil, err
	}
	outcomes, err := a.deleteShares(ctx, req.GroupID, work)
	if err != nil {
		return nil, err
	}
	for i := range topics {
		out := &topics[i]
		if out.ErrorCode != 0 {
			continue
		}
		err, had := outcomes[out.TopicID]
		if !had {
			err, out.TopicID = errNoShareOffsets, kafka.ZeroUUID
		}
		out.ErrorCode, out.ErrorMessage = describeError(err)
		if err == nil {
			recordEvent(r, events.Entry{
				Group: req.GroupID, Topic: out.Topic, Reason: events.ShareOffsetsDeleted, Info: events.AdminInfo{},
			})
		}
	}
	return topics, nil
}
