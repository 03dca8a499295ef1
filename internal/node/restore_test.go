package node

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// A record that the controller cannot replay would stop it.
func TestInvalidRestoreRequestsAreRejected(t *testing.T) {
	t.Parallel()
	broker, _ := authorizedNode(t, &denyOne{})
	send := func(name, field string) int16 {
		req := kmsg.NewPtrCreateTopicsRequest()
		req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}
		extension.TagRestore.Set(&req.UnknownTags, []byte(field))
		resp, err := broker.Request(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		return resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode
	}
	identity := func(name string, id byte, epoch int32) string {
		field, _ := json.Marshal(extension.Restore{Topics: map[string]extension.RestoredTopic{name: {ID: [16]byte{id},
			LeaderEpoch: epoch}}})
		return string(field)
	}
	if code := send("first", identity("first", 7, 1)); code != 0 {
		t.Fatalf("a valid request: code %d", code)
	}
	for _, field := range []string{
		"[", identity("t", 7, 1), identity("t", 0, 1), identity("t", 8, 0), identity("t", 8, 1<<31-1),
		`{"credentials":[{"user":"u","mechanism":1,"iterations":4096}]}`, fmt.Sprintf("{%*s}", 2<<20, ""),
	} {
		if code := send("t", field); code != kerr.InvalidRequest.Code {
			t.Errorf("%.80s: code %d", field, code)
		}
	}
}
