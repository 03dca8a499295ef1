package tier

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// A segment object describes itself, so whatever a manifest or a page says about it can be found again in a listing.

// listing is the objects of one partition, by their name below its prefix.
type listing map[string]Object

func (b Bucket) list(ctx context.Context, p kafka.TopicIDPartition) (listing, error) {
	prefix, found := b.Key(p, ""), listing{}
	err := b.Store.List(ctx, prefix, func(o Object) error {
		found[strings.TrimPrefix(o.Key, prefix)] = o
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, err)
	}
	return found, nil
}

// segmentName is the parsed name of a segment object.
type segmentName struct {
	name     string
	start    int64
	uploader int32 // the leader epoch in which it was uploaded
}

// segments returns the segment objects of the listing, sorted by their first offset.
func (l listing) segments() (all []segmentName) {
	for name := range l {
		if start, uploader, ok := parseObjectName(name); ok && strings.HasSuffix(name, segmentSuffix) {
			all = append(all, segmentName{name, start, uploader})
		}
	}
	slices.SortFunc(all, func(a, b segmentName) int { return strings.Compare(a.name, b.name) })
	return all
}

// check returns an error if the object of e is not in the listing, or has another size than was uploaded.
func (l listing) check(e Entry, key string) error {
	o, ok := l[e.Object]
	if !ok {
		return fmt.Errorf("%s: %w", key, ErrNotFound)
	}
	if want := e.Size + e.TrailerSize + footerSize; o.Size != want {
		return fmt.Errorf("%s: %w: has %d bytes, want %d", key, ErrCorrupt, o.Size, want)
	}
	return nil
}

// foundObject is a segment object with a readable trailer.
type foundObject struct {
	Entry
	uploader      int32
	epochs        leaderepoch.Cache
	maxProducerID int64
}

// isOfCompactedBackup reports whether o was uploaded for the backup of a compacted log.
func (o foundObject) isOfCompactedBackup() bool { return o.NeedsEnd > 0 }

// everySegment makes readObjects read all objects.
func everySegment(segmentName) bool { return true }

// readObjects reads the trailers of the listed segment objects that are wanted. It skips those that are damaged.
func (b Bucket) readObjects(
	ctx context.Context, p kafka.TopicIDPartition, listed listing, wanted func(segmentName) bool,
) (found []foundObject, err error) {
	for _, s := range listed.segments() {
		if !wanted(s) {
			continue
		}
		o, err := b.readObject(ctx, p, s, listed[s.name])
		if err == nil {
			found = append(found, o)
		} else if !damaged(err) {
			return nil, err
		}
	}
	return found, nil
}

func (b Bucket) readObject(
	ctx context.Context, p kafka.TopicIDPartition, s segmentName, o Object,
) (foundObject, error) {
	var footer bytes.Buffer
	if err := b.copyRange(ctx, &footer, o.Key, max(o.Size-footerSize, 0), footerSize); err != nil {
		return foundObject{}, err
	}
	found := foundObject{Entry: Entry{Object: s.name, MaxTimestamp: -1}, uploader: s.uploader, maxProducerID: -1}
	var err error
	found.Size, found.TrailerSize, err = splitObject(footer.Bytes(), o.Size)
	if err != nil {
		return found, err
	}
	t, err := b.Trailer(ctx, p, found.Entry)
	if err != nil {
		return found, err
	}
	found.epochs, err = leaderepoch.New(t.Epochs...)
	if err != nil || t.Start != s.start || t.End <= t.Start {
		return found, fmt.Errorf("%s: %w: its trailer does not match its name", o.Key, ErrCorrupt)
	}
	found.Start, found.End = t.Start, t.End
	found.NeedsEnd = t.NeedsEnd
	found.Uploaded = o.Modified.UnixMilli()
	for _, c := range t.Chunks {
		found.MaxTimestamp = max(found.MaxTimestamp, c.MaxTimestamp)
	}
	producers, _ := producer.ParseSnapshot(t.Producers) // a leader that needs the state reports an error
	for id := range producers.ByID {
		found.maxProducerID = max(found.maxProducerID, id)
	}
	return found, nil
}

// splitObject returns the number of bytes of batches and of the trailer in a segment object, given its last bytes.
func splitObject(footer []byte, objectSize int64) (batches, trailer int64, err error) {
	trailer = int64(binary.BigEndian.Uint64(footer))
	if trailer <= 0 || trailer > min(objectSize-footerSize, MaxDocumentBytes) {
		return 0, 0, fmt.Errorf("%w: it does not end with a trailer", ErrCorrupt)
	}
	return objectSize - footerSize - trailer, trailer, nil
}

// BatchBytes returns the number of bytes of batches at the start of a segment object of the given size, or ErrCorrupt.
func BatchBytes(object io.ReaderAt, size int64) (int64, error) {
	footer := make([]byte, footerSize)
	if n, err := object.ReadAt(footer, max(size-footerSize, 0)); n < footerSize {
		return 0, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	batches, _, err := splitObject(footer, size)
	return batches, err
}

// epochAt returns the leader epoch of an offset in the object, or -1.
func (o foundObject) epochAt(offset int64) int32 {
	if e, ok := o.epochs.ForOffset(offset); ok {
		return e
	}
	return -1
}

// chain selects objects for the offsets r and returns their entries in order. An entry without an object stands for
// offsets that none has. known has the leader epochs that the records must have, as far as they are known.
//
// It works backwards, because a later object shows where the history before it ended: after a truncation, the objects
// of the replaced history continue beyond that offset.
func chain(objects []foundObject, r offsetRange, known leaderepoch.Cache) (entries []foundObject) {
	candidates := newCandidates(objects, known)
	laterEpoch := int32(math.MaxInt32) // the leader epoch that follows the offsets still to be covered
	for end := r.to; end > r.from; {
		best, bestEnd := candidates.best(offsetRange{r.from, end}, laterEpoch)
		if bestEnd < end {
			entries = append(entries, foundObject{Entry: lostEntry(offsetRange{bestEnd, end})})
		}
		if best == nil {
			break
		}
		chosen := *best
		chosen.Partial = chosen.Partial || bestEnd < chosen.End || chosen.Start < r.from
		chosen.Start = max(chosen.Start, r.from)
		chosen.End = bestEnd
		entries = append(entries, chosen)
		// An object of a compacted log may have no epoch at its start. The previous bound then still holds.
		if first := chosen.epochAt(chosen.Start); first >= 0 {
			laterEpoch = first
		}
		end = chosen.Start
	}
	slices.Reverse(entries)
	return entries
}

// candidates are the objects among which chain chooses.
type candidates struct {
	objects []foundObject // sorted by Start
	// reach[i] is the highest End among the first i+1 objects, which bounds each search.
	reach []int64
	known leaderepoch.Cache
}

func newCandidates(objects []foundObject, known leaderepoch.Cache) candidates {
	reach := make([]int64, len(objects))
	for i, o := range objects {
		reach[i] = o.End
		if i > 0 {
			reach[i] = max(reach[i], reach[i-1])
		}
	}
	return candidates{objects: objects, reach: reach, known: known}
}

// best returns the object that comes closest to the end of r, and the offset up to which it covers r. Its records there
// have at most laterEpoch. Without such an object, it returns nil and r.from.
func (c candidates) best(r offsetRange, laterEpoch int32) (best *foundObject, bestEnd int64) {
	bestEnd = r.from
	startingBelowEnd := sort.Search(len(c.objects), func(i int) bool { return c.objects[i].Start >= r.to })
	for i := startingBelowEnd - 1; i >= 0 && c.reach[i] >= bestEnd; i-- {
		object := &c.objects[i]
		end := min(object.End, r.to)
		if end <= r.from || end < bestEnd {
			continue
		}
		epoch := object.epochAt(end - 1)
		wanted, isKnown := c.known.ForOffset(end - 1)
		contradictsLog := isKnown && epoch != wanted
		// Epochs never decrease along a log (P1), so records of a higher one cannot precede those already chosen.
		otherHistory := contradictsLog || epoch > laterEpoch
		if otherHistory {
			continue
		}
		if best == nil || end > bestEnd || uploadedLater(*object, *best) {
			best = object
			bestEnd = end
		}
	}
	return best, bestEnd
}

// uploadedLater orders two objects with the same offsets. The later one has replaced the other, if they differ at all.
func uploadedLater(a, b foundObject) bool {
	return cmp.Or(cmp.Compare(a.uploader, b.uploader), cmp.Compare(a.Uploaded, b.Uploaded)) > 0
}

// lastOf returns the object that ends the latest history among objects, which must not be empty.
func lastOf(objects []foundObject) foundObject {
	return slices.MaxFunc(objects, func(a, b foundObject) int {
		return cmp.Or(cmp.Compare(a.epochAt(a.End-1), b.epochAt(b.End-1)), cmp.Compare(a.End, b.End))
	})
}

// withoutInterruptedUploads drops the objects of a compacted log whose upload did not get as far as they need. They lack
// values that were replaced by records which the store does not have, so a copy with them would lose those keys.
func withoutInterruptedUploads(objects []foundObject) []foundObject {
	kept := slices.Clone(objects)
	for len(kept) > 0 {
		end, before := lastOf(kept).End, len(kept)
		kept = slices.DeleteFunc(kept, func(o foundObject) bool { return o.NeedsEnd > end })
		if len(kept) == before {
			break // otherwise the copy may have become shorter, and too short for further objects
		}
	}
	return kept
}

// extend appends the entries that chain has selected, with their epochs. Offsets that no object has become a missing
// object rather than a Lost entry, because nobody has chosen to give them up.
func (m *Manifest) extend(entries []foundObject) {
	epochs := m.remote().Epochs
	for _, o := range entries {
		if o.Lost() {
			o = foundObject{Entry: missingEntry(o.offsets()), maxProducerID: -1}
		}
		m.Entries = append(m.Entries, o.Entry)
		m.Producers = nil // it was the state at the previous end
		m.MaxProducerID = max(m.MaxProducerID, o.maxProducerID)
		for _, e := range o.epochs.Range(o.Start, o.End).Entries() {
			// An epoch that spans several objects is in each trailer, and keeps the start offset of the first.
			if last, ok := epochs.Latest(); !ok || e.Epoch > last.Epoch {
				epochs, _, _ = epochs.Assign(e.Epoch, e.StartOffset) // validated by readObject
			}
		}
	}
	m.Epochs = epochs.Entries()
	m.MaxEnd = max(m.MaxEnd, m.End())
}

// rebuiltManifest returns a manifest of the readable ones among the listed segment objects, whose entries are not in pages
// yet. It starts at logStart, or with the first object if that is -1. It is empty if no readable object ends above the log
// start offset.
func rebuiltManifest(listed listing, readable []foundObject, restores restoredLogs, logStart int64) *Manifest {
	m := &Manifest{Sequence: 1, LogStart: max(logStart, 0), MaxProducerID: -1}
	for i, s := range listed.segments() {
		// The latest uploader had claimed the lost manifest, and the leaders before it must stay locked out.
		m.Owner.LeaderEpoch = max(m.Owner.LeaderEpoch, s.uploader)
		if i == 0 && logStart < 0 {
			m.LogStart = s.start
		}
	}
	if saved := listed.savedManifests(); len(saved) > 0 {
		m.HistorySince = saved[0].replacedAt
		last := slices.MaxFunc(saved, func(a, b savedManifest) int {
			return cmp.Or(cmp.Compare(a.leaderEpoch, b.leaderEpoch), cmp.Compare(a.replacedAt, b.replacedAt))
		})
		if logStart < 0 {
			// The oldest objects belong to the history. They would bring back days of deleted records.
			m.LogStart = last.nextLogStart
		}
	}
	// The choice among the objects is a guess, so those that it leaves out are not garbage.
	m.KeepBelowEpoch = m.Owner.LeaderEpoch + 1
	restored := restores.latestUpTo(math.MaxInt32)
	objects := restored.withoutAbandoned(readable)
	// Expired objects stay in the store for a while, and must not bring their records back.
	objects = slices.DeleteFunc(objects, func(o foundObject) bool { return o.End <= m.LogStart })
	// If nothing would be left, the end of the only copy is gone. Its remaining keys are then better than none.
	if complete := withoutInterruptedUploads(objects); len(complete) > 0 {
		objects = complete
	}
	if len(objects) == 0 {
		return m
	}
	chosen := chain(objects, offsetRange{m.LogStart, lastOf(objects).End}, leaderepoch.Cache{})
	m.extend(chosen)
	m.AbortedByRestore = slices.Clone(restored.Aborted)
	if m.End() == restored.End && m.endsPartially() {
		m.Producers = restored.Producers
	}
	// The last object decides, because the topic may have become a compacted or a tiered one after the first.
	m.Compacted = chosen[len(chosen)-1].isOfCompactedBackup()
	// The objects may be of several copies, and nothing says which tombstones they lack, so none may be added to them.
	m.Outdated = m.Compacted
	return m
}

// extendByLaterObjects adds the objects that were uploaded after m was written, and reports whether there are any. Even
// one whose upload was never committed has only committed records.
func (b Bucket) extendByLaterObjects(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, listed listing,
) (bool, error) {
	later, err := b.readObjects(ctx, p, listed, m.continuedBy)
	if err != nil || len(later) == 0 {
		return false, err
	}
	m.extend(chain(later, offsetRange{m.End(), lastOf(later).End}, leaderepoch.Cache{}))
	return true, nil
}

// putFunc stores a new object of a partition, whose first offset is start, and returns its name.
type putFunc func(start int64, suffix string, body Body) (name string, err error)

// paginate moves the oldest entries to new pages until at most maxEntries are left.
func (m *Manifest) paginate(put putFunc) error {
	for len(m.Entries) > maxEntries {
		name, err := put(m.Entries[0].Start, pageSuffix, BodyOf(document.Encode(m.Entries[:pageEntries])))
		if err != nil {
			return err
		}
		m.page(pageEntries, name)
	}
	return nil
}

// contents is everything that a manifest references.
type contents struct {
	// entries are oldest first, without those of unreadable pages.
	entries []Entry
	// unreadable has a Damage for each page that is missing or corrupt.
	unreadable []Damage
	// objects has the names of the pages and segment objects.
	objects map[string]bool
}

// contents reads every page of m.
func (b Bucket) contents(ctx context.Context, p kafka.TopicIDPartition, m *Manifest) (contents, error) {
	return m.contents(ctx, 1, func(page Entry) ([]Entry, error) { return b.Page(ctx, p, page) })
}

// contents reads up to ahead pages concurrently. Only a restore needs more than one, and the periodic checks of thousands of
// partitions must not multiply their requests.
func (m *Manifest) contents(ctx context.Context, ahead int, read pageReader) (contents, error) {
	c := contents{objects: map[string]bool{}}
	load := func(_ context.Context, page Entry) (contents, error) {
		entries, err := read(page)
		if damaged(err) {
			return contents{unreadable: []Damage{page.damage(err)}}, nil
		}
		return contents{entries: entries}, err
	}
	err := inOrder(ctx, m.Pages, ahead, load, func(page Entry, ofPage contents) error {
		c.entries = append(c.entries, ofPage.entries...)
		c.unreadable = append(c.unreadable, ofPage.unreadable...)
		c.objects[page.Object] = true
		return nil
	})
	if err != nil {
		return c, err
	}
	c.entries = append(c.entries, m.Entries...)
	for _, e := range c.entries {
		c.objects[e.Object] = true
	}
	return c, nil
}

// mayReference reports whether an object is referenced, or may be by a page that cannot be read.
func (c contents) mayReference(name string) bool {
	if c.objects[name] {
		return true
	}
	start, _, parsed := parseObjectName(name)
	mayBeIn := func(page Damage) bool { return page.From <= start && start < page.To }
	return parsed && slices.ContainsFunc(c.unreadable, mayBeIn)
}

// listedDamage returns the unreadable pages, and the entries whose objects the listing lacks or has with another size.
func (c contents) listedDamage(b Bucket, p kafka.TopicIDPartition, listed listing) []Damage {
	damage := slices.Clone(c.unreadable)
	for _, e := range c.entries {
		if err := listed.check(e, b.Key(p, e.Object)); err != nil && !e.Lost() {
			damage = append(damage, e.damage(err))
		}
	}
	return damage
}

// SavedObjects returns the entries of the saved manifest with the given name, without Lost ones. The root of store is
// the prefix of its partition.
func SavedObjects(ctx context.Context, store Store, name string) ([]Entry, error) {
	b := Bucket{Store: store}
	var saved Manifest
	if _, err := b.Read(ctx, name, &saved); err != nil {
		return nil, err
	}
	var all []Entry
	for _, page := range saved.Pages {
		var entries []Entry
		if _, err := b.Read(ctx, page.Object, &entries); damaged(err) {
			// The other pages are still of use, and the caller learns of the gap when it reads this entry.
			entries = []Entry{missingEntry(page.offsets())}
		} else if err != nil {
			return nil, err
		}
		all = append(all, entriesFrom(entries, page.Start)...)
	}
	return slices.DeleteFunc(append(all, saved.Entries...), Entry.Lost), nil
}
