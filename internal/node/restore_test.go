package node

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A record that the controller cannot replay would stop it.
func TestInvalidRestoreRequestsAreRejected(t *testing.T) {
	t.Parallel()
	broker, _ := authorizedNode(t, &denyOne{})
	send := func(req kmsg.Request) int16 {
		resp, err := broker.Request(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		return resp.(*kmsg.DescribeClusterResponse).ErrorCode
	}
	topic := func(name string, id byte, epoch int32) kmsg.Request {
		return call.RestoreTopic.Request(extension.RestoreTopic{
			Name: name, Partitions: 1, ReplicationFactor: 1,
			Identity: &extension.RestoredTopic{ID: [16]byte{id}, LeaderEpoch: epoch},
		})
	}
	if code := send(topic("first", 7, 1)); code != 0 {
		t.Fatalf("a valid request: code %d", code)
	}
	for i, req := range []kmsg.Request{
		call.RestoreTopic.RawRequest("["), topic("t", 7, 1), topic("t", 0, 1), topic("t", 8, 0), topic("t", 8, 1<<31-1),
		call.Restore.RawRequest(`{"credentials":[{"user":"u","mechanism":1,"iterations":4096}]}`),
		call.Restore.RawRequest(fmt.Sprintf("{%*s}", 2<<20, "")),
	} {
		if code := send(req); code != kerr.InvalidRequest.Code {
			t.Errorf("request %d: got the code %d, want INVALID_REQUEST", i, code)
		}
	}
}
