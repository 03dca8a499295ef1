package recovery

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// maxDeletions is the number of deleted topics that a report has. Each takes several requests to the bucket.
	maxDeletions = 10
	namesShown   = 5
)

func (f *finder) selects(topic string) bool { return f.topic == "" || f.topic == topic }

func (f *finder) findInRunningCluster(ctx context.Context) {
	status, err := backup.DescribeTier(ctx, f.Cluster)
	own, mirrorErr := mirror.Describe(ctx, f.Cluster, extension.MirrorQuery{})
	f.note(err, mirrorErr)
	// A restore would then create a second primary.
	if f.findCompletedFailover(ctx, own) {
		return
	}
	if status.ApplicationsWait != "" {
		f.add("applications wait, because "+status.ApplicationsWait, append(f.failovers(), f.restoreAll("restore the cluster")...))
		return
	}
	existing, err := admin.ListTopics(ctx, f.Cluster)
	if err != nil {
		f.note(admin.WrapError("list topics", err))
		return
	}
	onDisks, err := topics.ListDeleted(ctx, f.Cluster, f.topic)
	f.note(append(onDisks.Missing, err)...)
	if slices.ContainsFunc(status.Brokers, func(b backup.TierBroker) bool { return b.Fenced }) {
		ways := append(f.failovers(), f.restoreAll("if this cluster was emptied or rolled back, empty its disks, and restore it")...)
		if own.StandbyLink() != "" {
			ways = []Way{{
				Source: Disks, Action: "let this standby take the bucket over", Loses: "nothing that its primary has",
				Command: "stele backup resolve --keep local",
			}}
		}
		f.add("the bucket belongs to another cluster with this cluster's ID, or to this cluster before it lost its disks", ways)
	}
	f.findLostSources(own)
	f.findShortenedSources(own, false)
	f.findShortenedSources(f.standby, true)
	f.findLeaderless(existing)
	f.findDeleted(ctx, existing, onDisks.Topics)
	f.findDiscarded(ctx)
	if topic, exists := existing[f.topic]; exists && f.Bucket != nil {
		f.findEarlierStates(ctx, topic)
	}
}

// findCompletedFailover reports whether the standby has been promoted, and this cluster does not follow it yet.
func (f *finder) findCompletedFailover(ctx context.Context, own mirror.Mirrors) bool {
	follows := func(link extension.MirrorLinkStatus) bool { return link.State != extension.MirrorPromoted }
	if len(f.standby.Links) == 0 || slices.ContainsFunc(own.Links, follows) {
		return false
	}
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(f.Cluster))
	if err != nil {
		f.note(admin.WrapError("describe the cluster", err))
		return false
	}
	hasTakenOver := func(link extension.MirrorLinkStatus) bool {
		return link.SourceClusterID == cluster.ClusterID && !follows(link)
	}
	if !slices.ContainsFunc(f.standby.Links, hasTakenOver) {
		return false
	}
	way := Way{
		Source: Standby, Action: "make this cluster its standby", Command: "stele mirror follow primary --standby", ReadsStandby: true,
		Loses: "what only this cluster has, which `stele redrive --discarded` can send again for a day",
	}
	if len(own.Links) == 1 {
		way.Command = "stele mirror follow " + own.Links[0].Name
	}
	f.add("the standby has been promoted, and is the primary now", []Way{way})
	return true
}

// findLostSources is for an operator who asks the standby, because the primary is gone.
func (f *finder) findLostSources(own mirror.Mirrors) {
	for _, link := range own.Links {
		hasLostSource := link.State != extension.MirrorPromoted && link.Sync != nil && link.Sync.Error != ""
		if ways := promotions(own, link); len(ways) > 0 && hasLostSource {
			f.add("this cluster is a standby, and cannot reach the source of its link "+link.Name, ways)
		}
	}
}

// findShortenedSources finds the mirrors that have records which their source has lost, as after a restore of the source.
func (f *finder) findShortenedSources(mirrors mirror.Mirrors, atStandby bool) {
	for _, link := range mirrors.Links {
		var names []string
		for _, t := range mirrors.Topics {
			if t.Link == link.Name && t.Failure != nil && t.Failure.Cause == extension.MirrorSourceTruncated && f.selects(t.Topic) {
				names = append(names, t.Topic)
			}
		}
		if len(names) == 0 {
			continue
		}
		f.add("the standby has records that the primary has lost, in "+humanize.FirstNames(names, ", ", namesShown), []Way{{
			Source: Standby, Action: "let the standby follow the primary again, and then run `stele recover` to send those records again",
			Loses: "their offsets", Command: "stele mirror follow " + link.Name, AtStandby: atStandby, until: losesLittle,
		}, {
			Source: Standby, Action: "fail over to the standby", Loses: "what the primary has got since its loss",
			Command: "stele mirror promote " + link.Name + " --force --keep-all", AtStandby: atStandby, until: losesPart,
		}})
	}
}

func (f *finder) findLeaderless(existing kadm.TopicDetails) {
	var names []string
	for _, topic := range existing.Sorted() {
		for _, p := range topic.Partitions.Sorted() {
			if p.Leader < 0 && f.selects(topic.Topic) {
				names = append(names, kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}.String())
			}
		}
	}
	if len(names) == 0 {
		return
	}
	// The election may keep no record at all, which only its preview can tell.
	ways := []Way{{
		Source: Disks, Action: "start the brokers that doctor names, with their disks", Loses: "nothing", Command: "stele doctor",
		until: losesNothing,
	}, {
		Source: Disks, Action: "elect the most complete replicas that run", Command: "stele partition elect --unclean --all --dry-run",
		Loses: "what those replicas lack, which the preview shows; if a partition would restart empty, prefer a way below", until: losesLittle,
	}}
	ways = slices.Concat(ways, f.failovers(), f.restoreAll("start all nodes with empty disks, and restore the cluster"))
	f.add("these partitions have no leader: "+humanize.FirstNames(names, ", ", namesShown), ways)
}

// deletion is a deleted topic with the places that have it.
type deletion struct {
	name string
	at   int64 // in Unix ms, or 0 if it is unknown
	ways []Way
	// inBucket is nil unless the bucket has the topic.
	inBucket *tier.TopicDefinition
}

func (f *finder) findDeleted(ctx context.Context, existing kadm.TopicDetails, onDisks []topics.DeletedTopic) {
	deletions := f.listDeletions(ctx, onDisks)
	for _, topic := range existing {
		delete(deletions, kafka.UUID(topic.ID)) // it was undeleted, and the other places have yet to notice
	}
	latestFirst := slices.SortedFunc(maps.Values(deletions), func(a, b *deletion) int {
		return cmp.Or(cmp.Compare(b.at, a.at), cmp.Compare(a.name, b.name))
	})
	for _, d := range latestFirst[:min(len(latestFirst), maxDeletions)] {
		if d.inBucket != nil {
			d.ways = append(d.ways, f.restoreDeleted(ctx, *d.inBucket, existing.Has(d.name))...)
		}
		summary := "topic " + d.name + " was deleted"
		if d.at > 0 {
			summary += " at " + humanize.Timestamp(d.at)
		}
		if len(d.ways) > 0 {
			f.add(summary, d.ways)
		}
	}
	if left := len(latestFirst) - maxDeletions; left > 0 {
		f.note(fmt.Errorf("%s deleted earlier; name a topic to see its ways back", humanize.Plural(left, "topic")+humanize.Agree(left, " was", " were")))
	}
	if f.topic != "" && !existing.Has(f.topic) && len(f.report.Losses) == 0 {
		f.add("the cluster has no topic "+f.topic, nil)
	}
}

// listDeletions returns the selected topics that any place knows as deleted, by ID.
func (f *finder) listDeletions(ctx context.Context, onDisks []topics.DeletedTopic) map[kafka.UUID]*deletion {
	deletions := map[kafka.UUID]*deletion{}
	entry := func(id kafka.UUID, name string, at int64) *deletion {
		deletions[id] = cmp.Or(deletions[id], &deletion{name: name, at: at})
		return deletions[id]
	}
	for _, t := range onDisks {
		way := Way{
			Source: Disks, Action: "undelete the topic before " + humanize.Timestamp(t.Until), Loses: "nothing",
			Command: fmt.Sprintf("stele topic undelete %s --id=%s", t.Topic, t.TopicID), until: losesNothing,
		}
		if lacking := len(t.WithoutCopy); lacking > 0 {
			way.Loses = fmt.Sprintf("%d of %s, unless a broker that is down has them", lacking, humanize.Plural(int(t.Partitions), "partition"))
			way.Command, way.until = way.Command+" --partial", losesPart
		}
		d := entry(t.TopicID, t.Topic, t.DeletedAt)
		d.ways = append(d.ways, way)
	}
	if f.Bucket != nil {
		stored, err := f.Bucket.DeletedTopics(ctx)
		f.note(err)
		for _, t := range stored {
			if f.selects(t.Name) && !kafka.OwnedByCluster(t.Name) {
				entry(t.ID, t.Name, t.DeletedAt).inBucket = &t
			}
		}
	}
	for _, t := range f.standby.Topics {
		if t.Kept() && t.Promotion == nil && f.selects(t.Topic) {
			way := promoteKept("use the topic in the standby, from where it does not return by itself", t.Link, t)
			way.AtStandby = true
			d := entry(t.ID, t.Topic, 0)
			d.ways = append(d.ways, way)
		}
	}
	return deletions
}

// restoreDeleted returns the way that restores a deleted topic, if a restore point has records of it.
func (f *finder) restoreDeleted(ctx context.Context, t tier.TopicDefinition, isNameTaken bool) []Way {
	point, err := restore.LastPointWith(ctx, *f.Bucket, f.points, t)
	f.note(err)
	if point.Offsets == 0 {
		return nil
	}
	way := Way{
		Source: Backup, Action: "restore the topic and the offsets of its groups", Loses: writesAfter(point.UnchangedUntil),
		Command: fmt.Sprintf("stele backup restore %s --topic-id=%s --until %s", t.Name, t.ID, point.ID), until: point.UnchangedUntil,
	}
	if isNameTaken {
		way.Action, way.Command = "restore the topic beside the one that has its name now", way.Command+" --suffix .restored"
	}
	return []Way{way}
}

// findDiscarded finds the committed records that a truncation has removed. After a failover, the old primary has most of them.
func (f *finder) findDiscarded(ctx context.Context) {
	for _, keeper := range []*kgo.Client{f.Cluster, f.Standby} {
		if keeper == nil {
			continue
		}
		discarded, err := topics.ListDiscarded(ctx, keeper)
		f.note(append(discarded.Missing, err)...)
		causes := map[string]string{}
		for _, d := range discarded.Items {
			if !d.Requested && !d.Lost && !d.Remote && f.selects(d.Topic) {
				causes[d.Topic] = d.Cause
			}
		}
		for _, topic := range slices.Sorted(maps.Keys(causes)) {
			way := Way{
				Source: Disks, Action: "send the copies that the brokers keep for a while to the topic again", Loses: "their offsets",
				Command: "stele redrive " + topic + " --discarded --dry-run", until: losesNothing,
			}
			if keeper == f.Standby {
				way.Source, way.ReadsStandby = Standby, true
			}
			// Only the primary accepts writes, so the two clusters swap their roles if the other one has promoted the topic.
			if slices.ContainsFunc(f.standby.Topics, func(t mirror.MirroredTopic) bool { return t.Topic == topic && t.Promotion != nil }) {
				way.AtStandby, way.ReadsStandby, way.ReadsCluster = true, false, keeper == f.Cluster
			}
			f.add(fmt.Sprintf("committed records were removed from topic %s (%s)", topic, causes[topic]), []Way{way})
		}
	}
}

// findEarlierStates offers the ways to undo a deletion of records or a faulty deployment in a topic that exists.
func (f *finder) findEarlierStates(ctx context.Context, topic kadm.TopicDetail) {
	offsets, err := kadm.NewClient(f.Cluster).ListStartOffsets(ctx, topic.Topic)
	var starts int64
	offsets.Each(func(o kadm.ListedOffset) { starts += max(o.Offset, 0) })
	trimmed, searchErr := restore.LastPointBelow(ctx, *f.Bucket, f.points, starts, kafka.UUID(topic.ID))
	f.note(err, searchErr)
	if trimmed.ID != "" {
		f.add("retention or a trim has deleted records of topic "+topic.Topic, []Way{{
			Source: Backup, Action: "restore a copy from before the latest deletion; an earlier --until has earlier records",
			Loses:   "nothing in the topic, but the copy lacks " + writesAfter(trimmed.UnchangedUntil),
			Command: fmt.Sprintf("stele backup restore %s --suffix .restored --until %s", topic.Topic, trimmed.ID),
		}})
	}
	if len(f.points) == 0 || f.points[len(f.points)-1].WithoutBackup {
		return
	}
	restoreTopic := "stele backup restore " + topic.Topic
	f.add(fmt.Sprintf("if topic %s has wrong records, choose a POINT before the mistake from `stele backup list`", topic.Topic), []Way{{
		Source: Backup, Action: "restore a copy beside the topic", Loses: "nothing",
		Command: restoreTopic + " --suffix .restored --until POINT", until: losesNothing,
	}, {
		Source: Backup, Action: "take the topic back, with the GROUP of the application that writes it",
		Loses: "the writes after POINT, which stay recoverable", Command: restoreTopic + " --group GROUP --replace --until POINT",
	}})
}
