package mirrorlink

import (
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// While the topic bulk lags, no candidate is complete. The topic orders need not wait if nothing ties it to bulk. So the stored
// point can have orders, with the offsets in it, as of a later candidate. This file does no IO.

// withLaterTopics returns point, in which each set of tied topics is as of the latest candidate that those topics have reached.
func (q *queue) withLaterTopics(mirrors *survey, point extension.SourcePoint) extension.SourcePoint {
	if len(q.candidates) < 2 {
		return point // no topic lags, and the only candidate is about to be complete
	}
	// If ties have changed since the point, an application may have used two topics that now look unrelated.
	usable := q.candidates
	if changed := slices.IndexFunc(usable, func(c *candidate) bool { return !haveSameTies(&point, &c.SourcePoint) }); changed >= 0 {
		usable = usable[:changed]
	}
	isDone := map[string]bool{}
	for _, c := range slices.Backward(usable) {
		sets := map[string][]extension.PointTopic{}
		for _, topic := range c.Topics {
			if mirrors.expects(&topic) && !isDone[topic.Ties] {
				sets[topic.Ties] = append(sets[topic.Ties], topic)
			}
		}
		var reachedTopics []extension.PointTopic
		for _, ties := range slices.Sorted(maps.Keys(sets)) {
			lags := func(topic extension.PointTopic) bool { return q.shortfallOf(mirrors, &topic).kind != reached }
			if !slices.ContainsFunc(sets[ties], lags) {
				isDone[ties] = true
				reachedTopics = append(reachedTopics, sets[ties]...)
			}
		}
		for i := range reachedTopics {
			reachedTopics[i].Time = c.at.UnixMilli()
		}
		point = withTopics(point, reachedTopics, c.Groups)
	}
	return point
}

// haveSameTies compares the topics that both states have.
func haveSameTies(earlier, later *extension.SourcePoint) bool {
	return !slices.ContainsFunc(later.Topics, func(topic extension.PointTopic) bool {
		before := earlier.Topic(topic.ID)
		return before != nil && before.Lacking == "" && topic.Lacking == "" && before.Ties != topic.Ties
	})
}

// withTopics returns a copy of point that has some topics, and the offsets of groups in them. It keeps a topic of point that
// is as of a later Time.
func withTopics(point extension.SourcePoint, topics []extension.PointTopic, groups []extension.GroupState) extension.SourcePoint {
	var result extension.SourcePoint
	isReplaced := map[kafka.UUID]bool{}
	for _, topic := range topics {
		if present := point.Topic(topic.ID); present == nil || present.Time < topic.Time {
			isReplaced[topic.ID] = true
			result.Topics = append(result.Topics, topic)
		}
	}
	if len(isReplaced) == 0 {
		return point
	}
	for _, topic := range point.Topics {
		if !isReplaced[topic.ID] {
			result.Topics = append(result.Topics, topic)
		}
	}
	slices.SortFunc(result.Topics, func(a, b extension.PointTopic) int { return a.ID.Compare(b.ID) })
	offsets := map[groupKey][]extension.GroupOffset{}
	add := func(groups []extension.GroupState, ofReplacedTopics bool) {
		for _, g := range groups {
			for _, offset := range g.Offsets {
				if key := (groupKey{g.Group, g.Share}); isReplaced[offset.TopicID] == ofReplacedTopics {
					offsets[key] = append(offsets[key], offset)
				}
			}
		}
	}
	add(point.Groups, false)
	add(groups, true)
	for _, key := range slices.SortedFunc(maps.Keys(offsets), groupKey.compare) {
		result.Groups = append(result.Groups, extension.GroupState{Group: key.id, Share: key.share, Offsets: offsets[key]})
	}
	return result
}
