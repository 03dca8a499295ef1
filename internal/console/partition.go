package console

import (
	"fmt"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// partitionFacts is everything that the timeline shows. Unknown offsets are -1.
type partitionFacts struct {
	admin.PartitionState
	Epochs                  []topics.LeaderEpoch // oldest first
	Events                  []*events.Event      // oldest first
	LogStart, HighWatermark int64
	ReplicaEnds             []int64 // in the order of Replicas
	Commits                 []groups.GroupCommit
	Tier                    *extension.TierPartition // nil unless the partition is tiered, backed up or being restored
	Mirror                  *mirror.PartitionMirror  // nil unless the partition is or was a mirror
}

func partitionPage(r *request) error {
	const maxEpochs, maxEvents = 100, 30
	r.live = true
	t, err := r.topic("partitions")
	if err != nil {
		return err
	}
	p, err := t.partition(r.PathValue("p"))
	if err != nil {
		return err
	}
	facts, err := r.partitionFacts(t, p)
	if err != nil {
		return err
	}
	view := struct {
		Topic topicHeader
		partitionFacts
		Timeline       *timeline
		ELR            []int32
		RecentEpochs   []topics.LeaderEpoch
		RecentEvents   []*events.Event
		Waiting        *events.Event // why the partition has no leader
		Previous, Next int32         // neighbouring partitions, or -1
	}{
		Topic: t, partitionFacts: facts, Timeline: drawTimeline(facts), Previous: p.Partition - 1, Next: -1,
		RecentEpochs: newestFirst(facts.Epochs, maxEpochs), RecentEvents: newestFirst(facts.Events, maxEvents),
	}
	if int(p.Partition)+1 < len(t.Partitions) {
		view.Next = p.Partition + 1
	}
	if at := slices.IndexFunc(view.RecentEvents, func(e *events.Event) bool { return e.Kind == events.Recovery }); at >= 0 {
		view.Waiting = view.RecentEvents[at]
	}
	eligible, err := admin.EligibleLeaders(r.ctx, r.client, t.Name, p.Partition, 1)
	r.incomplete(err)
	view.ELR = eligible[p.Partition]
	return r.render("partition", fmt.Sprint(t.Name, "-", p.Partition), view)
}

func newestFirst[T any](all []T, n int) []T {
	newest := slices.Clone(all[max(0, len(all)-n):])
	slices.Reverse(newest)
	return newest
}

func (r *request) partitionFacts(t topicHeader, p admin.PartitionState) (partitionFacts, error) {
	f := partitionFacts{PartitionState: p}
	second, release, err := r.lease()
	if err != nil {
		return f, err
	}
	defer release()
	var queries sync.WaitGroup
	var history *topics.PartitionHistory
	ctx, cancel := r.limited()
	defer cancel()
	queries.Go(func() { history, err = topics.DescribeHistory(ctx, second, p.TopicPartition) })
	groupList, missing, unlisted := groups.List(ctx, r.client, nil)
	commits, unread := groups.CommitsIn(r.ctx, r.client, groupList, []admin.TopicState{t.TopicState})
	r.incomplete(unlisted, missing, unread)
	f.Commits = slices.DeleteFunc(commits, func(c groups.GroupCommit) bool { return c.Partition != p.Partition })
	queries.Wait()
	if r.incomplete(err); err == nil {
		f.Epochs, f.Events, f.Mirror = history.Epochs, history.Events, history.Mirror
		r.incomplete(history.Missing...)
	}
	// The ends are read last, so that no commit appears to be beyond them.
	queries.Go(func() {
		// An unresponsive leader is reported below.
		f.Tier = backup.TieredPartitions(r.ctx, second, p.Topic)[p.TopicPartition]
	})
	queries.Go(func() { f.ReplicaEnds = admin.ReplicaEnds(r.ctx, r.client, p) })
	l := r.ranges([]admin.PartitionState{p}, false)
	queries.Wait()
	f.LogStart, f.HighWatermark = l.starts.Of(p.TopicPartition), l.ends.Of(p.TopicPartition)
	return f, nil
}
