package tier

import (
	"slices"

	"github.com/stelelog/stele/internal/base/invariant"
)

// assertCommit checks a manifest that is about to replace stored, which is nil if the store has no readable one. A
// damaged bucket may have left anything in stored, so only what the commit changes is asserted.
// Pages are not read, so an object that both a page and an entry name would be a false alarm; no broker writes that.
func assertCommit(stored, next *Manifest) {
	err := next.check()
	invariant.Check(err == nil, "a manifest must cover its offsets without gap or overlap: %v", err)
	invariant.Check(next.MaxEnd >= next.End(), "a manifest's MaxEnd %d is below its end %d", next.MaxEnd, next.End())
	if stored == nil {
		stored = &Manifest{Owner: next.Owner} // a new or rebuilt manifest has no predecessor to compare with
	}
	invariant.Check(next.Owner.Compare(stored.Owner) >= 0,
		"a manifest's owner must not fall, but goes from %+v to %+v", stored.Owner, next.Owner)
	invariant.Check(next.Sequence > stored.Sequence,
		"a manifest's sequence must rise, but goes from %d to %d", stored.Sequence, next.Sequence)
	invariant.Check(next.MaxEnd >= stored.MaxEnd,
		"a manifest's MaxEnd must not fall, but goes from %d to %d", stored.MaxEnd, next.MaxEnd)
	object := releasedButReferenced(stored, next)
	invariant.Check(object == "", "a manifest must not release %s, which it still references", object)
}

// releasedButReferenced returns an object that next newly releases although it references it, or "". It does not look
// into pages.
func releasedButReferenced(stored, next *Manifest) string {
	if len(next.Pending) == 0 {
		return ""
	}
	referencedBefore := stored.referenceCounts()
	referenced := next.referenceCounts()
	for _, deletion := range next.Pending {
		if referenced[deletion.Object] == 0 {
			continue
		}
		// If two entries of stored share an object, the mistake is that of whoever wrote stored.
		inherited := slices.Contains(stored.Pending, deletion) || referencedBefore[deletion.Object] > 1
		if !inherited {
			return deletion.Object
		}
	}
	return ""
}

// referenceCounts returns how often m itself names each object.
func (m *Manifest) referenceCounts() map[string]int {
	counts := map[string]int{}
	for _, page := range m.Pages {
		counts[page.Object]++
	}
	for _, e := range m.Entries {
		// The name of a placeholder belongs to no object, and can recur after it was released.
		if !e.isPlaceholder() {
			counts[e.Object]++
		}
	}
	return counts
}
