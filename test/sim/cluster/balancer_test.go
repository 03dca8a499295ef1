package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// fastBalancerRate is a balancer.move.rate that holds no move back for long.
const fastBalancerRate = "1000000"

// startBalancer turns the balancer on, with times so short that it acts on the faults.
func (a *admin) startBalancer(ctx context.Context) error {
	rate := []string{"2000", fastBalancerRate}[a.w.seed/2%2]
	return errors.Join(a.set(ctx, "", "balancer.settle.ms", "2000"), a.set(ctx, "", "balancer.broker.gone.ms", "6000"),
		a.set(ctx, "", "balancer.move.rate", rate), a.set(ctx, "", "balancer.mode", "continuous"))
}

// drainBrokers starts the removal of one broker after the other, and changes its mind each time.
func (a *admin) drainBrokers(ctx context.Context) {
	defer a.close()
	for a.step(ctx, 25*time.Second) {
		id := pick[int32](a.rng, 1, 2, 3, 4, 4, 4) // the removal of a voter is rejected more often
		a.w.lines.logf("drain broker %d: %v", id, a.changeBroker(ctx, extension.StartRemoval, id))
		if !a.rest(ctx, 10*time.Second) {
			return
		}
		a.w.lines.logf("resume all brokers and adopt all partitions: %v", a.handOverToBalancer(ctx))
	}
}

// handOverToBalancer ends all drains, and unpins the partitions that the operator has reassigned.
func (a *admin) handOverToBalancer(ctx context.Context) error {
	if err := a.changeBroker(ctx, extension.ResumeService, 1, 2, 3, 4); err != nil {
		return err
	}
	_, err := sendCall(ctx, a, private.Adopt, extension.Adopt{})
	return err
}

func (a *admin) changeBroker(ctx context.Context, action extension.BrokerAction, ids ...int32) error {
	changed, err := sendCall(ctx, a, private.ChangeBrokers, extension.BrokerChange{Action: action, Brokers: ids})
	if err == nil && changed.Rejected {
		return fmt.Errorf("rejected: %q", changed.Obstacles)
	}
	return err
}

// sendCall makes a private call through any node.
func sendCall[Req, Resp any](ctx context.Context, a *admin, c private.Call[Req, Resp], request Req) (none Resp, err error) {
	resp, err := a.request(ctx, a.anyNode(), max(4*time.Second, c.Timeout+time.Second), c.Request(request))
	if err != nil {
		return none, err
	}
	return c.Result(resp)
}

func (a *admin) balancerStatus(ctx context.Context) (extension.BalancerStatus, error) {
	return sendCall(ctx, a, private.BalancerStatus, private.None{})
}

// restTime is how long no replica may move. The balancer plans several times in it.
const restTime = 16 * time.Second

// letBalancerFinish checks that the balancer comes to rest in the healed cluster, and then turns it off. It reports whether
// the run can go on.
func (w *world) letBalancerFinish() bool {
	a, ctx := &admin{client: w.newClient("balancer", 53)}, context.Background()
	defer a.close()
	err := within(time.Minute, func() error { return a.handOverToBalancer(ctx) })
	if err == nil {
		err = a.awaitRest(ctx)
	}
	if err == nil {
		err = within(time.Minute, func() error { return a.set(ctx, "", "balancer.mode", "off") })
	}
	if err != nil {
		w.fail(fmt.Errorf("the balancer: %w", err))
		return false
	}
	return w.converge(nil)
}

func (a *admin) awaitRest(ctx context.Context) error {
	w, began := a.w, time.Now()
	for w.converge(nil) {
		status, err := a.balancerStatus(ctx)
		w.mu.Lock()
		quiet := min(time.Since(began), time.Since(w.decided.reassigned))
		w.mu.Unlock()
		isIdle := err == nil && status.Running == 0 && len(status.Planned) == 0 && len(status.Blocked) == 0
		switch {
		case isIdle && quiet >= restTime && status.Waiting == "":
			return w.checkEven()
		case isIdle && quiet >= restTime:
			w.coverage.excuse(balancerWaits) // a demotion can outlast the faults by minutes
			return nil
		case time.Since(began) > healTime:
			return fmt.Errorf("it has not come to rest: replicas moved %s ago; status %+v, error %v", quiet, status, err)
		}
	}
	return w.failure()
}

// checkEven checks that no broker has two more replicas of a topic than another.
func (w *world) checkEven() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, k := range w.kinds {
		t := w.decided.names[k.name]
		held := make([]int, hostCount)
		for _, p := range t.partitions {
			for _, id := range p.replicas {
				held[id-1]++
			}
		}
		if !t.deleted && slices.Max(held)-slices.Min(held) > 1 {
			return fmt.Errorf("it is at rest, and the brokers have %v replicas of %s, want them within one", held, k.name)
		}
	}
	w.coverage.hit("balancer: at rest, and even")
	return nil
}

// balanced counts a partition change that belongs to a move of the balancer, and checks that it costs no availability.
func (d *decisions) balanced(was, is *partitionState, r *metadata.PartitionChangeRecord) error {
	before := metadata.Partition{Placement: was.placement}
	is.placement = before.Change(r).Placement
	if slices.Equal(was.replicas, is.replicas) {
		return nil
	}
	d.reassigned = time.Now()
	reason := is.placement.Reason()
	if reason == "" {
		return nil
	}
	isDropped := func(id int32) bool { return !slices.Contains(is.replicas, id) }
	switch {
	case slices.ContainsFunc(was.adding, isDropped):
		d.w.coverage.hit("balancer: cancelled")
		if len(is.isr) < min(len(was.isr), max(1, is.topic.minISR)) {
			return fmt.Errorf("%s: the balancer cancels a move, and the ISR shrinks from %v to %v", is, was.isr, is.isr)
		}
	case len(was.adding) > 0:
		d.w.coverage.hit("balancer: completed")
		if original := len(was.replicas) - len(was.adding); len(is.replicas) < original {
			return fmt.Errorf("%s: a move of the balancer leaves the replicas %v, want %d", is, is.replicas, original)
		}
	default:
		d.w.coverage.hit("balancer: started for " + string(reason))
		isForced := reason.Rank() <= extension.MoveForDisk.Rank()
		if len(is.isr) < len(was.isr) || is.leader < 0 || (was.placement.Pinned() && !isForced) {
			return fmt.Errorf("%s: the balancer starts a move for %s with the ISR %v, leader %d and placement %d, want "+
				"the same ISR, a leader, and no pinned partition unless it must", is, reason, is.isr, is.leader, was.placement)
		}
	}
	return nil
}
