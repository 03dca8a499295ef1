package doctor

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestLagCountsAddedPartitionsThatAGroupIgnores(t *testing.T) {
	c := newCluster(t, 1)
	c.sh("stele topic create orders --partitions 1; echo a | stele produce orders")
	member := c.connect(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"), kgo.MetadataMaxAge(time.Hour))
	c.must(member.PollFetches(t.Context()).Err())
	c.must(member.CommitUncommittedOffsets(t.Context()))
	producer := c.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	_, err := kadm.NewClient(producer).CreatePartitions(t.Context(), 1, "orders")
	c.must(err)
	c.eventually(func() error {
		producer.ForceMetadataRefresh()
		return producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: 1}).FirstErr()
	})
	c.serves("/metrics", `stele_group_lag_records{group="g",topic="orders"} 1`)
}
