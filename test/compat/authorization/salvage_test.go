package authorization

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
)

func TestSalvageNeedsPermissionsOnTheClusterAndTheTopic(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	const request = `{"topic":"secret","execute":true}`
	c.expect("bob", "", call.Salvage.RawRequest(request), kerr.ClusterAuthorizationFailed)
	c.allow("bob", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("bob", "", call.Salvage.RawRequest(request), kerr.TopicAuthorizationFailed)
	c.allow("bob", onTopic(kmsg.ACLOperationDelete), "*")
	c.expect("bob", "", call.Salvage.RawRequest(request), nil)
	c.expect("bob", "", call.Salvage.RawRequest("["), kerr.InvalidRequest)
}
