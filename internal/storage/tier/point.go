package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The restore points of a cluster are stored as:
//
//	<cluster id>/cluster/points/<store epoch>-<sequence>   a Point, which only Bucket.Erase changes
//	<cluster id>/cluster/points/index                      the PointInfo of each point
//
// The index saves reading thousands of points to list them. If it is lost, only ExpiresFrom and the time for which each
// point has stayed current are lost.
const (
	pointsPrefix   = "points/"
	pointIndexName = pointsPrefix + "index"
)

// PointInfo describes a restore point. Times are in Unix ms, by the clock of the broker that took the point.
type PointInfo struct {
	// ID is the store epoch and a sequence number, such as "0-1234".
	ID string `json:"id"`
	// Name is empty unless an operator has asked for the point. Token is then extension.CreatePoint.Token.
	Name  string `json:"name,omitempty"`
	Token string `json:"token,omitempty"`
	Time  int64  `json:"time"`
	// UnchangedUntil is the latest time at which the cluster was seen to be as it was at Time. It is at least Time.
	UnchangedUntil int64 `json:"unchangedUntil"`
	Incarnation    int64 `json:"incarnation,omitempty"`
	// MetadataEpoch and MetadataEnd are the quorum epoch and the end offset of the metadata at UnchangedUntil. They are 0 in a
	// point of release 0.1.0.
	MetadataEpoch int32 `json:"metadataEpoch,omitempty"`
	MetadataEnd   int64 `json:"metadataEnd,omitempty"`
	// IntervalMs is the longest time that was meant to pass from UnchangedUntil to the next point. In the index it grows
	// when the next points are thinned out.
	IntervalMs int64 `json:"intervalMs"`
	// Complete is set if the point has the metadata and all backed-up partitions as they were at one instant (P17).
	Complete bool `json:"complete,omitempty"`
	// Erased is set if an operator has erased one of the point's topics from the store. Complete is then no longer set.
	Erased bool `json:"erased,omitempty"`
	// ExpiresFrom, unless it is 0, is the time from which the store may lack records of the point, because a topic has a shorter
	// remote.log.backup.retention.ms than others. That does not apply to the latest complete point. Only the index has it.
	ExpiresFrom int64 `json:"expiresFrom,omitempty"`
	// WithoutBackup is set if the cluster only had tiered topics. Such a point is never complete.
	WithoutBackup bool `json:"withoutBackup,omitempty"`
	// Topics counts the topics that are backed up or tiered, without the coordinators' topics.
	Topics int `json:"topics"`
	// TopicRetentionMs is the longest backup retention of a topic if that exceeds the brokers' default, and otherwise 0.
	TopicRetentionMs int64 `json:"topicRetentionMs,omitempty"`
}

// Point is a restore point: the state of a cluster at one instant. See docs/design/backup.md.
type Point struct {
	PointInfo
	Metadata Snapshot `json:"metadata"`
	// Positions has the partitions whose records are in the store, by topic ID and partition.
	Positions map[kafka.UUID]map[int32]Position `json:"positions"`
	// Lacks has the partitions whose state at the instant is unknown, although backup applies to them. Such a partition
	// has a position of another time, usually that of its last upload, or none. Without backup, the tiered partitions are here too.
	Lacks []kafka.TopicIDPartition `json:"lacks,omitempty"`
	// Mirrored has the topics whose positions are those of a link's restore point, and the groups and transactions of their
	// source at that point. The coordinators of this cluster know no transactions of a mirror, and get its offsets later.
	Mirrored []extension.SourcePoint `json:"mirrored,omitempty"`
	// ErasedTopics has the topics of Metadata whose records were erased from the store.
	ErasedTopics []kafka.UUID `json:"erasedTopics,omitempty"`
}

// SetPosition adds the position of a partition.
func (p *Point) SetPosition(id kafka.TopicIDPartition, position Position) {
	if p.Positions == nil {
		p.Positions = map[kafka.UUID]map[int32]Position{}
	}
	if p.Positions[id.TopicID] == nil {
		p.Positions[id.TopicID] = map[int32]Position{}
	}
	p.Positions[id.TopicID][id.Partition] = position
}

// A name begins with a letter, so that it is never taken for a time or for an ID.
var pointName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]{0,63}$`)

// CheckPointName returns an error unless a restore point can have the name.
func CheckPointName(name string) error {
	if !pointName.MatchString(name) {
		return fmt.Errorf("%q cannot name a restore point: begin with a letter, and use at most 64 letters, digits, "+
			"dots, hyphens and underscores", name)
	}
	return nil
}

func pointID(storeEpoch, sequence int64) string { return fmt.Sprintf("%d-%d", storeEpoch, sequence) }

// parsePointID returns the arguments of pointID.
func parsePointID(id string) (storeEpoch, sequence int64, ok bool) {
	_, err := fmt.Sscanf(id, "%d-%d", &storeEpoch, &sequence)
	return storeEpoch, sequence, err == nil && id == pointID(storeEpoch, sequence)
}

// comparePoints orders points as they were taken. Their times cannot do that, because clocks differ and can be set back.
func comparePoints(a, b PointInfo) int {
	_, first, _ := parsePointID(a.ID)
	_, second, _ := parsePointID(b.ID)
	return cmp.Or(cmp.Compare(a.Incarnation, b.Incarnation), cmp.Compare(first, second))
}

// Points lists the restore points of all store epochs, oldest first. A point that is damaged is listed too, so that
// nobody takes its predecessor for the latest point; Point then fails for it.
func (b Bucket) Points(ctx context.Context) ([]PointInfo, error) {
	indexed, _, err := b.pointIndex(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := b.pointObjects(ctx)
	if err != nil {
		return nil, err
	}
	return b.withUnindexedPoints(ctx, indexed, stored)
}

// Point reads the restore point with an ID. It returns ErrNotFound or ErrCorrupt if the point has expired or is damaged.
func (b Bucket) Point(ctx context.Context, id string) (*Point, error) {
	point, err := b.pointAsTaken(ctx, id)
	if err != nil {
		return nil, err
	}
	indexed, _, err := b.pointIndex(ctx)
	if err != nil {
		return nil, err
	}
	for _, info := range indexed {
		if info.ID == id {
			point.UnchangedUntil = max(point.UnchangedUntil, info.UnchangedUntil)
			if info.MetadataEnd > point.MetadataEnd {
				point.MetadataEpoch, point.MetadataEnd = info.MetadataEpoch, info.MetadataEnd
			}
		}
	}
	return point, nil
}

// LatestPoint reads the latest restore point that is not damaged, complete or not. It returns ErrNotFound if there is none.
func (b Bucket) LatestPoint(ctx context.Context) (*Point, error) {
	points, err := b.Points(ctx)
	if err != nil {
		return nil, err
	}
	for _, info := range slices.Backward(points) {
		if point, err := b.Point(ctx, info.ID); !damaged(err) {
			return point, err
		}
	}
	return nil, fmt.Errorf("the bucket has no restore point of cluster %s (%w)", b.ClusterID, ErrNotFound)
}

// pointAsTaken is Point with UnchangedUntil equal to Time.
func (b Bucket) pointAsTaken(ctx context.Context, id string) (*Point, error) {
	if _, _, ok := parsePointID(id); !ok {
		return nil, fmt.Errorf("%q is not the ID of a restore point (%w)", id, ErrNotFound)
	}
	point, key := &Point{}, b.ClusterKey(pointsPrefix+id)
	if _, err := b.Read(ctx, key, point); err != nil {
		return nil, err
	}
	if point.ID != id {
		return nil, fmt.Errorf("read %s: %w: it is a copy of restore point %s", key, ErrCorrupt, point.ID)
	}
	return point, nil
}

// pointIndex reads the index. One that is missing or corrupt counts as empty.
func (b Bucket) pointIndex(ctx context.Context) (points []PointInfo, version Version, err error) {
	version, err = b.Read(ctx, b.ClusterKey(pointIndexName), &points)
	if damaged(err) {
		return nil, version, nil
	}
	return points, version, err
}

// pointObjects lists the stored points by ID.
func (b Bucket) pointObjects(ctx context.Context) (map[string]Object, error) {
	prefix := b.ClusterKey(pointsPrefix)
	stored := map[string]Object{}
	err := b.Store.List(ctx, prefix, func(o Object) error {
		id := strings.TrimPrefix(o.Key, prefix)
		if _, _, isPoint := parsePointID(id); isPoint {
			stored[id] = o
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, err)
	}
	return stored, nil
}

// withUnindexedPoints adds the stored points that the index lacks, and sorts the result. There are such points if the
// index was lost, or a broker has stopped between writing a point and writing the index.
func (b Bucket) withUnindexedPoints(ctx context.Context, points []PointInfo, stored map[string]Object) ([]PointInfo, error) {
	indexed := map[string]bool{}
	for _, info := range points {
		indexed[info.ID] = true
	}
	for _, id := range slices.Sorted(maps.Keys(stored)) {
		object := stored[id]
		if indexed[id] {
			continue
		}
		point, err := b.pointAsTaken(ctx, id)
		switch {
		case err == nil:
			points = append(points, point.PointInfo)
		case errors.Is(err, ErrCorrupt):
			// The entry keeps the ID from being used again, and lets the object expire.
			storeEpoch, _, _ := parsePointID(id)
			written := object.Modified.UnixMilli()
			points = append(points, PointInfo{ID: id, Incarnation: storeEpoch, Time: written, UnchangedUntil: written})
		case !errors.Is(err, ErrNotFound): // a point can expire after the listing
			return nil, err
		}
	}
	slices.SortFunc(points, comparePoints)
	return points, nil
}
