package balancer

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// An idle balancer plans again after planInterval, plus planIntervalPerPartition for each partition, because sizes change.
// Planning thus takes about the same small part of one core at any size.
const (
	planInterval             = 5 * time.Second
	planIntervalPerPartition = 500 * time.Microsecond
)

// steps is the state that the balancer keeps from one step to the next. It does no IO and reads no clock.
// It belongs to the balancer's goroutine.
type steps struct {
	uptime     uptime
	assessment assessment
	// previous is the survey of the last step, and created has the time at which each young topic first appeared in one.
	previous *survey
	created  map[kafka.UUID]time.Time

	spared sparedBrokers

	// queue has the moves of the latest plan that have not started, and blocked those that it could not make. situation is
	// what the plan was made for.
	queue     []queuedMove
	blocked   []extension.BlockedMoves
	situation string
	nextPlan  time.Time
	// wasBusy is set if moves have run since the latest plan, whose result the next plan must check.
	wasBusy bool
	// obstructed has the queued moves that this step could not start, for a cause that waiting does not remove.
	obstructed []extension.BlockedMoves

	copies map[replicaKey]*copying
	// grown has the internal topics that have gained replicas, and may need a higher min.insync.replicas.
	grown map[string]bool
}

type queuedMove struct {
	balance.Move
	key   kafka.TopicIDPartition
	added []int32
}

// isUrgent reports whether moves for this reason start without waiting for balancer.settle.ms.
func isUrgent(reason extension.MoveReason) bool { return reason.Rank() <= extension.MoveForDisk.Rank() }

func newSteps(now time.Time) *steps {
	return &steps{
		uptime: uptime{lastChange: now, brokers: map[int32]period{}}, spared: sparedBrokers{},
		created: map[kafka.UUID]time.Time{}, copies: map[replicaKey]*copying{}, grown: map[string]bool{},
	}
}

// restarted returns the state after a change of the active controller. It keeps only what the metadata log has shown about
// reassignments by hand, which is the same on every controller.
func (s *steps) restarted(now time.Time) *steps {
	next := newSteps(now)
	next.previous, next.spared = s.previous, s.spared
	return next
}

// decide returns the moves to cancel or to start now.
func (s *steps) decide(v *view) []controller.BalancerChange {
	s.uptime.observe(v)
	s.noteTopicChanges(v)
	s.trackCopies(v)
	s.assessment = s.uptime.assess(v)
	s.obstructed = nil
	s.planIfDue(v)
	changes := s.cancellations(v)
	if !v.settings.Paused {
		changes = append(changes, s.starts(v)...)
	}
	return changes
}

// noteTopicChanges notes the topics that were created and the replicas that were moved by hand since the last step. It asks
// for a plan if partitions were adopted.
func (s *steps) noteTopicChanges(v *view) {
	if s.previous == nil {
		s.spared.noteLosses(v, nil)
	} else if !s.previous.img.SameTopology(v.img) {
		if v.survey.hasAdoptionsSince(s.previous) {
			s.situation = ""
			clear(s.spared)
		}
		s.spared.noteLosses(v, s.previous.img)
		for _, topic := range v.img.Topics().All() {
			if _, known := s.previous.img.TopicByID(topic.ID); !known {
				s.created[topic.ID] = v.now
			}
		}
	}
	s.previous = v.survey
	s.spared.expire(v)
	maps.DeleteFunc(s.created, func(_ kafka.UUID, at time.Time) bool { return v.now.Sub(at) >= v.settings.Settle })
}

// situationOf sums up what a plan depends on. The plan is made again as soon as that changes.
func (s *steps) situationOf(v *view) string {
	var overfull []kafka.UUID
	for _, b := range v.img.Brokers().All() {
		for _, d := range v.directories(b) {
			if d.Overfull() {
				overfull = append(overfull, d.ID)
			}
		}
	}
	return fmt.Sprint(v.signature(), s.assessment.states, s.assessment.goals, overfull, s.spared.ids())
}

// planIfDue replaces the plan if the situation has changed, or if it has ended or stalled.
//
// A plan that makes progress is kept. Its moves often come in pairs, and a plan that is made between the two could undo
// the first.
func (s *steps) planIfDue(v *view) {
	if !s.assessment.ready {
		s.queue, s.blocked, s.situation, s.wasBusy = nil, nil, "", false
		return
	}
	interval := planInterval + time.Duration(v.survey.partitions)*planIntervalPerPartition
	situation := s.situationOf(v)
	isProgressing := s.isProgressing(v)
	hasEnded := s.wasBusy && !isProgressing && len(s.queue) == 0
	s.wasBusy = s.wasBusy || isProgressing
	if isProgressing && len(s.queue) > 0 {
		s.nextPlan = v.now.Add(interval)
	}
	// Until the samples show the moves that have ended, their targets seem emptier than they are.
	isDue := (hasEnded || !v.now.Before(s.nextPlan)) && !s.samplesLag(v)
	if situation == s.situation && !isDue {
		return
	}
	if s.awaitsFreedSpace(v) {
		s.queue, s.situation = nil, ""
		s.assessment.waiting = "replicas have left a disk that was filling, and its new free space has not been reported yet"
		return
	}
	cluster := v.cluster(s.assessment.states, s.assessment.goals.Even)
	for i, b := range cluster.Brokers {
		_, cluster.Brokers[i].Spared = s.spared[b.ID]
	}
	plan := balance.Plan(cluster, s.assessment.goals)
	s.queue = make([]queuedMove, len(plan.Moves))
	for i, move := range plan.Moves {
		topic, _ := v.img.Topic(move.Topic)
		s.queue[i] = queuedMove{move, kafka.TopicIDPartition{TopicID: topic.ID, Partition: move.Partition}, move.Added()}
	}
	s.blocked, s.situation, s.wasBusy = plan.Blocked, situation, isProgressing
	s.nextPlan = v.now.Add(interval)
}

// awaitsFreedSpace reports whether a directory seems overfull in a sample that was taken before replicas left its broker.
// A plan would then move more replicas than necessary.
func (s *steps) awaitsFreedSpace(v *view) bool {
	for id, b := range v.img.Brokers().All() {
		isOverfull := slices.ContainsFunc(v.directories(b), func(d balance.Directory) bool { return d.Overfull() })
		if isOverfull && b.Active() && v.hasRemovedReplicas(id) {
			return true
		}
	}
	return false
}

// Limits on the balancer's moves. A broker takes part in a move as the leader or with a new replica.
const (
	maxChangesPerStep = 200
	// maxLargeMoves bounds the moves of a broker that take a while, so that each of them finishes soon.
	maxLargeMoves = 4
	// maxMoves also bounds those below largeMoveBytes, which end within a step or two, and changes of the leader.
	maxMoves       = 16
	largeMoveBytes = 32 << 20
)

// slots counts the moves in which each broker takes part.
type slots struct{ all, large map[int32]int }

func (s slots) take(brokers []int32, size int64) {
	for _, id := range brokers {
		s.all[id]++
		if size >= largeMoveBytes {
			s.large[id]++
		}
	}
}

func (s slots) areFree(brokers []int32, size int64) bool {
	return !slices.ContainsFunc(brokers, func(id int32) bool {
		return s.all[id] >= maxMoves || (size >= largeMoveBytes && s.large[id] >= maxLargeMoves)
	})
}

// starts returns the queued moves that can start now, and drops those that the metadata has overtaken.
func (s *steps) starts(v *view) (changes []controller.BalancerChange) {
	taken := slots{map[int32]int{}, map[int32]int{}}
	for _, p := range v.survey.running {
		// A stuck move must not keep others from starting.
		if p.BalancerMove() != "" && !s.isStuck(v, p) {
			taken.take(append([]int32{p.Leader}, p.AddingReplicas...), v.load(p).Size)
		}
	}
	space := s.spaceLeft(v)
	s.queue = slices.DeleteFunc(s.queue, func(m queuedMove) (obsolete bool) {
		size := m.Size * int64(min(1, len(m.added)))
		if len(changes) == maxChangesPerStep || s.isSettling(v, m) || !taken.areFree(m.added, size) {
			return false
		}
		p, exists := v.partition(m.key)
		if !exists || !stillApplies(v, m, p) {
			return true
		}
		participants := append([]int32{p.Leader}, m.added...)
		if !taken.areFree(participants, size) {
			return false
		}
		if obstacle := reserveSpace(v, m, p, space); obstacle != "" {
			s.obstructed = balance.AddBlocked(s.obstructed, m.Topic, m.Reason, leaving(m.From, m.To), obstacle)
			return false
		}
		taken.take(participants, size)
		changes = append(changes, controller.BalancerChange{
			Partition: m.key, PartitionEpoch: p.PartitionEpoch, Target: m.To, Directories: m.Directories, Reason: m.Reason,
		})
		return false
	})
	return changes
}

// leaving returns the first broker of from that is not in to, or -1.
func leaving(from, to []int32) int32 {
	for _, id := range from {
		if !slices.Contains(to, id) {
			return id
		}
	}
	return -1
}

// isSettling reports whether a move waits because more brokers may be about to start or stop, or its topic is new.
func (s *steps) isSettling(v *view, m queuedMove) bool {
	_, isNewTopic := s.created[m.key.TopicID]
	brokersChanged := v.now.Sub(s.uptime.lastChange) < v.settings.Settle
	return !isUrgent(m.Reason) && (isNewTopic || brokersChanged)
}

// stillApplies reports whether the plan would still make a move, as far as its own partition is concerned.
func stillApplies(v *view, m queuedMove, p placed) bool {
	if p.Reassigning() || p.Leader == metadata.NoLeader || !slices.Equal(p.Replicas, m.From) {
		return false
	}
	if m.Reason != extension.MoveForDrain && !v.topicSettings(m.Topic).Bool(config.TopicBalancerEnable) {
		return false
	}
	isOptional := m.Reason.Rank() > extension.MoveForReplication.Rank()
	if isOptional && len(p.ISR) < len(p.Replicas) {
		return false
	}
	// min.insync.replicas may have been raised since the plan was made. Brokers cap it at the number of replicas, so the new
	// replica would make them reject writes with acks=all until it has caught up.
	copyStopsWrites := len(m.added) > 0 && v.topicSettings(m.Topic).Int(config.TopicMinInsyncReplicas) > len(p.Replicas)
	if (isOptional || m.Reason == extension.MoveForDisk) && copyStopsWrites {
		return false
	}
	return isUrgent(m.Reason) || !p.Placement.Pinned()
}

// reserveSpace adds the present size of a partition to the directories that a move copies it to. It returns the obstacle
// if that size is not known, or they no longer have room for it.
func reserveSpace(v *view, m queuedMove, p placed, space map[int32][]balance.Directory) (obstacle string) {
	if len(m.added) == 0 {
		return ""
	}
	if v.samples[p.Leader] == nil {
		return "Their leader reports no sizes: upgrade that broker, or check its disks."
	}
	size := v.load(p).Size
	var targets []*balance.Directory
	for _, id := range m.added {
		dir := directoryByID(space[id], m.Directories[slices.Index(m.To, id)])
		if dir == nil {
			continue // the broker does not know its free space
		}
		hasRoom := dir.Takes(size, m.Reason) || dir.IsNegligible(v.samples[id].bytes+size)
		if dir.Closed || !hasRoom {
			return "The log directory that should take them has too little free space: add disk space or a broker." +
				balance.DiscardedAreFree
		}
		targets = append(targets, dir)
	}
	for _, dir := range targets {
		dir.Used += size
	}
	return ""
}

// noteApplied takes the controller's answer to the changes that decide has returned.
func (s *steps) noteApplied(v *view, changes []controller.BalancerChange, applied []bool) {
	started := map[kafka.TopicIDPartition]bool{}
	for i, change := range changes {
		if !applied[i] {
			continue
		}
		s.wasBusy = true
		if change.Target == nil {
			s.situation = "" // the plan counted on the cancelled move
		} else {
			started[change.Partition] = true
		}
	}
	s.queue = slices.DeleteFunc(s.queue, func(m queuedMove) bool {
		if !started[m.key] {
			return false
		}
		// A small move ends before the next step can see it run.
		for _, id := range m.added {
			s.copies[replicaKey{m.key, id}] = newCopying(v.now, m.From)
		}
		if len(m.To) > len(m.From) {
			s.grown[m.Topic] = true
		}
		s.nextPlan = maxTime(s.nextPlan, v.now.Add(planInterval))
		return true
	})
}

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// dueMinISRs returns the goals of the internal topics that have grown enough for a higher min.insync.replicas.
//
// A topic that was created with one replica has a minimum of 1. It is raised only when every partition has a replica in
// sync to spare, or the coordinators would stop at the next restart of a broker.
func (s *steps) dueMinISRs(v *view) (due []extension.InternalTopicGoal) {
	for _, name := range slices.Sorted(maps.Keys(s.grown)) {
		goal, reported := v.internalGoal(name)
		topic, exists := v.img.Topic(name)
		if !reported {
			continue
		}
		if !exists || int(goal.MinISR) <= v.topicSettings(name).Int(config.TopicMinInsyncReplicas) {
			delete(s.grown, name)
			continue
		}
		hasSpare := true
		for _, p := range topic.Partitions().All() {
			hasSpare = hasSpare && !p.Reassigning() && len(p.ISR) > int(goal.MinISR)
		}
		if hasSpare {
			due = append(due, goal)
		}
	}
	return due
}
