package partitionstate

import "slices"

// tierWait is what decides whether a new leader must wait for the remote tier.
type tierWait struct {
	// endedIn is the last leader epoch in which the wait has ended, so that a later ISR change does not start it again.
	// The zero value does no harm, because no election in epoch 0 waits.
	endedIn int32
	// suspended is set from Suspend until EndTierWait, or until another broker leads.
	suspended bool
	evidence  syncEvidence
	// outsideISR is set if the last state of the partition did not have this replica in its ISR.
	outsideISR bool
}

// syncEvidence is what this process has seen of its replica being in sync. It only grows. Without any, the disk may
// have been wiped or replaced by an older copy, or the topic restored from a bucket.
type syncEvidence int8

const (
	neverInSync syncEvidence = iota
	// sawFirstEpoch: the replica was open in leader epoch 0, with records from before this process. An empty log then
	// means an empty partition, but a log with records may still be an older copy.
	sawFirstEpoch
	// wasInSync: the replica was empty in leader epoch 0, has led in a later one, or was added to the ISR by a leader.
	wasInSync
)

// NextRole returns the role that the controller's state p gives this replica. The caller then makes the transition with
// BecomeLeader, BecomeFollower or BecomeElected. pos describes the local log, and tiered says whether the topic has a
// remote tier.
//
// The transitions are:
//
//	from      to        when
//	any       follower  another broker leads, or none
//	any       leader    this broker is elected, and its log is known to have all uploaded records
//	any       elected   this broker is elected, and its log may lack uploaded records
//	elected   leader    after EndTierWait
//	leader    elected   after Suspend
//
// NextRole must see every state of the partition, because it also notes whether the replica has been in sync.
func (s *State) NextRole(p LeaderAndISR, pos Positions, tiered bool) RoleKind {
	var next RoleKind
	switch {
	case p.Leader != s.self:
		// A suspension ends with the leadership.
		s.tier.suspended = false
		next = RoleFollower
	case s.tier.suspended:
		next = RoleElected
	case tiered && s.mayLackUploaded(p, pos):
		// If it appended now, it could assign offsets that the remote log already has.
		next = RoleElected
	default:
		next = RoleLeader
	}
	s.noteSync(p, pos, next)
	return next
}

// mayLackUploaded reports whether this replica, as the leader in p, may lack records that are in the remote tier. Any
// other election must not wait, so that a failover works while the store is down.
func (s *State) mayLackUploaded(p LeaderAndISR, pos Positions) bool {
	keepsLeading := s.role.Kind == RoleLeader && p.LeaderEpoch <= s.role.LeaderEpoch+1
	switch {
	case p.LeaderEpoch == 0:
		// There was no earlier leader that could have uploaded anything.
		return false
	case p.LeaderEpoch == s.tier.endedIn:
		return false
	case keepsLeading:
		// No epoch was skipped, so no other broker has led in between.
		return false
	case s.role.Kind == RoleElected:
		// A change of the ISR or the leader epoch does not replace the comparison that is still due.
		return true
	case p.Recovering:
		// After an unclean election, the replica may lack any committed record.
		return true
	case pos.End == pos.LocalLogStart && pos.LastStable < pos.HighWatermark:
		// A replica that has only just been rebuilt lacks the markers of the transactions that are open at its end.
		return true
	case pos.End == pos.LogStart:
		// The partition may be empty, but the disk may also have been wiped, or the topic restored.
		return s.tier.evidence == neverInSync
	default:
		// The directory may be an older copy, which nothing in it reveals.
		return s.tier.evidence != wasInSync
	}
}

// noteSync updates the evidence from state p, in which the replica takes the role next.
func (s *State) noteSync(p LeaderAndISR, pos Positions, next RoleKind) {
	inISR := slices.Contains(p.ISR, s.self)
	hasActiveLeader := p.Leader != NoLeader && next != RoleElected
	// Membership alone proves nothing, because a restored partition starts with a full ISR.
	addedByLeader := s.tier.outsideISR && inISR && hasActiveLeader
	s.tier.outsideISR = !inISR

	firstEpoch := p.LeaderEpoch == 0
	emptyAtCreation := firstEpoch && pos.End == 0
	// Leading in epoch 0 proves nothing either, because that leader never compares its log with the remote one.
	leadsAfterElection := next == RoleLeader && !firstEpoch
	switch {
	case addedByLeader, emptyAtCreation, leadsAfterElection:
		s.tier.evidence = wasInSync
	case firstEpoch:
		s.tier.evidence = max(s.tier.evidence, sawFirstEpoch)
	}
}

// BecomeElected makes this broker, the leader in p, wait for the remote tier. The other arguments and the results are
// those of BecomeFollower.
func (s *State) BecomeElected(p LeaderAndISR, pos Positions, latest int32, known bool) (start FollowerStart, ok bool) {
	// A clean election during the wait does not give the replica the records that it lacked at an unclean one.
	unclean := p.Recovering || s.role.Unclean
	return s.awaitRecords(Role{Kind: RoleElected, LeaderAndISR: p, Unclean: unclean}, pos, latest, known)
}

// EndTierWait allows an elected replica to lead in its current leader epoch: its log has been compared with the remote
// log, or the time for that is up. The role changes when the caller applies the partition's state again.
func (s *State) EndTierWait() {
	s.tier.endedIn = s.role.LeaderEpoch
	s.tier.suspended = false
}

// Suspend makes a leader wait again, because the remote log has turned out to be longer than its own. The role changes
// with the next state of the partition that is not stale.
func (s *State) Suspend() { s.tier.suspended = true }
