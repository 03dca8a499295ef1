package broker

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/replica/core"
)

// Thousands of simultaneous ISR changes are split into requests within the controller's limit, and all complete.
func TestISRChangesAreSplitIntoRequests(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c := newInSyncChanges(1)
	c.epoch = func() int64 { return 5 }
	const all = 2*maxInSyncChanges + 7
	largest, asked := 0, 0
	c.do = func(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
		n := 0
		for _, topic := range req.(*kmsg.AlterPartitionRequest).Topics {
			n += len(topic.Partitions)
		}
		largest, asked = max(largest, n), asked+n
		return nil, errors.New("no controller")
	}
	answered := 0
	for i := range int32(all) {
		c.add(kafka.TopicIDPartition{TopicID: kafka.UUID{1}, Partition: i}, inSyncChange{core.AlterPartition{Partition: i}, func(outcome core.AlterOutcome, _ core.LeaderAndISR) {
			if answered++; outcome != core.AlterRetriable {
				t.Errorf("outcome %v", outcome)
			}
			if answered == all {
				cancel()
			}
		}})
	}
	c.run(ctx)
	if answered != all || asked != all || largest > maxInSyncChanges {
		t.Errorf("%d of %d asked for, %d answered, %d in one request", asked, all, answered, largest)
	}
}

// Retrying an obsolete change does not displace a newer one, which would then never complete.
func TestALateRetryDisplacesNoChange(t *testing.T) {
	t.Parallel()
	c := newInSyncChanges(1)
	for _, epoch := range []int32{3, 4, 3} {
		c.add(kafka.TopicIDPartition{}, inSyncChange{change: core.AlterPartition{PartitionEpoch: epoch}})
	}
	if got := c.take()[kafka.TopicIDPartition{}].change; got.PartitionEpoch != 4 {
		t.Errorf("asked for %+v", got)
	}
}
