package tier

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// repairer replaces damaged entries and pages of a manifest with other copies of their records. A leader and
// `stele backup repair` share it; only a leader has a local log, and only the command gives up records.
type repairer struct {
	ctx    context.Context
	bucket Bucket
	id     kafka.TopicIDPartition
	// next is the manifest to change.
	next *Manifest
	// epochs has the leader epochs that the records must have.
	epochs leaderepoch.Cache
	put    putFunc
	// upload, if not nil, uploads the end of a range from the local log, and returns the entries. There may be none.
	upload func(offsetRange) ([]Entry, error)
	// withoutOtherCopy says what becomes of the offsets that are found nowhere else.
	withoutOtherCopy lossPolicy
	// releaseAt is when replaced objects may be deleted (Unix ms), or 0 to keep them.
	releaseAt int64

	// spare has the segment objects that the manifest does not need, once they have been listed.
	spare  []foundObject
	listed bool
	// repaired and missing are the result: the offsets that are readable again, and those that have no copy.
	repaired []offsetRange
	missing  []Damage
	// replaced has the damaged objects to which the manifest no longer refers.
	replaced []Damage
}

// lossPolicy is the treatment of offsets of which no intact copy is found.
type lossPolicy int8

const (
	// keepAsDamage makes consumers wait at them, because the object may be put back.
	keepAsDamage lossPolicy = iota
	// giveUp marks them as Lost, which consumers skip. Only an operator chooses it.
	giveUp
)

// repair replaces the entries and pages that damage names.
func (m *repairer) repair(damage []Damage) error {
	for i, page := range m.next.Pages {
		if !slices.ContainsFunc(damage, page.overlaps) {
			continue
		}
		entries, changed, err := m.repairPage(page, damage)
		if err != nil {
			return err
		}
		if !changed {
			continue
		}
		// Pages are immutable, so the changed entries go to a new one.
		replacement := summarize(entries)
		replacement.Object, err = m.put(replacement.Start, pageSuffix, BodyOf(document.Encode(entries)))
		if err != nil {
			return err
		}
		m.next.Pages[i] = replacement
		m.release(page)
	}
	entries, _, err := m.repairEntries(m.next.Entries, damage)
	if err == nil {
		m.next.Entries = entries
	}
	return err
}

func (m *repairer) repairPage(page Entry, damage []Damage) (entries []Entry, changed bool, err error) {
	entries, err = m.bucket.Page(m.ctx, m.id, page)
	if err == nil {
		return m.repairEntries(entries, damage)
	} else if !damaged(err) {
		return nil, false, err
	}
	m.replaced = append(m.replaced, page.damage(err))
	// The page's objects are probably intact. Nothing references them now, so they are found among the spare ones.
	entries, err = m.replace(missingEntry(page.offsets()), "no object has them, and the page that named it is damaged")
	return entries, true, err
}

func (m *repairer) repairEntries(entries []Entry, damage []Damage) (repaired []Entry, changed bool, err error) {
	for _, e := range entries {
		i := slices.IndexFunc(damage, func(d Damage) bool { return d.Object == e.Object && e.overlaps(d) })
		if i < 0 {
			repaired = append(repaired, e)
			continue
		}
		missingBefore := len(m.missing)
		replacement, err := m.replace(e, damage[i].Cause)
		if err != nil {
			return nil, false, err
		}
		noCopyFound := slices.Equal(replacement, []Entry{e}) && !e.Lost()
		if noCopyFound {
			// replace has reported the whole entry as missing, but the damage may be only a part of the object.
			m.missing = append(m.missing[:missingBefore], damage[i])
		} else {
			changed = true
		}
		stillReferenced := slices.ContainsFunc(replacement, func(r Entry) bool { return r.Object == e.Object })
		if !stillReferenced {
			m.release(e)
			m.replaced = append(m.replaced, damage[i])
		}
		repaired = append(repaired, replacement...)
	}
	return repaired, changed, nil
}

// replace returns entries for the offsets of e. It prefers the local log, whose records are certainly the right ones.
func (m *repairer) replace(e Entry, cause string) ([]Entry, error) {
	r := offsetRange{max(e.Start, m.next.LogStart), e.End}
	var uploaded []Entry
	if m.upload != nil {
		var err error
		if uploaded, err = m.upload(r); err != nil {
			return nil, err
		}
	}
	if len(uploaded) > 0 {
		// The local log has the end of the range. Only the offsets below its start must be found in other objects.
		m.repaired = append(m.repaired, offsetRange{uploaded[0].Start, r.to})
		r.to = uploaded[0].Start
	}
	if r.empty() {
		return uploaded, nil
	}
	if err := m.listSpare(); err != nil {
		return nil, err
	}
	if err := m.dropCorruptSpare(e, r); err != nil {
		return nil, err
	}
	var entries []Entry
	for _, found := range chain(m.substitutesFor(e), r, m.epochs) {
		if found.Lost() { // no spare object has these offsets
			entries = append(entries, m.withoutCopy(e, found.offsets(), cause))
			continue
		}
		// Two entries must not share an object, which would be deleted when the first expires.
		m.spare = slices.DeleteFunc(m.spare, func(o foundObject) bool { return o.Object == found.Object })
		m.next.Pending = slices.DeleteFunc(m.next.Pending, func(d Deletion) bool { return d.Object == found.Object })
		m.repaired = append(m.repaired, found.offsets())
		entries = append(entries, found.Entry)
	}
	return append(entries, uploaded...), nil
}

// dropCorruptSpare reads the offsets r of the spare objects that may be corrupt, and removes the objects for which that fails.
// An object that was given up or replaced because of a corrupt record is spare, and its trailer is intact.
func (m *repairer) dropCorruptSpare(e Entry, r offsetRange) error {
	// A leader also uses a Lost entry for a gap, which can be the whole remote log. Its claim must not download all that.
	wasGivenUp := e.Lost() && m.upload == nil
	var intact []foundObject
	for _, o := range m.spare {
		var err error
		mayBeCorrupt := wasGivenUp || slices.Contains(m.next.Abandoned, o.Object)
		if mayBeCorrupt && o.Start < r.to && r.from < o.End {
			err = m.bucket.readEntry(m.ctx, m.id, o.Entry, r)
		}
		if err == nil {
			intact = append(intact, o)
		} else if !damaged(err) {
			return err
		}
	}
	m.spare = intact
	return nil
}

// substitutesFor returns the spare objects that may take the place of e. The history of a compacted log has several
// copies of the same offsets. An older one may have a value whose tombstone the other entries lack, and a newer one may
// lack a value whose successor is beyond the end of the manifest.
func (m *repairer) substitutesFor(e Entry) []foundObject {
	standsForPage := e.isPlaceholder() && !e.Lost()
	if m.next.Compacted && !standsForPage {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(m.spare), func(o foundObject) bool { return o.NeedsEnd > m.next.End() })
}

// withoutCopy returns the entry for the offsets r of e, of which no other copy exists.
func (m *repairer) withoutCopy(e Entry, r offsetRange, cause string) Entry {
	beginsEntry := r.from == max(e.Start, m.next.LogStart)
	var kept Entry
	switch {
	case m.withoutOtherCopy == giveUp || e.Lost():
		kept = lostEntry(r)
		kept.Uploaded = e.Uploaded // from which retention.ms counts for an entry without a timestamp
	case beginsEntry:
		// The entry keeps naming its object, so that putting the object back repairs it.
		kept = e
		kept.End = r.to
		kept.Partial = e.Partial || r.to < e.End
	default:
		// Two entries must not share an object, so a later part of e cannot name it.
		kept = missingEntry(r)
	}
	m.missing = append(m.missing, Damage{From: r.from, To: r.to, Object: kept.Object, Cause: cause})
	return kept
}

// listSpare finds the segment objects that the manifest neither references nor has released. A released one may be
// deleted at any time, even by an earlier leader.
func (m *repairer) listSpare() error {
	if m.listed {
		return nil
	}
	listed, err := m.bucket.list(m.ctx, m.id)
	if err != nil {
		return err
	}
	used, err := m.bucket.contents(m.ctx, m.id, m.next)
	if err != nil {
		return err
	}
	for _, d := range m.next.Pending {
		used.objects[d.Object] = true
	}
	m.spare, err = m.bucket.readObjects(m.ctx, m.id, listed, func(s segmentName) bool { return !used.objects[s.name] })
	m.listed = err == nil
	return err
}

func (m *repairer) release(e Entry) {
	if m.releaseAt > 0 {
		m.next.release(m.releaseAt, e)
	}
}
