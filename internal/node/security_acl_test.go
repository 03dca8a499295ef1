package node

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/wire"
)

// securityAuthorization covers the SCRAM, ACL and delegation token APIs on both listener types. Token requests on
// unauthenticated listeners are rejected before authorization.
func securityAuthorization() []authorizationCase {
	alter, describe := []denial{{security.Alter, onCluster}}, []denial{{security.Describe, onCluster}}
	rejected, noTokens := kerr.ClusterAuthorizationFailed, kerr.DelegationTokenRequestNotAllowed
	return []authorizationCase{
		{"DescribeAcls", func() kmsg.Request { return aclFilter(1) }, func(r kmsg.Response) int16 {
			return r.(*kmsg.DescribeACLsResponse).ErrorCode
		}, describe, rejected},
		{"CreateAcls", func() kmsg.Request { return aclRule("t") }, func(r kmsg.Response) int16 {
			return r.(*kmsg.CreateACLsResponse).Results[0].ErrorCode
		}, alter, rejected},
		{"DeleteAcls", func() kmsg.Request { return aclRemoval("nothing") }, func(r kmsg.Response) int16 {
			return r.(*kmsg.DeleteACLsResponse).Results[0].ErrorCode
		}, alter, rejected},
		{"DescribeUserScramCredentials",
			func() kmsg.Request { return kmsg.NewPtrDescribeUserSCRAMCredentialsRequest() },
			func(r kmsg.Response) int16 { return r.(*kmsg.DescribeUserSCRAMCredentialsResponse).ErrorCode }, describe,
			rejected},
		{"AlterUserScramCredentials", func() kmsg.Request {
			req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
			req.Deletions = append(req.Deletions,
				kmsg.AlterUserSCRAMCredentialsRequestDeletion{Name: "u", Mechanism: 1})
			return req
		}, func(r kmsg.Response) int16 {
			return r.(*kmsg.AlterUserSCRAMCredentialsResponse).Results[0].ErrorCode
		}, alter, rejected},
		{"UnregisterController", func() kmsg.Request {
			req := kmsg.NewPtrUnregisterControllerRequest()
			req.ControllerID = 99
			return req
		}, func(r kmsg.Response) int16 { return r.(*kmsg.UnregisterControllerResponse).ErrorCode }, alter, rejected},
		{"CreateDelegationToken", func() kmsg.Request { return kmsg.NewPtrCreateDelegationTokenRequest() },
			func(r kmsg.Response) int16 { return r.(*kmsg.CreateDelegationTokenResponse).ErrorCode }, nil, noTokens},
		{"RenewDelegationToken", func() kmsg.Request { return kmsg.NewPtrRenewDelegationTokenRequest() },
			func(r kmsg.Response) int16 { return r.(*kmsg.RenewDelegationTokenResponse).ErrorCode }, nil, noTokens},
		{"ExpireDelegationToken", func() kmsg.Request { return kmsg.NewPtrExpireDelegationTokenRequest() },
			func(r kmsg.Response) int16 { return r.(*kmsg.ExpireDelegationTokenResponse).ErrorCode }, nil, noTokens},
		{"DescribeDelegationToken", func() kmsg.Request { return kmsg.NewPtrDescribeDelegationTokenRequest() },
			func(r kmsg.Response) int16 { return r.(*kmsg.DescribeDelegationTokenResponse).ErrorCode }, nil, noTokens},
	}
}

func aclFilter(kind kmsg.ACLResourceType) *kmsg.DescribeACLsRequest {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourcePatternType, req.Operation, req.PermissionType = kind, 1, 1, 1
	return req
}

func aclRule(topics ...string) *kmsg.CreateACLsRequest {
	req := kmsg.NewPtrCreateACLsRequest()
	for _, topic := range topics {
		one := kmsg.NewCreateACLsRequestCreation()
		one.ResourceType, one.ResourceName, one.Principal, one.Host, one.Operation, one.PermissionType =
			2, topic, "User:a", "*", 3, 3
		req.Creations = append(req.Creations, one)
	}
	return req
}

func aclRemoval(topic string) *kmsg.DeleteACLsRequest {
	req := kmsg.NewPtrDeleteACLsRequest()
	one := kmsg.NewDeleteACLsRequestFilter()
	one.ResourceType, one.ResourceName, one.ResourcePatternType, one.Operation, one.PermissionType = 2, &topic, 1, 1, 1
	req.Filters = append(req.Filters, one)
	return req
}

// ACLs created on one listener are visible on the other, an invalid ACL fails alone, an invalid filter closes the
// connection, and DeleteAcls returns the deleted ACLs.
func TestM054_acls_over_the_wire(t *testing.T) {
	t.Parallel()
	broker, controller := authorizedNode(t, &denyOne{})
	request := func(conn *wire.Conn, req kmsg.Request) kmsg.Response {
		t.Helper()
		resp, err := conn.Request(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	for name, conn := range map[string]*wire.Conn{"b": broker, "c": controller} {
		made := request(conn, aclRule(name, "")).(*kmsg.CreateACLsResponse)
		if len(made.Results) != 2 || made.Results[0].ErrorCode != 0 ||
			made.Results[1].ErrorCode != kerr.InvalidRequest.Code {
			t.Errorf("made: %+v", made.Results)
		}
	}
	seen := request(controller, aclFilter(2)).(*kmsg.DescribeACLsResponse)
	if seen.ErrorCode != 0 || len(seen.Resources) != 2 || seen.Resources[0].ResourceName != "b" ||
		len(seen.Resources[0].ACLs) != 1 || seen.Resources[0].ACLs[0].Principal != "User:a" {
		t.Errorf("seen: %+v", seen)
	}
	gone := request(broker, aclRemoval("c")).(*kmsg.DeleteACLsResponse)
	if len(gone.Results) != 1 || len(gone.Results[0].MatchingACLs) != 1 ||
		gone.Results[0].MatchingACLs[0].ResourceName != "c" {
		t.Errorf("gone: %+v", gone)
	}
	if seen := request(controller, aclFilter(2)).(*kmsg.DescribeACLsResponse); len(seen.Resources) != 1 {
		t.Errorf("left: %+v", seen)
	}
	unknown := aclRule("t")
	unknown.Creations[0].Operation = 0
	if _, err := broker.Request(t.Context(), unknown); err == nil {
		t.Error("a rule with an unknown element is answered")
	}
	if _, err := controller.Request(t.Context(), aclFilter(0)); err == nil {
		t.Error("a filter with an unknown element is answered")
	}
}
