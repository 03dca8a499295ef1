package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The rules in this file are about brokers that an operator has taken out of service, and about the balancer.

const (
	// longMaintenance is the time after which a maintenance counts as forgotten.
	longMaintenance = 2 * time.Hour
	// finishTime is how long `stele broker remove` may need for a broker that has no replicas to begin with.
	finishTime = time.Minute
)

// isExcused reports whether a broker is expected to be down or behind, because it is in maintenance. An operator who is
// about to act on the result needs to know nevertheless.
func (s *Snapshot) isExcused(id int32) bool {
	b := s.broker(id)
	return b != nil && b.Mode == extension.Maintenance && !s.Options.IsGate()
}

// isRearranging reports whether the layout is uneven on purpose, or is about to change without an operator.
func (s *Snapshot) isRearranging() bool {
	outOfService := slices.ContainsFunc(s.Brokers, func(b admin.Probe) bool { return b.Mode != extension.InService })
	return outOfService || s.isBalancing()
}

// isBalancing reports whether the balancer has moves to make, and is allowed to.
func (s *Snapshot) isBalancing() bool {
	b := s.Balancer
	return b != nil && !b.Paused && b.Mode != extension.BalancerOff && b.Running+b.PlannedMoves() > 0
}

// ownMoves counts the balancer's running and planned moves, without the listed reassignments of operators.
func (s *Snapshot) ownMoves() int {
	moves := s.Balancer.Running + s.Balancer.PlannedMoves()
	for _, m := range s.Balancer.Moves {
		if m.Reason == extension.MoveByRequest {
			moves--
		}
	}
	return moves
}

// withBalancerAdvice adds to the findings about placement why the balancer has not repaired them.
func (s *Snapshot) withBalancerAdvice(found []Finding) []Finding {
	var advice string
	switch b := s.Balancer; {
	case b == nil:
	case b.Paused:
		advice = "; or let the balancer do it, with `stele balancer resume`"
	case b.Mode == extension.BalancerOff:
		advice = "; or let the balancer do it, with `stele balancer enable`"
	case b.Pinned > 0:
		advice = "; if these partitions were assigned by hand, `stele balancer adopt` lets the balancer do it"
	}
	for i := range found {
		f := &found[i]
		if shortfall := s.shortfallOf(f.Nodes); f.Check == Skew && f.Fix != electAll && shortfall != "" {
			// A plan by hand would fill the volume that the balancer spares.
			f.Advice, f.Fix = shortfall, "stele balancer status"
			continue
		}
		// The balancer does not change the replication factor of a user's topic, and an election moves no replica.
		if f.Check != MinISRTooHigh && f.Fix != electAll {
			f.Advice += advice
		}
	}
	return found
}

// shortfallOf says why the balancer does not fill one of the brokers, or returns "" if it has no such reason.
func (s *Snapshot) shortfallOf(brokers []int32) string {
	if s.Balancer == nil {
		return ""
	}
	for _, b := range s.Balancer.Brokers {
		if b.Shortfall != "" && slices.Contains(brokers, b.ID) {
			return fmt.Sprintf("the balancer does not fill broker %d. %s", b.ID, b.Shortfall)
		}
	}
	return ""
}

// forecastMemory is how long a burst of writes can affect a broker's forecast of its disk space.
const forecastMemory = 20 * time.Minute

// hasMovedLately reports whether the balancer's copies may be part of a forecast of the disk space.
func (s *Snapshot) hasMovedLately() bool {
	return s.isBalancing() || slices.ContainsFunc(s.Recent, func(e *events.Event) bool {
		return e.Reason == events.MovesStarted && s.Now.Sub(e.Time) < forecastMemory
	})
}

func (s *Snapshot) replicasOn(id int32) (count int) {
	for _, p := range s.Partitions {
		if slices.Contains(p.Replicas, id) {
			count++
		}
	}
	return count
}

// adviceForLostBroker says what to do about a broker that will not return. The controller rejects a removal that leaves
// fewer brokers than a partition has replicas.
func (s *Snapshot) adviceForLostBroker(id int32) string {
	remaining := 0
	for _, b := range s.Brokers {
		if b.Broker.Broker != id && b.Mode != extension.Draining {
			remaining++
		}
	}
	for _, p := range s.Partitions {
		adding := s.Adding[p.ID]
		replicationFactor := len(p.Replicas) - len(adding)
		if slices.Contains(p.Replicas, id) && replicationFactor > remaining {
			return fmt.Sprintf("replace it with a new node that has node.id=%d and the same address, because too few "+
				"brokers would remain without it", id)
		}
	}
	return fmt.Sprintf("run `stele broker remove %d`", id)
}

// checkService reports a maintenance or a removal that nobody seems to look after.
func (s *Snapshot) checkService() (found []Finding) {
	for _, b := range s.Brokers {
		id, lasted := b.Broker.Broker, s.Now.Sub(b.ModeSince)
		f := Finding{Severity: Warning, Nodes: []int32{id}, subject: fmt.Sprint(id, b.ModeSince.Unix())}
		switch {
		case b.Mode == extension.Maintenance && lasted > longMaintenance:
			f.Check, f.Fix = MaintenanceForgotten, fmt.Sprint("stele broker resume ", id)
			f.Summary = fmt.Sprintf("broker %d has been in maintenance for %s", id, humanize.Duration(lasted))
			f.Evidence = []string{"the other brokers do its work, and the balancer does not restore its replicas if it is down"}
			f.Advice = "end the maintenance; if the node will not return, " + s.adviceForLostBroker(id)
		case b.Mode != extension.Draining:
			continue
		case s.Balancer != nil && s.Balancer.Paused && s.replicasOn(id) > 0:
			f.Check, f.Fix = RemovalUnfinished, "stele balancer resume"
			f.Summary = fmt.Sprintf("the removal of broker %d waits, because the balancer is paused", id)
			f.Advice = fmt.Sprintf("resume the balancer, or cancel the removal with `stele broker resume %d`", id)
		case lasted > finishTime && s.replicasOn(id) == 0:
			f.Check, f.Fix = RemovalUnfinished, fmt.Sprint("stele broker remove ", id)
			f.Summary = fmt.Sprintf("broker %d is drained, but has not been removed", id)
			f.Evidence = []string{"its removal was started " + humanize.Duration(lasted) + " ago"}
			f.Advice = fmt.Sprintf("finish the removal, or cancel it with `stele broker resume %d`", id)
		default:
			continue
		}
		found = append(found, f)
	}
	return found
}

// checkBlockedMoves reports the moves that the cluster needs and the balancer cannot make. Those that would only even out
// the load are no fault.
func (s *Snapshot) checkBlockedMoves() []Finding {
	if s.Balancer == nil {
		return nil
	}
	needed := []extension.MoveReason{
		extension.MoveForDrain, extension.MoveForDeadBroker, extension.MoveForDisk, extension.MoveByRequest,
	}
	f := Finding{Check: MovesBlocked, Severity: Warning, Fix: "stele balancer status"}
	f.Advice = "remove those obstacles, usually by starting or adding a broker, or by adding disk space; the moves then continue " +
		"by themselves"
	partitions, requested := 0, 0
	for _, blocked := range s.Balancer.Blocked {
		if !slices.Contains(needed, blocked.Reason) {
			continue
		}
		partitions += blocked.Partitions
		if blocked.Reason == extension.MoveByRequest {
			requested += blocked.Partitions
		}
		f.Evidence = append(f.Evidence, brokers.DescribeBlocked(blocked))
		if blocked.Broker >= 0 {
			f.Nodes = distinct(f.Nodes, []int32{blocked.Broker})
		}
	}
	if f.Evidence == nil {
		return nil
	}
	f.Summary = fmt.Sprintf("the balancer cannot move %s off brokers that are draining, gone or short of disk space",
		humanize.Plural(partitions, "partition"))
	if requested == partitions {
		f.Summary = fmt.Sprintf("the reassignment of %s makes no progress", humanize.Plural(partitions, "partition"))
		f.Fix = "stele partition reassign list"
	}
	return []Finding{f}
}

// serviceNotes describes the brokers that are out of service, and a balancer that is paused or at work.
func (s *Snapshot) serviceNotes() (notes []string) {
	for _, b := range s.Brokers {
		id, lasted := b.Broker.Broker, age(s.Now.Sub(b.ModeSince).Milliseconds())
		switch {
		case b.Mode == extension.Maintenance && s.failed(id):
			notes = append(notes, fmt.Sprintf("broker %d has been in maintenance for %s, and is stopped, so %s one "+
				"replica fewer; start it and run `stele broker resume %[1]d`", id, lasted,
				count(s.replicasOn(id), "partition", "has", "have")))
		case b.Mode == extension.Maintenance:
			notes = append(notes, fmt.Sprintf("broker %d has been in maintenance for %s; `stele broker resume %[1]d` ends that",
				id, lasted))
		case b.Mode == extension.Draining:
			notes = append(notes, fmt.Sprintf("broker %d has been draining for %s, and has %s left to move to other "+
				"brokers; wait until it has none", id, lasted,
				humanize.Plural(s.replicasOn(id), "replica")))
		}
	}
	if s.Balancer != nil && s.Balancer.Paused {
		notes = append(notes, "the balancer is paused, so it repairs nothing; `stele balancer resume` continues it")
	}
	if s.isBalancing() && s.ownMoves() > 0 {
		notes = append(notes, fmt.Sprintf("the balancer has %s to make (%s); `stele balancer status` shows why; this "+
			"needs no action", humanize.Plural(s.ownMoves(), "move"), s.Balancer.Remaining()))
	}
	return notes
}
