package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// This file has the broker's part in a forced promotion, which the command drives. It does not use the goroutines of the
// link, because those may be waiting for the source that is gone.

// withoutGoroutines returns a link for one call. The caller must close its coordinators.
func (r *Runner) withoutGoroutines(ctx context.Context, name string) (*link, error) {
	// The command may have sent its previous step through another broker.
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	image, err := r.opts.Broker.CurrentImage(ctx)
	if err != nil {
		return nil, fmt.Errorf("the controller does not respond: %w", err)
	}
	definition, exists := image.MirrorLink(name)
	if !exists {
		return nil, fmt.Errorf("there is no link %.255s; `stele mirror status` lists the links", name)
	}
	return &link{
		runner: r, definition: definition, selection: newSelection(definition.MirrorSettings),
		coordinators: lifecycle.NewPeers(r.opts.Broker, r.opts.Config.InterBrokerListener(), clientID),
	}, nil
}

// PlanForcedPromotion serves call.PlanForcedPromotion, and changes nothing. A later call may succeed after an error.
func (r *Runner) PlanForcedPromotion(
	ctx context.Context, query extension.ForcedPromotionQuery,
) (plan extension.ForcedPromotionPlan, _ error) {
	l, err := r.withoutGoroutines(ctx, query.Link)
	if err != nil {
		return plan, err
	}
	defer l.coordinators.Close()
	mirrors := l.askBrokers(ctx, l.coordinators, extension.StoredPointStep{WantPoint: true, WantLogs: true})
	point := mirrors.point()
	plan.MirrorPointStatus = statusOf(point)
	if plan.NotOffered {
		return plan, nil
	}
	// A broker that has not responded may have a later point. It is fenced within seconds if it is dead.
	if plan.Time < 0 || mirrors.err != nil {
		return plan, mirrors.err
	}
	for topic, state := range mirrors.image.TopicsOf(l.definition) {
		if !state.ReadOnly() || !slices.Contains(query.Topics, topic.ID) {
			continue
		}
		switch planned, err := mirrors.planTopic(topic, point); {
		case errors.Is(err, errNoLeader):
			return plan, err
		case err != nil:
			addLack(&plan.MirrorPointStatus, topic.Name, err)
		default:
			plan.Topics = append(plan.Topics, planned)
		}
	}
	return plan, nil
}

// SetGroupsToPoint serves call.SetGroupsToPoint. A later call may succeed after an error.
func (r *Runner) SetGroupsToPoint(
	ctx context.Context, query extension.ForcedPromotionQuery,
) (unchanged []extension.MirrorProblem, _ error) {
	l, err := r.withoutGoroutines(ctx, query.Link)
	if err != nil {
		return nil, err
	}
	defer l.coordinators.Close()
	// Each broker that responds knows of the promotion, and from then on accepts only the offsets of its point.
	mirrors := l.askBrokers(ctx, l.coordinators, extension.StoredPointStep{WantPoint: true})
	point := mirrors.point()
	if point == nil || mirrors.err != nil {
		return nil, cmp.Or(mirrors.err, errors.New("no running broker has the restore point"))
	}
	query.Topics = slices.DeleteFunc(query.Topics, func(id kafka.UUID) bool {
		state := mirrors.image.MirroredTopic(id)
		return !state.Promoting() || state.Target.Point != point.ID
	})
	// The promotion may have stopped the link while only some brokers had the point. A failure matters only if those die.
	l.askBrokers(ctx, l.coordinators, extension.StoredPointStep{Store: point})

	state := extension.GroupsState{Topics: query.Topics, Groups: point.Groups, Complete: true, Point: point.ID}
	if err := l.applyGroups(ctx, state); err != nil {
		return nil, err
	}
	return append(l.groupsNotAt(state), l.groupsBeyond(state)...), nil
}

// groupsNotAt returns the groups of a state that applyGroups has just left with other offsets.
func (l *link) groupsNotAt(state extension.GroupsState) (problems []extension.MirrorProblem) {
	image, inScope := l.runner.latest.Load(), map[kafka.UUID]bool{}
	for _, id := range state.Topics {
		inScope[id] = true
	}
	for _, g := range state.Groups {
		key := groupKey{g.Group, g.Share}
		for _, o := range g.Offsets {
			here, isStored := l.copied.local.offsets[key.of(o)]
			topic, exists := image.TopicByID(o.TopicID)
			if !exists || !inScope[o.TopicID] || (isStored && here.Offset == o.Offset) {
				continue
			}
			cause := "this cluster has not accepted that offset, or the link no longer selects the group"
			if here.Origin == extension.OffsetSetOnMirror {
				cause = fmt.Sprintf("it has consumed or was reset in this cluster, and keeps offset %d", here.Offset)
			}
			problems = append(problems, extension.MirrorProblem{
				Kind: "group", Name: g.Group,
				Detail: fmt.Sprintf("%v was at offset %d of %s-%d, but %s", key, o.Offset, topic.Name, o.Partition, cause),
			})
			break
		}
	}
	return problems
}

// groupsBeyond returns the selected groups that applyGroups has just left with an offset where a state has none.
func (l *link) groupsBeyond(state extension.GroupsState) (problems []extension.MirrorProblem) {
	surplus := maps.Clone(l.copied.local.offsets)
	for _, g := range state.Groups {
		for _, o := range g.Offsets {
			delete(surplus, groupKey{g.Group, g.Share}.of(o))
		}
	}
	groups := map[groupKey]bool{}
	for key := range surplus {
		if !groups[key.groupKey] && l.selection.groups.MatchString(key.id) && slices.Contains(state.Topics, key.TopicID) {
			groups[key.groupKey] = true
		}
	}
	for _, key := range slices.SortedFunc(maps.Keys(groups), groupKey.compare) {
		problems = append(problems, extension.MirrorProblem{
			Kind: "group", Name: key.id,
			Detail: fmt.Sprintf("%v keeps offsets that were set in this cluster, and that the source did not have", key),
		})
	}
	return problems
}
