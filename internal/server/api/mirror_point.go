package api

import (
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// sourcePoint serves call.SourcePoint. The client learns nothing that it could not fetch.
func (a *brokerAPI) sourcePoint(r *network.Request, query extension.SourcePointQuery) (shown extension.SourcePoint, _ error) {
	if !a.authorizeMirroring(r) {
		return shown, kerr.TopicAuthorizationFailed
	}
	r.Enter(activity.Replication)
	link := fmt.Sprintf("%s:%s %.512s", r.Principal.Type, r.Principal.Name, query.Link)
	point, err := a.LinkPoints.Take(r.Context(), link, a.permittedNeeds(r, query.Needs))
	if err != nil {
		return shown, rejectedPoint(err)
	}
	for _, topic := range point.Topics {
		if permitsTopic(r, security.Read, topic.Topic) {
			shown.Topics = append(shown.Topics, topic)
		}
	}
	isHidden := func(offset extension.GroupOffset) bool { return shown.Topic(offset.TopicID) == nil }
	for _, group := range point.Groups {
		group.Offsets = slices.DeleteFunc(slices.Clone(group.Offsets), isHidden)
		if len(group.Offsets) > 0 && permitsGroup(r, security.Describe, group.Group) {
			shown.Groups = append(shown.Groups, group)
		}
	}
	return shown, nil
}

// authorizeMirroring reports whether the client may read a topic that a link could copy. A restore point delays all writes, so
// a client that may only describe the cluster must not be able to ask for points.
func (a *brokerAPI) authorizeMirroring(r *network.Request) bool {
	hasTopics := false
	for name := range a.image().Topics().All() {
		if kafka.OwnedByCluster(name) {
			continue
		}
		if permitsTopic(r, security.Read, name) {
			return true
		}
		hasTopics = true
	}
	// A link can be older than the first topic of its source. Until then, a point delays no application.
	return !hasTopics || authorizeTopic(r, security.Read, "*") // this audits the denial
}

// permittedNeeds returns the needs for existing partitions that the client may read, each at most once.
func (a *brokerAPI) permittedNeeds(r *network.Request, needs []extension.PointNeed) (permitted []extension.PointNeed) {
	image, seen := a.image(), map[kafka.UUID]bool{}
	for _, need := range needs {
		topic, exists := image.TopicByID(need.TopicID)
		if !exists || seen[topic.ID] || kafka.OwnedByCluster(topic.Name) || !permitsTopic(r, security.Read, topic.Name) {
			continue
		}
		seen[topic.ID] = true
		need.Stable = slices.Clone(need.Stable[:min(len(need.Stable), topic.NumPartitions())])
		permitted = append(permitted, need)
	}
	return permitted
}

// sourcePointStep serves call.SourcePointStep.
func (a *brokerAPI) sourcePointStep(r *network.Request, step extension.SourcePointStep) (extension.SourcePointPart, error) {
	r.ExemptFromQuotas()
	r.Enter(activity.Replication)
	part, err := a.LinkPoints.Step(r.Context(), step)
	return part, rejectedPoint(err)
}

// storedPointStep serves call.StoredPointStep.
func (a *brokerAPI) storedPointStep(r *network.Request, step extension.StoredPointStep) (extension.StoredPointState, error) {
	r.ExemptFromQuotas()
	r.Enter(activity.Replication)
	state, err := a.Links.PointStep(r.Context(), step)
	return state, rejectedPoint(err)
}

// planForcedPromotion serves call.PlanForcedPromotion.
func (a *brokerAPI) planForcedPromotion(
	r *network.Request, query extension.ForcedPromotionQuery,
) (extension.ForcedPromotionPlan, error) {
	r.LeaveBuilders() // it waits for the other brokers
	plan, err := a.Links.PlanForcedPromotion(r.Context(), query)
	return plan, rejectedPoint(err)
}

// setGroupsToPoint serves call.SetGroupsToPoint.
func (a *brokerAPI) setGroupsToPoint(r *network.Request, query extension.ForcedPromotionQuery) ([]extension.MirrorProblem, error) {
	r.Enter(activity.Replication)
	unchanged, err := a.Links.SetGroupsToPoint(r.Context(), query)
	return unchanged, rejectedPoint(err)
}

// checkPointOfCopies rejects a request of a link that has not heard of a forced promotion yet. Its offsets would replace
// those of the restore point.
func (a *brokerAPI) checkPointOfCopies(req extension.CopyOffsets) error {
	image := a.image()
	for _, group := range req.Groups {
		for _, offset := range group.Offsets {
			if state := image.MirroredTopic(offset.TopicID); state.Promoting() && state.Target.Point != req.Point {
				return rejectedPoint(errors.New("a forced promotion has begun"))
			}
		}
	}
	return nil
}
