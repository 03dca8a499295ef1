package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Erase removes a deleted topic from the store at once, with its history. The restore points that have the topic are no longer
// complete afterwards. progress is called after each point. If Erase is interrupted, it can be repeated.
func (b Bucket) Erase(ctx context.Context, id kafka.UUID, progress func(done, total int)) error {
	// The points come first, so that none is ever called complete without its records.
	points, err := b.Points(ctx)
	if err != nil {
		return err
	}
	lacksTopic := map[string]bool{}
	mark := func(ctx context.Context, info PointInfo) (bool, error) { return b.markErased(ctx, info.ID, id) }
	err = inOrder(ctx, points, maxDownloads, mark, func(info PointInfo, hadTopic bool) error {
		lacksTopic[info.ID] = hadTopic
		progress(len(lacksTopic), len(points))
		return nil
	})
	if err != nil {
		return err
	}
	for {
		indexed, version, err := b.pointIndex(ctx)
		if err != nil {
			return err
		}
		for i := range indexed {
			if lacksTopic[indexed[i].ID] {
				indexed[i].Complete, indexed[i].Erased = false, true
			}
		}
		_, err = b.Write(ctx, b.ClusterKey(pointIndexName), indexed, version)
		if err == nil {
			return b.deleteTopic(ctx, id)
		}
		if !errors.Is(err, ErrConflict) { // otherwise a broker has just added a point
			return err
		}
	}
}

// markErased notes in a point that a topic's records are gone, and reports whether the point has had them.
func (b Bucket) markErased(ctx context.Context, pointID string, topic kafka.UUID) (hadTopic bool, _ error) {
	point, key := &Point{}, b.ClusterKey(pointsPrefix+pointID)
	version, err := b.Read(ctx, key, point)
	if damaged(err) {
		return false, nil // nothing can be restored from it
	} else if err != nil {
		return false, err
	}
	hadTopic = slices.ContainsFunc(point.Metadata.Topics, func(t TopicDefinition) bool { return t.ID == topic && t.HasRecords() })
	if !hadTopic || slices.Contains(point.ErasedTopics, topic) {
		return hadTopic, nil
	}
	point.Complete, point.Erased = false, true
	point.ErasedTopics = append(point.ErasedTopics, topic)
	delete(point.Positions, topic)
	_, err = b.Write(ctx, key, point, version)
	return true, err
}

// deleteTopic removes a marked topic's objects, then its definition, then the marker.
func (b Bucket) deleteTopic(ctx context.Context, id kafka.UUID) error {
	var batch []string
	var failed error
	flush := func() {
		failed = cmp.Or(b.deleteKeys(ctx, batch), failed) // one failure must not block the rest
		batch = nil
	}
	err := b.Store.List(ctx, b.TopicPrefix(id), func(o Object) error {
		batch = append(batch, o.Key)
		if len(batch) == MaxDeleteKeys {
			flush()
		}
		return ctx.Err()
	})
	if err != nil {
		return fmt.Errorf("list %s: %w", b.TopicPrefix(id), err)
	}
	flush()
	if failed != nil {
		return failed // the marker stays, so that some broker tries again
	}
	for _, prefix := range [...]string{topicsPrefix, deletedPrefix} {
		if err := b.deleteKeys(ctx, []string{b.ClusterKey(prefix + id.String())}); err != nil {
			return err
		}
	}
	return nil
}
