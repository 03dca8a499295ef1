package mirrorlink

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file decides whether a truncation would give a mirror the state of a restore point. It does no IO.

// hasPoint is queue.compare for restore points.
func hasPoint(log extension.MirrorLog, position extension.PointPosition) shortfall {
	// Without a known lag, the leader has not compared its log with the source's. A source that was put back from an old copy
	// would otherwise supply a point at once, for which a promotion would discard the only copy of the later records.
	if log.HighWatermark < position.End || log.LagMs < 0 {
		return lagOf(log, position)
	}
	if why := whyNotAt(log, position); why != "" {
		return shortfall{stuck, why}
	}
	return shortfall{}
}

// whyNotAt returns why a truncation cannot take a log to a position, as a predicate, or "".
func whyNotAt(log extension.MirrorLog, position extension.PointPosition) string {
	// A log start offset above the source's comes from the link's own retention, or from before a failback. No later point
	// would have those records either.
	followedLaterDeletion := log.Start > position.Start && log.Start <= log.SourceStart
	// ReliedTo can be too high, as after a failback. Compaction cannot have relied on records that do not exist.
	hasLaterRecords := max(log.End, log.SourceEnd) > position.Stable
	switch {
	case log.End < position.End:
		return fmt.Sprintf("ends at offset %d, and the restore point at %d", log.End, position.End)
	case log.Start > position.End || followedLaterDeletion:
		return fmt.Sprintf("starts at offset %d, and the restore point at %d", log.Start, position.Start)
	case log.LocalStart > position.End:
		return fmt.Sprintf("has offset %d, where the restore point ends, only in the remote tier", position.End)
	case log.ReliedTo > position.Stable && hasLaterRecords && log.Start < position.End:
		return "was compacted with records from after the restore point"
	case !hasLastEpoch(log, position):
		return "has another history than the restore point"
	}
	return ""
}

// hasLastEpoch reports whether the last record of a position is in the same leader epoch in a log. An unclean election at
// the source can replace the records of a candidate before they are copied.
func hasLastEpoch(log extension.MirrorLog, position extension.PointPosition) bool {
	if position.LastEpoch < 0 || position.End <= log.Start || len(log.Epochs) == 0 {
		return true
	}
	for _, start := range slices.Backward(log.Epochs) {
		if start.Offset < position.End {
			return start.Epoch == position.LastEpoch
		}
	}
	return position.LastEpoch < log.Epochs[0].Epoch
}

var errNoLeader = errors.New("has no leader in this cluster, or its leader does not respond")

// planTopic returns how a read-only topic goes back to a point, or why it cannot. That may be errNoLeader.
func (s *survey) planTopic(topic *metadata.Topic, point *extension.StoredPoint) (none extension.PlannedTopic, _ error) {
	atPoint := s.image.TopicAtPoint(s.image.MirroredTopic(topic.ID), point)
	if atPoint.Lacking != "" {
		return none, errors.New(atPoint.Lacking)
	}
	if len(atPoint.Partitions) > topic.NumPartitions() {
		return none, fmt.Errorf("it has %d partitions, and %d at the restore point", topic.NumPartitions(), len(atPoint.Partitions))
	}
	planned := extension.PlannedTopic{
		ID: topic.ID, Target: extension.PointTarget{Point: point.ID, Time: max(point.Time, atPoint.Time), Committing: atPoint.Committing},
	}
	for partition := range topic.Partitions().All() {
		log, isLed := s.logs[kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition}]
		if !isLed {
			return none, fmt.Errorf("%s-%d %w", topic.Name, partition, errNoLeader)
		}
		position := atPoint.Position(partition)
		if why := whyNotAt(log, position); why != "" {
			return none, fmt.Errorf("%s-%d %s", topic.Name, partition, why)
		}
		planned.Target.Ends = append(planned.Target.Ends, position.End)
		planned.LogEnds = append(planned.LogEnds, log.End)
	}
	return planned, nil
}
