package isolation

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

var inRacks = []string{"broker.rack=rack{id}", "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"}

// readFromVictim returns a franz-go consumer that has read a partition of the controller's node from a follower, the victim.
func (c *cluster) readFromVictim() (reader *kgo.Client, partition int32) {
	partition = c.ledBy(c.controller, "orders")
	reader = c.NewClient(kgo.Rack(fmt.Sprint("rack", c.victim)),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {partition: kgo.NewOffset().AtStart()}}))
	c.Must(c.readUpTo(reader, records-1))
	return reader, partition
}

func (c *cluster) readUpTo(reader *kgo.Client, offset int64) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), 20*time.Second)
	defer cancel()
	last := int64(-1)
	for last < offset && ctx.Err() == nil {
		reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) { last = r.Offset })
	}
	return harness.Expect(last == offset, "want the record at offset %d within 20 seconds, got up to %d", offset, last)
}

func TestAConsumerLeavesAFollowerThatIsCutOff(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		reader, partition := c.readFromVictim()
		c.cutOff(c.victim)
		c.Must(c.connect(c.controller).produce("orders", partition, -1, producer{}, "new"))
		c.Must(c.readUpTo(reader, records))
	}, inRacks...)
}

func TestAConsumerAtAFollowerLearnsThatItsNextRecordWasDeleted(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		reader, partition := c.readFromVictim()
		reader.PauseFetchTopics("orders")
		time.Sleep(10 * time.Second) // its last Fetch returns
		leader := c.connect(c.controller)
		c.Must(leader.produce("orders", partition, -1, producer{}, "deleted"))
		c.Must(leader.produce("orders", partition, -1, producer{}, "kept"))
		c.Must(leader.deleteRecords(partition, records+1))
		reader.ResumeFetchTopics("orders")
		c.Must(c.readUpTo(reader, records+1))
	}, inRacks...)
}
