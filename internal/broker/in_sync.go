package broker

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/replica/core"
)

// isrChanges sends AlterPartition requests (KIP-497, KIP-903). Changes that arrive while one is in flight are batched
// into the next.
type inSyncChanges struct {
	do    func(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	id    int32
	epoch func() int64

	mu      sync.Mutex
	pending map[kafka.TopicIDPartition]inSyncChange
	wake    chan struct{}
}

type inSyncChange struct {
	change core.AlterPartition
	done   func(core.AlterOutcome, core.LeaderAndISR)
}

func newInSyncChanges(id int32) *inSyncChanges {
	return &inSyncChanges{id: id, pending: map[kafka.TopicIDPartition]inSyncChange{}, wake: make(chan struct{}, 1)}
}

// AlterPartition queues an ISR change and later calls done with the result. It implements
// replica.Options.AlterPartition.
func (b *Broker) AlterPartition(topic kafka.UUID, change core.AlterPartition, done func(core.AlterOutcome, core.LeaderAndISR)) {
	b.inSync.add(kafka.TopicIDPartition{TopicID: topic, Partition: change.Partition}, inSyncChange{change, done})
}

// add queues a change unless one with a newer partition epoch is queued, as can happen when an obsolete change is
// retried.
func (c *inSyncChanges) add(place kafka.TopicIDPartition, change inSyncChange) {
	c.mu.Lock()
	if queued, ok := c.pending[place]; !ok || queued.change.PartitionEpoch <= change.change.PartitionEpoch {
		c.pending[place] = change
	}
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// maxISRChanges keeps a request within the controller's decoding limits.
const maxInSyncChanges = 1000

// take dequeues the changes for the next request.
func (c *inSyncChanges) take() map[kafka.TopicIDPartition]inSyncChange {
	c.mu.Lock()
	defer c.mu.Unlock()
	batch := map[kafka.TopicIDPartition]inSyncChange{}
	for place, change := range c.pending {
		if len(batch) == maxInSyncChanges {
			break
		}
		batch[place] = change
		delete(c.pending, place)
	}
	return batch
}

func (c *inSyncChanges) run(ctx context.Context) {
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
const inSyncTimeout = 10 * time.Second

// send sends one batch and completes its changes. Those missing from the response are retriable.
func (c *inSyncChanges) send(ctx context.Context, batch map[kafka.TopicIDPartition]inSyncChange) {
	limited, cancel := context.WithTimeout(ctx, inSyncTimeout)
	defer cancel()
	resp, err := c.do(limited, c.request(batch))
	if ctx.Err() != nil {
		return
	}
	if err == nil {
		if answer := resp.(*kmsg.AlterPartitionResponse); answer.ErrorCode == 0 {
			for _, topic := range answer.Topics {
				for _, p := range topic.Partitions {
					place := kafka.TopicIDPartition{TopicID: topic.TopidID, Partition: p.Partition}
					if one, ok := batch[place]; ok {
						delete(batch, place)
						one.done(core.AlterOutcomeOf(p.ErrorCode), core.LeaderAndISR{
							Leader: p.LeaderID, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch, ISR: p.ISR, Recovering: p.LeaderRecoveryState == 1,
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

func (c *inSyncChanges) request(batch map[kafka.TopicIDPartition]inSyncChange) *kmsg.AlterPartitionRequest {
	req := kmsg.NewPtrAlterPartitionRequest()
	req.BrokerID, req.BrokerEpoch = c.id, c.epoch()
	topics := map[kafka.UUID][]kmsg.AlterPartitionRequestTopicPartition{}
	for place, one := range batch {
		p := kmsg.NewAlterPartitionRequestTopicPartition()
		p.Partition, p.LeaderEpoch, p.PartitionEpoch = one.change.Partition, one.change.LeaderEpoch, one.change.PartitionEpoch
		for _, m := range one.change.NewISR {
			member := kmsg.NewAlterPartitionRequestTopicPartitionNewEpochISR()
			member.BrokerID, member.BrokerEpoch = m.ID, m.BrokerEpoch
			p.NewEpochISR = append(p.NewEpochISR, member)
			p.NewISR = append(p.NewISR, m.ID) // for versions before 3
		}
		topics[place.TopicID] = append(topics[place.TopicID], p)
	}
	for id, partitions := range topics {
		t := kmsg.NewAlterPartitionRequestTopic()
		t.TopicID, t.Partitions = id, partitions
		req.Topics = append(req.Topics, t)
	}
	return req
}
