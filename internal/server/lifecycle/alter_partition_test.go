package lifecycle

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// Thousands of simultaneous ISR changes are split into requests within the controller's limit, and all complete.
func TestISRChangesAreSplitIntoRequests(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c := newISRChanges(1)
	c.epoch = func() int64 { return 5 }
	const all = 2*maxISRChanges + 7
	largest, requested := 0, 0
	c.do = func(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
		n := 0
		for _, topic := range req.(*kmsg.AlterPartitionRequest).Topics {
			n += len(topic.Partitions)
		}
		largest, requested = max(largest, n), requested+n
		return nil, errors.New("no controller")
	}
	lastResponse := 0
	for i := range int32(all) {
		c.add(kafka.TopicIDPartition{TopicID: kafka.UUID{1}, Partition: i}, isrChange{partitionstate.AlterPartition{Partition: i},
			func(outcome partitionstate.AlterOutcome, _ partitionstate.LeaderAndISR) {
				if lastResponse++; outcome != partitionstate.AlterRetriable {
					t.Errorf("outcome %v", outcome)
				}
				if lastResponse == all {
					cancel()
				}
			}})
	}
	c.run(ctx)
	if lastResponse != all || requested != all || largest > maxISRChanges {
		t.Errorf("%d of %d asked for, %d answered, %d in one request", requested, all, lastResponse, largest)
	}
}

// Retrying an obsolete change does not displace a newer one, which would then never complete.
func TestALateRetryDisplacesNoChange(t *testing.T) {
	t.Parallel()
	c := newISRChanges(1)
	for _, epoch := range []int32{3, 4, 3} {
		c.add(kafka.TopicIDPartition{}, isrChange{change: partitionstate.AlterPartition{PartitionEpoch: epoch}})
	}
	batch, _ := c.queue.Take()
	if got := batch[kafka.TopicIDPartition{}].change; got.PartitionEpoch != 4 {
		t.Errorf("asked for %+v", got)
	}
}
