package replica

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// A handover stops the writes of clients without a new leader epoch. A new epoch would fail the batches that wait for their
// acknowledgement, and a producer without idempotence would write them again in the other cluster.

// ErrWritesStopped means that a handover has stopped the topic. Nothing was written, and the client retries.
var ErrWritesStopped = errors.New("writes to this topic are stopped, because it is moving to another cluster; " +
	"see `stele mirror status`")

// checkNotStopped returns ErrWritesStopped if clients must not change the log of a leader whose role is writable.
func (p *Partition) checkNotStopped() error {
	img := p.m.image.Load()
	if len(img.Handovers()) == 0 {
		return nil
	}
	// A reversal ends the handover of a topic, and the image changes a moment before the role does.
	if img.WritesStopped(p.topic) || img.MirroredTopic(p.topicID).ReadOnly() {
		return ErrWritesStopped
	}
	return nil
}

// Standstill returns the final ends of the partitions that this broker leads, and that a handover of img has stopped. It
// fails while one of them can still change.
func (m *Manager) Standstill(img *metadata.Image, handover *metadata.Handover) ([]extension.StoppedPartition, error) {
	if m.image.Load().Offset() < img.Offset() {
		return nil, errors.New("the partitions have yet to apply the metadata")
	}
	var ends []extension.StoppedPartition
	for _, id := range handover.Stopped {
		topic, exists := img.TopicByID(id)
		if !exists {
			continue
		}
		for index, state := range topic.Partitions().All() {
			if state.Leader == metadata.NoLeader {
				return nil, fmt.Errorf("%s-%d has no leader", topic.Name, index)
			}
			if state.Leader != m.o.BrokerID {
				continue
			}
			var end extension.StoppedPartition
			p, err := m.find(topic.Name, id, index)
			if err == nil {
				end, err = p.finalEnd(img.MirroredTopic(id))
			}
			if err != nil {
				return nil, fmt.Errorf("%s-%d: %w", topic.Name, index, err)
			}
			ends = append(ends, end)
		}
	}
	return ends, nil
}

// finalEnd is Standstill for one partition. mirrored is nil for a topic that was never a mirror.
func (p *Partition) finalEnd(mirrored *metadata.MirroredTopic) (none extension.StoppedPartition, err error) {
	// The lock waits for the appends that have passed checkNotStopped before the handover.
	p.roleMu.Lock()
	err = p.Err()
	p.roleMu.Unlock()
	if err != nil {
		return none, err
	}
	role, v := p.roleAndView()
	defer v.Release()
	if err := role.CheckLeader(partitionstate.NoEpoch); err != nil {
		return none, err
	}
	if v.HighWatermark < v.EndOffset {
		return none, fmt.Errorf("the records from offset %d on are not committed; wait until the replicas are in sync",
			v.HighWatermark)
	}
	if v.LastStableOffset < v.EndOffset {
		return none, fmt.Errorf("a transaction is open since offset %d; let its producer finish, or wait for its timeout",
			v.LastStableOffset)
	}
	end := extension.StoppedPartition{Topic: p.topic, Partition: p.id, End: v.EndOffset}
	if mirrored != nil {
		mirroredEnd, _ := mirrored.MirroredEnd(p.id)
		end.WrittenSincePromotion = mayHaveRecordsFrom(v, mirroredEnd)
	}
	return end, nil
}

// mayHaveRecordsFrom reports whether anything but transaction markers and gaps may have been appended from an offset on.
func mayHaveRecordsFrom(v *log.View, offset int64) bool {
	if offset < v.LocalLogStartOffset {
		return true
	}
	if offset >= v.EndOffset {
		return false
	}
	withoutRecords := int64(0)
	err := v.Scan(offset, v.EndOffset, func(b record.Batch) error {
		if !b.IsControl() && !b.IsGap() {
			return errors.New("the batch has records")
		}
		withoutRecords += b.NextOffset() - b.BaseOffset()
		return nil
	})
	return err != nil || withoutRecords < v.EndOffset-offset
}
