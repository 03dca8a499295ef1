package replication

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// While the only replica is stopped, Metadata returns LEADER_NOT_AVAILABLE, leader -1 and the next leader epoch.
// On restart it leads in the following epoch.
func TestPartitionIsLeaderlessUntilItsOnlyReplicaReturns(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.create("alone", []int32{2})
	was := c.led("alone", 2, 2)
	ask := func() kmsg.MetadataResponseTopicPartition {
		req := kmsg.NewPtrMetadataRequest()
		topic := kmsg.NewMetadataRequestTopic()
		topic.Topic = new("alone")
		req.Topics = append(req.Topics, topic)
		resp := must[*kmsg.MetadataResponse](c, 1, req)
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			t.Fatalf("metadata %+v", resp.Topics)
		}
		return resp.Topics[0].Partitions[0]
	}
	c.brokers[2].stop()
	c.state("alone", func(s state) bool { return s.leader == -1 })
	if p := ask(); p.ErrorCode != 5 || p.Leader != -1 || p.LeaderEpoch != was.epoch+1 {
		t.Errorf("without its broker: error %d, leader %d, leader epoch %d after %d", p.ErrorCode, p.Leader,
			p.LeaderEpoch, was.epoch)
	}
	c.brokers[2].Run(t)
	c.led("alone", 2, 2)
	if p := ask(); p.ErrorCode != 0 || p.Leader != 2 || p.LeaderEpoch != was.epoch+2 {
		t.Errorf("with its broker: error %d, leader %d, leader epoch %d after %d", p.ErrorCode, p.Leader, p.LeaderEpoch,
			was.epoch)
	}
}
