package balancer

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// stuckAfter is how long a new replica may get no closer to its leader before its move counts as stuck.
	stuckAfter = 2 * time.Minute
	// restartTime is how long a move waits for a target that is down. Cancelling it discards what was copied.
	restartTime = time.Minute
)

type replicaKey struct {
	partition kafka.TopicIDPartition
	broker    int32
}

// copying is a new replica, from the start of its move until its broker's sample shows it in sync.
type copying struct {
	// sources are the replicas during the move, and size is the largest that they have reported. Right after the move, only
	// the sample of a replica that is gone may have the size.
	sources []int32
	size    int64
	// lastRunning is when the move was last seen to run.
	lastRunning time.Time
	// leastLeft is the fewest bytes that it has had left to copy, and progressed is when that was.
	leastLeft  int64
	progressed time.Time
}

func newCopying(now time.Time, sources []int32) *copying {
	return &copying{sources: sources, lastRunning: now, leastLeft: math.MaxInt64, progressed: now}
}

// trackCopies brings s.copies up to date. It includes the reassignments of operators, which take space too.
func (s *steps) trackCopies(v *view) {
	for _, p := range v.survey.running {
		for _, id := range p.AddingReplicas {
			key := replicaKey{p.key(), id}
			if s.copies[key] == nil {
				s.copies[key] = newCopying(v.now, p.Replicas)
			}
			c := s.copies[key]
			c.lastRunning = v.now
			if left := v.bytesLeft(id, p); left < c.leastLeft && v.samples[p.Leader] != nil {
				c.leastLeft, c.progressed = left, v.now
			}
		}
		if p.BalancerMove() != "" && len(p.AddingReplicas) > len(p.RemovingReplicas) {
			s.grown[p.topic.Name] = true // an earlier controller may have started the move
		}
	}
	maps.DeleteFunc(s.copies, func(key replicaKey, c *copying) bool {
		p, exists := v.partition(key.partition)
		if !exists || !slices.Contains(p.Replicas, key.broker) {
			return true
		}
		c.size = max(c.size, v.load(p).Size)
		for _, id := range c.sources {
			c.size = max(c.size, v.loadOn(id, p).Size)
		}
		// A replica that has become empty, or whose broker has stopped, never appears in a sample.
		isOverdue := v.now.Sub(c.lastRunning) > v.maxSampleAge
		return !p.Reassigning() && (isOverdue || v.bytesToCopy(key.broker, p, c.size) == 0)
	})
}

// samplesLag reports whether a move has ended that the sample of its target does not show yet.
func (s *steps) samplesLag(v *view) bool {
	for _, c := range s.copies {
		if c.lastRunning.Before(v.now) {
			return true
		}
	}
	return false
}

// spaceLeft returns the directories of each broker, with the bytes that new replicas will add to them. Space that running
// moves will free does not count, because they may end later than a move that starts now.
func (s *steps) spaceLeft(v *view) map[int32][]balance.Directory {
	space := map[int32][]balance.Directory{}
	for id, b := range v.img.Brokers().All() {
		space[id] = v.directories(b)
	}
	for key, c := range s.copies {
		p, _ := v.partition(key.partition)
		if dir := directoryOf(p, key.broker, space[key.broker]); dir != nil {
			dir.Used += v.bytesToCopy(key.broker, p, c.size)
		}
	}
	return space
}

// isStuck reports whether a new replica of a running reassignment has stopped getting closer to its leader.
func (s *steps) isStuck(v *view, p placed) bool {
	return slices.ContainsFunc(p.AddingReplicas, func(id int32) bool {
		c := s.copies[replicaKey{p.key(), id}]
		return c != nil && !slices.Contains(p.ISR, id) && v.now.Sub(c.progressed) >= stuckAfter
	})
}

// isProgressing reports whether any reassignment is running and not stuck.
func (s *steps) isProgressing(v *view) bool {
	return slices.ContainsFunc(v.survey.running, func(p placed) bool { return !s.isStuck(v, p) })
}

// stuckMoves returns the running reassignments that make no progress, whoever has started them.
func (s *steps) stuckMoves(v *view) (stuck []extension.BlockedMoves) {
	const (
		own = "Their new replicas have got no closer to the leaders for two minutes: check those brokers with " +
			"`stele doctor`, or raise balancer.move.rate."
		others = "They are part of a reassignment that an operator or a tool has started, and that makes no progress: " +
			"see `stele partition reassign list`, and cancel it."
		requested = "Their new replicas have got no closer to the leaders for two minutes: raise the throttle above the " +
			"producers' rate with `stele partition throttle`, resume or cancel the reassignment, or check those brokers."
	)
	for _, p := range v.survey.running {
		if reason := p.BalancerMove(); reason != "" && p.Leader == metadata.NoLeader {
			stuck = balance.AddBlocked(stuck, p.topic.Name, reason, leaving(p.RemovingReplicas, nil), balance.ObstacleNoLeader)
			continue
		}
		if !s.isStuck(v, p) {
			continue
		}
		draining := slices.IndexFunc(p.Replicas, func(id int32) bool { return s.assessment.states[id] == balance.Draining })
		if reason := p.BalancerMove(); reason != "" {
			stuck = balance.AddBlocked(stuck, p.topic.Name, reason, leaving(p.RemovingReplicas, nil), own)
		} else if draining >= 0 {
			stuck = balance.AddBlocked(stuck, p.topic.Name, extension.MoveForDrain, p.Replicas[draining], others)
		} else {
			stuck = balance.AddBlocked(stuck, p.topic.Name, extension.MoveByRequest, -1, requested)
		}
	}
	return stuck
}

// cancellations returns the balancer's running moves that cannot finish or are no longer needed. The next plan chooses
// another target for those that are.
func (s *steps) cancellations(v *view) (changes []controller.BalancerChange) {
	for _, p := range v.survey.running {
		if p.BalancerMove() == "" || len(changes) == maxChangesPerStep {
			continue
		}
		lostTarget := slices.ContainsFunc(p.AddingReplicas, func(id int32) bool { return s.cannotFinish(v, p, id) })
		if lostTarget || hasLostItsReason(v, p) {
			changes = append(changes, controller.BalancerChange{Partition: p.key(), PartitionEpoch: p.PartitionEpoch})
		}
	}
	return changes
}

// cannotFinish reports whether the new replica of p on a broker will not catch up, or would have to leave again.
func (s *steps) cannotFinish(v *view, p placed, id int32) bool {
	if slices.Contains(p.ISR, id) {
		return false
	}
	b, registered := v.img.Broker(id)
	if !registered || b.Mode == extension.Draining || b.Demotion.InForce() {
		return true
	}
	if s.uptime.downFor(id, v.now, min(restartTime, v.settings.GoneAfter)) {
		return true
	}
	if target := directoryOf(p, id, v.directories(b)); target != nil && p.BalancerMove() != extension.MoveForDrain {
		// The data has grown since the move began. Going on could stop the writes of all replicas on that disk (P18).
		if target.Overfull() && !target.IsNegligible(v.samples[id].bytes+v.bytesLeft(id, p)) {
			return true
		}
	}
	dir, _ := p.Directory(id)
	isFull := func(d extension.DirectoryLoad) bool { return d.ID == dir && d.Full }
	sample := v.samples[id]
	return !b.DirectoryOnline(dir) || (sample != nil && slices.ContainsFunc(sample.directories, isFull))
}

// hasLostItsReason reports whether a move empties a broker that has been resumed, or has come back.
func hasLostItsReason(v *view, p placed) bool {
	reason := p.BalancerMove()
	if reason != extension.MoveForDrain && reason != extension.MoveForDeadBroker {
		return false
	}
	return !slices.ContainsFunc(p.RemovingReplicas, func(id int32) bool {
		b, registered := v.img.Broker(id)
		isStillGone := reason == extension.MoveForDeadBroker && registered && !b.Active()
		return !registered || b.Mode == extension.Draining || isStillGone
	})
}
