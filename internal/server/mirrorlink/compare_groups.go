package mirrorlink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// groupComparison is one part of a call of compareGroupsAndSettings.
type groupComparison struct {
	// round is of a link that has the running link's definition, and nothing of what that link remembers.
	*round
	compared []*sourceTopic
	// rejected is groupsSummary.rejected of the running link.
	rejected    map[string]string
	differences []extension.MirrorDifference
	// counts has the number of differences by severity, including those that were too many to keep.
	counts [lasting + 1]int
}

// severity says what a difference means for a planned promotion.
type severity int

const (
	equal    severity = iota
	harmless          // the operator only needs to know
	passing           // it blocks the promotion until the link has caught up
	lasting           // it blocks the promotion until an operator acts
)

// compareGroupsAndSettings reads the groups, settings and ACLs of some mirrored topics in both clusters, and returns the
// differences. What cannot be read is a difference too. It changes nothing. The calling goroutine must own s.
func (l *link) compareGroupsAndSettings(ctx context.Context, s *source, topics []*sourceTopic) []extension.MirrorDifference {
	parts := []func(*groupComparison, context.Context){
		(*groupComparison).compareGroupsAndACLs, (*groupComparison).checkCoordinators, (*groupComparison).compareTopicSettings,
	}
	// The parts run at once, because the applications of a distant source wait for every round trip.
	differences := make([][]extension.MirrorDifference, len(parts))
	var comparing sync.WaitGroup
	for i, compare := range parts {
		comparing.Go(func() {
			fresh := &link{runner: l.runner, definition: l.definition, selection: l.selection, source: s}
			c := &groupComparison{round: &round{link: fresh}, compared: topics, rejected: l.copiedGroups().rejected}
			c.refreshImage()
			compare(c, ctx)
			differences[i] = c.result()
		})
	}
	comparing.Wait()
	return slices.Concat(differences...)
}

// compareGroupsAndACLs compares the offsets, and then the settings and ACLs, which depend on the groups that have offsets.
func (c *groupComparison) compareGroupsAndACLs(ctx context.Context) {
	opts := c.runner.opts
	peers := lifecycle.NewPeers(opts.Broker, opts.Config.InterBrokerListener(), clientID)
	defer peers.Close()
	local := listLocalGroups(ctx, peers, c.image, c.definition.Name)
	if local.err != nil {
		c.differs("group", "", passing, "%v; try again", local.err)
		return
	}
	groups := c.compareGroups(ctx, local)
	c.compareGroupSettings(ctx, groups)
	switch report, err := c.planACLs(ctx, groups); {
	case errors.Is(err, errUnreadableACLs):
		c.differs("acls", "", lasting, "%v", err)
	case err != nil:
		c.differs("acls", "", passing, "%v", err)
	case len(report.AddACLs)+len(report.RemoveACLs) > 0:
		c.differs("acls", "", passing, "the link has yet to create %s and to delete %d; allow more time, or see `stele mirror status`",
			humanize.Plural(len(report.AddACLs), "ACL"), len(report.RemoveACLs))
	}
}

// result returns the differences, including the problems and omissions that reading the source has noted.
func (c *groupComparison) result() []extension.MirrorDifference {
	for _, p := range c.problems {
		c.differs(p.Kind, p.Name, severityOf(p), "%s: %s", strings.TrimSpace(p.Kind+" "+p.Name), p.Detail)
	}
	for _, line := range c.omitted.lines() {
		c.differs("settings", "", harmless, "%s", line)
	}
	return c.differences
}

// severityOf judges something that could not be read. A problem without a name is that of a whole request, which may
// succeed the next time.
func severityOf(p extension.MirrorProblem) severity {
	if p.Name == "" {
		return passing
	}
	return lasting
}

func (c *groupComparison) differs(kind, name string, s severity, format string, args ...any) {
	c.counts[s]++
	if c.counts[s] <= maxProblems {
		c.differences = append(c.differences, extension.MirrorDifference{
			Kind: kind, Name: name, Detail: fmt.Sprintf(format, args...), Blocks: s >= passing, Passes: s == passing,
		})
	}
}

// compareGroups compares all offsets, and returns the groups that it has found on both sides.
func (c *groupComparison) compareGroups(ctx context.Context, local localGroups) *groupsSummary {
	names := map[kafka.UUID]string{}
	for _, t := range c.compared {
		names[t.id] = t.name
	}
	groups := &groupsSummary{here: map[string]bool{}}
	copies := map[groupKey]int{}
	for key, here := range local.offsets {
		groups.here[key.id] = true
		if here.Origin == extension.OffsetCopied && names[key.TopicID] != "" && c.selection.groups.MatchString(key.id) {
			copies[key.groupKey]++
		}
	}
	groups.withCopies = slices.SortedFunc(maps.Keys(copies), groupKey.compare)
	c.copied.summary.Store(groups) // so that readGroups asks for these groups even if no broker lists them
	read := c.readGroups(ctx, c.source, c.compared, true)
	for _, p := range read.problems {
		c.differs(p.Kind, p.Name, severityOf(p), "%s", p.Detail)
	}
	if read.pending != "" && len(read.problems) == 0 {
		c.differs("group", "", passing, "%s", read.pending)
	}
	var ends map[string][]int64
	if len(read.shareLags) > 0 {
		ends = c.source.ends(ctx, c.compared, readUncommitted)
	}
	for _, g := range read.Groups {
		group := groupKey{g.Group, g.Share}
		runsOnlyAtSource := slices.Contains(read.active, g.Group) && !local.withMembers[g.Group]
		var offsets offsetDifferences
		var repeated int64
		for _, o := range g.Offsets {
			key, topic := group.of(o), names[o.TopicID]
			here := local.offsets[key]
			if here.Origin == extension.OffsetCopied {
				copies[group]--
			}
			offsets.compare(key, topic, o, here, runsOnlyAtSource)
			if lag, known := read.shareLags[key]; known && here.Offset == o.Offset && int(o.Partition) < len(ends[topic]) {
				finishedAtSource := ends[topic][o.Partition] - o.Offset - lag
				repeated += max(finishedAtSource-int64(here.Finished), 0)
			}
		}
		if len(g.Offsets) > 0 {
			groups.atSource = append(groups.atSource, group)
		}
		switch {
		case offsets.worst == passing && c.rejected[g.Group] != "":
			// Waiting for the link would only keep the source's applications stopped until the timeout.
			c.differs("group", g.Group, lasting, "%s", c.rejected[g.Group])
		case offsets.worst != equal:
			c.differs("group", g.Group, offsets.worst, "%s", offsets.describe())
		case copies[group] > 0 && !local.usesCopies(group):
			c.differs("group", g.Group, passing, "%v has %s here that the source has deleted; allow more time", group,
				humanize.Plural(copies[group], "offset"))
		case repeated > 0:
			c.differs("group", g.Group, harmless, "%v has finished %s above its start offsets, and will get them again; to "+
				"avoid that, let it finish the earlier records first", group, humanize.Plural(int(repeated), "record"))
		}
	}
	if read.pending == "" {
		c.noteOffsetsOnlyHere(local, read.Groups, names)
	}
	return groups
}

// noteOffsetsOnlyHere names the groups with offsets from before a reversal that the source lacks. Someone may have deleted
// them there, or the group may only ever have run here, so the link keeps them.
func (c *groupComparison) noteOffsetsOnlyHere(local localGroups, atSource []extension.GroupState, topics map[kafka.UUID]string) {
	onlyHere := maps.Clone(local.offsets)
	for _, g := range atSource {
		for _, o := range g.Offsets {
			delete(onlyHere, groupKey{g.Group, g.Share}.of(o))
		}
	}
	groups := map[groupKey]bool{}
	for key, here := range onlyHere {
		if here.Origin == extension.OffsetSetBeforeReversal && topics[key.TopicID] != "" && c.selection.groups.MatchString(key.id) {
			groups[key.groupKey] = true
		}
	}
	for _, group := range slices.SortedFunc(maps.Keys(groups), groupKey.compare) {
		c.differs("group", group.id, harmless, "%v has offsets from before this cluster became a mirror, and the source "+
			"lacks them; if they were deleted there on purpose, delete them here with `stele group delete-offsets`", group)
	}
}

// offsetDifferences sums up how the offsets of one group differ from the source's. The zero value has no differences.
type offsetDifferences struct {
	// worst is the highest severity. detail describes the partition of that severity whose offsets are furthest apart,
	// which is by distance.
	worst    severity
	detail   string
	distance int64
	// divergedTopics has the topic of each partition in which a different offset was set in this cluster, and
	// divergedBy is the sum of the distances in those partitions.
	divergedTopics []string
	divergedBy     int64
}

// compare adds the result of compareOffset for one partition.
func (d *offsetDifferences) compare(
	key offsetKey, topic string, source extension.GroupOffset, here extension.LocalOffset, runsOnlyAtSource bool,
) {
	detail, s := compareOffset(key, topic, source, here, runsOnlyAtSource)
	if s == equal {
		return
	}
	distance := max(here.Offset-source.Offset, source.Offset-here.Offset)
	if s > d.worst || (s == d.worst && distance > d.distance) {
		d.worst, d.detail, d.distance = s, detail, distance
	}
	if here.Origin == extension.OffsetSetOnMirror {
		d.divergedTopics = append(d.divergedTopics, topic)
		d.divergedBy += distance
	}
}

// describe returns the worst difference, and the total if the group has diverged in a partition that is not the worst.
func (d *offsetDifferences) describe() string {
	const maxTopics = 10
	others := len(d.divergedTopics)
	// An offset that was set here is never a passing difference, and every other offset is.
	if d.worst != passing {
		others--
	}
	if others <= 0 {
		return d.detail
	}
	topics := slices.Compact(slices.Sorted(slices.Values(d.divergedTopics)))
	listed := strings.Join(topics[:min(len(topics), maxTopics)], ", ")
	if len(topics) > maxTopics {
		listed += fmt.Sprintf(" and %d more", len(topics)-maxTopics)
	}
	return fmt.Sprintf("%s; in total, the group has diverged from the source by %s in %s of %s", d.detail,
		humanize.Plural(int(d.divergedBy), "offset"), humanize.Plural(len(d.divergedTopics), "partition"), listed)
}

// compareOffset describes how a group's offset here differs from the source's. The detail is empty if it does not.
func compareOffset(
	key offsetKey, topic string, source extension.GroupOffset, here extension.LocalOffset, runsOnlyAtSource bool,
) (detail string, _ severity) {
	const advice = "if that lasts, stop its consumers at the source, or see `stele mirror status`"
	partition := kafka.TopicPartition{Topic: topic, Partition: key.Partition}
	wasSetHere := here.Origin == extension.OffsetSetOnMirror
	switch {
	case source.Offset < 0: // unknown, which is a difference of its own
		return "", equal
	case here.Origin == "":
		return fmt.Sprintf("%v is at offset %d of %s at the source, and has no offset here; %s", key.groupKey,
			source.Offset, partition, advice), passing
	case wasSetHere && here.Offset > source.Offset && !runsOnlyAtSource:
		// Moving consumers before the promotion is a normal way to migrate.
		return fmt.Sprintf("%v has consumed or was reset in this cluster, and continues at offset %d of %s instead of "+
			"the source's %d; to follow the source again, stop it here and run `stele group delete-offsets %.255s --topic %s`",
			key.groupKey, here.Offset, partition, source.Offset, humanize.ShellQuote(key.id), topic), harmless
	case wasSetHere && here.Offset != source.Offset:
		return divergedOffset(key, topic, here.Offset, source.Offset), lasting
	case here.Offset != source.Offset:
		return fmt.Sprintf("%v is at offset %d of %s at the source, and at %d here; %s", key.groupKey, source.Offset,
			partition, here.Offset, advice), passing
	case !wasSetHere && (here.Metadata != source.Metadata || here.LeaderEpoch != source.LeaderEpoch):
		// Kafka Streams keeps its stream time in the metadata.
		return fmt.Sprintf("the commit of %v in %s has other metadata or another leader epoch at the source; %s",
			key.groupKey, partition, advice), passing
	}
	return "", equal
}

// checkCoordinators notes if a group coordinator of the source is down. No broker lists its groups then.
func (c *groupComparison) checkCoordinators(ctx context.Context) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: new(kafka.GroupTopic)}}
	resp, err := request[*kmsg.MetadataResponse](ctx, c.source, c.source.current, req)
	if err != nil {
		c.differs("group", "", passing, "%v", err)
		return
	}
	// The link need not have DESCRIBE on that topic, which then has no partitions in the response.
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if _, running := c.source.brokers[p.Leader]; !running {
				c.differs("group", "", passing, "partition %d of the source's %s has no leader, so some groups are unknown; "+
					"start the source's brokers", p.Partition, kafka.GroupTopic)
				return
			}
		}
	}
}

// compareTopicSettings compares the values that are in effect, whether they are a topic's own or inherited.
func (c *groupComparison) compareTopicSettings(ctx context.Context) {
	defaults := valuesOf(c.layers().DescribeTopic(nil))
	c.describeTopics(ctx, c.compared, func(topic string, entries []configEntry) {
		own := c.image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic})
		here := maps.Clone(defaults)
		maps.Copy(here, own)
		for _, entry := range entries {
			_, isOwnHere := own[entry.Name]
			isOwnAtSource := entry.Source == kmsg.ConfigSourceDynamicTopicConfig
			mustBeEqual := isOwnHere || isOwnAtSource || slices.Contains(recordSettings, entry.Name)
			switch {
			case entry.Value != nil && *entry.Value == here[entry.Name]:
			case entry.Value == nil || !metadata.FollowsSource(entry.Name, c.definition.Standby) || !mustBeEqual:
				c.noteUncopied("topic", topic, entry, here)
			case checkTopicValue(entry.Name, *entry.Value) != nil:
				c.omitted.add("topic", topic, "Stele does not accept the source's %s=%.100s", entry.Name, *entry.Value)
			default:
				c.differs("settings", topic, passing, "topic %s has %s=%s at the source, and %s here; allow more time, or see "+
					"`stele mirror status`", topic, entry.Name, *entry.Value, here[entry.Name])
			}
		}
	})
}

func (c *groupComparison) compareGroupSettings(ctx context.Context, groups *groupsSummary) {
	settings := c.readGroupSettings(ctx, groups)
	for _, id := range slices.Sorted(maps.Keys(settings)) {
		here := c.image.Config(groupResource(id))
		if maps.Equal(here, settings[id]) {
			continue
		}
		s, advice := passing, "allow more time, or see `stele mirror status`"
		wereSetHere := len(here) > 0 && c.image.ConfigOwner(groupResource(id)) != metadata.MirrorOwner(c.definition.Name)
		if wereSetHere {
			s, advice = harmless, "they were changed in this cluster, and stay; they follow the source again once you "+
				"make them equal with `stele config`"
		}
		c.differs("group-settings", id, s, "group %.255s has %s at the source, and %s here; %s", id,
			listSettings(settings[id]), listSettings(here), advice)
	}
}

func listSettings(settings map[string]string) string {
	if len(settings) == 0 {
		return "no settings"
	}
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		pairs = append(pairs, name+"="+settings[name])
	}
	return strings.Join(pairs, ", ")
}
