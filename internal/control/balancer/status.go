package balancer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// maxListedMoves bounds BalancerStatus.Moves.
const maxListedMoves = 100

// outlook is what one step has left to do. It is immutable.
type outlook struct {
	// signature and survey are those of the step's view.
	signature string
	survey    *survey
	waiting   string
	// unchecked is set while the next plan may find more to do after the moves that have run.
	unchecked bool
	planned   map[extension.MoveReason]int
	// plannedBytes has what the planned moves copy to each broker.
	plannedBytes map[int32]int64
	blocked      []extension.BlockedMoves
	spared       []int32
	// running and runningBytes are for the metrics. The status counts the running moves in the latest image.
	running      int
	runningBytes int64
}

func (s *steps) outlook(v *view) *outlook {
	o := &outlook{
		signature: v.signature(), survey: v.survey, waiting: s.assessment.waiting, unchecked: s.wasBusy,
		planned: map[extension.MoveReason]int{}, plannedBytes: map[int32]int64{},
		blocked: slices.Concat(s.blocked, s.stuckMoves(v)), spared: s.spared.ids(),
	}
	if !s.isProgressing(v) {
		// Otherwise the running moves may yet free the space.
		o.blocked = append(o.blocked, s.obstructed...)
	}
	allSettling := len(s.queue) > 0
	for _, m := range s.queue {
		o.planned[m.Reason]++
		allSettling = allSettling && s.isSettling(v, m)
		for _, id := range m.added {
			o.plannedBytes[id] += m.Size
		}
	}
	if allSettling {
		o.waiting = fmt.Sprintf("a broker has started or stopped, a topic was created or the active controller has "+
			"changed in the last %s (balancer.settle.ms)", humanize.Duration(v.settings.Settle))
	}
	for _, p := range v.survey.running {
		if p.BalancerMove() == "" {
			continue
		}
		o.running++
		for _, id := range p.AddingReplicas {
			o.runningBytes += v.bytesLeft(id, p)
		}
	}
	return o
}

// Status returns what moves in img, which should be the latest committed image, and what the latest step has left to do.
// It may scan all partitions, so it must not be called on the controller's goroutine.
func (b *Balancer) Status(img *metadata.Image) extension.BalancerStatus {
	v := b.view(img)
	o := cmp.Or(b.outlook.Load(), &outlook{})
	status := extension.BalancerStatus{
		Mode: v.settings.Mode, Paused: v.settings.Paused, Rate: v.settings.Rate, Waiting: o.waiting,
		Brokers: v.brokerStatuses(), Moves: []extension.BalancerMove{}, Running: len(v.survey.running),
		Planned: o.planned, Blocked: append([]extension.BlockedMoves{}, o.blocked...), Pinned: v.survey.pinned,
	}
	// Someone who waits for the balancer must not take the moment before its next plan for the end.
	betweenPlans := o.unchecked && status.Running == 0 && len(o.planned) == 0
	isDraining := func(b extension.BalancedBroker) bool { return b.Mode == extension.Draining }
	makesPlans := status.Mode != extension.BalancerOff || slices.ContainsFunc(status.Brokers, isDraining)
	// Before the first step, the signature is empty and there is no survey.
	isOutdated := o.signature != v.signature() || v.survey.hasAdoptionsSince(o.survey)
	if makesPlans && (isOutdated || betweenPlans) {
		status.Waiting = "it has not planned for the latest changes yet"
	}
	incoming := map[int32]int64{}
	maps.Copy(incoming, o.plannedBytes)
	timeIsKnown := !v.settings.Paused || len(o.planned) == 0
	for _, p := range v.survey.running {
		move := v.moveStatus(p, incoming)
		if len(status.Moves) < maxListedMoves {
			status.Moves = append(status.Moves, move)
		}
		// An operator's reassignment has its own throttle, or none.
		timeIsKnown = timeIsKnown && move.Size >= 0 && move.Reason != extension.MoveByRequest
	}
	for _, bytes := range incoming {
		status.BytesLeft += bytes
		status.SecondsLeft = max(status.SecondsLeft, bytes/status.Rate+min(1, bytes%status.Rate))
	}
	// While there are moves, they may yet fill a broker that has few replicas.
	if status.Mode != extension.BalancerOff && status.Running == 0 && len(o.planned) == 0 {
		v.explainShortfalls(status.Brokers, o.spared)
	}
	if !timeIsKnown {
		status.SecondsLeft = -1
	}
	return status
}

// moveStatus describes a running reassignment, and adds what it has yet to copy to each broker to incoming.
func (v *view) moveStatus(p placed, incoming map[int32]int64) extension.BalancerMove {
	move := extension.BalancerMove{
		Topic: p.topic.Name, Partition: p.ID, Reason: cmp.Or(p.BalancerMove(), extension.MoveByRequest),
		Adding: append([]int32{}, p.AddingReplicas...), Removing: append([]int32{}, p.RemovingReplicas...),
		Size: -1, BytesLeft: -1,
	}
	if v.samples[p.Leader] == nil {
		return move
	}
	move.Size, move.BytesLeft = v.load(p).Size, 0
	for _, id := range p.AddingReplicas {
		left := v.bytesLeft(id, p)
		move.BytesLeft += left
		incoming[id] += left
	}
	return move
}

func (v *view) brokerStatuses() []extension.BalancedBroker {
	all := []extension.BalancedBroker{}
	for id, b := range v.img.Brokers().All() {
		status := extension.BalancedBroker{
			ID: id, Rack: rackOf(b), Mode: b.Mode, Fenced: b.Fenced, Replicas: v.survey.replicas[id],
			Leaders: v.survey.leaders[id], Bytes: -1, Capacity: -1, Free: -1, Demotion: b.Demotion,
		}
		if s := v.samples[id]; s != nil {
			status.Bytes = s.bytes
		}
		for _, d := range v.directories(b) {
			status.Capacity = max(0, status.Capacity) + d.Capacity
			status.Free = max(0, status.Free) + d.Capacity - d.Used - d.Discarded
			status.Discarded += d.Discarded
		}
		all = append(all, status)
	}
	return all
}

// explainShortfalls sets the Shortfall of each broker that has clearly fewer replicas than another, for a known reason.
func (v *view) explainShortfalls(brokers []extension.BalancedBroker, spared []int32) {
	if len(brokers) == 0 {
		return
	}
	most := slices.MaxFunc(brokers, func(a, b extension.BalancedBroker) int { return cmp.Compare(a.Replicas, b.Replicas) })
	withMost, _ := v.img.Broker(most.ID)
	for i, status := range brokers {
		b, _ := v.img.Broker(status.ID)
		hasClearlyFewer := most.Replicas-status.Replicas > max(1, most.Replicas/5)
		switch {
		case !b.TakesMoves() || !hasClearlyFewer:
		case slices.Contains(spared, b.ID):
			brokers[i].Shortfall = "An operator or a tool has moved replicas off it: retire it with `stele broker remove`, " +
				"or have it filled again with `stele balancer adopt`."
		default:
			brokers[i].Shortfall = balance.TooFullToFill(v.directories(withMost), v.directories(b), most.Bytes)
		}
	}
}

// catalog holds this package's metric definitions.
var catalog metrics.Catalog

var (
	metricRunning = catalog.Gauge("stele_balancer_running_moves",
		"Reassignments in progress that the balancer has started. 0 except on the active controller.", "")
	metricPlanned = catalog.Gauge("stele_balancer_planned_moves",
		"Moves of the balancer's plan that have not started. 0 except on the active controller.", "")
	metricBlocked = catalog.Gauge("stele_balancer_blocked_moves",
		"Moves that are needed and cannot start or finish; `stele balancer status` says why. 0 except on the active "+
			"controller.", "")
	metricBytesLeft = catalog.Gauge("stele_balancer_remaining_bytes",
		"Bytes that the balancer's running and planned moves have yet to copy. 0 except on the active controller.", "")
)

// Metrics returns the metrics that this package may emit at /metrics.
func Metrics() []metrics.Metric { return catalog.Metrics() }

// Collect writes the result of the latest step to sink.
func (b *Balancer) Collect(sink metrics.Sink) {
	o := cmp.Or(b.outlook.Load(), &outlook{})
	planned, blocked, bytes := 0, 0, o.runningBytes
	for _, moves := range o.planned {
		planned += moves
	}
	for _, moves := range o.blocked {
		blocked += moves.Partitions
	}
	for _, incoming := range o.plannedBytes {
		bytes += incoming
	}
	sink.Value(metricRunning, float64(o.running))
	sink.Value(metricPlanned, float64(planned))
	sink.Value(metricBlocked, float64(blocked))
	sink.Value(metricBytesLeft, float64(bytes))
}
