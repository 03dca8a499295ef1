package mirror

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
)

// unknown stands for a lag or time that is not known.
const unknown = -1

// status describes the partition, and returns the name of its link. That is "" if this broker has just ceased to lead.
func (p *partition) status(replicas *replica.Manager, now time.Time) (s extension.MirrorPartition, link string) {
	highWatermark := partitionstate.NoOffset
	hosted, err := replicas.PartitionByID(p.id.TopicID, p.id.Partition)
	if err == nil {
		highWatermark = hosted.Positions().HighWatermark
	}
	s, g := p.describe(highWatermark, now)
	if err == nil && g.topic.ReadOnly() {
		s.Gap = hosted.EstimateGap()
	}
	switch {
	case g.topic == nil:
		return s, ""
	case err != nil:
		s.Error = err.Error()
	case int(p.id.Partition) < len(g.topic.Promotion.Partitions):
		s.Promoted = &g.topic.Promotion.Partitions[p.id.Partition]
		if s.Promoted.End < 0 {
			s.Promoted = hosted.Promoted(&g.topic.Promotion)
		}
	case g.link == nil && g.topic.Copying():
		s.Error = "the topic's link has been deleted"
	}
	return s, g.topic.Link
}

func (p *partition) isKept() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.goal.topic.Kept()
}

// describe returns the part of the status that needs no log, and the goal to which it belongs.
func (p *partition) describe(highWatermark int64, now time.Time) (extension.MirrorPartition, goal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.goal.topic == nil {
		return extension.MirrorPartition{}, p.goal
	}
	a, g := &p.attempts, &p.progress
	s := extension.MirrorPartition{
		Topic: p.topic, TopicID: p.id.TopicID, Partition: p.id.Partition,
		State: p.goal.topic.State, StateEpoch: p.goal.topic.StateEpoch,
		HighWatermark: highWatermark, SourceEnd: g.sourceEnd, SourceSeen: unknown, SourceEpoch: g.sourceEpoch,
		LagRecords: unknown, LagMs: unknown, Error: a.lastError, Missed: g.missed, Rewound: a.rewound,
	}
	if !g.seenAt.IsZero() {
		s.SourceSeen = g.seenAt.UnixMilli()
	}
	switch {
	case a.failure != nil:
		s.Failure = &extension.MirrorFailure{Cause: a.failure.cause, Partition: p.id.Partition, Detail: a.failure.detail}
		s.Error = ""
	case a.inContact && now.Sub(g.seenAt) > contactTimeout:
		s.Error = "the source is not responding, or throttles the link"
	case a.inContact && highWatermark >= 0:
		s.LagRecords = max(g.sourceEnd-highWatermark, 0)
		s.LagMs = g.backlog.age(highWatermark, now).Milliseconds()
	}
	return s, p.goal
}

// backlog remembers when the source was first seen to have the offsets that are not committed here yet, oldest first.
type backlog []sighting

// sighting says that the source had some of the offsets below end at the time at, and that the previous sighting has the rest.
type sighting struct {
	end int64
	at  time.Time
}

// maxSightings bounds a backlog.
const maxSightings = 32

// add records that the source's log ends at end, and drops the sightings that the high watermark has passed.
func (b *backlog) add(end, highWatermark int64, at time.Time) {
	// A sighting above end is from before a truncation of the source.
	all := slices.DeleteFunc(*b, func(s sighting) bool { return s.end <= highWatermark || s.end > end })
	isNew := end > highWatermark && (len(all) == 0 || end > all[len(all)-1].end)
	if isNew {
		all = append(all, sighting{end, at})
	}
	if len(all) > maxSightings {
		// The two that are closest in time become one, with the earlier time. So the lag errs on the high side.
		closest := 0
		for i := range len(all) - 1 {
			if all[i+1].at.Sub(all[i].at) < all[closest+1].at.Sub(all[closest].at) {
				closest = i
			}
		}
		all[closest].end = all[closest+1].end
		all = slices.Delete(all, closest+1, closest+2)
	}
	*b = all
}

// age returns for how long the source has had the record at the high watermark, or 0 if it has none there.
func (b backlog) age(highWatermark int64, now time.Time) time.Duration {
	for _, s := range b {
		if s.end > highWatermark {
			return max(now.Sub(s.at), 0)
		}
	}
	return 0
}
