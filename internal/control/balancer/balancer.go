// Package balancer runs the planner of package balance in the active controller, and carries its plans out a few moves at
// a time. Start with [Balancer.Run], and then steps.decide. docs/design/balancer.md explains the design.
//
// All of its work happens on its own goroutine, on immutable images and load samples. The controller's goroutine only
// validates and applies a bounded list of changes. Nothing is stored apart from the reassignments in progress, so a new
// active controller makes a new plan and continues.
//
// samples.mu is a leaf lock. Everything else that is shared is immutable, and is published with an atomic pointer.
package balancer

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// stepInterval is the pause between two steps.
const stepInterval = time.Second

// Options configures a Balancer.
type Options struct {
	NodeID int32
	Static *config.Broker
	// Now is nil for time.Now, whose durations do not change when the system clock is set.
	Now    func() time.Time
	Logger *slog.Logger
	Ledger *events.Ledger // nil: events are only logged
}

// Balancer is the balancer of one controller. It moves nothing unless that is the active one. Its methods are safe for
// concurrent use.
type Balancer struct {
	opts    Options
	samples samples
	// surveyed is the latest survey, and outlook is the result of the latest step. A standby controller has no outlook.
	surveyed atomic.Pointer[survey]
	outlook  atomic.Pointer[outlook]
}

// New returns a balancer. It does nothing until Run is called.
func New(opts Options) *Balancer {
	if opts.Now == nil {
		opts.Now = time.Now
	}
	return &Balancer{opts: opts}
}

// Run makes a step every second while host is the active controller. Otherwise it only follows the reassignments by hand.
// It returns when ctx is done.
func (b *Balancer) Run(ctx context.Context, host *quorum.Host) {
	current := newSteps(b.opts.Now())
	wasActive := false
	var epoch int32
	for {
		if !chans.Sleep(ctx, stepInterval) {
			return
		}
		status := host.Status()
		if wasActive && (!status.Active || status.LeaderEpoch != epoch) {
			// Another controller has been active, so the plan is outdated, and a broker that seems to have been down all the
			// time may have been up.
			current, wasActive = current.restarted(b.opts.Now()), false
			b.forget()
		}
		if !status.Active {
			b.standBy(current, host.Committed())
			continue
		}
		if !wasActive {
			current, wasActive, epoch = current.restarted(b.opts.Now()), true, status.LeaderEpoch
		}
		if err := b.step(ctx, current, host.Committed(), requestsTo(host)); err != nil {
			// This controller has lost the leadership, or cannot commit. The quorum reports both.
			b.opts.Logger.Debug("the balancer's changes were not committed", "cause", err)
		}
	}
}

// standBy is the step of a standby controller. It notes the brokers that lose replicas by hand, because an image does not say
// where a replica has been, and this controller would fill them again once it is active.
func (b *Balancer) standBy(s *steps, img *metadata.Image) { s.noteTopicChanges(b.view(img)) }

func (b *Balancer) forget() {
	b.samples.clear()
	b.surveyed.Store(nil)
	b.outlook.Store(nil)
}

// request runs a function on the controller's goroutine, and returns its reply once its records are committed.
type request func(context.Context, func(*controller.Controller, controller.At) controller.Result) (any, error)

func requestsTo(host *quorum.Host) request {
	return func(ctx context.Context, f func(*controller.Controller, controller.At) controller.Result) (any, error) {
		return host.Do(ctx, func(c *controller.Controller, now time.Time, next int64) (controller.Result, error) {
			return f(c, controller.At{Now: now, Next: next}), nil
		})
	}
}

// step decides what to change in img, has the controller apply that, and publishes the outlook.
func (b *Balancer) step(ctx context.Context, s *steps, img *metadata.Image, do request) error {
	v := b.view(img)
	defer func() { b.publish(s.outlook(v)) }()
	if changes := s.decide(v); len(changes) > 0 {
		applied, err := do(ctx, func(c *controller.Controller, at controller.At) controller.Result {
			return c.Balance(at, v.settings, changes)
		})
		if err != nil {
			return err
		}
		s.noteApplied(v, changes, applied.([]bool))
	}
	for _, goal := range s.dueMinISRs(v) {
		_, err := do(ctx, func(c *controller.Controller, at controller.At) controller.Result {
			return c.RaiseMinISR(at, goal.Topic, int(goal.MinISR))
		})
		if err != nil {
			return err
		}
		delete(s.grown, goal.Topic)
		b.opts.Ledger.Record(b.opts.Logger, events.Entry{
			Reason: events.MinISRRaised, Actor: "balancer", Topic: goal.Topic, Info: events.BalancerInfo{},
			Cause: fmt.Sprintf("the topic now has enough replicas for min.insync.replicas=%d", goal.MinISR),
		})
	}
	return nil
}

// view returns the present state of the cluster. It scans the partitions only if they have changed since the last call.
func (b *Balancer) view(img *metadata.Image) *view {
	surveyed := b.surveyed.Load()
	if surveyed == nil || !surveyed.img.SameTopology(img) {
		surveyed = newSurvey(img)
		b.surveyed.Store(surveyed)
	}
	broker := metadata.ConfigResource{Type: metadata.ResourceBroker, Name: strconv.Itoa(int(b.opts.NodeID))}
	layers := config.Layers{
		Broker: img.Config(broker), Cluster: img.Config(metadata.ConfigResource{Type: metadata.ResourceBroker}),
		Static: b.opts.Static,
	}
	now := b.opts.Now()
	maxAge := sampleLifetime + b.opts.Static.Duration(config.BrokerSessionTimeoutMs)
	return &view{
		now: now, img: img, survey: surveyed, layers: layers, maxSampleAge: maxAge,
		settings: controller.ReadBalancerSettings(img, layers.EffectiveBroker()),
		samples:  b.samples.fresh(img, now.Add(-maxAge)),
	}
}

// publish stores the outlook, and records an event for each obstacle that the previous one did not have. The events for
// moves are recorded by a broker, from the metadata, so that they are kept even if the controllers are not brokers.
func (b *Balancer) publish(next *outlook) {
	var known []extension.BlockedMoves
	if previous := b.outlook.Swap(next); previous != nil {
		known = previous.blocked
	}
	for _, blocked := range next.blocked {
		isSame := func(k extension.BlockedMoves) bool {
			return k.Reason == blocked.Reason && k.Broker == blocked.Broker && k.Obstacle == blocked.Obstacle
		}
		if !slices.ContainsFunc(known, isSame) {
			b.opts.Ledger.Record(b.opts.Logger, events.Entry{
				Reason: events.MovesBlocked, Actor: "balancer", Cause: balance.Describe(blocked),
				Info: events.BalancerInfo{Purpose: string(blocked.Reason), Partitions: blocked.Partitions},
			})
		}
	}
}

// Report takes a part of a load sample from a heartbeat that the controller has accepted.
func (b *Balancer) Report(broker int32, brokerEpoch int64, report *extension.LoadReport) {
	b.samples.add(broker, brokerEpoch, report, b.opts.Now())
}

// CheckDrain is balance.CheckDrain with the latest sizes, for brokers that are to be drained together. Brokers without a
// sample count as having room. It returns nil if all of them are draining already, so that a removal can be continued.
// It scans all partitions, so it must not be called on the controller's goroutine.
func (b *Balancer) CheckDrain(img *metadata.Image, leaving []int32) error {
	states := map[int32]balance.BrokerState{}
	var starting []int32
	for id, broker := range img.Brokers().All() {
		switch {
		case broker.Mode == extension.Draining:
			states[id] = balance.Draining
		case slices.Contains(leaving, id):
			states[id] = balance.Draining
			starting = append(starting, id)
		case broker.TakesMoves():
			states[id] = balance.Available
		default:
			states[id] = balance.Unavailable
		}
	}
	if len(starting) == 0 {
		return nil
	}
	return balance.CheckDrain(b.view(img).cluster(states, false), starting...)
}

// CheckRunningDrain returns an error if the latest step has found moves off these brokers blocked, although they are draining.
// It may scan all partitions, so it must not be called on the controller's goroutine.
func (b *Balancer) CheckRunningDrain(img *metadata.Image, leaving []int32) error {
	latest := b.outlook.Load()
	if latest == nil {
		return nil
	}
	replicas := b.view(img).survey.replicas
	var blocked []extension.BlockedMoves
	for _, moves := range latest.blocked {
		broker, registered := img.Broker(moves.Broker)
		// Since the latest plan, the removal may have been cancelled, or the blocked topics deleted.
		isDraining := registered && broker.Mode == extension.Draining && replicas[moves.Broker] > 0
		if isDraining && slices.Contains(leaving, moves.Broker) {
			blocked = append(blocked, moves)
		}
	}
	return balance.DrainError(blocked, leaving)
}
