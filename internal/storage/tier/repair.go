package tier

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/producer"
)

// RepairAdvice tells an operator what to do about a partition whose manifest or objects are missing or corrupt.
func RepairAdvice(topic string, partition int32) string {
	return fmt.Sprintf("put the object back, or run `stele backup repair %s --partition %d`, which gives up only what "+
		"no other object has", topic, partition)
}

// CheckUnused is for a partition without a readable manifest. It returns the highest leader epoch of its segment
// objects, and ErrNotFound if one starts at or above offset: a manifest precedes the first upload, so it was lost.
func (b Bucket) CheckUnused(ctx context.Context, p kafka.TopicIDPartition, offset int64) (lastEpoch int32, err error) {
	listed, err := b.list(ctx, p)
	if err != nil {
		return 0, err
	}
	for _, s := range listed.segments() {
		lastEpoch = max(lastEpoch, s.uploader)
		if s.start >= offset {
			err = fmt.Errorf("the partition has segment objects, but %s is missing (%w)", b.Key(p, manifestName),
				ErrNotFound)
		}
	}
	return lastEpoch, err
}

// Range is the offsets [From, To).
type Range struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// appendRange adds r to sorted ranges, and joins it with the last one if they touch.
func appendRange(ranges []Range, r offsetRange) []Range {
	if n := len(ranges); n > 0 && ranges[n-1].To == r.from {
		ranges[n-1].To = r.to
		return ranges
	}
	return append(ranges, Range{r.from, r.to})
}

// Repaired is the result of Bucket.Repair.
type Repaired struct {
	// Manifest is set if the manifest was missing, corrupt or outdated, and was rebuilt from the segment objects.
	Manifest bool `json:"manifestRebuilt"`
	// Recovered has the offsets that were found in objects that the manifest did not lead to.
	Recovered []Range `json:"recovered"`
	// GivenUp has the offsets that no object has. Consumers skip them, and they are not reused.
	GivenUp []Range `json:"givenUp"`
	// LeftToBrokers has the damaged offsets that were not given up because of RepairOptions.OnBrokers.
	LeftToBrokers []Range `json:"leftToBrokers,omitempty"`
	// GivenUpInHistory has the damaged objects that only earlier restore points need. Those points have a hole.
	GivenUpInHistory []string `json:"givenUpInHistory,omitempty"`
}

// RepairOptions configure Bucket.Repair.
type RepairOptions struct {
	// Data downloads all records, to find corrupt ones that no broker has read yet.
	Data bool
	// EndOffset, if it is beyond the last object, gives up the offsets up to it. The store cannot show that they are
	// missing; a leader that had uploaded them reports it.
	EndOffset int64
	// OnBrokers has the offsets that the partition's leader has on its disk. An object that ends among them is not given
	// up. It is listed as damaged, which makes the leader upload it again.
	OnBrokers Range
	// DryRun writes nothing.
	DryRun bool
	// Progress is called with the size of each object that was checked. It must not be nil.
	Progress func(bytes int64)
}

// Repair makes a damaged remote log readable again, from its objects alone. It rebuilds the manifest and its pages, and
// gives up the records of each object that is missing or corrupt, unless another object has them. It deletes nothing,
// and exempts the existing objects from the orphan check. It returns ErrConflict if a leader changed the manifest
// during each of several attempts.
func (b Bucket) Repair(ctx context.Context, p kafka.TopicIDPartition, o RepairOptions) (result Repaired, err error) {
	// A new leader claims the manifest and then lists the damage in it, which is just when an operator repairs it. The
	// attempts are bounded because a leader that uploads all the time may overtake every one of them.
	for range repairAttempts {
		result, err = b.repairOnce(ctx, p, o)
		if !errors.Is(err, ErrConflict) {
			break
		}
	}
	return result, err
}

const repairAttempts = 5

// repairOnce is one attempt of Repair. It replaces the manifest only if that has not changed since it was read.
func (b Bucket) repairOnce(ctx context.Context, p kafka.TopicIDPartition, o RepairOptions) (Repaired, error) {
	result := Repaired{Recovered: []Range{}, GivenUp: []Range{}}
	m, version, listed, err := b.manifestToRepair(ctx, p, &result)
	if err != nil {
		return result, err
	}
	damage, referenced, err := b.findDamage(ctx, p, m, listed, o.Data, o.Progress)
	if err != nil {
		return result, err
	}
	older, err := b.damageInHistory(ctx, p, referenced, listed, o.Data, o.Progress)
	if err != nil {
		return result, err
	}
	missingEnd := offsetRange{max(m.MaxEnd, m.End()), o.EndOffset}
	intact := len(damage)+len(older)+len(m.Damaged) == 0 && !result.Manifest && missingEnd.empty()
	if intact {
		return result, nil // a write would only make the leader claim the manifest again
	}
	put := func(start int64, suffix string, body Body) (string, error) {
		// The owner's epoch is -1 after Bucket.KeepLocal, which is not a valid leader epoch.
		name := objectName(start, max(m.Owner.LeaderEpoch, 0), suffix)
		if o.DryRun {
			return name, nil
		}
		return name, b.Store.Put(ctx, b.Key(p, name), body)
	}
	repairer := &repairer{
		ctx: ctx, bucket: b, id: p, next: m, epochs: m.remote().Epochs, put: put, withoutOtherCopy: giveUp,
	}
	leftToBrokers, damage := o.splitDamage(damage)
	if err := repairer.repair(damage); err != nil {
		return result, err
	}
	for _, d := range leftToBrokers {
		result.LeftToBrokers = appendRange(result.LeftToBrokers, offsetRange{d.From, d.To})
	}
	for _, d := range older {
		result.GivenUpInHistory = append(result.GivenUpInHistory, d.Object)
	}
	for _, r := range repairer.repaired {
		result.Recovered = appendRange(result.Recovered, r)
	}
	for _, d := range repairer.missing {
		result.GivenUp = appendRange(result.GivenUp, offsetRange{d.From, d.To})
	}
	if !missingEnd.empty() {
		// The leader, which knows their epochs, marks them as lost once the manifest admits to having had them.
		m.MaxEnd = missingEnd.to
		result.GivenUp = appendRange(result.GivenUp, missingEnd)
	}
	if o.DryRun {
		return result, nil
	}
	m.abandon(slices.Concat(repairer.replaced, older))
	m.Damaged = leftToBrokers[:min(len(leftToBrokers), maxDamage)]
	return result, b.commitRepair(ctx, p, m, version, put)
}

// splitDamage separates the damage that the leader can repair from the rest.
func (o RepairOptions) splitDamage(damage []Damage) (onBrokers, rest []Damage) {
	for _, d := range damage {
		if o.OnBrokers.hasEndOf(d) {
			onBrokers = append(onBrokers, d)
		} else {
			rest = append(rest, d)
		}
	}
	return onBrokers, rest
}

func (r Range) hasEndOf(d Damage) bool { return r.From < d.To && d.To <= r.To }

// AwaitUploadAgain waits until the leader has uploaded what Repair has left to it, or until ctx is done. onBrokers is
// RepairOptions.OnBrokers. It returns the damage that is left because the leader had only the end of an object.
func (b Bucket) AwaitUploadAgain(ctx context.Context, p kafka.TopicIDPartition, onBrokers Range) ([]Damage, error) {
	for {
		m, _, err := b.Manifest(ctx, p)
		if err != nil {
			return nil, err
		}
		if !m.Outdated && !slices.ContainsFunc(m.Damaged, onBrokers.hasEndOf) {
			return m.Damaged, nil
		}
		if err := sleep(ctx, time.Second/2); err != nil {
			return nil, err
		}
	}
}

// commitRepair replaces the manifest that has the given version with m, and tells the leaders.
func (b Bucket) commitRepair(ctx context.Context, p kafka.TopicIDPartition, m *Manifest, version Version, put putFunc) error {
	if err := b.keepLastProducers(ctx, p, m); err != nil {
		return err
	}
	if err := m.paginate(put); err != nil {
		return err
	}
	// The objects that were given up may be partly readable, so the object check must leave them to the operator.
	m.KeepBelowEpoch = max(m.KeepBelowEpoch, m.Owner.LeaderEpoch+1)
	// A leader that could not be asked may have the records that were given up. Its object check uploads them again.
	m.requestObjectCheck()
	if err := m.check(); err != nil {
		return fmt.Errorf("refusing to write an invalid manifest: %w", err)
	}
	if _, err := b.Write(ctx, b.Key(p, manifestName), m, version); err != nil {
		return err
	}
	return b.changeOwner(ctx, func(owner *clusterOwner) error {
		owner.Repairs++
		return nil
	})
}

// manifestToRepair returns a copy of the manifest that covers all objects, and the version that it replaces.
func (b Bucket) manifestToRepair(
	ctx context.Context, p kafka.TopicIDPartition, result *Repaired,
) (m *Manifest, version Version, listed listing, err error) {
	m, version, readErr := b.Manifest(ctx, p)
	if readErr != nil && !damaged(readErr) {
		return nil, Absent, nil, readErr
	}
	if listed, err = b.list(ctx, p); err != nil {
		return nil, Absent, nil, err
	}
	if readErr != nil {
		// The manifest is missing or corrupt, so only the objects say what the remote log has.
		result.Manifest = true
		readable, err := b.readObjects(ctx, p, listed, everySegment)
		if err != nil {
			return nil, Absent, nil, err
		}
		restores, err := b.readRestoredLogs(ctx, p, listed)
		if err != nil {
			return nil, Absent, nil, err
		}
		m = rebuiltManifest(listed, readable, restores, -1)
		m.reserveUnreadableEnd(listed, readable)
		return m, version, listed, nil
	}
	m = m.next()
	if len(m.unreferencedTail(listed)) == 0 {
		return m, version, listed, nil
	}
	// The manifest is an outdated copy. A leader that continued at its end would reuse the later objects' offsets.
	result.Manifest, err = b.extendByLaterObjects(ctx, p, m, listed)
	return m, version, listed, err
}

// reserveUnreadableEnd extends a rebuilt manifest over later objects that are not among the readable ones, so that their
// offsets are not reused. The end of the last one is unknown, but no segment spans more than 2^31 offsets.
func (m *Manifest) reserveUnreadableEnd(listed listing, readable []foundObject) {
	for _, s := range slices.Backward(listed.segments()) {
		if s.start < m.End() {
			return
		}
		// A readable object beyond the end is part of an interrupted upload, which no manifest ever had.
		isReadable := slices.ContainsFunc(readable, func(o foundObject) bool { return o.Object == s.name })
		// An object of an earlier leader that lies beyond the end belongs to a history that was replaced.
		ofLatestLeader := s.uploader == m.Owner.LeaderEpoch
		if !isReadable && ofLatestLeader {
			m.extend([]foundObject{{Entry: lostEntry(offsetRange{m.End(), s.start + math.MaxInt32 + 1})}})
			return
		}
	}
}

// keepLastProducers gives a manifest whose last entry was given up the producer state of the last complete object.
func (b Bucket) keepLastProducers(ctx context.Context, p kafka.TopicIDPartition, m *Manifest) error {
	if !m.endsPartially() || m.Producers != nil {
		return nil
	}
	// If no object is complete, a leader continues without producer state. Without any snapshot it could not continue.
	m.Producers = producer.FormatSnapshot(&producer.Table{})
	for _, e := range slices.Backward(m.Entries) {
		if e.Partial || slices.ContainsFunc(m.Damaged, e.overlaps) {
			continue
		}
		t, err := b.Trailer(ctx, p, e)
		if err == nil {
			m.Producers = t.Producers
		}
		return err
	}
	return nil
}

// KeepLocal lets the partition's leader replace the remote records that it does not have, as an operator's decision of
// a conflict. The replaced objects are kept for the grace period. storeEpoch is that of the cluster whose records
// stay; a manifest of an earlier one is taken from its owner. A partition without a readable manifest needs no
// decision.
func (b Bucket) KeepLocal(ctx context.Context, p kafka.TopicIDPartition, storeEpoch int64) error {
	for {
		m, version, err := b.Manifest(ctx, p)
		if damaged(err) {
			return nil
		} else if err != nil {
			return err
		}
		m = m.next()
		m.KeepLocal = true
		if m.Owner.Incarnation < storeEpoch {
			// The other cluster's leader epochs may be higher than ours. -1 lets any leader of this store epoch claim
			// it.
			m.Owner = Owner{Incarnation: storeEpoch, LeaderEpoch: -1}
		}
		if _, err := b.Write(ctx, b.Key(p, manifestName), m, version); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}
