package embedded

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/storage/log"
)

func (c *Cluster) broker(id int32) (*member, error) {
	if id < 1 || int(id) >= len(c.members) {
		return nil, fmt.Errorf("broker %d does not exist; the IDs are 1 to %d", id, len(c.members)-1)
	}
	return c.members[id], nil
}

// Stop shuts a broker down after it has handed over its partitions, as in a rolling restart. It returns when the other
// brokers know the new leaders. Stopping a stopped broker does nothing.
func (c *Cluster) Stop(ctx context.Context, broker int32) error {
	return c.stop(ctx, broker, (*node.Node).Stop)
}

// Kill is like Stop, but closes the broker's connections while it still leads its partitions, as a crash would. The
// broker keeps its records.
func (c *Cluster) Kill(ctx context.Context, broker int32) error {
	return c.stop(ctx, broker, (*node.Node).Kill)
}

func (c *Cluster) stop(ctx context.Context, broker int32, how func(*node.Node)) error {
	return c.do(func() error {
		m, err := c.broker(broker)
		if err == nil {
			err = m.stop(how)
		}
		if err != nil {
			return err
		}
		return c.awaitBrokers(ctx)
	})
}

// Restart starts a broker with its data and address, after stopping it if it runs. It returns when the broker serves
// clients. Its replicas may still be catching up, and leaderships that have moved do not return; see MoveLeader.
func (c *Cluster) Restart(ctx context.Context, broker int32) error {
	return c.do(func() error {
		m, err := c.broker(broker)
		if err == nil {
			err = m.stop((*node.Node).Stop)
		}
		if err == nil {
			err = m.start(ctx)
		}
		if err != nil {
			return err
		}
		return c.awaitBrokers(ctx)
	})
}

// MoveLeader makes a broker the leader of a partition, in a new leader epoch and without losing records. The broker must
// be running and have a replica. It does nothing if the broker leads already.
func (c *Cluster) MoveLeader(ctx context.Context, topic string, partition, broker int32) error {
	return c.do(func() error {
		if err := c.moveLeader(ctx, topic, partition, broker); err != nil {
			return fmt.Errorf("move the leader of %s-%d to broker %d: %w", topic, partition, broker, err)
		}
		return nil
	})
}

func (c *Cluster) moveLeader(ctx context.Context, topic string, partition, broker int32) error {
	_, state, err := c.leader(topic, partition)
	if err != nil {
		return err
	}
	at := slices.Index(state.Replicas, broker)
	if at < 0 || c.members[broker].node == nil {
		return fmt.Errorf("it must be one of the replicas %v, and be running", state.Replicas)
	}
	if err := c.awaitPartition(ctx, topic, partition, metadata.NoLeader); err != nil {
		return err
	}
	err = c.withClient(func(client *kgo.Client) error {
		admin := kadm.NewClient(client)
		var order kadm.AlterPartitionAssignmentsReq
		order.Assign(topic, partition, slices.Concat([]int32{broker}, state.Replicas[:at], state.Replicas[at+1:]))
		assigned, err := admin.AlterPartitionAssignments(ctx, order)
		if err = errors.Join(err, assigned.Error()); err != nil {
			return err
		}
		elected, err := admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, kadm.TopicsSet{topic: {partition: {}}})
		if result := elected[topic][partition]; err == nil && !errors.Is(result.Err, kerr.ElectionNotNeeded) {
			err = withMessage(result.Err, result.ErrMessage)
		}
		return err
	})
	if err != nil {
		return err
	}
	return c.awaitPartition(ctx, topic, partition, broker)
}

// awaitPartition waits until a partition's running replicas are in sync and, unless leader is NoLeader, until that
// broker leads it.
func (c *Cluster) awaitPartition(ctx context.Context, topic string, partition, leader int32) error {
	return c.await(ctx, func(image *metadata.Image) error {
		state, ok := image.Partition(topic, partition)
		if !ok {
			return fmt.Errorf("partition %s-%d does not exist", topic, partition)
		}
		if leader != metadata.NoLeader && state.Leader != leader {
			return fmt.Errorf("broker %d leads %s-%d", state.Leader, topic, partition)
		}
		return c.inSync(topic, state)
	})
}

// Truncate removes the records of a partition from offset on, on all replicas, and starts a new leader epoch. To clients
// that is an unclean leader election: acknowledged records are lost, new records follow a gap in the offsets, and a
// consumer that had read further must detect the truncation (KIP-320).
//
// offset must be between the log start and log end offsets. A batch is removed whole, so Truncate returns the new log
// end offset, which may be lower. All brokers with a replica are restarted, including stopped ones. Tiered topics are
// not supported.
func (c *Cluster) Truncate(ctx context.Context, topic string, partition int32, offset int64) (end int64, err error) {
	err = c.do(func() error {
		if end, err = c.truncate(ctx, kafka.TopicPartition{Topic: topic, Partition: partition}, offset); err != nil {
			return fmt.Errorf("truncate %s-%d to offset %d: %w", topic, partition, offset, err)
		}
		return nil
	})
	return end, err
}

func (c *Cluster) truncate(ctx context.Context, tp kafka.TopicPartition, offset int64) (end int64, err error) {
	leader, state, err := c.leader(tp.Topic, tp.Partition)
	if err != nil {
		return 0, err
	}
	if c.members[leader].config.Bool(config.RemoteLogStorageSystemEnable) {
		return 0, errors.New("the cluster has tiered storage")
	}
	p, err := c.members[leader].node.Replicas().Partition(tp.Topic, tp.Partition)
	if err != nil {
		return 0, err
	}
	if at := p.Positions(); offset < at.LogStart || offset > at.End {
		return 0, fmt.Errorf("the log starts at offset %d and ends at %d", at.LogStart, at.End)
	}
	var replicas []*member
	for _, id := range state.Replicas {
		replicas = append(replicas, c.members[id])
	}
	for _, m := range replicas {
		err = errors.Join(err, m.stop((*node.Node).Stop))
	}
	for _, m := range replicas {
		own, failed := m.truncate(tp, offset)
		end, err = max(end, own), errors.Join(err, failed)
	}
	if err = errors.Join(err, each(replicas, func(m *member) error { return m.start(ctx) })); err == nil {
		err = c.awaitBrokers(ctx)
	}
	if err == nil {
		err = c.awaitPartition(ctx, tp.Topic, tp.Partition, metadata.NoLeader)
	}
	return end, err
}

// truncate truncates a replica of a stopped broker, and returns its log end offset.
func (m *member) truncate(tp kafka.TopicPartition, offset int64) (int64, error) {
	// The broker would take a log that ends below its recovery point as damaged.
	err := m.options.FS.Remove(filepath.Join(m.dir, log.RecoveryPointCheckpoint))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	l, err := log.Open(log.Options{
		FS: m.options.FS, Dir: filepath.Join(m.dir, tp.String()), Topic: tp.Topic, Partition: tp.Partition,
		Config: log.DefaultConfig(), Clean: true, RecoveryPoint: -1, LogStart: -1, HighWatermark: -1, Logger: m.logger,
	})
	if err != nil {
		return 0, err
	}
	err = l.TruncateTo(offset, "embedded.Cluster.Truncate")
	v := l.View()
	end := v.EndOffset
	v.Release()
	return end, errors.Join(err, l.Close())
}
