package mirrorlink

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// This file has both sides of call.StoredPointStep.

// stepTimeout bounds the wait for one broker of this cluster, which may have died without being fenced yet.
const stepTimeout = 3 * time.Second

// PointStep serves call.StoredPointStep.
func (r *Runner) PointStep(ctx context.Context, step extension.StoredPointStep) (state extension.StoredPointState, _ error) {
	if err := r.opts.Broker.AwaitApplied(ctx, step.MetadataOffset); err != nil {
		return state, err
	}
	// A broker that no longer runs the link may have completed its point long ago.
	isChange := step.Store != nil || step.Confirm != nil || step.GroupsAgeMs != nil
	if isChange && step.Broker != r.opts.Broker.Image().MirrorBroker() {
		return state, fmt.Errorf("broker %d no longer runs the link", step.Broker)
	}
	if step.Store != nil {
		if err := r.opts.Points.Store(step.Store); err != nil {
			return state, fmt.Errorf("cannot store the restore point: %w", err)
		}
	}
	if step.Confirm != nil {
		r.opts.Points.Confirm(step.Link, *step.Confirm, step.AllowSkips)
	}
	if step.GroupsAgeMs != nil {
		r.opts.Points.NoteGroupsAsOf(step.Link, time.Now().Add(-time.Duration(*step.GroupsAgeMs)*time.Millisecond))
	}
	latest := r.opts.Points.Latest(step.Link)
	if latest != nil {
		state.Stored = latest.StoredPointInfo
	}
	if step.WantPoint {
		state.Point = latest
	}
	if step.WantLogs {
		state.Logs = r.opts.Logs(step.Link)
	}
	return state, nil
}

// A survey has the responses of this cluster's unfenced brokers to one step.
type survey struct {
	image *metadata.Image
	link  *metadata.MirrorLink
	// keptBySource has the topics that the link leaves out, because the source has only a kept copy of them.
	keptBySource map[kafka.UUID]bool
	// states omits the brokers that have failed. err is the first such failure.
	states []extension.StoredPointState
	err    error
	// logs has the logs that were described by their leaders in image.
	logs map[kafka.TopicIDPartition]extension.MirrorLog
}

// askBrokers sends a step to all unfenced brokers at once. It sets the first three fields of the step.
func (l *link) askBrokers(ctx context.Context, peers *lifecycle.Peers, step extension.StoredPointStep) *survey {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	own := l.runner.opts.Broker
	s := &survey{image: own.Image(), link: l.definition, logs: map[kafka.TopicIDPartition]extension.MirrorLog{}}
	if kept := l.keptBySource.Load(); kept != nil {
		s.keptBySource = *kept
	}
	step.Link, step.Broker, step.MetadataOffset = l.definition.Name, own.NodeID(), s.image.Offset()
	var brokers []int32
	for id, broker := range s.image.Brokers().All() {
		if !broker.Fenced {
			brokers = append(brokers, id)
		}
	}
	states, errs := make([]extension.StoredPointState, len(brokers)), make([]error, len(brokers))
	var asking sync.WaitGroup
	for i, id := range brokers {
		// This broker is asked over the network too, so that the timeout also applies if its own disk has stalled.
		asking.Go(func() { states[i], errs[i] = callBroker(ctx, peers, id, call.StoredPointStep, step) })
	}
	asking.Wait()
	for i, id := range brokers {
		if errs[i] != nil {
			s.err = cmp.Or(s.err, fmt.Errorf("broker %d of this cluster: %w", id, errs[i]))
		} else {
			s.add(states[i])
		}
	}
	return s
}

func (s *survey) add(state extension.StoredPointState) {
	s.states = append(s.states, state)
	for _, log := range state.Logs {
		topic, exists := s.image.TopicByID(log.TopicID)
		if !exists {
			continue
		}
		if partition, exists := topic.Partition(log.Partition); exists && partition.LeaderEpoch == log.LeaderEpoch {
			s.logs[kafka.TopicIDPartition{TopicID: log.TopicID, Partition: log.Partition}] = log
		}
	}
}

// point returns the point that a forced promotion has chosen, or before that the latest point. It returns nil if no broker
// has returned it.
func (s *survey) point() (found *extension.StoredPoint) {
	chosen, _ := s.image.PointOfPromotion(s.link.Name)
	for _, state := range s.states {
		point := state.Point
		if point == nil || (chosen != "" && point.ID != chosen) {
			continue
		}
		if found == nil || cmp.Or(cmp.Compare(point.Sequence, found.Sequence), cmp.Compare(point.Time, found.Time)) > 0 {
			found = point
		}
	}
	return found
}

// expects reports whether a selected topic of the source is a mirror of the link, or is about to become one.
func (s *survey) expects(topic *extension.PointTopic) bool {
	state := s.image.MirroredTopic(topic.ID)
	if state == nil {
		return s.willCreate(topic)
	}
	_, exists := s.image.TopicByID(topic.ID)
	return exists && s.link.Owns(state) && state.ReadOnly() && !state.Failure.SourceIsGone()
}

// willCreate reports whether the link can create the mirror of a selected topic without the help of an operator. Restore
// points and group offsets would wait in vain for any other topic.
func (s *survey) willCreate(topic *extension.PointTopic) bool {
	current, exists := s.image.MirrorLink(s.link.Name)
	if !exists || current.State != extension.MirrorFollowing {
		return false
	}
	_, nameIsTaken := s.image.Topic(topic.Topic)
	// The controller rejects the ID of a deleted topic until that topic is purged.
	hasUsableID := topic.ID != kafka.ZeroUUID && !s.image.Restorable(topic.ID)
	return hasUsableID && !nameIsTaken && !s.keptBySource[topic.ID]
}
