package authorization

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestSalvageNeedsPermissionsOnTheClusterAndTheTopic(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	const request = `{"topic":"secret","execute":true}`
	c.expect("bob", "", clusterField(extension.TagSalvage, request), kerr.ClusterAuthorizationFailed)
	c.allow("bob", grant{op: kmsg.ACLOperationAlter, kind: kmsg.ACLResourceTypeCluster}, "*")
	c.expect("bob", "", clusterField(extension.TagSalvage, request), kerr.TopicAuthorizationFailed)
	c.allow("bob", onTopic(kmsg.ACLOperationDelete), "*")
	c.expect("bob", "", clusterField(extension.TagSalvage, request), nil)
	c.expect("bob", "", clusterField(extension.TagSalvage, "["), kerr.InvalidRequest)
}
