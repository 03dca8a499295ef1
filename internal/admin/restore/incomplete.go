package restore

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

// This file keeps a restore from passing for complete when the store lacks something.

// omitMissingTopics removes the topics from the snapshot that had records in the store, but have no definition now. Created
// empty, such a topic would pass for restored, and its groups would lose their offsets.
func (r *Restore) omitMissingTopics(ctx context.Context, definitions []tier.TopicDefinition) error {
	deleted, err := r.bucket.DeletedTopics(ctx)
	if err != nil {
		return err
	}
	defined, wasDeleted := idsOf(definitions), idsOf(deleted)
	var kept []tier.TopicDefinition
	for _, t := range r.snapshot.Topics {
		selected := len(r.o.Topics) == 0 || slices.Contains(r.o.Topics, t.Name)
		switch {
		case defined[t.ID] || !selected:
			kept = append(kept, t)
		case wasDeleted[t.ID]:
			r.Warnings = append(r.Warnings, fmt.Sprintf("topic %s is left out, because it was deleted after the snapshot; "+
				"`stele backup restore %s --as NAME` reads it during the grace period", t.Name, t.Name))
		case r.points.HadRecords(t):
			r.Failed = append(r.Failed, errTopicMissing(t))
		default:
			kept = append(kept, t) // it was not backed up, or had no record yet
		}
	}
	r.snapshot.Topics = kept
	return nil
}

func errTopicMissing(t tier.TopicDefinition) error {
	return fmt.Errorf("topic %s cannot be restored: it was backed up, but the store has no topic with its ID %s; if its "+
		"cluster is lost, put the objects back or create the topic anew", t.Name, t.ID)
}

// MissingTopics returns an error for each topic of a snapshot whose backup has vanished from the store, or the error of a
// failed request.
func MissingTopics(ctx context.Context, bucket tier.Bucket, s *tier.Snapshot) (errs []error) {
	points, pointsErr := bucket.RecoveryPoints(ctx, s)
	defined, definedErr := bucket.Topics(ctx)
	deleted, deletedErr := bucket.DeletedTopics(ctx)
	if err := cmp.Or(pointsErr, definedErr, deletedErr); err != nil {
		return []error{err}
	}
	known := idsOf(append(defined, deleted...))
	for _, t := range s.Topics {
		if !known[t.ID] && points.HadRecords(t) {
			errs = append(errs, errTopicMissing(t))
		}
	}
	return errs
}

func idsOf(topics []tier.TopicDefinition) map[kafka.UUID]bool {
	ids := map[kafka.UUID]bool{}
	for _, t := range topics {
		ids[t.ID] = true
	}
	return ids
}

// addEarlierOffsets takes the offsets of a topic from an earlier cluster if the snapshot has none at all. Its cluster may have
// been lost during its own restore, or may never have restored that topic.
func (r *Restore) addEarlierOffsets(ctx context.Context) error {
	lacking := map[kafka.UUID]bool{}
	names := map[string]kafka.UUID{}
	for _, t := range r.Topics {
		lacking[t.ID] = t.HasRecords()
		names[t.Topic] = t.ID
	}
	for _, o := range r.offsets {
		delete(lacking, names[o.Topic])
	}
	for _, s := range r.earlier {
		offsets, err := r.bucket.CommittedOffsets(ctx, s)
		if err = r.continueDespite(err); err != nil {
			return err
		}
		offsets = slices.DeleteFunc(offsets, func(o tier.CommittedOffset) bool { return !lacking[o.TopicID] })
		for _, o := range offsets {
			delete(lacking, o.TopicID)
		}
		if len(offsets) > 0 {
			r.offsets = append(r.offsets, offsets...)
			r.Warnings = append(r.Warnings, fmt.Sprintf("snapshot %s has no offsets of topics such as %s, so %s come from the "+
				"earlier snapshot %s", r.Snapshot, offsets[0].Topic, humanize.Plural(len(offsets), "offset"), s.Name))
		}
	}
	return nil
}

// warnIfNotBackedUp names the tiered topics to which the recovery point of the others does not apply.
func (r *Restore) warnIfNotBackedUp() {
	for _, t := range r.Topics {
		if r.Oldest != "" && t.HasRecords() && !t.backedUp {
			r.Warnings = append(r.Warnings, fmt.Sprintf("topic %s was tiered but not backed up, so it ends with its last "+
				"upload, which may be before the recovery point", t.Topic))
		}
	}
}
