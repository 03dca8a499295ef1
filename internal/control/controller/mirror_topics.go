package controller

import (
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// linkStateAfter has the state that each action on topics gives to a whole link.
var linkStateAfter = map[extension.MirrorAction]extension.MirrorState{
	extension.MirrorPause: extension.MirrorPaused, extension.MirrorResume: extension.MirrorFollowing,
	extension.MirrorTruncate: extension.MirrorFollowing, extension.MirrorPromote: extension.MirrorPromoted,
	extension.MirrorForce: extension.MirrorPromoted,
}

// changeTopics pauses, resumes or promotes the topics of a request.
func (o *mirrorOp) changeTopics(change extension.MirrorChange) *Error {
	linkState, known := linkStateAfter[change.Action]
	if !known {
		return errorf(ErrInvalidRequest, "%.100q is no action on a link", change.Action)
	}
	link, err := o.findLink(change.Link)
	// A mirror that is undeleted after its link was deleted can only be made writable by force.
	mayLackLink := change.Action == extension.MirrorForce && len(change.Topics) > 0
	if err != nil && !mayLackLink {
		return err
	}
	if change.Action == extension.MirrorPromote && change.Attempt != link.Attempt {
		// The source may be writable again.
		return errLaterAttempt(link.Name)
	}
	if err := o.raiseCoordinatorEpochs(change.CoordinatorEpoch); err != nil {
		return err
	}
	for _, target := range change.Topics {
		topic, err := o.findTarget(target)
		if err != nil {
			return err
		}
		state := o.img.MirroredTopic(topic.ID)
		if state == nil || state.Link != change.Link || (!mayLackLink && !link.Owns(state)) {
			return errorf(ErrInvalidRequest, "topic %s is not mirrored by the link %s", topic.Name, change.Link)
		}
		if err := o.changeTopic(topic, state, target, change); err != nil {
			return err
		}
	}
	if !change.WholeLink || link == nil {
		return nil
	}
	if link.State == extension.MirrorPromoted && linkState != extension.MirrorPromoted {
		return errorf(ErrInvalidRequest, "the link %s is promoted; `stele mirror follow %[1]s` makes it follow again", link.Name)
	}
	o.setLinkState(link, linkState)
	return nil
}

// findTarget returns the topic of a target, unless the request has grown too large for another one.
func (o *mirrorOp) findTarget(target extension.MirrorTarget) (*metadata.Topic, *Error) {
	// Checked before each topic and not after, because all partitions of one topic must change together.
	if len(o.recs) > MaxRecordsPerRequest {
		return nil, errTooManyRecords
	}
	topic, exists := o.img.TopicByID(target.ID)
	if !exists {
		return nil, errorf(ErrUnknownTopicID, "no topic has id %s", target.ID)
	}
	return topic, nil
}

func (o *mirrorOp) setLinkState(link *metadata.MirrorLink, state extension.MirrorState) {
	if link.State == state {
		return
	}
	changed := *link
	changed.State = state
	o.add(changed.Record())
	o.note(events.MirrorLinkChanged, extension.MirrorNote{Link: link.Name, Detail: "the link is " + string(state)})
}

func errStateChanged(topic *metadata.Topic) *Error {
	return errorf(ErrInvalidUpdateVersion, "the state of topic %s has changed meanwhile; see `stele mirror "+
		"status`, and try again", topic.Name)
}

// changeTopic applies an operator's action to one mirrored topic.
func (o *mirrorOp) changeTopic(
	topic *metadata.Topic, state *metadata.MirroredTopic, target extension.MirrorTarget, change extension.MirrorChange,
) *Error {
	action := change.Action
	if action == extension.MirrorTruncate && state.Failure.Cause == extension.MirrorSourceRecreated {
		return o.deleteSuperseded(topic) // the link then mirrors the new topic
	}
	next, err := stateAfter(topic, state, action)
	switch {
	case err != nil:
		return err
	case next == state.State:
		return nil // the client repeats a request whose response was lost
	case target.StateEpoch != state.StateEpoch && action != extension.MirrorForce:
		// A forced promotion is valid in every state. It often comes just when topics fail, and must not fail with
		// them.
		return errStateChanged(topic)
	}
	changed := state.Entering(next)
	note := extension.MirrorNote{Link: state.Link, Topic: topic.Name}
	switch next {
	case extension.MirrorPaused:
		o.note(events.MirrorPaused, note)
	case extension.MirrorFollowing:
		o.note(events.MirrorResumed, note)
	case extension.MirrorRewinding:
		o.note(events.MirrorRewinding, note)
	case extension.MirrorPromoted:
		changed.Promotion = o.newPromotion(topic, action == extension.MirrorForce)
		changed.Promotion.Switchover = change.Switchover
		changed.Promotion.StoppedSource = len(target.SourceEnds) > 0
		for id := range min(len(target.SourceEnds), topic.NumPartitions()) {
			changed.Promotion.Partitions[id].SourceEnd = target.SourceEnds[id]
		}
		// A switchover admits the applications later, when their transactional IDs are here.
		if !change.Switchover {
			o.admitApplications(state.SourceClusterID)
		}
		note.Detail = "planned promotion"
		if changed.Promotion.Forced {
			note.Detail = "forced promotion"
			keepPointTarget(state, changed, target)
		}
		o.note(events.MirrorPromoted, note)
	}
	o.setStateWithGaps(topic, changed, changed.Promotion.LeaderEpoch, target.GapEnds)
	return nil
}

// stateAfter returns the state that an action leads to. That is the current one if the action has nothing to do.
func stateAfter(
	topic *metadata.Topic, state *metadata.MirroredTopic, action extension.MirrorAction,
) (extension.MirrorState, *Error) {
	current := state.State
	resumes := action == extension.MirrorResume || action == extension.MirrorTruncate
	switch {
	case action == extension.MirrorForce:
		return extension.MirrorPromoted, nil
	case action == extension.MirrorPromote &&
		(current == extension.MirrorFollowing || current == extension.MirrorPromoted):
		return extension.MirrorPromoted, nil
	case action == extension.MirrorPause && (current == extension.MirrorFollowing || current == extension.MirrorPaused):
		return extension.MirrorPaused, nil
	case action == extension.MirrorTruncate && state.Failure.SourceIsGone():
		return "", errorf(ErrInvalidRequest, "topic %s cannot rewind, because the source no longer has a "+
			"topic with its ID; delete it, or keep its records with a forced promotion", topic.Name)
	case action == extension.MirrorTruncate && current == extension.MirrorFailed:
		return extension.MirrorRewinding, nil
	case resumes && state.MayTruncate():
		// A forced promotion that is given up may have truncated only some replicas, which a rewind completes.
		return extension.MirrorRewinding, nil
	case resumes && current != extension.MirrorPromoted:
		return extension.MirrorFollowing, nil
	case resumes:
		return "", errorf(ErrInvalidRequest, "topic %s is promoted; `stele mirror follow %s --topic %[1]s` undoes that",
			topic.Name, state.Link)
	}
	return "", errorf(ErrInvalidRequest, "cannot %s topic %s, whose state is %s", action, topic.Name, current)
}

func (o *mirrorOp) newPromotion(topic *metadata.Topic, forced bool) extension.MirrorPromotion {
	promotion := extension.MirrorPromotion{Time: o.now.UnixMilli(), Forced: forced}
	for id, p := range topic.Partitions().All() {
		promotion.LeaderEpoch = max(promotion.LeaderEpoch, p.LeaderEpoch+1)
		promotion.Partitions = append(promotion.Partitions, extension.PromotedPartition{
			Partition: id, End: -1, SourceEnd: -1,
		})
	}
	return promotion
}

// setState stores a topic's new state. If its leaders get another role, all partitions also get a higher leader epoch,
// which is at least minEpoch. The brokers then handle the change like an election, and it fences requests of the old
// role.
func (o *mirrorOp) setState(topic *metadata.Topic, next *metadata.MirroredTopic, minEpoch int32) {
	o.setStateWithGaps(topic, next, minEpoch, nil)
}

// setStateWithGaps is setState for a change that may be a forced promotion. gapEnds is extension.MirrorTarget.GapEnds.
func (o *mirrorOp) setStateWithGaps(topic *metadata.Topic, next *metadata.MirroredTopic, minEpoch int32, gapEnds []int64) {
	previous := o.img.MirroredTopic(topic.ID)
	o.add(next.Record())
	changesWritability := previous.ReadOnly() != next.ReadOnly()
	changesTruncation := previous.MayTruncate() != next.MayTruncate()
	if !changesWritability && !changesTruncation {
		return
	}
	recs := make([]metadata.Record, 0, topic.NumPartitions())
	for id, p := range topic.Partitions().All() {
		leaderEpoch := max(minEpoch, p.LeaderEpoch+1)
		// A mirror has the gaps of its source, so an earlier gap of its own no longer applies.
		var gap metadata.Gap
		if !next.ReadOnly() && next.Promotion.Forced {
			gap = requestedGap(gapEnds, int(id), leaderEpoch)
			gap.LeaderEpoch = leaderEpoch // without an end, the leader estimates one
		}
		rec := inLeaderEpoch(topic.ID, p.WithGap(gap), leaderEpoch)
		if mayElectUnrewound(previous, p) {
			rec.EligibleLeaderReplicas, rec.LastKnownELR = nil, nil
		}
		recs = append(recs, rec)
	}
	o.add(recs...)
}

// mayElectUnrewound reports whether the ELR and the last known ELR of p must be cleared as its rewind ends. A rewind waits
// only for the ISR. Any other replica may still have the old history, or have been emptied to copy its log again.
func mayElectUnrewound(state *metadata.MirroredTopic, p *metadata.Partition) bool {
	if !state.MayTruncate() {
		return false
	}
	// Replicas that have left the ISR since the partition was recorded as rewound have the new history.
	_, alreadyCleared := slices.BinarySearch(state.Rewound, p.ID)
	// Without an ISR, which a forced promotion does not wait for, nothing else records who can lead.
	return !alreadyCleared && len(p.ISR) > 0 && len(p.ELR)+len(p.LastKnownELR) > 0
}

// inLeaderEpoch returns the record that changes only the epochs of a partition. A PartitionChangeRecord can add only 1.
func inLeaderEpoch(topic kafka.UUID, p *metadata.Partition, leaderEpoch int32) *metadata.PartitionRecord {
	rec := p.Record(topic)
	rec.LeaderEpoch = leaderEpoch
	rec.PartitionEpoch++
	return rec
}

// epochAbove returns the leader epoch for the mirror of a partition that is in sourceEpoch.
func epochAbove(topic string, sourceEpoch int32) (int32, *Error) {
	// The epoch must leave room for later elections, and never wrap around.
	if sourceEpoch > math.MaxInt32/2-metadata.MirrorEpochGap {
		return 0, errorf(ErrInvalidRequest, "the source's topic %s is in leader epoch %d, which is too high to mirror",
			topic, sourceEpoch)
	}
	return max(sourceEpoch, 0) + metadata.MirrorEpochGap, nil
}

// reverse makes writable topics rewind to the history of the link's source, and then follow it. It creates or updates
// the link in the same batch, so that the link never finds its topics unconverted.
func (o *mirrorOp) reverse(change extension.MirrorChange) *Error {
	if change.Definition != nil {
		define := o.createLink
		if _, exists := o.img.MirrorLink(change.Link); exists {
			define = o.updateLink
		}
		if err := define(change); err != nil {
			return err
		}
	}
	link, err := o.findLink(change.Link)
	if err != nil {
		return err
	}
	for _, target := range change.Topics {
		topic, err := o.findTarget(target)
		if err != nil {
			return err
		}
		if err := o.reverseTopic(link, topic, target); err != nil {
			return err
		}
	}
	o.completeHandovers(change.Topics)
	if change.WholeLink {
		o.setLinkState(link, extension.MirrorFollowing)
	}
	return nil
}

func (o *mirrorOp) reverseTopic(link *metadata.MirrorLink, topic *metadata.Topic, target extension.MirrorTarget) *Error {
	state := o.img.MirroredTopic(topic.ID)
	switch {
	case state.ReadOnly() && link.Owns(state):
		return nil // the client repeats a request whose response was lost
	case state.ReadOnly():
		return errorf(ErrInvalidRequest, "topic %s is mirrored by the link %s", topic.Name, state.Link)
	case kafka.OwnedByCluster(topic.Name):
		return errorf(ErrInvalidRequest, "the internal topic %s cannot be a mirror", topic.Name)
	case o.img.RestoreSource(topic.Name).Active():
		return errorf(ErrInvalidRequest, "topic %s is being restored; finish the restore first", topic.Name)
	case state == nil:
		state = &metadata.MirroredTopic{ID: topic.ID}
	}
	if target.StateEpoch != state.StateEpoch {
		return errStateChanged(topic)
	}
	leaderEpoch, err := epochAbove(topic.Name, target.SourceEpoch)
	if err != nil {
		return err
	}
	changed := state.Entering(extension.MirrorRewinding)
	changed.Link, changed.SourceClusterID = link.Name, link.SourceClusterID
	changed.ReversedAt = o.now.UnixMilli()
	changed.SharedEnds = target.SharedEnds[:min(len(target.SharedEnds), topic.NumPartitions())]
	o.setState(topic, changed, leaderEpoch)
	o.note(events.MirrorRewinding, extension.MirrorNote{
		Link: link.Name, Topic: topic.Name, Detail: "the link was reversed",
	})
	return nil
}

// checkNotMirrored rejects a client's change of a setting that the topic's link would change back.
func (o *op) checkNotMirrored(resource metadata.ConfigResource, changes []configChange) *Error {
	for _, change := range changes {
		if _, isApplication := config.ApplicationOf(change.name); isApplication && resource.Type == metadata.ResourceBroker {
			return o.checkNotStandby("")
		}
	}
	topic, exists := o.img.Topic(resource.Name)
	if resource.Type != metadata.ResourceTopic || !exists || !o.img.MirroredTopic(topic.ID).ReadOnly() {
		return nil
	}
	for _, change := range changes {
		stored, isSet := o.img.ConfigValue(resource, change.name)
		unchanged := isSet == (change.value != nil) && (!isSet || stored == *change.value)
		if !unchanged && metadata.FollowsSource(change.name, o.img.IsStandbyMirror(topic.ID)) {
			return errorf(ErrPolicyViolation, "topic %s is a mirror, and its %s follows the source; change "+
				"it there, or promote the topic first", topic.Name, change.name)
		}
	}
	return nil
}
