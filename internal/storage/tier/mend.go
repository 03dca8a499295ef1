package tier

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// mender replaces damaged entries and pages of a manifest with other copies of their records. A leader and
// `stele tier repair` share it; only a leader has a local log, and only the command gives up records.
type mender struct {
	ctx    context.Context
	bucket Bucket
	id     kafka.TopicIDPartition
	// next is the manifest to change.
	next *Manifest
	// epochs has the leader epochs that the records must have.
	epochs epoch.Cache
	put    putFunc
	// upload, if not nil, uploads the end of a range from the local log, and returns the entries. There may be none.
	upload func(offsetRange) ([]Entry, error)
	// giveUp marks the offsets that have no other copy as Lost. Otherwise they stay damaged.
	giveUp bool
	// releaseAt is when replaced objects may be deleted (Unix ms), or 0 to keep them.
	releaseAt int64

	// spare has the segment objects that the manifest does not need, once they have been listed.
	spare  []foundObject
	listed bool
	// restored and missing are the result: the offsets that are readable again, and those that have no copy.
	restored []offsetRange
	missing  []Damage
}

// mend replaces the entries and pages that damage names.
func (m *mender) mend(damage []Damage) error {
	for i, page := range m.next.Pages {
		if !slices.ContainsFunc(damage, page.overlaps) {
			continue
		}
		entries, changed, err := m.mendPage(page, damage)
		if err != nil {
			return err
		}
		if !changed {
			continue
		}
		replacement := summarize(entries)
		if replacement.Object, err = m.put(replacement.Start, pageSuffix, BodyOf(Encode(entries))); err != nil {
			return err
		}
		m.next.Pages[i] = replacement
		m.release(page)
	}
	entries, _, err := m.mendEntries(m.next.Entries, damage)
	if err == nil {
		m.next.Entries = entries
	}
	return err
}

func (m *mender) mendPage(page Entry, damage []Damage) (entries []Entry, changed bool, err error) {
	entries, err = m.bucket.Page(m.ctx, m.id, page)
	if err == nil {
		return m.mendEntries(entries, damage)
	} else if !damaged(err) {
		return nil, false, err
	}
	entries, err = m.replace(missingEntry(page.offsets()), "no object has them, and the page that named it is damaged")
	return entries, true, err
}

func (m *mender) mendEntries(entries []Entry, damage []Damage) (mended []Entry, changed bool, err error) {
	for _, e := range entries {
		i := slices.IndexFunc(damage, func(d Damage) bool { return d.Object == e.Object && e.overlaps(d) })
		if i < 0 {
			mended = append(mended, e)
			continue
		}
		known := len(m.missing)
		replacement, err := m.replace(e, damage[i].Cause)
		if err != nil {
			return nil, false, err
		}
		if slices.Equal(replacement, []Entry{e}) && !e.Lost() {
			m.missing = append(m.missing[:known], damage[i]) // it may be only a part of the object
		} else {
			changed = true
		}
		if !slices.ContainsFunc(replacement, func(r Entry) bool { return r.Object == e.Object }) {
			m.release(e)
		}
		mended = append(mended, replacement...)
	}
	return mended, changed, nil
}

// replace returns entries for the offsets of e. It prefers the local log, whose records are certainly the right ones.
func (m *mender) replace(e Entry, cause string) ([]Entry, error) {
	r := offsetRange{max(e.Start, m.next.LogStart), e.End}
	var uploaded []Entry
	if m.upload != nil {
		var err error
		if uploaded, err = m.upload(r); err != nil {
			return nil, err
		}
	}
	if len(uploaded) > 0 {
		m.restored = append(m.restored, offsetRange{uploaded[0].Start, r.to})
		r.to = uploaded[0].Start
	}
	if r.empty() {
		return uploaded, nil
	}
	if err := m.listSpare(); err != nil {
		return nil, err
	}
	var entries []Entry
	for _, found := range chain(m.spare, r, m.epochs) {
		if found.Lost() {
			entries = append(entries, m.withoutCopy(e, found.offsets(), len(entries) == 0, cause))
			continue
		}
		// Two entries must not share an object, which would be deleted when the first expires.
		m.spare = slices.DeleteFunc(m.spare, func(o foundObject) bool { return o.Object == found.Object })
		m.next.Pending = slices.DeleteFunc(m.next.Pending, func(d Deletion) bool { return d.Object == found.Object })
		m.restored = append(m.restored, found.offsets())
		entries = append(entries, found.Entry)
	}
	return append(entries, uploaded...), nil
}

// withoutCopy returns the entry for the offsets r of e, of which no other copy exists. first is set if they begin e.
func (m *mender) withoutCopy(e Entry, r offsetRange, first bool, cause string) Entry {
	var kept Entry
	switch {
	case m.giveUp || e.Lost():
		kept = lostEntry(r)
		kept.Uploaded = e.Uploaded
	case first:
		// The entry keeps naming its object, so that putting the object back repairs it.
		kept = e
		kept.End, kept.Partial = r.to, e.Partial || r.to < e.End
	default:
		kept = missingEntry(r)
	}
	m.missing = append(m.missing, Damage{From: r.from, To: r.to, Object: kept.Object, Cause: cause})
	return kept
}

// listSpare finds the segment objects that the manifest neither references nor has released. A released one may be
// deleted at any time, even by an earlier leader.
func (m *mender) listSpare() error {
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

func (m *mender) release(e Entry) {
	if m.releaseAt > 0 {
		m.next.release(m.releaseAt, e)
	}
}
