package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// ErrExpired means that neither the live manifest nor a saved one has a Position any more.
var ErrExpired = errors.New("the backup no longer has these records")

// spans reports whether m has the offsets of a position that is not empty, in the same history.
func (m *Manifest) spans(at Position) bool {
	epoch, known := m.remote().Epochs.ForOffset(at.End - 1)
	otherHistory := known && at.LastEpoch >= 0 && epoch != at.LastEpoch
	return m.LogStart <= at.Start && at.End <= m.End() && !otherHistory
}

// serves reports whether m can be cut to a position. If the position ends inside a page, it may wrongly return false.
func (m *Manifest) serves(at Position) bool {
	if at.Start == at.End {
		return true
	}
	compactedByLaterRecords := func(e Entry) bool { return e.Start < at.End && e.NeedsEnd > at.End }
	return m.spans(at) && !slices.ContainsFunc(m.Pages, compactedByLaterRecords) &&
		!slices.ContainsFunc(m.Entries, compactedByLaterRecords)
}

// ManifestAt returns a manifest with exactly the offsets of a position, which a restore point of the time timeMs (Unix
// ms) has recorded. The result has no pages, and the Owner of the live manifest. It may have Holes, but only if no
// other manifest or object has those records. ManifestAt returns ErrExpired if no manifest has the position, or the
// error of the live manifest if that is missing or corrupt.
func (b Bucket) ManifestAt(ctx context.Context, id kafka.TopicIDPartition, at Position, timeMs int64) (*Manifest, error) {
	live, _, liveErr := b.Manifest(ctx, id)
	if damaged(liveErr) {
		live = &Manifest{MaxProducerID: -1}
	} else if liveErr != nil {
		return nil, liveErr
	}
	if at.Start == at.End {
		return &Manifest{Owner: live.Owner, LogStart: at.Start, MaxProducerID: live.MaxProducerID}, nil
	}
	// A manifest is saved before it is replaced, so this order of the two requests misses none.
	listed, err := b.list(ctx, id)
	if err != nil {
		return nil, err
	}
	search := b.newManifestSearch(ctx, id, live, listed)
	m, _, err := search.find(at, timeMs)
	if !errors.Is(err, ErrExpired) {
		return m, err
	}
	if liveErr != nil {
		return nil, liveErr
	}
	m, searchErr := search.findAmongLeftOutObjects(at)
	if m == nil {
		return nil, cmp.Or(searchErr, err)
	}
	return m, searchErr
}

// manifestSearch looks for a position among the live and the saved manifests of a partition.
type manifestSearch struct {
	ctx      context.Context
	bucket   Bucket
	id       kafka.TopicIDPartition
	live     *Manifest
	listed   listing
	readPage pageReader
}

func (b Bucket) newManifestSearch(
	ctx context.Context, id kafka.TopicIDPartition, live *Manifest, listed listing,
) manifestSearch {
	return manifestSearch{ctx: ctx, bucket: b, id: id, live: live, listed: listed, readPage: b.sharedPages(ctx, id)}
}

// candidates returns the manifests in the order in which they are tried for a point of the time timeMs.
//
// The manifest that was live at that time comes first. After a cluster was rolled back, a later manifest can have other
// records with the same offsets and leader epochs. Earlier manifests come last, and matter if the clocks differ.
func (s manifestSearch) candidates(timeMs int64) []savedManifest {
	saved := s.listed.savedManifests()
	firstLater := sort.Search(len(saved), func(i int) bool { return saved[i].replacedAt >= timeMs })
	earlier, later := saved[:firstLater], saved[firstLater:]
	slices.Reverse(earlier)
	return slices.Concat(later, []savedManifest{{name: manifestName, replacedAt: math.MaxInt64}}, earlier)
}

// find returns the result of ManifestAt, and the manifest that it came from.
func (s manifestSearch) find(at Position, timeMs int64) (found *Manifest, source savedManifest, err error) {
	for _, candidate := range s.candidates(timeMs) {
		m, err := s.cut(candidate.name, at)
		if err != nil {
			return nil, source, err
		}
		if m == nil {
			continue
		}
		suspect := func(e Entry) bool { return s.isSuspect(m, e) }
		if !slices.ContainsFunc(m.Entries, suspect) {
			return m, candidate, nil
		}
		if found == nil {
			found, source = m, candidate
		}
	}
	if found == nil {
		return nil, source, fmt.Errorf("offsets %d to %d of %s: %w; it keeps them for remote.log.backup.retention.ms",
			at.Start, at.End-1, s.bucket.Key(s.id, ""), ErrExpired)
	}
	return found, source, s.replaceDamaged(found)
}

// findAmongLeftOutObjects returns a manifest for a position that only a lost manifest had, or nil.
//
// A leader uploads a new copy of a compacted log up to offset 92, and crashes before it has saved and replaced the manifest.
// If that manifest is then lost, the rebuilt one has the new copy, which cannot be cut at an earlier point's offset 72. The
// objects of the earlier copy are still there, because the object check keeps what a rebuild has left out.
func (s manifestSearch) findAmongLeftOutObjects(at Position) (*Manifest, error) {
	predatesRebuild := func(o segmentName) bool { return o.uploader < s.live.KeepBelowEpoch && o.start < at.End }
	objects, err := s.bucket.readObjects(s.ctx, s.id, s.listed, predatesRebuild)
	if err != nil {
		return nil, err
	}
	objects = slices.DeleteFunc(objects, func(o foundObject) bool { return !o.isOfCompactedBackup() || o.NeedsEnd > at.End })
	if len(objects) == 0 {
		return nil, nil
	}
	restores, err := s.bucket.readRestoredLogs(s.ctx, s.id, s.listed)
	if err != nil {
		return nil, err
	}
	m, err := s.cutToPosition(rebuiltManifest(s.listed, objects, restores, at.Start), at)
	isSuspect := func(e Entry) bool { return s.isSuspect(m, e) }
	if m == nil || slices.ContainsFunc(m.Entries, isSuspect) {
		return nil, err // with a gap, these are rather the remains of a copy that has expired
	}
	return m, nil
}

// cut returns the manifest with the given name, reduced to a position. It returns nil if the manifest cannot serve it.
func (s manifestSearch) cut(name string, at Position) (*Manifest, error) {
	whole := s.live
	if name != manifestName {
		var err error
		whole, _, err = s.bucket.manifestNamed(s.ctx, s.id, name)
		if damaged(err) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
	}
	return s.cutToPosition(whole, at)
}

func (s manifestSearch) cutToPosition(whole *Manifest, at Position) (*Manifest, error) {
	if !whole.spans(at) {
		return nil, nil
	}
	referenced, err := whole.contents(s.ctx, requestsAhead, s.readPage)
	if err != nil {
		return nil, err
	}
	for _, page := range referenced.unreadable {
		standIn := missingEntry(offsetRange{page.From, page.To})
		standIn.Object = page.Object
		referenced.entries = append(referenced.entries, standIn)
	}
	slices.SortFunc(referenced.entries, func(a, b Entry) int { return cmp.Compare(a.Start, b.Start) })

	m := whole.next()
	m.Owner = s.live.Owner
	m.LogStart, m.Pages, m.Entries = at.Start, nil, entriesFrom(referenced.entries, at.Start)
	if err := m.truncate(at.End, 0, s.readPage); err != nil {
		return nil, err
	}
	m.Pending, m.Discarded = nil, nil
	if at.End < whole.End() {
		m.Producers = nil // it was the state at the previous end
	}
	// A released object may be deleted at any time, even by an earlier leader.
	isExpiring := slices.ContainsFunc(m.Entries, func(e Entry) bool {
		return !e.isPlaceholder() && s.live.hasReleased(e.Object)
	})
	if isExpiring || !m.serves(at) {
		return nil, nil
	}
	return m, nil
}

// isSuspect reports whether the object of one of m's entries is missing, has the wrong size, or was ever found damaged.
func (s manifestSearch) isSuspect(m *Manifest, e Entry) bool {
	sameObject := func(d Damage) bool { return d.Object == e.Object }
	reported := slices.ContainsFunc(m.Damaged, sameObject) || slices.ContainsFunc(s.live.Damaged, sameObject)
	return reported || slices.Contains(s.live.Abandoned, e.Object) || s.listed.check(e, e.Object) != nil
}

// replaceDamaged replaces the damaged entries of m with other objects that have their records. A saved manifest still
// names a lost object after the leader has uploaded those records again.
func (s manifestSearch) replaceDamaged(m *Manifest) error {
	current := m.next()
	current.Pending = slices.Clone(s.live.Pending)
	current.Abandoned = s.live.Abandoned
	search := &repairer{ctx: s.ctx, bucket: s.bucket, id: s.id, next: current, epochs: m.remote().Epochs}
	var entries []Entry
	for _, e := range m.Entries {
		var err error
		if s.isSuspect(m, e) {
			err = s.bucket.readEntry(s.ctx, s.id, e, e.offsets()) // the object may have been put back
		}
		if err == nil {
			entries = append(entries, e)
			continue
		}
		if !damaged(err) {
			return err
		}
		search.withoutOtherCopy = keepAsDamage
		if slices.Contains(s.live.Abandoned, e.Object) {
			search.withoutOtherCopy = giveUp
		}
		replacement, err := search.replace(e, err.Error())
		if err != nil {
			return err
		}
		entries = append(entries, replacement...)
	}
	m.Entries = entries
	m.Damaged = slices.DeleteFunc(search.missing, func(d Damage) bool { return d.Object == "" })
	return nil
}

// Holes returns the offsets of m that a restore cannot read, in order. Their objects are missing, have the wrong size or
// are known to be corrupt. Damage.Object is empty for offsets that were given up.
func (b Bucket) Holes(ctx context.Context, id kafka.TopicIDPartition, m *Manifest) ([]Damage, error) {
	if m.empty() {
		return nil, nil
	}
	listed, err := b.list(ctx, id)
	if err != nil {
		return nil, err
	}
	referenced, err := m.contents(ctx, requestsAhead, b.sharedPages(ctx, id))
	if err != nil {
		return nil, err
	}
	holes := referenced.listedDamage(b, id, listed)
	corrupt, err := b.stillDamaged(ctx, id, m, m.Damaged)
	if err != nil {
		return nil, err
	}
	for _, d := range corrupt {
		if !slices.ContainsFunc(holes, func(hole Damage) bool { return hole.Object == d.Object }) {
			holes = append(holes, d)
		}
	}
	restores, err := b.readRestoredLogs(ctx, id, listed)
	if err != nil {
		return nil, err
	}
	for _, e := range referenced.entries {
		holes = append(holes, restores.holesIn(m, e)...)
		if e.Lost() {
			holes = append(holes, e.damage(errGivenUp))
		}
	}
	for i := range holes {
		holes[i].From = max(holes[i].From, m.LogStart)
	}
	slices.SortFunc(holes, func(a, b Damage) int { return cmp.Compare(a.From, b.From) })
	return holes, nil
}

// errGivenUp is the cause of the Damage for a Lost entry.
var errGivenUp = errors.New("lost in an unclean election or repair")

// Batches yields the batches of m in order, and skips offsets that were given up. A batch is valid until the next one is
// yielded. The first may begin below m.LogStart. An error ends the sequence, and is a *Damage if an object is missing
// or corrupt. Batches holds about 16 MiB in memory.
func (b Bucket) Batches(ctx context.Context, id kafka.TopicIDPartition, m *Manifest) iter.Seq2[record.Batch, error] {
	return func(yield func(record.Batch, error) bool) {
		stopped := errors.New("the caller needs no further batch")
		entries, err := b.Entries(ctx, id, m)
		if err == nil {
			err = b.eachBatch(ctx, id, entries, func(batch record.Batch) error {
				if batch.LastOffset() >= m.LogStart && !yield(batch, nil) {
					return stopped
				}
				return nil
			})
		}
		if err != nil && !errors.Is(err, stopped) {
			yield(nil, err)
		}
	}
}

// eachBatch calls visit for the batches of the entries, and stops at its first error.
func (b Bucket) eachBatch(
	ctx context.Context, id kafka.TopicIDPartition, entries []Entry, visit func(record.Batch) error,
) error {
	chunks, err := b.chunksOf(ctx, id, entries, 0)
	if err != nil {
		return err
	}
	unlimited := func(context.Context, int64) error { return nil }
	return b.readChunks(ctx, id, chunks, unlimited, func(c entryChunk, data []byte) error {
		for batch, err := range record.Batches(data) {
			if err != nil {
				return asDamage(fmt.Errorf("%w: %w", ErrCorrupt, err), c.entry, offsetRange{c.Start, c.End})
			}
			outsideEntry := batch.LastOffset() < c.entry.Start || batch.BaseOffset() >= c.entry.End
			if outsideEntry {
				continue
			}
			if err := visit(batch); err != nil {
				return err
			}
		}
		return nil
	})
}

// producersAtEnd computes the producer state at the end of m from the store alone. It replays the batches after the last
// entry that has all of its object.
func (b Bucket) producersAtEnd(ctx context.Context, id kafka.TopicIDPartition, m *Manifest) (*producer.Table, error) {
	entries, err := b.Entries(ctx, id, m)
	if err != nil {
		return nil, err
	}
	replayFrom := len(entries)
	for replayFrom > 0 && entries[replayFrom-1].Partial {
		replayFrom--
	}
	var table producer.Table
	if replayFrom > 0 {
		whole := entries[replayFrom-1]
		trailer, err := b.Trailer(ctx, id, whole)
		if err != nil {
			return nil, asDamage(err, whole, whole.offsets())
		}
		if table, err = producer.ParseSnapshot(trailer.Producers); err != nil {
			return nil, fmt.Errorf("%w: producer state at offset %d: %w", ErrCorrupt, whole.End, err)
		}
	}
	err = b.eachBatch(ctx, id, entries[replayFrom:], func(batch record.Batch) error {
		table.Appended(batch, 0)
		return nil
	})
	return &table, err
}
