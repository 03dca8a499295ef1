package mirrorlink

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// How often the partitions are compared with the metadata. A promotion or a rewind waits for that, so it gets the short
// one.
const (
	leaderInterval       = 500 * time.Millisecond
	urgentLeaderInterval = 50 * time.Millisecond
)

// Bounds on one report. Whatever they leave out is in the next one.
const (
	// These bounds keep a report well below the size limit of call.ReportMirror.
	//
	// maxReportItems counts partitions, topics, settings and ACLs, and is below the controller's limit on records.
	maxReportItems = 4000
)

// reportLeaders passes on to the controller what the leaders on this broker know and the metadata lacks, until Close.
func (r *Runner) reportLeaders() {
	for r.ctx.Err() == nil {
		image := r.latest.Load()
		interval, needed := reportInterval(image)
		if !needed {
			select {
			case <-r.changed:
			case <-r.ctx.Done():
			}
			continue
		}
		if news := leaderNews(image, r.opts.Partitions()); len(news) > 0 {
			if _, err := r.report(r.ctx, extension.MirrorReport{Leaders: news}); err != nil && r.ctx.Err() == nil {
				r.opts.Logger.Warn("failed to report mirrored partitions to the controller; retrying", "cause", err)
				interval = controllerTimeout / 2
			}
		}
		timer := time.NewTimer(interval)
		for waiting := true; waiting; {
			select {
			case <-timer.C:
				waiting = false
			case <-r.ctx.Done():
				waiting = false
			case <-r.changed:
				waiting = r.latest.Load().SameMirrors(image)
			}
		}
		timer.Stop()
	}
}

// reportInterval returns how often the leaders must be asked. They need not be while every topic is completely
// promoted.
func reportInterval(image *metadata.Image) (interval time.Duration, needed bool) {
	for id, state := range image.MirroredTopics().All() {
		if _, exists := image.TopicByID(id); !exists {
			continue
		}
		if state.MayTruncate() || !state.Promotion.Complete() {
			return urgentLeaderInterval, true
		}
		// An unclean election can still lower the end of the mirrored records, which matters while the link reports
		// losses.
		_, linked := image.MirrorLinkOf(state)
		needed = needed || linked
	}
	return leaderInterval, needed
}

// leaderNews returns the partitions that have something that image lacks, sorted by topic.
func leaderNews(image *metadata.Image, partitions []extension.MirrorPartition) (news []extension.MirrorPartition) {
	items := 0
	for _, p := range partitions {
		if items < maxReportItems && hasNews(image, p) {
			news = append(news, p)
			items += 1 + len(p.Missed)
			if p.Promoted != nil {
				items += len(p.Promoted.Aborted)
			}
		}
	}
	slices.SortFunc(news, func(a, b extension.MirrorPartition) int {
		return cmp.Or(a.TopicID.Compare(b.TopicID), cmp.Compare(a.Partition, b.Partition))
	})
	return news
}

func hasNews(image *metadata.Image, p extension.MirrorPartition) bool {
	state := image.MirroredTopic(p.TopicID)
	partition, exists := image.Partition(p.Topic, p.Partition)
	if state == nil || !exists {
		return false
	}
	for _, missed := range p.Missed {
		if !state.KnowsMissed(missed) {
			return true
		}
	}
	if p.StateEpoch != state.StateEpoch {
		return false // the leader has yet to act on the current state
	}
	if !state.ReadOnly() {
		return state.LacksEndOf(p)
	}
	_, knownRewound := slices.BinarySearch(state.Rewound, p.Partition)
	hasRewound := state.MayTruncate() && p.Rewound && !knownRewound
	hasFailed := state.Copying() && p.Failure != nil
	return hasRewound || hasFailed || (state.Copying() && partition.SourceEpochNear(p.SourceEpoch))
}
