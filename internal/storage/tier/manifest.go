package tier

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

const (
	// maxEntries bounds the entries in a manifest, and so a leader's memory. Beyond it, pageEntries move to a page.
	maxEntries  = 128
	pageEntries = 64
	// maxPending bounds Manifest.Pending. Further objects are found by listing.
	maxPending = 4096
	// never is a Manifest.Collected that is never due.
	never = math.MaxInt64
)

// Owner identifies the only leader that may change a manifest.
type Owner struct {
	Incarnation int64 `json:"incarnation"`
	LeaderEpoch int32 `json:"leaderEpoch"`
}

// Compare orders owners; a later one fences an earlier one.
func (o Owner) Compare(other Owner) int {
	return cmp.Or(cmp.Compare(o.Incarnation, other.Incarnation), cmp.Compare(o.LeaderEpoch, other.LeaderEpoch))
}

// Entry is a segment object and the offsets [Start, End) for which it is valid, or the summary of a page of entries.
type Entry struct {
	// Object is the name below the partition's prefix. It is empty if the records are lost.
	Object string `json:"object,omitempty"`
	Start  int64  `json:"start"`
	End    int64  `json:"end"`
	// Size is the number of bytes of batches. In a segment object, TrailerSize bytes of trailer follow them.
	Size        int64 `json:"size"`
	TrailerSize int64 `json:"trailerSize,omitempty"`
	// MaxTimestamp is -1 if no record has a timestamp. Retention then counts from Uploaded. Both are in Unix ms.
	MaxTimestamp int64 `json:"maxTimestamp"`
	Uploaded     int64 `json:"uploaded"`
	// Partial is set if the entry is Lost or its object continues past End, and for a page that has such an entry.
	// MaxTimestamp is then only an upper bound, and the trailer's producer state does not apply.
	Partial bool `json:"partial,omitempty"`
	// Version is the object's version after its upload to a VersionedStore, and otherwise Absent.
	Version Version `json:"version,omitempty"`
}

// Lost reports whether the entry stands for records that an unclean election or an operator gave up. Consumers skip them.
func (e Entry) Lost() bool { return e.Object == "" }

func lostEntry(r offsetRange) Entry {
	return Entry{Start: r.from, End: r.to, MaxTimestamp: -1, Partial: true}
}

// missingEntry stands for an object that is gone and whose name is unknown. Consumers wait at it, as at any damage.
func missingEntry(r offsetRange) Entry {
	e := lostEntry(r)
	e.Object = fmt.Sprintf("%020d-0-missing%s", r.from, segmentSuffix)
	return e
}

func (e Entry) offsets() offsetRange { return offsetRange{e.Start, e.End} }

func (e Entry) overlaps(d Damage) bool { return d.From < e.End && e.Start < d.To }

// damage describes the whole entry as damaged.
func (e Entry) damage(cause error) Damage {
	return Damage{From: e.Start, To: e.End, Object: e.Object, Cause: cause.Error()}
}

// Discarded is an earlier remote log, whose offsets [From, To) were removed other than by retention or DeleteRecords. Its
// objects are kept for the grace period.
type Discarded struct {
	// Object is the name of its saved manifest.
	Object string `json:"object"`
	From   int64  `json:"from"`
	To     int64  `json:"to"`
	Bytes  int64  `json:"bytes"`
	// Time is when it was discarded, in Unix ms.
	Time  int64  `json:"time"`
	Cause string `json:"cause"`
	// Requested is set if a user asked for the removal, by disabling remote storage.
	Requested bool `json:"requested,omitempty"`
}

// Deletion is an object that is no longer referenced. It is deleted at Due (Unix ms), so that readers can finish.
type Deletion struct {
	Object string `json:"object"`
	Due    int64  `json:"due"`
}

// Manifest is the remote log of one partition. A manifest that was read or committed is immutable; the transitions
// below apply to the result of next.
type Manifest struct {
	Owner Owner `json:"owner"`
	// Sequence counts the writes, so that no two have the same content.
	Sequence int64 `json:"sequence"`
	// LogStart is the log start offset. Pages followed by Entries cover [LogStart, End()) without gap or overlap. The
	// first may start below LogStart.
	LogStart int64   `json:"logStart"`
	Pages    []Entry `json:"pages,omitempty"`
	Entries  []Entry `json:"entries,omitempty"`
	// Epochs has the leader epochs of [LogStart, End()).
	Epochs []epoch.Entry `json:"epochs,omitempty"`
	// MaxEnd is the highest End() ever committed. No replica has relied on this manifest for a later offset.
	MaxEnd int64 `json:"maxEnd"`
	// AgreedEpoch is the latest leader epoch whose leader had this manifest as a prefix of its log, or nil if unknown.
	// Unlike Owner, it does not change when a new leader only fences its predecessor.
	AgreedEpoch *int32 `json:"agreedEpoch,omitempty"`
	// MaxProducerID is the highest producer ID ever uploaded, or -1.
	MaxProducerID int64 `json:"maxProducerId"`
	// Producers is the producer snapshot at End() if the last entry is Partial.
	Producers []byte     `json:"producers,omitempty"`
	Pending   []Deletion `json:"pending,omitempty"`
	// KeepBelowEpoch exempts the objects of earlier leader epochs from the orphan check. They may be the only copy of
	// records that a lost or replaced manifest referenced.
	KeepBelowEpoch int32 `json:"keepBelowEpoch,omitempty"`
	// Collected is when the partition's objects were last listed to find orphans (Unix ms). 0 requests a listing.
	Collected int64 `json:"collected"`
	// Damaged has the offsets that a leader could neither read nor upload again, in order.
	Damaged   []Damage    `json:"damaged,omitempty"`
	Discarded []Discarded `json:"discarded,omitempty"`
	// KeepLocal is an operator's decision that the next claim may replace the records that the leader does not have.
	KeepLocal bool `json:"keepLocal,omitempty"`
}

// pageReader returns the entries of a page, like Bucket.Page.
type pageReader func(page Entry) ([]Entry, error)

// End returns the offset after the last remote record, or LogStart if there is none.
func (m *Manifest) End() int64 {
	if n := len(m.Entries); n > 0 {
		return m.Entries[n-1].End
	}
	if n := len(m.Pages); n > 0 {
		return m.Pages[n-1].End
	}
	return m.LogStart
}

// Size returns the number of bytes of batches in the remote log.
func (m *Manifest) Size() int64 { return summarize(m.Pages).Size + summarize(m.Entries).Size }

// remote returns the history that the manifest describes.
func (m *Manifest) remote() log.Remote {
	epochs, _ := epoch.New(m.Epochs...) // validated by check
	return log.Remote{Start: m.LogStart, End: m.End(), Epochs: epochs}
}

// check validates the manifest's invariants.
func (m *Manifest) check() error {
	if _, err := epoch.New(m.Epochs...); err != nil {
		return err
	}
	all := slices.Concat(m.Pages, m.Entries)
	if m.LogStart < 0 || len(all) > 0 && (all[0].Start > m.LogStart || all[0].End <= m.LogStart) {
		return fmt.Errorf("the first entry does not contain the log start offset %d", m.LogStart)
	}
	return checkContiguous(all)
}

func checkContiguous(entries []Entry) error {
	for i, e := range entries {
		if e.TrailerSize < 0 || e.TrailerSize > MaxDocumentBytes {
			return fmt.Errorf("the entry for offsets %d to %d has a trailer of %d bytes", e.Start, e.End, e.TrailerSize)
		}
		if e.End <= e.Start || e.Size < 0 || i > 0 && e.Start != entries[i-1].End {
			return fmt.Errorf("the entry for offsets %d to %d does not continue the log", e.Start, e.End)
		}
	}
	return nil
}

// entriesFrom returns the entries that end above offset.
func entriesFrom(entries []Entry, offset int64) []Entry {
	return entries[sort.Search(len(entries), func(i int) bool { return entries[i].End > offset }):]
}

// summarize returns the page summary of entries, without a name.
func summarize(entries []Entry) Entry {
	s := Entry{MaxTimestamp: -1}
	for i, e := range entries {
		if i == 0 {
			s.Start = e.Start
		}
		s.End, s.Size, s.Partial = e.End, s.Size+e.Size, s.Partial || e.Partial
		s.MaxTimestamp, s.Uploaded = max(s.MaxTimestamp, e.MaxTimestamp), max(s.Uploaded, e.Uploaded)
	}
	return s
}

// find returns the entry that contains offset, which must be in [LogStart, End()).
func (m *Manifest) find(offset int64, read pageReader) (Entry, error) {
	entries := m.Entries
	if pages := entriesFrom(m.Pages, offset); len(pages) > 0 {
		var err error
		if entries, err = read(pages[0]); err != nil {
			return Entry{}, err
		}
	}
	return entriesFrom(entries, offset)[0], nil
}

// next returns a copy to change and commit.
func (m *Manifest) next() *Manifest {
	n := *m
	n.Sequence++
	n.Pages, n.Entries, n.Pending = slices.Clone(m.Pages), slices.Clone(m.Entries), slices.Clone(m.Pending)
	n.Damaged, n.Discarded = slices.Clone(m.Damaged), slices.Clone(m.Discarded)
	return &n
}

// add appends an entry that starts at End(). epochs is the leader's epoch cache.
func (m *Manifest) add(e Entry, epochs epoch.Cache) {
	m.Entries, m.Producers = append(m.Entries, e), nil
	m.Epochs = epochs.Range(m.LogStart, e.End).Entries()
}

// page replaces the first n entries with the page object name.
func (m *Manifest) page(n int, name string) {
	summary := summarize(m.Entries[:n])
	summary.Object = name
	m.Pages, m.Entries = append(m.Pages, summary), slices.Clone(m.Entries[n:])
}

// release schedules the objects of entries for deletion at due.
func (m *Manifest) release(due int64, entries ...Entry) {
	for _, e := range entries {
		if len(m.Pending) >= maxPending {
			m.Collected = 0
			return
		}
		if !e.Lost() {
			m.Pending = append(m.Pending, Deletion{e.Object, due})
		}
	}
}

// expire raises the log start offset and releases the objects below it. The objects of an unreadable page are left to
// the orphan check.
func (m *Manifest) expire(start, due int64, read pageReader) {
	if start <= m.LogStart {
		return
	}
	for len(m.Pages) > 0 && m.Pages[0].Start < start {
		page := m.Pages[0]
		if page.End <= start && len(m.Pending) >= maxPending {
			m.Pages, m.Collected = m.Pages[1:], 0
			continue
		}
		entries, err := read(page)
		if err != nil && page.End > start {
			break
		} else if err != nil {
			m.Collected = 0
		}
		kept := entriesFrom(entries, start)
		m.release(due, entries[:len(entries)-len(kept)]...)
		if len(kept) > 0 {
			m.Pages[0] = summarize(kept)
			m.Pages[0].Object = page.Object
			break
		}
		m.release(due, page)
		m.Pages = m.Pages[1:]
	}
	kept := entriesFrom(m.Entries, start)
	m.release(due, m.Entries[:len(m.Entries)-len(kept)]...)
	m.Entries, m.LogStart = kept, start
	m.trim()
}

// trim drops the epochs, the damage and the producer state that belong to no entry any more.
func (m *Manifest) trim() {
	r := m.remote()
	m.Epochs = r.Epochs.Range(r.Start, r.End).Entries()
	m.Damaged = slices.DeleteFunc(m.Damaged, func(d Damage) bool { return d.To <= r.Start || d.From >= r.End })
	if r.Start == r.End {
		m.Producers = nil
	}
}

// truncate removes the offsets from end on, which must be a batch boundary above LogStart. An object that contains
// end stays, with a shorter range.
func (m *Manifest) truncate(end, due int64, read pageReader) error {
	for n := len(m.Pages); n > 0 && m.Pages[n-1].End > end; n = len(m.Pages) {
		page := m.Pages[n-1]
		m.Pages = m.Pages[:n-1]
		if page.Start >= end {
			m.Collected = 0
			continue
		}
		entries, err := read(page)
		if err != nil {
			return err
		}
		m.release(due, page)
		m.Entries = slices.Concat(entries, m.Entries)
	}
	n := len(m.Entries) - len(entriesFrom(m.Entries, end))
	if n < len(m.Entries) && m.Entries[n].Start < end {
		m.Entries[n].End, m.Entries[n].Partial = end, true
		n++
	}
	m.release(due, m.Entries[n:]...)
	m.Entries = m.Entries[:n]
	m.trim()
	return nil
}

// clear removes all entries and restarts the remote log at start.
func (m *Manifest) clear(start, due int64) {
	if len(m.Pages) > 0 {
		m.Collected = 0
	}
	m.release(due, m.Entries...)
	m.LogStart, m.Pages, m.Entries, m.Epochs, m.Producers, m.Damaged = start, nil, nil, nil, nil, nil
}

// history is the part of a leader's log that a manifest must agree with.
type history struct {
	logStart, localStart, end int64
	epochs                    epoch.Cache
}

func historyOf(v *log.View) history {
	return history{v.LogStartOffset, v.LocalLogStartOffset, v.EndOffset, v.Epochs}
}

// behind reports whether the log is a strict prefix of the remote log of m.
func (h history) behind(m *Manifest) bool {
	r := m.remote()
	common, ok := r.CommonEnd(h.epochs, h.end)
	return h.end < r.End && (h.end == h.logStart || h.end <= r.Start && !h.newerThan(m) || ok && common == h.end)
}

// newerThan reports whether the log has a record of a later leader epoch than any in the history of m. That is the only
// sign of a different history if the log ends below the remote log.
func (h history) newerThan(m *Manifest) bool {
	var known []int32
	if m.AgreedEpoch != nil {
		known = append(known, *m.AgreedEpoch)
	}
	if n := len(m.Epochs); n > 0 {
		known = append(known, m.Epochs[n-1].Epoch)
	}
	last, ok := h.epochs.ForOffset(h.end - 1)
	return ok && len(known) > 0 && last > slices.Max(known)
}

// offsetRange is the offsets [from, to).
type offsetRange struct{ from, to int64 }

func (r offsetRange) empty() bool { return r.to <= r.from }

func (r offsetRange) intersect(other offsetRange) offsetRange {
	return offsetRange{max(r.from, other.from), min(r.to, other.to)}
}

// reconcile makes the manifest a prefix of a new leader's log. It returns the uploaded offsets that the leader does
// not have, and a gap of offsets that the leader has deleted locally and the manifest lacks. The gap becomes the last
// entry, as a Lost one.
func (m *Manifest) reconcile(h history, due int64, read pageReader) (removed, gap offsetRange, err error) {
	removed = h.unshared(m)
	common, ok := m.remote().CommonEnd(h.epochs, h.end)
	switch {
	case !ok || common <= h.logStart:
		m.clear(h.logStart, due)
	case m.KeepLocal && m.LogStart > h.logStart:
		// Another writer has expired records that this log retains. The entries are found again in the gap, or uploaded.
		m.clear(h.logStart, due)
	case common < m.End():
		if err := m.truncate(common, due, read); err != nil {
			return removed, gap, err
		}
	}
	// Raising the log start offset over the gap would delete the intact records below it.
	if gap = (offsetRange{m.End(), h.localStart}); !gap.empty() {
		m.add(lostEntry(gap), h.epochs)
	}
	return removed, gap, nil
}

// retainedStart returns the log start offset that retention allows. tail has the sealed local segments above End(),
// and tailSize is the size of all local batches above End(), so that each offset counts once. An unreadable page
// expires only as a whole; the offset is valid even with its error.
func (m *Manifest) retainedStart(
	limit Retention, nowMs int64, tail []Entry, tailSize int64, read pageReader,
) (int64, error) {
	start, size := m.LogStart, m.Size()+tailSize
	// drop advances start over the entries that have expired, and reports whether all have.
	drop := func(entries ...Entry) bool {
		for _, e := range entries {
			age := nowMs - e.MaxTimestamp
			if e.MaxTimestamp < 0 {
				age = nowMs - e.Uploaded
			}
			if (limit.Bytes < 0 || size-e.Size < limit.Bytes) && (limit.Ms < 0 || age <= limit.Ms) {
				return false
			}
			start, size = e.End, size-e.Size
		}
		return true
	}
	if limit.Ms < 0 && (limit.Bytes < 0 || size < limit.Bytes) {
		return start, nil
	}
	for _, page := range m.Pages {
		entries, err := read(page)
		if err != nil {
			entries = []Entry{page}
		}
		if !drop(entries...) {
			return start, err
		}
	}
	if drop(m.Entries...) {
		drop(tail...)
	}
	return start, nil
}
