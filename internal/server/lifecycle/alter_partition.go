package broker

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// isrChanges sends AlterPartition requests (KIP-497, KIP-903). Changes that arrive while one is in flight are batched
// into the next.
type isrChanges struct {
	do    func(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	id    int32
	epoch func() int64

	mu      sync.Mutex
	pending map[kafka.TopicIDPartition]isrChange
	wake    chan struct{}
}

type isrChange struct {
	change core.AlterPartition
	done   func(core.AlterOutcome, core.LeaderAndISR)
}

func newISRChanges(id int32) *isrChanges {
	return &isrChanges{id: id, pending: map[kafka.TopicIDPartition]isrChange{}, wake: make(chan struct{}, 1)}
}

// AlterPartition queues an ISR change and later calls done with the result. It implements
// replica.Options.AlterPartition.
func (b *Broker) AlterPartition(
	topic kafka.UUID, change core.AlterPartition, done func(core.AlterOutcome, core.LeaderAndISR),
) {
	b.inSync.add(kafka.TopicIDPartition{TopicID: topic, Partition: change.Partition}, isrChange{change, done})
}

// add queues a change unless one with a newer partition epoch is queued, as can happen when an obsolete change is
// retried.
func (c *isrChanges) add(key kafka.TopicIDPartition, change isrChange) {
	c.mu.Lock()
	if queued, ok := c.pending[key]; !ok || queued.change.PartitionEpoch <= change.change.PartitionEpoch {
		c.pending[key] = change
	}
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// maxISRChanges keeps a request within the controller's decoding limits.
const maxISRChanges = 1000

// take dequeues the changes for the next request.
func (c *isrChanges) take() map[kafka.TopicIDPartition]isrChange {
	c.mu.Lock()
	defer c.mu.Unlock()
	batch := map[kafka.TopicIDPartition]isrChange{}
	for key, change := range c.pending {
		if len(batch) == maxISRChanges {
			break
		}
		batch[key] = change
		delete(c.pending, key)
	}
	return batch
}

func (c *isrChanges) run(ctx context.Context) {
	for {
		select {
		case <-c.wake:
		case <-ctx.Done():
			return
		}
		for batch := c.take(); len(batch) > 0 && ctx.Err() == nil; batch = c.take() {
			c.send(ctx, batch)
		}
	}
}

// alterPartitionTimeout limits one request. Its changes are then retried if still current.
const alterPartitionTimeout = 10 * time.Second

// send sends one batch and completes its changes. Those missing from the response are retriable.
func (c *isrChanges) send(ctx context.Context, batch map[kafka.TopicIDPartition]isrChange) {
	limited, cancel := context.WithTimeout(ctx, alterPartitionTimeout)
	defer cancel()
	resp, err := c.do(limited, c.request(batch))
	if ctx.Err() != nil {
		return
	}
	if err == nil {
		if response := resp.(*kmsg.AlterPartitionResponse); response.ErrorCode == 0 {
			for _, topic := range response.Topics {
				for _, p := range topic.Partitions {
					key := kafka.TopicIDPartition{TopicID: topic.TopidID, Partition: p.Partition}
					if one, ok := batch[key]; ok {
						delete(batch, key)
						one.done(core.AlterOutcomeOf(p.ErrorCode), core.LeaderAndISR{
							Leader: p.LeaderID, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch,
							ISR: p.ISR, Recovering: p.LeaderRecoveryState == 1,
						})
					}
				}
			}
		}
	}
	for _, one := range batch {
		one.done(core.AlterRetriable, core.LeaderAndISR{})
	}
}

func (c *isrChanges) request(batch map[kafka.TopicIDPartition]isrChange) *kmsg.AlterPartitionRequest {
	req := kmsg.NewPtrAlterPartitionRequest()
	req.BrokerID, req.BrokerEpoch = c.id, c.epoch()
	topics := map[kafka.UUID][]kmsg.AlterPartitionRequestTopicPartition{}
	for key, one := range batch {
		p := kmsg.NewAlterPartitionRequestTopicPartition()
		p.Partition, p.LeaderEpoch, p.PartitionEpoch =
			one.change.Partition, one.change.LeaderEpoch, one.change.PartitionEpoch
		for _, m := range one.change.NewISR {
			member := kmsg.NewAlterPartitionRequestTopicPartitionNewEpochISR()
			member.BrokerID, member.BrokerEpoch = m.ID, m.BrokerEpoch
			p.NewEpochISR = append(p.NewEpochISR, member)
			p.NewISR = append(p.NewISR, m.ID) // for versions before 3
		}
		topics[key.TopicID] = append(topics[key.TopicID], p)
	}
	for id, partitions := range topics {
		t := kmsg.NewAlterPartitionRequestTopic()
		t.TopicID, t.Partitions = id, partitions
		req.Topics = append(req.Topics, t)
	}
	return req
}
