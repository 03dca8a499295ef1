package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// epochStep is the least distance from the last recorded leader epoch to the first restored one. Clients ignore
	// metadata with a lower epoch than they have seen, and the old cluster may have elected leaders after its last upload.
	epochStep = 100_000
	// stepsPerRestore is by how many epochSteps a restore raises the leader epoch, which it also rounds down to a step.
	stepsPerRestore = 2
	// storeRequests is the number of concurrent requests to the store.
	storeRequests = 16
)

// RestoredPartition is the range of offsets [Start, End) that a restore gives a partition.
type RestoredPartition struct {
	Partition int32 `json:"partition"`
	Start     int64 `json:"startOffset"`
	End       int64 `json:"endOffset"`
	Bytes     int64 `json:"bytes"`
	// GapEnd is the lowest offset that a new record gets (P20). It is 0 for a copy under a new name, which continues at End, and
	// for a partition that an earlier run has created.
	GapEnd int64 `json:"gapEnd,omitempty"`
	// Exact is set if the partition has just the records that it had at the point.
	Exact bool `json:"exact"`
	// Holes has the offsets whose records were given up.
	Holes []tier.Range `json:"holes,omitempty"`
	// Partial has the transactions that are open at End, if the partition ends with its last upload.
	Partial []tier.OpenTransaction `json:"partialTransactions,omitempty"`
	// Damage says why the partition cannot be restored and what to do, or is empty.
	Damage string `json:"damage,omitempty"`

	ownerEpoch int32 // of the live manifest
	lastEpoch  int32 // of the record before End, or -1
	// expiresFrom is a time in Unix ms from which retention.ms can count for some of the records.
	expiresFrom int64
	// neverUploaded is set if the point lacks the partition, and the store has no trace of it.
	neverUploaded bool
}

// readManifests sets the partitions' offsets, their damage and the topics' first leader epochs.
func (r *Restore) readManifests(ctx context.Context) error {
	if r.o.Ranges != nil {
		return r.planParts(ctx)
	}
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(storeRequests)
	stored := slices.DeleteFunc(slices.Clone(r.Topics), func(t *RestoredTopic) bool { return !t.HasRecords() })
	var done atomic.Int64
	total := 0
	for _, t := range stored {
		total += len(t.Partitions)
	}
	for _, t := range stored {
		for i := range t.Partitions {
			readers.Go(func() error {
				defer func() { r.o.Progress("reading manifests", int(done.Add(1)), total) }()
				p := &t.Partitions[i]
				err := r.readPartition(ctx, t, p)
				if isDamage(err) {
					p.Damage, p.Exact = r.explainDamage(err, t, p.Partition), false
					return nil
				}
				return err
			})
		}
	}
	if err := readers.Wait(); err != nil {
		return err
	}
	for _, t := range stored {
		r.noteLosses(t)
		if !t.Exists {
			t.leaderEpoch = r.firstLeaderEpoch(t)
		}
	}
	return nil
}

func (r *Restore) explainDamage(err error, t *RestoredTopic, partition int32) string {
	advice := tier.RepairAdvice(t.Source, partition)
	if errors.Is(err, tier.ErrExpired) {
		advice = "choose another restore point"
	}
	if len(r.o.Topics) == 0 {
		advice += "; to restore everything else, pass --without-records " + t.Source
	}
	return err.Error() + "; " + advice
}

// manifestOf returns a partition's remote log at the point. If the point lacks the partition, exact is false, and the
// log ends at a position of another time, or else with its last upload.
func (r *Restore) manifestOf(ctx context.Context, id kafka.TopicIDPartition) (m *tier.Manifest, exact bool, err error) {
	if position, ok := r.point.Positions[id.TopicID][id.Partition]; ok {
		m, err = r.bucket.ManifestAt(ctx, id, position, r.point.Time)
		return m, !r.lacks[id], err
	}
	m, _, err = r.bucket.Manifest(ctx, id)
	return m, false, err
}

func (r *Restore) readPartition(ctx context.Context, t *RestoredTopic, p *RestoredPartition) error {
	id := kafka.TopicIDPartition{TopicID: t.definition.ID, Partition: p.Partition}
	p.expiresFrom = math.MaxInt64
	m, exact, err := r.manifestOf(ctx, id)
	_, hasPosition := r.point.Positions[id.TopicID][id.Partition]
	if errors.Is(err, tier.ErrExpired) {
		// The records that an old copy of the manifest lacks only seem to have expired, and a repair finds them.
		return cmp.Or(r.bucket.CheckUpToDate(ctx, id), err)
	}
	if errors.Is(err, tier.ErrNotFound) && !hasPosition {
		// The old cluster may have been lost before it wrote the manifest. Any object shows that it was not.
		p.ownerEpoch, err = r.bucket.CheckUnused(ctx, id, 0)
		p.neverUploaded = err == nil
		return err
	}
	if err != nil {
		return err
	}
	p.Start, p.End, p.Bytes, p.ownerEpoch = m.LogStart, m.End(), m.Size(), m.Owner.LeaderEpoch
	for _, e := range m.Epochs {
		p.lastEpoch = e.Epoch
	}
	for _, e := range slices.Concat(m.Pages, m.Entries) {
		// A gap or a hole has no time. It would look as old as 1970, and the topic would lose its retention limit.
		if !e.IsOnlyGap() && !e.Lost() {
			p.expiresFrom = min(p.expiresFrom, e.MaxTimestamp)
		}
	}
	if r.o.TakesOver() && hasPosition && p.Start < p.End {
		// The history can serve the point without the live manifest, but the new leader must claim that.
		live, _, err := r.bucket.Manifest(ctx, id)
		if err != nil {
			return err
		}
		// After an earlier run, the leader reads the manifest that it has rewound, even if an object has been put back.
		if isRewound := t.Exists && live.AgreedEpoch != nil && *live.AgreedEpoch >= t.leaderEpoch; isRewound {
			m = live
		}
	}
	p.Holes, err = r.givenUp(ctx, id, m)
	if err != nil {
		return err
	}
	p.Exact = exact && len(p.Holes) == 0
	if hasPosition {
		return nil
	}
	return r.readLiveEnd(ctx, id, m, p)
}

// givenUp returns the offsets of m that a download skips. It returns ErrCorrupt for an object at which it would stop.
func (r *Restore) givenUp(ctx context.Context, id kafka.TopicIDPartition, m *tier.Manifest) (ranges []tier.Range, err error) {
	holes, err := r.bucket.Holes(ctx, id, m)
	if err != nil {
		return nil, err
	}
	for _, hole := range holes {
		if wasGivenUp := hole.Object == ""; !wasGivenUp {
			return nil, fmt.Errorf("%w: %s", tier.ErrCorrupt, hole.Error())
		}
		ranges = append(ranges, tier.Range{From: hole.From, To: hole.To})
	}
	return ranges, nil
}

// readLiveEnd checks the end of a live manifest, for which no point vouches, and sets p.Partial.
func (r *Restore) readLiveEnd(ctx context.Context, id kafka.TopicIDPartition, m *tier.Manifest, p *RestoredPartition) (err error) {
	if err := r.bucket.CheckUpToDate(ctx, id); err != nil {
		return err
	}
	p.Partial, err = r.bucket.OpenTransactions(ctx, id, m, p.End)
	return err
}

// noteLosses reports how a topic with records differs from what its operator may expect.
func (r *Restore) noteLosses(t *RestoredTopic) {
	r.Exact = r.Exact && t.exact()
	for _, p := range t.Partitions {
		for _, hole := range p.Holes {
			r.noteLoss("%s-%d has a hole: the backup lacks %s", t.Source, p.Partition, humanize.Offsets(hole.From, hole.To-1))
		}
		if slices.ContainsFunc(p.Partial, func(open tier.OpenTransaction) bool { return open.Committed }) {
			r.warn("%s-%d: a committed transaction may lack its records from offset %d on", t.Topic, p.Partition, p.End)
		}
		if p.neverUploaded {
			r.noteLoss("%s-%d has no manifest, so any records that it had are missing", t.Source, p.Partition)
		}
	}
	r.noteLacking(t.definition)
}

// noteLacking makes it a loss if an incomplete point lacks partitions of a topic. Without backup, no instant was promised.
func (r *Restore) noteLacking(d tier.TopicDefinition) {
	if r.Point.WithoutBackup {
		return
	}
	var shifted, absent []string
	for partition := range d.Partitions {
		if !r.lacks[kafka.TopicIDPartition{TopicID: d.ID, Partition: partition}] {
			continue
		}
		name := kafka.TopicPartition{Topic: d.Name, Partition: partition}.String()
		if _, hasPosition := r.point.Positions[d.ID][partition]; hasPosition {
			shifted = append(shifted, name)
		} else {
			absent = append(absent, name)
		}
	}
	if len(shifted) > 0 {
		r.noteLoss("the restore point is incomplete: it has %s as of another time", someNames(shifted))
	}
	if len(absent) > 0 {
		r.noteLoss("the restore point is incomplete: it lacks %s, for which the restore takes what the store has now, "+
			"with any later writes and deletions", someNames(absent))
	}
}

// checkNotEmptied makes it a loss if all records of the named topics had been deleted. The operator then probably wants
// those records, and has chosen too late a time.
func (r *Restore) checkNotEmptied(ctx context.Context) error {
	var kept, deleted int64
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			kept += p.End - p.Start
			deleted += p.Start
		}
	}
	if len(r.o.Topics) == 0 || kept > 0 || deleted == 0 {
		return nil
	}
	var ids []kafka.UUID
	for _, t := range r.Topics {
		ids = append(ids, t.definition.ID)
	}
	advice := listAdvice
	if last, _ := LastPointBelow(ctx, r.bucket, r.points, deleted, ids...); last.Offsets > 0 { // the search only serves the advice
		advice = "for the last records, pass " + offer(last.PointInfo)
	}
	r.noteLoss("%s has no record of %s, because all had been deleted by then; %s", r.sourceName(), someNames(r.o.Topics), advice)
	return nil
}

// FoundPoint is a restore point, with the number of offsets that some topics have there. It is the zero value if a search has failed.
type FoundPoint struct {
	tier.PointInfo
	Offsets int64
}

// LastPointBelow returns the last of the points at which some topics had records that have been deleted since. starts is the sum of
// their present log start offsets.
func LastPointBelow(
	ctx context.Context, bucket tier.Bucket, points []tier.PointInfo, starts int64, topics ...kafka.UUID,
) (found FoundPoint, _ error) {
	// Log start offsets only rise, so a binary search finds the last point before they had reached these.
	for low, high := 0, len(points); low < high; {
		middle := (low + high) / 2
		point, err := bucket.Point(ctx, points[middle].ID)
		if err != nil {
			return found, err
		}
		kept, deleted := countOffsets(point, topics...)
		if deleted >= starts {
			high = middle
			continue
		}
		low = middle + 1
		if kept > 0 {
			found = FoundPoint{point.PointInfo, kept}
		}
	}
	return found, nil
}

// LastPointWith returns the one of the points from which a restore takes a deleted topic.
func LastPointWith(ctx context.Context, bucket tier.Bucket, points []tier.PointInfo, deleted tier.TopicDefinition) (FoundPoint, error) {
	r := &Restore{bucket: bucket, points: points, o: Options{Topics: []string{deleted.Name}}}
	info, err := r.lastPointWith(ctx, deleted)
	if err != nil || info.ID == "" {
		return FoundPoint{}, err
	}
	point, err := bucket.Point(ctx, info.ID)
	if err != nil {
		return FoundPoint{}, err
	}
	kept, _ := countOffsets(point, deleted.ID)
	return FoundPoint{point.PointInfo, kept}, nil
}

// countOffsets returns how many offsets some topics had at a point, and how many were below their log start offsets.
func countOffsets(point *tier.Point, topics ...kafka.UUID) (kept, deleted int64) {
	for _, id := range topics {
		for _, position := range point.Positions[id] {
			kept += position.End - position.Start
			deleted += position.Start
		}
	}
	return kept, deleted
}

// firstLeaderEpoch returns a leader epoch above all that clients have seen under the topic's name.
func (r *Restore) firstLeaderEpoch(t *RestoredTopic) int32 {
	var highest int32
	for _, p := range t.Partitions {
		highest = max(highest, p.ownerEpoch)
	}
	for _, p := range r.existing[t.Topic].Partitions {
		highest = max(highest, p.LeaderEpoch)
	}
	return (highest/epochStep + stepsPerRestore) * epochStep
}

// Latest describes what a restore of the latest restore point would bring back besides records.
type Latest struct {
	Point   tier.PointInfo `json:"point"`
	Topics  int            `json:"topics"`
	ACLs    int            `json:"acls"`
	Offsets int            `json:"committedOffsets"`
}

// VerifyLatest reads the point that a restore would choose as that restore would, without a cluster. problems has what would fail that
// restore. The result is nil if the store has no point, and err means that the check could not be completed.
func VerifyLatest(ctx context.Context, bucket tier.Bucket) (latest *Latest, problems []error, err error) {
	r := &Restore{bucket: bucket, o: Options{Progress: func(string, int, int) {}}}
	if err := r.listStore(ctx); err != nil || len(r.points) == 0 {
		return nil, nil, err
	}
	if err := r.choosePoint(ctx); err != nil {
		return nil, nil, err
	}
	for _, d := range withoutInternal(r.point.Metadata.Topics) {
		r.Topics = append(r.Topics, r.newTopic(d))
	}
	if err := runSteps(ctx, r.readManifests, r.replayCoordinators); err != nil {
		return nil, nil, err
	}
	for _, damage := range r.Damaged() {
		problems = append(problems, fmt.Errorf("`stele backup restore --all` would fail: %w", damage))
	}
	latest = &Latest{Point: r.Point, Topics: len(r.Topics), ACLs: len(r.point.Metadata.ACLs), Offsets: len(r.coordinators.offsets)}
	return latest, problems, nil
}
