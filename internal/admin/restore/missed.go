package restore

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// This file plans a restore with Options.Ranges.

// pointCache reads each restore point once.
type pointCache struct {
	bucket tier.Bucket
	infos  []tier.PointInfo // oldest first
	read   map[int]*tier.Point
}

// position returns the content of a partition at the point with an index. It is empty if the point lacks the partition.
func (c *pointCache) position(ctx context.Context, index int, id kafka.TopicIDPartition) (tier.Position, error) {
	if c.read[index] == nil {
		point, err := c.bucket.Point(ctx, c.infos[index].ID)
		if err != nil {
			return tier.Position{}, err
		}
		c.read[index] = &tier.Point{Positions: point.Positions}
	}
	return c.read[index].Positions[id.TopicID][id.Partition], nil
}

// firstAfter returns the index of the first point at which retention had passed an offset, or the number of points.
func (c *pointCache) firstAfter(ctx context.Context, id kafka.TopicIDPartition, offset int64) (int, error) {
	low, high := 0, len(c.infos)
	for low < high {
		middle := (low + high) / 2
		position, err := c.position(ctx, middle, id)
		if err != nil {
			return 0, err
		}
		if position.Start > offset {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return low, nil
}

// nextPart returns the longest part that starts at the offset from. If no point has that offset, the part is empty, and its To is
// the next offset that a point may have.
func (c *pointCache) nextPart(ctx context.Context, id kafka.TopicIDPartition, from, to int64) (extension.RestoredPart, error) {
	after, err := c.firstAfter(ctx, id, from)
	if err != nil {
		return extension.RestoredPart{}, err
	}
	if after > 0 {
		position, err := c.position(ctx, after-1, id)
		if err != nil || position.End > from {
			return extension.RestoredPart{
				Partition: id.Partition, From: from, To: min(to, position.End),
				PointTime: c.infos[after-1].Time, PointEnd: position.End, PointEpoch: position.LastEpoch,
			}, err
		}
	}
	if after < len(c.infos) {
		position, err := c.position(ctx, after, id)
		return extension.RestoredPart{From: min(to, position.Start), To: min(to, position.Start)}, err
	}
	return extension.RestoredPart{From: to, To: to}, nil
}

// planParts is readManifests for a restore of ranges.
func (r *Restore) planParts(ctx context.Context) error {
	points := &pointCache{bucket: r.bucket, infos: r.points, read: map[int]*tier.Point{}}
	var lacking []string
	done := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			p.Exact = true
			wanted, isWanted := r.o.Ranges[kafka.TopicPartition{Topic: t.Source, Partition: p.Partition}]
			if !isWanted {
				continue
			}
			holes, err := r.planPartition(ctx, points, t, p, wanted)
			if isDamage(err) {
				p.Damage = r.explainDamage(err, t, p.Partition)
			} else if err != nil {
				return err
			}
			for _, hole := range holes {
				lacking = append(lacking, fmt.Sprintf("%s of %s-%d", humanize.Offsets(hole.From, hole.To-1), t.Source, p.Partition))
			}
			done++
			r.o.Progress("reading manifests", done, len(r.o.Ranges))
		}
		if len(t.parts) == 0 && !slices.ContainsFunc(t.Partitions, func(p RestoredPartition) bool { return p.Damage != "" }) {
			return fmt.Errorf("the backup has none of these records of topic %s; it keeps deleted records for "+
				"remote.log.backup.retention.ms", t.Source)
		}
		if !t.Exists {
			t.leaderEpoch = r.firstLeaderEpoch(t)
		}
	}
	if len(lacking) > 0 {
		r.noteLoss("the backup lacks %s, which are either too old or newer than the latest restore point; "+
			"`stele backup create NAME` adds the new ones", someNames(lacking))
	}
	return nil
}

// planPartition adds the parts of one partition to its topic, and returns the wanted offsets that the backup lacks.
func (r *Restore) planPartition(
	ctx context.Context, points *pointCache, t *RestoredTopic, p *RestoredPartition, wanted extension.OffsetRange,
) (lacking []tier.Range, err error) {
	id := kafka.TopicIDPartition{TopicID: t.definition.ID, Partition: p.Partition}
	for from := wanted.From; from < wanted.To; {
		part, err := points.nextPart(ctx, id, from, wanted.To)
		if err != nil {
			return nil, err
		}
		if part.From == part.To {
			lacking = append(lacking, tier.Range{From: from, To: part.To})
			from = part.To
			continue
		}
		m, err := r.bucket.ManifestOfPart(ctx, id, part)
		if err != nil {
			return nil, err
		}
		holes, err := r.givenUp(ctx, id, m)
		if err != nil {
			return nil, err
		}
		if isFirst := p.End == 0; isFirst {
			p.Start = part.From
		}
		p.End, p.Bytes, p.ownerEpoch = part.To, p.Bytes+m.Size(), max(p.ownerEpoch, m.Owner.LeaderEpoch)
		t.parts, lacking = append(t.parts, part), append(lacking, holes...)
		from = part.To
	}
	return lacking, nil
}
