package mirrorlink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// newTopicsPerRound bounds the memory for the settings of the topics that are yet to be created.
const newTopicsPerRound = 5000

// syncTopics compares the source's topics with the metadata, and reports the differences to the controller.
func (r *round) syncTopics(ctx context.Context) {
	var following, promoted []*sourceTopic
	var missing []*metadata.Topic
	reversed := 0
	for topic, state := range r.image.TopicsOf(r.definition) {
		t := r.sourceOf(topic)
		switch {
		case state.State == extension.MirrorPaused:
		case state.State == extension.MirrorPromoted:
			// After a failback the source follows this cluster, in epochs above the promotion's. What it gets from then
			// on is this cluster's own records, and no loss.
			switch {
			case t == nil:
				r.promotedAndGone++
			case t.leaderEpoch() < state.Promotion.LeaderEpoch:
				promoted = append(promoted, t)
			default:
				reversed++
			}
		case t == nil:
			if !r.isAbsenceExplained(topic.Name, state) {
				missing = append(missing, topic)
			}
		case state.Copying():
			following = append(following, t)
		}
	}
	r.sourceFollows = reversed > 0 && len(promoted) == 0
	// Separately, because the controller rejects a whole report whose new topics exceed its memory.
	r.reportSources(ctx, slices.Concat(r.failures(ctx, missing), r.loops(ctx, following), r.laterEnds(ctx, promoted)))
	r.noteShortenedSources(ctx, promoted)
	r.reportSources(ctx, r.differences(ctx, slices.Concat(following, r.newTopics(ctx))))
}

// isAbsenceExplained reports whether the state of a mirror already says why the source does not list its topic. The link
// then stops asking for the topic by name, because the source would report each request as the failure of a client.
func (r *round) isAbsenceExplained(name string, state *metadata.MirroredTopic) bool {
	isStillDeleted := state.Kept() && r.topics[name] == nil
	return isStillDeleted || state.Failure.Cause == extension.MirrorSourceRecreated
}

// reportSources sends news to the controller, in as many reports as their size requires.
func (r *round) reportSources(ctx context.Context, news []extension.MirrorSourceNews) {
	for len(news) > 0 && ctx.Err() == nil {
		count, items := 0, 0
		for count < len(news) && items < maxReportItems {
			items += 2 + len(news[count].Settings) + int(news[count].Partitions) + len(news[count].SourceEnds)
			count++
		}
		r.report(ctx, "topic", extension.MirrorReport{Sources: news[:count]})
		news = news[count:]
	}
}

// newTopics returns the selected topics of the source that are to be created here. It notes why the others are not.
func (r *round) newTopics(ctx context.Context) (topics []*sourceTopic) {
	if r.state == extension.MirrorPaused {
		return nil
	}
	r.noteEmptySelection()
	kept, err := r.keptAtSource(ctx)
	if err != nil {
		r.problem("topic", "", err.Error())
		return nil
	}
	r.keptBySource.Store(&kept)
	for _, t := range r.sorted {
		if !r.selection.hasTopic(t) {
			continue
		}
		if kept[t.id] {
			r.omitted.add("topic", t.name, "the source only keeps a read-only copy, because the original was deleted")
			continue
		}
		if len(topics) == newTopicsPerRound {
			r.problem("topic", "", "the source has more new topics than a link creates at once; allow more time")
			break
		}
		local, exists := r.image.Topic(t.name)
		switch state := r.image.MirroredTopic(t.id); {
		case r.state == extension.MirrorFollowing && r.wasRecovered(t):
			topics = append(topics, t)
		case r.definition.Owns(state):
			// A topic that an operator has deleted here keeps its state, so that it is not created again. A failover
			// would lose it, unless that has happened already.
			isDeleted := !exists || local.ID != t.id
			hasFailedOver := r.state == extension.MirrorPromoted && !state.ReadOnly()
			if isDeleted && !hasFailedOver {
				r.problem("topic", t.name, "its mirror was deleted in this cluster; bring it back with `stele topic "+
					"undelete`, purge it with --erase-backup and mirror it with another link, or leave the name out with --topics")
			}
		case r.state == extension.MirrorPromoted:
			// After a failback, the source also has the topics that were created here.
			if !exists || local.ID != t.id {
				r.problem("topic", t.name, "the source has this topic, but it was not mirrored before the "+
					"link was promoted")
			}
		case t.id == kafka.ZeroUUID:
			r.problem("topic", t.name, "the source gives this topic no ID, so a mirror could not tell when "+
				"it is recreated")
		case !exists:
			topics = append(topics, t)
		case local.ID == t.id:
			r.problem("topic", t.name, "this cluster has the topic already, and not from this link; if the source has "+
				"promoted it, `stele mirror follow` makes it follow, and otherwise leave it out with --topics")
		case !r.definition.Owns(r.image.MirroredTopic(local.ID)):
			r.problem("topic", t.name, "another topic with this name exists in this cluster, and is left as "+
				"it is; delete it, or leave the name out with --topics")
		case !r.image.MirroredTopic(local.ID).ReadOnly():
			r.problem("topic", t.name, "the source has created this topic again since it was promoted here")
		}
	}
	return topics
}

// wasRecovered reports whether an operator has brought a topic back at the source, so that it replaces whichever mirror has lost
// its source. A topic that was only created again replaces nothing, because the deletion before may have been a mistake.
func (r *round) wasRecovered(t *sourceTopic) bool {
	state, namesake := r.image.MirroredTopic(t.id), r.image.MirrorNamed(r.definition, t.name)
	if r.definition.Owns(state) {
		return state.Failure.SourceIsGone() // it was undeleted
	}
	// A created topic starts in leader epoch 0, and a restored topic above MirrorEpochGap.
	return namesake != nil && namesake.Failure.SourceIsGone() && t.leaderEpoch() >= metadata.MirrorEpochGap
}

// keptAtSource returns the IDs of the selected topics that this cluster lacks, and of which the source is itself only
// a mirror whose original was deleted. After a reversal, the link would otherwise bring the deleted topic back.
func (r *round) keptAtSource(ctx context.Context) (map[kafka.UUID]bool, error) {
	mayBeKept := func(t *sourceTopic) bool {
		_, exists := r.image.TopicByID(t.id)
		return !exists && t.leaderEpoch() >= metadata.MirrorEpochGap && r.selection.hasTopic(t)
	}
	if !slices.ContainsFunc(r.sorted, mayBeKept) {
		return nil, nil
	}
	mirrors, err := r.source.mirrors(ctx, r.source.current)
	if err != nil && !errors.Is(err, call.ErrNeedsStele) {
		return nil, err
	}
	kept := map[kafka.UUID]bool{}
	for _, t := range r.sorted {
		kept[t.id] = mirrors[t.name] != nil && mirrors[t.name].Kept() && mayBeKept(t)
	}
	return kept, nil
}

// noteEmptySelection notes a problem if the link has nothing to copy. A source hides the topics that the link may not
// describe, so a missing ACL causes no error.
func (r *round) noteEmptySelection() {
	if r.state != extension.MirrorFollowing || slices.ContainsFunc(r.sorted, r.selection.hasTopic) {
		return
	}
	for range r.image.TopicsOf(r.definition) {
		return
	}
	r.problem("topic", "", "the source shows no topic that the link selects; check --topics, and that the link "+
		"may DESCRIBE the topics there")
}

// differences returns what must change here for topics to match the source. They may be new.
func (r *round) differences(ctx context.Context, topics []*sourceTopic) (news []extension.MirrorSourceNews) {
	settings := r.readSettings(ctx, topics)
	for _, t := range topics {
		n := extension.MirrorSourceNews{Topic: t.name, ID: t.id, SourceEpoch: t.leaderEpoch()}
		wanted, settingsKnown := settings[t.name]
		if settingsKnown {
			stored := r.image.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: t.name})
			n.Settings = changedSettings(stored, wanted, r.definition.Standby)
		}
		existing, epochIsNear := 0, false
		state := r.image.MirroredTopic(t.id)
		if local, exists := r.image.TopicByID(t.id); exists && state != nil && !state.Failure.SourceIsGone() {
			n.StateEpoch = state.StateEpoch
			holdIsOver := time.Since(time.UnixMilli(state.CompactionHeldSince)) > metadata.MirrorCompactionHold
			n.CompactionConfirmed = state.HoldsCompaction() && holdIsOver && settingsKnown && len(n.Settings) == 0
			if state.HoldsCompaction() {
				r.omitted.add("topic", t.name, "compaction waits until the source has kept its changed settings for a day")
			}
			existing = local.NumPartitions()
			for _, p := range local.Partitions().All() {
				epochIsNear = epochIsNear || p.SourceEpochNear(n.SourceEpoch)
			}
		} else if settingsKnown {
			n.ReplicationFactor = t.replicationFactor()
		} else {
			continue // with this cluster's defaults, retention or compaction could remove records that the source keeps
		}
		if len(t.partitions) > existing {
			n.Partitions = int32(min(len(t.partitions), existing+maxReportItems))
		}
		if n.Partitions > 0 || len(n.Settings) > 0 || epochIsNear || n.CompactionConfirmed {
			news = append(news, n)
		}
	}
	return news
}

// laterEnds returns the end offsets of promoted topics that are higher at the source than the metadata knows.
func (r *round) laterEnds(ctx context.Context, topics []*sourceTopic) (news []extension.MirrorSourceNews) {
	ends := r.source.ends(ctx, topics, readUncommitted)
	for _, t := range topics {
		state := r.image.MirroredTopic(t.id)
		for partition, end := range ends[t.name] {
			known := int64(-1)
			if partition < len(state.Promotion.Partitions) {
				known = state.Promotion.Partitions[partition].SourceEnd
			}
			if end > known {
				news = append(news, extension.MirrorSourceNews{
					Topic: t.name, ID: t.id, StateEpoch: state.StateEpoch, SourceEnds: ends[t.name],
				})
				break
			}
		}
	}
	return news
}

// failures returns a failure for each topic that the source no longer has. One broker's metadata may just be stale, and
// a failure needs an operator. So most of the source's brokers must respond, and none of them may still have the topic.
func (r *round) failures(ctx context.Context, missing []*metadata.Topic) (news []extension.MirrorSourceNews) {
	if len(missing) == 0 {
		return nil
	}
	responses, _ := eachBroker(r.source, func(address string) (*kmsg.MetadataResponse, error) {
		req := kmsg.NewPtrMetadataRequest()
		for _, topic := range missing {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic.Name})
		}
		return request[*kmsg.MetadataResponse](ctx, r.source, address, req)
	})
	views := map[string][]kmsg.MetadataResponseTopic{}
	for _, resp := range responses {
		for i := 0; resp != nil && i < len(resp.Topics); i++ {
			if t := resp.Topics[i]; t.Topic != nil {
				views[*t.Topic] = append(views[*t.Topic], t)
			}
		}
	}
	for _, topic := range missing {
		state := r.image.MirroredTopic(topic.ID)
		denied := func(t kmsg.MetadataResponseTopic) bool { return t.ErrorCode == kerr.TopicAuthorizationFailed.Code }
		if slices.ContainsFunc(views[topic.Name], denied) {
			r.problem("topic", topic.Name, "the source denies the link DESCRIBE on this topic; grant it there")
			continue
		}
		failure := agreedFailure(topic, views[topic.Name], len(responses))
		if failure != nil && failure.Cause != state.Failure.Cause {
			news = append(news, extension.MirrorSourceNews{
				Topic: topic.Name, ID: topic.ID, StateEpoch: state.StateEpoch, Failure: failure,
			})
		}
	}
	return news
}

// agreedFailure returns what has become of a topic, given the views of some of the source's brokers, or nil if they
// leave a doubt that it is gone.
func agreedFailure(topic *metadata.Topic, views []kmsg.MetadataResponseTopic, brokers int) *extension.MirrorFailure {
	if 2*len(views) <= brokers {
		return nil
	}
	failure := &extension.MirrorFailure{
		Cause: extension.MirrorSourceDeleted, Partition: -1, Detail: "the source no longer has this topic",
	}
	for _, view := range views {
		id := kafka.UUID(view.TopicID)
		switch {
		case view.ErrorCode == kerr.UnknownTopicOrPartition.Code:
		case view.ErrorCode == 0 && id != topic.ID && id != kafka.ZeroUUID:
			failure.Cause = extension.MirrorSourceRecreated
			failure.Detail = fmt.Sprintf("the source's topic was deleted and created again: its ID is %s, "+
				"and the mirror's %s", id, topic.ID)
		default:
			return nil
		}
	}
	return failure
}
