package controller

import (
	"fmt"
	"math"
	"reflect"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file has both sides of a planned promotion: the handover at the source, and the attempts at the mirror. See
// docs/design/switchover.md.

// maxHandovers bounds the handovers, which are one record.
const maxHandovers = 100

// ChangeHandover applies a step of a handover. The reply is an extension.MirrorChanged. The caller must have authorized
// the request.
func (c *Controller) ChangeHandover(at At, change extension.HandoverChange) Result {
	o := &mirrorOp{op: c.begin(at)}
	switch change.Step {
	case extension.HandoverReturn:
		o.admitApplications(change.To)
	case extension.HandoverAbandon:
		o.editHandovers(func(h *metadata.Handover) {
			if h.InEffect() {
				o.noteHandover(events.MirrorWritesResumed, h, "the handover was abandoned")
				// The higher attempt ends a command that is still running.
				*h = metadata.Handover{HandoverID: h.HandoverID, Attempt: h.Attempt + 1}
			}
		})
	default:
		if err := o.advanceHandover(change); err != nil {
			return failed(err)
		}
	}
	return o.atomicResult(o.reply)
}

func (o *mirrorOp) noteHandover(reason events.Reason, h *metadata.Handover, what string) {
	o.note(reason, extension.MirrorNote{Link: h.Link, Detail: fmt.Sprintf("%s; the other cluster is %s", what, h.To)})
}

// advanceHandover applies a step that belongs to an attempt.
func (o *mirrorOp) advanceHandover(change extension.HandoverChange) *Error {
	if change.To == "" || len(change.To) > maxMirrorTextLength || kafka.ValidTopicName(change.Link) != "" {
		return errorf(ErrInvalidRequest, "a handover needs the ID of a cluster and the name of its link")
	}
	h := o.img.Handover(change.HandoverID)
	if change.Attempt < h.Attempt {
		return errLaterAttempt(change.Link)
	}
	if change.Step != extension.HandoverCancel {
		if err := o.checkMayHandOver(change); err != nil {
			return err
		}
	}
	wasInEffect := h.InEffect()
	h.Attempt, h.Time = change.Attempt, o.now.UnixMilli()
	h.Draining, h.DrainsCluster = nil, false
	scope := humanize.Plural(len(change.Topics), "topic")
	if change.WholeCluster {
		scope = "the whole cluster"
	}
	switch change.Step {
	case extension.HandoverDrain:
		h.Draining, h.DrainsCluster = o.knownTopics(change.Topics), change.WholeCluster
		o.noteHandover(events.MirrorWritesStopped, &h, "no transaction can begin in "+scope)
	case extension.HandoverStop:
		h.Stopped = o.knownTopics(slices.Concat(h.Stopped, change.Topics))
		h.Closed = h.Closed || change.WholeCluster
		o.noteHandover(events.MirrorWritesStopped, &h, "nothing can be written to "+scope)
	case extension.HandoverCancel:
		h.Stopped = withoutIDs(h.Stopped, change.Topics)
		h.Closed = h.Closed && !change.WholeCluster
		if wasInEffect {
			o.noteHandover(events.MirrorWritesResumed, &h, "the handover was cancelled")
		}
	default:
		return errorf(ErrInvalidRequest, "%.100q is no step of a handover", change.Step)
	}
	return o.storeHandover(h)
}

func errLaterAttempt(link string) *Error {
	return errorf(ErrInvalidUpdateVersion, "a later command has taken over the promotion of the link %s; see "+
		"`stele mirror status`", link)
}

// checkMayHandOver rejects topics that would still be writable somewhere after this cluster has stopped them.
func (o *mirrorOp) checkMayHandOver(change extension.HandoverChange) *Error {
	for _, id := range change.Topics {
		topic, exists := o.img.TopicByID(id)
		switch {
		case !exists:
			continue // it was just deleted, which the client's comparison finds
		case kafka.OwnedByCluster(topic.Name):
			return errorf(ErrInvalidRequest, "the internal topic %s cannot be handed over", topic.Name)
		case o.img.MirroredTopic(id).ReadOnly():
			return errorf(ErrInvalidRequest, "topic %s is itself a mirror there, so its records come from another "+
				"cluster; stop the producers of that cluster, and promote with --silence", topic.Name)
		}
		for _, other := range o.img.Handovers() {
			if other.HandoverID != change.HandoverID && other.Lists(id) {
				return errorf(ErrInvalidRequest, "topic %s is handed over to the cluster %s, which may accept writes "+
					"to it; see `stele mirror status` in that cluster", topic.Name, other.To)
			}
		}
	}
	return nil
}

// knownTopics returns the IDs of the topics that exist or can be undeleted, sorted and without duplicates.
func (o *mirrorOp) knownTopics(ids []kafka.UUID) (known []kafka.UUID) {
	for _, id := range ids {
		if _, exists := o.img.TopicByID(id); exists || o.img.Restorable(id) {
			known = append(known, id)
		}
	}
	slices.SortFunc(known, kafka.UUID.Compare)
	return slices.Compact(known)
}

func withoutIDs(ids, removed []kafka.UUID) []kafka.UUID {
	isRemoved := map[kafka.UUID]bool{}
	for _, id := range removed {
		isRemoved[id] = true
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id kafka.UUID) bool { return isRemoved[id] })
}

func (o *mirrorOp) storeHandover(h metadata.Handover) *Error {
	others := slices.DeleteFunc(slices.Clone(o.img.Handovers()), func(other metadata.Handover) bool {
		return other.HandoverID == h.HandoverID
	})
	if len(others) >= maxHandovers {
		oldestEnded := slices.IndexFunc(others, func(other metadata.Handover) bool { return !other.InEffect() })
		if oldestEnded < 0 {
			return errorf(ErrPolicyViolation, "the cluster has stopped writes for %d links, which is the limit; "+
				"reverse one of them first", maxHandovers)
		}
		others = slices.Delete(others, oldestEnded, oldestEnded+1)
	}
	o.add(metadata.HandoversRecord(append(others, h)))
	return nil
}

// editHandovers calls edit with a copy of each handover, and stores the copies if any has changed.
func (o *mirrorOp) editHandovers(edit func(*metadata.Handover)) {
	edited := slices.Clone(o.img.Handovers())
	for i := range edited {
		edit(&edited[i])
	}
	if !reflect.DeepEqual(edited, o.img.Handovers()) {
		o.add(metadata.HandoversRecord(edited))
	}
}

// admitApplications ends the closure with which a switchover has sent the applications to another cluster.
func (o *mirrorOp) admitApplications(otherCluster string) {
	o.editHandovers(func(h *metadata.Handover) {
		if h.Closed && h.To == otherCluster {
			h.Closed = false
			o.noteHandover(events.MirrorWritesResumed, h, "applications are admitted again")
		}
	})
}

// completeHandovers removes topics that have become mirrors from all handovers. They would otherwise reject writes after
// their next promotion.
func (o *mirrorOp) completeHandovers(targets []extension.MirrorTarget) {
	var ids []kafka.UUID
	for _, target := range targets {
		ids = append(ids, target.ID)
	}
	o.editHandovers(func(h *metadata.Handover) {
		h.Draining, h.Stopped = withoutIDs(h.Draining, ids), withoutIDs(h.Stopped, ids)
	})
}

// newAttempt applies extension.MirrorNewAttempt.
func (o *mirrorOp) newAttempt(name string) *Error {
	link, err := o.findLink(name)
	if err != nil {
		return err
	}
	changed := *link
	// The source remembers the attempts of a link that was deleted and created again, or whose cluster was restored.
	changed.Attempt = max(link.Attempt+1, o.now.UnixMilli())
	o.add(changed.Record())
	o.reply.Attempt = changed.Attempt
	for _, state := range o.img.TopicsOf(link) {
		if state.ReadOnly() {
			o.reply.Unpromoted = append(o.reply.Unpromoted, state.ID)
		}
	}
	return nil
}

// raiseCoordinatorEpochs gives the transaction coordinators at least the epoch of those of the source. A partition knows
// the coordinator epoch of each producer's last marker, and would reject the markers for a producer that has moved here.
func (o *mirrorOp) raiseCoordinatorEpochs(atSource int32) *Error {
	if atSource > math.MaxInt32/2 {
		return errorf(ErrInvalidRequest, "the source's transaction coordinators are in epoch %d, which is too high", atSource)
	}
	topic, exists := o.img.Topic(kafka.TransactionTopic)
	if !exists {
		return nil
	}
	for _, p := range topic.Partitions().All() {
		if p.LeaderEpoch < atSource {
			o.add(inLeaderEpoch(topic.ID, p, atSource))
		}
	}
	return nil
}

// demote applies extension.MirrorDemote.
func (o *mirrorOp) demote(change extension.MirrorChange) *Error {
	link, err := o.findLink(change.Link)
	if err != nil {
		return err
	}
	if change.Attempt != link.Attempt {
		return errLaterAttempt(link.Name)
	}
	for _, target := range change.Topics {
		topic, err := o.findTarget(target)
		if err != nil {
			return err
		}
		state := o.img.MirroredTopic(topic.ID)
		switch {
		case !link.Owns(state):
			return errorf(ErrInvalidRequest, "topic %s is not mirrored by the link %s", topic.Name, link.Name)
		case state.ReadOnly():
			continue // the client repeats a request whose response was lost
		case target.StateEpoch != state.StateEpoch || !o.img.WritesStopped(topic.Name):
			// A record may have been written since the client has looked, and the rewind would remove it.
			return errStateChanged(topic)
		}
		// The rewind removes the leader epoch and the transaction markers of the promotion.
		changed := state.Entering(extension.MirrorRewinding)
		changed.Missed = state.Missed
		o.setState(topic, changed, 0)
		o.note(events.MirrorRewinding, extension.MirrorNote{
			Link: link.Name, Topic: topic.Name, Detail: "its promotion was undone",
		})
	}
	o.completeHandovers(change.Topics)
	if link.State == extension.MirrorPromoted {
		o.setLinkState(link, extension.MirrorFollowing)
	}
	return nil
}
