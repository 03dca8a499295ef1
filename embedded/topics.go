package embedded

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Topic describes a topic to create.
type Topic struct {
	Name string
	// Partitions is the number of partitions; 0 means num.partitions, which defaults to 1.
	Partitions int32
	// ReplicationFactor is the number of replicas; 0 means default.replication.factor.
	ReplicationFactor int16
	// Configs are topic settings by their Kafka names, such as "cleanup.policy".
	Configs map[string]string
	// Records are written to the new topic, as by Produce.
	Records []Record
}

// Record is a record to write. A nil Key or Value is null.
type Record struct {
	Partition  int32
	Key, Value []byte
	// Timestamp is the record's create time; the zero value means now.
	Timestamp time.Time
}

// CreateTopic creates a topic, waits until its partitions have leaders, and writes its records. It fails if the topic
// exists.
func (c *Cluster) CreateTopic(ctx context.Context, t Topic) error {
	return c.do(func() error { return c.createTopic(ctx, t) })
}

func (c *Cluster) createTopic(ctx context.Context, t Topic) error {
	configs := map[string]*string{}
	for name, value := range t.Configs {
		configs[name] = &value
	}
	err := c.withClient(func(client *kgo.Client) error {
		created, err := kadm.NewClient(client).CreateTopic(ctx, cmp.Or(t.Partitions, -1),
			cmp.Or(t.ReplicationFactor, -1), configs, t.Name)
		return withMessage(err, created.ErrMessage)
	})
	if err == nil {
		err = c.awaitLeaders(ctx, t.Name)
	}
	if err != nil {
		return fmt.Errorf("create topic %q: %w", t.Name, err)
	}
	return c.produce(ctx, t.Name, t.Records)
}

// createInternalTopics makes the brokers create the coordinators' topics now. Otherwise the first group would wait for
// its client's retry, and none could start while a broker is stopped.
func (c *Cluster) createInternalTopics(ctx context.Context) error {
	err := c.withClient(func(client *kgo.Client) error {
		for keyType := range int8(3) { // group, transaction, share; the key has the form that the last one needs
			req := kmsg.NewPtrFindCoordinatorRequest()
			req.CoordinatorType, req.CoordinatorKeys = keyType, []string{"embedded:" + kafka.ZeroUUID.String() + ":0"}
			if _, err := client.SeedBrokers()[0].Request(ctx, req); err != nil {
				return err
			}
		}
		return nil
	})
	for _, topic := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic} {
		if err == nil {
			err = c.awaitLeaders(ctx, topic)
		}
	}
	return err
}

func withMessage(err error, message string) error {
	if err == nil || message == "" {
		return err
	}
	return fmt.Errorf("%s (%w)", message, err)
}

// Produce writes records in order, with acks=all. Each gets a batch of its own, so Truncate can end the log after any of
// them; use a Kafka client to write many records quickly.
func (c *Cluster) Produce(ctx context.Context, topic string, records ...Record) error {
	return c.do(func() error { return c.produce(ctx, topic, records) })
}

func (c *Cluster) produce(ctx context.Context, topic string, records []Record) error {
	if len(records) == 0 {
		return nil
	}
	for _, r := range records {
		if _, _, err := c.leader(topic, r.Partition); err != nil {
			return err
		}
	}
	return c.withClient(func(client *kgo.Client) error {
		for i, r := range records {
			sent := &kgo.Record{Topic: topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}
			if err := client.ProduceSync(ctx, sent).FirstErr(); err != nil {
				return fmt.Errorf("produce record %d to %s-%d: %w", i, topic, r.Partition, err)
			}
		}
		return nil
	}, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.DisableIdempotentWrite(),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.RecordRetries(3))
}

// Leader returns the ID of the broker that leads a partition. It fails if the partition does not exist or has no leader.
func (c *Cluster) Leader(topic string, partition int32) (broker int32, err error) {
	err = c.do(func() error {
		broker, _, err = c.leader(topic, partition)
		return err
	})
	return broker, err
}

func (c *Cluster) leader(topic string, partition int32) (int32, *metadata.Partition, error) {
	state, err := c.partition(topic, partition)
	if err != nil {
		return -1, nil, err
	}
	if state.Leader == metadata.NoLeader {
		return -1, state, fmt.Errorf("%s-%d has no leader; restart one of the brokers %v", topic, partition,
			state.Replicas)
	}
	return state.Leader, state, nil
}

// partition returns the newest state of a partition that a running broker knows.
func (c *Cluster) partition(topic string, partition int32) (*metadata.Partition, error) {
	var newest *metadata.Image
	for _, m := range c.running() {
		if image := m.node.Image(); newest == nil || image.Offset() > newest.Offset() {
			newest = image
		}
	}
	if newest == nil {
		return nil, errNoBroker
	}
	state, ok := newest.Partition(topic, partition)
	if !ok {
		return nil, fmt.Errorf("partition %s-%d does not exist", topic, partition)
	}
	return state, nil
}

// awaitTimeout ends a wait whose context has no deadline, so that a test fails with the cause instead of hanging.
const awaitTimeout = time.Minute

// await waits until check passes for the metadata of every running broker.
func (c *Cluster) await(ctx context.Context, check func(*metadata.Image) error) error {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for _, m := range c.running() {
		for err := check(m.node.Image()); err != nil; err = check(m.node.Image()) {
			for _, other := range c.members {
				if failure := other.failure.Load(); failure != nil {
					return *failure
				}
			}
			select {
			case <-ctx.Done():
				return errors.Join(err, ctx.Err())
			case <-tick.C:
			}
		}
	}
	return nil
}

// awaitBrokers waits until the running brokers agree that exactly they are live, each in its current incarnation.
func (c *Cluster) awaitBrokers(ctx context.Context) error {
	return c.await(ctx, func(image *metadata.Image) error {
		for _, m := range c.brokers() {
			b, known := image.Broker(m.id)
			live := known && !b.Fenced
			if (m.node == nil && live) || (m.node != nil && (!live || b.Epoch != m.node.BrokerEpoch())) {
				return fmt.Errorf("the metadata does not show the state of broker %d yet", m.id)
			}
		}
		return nil
	})
}

// awaitLeaders waits until all partitions of a topic have a leader, and their running replicas are in sync.
func (c *Cluster) awaitLeaders(ctx context.Context, topic string) error {
	return c.await(ctx, func(image *metadata.Image) error {
		t, ok := image.Topic(topic)
		if !ok {
			return fmt.Errorf("topic %q is not in the metadata yet", topic)
		}
		for _, p := range t.Partitions().All() {
			if err := c.inSync(topic, p); err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *Cluster) inSync(topic string, p *metadata.Partition) error {
	if p.Leader == metadata.NoLeader {
		return fmt.Errorf("%s-%d has no leader", topic, p.ID)
	}
	for _, id := range p.Replicas {
		if c.members[id].node != nil && !slices.Contains(p.ISR, id) {
			return fmt.Errorf("broker %d is not in the ISR of %s-%d", id, topic, p.ID)
		}
	}
	return nil
}
