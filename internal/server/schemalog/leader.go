package schemalog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
)

const (
	// commitTimeout limits the wait for the followers or the controller.
	commitTimeout = 5 * time.Second
	// pageBytes is the size at which a page ends, unless its first batch is larger.
	pageBytes = 256 << 10
)

var errNotLeader = &call.Error{
	Code: kerr.NotLeaderForPartition, Message: "the leader of the topic " + kafka.SchemasTopic + " is being replaced",
}

// leadership is this broker's present term as the leader of the topic.
type leadership struct {
	*replica.Partition
	epoch int32
	id    string // see extension.SchemaLogPosition
	// isOnlyReplica is set if no other broker can have replaced this one.
	isOnlyReplica bool
}

func (l *Log) leadership() (leadership, error) {
	image := l.o.Broker.Image()
	state, exists := image.Partition(kafka.SchemasTopic, 0)
	hosted, err := l.o.Replicas.Partition(kafka.SchemasTopic, 0)
	if !exists || err != nil || state.Leader != l.o.ID {
		return leadership{}, errNotLeader
	}
	id := fmt.Sprint(hosted.TopicID(), "/", state.LeaderEpoch)
	// The leader of a mirror can truncate its own log, but only after a change of the mirror's state.
	if mirrored := image.MirroredTopic(hosted.TopicID()); mirrored != nil {
		id += fmt.Sprint("/", mirrored.StateEpoch)
	}
	return leadership{hosted, state.LeaderEpoch, id, len(state.Replicas) == 1}, nil
}

// ServeRead serves call.ReadSchemaLog.
func (l *Log) ServeRead(ctx context.Context, from extension.SchemaLogPosition) (page extension.SchemaLogPage, err error) {
	leader, err := l.leadership()
	if err != nil {
		return page, err
	}
	committed, leads := leader.PointPosition(leader.epoch)
	claim := kafka.Leadership{Topic: kafka.SchemasTopic, LeaderEpoch: leader.epoch}
	// A leader that is cut off would report a schema as unknown that its successor has registered.
	isConfirmed := leads && (leader.isOnlyReplica || l.o.Broker.ConfirmLeadership(ctx, []kafka.Leadership{claim})[0])
	if !isConfirmed {
		return page, errNotLeader
	}
	page.Next = extension.SchemaLogPosition{TopicID: leader.TopicID().String(), Leadership: leader.id, Offset: committed.Start}
	if from.Leadership == leader.id {
		page.Next.Offset = max(from.Offset, committed.Start)
	}
	if page.Next.Offset >= committed.End {
		return page, nil
	}
	batches, err := leader.ReadLog(page.Next.Offset, make([]byte, 0, pageBytes))
	if err != nil {
		return page, err
	}
	if err := addRecords(&page, batches, committed.End); err != nil {
		return page, fmt.Errorf("read %s at offset %d: %w", kafka.SchemasTopic, page.Next.Offset, err)
	}
	// As a follower, the broker may have replaced the records that it has just read.
	if _, leads := leader.PointPosition(leader.epoch); !leads {
		return page, errNotLeader
	}
	page.More = page.Next.Offset < committed.End
	return page, nil
}

// addRecords adds the records below end to page, and advances page.Next.
func addRecords(page *extension.SchemaLogPage, batches []byte, end int64) error {
	size := 0
	for batch, err := range record.Batches(batches) {
		if err != nil {
			return err
		}
		// Another registry may have compressed its batches, so the page can be full before the last of them.
		if size >= pageBytes {
			return nil
		}
		if batch.BaseOffset() >= end {
			page.Next.Offset = end
			return nil
		}
		if err := batch.VerifyCRC(); err != nil {
			return err
		}
		for r, err := range batch.Records(record.InternalLimits) {
			if err != nil {
				return err
			}
			if !batch.IsControl() && batch.OffsetOf(r) >= page.Next.Offset {
				page.Records = append(page.Records, extension.SchemaRecord{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value)})
				size += len(r.Key) + len(r.Value) + 1
			}
		}
		page.Next.Offset = batch.NextOffset()
	}
	// Compaction has removed every batch up to the end.
	if len(batches) == 0 {
		page.Next.Offset = end
	}
	return nil
}

// ServeAppend serves call.AppendSchemaLog.
func (l *Log) ServeAppend(ctx context.Context, request extension.SchemaLogAppend) (appended bool, err error) {
	leader, err := l.leadership()
	if err != nil || request.At.Leadership != leader.id {
		return false, err
	}
	builder := record.NewBuilder(record.BuilderOptions{})
	for _, r := range request.Records {
		if err := builder.Append(time.Now().UnixMilli(), r.Key, r.Value, nil); err != nil {
			return false, err
		}
	}
	last, err := leader.AppendAt(builder.Bytes(), leader.epoch, request.At.Offset)
	if _, hasGrown := errors.AsType[*log.UnexpectedOffsetError](err); hasGrown {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, leader.awaitCommit(ctx, last)
}

func (l leadership) awaitCommit(ctx context.Context, offset int64) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	changed := make(chan struct{}, 1)
	defer l.WatchHighWatermark(func(int64) { chans.Notify(changed) })()
	for {
		highWatermark := l.HighWatermarkAsLeader(l.epoch)
		if highWatermark == partitionstate.NoOffset {
			return errNotLeader
		}
		if highWatermark > offset {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return &call.Error{Code: kerr.RequestTimedOut, Message: "the followers of the topic " + kafka.SchemasTopic + " do not keep up"}
		}
	}
}

// CountOtherRegistries serves call.OtherRegistries.
func (l *Log) CountOtherRegistries(ctx context.Context, _ call.None) (int, error) {
	described, err := l.o.Groups.DescribeGroup(ctx, otherRegistriesGroup)
	if err == nil && !errors.Is(described.Err, group.ErrGroupIDNotFound) {
		err = described.Err
	}
	return len(described.Members), err
}
