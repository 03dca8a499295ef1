package metadata

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// PointOfPromotion reports whether a topic of a link is in the state promoting. The link's restore point must then not
// change. id is the ID of the point that was chosen, or "" before that.
func (i *Image) PointOfPromotion(link string) (id string, isPromoting bool) {
	for _, state := range i.mirrors.topics.All() {
		if !state.Promoting() || state.Link != link {
			continue
		}
		if _, exists := i.TopicByID(state.ID); exists {
			id = cmp.Or(id, state.Target.Point)
			isPromoting = true
		}
	}
	return id, isPromoting
}

// TopicAtPoint returns a mirrored topic as it was at the restore point of its link, which may be nil. The result's Lacking
// is set if the metadata shows that the topic cannot go back there.
func (i *Image) TopicAtPoint(state *MirroredTopic, point *extension.StoredPoint) extension.PointTopic {
	link, isLinked := i.MirrorLinkOf(state)
	if !isLinked || point == nil || point.Absent != "" {
		return extension.PointTopic{Lacking: "the link has no restore point"}
	}
	topic := point.Topic(state.ID)
	if topic == nil && point.LinkEpoch != link.Epoch {
		return extension.PointTopic{Lacking: "the link was changed after the restore point, and has found the topic since"}
	}
	if local, exists := i.TopicByID(state.ID); topic == nil && exists {
		hasName := func(other extension.PointTopic) bool { return other.Topic == local.Name }
		if slices.ContainsFunc(point.Topics, hasName) {
			return extension.PointTopic{Lacking: "the source has replaced the topic after the restore point"}
		}
	}
	if topic == nil {
		// The source has created the topic after the point. Applications will write its records again.
		topic = &extension.PointTopic{ID: state.ID}
	}
	if !state.HasHistoryOf(topic) {
		return extension.PointTopic{Lacking: "the topic was promoted or rewound after the restore point"}
	}
	return *topic
}

// HasHistoryOf reports whether the topic is a mirror, and still has the history of the time of a restore point. It is false
// for nil.
func (t *MirroredTopic) HasHistoryOf(point *extension.PointTopic) bool {
	return t.ReadOnly() && t.State != extension.MirrorRewinding && point.StateEpoch >= t.HistoryEpoch
}
