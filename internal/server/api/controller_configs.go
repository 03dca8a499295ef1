package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// alteredConfig is the per-resource result, which is identical in AlterConfigs and IncrementalAlterConfigs.
type alteredConfig = kmsg.IncrementalAlterConfigsResponseResource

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

func (a *ControllerAPI) alterLoggers(name string, ops []configOp, validateOnly bool) error {
	if err := checkOps(ops); err != nil {
		return err
	}
	return nodeLoggers{a.node.ID, a.node.LogLevel}.alter(name, ops, validateOnly)
}

// alterConfigs serves AlterConfigs, which replaces all settings of a resource, and IncrementalAlterConfigs (KIP-339).
func (a *ControllerAPI) alterConfigs(r *network.Request) (kmsg.Response, error) {
	resources, ops, validateOnly := configChanges(r.Msg)
	isIncremental := r.Msg.Key() == kmsg.IncrementalAlterConfigs.Int16()
	var results []alteredConfig
	var indexes []int // request indexes of the allowed resources
	for i, resource := range resources {
		result := authorizeAlterConfigs(r, resource.kind, resource.name, ops[i])
		a.checkDirectChange(r, &result, ops[i])
		switch {
		case result.ErrorCode != 0:
		case isIncremental && resource.kind == kmsg.ConfigResourceTypeBrokerLogger:
			result.ErrorCode, result.ErrorMessage = codeAndMessage(a.alterLoggers(resource.name, ops[i], validateOnly))
		default:
			indexes = append(indexes, i)
		}
		results = append(results, result)
	}
	allowed := withResources(r.Msg, indexes)
	isTenant := !permitsCluster(r, security.AlterConfigs)
	reply, err := do[controller.AlterConfigsReply](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		at.IsTenant = isTenant
		if isIncremental {
			return c.IncrementalAlterConfigs(at, allowed.(*kmsg.IncrementalAlterConfigsRequest))
		}
		return c.AlterConfigs(at, allowed.(*kmsg.AlterConfigsRequest))
	})
	for i, outcome := range reply.Resources {
		result := &results[indexes[i]]
		result.ErrorCode, result.ErrorMessage = faultCode(outcome.Err), faultMessage(outcome.Err)
		auditWeakenedTopic(r, outcome.Err)
	}
	return alterConfigsResponse(r.Msg, results, 0), err
}

// auditWeakenedTopic records the denial if the controller has rejected a topic's settings because of controller.At.IsTenant.
func auditWeakenedTopic(r *network.Request, fault *controller.Error) {
	if faultCode(fault) == kerr.ClusterAuthorizationFailed.Code {
		authorizeCluster(r, security.AlterConfigs)
	}
}

// authorizeAlterConfigs returns the initial result for a resource, with an error code if access is denied.
func authorizeAlterConfigs(r *network.Request, kind kmsg.ConfigResourceType, name string, ops []configOp) alteredConfig {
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
		} else if err := authorizeDeadLetterTopic(r, ops); err != nil {
			response.ErrorCode, response.ErrorMessage = codeAndMessage(err)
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

// authorizeDeadLetterTopic returns an error if ops give a group a dead letter topic (KIP-1191) to which the client may not
// write. Brokers write dead letters as themselves, so a tenant could otherwise put records into the queue of another.
func authorizeDeadLetterTopic(r *network.Request, ops []configOp) error {
	for _, op := range ops {
		setsValue := op.op != kmsg.IncrementalAlterConfigOpDelete && op.value != nil
		if !setsValue || op.name != config.PerGroupErrorsDeadletterqueueTopicName.Name() {
			continue
		}
		topic := strings.TrimSpace(*op.value) // as when the setting is read
		if topic != "" && !authorizeTopic(r, security.Write, topic) {
			return describe(kerr.TopicAuthorizationFailed, "setting %s needs WRITE on the topic %.249s", op.name, topic)
		}
	}
	return nil
}
