package api

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// createTopics creates topics. v5 returns the effective settings and v7 the topic ids. Unauthorized topics come last in
// the response.
func (a *ControllerAPI) createTopics(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.CreateTopicsRequest)
	allowed := *req
	var denied []kmsg.CreateTopicsRequestTopic
	allowed.Topics, denied = partition(req.Topics, func(t kmsg.CreateTopicsRequestTopic) bool {
		return authorizeCreate(r, t.Topic)
	})
	isTenant := !permitsCluster(r, security.AlterConfigs)
	reply, throttle, err := doCharged[controller.CreateTopicsReply](a, r, 6,
		func(c *controller.Controller, at controller.At) controller.Result {
			at.IsTenant = isTenant
			return c.CreateTopics(at, &allowed)
		})
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
	resp.ThrottleMillis = throttle
	for i := range reply.Topics {
		resp.Topics = append(resp.Topics, createdTopic(r, &reply.Topics[i]))
		auditWeakenedTopic(r, reply.Topics[i].Err)
	}
	for i := range denied {
		t := kmsg.NewCreateTopicsResponseTopic()
		t.Topic, t.ErrorCode, t.NumPartitions, t.ReplicationFactor =
			denied[i].Topic, kerr.TopicAuthorizationFailed.Code, -1, -1
		t.Configs = []kmsg.CreateTopicsResponseTopicConfig{}
		resp.Topics = append(resp.Topics, t)
	}
	return resp, nil
}

// partition splits a request's items by one check each, because the ACLs can change before the response is built.
func partition[T any](items []T, authorize func(T) bool) (allowed, denied []T) {
	for _, item := range items {
		if authorize(item) {
			allowed = append(allowed, item)
		} else {
			denied = append(denied, item)
		}
	}
	return allowed, denied
}

func createdTopic(r *network.Request, created *controller.CreatedTopic) kmsg.CreateTopicsResponseTopic {
	t := kmsg.NewCreateTopicsResponseTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor, t.Configs =
		created.Name, -1, -1, []kmsg.CreateTopicsResponseTopicConfig{}
	if created.Err != nil {
		t.ErrorCode, t.ErrorMessage = faultCode(created.Err), faultMessage(created.Err)
		return t
	}
	t.TopicID = created.TopicID
	if !permitsTopic(r, security.DescribeConfigs, created.Name) {
		t.ConfigErrorCode, t.Configs = kerr.TopicAuthorizationFailed.Code, nil
		return t
	}
	t.NumPartitions, t.ReplicationFactor = created.NumPartitions, created.ReplicationFactor
	configs := created.Configs()
	t.Configs = make([]kmsg.CreateTopicsResponseTopicConfig, 0, len(configs))
	for _, entry := range configs {
		c := kmsg.NewCreateTopicsResponseTopicConfig()
		c.Name, c.Value, c.ReadOnly, c.Source, c.IsSensitive =
			entry.Name, entry.Value, entry.ReadOnly, int8(entry.Source), entry.Sensitive
		t.Configs = append(t.Configs, c)
	}
	return t
}

// deleteTopics deletes topics by name or, from v6, by id. It requires DELETE on the cluster or the topic. Without
// DESCRIBE permission, the response reveals neither a topic's name nor whether it exists.
func (a *ControllerAPI) deleteTopics(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.DeleteTopicsRequest)
	image := a.host.Committed()
	wanted := slices.Clone(req.Topics)
	for _, name := range req.TopicNames {
		wanted = append(wanted, kmsg.DeleteTopicsRequestTopic{Topic: &name})
	}
	resp := req.ResponseKind().(*kmsg.DeleteTopicsResponse)
	allowed := *req
	allowed.TopicNames, allowed.Topics = nil, nil
	everything := permitsCluster(r, security.Delete)
	for _, t := range wanted {
		byID := t.Topic == nil
		if everything || byID == (t.TopicID == [16]byte{}) { // the controller rejects neither or both of name and id
			allowed.Topics = append(allowed.Topics, t)
			continue
		}
		name := *cmp.Or(t.Topic, new(""))
		topic, found := topicByIDOrName(image, byID, t.TopicID, name)
		if found {
			name = topic.Name
		}
		rejected := kmsg.NewDeleteTopicsResponseTopic()
		rejected.Topic, rejected.TopicID, rejected.ErrorCode = t.Topic, t.TopicID, kerr.TopicAuthorizationFailed.Code
		switch {
		case byID && !found: // not left to the controller, which may know the id by then
			rejected.ErrorCode = kerr.UnknownTopicID.Code
		case !permitsTopic(r, security.Describe, name):
			_ = authorizeTopic(r, security.Delete, name) && authorizeTopic(r, security.Describe, name) // for the audit
		case !found && !permitsTopic(r, security.Delete, name):
			rejected.ErrorCode = kerr.UnknownTopicOrPartition.Code
		case !authorizeTopic(r, security.Delete, name):
			rejected.Topic = &name
		default:
			allowed.Topics = append(allowed.Topics, t)
			continue
		}
		resp.Topics = append(resp.Topics, rejected)
	}
	reply, throttle, err := doCharged[controller.DeleteTopicsReply](a, r, 5,
		func(c *controller.Controller, at controller.At) controller.Result {
			return c.DeleteTopics(at, &allowed)
		})
	if err != nil {
		if protocolError(err) == kerr.TopicDeletionDisabled && req.Version < 3 {
			err = kerr.InvalidRequest
		}
		return nil, err
	}
	resp.ThrottleMillis = throttle
	for _, deleted := range reply.Topics {
		t := kmsg.NewDeleteTopicsResponseTopic()
		t.Topic, t.TopicID = textOrNil(deleted.Name), deleted.TopicID
		if t.TopicID == [16]byte{} &&
			protocolError(deleted.Err) != kerr.InvalidRequest {
			t.Topic = &deleted.Name // requested by name, possibly an empty one
		}
		t.ErrorCode, t.ErrorMessage = faultCode(deleted.Err), faultMessage(deleted.Err)
		resp.Topics = append(resp.Topics, t)
	}
	return resp, nil
}

// createPartitions adds partitions to topics.
func (a *ControllerAPI) createPartitions(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.CreatePartitionsRequest)
	allowed := *req
	var denied []kmsg.CreatePartitionsRequestTopic
	allowed.Topics, denied = partition(req.Topics, func(t kmsg.CreatePartitionsRequestTopic) bool {
		return authorizeTopic(r, security.Alter, t.Topic)
	})
	reply, throttle, err := doCharged[controller.CreatePartitionsReply](a, r, 3,
		func(c *controller.Controller, at controller.At) controller.Result {
			return c.CreatePartitions(at, &allowed)
		})
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.CreatePartitionsResponse)
	resp.ThrottleMillis = throttle
	for _, grown := range reply.Topics {
		t := kmsg.NewCreatePartitionsResponseTopic()
		t.Topic, t.ErrorCode, t.ErrorMessage = grown.Name, faultCode(grown.Err), faultMessage(grown.Err)
		resp.Topics = append(resp.Topics, t)
	}
	for i := range denied {
		t := kmsg.NewCreatePartitionsResponseTopic()
		t.Topic, t.ErrorCode = denied[i].Topic, kerr.TopicAuthorizationFailed.Code
		resp.Topics = append(resp.Topics, t)
	}
	return resp, nil
}
