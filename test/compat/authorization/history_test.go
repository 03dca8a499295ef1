package authorization

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

func TestStoredChangesNeedReadOnTheEventsTopic(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	seesSecret := func(user string) bool {
		resp := c.expect(user, "", call.History.RawRequest("{}"), nil).(*kmsg.DescribeClusterResponse)
		return strings.Contains(string(extension.TagCall.Get(&resp.UnknownTags)), `"secret"`)
	}
	harness.Until(t, "the creation of the topic in the history", func() bool { return seesSecret("admin") })
	c.allow("alice", onCluster(describe), "")
	if seesSecret("alice") {
		t.Error("the history names a topic that alice may not describe")
	}
	c.allow("alice", onTopic(read), events.Topic)
	if !seesSecret("alice") {
		t.Error("want the changes for a user who may fetch the events topic")
	}
}
