package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/log"
)

// The history of a backup follows one rule. A commit that drops anything first saves the previous manifest, and releases
// no object. The object check releases an object once neither the live manifest nor a saved manifest within the backup's
// retention refers to it.
//
// Saved manifests are found by listing. So they outlast the loss of the live manifest, and a commit that fails after
// the save leaves only a harmless copy.

const (
	// savedSuffix ends the name <log start offset>-<leader epoch>-<random>-<Unix ms>.saved.
	savedSuffix = ".saved"
	// historyIndexName is the object that holds a partition's historyIndex.
	historyIndexName = "history-index"
	// maxUnindexed is the number of saved manifests that an object check reads without storing the index. A write costs about
	// as much as a dozen reads.
	maxUnindexed = 12
)

// savedManifest is the parsed name of a saved manifest.
type savedManifest struct {
	name string
	// nextLogStart is the log start offset of the manifest that replaced it.
	nextLogStart int64
	leaderEpoch  int32
	// replacedAt is in Unix ms, by the leader's clock.
	replacedAt int64
}

// savedManifests returns the saved manifests of the listing, oldest first.
func (l listing) savedManifests() (all []savedManifest) {
	for name := range l {
		stem, isSaved := strings.CutSuffix(name, savedSuffix)
		if !isSaved {
			continue
		}
		logStart, leaderEpoch, parsed := parseObjectName(stem)
		replacedAt, err := strconv.ParseInt(stem[strings.LastIndex(stem, "-")+1:], 10, 64)
		if parsed && err == nil {
			all = append(all, savedManifest{name, logStart, leaderEpoch, replacedAt})
		}
	}
	slices.SortFunc(all, func(a, b savedManifest) int {
		return cmp.Or(cmp.Compare(a.replacedAt, b.replacedAt), strings.Compare(a.name, b.name))
	})
	return all
}

// erasureStep is the least time between two repetitions of the work that only removes old records from the store. It
// is 1% of the backup's retention, so 101 minutes for seven days, but at least the backup interval.
func (w *worker) erasureStep() time.Duration {
	c := w.topicConfig()
	return max(c.BackupRetention/100, cmp.Or(c.BackupInterval, w.m.o.Interval))
}

// erasureStepPassed reports whether an erasureStep has passed since a time in Unix ms.
func (w *worker) erasureStepPassed(since int64) bool {
	// The time is in the future if an earlier leader's clock was ahead, which must not suspend erasure until then.
	return w.m.o.Now().Sub(time.UnixMilli(since)).Abs() >= w.erasureStep()
}

// savesHistory reports whether a restore point may need the manifest that this worker replaces.
func (w *worker) savesHistory() bool {
	c := w.topicConfig()
	optsOut := c.BackupDeclined && w.tiering == tieringOff
	return c.inPoints() || c.Restore.Active() || optsOut
}

// extends reports whether m has everything that previous has. Both must have the same entries in pages.
func (m *Manifest) extends(previous *Manifest) bool {
	if previous.empty() {
		return m.LogStart >= previous.LogStart
	}
	count := len(previous.Entries)
	keepsEntries := len(m.Entries) >= count && slices.Equal(m.Entries[:count], previous.Entries)
	return m.LogStart == previous.LogStart && slices.Equal(m.Pages, previous.Pages) && keepsEntries
}

// keepHistory prepares the commit of next. If next drops anything, keepHistory saves the stored manifest, and takes back
// the deletions that next has scheduled.
func (w *worker) keepHistory(next *Manifest) error {
	saves := w.savesHistory()
	if !saves && next.HistorySince == 0 {
		next.Abandoned = nil // no saved manifest refers to them
		return nil
	}
	if w.stored == nil {
		// A new or rebuilt manifest does not know which objects the saved manifests need. The object check finds out.
		next.Pending = nil
		if !saves || w.lost == nil || next.extends(w.lost) {
			return nil
		}
		// Restore points still need the records that the brokers have deleted since the lost manifest was written.
		if err := w.lost.paginate(w.put); err != nil {
			return err
		}
		return w.saveManifest(*w.lost, next)
	}
	if next.extends(w.stored) {
		return nil
	}
	next.Pending = slices.DeleteFunc(next.Pending, func(d Deletion) bool { return !slices.Contains(w.stored.Pending, d) })
	if !saves {
		return nil // backup was turned off, and the saved manifests from before keep their objects until they expire
	}
	return w.saveManifest(*w.stored, next)
}

// saveManifest adds previous to the history, before next replaces it.
func (w *worker) saveManifest(previous Manifest, next *Manifest) error {
	previous.Pending, previous.Discarded, previous.Abandoned = nil, nil, nil
	now := w.m.o.Now().UnixMilli()
	if _, err := w.put(next.LogStart, fmt.Sprint("-", now, savedSuffix), BodyOf(document.Encode(previous))); err != nil {
		return err
	}
	next.HistorySince = cmp.Or(next.HistorySince, now)
	return nil
}

// historyIndex maps each saved manifest, and each object that a saved manifest refers to, to the latest time at which
// such a manifest was replaced (Unix ms).
//
// The stored index is only a cache, without which every object check of a busy partition would read thousands of saved
// manifests. It describes immutable objects, so any version of it is valid, and so is none.
type historyIndex map[string]int64

// partitionHistory is what the saved manifests of a partition refer to.
type partitionHistory struct {
	saved []savedManifest
	index historyIndex
	// newlyIndexed counts the saved manifests that the stored index lacks.
	newlyIndexed int
	// unreadableAt is the time of the latest saved manifest that is damaged or has a damaged page, or 0.
	unreadableAt int64
	// pinned has a saved manifest and its objects, which are kept although later saved manifests may expire.
	pinned map[string]bool
}

// readHistory reads the index, and the listed saved manifests that the index lacks.
func (b Bucket) readHistory(ctx context.Context, p kafka.TopicIDPartition, listed listing) (partitionHistory, error) {
	h := partitionHistory{saved: listed.savedManifests(), index: historyIndex{}}
	if len(h.saved) == 0 {
		return h, nil
	}
	if _, exists := listed[historyIndexName]; exists {
		var stored historyIndex
		if _, err := b.Read(ctx, b.Key(p, historyIndexName), &stored); err == nil {
			maps.Copy(h.index, stored)
		} else if !damaged(err) {
			return h, err
		}
	}
	maps.DeleteFunc(h.index, func(_ string, replacedAt int64) bool { return replacedAt < h.saved[0].replacedAt })
	readPage := b.sharedPages(ctx, p)
	for _, s := range h.saved {
		if _, indexed := h.index[s.name]; indexed {
			continue
		}
		var referenced contents
		m, _, err := b.manifestNamed(ctx, p, s.name)
		if err == nil {
			referenced, err = m.contents(ctx, 1, readPage)
		}
		if err != nil && !damaged(err) {
			return h, err
		}
		for name := range referenced.objects {
			h.index[name] = max(h.index[name], s.replacedAt)
		}
		if err != nil || len(referenced.unreadable) > 0 {
			h.unreadableAt = s.replacedAt
			continue
		}
		h.index[s.name] = s.replacedAt
		h.newlyIndexed++
	}
	return h, nil
}

// sharedPages returns a pageReader that reads a page only once. Consecutive saved manifests have mostly the same pages. The
// reader is safe for concurrent use.
func (b Bucket) sharedPages(ctx context.Context, p kafka.TopicIDPartition) pageReader {
	var mu sync.Mutex
	read := map[string][]Entry{}
	return func(page Entry) ([]Entry, error) {
		mu.Lock()
		entries, ok := read[page.Object]
		mu.Unlock()
		// Retention raises the start of a page's summary, and Bucket.Page omits the entries below it.
		if ok && entries[0].Start <= page.Start {
			return entriesFrom(entries, page.Start), nil
		}
		entries, err := b.Page(ctx, p, page)
		if err == nil {
			mu.Lock()
			read[page.Object] = entries
			mu.Unlock()
		}
		return entries, err
	}
}

// needs reports whether a saved manifest that was replaced at or after keepFrom, or is pinned, may refer to an object.
func (h partitionHistory) needs(object string, keepFrom int64) bool {
	// The damaged object may be put back, and any other object may belong to it.
	hasUnknownNeeds := h.unreadableAt > 0 && h.unreadableAt >= keepFrom
	replacedAt, indexed := h.index[object]
	return hasUnknownNeeds || h.pinned[object] || (indexed && replacedAt >= keepFrom)
}

// storeIndex writes the index if that saves later object checks enough reads, and deletes it after the last saved manifest.
func (w *worker) storeIndex(h partitionHistory, listed listing) error {
	key := w.m.bucket.Key(w.id, historyIndexName)
	if _, exists := listed[historyIndexName]; exists && len(h.saved) == 0 {
		return w.m.bucket.deleteKeys(w.ctx, []string{key})
	}
	if h.newlyIndexed <= maxUnindexed {
		return nil
	}
	if err := w.m.bucket.Store.Put(w.ctx, key, BodyOf(document.Encode(h.index))); err != nil {
		return fmt.Errorf("upload %s: %w", key, err)
	}
	return nil
}

// retentionStart returns the earliest time, in Unix ms, that is less than the backup's retention ago.
func (w *worker) retentionStart() int64 {
	return w.m.o.Now().UnixMilli() - w.topicConfig().BackupRetention.Milliseconds() + 1
}

// historyExpiryDue reports whether an object check should release the oldest saved manifests.
func (w *worker) historyExpiryDue() bool {
	hasExpired := w.owned.HistorySince > 0 && w.owned.HistorySince < w.retentionStart()
	return hasExpired && w.erasureStepPassed(w.owned.Collected) && !w.m.historyFrozen(w.id.TopicID)
}

// historyFrozen reports whether none of a topic's history may expire now. A cluster that was down for eight days would
// otherwise delete all other restore points as soon as it is restored to one, before anybody has checked that choice.
func (m *Manager) historyFrozen(topic kafka.UUID) bool {
	img := m.image.Load()
	paused := m.o.Now().UnixMilli() < img.ClusterState().RetentionPausedUntil
	return paused || img.IsRestoreSource(topic)
}

// keepHistoryFrom returns the time, in Unix ms, from which the saved manifests are kept. It also sets h.pinned.
func (w *worker) keepHistoryFrom(listed listing, h *partitionHistory) (int64, error) {
	if w.m.historyFrozen(w.id.TopicID) {
		return math.MinInt64, nil
	}
	from := w.retentionStart()
	nothingExpires := len(h.saved) == 0 || h.saved[0].replacedAt >= from
	if nothingExpires || !w.InPoints() {
		return from, nil
	}
	point, complete, err := w.m.protectedPoints(w.ctx, w.topic)
	if err != nil || point == nil {
		return from, err
	}
	search := w.m.bucket.newManifestSearch(w.ctx, w.id, w.owned, listed)
	if complete.ID != point.ID {
		// One offline partition makes all points incomplete. Keeping everything since the last complete point would then
		// stop the erasure of every topic.
		h.pinned, err = search.historyNeededBy(complete)
		if err != nil {
			return from, err
		}
	}
	// Later points may be on their way to the store, so all later saved manifests are kept as well.
	position, included := point.Positions[w.id.TopicID][w.id.Partition]
	if !included {
		return min(from, point.Time), nil
	}
	// Any manifest serves an empty position, which says nothing about the later points unless the log has not grown.
	grewFromEmpty := position.Start == position.End && w.owned.End() != position.End
	if grewFromEmpty {
		return min(from, point.Time), nil
	}
	if w.owned.serves(position) {
		return from, nil
	}
	_, source, err := search.find(position, point.Time)
	if errors.Is(err, ErrExpired) {
		return min(from, point.Time), nil
	}
	return min(from, point.Time, h.earliestFrom(source, w.owned.Owner.LeaderEpoch, w.m.o.Now())), err
}

// earliestFrom returns the earliest time of a saved manifest and of those that later leaders have saved. If the clock of
// the leader in epoch 10 was a minute ahead, the manifests of epoch 11 look older, although later points need them.
func (h partitionHistory) earliestFrom(source savedManifest, currentEpoch int32, now time.Time) int64 {
	earliest := source.replacedAt
	if source.name == manifestName {
		return earliest // nothing is later than the live manifest
	}
	firstEpoch := source.leaderEpoch + 1
	if source.replacedAt > now.UnixMilli() {
		// The clock may have been set back within this epoch, so the times do not tell which of its manifests are later.
		firstEpoch = source.leaderEpoch
	}
	for _, s := range h.saved {
		// An epoch above the current one is from before a rollback of the cluster, and must still expire.
		if firstEpoch <= s.leaderEpoch && s.leaderEpoch <= currentEpoch {
			earliest = min(earliest, s.replacedAt)
		}
	}
	return earliest
}

// historyNeededBy returns the names of the saved manifest that serves a point, and of its objects. There are none if the live
// manifest serves the point, or if no manifest does.
func (s manifestSearch) historyNeededBy(point *Point) (map[string]bool, error) {
	position, included := point.Positions[s.id.TopicID][s.id.Partition]
	if !included || s.live.serves(position) {
		return nil, nil
	}
	found, source, err := s.find(position, point.Time)
	if errors.Is(err, ErrExpired) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	whole, _, err := s.bucket.manifestNamed(s.ctx, s.id, source.name)
	if err != nil {
		return nil, err
	}
	needed, err := whole.contents(s.ctx, 1, s.readPage)
	needed.objects[source.name] = true
	for _, e := range found.Entries { // some may be the replacements of damaged objects
		needed.objects[e.Object] = true
	}
	return needed.objects, err
}

// releaseSaved releases the saved manifests from before keepFrom. The caller has released their objects, of which no
// later object check could learn otherwise.
func (w *worker) releaseSaved(next *Manifest, h partitionHistory, keepFrom int64, config log.Config) {
	next.HistorySince = 0
	for _, s := range h.saved {
		switch {
		case next.hasReleased(s.name):
		case s.replacedAt < keepFrom && !h.pinned[s.name] && len(next.Pending) < maxPending:
			next.release(w.deletionDue(config), Entry{Object: s.name})
		default:
			next.HistorySince = cmp.Or(next.HistorySince, s.replacedAt)
		}
	}
}

// pointCache saves the partitions of a broker from each reading the same restore points.
type pointCache struct {
	turn slots // guards the other fields, also during requests

	readAt time.Time
	// These are nil if the store has no restore point; see protectedPoints.
	oldest, latest, complete *Point
	// restored is the point of the latest restore, or nil.
	restored *Point
}

// protectedPoints returns the restore points at which a topic must stay restorable whatever its retention is: first and all
// later points, and complete. Both are nil if the store has no point.
//
// first is the latest point, and complete is the latest complete point if there is one. For a coordinator's topic both are
// the oldest point, because a restore of any other topic needs the committed offsets and the transactions.
//
// The result may be out of date, which only protects more.
func (m *Manager) protectedPoints(ctx context.Context, topic string) (first, complete *Point, err error) {
	c := &m.knownPoints
	if err := c.turn.acquire(ctx); err != nil {
		return nil, nil, err
	}
	defer c.turn.release()
	if c.latest == nil || time.Since(c.readAt) >= cmp.Or(m.Settings().BackupInterval, m.o.Interval) {
		if err := c.reload(ctx, m.bucket); err != nil {
			return nil, nil, fmt.Errorf("find the restore points that must stay restorable: %w", err)
		}
	}
	if kafka.OwnedByCluster(topic) {
		return c.oldest, c.oldest, nil
	}
	return c.latest, c.complete, nil
}

func (c *pointCache) reload(ctx context.Context, b Bucket) error {
	all, err := b.Points(ctx)
	if err != nil {
		return err
	}
	oldest, err := firstReadablePoint(ctx, b, all, c.oldest)
	if err != nil {
		return err
	}
	slices.Reverse(all)
	latest, err := firstReadablePoint(ctx, b, all, c.latest)
	if err != nil {
		return err
	}
	allComplete := slices.DeleteFunc(all, func(p PointInfo) bool { return !p.Complete })
	complete, err := firstReadablePoint(ctx, b, allComplete, latest)
	if err != nil {
		return err
	}
	c.oldest, c.latest, c.complete = oldest, latest, cmp.Or(complete, latest)
	c.readAt = time.Now()
	return nil
}

// firstReadablePoint returns the first of the points that is not damaged, or nil. It does not read cached again.
func firstReadablePoint(ctx context.Context, b Bucket, points []PointInfo, cached *Point) (*Point, error) {
	for _, info := range points {
		if cached != nil && cached.ID == info.ID {
			return cached, nil
		}
		if point, err := b.pointAsTaken(ctx, info.ID); !damaged(err) {
			return point, err
		}
	}
	return nil, nil
}

// pointToRestore returns the restore point with an ID.
func (m *Manager) pointToRestore(ctx context.Context, id string) (*Point, error) {
	c := &m.knownPoints
	if err := c.turn.acquire(ctx); err != nil {
		return nil, err
	}
	defer c.turn.release()
	if c.restored == nil || c.restored.ID != id {
		point, err := m.bucket.Point(ctx, id)
		if err != nil {
			// The cause is not wrapped, because a missing point must not pass for a missing manifest.
			return nil, fmt.Errorf("read restore point %s: %s", id, err.Error())
		}
		c.restored = point
	}
	return c.restored, nil
}

// seemsIntact reports whether the listing has every object that the history refers to, and that live still expects.
func (h partitionHistory) seemsIntact(live *Manifest, listed listing) bool {
	for name := range h.index {
		_, exists := listed[name]
		isMissing := !exists && name != "" // a Lost entry has no name
		if isMissing && !live.hasReleased(name) && !slices.Contains(live.Abandoned, name) {
			return false
		}
	}
	return h.unreadableAt == 0
}

// damageInHistory checks the objects that only saved manifests refer to, as findDamage does for the live manifest.
func (b Bucket) damageInHistory(
	ctx context.Context, p kafka.TopicIDPartition, live contents, listed listing, data bool, progress func(bytes int64),
) ([]Damage, error) {
	var older contents
	seen := maps.Clone(live.objects)
	readPage := b.sharedPages(ctx, p)
	for _, s := range listed.savedManifests() {
		m, _, err := b.manifestNamed(ctx, p, s.name)
		if errors.Is(err, ErrNotFound) {
			continue // it has expired since the listing
		} else if damaged(err) {
			older.unreadable = append(older.unreadable, Damage{Object: s.name, Cause: err.Error()})
			continue
		} else if err != nil {
			return nil, err
		}
		referenced, err := m.contents(ctx, 1, readPage)
		if err != nil {
			return nil, err
		}
		entries := slices.DeleteFunc(referenced.entries, func(e Entry) bool { return seen[e.Object] })
		pages := slices.DeleteFunc(referenced.unreadable, func(d Damage) bool { return seen[d.Object] })
		older.entries = append(older.entries, entries...)
		older.unreadable = append(older.unreadable, pages...)
		maps.Copy(seen, referenced.objects)
	}
	damage, err := b.damageOf(ctx, p, older, nil, listed, data, progress)
	if err != nil || len(damage) == 0 {
		return nil, err
	}
	return b.stillInHistory(ctx, p, damage)
}

// stillInHistory returns the damage without the objects that have expired during the check, or were abandoned.
func (b Bucket) stillInHistory(ctx context.Context, p kafka.TopicIDPartition, damage []Damage) ([]Damage, error) {
	live, _, err := b.Manifest(ctx, p)
	if damaged(err) {
		live = &Manifest{}
	} else if err != nil {
		return nil, err
	}
	listed, err := b.list(ctx, p)
	if err != nil {
		return nil, err
	}
	h, err := b.readHistory(ctx, p, listed)
	return slices.DeleteFunc(damage, func(d Damage) bool {
		expired := live.hasReleased(d.Object) || !h.needs(d.Object, math.MinInt64)
		return expired || slices.Contains(live.Abandoned, d.Object)
	}), err
}

// Usage is what a topic occupies in the store.
type Usage struct {
	// LiveBytes is the size of the current copy. HistoryBytes is the size of all other objects, which earlier restore
	// points need or which await their deletion.
	LiveBytes    int64 `json:"liveBytes"`
	HistoryBytes int64 `json:"historyBytes"`
	Objects      int64 `json:"objects"`
}

// Usage lists the objects of a topic, and reads its manifests and their pages. The objects of a partition whose manifest
// is damaged count as history.
func (b Bucket) Usage(ctx context.Context, topic TopicDefinition) (total Usage, err error) {
	var partitions []kafka.TopicIDPartition
	for partition := range topic.Partitions {
		partitions = append(partitions, kafka.TopicIDPartition{TopicID: topic.ID, Partition: partition})
	}
	err = inOrder(ctx, partitions, maxDownloads, b.usageOf, func(_ kafka.TopicIDPartition, one Usage) error {
		total.LiveBytes += one.LiveBytes
		total.HistoryBytes += one.HistoryBytes
		total.Objects += one.Objects
		return nil
	})
	return total, err
}

func (b Bucket) usageOf(ctx context.Context, p kafka.TopicIDPartition) (usage Usage, err error) {
	listed, err := b.list(ctx, p)
	if err != nil {
		return usage, err
	}
	var live contents
	m, _, err := b.Manifest(ctx, p)
	if err == nil {
		live, err = b.contents(ctx, p, m)
	}
	if err != nil && !damaged(err) {
		return usage, err
	}
	for name, object := range listed {
		usage.Objects++
		if name == manifestName || live.objects[name] {
			usage.LiveBytes += object.Size
		} else {
			usage.HistoryBytes += object.Size
		}
	}
	return usage, nil
}
