package mirrorlink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// Bounds on the JSON of a source's point, which has room for about 200,000 partitions and offsets together. A value of two
// bytes can take a hundred when it is decoded, so the values are counted too.
const (
	maxPointBytes  = 24 << 20
	maxPointValues = 1_000_000
)

var (
	errNoPoints     = errors.New("the source is not Stele, and takes no restore points")
	errPointsDenied = errors.New("the source denies the link DESCRIBE on the cluster, which restore points need; grant it there")
)

// askForPoint returns the source's present state, as far as the link selects it. oldest is the oldest point whose records
// the source's compaction should spare. The calling goroutine must own s, which must know the source's brokers.
func (l *link) askForPoint(ctx context.Context, s *source, oldest extension.SourcePoint) (none extension.SourcePoint, _ error) {
	opts := l.runner.opts
	image := opts.Broker.Image()
	query := extension.SourcePointQuery{Link: opts.ClusterID + " " + l.definition.Name, Needs: l.needsOf(image, oldest)}
	taker := slices.Min(slices.Collect(maps.Keys(s.brokers)))
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, s, s.brokers[taker], call.SourcePoint.Request(query))
	if _, lacksAPI := errors.AsType[*rpc.UnsupportedVersionError](err); lacksAPI {
		return none, errNoPoints
	} else if err != nil {
		return none, err
	}
	point, err := decodePoint(resp)
	if err != nil {
		return none, err
	}
	l.selectTopics(image, &point)
	isOfOtherTopic := func(o extension.GroupOffset) bool { return point.Topic(o.TopicID) == nil }
	var groups []extension.GroupState
	for _, g := range point.Groups {
		g.Offsets = slices.Clone(slices.DeleteFunc(g.Offsets, isOfOtherTopic))
		if len(g.Offsets) > 0 && l.selection.groups.MatchString(g.Group) {
			groups = append(groups, g)
		}
	}
	point.Groups = groups
	return point, nil
}

func decodePoint(resp *kmsg.DescribeClusterResponse) (none extension.SourcePoint, _ error) {
	body := extension.TagCall.Get(&resp.UnknownTags)
	if len(body) > maxPointBytes || bytes.Count(body, []byte(",")) > maxPointValues {
		return none, errors.New("the source's restore point is too large; let the link READ fewer topics or DESCRIBE " +
			"fewer groups there")
	}
	point, err := call.SourcePoint.Result(resp)
	switch explained, isExplained := errors.AsType[*call.Error](err); {
	case errors.Is(err, call.ErrNeedsStele):
		return none, errNoPoints
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		return none, errPointsDenied
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return none, errors.New("the source denies the link READ on every topic, and so takes no restore points; grant it there")
	case isExplained:
		return none, fmt.Errorf("the source cannot take a restore point: %.300s", explained.Message)
	case err != nil:
		return none, fmt.Errorf("the source cannot take a restore point: %w", err)
	}
	return point, nil
}

// needsOf returns what a point needs from the compaction of its source.
func (l *link) needsOf(image *metadata.Image, point extension.SourcePoint) (needs []extension.PointNeed) {
	opts := l.runner.opts
	for _, topic := range point.Topics {
		if topic.Lacking != "" || !image.MirroredTopic(topic.ID).HasHistoryOf(&topic) {
			continue
		}
		if !lifecycle.Compacts(image, opts.Config, opts.Broker.NodeID(), topic.Topic) {
			continue
		}
		need := extension.PointNeed{TopicID: topic.ID}
		for _, position := range topic.Partitions {
			need.Stable = append(need.Stable, position.Stable)
		}
		needs = append(needs, need)
	}
	return needs
}

// concerns reports whether the link selects a topic of the source, or has mirrored it under an earlier pattern.
func (l *link) concerns(image *metadata.Image, t *sourceTopic) bool {
	return l.selection.hasTopic(t) || l.definition.Owns(image.MirroredTopic(t.id))
}

// selectTopics gives a state of the source exactly the topics that concern the link, with their state epochs. image must be
// from before the state was read.
func (l *link) selectTopics(image *metadata.Image, state *extension.SourcePoint) {
	byID := func(a, b extension.PointTopic) int { return a.ID.Compare(b.ID) }
	slices.SortFunc(state.Topics, byID)
	var topics []extension.PointTopic
	for _, topic := range state.Topics {
		if l.concerns(image, &sourceTopic{name: topic.Topic, id: topic.ID}) {
			topics = append(topics, topic)
		}
	}
	for topic, mirror := range image.TopicsOf(l.definition) {
		// Without an entry, the topic would pass for one that the source has created later, and be emptied by a promotion.
		if state.Topic(mirror.ID) == nil {
			topics = append(topics, extension.PointTopic{
				Topic: topic.Name, ID: topic.ID, Lacking: "the topic is deleted, or the link may not READ it",
			})
		}
	}
	for i := range topics {
		topics[i].StateEpoch, topics[i].Time = 0, 0
		if mirror := image.MirroredTopic(topics[i].ID); mirror != nil {
			topics[i].StateEpoch = mirror.StateEpoch
		}
	}
	slices.SortFunc(topics, byID)
	state.Topics = topics
}
