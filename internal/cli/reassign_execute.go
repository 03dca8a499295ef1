package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/saturate"
)

// mover carries out plans through Kafka's admin API (KIP-455). It keeps no state: how far a plan is, the cluster tells.
type mover struct {
	*env
	client *kgo.Client
	admin  *kadm.Client
	noWait bool
}

const (
	// The pause between two looks at the progress doubles from the first of these to the second.
	firstLookAfter, lookEvery = 50 * time.Millisecond, 2 * time.Second
	// stallPatience is how long the cluster may fail to answer, or show a plan neither done nor moving: brokers hear of
	// a change a little after the controller has made it.
	stallPatience = 20 * time.Second
)

func (r *mover) execute(ctx context.Context, l *layout, plan reassignPlan) error {
	if err := l.check(plan); err != nil {
		return err
	}
	// The throttle comes first, so that no byte is copied without it.
	if err := r.throttle(ctx, l, plan); err != nil {
		return err
	}
	var req kadm.AlterPartitionAssignmentsReq
	for _, m := range plan.Partitions {
		// Also what looks done is asked for, which changes nothing if it is: the layout may be a moment old.
		if _, moving := l.moving[m.id()]; !moving && l.state(m) != moveDeleted {
			req.Assign(m.Topic, m.Partition, m.Replicas)
		}
	}
	if _, err := r.assign(ctx, req); err != nil {
		return fmt.Errorf("%w; other moves of the plan may have started: `stele partition reassign undo` takes them back", err)
	}
	if r.noWait {
		defer r.say("started; run this again without --no-wait to see it to its end and remove the throttle")
		return r.showNow(ctx, plan)
	}
	l, err := r.await(ctx, plan)
	if err != nil {
		return err
	}
	return r.verify(ctx, l, plan)
}

// assign returns the partitions that were changed, also beside an error. It is no error that a move ended before it could be cancelled.
func (r *mover) assign(ctx context.Context, req kadm.AlterPartitionAssignmentsReq) (changed kadm.TopicsSet, err error) {
	answers, err := r.admin.AlterPartitionAssignments(ctx, req)
	if err != nil {
		return nil, failed("reassign partitions", err)
	}
	for _, a := range answers.Sorted() {
		if a.Err == nil {
			changed.Add(a.Topic, a.Partition)
		} else if !errors.Is(a.Err, kerr.NoReassignmentInProgress) && err == nil {
			err = failed(fmt.Sprintf("reassign %s-%d", a.Topic, a.Partition), a.Err, a.ErrMessage)
		}
	}
	return changed, err
}

// await tells the progress on standard error, and returns the layout in which the plan is done or has ceased to move.
func (r *mover) await(ctx context.Context, plan reassignPlan) (*layout, error) {
	var meter copyMeter
	moved, told := time.Now(), ""
	for pause := firstLookAfter; ; pause = backoff.Next(pause, 0, lookEvery) {
		l, err := readLayout(ctx, r.client, plan.topics())
		if err == nil {
			v := l.view(plan)
			if v.Done == len(plan.Partitions) {
				return l, nil
			}
			if len(l.only(plan, moveCopying).Partitions) > 0 {
				moved = time.Now()
			}
			line := v.summary() + meter.pace(v.ToCopy, time.Now())
			if len(v.Warnings) > 0 {
				line += "; " + v.Warnings[0]
			}
			if line != told {
				fmt.Fprintln(r.err, line)
				told = line
			}
		}
		if time.Since(moved) > stallPatience {
			return l, err
		}
		select {
		case <-ctx.Done():
			return nil, errors.New("interrupted; the cluster goes on copying: run this again to follow it, or `stele partition reassign pause` or `cancel`")
		case <-time.After(pause):
		}
	}
}

// copyMeter measures how fast the bytes left to copy fall, which takes in what producers add meanwhile.
type copyMeter struct{ samples []copySample }

type copySample struct {
	left int64
	at   time.Time
}

// pace takes a sample, and says what the last few come to: nothing while they span too short a time.
func (c *copyMeter) pace(left int64, now time.Time) string {
	const window = 10
	c.samples = append(c.samples[max(0, len(c.samples)-window):], copySample{left, now})
	first := c.samples[0]
	span := now.Sub(first.at)
	switch {
	case span < lookEvery || left == 0:
		return ""
	case left >= first.left:
		return ", not catching up: paused, or producers write faster than the throttle (`stele partition throttle`)"
	}
	rate := float64(first.left-left) / span.Seconds()
	return fmt.Sprintf(", %s/s, about %v left", bytesOf(int64(rate)), saturate.Seconds(float64(left)/rate+1).Truncate(time.Second))
}

// verify fails unless the plan is done. If it is, the throttle goes and the new preferred leaders take over.
func (r *mover) verify(ctx context.Context, l *layout, plan reassignPlan) error {
	v := l.view(plan)
	if err := errors.Join(r.showMoves(v), l.check(plan)); err != nil {
		return err
	}
	if v.Done < len(plan.Partitions) {
		return fmt.Errorf("the plan is not done: %s; `stele partition reassign execute` starts it or waits for it", v.summary())
	}
	if err := errors.Join(r.unthrottle(ctx, l, plan), r.electPreferred(ctx, l.only(plan, moveDone))); err != nil {
		return err
	}
	r.say("done: every partition is where the plan wants it, new replicas are in sync, and none is throttled")
	return nil
}

// electPreferred gives leadership to those whom a plan has put first, where they are in sync.
func (r *mover) electPreferred(ctx context.Context, plan reassignPlan) error {
	var due kadm.TopicsSet
	for _, m := range plan.Partitions {
		if m.Replicas[0] != m.Before[0] {
			due.Add(m.Topic, m.Partition)
		}
	}
	if len(due) == 0 {
		return nil
	}
	results, err := r.admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, due)
	if err != nil {
		return failed("elect the preferred leaders", err)
	}
	for _, m := range plan.Partitions {
		if err := results[m.Topic][m.Partition].Err; !slices.Contains([]error{nil, kerr.ElectionNotNeeded, kerr.PreferredLeaderNotAvailable}, err) {
			return failed("elect the preferred leader of "+m.String(), err)
		}
	}
	return nil
}

func (r *mover) pause(ctx context.Context, l *layout, plan reassignPlan) error {
	plan = l.underWay(plan)
	if len(l.only(plan, moveCopying).Partitions) == 0 {
		return errors.New("nothing of this plan is being copied; `stele partition reassign verify` shows its state")
	}
	if err := r.halt(ctx, l, plan); err != nil {
		return err
	}
	defer r.say("paused; the command that started it, execute or undo, resumes it")
	return r.showMoves(l.view(plan))
}

func (r *mover) cancel(ctx context.Context, l *layout, plan reassignPlan) error {
	plan = l.underWay(plan)
	if err := r.abandon(ctx, l, plan); err != nil {
		return err
	}
	if err := r.unthrottle(ctx, l, plan); err != nil {
		return err
	}
	defer r.say("cancelled; partitions that were done stay where they are")
	return r.showNow(ctx, plan)
}

// abandon cancels the moves in progress. That leaves the old replicas in another order, and so with another preferred
// leader: a second request puts the order back.
func (r *mover) abandon(ctx context.Context, l *layout, plan reassignPlan) error {
	var cancel, reorder kadm.AlterPartitionAssignmentsReq
	for _, m := range l.only(plan, moveCopying).Partitions {
		cancel.CancelAssign(m.Topic, m.Partition)
	}
	cancelled, refused := r.assign(ctx, cancel)
	for _, m := range plan.Partitions {
		if cancelled.Lookup(m.Topic, m.Partition) {
			reorder.Assign(m.Topic, m.Partition, m.Before)
		}
	}
	_, err := r.assign(ctx, reorder)
	return errors.Join(refused, err)
}

func (r *mover) undo(ctx context.Context, l *layout, plan reassignPlan) error {
	if err := r.abandon(ctx, l, plan); err != nil {
		return err
	}
	l, err := readLayout(ctx, r.client, plan.topics())
	if err != nil {
		return err
	}
	return r.execute(ctx, l, plan.reversed())
}

func (r *mover) showNow(ctx context.Context, plan reassignPlan) error {
	l, err := readLayout(ctx, r.client, plan.topics())
	if err != nil {
		return err
	}
	return r.showMoves(l.view(plan))
}
