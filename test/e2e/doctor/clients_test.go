package doctor

import (
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

func TestWritesWhoseReplicationTimesOutCountAsTraffic(t *testing.T) {
	c := newCluster(t, 2)
	c.sh("stele topic create slow --replication-factor 2")
	c.assign("slow", 1, "1,2")
	c.retry("stele partition elect --all")
	batch := record.NewBuilder(record.BuilderOptions{})
	c.must(batch.Append(time.Now().UnixMilli(), nil, make([]byte, 500_000), nil))
	// No follower can fetch a batch within a timeout of 0.
	req := &kmsg.ProduceRequest{Version: 9, Acks: -1, Topics: []kmsg.ProduceRequestTopic{
		{Topic: "slow", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.Bytes()}}},
	}}
	socket, err := net.Dial("tcp", c.nodes[0].Addr)
	c.must(err)
	defer socket.Close()
	conn := &harness.Conn{Conn: socket, ClientID: "impatient"}
	c.eventually(func() error {
		resp, err := conn.Request(req)
		c.must(err)
		code := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode
		return harness.Expect(code == kerr.RequestTimedOut.Code, "got the error code %d, want REQUEST_TIMED_OUT", code)
	})
	c.prints("stele clients --topic slow --client-id impatient", "REQUEST_TIMED_OUT", "500.1 kB")
}

// The client stops after its first heartbeat, so that single failure must be enough.
func TestDoctorNamesAShareConsumerThatUsesTheIDOfAConsumerGroup(t *testing.T) {
	const cause = "billing is not a share group but a"
	c := newCluster(t, 1)
	c.sh("stele topic create jobs && echo job | stele produce jobs")
	c.sh("stele consume jobs --group billing --from earliest --stop-at-end")
	conn := harness.MustDial(t, c.nodes[0].Addr, "worker", waitTimeout)
	resp, err := conn.Request(&kmsg.ShareGroupHeartbeatRequest{
		Version: 1, GroupID: "billing", MemberID: "worker-1", SubscribedTopicNames: []string{"jobs"},
	})
	c.must(err)
	rejection := resp.(*kmsg.ShareGroupHeartbeatResponse)
	if rejection.ErrorCode != kerr.GroupIDNotFound.Code {
		t.Fatalf("got the error code %d, want GROUP_ID_NOT_FOUND", rejection.ErrorCode)
	}
	c.must(contains(*rejection.ErrorMessage, cause))
	c.prints("stele doctor | tr -s ' \n' ' '", cause, "a group.id of its own")
}
