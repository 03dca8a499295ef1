package controller

import (
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// goBack applies extension.MirrorGoBack.
func (o *mirrorOp) goBack(change extension.MirrorChange) *Error {
	link, err := o.findLink(change.Link)
	if err != nil {
		return err
	}
	for _, target := range change.Topics {
		topic, err := o.findTarget(target)
		if err != nil {
			return err
		}
		state := o.img.MirroredTopic(topic.ID)
		switch {
		case !link.Owns(state):
			err = errorf(ErrInvalidRequest, "topic %s is not mirrored by the link %s", topic.Name, link.Name)
		case target.Point == nil:
			err = o.stopForPromotion(topic, state, target)
		default:
			err = o.setPointTarget(topic, state, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// stopForPromotion lets a topic enter the state promoting.
func (o *mirrorOp) stopForPromotion(topic *metadata.Topic, state *metadata.MirroredTopic, target extension.MirrorTarget) *Error {
	switch {
	case state.Promoting():
		return nil // the client repeats a request whose response was lost
	case target.StateEpoch != state.StateEpoch:
		return errStateChanged(topic)
	case !state.ReadOnly() || state.MayTruncate():
		return errorf(ErrInvalidRequest, "topic %s cannot go back to a restore point, because its state is %s", topic.Name,
			state.State)
	}
	o.setState(topic, state.Entering(extension.MirrorPromoting), 0)
	o.note(events.MirrorPromoting, extension.MirrorNote{Link: state.Link, Topic: topic.Name, Detail: "copying has stopped"})
	return nil
}

// setPointTarget makes the leaders of a topic in the state promoting truncate their logs.
func (o *mirrorOp) setPointTarget(topic *metadata.Topic, state *metadata.MirroredTopic, target extension.MirrorTarget) *Error {
	point := target.Point
	switch {
	case point.Point == "" || len(point.Ends) != topic.NumPartitions() || slices.Min(point.Ends) < 0:
		return errorf(ErrInvalidRequest, "the restore point needs an ID, and an end offset for each partition of topic %s",
			topic.Name)
	case state.Promoting() && state.Target.Point == point.Point:
		return nil // the client repeats a request whose response was lost
	case !state.Promoting() || state.Target.Point != "" || target.StateEpoch != state.StateEpoch:
		return errStateChanged(topic)
	}
	changed := state.Entering(extension.MirrorPromoting)
	changed.Target = *point
	o.setState(topic, changed, 0)
	o.note(events.MirrorPromoting, extension.MirrorNote{
		Link: state.Link, Topic: topic.Name, Detail: "it goes back to the restore point of " + humanize.Timestamp(point.Time),
	})
	return nil
}

// keepPointTarget passes what a topic has reached of its restore point on to the state in which it is promoted.
func keepPointTarget(state, promoted *metadata.MirroredTopic, target extension.MirrorTarget) {
	// Even if the way back was given up, the groups may already have the offsets of the decided transactions. Those must
	// therefore commit.
	promoted.Target = state.Target
	groupsAreAtPoint := target.Point != nil && target.Point.Point == state.Target.Point
	if groupsAreAtPoint && state.IsAtTarget() {
		promoted.Promotion.PointTime = state.Target.Time
	}
}
