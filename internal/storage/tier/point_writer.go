package tier

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// maxPoints bounds the index. Seven days with an interval of five minutes have about 2,500 points.
	maxPoints = 3000
	// maxNamedPoints is the number of the latest points with a name that are never thinned out.
	maxNamedPoints = 1000
	// retentionCheckInterval is the least time between two readings of all topics' definitions.
	retentionCheckInterval = time.Hour
)

// PointWriter adds restore points to the store, and removes those that have expired. For each point, call Begin, then
// take the point, then call Add. Add fails if another broker has added a point since Begin, so the order of the points
// in the store is that of their instants. A PointWriter is not safe for concurrent use.
type PointWriter struct {
	m    *Manager
	task task
	// points and version are the index as of Begin.
	points  []PointInfo
	version Version
	// listedAt is when the index was last compared with the stored points. It is zero if they may differ.
	listedAt time.Time
	// storedRetentionMs is at least the backup retention of every topic in the store, unless retentionReadAt is zero.
	storedRetentionMs int64
	retentionReadAt   time.Time
}

// NewPointWriter returns a PointWriter. The caller must Close it.
func (m *Manager) NewPointWriter() *PointWriter { return &PointWriter{m: m, task: task{m: m}} }

// Close withdraws the writer's last failure from the broker's status.
func (w *PointWriter) Close() {
	w.task.stop()
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	w.m.pointErr = nil
}

// HasPoints reports whether the store has a restore point. Unlike Begin, it leaves no trace of this broker there.
func (w *PointWriter) HasPoints(ctx context.Context) (bool, error) {
	return w.m.bucket.hasObjects(ctx, w.m.bucket.ClusterKey(pointsPrefix))
}

// Begin checks that this broker may write, and reads the index.
func (w *PointWriter) Begin(ctx context.Context) error {
	err := w.readIndex(ctx)
	if err != nil { // only Add can show that a failure is over, because a full bucket still allows reads
		w.noteOutcome(err)
	}
	return err
}

// Peek is like Begin, for a broker that only watches the points. A failure is not reported, because the taker reports the same.
func (w *PointWriter) Peek(ctx context.Context) error { return w.readIndex(ctx) }

// Points returns the stored points as of the last Begin or Add that has succeeded, oldest first. Do not modify them.
func (w *PointWriter) Points() []PointInfo { return w.points }

func (w *PointWriter) readIndex(ctx context.Context) error {
	if err := w.m.writable(ctx); err != nil {
		return err
	}
	points, version, err := w.m.bucket.pointIndex(ctx)
	if err != nil {
		return err
	}
	changedByOthers := version != w.version || len(points) == 0
	if changedByOthers || w.listedAt.IsZero() || time.Since(w.listedAt) >= w.m.o.OrphanInterval {
		stored, err := w.m.bucket.pointObjects(ctx)
		if err != nil {
			return err
		}
		points, err = w.m.bucket.withUnindexedPoints(ctx, points, stored)
		if err != nil {
			return err
		}
		w.listedAt = time.Now()
		w.points = points
	}
	w.version = version
	return nil
}

// Add stores a point, and sets its ID. If the point has no name and the cluster has not changed since the latest point,
// it only raises the UnchangedUntil of the latest point.
func (w *PointWriter) Add(ctx context.Context, point *Point) error {
	expired, err := w.add(ctx, point)
	if err != nil {
		w.noteOutcome(err)
		return err
	}
	// The point is stored even if this fails. The next listing then finds the expired points again.
	w.noteOutcome(w.m.bucket.deleteKeys(ctx, expired))
	return nil
}

// add writes the point and the index, and returns the keys of the points that the index no longer has.
func (w *PointWriter) add(ctx context.Context, point *Point) (expired []string, err error) {
	if err := w.m.writable(ctx); err != nil {
		return nil, err
	}
	if err := w.m.bucket.addLastUploads(ctx, point); err != nil {
		return nil, err
	}
	points, err := w.withPoint(ctx, point)
	if err != nil {
		return nil, err
	}
	retention := w.m.pointRetention()
	retention.backupMs = max(retention.backupMs, w.topicRetention(ctx, points))
	noteShortHistory(points, point, retention.backupMs)
	if point.Name != "" {
		// A restore takes such a point just before it marks the point that it reads as in use.
		retention.pausedUntil = math.MaxInt64
	}
	unwanted := unwantedPoints(points, retention, w.m.o.Now().UnixMilli())
	if len(unwanted) > 0 && w.m.mayDelete(ctx) == nil { // otherwise they stay until the next point
		points = withoutPoints(points, unwanted)
		for _, id := range slices.Sorted(maps.Keys(unwanted)) {
			expired = append(expired, w.m.bucket.ClusterKey(pointsPrefix+id))
		}
	}
	version, err := w.m.bucket.Write(ctx, w.m.bucket.ClusterKey(pointIndexName), points, w.version)
	if err != nil {
		return nil, err
	}
	w.points, w.version = points, version
	return expired, nil
}

// noteShortHistory sets ExpiresFrom in the points, if a topic of the latest point has a shorter history than the points are kept for.
// The time stays even if the topic is deleted or its retention is raised again, which brings no records back.
func noteShortHistory(points []PointInfo, latest *Point, pointsKeptMs int64) {
	shortestMs := pointsKeptMs
	for _, topic := range latest.Metadata.Topics {
		if topic.BackedUp && !kafka.OwnedByCluster(topic.Name) {
			shortestMs = min(shortestMs, topic.BackupRetentionMs)
		}
	}
	points[len(points)-1].ExpiresFrom = 0 // its records stay while it is the latest point
	for i := 0; i < len(points) && shortestMs < pointsKeptMs; i++ {
		from := saturate.Add(points[i].UnchangedUntil, shortestMs)
		points[i].ExpiresFrom = min(from, cmp.Or(points[i].ExpiresFrom, from))
	}
}

// addLastUploads gives each partition whose leader has supplied no position the offsets that the store has now. A restore
// to this point would otherwise read whatever the partition has days later.
func (b Bucket) addLastUploads(ctx context.Context, point *Point) error {
	if point.WithoutBackup {
		return nil // tiered topics are restored with all their uploaded segments
	}
	missing := slices.DeleteFunc(slices.Clone(point.Lacks), func(id kafka.TopicIDPartition) bool {
		_, hasPosition := point.Positions[id.TopicID][id.Partition]
		return hasPosition
	})
	read := func(ctx context.Context, id kafka.TopicIDPartition) (*Manifest, error) {
		m, _, err := b.Manifest(ctx, id)
		if damaged(err) {
			return nil, nil
		}
		return m, err
	}
	return inOrder(ctx, missing, maxDownloads, read, func(id kafka.TopicIDPartition, m *Manifest) error {
		if m == nil || m.Outdated {
			return nil
		}
		position := Position{Start: m.LogStart, End: m.End(), LastEpoch: -1}
		if epoch, known := m.remote().Epochs.ForOffset(m.End() - 1); known && !m.empty() {
			position.LastEpoch = epoch
		}
		point.SetPosition(id, position)
		return nil
	})
}

// topicRetention returns the longest backup retention that a topic of the points still has, in ms, or 0 if none exceeds
// the brokers' default.
func (w *PointWriter) topicRetention(ctx context.Context, points []PointInfo) int64 {
	current := points[len(points)-1].TopicRetentionMs
	var longest int64
	for _, info := range points {
		longest = max(longest, info.TopicRetentionMs)
	}
	w.storedRetentionMs = max(w.storedRetentionMs, current)
	if longest == current {
		return current
	}
	// A topic with a longer retention was deleted, and still needs its points. Or it was purged, or its retention was lowered.
	if w.retentionReadAt.IsZero() || time.Since(w.retentionReadAt) >= retentionCheckInterval {
		existing, existingErr := w.m.bucket.Topics(ctx)
		deleted, deletedErr := w.m.bucket.DeletedTopics(ctx)
		if existingErr != nil || deletedErr != nil {
			return longest
		}
		w.storedRetentionMs, w.retentionReadAt = current, time.Now()
		for _, topic := range slices.Concat(existing, deleted) {
			w.storedRetentionMs = max(w.storedRetentionMs, topic.BackupRetentionMs)
		}
	}
	return min(longest, w.storedRetentionMs)
}

// withPoint writes the point unless it repeats the latest point, and returns the next index.
func (w *PointWriter) withPoint(ctx context.Context, point *Point) ([]PointInfo, error) {
	points := slices.Clone(w.points)
	var sequence int64
	if len(points) > 0 {
		latest := &points[len(points)-1]
		if latest.Incarnation > point.Incarnation {
			return nil, w.m.takenOver(ctx, fmt.Errorf("%w: restore point %s is of a later store epoch", ErrFenced, latest.ID))
		}
		// Reading the latest point each time lets an idle cluster replace it if it is damaged.
		stored, err := w.m.bucket.pointAsTaken(ctx, latest.ID)
		if err != nil && !damaged(err) {
			return nil, err
		}
		if err == nil && point.Name == "" && point.sameState(stored) {
			point.ID = latest.ID
			latest.UnchangedUntil = max(latest.Time, point.Time)
			latest.MetadataEpoch, latest.MetadataEnd = point.MetadataEpoch, point.MetadataEnd
			return points, nil
		}
		_, sequence, _ = parsePointID(latest.ID)
	}
	point.ID = pointID(point.Incarnation, sequence+1)
	point.UnchangedUntil = point.Time
	_, err := w.m.bucket.Write(ctx, w.m.bucket.ClusterKey(pointsPrefix+point.ID), point, Absent)
	return append(points, point.PointInfo), err
}

// sameState reports whether two points differ in nothing but their IDs, names and times.
func (p *Point) sameState(other *Point) bool {
	encode := func(p Point) []byte {
		p.PointInfo = PointInfo{Incarnation: p.Incarnation, Complete: p.Complete, IntervalMs: p.IntervalMs}
		return document.Encode(p)
	}
	return bytes.Equal(encode(*p), encode(*other))
}

func (w *PointWriter) noteOutcome(err error) {
	if err != nil {
		w.listedAt = time.Time{} // a write that has failed may still take effect
	}
	w.task.finished(err, events.Entry{})
	if interrupted(err) {
		return
	}
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	w.m.pointErr = err
}

// pointRetention says how long restore points are kept.
type pointRetention struct {
	// backupMs is the longest backup retention, and graceMs applies to the points of a cluster without backup.
	backupMs, graceMs int64
	// pausedUntil is the end of the retention pause after a restore, in Unix ms.
	pausedUntil int64
	// inUse has the IDs of the points that a restore is reading.
	inUse map[string]bool
}

func (m *Manager) pointRetention() pointRetention {
	settings, img := m.Settings(), m.image.Load()
	return pointRetention{
		backupMs: settings.BackupRetention.Milliseconds(), graceMs: settings.Grace.Ms,
		pausedUntil: img.ClusterState().RetentionPausedUntil, inUse: pointsInUse(img),
	}
}

func pointsInUse(img *metadata.Image) map[string]bool {
	inUse := map[string]bool{}
	for name := range img.Topics().All() {
		if source := img.RestoreSource(name); source.Active() {
			inUse[source.Point] = true
		}
	}
	return inUse
}

// unwantedPoints returns the IDs of the points that have expired at the time now (Unix ms), or that exceed maxPoints.
// points is sorted and not empty.
func unwantedPoints(points []PointInfo, retention pointRetention, now int64) map[string]bool {
	unwanted, neverThinned := map[string]bool{}, map[string]bool{}
	var kept []PointInfo
	// A point's age counts from the point that has replaced it. After a cluster was stopped for eight days, retention may
	// empty its topics at once, and then only the last point from before has the records.
	next, nextComplete := int64(math.MaxInt64), int64(math.MaxInt64)
	named := 0
	for i, info := range slices.Backward(points) {
		replacedAt, keepMs := next, retention.backupMs
		if info.Complete {
			replacedAt = nextComplete
		}
		// The first point without backup stays as long as the point before it, whose age counts from it.
		if info.WithoutBackup && (i == 0 || points[i-1].WithoutBackup) {
			keepMs = retention.graceMs
		}
		hasExpired := now-replacedAt > keepMs && now >= retention.pausedUntil
		if hasExpired && !retention.inUse[info.ID] {
			unwanted[info.ID] = true
		} else {
			kept = append(kept, info)
		}
		if info.Name != "" {
			named++
		}
		neverThinned[info.ID] = retention.inUse[info.ID] || (info.Name != "" && named <= maxNamedPoints)
		next = info.Time
		// Once backup has been turned off, no complete point would ever replace the last one.
		if info.Complete || info.WithoutBackup {
			nextComplete = info.Time
		}
	}
	slices.Reverse(kept)
	for len(kept) > maxPoints {
		at, found := leastUsefulPoint(kept, neverThinned, now)
		if !found {
			break
		}
		unwanted[kept[at].ID] = true
		kept = slices.Delete(kept, at, at+1)
	}
	return unwanted
}

// withoutPoints returns the points that are not unwanted. A point takes over the time that its removed successor has covered,
// because a restore would otherwise take that time for an outage of the backup.
func withoutPoints(points []PointInfo, unwanted map[string]bool) (kept []PointInfo) {
	for _, info := range points {
		if !unwanted[info.ID] {
			kept = append(kept, info)
			continue
		}
		if len(kept) == 0 || len(points) <= maxPoints {
			continue // the point has expired, and its time is no longer meant to be covered
		}
		previous := &kept[len(kept)-1]
		followsWithoutGap := info.Time <= previous.UnchangedUntil+previous.IntervalMs
		if info.Complete && followsWithoutGap {
			previous.IntervalMs = info.UnchangedUntil + info.IntervalMs - previous.UnchangedUntil
		}
	}
	return kept
}

// leastUsefulPoint returns the index of the point whose removal leaves the smallest gap in relation to its age. A gap of
// ten seconds an hour ago counts as much as a gap of four minutes a day ago. The oldest point stays.
func leastUsefulPoint(points []PointInfo, neverThinned map[string]bool, now int64) (at int, found bool) {
	smallest := math.Inf(1)
	for i := 1; i < len(points)-1; i++ {
		endsCompleteRun := points[i].Complete && !points[i+1].Complete
		if neverThinned[points[i].ID] || endsCompleteRun {
			continue
		}
		gap := float64(points[i+1].Time - points[i-1].UnchangedUntil)
		age := float64(max(1, now-points[i].Time))
		if gap/age < smallest {
			smallest, at, found = gap/age, i, true
		}
	}
	return at, found
}
