package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	listAdvice = "`stele backup list` shows the restore points"
	// namesShown is the number of topics or partitions that a message names as examples.
	namesShown = 5
)

// listStore reads which points and topics the store has. It fails if the store has neither.
func (r *Restore) listStore(ctx context.Context) (err error) {
	r.points, err = r.bucket.Points(ctx)
	if err != nil {
		return err
	}
	r.stored, err = r.bucket.Topics(ctx)
	if err != nil {
		return err
	}
	r.deleted, err = r.bucket.DeletedTopics(ctx)
	if err != nil {
		return err
	}
	r.stored = withRecords(r.stored)
	r.deleted = withoutInternal(withRecords(r.deleted))
	if len(r.points)+len(r.stored)+len(r.deleted) == 0 {
		return errEmptyStore(ctx, r.bucket)
	}
	return nil
}

// StoredTopics returns the definitions of the topics that are tiered or backed up and not deleted, oldest first. It fails
// if the store has neither such a topic nor a restore point.
func StoredTopics(ctx context.Context, bucket tier.Bucket) ([]tier.TopicDefinition, error) {
	all, err := bucket.Topics(ctx)
	if err != nil {
		return nil, err
	}
	if all = withRecords(all); len(all) > 0 {
		return all, nil
	}
	points, err := bucket.Points(ctx)
	if err != nil || len(points) > 0 {
		return nil, err
	}
	return nil, errEmptyStore(ctx, bucket)
}

// withRecords returns the topics that are tiered or backed up, and those of the coordinators, oldest first.
func withRecords(all []tier.TopicDefinition) []tier.TopicDefinition {
	all = slices.DeleteFunc(all, func(t tier.TopicDefinition) bool { return !t.HasRecords() && !kafka.OwnedByCluster(t.Name) })
	slices.SortFunc(all, func(a, b tier.TopicDefinition) int {
		return cmp.Or(cmp.Compare(a.Incarnation, b.Incarnation), cmp.Compare(a.MetadataOffset, b.MetadataOffset))
	})
	return all
}

func withoutInternal(all []tier.TopicDefinition) []tier.TopicDefinition {
	return slices.DeleteFunc(slices.Clone(all), func(t tier.TopicDefinition) bool { return kafka.OwnedByCluster(t.Name) })
}

func errEmptyStore(ctx context.Context, bucket tier.Bucket) error {
	hint := "check the store's URL"
	ids, _ := tier.ClusterIDs(ctx, bucket.Store) // only to explain the error
	if ids = slices.DeleteFunc(ids, func(id string) bool { return id == bucket.ClusterID }); len(ids) > 0 {
		hint = "it has objects of cluster " + strings.Join(ids, ", ") + "; a restored cluster needs the same cluster.id"
	}
	return fmt.Errorf("the store has no backup and no tiered topic of cluster %s: %s", bucket.ClusterID, hint)
}

// choosePoint sets point and Point.
func (r *Restore) choosePoint(ctx context.Context) error {
	id, err := r.choosePointID(ctx)
	if err != nil {
		return err
	}
	r.point = &tier.Point{}
	if id != "" {
		r.point, err = r.bucket.Point(ctx, id)
		if err != nil {
			return fmt.Errorf("%w; to restore another point, pass --until; %s", err, listAdvice)
		}
	}
	r.Point = r.point.PointInfo
	r.lacks = set[kafka.TopicIDPartition]{}
	for _, partition := range r.point.Lacks {
		r.lacks[partition] = true
	}
	r.Exact = id != "" // until a part turns out not to be
	return nil
}

// choosePointID returns the ID of the point to restore, or "" for the last uploads.
func (r *Restore) choosePointID(ctx context.Context) (string, error) {
	if r.o.Ranges != nil {
		return "", nil // each part has a point of its own
	}
	if r.o.Point != "" {
		return pointNamed(r.points, r.o.Point)
	}
	if r.o.UntilMs > 0 {
		return r.exactPointUntil(ctx, r.o.UntilMs)
	}
	// The latest point may have changed since the run that this run continues.
	if id, ok := r.unfinishedPoint(); ok {
		return id, nil
	}
	if r.o.Replace && r.o.TopicID == kafka.ZeroUUID {
		return "", errors.New("--replace needs --until, because the latest restore point may be from after the mistake; " +
			listAdvice)
	}
	// Such a copy saves the records of a backup that is in conflict, even those after its last point.
	copiesAllRecords := r.o.As != "" && len(r.o.Groups) == 0
	if copiesAllRecords || len(r.points) == 0 {
		return "", nil
	}
	if deleted, ok := r.firstDeletedOfChosen(); ok {
		point, err := r.lastPointWith(ctx, deleted)
		return point.ID, err
	}
	latest := r.points[len(r.points)-1]
	// A cluster with tiered topics and no backup has no complete point.
	if latest.Complete || !slices.ContainsFunc(r.points, func(p tier.PointInfo) bool { return p.Complete }) {
		return latest.ID, nil
	}
	return r.exactPointUntil(ctx, latest.Time)
}

// unfinishedPoint returns the point of an earlier run with the same topics and names, if that run has not finished.
func (r *Restore) unfinishedPoint() (id string, found bool) {
	for _, d := range slices.Concat(r.stored, r.deleted) {
		earlier := r.unfinished[r.o.restoredName(d.Name)]
		if r.o.selects(d.Name) && earlier.Source == d.ID {
			return earlier.Point, true
		}
	}
	return "", false
}

// pointNamed returns the ID of the latest point with this ID or name.
func pointNamed(points []tier.PointInfo, name string) (string, error) {
	for _, p := range slices.Backward(points) {
		if p.ID == name || p.Name == name {
			return p.ID, nil
		}
	}
	return "", fmt.Errorf("%q is no restore point, no time such as 2026-03-01T09:30:00Z, and no age such as 2h; %s", name,
		listAdvice)
}

// exactPointUntil is pointUntil, but also accepts a point that lacks only topics which the restore does not need.
func (r *Restore) exactPointUntil(ctx context.Context, until int64) (string, error) {
	points := slices.Clone(r.points)
	last := len(points) - 1
	for last >= 0 && points[last].Time > until {
		last--
	}
	if last >= 0 && !points[last].Complete {
		point, err := r.bucket.Point(ctx, points[last].ID)
		if err != nil && !isDamage(err) {
			return "", err
		}
		points[last].Complete = err == nil && r.isExactAt(point)
	}
	return pointUntil(points, until)
}

// isExactAt reports whether a point has the chosen topics and the coordinators' topics as they were at one instant.
func (r *Restore) isExactAt(point *tier.Point) bool {
	if len(r.o.Topics) == 0 || point.WithoutBackup {
		return point.Complete
	}
	needed := set[kafka.UUID]{}
	for _, d := range point.Metadata.Topics {
		needed[d.ID] = r.o.selects(d.Name) || kafka.OwnedByCluster(d.Name)
	}
	return !slices.ContainsFunc(point.Lacks, func(p kafka.TopicIDPartition) bool { return needed[p.TopicID] })
}

// pointUntil returns the ID of the last complete point up to a time (Unix ms), if that point covers the time. With an
// interval of five minutes, a point of 12:00 covers 12:00 to 12:05, and longer if the cluster was idle.
func pointUntil(points []tier.PointInfo, until int64) (string, error) {
	var before, incomplete, after tier.PointInfo
	for _, p := range points {
		switch {
		case p.Time <= until && p.Complete:
			before, incomplete = p, tier.PointInfo{}
		case p.Time <= until:
			incomplete = p
		case p.Complete && after.ID == "":
			after = p
		}
	}
	if before.ID != "" && until <= before.UnchangedUntil+before.IntervalMs {
		return before.ID, nil
	}
	var nearest []string
	for _, p := range []tier.PointInfo{before, incomplete, after} {
		if p.ID != "" {
			nearest = append(nearest, offer(p))
		}
	}
	advice := listAdvice
	if len(nearest) > 0 {
		advice = "pass " + strings.Join(nearest, ", or ")
	}
	return "", fmt.Errorf("no complete restore point covers %s; %s", Instant(until), advice)
}

// offer returns the flag that selects a point, and what the point is.
func offer(p tier.PointInfo) string {
	if !p.Complete {
		return fmt.Sprintf("--until %s for the incomplete point of %s", p.ID, Instant(p.Time))
	}
	return fmt.Sprintf("--until %s for the point of %s", p.ID, Instant(p.Time))
}

// Instant formats a time in Unix ms. It keeps the milliseconds, so that the time of a point selects that point again.
func Instant(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z") }

// firstDeletedOfChosen returns the topic that was deleted first among those that Options.Topics means.
func (r *Restore) firstDeletedOfChosen() (first tier.TopicDefinition, found bool) {
	latest := r.latestDefinitions()
	for _, name := range r.o.Topics {
		d, known := latest[name]
		if !known || kafka.UUID(r.existing[name].ID) == d.ID {
			continue
		}
		// The brokers note a deletion in the store a little later.
		d.DeletedAt = cmp.Or(d.DeletedAt, r.points[len(r.points)-1].Time)
		if !found || d.DeletedAt < first.DeletedAt {
			first, found = d, true
		}
	}
	return first, found
}

// pointsSearched bounds the search for a deleted topic. A topic that lived only between two points is in none of thousands.
const pointsSearched = 8

// lastPointWith returns the last exact point that has a deleted topic, or else the last point that has the topic at all, or
// else the zero value.
func (r *Restore) lastPointWith(ctx context.Context, deleted tier.TopicDefinition) (found tier.PointInfo, err error) {
	earlier := slices.DeleteFunc(slices.Clone(r.points), func(p tier.PointInfo) bool { return p.Time > deleted.DeletedAt })
	for _, info := range slices.Backward(earlier[max(0, len(earlier)-pointsSearched):]) {
		point, err := r.bucket.Point(ctx, info.ID)
		if isDamage(err) {
			continue // an earlier point can stand in, and the output states its time
		}
		if err != nil {
			return found, err
		}
		if !idsOf(point.Metadata.Topics)[deleted.ID] {
			continue
		}
		if r.isExactAt(point) {
			return info, nil
		}
		found = cmp.Or(found, info)
	}
	return found, nil
}

const (
	// deletionGap is the longest pause between deletions that count as one accident.
	deletionGap = 10 * time.Minute
	// deletionsSearched bounds the searches for a point before a deletion.
	deletionsSearched = 20
)

// offerDeletedTopics points out the topics that were deleted last before the latest point. A tool that destroys a cluster
// often deletes its topics first. It fails if no topic is left to restore.
func (r *Restore) offerDeletedTopics(ctx context.Context) error {
	gone := r.lastDeletions()
	if len(gone) == 0 {
		return nil
	}
	point, covered, err := r.pointBeforeDeletions(ctx, gone)
	if err != nil {
		return err
	}
	advice := listAdvice
	if point.ID != "" {
		gone, advice = covered, "to go back to before the deletion, pass "+offer(point)
	}
	names := set[string]{}
	for _, d := range gone {
		names[d.Name] = true
	}
	text := fmt.Sprintf("the latest restore point is from after the deletion of %s; %s",
		someNames(slices.Sorted(maps.Keys(names))), advice)
	if len(r.Topics) == 0 {
		return errors.New(text)
	}
	// The topics that an earlier restore has left out count as deleted too, but the operator has chosen that.
	if point.ID != "" && point.Incarnation == r.Point.Incarnation {
		r.warn("%s", text)
	}
	return nil
}

// lastDeletions returns the topics of the last series of deletions before the point, the latest deletion first.
func (r *Restore) lastDeletions() []tier.TopicDefinition {
	atPoint := idsOf(r.point.Metadata.Topics)
	gone := slices.DeleteFunc(slices.Clone(r.deleted), func(d tier.TopicDefinition) bool { return atPoint[d.ID] })
	slices.SortFunc(gone, func(a, b tier.TopicDefinition) int { return cmp.Compare(b.DeletedAt, a.DeletedAt) })
	for i := 1; i < len(gone); i++ {
		if gone[i-1].DeletedAt-gone[i].DeletedAt > deletionGap.Milliseconds() {
			return gone[:i]
		}
	}
	return gone
}

// pointBeforeDeletions goes back through the deletions in gone, and returns a point with the deleted topics that it has.
// It stops before a point that lacks a topic which was deleted later. Otherwise a job that deletes a scratch topic every few
// minutes would lead to a point of last week.
func (r *Restore) pointBeforeDeletions(
	ctx context.Context, gone []tier.TopicDefinition,
) (offered tier.PointInfo, covered []tier.TopicDefinition, _ error) {
	var inOffered map[kafka.UUID]bool
	searches := 0
	for _, deleted := range gone {
		if inOffered[deleted.ID] || searches == deletionsSearched {
			continue
		}
		searches++
		info, err := r.lastPointWith(ctx, deleted)
		if err != nil {
			return offered, nil, err
		}
		if info.ID == "" {
			continue // the topic lived only between two points
		}
		earlier, err := r.bucket.Point(ctx, info.ID)
		if err != nil {
			return offered, nil, err
		}
		inEarlier := idsOf(earlier.Metadata.Topics)
		isLacking := func(d tier.TopicDefinition) bool { return !inEarlier[d.ID] }
		if slices.ContainsFunc(covered, isLacking) {
			break
		}
		offered, inOffered = info, inEarlier
		covered = slices.DeleteFunc(slices.Clone(gone), isLacking)
	}
	return offered, covered, nil
}

func someNames(names []string) string { return humanize.FirstNames(names, ", ", namesShown) }

func idsOf(topics []tier.TopicDefinition) map[kafka.UUID]bool {
	ids := map[kafka.UUID]bool{}
	for _, t := range topics {
		ids[t.ID] = true
	}
	return ids
}

// isDamage reports whether err is about what the store has, and not about a failed request.
func isDamage(err error) bool {
	_, isDamagedObject := errors.AsType[*tier.Damage](err)
	return isDamagedObject || errors.Is(err, tier.ErrNotFound) || errors.Is(err, tier.ErrCorrupt) || errors.Is(err, tier.ErrExpired)
}
