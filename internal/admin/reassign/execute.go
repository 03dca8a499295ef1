package reassign

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
)

// Reassigner executes plans through the reassignment APIs (KIP-455). All progress is read from the cluster, so every
// operation can be repeated.
type Reassigner struct {
	client   *kgo.Client
	adm      *kadm.Client
	progress func(line string)

	// NoWait makes Execute and Undo return as soon as the moves have started.
	NoWait bool
}

// New returns a Reassigner that calls progress, on the caller's goroutine, with status lines and notes.
func New(client *kgo.Client, progress func(line string)) *Reassigner {
	return &Reassigner{client: client, adm: kadm.NewClient(client), progress: progress}
}

const (
	// minRateSpan is the least time over which the rate of a copy is measured.
	minRateSpan = 2 * time.Second
	// stallTimeout is how long the cluster may be unreachable, or show a plan as neither done nor moving. Broker
	// metadata lags behind the controller.
	stallTimeout = 20 * time.Second
)

// Execute throttles and starts or resumes a plan. Unless NoWait is set, it waits and returns the result of Verify.
// Cancelling ctx does not cancel the reassignment.
func (r *Reassigner) Execute(ctx context.Context, l *Layout, plan Plan) (*PlanStatus, error) {
	if err := l.check(plan); err != nil {
		return nil, err
	}
	// The throttle comes first, so that no byte is copied without it.
	if err := r.throttle(ctx, l, plan); err != nil {
		return nil, err
	}
	var req kadm.AlterPartitionAssignmentsReq
	for _, m := range plan.Partitions {
		// Also submit moves that appear done: the layout may be stale, and repeating a finished move is a no-op.
		if _, moving := l.moving[m.id()]; !moving && l.state(m) != moveDeleted {
			req.Assign(m.Topic, m.Partition, m.Replicas)
		}
	}
	for _, m := range plan.Unchanged {
		// One that has moved since would be copied back, without the throttle.
		if p, exists := l.partitions[m.id()]; exists && l.state(m) == moveDone {
			req.Assign(m.Topic, m.Partition, p.replicas)
		}
	}
	if _, err := r.assign(ctx, req); err != nil {
		return nil,
			fmt.Errorf("%w; other moves of the plan may have started: `stele partition reassign undo` rolls them back",
				err)
	}
	if r.NoWait {
		return r.currentStatus(ctx, plan)
	}
	l, err := r.await(ctx, plan)
	if err != nil {
		return nil, err
	}
	return r.Verify(ctx, l, plan)
}

// assign sends req and returns the changed partitions, even on error. Cancelling a finished move is not an error.
func (r *Reassigner) assign(
	ctx context.Context, req kadm.AlterPartitionAssignmentsReq,
) (changed kadm.TopicsSet, err error) {
	responses, err := r.adm.AlterPartitionAssignments(ctx, req)
	if err != nil {
		return nil, admin.WrapError("reassign partitions", err)
	}
	for _, a := range responses.Sorted() {
		if a.Err == nil {
			changed.Add(a.Topic, a.Partition)
		} else if !errors.Is(a.Err, kerr.NoReassignmentInProgress) && err == nil {
			err = admin.WrapError(fmt.Sprintf("reassign %s-%d", a.Topic, a.Partition), a.Err, a.ErrMessage)
		}
	}
	return changed, err
}

// await reports progress until the plan is done or stalled, and returns the last layout.
func (r *Reassigner) await(ctx context.Context, plan Plan) (*Layout, error) {
	var meter rateMeter
	moved, reported := time.Now(), ""
	for range admin.Attempts(ctx, admin.NoTimeout) {
		l, err := r.Layout(ctx, plan.Topics())
		if err == nil {
			v := l.Status(plan)
			if v.Done == len(plan.Partitions) {
				return l, nil
			}
			if len(l.only(plan, moveCopying).Partitions) > 0 {
				moved = time.Now()
			}
			line := v.summary() + meter.sample(v.ToCopy, time.Now())
			if len(v.Warnings) > 0 {
				line += "; " + v.Warnings[0]
			}
			if line != reported {
				r.progress(line)
				reported = line
			}
		}
		if time.Since(moved) > stallTimeout {
			return l, err
		}
	}
	return nil, errors.New("interrupted; the reassignment continues: run this again to follow it, or " +
		"`stele partition reassign pause` or `cancel`")
}

// rateMeter measures how fast the remaining bytes decrease, net of newly produced data.
type rateMeter struct{ samples []rateSample }

type rateSample struct {
	left int64
	at   time.Time
}

// sample records the remaining bytes and returns a clause with the rate and estimate, or "" if the samples span too
// little time.
func (c *rateMeter) sample(left int64, now time.Time) string {
	const window = 10
	c.samples = append(c.samples[max(0, len(c.samples)-window):], rateSample{left, now})
	first := c.samples[0]
	span := now.Sub(first.at)
	switch {
	case span < minRateSpan || left == 0:
		return ""
	case left >= first.left:
		return ", not catching up: paused, or producers write faster than the throttle (`stele partition throttle`)"
	}
	rate := float64(first.left-left) / span.Seconds()
	return fmt.Sprintf(", %s/s, about %v left", humanize.Bytes(int64(rate)),
		saturate.Seconds(float64(left)/rate+1).Truncate(time.Second))
}

// Verify returns the plan's status, with an error unless the plan is done. If it is done, Verify removes the throttle
// and elects the new preferred leaders.
func (r *Reassigner) Verify(ctx context.Context, l *Layout, plan Plan) (*PlanStatus, error) {
	v := l.Status(plan)
	if err := l.check(plan); err != nil {
		return &v, err
	}
	if v.Done < len(plan.Partitions) {
		return &v, fmt.Errorf("the plan is not done: %s; `stele partition reassign execute` starts it or waits for it",
			v.summary())
	}
	err := errors.Join(r.unthrottle(ctx, l, plan), r.electPreferred(ctx, l.only(plan, moveDone)))
	return &v, err
}

// electPreferred elects the preferred leaders that the plan changed, if they are in sync.
func (r *Reassigner) electPreferred(ctx context.Context, plan Plan) error {
	var due kadm.TopicsSet
	for _, m := range plan.Partitions {
		if m.Replicas[0] != m.Before[0] {
			due.Add(m.Topic, m.Partition)
		}
	}
	if len(due) == 0 {
		return nil
	}
	results, err := r.adm.ElectLeaders(ctx, kadm.ElectPreferredReplica, due)
	if err != nil {
		return admin.WrapError("elect the preferred leaders", err)
	}
	for _, m := range plan.Partitions {
		if err := results[m.Topic][m.Partition].Err; !slices.Contains([]error{
			nil, kerr.ElectionNotNeeded, kerr.PreferredLeaderNotAvailable,
		}, err) {
			return admin.WrapError("elect the preferred leader of "+m.String(), err)
		}
	}
	return nil
}

// Pause stops replication to the plan's new replicas until Execute or Undo is called. It fails if nothing is moving.
func (r *Reassigner) Pause(ctx context.Context, l *Layout, plan Plan) (*PlanStatus, error) {
	plan = l.underWay(plan)
	if len(l.only(plan, moveCopying).Partitions) == 0 {
		return nil,
			errors.New("nothing of this plan is being copied; `stele partition reassign verify` shows its state")
	}
	if err := r.halt(ctx, l, plan); err != nil {
		return nil, err
	}
	return new(l.Status(plan)), nil
}

// Cancel rolls back the plan's unfinished moves and removes its throttle.
func (r *Reassigner) Cancel(ctx context.Context, l *Layout, plan Plan) (*PlanStatus, error) {
	plan = l.underWay(plan)
	if err := r.cancelMoves(ctx, l, plan); err != nil {
		return nil, err
	}
	if err := r.unthrottle(ctx, l, plan); err != nil {
		return nil, err
	}
	return r.currentStatus(ctx, plan)
}

// cancelMoves cancels the moves in progress. Cancellation can reorder the replicas and so change the preferred leader;
// a second request restores the order.
func (r *Reassigner) cancelMoves(ctx context.Context, l *Layout, plan Plan) error {
	var cancel, reorder kadm.AlterPartitionAssignmentsReq
	for _, m := range l.only(plan, moveCopying).Partitions {
		cancel.CancelAssign(m.Topic, m.Partition)
	}
	cancelled, rejected := r.assign(ctx, cancel)
	for _, m := range plan.Partitions {
		if cancelled.Lookup(m.Topic, m.Partition) {
			reorder.Assign(m.Topic, m.Partition, m.Before)
		}
	}
	_, err := r.assign(ctx, reorder)
	return errors.Join(rejected, err)
}

// Undo cancels the plan's unfinished moves and executes the reversed plan.
func (r *Reassigner) Undo(ctx context.Context, l *Layout, plan Plan) (*PlanStatus, error) {
	if err := r.cancelMoves(ctx, l, plan); err != nil {
		return nil, err
	}
	l, err := r.Layout(ctx, plan.Topics())
	if err != nil {
		return nil, err
	}
	return r.Execute(ctx, l, plan.Reversed())
}

func (r *Reassigner) currentStatus(ctx context.Context, plan Plan) (*PlanStatus, error) {
	l, err := r.Layout(ctx, plan.Topics())
	if err != nil {
		return nil, err
	}
	return new(l.Status(plan)), nil
}
