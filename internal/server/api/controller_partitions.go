package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// electLeaders runs preferred leader elections or, from v1, unclean elections (KIP-460).
func (a *ControllerAPI) electLeaders(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.ElectLeadersRequest)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	reply, err := submit[controller.ElectLeadersReply](a, r, (*controller.Controller).ElectLeaders, req)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.ElectLeadersResponse)
	for _, one := range reply.Partitions {
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != one.Topic {
			t := kmsg.NewElectLeadersResponseTopic()
			t.Topic = one.Topic
			resp.Topics = append(resp.Topics, t)
		}
		p := kmsg.NewElectLeadersResponseTopicPartition()
		p.Partition, p.ErrorCode, p.ErrorMessage = one.Partition, faultCode(one.Err), faultMessage(one.Err)
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	return resp, nil
}

// alterReassignments starts or cancels reassignments (KIP-455). v1 can forbid replication factor changes (KIP-860).
func (a *ControllerAPI) alterReassignments(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.AlterPartitionAssignmentsRequest)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	reply, err := submit[controller.AlterReassignmentsReply](a, r, (*controller.Controller).AlterPartitionAssignments, req)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.AlterPartitionAssignmentsResponse)
	resp.AllowReplicationFactorChange = req.AllowReplicationFactorChange
	for _, one := range reply.Partitions {
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != one.Topic {
			t := kmsg.NewAlterPartitionAssignmentsResponseTopic()
			t.Topic = one.Topic
			resp.Topics = append(resp.Topics, t)
		}
		p := kmsg.NewAlterPartitionAssignmentsResponseTopicPartition()
		p.Partition, p.ErrorCode, p.ErrorMessage = one.Partition, faultCode(one.Err), faultMessage(one.Err)
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	return resp, nil
}

// listReassignments lists the reassignments in progress.
func (a *ControllerAPI) listReassignments(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.ListPartitionReassignmentsRequest)
	if !authorizeCluster(r, security.Describe) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	reply, err := a.run(r.Context(), r, func(c *controller.Controller, _ controller.At) controller.Result {
		return controller.Result{Reply: c.ListPartitionReassignments(req)}
	})
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.ListPartitionReassignmentsResponse)
	for _, one := range reply.([]controller.Reassignment) {
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].Topic != one.Topic {
			t := kmsg.NewListPartitionReassignmentsResponseTopic()
			t.Topic = one.Topic
			resp.Topics = append(resp.Topics, t)
		}
		p := kmsg.NewListPartitionReassignmentsResponseTopicPartition()
		p.Partition, p.Replicas = one.Partition.ID, one.Partition.Replicas
		p.AddingReplicas, p.RemovingReplicas = one.Partition.AddingReplicas, one.Partition.RemovingReplicas
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	return resp, nil
}

// unregisterBroker removes a decommissioned broker's registration (KIP-631).
func (a *ControllerAPI) unregisterBroker(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.UnregisterBrokerRequest)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	_, err := a.run(r.Context(), r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.UnregisterBroker(at, req.BrokerID)
	})
	if err != nil {
		return nil, err
	}
	return req.ResponseKind(), nil
}

// unregisterController removes the registration of a controller that is no longer a voter.
func (a *ControllerAPI) unregisterController(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.UnregisterControllerRequest)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	votes := slices.ContainsFunc(a.host.Status().Voters, func(v quorum.Voter) bool {
		return v.VoterID == req.ControllerID
	})
	_, err := a.run(r.Context(), r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.UnregisterController(at, req.ControllerID, votes)
	})
	if err != nil {
		return nil, err
	}
	return req.ResponseKind(), nil
}
