package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// offsetsByID is the first version of OffsetCommit and OffsetFetch that names topics
// by id.
const offsetsByID = 10

// offsetCommit stores offsets with the client's leader epochs. The response merges local validation errors with the
// coordinator's results, in request order.
//
// Versions: v6 leader epoch; v7 instance id; v9 member epoch; v10 topic ids.
func (a *brokerAPI) offsetCommit(r *network.Request, req *kmsg.OffsetCommitRequest) *kmsg.OffsetCommitResponse {
	image := a.image()
	groupAllowed := authorizeGroup(r, security.Read, req.Group)
	var results partitionResults
	admitted := *req
	admitted.Topics = nil
	for i := range req.Topics {
		topic := &req.Topics[i]
		known, found := topicByIDOrName(image, req.Version >= offsetsByID, topic.TopicID, topic.Topic)
		kept := kmsg.NewOffsetCommitRequestTopic()
		if found {
			kept.Topic, kept.TopicID = known.Name, known.ID
		}
		for k := range topic.Partitions {
			var err error = kerr.GroupAuthorizationFailed
			if groupAllowed {
				err = a.admitOffset(r, req.Version >= offsetsByID, topic.Topic, known, found,
					topic.Partitions[k].Partition)
			}
			results = append(results, err)
			if err == nil {
				kept.Partitions = append(kept.Partitions, topic.Partitions[k])
			}
		}
		if len(kept.Partitions) > 0 {
			admitted.Topics = append(admitted.Topics, kept)
		}
	}
	if len(admitted.Topics) > 0 {
		reply, err := a.Groups.OffsetCommit(r.Context(), committerOf(r, req.MemberID), &admitted)
		closeIfLate(r, err)
		results.complete(reply, err)
	}
	return offsetCommitResponse(req, results)
}

// committerOf describes the sender of a commit.
func committerOf(r *network.Request, memberID string) group.RequestContext {
	if memberID != "" {
		// The coordinator knows its members, so their frequent commits need not pay for formatting the names.
		return group.RequestContext{Owner: r.Owner(), Connection: connectionOf(r)}
	}
	client := clientOf(r)
	client.Principal, client.Connection = r.Principal.String(), connectionOf(r)
	client.IsAdminTool = r.SoftwareName == extension.AdminSoftware
	return client
}

func offsetCommitResponse(req *kmsg.OffsetCommitRequest, results partitionResults) *kmsg.OffsetCommitResponse {
	resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
	resp.Topics = make([]kmsg.OffsetCommitResponseTopic, 0, len(req.Topics))
	for i := range req.Topics {
		out := kmsg.NewOffsetCommitResponseTopic()
		out.Topic, out.TopicID = req.Topics[i].Topic, req.Topics[i].TopicID
		for k := range req.Topics[i].Partitions {
			p := kmsg.NewOffsetCommitResponseTopicPartition()
			p.Partition = req.Topics[i].Partitions[k].Partition
			p.ErrorCode = errorCode(results.next())
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

// admitOffset returns an error unless the partition exists and the client may read it. known and found are the result
// of topicByIDOrName.
func (a *brokerAPI) admitOffset(
	r *network.Request, byID bool, name string, known *metadata.Topic, found bool, partition int32,
) error {
	if byID {
		if !found {
			return kerr.UnknownTopicID
		}
		name = known.Name
	}
	switch {
	case !authorizeTopic(r, security.Read, name):
		return kerr.TopicAuthorizationFailed
	case !found:
		return kerr.UnknownTopicOrPartition
	}
	if _, ok := known.Partition(partition); !ok {
		return kerr.UnknownTopicOrPartition
	}
	return nil
}

// partitionResults has one entry for each partition of a request, in request order. At first, an entry is the reason
// why this broker rejects the partition, or nil if the partition goes on to the coordinator.
type partitionResults []error

// complete gives each admitted partition its result in the coordinator's reply, or err if the call has failed.
func (p partitionResults) complete(reply *group.CommitReply, err error) {
	var replied []group.PartitionResult
	if err == nil {
		for _, topic := range reply.Topics {
			replied = append(replied, topic.Partitions...)
		}
	}
	for i := range p {
		switch {
		case p[i] != nil:
		case err != nil:
			p[i] = err
		default:
			p[i] = replied[0].Err
			replied = replied[1:]
		}
	}
}

// next removes and returns the first entry.
func (p *partitionResults) next() error {
	first := (*p)[0]
	*p = (*p)[1:]
	return first
}

// offsetFetch returns committed offsets. A loading or wrong coordinator returns an error in every version, never "no
// offset", which would reset the consumer.
//
// Versions: v2 all topics and group-level error; v5 leader epoch; v7 require stable; v8 multiple groups; v9 member
// epoch; v10 topic ids.
func (a *brokerAPI) offsetFetch(r *network.Request, req *kmsg.OffsetFetchRequest) *kmsg.OffsetFetchResponse {
	resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
	r.LeaveBuilders() // it waits for the other replicas, and perhaps for pending commits
	groups := []string{req.Group}
	if req.Version >= 8 {
		groups = groups[:0]
		for i := range req.Groups {
			groups = append(groups, req.Groups[i].Group)
		}
	}
	// A replaced coordinator would return old offsets, or none.
	unconfirmed := a.Groups.Confirm(r.Context(), groups)
	r.StartClock()
	if req.Version >= 8 {
		uncommittedAllowance := maxUncommittedPerRequest
		for i := range req.Groups {
			requested := &req.Groups[i]
			fetched := a.fetchGroup(r, req, requested.Group, unconfirmed[i], &group.Fetcher{
				MemberID: requested.MemberID, Epoch: requested.MemberEpoch,
			}, requested.Topics == nil, requested.Topics)
			out := kmsg.NewOffsetFetchResponseGroup()
			out.Group, out.ErrorCode, out.Topics = requested.Group, fetched.code, fetched.topics
			if out.ErrorCode == 0 && extension.TagGroupProgress.Get(&requested.UnknownTags) != nil {
				a.addGroupProgress(r, &out)
			}
			if out.ErrorCode == 0 && extension.TagGroupReading.Get(&requested.UnknownTags) != nil {
				a.addGroupReading(r, &out, &uncommittedAllowance)
			}
			if !r.Reserve(&out) {
				return resp
			}
			resp.Groups = append(resp.Groups, out)
		}
		return resp
	}
	requested := make([]kmsg.OffsetFetchRequestGroupTopic, len(req.Topics))
	for i := range req.Topics {
		requested[i].Topic, requested[i].Partitions = req.Topics[i].Topic, req.Topics[i].Partitions
	}
	fetched := a.fetchGroup(r, req, req.Group, unconfirmed[0], nil, req.Topics == nil && req.Version >= 2, requested)
	resp.ErrorCode = fetched.code
	topics := fetched.topics
	if fetched.code != 0 && req.Version < 2 {
		// These versions have no group-level error.
		topics = failedOffsets(requested, fetched.code)
	}
	resp.Topics = make([]kmsg.OffsetFetchResponseTopic, 0, len(topics))
	for _, topic := range topics {
		out := kmsg.NewOffsetFetchResponseTopic()
		out.Topic = topic.Topic
		for _, p := range topic.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetFetchResponseTopicPartition(p))
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

type fetchedOffsets struct {
	code   int16
	topics []kmsg.OffsetFetchResponseGroupTopic
}

// fetchGroup reads the offsets of one group. unconfirmed is the group's result of coordinator.Runtime.Confirm.
func (a *brokerAPI) fetchGroup(
	r *network.Request, req *kmsg.OffsetFetchRequest, groupID string, unconfirmed error, from *group.Fetcher, all bool,
	topics []kmsg.OffsetFetchRequestGroupTopic,
) fetchedOffsets {
	empty := []kmsg.OffsetFetchResponseGroupTopic{}
	if !authorizeGroup(r, security.Describe, groupID) {
		return fetchedOffsets{kerr.GroupAuthorizationFailed.Code, empty}
	}
	if unconfirmed != nil {
		return fetchedOffsets{errorCode(unconfirmed), empty}
	}
	image := a.image()
	query := group.FetchRequest{Group: groupID, All: all, From: from}
	var rejected []kmsg.OffsetFetchRequestGroupTopic
	var why []int16
	for _, topic := range topics {
		known, found := topicByIDOrName(image, req.Version >= offsetsByID, topic.TopicID, topic.Topic)
		name, id := topic.Topic, [16]byte{}
		if found {
			name, id = known.Name, known.ID
		}
		switch {
		case req.Version >= offsetsByID && !found:
			rejected, why = append(rejected, topic), append(why, kerr.UnknownTopicID.Code)
		case !authorizeTopic(r, security.Describe, name):
			rejected, why = append(rejected, topic), append(why, kerr.TopicAuthorizationFailed.Code)
		default:
			query.Topics = append(query.Topics,
				group.FetchTopic{Topic: name, TopicID: id, Partitions: topic.Partitions})
		}
	}
	reply, err := a.Groups.OffsetFetch(r.Context(), query, req.RequireStable)
	r.StartClock()
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		code := errorCode(err)
		if req.RequireStable && code == kerr.CoordinatorNotAvailable.Code {
			// Old consumers retry NOT_COORDINATOR here, but not COORDINATOR_NOT_AVAILABLE.
			code = kerr.NotCoordinator.Code
		}
		return fetchedOffsets{code, empty}
	}
	out := empty
	for _, topic := range reply.Topics {
		known, found := image.Topic(topic.Topic)
		if all && (!permitsTopic(r, security.Describe, topic.Topic) || (req.Version >= offsetsByID && !found)) {
			continue
		}
		t := kmsg.NewOffsetFetchResponseGroupTopic()
		t.Topic = topic.Topic
		if found {
			t.TopicID = known.ID
		}
		for _, p := range topic.Partitions {
			partition := kmsg.NewOffsetFetchResponseGroupTopicPartition()
			partition.Partition, partition.Offset, partition.LeaderEpoch, partition.Metadata =
				p.Partition, p.Offset, p.LeaderEpoch, &p.Metadata
			partition.ErrorCode = errorCode(p.Err)
			t.Partitions = append(t.Partitions, partition)
		}
		out = append(out, t)
	}
	for i := range rejected {
		out = append(out, failedOffsets(rejected[i:i+1], why[i])...)
	}
	return fetchedOffsets{0, out}
}

func failedOffsets(topics []kmsg.OffsetFetchRequestGroupTopic, code int16) []kmsg.OffsetFetchResponseGroupTopic {
	var out []kmsg.OffsetFetchResponseGroupTopic
	for _, topic := range topics {
		t := kmsg.NewOffsetFetchResponseGroupTopic()
		t.Topic, t.TopicID = topic.Topic, topic.TopicID
		for _, partition := range topic.Partitions {
			p := kmsg.NewOffsetFetchResponseGroupTopicPartition()
			none := ""
			p.Partition, p.Offset, p.LeaderEpoch, p.Metadata, p.ErrorCode = partition, -1, -1, &none, code
			t.Partitions = append(t.Partitions, p)
		}
		out = append(out, t)
	}
	return out
}

// offsetDelete removes offsets of topics that the group is not subscribed to
// (KIP-496).
func (a *brokerAPI) offsetDelete(r *network.Request, req *kmsg.OffsetDeleteRequest) *kmsg.OffsetDeleteResponse {
	resp := req.ResponseKind().(*kmsg.OffsetDeleteResponse)
	if !authorizeGroup(r, security.Delete, req.Group) {
		resp.ErrorCode = kerr.GroupAuthorizationFailed.Code
		return resp
	}
	image := a.image()
	rejected := func(topic string, partition int32) error {
		if !authorizeTopic(r, security.Read, topic) {
			return kerr.TopicAuthorizationFailed
		}
		if _, ok := image.Partition(topic, partition); !ok {
			return kerr.UnknownTopicOrPartition
		}
		return nil
	}
	admitted := *req
	admitted.Topics = nil
	var results partitionResults
	for i := range req.Topics {
		kept := kmsg.NewOffsetDeleteRequestTopic()
		kept.Topic = req.Topics[i].Topic
		for _, p := range req.Topics[i].Partitions {
			err := rejected(kept.Topic, p.Partition)
			results = append(results, err)
			if err == nil {
				kept.Partitions = append(kept.Partitions, p)
			}
		}
		if len(kept.Partitions) > 0 {
			admitted.Topics = append(admitted.Topics, kept)
		}
	}
	reply, err := a.Groups.OffsetDelete(r.DetachedContext(), &admitted)
	if err == nil {
		err = reply.Err
	}
	if err != nil {
		resp.ErrorCode = errorCode(err)
		return resp
	}
	results.complete(&group.CommitReply{Topics: reply.Topics}, nil)
	for i := range req.Topics {
		out := kmsg.NewOffsetDeleteResponseTopic()
		out.Topic = req.Topics[i].Topic
		for _, requested := range req.Topics[i].Partitions {
			p := kmsg.NewOffsetDeleteResponseTopicPartition()
			p.Partition = requested.Partition
			p.ErrorCode = errorCode(results.next())
			out.Partitions = append(out.Partitions, p)
		}
		resp.Topics = append(resp.Topics, out)
	}
	recordDeletedOffsets(r, req.Group, reply.ChangedTopics)
	return resp
}
