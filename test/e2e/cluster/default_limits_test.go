package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// smallNode starts one node whose default limits are those for so many bytes of memory, with the topic customer-orders.
func smallNode(t *testing.T, memory int64, partitions int) *cluster {
	tr := newCluster(t)
	tr.options = map[int]node.Options{1: {MemoryLimit: memory, FS: vfs.NewMem()}}
	tr.startWith([]string{"controller.quorum.voters=", "group.initial.rebalance.delay.ms=0"}, 1)
	tr.ok("topic", "create", "customer-orders", "--partitions", fmt.Sprint(partitions))
	return tr
}

// A job that runs every five minutes leaves 2,016 groups behind before the first of them expires. They must fit
// 512 MiB beside 100 other groups. The default limit is in proportion to the memory, so the test takes a quarter of each.
func TestAWeekOfOneTimeGroupsFitsAndNeverStopsExistingGroups(t *testing.T) {
	const established, week, partitions = 100 / 4, 2016 / 4, 200
	client := harness.Client(t, smallNode(t, (512/4)<<20, partitions).nodes[1])
	var offsets kadm.Offsets
	for p := range int32(partitions) {
		offsets.AddOffset("customer-orders", p, 1, -1)
	}
	commit := func(group string) error { return kadm.NewClient(client).CommitAllOffsets(t.Context(), group, offsets) }
	for i := range established {
		harness.Until(t, "a group has committed", func() bool { return commit(fmt.Sprint("service-", i)) == nil })
	}
	runs := 0
	for runs < 2*week && commit(fmt.Sprintf("nightly-export-%036d", runs)) == nil {
		runs++
	}
	t.Logf("%d runs fit", runs)
	if runs < week || runs == 2*week {
		t.Errorf("%d runs fit, want at least %d, and then a limit", runs, week)
	}
	for i := range established {
		req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		req.Group, req.MemberID, req.RebalanceTimeoutMillis = fmt.Sprint("service-", i), "member", 30_000
		req.SubscribedTopicNames, req.Topics = []string{"customer-orders"}, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		resp, err := req.RequestWith(t.Context(), client)
		if err != nil || resp.ErrorCode != 0 {
			t.Fatalf("%s got %+v and %v, want a member", req.Group, resp, err)
		}
	}
}

func TestAThousandProducersOn256PartitionsFitOneGiB(t *testing.T) {
	const producers, partitions = 1000, 256
	n := smallNode(t, 1<<30, partitions).nodes[1]
	harness.Until(t, "the broker has the topic", func() bool {
		_, ok := n.Image().Topic("customer-orders")
		return ok
	})
	conn := harness.Connect(t.Context(), t, n.Addr("PLAINTEXT").String(), "producers")
	for id := range int64(producers) {
		batch := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: id}})
		_ = batch.Append(time.Now().UnixMilli(), nil, nil, nil) // a small record always fits
		records := batch.Bytes()
		topic := kmsg.ProduceRequestTopic{Topic: "customer-orders"}
		for p := range int32(partitions) {
			topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: p, Records: records})
		}
		req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{topic}}
		resp, err := conn.Request(t.Context(), harness.AtMost(req, 9))
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range resp.(*kmsg.ProduceResponse).Topics[0].Partitions {
			if p.ErrorCode != 0 {
				t.Fatalf("producer %d got %v, want all %d to be accepted", id, kerr.ErrorForCode(p.ErrorCode), producers)
			}
		}
	}
}
