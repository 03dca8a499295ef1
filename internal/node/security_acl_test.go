package node

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
)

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
func TestACLsAreSharedByBothListeners(t *testing.T) {
	t.Parallel()
	broker, controller := authorizedNode(t, &denyOne{})
	request := func(conn *rpc.Conn, req kmsg.Request) kmsg.Response {
		t.Helper()
		resp, err := conn.Request(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	for name, conn := range map[string]*rpc.Conn{"b": broker, "c": controller} {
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
