package tier

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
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

// Compare orders owners; a later one locks out an earlier one.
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
	// NeedsEnd is set if compaction may have removed records from the entry because of later ones below this offset. A
	// restore that has the entry must not end earlier.
	NeedsEnd int64 `json:"needsEnd,omitempty"`
}

// Lost reports whether the entry stands for records that an unclean election or an operator gave up. Consumers skip
// them.
func (e Entry) Lost() bool { return e.Object == "" }

// IsOnlyGap reports whether the entry has nothing but a gap. Retention deletes it only together with the records that follow,
// because the positions in a gap must stay in range (P20).
func (e Entry) IsOnlyGap() bool {
	return e.Size == record.HeaderSize && e.MaxTimestamp < 0 && e.End-e.Start >= extension.MinGap
}

func lostEntry(r offsetRange) Entry {
	return Entry{Start: r.from, End: r.to, MaxTimestamp: -1, Partial: true}
}

// missingEntry stands for an object that is gone and whose name is unknown. Consumers wait at it, as at any damage.
func missingEntry(r offsetRange) Entry {
	e := lostEntry(r)
	e.Object = fmt.Sprintf("%020d-0-missing%s", r.from, segmentSuffix)
	return e
}

// isPlaceholder reports whether e is a lostEntry or a missingEntry, for which the store has no object.
func (e Entry) isPlaceholder() bool { return e.TrailerSize == 0 }

// cut reports whether e covers only a part of its object.
func (e Entry) cut() bool { return e.Partial && !e.Lost() }

func (e Entry) offsets() offsetRange { return offsetRange{e.Start, e.End} }

func (e Entry) overlaps(d Damage) bool { return d.From < e.End && e.Start < d.To }

// damage describes the whole entry as damaged.
func (e Entry) damage(cause error) Damage {
	return Damage{From: e.Start, To: e.End, Object: e.Object, Cause: cause.Error()}
}

// Discarded is an earlier remote log, whose offsets [From, To) were removed other than by retention or DeleteRecords.
// Its objects are kept for the grace period.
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
	Epochs []leaderepoch.Entry `json:"epochs,omitempty"`
	// MaxEnd is the highest End() ever committed. No replica has relied on this manifest for a later offset.
	MaxEnd int64 `json:"maxEnd"`
	// AgreedEpoch is the latest leader epoch whose leader had this manifest as a prefix of its log, or nil if unknown.
	// Unlike Owner, it does not change when a new leader only locks out its predecessor.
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
	// HistorySince is when the oldest saved manifest was replaced (Unix ms), or 0 if none is known; see history.go.
	HistorySince int64 `json:"historySince,omitempty"`
	// Abandoned has the damaged objects that a repair has replaced or given up, while saved manifests refer to them.
	Abandoned []string `json:"abandoned,omitempty"`
	// AbortedByRestore has the transactions that a restore has aborted, whatever the trailers say about them. Last is the
	// offset at which the restored log ended.
	AbortedByRestore []AbortedTxn `json:"abortedByRestore,omitempty"`
	// RewrittenAt is when objects were last replaced to remove records that the log no longer has (Unix ms). ReliedTo is
	// the log.View.ReliedTo of that time.
	RewrittenAt int64 `json:"rewrittenAt,omitempty"`
	ReliedTo    int64 `json:"reliedTo,omitempty"`
	// Compacted is set for the backup of a compacted log. Removal is that of the log from which it was last rewritten.
	Compacted bool        `json:"compacted,omitempty"`
	Removal   log.Removal `json:"removal,omitzero"`
	// Outdated is set if such a backup cannot be continued. It stays valid for a restore until its rewrite is complete.
	Outdated bool `json:"outdated,omitempty"`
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

// empty reports whether the remote log has no offsets.
func (m *Manifest) empty() bool { return m.End() == m.LogStart }

// endsPartially reports whether the last entry is Partial, so that no trailer has the producer state at End().
func (m *Manifest) endsPartially() bool {
	n := len(m.Entries)
	return n > 0 && m.Entries[n-1].Partial
}

// requestObjectCheck makes the leader list the partition's objects soon. It is for objects that become garbage without being
// added to Pending.
func (m *Manifest) requestObjectCheck() { m.Collected = 0 }

// Size returns the number of bytes of batches in the remote log.
func (m *Manifest) Size() int64 { return summarize(m.Pages).Size + summarize(m.Entries).Size }

// remote returns the history that the manifest describes.
func (m *Manifest) remote() log.Remote {
	epochs, _ := leaderepoch.New(m.Epochs...) // validated by check
	return log.Remote{Start: m.LogStart, End: m.End(), Epochs: epochs}
}

// check validates the manifest's invariants.
func (m *Manifest) check() error {
	if _, err := leaderepoch.New(m.Epochs...); err != nil {
		return err
	}
	all := slices.Concat(m.Pages, m.Entries)
	firstHasLogStart := len(all) == 0 || all[0].offsets().contains(m.LogStart)
	if m.LogStart < 0 || !firstHasLogStart {
		return fmt.Errorf("the first entry does not contain the log start offset %d", m.LogStart)
	}
	return checkContiguous(all)
}

func checkContiguous(entries []Entry) error {
	for i, e := range entries {
		if e.TrailerSize < 0 || e.TrailerSize > MaxDocumentBytes {
			// A trailer is read into memory.
			return fmt.Errorf("the entry for offsets %d to %d has a trailer of %d bytes", e.Start, e.End, e.TrailerSize)
		}
		followsPrevious := i == 0 || e.Start == entries[i-1].End
		if e.offsets().empty() || e.Size < 0 || !followsPrevious {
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
		s.End = e.End
		s.Size += e.Size
		s.Partial = s.Partial || e.Partial
		s.MaxTimestamp = max(s.MaxTimestamp, e.MaxTimestamp)
		s.Uploaded = max(s.Uploaded, e.Uploaded)
		s.NeedsEnd = max(s.NeedsEnd, e.NeedsEnd)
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
	// Epochs and Producers can be shared, because they are replaced and never changed in place.
	n.Pages = slices.Clone(m.Pages)
	n.Entries = slices.Clone(m.Entries)
	n.Pending = slices.Clone(m.Pending)
	n.Damaged = slices.Clone(m.Damaged)
	n.Discarded = slices.Clone(m.Discarded)
	n.Abandoned = slices.Clone(m.Abandoned)
	n.AbortedByRestore = slices.Clone(m.AbortedByRestore)
	return &n
}

// add appends an entry that starts at End(). epochs is the leader's epoch cache.
func (m *Manifest) add(e Entry, epochs leaderepoch.Cache) {
	m.Entries = append(m.Entries, e)
	m.Producers = nil // it was the state at the previous end
	m.Epochs = epochs.Range(m.LogStart, e.End).Entries()
}

// page replaces the first n entries with the page object name.
func (m *Manifest) page(n int, name string) {
	summary := summarize(m.Entries[:n])
	summary.Object = name
	m.Pages = append(m.Pages, summary)
	m.Entries = slices.Clone(m.Entries[n:])
}

// release schedules the objects of entries for deletion at due.
func (m *Manifest) release(due int64, entries ...Entry) {
	for _, e := range entries {
		if len(m.Pending) >= maxPending {
			// Every commit writes the whole list, so it must stay small. The object check finds the rest as orphans.
			m.requestObjectCheck()
			return
		}
		if !e.Lost() {
			m.Pending = append(m.Pending, Deletion{e.Object, due})
		}
	}
}

// hasReleased reports whether an object is scheduled for deletion.
func (m *Manifest) hasReleased(object string) bool {
	return slices.ContainsFunc(m.Pending, func(d Deletion) bool { return d.Object == object })
}

// abandon records that the objects of the damage are no longer expected to be readable.
func (m *Manifest) abandon(damage []Damage) {
	for _, d := range damage {
		if d.Object != "" && !slices.Contains(m.Abandoned, d.Object) {
			m.Abandoned = append(m.Abandoned, d.Object)
		}
	}
}

// expire raises the log start offset and releases the objects below it. The objects of an unreadable page are left to
// the orphan check.
func (m *Manifest) expire(start, due int64, read pageReader) {
	if start <= m.LogStart {
		return
	}
	m.expirePages(start, due, read)
	kept := entriesFrom(m.Entries, start)
	m.release(due, m.Entries[:len(m.Entries)-len(kept)]...)
	m.Entries = kept
	m.LogStart = start
	m.trim()
}

// expirePages is the part of expire that concerns the pages.
func (m *Manifest) expirePages(start, due int64, read pageReader) {
	for len(m.Pages) > 0 && m.Pages[0].Start < start {
		page := m.Pages[0]
		whollyExpired := page.End <= start
		if whollyExpired && len(m.Pending) >= maxPending {
			// None of its objects could be added to Pending, so reading the page would be of no use.
			m.Pages = m.Pages[1:]
			m.requestObjectCheck()
			continue
		}
		entries, err := read(page)
		if err != nil {
			if !whollyExpired {
				return // it still has live records, so it stays as it is
			}
			// An unreadable page must not hold up retention or DeleteRecords.
			m.requestObjectCheck()
		}
		kept := entriesFrom(entries, start)
		m.release(due, entries[:len(entries)-len(kept)]...)
		if len(kept) > 0 {
			// The page object is immutable. Its summary starts later, which makes readers skip the expired entries.
			m.Pages[0] = summarize(kept)
			m.Pages[0].Object = page.Object
			return
		}
		m.release(due, page)
		m.Pages = m.Pages[1:]
	}
}

// trim drops the epochs, the damage and the producer state that belong to no entry any more.
func (m *Manifest) trim() {
	r := m.remote()
	m.Epochs = r.Epochs.Range(r.Start, r.End).Entries()
	m.Damaged = slices.DeleteFunc(m.Damaged, func(d Damage) bool { return d.To <= r.Start || d.From >= r.End })
	m.AbortedByRestore = slices.DeleteFunc(m.AbortedByRestore, func(t AbortedTxn) bool {
		return t.Last <= r.Start || t.First >= r.End
	})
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
			// Nothing of the page stays, so it is not read. The object check finds it and its objects.
			m.requestObjectCheck()
			continue
		}
		// A page is immutable, so the entries of the one that contains end move back into the manifest.
		entries, err := read(page)
		if err != nil {
			return err
		}
		m.release(due, page)
		m.Entries = slices.Concat(entries, m.Entries)
	}
	kept := len(m.Entries) - len(entriesFrom(m.Entries, end))
	endsInsideEntry := kept < len(m.Entries) && m.Entries[kept].Start < end
	if endsInsideEntry {
		m.Entries[kept].End = end
		m.Entries[kept].Partial = true
		kept++
	}
	m.release(due, m.Entries[kept:]...)
	m.Entries = m.Entries[:kept]
	m.trim()
	return nil
}

// clear removes all entries and restarts the remote log at start.
func (m *Manifest) clear(start, due int64) {
	if len(m.Pages) > 0 {
		m.requestObjectCheck() // which finds the pages and their objects, so that they need not be read here
	}
	m.release(due, m.Entries...)
	m.LogStart = start
	m.Pages = nil
	m.Entries = nil
	m.Epochs = nil
	m.Producers = nil
	m.Damaged = nil
	m.AbortedByRestore = nil
}

// offsetRange is the offsets [from, to).
type offsetRange struct{ from, to int64 }

func (r offsetRange) empty() bool { return r.to <= r.from }

func (r offsetRange) contains(offset int64) bool { return r.from <= offset && offset < r.to }

func (r offsetRange) intersect(other offsetRange) offsetRange {
	return offsetRange{max(r.from, other.from), min(r.to, other.to)}
}

// reconcile makes the manifest a prefix of a new leader's log. It returns the uploaded offsets that the leader does
// not have, and a gap of offsets that the leader has deleted locally and the manifest lacks. The gap becomes the last
// entry, as a Lost one.
func (m *Manifest) reconcile(h localLog, due int64, read pageReader) (removed, gap offsetRange, err error) {
	removed = h.unshared(m)
	common := h.compare(m).SharedEnd
	switch {
	case common <= h.logStart:
		// The two have no record in common that the leader still retains.
		m.clear(h.logStart, due)
	case m.KeepLocal && m.LogStart > h.logStart:
		// Another writer has expired records that this log retains. The entries are found again in the gap, or
		// uploaded.
		m.clear(h.logStart, due)
	case common < m.End():
		// The histories diverge at common. The caller has checked that the leader's may win.
		if err := m.truncate(common, due, read); err != nil {
			return removed, gap, err
		}
	}
	// Raising the log start offset over the gap would delete the intact records below it.
	gap = offsetRange{m.End(), h.localStart}
	if !gap.empty() {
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
	start := m.LogStart
	size := m.Size() + tailSize
	// drop advances start over the entries that have expired, and reports whether all have.
	drop := func(entries ...Entry) bool {
		for _, e := range entries {
			if !limit.expires(e, size, nowMs) {
				return false
			}
			if !e.IsOnlyGap() {
				start = e.End
			}
			size -= e.Size
		}
		return true
	}
	withinSize := limit.Bytes < 0 || size < limit.Bytes
	if limit.Ms < 0 && withinSize {
		return start, nil // nothing can expire, so no page needs to be read
	}
	for _, page := range m.Pages {
		entries, err := read(page)
		if err != nil {
			entries = []Entry{page} // its summary has the total size and the latest timestamp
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

// expires reports whether e, the oldest entry of a log of logSize bytes, breaches either limit.
func (r Retention) expires(e Entry, logSize, nowMs int64) bool {
	age := nowMs - e.MaxTimestamp
	if e.MaxTimestamp < 0 {
		age = nowMs - e.Uploaded // no record has a timestamp
	}
	tooOld := r.Ms >= 0 && age > r.Ms
	// As in Kafka, a segment goes only if the rest of the log still has retention.bytes.
	tooLarge := r.Bytes >= 0 && logSize-e.Size >= r.Bytes
	return tooOld || tooLarge
}
