package api

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// ACLs (KIP-140, KIP-290) are stored in the metadata log. Without an authorizer, the ACL APIs return SECURITY_DISABLED.

// errUnknownElement reports an ACL or filter with an UNKNOWN enum value. It closes the connection.
var errUnknownElement = errors.New("ACL or ACL filter contains an unknown element")

// noAuthorizer is the SECURITY_DISABLED error of CreateAcls and DeleteAcls.
var noAuthorizer = &controller.Error{Err: kerr.SecurityDisabled, Message: "No Authorizer is configured."}

func (a *brokerAPI) describeACLs(r *network.Request) network.Response {
	return describedACLs(r, a.image())
}

func (a *ControllerAPI) describeACLs(r *network.Request) network.Response {
	return describedACLs(r, a.host.Committed())
}

func describedACLs(r *network.Request, image *metadata.Image) network.Response {
	req := r.Msg.(*kmsg.DescribeACLsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeACLsResponse)
	filter := controller.ACLFilter{
		ResourceType: int8(req.ResourceType), ResourceName: req.ResourceName,
		PatternType: int8(req.ResourcePatternType),
		Principal:   req.Principal, Host: req.Host, Operation: int8(req.Operation),
		PermissionType: int8(req.PermissionType),
	}
	switch {
	case filter.Unknown():
		return network.CloseConnection(errUnknownElement)
	case !authorizeCluster(r, security.Describe):
		resp.ErrorCode, resp.ErrorMessage =
			kerr.ClusterAuthorizationFailed.Code, &kerr.ClusterAuthorizationFailed.Description
		return network.Reply(resp)
	case !r.HasAuthorizer():
		resp.ErrorCode, resp.ErrorMessage = kerr.SecurityDisabled.Code, new("No Authorizer is configured on the broker")
		return network.Reply(resp)
	}
	resp.ErrorMessage = new("")
	for _, rule := range controller.DescribeACLs(image, filter) {
		kind, pattern := kmsg.ACLResourceType(rule.ResourceType), kmsg.ACLResourcePatternType(rule.PatternType)
		if n := len(resp.Resources); n == 0 || resp.Resources[n-1].ResourceType != kind ||
			resp.Resources[n-1].ResourcePatternType != pattern ||
			resp.Resources[n-1].ResourceName != rule.ResourceName {
			resource := kmsg.NewDescribeACLsResponseResource()
			resource.ResourceType, resource.ResourcePatternType, resource.ResourceName =
				kind, pattern, rule.ResourceName
			resp.Resources = append(resp.Resources, resource)
		}
		one := kmsg.NewDescribeACLsResponseResourceACL()
		one.Principal, one.Host, one.Operation, one.PermissionType =
			rule.Principal, rule.Host, kmsg.ACLOperation(rule.Operation), kmsg.ACLPermissionType(rule.PermissionType)
		resource := &resp.Resources[len(resp.Resources)-1]
		resource.ACLs = append(resource.ACLs, one)
	}
	return network.Reply(resp)
}

func (a *ControllerAPI) createACLs(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.CreateACLsRequest)
	for _, c := range req.Creations {
		rule := controller.ACLFilter{
			ResourceType: int8(c.ResourceType), PatternType: int8(c.ResourcePatternType), Operation: int8(c.Operation),
			PermissionType: int8(c.PermissionType),
		}
		if rule.Unknown() {
			return nil, errUnknownElement
		}
	}
	if err := checkAlterACLs(r); err != nil {
		return nil, err
	}
	reply, err := submit[controller.CreateACLsReply](a, r, (*controller.Controller).CreateACLs, req)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.CreateACLsResponse)
	for _, fault := range reply.Errs {
		one := kmsg.NewCreateACLsResponseResult()
		one.ErrorCode, one.ErrorMessage = faultCode(fault), new("")
		if fault != nil {
			one.ErrorMessage = &fault.Message
		}
		resp.Results = append(resp.Results, one)
	}
	return resp, nil
}

// checkAlterACLs returns an error unless the client may change ACLs.
func checkAlterACLs(r *network.Request) error {
	switch {
	case !authorizeCluster(r, security.Alter):
		return kerr.ClusterAuthorizationFailed
	case !r.HasAuthorizer():
		return noAuthorizer
	}
	return nil
}

func (a *ControllerAPI) deleteACLs(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.DeleteACLsRequest)
	for _, f := range req.Filters {
		filter := controller.ACLFilter{
			ResourceType: int8(f.ResourceType), PatternType: int8(f.ResourcePatternType), Operation: int8(f.Operation),
			PermissionType: int8(f.PermissionType),
		}
		if filter.Unknown() {
			return nil, errUnknownElement
		}
	}
	if err := checkAlterACLs(r); err != nil {
		return nil, err
	}
	reply, err := submit[controller.DeleteACLsReply](a, r, (*controller.Controller).DeleteACLs, req)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.DeleteACLsResponse)
	for _, matched := range reply.Matched {
		result := kmsg.NewDeleteACLsResponseResult()
		for _, rule := range matched {
			one := kmsg.NewDeleteACLsResponseResultMatchingACL()
			one.ResourceType, one.ResourceName, one.ResourcePatternType =
				kmsg.ACLResourceType(rule.ResourceType), rule.ResourceName,
				kmsg.ACLResourcePatternType(rule.PatternType)
			one.Principal, one.Host, one.Operation, one.PermissionType =
				rule.Principal, rule.Host, kmsg.ACLOperation(rule.Operation),
				kmsg.ACLPermissionType(rule.PermissionType)
			result.MatchingACLs = append(result.MatchingACLs, one)
		}
		resp.Results = append(resp.Results, result)
	}
	return resp, nil
}
