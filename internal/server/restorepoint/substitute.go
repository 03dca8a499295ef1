package restorepoint

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/storage/tier"
)

// If only the taker cannot reach the store, nothing in the metadata shows that. So while the backup is overdue, the other brokers watch
// the points in the store. If those stop changing, the next broker takes the points as a substitute, until another broker stores one.
// A broker also becomes a substitute at once if a client asks it for a point.
// Two takers at once are safe, because PointWriter.Add fails if a point was added since its Begin.

// storeWatch is a broker's observation of the stored points while the backup is overdue. The zero value has observed nothing.
type storeWatch struct {
	// latest was the latest point in every reading from since until readAt.
	latest        pointVersion
	since, readAt time.Time
}

// pointVersion changes whenever a point is stored, or is marked as still current.
type pointVersion struct {
	id             string
	unchangedUntil int64
}

func latestOf(points []tier.PointInfo) pointVersion {
	if len(points) == 0 {
		return pointVersion{}
	}
	latest := points[len(points)-1]
	return pointVersion{latest.ID, latest.UnchangedUntil}
}

// mustSubstitute continues the observation, and reports whether the brokers with lower IDs have stopped storing points.
func (s *Service) mustSubstitute(ctx context.Context, watch *storeWatch) bool {
	rank := rankOf(s.o.Image(), s.o.BrokerID)
	if rank <= 0 || !s.Status().Overdue {
		*watch = storeWatch{}
		return false
	}
	// A new attempt would end the attempt of a taker that only waits for slow uploads.
	if time.Since(watch.readAt) < uploadTime(s.interval()) || s.participant.isBusy() {
		return false
	}
	writer := s.o.Tier.NewPointWriter()
	defer writer.Close()
	err := writer.Peek(ctx)
	watch.readAt = time.Now()
	if err != nil {
		// After an outage of the whole store, the taker must get the time for a point.
		watch.since = time.Time{}
		return false
	}
	if latest := latestOf(writer.Points()); latest != watch.latest || watch.since.IsZero() {
		watch.latest, watch.since = latest, time.Now()
	}
	// Each broker waits longer than the broker before it, so that only one of them begins.
	return time.Since(watch.since) >= time.Duration(rank)*max(s.interval(), time.Minute)
}
