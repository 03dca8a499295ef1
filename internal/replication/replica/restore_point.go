package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// This file has what the restore points of links need from a replica, at a source and in a mirror.

// Leaders returns the partitions that this broker leads.
func (m *Manager) Leaders() []*Partition {
	return slices.DeleteFunc(slices.Clone(m.partitions()), func(p *Partition) bool {
		return p.Role().Kind != partitionstate.RoleLeader
	})
}

// PointPosition returns the committed offsets of the log, and allocates nothing. ok is false unless this broker leads in
// leaderEpoch, and its high watermark covers all that clients may have seen from an earlier leader (KIP-207).
func (p *Partition) PointPosition(leaderEpoch int32) (position extension.PointPosition, ok bool) {
	role, v := p.roleAndView()
	defer v.Release()
	position = extension.PointPosition{
		Start: v.LogStartOffset, End: v.HighWatermark, Stable: v.LastStableOffset, LastEpoch: partitionstate.NoEpoch,
	}
	if epoch, known := v.Epochs.ForOffset(position.End - 1); known && position.Start < position.End {
		position.LastEpoch = epoch
	}
	leads := p.Err() == nil && role.Kind == partitionstate.RoleLeader && role.LeaderEpoch == leaderEpoch
	return position, leads && v.HighWatermark >= role.EpochStart
}

// linkNeeds is the argument of SetLinkNeeds.
type linkNeeds struct {
	stable map[kafka.UUID][]int64
	until  time.Time
}

// SetLinkNeeds replaces the offsets of log.CompactionLimits.Links. They lapse log.MaxWaitForLinks after askedAt.
func (m *Manager) SetLinkNeeds(needs []extension.PointNeed, askedAt time.Time) {
	next := &linkNeeds{stable: map[kafka.UUID][]int64{}, until: askedAt.Add(log.MaxWaitForLinks)}
	for _, need := range needs {
		next.stable[need.TopicID] = need.Stable
	}
	m.linkNeeds.Store(next)
}

// limitLoadedLogs must precede the start of the cleaner, which finds the logs before Apply has created their partitions.
func (m *Manager) limitLoadedLogs(img *metadata.Image) {
	for _, l := range m.o.Dirs.Logs() {
		if topic, exists := img.Topic(l.Topic()); exists {
			m.limitCompaction(l, topic.ID)
		}
	}
}

func (m *Manager) limitCompaction(l *log.Log, topicID kafka.UUID) {
	id := kafka.TopicIDPartition{TopicID: topicID, Partition: l.Partition()}
	l.SetCompactionLimits(func() log.CompactionLimits { return m.compactionLimits(id) })
}

// compactionLimits applies to followers too, because any of them may lead by the time of a forced promotion.
func (m *Manager) compactionLimits(id kafka.TopicIDPartition) log.CompactionLimits {
	limits := log.CompactionLimits{OwnPoint: log.NoLimit, Links: log.NoLimit}
	if m.o.KeptForPoint != nil {
		if position, isKept := m.o.KeptForPoint(id); isKept {
			limits.OwnPoint = position.Stable
		}
	}
	if needs := m.linkNeeds.Load(); needs != nil && time.Now().Before(needs.until) {
		if stable := needs.stable[id.TopicID]; int(id.Partition) < len(stable) {
			limits.Links = stable[id.Partition]
		}
	}
	return limits
}

// describedEpochs bounds extension.MirrorLog.Epochs.
const describedEpochs = 8

// DescribeForPoint returns the offsets and the latest leader epochs of the log. It does no IO, and leaves the fields about
// the source unset.
func (m MirrorLeader) DescribeForPoint() (extension.MirrorLog, error) {
	role, v := m.p.roleAndView()
	defer v.Release()
	described := extension.MirrorLog{
		TopicID: m.p.topicID, Partition: m.p.id, LeaderEpoch: m.leaderEpoch, Start: v.LogStartOffset,
		LocalStart: v.LocalLogStartOffset, Stable: v.LastStableOffset, HighWatermark: v.HighWatermark, End: v.EndOffset,
		ReliedTo: v.ReliedTo(),
	}
	entries := v.Epochs.Entries()
	for _, entry := range entries[max(0, len(entries)-describedEpochs):] {
		described.Epochs = append(described.Epochs, extension.EpochStart{Epoch: entry.Epoch, Offset: entry.StartOffset})
	}
	return described, m.check(role)
}

// RewindToPoint is Rewind to the end of a restore point. The source may be gone, so where Rewind would empty the log to
// copy it again, this changes nothing and returns an error.
func (m MirrorLeader) RewindToPoint(end int64) error {
	return m.truncate(func(l *log.Log) error {
		if pos := positionsOfLog(l); end < pos.LocalLogStart || end > pos.End {
			return fmt.Errorf("the restore point ends at offset %d, but the leader's local log starts at %d and ends at %d",
				end, pos.LocalLogStart, pos.End)
		}
		if l.CompactionReliedOn(end) {
			return fmt.Errorf("the restore point ends at offset %d, but the leader has compacted its log beyond that", end)
		}
		return l.DiscardFrom(end, "a forced promotion goes back to its restore point")
	})
}
