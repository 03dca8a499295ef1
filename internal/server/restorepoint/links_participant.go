package restorepoint

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
)

// snapshotTimeout bounds the wait for all coordinators of a broker. One of them may be waiting for a stalled disk.
const snapshotTimeout = time.Second

// linkPart is a broker's part in one attempt for links. It keeps no file open, and its hold ends by itself, so a part whose
// taker has fallen silent needs no cleanup.
type linkPart struct {
	attempt string
	next    extension.PointAction
	leaders []heldLeader
	hold    *replica.Hold
}

// heldLeader is allocated before the hold, which only fills in position and isHeld.
type heldLeader struct {
	partition   *replica.Partition
	leaderEpoch int32
	snapshot    *coordinator.Snapshot // nil unless the partition has a loaded coordinator
	position    extension.PointPosition
	isHeld      bool
}

// Step serves call.SourcePointStep. It fails if the step does not follow the previous step of the same attempt.
func (s *LinkService) Step(ctx context.Context, step extension.SourcePointStep) (none extension.SourcePointPart, _ error) {
	if step.Action == extension.PreparePoint {
		s.o.Needs.set(step.Needs)
		s.expect(s.newPart(step.Attempt), extension.HoldPoint)
		return none, nil
	}
	own := s.claim(step)
	switch {
	case own == nil:
		return none, errAbandoned
	case step.Action == extension.HoldPoint:
		own.hold = s.o.Replicas.Hold(holdLimit(step.WaitMs))
		own.notePositions()
		s.expect(own, extension.ReleasePoint)
		return none, nil
	}
	return own.release(ctx, s.o.Image().Applications()), nil
}

// expect makes a part wait for its next step.
func (s *LinkService) expect(own *linkPart, next extension.PointAction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	own.next = next
	s.part = own
}

// claim returns the part that waits for a step, or nil. The part belongs to the caller from then on.
func (s *LinkService) claim(step extension.SourcePointStep) *linkPart {
	s.mu.Lock()
	defer s.mu.Unlock()
	own := s.part
	if own == nil || own.attempt != step.Attempt || own.next != step.Action {
		return nil
	}
	s.part = nil
	return own
}

func (s *LinkService) newPart(attempt string) *linkPart {
	partitions := s.o.Replicas.Leaders()
	own := &linkPart{attempt: attempt, leaders: make([]heldLeader, len(partitions))}
	for i, p := range partitions {
		leader := heldLeader{partition: p, leaderEpoch: p.Role().LeaderEpoch}
		if newSnapshot := s.o.Snapshots[p.Topic()]; newSnapshot != nil {
			leader.snapshot = newSnapshot(p.ID(), leader.leaderEpoch)
		}
		own.leaders[i] = leader
	}
	return own
}

// notePositions runs while writes wait. It allocates nothing and wakes no goroutine.
func (own *linkPart) notePositions() {
	for i := range own.leaders {
		leader := &own.leaders[i]
		leader.position, leader.isHeld = leader.partition.PointPosition(leader.leaderEpoch)
		if leader.isHeld && leader.snapshot != nil {
			leader.snapshot.Pin(leader.position.End)
		}
	}
}

func (own *linkPart) release(ctx context.Context, declared extension.Applications) extension.SourcePointPart {
	if !own.hold.Release() {
		return extension.SourcePointPart{}
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	result := extension.SourcePointPart{Held: true, Partitions: make([]extension.HeldPartition, 0, len(own.leaders))}
	for _, leader := range own.leaders {
		if !leader.isHeld {
			continue
		}
		held := extension.HeldPartition{
			TopicID: leader.partition.TopicID(), Partition: leader.partition.ID(), LeaderEpoch: leader.leaderEpoch,
			PointPosition: leader.position,
		}
		if leader.snapshot != nil {
			// One shard at a time, so that clients do not wait behind all of them.
			held.Coordinator = leader.snapshot.State(ctx)
		}
		if state := held.Coordinator; state != nil {
			state.HasUndeclaredIDs = hasUndeclaredID(state.TransactionalIDs, declared)
		}
		result.Partitions = append(result.Partitions, held)
	}
	return result
}
