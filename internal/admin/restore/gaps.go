package restore

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// planGaps sets the offset at which each restored partition continues (P20). That offset is above all that an application can
// have seen under the topic's name, in the backup, in the present topic, and in the time since the last upload.
func (r *Restore) planGaps(ctx context.Context) error {
	if r.o.Renames() {
		return nil
	}
	points, err := samplePoints(ctx, r.bucket, r.points)
	if err != nil {
		return err
	}
	present := r.endOffsets(ctx, r.replacedPartitions())
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(storeRequests)
	for _, t := range r.Topics {
		if !t.HasRecords() {
			continue
		}
		ids := r.storedIDs(t.Topic)
		for i := t.created; i < len(t.Partitions); i++ {
			readers.Go(func() error {
				p := &t.Partitions[i]
				at := kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}
				stored, unseenRestores, err := r.storedEnd(ctx, ids, p.Partition)
				_, isPresent := present[at]
				gap := extension.EstimateGap(growth(points, at), unknownPeriod(r.points, isPresent))
				p.GapEnd = max(p.End, stored, present[at]) + (1+unseenRestores)*gap
				return err
			})
		}
	}
	return readers.Wait()
}

func (r *Restore) replacedPartitions() (all []kafka.TopicPartition) {
	for _, t := range r.Topics {
		if t.Replaces == kafka.ZeroUUID {
			continue
		}
		for id, p := range r.existing[t.Topic].Partitions {
			if p.Leader >= 0 { // the request would wait for the others
				all = append(all, kafka.TopicPartition{Topic: t.Topic, Partition: id})
			}
		}
	}
	return all
}

// storedIDs returns the IDs of the store's topics that have had a name.
func (r *Restore) storedIDs(name string) (ids []kafka.UUID) {
	for _, d := range slices.Concat(r.stored, r.deleted) {
		if d.Name == name {
			ids = append(ids, d.ID)
		}
	}
	return ids
}

// storedEnd returns the highest offset that the store has ever had of a partition of the topics with the given IDs.
// unseenRestores counts the restores whose leaders have claimed the backup and uploaded nothing. Each has left a gap.
func (r *Restore) storedEnd(ctx context.Context, ids []kafka.UUID, partition int32) (end, unseenRestores int64, err error) {
	for _, id := range ids {
		m, _, err := r.bucket.Manifest(ctx, kafka.TopicIDPartition{TopicID: id, Partition: partition})
		if errors.Is(err, tier.ErrNotFound) || isDamage(err) {
			continue // readManifests has reported this, if it matters
		}
		if err != nil {
			return 0, 0, err
		}
		var uploadedEpoch int32
		for _, e := range m.Epochs {
			uploadedEpoch = e.Epoch
		}
		end = max(end, m.MaxEnd, m.End())
		unseenRestores = max(unseenRestores, int64(m.Owner.LeaderEpoch/epochStep-uploadedEpoch/epochStep)/stepsPerRestore)
	}
	return end, unseenRestores, nil
}

// unknownPeriod returns for how long a partition may have been written without a trace in the store.
func unknownPeriod(points []tier.PointInfo, isPresent bool) time.Duration {
	if isPresent || len(points) == 0 {
		return 0
	}
	latest := points[len(points)-1]
	return max(time.Since(time.UnixMilli(latest.UnchangedUntil)), saturate.Millis(latest.IntervalMs))
}

// samplePoints reads the latest restore point, and those that are 1, 2, 4 and so on before it. The oldest comes first.
func samplePoints(ctx context.Context, bucket tier.Bucket, points []tier.PointInfo) (sampled []*tier.Point, err error) {
	for back := 0; back < len(points); back = max(1, 2*back) {
		point, err := bucket.Point(ctx, points[len(points)-1-back].ID)
		switch {
		case err == nil:
			sampled = slices.Insert(sampled, 0, point)
		case !isDamage(err):
			return nil, err
		}
	}
	return sampled, nil
}

// growth returns how a partition has grown from each point to the next.
func growth(points []*tier.Point, at kafka.TopicPartition) (periods []extension.WritePeriod) {
	var previous tier.Position
	var previousMs int64
	for _, point := range points {
		i := slices.IndexFunc(point.Metadata.Topics, func(d tier.TopicDefinition) bool { return d.Name == at.Topic })
		if i < 0 {
			continue
		}
		position, isIncluded := point.Positions[point.Metadata.Topics[i].ID][at.Partition]
		if !isIncluded {
			continue
		}
		if previousMs > 0 && position.End >= previous.End {
			periods = append(periods, extension.WritePeriod{
				Length: saturate.Millis(point.Time - previousMs), Offsets: position.End - previous.End,
				HasElection: previous.LastEpoch >= 0 && position.LastEpoch != previous.LastEpoch,
			})
		}
		previous, previousMs = position, point.UnchangedUntil
	}
	return periods
}
