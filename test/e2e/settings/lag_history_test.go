package settings

import (
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func (c *cluster) lagHistory(group string) (history extension.LagHistory, err error) {
	req := private.LagHistory.Request(group)
	resp, err := call[*kmsg.DescribeClusterResponse](c, req)
	if err == nil {
		err = json.Unmarshal(extension.TagCall.Get(&resp.UnknownTags), &history)
	}
	return history, err
}

func TestCoordinatorSamplesLagBeforeAnyoneAsksAndAppliesACLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, withAuthorizer, allowEveryone)
		c.Must(c.startWithTopic(1))
		c.coordinators()
		c.write(3, message{})
		commit := commitRequest("")
		c.Must(c.do(commit))
		advance(41)
		c.write(4, message{})
		advance(21)
		history, err := c.lagHistory(commit.Group)
		c.Must(err)
		if points := history.Points; len(points) < 3 || points[len(points)-1].Records != points[0].Records+4 {
			t.Fatalf("got %+v, want a point every 20 s, and 4 more records in the last than in the first", points)
		}

		c.Must(c.do(denyRequest(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationAll, "10.0.0.0")))
		advance(1)
		if history, err = c.lagHistory(commit.Group); err != nil || !history.Denied || len(history.Points) > 0 {
			t.Errorf("without DESCRIBE on the topic: got %+v and %v, want Denied and no points", history, err)
		}
		c.Must(c.do(denyRequest(kmsg.ACLResourceTypeGroup, commit.Group, kmsg.ACLOperationAll, "10.0.0.0")))
		advance(1)
		if _, err = c.lagHistory(commit.Group); !errors.Is(err, kerr.GroupAuthorizationFailed) {
			t.Errorf("without DESCRIBE on the group: got %v, want GROUP_AUTHORIZATION_FAILED", err)
		}
	})
}
