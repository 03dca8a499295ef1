package api

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/protocol/call"
)

// failedResponse builds the response to a controller request that failed as a whole. As in Kafka, it sets the
// top-level error, the error of every item, or both.
func failedResponse(req kmsg.Request, err error) kmsg.Response {
	code, message := errorCode(err), errorMessage(err)
	switch req := req.(type) {
	case *kmsg.CreateTopicsRequest:
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		for _, topic := range req.Topics {
			t := kmsg.NewCreateTopicsResponseTopic()
			t.Configs = []kmsg.CreateTopicsResponseTopicConfig{}
			t.Topic, t.ErrorCode, t.ErrorMessage = topic.Topic, code, message
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	case *kmsg.DeleteTopicsRequest:
		resp := req.ResponseKind().(*kmsg.DeleteTopicsResponse)
		for _, name := range req.TopicNames {
			t := kmsg.NewDeleteTopicsResponseTopic()
			t.Topic, t.ErrorCode, t.ErrorMessage = &name, code, message
			resp.Topics = append(resp.Topics, t)
		}
		for _, topic := range req.Topics {
			t := kmsg.NewDeleteTopicsResponseTopic()
			t.Topic, t.TopicID, t.ErrorCode, t.ErrorMessage = topic.Topic, topic.TopicID, code, message
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	case *kmsg.CreatePartitionsRequest:
		resp := req.ResponseKind().(*kmsg.CreatePartitionsResponse)
		for _, topic := range req.Topics {
			t := kmsg.NewCreatePartitionsResponseTopic()
			t.Topic, t.ErrorCode, t.ErrorMessage = topic.Topic, code, message
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	case *kmsg.AlterConfigsRequest, *kmsg.IncrementalAlterConfigsRequest:
		resources, _, _ := configChanges(req)
		var results []alteredConfig
		for _, resource := range resources {
			results = append(results, alteredConfig{
				ResourceType: resource.kind, ResourceName: resource.name, ErrorCode: code, ErrorMessage: message,
			})
		}
		return alterConfigsResponse(req, results, 0)
	case *kmsg.AlterClientQuotasRequest:
		resp := req.ResponseKind().(*kmsg.AlterClientQuotasResponse)
		for _, entry := range req.Entries {
			t := kmsg.NewAlterClientQuotasResponseEntry()
			t.ErrorCode, t.ErrorMessage = code, message
			for _, part := range entry.Entity {
				entity := kmsg.NewAlterClientQuotasResponseEntryEntity()
				entity.Type, entity.Name = part.Type, part.Name
				t.Entity = append(t.Entity, entity)
			}
			resp.Entries = append(resp.Entries, t)
		}
		return resp
	case *kmsg.CreateACLsRequest:
		resp := req.ResponseKind().(*kmsg.CreateACLsResponse)
		for range req.Creations {
			one := kmsg.NewCreateACLsResponseResult()
			one.ErrorCode, one.ErrorMessage = code, message
			resp.Results = append(resp.Results, one)
		}
		return resp
	case *kmsg.DeleteACLsRequest:
		resp := req.ResponseKind().(*kmsg.DeleteACLsResponse)
		for range req.Filters {
			one := kmsg.NewDeleteACLsResponseResult()
			one.ErrorCode, one.ErrorMessage = code, message
			resp.Results = append(resp.Results, one)
		}
		return resp
	case *kmsg.AlterUserSCRAMCredentialsRequest:
		resp := req.ResponseKind().(*kmsg.AlterUserSCRAMCredentialsResponse)
		seen := map[string]bool{}
		report := func(user string) {
			if !seen[user] {
				resp.Results = append(resp.Results, alteredScram(user, code, message))
			}
			seen[user] = true
		}
		for _, d := range req.Deletions {
			report(d.Name)
		}
		for _, u := range req.Upsertions {
			report(u.Name)
		}
		return resp
	case *kmsg.ElectLeadersRequest:
		resp := req.ResponseKind().(*kmsg.ElectLeadersResponse)
		resp.ErrorCode = code // encoded from v1
		for _, topic := range req.Topics {
			t := kmsg.NewElectLeadersResponseTopic()
			t.Topic = topic.Topic
			for _, id := range topic.Partitions {
				p := kmsg.NewElectLeadersResponseTopicPartition()
				p.Partition, p.ErrorCode, p.ErrorMessage = id, code, message
				t.Partitions = append(t.Partitions, p)
			}
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	case *kmsg.AlterPartitionAssignmentsRequest:
		resp := req.ResponseKind().(*kmsg.AlterPartitionAssignmentsResponse)
		resp.ErrorCode, resp.ErrorMessage = code, message
		for _, topic := range req.Topics {
			t := kmsg.AlterPartitionAssignmentsResponseTopic{Topic: topic.Topic}
			for _, p := range topic.Partitions {
				t.Partitions = append(t.Partitions, kmsg.AlterPartitionAssignmentsResponseTopicPartition{
					Partition: p.Partition, ErrorCode: code, ErrorMessage: message,
				})
			}
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	case *kmsg.ListPartitionReassignmentsRequest:
		resp := req.ResponseKind().(*kmsg.ListPartitionReassignmentsResponse)
		resp.ErrorCode, resp.ErrorMessage = code, message
		for _, topic := range req.Topics {
			t := kmsg.ListPartitionReassignmentsResponseTopic{Topic: topic.Topic}
			for _, id := range topic.Partitions {
				t.Partitions = append(t.Partitions,
					kmsg.ListPartitionReassignmentsResponseTopicPartition{Partition: id})
			}
			resp.Topics = append(resp.Topics, t)
		}
		return resp
	}
	resp := req.ResponseKind()
	switch resp := resp.(type) {
	case *kmsg.DescribeClusterResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.DescribeQuorumResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.UpdateFeaturesResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.ControllerRegistrationResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.BrokerRegistrationResponse:
		resp.ErrorCode, resp.BrokerEpoch = code, -1
	case *kmsg.BrokerHeartbeatResponse:
		resp.ErrorCode, resp.IsFenced = code, true
	case *kmsg.AlterPartitionResponse:
		resp.ErrorCode = code
	case *kmsg.AddRaftVoterResponse:
		resp.ErrorCode, resp.ErrorMessage = code, orText(message, err)
	case *kmsg.RemoveRaftVoterResponse:
		resp.ErrorCode, resp.ErrorMessage = code, orText(message, err)
	case *kmsg.UnregisterBrokerResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.UnregisterControllerResponse:
		resp.ErrorCode, resp.ErrorMessage = code, message
	case *kmsg.CreateDelegationTokenResponse:
		resp.ErrorCode, resp.IssueTimestamp, resp.ExpiryTimestamp, resp.MaxTimestamp, resp.HMAC =
			code, -1, -1, -1, []byte{}
	case *kmsg.RenewDelegationTokenResponse:
		resp.ErrorCode, resp.ExpiryTimestamp = code, -1
	case *kmsg.ExpireDelegationTokenResponse:
		resp.ErrorCode, resp.ExpiryTimestamp = code, -1
	case *kmsg.AllocateProducerIDsResponse:
		resp.ErrorCode = code
	case *kmsg.AssignReplicasToDirsResponse:
		resp.ErrorCode = code
	case *kmsg.FetchSnapshotResponse:
		resp.ErrorCode = code
	case *kmsg.EnvelopeResponse:
		resp.ErrorCode = code
	}
	return resp
}

// errorMessage returns the part of err that is meant for the client, or nil.
func errorMessage(err error) *string {
	if full, ok := errors.AsType[*quorum.DiskFullError](err); ok {
		return textOrNil(full.Error())
	}
	if fault, ok := errors.AsType[*controller.Error](err); ok {
		return textOrNil(fault.Message)
	}
	if rejected, ok := errors.AsType[*call.Error](err); ok {
		return textOrNil(rejected.Message)
	}
	return nil
}

// orText returns message, or err's text if message is nil.
func orText(message *string, err error) *string {
	if message == nil {
		message = new(err.Error())
	}
	return message
}
