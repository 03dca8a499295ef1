package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// An application reads offset 41, writes a result to another topic, and commits 42. If this cluster had the commit and not
// the result, the application would skip offset 41 after a forced promotion. So a round reads the source's group offsets
// first and its end offsets afterwards, and the groups here get the offsets only when the mirrors have reached those ends.

// orderedOffsets has the group offsets that wait for records.
type orderedOffsets struct {
	queue
	// waitingSince is when the queue was last empty, or has last completed a candidate.
	waitingSince time.Time
	// lastAt is when the source last had the offsets of queue.last. Until there are any, it is when the link has started.
	lastAt time.Time
	// dueTopics is candidate.offsetTopics of the latest complete candidate.
	dueTopics map[kafka.UUID]bool
}

// hasResults is queue.compare for group offsets.
func hasResults(log extension.MirrorLog, position extension.PointPosition) shortfall {
	switch {
	case log.Stable >= position.End:
		return shortfall{}
	case log.HighWatermark < position.End || log.LagMs < 0:
		return lagOf(log, position)
	}
	// The source may have written the commit marker for the offsets before this partition's. A forced promotion would then
	// abort the results.
	return shortfall{awaitsMarker, "has an open transaction"}
}

// syncGroups copies the progress of the selected groups in the topics that follow the source.
func (r *round) syncGroups(ctx context.Context) {
	var following []*sourceTopic
	for topic, state := range r.image.TopicsOf(r.definition) {
		if t := r.sourceOf(topic); t != nil && state.Copying() {
			following = append(following, t)
		}
	}
	started, isFinal := time.Now(), len(r.toPromote) > 0
	read := r.readGroups(ctx, r.source, following, isFinal)
	r.activeGroups, r.offsetsPending = read.active, read.pending
	for _, p := range read.problems {
		r.problem(p.Kind, p.Name, p.Detail)
	}
	var err error
	if isFinal {
		err = r.takeFinalOffsets(ctx, started, read.GroupsState)
	} else if len(following) > 0 {
		err = r.queueOffsets(ctx, started, read.GroupsState)
		r.advanceOffsets(ctx)
	}
	if err = cmp.Or(err, r.applyGroups(ctx, r.dueOffsets())); err != nil {
		r.offsetsPending = cmp.Or(r.offsetsPending, err.Error())
	} else if len(following) > 0 {
		// The leaders may now delete what the source had deleted by then. The next round makes up for a lost request.
		age := time.Since(r.offsets.lastAt).Milliseconds()
		r.askBrokers(ctx, r.coordinators, extension.StoredPointStep{GroupsAgeMs: &age})
	}
}

// stateOf returns groups together with the source's topics that concern the link, without their positions.
func (r *round) stateOf(groups []extension.GroupState, topics []*sourceTopic) extension.SourcePoint {
	state := extension.SourcePoint{Groups: groups}
	for _, t := range topics {
		state.Topics = append(state.Topics, extension.PointTopic{Topic: t.name, ID: t.id})
	}
	r.selectTopics(r.image, &state)
	return state
}

// queueOffsets adds groups, which were just read, to the queue.
func (r *round) queueOffsets(ctx context.Context, readAt time.Time, read extension.GroupsState) error {
	q := &r.offsets
	if len(q.candidates) == 0 {
		q.waitingSince = readAt
		if r.isDue(read.Groups) {
			q.lastAt = readAt
			return nil
		}
	}
	c, err := r.withEnds(ctx, readAt, read)
	if err == nil {
		q.add(c)
	}
	return err
}

// withEnds returns groups, which were just read, together with the end offsets that the source has now.
func (r *round) withEnds(ctx context.Context, readAt time.Time, read extension.GroupsState) (*candidate, error) {
	// The round's list is from before the offsets, and could lack a new topic or partition with their results.
	topics, err := r.source.topics(ctx)
	if err != nil {
		return nil, err
	}
	topics = slices.DeleteFunc(topics, func(t *sourceTopic) bool { return !r.concerns(r.image, t) })
	ends := r.source.ends(ctx, topics, readUncommitted)
	state := r.stateOf(read.Groups, topics)
	for i := range state.Topics {
		topic := &state.Topics[i]
		for partition, end := range ends[topic.Topic] {
			topic.Partitions = append(topic.Partitions, extension.PointPosition{End: end})
			if end < 0 {
				topic.Lacking = fmt.Sprintf("partition %d has no leader, or its leader does not respond", partition)
			}
		}
	}
	c := newCandidate(readAt, state)
	c.offsetTopics = stillListed(read.Topics, topics)
	return c, nil
}

// stillListed returns the topics whose offsets were read, as far as the source lists them. It also returns no offsets for a
// topic that was just deleted, or that the link may no longer describe. The copies of those offsets must stay.
func stillListed(read []kafka.UUID, listed []*sourceTopic) map[kafka.UUID]bool {
	isListed, topics := map[kafka.UUID]bool{}, map[kafka.UUID]bool{}
	for _, t := range listed {
		isListed[t.id] = true
	}
	for _, id := range read {
		topics[id] = isListed[id]
	}
	return topics
}

// isDue reports whether groups equals the latest complete candidate, which has all topics in their present states.
func (r *round) isDue(groups []extension.GroupState) bool {
	for _, state := range r.image.TopicsOf(r.definition) {
		topic := r.offsets.last.Topic(state.ID)
		isCurrent := topic != nil && topic.Lacking == "" && topic.StateEpoch == state.StateEpoch && r.offsets.dueTopics[state.ID]
		if state.Copying() && !isCurrent {
			return false
		}
	}
	return reflect.DeepEqual(groups, r.offsets.last.Groups)
}

// advanceOffsets completes what it can, and notes a problem if offsets wait for long or have not waited for a topic.
func (r *round) advanceOffsets(ctx context.Context) {
	q := &r.offsets
	if len(q.candidates) == 0 {
		return
	}
	hasGroups := len(q.candidates[len(q.candidates)-1].Groups) > 0
	mirrors := r.askBrokers(ctx, r.coordinators, extension.StoredPointStep{WantLogs: true})
	result := q.advance(mirrors)
	if result.complete != nil {
		q.waitingSince, q.lastAt = time.Now(), result.complete.at
		q.dueTopics = result.complete.offsetTopics
	}
	if !hasGroups {
		return
	}
	// One topicPatience is the ordinary wait for a topic that is then left out.
	if time.Since(q.waitingSince) > 2*topicPatience {
		r.problem("group", "", "offsets are copied only after the records that were written before them, and "+result.obstacle)
		return
	}
	for _, topic := range q.last.Topics {
		if topic.Lacking != "" && mirrors.expects(&topic) {
			r.problem("group", "", fmt.Sprintf("offsets are copied without waiting for topic %s, because %s; after a "+
				"forced promotion, applications that write to that topic may skip input", topic.Topic, topic.Lacking))
			return
		}
	}
}

// takeFinalOffsets makes groups due in the topics to promote, if those have all their records. It does not wait for the other
// topics, which may still be getting writes.
func (r *round) takeFinalOffsets(ctx context.Context, readAt time.Time, read extension.GroupsState) error {
	if err := r.addDeliveries(ctx, read.Groups); err != nil {
		return err
	}
	c, err := r.withEnds(ctx, readAt, read)
	if err != nil {
		return err
	}
	mirrors := r.askBrokers(ctx, r.coordinators, extension.StoredPointStep{WantLogs: true})
	return r.offsets.completeFor(r.toPromote, c, mirrors)
}

// completeFor completes c for some topics alone, or returns what one of them lacks. c must be later than all candidates.
func (q *orderedOffsets) completeFor(ids []kafka.UUID, c *candidate, mirrors *survey) error {
	var topics []extension.PointTopic
	coversAll := true
	for _, topic := range c.Topics {
		if !slices.Contains(ids, topic.ID) {
			coversAll = coversAll && !mirrors.expects(&topic)
			continue
		}
		if short := q.shortfallOf(mirrors, &topic); short.kind != reached {
			return fmt.Errorf("group offsets are copied only after the records, and %s", short.detail)
		}
		topics = append(topics, topic)
	}
	c.Topics = topics
	q.candidates, q.last, q.dueTopics = nil, c.SourcePoint, c.offsetTopics
	if coversAll {
		q.lastAt = c.at
	}
	return nil
}

// addDeliveries replaces the offsets of the share groups with those of a new restore point, if the source offers one.
func (r *round) addDeliveries(ctx context.Context, groups []extension.GroupState) error {
	if !slices.ContainsFunc(groups, func(g extension.GroupState) bool { return g.Share }) {
		return nil
	}
	// Only a restore point has the records that a share group has acknowledged above its start offset.
	stored := cmp.Or(r.runner.opts.Points.Latest(r.definition.Name), &extension.StoredPoint{})
	point, err := r.askForPoint(ctx, r.source, stored.SourcePoint)
	if errors.Is(err, errNoPoints) || errors.Is(err, errPointsDenied) {
		return nil
	}
	exact := map[string][]extension.GroupOffset{}
	for _, g := range point.Groups {
		if g.Share {
			exact[g.Group] = g.Offsets
		}
	}
	for i, g := range groups {
		if offsets, isKnown := exact[g.Group]; isKnown && g.Share {
			groups[i].Offsets = offsets
		}
	}
	return err
}

// dueOffsets returns the offsets of the latest complete candidate, for the topics that have been copying since it was read.
func (r *round) dueOffsets() extension.GroupsState {
	var topics []kafka.UUID
	for _, topic := range r.offsets.last.Topics {
		state := r.image.MirroredTopic(topic.ID)
		if r.offsets.dueTopics[topic.ID] && state.Copying() && state.StateEpoch == topic.StateEpoch {
			topics = append(topics, topic.ID)
		}
	}
	return extension.GroupsState{Topics: topics, Groups: r.offsets.last.Groups}
}
