package authorization

import (
	"errors"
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
	filtered := []*call.Spec{
		call.NodeStatus.Spec, call.Activity.Spec, call.DeletedTopics.Spec, call.ForecastDeletion.Spec, call.MirrorStatus.Spec,
		call.SchemaRegistry.Spec,
	}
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

func TestEveryPrivateCallRejectsMalformedAndOversizedBodies(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	for _, spec := range call.All() {
		for name, body := range map[string]string{
			"no body":           "",
			"truncated JSON":    `{"topic":`,
			"binary data":       "\x00\xff\xfe",
			"two values":        "null null",
			"the wrong type":    "[1e999]",
			"deep nesting":      strings.Repeat("[", min(spec.MaxBytes, 100_000)),
			"one byte too many": "null" + strings.Repeat(" ", spec.MaxBytes-len("null")+1),
		} {
			resp, err := c.send(wire.ScopeBroker, "admin", "", spec.RawRequest(body))
			if exceedsRequestMemory := len(body) > 1<<20; exceedsRequestMemory && err != nil {
				continue // the listener closes the connection before it decodes such a request
			}
			if err != nil {
				t.Errorf("%s with %s: got %v, want a response", spec.Name, name, err)
			} else if err := firstError(resp); !errors.Is(err, kerr.InvalidRequest) {
				t.Errorf("%s with %s: got %v, want INVALID_REQUEST", spec.Name, name, err)
			}
		}
	}
}
