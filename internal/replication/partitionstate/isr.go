package core

import (
	"slices"
	"time"
)

// ISRMember is a member of a proposed ISR. BrokerEpoch (-1 if unknown) lets the controller reject a broker that has
// since restarted (KIP-903).
type ISRMember struct {
	ID          int32
	BrokerEpoch int64
}

// AlterPartition is a leader's proposal to change the ISR, based on the state at PartitionEpoch. It always implies the
// leader recovery state RECOVERED.
type AlterPartition struct {
	Topic          string
	Partition      int32
	LeaderEpoch    int32
	PartitionEpoch int32
	NewISR         []ISRMember
	// Joining is the replica that an expansion adds, -1 for a shrink. Leaving are those a shrink removes.
	Joining int32
	Leaving []int32
}

// AlterOutcome classifies an AlterPartition response.
type AlterOutcome int8

// The outcomes of an AlterPartition.
const (
	// AlterAccepted: the response carries the new state.
	AlterAccepted AlterOutcome = iota
	// AlterRejected: the change was definitely not applied, so the leader reverts to the committed ISR.
	AlterRejected
	// AlterSuperseded: the leader's state is stale, so it waits for a metadata update.
	AlterSuperseded
	// AlterRetriable: resend the same change after AlterPartitionRetry.
	AlterRetriable
)

// AlterPartitionRetry is how long to wait before a retriable AlterPartition is sent again.
const AlterPartitionRetry = 50 * time.Millisecond

// AlterOutcomeOf classifies a partition's AlterPartition error code. Callers treat top-level and network errors as
// AlterRetriable.
func AlterOutcomeOf(code int16) AlterOutcome {
	switch code {
	case 0:
		return AlterAccepted
	case 55, 107: // OPERATION_NOT_ATTEMPTED, INELIGIBLE_REPLICA
		return AlterRejected
	case 3, 42, 74, 95, 100, 108: // UNKNOWN_TOPIC_OR_PARTITION, INVALID_REQUEST, FENCED_LEADER_EPOCH,
		// INVALID_UPDATE_VERSION, UNKNOWN_TOPIC_ID, NEW_LEADER_ELECTED
		return AlterSuperseded
	default:
		return AlterRetriable
	}
}

// AlterReaction is the status of an ISR change after its response is processed.
type AlterReaction int8

// Results of AlterPartitionDone.
const (
	AlterIgnored AlterReaction = iota // the response is stale
	AlterAdopted                      // the returned state was applied
	AlterDropped                      // reverted to the committed ISR
	AlterWaiting                      // in flight until a metadata update
	AlterRetry                        // still in flight: send the same again after AlterPartitionRetry
)

// EffectiveMinISR returns min.insync.replicas, capped at the replication factor.
func (s *State) EffectiveMinISR() int {
	return max(1, min(s.minISR, len(s.role.Replicas)))
}

// UnderMinISR reports whether the committed ISR is smaller than EffectiveMinISR. If so, the high watermark does not
// advance and acks=all is rejected.
func (s *State) UnderMinISR() bool { return len(s.role.ISR) < s.EffectiveMinISR() }

// InFlight reports whether an ISR change is pending.
func (s *State) InFlight() bool { return s.pending != nil }

// inMaximalISR reports whether id is in the committed ISR or a pending expansion, which the controller may already have
// committed. Pending shrinks are ignored (KIP-497).
func (s *State) inMaximalISR(id int32) bool {
	if s.committedISR(id) {
		return true
	}
	return s.pending != nil && s.pending.expand && s.pending.change.Joining == id
}

func (s *State) committedISR(id int32) bool { return slices.Contains(s.role.ISR, id) }

// maximalISRSize is the number of replicas in the maximal ISR.
func (s *State) maximalISRSize() int {
	n := len(s.role.ISR)
	if s.pending != nil && s.pending.expand {
		n++
	}
	return n
}

// eligible reports whether a replica may join the ISR: its broker is registered, unfenced, not shutting down, and
// fetching with its current broker epoch.
func (s *State) eligible(p *Progress, brokers BrokerLookup) bool {
	b, ok := brokers(p.ID)
	return ok && !b.Fenced && !b.ShuttingDown &&
		(p.BrokerEpoch == -1 || p.BrokerEpoch == b.Epoch)
}

// ProposeExpand proposes adding a follower that has reached both the high watermark and the leader epoch's start
// offset. ok is false if it does not qualify or a change is in flight.
func (s *State) ProposeExpand(id int32, hw int64, brokers BrokerLookup) (change AlterPartition, ok bool) {
	if s.role.Kind != RoleLeader || s.pending != nil || s.inMaximalISR(id) {
		return AlterPartition{}, false
	}
	p := s.follower(id)
	if p == nil || p.End < hw || p.End < s.role.EpochStart || !s.eligible(p, brokers) {
		return AlterPartition{}, false
	}
	change = s.change(append(slices.Clone(s.role.ISR), id), brokers)
	change.Joining = id
	s.pending = &pendingISR{change: change, expand: true}
	return change, true
}

// ProposeShrink proposes removing the followers that have been behind for longer than lag. ok is false if there are
// none or a change is in flight.
func (s *State) ProposeShrink(
	end int64, now time.Time, lag time.Duration, brokers BrokerLookup,
) (change AlterPartition, ok bool) {
	if s.role.Kind != RoleLeader || s.pending != nil {
		return AlterPartition{}, false
	}
	var stay, leave []int32
	for _, id := range s.role.ISR {
		if p := s.follower(id); p != nil && !p.caughtUp(end, now, lag) {
			leave = append(leave, id)
		} else {
			stay = append(stay, id)
		}
	}
	if len(leave) == 0 {
		return AlterPartition{}, false
	}
	change = s.change(stay, brokers)
	change.Leaving = leave
	s.pending = &pendingISR{change: change}
	return change, true
}

// ProposeResign proposes the ISR without the leader, so that the controller elects another member. unreadableEnd is the
// offset after the leader's last unreadable record. ok is false unless that record is uncommitted and an in-sync
// follower is known to lack it, or if a change is in flight.
func (s *State) ProposeResign(unreadableEnd, hw int64, brokers BrokerLookup) (change AlterPartition, ok bool) {
	if s.role.Kind != RoleLeader || s.pending != nil || unreadableEnd <= hw {
		return AlterPartition{}, false
	}
	var stay []int32
	for _, id := range s.role.ISR {
		if p := s.follower(id); p != nil {
			stay = append(stay, id)
			ok = ok || p.End != NoOffset && p.End < unreadableEnd
		}
	}
	if !ok {
		return AlterPartition{}, false
	}
	change = s.change(stay, brokers)
	change.Leaving = []int32{s.role.Leader}
	s.pending = &pendingISR{change: change, resign: true}
	return change, true
}

func (s *State) change(isr []int32, brokers BrokerLookup) AlterPartition {
	c := AlterPartition{
		Topic: s.role.Topic, Partition: s.role.Partition, LeaderEpoch: s.role.LeaderEpoch,
		PartitionEpoch: s.role.PartitionEpoch, Joining: -1, NewISR: make([]ISRMember, 0, len(isr)),
	}
	for _, id := range isr {
		m := ISRMember{ID: id, BrokerEpoch: -1}
		if p := s.follower(id); p != nil {
			m.BrokerEpoch = p.BrokerEpoch
		}
		if m.BrokerEpoch == -1 {
			if b, ok := brokers(id); ok {
				m.BrokerEpoch = b.Epoch
			}
		}
		c.NewISR = append(c.NewISR, m)
	}
	return c
}

// AlterPartitionDone applies the controller's response to sent. returned is valid only with AlterAccepted.
func (s *State) AlterPartitionDone(sent AlterPartition, outcome AlterOutcome, returned LeaderAndISR) AlterReaction {
	if s.pending == nil || s.pending.change.PartitionEpoch != sent.PartitionEpoch ||
		s.pending.change.LeaderEpoch != sent.LeaderEpoch || !slices.Equal(s.pending.change.NewISR, sent.NewISR) {
		return AlterIgnored
	}
	if p := s.follower(sent.Joining); p != nil {
		p.joinRejected = outcome == AlterRejected
	}
	if s.pending.resign && outcome != AlterRetriable {
		// Either a new leader epoch fences further changes, or nothing changed. Apache Kafka's controller always
		// rejects the request, so waiting for a metadata update would block ISR changes indefinitely.
		outcome = AlterRejected
	}
	switch outcome {
	case AlterRejected:
		s.pending = nil
		return AlterDropped
	case AlterSuperseded:
		return AlterWaiting
	case AlterRetriable:
		return AlterRetry
	}
	if returned.LeaderEpoch != s.role.LeaderEpoch || returned.PartitionEpoch < s.role.PartitionEpoch {
		return AlterIgnored
	}
	if !s.pending.expand {
		// Apply shrinks only from metadata, where they are ordered with configuration changes. Under a higher
		// min.insync.replicas that this broker has not seen yet, the removed replicas may be eligible leaders, which
		// the high watermark must not pass (KIP-966).
		return AlterWaiting
	}
	s.pending = nil
	next := s.role.LeaderAndISR
	next.ISR = returned.ISR
	next.PartitionEpoch = returned.PartitionEpoch
	next.Recovering = false
	s.setRole(RoleLeader, next, s.role.EpochStart, s.role.LeadingSince)
	return AlterAdopted
}
