package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// alteredConfig is the per-resource result, which is identical in AlterConfigs and IncrementalAlterConfigs.
type alteredConfig = kmsg.IncrementalAlterConfigsResponseResource

// incrementalAlterConfigs changes individual settings (KIP-339).
func (a *ControllerAPI) incrementalAlterConfigs(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.IncrementalAlterConfigsRequest)
	resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
	allowed := *req
	allowed.Resources = nil
	var indexes []int // request indexes of the allowed resources
	for i, resource := range req.Resources {
		response := authorizeAlterConfigs(r, resource.ResourceType, resource.ResourceName)
		a.checkDirectChange(r, &response, incrementalOps(resource.Configs))
		switch {
		case response.ErrorCode != 0:
		case resource.ResourceType == kmsg.ConfigResourceTypeBrokerLogger:
			response.ErrorCode, response.ErrorMessage = codeAndMessage(a.alterLoggers(&resource, req.ValidateOnly))
		default:
			allowed.Resources, indexes = append(allowed.Resources, resource), append(indexes, i)
		}
		resp.Resources = append(resp.Resources, response)
	}
	reply, err := do[controller.AlterConfigsReply](a, r,
		func(c *controller.Controller, at controller.At) controller.Result {
			return c.IncrementalAlterConfigs(at, &allowed)
		})
	applyOutcomes(resp.Resources, indexes, reply.Resources)
	return resp, err
}

// checkDirectChange validates broker settings that a client sent straight to the controller (KIP-919), and records a
// rejection in result.
func (a *ControllerAPI) checkDirectChange(r *network.Request, result *alteredConfig, ops []configOp) {
	if r.Forwarded || result.ErrorCode != 0 || result.ResourceType != kmsg.ConfigResourceTypeBroker {
		return
	}
	err := checkOps(ops)
	if err == nil {
		view := configView{a.host.Committed(), a.node.Config, nodeLoggers{id: a.node.ID}}
		err = view.checkBrokerChange(result.ResourceName, ops, r.Key, a.node.CheckSecurity)
	}
	if err != nil {
		result.ErrorCode, result.ErrorMessage = codeAndMessage(err)
	}
}

func (a *ControllerAPI) alterLoggers(resource *kmsg.IncrementalAlterConfigsRequestResource, validateOnly bool) error {
	ops := incrementalOps(resource.Configs)
	if err := checkOps(ops); err != nil {
		return err
	}
	return nodeLoggers{a.node.ID, a.node.LogLevel}.alter(resource.ResourceName, ops, validateOnly)
}

// alterConfigs replaces all dynamic settings of each resource.
func (a *ControllerAPI) alterConfigs(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.AlterConfigsRequest)
	allowed := *req
	allowed.Resources = nil
	var results []alteredConfig
	var indexes []int // request indexes of the allowed resources
	for i, resource := range req.Resources {
		response := authorizeAlterConfigs(r, resource.ResourceType, resource.ResourceName)
		a.checkDirectChange(r, &response, replacingOps(resource.Configs))
		if response.ErrorCode == 0 {
			allowed.Resources, indexes = append(allowed.Resources, resource), append(indexes, i)
		}
		results = append(results, response)
	}
	reply, err := do[controller.AlterConfigsReply](a, r,
		func(c *controller.Controller, at controller.At) controller.Result {
			return c.AlterConfigs(at, &allowed)
		})
	applyOutcomes(results, indexes, reply.Resources)
	return alterConfigsResponse(req, results), err
}

// authorizeAlterConfigs returns the initial result for a resource, with an error code if access is denied.
func authorizeAlterConfigs(r *network.Request, kind kmsg.ConfigResourceType, name string) alteredConfig {
	response := kmsg.NewIncrementalAlterConfigsResponseResource()
	response.ResourceType, response.ResourceName = kind, name
	switch kind {
	case kmsg.ConfigResourceTypeTopic:
		if !authorizeTopic(r, security.AlterConfigs, name) {
			response.ErrorCode = kerr.TopicAuthorizationFailed.Code
		}
	case kmsg.ConfigResourceTypeGroupConfig:
		if !authorizeGroup(r, security.AlterConfigs, name) {
			response.ErrorCode = kerr.GroupAuthorizationFailed.Code
		}
	case kmsg.ConfigResourceTypeBrokerLogger:
		if !authorizeCluster(r, security.ClusterAction) { // unlike on a broker, as in Kafka
			response.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		}
	default:
		if !authorizeCluster(r, security.AlterConfigs) {
			response.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		}
	}
	return response
}

// applyOutcomes copies each of the controller's outcomes to the result at the corresponding index.
func applyOutcomes(results []alteredConfig, indexes []int, outcomes []controller.AlteredResource) {
	for i, outcome := range outcomes {
		response := &results[indexes[i]]
		response.ErrorCode, response.ErrorMessage = faultCode(outcome.Err), faultMessage(outcome.Err)
	}
}

func alterConfigsResponse(req *kmsg.AlterConfigsRequest, results []alteredConfig) *kmsg.AlterConfigsResponse {
	resp := req.ResponseKind().(*kmsg.AlterConfigsResponse)
	for _, response := range results {
		resp.Resources = append(resp.Resources, kmsg.AlterConfigsResponseResource(response))
	}
	return resp
}
