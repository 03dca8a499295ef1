package authorization

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
)

func TestEveryPrivateCallIsDeniedOrFilteredWithoutACLs(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.deleteAs("admin", "secret")
	// These calls respond with what the client may see.
	filtered := []*call.Spec{call.NodeStatus.Spec, call.Activity.Spec, call.DeletedTopics.Spec, call.MirrorStatus.Spec}
	denials := []error{kerr.ClusterAuthorizationFailed, kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed}
	for _, spec := range call.All() {
		body := "null"
		if spec == call.Leaderless.Spec {
			body = `"open"` // the name is validated first
		}
		for _, scope := range []wire.Scope{wire.ScopeBroker, wire.ScopeController} {
			resp, err := c.send(scope, "alice", "", spec.RawRequest(body))
			if err != nil {
				t.Fatal(err)
			}
			err = firstError(resp)
			result := string(extension.TagCall.Get(&resp.(*kmsg.DescribeClusterResponse).UnknownTags))
			if scope == wire.ScopeBroker && slices.Contains(filtered, spec) {
				for _, hidden := range []string{`"secret"`, `"open"`, "User:admin"} {
					if err != nil || strings.Contains(result, hidden) {
						t.Errorf("%s: got %s and %v, want a result without %s", spec.Name, result, err, hidden)
					}
				}
			} else if !slices.Contains(denials, err) || result != "" {
				t.Errorf("%s on listener type %v: got %q and %v, want only a denial", spec.Name, scope, result, err)
			}
		}
	}
}

func TestAnUnknownPrivateCallIsRejected(t *testing.T) {
	t.Parallel()
	unknown := &call.Spec{Name: "OfALaterRelease"}
	newTenants(t).expect("admin", "", unknown.RawRequest("{}"), kerr.UnsupportedVersion)
}
