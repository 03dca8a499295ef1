package reassign

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
)

// FactorGoal is a new replication factor for one topic.
type FactorGoal struct {
	Topic    string
	Factor   int // at least 1
	Throttle Rate
	// MinISR is the min.insync.replicas that the caller sets along with the factor, or 0 for the topic's current value.
	MinISR int
	// InheritsMinISR is set if the caller removes the topic's min.insync.replicas, so that the brokers' default applies.
	InheritsMinISR bool
}

// FactorChange is the plan for a FactorGoal.
type FactorChange struct {
	FactorGoal `json:"-"`
	Status     PlanStatus `json:"plan"`
	// RemovesReplicas is set if a partition loses a copy of its records.
	RemovesReplicas bool `json:"removesReplicas"`
	// RaisesMinISR is set if MinISR is above the topic's current value.
	RaisesMinISR bool `json:"-"`
	// Notes are sentences on what the new factor means for the topic's safety.
	Notes []string `json:"notes"`

	plan Plan
	// superseded has the unfinished moves of an earlier change to another factor.
	superseded  Plan
	isThrottled bool
}

// Summary says in one sentence what the change would do.
func (c *FactorChange) Summary() string {
	subject := fmt.Sprintf("Topic %s would have %s of each partition", c.Topic, humanize.Plural(c.Factor, "replica"))
	switch {
	case c.RemovesReplicas:
		return subject + ", and the other replicas would be deleted."
	case len(c.plan.Partitions) > 0:
		return fmt.Sprintf("%s, after copying %s (%s).", subject, humanize.Bytes(c.Status.ToCopy), c.Status.Estimate())
	}
	return subject + ", and nothing has to be copied."
}

// Preview returns Status for a reader who has not asked for anything to start, and would take "not started" for a fault.
func (c *FactorChange) Preview() PlanStatus {
	status := c.Status
	status.Partitions = slices.Clone(status.Partitions)
	for i, m := range status.Partitions {
		if m.State == moveNotStarted {
			status.Partitions[i].State = "would change"
		}
	}
	return status
}

// PlanFactor places the replicas for a goal as PlaceTopics does, and changes nothing. An unfinished change to the same
// factor becomes part of the plan, and one to another factor will be cancelled. It fails if there are too few brokers,
// if the topic is being moved for another reason, or if it would be left with fewer replicas than min.insync.replicas.
func (r *Reassigner) PlanFactor(ctx context.Context, goal FactorGoal) (*FactorChange, error) {
	c := &FactorChange{FactorGoal: goal, Notes: []string{}}
	if err := r.planFactor(ctx, c); err != nil {
		return nil, c.wrapError(err)
	}
	return c, nil
}

func (c *FactorChange) wrapError(err error) error {
	if admin.IsDenied(err) {
		err = fmt.Errorf("%w; this needs ALTER and ALTER_CONFIGS on the cluster, and DESCRIBE and ALTER_CONFIGS on the topic", err)
	}
	return fmt.Errorf("change the replication factor of %s to %d: %w", c.Topic, c.Factor, err)
}

func (r *Reassigner) planFactor(ctx context.Context, c *FactorChange) error {
	// A broker that was just killed still looks in sync. A plan that kept its replica and dropped a live replica would not
	// finish until the broker returns.
	var l *Layout
	err := admin.Retry(ctx, r.client, func() (err error) {
		if l, err = r.Layout(ctx, []string{c.Topic}); err != nil {
			return err
		}
		return l.checkResponded()
	})
	if err != nil {
		return err
	}
	// The planner sees each moving partition where it will be once its move has finished, or has been cancelled.
	settled := *l
	settled.partitions = maps.Clone(l.partitions)
	var continued []Move
	for _, m := range l.InProgress().Partitions {
		p, isOfTopic := settled.partitions[m.id()]
		switch {
		case !isOfTopic:
			continue
		case len(m.Before) == len(m.Replicas):
			return l.CheckIdle(Plan{Partitions: []Move{m}})
		case len(m.Replicas) == c.Factor:
			continued = append(continued, m)
			p.replicas = m.Replicas
		default:
			c.superseded.Partitions = append(c.superseded.Partitions, m)
			p.replicas = m.Before
		}
		settled.partitions[m.id()] = p
	}
	moves, err := settled.PlaceTopics([]string{c.Topic}, PlacementGoal{Factor: c.Factor})
	if err != nil {
		return err
	}
	moves = slices.DeleteFunc(moves, func(m Move) bool { return len(m.Before) == c.Factor })
	c.plan = NewPlan(append(moves, continued...), c.Throttle)
	c.Status = l.Status(c.plan)
	lowersFactor := slices.ContainsFunc(moves, func(m Move) bool { return len(m.Before) > c.Factor })
	c.RemovesReplicas = lowersFactor || len(c.superseded.Partitions) > 0

	settings, err := topics.DescribeConfigs(ctx, r.client, topics.ConfigTarget{Topic: c.Topic})
	if err != nil {
		return err
	}
	topic := kadm.ResourceConfig{Configs: settings}
	throttled := settingOf(topic, followerReplicasSetting)
	c.isThrottled = throttled != "" && throttled != "*" // no plan sets "*"
	currentMinISR := int(admin.ParseOr(settingOf(topic, "min.insync.replicas"), 1))
	if c.InheritsMinISR {
		inherited, err := topics.InheritedSetting(ctx, r.client, c.Topic, "min.insync.replicas")
		if err != nil {
			return err
		}
		c.MinISR = int(admin.ParseOr(inherited, 0))
	}
	c.MinISR = cmp.Or(c.MinISR, currentMinISR)
	c.RaisesMinISR = c.MinISR > currentMinISR
	// A topic with one replica and a minimum of 2 accepts writes only because the minimum is capped at its replicas.
	losesCap := slices.ContainsFunc(moves, func(m Move) bool { return len(m.Before) < min(currentMinISR, c.MinISR, c.Factor) })
	if losesCap {
		c.Status.Warnings = append(c.Status.Warnings, "the topic has fewer replicas than its min.insync.replicas, so writes "+
			"with acks=all can be rejected until the new replicas are in sync; lower that setting meanwhile to avoid this")
	}
	// Brokers cap the minimum at the number of replicas, so the guarantee would be weakened without any error.
	if lowersFactor && c.Factor < c.MinISR {
		return fmt.Errorf("the topic's min.insync.replicas promises %d copies of each write; lower that setting too", c.MinISR)
	}
	c.addNotes()
	return nil
}

func (c *FactorChange) addNotes() {
	switch {
	case c.Factor == 1:
		c.Notes = append(c.Notes, "With one replica, a partition is unavailable while its broker is down, and is lost with its disk.")
	case c.Factor <= c.MinISR:
		c.Notes = append(c.Notes, fmt.Sprintf("With min.insync.replicas=%d, writes with acks=all are rejected whenever "+
			"one of the %d replicas is down.", c.MinISR, c.Factor))
	case c.Factor > 2 && c.MinISR == 1:
		c.Notes = append(c.Notes, "With min.insync.replicas=1, a write can still be acknowledged by a single replica; "+
			"2 prevents that.")
	}
	if n := len(c.superseded.Partitions); n > 0 {
		c.Notes = append(c.Notes, "This cancels the unfinished change of "+humanize.Plural(n, "partition")+".")
	}
}

// ChangeFactor executes a change as Execute does. If no replica has to move, it only removes the throttle that an
// earlier change has left because nobody waited for its end.
func (r *Reassigner) ChangeFactor(ctx context.Context, c *FactorChange) error {
	if err := r.changeFactor(ctx, c); err != nil {
		return c.wrapError(err)
	}
	return nil
}

func (r *Reassigner) changeFactor(ctx context.Context, c *FactorChange) error {
	l, err := r.Layout(ctx, []string{c.Topic})
	if err != nil {
		return err
	}
	if len(c.superseded.Partitions) > 0 {
		if _, err := r.Undo(ctx, l, c.superseded); err != nil {
			return err
		}
		l, err = r.Layout(ctx, []string{c.Topic})
		if err != nil {
			return err
		}
	}
	if len(c.plan.Partitions) > 0 {
		if _, err := r.Execute(ctx, l, c.plan); err != nil || r.NoWait {
			return err
		}
	}
	if !c.isThrottled {
		return nil
	}
	// The moves that had finished before this call are in no plan, and would keep their throttle.
	var whole Plan
	for at, p := range l.partitions {
		whole.Partitions = append(whole.Partitions, Move{Topic: at.Topic, Partition: at.Partition, Before: p.replicas})
	}
	return r.unthrottle(ctx, l, whole)
}
